//! Checks that the table and the logs agree about the entries that are not applied.

use crate::entries::effect;
use crate::state::State;

impl State {
    /// See [`crate::store::Store::check_invariants`].
    pub(crate) fn check_invariants(&self) {
        assert!(self.due.is_empty(), "the store hands on what is due before it returns");
        for layer in self.table.layers().iter() {
            let group = self.log.groups().get(&layer.pg()).expect("a group with layers has a log");
            assert!(layer.pending().is_sorted_by(|one, next| one.seq < next.seq), "I10: pending entries ascend");
            for pending in layer.pending() {
                let log = group.log.get(&pending.seq).expect("a pending entry is in the log");
                assert!(!log.applied, "I10: an entry is applied once");
                assert_eq!(effect(&log.entry), Some((layer.key, pending.blocks, pending.effect)));
            }
        }
        for (&(_, seq), merge) in self.table.merges().open() {
            assert!(self.log.logged(merge.pg, seq).is_some(), "I50: an open merge is in the log");
        }
    }
}
