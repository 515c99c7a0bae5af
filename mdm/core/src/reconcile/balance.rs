//! Evening out what devices hold, after one was added or grew. Only in pools where nothing is missing, and only a few
//! groups at a time: redundancy first.

use std::collections::BTreeSet;

use mdm_api::ids::PgId;
use mdm_api::model::RebuildSpeed;
use mdm_api::timing::Timing;

use super::{batch, is_whole};
use crate::command::{Command, PgUpdate, PgUpdateKind};
use crate::limits::BALANCE_MOVES_MAX;
use crate::observed::Observed;
use crate::placement::PoolTable;
use crate::state::{PgRecord, State};

/// Moves to begin.
pub fn propose(state: &State, observed: &Observed, timing: &Timing) -> Vec<Command> {
    // What cannot be reached from everywhere, or is full, would be given up again and again.
    let is_free = |device| {
        state.sds_of(device).is_some_and(|sds| !observed.is_cut_off(sds.id, timing.rebuild_grace_ms))
            && observed.full_at(device, timing.rebuild_grace_ms).is_none()
    };
    let may = |device| observed.is_well(state, device) && !state.is_in_maintenance(device) && is_free(device);
    let (mut updates, mut unwhole) = (Vec::new(), state.unsettled_pgs());
    unwhole.retain(|record| !is_whole(state, record));
    let pools = state.storage_pools().values().filter(|pool| pool.rebuild_speed() != RebuildSpeed::Paused);
    for pool in pools.map(|pool| &pool.id) {
        let others: Vec<&PgRecord> = unwhole.iter().copied().filter(|record| record.config.pg.pool == *pool).collect();
        let is_moving =
            |record: &&PgRecord| record.replacing.is_some_and(|replacing| record.config.isr.contains(&replacing.from));
        if !others.iter().all(is_moving) || others.len() >= state.pgs.count_in(*pool).min(BALANCE_MOVES_MAX) {
            continue;
        }
        let mut table = PoolTable::of(state, *pool);
        let mut moving: BTreeSet<PgId> = others.iter().map(|record| record.config.pg).collect();
        while moving.len() < BALANCE_MOVES_MAX {
            let free = state.pgs_of(*pool).map(|record| (record.config.pg, record.config.isr.as_slice()));
            let Some(found) = table.next_move(free.filter(|(pg, _)| !moving.contains(pg)), may) else { break };
            moving.insert(found.pg);
            let Some(epoch) = state.pg(found.pg).map(|config| config.epoch) else { break };
            let kind = PgUpdateKind::AddLearner { device: found.to, replaces: Some(found.from) };
            updates.push(PgUpdate { pg: found.pg, epoch, kind });
        }
    }
    batch(updates)
}
