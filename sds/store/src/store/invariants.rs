//! Recounts all that the store keeps books of, for the crash tests and the simulator.

use crate::census::Census;
use crate::store::Store;

impl Store {
    /// Recounts units, pins, needed frames and totals. It visits everything in memory, and changes nothing.
    ///
    /// A failed store has given up its work, and is not checked.
    ///
    /// # Panics
    /// If a figure differs from its recount.
    pub fn check_invariants(&self) {
        if self.failed.is_some() {
            return;
        }
        let state = &self.state;
        let mut census = Census::default();
        self.apply.count(state, &mut census);
        self.relocations.count(state, &mut census);
        self.installs.count(&mut census);
        self.removals.count(&mut census);
        self.scrub.count(&mut census);
        state.table.count(&mut census);
        state.log.count(&mut census);
        state.table.check_invariants(&census);
        state.log.check_invariants(&census);
        state.space.check_invariants(&census, self.has_sound_places);
        state.check_invariants();
        assert_eq!(state.work.is_packing(), self.packs.has_job(), "the layer that is being packed");
    }
}
