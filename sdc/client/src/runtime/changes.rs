//! Tracks the blocks of a volume that change while it is copied.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use mdm_api::placement::CHUNK_BYTES;
use sds_api::block::{BLOCK_BYTES, CHUNK_BLOCKS};
use tokio::sync::Notify;

const BLOCK: u64 = BLOCK_BYTES as u64;

/// A bit for each block of a chunk.
type Words = [u64; CHUNK_BLOCKS as usize / 64];

/// The blocks of a volume that were changed since tracking began.
#[derive(Debug, Default)]
pub(super) struct Changes {
    is_on: AtomicBool,
    noted: Mutex<Noted>,
    /// There may be room for more.
    room: Notify,
}

#[derive(Debug, Default)]
struct Noted {
    /// By chunk.
    chunks: BTreeMap<u64, Words>,
    blocks: u64,
    /// Blocks of changes that are not noted yet.
    under_way: u64,
    /// Changes wait while there are as many, under way or noted; no bound if there is none.
    blocks_max: Option<u64>,
}

fn blocks(range: &Range<u64>) -> Range<u64> {
    range.start / BLOCK..range.end.div_ceil(BLOCK)
}

impl Noted {
    fn add(&mut self, range: &Range<u64>) {
        let Range { start: mut next, end } = blocks(range);
        while next < end {
            let (chunk, first) = (next / u64::from(CHUNK_BLOCKS), next % u64::from(CHUNK_BLOCKS));
            let last = (first + end - next).min(u64::from(CHUNK_BLOCKS));
            let words = self.chunks.entry(chunk).or_default();
            for (word, start) in words.iter_mut().zip((0..).step_by(64)) {
                let (from, to) = (first.max(start), last.min(start + 64));
                if from < to {
                    let new = (u64::MAX >> (64 - (to - from))) << (from - start);
                    self.blocks += u64::from((new & !*word).count_ones());
                    *word |= new;
                }
            }
            next += last - first;
        }
    }

    fn is_full(&self) -> bool {
        self.blocks_max.is_some_and(|max| self.blocks + self.under_way >= max)
    }
}

impl Changes {
    fn lock(&self) -> MutexGuard<'_, Noted> {
        self.noted.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// As [`Self::begin`], once there are not too many.
    pub(super) async fn begin_in_turn(self: &Arc<Self>, range: &Range<u64>) -> Option<Change> {
        while self.is_on.load(Ordering::Acquire) {
            let room = self.room.notified();
            {
                let mut noted = self.lock();
                if !noted.is_full() {
                    return Some(self.count(&mut noted, range.clone()));
                }
            }
            room.await;
        }
        None
    }

    /// A change that is noted once nothing of it is under way any more, if anybody wants to know.
    pub(super) fn begin(self: &Arc<Self>, range: Range<u64>) -> Option<Change> {
        self.is_on.load(Ordering::Acquire).then(|| self.count(&mut self.lock(), range))
    }

    fn count(self: &Arc<Self>, noted: &mut Noted, range: Range<u64>) -> Change {
        noted.under_way += blocks(&range).count() as u64;
        Change { changes: Arc::clone(self), range, sent: None }
    }
}

/// A change under way; noted when it is dropped.
#[derive(Debug)]
pub(super) struct Change {
    changes: Arc<Changes>,
    range: Range<u64>,
    /// For a trim: the start and the end of each request that it has sent.
    sent: Option<BTreeSet<(u64, u64)>>,
}

impl Change {
    /// Only the bytes that [`Self::note_sent`] names will be noted.
    pub(super) fn only_where_sent(mut self) -> Self {
        self.sent = Some(BTreeSet::new());
        self
    }

    pub(super) fn note_sent(&mut self, bytes: Range<u64>) {
        if let Some(sent) = &mut self.sent {
            sent.insert((bytes.start, bytes.end));
        }
    }
}

impl Drop for Change {
    fn drop(&mut self) {
        let mut noted = self.changes.lock();
        noted.under_way -= blocks(&self.range).count() as u64;
        if self.changes.is_on.load(Ordering::Acquire) {
            match &self.sent {
                Some(sent) => sent.iter().for_each(|(start, end)| noted.add(&(*start..*end))),
                None => noted.add(&self.range),
            }
        }
        if noted.blocks_max.is_some() {
            self.changes.room.notify_waiters();
        }
    }
}

/// The blocks of a volume that are changed while this lives.
#[derive(Debug)]
pub struct ChangedBlocks {
    changes: Arc<Changes>,
}

