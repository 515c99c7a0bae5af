//! Brings local groups to the [home](crate::observed::homes) of their tree: first the primary role, and after a wait a copy.
//!
//! A new copy takes the place of an old one only when it is in sync, so no group ever has fewer copies for this. It must leave its device
//! well below the ceiling, so relief does not send it away again.

use mdm_api::epoch::Nanos;
use mdm_api::ids::{DeviceId, PgId};
use mdm_api::layout::{BAND_GROUPS, TREE_GROUPS};
use mdm_api::location::{Distance, LocalState, Locality};
use mdm_api::model::{StoragePool, Volume};
use mdm_api::timing::Timing;

use super::{GROUPS_AT_ONCE, Planner};
use crate::observed::Observed;
use crate::observed::homes::{Home, Tree};
use crate::observed::survey::Survey;
use crate::planning::reconcile::balance::{is_moving, receivers};
use crate::planning::reconcile::{is_whole, roles};
use crate::replicated::command::{PgUpdate, PgUpdateKind};
use crate::replicated::limits::ROLE_MOVES_MAX;
use crate::replicated::state::{PgRecord, State};

/// What is to be done next with a group.
enum Step {
    HandOver(DeviceId),
    Copy { from: DeviceId, to: DeviceId },
    Wait(LocalState),
}

impl Planner<'_> {
    /// Plans the steps of a pool's groups, from `start` on. Returns where the next pass begins, if this one leaves groups out.
    pub(super) fn follow(&mut self, start: PgId, now: Nanos, updates: &mut Vec<PgUpdate>) -> Option<PgId> {
        let (state, homes) = (self.state, &self.observed.homes);
        let end = PgId::local(start.pool).end;
        let mut hand_overs = state.pgs.busy().filter(|record| record.config.transfer_target.is_some()).count();
        for (visited, record) in state.pgs.within(start..end).enumerate() {
            let (pg, epoch) = (record.config.pg, record.config.epoch);
            if visited == GROUPS_AT_ONCE || hand_overs >= ROLE_MOVES_MAX {
                return Some(pg);
            }
            match homes.of_group(pg).map(|home| self.step(record, home, now)) {
                Some(Step::HandOver(device)) => {
                    hand_overs += 1;
                    self.planned.push((pg, device));
                    updates.push(PgUpdate { pg, epoch, kind: PgUpdateKind::MovePrimary { device } });
                }
                Some(Step::Copy { from, to }) if self.moving < self.calm_moves_max(pg) => {
                    updates.push(self.begin_move(record, from, to));
                }
                Some(Step::Copy { .. } | Step::Wait(_)) | None => {}
            }
        }
        None
    }

    fn step(&self, record: &PgRecord, home: &Home, now: Nanos) -> Step {
        let (state, config) = (self.state, &record.config);
        let distance = |device: &DeviceId| home.distance(state, *device);
        let Some(present) = config.primary.as_ref().map(distance) else { return Step::Wait(LocalState::Postponed) };
        if present == Distance::SameHost {
            return Step::Wait(LocalState::Local);
        }
        if config.transfer_target.is_some() || is_moving(record) {
            return Step::Wait(LocalState::Moving);
        }
        if !is_whole(state, record) {
            return Step::Wait(LocalState::Postponed);
        }
        let may_lead = |device: &DeviceId| {
            roles::is_steady(state, self.observed, *device, now) && roles::may_take(state, record, *device)
        };
        let nearer = config.isr.iter().copied().filter(|device| distance(device) < present && may_lead(device));
        if let Some(device) = nearer.min_by_key(distance).filter(|_| home.primaries_in_ms() == 0) {
            return Step::HandOver(device);
        }
        let has_copy = config.isr.iter().any(|device| distance(device) == Distance::SameHost);
        let step = if has_copy { Step::Wait(LocalState::Postponed) } else { self.copy_to(home, record) };
        let left_ms = if has_copy { home.primaries_in_ms() } else { home.copies_in_ms() };
        match step {
            // No wait would end these.
            Step::Wait(LocalState::NoServer | LocalState::NoSpace) => step,
            _ if left_ms > 0 => Step::Wait(LocalState::Waiting { left_s: left_ms.div_ceil(1000) }),
            _ => step,
        }
    }

    /// The copy goes to the home's device with the fewest groups of its band, so that a volume uses several disks.
    fn copy_to(&self, home: &Home, record: &PgRecord) -> Step {
        let (state, config, levels) = (self.state, &record.config, self.levels());
        let on_host = home.location.servers.iter().flat_map(|sds| state.devices.of(*sds));
        let mut devices = Vec::from_iter(on_host.filter(|own| own.pool == config.pg.pool).map(|own| own.id));
        if devices.is_empty() {
            return Step::Wait(LocalState::NoServer);
        }
        devices.retain(|id| self.observed.is_well(state, *id) && state.is_staying(*id) && !state.is_slow(*id));
        let has_working_device = !devices.is_empty();
        devices.retain(|id| {
            self.space.fits(config.pg, *id) && levels.is_spacious(*id, config, self.space.bytes_of(config.pg))
        });
        if has_working_device && devices.is_empty() {
            return Step::Wait(LocalState::NoSpace);
        }
        devices.retain(|id| self.may_even && (self.may_receive)(*id) && !config.keeps_newer(*id));
        let rank = |device: &DeviceId| (self.groups_of_band(config.pg, *device), levels.fill_with(*device, 0));
        let step = devices.into_iter().min_by_key(rank).and_then(|to| {
            let slot = state.slot_of(to)?;
            let makes_way = |from: DeviceId| {
                state.taken_by(config.isr.iter().copied().filter(|own| *own != from)).is_free(slot.unit, slot.zone)
            };
            let rank = |own: &DeviceId| {
                (state.fault_unit(*own) == Some(slot.unit), makes_way(*own), levels.fill_with(*own, 0))
            };
            Some(Step::Copy { from: config.isr.iter().copied().max_by_key(rank)?, to })
        });
        step.unwrap_or(Step::Wait(LocalState::Postponed))
    }

    /// How many groups of this one's band a device has, or is about to get.
    fn groups_of_band(&self, pg: PgId, device: DeviceId) -> usize {
        let first = pg.index / BAND_GROUPS * BAND_GROUPS;
        let band = self.state.pgs.within(PgId { index: first, ..pg }..PgId { index: first + BAND_GROUPS, ..pg });
        band.filter(|own| own.config.names(device) || self.planned.contains(&(own.config.pg, device))).count()
    }

    fn locality(&self, first: PgId, tree: &Tree, now: Nanos) -> Locality {
        let home = match tree.home() {
            Ok(home) => home,
            Err(state) => return Locality { vtree: tree.vtree, home: None, state },
        };
        let (mut state, mut at_home, mut all) = (LocalState::Local, 0_u128, 0_u128);
        for record in self.state.pgs.within(first..PgId { index: first.index + TREE_GROUPS, ..first }) {
            let own = match self.step(record, home, now) {
                Step::Wait(own) => own,
                Step::HandOver(_) | Step::Copy { .. } => LocalState::Moving,
            };
            // Empty groups count too, so that 100 % means all of them.
            let bytes = u128::from(self.space.bytes_of(record.config.pg).max(1));
            at_home += if own == LocalState::Local { bytes } else { 0 };
            (state, all) = (state.max(own), all + bytes);
        }
        Locality { vtree: tree.vtree, home: Some((home.sdc, (at_home * 100 / all.max(1)) as u8)), state }
    }
}

