//! Entering and leaving maintenance mode on data servers.

use std::collections::{BTreeMap, BTreeSet};

use mdm_api::command::{CommandAnswer, CommandResult, ObjectRef};
use mdm_api::error::{CommandError, ErrorCode};
use mdm_api::ids::{DeviceId, PgId, SdsId, StoragePoolId};
use mdm_api::limits::MAINTENANCE_S_MAX;
use mdm_api::map::MapKey;
use mdm_api::model::{Maintenance, Sds};

use super::{done, object, refuse};
use crate::replicated::names::named;
use crate::replicated::placement::{PoolTable, Slot, Units, slots_in};
use crate::replicated::state::{FaultUnit, PgRecord, Replacement, State, rows_on};

impl State {
    /// Repeating the command restarts maintenance mode with the new duration and protection.
    pub(super) fn maintain_sds(&mut self, sds: &ObjectRef, for_s: u64, protected: bool, at_s: u64) -> CommandResult {
        let record = self.find_sds(sds)?.clone();
        if !(1..=MAINTENANCE_S_MAX).contains(&for_s) {
            let days = MAINTENANCE_S_MAX / 86_400;
            let remedy = format!("use at most {days} days; if the server stays off longer, remove it");
            return refuse(ErrorCode::InvalidArgument, "Invalid maintenance duration", remedy);
        }
        if record.maintenance.is_none_or(|present| present.protected != protected) {
            if protected {
                self.check_room_beside(&record)?
            } else {
                self.check_copies_beside(&record)?
            }
            // What was copied for the other way of it goes.
            self.maintenance_over(&[record.id])?;
        }
        let until_s = at_s.saturating_add(for_s);
        self.set_maintenance(record.id, Some(Maintenance { until_s, protected }));
        Ok(CommandAnswer::InMaintenance { sds: record.id, until_s })
    }

    pub(super) fn end_maintenance(&mut self, sds: &ObjectRef) -> CommandResult {
        let id = self.find_sds(sds)?.id;
        self.maintenance_over(&[id])?;
        object(id.0)
    }

    /// Servers count again as they did before.
    pub(super) fn maintenance_over(&mut self, servers: &[SdsId]) -> CommandResult {
        for id in servers {
            let Some(maintenance) = self.sds.get(id).and_then(|sds| sds.maintenance) else { continue };
            self.set_maintenance(*id, None);
            if maintenance.protected {
                self.take_back(*id);
            }
        }
        done()
    }

    fn set_maintenance(&mut self, id: SdsId, maintenance: Option<Maintenance>) {
        if let Some(sds) = self.sds.get_mut(&id).filter(|sds| sds.maintenance != maintenance) {
            sds.maintenance = maintenance;
            self.touch(MapKey::Sds(id));
        }
    }

    /// Every group that a server holds must have enough other copies at this moment: nothing is copied first.
    pub(crate) fn check_copies_beside(&self, sds: &Sds) -> Result<(), CommandError> {
        let own: BTreeSet<DeviceId> = self.devices_of(sds.id).into_iter().collect();
        let is_short = |record: &&PgRecord| {
            let others = record.members().filter(|member| !own.contains(member));
            let left = others.filter(|device| self.can_lead(record, *device) && !self.is_in_maintenance(*device));
            let needed = self.pools.get(&record.config.pg.pool).map_or(1, |pool| usize::from(pool.min_isr.max(1)));
            let works = |holder| self.is_fit(holder) && !self.is_in_maintenance(holder);
            record.config.isr.iter().any(|member| own.contains(member)) && self.count_copies(left) < needed
                || !self.rows_allow_stop(&record.config, |holder| own.contains(&holder), works)
        };
        let short: Vec<&PgRecord> = self.pgs_using(&own).iter().map(|pg| &self.pgs[pg]).filter(is_short).collect();
        let Some(pool) = short.first().map(|record| record.config.pg.pool) else { return Ok(()) };
        let holders = short.iter().flat_map(|record| &record.config.extra.rows).flat_map(|row| row.holders());
        let devices = short.iter().flat_map(|record| record.members()).chain(holders);
        let servers = devices.filter_map(|member| self.sds_of(member));
        let out = servers.filter(|other| other.id != sds.id && (!other.connected || other.maintenance.is_some()));
        let cause = match named(out.map(|other| &other.name).collect::<BTreeSet<_>>()) {
            none if none.is_empty() => none,
            servers => format!("other copies are out of service on SDS {servers}; "),
        };
        // The audit list stores this message, so it must be the same in all releases.
        let message = format!(
            "Without SDS '{}', {} placement groups of storage pool '{}'{} would be unavailable",
            sds.name,
            short.iter().filter(|record| record.config.pg.pool == pool).count(),
            self.pools.get(&pool).map_or("", |pool| pool.name.as_str()),
            self.volumes_in_words(pool)
        );
        refuse(ErrorCode::WrongState, message, format!("{cause}`scli can stop {}` says what to do", sds.name))
    }

