//! Evening out the striped groups that devices hold, after one was added, grew or became slow. Only in pools where nothing is missing, and only a few
//! groups at a time: redundancy first. Groups that wait for space do not stop it, since an even pool has more space for them.

use std::cell::{LazyCell, RefCell};
use std::collections::BTreeSet;

use mdm_api::ids::{DeviceId, PgId};
use mdm_api::model::{RebuildSpeed, StoragePool};
use mdm_api::timing::Timing;

use super::{batch, is_whole};
use crate::observed::Observed;
use crate::observed::room::{CopySpace, needs_target};
use crate::observed::survey::Survey;
use crate::replicated::command::{Command, PgUpdate, PgUpdateKind};
use crate::replicated::limits::BALANCE_MOVES_MAX;
use crate::replicated::placement::{Move, PoolTable, mix};
use crate::replicated::state::{PgRecord, State};

/// Moves to begin.
pub fn propose(state: &State, observed: &Observed, timing: &Timing) -> Vec<Command> {
    let may = receivers(state, observed, timing);
    let (mut updates, mut unwhole) = (Vec::new(), state.unsettled_pgs());
    // Local copies make way for these moves, and hold up none.
    unwhole.retain(|record| !(is_whole(state, record) || record.config.pg.is_local() && is_moving(record)));
    let survey = LazyCell::new(|| Survey::of(state, observed));
    for pool in unpaused(state) {
        let space = LazyCell::new(|| RefCell::new(CopySpace::of(observed, &survey, pool)));
        let own = unwhole.iter().copied().filter(|record| record.config.pg.pool == pool.id);
        let lacks_target = |record: &&PgRecord| needs_target(state, observed, pool, record);
        // During a rebuild, the first group settles it.
        if !own.clone().all(|record| is_moving(record) || lacks_target(&record)) {
            continue;
        }
        let is_waiting = |record: &&PgRecord| lacks_target(record) && space.borrow().is_awaited_by(state, record);
        let (waiting, others): (Vec<&PgRecord>, Vec<&PgRecord>) = own.partition(is_waiting);
        if !others.iter().copied().all(is_moving)
            || others.len() >= state.pgs.striped_count(pool.id).min(BALANCE_MOVES_MAX)
        {
            continue;
        }
        // While copies wait for space, a lost device has no share: the others must make room for its copies.
        let is_used = |device| waiting.is_empty() || observed.is_well(state, device) || state.is_in_maintenance(device);
        let mut table = PoolTable::of_devices(state, pool.id, |device| is_used(device) && !state.is_evacuated(device));
        let mut moving: BTreeSet<PgId> = others.iter().chain(&waiting).map(|record| record.config.pg).collect();
        let evacuated = evacuated(state, pool);
        while moving.len() - waiting.len() < BALANCE_MOVES_MAX {
            let free = members(state, pool).filter(|(pg, _)| !moving.contains(pg));
            let Some(found) = next_move(state, &mut table, &evacuated, free, |device| {
                may(device) && space.borrow().has_space(device)
            }) else {
                break;
            };
            space.borrow_mut().take(found.pg, found.to);
            moving.insert(found.pg);
            let Some(epoch) = state.pg(found.pg).map(|config| config.epoch) else { break };
            let kind = PgUpdateKind::AddLearner { device: found.to, replaces: Some(found.from) };
            updates.push(PgUpdate { pg: found.pg, epoch, kind });
        }
    }
    batch(updates)
}

/// Tells the devices to which a copy may move. What cannot be reached from everywhere, or is full, would be given up again and again.
pub(super) fn receivers(state: &State, observed: &Observed, timing: &Timing) -> impl Fn(DeviceId) -> bool {
    let cut_off = observed.cut_off_servers(timing.rebuild_grace_ms);
    move |device| {
        observed.is_well(state, device)
            && !state.is_in_maintenance(device)
            && state.sds_of(device).is_some_and(|sds| !cut_off.contains(&sds.id))
            && observed.full_at(device, timing.rebuild_grace_ms).is_none()
    }
}

/// True if a copy that is in sync is on its way to another device.
pub(super) fn is_moving(record: &PgRecord) -> bool {
    record.replacing.is_some_and(|replacing| record.config.isr.contains(&replacing.from))
}

/// True if there is nothing to move, whatever is observed. A move that waits for space must be tried again.
pub(super) fn is_even(state: &State) -> bool {
    unpaused(state).all(|pool| !has_move(state, pool, |_| true))
}

/// True if a move to a device that `may_receive` would make the pool more even.
pub(crate) fn has_move(state: &State, pool: &StoragePool, may_receive: impl Fn(DeviceId) -> bool) -> bool {
    let mut table = PoolTable::of_devices(state, pool.id, |device| !state.is_evacuated(device));
    next_move(state, &mut table, &evacuated(state, pool), members(state, pool), may_receive).is_some()
}

/// The slow devices of a pool that still have copies to give away.
fn evacuated(state: &State, pool: &StoragePool) -> BTreeSet<DeviceId> {
    let slow = state.devices.briefs().iter().filter(|device| device.is_slow && device.pool == pool.id);
    let has_copies = |device: &DeviceId| {
        state.is_evacuated(*device) && state.pgs.naming(*device).any(|own| !own.config.pg.is_local())
    };
    slow.map(|device| device.id).filter(has_copies).collect()
}

/// Copies on `evacuated` devices move first. The table gives these devices no share.
fn next_move<'a>(
    state: &State,
    table: &mut PoolTable,
    evacuated: &BTreeSet<DeviceId>,
    groups: impl Iterator<Item = (PgId, &'a [DeviceId])> + Clone,
    may_receive: impl Fn(DeviceId) -> bool,
) -> Option<Move> {
    let evacuate = |(pg, members): (PgId, &[DeviceId])| {
        let from = *members.iter().find(|member| evacuated.contains(member))?;
        let taken = state.taken_by(members.iter().copied().filter(|member| *member != from));
        let to =
            table.choose(&taken, mix(u64::from(pg.index)), |device| may_receive(device) && !state.is_slow(device))?;
        Some(Move { pg, from, to })
    };
    let first = if evacuated.is_empty() { None } else { groups.clone().find_map(evacuate) };
    first.or_else(|| table.next_move(groups, may_receive))
}

fn unpaused(state: &State) -> impl Iterator<Item = &StoragePool> {
    state.storage_pools().values().filter(|pool| pool.rebuild_speed() != RebuildSpeed::Paused)
}

fn members<'a>(state: &'a State, pool: &StoragePool) -> impl Iterator<Item = (PgId, &'a [DeviceId])> + Clone {
    // A move could choose the device of a newer copy, and would be refused again and again.
    let movable = state
        .pgs
        .within(PgId::striped(pool.id))
        .filter(|record| record.config.extra.kept.iter().all(|kept| !kept.is_newer));
    movable.map(|record| (record.config.pg, record.config.isr.as_slice()))
}
