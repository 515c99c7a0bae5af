//! Brings one list up to date: copies the blocks and pages that have changed, or that the store has lost.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use blake3::Hash;
use sdc_volume::copy::CopyLoop;
use sds_api::blockmap::BlockMap;
use tokio::task::spawn_blocking;
use tokio::time::Instant;

use crate::BLOCK_BYTES;
use crate::checkpoint::Checkpoint;
use crate::list::{List, PAGE_BYTES, Patch, SEGMENT_BLOCKS, bit_of, push_pages};
use crate::objects::Objects;
use crate::plan::{Changes, page_count, plan};
use crate::progress::Progress;
use crate::save::{Source, State};
use crate::target::ZEROS;

/// Blocks that are under way at once: some 50 MiB of memory.
const AT_ONCE: usize = 16;

/// How often it is noted how far a backup is. Tests do not wait for it.
const NOTED_EVERY: Duration = Duration::from_secs(if cfg!(test) { 0 } else { 60 });
/// It is also noted after each such share of the volume is read, but at least so many bytes.
const NOTES_PER_VOLUME: u64 = 256;
const NOTED_BYTES_MIN: u64 = 16 << 20;

/// Copies blocks, and keeps their checkpoint.
pub(crate) struct Copier<'a> {
    objects: &'a Arc<Objects>,
    source: &'a Arc<dyn Source>,
    progress: &'a Arc<Progress>,
    pub(crate) checkpoint: Checkpoint,
    checkpointed: Interval,
    /// Objects of the former backup that the store could no longer give.
    pub(crate) lacked: usize,
}

impl<'a> Copier<'a> {
    pub(crate) fn new(
        objects: &'a Arc<Objects>,
        source: &'a Arc<dyn Source>,
        progress: &'a Arc<Progress>,
        checkpoint: Checkpoint,
    ) -> Self {
        Self { objects, source, progress, checkpoint, checkpointed: Interval::start(progress), lacked: 0 }
    }

    /// The list of these blocks, without help from a former backup.
    pub(crate) async fn copy_all(&mut self, first: usize, count: usize) -> anyhow::Result<List> {
        let source = self.source.clone();
        let has_data = spawn_blocking(move || source.has_data(first, count)).await??;
        let blocks = (first..).zip(has_data).filter_map(|(block, has_data)| has_data.then_some(block));
        let mut list = List::default().with_length(count);
        self.copy(blocks.collect(), first, &mut list.blocks).await?;
        Ok(list)
    }

    /// Updates the former backup's list. `resized`: the blocks that have another length now.
    pub(crate) async fn update(&mut self, first: usize, mut list: List, resized: &[usize]) -> anyhow::Result<List> {
        let count = list.blocks.len();
        let source = self.source.clone();
        let look = move || anyhow::Ok((source.look(first, count)?, source.changed_pages(first, count)?));
        let (states, mut pages) = spawn_blocking(look).await??;
        if !self.objects.target.takes_patches() {
            pages.clear();
        }
        let blocks_in = |state| Vec::from_iter((0..count).filter(|block| states[*block] == state));
        let pages_of = |block| (block, pages.get(&block).copied().unwrap_or(BlockMap::ALL));
        let mut changes = Changes::from_iter(blocks_in(State::Unknown).into_iter().map(pages_of));
        list.clear(blocks_in(State::Zeros));

        let lacking = self.objects.lacking(&list).await?;
        self.lacked += lacking.len();
        let lost_patches = Vec::from_iter(list.patches.iter().filter(|patch| lacking.contains(&patch.name)));
        for (block, name) in list.blocks.iter().enumerate() {
            let is_lost = lacking.contains(name) || lost_patches.iter().any(|patch| patch.covers(block));
            if is_lost || resized.contains(&(first + block)) {
                changes.insert(block, BlockMap::ALL);
            }
        }

        let plan = plan(&mut list, changes);
        self.copy(plan.whole.iter().map(|block| first + block).collect(), first, &mut list.blocks).await?;
        list.patches.extend(self.copy_patches(first, plan.patches).await?);
        Ok(list)
    }

    async fn copy_patches(&self, first: usize, planned: Vec<Changes>) -> anyhow::Result<Vec<Patch>> {
        let piece =
            |changes| copy_pages(self.objects.clone(), self.source.clone(), first, changes, self.progress.clone());
        let mut pieces = CopyLoop::new((0..).zip(planned.into_iter().map(piece)), AT_ONCE);
        let mut patches = Vec::new();
        while let Some(patch) = pieces.next().await? {
            patches.push(patch);
        }
        patches.sort_by_key(|patch| (patch.segment, patch.mask));
        Ok(patches)
    }

