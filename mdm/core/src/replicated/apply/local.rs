//! The groups of local trees: they come with its volumes and their growth, and go with the last one.
//!
//! Always true between two entries: each volume has the groups of its size, each local group has a volume, and no index is used twice.

use std::collections::BTreeSet;

use mdm_api::epoch::Revision;
use mdm_api::error::{CommandError, ErrorCode};
use mdm_api::ids::{DeviceId, PgId, SdsId, StoragePoolId, VolumeId, VtreeId};
use mdm_api::layout::{BAND_BYTES_MIN, BAND_GROUPS, LOCAL_INDEXES, Layout, LayoutKind, TREE_GROUPS};
use mdm_api::map::MapKey;
use mdm_api::model::{LocalTrees, StoragePool, Volume};
use mdm_api::recollection::RESCUE_REVISIONS;

use super::refuse;
use super::volume::NewVolume;
use crate::replicated::limits::{LOCAL_COPIES_MAX, LOCAL_GROUPS_MAX, PGS_MAX};
use crate::replicated::placement::{mix, slots_in};
use crate::replicated::state::{Appointment, PgRecord, State};

/// A band is at most this part of the smallest device. So a group without snapshots fills at most a 32nd of it.
const BAND_PART: u64 = 8;
/// The striped groups among which a new group looks for its members.
const TEMPLATES_MAX: u64 = 64;
/// The indexes that a rescue skips, because the lost managers may have used them: those of 65,536 trees.
pub(crate) const RESCUE_INDEXES: u32 = TREE_GROUPS << 16;

/// What is asked of a new local tree.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct LocalOrder {
    /// The server that is to lead its groups.
    pub(super) near: Option<SdsId>,
    pub(super) band_bytes_max: Option<u64>,
    /// Beyond the pool's budget, the tree is striped.
    pub(super) or_striped: bool,
}

impl NewVolume {
    /// In this layout, as far as the pool's budget allows.
    pub(super) fn preferring(layout: LayoutKind) -> Self {
        match layout {
            LayoutKind::Striped => Self::Thin,
            LayoutKind::Local => Self::Local(LocalOrder { or_striped: true, ..LocalOrder::default() }),
        }
    }
}

impl State {
    /// The settings with which a pool's next local tree is made.
    pub(crate) fn local_trees(&self, pool: &StoragePool, band_bytes_max: Option<u64>) -> LocalTrees {
        pool.local.unwrap_or_else(|| {
            let smallest = slots_in(self, pool.id).map(|(_, slot)| slot.weight).min().unwrap_or(0);
            let most = (smallest / BAND_PART).min(band_bytes_max.unwrap_or(u64::MAX)).max(BAND_BYTES_MIN);
            // Each rescue may have missed the pool's first local trees.
            let rescues = u32::try_from(self.revision.0 / RESCUE_REVISIONS).unwrap_or(u32::MAX);
            let next_first = LOCAL_INDEXES.start.saturating_add(rescues.saturating_mul(RESCUE_INDEXES));
            LocalTrees { band_bytes: 1 << most.ilog2(), next_first }
        })
    }

    /// The groups that a pool's next local tree would have at this size. `None` if the pool has used all indexes.
    pub(crate) fn new_tree_groups(
        &self,
        pool: &StoragePool,
        band_bytes_max: Option<u64>,
        size_bytes: u64,
    ) -> Option<usize> {
        let LocalTrees { band_bytes, next_first } = self.local_trees(pool, band_bytes_max);
        let layout = Layout::local(PgId { pool: pool.id, index: next_first }, VtreeId::default(), band_bytes)?;
        Some(layout.groups(size_bytes).len())
    }

    /// What a volume is for which nobody chooses a layout.
    pub(super) fn default_kind(&self, pool: StoragePoolId) -> NewVolume {
        NewVolume::preferring(self.pools.get(&pool).map(|pool| pool.layout).unwrap_or_default())
    }

    /// Refuses a local tree that is beyond the pool's budget.
    pub(super) fn check_local_tree(
        &self,
        pool: StoragePoolId,
        order: LocalOrder,
        size_bytes: u64,
    ) -> Result<(), CommandError> {
        let pool = &self.pools[&pool];
        let Some(added) = self.new_tree_groups(pool, order.band_bytes_max, size_bytes) else {
            let message = format!("Storage pool '{}' has had as many local volumes as it can ever have", pool.name);
            return refuse(ErrorCode::TooMany, message, "use a striped volume, or another pool");
        };
        let units = BTreeSet::from_iter(slots_in(self, pool.id).map(|(_, slot)| slot.unit)).len();
        let most = LOCAL_GROUPS_MAX.min(units * LOCAL_COPIES_MAX / usize::from(pool.copies));
        if self.pgs.local_count(pool.id) + added > most {
            let message =
                format!("Storage pool '{}' can have only {most} placement groups of local volumes", pool.name);
            return refuse(ErrorCode::TooMany, message, "use a striped volume, remove local ones, or add data servers");
        }
        self.check_pg_count(added)
    }

    /// The groups that a volume lacks for this size.
    pub(crate) fn missing_groups(&self, volume: &Volume, size_bytes: u64) -> Vec<PgId> {
        let layout = self.layout(volume).filter(|_| volume.is_local());
        layout
            .into_iter()
            .flat_map(|layout| layout.groups(size_bytes))
            .filter(|pg| !self.pgs.contains_key(pg))
            .collect()
    }

    /// The groups of all pools, also the striped ones that are yet to be made.
    pub(super) fn planned_groups(&self) -> u64 {
        self.pools.values().map(|pool| u64::from(pool.pg_count) + self.pgs.local_count(pool.id) as u64).sum()
    }