impl ChangedBlocks {
    /// Nothing of the volume may be under way.
    pub(super) fn begin(changes: &Arc<Changes>) -> Self {
        changes.is_on.store(true, Ordering::Release);
        Self { changes: Arc::clone(changes) }
    }

    /// Bytes that were changed.
    pub fn bytes(&self) -> u64 {
        self.changes.lock().blocks * BLOCK
    }

    /// From now on changes wait while there is as much.
    pub fn set_bytes_max(&self, bytes: u64) {
        self.changes.lock().blocks_max = Some((bytes / BLOCK).max(1));
        self.changes.room.notify_waiters();
    }

    /// The ranges of bytes that were changed since this was last asked, none longer than a chunk.
    pub fn take(&self) -> Vec<Range<u64>> {
        self.drain().collect()
    }

    /// As [`Self::take`], but it works out the ranges of a chunk only when they are needed.
    pub fn drain(&self) -> impl Iterator<Item = Range<u64>> + Send + use<> {
        let chunks = {
            let mut noted = self.changes.lock();
            noted.blocks = 0;
            std::mem::take(&mut noted.chunks)
        };
        self.changes.room.notify_waiters();
        chunks.into_iter().flat_map(|(chunk, words)| ranges_in(chunk, words))
    }
}

/// The bytes of the blocks of a chunk whose bits are set.
fn ranges_in(chunk: u64, words: Words) -> Vec<Range<u64>> {
    let mut ranges: Vec<Range<u64>> = Vec::new();
    let is_set = |block: &u64| words[(block / 64) as usize] & 1 << (block % 64) != 0;
    for block in (0..u64::from(CHUNK_BLOCKS)).filter(is_set) {
        let at = chunk * CHUNK_BYTES + block * BLOCK;
        match ranges.last_mut().filter(|last| last.end == at) {
            Some(last) => last.end += BLOCK,
            None => ranges.push(at..at + BLOCK),
        }
    }
    ranges
}

impl Drop for ChangedBlocks {
    fn drop(&mut self) {
        self.changes.is_on.store(false, Ordering::Release);
        let mut noted = self.changes.lock();
        *noted = Noted { under_way: noted.under_way, ..Noted::default() };
        drop(noted);
        self.changes.room.notify_waiters();
    }
}

#[cfg(test)]
mod tests {
    use std::task::{Context, Waker};

    use super::*;

    #[tokio::test]
    async fn changes_wait_while_as_many_as_allowed_are_under_way_or_noted() {
        let changes = Arc::new(Changes::default());
        let changed = ChangedBlocks::begin(&changes);
        changed.set_bytes_max(2 * BLOCK);
        let first = changes.begin_in_turn(&(0..2 * BLOCK)).await.unwrap();
        let next_range = BLOCK..2 * BLOCK;
        let mut next = Box::pin(changes.begin_in_turn(&next_range));
        let mut cx = Context::from_waker(Waker::noop());
        assert!(next.as_mut().poll(&mut cx).is_pending(), "all that may be changed is under way");
        drop(first);
        assert!(next.as_mut().poll(&mut cx).is_pending(), "it is noted now");
        assert_eq!(changed.take().first(), Some(&(0..2 * BLOCK)));
        let next = next.await.unwrap();
        drop(changed);
        drop(next);
        assert_eq!(ChangedBlocks::begin(&changes).bytes(), 0);
    }

    #[test]
    fn every_block_that_a_change_touches_is_noted_once() {
        let changes = Arc::new(Changes::default());
        assert!(changes.begin(0..1).is_none(), "nobody wants to know");
        let changed = ChangedBlocks::begin(&changes);
        for range in [10..20, 5 * BLOCK - 1..7 * BLOCK + 1, CHUNK_BYTES - 1..3 * CHUNK_BYTES + 1, 6 * BLOCK..7 * BLOCK]
        {
            drop(changes.begin(range));
        }
        assert_eq!(changed.bytes(), 2 * CHUNK_BYTES + 7 * BLOCK);
        let (chunk, block) = (CHUNK_BYTES, BLOCK);
        let all = [
            0..block,
            4 * block..8 * block,
            chunk - block..chunk,
            chunk..2 * chunk,
            2 * chunk..3 * chunk,
            3 * chunk..3 * chunk + block,
        ];
        assert_eq!(changed.take(), all);
        assert_eq!((changed.bytes(), changed.take().len()), (0, 0));
    }
}
