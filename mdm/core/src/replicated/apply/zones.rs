//! Named zones, and what follows from them for pools and groups.
//!
//! Always true between two entries: each zone has a daemon, a fault set lies in one zone, each pool has the limit that its devices
//! give it, and exactly the groups that break it are marked as crowded.

use std::collections::{BTreeMap, BTreeSet};

use mdm_api::command::{CommandAnswer, CommandResult, ObjectRef};
use mdm_api::error::{CommandError, ErrorCode};
use mdm_api::ids::{DeviceId, FaultSetId, MdmId, PgId, SdcId, SdsId, StoragePoolId, ZoneId};
use mdm_api::map::MapKey;
use mdm_api::model::{DeviceState, Sds, StoragePool};
use mdm_api::zone::{ZONES_MAX, ZoneCommand, Zones};

use super::name::{check_name, in_use};
use super::{done, id_ref, object, refuse};
use crate::replicated::names::named;
use crate::replicated::placement::{Slot, Taken, slots_under, zone_copies_max};
use crate::replicated::state::{Brief, FaultUnit, PgRecord, State};

static NO_ZONES: Zones = Zones { names: BTreeMap::new(), preferred: None };

/// The limit that a pool has with these devices. Shards are not spread over zones, so a pool with a scheme has none.
pub(super) fn limit_for<'a>(
    pool: &StoragePool,
    devices: impl Iterator<Item = (&'a Brief, Option<&'a Sds>)>,
) -> Option<u8> {
    let own = devices.filter(|(device, _)| device.pool == pool.id && device.state == DeviceState::Normal);
    let places = own.filter_map(|(_, sds)| sds).map(|sds| (FaultUnit::of(sds), sds.zone));
    zone_copies_max(places, pool.copies).filter(|_| pool.scheme().is_none())
}

impl State {
    /// The devices of a pool as placement would see them if it had the copies of `wanted`. Its limit for each zone follows those.
    pub(crate) fn slots_with(&self, wanted: &StoragePool) -> BTreeMap<DeviceId, Slot> {
        slots_under(self, wanted.id, limit_for(wanted, self.devices_with_servers())).collect()
    }

    /// The named zones.
    pub fn zones(&self) -> &Zones {
        self.system.as_ref().map_or(&NO_ZONES, |record| &record.system.zones)
    }

    /// The data servers of a zone.
    pub(crate) fn servers_in(&self, zone: ZoneId) -> impl Iterator<Item = &Sds> + Clone {
        self.sds.values().filter(move |sds| sds.zone == Some(zone))
    }

    pub(crate) fn zone_copies_max(&self, pool: StoragePoolId) -> Option<u8> {
        self.pools.get(&pool)?.extra.zone_copies_max
    }

    /// A device as placement sees it, whatever its state.
    pub(crate) fn slot_of(&self, device: DeviceId) -> Option<Slot> {
        let device = self.devices.get(&device)?;
        Some(Slot::on(self.sds.get(&device.sds)?, device.size_bytes, self.zone_copies_max(device.pool)))
    }

    /// The places of these copies. One that is not [counted](Self::is_counted) takes no place in its zone.
    pub(crate) fn taken_by(&self, devices: impl Iterator<Item = DeviceId>) -> Taken {
        let slot = |device| {
            let slot = self.slot_of(device)?;
            Some(Slot { zone: slot.zone.filter(|_| self.is_counted(device)), ..slot })
        };
        devices.filter_map(slot).collect()
    }

    /// True if a zone has too many of the group's copies, and the device's zone has room for one of them.
    pub(crate) fn relieves_zone(&self, record: &PgRecord, device: DeviceId) -> bool {
        let Some(slot) = self.slot_of(device).filter(|_| record.is_crowded && self.is_counted(device)) else {
            return false;
        };
        let taken = self.taken_by(self.counted_isr(record));
        taken.is_crowded() && taken.is_free(slot.unit, slot.zone)
    }

    pub(crate) fn find_zone(&self, reference: &ObjectRef) -> Result<ZoneId, CommandError> {
        self.zones().find(&reference.0).ok_or_else(|| {
            let message = format!("There is no zone '{}'", reference.0);
            CommandError::new(ErrorCode::NotFound, message, "`scli zone list` shows all")
        })
    }

