//! A data server changes its fault set while it is in use.
//!
//! No copy is dropped for that. A group with two copies in one fault unit counts as lacking one, and is repaired like any other.

use std::collections::BTreeSet;

use mdm_api::command::{CommandResult, ObjectRef};
use mdm_api::error::{CommandError, ErrorCode};
use mdm_api::ids::{DeviceId, FaultSetId, SdsId};
use mdm_api::map::MapKey;
use mdm_api::model::StoragePool;
use mdm_api::text::fault_units;

use super::{object, refuse};
use crate::replicated::placement::slots;
use crate::replicated::state::{PgRecord, State};

impl State {
    pub(super) fn set_fault_set(&mut self, sds: &ObjectRef, set: Option<&ObjectRef>) -> CommandResult {
        let (sds, set) = (self.find_sds(sds)?, set.map(|set| self.find_fault_set(set)).transpose()?);
        if let Some(set) = set.filter(|set| set.protection_domain != sds.protection_domain) {
            return refuse(
                ErrorCode::FaultSetNotFound,
                format!("Fault set '{}' belongs to another protection domain", set.name),
                "choose a fault set in the protection domain of the SDS",
            );
        }
        let (id, set) = (sds.id, set.map(|set| set.id));
        if sds.fault_set == set {
            return object(id.0);
        }
        let mut changed = self.with_fault_set(id, set);
        changed.check_fault_sets_in_zones()?;
        self.devices.of(id).for_each(|device| changed.follow_fault_units(device.pool));
        // Leaving a set only separates copies.
        if set.is_some() {
            self.pools_on(id).try_for_each(|pool| changed.check_separable(pool))?;
        }
        for pg in changed.pgs_naming(&changed.devices_of(id).into_iter().collect()) {
            let Some(mut record) = changed.pgs.get(&pg).cloned() else { continue };
            changed.drop_useless_move(&mut record);
            record.is_doubled = true; // `put_pg` checks it
            changed.put_pg(record);
        }
        changed.devices_of(id).into_iter().for_each(|device| changed.note_doubled_rows(device));
        changed.touch(MapKey::Sds(id));
        if !changed.zones().names.is_empty() {
            changed.settle_zones();
            changed.mark_all_crowded();
        }
        *self = changed;
        object(id.0)
    }

    /// A copy of the state in which only that field differs.
    pub(crate) fn with_fault_set(&self, sds: SdsId, set: Option<FaultSetId>) -> Self {
        let mut changed = self.clone();
        changed.sds.get_mut(&sds).into_iter().for_each(|sds| sds.fault_set = set);
        changed
    }

    /// The pools with volumes in which a server has devices.
    pub(crate) fn pools_on(&self, sds: SdsId) -> impl Iterator<Item = &StoragePool> {
        let pools: BTreeSet<_> = self.devices.of(sds).map(|device| device.pool).collect();
        pools.into_iter().filter(|pool| self.pgs.count_in(*pool) > 0).filter_map(|pool| self.pools.get(&pool))
    }

    /// True if two in-sync members are in one fault unit.
    pub(crate) fn is_doubled(&self, isr: &[DeviceId]) -> bool {
        self.spread(isr.iter().copied()) < isr.len()
    }

    fn check_separable(&self, pool: &StoragePool) -> Result<(), CommandError> {
        let (name, copies) = (&pool.name, usize::from(pool.copies));
        let units = slots(self, pool.id).values().map(|slot| slot.unit).collect::<BTreeSet<_>>().len();
        let mut servers = self
            .devices
            .values()
            .filter(|device| device.pool == pool.id)
            .filter_map(|device| self.sds.get(&device.sds));
        if let Some(out) = servers.find(|sds| sds.maintenance.is_some()) {
            let message = format!("SDS '{}' is in maintenance mode, which relies on the present fault sets", out.name);
            return refuse(ErrorCode::WrongState, message, "end the maintenance first");
        }
        if units < copies {
            let message =
                format!("Storage pool '{name}' would have only {} for its {copies} copies", fault_units(units));
            return refuse(ErrorCode::TooFewFaultUnits, message, "add devices on another server first");
        }
        self.check_units_for_rows(pool, units, "After this change")?;
        let least = usize::from(pool.min_isr);
        let would_wait = |isr: &[DeviceId]| self.is_doubled(isr) && self.spread(isr.iter().copied()) < least;
        if self.pgs_of(pool.id).any(|record| would_wait(&record.config.isr)) {
            let message =
                format!("Writes to storage pool '{name}' would hang: they need {least} copies in different fault sets");
            let remedy = format!(
                "until the copies have moved, lower it: `scli storage-pool set {name} --min-in-sync {}`",
                least - 1
            );
            return refuse(ErrorCode::WrongState, message, remedy);
        }
        Ok(())
    }

    /// Gives up a move to a device that now shares a fault unit with a copy that stays.
    fn drop_useless_move(&self, record: &mut PgRecord) {
        if let Some(replacing) = record.replacing.filter(|replacing| !self.is_separate(record, replacing.to)) {
            record.replacing = None;
            self.retire(record, replacing.to);
        }
    }
}

#[cfg(test)]
mod tests {
    use mdm_api::command::AdminCommand;

    use super::*;
    use crate::testing::{GIB, Live, World, code, id};

    /// A pool with a volume, and a fault set that has the first server.
    fn with_rack(servers: usize, copies: u8) -> World {
        let mut world = World::new(servers, 1, copies, 32);
        world.add_volume("data", GIB);
        world.admin(AdminCommand::AddFaultSet { name: "rack".to_owned(), protection_domain: None }).unwrap();
        join(&mut world, 0).unwrap();
        world
    }

    fn join(world: &mut World, server: usize) -> CommandResult {
        let sds = id(world.state.sds().keys().nth(server).unwrap().0);
        world.admin(AdminCommand::SetFaultSet { sds, fault_set: Some("rack".into()) })
    }

    #[test]
    fn copies_that_come_to_share_a_fault_set_are_separated() {
        for (servers, copies) in [(3, 2), (5, 3)] {
            let mut live = Live::new(with_rack(servers, copies));
            live.pass(6000);
            join(&mut live.world, 1).unwrap();
            assert!(!live.all_healthy());
            live.pass(120_000);
            let state = &live.world.state;
            assert!(live.all_healthy());
            assert!(state.pgs().values().all(|record| !record.is_doubled && !state.is_doubled(&record.config.isr)));
        }
    }

    #[test]
    fn a_change_that_leaves_too_few_fault_units_or_stops_writes_is_refused() {
        assert_eq!(code(join(&mut with_rack(2, 2), 1)), ErrorCode::TooFewFaultUnits);
        let mut world = with_rack(3, 2);
        let storage_pool = id(world.state.storage_pools().keys().next().unwrap().0);
        world.admin(AdminCommand::SetStoragePool { storage_pool, copies: 0, min_isr: 2, rebuild: None }).unwrap();
        assert!(join(&mut world, 1).unwrap_err().message.contains("would hang"));
    }
}