    /// The others must be able to hold all copies without this server.
    fn check_room_beside(&self, sds: &Sds) -> Result<(), CommandError> {
        let own = self.devices_of(sds.id);
        let unit = sds.fault_set.map_or(FaultUnit::Sds(sds.id), FaultUnit::FaultSet);
        let pools: BTreeSet<StoragePoolId> =
            own.iter().filter_map(|device| self.devices.get(device)).map(|device| device.pool).collect();
        let remedy = "omit --protected, or add a device on another server first";
        pools.into_iter().try_for_each(|pool| {
            let stays = |device, slot: &Slot| slot.unit != unit && !self.is_in_maintenance(device);
            self.check_units_without(pool, &format!("SDS '{}'", sds.name), remedy, stays)?;
            let left = slots_in(self, pool).filter(|(device, slot)| stays(*device, slot)).map(|(_, slot)| slot);
            if Units::of(left).places() < self.pools[&pool].copies.into() {
                let message = format!("The zone of SDS '{}' has no other server for its copies", sds.name);
                return refuse(ErrorCode::TooFewFaultUnits, message, remedy);
            }
            Ok(())
        })
    }

    /// What was copied elsewhere for the time of the maintenance goes again, once the server has what it missed.
    fn take_back(&mut self, id: SdsId) {
        let own: BTreeSet<DeviceId> = self.devices_of(id).into_iter().collect();
        let mut tables: BTreeMap<StoragePoolId, PoolTable> = BTreeMap::new();
        for pg in self.pgs_naming(&own) {
            let Some(mut record) = self.pgs.get(&pg).filter(|record| record.replacing.is_none()).cloned() else {
                continue;
            };
            let copies = usize::from(self.pools.get(&pg.pool).map_or(0, |pool| pool.copies));
            let Some(to) = record.members().find(|member| own.contains(member)) else { continue };
            let others = || self.counted_isr(&record).filter(|member| !own.contains(member));
            if others().count() < copies {
                continue;
            }
            // The one whose zone, and then whose device, has the most too many.
            let taken = self.taken_by(others().chain([to]));
            let is_spare = |member| taken.is_over(self.slot_of(member).and_then(|slot| slot.zone));
            let table = tables.entry(pg.pool).or_insert_with(|| PoolTable::of(self, pg.pool));
            let Some(from) = others().min_by_key(|member| (!is_spare(*member), table.deficit(*member), *member)) else {
                continue;
            };
            if !pg.is_local() {
                table.unplace(from);
            }
            record.replacing = Some(Replacement { from, to });
            self.pgs.put(record);
        }
    }

    /// What keeps a server in maintenance from being stopped: groups that it leads, or whose extra copy or shards are not there yet.
    pub fn groups_that_need(&self, id: SdsId) -> usize {
        let Some(sds) = self.sds.get(&id) else { return 0 };
        let protected = sds.maintenance.is_some_and(|maintenance| maintenance.protected);
        let own = |device: &DeviceId| self.devices.get(device).is_some_and(|device| device.sds == id);
        let needs = |record: &&PgRecord| {
            let config = &record.config;
            let leads = config.primary.iter().chain(&config.transfer_target).any(own);
            leads
                || protected && config.isr.iter().any(own) && !self.has_all_copies(record)
                || protected && rows_on(config, |holder| own(&holder)).next().is_some()
        };
        let named = self.pgs_using(&self.devices_of(id).into_iter().collect());
        named.iter().map(|pg| &self.pgs[pg]).filter(needs).count()
    }

    fn has_all_copies(&self, record: &PgRecord) -> bool {
        let PgId { pool, .. } = record.config.pg;
        let there = self.spread(self.counted_isr(record).filter(|device| self.is_fit(*device)));
        there >= self.pools.get(&pool).map_or(0, |pool| usize::from(pool.copies))
    }

    fn volumes_in_words(&self, pool: StoragePoolId) -> String {
        let names = self.volumes.values().filter(|volume| volume.pool == pool && !volume.is_removed());
        let names = named(names.map(|volume| volume.name.clone()));
        if names.is_empty() { names } else { format!(" (volumes {names})") }
    }
}
