//! The rows after a rescue. Lost entries of the log may have added rows and moved positions, so the devices say where shards are.
//!
//! Always true: each reported position names its device, or its group holds its shards (I46). No holder counts as complete until a
//! fill has checked it (I59).

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use mdm_api::coding::{Coding, Position, PositionId, ROWS_MAX, Row, Scheme};
use mdm_api::config::PgConfig;
use mdm_api::epoch::Epoch;
use mdm_api::ids::{DeviceId, PgId, StoragePoolId};
use mdm_api::mutants::{self, Mutant};

use super::Rescue;
use crate::replicated::state::State;

/// The devices that have shards of each position of one group.
type Found = BTreeMap<PositionId, BTreeSet<DeviceId>>;

impl Rescue {
    fn found_shards(&self) -> BTreeMap<PgId, Found> {
        let mut found = BTreeMap::<PgId, Found>::new();
        for (sds, told) in &self.told {
            for (pg, position, device) in &told.extra.positions {
                let is_own = self.state.devices().get(device).is_some_and(|own| own.sds == *sds && own.pool == pg.pool);
                if is_own && self.state.pg(*pg).is_some() {
                    found.entry(*pg).or_default().entry(*position).or_default().insert(*device);
                }
            }
        }
        found
    }

    /// The pools that have shards although no known setting says so, each with the scheme of most of them.
    pub(super) fn pools_without_setting(&self) -> BTreeMap<StoragePoolId, Scheme> {
        let mut counts = BTreeMap::<_, usize>::new();
        for (pg, position, _) in self.told.values().flat_map(|told| &told.extra.positions) {
            if self.state.storage_pools().get(&pg.pool).is_some_and(|pool| pool.extra.coding.is_none()) {
                *counts.entry((pg.pool, position.scheme())).or_default() += 1;
            }
        }
        let mut counts = Vec::from_iter(counts);
        counts.sort_by_key(|(_, count)| *count);
        counts.into_iter().map(|(found, _)| found).collect()
    }

    pub(super) fn renew_rows(&self, state: &mut State) {
        if mutants::is_on(Mutant::RescueTrustsRows) {
            return;
        }
        for (pool, scheme) in self.pools_without_setting() {
            let mut coding = Coding::default();
            (coding.data_shards, _) = scheme.into();
            state.pools.entry(pool).and_modify(|pool| pool.extra.coding = Some(coding));
        }
        let (found, nothing, given_up) = (self.found_shards(), Found::new(), self.given_up());
        let heard = BTreeSet::from_iter(self.told.values().flat_map(|told| &told.devices).copied());
        let heard = &(&heard - &given_up) - &self.outdated;
        let coded = state.pools.values().filter(|pool| pool.extra.coding.is_some());
        for (pool, scheme) in Vec::from_iter(coded.map(|pool| (pool.id, pool.scheme()))) {
            // A device that is given up may have any position, and a copy that names any stripe.
            let is_held = given_up.iter().any(|id| state.devices.get(id).is_none_or(|device| device.pool == pool));
            for mut record in Vec::from_iter(state.pgs_of(pool).cloned()) {
                let config = &mut record.config;
                let found = found.get(&config.pg).unwrap_or(&nothing);
                let has_all_rows = add_rows(config, found, scheme);
                if config.extra.rows.is_empty() {
                    continue;
                }
                config.extra.holds_shards |= is_held || !has_all_rows;
                config.epoch = Epoch(state.revision.0);
                for row in &mut config.extra.rows {
                    renew_row(state, row, found, &heard);
                }
                state.pgs.put(record);
            }
        }
    }
}

/// Adds the rows that only devices know. False if there are more than a group can have: those with the fewest shards are left out.
fn add_rows(config: &mut PgConfig, found: &Found, target: Option<Scheme>) -> bool {
    let rows = &mut config.extra.rows;
    for scheme in BTreeSet::from_iter(found.keys().map(|position| position.scheme())) {
        if rows.iter().all(|row| row.scheme != scheme) {
            rows.push(Row::new(scheme, vec![Position::default(); scheme.width()]));
        }
    }
    rows.iter_mut().for_each(|row| row.is_target = Some(row.scheme) == target);
    if rows.len() <= ROWS_MAX {
        return true;
    }
    let reported = |row: &Row| row.scheme.positions().filter(|position| found.contains_key(position)).count();
    rows.sort_by_key(|row| Reverse(reported(row) as isize - row.scheme.data() as isize));
    rows.truncate(ROWS_MAX);
    false
}

/// A position goes to a device that has its shards, where the fault units allow that. All other devices are kept.
fn renew_row(state: &State, row: &mut Row, found: &Found, heard: &BTreeSet<DeviceId>) {
    let mut candidates = Vec::new();
    for (id, position) in row.scheme.positions().zip(&mut row.positions) {
        let (has_shards, holder) = (found.get(&id).cloned().unwrap_or_default(), position.holder);
        let known = position.devices().filter(|device| state.devices.contains_key(device));
        let all = BTreeSet::from_iter(known.chain(has_shards.iter().copied()));
        for device in &all {
            let rank = match (Some(*device) == holder, has_shards.contains(device)) {
                (true, true) => 0,
                (false, true) if !position.kept.contains(device) => 1,
                (true, false) if !heard.contains(device) => 2,
                (false, true) => 3,
                (true, false) => 4,
                (false, false) => continue,
            };
            candidates.push((rank, id, *device));
        }
        *position = Position::default();
        (position.is_incomplete, position.since) = (true, Epoch(state.revision.0));
        position.kept.extend(all);
    }
    candidates.sort_unstable();
    for (_, id, device) in candidates {
        let is_apart = state.fault_unit(device).is_some_and(|unit| !state.units_beside(row, id).contains(&unit));
        let position = &mut row.positions[id.index()];
        if position.holder.is_none() && is_apart {
            position.holder = Some(device);
            position.kept.retain(|kept| *kept != device);
        }
    }
    row.is_doubled = false;
}
