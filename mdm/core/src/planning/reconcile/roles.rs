//! Evening out who leads striped groups. Damped: a few moves at a time, only of whole groups, only to servers that have been steady, and
//! only where it makes a difference: a role that moves is a short pause for its group, even as a planned move, in which the
//! primary drains and hands over by itself.

use std::collections::BTreeMap;

use mdm_api::epoch::Nanos;
use mdm_api::ids::{DeviceId, PgId};
use mdm_api::model::StoragePool;

use super::{batch, is_whole};
use crate::observed::Observed;
use crate::replicated::command::{Command, PgUpdate, PgUpdateKind};
use crate::replicated::limits::{ROLE_MOVES_MAX, ROLE_STEADY_MS};
use crate::replicated::state::{PgRecord, ROLE, State};

/// Roles to move.
pub fn propose(state: &State, observed: &Observed, now: Nanos) -> Vec<Command> {
    moves(state, |device| is_steady(state, observed, device, now))
}

/// True if the device answers, and its server has been heard without a gap for some time.
pub(super) fn is_steady(state: &State, observed: &Observed, device: DeviceId, now: Nanos) -> bool {
    let last = state.sds_of(device).and_then(|sds| observed.heartbeat_record(sds.id));
    !observed.stalled().contains_key(&device)
        && last.is_some_and(|last| now.ms_since(last.steady_since) >= ROLE_STEADY_MS)
}

/// True if nothing in the state speaks against moving the group's role to the device.
pub(super) fn may_take(state: &State, record: &PgRecord, device: DeviceId) -> bool {
    state.can_lead(record, device) && !state.is_in_maintenance(device) && !state.is_slow(device)
}

/// True if no role is to move, however steady the servers are.
pub(super) fn is_even(state: &State) -> bool {
    moves(state, |_| true).is_empty()
}

/// A move ends a difference of two roles. Two more are hysteresis.
fn is_worth_a_move(from_excess: i64, to_excess: i64) -> bool {
    from_excess - to_excess >= 4 * ROLE && from_excess >= ROLE
}

/// The groups with two members between which a move would be worth it, in order. The index alone says that.
fn uneven_groups(state: &State, pool: &StoragePool) -> Vec<PgId> {
    let holdings: Vec<_> =
        state.pgs.holdings_in(pool.id).map(|(_, holding)| holding).filter(|holding| holding.in_sync() > 0).collect();
    let excesses = || holdings.iter().map(|holding| holding.excess_roles);
    let (least, most) = (excesses().min().unwrap_or(0), excesses().max().unwrap_or(0));
    if !is_worth_a_move(most, least) {
        return Vec::new();
    }
    let mut least_in_group = vec![most; pool.pg_count as usize];
    for holding in holdings.iter().filter(|holding| is_worth_a_move(most, holding.excess_roles)) {
        for pg in holding.striped_groups() {
            least_in_group[pg.index as usize] = least_in_group[pg.index as usize].min(holding.excess_roles);
        }
    }
    let mut uneven = Vec::new();
    for holding in holdings.iter().filter(|holding| is_worth_a_move(holding.excess_roles, least)) {
        let is_uneven = |pg: &&PgId| is_worth_a_move(holding.excess_roles, least_in_group[pg.index as usize]);
        uneven.extend(holding.striped_groups().filter(is_uneven));
    }
    uneven.sort();
    uneven.dedup();
    uneven
}

fn moves(state: &State, steady: impl Fn(DeviceId) -> bool) -> Vec<Command> {
    let uneven: Vec<PgId> = state.storage_pools().values().flat_map(|pool| uneven_groups(state, pool)).collect();
    if uneven.is_empty() {
        return Vec::new();
    }
    let mut excess: BTreeMap<DeviceId, i64> =
        state.pgs.holdings().iter().map(|(device, holding)| (*device, holding.excess_roles)).collect();
    let under_way = state.pgs.busy().filter(|record| record.config.transfer_target.is_some()).count();
    let mut updates = Vec::new();
    for record in uneven.iter().map(|pg| &state.pgs()[pg]).filter(|record| record.config.transfer_target.is_none()) {
        if under_way + updates.len() >= ROLE_MOVES_MAX {
            break;
        }
        let Some(primary) = record.config.primary else { continue };
        let least = record.config.isr.iter().map(|device| excess[device]).min().unwrap_or(0);
        if !is_worth_a_move(excess[&primary], least) || !is_whole(state, record) {
            continue;
        }
        let targets = record.config.isr.iter().copied().filter(|d| *d != primary && steady(*d));
        let Some(target) = targets.filter(|d| may_take(state, record, *d)).min_by_key(|d| (excess[d], *d)) else {
            continue;
        };
        if !is_worth_a_move(excess[&primary], excess[&target]) {
            continue;
        }
        *excess.entry(primary).or_insert(0) -= ROLE;
        *excess.entry(target).or_insert(0) += ROLE;
        let kind = PgUpdateKind::MovePrimary { device: target };
        updates.push(PgUpdate { pg: record.config.pg, epoch: record.config.epoch, kind });
    }
    batch(updates)
}
