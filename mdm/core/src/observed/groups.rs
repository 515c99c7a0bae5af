//! Which placement groups nobody serves, and up to which revision the others enforce fences.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use mdm_api::epoch::{Nanos, Revision};
use mdm_api::ids::PgId;
use mdm_api::model::Volume;

use crate::observed::Observed;
use crate::replicated::state::{PgRecord, State};

/// A group without a primary is being taken over, up to here.
pub(crate) const TAKEOVER_MS: u64 = 3000;

/// Groups that nobody serves, and not only for the moment in which another server takes over.
pub(crate) fn unserved(state: &State, observed: &Observed, now: Nanos) -> BTreeSet<PgId> {
    let unled = state.pgs.unled().map(|record| record.config.pg);
    unled.filter(|pg| observed.unavailable_ms(*pg, now) >= TAKEOVER_MS).collect()
}

/// Up to which revision all fences hold in all groups of a volume. It looks at the groups of each pool or local tree once.
#[derive(Default)]
pub(crate) struct Fenced(BTreeMap<PgId, Revision>);

impl Fenced {
    pub(crate) fn through(&mut self, state: &State, observed: &Observed, volume: &Volume) -> Revision {
        let range = state.range_of(volume);
        *self.0.entry(range.start).or_insert_with(|| range_through(state, observed, range))
    }
}

fn range_through(state: &State, observed: &Observed, range: Range<PgId>) -> Revision {
    let mut through = Revision(u64::MAX);
    for record in state.pgs.deciding(range.clone()) {
        through = through.min(pg_through(state, observed, record));
        if through == Revision(0) {
            break;
        }
    }
    #[cfg(test)]
    assert_eq!(
        state
            .pgs
            .within(range)
            .map(|record| pg_through(state, observed, record))
            .fold(Revision(u64::MAX), Revision::min),
        through
    );
    through
}

pub(crate) fn pg_through(state: &State, observed: &Observed, record: &PgRecord) -> Revision {
    if record.config.primary.is_some() {
        return observed.active_through(state, record).unwrap_or_default();
    }
    // Nobody before the last one appointed can still order anything either.
    let over = record.earlier_leases_over && record.leader.is_none_or(|leader| state.is_over(leader));
    if over { Revision(u64::MAX) } else { Revision(0) }
}