    pub(super) fn zone_command(&mut self, command: &ZoneCommand, at_s: u64) -> CommandResult {
        match command {
            ZoneCommand::Set { zone, hosts } => {
                *self = self.with_zone(Some(zone), hosts)?;
                object(self.find_zone(&zone.as_str().into())?.0)
            }
            ZoneCommand::Leave { hosts } => {
                *self = self.with_zone(None, hosts)?;
                done()
            }
            ZoneCommand::Rename { zone, name } => {
                let zone = self.find_zone(zone)?;
                check_name(name)?;
                if self.zones().find(name).is_some_and(|other| other != zone) {
                    return in_use("zone", name);
                }
                self.edit_zones(|zones| drop(zones.names.insert(zone, name.clone())));
                object(zone.0)
            }
            ZoneCommand::Prefer { zone } => {
                let zone = zone.as_ref().map(|zone| self.find_zone(zone)).transpose()?;
                self.edit_zones(|zones| zones.preferred = zone);
                done()
            }
            ZoneCommand::Maintain { zone, for_s } => self.maintain_zone(self.find_zone(zone)?, *for_s, at_s),
            ZoneCommand::Rehearse { zone } => self.rehearse_zone_failure(self.find_zone(zone)?, at_s),
            ZoneCommand::EndMaintenance { zone } => {
                let zone = self.find_zone(zone)?;
                self.maintenance_over(&Vec::from_iter(self.servers_in(zone).map(|sds| sds.id)))?;
                object(zone.0)
            }
        }
    }

    /// A copy of the state in which the daemons with these ids are in that zone, or in none.
    pub(crate) fn with_zone(&self, name: Option<&str>, daemons: &[ObjectRef]) -> Result<Self, CommandError> {
        if daemons.is_empty() {
            return refuse(ErrorCode::InvalidArgument, "No host was named", "name at least one host");
        }
        let mut changed = self.clone();
        let zone = name.map(|name| changed.find_or_add_zone(name)).transpose()?;
        daemons.iter().try_for_each(|daemon| changed.put_in_zone(daemon, zone))?;
        changed.check_fault_sets_in_zones()?;
        changed.settle_zones();
        changed.mark_all_crowded();
        if changed.zones().names.len() > ZONES_MAX {
            return refuse(
                ErrorCode::TooMany,
                format!("A system has at most {ZONES_MAX} zones"),
                "use fault sets for racks",
            );
        }
        Ok(changed)
    }

    fn find_or_add_zone(&mut self, name: &str) -> Result<ZoneId, CommandError> {
        if let Some(zone) = self.zones().find(name) {
            return Ok(zone);
        }
        check_name(name)?;
        let zone = ZoneId(self.ids.allocate());
        self.edit_zones(|zones| drop(zones.names.insert(zone, name.to_owned())));
        Ok(zone)
    }

    fn put_in_zone(&mut self, daemon: &ObjectRef, zone: Option<ZoneId>) -> Result<(), CommandError> {
        let SdsId(id) = daemon.0.parse().unwrap_or_default();
        let (key, own) = if let Some(sds) = self.sds.get_mut(&SdsId(id)) {
            (MapKey::Sds(sds.id), &mut sds.zone)
        } else if let Some(mdm) = self.mdms.get_mut(&MdmId(id)) {
            (MapKey::Mdm(mdm.id), &mut mdm.zone)
        } else if let Some(sdc) = self.sdcs.get_mut(&SdcId(id)) {
            (MapKey::Sdc(sdc.id), &mut sdc.zone)
        } else {
            let message =
                format!("There is no host '{}' with a data server, a metadata manager or a data client", daemon.0);
            return refuse(ErrorCode::NotFound, message, "`scli host list` shows the hosts");
        };
        if std::mem::replace(own, zone) != zone {
            self.touch(key);
        }
        Ok(())
    }

    /// Refuses a state in which a fault set has servers of different zones, or servers with and without one.
    pub(super) fn check_fault_sets_in_zones(&self) -> Result<(), CommandError> {
        let mut zones: BTreeMap<FaultSetId, Option<ZoneId>> = BTreeMap::new();
        let mut members = self.sds.values().filter_map(|sds| Some((sds.fault_set?, sds.zone)));
        let Some((set, _)) = members.find(|(set, zone)| zones.entry(*set).or_insert(*zone) != zone) else {
            return Ok(());
        };
        let servers = named(self.sds.values().filter(|sds| sds.fault_set == Some(set)).map(|sds| &sds.name));
        let name = self.fault_sets.get(&set).map_or("", |set| &set.name);
        let message = format!("Fault set '{name}' must lie in one zone, and its data servers {servers} would not");
        refuse(ErrorCode::WrongState, message, "put all of them into the same zone with one `scli zone set`")
    }

