//! Reads any range of a backup, and fetches only the objects that the range needs.
//!
//! Its memory does not depend on the size of the backup, but for 32 bytes for each 4 GiB. The caller keeps removals away with
//! [`crate::claim::reading`].

use std::collections::HashSet;
use std::sync::{Arc, Mutex, PoisonError};

use anyhow::ensure;
use blake3::{Hash, OUT_LEN};
use futures_util::{StreamExt, TryStreamExt, stream};

use crate::cache::Cache;
use crate::catalogue::Backup;
use crate::list::{List, Patch, apply_pages};
use crate::progress::Progress;
use crate::target::{Damaged, Target, ZEROS};
use crate::{BLOCK_BYTES, BLOCKS_PER_LIST, damage};

/// What is kept of each kind.
const BLOCK_CACHE_BYTES: usize = 32 << 20;
const PATCH_CACHE_BYTES: usize = 32 << 20;
const LIST_CACHE_BYTES: usize = 8 << 20;
/// Patches of one block that are fetched at once.
const AT_ONCE: usize = 4;
/// Damaged objects that one reader records in the store. A verification finds all.
const RECORDED_MAX: usize = 64;

/// An open backup.
pub struct Reader {
    target: Target,
    size_bytes: u64,
    list_names: Vec<Hash>,
    lists: Cache<usize, List>,
    patches: Cache<Hash, Vec<u8>>,
    /// With their patches applied.
    blocks: Cache<usize, Vec<u8>>,
    recorded: Mutex<HashSet<Hash>>,
    progress: Arc<Progress>,
}

impl Reader {
    /// `progress` gets the notes.
    pub async fn open(target: &Target, backup: &Backup, progress: &Arc<Progress>) -> anyhow::Result<Self> {
        let bytes_of = |list: &List| list.blocks.len() * OUT_LEN + list.patches.len() * size_of::<Patch>();
        Ok(Self {
            target: target.clone(),
            size_bytes: backup.size_bytes,
            list_names: backup.lists(target).await?,
            lists: Cache::new(LIST_CACHE_BYTES, bytes_of),
            patches: Cache::new(PATCH_CACHE_BYTES, Vec::len),
            blocks: Cache::new(BLOCK_CACHE_BYTES, Vec::len),
            recorded: Mutex::default(),
            progress: Arc::clone(progress),
        })
    }

    pub fn size_bytes(&self) -> u64 {
        self.size_bytes
    }

    /// Fills the buffer with bytes that match their hashes, or fails.
    pub async fn read(&self, mut offset: u64, mut into: &mut [u8]) -> anyhow::Result<()> {
        let is_inside = offset.checked_add(into.len() as u64).is_some_and(|end| end <= self.size_bytes);
        ensure!(is_inside, "a read at byte {offset} reaches beyond the end of the backup");
        while !into.is_empty() {
            let (number, start) = ((offset / BLOCK_BYTES) as usize, (offset % BLOCK_BYTES) as usize);
            let block = match self.blocks.get(number, self.fetch_block(number)).await {
                Ok(block) => block,
                Err(error) => return Err(self.record_damage(error).await),
            };
            let (part, rest) = into.split_at_mut(into.len().min(block.len() - start));
            part.copy_from_slice(&block[start..][..part.len()]);
            (offset, into) = (offset + part.len() as u64, rest);
        }
        Ok(())
    }

    async fn fetch_block(&self, number: usize) -> anyhow::Result<Vec<u8>> {
        let (list, block) = (number / BLOCKS_PER_LIST, number % BLOCKS_PER_LIST);
        let list = self.lists.get(list, self.fetch_list(list)).await?;
        let length = BLOCK_BYTES.min(self.size_bytes - number as u64 * BLOCK_BYTES) as usize;
        let name = list.blocks[block];
        let mut content = if name == ZEROS { vec![0; length] } else { self.target.content(&name).await? };
        ensure!(content.len() == length, "block {number} of the backup has {} bytes, not {length}", content.len());
        let fetch = |name: Hash| async move { self.patches.get(name, self.target.content(&name)).await };
        let names = Vec::from_iter(list.patches.iter().filter(|patch| patch.covers(block)).map(|patch| patch.name));
        let mut patches = stream::iter(names).map(fetch).buffered(AT_ONCE);
        while let Some(patch) = patches.try_next().await? {
            apply_pages(&patch, block, &mut content)?;
        }
        Ok(content)
    }

    async fn fetch_list(&self, number: usize) -> anyhow::Result<List> {
        let count = BLOCKS_PER_LIST.min(self.size_bytes.div_ceil(BLOCK_BYTES) as usize - number * BLOCKS_PER_LIST);
        Ok(List::read(&self.target, &self.list_names[number]).await?.with_length(count))
    }

    /// Lets the next backup repair the object that an error is about.
    async fn record_damage(&self, error: anyhow::Error) -> anyhow::Error {
        let Some(name) = error.downcast_ref::<Damaged>().map(|damaged| damaged.1) else { return error };
        let is_new = {
            let mut recorded = self.recorded.lock().unwrap_or_else(PoisonError::into_inner);
            recorded.len() < RECORDED_MAX && recorded.insert(name)
        };
        if is_new && let Err(error) = damage::note(&self.target, [name]).await {
            self.progress.note(format!("the damage could not be recorded: {error:#}"));
        }
        error.context("the backup is damaged")
    }
}