    /// Copies these blocks, and sets their names in a list that begins with block `first`.
    async fn copy(&mut self, blocks: Vec<usize>, first: usize, names: &mut [Hash]) -> anyhow::Result<()> {
        let (objects, source, progress) = (self.objects, self.source, self.progress);
        let hinted: Vec<_> =
            blocks.into_iter().map(|block| (block, self.checkpoint.blocks.get(&block).copied())).collect();
        let piece = |(block, hint): (usize, Option<Hash>)| {
            let (objects, source, progress) = (objects.clone(), source.clone(), progress.clone());
            (block as u64 * BLOCK_BYTES, async move {
                match hint {
                    Some(name) if name == ZEROS || objects.has(&name).await? => anyhow::Ok((block, name)),
                    _ => Ok((block, copy(&objects, source, block, &progress).await?)),
                }
            })
        };
        let mut pieces = CopyLoop::new(hinted.into_iter().map(piece), AT_ONCE);
        loop {
            let (block, name) = match pieces.next().await {
                Ok(Some(copied)) => copied,
                Ok(None) => return Ok(()),
                Err(error) => return self.checkpoint.flush().await.and(Err(error)),
            };
            names[block - first] = name;
            self.checkpoint.blocks.insert(block, name);
            progress.done_bytes.fetch_max(pieces.position().unwrap_or(0), Ordering::Relaxed);
            if self.checkpointed.is_over(progress) && self.checkpoint.start_write()? {
                self.checkpointed = Interval::start(progress);
            }
        }
    }
}

/// The work between two records of progress. An interruption loses about as much.
pub(crate) struct Interval {
    began: Instant,
    moved_bytes: u64,
}

impl Interval {
    pub(crate) fn start(progress: &Progress) -> Self {
        Self { began: Instant::now(), moved_bytes: progress.moved_bytes.load(Ordering::Relaxed) }
    }

    pub(crate) fn is_over(&self, progress: &Progress) -> bool {
        let bytes = (progress.all_bytes.load(Ordering::Relaxed) / NOTES_PER_VOLUME).max(NOTED_BYTES_MIN);
        self.began.elapsed() > NOTED_EVERY || progress.moved_bytes.load(Ordering::Relaxed) - self.moved_bytes >= bytes
    }
}

/// Reads a block, and writes it unless it is there.
async fn copy(objects: &Objects, source: Arc<dyn Source>, block: usize, progress: &Progress) -> anyhow::Result<Hash> {
    let codec = objects.target.codec().clone();
    let read = move || -> anyhow::Result<(Vec<u8>, Hash)> {
        let offset = block as u64 * BLOCK_BYTES;
        let mut content = vec![0; BLOCK_BYTES.min(source.size_bytes() - offset) as usize];
        source.read(offset, &mut content)?;
        let is_blank = content.iter().all(|byte| *byte == 0);
        let name = if is_blank { ZEROS } else { codec.name(&content) };
        Ok((content, name))
    };
    let (content, name) = spawn_blocking(read).await??;
    Progress::add(&progress.moved_bytes, content.len());
    if name != ZEROS {
        Progress::add(&progress.stored_bytes, objects.keep(&name, content).await?);
    }
    Ok(name)
}

/// Reads changed pages of the list that begins with block `first`, and stores them as a patch.
async fn copy_pages(
    objects: Arc<Objects>,
    source: Arc<dyn Source>,
    first: usize,
    changes: Changes,
    progress: Arc<Progress>,
) -> anyhow::Result<Patch> {
    let segment = changes.keys().next().map_or(0, |block| block / SEGMENT_BLOCKS) as u16;
    let mask = changes.keys().copied().map(bit_of).sum();
    let pages = page_count(&changes);
    let read = move || {
        let mut content = Vec::new();
        for (block, pages) in changes {
            for run in pages.runs() {
                let mut bytes = vec![0; usize::from(run.end() - run.first()) * PAGE_BYTES];
                let offset = (first + block) as u64 * BLOCK_BYTES + u64::from(run.first()) * PAGE_BYTES as u64;
                source.read(offset, &mut bytes)?;
                push_pages(&mut content, block, run.first(), &bytes);
            }
        }
        anyhow::Ok(content)
    };
    let content = spawn_blocking(read).await??;
    let name = objects.target.codec().name(&content);
    Progress::add(&progress.moved_bytes, pages * PAGE_BYTES);
    Progress::add(&progress.stored_bytes, objects.keep(&name, content).await?);
    Ok(Patch { name, segment, pages: pages as u16, mask })
}
