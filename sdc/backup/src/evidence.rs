//! Answers on which a deletion may rest (I53). A store may give an empty, short or stale listing, or deny a file that it has. No single
//! such answer may cost a backup.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Mutex, MutexGuard, PoisonError};

use anyhow::{bail, ensure};
use bytes::Bytes;
use object_store::ObjectMeta;

use crate::catalogue::FOLDER;
use crate::target::Target;

/// The entries of the catalogue that this process has read or written, or that a summary names. They are the test of a listing.
#[derive(Debug, Default)]
pub(crate) struct Witnesses(Mutex<BTreeSet<String>>);

impl Witnesses {
    pub(crate) fn places(&self) -> MutexGuard<'_, BTreeSet<String>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Target {
    /// What stands there. It is absent only if two answers say so.
    pub(crate) async fn fetch_surely(&self, name: &str) -> anyhow::Result<Option<Bytes>> {
        match self.fetch(name).await? {
            None => self.fetch(name).await,
            found => Ok(found),
        }
    }

    /// All that either of two listings shows, each file with its later time.
    pub(crate) async fn list_surely(&self, folder: &str) -> anyhow::Result<Vec<(String, ObjectMeta)>> {
        let mut both = [self.list(folder).await?, self.list(folder).await?].concat();
        both.sort_by_key(|(_, file)| file.last_modified);
        Ok(BTreeMap::from_iter(both).into_iter().collect())
    }
}

/// One look at the whole catalogue: the places of its files, and their sizes.
pub(crate) struct Listing(pub(crate) BTreeMap<String, u64>);

impl Listing {
    /// Fails if the listing lacks an entry that is known to exist.
    pub(crate) async fn take(target: &Target) -> anyhow::Result<Self> {
        let known = target.witnesses().places().clone();
        let files = target.list(FOLDER).await?.into_iter().map(|(name, file)| (format!("{FOLDER}/{name}"), file.size));
        let listing = Self(files.collect());
        for place in known.into_iter().filter(|place| !listing.0.contains_key(place)) {
            ensure!(target.fetch_surely(&place).await?.is_none(), Self::lacks(target, &place));
            target.witnesses().places().remove(&place);
        }
        Ok(listing)
    }

    /// Looks again. Fails if this listing has missed an entry, or the new one does.
    pub(crate) async fn confirm(&self, target: &Target) -> anyhow::Result<()> {
        for place in Self::take(target).await?.0.into_keys().filter(|place| !self.0.contains_key(place)) {
            if target.fetch_surely(&place).await?.is_some() {
                bail!(Self::lacks(target, &place));
            }
        }
        Ok(())
    }

    fn lacks(target: &Target, place: &str) -> String {
        format!("a listing of {} has left out {place}, so nothing was deleted: check the store's server", target.url())
    }
}
