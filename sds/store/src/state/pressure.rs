//! Tells how short a device is of journal, memory or units, and so how urgent work is.

use sds_api::block::LayerKey;

use crate::limits::{IDLE_MS, LOG_BYTES_MAX};
use crate::state::State;

impl State {
    /// Nobody has appended for a while.
    pub(crate) fn is_idle(&self) -> bool {
        self.ms_since_append() >= IDLE_MS
    }

    /// True if somebody waits for everything to be applied.
    pub(crate) fn is_draining(&self) -> bool {
        self.demand.is_draining()
    }

    /// Bytes of data that wait in the journal and in memory before they are applied. Up to here, a good quarter of the
    /// journal, a burst has the disk to itself.
    pub(crate) fn waiting_bytes_max(&self) -> usize {
        let of_journal = self.log.journal().ring_bytes() / 16 * 5;
        (of_journal as usize).min(self.options.payload_cache_bytes / 4 * 3)
    }

    /// The journal or the memory for what is in it is filling up.
    pub(crate) fn is_pressed(&self) -> bool {
        self.log.resident() > self.waiting_bytes_max()
            || self.log.journal().used() > self.log.journal().ring_bytes() / 2
            || self.log.log_bytes() > LOG_BYTES_MAX / 2
            || self.is_pushing_tail()
    }

    /// There is no time to wait for states.
    pub(crate) fn is_hurried(&self) -> bool {
        self.is_draining() || self.is_idle() || self.log.journal().used() > self.log.journal().ring_bytes() / 2
    }

    /// True while the tail must pass a damaged frame.
    pub(crate) fn is_passing_damage(&self) -> bool {
        self.log.journal().tail() < self.demand.rotten_before()
    }

    /// True if writes will soon wait for space, or do already.
    pub(crate) fn has_few_units(&self) -> bool {
        self.space.units().available() < self.space.units().total() / 8
    }

    /// True if freed units should be made usable before anything else asks for a checkpoint.
    pub(crate) fn units_are_short(&self) -> bool {
        let quarantined = self.space.units().quarantined();
        let available = self.space.units().available();
        let is_much = self.has_few_units() || quarantined > available / 2;
        quarantined > 0 && (is_much || self.is_idle() && !self.work.is_packing() || self.is_draining())
    }

    /// False if zeros for this layer would have to wait for a record, behind many others.
    ///
    /// Zeros that wait hold up the journal's tail. Half of the journal then stays for the merges that free records (I56).
    pub(crate) fn accepts_zeros(&self, key: LayerKey) -> bool {
        let takes_reserve =
            self.table.layers().lacks_records() && self.log.journal().used() > self.log.journal().ring_bytes() / 2;
        !takes_reserve && (!self.table.layers().has_long_waiting_list() || self.table.get(&key).is_some())
    }
}
