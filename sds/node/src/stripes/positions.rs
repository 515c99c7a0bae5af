//! Follows the rows of the map: which groups need their stripes looked after, which servers to connect to, and which shards to forget.

use std::collections::BTreeSet;

use mdm_api::coding::PositionId;
use mdm_api::epoch::Nanos;
use mdm_api::epoch::{Revision, SnapSeq};
use mdm_api::ids::{DeviceId, PgId, SdsId, VtreeId};
use mdm_api::map::{MapDelta, MapKey, MapObject};
use sds_api::stripe::{position_of, shard_group};
use sds_store::store::Store;

use crate::action::Action;
use crate::node::Node;

/// The least time between two searches for shards to forget.
const CHECK_AGAIN_MS: u64 = 1000;

#[derive(Default)]
pub(super) struct PositionChecks {
    /// The map and the number of devices of the last search, if that found nothing to forget.
    passed: Option<(Revision, usize)>,
    next: Nanos,
}

/// The positions of which a store has shards, each with the index of its group.
pub(crate) fn positions_in(store: &Store, shards: PgId) -> impl Iterator<Item = (u32, PositionId)> {
    let from = move |tree: u64| store.family_from(shards, (VtreeId(tree), SnapSeq(0))).map(|((tree, _), _)| tree);
    std::iter::successors(from(0), move |tree| from(tree.0.checked_add(1)?)).filter_map(position_of)
}

impl Node {
    /// The map has taken the delta.
    pub(crate) fn note_coded_groups(&mut self, delta: &MapDelta) {
        if delta.from == Revision(0) {
            self.coding.groups.clear();
        }
        let is_own = |device: DeviceId| self.map.device(device).is_some_and(|own| own.sds == self.settings.sds);
        for key in delta.changed.iter().map(MapObject::key).chain(delta.removed.iter().copied()) {
            let MapKey::Pg(pg) = key else { continue };
            let config = self.map.pg(pg).filter(|config| !config.extra.rows.is_empty());
            if config.is_some_and(|config| config.holders().chain(config.shard_devices()).any(is_own)) {
                self.coding.groups.insert(pg);
            } else {
                self.coding.groups.remove(&pg);
            }
        }
    }

    /// The servers that have the shards of this one's copies, or the copies of its shards.
    pub(crate) fn coding_servers(&self) -> BTreeSet<SdsId> {
        let server = |device: DeviceId| self.map.device(device).map(|device| device.sds);
        let is_own = |device: DeviceId| server(device) == Some(self.settings.sds);
        let mut devices = BTreeSet::new();
        for config in self.coding.groups.iter().filter_map(|pg| self.map.pg(*pg)) {
            if config.holders().any(is_own) {
                devices.extend(config.shard_devices());
            }
            if config.shard_devices().any(is_own) {
                devices.extend(config.holders());
            }
        }
        devices.into_iter().filter_map(server).filter(|server| *server != self.settings.sds).collect()
    }

    /// These groups may have changed. Their replicas exist by now.
    pub(crate) fn follow_rows(&mut self, pgs: impl Iterator<Item = PgId>, usable: &[DeviceId], out: &mut Vec<Action>) {
        for device in usable {
            let pool = self.map.device(*device).and_then(|record| self.map.storage_pool(record.pool));
            let open = self.devices.get(device).and_then(|slot| slot.open());
            let has_shards = |pool| open.is_some_and(|open| open.recovered.contains_key(&shard_group(pool)));
            if pool.is_some_and(|pool| pool.extra.coding.is_some() || has_shards(pool.id))
                && !self.coding.devices.contains_key(device)
            {
                self.with_stripes(*device, out, |_, _| {});
            }
        }
        if self.coding.devices.is_empty() {
            return;
        }
        for pg in pgs {
            let is_coded = self.coding.groups.contains(&pg);
            for device in self.groups.of_pg(pg) {
                self.coding.devices.get_mut(&device).into_iter().for_each(|stripes| stripes.follow_group(pg, is_coded));
            }
            let holders = self.map.pg(pg).into_iter().flat_map(|config| config.holders().chain(config.shard_devices()));
            for device in holders.filter(|device| is_coded && usable.contains(device) && !self.is_stopping) {
                let store = self.devices.get_mut(&device).and_then(|slot| slot.stage.store_mut());
                store.into_iter().for_each(|store| _ = store.inner_mut().ask_for_stripe_format());
            }
        }
        self.coding.deadline = self.now;
    }

    /// Drops the shards of positions that the map does not give to their device. A group that holds its shards keeps them all (I60).
    pub(crate) fn forget_positions(&mut self, out: &mut Vec<Action>) {
        let state = Some((self.map.revision(), self.coding.devices.len()));
        if self.coding.devices.is_empty() || self.coding.checks.passed == state || self.now < self.coding.checks.next {
            return;
        }
        let mut gone = Vec::new();
        for (device, stripes) in self.stripes() {
            let (store, pool) = (self.devices.get(&device).and_then(|slot| slot.store()), stripes.pool());
            for (index, position) in store.into_iter().flat_map(|store| positions_in(store, shard_group(pool))) {
                let pg = PgId { pool, index };
                let stays = self.map.pg(pg).is_some_and(|config| {
                    config.extra.holds_shards
                        || config.position(position).is_some_and(|at| at.devices().any(|own| own == device))
                });
                gone.extend((!stays).then_some((device, pg, position)));
            }
        }
        self.coding.checks =
            PositionChecks { passed: state.filter(|_| gone.is_empty()), next: self.now.plus_ms(CHECK_AGAIN_MS) };
        for (device, pg, position) in gone {
            self.with_stripes(device, out, |stripes, cx| stripes.forget(cx, pg, position));
        }
    }
}
