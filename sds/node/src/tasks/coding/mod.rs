//! The [`Stripes`] of each device: when they begin and end, which groups they look after, and which shards they forget.
//!
//! A device gets them when it first needs them. So a pool without erasure coding has none, and costs nothing here.

mod server;

use std::collections::BTreeMap;

use mdm_api::coding::PositionId;
use mdm_api::epoch::{Nanos, Revision, SnapSeq};
use mdm_api::ids::{DeviceId, PgId, VtreeId};
use mdm_api::model::StoragePool;
use sds_api::stripe::{position_of, shard_group};
use sds_store::store::Store;
use sds_stripes::{Action as StripeAction, Cx as StripesCx, Stripes};

use self::server::ServerView;
use crate::state::State;

/// The least time between two searches for shards to forget.
const CHECK_AGAIN_MS: u64 = 1000;

#[derive(Default)]
struct PositionChecks {
    /// The map and the number of devices of the last search, if that found nothing to forget.
    passed: Option<(Revision, usize)>,
    next: Nanos,
}

pub(crate) struct Coding {
    stripes: BTreeMap<DeviceId, Box<Stripes>>,
    checks: PositionChecks,
    deadline: Nanos,
}

impl Default for Coding {
    fn default() -> Self {
        Self { stripes: BTreeMap::new(), checks: PositionChecks::default(), deadline: Nanos::NEVER }
    }
}

impl Coding {
    pub(crate) fn deadline(&self) -> Nanos {
        self.deadline
    }

    /// The stripes of the devices that have any.
    pub(crate) fn stripes(&self) -> impl Iterator<Item = (DeviceId, &Stripes)> {
        self.stripes.iter().map(|(device, stripes)| (*device, &**stripes))
    }

    /// Calls the stripes of a device, and makes them if it has none. Returns what they want, or `None` if the device is not in use.
    pub(crate) fn call(
        &mut self,
        state: &mut State,
        device: DeviceId,
        call: impl FnOnce(&mut Stripes, &mut StripesCx<'_>),
    ) -> Option<Vec<StripeAction>> {
        let is_new = !self.stripes.contains_key(&device);
        if is_new {
            let pool =
                state.map().device(device).filter(|_| state.process.has_begun() && state.is_usable(device))?.pool;
            let open = state.devices.begin_stripes(device, pool)?;
            let last = open.store().inner().last_of(shard_group(pool));
            self.stripes.insert(device, Box::new(Stripes::new(pool, open.open_count(), last)));
        }
        let stripes = self.stripes.get_mut(&device)?;
        let (now, pool, mut actions) = (state.now(), stripes.pool(), Vec::new());
        let mut budget = state.groups.context()?.resync.get(&pool).copied().unwrap_or_default();
        let cx = &mut StripesCx {
            now,
            device,
            server: &ServerView { state, device },
            budget: &mut budget,
            out: &mut actions,
        };
        if is_new {
            // That commits what the holder's journal has.
            stripes.tick(cx);
        }
        call(stripes, cx);
        state.groups.budgets_mut()?.insert(pool, budget);
        self.deadline = self.deadline.min(stripes.deadline(now));
        Some(actions)
    }

    /// The devices whose stripes must now get a tick.
    pub(crate) fn begin_tick(&mut self) -> Vec<DeviceId> {
        self.deadline = Nanos::NEVER;
        self.stripes.keys().copied().collect()
    }

    /// The group's replica on this device has ended.
    pub(crate) fn end_group(&mut self, pg: PgId, device: DeviceId) {
        self.stripes.get_mut(&device).into_iter().for_each(|stripes| stripes.end_group(pg));
    }

    /// The device is closed.
    pub(crate) fn end_device(&mut self, state: &mut State, device: DeviceId) {
        let Some((stripes, budgets)) = self.stripes.remove(&device).zip(state.groups.budgets_mut()) else { return };
        let budget = budgets.entry(stripes.pool()).or_default();
        stripes.close(budget);
    }

    /// True if the device has no stripes yet, although its pool is coded or it has shards.
    pub(crate) fn lacks_stripes(&self, state: &State, device: DeviceId) -> bool {
        let has_shards =
            |pool| state.devices.open(device).is_some_and(|open| open.recovered().contains_key(&shard_group(pool)));
        let needs_stripes = |pool: &StoragePool| pool.extra.coding.is_some() || has_shards(pool.id);
        !self.stripes.contains_key(&device) && state.process.pool_of(device).is_some_and(needs_stripes)
    }

    /// The shard sets of these groups may have changed. Their replicas exist by now.
    pub(crate) fn follow_groups(&mut self, state: &mut State, pgs: impl Iterator<Item = PgId>, usable: &[DeviceId]) {
        if self.stripes.is_empty() {
            return;
        }
        for pg in pgs {
            let is_coded = state.process.coded_groups().contains(&pg);
            for device in state.groups.of_pg(pg) {
                self.stripes.get_mut(&device).into_iter().for_each(|stripes| stripes.follow_group(pg, is_coded));
            }
            let holders = state
                .process
                .map()
                .pg(pg)
                .into_iter()
                .flat_map(|config| config.holders().chain(config.shard_devices()));
            for device in holders.filter(|device| is_coded && usable.contains(device) && !state.process.is_stopping()) {
                let store = state.devices.store_mut(device);
                store.into_iter().for_each(|store| _ = store.inner_mut().ask_for_stripe_format());
            }
        }
        self.deadline = state.now();
    }

    /// The positions that the map does not give to the device that has shards of them. A group that holds its shards keeps them all (I60).
    pub(crate) fn positions_to_forget(&mut self, state: &State) -> Vec<(DeviceId, PgId, PositionId)> {
        let seen = Some((state.map().revision(), self.stripes.len()));
        if self.stripes.is_empty() || self.checks.passed == seen || state.now() < self.checks.next {
            return Vec::new();
        }
        let mut gone = Vec::new();
        for (device, stripes) in self.stripes() {
            let (store, pool) = (state.devices.store(device), stripes.pool());
            for (index, position) in store.into_iter().flat_map(|store| positions_in(store, shard_group(pool))) {
                let pg = PgId { pool, index };
                let stays = state.map().pg(pg).is_some_and(|config| {
                    config.extra.holds_shards
                        || config.position(position).is_some_and(|at| at.devices().any(|own| own == device))
                });
                gone.extend((!stays).then_some((device, pg, position)));
            }
        }
        self.checks =
            PositionChecks { passed: seen.filter(|_| gone.is_empty()), next: state.now().plus_ms(CHECK_AGAIN_MS) };
        gone
    }
}

/// The positions of which a store has shards, each with the index of its group.
pub(crate) fn positions_in(store: &Store, shards: PgId) -> impl Iterator<Item = (u32, PositionId)> {
    let from = move |tree: u64| store.family_from(shards, (VtreeId(tree), SnapSeq(0))).map(|((tree, _), _)| tree);
    std::iter::successors(from(0), move |tree| from(tree.0.checked_add(1)?)).filter_map(position_of)
}
