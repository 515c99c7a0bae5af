//! Feeding a learner: one ordered stream of entries and copies (docs/internals/architecture.md, section 7).
//!
//! The primary's layers are the truth. Lists of (layer, version) are compared; equal versions mean equal content (I23), what
//! differs is copied, what the primary does not have is removed. A layer is *live* when writes to it go to the learner
//! whole; before, they go as `Elsewhere`, which keeps the order dense and the table of requests complete.
//!
//! A *survey* compares the whole lists first. It removes layers, which makes space, and counts those to copy. It
//! remembers only the first of these (I45). The others are *deferred*: their part of the lists is compared again when
//! the copies get there, and nothing in it is live until then.
//!
//! A learner carries out no merge, because it may lack either layer. The merged layer is copied instead.
//!
//! Always true:
//! - A layer becomes live at a copy that was captured with its chunk held and every write to it committed, so no older copy
//!   lands on a newer write and no write is missing.
//! - `Complete` is sent when every layer is live, every copy is durable there, and every entry that one of the copies
//!   covers has been sent.

pub(crate) mod compare;
pub(crate) mod copy;
pub(crate) mod patch;
mod stuck;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use compare::Join;
use mdm_api::epoch::{Nanos, Seq, Version};
use mdm_api::ids::DeviceId;
use sds_api::block::{CHUNK_BLOCKS, LayerKey, LayerSet};
use sds_api::entry::{Entry, EntryBody};
use stuck::StuckLayers;

use crate::action::ResyncProgress;
use crate::budget::Slot;
use crate::limits::LOST_BLOCKS_MAX;
use crate::replica::{Cx, Replica};

/// Where the feeding of a learner stands.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    /// Nothing is live.
    Survey,
    /// Removals, then copies.
    Copying,
    /// `Complete` is sent.
    Completing,
}

/// What is known of a layer to copy.
#[derive(Clone, Copy, Debug)]
struct Wanted {
    /// The learner's version.
    base: Option<Version>,
    blocks: u16,
    /// The other copies were asked for its bad blocks in vain.
    has_no_source: bool,
}

impl Wanted {
    const WHOLE: Self = Self { base: None, blocks: CHUNK_BLOCKS, has_no_source: false };
}

/// Whether the stripe of a coded layer was read before its copy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum StripeCheck {
    Due,
    Reading,
    Passed,
}

/// A layer that is being copied.
#[derive(Clone, Copy, Debug)]
struct Current {
    layer: LayerKey,
    /// Owner of the chunk's blocks.
    lock: u64,
    capturing: bool,
    /// Repairs of its blocks that have not ended.
    repairs: usize,
    stripe: StripeCheck,
    /// Some of its blocks are lost.
    salvaging: bool,
    /// The capture may not show its drop. The learner drops it with the entry, and must not get it back behind that.
    is_dropped: bool,
}

/// The state of one learner's feeding.
#[derive(Debug)]
pub(crate) struct Resync {
    stream: u64,
    phase: Phase,
    page_layers: usize,
    /// `None` when nothing is left to compare.
    join: Option<Join>,
    last_of_learner: Option<LayerKey>,
    /// The learner has all layers as of this entry at least.
    has: Seq,
    /// The first deferred layer, and about how many there are.
    deferred_from: Option<LayerKey>,
    deferred: u64,
    /// Layers that only the learner has, still to be removed.
    removing: BTreeSet<LayerKey>,
    /// Layers to copy.
    pending: BTreeMap<LayerKey, Wanted>,
    /// Blocks without a good copy in what was copied (F16).
    blocks_lost: usize,
    stuck: StuckLayers,
    /// Layers whose copy covers entries that are not sent yet: through which entry.
    copied: BTreeMap<LayerKey, Seq>,
    /// The rest of the batch that is being captured, and the slot that it holds.
    batch: Vec<Current>,
    batch_slot: Option<Slot>,
    /// The last operation of each batch that is under way, with the slot that it still holds.
    slots: VecDeque<(u64, Slot)>,
    layers_copied: u64,
    bytes_copied: u64,
}

impl Resync {
    /// The slots of the budget that it holds.
    pub(crate) fn slots(&self) -> u32 {
        self.slots.len() as u32 + u32::from(self.batch_slot.is_some())
    }

    fn new(stream: u64, has: Seq, page_layers: usize) -> Self {
        Self {
            stream,
            has,
            page_layers,
            phase: Phase::Survey,
            join: Some(Join::default()),
            last_of_learner: None,
            deferred_from: None,
            deferred: 0,
            removing: BTreeSet::new(),
            pending: BTreeMap::new(),
            blocks_lost: 0,
            stuck: StuckLayers::NONE,
            copied: BTreeMap::new(),
            batch: Vec::new(),
            batch_slot: None,
            slots: VecDeque::new(),
            layers_copied: 0,
            bytes_copied: 0,
        }
    }

    /// The layers whose content is being taken.
    pub(crate) fn captured(&self) -> impl Iterator<Item = LayerKey> {
        self.batch.iter().filter(|current| current.capturing && current.repairs == 0).map(|current| current.layer)
    }

    fn current(&mut self, layer: LayerKey) -> Option<&mut Current> {
        self.batch.iter_mut().find(|current| current.layer == layer)
    }

    /// True if a layer with so many lost blocks is not copied yet.
    fn waits_with(&self, lost: usize, now: Nanos) -> bool {
        lost > 0 && self.blocks_lost + lost > LOST_BLOCKS_MAX && self.stuck.may_wait(now)
    }

