//! Moves the copies of local groups: [to their users](following), and by their bytes. No other reconciler moves them for balance.
//!
//! *Relief*: a device above its [ceiling](Levels::ceiling) gives copies away, and one that is evacuated gives all away. *Evening*: so does a
//! device well above the pool's mean, while nothing more important goes on. A copy at home goes last, or only within its server. In a tree
//! without a home, the primary counts as being there.
//!
//! Always true: the device that takes a copy ends below its own ceiling, and below the fill that the giving one had. So moves come to an end.

mod following;

use std::cmp::Reverse;
use std::collections::BTreeMap;

use mdm_api::epoch::Nanos;
use mdm_api::ids::{DeviceId, PgId, StoragePoolId};
use mdm_api::model::{RebuildSpeed, StoragePool};
use mdm_api::mutants::{self, Mutant};
use mdm_api::timing::Timing;

pub use self::following::{localities, locality};
use super::balance::{is_moving, receivers};
use super::{batch, is_whole};
use crate::observed::Observed;
use crate::observed::room::{CopySpace, Levels, POINT};
use crate::observed::survey::Survey;
use crate::replicated::command::{Command, PgUpdate, PgUpdateKind};
use crate::replicated::limits::ROLE_PERIOD_MS;
use crate::replicated::state::{PgRecord, State, of_pool};

/// The time between two passes.
const REST_MS: u64 = 250;
/// A pass ends with the device on which it has looked at so many groups. The next one begins behind that device.
const GROUPS_AT_ONCE: usize = 4096;
/// Moves under way in a pool for relief, and for following and evening. These two may move as many small groups again.
const RELIEF_MOVES_MAX: usize = 16;
const CALM_MOVES_MAX: usize = 4;
const SMALL_BYTES: u64 = 1 << 30;
/// A device is evened out from so far above the mean on.
const UNEVEN: u64 = 5 * POINT;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Reason {
    Evacuation,
    Relief,
    Evening,
}

/// The pace of the passes.
#[derive(Clone, Debug, Default)]
pub(super) struct LocalMoves {
    rests_until: Nanos,
    /// Where the last pass has ended, if it left devices out.
    last: DeviceId,
    /// Following has the slower pace of roles, and goes through the groups. These are the pools in which it has left some out.
    follows_at: Nanos,
    follows_from: BTreeMap<StoragePoolId, PgId>,
}

impl LocalMoves {
    /// Moves to begin.
    pub(super) fn propose(&mut self, state: &State, observed: &Observed, timing: &Timing, now: Nanos) -> Vec<Command> {
        let mut pools = state.storage_pools().values().filter(|pool| state.pgs.local_count(pool.id) > 0).peekable();
        if now < self.rests_until || pools.peek().is_none() {
            return Vec::new();
        }
        self.rests_until = now.plus_ms(REST_MS);
        let (survey, may_receive) = (Survey::of(state, observed), receivers(state, observed, timing));
        let (after, mut updates) = (std::mem::take(&mut self.last), Vec::new());
        let starts = (now >= self.follows_at).then(|| {
            self.follows_at = now.plus_ms(ROLE_PERIOD_MS);
            std::mem::take(&mut self.follows_from)
        });
        for pool in pools.filter(|pool| survey.has_heard_all(pool.id)) {
            let mut planner = Planner::new(observed, &survey, pool, &may_receive);
            if let Some(starts) = &starts {
                let start = starts.get(&pool.id).copied().unwrap_or(PgId::local(pool.id).start);
                self.follows_from.extend(planner.follow(start, now, &mut updates).map(|next| (pool.id, next)));
            }
            let mut sources = if has_moves(state, pool) { planner.sources() } else { Vec::new() };
            // The most urgent first, unless they have had their turn.
            sources.sort_by_key(|device| (*device <= after, Reverse(planner.levels().fill_with(*device, 0))));
            for device in sources {
                if planner.visited >= GROUPS_AT_ONCE {
                    break;
                }
                planner.plan(device, &mut updates);
                self.last = if planner.visited >= GROUPS_AT_ONCE { device } else { self.last };
            }
        }
        batch(updates)
    }
}

fn has_moves(state: &State, pool: &StoragePool) -> bool {
    state.pgs.local_count(pool.id) > 0
        && pool.rebuild_speed() != RebuildSpeed::Paused
        && !mutants::is_on(Mutant::KeepLocalCopies)
}

/// True if local copies are leaving this device, or are about to. Then it gets space although nothing is deleted.
pub(crate) fn relieves(observed: &Observed, survey: &Survey<'_>, pool: &StoragePool, device: DeviceId) -> bool {
    let state = survey.state();
    if !has_moves(state, pool) {
        return false;
    }
    let may_receive = |device| observed.is_well(state, device) && !state.is_in_maintenance(device);
    let (mut planner, mut updates) = (Planner::new(observed, survey, pool, &may_receive), Vec::new());
    planner.moving = 0;
    planner.plan(device, &mut updates);
    planner.levels().has_outgoing(device)
}

struct Planner<'a> {
    state: &'a State,
    observed: &'a Observed,
    space: CopySpace<'a>,
    may_receive: &'a dyn Fn(DeviceId) -> bool,
    /// Nothing in the pool is more important than following and evening.
    may_even: bool,
    /// The moves under way and planned.
    moving: usize,
    /// The groups that change in this pass, each with the device that gets a copy or the role.
    planned: Vec<(PgId, DeviceId)>,
    visited: usize,
}

