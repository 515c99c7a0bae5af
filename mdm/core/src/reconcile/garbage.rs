//! Final removal of devices that have been emptied or replaced.

use mdm_api::ids::DeviceId;
use mdm_api::model::{Device, DeviceState};

use crate::command::{Command, LeaderCommand};
use crate::observed::Observed;
use crate::room::{capacity, data_bytes};
use crate::state::State;
use crate::survey::Survey;

/// Devices to empty, since the disks that replace them are in use and the pool has room for all copies without them.
pub fn replaced(state: &State, observed: &Observed) -> Vec<Command> {
    if state.replaced.is_empty() {
        return Vec::new();
    }
    let survey = Survey::of(state, observed);
    let has_room = |old: &Device| {
        let pool = state.storage_pools().get(&old.pool);
        pool.is_some_and(|pool| data_bytes(&survey, pool) <= capacity(state, pool, |device| device != old.id))
    };
    let is_next = |old: &Device| match old.state {
        DeviceState::Normal => has_room(old),
        DeviceState::Failed => !state.pgs.holdings().contains_key(&old.id),
        DeviceState::Adding | DeviceState::Removing => false,
    };
    let in_use = state.replaced.iter().filter(|(new, _)| state.is_staying(**new) && state.is_fit(**new));
    let old = in_use.filter_map(|(_, old)| state.devices().get(old)).filter(|old| is_next(old));
    let old: Vec<DeviceId> = old.map(|old| old.id).collect();
    if old.is_empty() { Vec::new() } else { vec![Command::Leader(LeaderCommand::DevicesReplaced(old))] }
}

/// Devices to remove.
pub fn propose(state: &State) -> Vec<Command> {
    let removing =
        state.devices.briefs().iter().filter(|device| device.state == DeviceState::Removing).map(|device| device.id);
    let drained: Vec<DeviceId> = removing.filter(|device| !state.pgs.holdings().contains_key(device)).collect();
    if drained.is_empty() {
        return Vec::new();
    }
    vec![Command::Leader(LeaderCommand::DevicesDrained(drained))]
}
