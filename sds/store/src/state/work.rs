//! The work that tasks have under way, as far as other tasks must take it into account.

use mdm_api::epoch::Version;
use sds_api::block::LayerKey;
use sds_api::blockmap::BlockMap;

use crate::layer::Layer;
use crate::limits::APPLY_OPERATIONS_AT_EASE;
use crate::state::State;

/// No more relocations begin while so many blocks are moving.
const MOVING_BLOCKS_MAX: u16 = 64;

/// A layer as it was when it was chosen. Any change on the device gives it another stamp.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Stamp {
    pub(crate) key: LayerKey,
    pub(crate) slot: u32,
    pub(crate) version: Version,
    pub(crate) base: u64,
    pub(crate) changes: u32,
    pub(crate) units: usize,
}

impl Stamp {
    pub(crate) fn of(layer: &Layer) -> Self {
        let Layer { key, slot, version, base, changes, .. } = *layer;
        Self { key, slot, version, base, changes, units: layer.units().count() }
    }
}

/// Tells whether an apply job or a relocation is writing any of these blocks of a layer in place.
pub(crate) type IsBeingWritten<'a> = &'a dyn Fn(&State, LayerKey, &BlockMap) -> bool;

#[derive(Default)]
pub(crate) struct Work {
    /// Layers that are being applied, or wait for a page for that.
    jobs: usize,
    relocations: usize,
    moving_blocks: u16,
    /// Layers with committed entries wait for a record.
    waits_for_record: bool,
    /// The layer that is being compressed, and whether that is cancelled.
    packing: Option<(Stamp, bool)>,
}

impl Work {
    pub(crate) fn jobs(&self) -> usize {
        self.jobs
    }

    pub(crate) fn job_began(&mut self) {
        self.jobs += 1;
    }

    pub(crate) fn job_ended(&mut self) {
        self.jobs -= 1;
    }

    pub(crate) fn relocations(&self) -> usize {
        self.relocations
    }

    pub(crate) fn relocation_began(&mut self, blocks: u16) {
        self.relocations += 1;
        self.moving_blocks += blocks;
    }

    pub(crate) fn relocation_ended(&mut self, blocks: u16) {
        self.relocations -= 1;
        self.moving_blocks -= blocks;
    }

    pub(crate) fn waits_for_record(&self) -> bool {
        self.waits_for_record
    }

    pub(crate) fn set_waits_for_record(&mut self, waits: bool) {
        self.waits_for_record = waits;
    }

    pub(crate) fn is_packing(&self) -> bool {
        self.packing.is_some()
    }

    pub(crate) fn packing_began(&mut self, layer: Stamp) {
        assert!(self.packing.replace((layer, false)).is_none(), "one layer is packed at a time");
    }

    pub(crate) fn packing_ended(&mut self) {
        self.packing = None;
    }

    /// A copy or a removal of the layer was asked for. A pack that is journaled after it would bring the old content back.
    pub(crate) fn cancel_packing(&mut self, key: LayerKey) {
        self.packing.iter_mut().for_each(|(layer, is_cancelled)| *is_cancelled |= layer.key == key);
    }

    /// The layer that is being packed, unless that is cancelled.
    pub(crate) fn packed_layer(&self) -> Option<Stamp> {
        self.packing.filter(|(_, is_cancelled)| !is_cancelled).map(|(layer, _)| layer)
    }
}

impl State {
    /// Relocations do not wait for apply jobs. On a busy device those never end, and the layers to merge would pile up.
    pub(crate) fn may_relocate(&self) -> bool {
        let moving = self.work.moving_blocks;
        let has_turn = self.operations.of_relocations() < APPLY_OPERATIONS_AT_EASE;
        has_turn && moving < MOVING_BLOCKS_MAX && self.log.next_control().is_none() && self.may_change_records()
    }

    /// The layer of the job, if a record that replaces it with its pack may be journaled now.
    ///
    /// Such a record must not follow a drop of the layer: the tail would pass the drop first, and a replay bring the layer back.
    pub(crate) fn pack_target(&self) -> Option<&Layer> {
        let wanted = self.work.packed_layer()?;
        let layer = self.table.at(wanted.slot).filter(|layer| Stamp::of(layer) == wanted)?;
        (!self.is_leaving(layer)).then_some(layer)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_change_of_the_packed_layer_cancels_its_pack() {
        let key = LayerKey::default();
        let layer = Stamp::of(&Layer::new(Default::default(), key));
        let mut work = Work::default();
        work.packing_began(layer);
        work.cancel_packing(LayerKey { snap_seq: key.snap_seq.next(), ..key });
        assert_eq!(work.packed_layer(), Some(layer));
        work.cancel_packing(key);
        assert_eq!((work.packed_layer(), work.is_packing()), (None, true));
    }
}
