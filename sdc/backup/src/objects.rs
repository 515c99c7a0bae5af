//! Writes objects, and finds out which ones a backup can share with earlier backups.

use std::collections::HashSet;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};

use blake3::{Hash, OUT_LEN};
use futures_util::{StreamExt, TryStreamExt, stream};
use tokio::task::spawn_blocking;

use crate::damage::{Damage, readable};
use crate::list::List;
use crate::progress::Progress;
use crate::target::{Target, ZEROS};
use crate::used::Used;

/// Names of objects that are remembered as being there.
const KNOWN_MAX: usize = 1 << 20;
/// Objects that are looked for at once.
const AT_ONCE: usize = 32;
/// So many entries of a bucket's listing take about as long as a question about one object.
const LISTED_PER_OBJECT: usize = 20;

pub(crate) struct Objects {
    pub(crate) target: Target,
    pub(crate) damage: Damage,
    known: Mutex<HashSet<Hash>>,
    /// The objects of earlier lists, and whether the listing has shown them.
    inherited: Used,
    /// The store has damage, and a damaged list hides that of its objects. So new data is not shared unread.
    has_doubts: AtomicBool,
}

impl Objects {
    /// `lists`: those whose objects will be asked for. The caller's claim keeps cleanups away.
    pub(crate) async fn survey(target: &Target, lists: &[Hash], progress: &Progress) -> anyhow::Result<Self> {
        let mut inherited = Used::default();
        // The listing of a directory looks at each file, and saves nothing.
        if target.url().starts_with("s3://") {
            for name in lists {
                let list = readable(target, List::read(target, name).await).await?.unwrap_or_default();
                inherited.add(&Vec::from_iter(list.objects()));
            }
            let count = inherited.close();
            let mut listed = pin!(target.objects().take(count * LISTED_PER_OBJECT));
            while let Some((name, _, is_readable)) = listed.try_next().await? {
                if inherited.see(&name, is_readable) {
                    // A long check must not look like a stalled job.
                    Progress::add(&progress.moved_bytes, OUT_LEN);
                }
            }
        }
        let damage = Damage::read(target).await?;
        let has_doubts = AtomicBool::new(!damage.is_empty());
        Ok(Self { target: target.clone(), damage, known: Mutex::default(), inherited, has_doubts })
    }

    /// A list of the previous backup cannot be read.
    pub(crate) fn doubt(&self) {
        self.has_doubts.store(true, Ordering::Relaxed);
    }

    async fn may_share(&self, name: &Hash) -> anyhow::Result<bool> {
        if self.known().contains(name) {
            return Ok(true);
        }
        if !self.has(name).await? {
            return Ok(false);
        }
        if self.has_doubts.load(Ordering::Relaxed) {
            return Ok(readable(&self.target, self.target.content(name).await).await?.is_some());
        }
        // One stale answer may show an object that a cleanup has deleted (I53).
        self.target.has(name).await
    }

    fn known(&self) -> MutexGuard<'_, HashSet<Hash>> {
        self.known.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// True if the object is there, and not known to be damaged or archived.
    pub(crate) async fn has(&self, name: &Hash) -> anyhow::Result<bool> {
        let is_known = self.known().contains(name);
        Ok(is_known || !self.damage.has(name) && (self.inherited.was_seen(name) || self.target.has(name).await?))
    }

    /// The objects of a list that a restore could not read.
    pub(crate) async fn lacking(&self, list: &List) -> anyhow::Result<HashSet<Hash>> {
        let names: HashSet<Hash> = list.objects().collect();
        let look = |name| async move { anyhow::Ok((!self.has(&name).await?).then_some(name)) };
        let found: Vec<_> = stream::iter(names).map(look).buffer_unordered(AT_ONCE).try_collect().await?;
        Ok(found.into_iter().flatten().collect())
    }

    /// Writes an object unless it is there. Returns how many bytes that took.
    pub(crate) async fn keep(&self, name: &Hash, content: Vec<u8>) -> anyhow::Result<usize> {
        let written = if self.may_share(name).await? { 0 } else { self.write(name, content).await? };
        let mut known = self.known();
        if known.len() >= KNOWN_MAX {
            known.clear();
        }
        known.insert(*name);
        Ok(written)
    }

    /// Writes a list, unless it equals the one that was just `read`. Any other file of its name may be damaged.
    pub(crate) async fn keep_list(&self, list: &List, read: Option<Hash>) -> anyhow::Result<Hash> {
        if list.objects().next().is_none() {
            return Ok(ZEROS);
        }
        let content = list.to_bytes();
        let name = self.target.codec().name(&content);
        if Some(name) != read || self.damage.has(&name) {
            self.write(&name, content).await?;
        }
        Ok(name)
    }

    async fn write(&self, name: &Hash, content: Vec<u8>) -> anyhow::Result<usize> {
        let codec = self.target.codec().clone();
        let stored = spawn_blocking(move || codec.encode(&content)).await??;
        let written = stored.len();
        self.target.store_object(name, stored).await?;
        self.damage.mend(name);
        Ok(written)
    }
}
