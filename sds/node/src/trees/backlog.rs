//! Estimates the merges that are due on a server: those of running passes, of later removals, and those that were put off.

use std::collections::BTreeMap;

use mdm_api::backlog::Backlog;
use mdm_api::epoch::Term;
use mdm_api::ids::{DeviceId, PgId};
use sds_api::listing::FamilyKey;

use crate::groups::Group;
use crate::node::Node;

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
    fn unseen(&self, pg: PgId, group: &Group) -> Option<u64> {
        let (_, seen) = self.seen.get(&pg).filter(|(term, _)| group.serving_term() == Some(*term))?;
        Some(self.caused - seen)
    }
}

impl Node {
    /// A snapshot or clone is gone that has kept this family apart from the next one.
    pub(super) fn note_due_merges(&mut self, family: FamilyKey) {
        for (device, slot) in &self.devices {
            if let Some((store, record)) = slot.store().zip(self.map.device(*device)) {
                self.layers.passes.due_merges_mut(*device).caused += store.merges_above(record.pool, family);
            }
        }
    }

    pub(crate) fn backlog(&self) -> Backlog {
        let mut backlog = Backlog::default();
        for (device, slot) in &self.devices {
            backlog.removal_layers += slot.store().map_or(0, |store| store.removal_backlog());
            let Some((due, running)) = self.layers.passes.due_merges(*device) else { continue };
            let is_current = |pg: PgId| {
                let is_led = self.groups.get(pg, *device).is_some_and(|group| due.unseen(pg, group).is_some());
                is_led && self.layers.pools.contains_key(&pg.pool)
            };
            let put_off = due.put_off.iter().filter(|(pg, _)| is_current(**pg)).map(|(_, count)| count).sum::<u64>();
            backlog.merge_layers += put_off.max(running.map_or(0, |pg| self.merges_left(*device, pg, due)));
        }
        backlog
    }

    /// Groups hold equal parts of each volume. One that waits has its part of the removals since its last pass. If it waits for
    /// another reason, it has about as much to merge as the running one.
    fn merges_left(&self, device: DeviceId, running: PgId, due: &DueMerges) -> u64 {
        let merges = self.replica(running, device).and_then(|replica| replica.merge_backlog()).unwrap_or_default();
        let groups = || self.groups.iter().filter(|(_, own, _)| *own == device);
        let (mut unseen, mut others) = (0, 0);
        for (pg, _, group) in groups().filter(|(pg, _, group)| self.due_term(*pg, group).is_some()) {
            match due.unseen(pg, group) {
                Some(count @ 1..) => unseen += count,
                _ => others += u64::from(pg != running),
            }
        }
        merges.left + merges.planned * others + unseen / groups().count().max(1) as u64
    }
}
