//! Counts the merges that are due on a device, and that no running pass has planned.

use std::collections::BTreeMap;

use mdm_api::epoch::Term;
use mdm_api::ids::PgId;

use crate::groups::group::Group;

/// The merges of one device that no running pass has planned.
#[derive(Default)]
pub(super) struct DueMerges {
    /// Those that removed snapshots have caused since the start, in all groups of the device.
    caused: u64,
    /// That figure when each group began its last pass, and its term.
    seen: BTreeMap<PgId, (Term, u64)>,
    put_off: BTreeMap<PgId, u64>,
}

impl DueMerges {
    pub(super) fn pass_begins(&mut self, pg: PgId, term: Term) {
        self.seen.insert(pg, (term, self.caused));
        self.put_off.remove(&pg);
    }

    pub(super) fn pass_ends(&mut self, pg: PgId, put_off: u64) {
        self.put_off.extend((put_off > 0).then_some((pg, put_off)));
    }

    /// The merges that were caused since the group's last pass. `None` if it had none in this term.
    pub(super) fn unseen(&self, pg: PgId, group: &Group) -> Option<u64> {
        let (_, seen) = self.seen.get(&pg).filter(|(term, _)| group.serving_term() == Some(*term))?;
        Some(self.caused - seen)
    }

    /// A removed snapshot has caused so many.
    pub(super) fn add(&mut self, merges: u64) {
        self.caused += merges;
    }

    /// Those that the last passes of these groups have put off.
    pub(super) fn put_off(&self, counts: impl Fn(PgId) -> bool) -> u64 {
        self.put_off.iter().filter(|(pg, _)| counts(**pg)).map(|(_, count)| count).sum()
    }
}
