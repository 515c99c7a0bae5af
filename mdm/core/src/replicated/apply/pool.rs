//! Storage pools and the first table of their groups.

use std::collections::{BTreeMap, BTreeSet};

use mdm_api::command::{CommandResult, ObjectRef};
use mdm_api::copies::{DECIDE_LATER, Undecided, default_copies};
use mdm_api::error::{CommandError, ErrorCode};
use mdm_api::feature::Feature;
use mdm_api::health::Media;
use mdm_api::ids::{DeviceId, PgId, StoragePoolId};
use mdm_api::layout::LayoutKind;
use mdm_api::limits::{PG_COUNT_DEFAULT, PG_COUNT_MAX};
use mdm_api::map::MapKey;
use mdm_api::model::{RebuildSpeed, StoragePool};
use mdm_api::placement::PLACEMENT_VERSION;

use super::name::{check_name, in_use};
use super::zones::limit_for;
use super::{AFTER_THE_UPGRADE, done, object, refuse};
use crate::replicated::limits::{FIRST_PG_COUNT_MAX, PGS_MAX, STORAGE_POOLS_MAX};
use crate::replicated::placement::{Planner, Slot};
use crate::replicated::rules::LARGE_SYSTEMS;
use crate::replicated::state::{Appointment, PgRecord, State, is_fit};

impl State {
    pub(super) fn add_pool(
        &mut self,
        name: &str,
        domain: Option<&ObjectRef>,
        copies: u8,
        min_isr: u8,
        pg_count: u32,
        (media, layout): (Media, LayoutKind),
    ) -> CommandResult {
        check_name(name)?;
        let domain = self.find_domain_or_only(domain)?.id;
        if self.pools.values().any(|pool| pool.protection_domain == domain && pool.name == name) {
            return in_use("storage pool", name);
        }
        let is_open = copies == DECIDE_LATER && self.follows(Feature::UndecidedCopies);
        // Three copies in sync leave nothing to decide.
        let undecided = (is_open && min_isr < 3).then_some(Undecided { min_isr });
        let copies = if is_open { default_copies(0) } else { copies };
        let min_isr = self.min_isr_for(copies, min_isr)?;
        let pg_count = if pg_count == 0 { PG_COUNT_DEFAULT } else { pg_count };
        if !pg_count.is_power_of_two() || pg_count > PG_COUNT_MAX {
            return refuse(
                ErrorCode::InvalidArgument,
                format!("A pool cannot have {pg_count} placement groups"),
                format!("use a power of two up to {PG_COUNT_MAX}"),
            );
        }
        if pg_count > FIRST_PG_COUNT_MAX && self.log_rules < LARGE_SYSTEMS {
            return refuse(
                ErrorCode::InvalidArgument,
                format!("A pool cannot have more than {FIRST_PG_COUNT_MAX} placement groups during an upgrade"),
                AFTER_THE_UPGRADE,
            );
        }
        if self.pools.len() >= STORAGE_POOLS_MAX || self.planned_groups() + u64::from(pg_count) > PGS_MAX {
            return refuse(
                ErrorCode::TooMany,
                "There are too many storage pools or placement groups",
                "remove a pool, or use fewer placement groups",
            );
        }
        let id = StoragePoolId(self.ids.allocate());
        let pool = StoragePool {
            id,
            name: name.to_owned(),
            protection_domain: domain,
            copies,
            min_isr,
            pg_count,
            placement_version: PLACEMENT_VERSION,
            speed: RebuildSpeed::default(),
            paused_until_s: None,
            comparing: None,
            media,
            discard_off: false,
            compression: Default::default(),
            undecided,
            layout,
            local: None,
            extra: Default::default(),
        };
        self.pools.insert(id, pool);
        self.touch(MapKey::StoragePool(id));
        object(id.0)
    }

    pub(super) fn set_default_layout(&mut self, pool: &ObjectRef, layout: Option<LayoutKind>) -> CommandResult {
        let id = self.find_pool(pool)?.id;
        self.pools.entry(id).and_modify(|pool| pool.layout = layout.unwrap_or(pool.layout));
        self.touch(MapKey::StoragePool(id));
        object(id.0)
    }

    pub(super) fn set_disk_settings(
        &mut self,
        pool: &ObjectRef,
        media: Option<Media>,
        discard: Option<bool>,
    ) -> CommandResult {
        let id = self.find_pool(pool)?.id;
        if let Some(pool) = self.pools.get_mut(&id) {
            pool.media = media.unwrap_or(pool.media);
            pool.discard_off = discard.map_or(pool.discard_off, |is_on| !is_on);
        }
        self.touch(MapKey::StoragePool(id));
        object(id.0)
    }

    pub(super) fn rename_pool(&mut self, pool: &ObjectRef, name: &str) -> CommandResult {
        let (id, domain) = self.find_pool(pool).map(|pool| (pool.id, pool.protection_domain))?;
        check_name(name)?;
        let same = |pool: &StoragePool| pool.id != id && pool.protection_domain == domain && pool.name == name;
        if self.pools.values().any(same) {
            return in_use("storage pool", name);
        }
        if let Some(pool) = self.pools.get_mut(&id) {
            pool.name = name.to_owned();
        }
        self.touch(MapKey::StoragePool(id));
        object(id.0)
    }