    /// Refuses a device for a pool that follows the rule for zones, unless its server is in one.
    pub(super) fn check_zone_of_device(&self, sds: SdsId, pool: StoragePoolId) -> Result<(), CommandError> {
        let (sds, pool) = (&self.sds[&sds], &self.pools[&pool]);
        if sds.zone.is_some() || pool.extra.zone_copies_max.is_none() {
            return Ok(());
        }
        let message = format!("Storage pool '{}' is spread over zones, and SDS '{}' is in none", pool.name, sds.name);
        refuse(ErrorCode::WrongState, message, format!("put it into one first: `scli zone set ZONE {}`", sds.name))
    }

    pub(super) fn maintain_zone(&mut self, zone: ZoneId, for_s: u64, at_s: u64) -> CommandResult {
        let servers = Vec::from_iter(self.servers_in(zone).map(|sds| sds.id));
        if servers.is_empty() {
            let message = format!("Zone '{}' has no data servers", self.zones().name(zone));
            return refuse(ErrorCode::WrongState, message, "other daemons need no maintenance mode");
        }
        let mut changed = self.clone();
        for sds in &servers {
            changed.maintain_sds(&id_ref(sds), for_s, false, at_s)?;
        }
        *self = changed;
        Ok(CommandAnswer::ZoneInMaintenance { servers, until_s: at_s.saturating_add(for_s) })
    }

    fn edit_zones(&mut self, edit: impl FnOnce(&mut Zones)) {
        let Some(record) = &mut self.system else { return };
        let before = record.system.zones.clone();
        edit(&mut record.system.zones);
        if record.system.zones != before {
            self.touch(MapKey::System);
        }
    }

    /// To be called after each command: many of them change devices or groups.
    pub(super) fn follow_zones(&mut self) {
        if self.zones().names.is_empty() {
            return;
        }
        let changed = Vec::from_iter(self.changes.changed_since(self.revision));
        let is_part = |key: &MapKey| matches!(key, MapKey::Device(_) | MapKey::StoragePool(_));
        let is_member =
            |key: MapKey| matches!(key, MapKey::Sds(_) | MapKey::Mdm(_) | MapKey::Sdc(_) | MapKey::Device(_));
        let may_differ = changed.iter().any(is_part) || self.changes.removed_since(self.revision).any(is_member);
        if may_differ && self.settle_zones() {
            return self.mark_all_crowded();
        }
        for key in changed {
            if let MapKey::Pg(pg) = key {
                self.mark_crowded(pg);
            }
        }
    }

    /// Forgets empty zones, and gives each pool its limit. True if a limit has changed.
    pub(crate) fn settle_zones(&mut self) -> bool {
        let of_servers = self.sds.values().map(|sds| sds.zone);
        let all =
            of_servers.chain(self.mdms.values().map(|mdm| mdm.zone)).chain(self.sdcs.values().map(|sdc| sdc.zone));
        let used = BTreeSet::from_iter(all.flatten());
        self.edit_zones(|zones| {
            zones.names.retain(|zone, _| used.contains(zone));
            zones.preferred = zones.preferred.filter(|zone| used.contains(zone));
        });
        let limits = self.pools.values().map(|pool| (pool, limit_for(pool, self.devices_with_servers())));
        let changed = limits.filter(|(pool, limit)| pool.extra.zone_copies_max != *limit);
        let changed = Vec::from_iter(changed.map(|(pool, limit)| (pool.id, limit)));
        for (pool, limit) in &changed {
            self.pools.entry(*pool).and_modify(|pool| pool.extra.zone_copies_max = *limit);
            self.touch(MapKey::StoragePool(*pool));
        }
        !changed.is_empty()
    }

    pub(crate) fn mark_all_crowded(&mut self) {
        Vec::from_iter(self.pgs.keys().copied()).into_iter().for_each(|pg| self.mark_crowded(pg));
    }

    fn mark_crowded(&mut self, pg: PgId) {
        let Some(record) = self.pgs.get(&pg) else { return };
        let is_crowded = self.is_crowded(record);
        if record.is_crowded != is_crowded {
            self.pgs.edit(pg, |record| record.is_crowded = is_crowded);
        }
    }

    /// What [`PgRecord::is_crowded`] must be.
    pub(crate) fn is_crowded(&self, record: &PgRecord) -> bool {
        self.zone_copies_max(record.config.pg.pool).is_some()
            && Taken::from_iter(record.config.isr.iter().filter_map(|device| self.slot_of(*device))).is_crowded()
    }
}
