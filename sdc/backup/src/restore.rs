//! Restore: reads and verifies every block of a backup, and writes it to a sink.
//!
//! A restore that was interrupted continues: what is there already is compared with the backup, and not read from it again.

use std::collections::HashSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use anyhow::Context;
use blake3::Hash;
use futures_util::future::try_join_all;
use sdc_volume::copy::CopyLoop;
use tokio::sync::OnceCell;
use tokio::task::spawn_blocking;

use crate::catalogue::Backup;
use crate::claim::reading;
use crate::codec::Codec;
use crate::damage;
use crate::list::{List, Patch, SEGMENT_BLOCKS, apply_pages};
use crate::progress::Progress;
use crate::target::{Damaged, Target, ZEROS};
use crate::{BLOCK_BYTES, BLOCKS_PER_LIST};

/// Blocks that are under way at once.
const AT_ONCE: usize = 16;

/// What a backup is restored into: as large as it, and all zeros unless an earlier restore was interrupted there.
pub trait Sink: Send + Sync + 'static {
    /// Writes there.
    fn write(&self, offset: u64, bytes: &[u8]) -> anyhow::Result<()>;
    /// Returns when everything that was written is durable.
    fn finish(&self) -> anyhow::Result<()>;
    /// Everything below this byte was restored before, and is durable.
    fn restored_bytes(&self) -> u64 {
        0
    }
    /// Which of `count` blocks from `first` on may hold something already.
    fn holds(&self, _first: usize, count: usize) -> anyhow::Result<Vec<bool>> {
        Ok(vec![false; count])
    }
    /// True if blocks are to be fetched and written even where it has them already.
    fn wants_every_block(&self) -> bool {
        false
    }

    /// Fills the buffer with what is there. Asked only for blocks that may hold something.
    fn read_back(&self, _offset: u64, into: &mut [u8]) -> anyhow::Result<()> {
        into.fill(0);
        Ok(())
    }
}

/// A sink that discards the data: restoring into it verifies the backup.
pub struct Nowhere;

impl Sink for Nowhere {
    fn write(&self, _: u64, _: &[u8]) -> anyhow::Result<()> {
        Ok(())
    }

    fn finish(&self) -> anyhow::Result<()> {
        Ok(())
    }
}

/// Restores a backup. Nobody removes it meanwhile.
pub async fn restore(
    target: &Target,
    backup: &Backup,
    sink: Arc<dyn Sink>,
    progress: &Arc<Progress>,
) -> anyhow::Result<()> {
    let restored = reading(target, backup, progress, copy(target, backup, sink, progress)).await;
    let Some(damaged) = restored.as_ref().err().and_then(anyhow::Error::downcast_ref::<Damaged>) else {
        return restored;
    };
    if let Err(error) = damage::note(target, HashSet::from([damaged.1])).await {
        progress.note(format!("the damage could not be recorded: {error:#}"));
    }
    restored.context("the backup is damaged; restore another one, and check this one with 'scli backup verify'")
}

pub(crate) async fn copy(
    target: &Target,
    backup: &Backup,
    sink: Arc<dyn Sink>,
    progress: &Arc<Progress>,
) -> anyhow::Result<()> {
    progress.all_bytes.store(backup.size_bytes, Ordering::Relaxed);
    let restored = (sink.restored_bytes() / BLOCK_BYTES) as usize;
    for (number, list) in backup.lists(target).await?.iter().enumerate().skip(restored / BLOCKS_PER_LIST) {
        let first = number * BLOCKS_PER_LIST;
        let count = BLOCKS_PER_LIST.min(backup.blocks() - first);
        let asked = Arc::clone(&sink);
        let held = spawn_blocking(move || asked.holds(first, count)).await??;
        let list = List::read(target, list).await?.with_length(count);
        let mut segment = Arc::new(Segment::of(&list, 0));
        let wanted =
            (restored.saturating_sub(first)..count).filter(|block| list.blocks[*block] != ZEROS || held[*block]);
        let blocks = wanted.map(|block| {
            if segment.number != block / SEGMENT_BLOCKS {
                segment = Arc::new(Segment::of(&list, block / SEGMENT_BLOCKS));
            }
            let segment = segment.clone();
            let name = list.blocks[block];
            let may_be_there = held[block] && !segment.covers(block) && !sink.wants_every_block();
            let offset = (first + block) as u64 * BLOCK_BYTES;
            let length = BLOCK_BYTES.min(backup.size_bytes - offset) as usize;
            let (target, sink, progress) = (target.clone(), Arc::clone(&sink), Arc::clone(progress));
            (offset, async move {
                if may_be_there && is_there(&sink, target.codec(), offset, length, name).await? {
                    return Ok(());
                }
                let mut content = if name == ZEROS { vec![0; length] } else { fetch(&target, name, &progress).await? };
                segment.apply(&target, block, &mut content, &progress).await?;
                spawn_blocking(move || sink.write(offset, &content)).await?
            })
        });
        CopyLoop::new(blocks, AT_ONCE).finish(&progress.done_bytes).await?;
        let end = ((first + count) as u64 * BLOCK_BYTES).min(backup.size_bytes);
        progress.done_bytes.store(end, Ordering::Relaxed);
    }
    spawn_blocking(move || sink.finish()).await?
}

async fn fetch(target: &Target, name: Hash, progress: &Progress) -> anyhow::Result<Vec<u8>> {
    target.content(&name).await.inspect(|content| Progress::add(&progress.moved_bytes, content.len()))
}

/// The patches of neighbouring blocks. They are fetched once, and freed after the last of these blocks.
struct Segment {
    number: usize,
    patches: Vec<Patch>,
    contents: OnceCell<Vec<Vec<u8>>>,
}

impl Segment {
    fn of(list: &List, number: usize) -> Self {
        Self { number, patches: list.patches_of(number).copied().collect(), contents: OnceCell::new() }
    }

    fn covers(&self, block: usize) -> bool {
        self.patches.iter().any(|patch| patch.covers(block))
    }

    async fn apply(&self, target: &Target, block: usize, into: &mut [u8], progress: &Progress) -> anyhow::Result<()> {
        if !self.covers(block) {
            return Ok(());
        }
        // The target limits how many requests run at once.
        let fetch_all = || try_join_all(self.patches.iter().map(|patch| fetch(target, patch.name, progress)));
        let contents = self.contents.get_or_try_init(fetch_all).await?;
        let mut own = self.patches.iter().zip(contents).filter(|(patch, _)| patch.covers(block));
        own.try_for_each(|(_, content)| apply_pages(content, block, into))
    }
}

/// True if the sink has this very block.
async fn is_there(sink: &Arc<dyn Sink>, codec: &Codec, offset: u64, length: usize, name: Hash) -> anyhow::Result<bool> {
    let (sink, codec) = (Arc::clone(sink), codec.clone());
    let compare = move || {
        let mut found = vec![0; length];
        sink.read_back(offset, &mut found)?;
        Ok(if name == ZEROS { found.iter().all(|byte| *byte == 0) } else { codec.name(&found) == name })
    };
    spawn_blocking(compare).await?
}