    pub(super) fn remove_pool(&mut self, pool: &ObjectRef, at_s: u64) -> CommandResult {
        let pool = self.find_pool(pool)?;
        let (id, name) = (pool.id, pool.name.clone());
        let volumes = self.volumes.listed().filter(|volume| volume.pool == id).count();
        let devices = self.devices.values().filter(|device| device.pool == id).count();
        if volumes + devices > 0 {
            return refuse(
                ErrorCode::StoragePoolNotEmpty,
                format!("Storage pool '{name}' has {volumes} volumes and {devices} devices"),
                "remove them first",
            );
        }
        self.forget_trash_of_unused_pool(id, at_s);
        self.discard_table(id);
        self.pools.remove(&id);
        self.growing.remove(&id);
        self.comparisons.remove(&id);
        self.add_tombstone(MapKey::StoragePool(id));
        object(id.0)
    }

    /// The devices that a pool's first table may use.
    pub(crate) fn ready_slots(&self, pool: StoragePoolId) -> BTreeMap<DeviceId, Slot> {
        let own = self.devices_with_servers().filter(|(device, sds)| device.pool == pool && is_fit(device, *sds));
        let own = Vec::from_iter(own);
        // The rule for zones holds as far as these devices allow. Repair does the rest when the others are back.
        let most = self.pools.get(&pool).filter(|pool| pool.extra.zone_copies_max.is_some());
        let most = most.and_then(|pool| limit_for(pool, own.iter().copied()));
        own.into_iter().filter_map(|(device, sds)| Some((device.id, Slot::of(device, sds, most)?))).collect()
    }

    /// The members of the groups that a pool lacks, chosen at its first volume: by then the devices are there, and nothing has to be
    /// moved. A refusal says how many devices are missing.
    pub(super) fn plan_table(&self, pool: StoragePoolId) -> Result<Vec<Vec<DeviceId>>, CommandError> {
        let made = self.pgs.striped_count(pool);
        let Some(record) = self.pools.get(&pool).filter(|record| made < record.pg_count as usize) else {
            return Ok(Vec::new());
        };
        let copies = usize::from(record.copies);
        Planner::new(&self.ready_slots(pool), copies, record.pg_count).map(|table| table.skip(made).collect()).map_err(|units| {
            // Two units are enough for a pool that is yet to decide, unless it has devices in a third.
            let copies = if record.undecided.is_some() && self.units_with_devices(pool) < 3 { 2 } else { copies };
            let fewer = if copies == 3 && units == 2 && self.follows(Feature::UndecidedCopies) {
                format!(". Or keep only two copies: `scli storage-pool set {} --copies 2`", record.name)
            } else {
                String::new()
            };
            CommandError::new(
                ErrorCode::TooFewFaultUnits,
                format!(
                    "Storage pool '{}' needs devices in {copies} different servers or fault sets, but has connected devices in only {units}",
                    record.name
                ),
                format!(
                    "add devices in {} more with `scli device add`, and start their servers{fewer}",
                    copies - units
                ),
            )
        })
    }

    /// Makes the groups that were planned, after those that the pool has.
    pub(super) fn make_table(&mut self, pool: StoragePoolId, table: &[Vec<DeviceId>]) {
        let (revision, made) = (self.next_revision(), self.pgs.striped_count(pool) as u32);
        for (index, members) in (made..).zip(table) {
            let (pg, device) = (PgId { pool, index }, members[0]);
            let incarnation = self.sds_of(device).and_then(|sds| sds.incarnation).expect("a fit device has a process");
            self.pgs.put(PgRecord::fresh(pg, members, Some(Appointment { device, incarnation }), revision));
            self.touch(MapKey::Pg(pg));
        }
    }

    /// Makes a part of a large table, unless the pool or its devices have changed since the leader planned it.
    pub(super) fn add_groups(&mut self, pool: StoragePoolId, first: u32, table: &[Vec<DeviceId>]) -> CommandResult {
        let Some(record) = self.pools.get(&pool) else { return done() };
        let ready = self.ready_slots(pool);
        let is_apart = |members: &Vec<DeviceId>| {
            let units: BTreeSet<_> = members.iter().filter_map(|device| Some(ready.get(device)?.unit)).collect();
            units.len() == members.len() && units.len() == usize::from(record.copies)
        };
        let is_next =
            self.pgs.striped_count(pool) == first as usize && first as usize + table.len() <= record.pg_count as usize;
        if is_next && table.iter().all(is_apart) {
            self.make_table(pool, table);
        }
        done()
    }

    /// Drops the groups of a pool that has no volumes: there is nothing in them.
    pub(super) fn discard_table(&mut self, pool: StoragePoolId) {
        let groups: Vec<PgId> = self.pgs_of(pool).map(|record| record.config.pg).collect();
        for pg in groups {
            self.pgs.remove(pg);
            self.add_tombstone(MapKey::Pg(pg));
        }
    }
}