impl<'a> Planner<'a> {
    fn new(
        observed: &'a Observed,
        survey: &Survey<'a>,
        pool: &StoragePool,
        may_receive: &'a dyn Fn(DeviceId) -> bool,
    ) -> Self {
        let state = survey.state();
        let is_local_move = |record: &PgRecord| record.config.pg.is_local() && is_moving(record);
        let is_calm = |record: &&PgRecord| is_whole(state, record) || is_local_move(record);
        let may_even = has_moves(state, pool)
            && survey.in_pool(pool.id).all(|row| !state.is_in_maintenance(row.id))
            && of_pool(&state.unsettled_pgs(), pool.id).iter().all(is_calm);
        let moving = state.pgs.busy_within(PgId::local(pool.id)).filter(|record| is_moving(record)).count();
        let space = CopySpace::of(observed, survey, pool);
        Self { state, observed, space, may_receive, may_even, moving, planned: Vec::new(), visited: 0 }
    }

    fn levels(&self) -> &Levels {
        self.space.levels().expect("the pool has local groups")
    }

    /// The devices that are to give copies away.
    fn sources(&self) -> Vec<DeviceId> {
        self.levels().devices().filter(|device| self.reason(*device).is_some()).collect()
    }

    fn reason(&self, device: DeviceId) -> Option<Reason> {
        let (levels, fill) = (self.levels(), self.levels().fill_with(device, 0));
        if !self.observed.is_well(self.state, device) || !self.state.is_staying(device) {
            None
        } else if self.state.is_evacuated(device) {
            Some(Reason::Evacuation)
        } else if fill > levels.ceiling(device) {
            Some(Reason::Relief)
        } else {
            (self.may_even && fill > levels.mean(device) + UNEVEN).then_some(Reason::Evening)
        }
    }

    /// Plans moves away from one device, the largest copies first, for as long as it has a reason.
    fn plan(&mut self, from: DeviceId, updates: &mut Vec<PgUpdate>) {
        if self.moving >= RELIEF_MOVES_MAX {
            return;
        }
        let mut copies = Vec::from_iter(self.state.pgs.local_on(from));
        self.visited += copies.len();
        copies.sort_by_cached_key(|own| (self.is_at_home(own, from), Reverse(self.space.bytes_of(own.config.pg))));
        for record in copies {
            let Some(reason) = self.reason(from) else { return };
            if let Some(to) = self.target(record, from, reason) {
                updates.push(self.begin_move(record, from, to));
            }
        }
    }

    fn begin_move(&mut self, record: &PgRecord, from: DeviceId, to: DeviceId) -> PgUpdate {
        let (pg, epoch) = (record.config.pg, record.config.epoch);
        self.space.take_move(pg, from, to);
        self.moving += 1;
        self.planned.push((pg, to));
        PgUpdate { pg, epoch, kind: PgUpdateKind::AddLearner { device: to, replaces: Some(from) } }
    }

    fn is_at_home(&self, record: &PgRecord, device: DeviceId) -> bool {
        let (homes, pg) = (&self.observed.homes, record.config.pg);
        homes.is_at_home(self.state, pg, device)
            || homes.of_group(pg).is_none() && record.config.primary == Some(device)
    }

    fn calm_moves_max(&self, pg: PgId) -> usize {
        CALM_MOVES_MAX * if self.space.bytes_of(pg) < SMALL_BYTES { 2 } else { 1 }
    }

    fn target(&self, record: &PgRecord, from: DeviceId, reason: Reason) -> Option<DeviceId> {
        let (state, config, levels) = (self.state, &record.config, self.levels());
        let bytes = self.space.bytes_of(config.pg);
        let moves_max = match reason {
            Reason::Evacuation => RELIEF_MOVES_MAX,
            _ if bytes == 0 => 0,
            Reason::Relief => RELIEF_MOVES_MAX,
            // Its user may be on a short visit, and return to this copy.
            Reason::Evening if self.observed.homes.of_group(config.pg).is_some_and(|own| own.copies_in_ms() > 0) => 0,
            Reason::Evening => self.calm_moves_max(config.pg),
        };
        let is_planned = || self.planned.iter().any(|(pg, _)| *pg == config.pg);
        if self.moving >= moves_max || is_planned() || !is_whole(state, record) {
            return None;
        }
        let taken = state.taken_by(config.isr.iter().copied().filter(|member| *member != from));
        let stays_on_server = reason == Reason::Evening && self.is_at_home(record, from);
        let is_allowed = |device: DeviceId| {
            config.holders().all(|holder| holder != device)
                && (!stays_on_server || state.devices()[&device].sds == state.devices()[&from].sds)
                && self.space.fits(config.pg, device)
                && !state.is_slow(device)
                && (self.may_receive)(device)
        };
        let to = levels.emptiest(&taken, is_allowed)?;
        let after = levels.fill_with(to, bytes);
        let is_better = match reason {
            Reason::Evacuation => true,
            Reason::Relief => after < levels.ceiling(to).min(levels.fill_with(from, 0)),
            // Only if the gap shrinks by much: here, a move is worth its cost for no other reason.
            Reason::Evening => {
                after < levels.ceiling(to) && levels.fill_with(to, 2 * bytes) < levels.fill_with(from, 0)
            }
        };
        is_better.then_some(to)
    }
}

#[cfg(test)]
mod tests;