    /// Refuses more groups than a system can have.
    pub(super) fn check_pg_count(&self, added: usize) -> Result<(), CommandError> {
        if added > 0 && self.planned_groups() + added as u64 > PGS_MAX {
            let message = format!("A system cannot have more than {PGS_MAX} placement groups");
            return refuse(ErrorCode::TooMany, message, "remove local volumes or a storage pool");
        }
        Ok(())
    }

    /// Takes the indexes of a new tree, and returns the first one.
    pub(super) fn begin_local_tree(&mut self, pool: StoragePoolId, order: LocalOrder) -> u32 {
        let trees = self.local_trees(&self.pools[&pool], order.band_bytes_max);
        let after = LocalTrees { next_first: trees.next_first + TREE_GROUPS, ..trees };
        self.pools.entry(pool).and_modify(|pool| pool.local = Some(after));
        self.touch(MapKey::StoragePool(pool));
        trees.next_first
    }

    /// To be called after each command: many of them can make a volume larger.
    pub(super) fn add_groups_of_changed_volumes(&mut self) {
        let changed = self.changes.changed_since(self.revision);
        for id in Vec::from_iter(changed.filter_map(|key| if let MapKey::Volume(id) = key { Some(id) } else { None })) {
            self.add_missing_groups(id, None, self.next_revision());
        }
    }

    /// Gives a volume the groups of its size. Without `near`, they are led where its first band is, if that is one server.
    pub(crate) fn add_missing_groups(&mut self, id: VolumeId, near: Option<SdsId>, revision: Revision) {
        let Some(volume) = self.volumes.get(&id) else { return };
        let missing = self.missing_groups(volume, volume.size_bytes);
        if missing.is_empty() {
            return;
        }
        let first_band = self.pgs.within(self.range_of(volume)).take(BAND_GROUPS as usize);
        let leading = BTreeSet::from_iter(first_band.map(|record| Some(self.sds_of(record.config.primary?)?.id)));
        let near = near.or(leading.first().copied().flatten().filter(|_| leading.len() == 1));
        for pg in missing {
            if let Some(record) = self.new_local_group(pg, near, revision) {
                self.pgs.put(record);
                self.touch(MapKey::Pg(pg));
            }
        }
    }

    /// A new group takes the members of a striped one, so it needs no planner. The groups of a tree take consecutive ones, which lie on
    /// different devices. `None` only in a pool without groups, which has no volumes.
    fn new_local_group(&self, pg: PgId, near: Option<SdsId>, revision: Revision) -> Option<PgRecord> {
        let (pool, first) = (self.pools.get(&pg.pool)?, pg.first_of_tree()?);
        let is_near = |device: &DeviceId| near.is_none_or(|sds| self.devices[device].sds == sds);
        let striped = |index: u64| self.pgs.get(&PgId { index: (index % u64::from(pool.pg_count)) as u32, ..pg });
        let mut best: Option<((usize, bool), &PgRecord, Vec<DeviceId>)> = None;
        for attempt in 0..TEMPLATES_MAX {
            let Some(template) = striped(mix(attempt << 32 | u64::from(first)) / 2 + u64::from(pg.index - first))
            else {
                continue;
            };
            let mut members = self.usable_members(template, pool.copies.into());
            let is_second_choice = |device: &DeviceId| self.is_in_maintenance(*device) || self.is_slow(*device);
            members.sort_by_key(|own| (is_second_choice(own), !is_near(own), Some(*own) != template.config.primary));
            let rank = (members.len(), members.first().is_some_and(is_near));
            if best.as_ref().is_none_or(|(known, ..)| rank > *known) {
                best = Some((rank, template, members));
            }
            if rank == (pool.copies.into(), true) {
                break;
            }
        }
        let (_, template, members) = best?;
        let primary = members
            .first()
            .and_then(|device| Some(Appointment { device: *device, incarnation: self.sds_of(*device)?.incarnation? }));
        // I3: a group has a member in any case. If none works, it waits for them like its template.
        Some(match primary {
            Some(primary) => PgRecord::fresh(pg, &members, Some(primary), revision),
            None => PgRecord {
                is_doubled: template.is_doubled,
                ..PgRecord::fresh(pg, &template.config.isr, None, revision)
            },
        })
    }

    /// The in-sync members of a group that can take a new one, each in a fault unit of its own.
    fn usable_members(&self, template: &PgRecord, most: usize) -> Vec<DeviceId> {
        let mut units = BTreeSet::new();
        let is_usable = |device: &DeviceId| {
            self.can_lead(template, *device) && self.is_counted(*device) && !self.devices[device].stalled
        };
        let usable = template.config.isr.iter().copied().filter(is_usable);
        usable.filter(|device| units.insert(self.fault_unit(*device))).take(most).collect()
    }

    /// Removes the record of a volume, and with the last one of a local tree its groups.
    pub(super) fn forget_volume(&mut self, id: VolumeId) {
        let range = self.volumes.get(&id).map(|volume| self.range_of(volume));
        self.volumes.remove(&id);
        self.add_tombstone(MapKey::Volume(id));
        let Some(range) = range.filter(|own| own.start.is_local() && !self.volumes.has_local_tree(own.start)) else {
            return;
        };
        for pg in Vec::from_iter(self.pgs.within(range).map(|record| record.config.pg)) {
            self.pgs.remove(pg);
            self.add_tombstone(MapKey::Pg(pg));
        }
        self.refresh_suspicion();
    }
}

#[cfg(test)]
mod tests;