/// How far the local trees with users have followed them, in the order of their ids.
pub fn localities(state: &State, observed: &Observed, now: Nanos) -> Vec<Locality> {
    let of_pool = |pool: &StoragePool| of_trees(state, observed, pool, PgId::local(pool.id), now);
    let mut all = Vec::from_iter(state.storage_pools().values().flat_map(of_pool));
    all.sort_by_key(|locality| locality.vtree);
    all
}

/// The same for one volume. `None` if it is striped.
pub fn locality(state: &State, observed: &Observed, volume: &Volume, now: Nanos) -> Option<Locality> {
    let pool = state.storage_pools().get(&volume.pool).filter(|_| volume.is_local())?;
    Some(of_trees(state, observed, pool, state.range_of(volume), now).pop().unwrap_or(Locality::unused(volume.vtree)))
}

fn of_trees(
    state: &State,
    observed: &Observed,
    pool: &StoragePool,
    groups: std::ops::Range<PgId>,
    now: Nanos,
) -> Vec<Locality> {
    let is_used =
        |first: &PgId, tree: &Tree| state.pgs().contains_key(first) && !matches!(tree.home(), Err(LocalState::Unused));
    let mut trees = observed.homes.trees().range(groups).filter(|(first, tree)| is_used(first, tree)).peekable();
    if trees.peek().is_none() {
        return Vec::new();
    }
    let (survey, may_receive) = (Survey::of(state, observed), receivers(state, observed, &Timing::DEFAULT));
    let planner = Planner::new(observed, &survey, pool, &may_receive);
    trees.map(|(first, tree)| planner.locality(*first, tree, now)).collect()
}

#[cfg(test)]
mod tests;
