//! Lets entries go that are applied and covered by a state of their group, a bounded number at a time (I45).

use std::collections::BTreeMap;

use mdm_api::epoch::Seq;
use mdm_api::ids::PgId;

use crate::state::State;
use crate::state::due::Due;

/// Entries that are looked at from one upkeep to the next, in all groups: their states may come in one step.
const SHED_AT_ONCE: u64 = 2048;

#[derive(Default)]
pub(crate) struct Shedding {
    /// Groups with entries that a state covers, and where [`Shedding::shed`] goes on.
    shedding: BTreeMap<PgId, Seq>,
    /// Entries looked at for that since the last upkeep.
    shed_count: u64,
}

impl Shedding {
    pub(crate) fn is_empty(&self) -> bool {
        self.shedding.is_empty()
    }

    /// An upkeep has had its share.
    pub(crate) fn reset_count(&mut self) {
        self.shed_count = 0;
    }

    /// Lets entries from `from` on go that are applied and covered by a new state. Later steps go on with the rest.
    pub(crate) fn shed(&mut self, state: &mut State, pg_id: PgId, from: Seq) {
        let mut next = from;
        while self.shed_count < SHED_AT_ONCE {
            let Some(pg) = state.log.groups().get(&pg_id) else { return };
            let covered = pg.log.iter_from(next).next().filter(|(seq, _)| **seq <= pg.through());
            let Some((&seq, log)) = covered else { return state.hand_on(Due::Unpark(pg_id)) };
            next = Seq(seq.0 + 1);
            self.shed_count += 1;
            if log.applied {
                let log = state.log.take_covered(pg_id, seq);
                state.dispose(&log);
            }
        }
        self.shedding.insert(pg_id, next);
    }

    /// False if no group has more entries to shed.
    pub(crate) fn advance_shedding(&mut self, state: &mut State) -> bool {
        let Some((pg, from)) = self.shedding.pop_first() else { return false };
        self.shed_count = 0;
        self.shed(state, pg, from);
        state.slice.charge(self.shed_count);
        true
    }
}