    fn is_deferred(&self, layer: LayerKey) -> bool {
        self.deferred_from.is_some_and(|first| layer >= first)
    }

    /// The layer must be copied.
    fn found(&mut self, layer: LayerKey, wanted: Wanted) {
        if self.is_deferred(layer) {
            self.deferred += 1;
            return;
        }
        self.pending.entry(layer).or_insert(wanted);
        if self.phase != Phase::Survey {
            self.deferred = self.deferred.saturating_sub(1);
        } else if self.pending.len() > 2 * self.page_layers {
            self.deferred_from = self.pending.pop_last().map(|(last, _)| last);
            self.deferred += 1;
        }
    }

    /// An entry was ordered.
    pub(crate) fn note(&mut self, entry: &Entry) {
        match &entry.body {
            EntryBody::Write { layer, .. } | EntryBody::Zero { layer, .. } | EntryBody::Merge { target: layer, .. } => {
                // In `removing`: it came back to life here before it was removed there.
                let is_missed = self.phase == Phase::Survey
                    || self.removing.contains(layer)
                    || matches!(entry.body, EntryBody::Merge { .. });
                if let Some(join) = self.join.as_mut().filter(|join| *layer >= join.from) {
                    join.note(*layer);
                } else if is_missed && !self.is_deferred(*layer) {
                    self.found(*layer, Wanted::WHOLE);
                }
            }
            EntryBody::Drop { layers } => {
                self.batch.iter_mut().for_each(|current| current.is_dropped |= layers.contains(current.layer));
                // A single layer may be written again, so it becomes live only by its copy.
                if !matches!(layers, LayerSet::One(_)) {
                    self.pending.retain(|layer, _| !layers.contains(*layer));
                    self.stuck.remove(layers);
                }
            }
            _ => {}
        }
    }

    /// False once the learner is told that it has everything.
    pub(crate) fn takes_merges(&self) -> bool {
        self.phase != Phase::Completing
    }

    /// True if a merge into this layer means that it is copied once more.
    pub(crate) fn has_copied(&self, layer: LayerKey) -> bool {
        self.is_live(layer, Seq(u64::MAX))
    }

    /// True if merges have added more layers to copy than it may remember (I45).
    pub(crate) fn is_overloaded(&self) -> bool {
        self.pending.len() > 4 * self.page_layers
    }

    fn is_live(&self, layer: LayerKey, seq: Seq) -> bool {
        self.phase != Phase::Survey
            && !self.is_deferred(layer)
            && !self.pending.contains_key(&layer)
            && !self.stuck.contains(layer)
            && self.copied.get(&layer).is_none_or(|covered| seq > *covered)
    }

    /// What the learner gets for an entry.
    pub(crate) fn entry_for_learner(&self, entry: &Entry) -> Entry {
        let elsewhere = match &entry.body {
            EntryBody::Write { layer, .. } | EntryBody::Zero { layer, .. }
                if !self.is_live(*layer, entry.version.seq) =>
            {
                Some(*layer)
            }
            // The target is copied. The survey finds the source of an earlier merge, and a drop follows a later one.
            EntryBody::Merge { target, .. } | EntryBody::Encode { layer: target, .. } => Some(*target),
            _ => None,
        };
        match elsewhere {
            Some(layer) => Entry { body: EntryBody::Elsewhere { layer }, ..entry.clone() },
            None => entry.clone(),
        }
    }

    /// How far it is.
    pub(crate) fn progress(&self, device: DeviceId) -> ResyncProgress {
        let deferred = self.deferred_from.map_or(0, |_| self.deferred.max(1));
        let layers_left = (self.pending.len() + self.stuck.count()) as u64 + deferred;
        ResyncProgress {
            device,
            layers_total: self.layers_copied + layers_left,
            layers_left,
            bytes_copied: self.bytes_copied,
            layers_stuck: self.stuck.count() as u64,
        }
    }
}

impl Replica {
    /// A stream that begins with a `Reset` has been started.
    pub(crate) fn start_resync(&mut self, cx: &mut Cx<'_>, learner: DeviceId, stream: u64, has: Seq) {
        let resync = Box::new(Resync::new(stream, has, cx.context.background.page_layers));
        if let Some(member) = self.lead().members.get_mut(&learner) {
            member.resync = Some(resync);
        }
    }

    /// The feeding is over, done or not: what it holds is given back.
    pub(crate) fn end_resync(&mut self, cx: &mut Cx<'_>, learner: DeviceId) {
        let resync = self.lead().members.get_mut(&learner).and_then(|member| member.resync.take());
        let Some(resync) = resync else { return };
        let slots = resync.slots.into_iter().map(|(_, slot)| slot).chain(resync.batch_slot);
        slots.for_each(|slot| cx.budget(self.me.pg.pool).give_back(slot));
        self.cancel_copy_repairs(learner, resync.stream);
        for current in resync.batch {
            let granted = self.lead().overlaps.release(current.layer.chunk, current.lock);
            self.entered(cx, granted);
        }
    }

    /// The learners that are being fed.
    pub(crate) fn resyncs(&self) -> impl Iterator<Item = (DeviceId, &Resync)> {
        let members = self.leader.iter().flat_map(|leader| leader.members.iter());
        members.filter_map(|(device, member)| Some((*device, member.resync.as_deref()?)))
    }

    /// The feeding of a learner, if it belongs to this stream.
    fn resync(&mut self, learner: DeviceId, stream: u64) -> Option<&mut Resync> {
        let member = self.leader.as_mut()?.members.get_mut(&learner)?;
        member.resync.as_deref_mut().filter(|resync| resync.stream == stream)
    }
}
