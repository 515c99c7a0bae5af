//! Rights of callers: checked before anything is proposed.
//!
//! People act by their account's role. A daemon acts by its certificate, and only for itself.

use mdm_api::command::DaemonCommand;
use mdm_api::control::{PeerRole, Request};
use mdm_api::error::{CommandError, ErrorCode};
use mdm_api::model::UserRole;
use mdm_core::State;

use crate::connections::Connection;

/// ScaleIO's words, on which scripts log in again.
const INVALID_SESSION: &str = "Invalid session. Please login and try again.";

/// The role that the connection acts with now, or why it has none.
pub(crate) fn role_of(state: &State, connection: &Connection, wall_s: u64) -> Result<UserRole, CommandError> {
    let Some(session) = &connection.session else {
        return Err(CommandError::new(
            ErrorCode::InvalidSession,
            INVALID_SESSION,
            "Not logged in: use `scli login --username admin`",
        ));
    };
    session.role(state, wall_s).ok_or_else(invalid_session)
}

/// A token or session that is not valid any more.
pub(crate) fn invalid_session() -> CommandError {
    CommandError::new(
        ErrorCode::InvalidSession,
        INVALID_SESSION,
        "The session has expired or was ended: log in with `scli login`",
    )
}

/// Refuses an account whose role does not include the one that is needed.
pub(crate) fn demand(
    state: &State,
    connection: &Connection,
    wall_s: u64,
    needed: UserRole,
) -> Result<(), CommandError> {
    let has = role_of(state, connection, wall_s)?;
    if has.includes(needed) { Ok(()) } else { Err(denied(has, needed)) }
}

/// Refuses an account whose role does not allow this request.
pub(crate) fn demand_for(
    state: &State,
    connection: &Connection,
    wall_s: u64,
    request: &Request,
) -> Result<(), CommandError> {
    let has = role_of(state, connection, wall_s)?;
    if request.is_for(has) { Ok(()) } else { Err(denied(has, request.role().unwrap_or(UserRole::SuperUser))) }
}

/// A role that is not enough.
pub(crate) fn denied(has: UserRole, needed: UserRole) -> CommandError {
    CommandError::new(
        ErrorCode::PermissionDenied,
        format!("The role {has:?} does not allow this"),
        format!("this needs the role {needed:?}"),
    )
}

/// Refuses a daemon that speaks for another one, or a caller that is no daemon.
pub(crate) fn demand_own(state: &State, peer: PeerRole, command: &DaemonCommand) -> Result<(), CommandError> {
    let is_own = match (peer, command) {
        (
            PeerRole::Sds(peer),
            DaemonCommand::RegisterSds { sds, .. }
            | DaemonCommand::PresentDevice { sds, .. }
            | DaemonCommand::DeviceReady { sds, .. }
            | DaemonCommand::DeviceRefused { sds, .. }
            | DaemonCommand::DeviceGrown { sds, .. }
            | DaemonCommand::DeviceFailed { sds, .. },
        ) => peer == *sds,
        (PeerRole::Sds(peer), DaemonCommand::ChangePg(_) | DaemonCommand::ChangePgs(_)) => {
            let mut proposers = command.pg_changes().iter().map(|change| state.devices().get(&change.proposer));
            proposers.all(|device| device.is_some_and(|device| device.sds == peer))
        }
        (PeerRole::Sdc(peer), DaemonCommand::RegisterSdc { guid, .. }) => {
            state.sdcs().get(&peer).is_some_and(|sdc| sdc.guid == *guid)
        }
        (
            PeerRole::Sdc(peer),
            DaemonCommand::OpenMapping { sdc, .. }
            | DaemonCommand::MoveVolumes { sdc, .. }
            | DaemonCommand::ReportTask { sdc, .. }
            | DaemonCommand::Replicator { sdc, .. },
        ) => peer == *sdc,
        (PeerRole::Sdt(peer), DaemonCommand::Target { sdt, .. }) => peer == *sdt,
        _ => false,
    };
    if is_own { Ok(()) } else { Err(not_yours("a daemon may send requests only about itself")) }
}

/// A request that this caller's role on the wire does not allow.
pub(crate) fn not_yours(why: &str) -> CommandError {
    CommandError::new(
        ErrorCode::PermissionDenied,
        format!("Refused: {why}"),
        "use the certificate that belongs to this daemon",
    )
}
