//! Moves the loose blocks of underused units to new ones, so that these units come free.

mod sweep;

use crate::layer::Layer;
use crate::state::State;
use crate::state::due::Move;
use crate::tasks::repack::sweep::Repacker;

#[derive(Default)]
pub(crate) struct Repack {
    repacker: Repacker,
}

impl Repack {
    /// Begins a sweep, if one is due.
    pub(crate) fn tick(&mut self, state: &State) {
        // The units of lost metadata look free, and `inspect` may still find data in them.
        if !state.super_block.suspect {
            self.repacker.last_release = state.space.last_release();
            self.repacker.begin_if_due(
                state.time(),
                state.space.shared(),
                state.space.spare_units(),
                state.space.units().total(),
            );
        }
    }

    pub(crate) fn blocks_moved(&mut self) {
        self.repacker.blocks_moved();
    }

    pub(crate) fn wants_repacking(&self, state: &State) -> bool {
        self.repacker.is_sweeping() && state.work.relocations() == 0 && !state.is_draining() && state.may_relocate()
    }

    /// Visits the next slot of the sweep. Returns the blocks of its layer that should move, if any.
    pub(crate) fn visit_slot(&mut self, state: &mut State) -> Option<Move> {
        let slot = self.repacker.next_slot(state.time(), state.table.layers().used_slots());
        let is_free = |layer: &&Layer| !layer.loose().is_empty() && layer.is_at_rest() && !state.is_leaving(layer);
        let layer = slot.and_then(|slot| state.table.at(slot)).filter(is_free)?;
        let moved = self.repacker.choose(layer.loose(), state.space.shared());
        if moved.is_empty() || state.space.shared().units_for(layer.family(), moved.count()) > state.space.spare_units()
        {
            return None;
        }
        let mut new = layer.placement();
        moved.iter().for_each(|block| new.loose.insert(block, state.space.allocate_loose(layer.family())));
        let old = vec![(layer.key, layer.placement())];
        Some(Move { pg: layer.pg(), target: layer.key, merge: None, old, new, moved })
    }
}
