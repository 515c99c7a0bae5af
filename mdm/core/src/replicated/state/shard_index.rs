//! What the rows of all groups say of each device and pool. It spares a pass over the groups.
//!
//! Always true: it is a function of the records alone, and is empty without erasure coding.

use std::collections::{BTreeMap, BTreeSet};

use mdm_api::coding::{Position, Row, Scheme};
use mdm_api::config::PgConfig;
use mdm_api::ids::{DeviceId, PgId, StoragePoolId};

/// In how many positions a device is named.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Positions {
    /// As the holder, or as the incoming device.
    pub(crate) member: u64,
    /// As the holder, or as the incoming device where there is none. So each position counts once.
    pub(crate) held: u64,
    /// As a complete holder.
    pub(crate) complete: u64,
    /// In any role.
    pub(crate) named: u64,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct ShardIndex {
    /// The groups whose rows name each device, in any role. No set is empty.
    devices: BTreeMap<DeviceId, (BTreeSet<PgId>, Positions)>,
    /// The number of rows, by pool and scheme. None is 0.
    schemes: BTreeMap<(StoragePoolId, Scheme), u64>,
    /// The groups with a row that shows something missing or under way.
    busy: BTreeSet<PgId>,
    /// The groups that hold their shards for a person.
    held: BTreeSet<PgId>,
}

impl ShardIndex {
    /// Counts a group in, or out.
    pub(super) fn count(&mut self, config: &PgConfig, is_in: bool) {
        let mark = |set: &mut BTreeSet<PgId>| _ = if is_in { set.insert(config.pg) } else { set.remove(&config.pg) };
        let step = |count: &mut u64, applies: bool| {
            *count = if is_in { *count + u64::from(applies) } else { *count - u64::from(applies) };
        };
        for (_, position) in config.positions() {
            for device in position.devices() {
                let (groups, counts) = self.devices.entry(device).or_default();
                mark(groups);
                step(&mut counts.member, position.members().any(|member| member == device));
                step(&mut counts.held, position.members().next() == Some(device));
                step(&mut counts.complete, position.complete_holder() == Some(device));
                step(&mut counts.named, true);
                if counts.named == 0 {
                    self.devices.remove(&device);
                }
            }
        }
        for row in &config.extra.rows {
            let key = (config.pg.pool, row.scheme);
            step(self.schemes.entry(key).or_default(), true);
            if self.schemes[&key] == 0 {
                self.schemes.remove(&key);
            }
        }
        if config.extra.rows.iter().any(|row: &Row| row.is_doubled || !row.positions.iter().all(Position::is_settled)) {
            mark(&mut self.busy);
        }
        if config.extra.holds_shards {
            mark(&mut self.held);
        }
    }

    /// The groups whose rows name a device, in order.
    pub(crate) fn groups_on(&self, device: DeviceId) -> impl Iterator<Item = PgId> {
        self.devices.get(&device).into_iter().flat_map(|(groups, _)| groups).copied()
    }

    pub(crate) fn positions_on(&self, device: DeviceId) -> Positions {
        self.devices.get(&device).map(|(_, counts)| *counts).unwrap_or_default()
    }

    /// The fault units that the rows of a pool need. 0 if it has no rows.
    pub(crate) fn widest_row(&self, pool: StoragePoolId) -> usize {
        self.schemes_in(pool).map(Scheme::width).max().unwrap_or_default()
    }

    /// The schemes of which a pool has rows.
    pub(crate) fn schemes_in(&self, pool: StoragePoolId) -> impl Iterator<Item = Scheme> {
        Scheme::ALL.into_iter().filter(move |scheme| self.row_count(pool, *scheme) > 0)
    }

    /// How many groups of a pool have a row of this scheme.
    pub(crate) fn row_count(&self, pool: StoragePoolId, scheme: Scheme) -> u64 {
        self.schemes.get(&(pool, scheme)).copied().unwrap_or_default()
    }

    /// The groups with a row that shows something missing or under way, or that names one of these devices.
    pub(crate) fn busy_or(&self, devices: impl Iterator<Item = DeviceId>) -> Vec<PgId> {
        if self.schemes.is_empty() {
            return Vec::new();
        }
        let mut all =
            Vec::from_iter(devices.flat_map(|device| self.groups_on(device)).chain(self.busy.iter().copied()));
        all.sort();
        all.dedup();
        all
    }

    /// The groups of a pool that hold their shards for a person, in order.
    pub(crate) fn held_in(&self, pool: StoragePoolId) -> impl Iterator<Item = PgId> + Clone {
        self.held.range(PgId { pool, index: 0 }..=PgId { pool, index: u32::MAX }).copied()
    }
}
