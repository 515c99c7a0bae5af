//! Estimates the merges that are due on a server: those of running passes, of later removals, and those that were put off.

use mdm_api::backlog::Backlog;
use mdm_api::ids::{DeviceId, PgId};

use super::due_merges::DueMerges;
use super::{DevicePasses, Tidying};
use crate::state::State;

impl Tidying {
    pub(crate) fn backlog(&self, state: &State) -> Backlog {
        let mut backlog = Backlog::default();
        for (device, slot) in state.devices.iter() {
            backlog.removal_layers += slot.store().map_or(0, |store| store.removal_backlog());
            let Some(DevicePasses { due_merges: due, running, .. }) = self.passes.devices.get(&device) else {
                continue;
            };
            let is_current = |pg: PgId| {
                let is_led = state.groups.get(pg, device).is_some_and(|group| due.unseen(pg, group).is_some());
                is_led && self.pools.contains_key(&pg.pool)
            };
            let put_off = due.put_off(is_current);
            backlog.merge_layers +=
                put_off.max(running.map_or(0, |running| self.merges_left(state, device, running.pg, due)));
        }
        backlog
    }

    /// Groups hold equal parts of each volume. One that waits has its part of the removals since its last pass. If it waits for
    /// another reason, it has about as much to merge as the running one.
    fn merges_left(&self, state: &State, device: DeviceId, running: PgId, due: &DueMerges) -> u64 {
        let merges =
            state.groups.replica(running, device).and_then(|replica| replica.merge_backlog()).unwrap_or_default();
        let groups = || state.groups.iter().filter(|(_, own, _)| *own == device);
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
