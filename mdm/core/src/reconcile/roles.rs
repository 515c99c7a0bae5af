//! Evening out who leads. Damped: a few moves at a time, only of whole groups, only to servers that have been steady, and
//! only where it makes a difference: a role that moves is a short pause for its group, even as a planned move, in which the
//! primary drains and hands over by itself.

use std::collections::BTreeMap;

use mdm_api::epoch::Nanos;
use mdm_api::ids::DeviceId;

use super::{batch, is_whole};
use crate::command::{Command, PgUpdate, PgUpdateKind};
use crate::limits::{ROLE_MOVES_MAX, ROLE_STEADY_MS};
use crate::observed::Observed;
use crate::state::{ROLE, State};

/// Roles to move.
pub fn propose(state: &State, observed: &Observed, now: Nanos) -> Vec<Command> {
    let steady = |device: DeviceId| {
        if observed.stalled().contains_key(&device) {
            return false;
        }
        let last = state.sds_of(device).and_then(|sds| observed.heartbeat_record(sds.id));
        last.is_some_and(|last| now.ms_since(last.steady_since) >= ROLE_STEADY_MS)
    };
    moves(state, steady)
}

/// True if no role is to move, however steady the servers are.
pub(super) fn is_even(state: &State) -> bool {
    moves(state, |_| true).is_empty()
}

/// A move ends a difference of two roles. Two more are hysteresis.
fn is_worth_a_move(from_excess: i64, to_excess: i64) -> bool {
    from_excess - to_excess >= 4 * ROLE && from_excess >= ROLE
}

fn moves(state: &State, steady: impl Fn(DeviceId) -> bool) -> Vec<Command> {
    let in_sync = state.pgs.holdings().iter().filter(|(_, holding)| holding.in_sync() > 0);
    let mut excess: BTreeMap<DeviceId, i64> =
        in_sync.map(|(device, holding)| (*device, holding.excess_roles)).collect();
    let (least, most) = (excess.values().min().copied().unwrap_or(0), excess.values().max().copied().unwrap_or(0));
    if !is_worth_a_move(most, least) {
        return Vec::new();
    }
    let under_way = state.pgs.busy().filter(|record| record.config.transfer_target.is_some()).count();
    let mut updates = Vec::new();
    for record in state.pgs().values().filter(|record| record.config.transfer_target.is_none()) {
        if under_way + updates.len() >= ROLE_MOVES_MAX {
            break;
        }
        let Some(primary) = record.config.primary else { continue };
        if !is_worth_a_move(excess[&primary], least) || !is_whole(state, record) {
            continue;
        }
        let targets = record.config.isr.iter().copied().filter(|d| *d != primary && steady(*d));
        let Some(target) = targets
            .filter(|d| state.can_lead(record, *d) && !state.is_in_maintenance(*d))
            .min_by_key(|d| (excess[d], *d))
        else {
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
