//! Refuses what would give a device more placement groups than its journal can hold. Writes would hang there.
//!
//! A pool gets its groups with its first volume, so its devices can be added in any order before that. A pool that is beyond the
//! limit already has an alert, and can be changed freely.

use std::collections::BTreeMap;

use mdm_api::command::{AdminCommand as Admin, DaemonCommand as Daemon};
use mdm_api::error::{CommandError, ErrorCode};
use mdm_api::footprint::Footprint;
use mdm_api::ids::DeviceId;
use mdm_api::job::JobOrder;
use mdm_api::layout::LayoutKind;
use mdm_api::model::{DeviceState, StoragePool};

use super::refuse;
use crate::answers::alerts::remedies::device_title;
use crate::replicated::affected::devices_removed;
use crate::replicated::placement::{ONE, Slot, slots, targets};
use crate::replicated::state::Holding;
use crate::{Observed, State};

const ADD_DEVICES: &str = "first add more or larger devices to the pool (`scli device add`)";

type Slots = BTreeMap<DeviceId, Slot>;

struct Pool<'a> {
    state: &'a State,
    observed: &'a Observed,
    pool: &'a StoragePool,
}

impl Pool<'_> {
    fn has_volumes(&self) -> bool {
        self.state.volumes.listed().any(|volume| volume.pool == self.pool.id)
    }

    fn check(&self, slots: &Slots, copies: u8, remedy: &str) -> Result<(), CommandError> {
        let local = u32::try_from(self.state.pgs.local_count(self.pool.id)).unwrap_or(u32::MAX);
        for (id, target) in targets(slots, copies.into(), self.pool.pg_count.saturating_add(local)) {
            let Some((device, slot)) = self.state.devices().get(&id).zip(slots.get(&id)) else { continue };
            let (groups, most) = (target / ONE, self.observed.groups_max(device, slot.weight));
            if groups > most {
                let message = format!(
                    "Storage pool '{}' would put {groups} placement groups on {}, but its journal can hold only {most}, so writes \
                     would hang",
                    self.pool.name,
                    device_title(self.state, id)
                );
                return refuse(ErrorCode::WrongState, message, remedy);
            }
        }
        Ok(())
    }

    /// Any device may get all groups of a new band.
    fn check_added(&self, added: usize) -> Result<(), CommandError> {
        let is_short = |(id, held): &(DeviceId, &Holding)| {
            let device = &self.state.devices()[id];
            self.state.is_fit(*id)
                && (held.groups.len() + added) as u64 > self.observed.groups_max(device, device.size_bytes)
        };
        let Some((id, _)) = self.state.pgs.holdings_in(self.pool.id).filter(|_| added > 0).find(is_short) else {
            return Ok(());
        };
        let message =
            format!("The journal of {} cannot hold {added} more placement groups", device_title(self.state, id));
        refuse(ErrorCode::TooMany, message, format!("remove local volumes, or {ADD_DEVICES}"))
    }

    fn check_change(&self, copies: u8, remedy: &str, change: impl FnOnce(&mut Slots)) -> Result<(), CommandError> {
        let mut slots = slots(self.state, self.pool.id);
        if !self.has_volumes() || self.check(&slots, self.pool.copies, remedy).is_err() {
            return Ok(());
        }
        change(&mut slots);
        self.check(&slots, copies, remedy)
    }
}

/// Checks the groups of a pool's next local tree.
pub(super) fn check_local_tree(
    state: &State,
    observed: &Observed,
    pool: &StoragePool,
    band_bytes_max: Option<u64>,
    size_bytes: u64,
) -> Result<(), CommandError> {
    Pool { state, observed, pool }.check_added(state.new_tree_groups(pool, band_bytes_max, size_bytes).unwrap_or(0))
}

/// Checks the first volume of a pool, the groups of local volumes, more copies, and the removal of devices.
pub(super) fn check_command(
    state: &State,
    observed: &Observed,
    command: &Admin,
    footprint: &Footprint<'_>,
) -> Result<(), CommandError> {
    let own = |pool| Pool { state, observed, pool };
    if let Some(Ok(pool)) = footprint.new_volume.map(|pool| state.find_pool_or_only(pool, |_| true))
        && !own(pool).has_volumes()
    {
        let remedy = format!("{ADD_DEVICES}, or create a pool with fewer groups (`--placement-groups`)");
        own(pool).check(&slots(state, pool.id), pool.copies, &remedy)?;
    }
    if let Admin::AddLocalVolume { storage_pool, size_bytes, band_bytes_max, .. } = command
        && let Ok(pool) = state.find_pool_or_only(storage_pool.as_ref(), |_| true)
    {
        check_local_tree(state, observed, pool, *band_bytes_max, *size_bytes)?;
    }
    if let Admin::StartJob { order: JobOrder::Convert { volume, storage_pool, layout: LayoutKind::Local }, .. } =
        command
        && let Ok(pool) = state.target_pool(volume, storage_pool.as_ref()).map(|pool| &state.pools[&pool])
        && let Some(volume) = state.find_volume(volume).ok().filter(|volume| state.move_of(volume.id).is_none())
    {
        check_local_tree(state, observed, pool, None, volume.size_bytes)?;
    }
    if let Admin::ResizeVolume { volume, size_bytes } = command
        && let Ok(volume) = state.find_volume(volume)
    {
        own(&state.pools[&volume.pool]).check_added(state.missing_groups(volume, *size_bytes).len())?;
    }
    if let Admin::SetStoragePool { storage_pool, copies, .. } | Admin::ConfigureStoragePool { storage_pool, copies, .. } =
        command
        && let Some(pool) = state.find_pool(storage_pool).ok().filter(|pool| *copies > pool.copies)
    {
        let wanted = StoragePool { copies: *copies, ..pool.clone() };
        own(pool).check_change(*copies, ADD_DEVICES, |slots| *slots = state.slots_with(&wanted))?;
    }
    // The copies of a device that does not work are rebuilt elsewhere in any case.
    let mut leaving = devices_removed(state, command, false);
    leaving.retain(|device| state.is_fit(*device));
    let pools = leaving.iter().filter_map(|id| state.storage_pools().get_key_value(&state.devices().get(id)?.pool));
    BTreeMap::from_iter(pools).into_values().try_for_each(|pool| {
        own(pool).check_change(pool.copies, ADD_DEVICES, |slots| slots.retain(|id, _| !leaving.contains(id)))
    })
}

/// Checks a new device once its size is known. Its server passes a refusal on to the user who adds it.
pub fn check_new_device(state: &State, observed: &Observed, command: &Daemon) -> Result<(), CommandError> {
    let Daemon::DeviceReady { device: new, .. } = command else { return Ok(()) };
    let record = state.devices().get(&new.device).filter(|record| record.state == DeviceState::Adding);
    let pool = record.and_then(|record| state.storage_pools().get(&record.pool));
    let Some((pool, slot)) = pool.zip(state.slot_of(new.device)) else { return Ok(()) };
    Pool { state, observed, pool }.check_change(pool.copies, "use a larger disk", |slots| {
        slots.retain(|id, _| state.replaced.get(&new.device) != Some(id));
        slots.insert(new.device, Slot { weight: new.size_bytes.max(1), ..slot });
    })
}
