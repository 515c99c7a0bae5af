//! Groups whose primary has become active: from then on its death alone frees a successor from waiting out leases (I14),
//! what was uncertain about its members has been compared with its log, and what was given up is settled.

use mdm_api::epoch::Epoch;
use mdm_api::ids::PgId;

use crate::observed::Observed;
use crate::replicated::command::{Command, LeaderCommand};
use crate::replicated::limits::{PG_STARTS_MAX, PG_UPDATES_MAX};
use crate::replicated::state::{PgRecord, State};

/// Groups whose primary has said that it is active.
pub fn propose(state: &State, observed: &Observed) -> Vec<Command> {
    let active: Vec<(PgId, Epoch)> = state
        .pgs
        .busy()
        .filter(|record| is_awaited(record) && is_active(state, observed, record))
        .map(|record| (record.config.pg, record.config.epoch))
        .take(PG_STARTS_MAX)
        .collect();
    active.chunks(PG_UPDATES_MAX).map(|groups| Command::Leader(LeaderCommand::PgsActive(groups.to_vec()))).collect()
}

/// True if something in the record ends once its primary is active.
pub(super) fn is_awaited(record: &PgRecord) -> bool {
    !record.earlier_leases_over || !record.uncertain.is_empty() || record.config.rest_given_up
}

fn is_active(state: &State, observed: &Observed, record: &PgRecord) -> bool {
    let Some(primary) = record.config.primary else { return false };
    let Some(through) = observed.active_through(state, record) else { return false };
    let Some(sds) = state.sds_of(primary) else { return false };
    let Some(heartbeat) = observed.heartbeat_of(sds.id, record.config.primary_incarnation) else { return false };
    // A member that was opened anew has been compared once the primary knows of it and has a new lease from it: the lease
    // is asked for after its log was taken.
    record.uncertain.iter().all(|(device, since)| {
        let server = state.sds_of(*device).map(|sds| sds.id);
        let compared = server.is_some_and(|server| server == sds.id || heartbeat.leases_with.contains(&server));
        through >= *since && compared
    })
}
