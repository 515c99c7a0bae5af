//! Repair of damaged or missing objects. The command that finds one records its name, and the next backup of a volume that still
//! has the content rewrites it. That repairs all backups that reference it.

use std::collections::HashSet;
use std::sync::{Mutex, PoisonError};

use blake3::Hash;
use mdm_net::clock::random_id;

use crate::failure::Cause;
use crate::target::{Damaged, Target, parse_names};

pub(crate) const FOLDER: &str = "damaged";

/// The objects recorded as damaged, and those rewritten since.
#[derive(Default)]
pub(crate) struct Damage {
    files: Vec<(String, Vec<Hash>)>,
    names: HashSet<Hash>,
    mended: Mutex<HashSet<Hash>>,
}

impl Damage {
    pub(crate) async fn read(target: &Target) -> anyhow::Result<Self> {
        let mut damage = Self::default();
        for place in places(target).await? {
            // The file may be gone: the backup that repairs its objects removes it.
            if let Some(text) = target.fetch(&place).await? {
                let names = parse_names(&text);
                damage.names.extend(&names);
                damage.files.push((place, names));
            }
        }
        Ok(damage)
    }

    pub(crate) fn names(&self) -> impl Iterator<Item = &Hash> {
        self.names.iter()
    }

    /// The files in which they are recorded.
    pub(crate) fn places(&self) -> impl Iterator<Item = &String> {
        self.files.iter().map(|(place, _)| place)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.names.is_empty()
    }

    /// True if the object must be rewritten.
    pub(crate) fn has(&self, name: &Hash) -> bool {
        self.names.contains(name) && !self.mended().contains(name)
    }

    fn mended(&self) -> std::sync::MutexGuard<'_, HashSet<Hash>> {
        self.mended.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Records that the object was rewritten.
    pub(crate) fn mend(&self, name: &Hash) {
        if self.names.contains(name) {
            self.mended().insert(*name);
        }
    }

    /// Leaves only notes of what is still damaged, and still of interest.
    pub(crate) async fn settle(&self, target: &Target, is_used: impl Fn(&Hash) -> bool) -> anyhow::Result<()> {
        for (place, names) in &self.files {
            let left: Vec<Hash> = names.iter().copied().filter(|name| self.has(name) && is_used(name)).collect();
            if left.len() < names.len() {
                write(target, &left).await?;
                target.remove(place).await?;
            }
        }
        Ok(())
    }
}

/// The files in which damage is recorded.
pub(crate) async fn places(target: &Target) -> anyhow::Result<Vec<String>> {
    Ok(target.list(FOLDER).await?.into_iter().map(|(name, _)| format!("{FOLDER}/{name}")).collect())
}

/// Notes objects that are damaged or missing.
pub(crate) async fn note(target: &Target, names: impl IntoIterator<Item = Hash>) -> anyhow::Result<()> {
    let mut names = names.into_iter().peekable();
    if names.peek().is_none() {
        return Ok(());
    }
    let known = Damage::read(target).await?;
    let new: Vec<Hash> = names.filter(|name| !known.has(name)).collect();
    write(target, &new).await
}

async fn write(target: &Target, names: &[Hash]) -> anyhow::Result<()> {
    if names.is_empty() {
        return Ok(());
    }
    let text: Vec<u8> = names.iter().flat_map(|name| *name.as_bytes()).collect();
    target.store(&format!("{FOLDER}/{:016x}", random_id()?), text).await
}

/// What was read; `None` if it is damaged or missing. Other errors say nothing of it, such as those of a network.
pub(crate) async fn readable<T>(target: &Target, read: anyhow::Result<T>) -> anyhow::Result<Option<T>> {
    match read {
        Ok(read) => Ok(Some(read)),
        Err(error) if error.is::<Damaged>() || Cause::of(&error) == Cause::Archived => Ok(None),
        // A disk that cannot read one file has others. A place that is gone has none.
        Err(error) if Cause::of(&error) == Cause::BadSector && target.fetch("format").await?.is_some() => Ok(None),
        Err(error) => Err(error),
    }
}
