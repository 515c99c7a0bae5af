//! The open merges of a device, and the chunks whose merges no checkpoint has recorded yet.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use mdm_api::epoch::Seq;
use mdm_api::ids::PgId;
use sds_api::block::{ChunkId, LayerKey};
use sds_api::entry::{Entry, EntryBody};
use smallvec::SmallVec;

pub(crate) type MergeId = (ChunkId, Seq);

/// `None` for other entries.
pub(crate) fn merge_id(entry: &Entry) -> Option<MergeId> {
    let EntryBody::Merge { target, .. } = entry.body else { return None };
    Some((target.chunk, entry.version.seq))
}

pub(crate) struct OpenMerge {
    pub(crate) pg: PgId,
    pub(crate) source: LayerKey,
    pub(crate) target: LayerKey,
    pub(crate) reserved_units: u8,
    /// The pages whose checksums stay in memory for it.
    pub(crate) pinned: SmallVec<[u32; 2]>,
}

#[derive(Default)]
pub(crate) struct Merges {
    pub(crate) open: BTreeMap<MergeId, OpenMerge>,
    /// The committed ones that have not begun.
    pub(crate) due: VecDeque<MergeId>,
    /// Those among them that wait for a record, or for a merge that does.
    pub(crate) without_record: BTreeSet<MergeId>,
    /// How many due ones are worth an attempt before something else happens.
    pub(crate) attempts_left: usize,
    /// The number of ended merges in each chunk: for the next checkpoint, and for the running one.
    ended: BTreeMap<ChunkId, u64>,
    being_recorded: BTreeMap<ChunkId, u64>,
    /// A request waits for the next checkpoint.
    pub(crate) wants_checkpoint: bool,
}

impl Merges {
    fn of_chunk(&self, chunk: ChunkId) -> impl DoubleEndedIterator<Item = (Seq, &OpenMerge)> {
        self.open.range((chunk, Seq(0))..=(chunk, Seq(u64::MAX))).map(|((_, seq), merge)| (*seq, merge))
    }

    /// The due merges that wait only for the device.
    pub(crate) fn busy_count(&self) -> usize {
        self.due.len().saturating_sub(self.without_record.len())
    }

    /// The layers whose blocks open merges may bring into this one.
    pub(crate) fn sources_for(&self, target: LayerKey) -> impl Iterator<Item = LayerKey> {
        let newest_first = self.of_chunk(target.chunk).rev().map(|(_, merge)| merge);
        newest_first.skip_while(move |merge| merge.target != target).map(|merge| merge.source)
    }

    /// The open merges with this source. There are several if the layer was created again in between.
    pub(crate) fn out_of(&self, source: LayerKey) -> impl DoubleEndedIterator<Item = Seq> {
        self.of_chunk(source.chunk).filter(move |(_, merge)| merge.source == source).map(|(seq, _)| seq)
    }

    /// The last entry that may change or drop what the layer holds as of the entry `as_of`.
    #[inline]
    pub(crate) fn barrier(&self, layer: LayerKey, as_of: Seq) -> Seq {
        if self.open.is_empty() {
            return Seq(u64::MAX);
        }
        self.out_of(layer).find(|seq| *seq > as_of).map_or(Seq(u64::MAX), |seq| Seq(seq.0 - 1))
    }

    /// The layer that shows this content after the visible merges.
    pub(crate) fn final_target(&self, layer: LayerKey, as_of: Seq, is_visible: impl Fn(PgId, Seq) -> bool) -> LayerKey {
        let later = self.of_chunk(layer.chunk).filter(|(seq, merge)| *seq > as_of && is_visible(merge.pg, *seq));
        later.fold(layer, |layer, (_, merge)| if merge.source == layer { merge.target } else { layer })
    }

    /// True if the chunk has an open merge that `counts`, or one that is not recorded. It then asks for a checkpoint.
    pub(crate) fn delays(&mut self, chunk: ChunkId, counts: impl Fn(PgId, Seq) -> bool) -> bool {
        let has_ended = self.ended.contains_key(&chunk);
        self.wants_checkpoint |= has_ended;
        has_ended
            || self.being_recorded.contains_key(&chunk)
            || self.of_chunk(chunk).any(|(seq, merge)| counts(merge.pg, seq))
    }

    pub(crate) fn note_end(&mut self, chunk: ChunkId) {
        *self.ended.entry(chunk).or_default() += 1;
    }

    pub(crate) fn has_ended_merges(&self) -> bool {
        !self.ended.is_empty()
    }

    pub(crate) fn begin_checkpoint(&mut self) {
        self.being_recorded = std::mem::take(&mut self.ended);
        self.wants_checkpoint = false;
    }

    /// Returns how many merges it has recorded.
    pub(crate) fn end_checkpoint(&mut self) -> u64 {
        std::mem::take(&mut self.being_recorded).into_values().sum()
    }
}
