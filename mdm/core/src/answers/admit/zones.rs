//! Commands about zones: which daemons they mean, and whether the data fits afterwards.

use std::collections::BTreeSet;

use mdm_api::command::{AdminCommand as Admin, ObjectRef};
use mdm_api::epoch::Nanos;
use mdm_api::error::{CommandError, ErrorCode};
use mdm_api::ids::SdsId;
use mdm_api::model::{Mdm, MdmRole};
use mdm_api::zone::{Zone, ZoneCommand};

use super::{Leader, refuse, removal};
use crate::State;
use crate::answers::advice::daemons_on;
use crate::observed::topology::Hosts;

/// The command as it is logged, or why it is not.
pub(super) fn admit(state: &State, leader: &dyn Leader, now: Nanos, mut command: Admin) -> Result<Admin, CommandError> {
    let Admin::Zone(own) = &mut command else { return Ok(command) };
    // The log refuses what cannot be done at all, and the audit list then has the attempt.
    match own {
        ZoneCommand::Prefer { zone: Some(zone) }
        | ZoneCommand::Maintain { zone, .. }
        | ZoneCommand::Rehearse { zone }
            if state.find_zone(zone).is_err() => {}
        ZoneCommand::Set { zone, hosts } => {
            check_spelling(state, zone)?;
            check_name_is_free(state, zone)?;
            *hosts = daemons_of(state, hosts)?;
            if let Ok(changed) = state.with_zone(Some(zone), hosts) {
                let remedy = "add devices in the smaller zone first, or remove volumes";
                removal::check_fit_after(state, &changed, leader.observed(), "spread over the zones", remedy)?;
            }
        }
        ZoneCommand::Leave { hosts } => *hosts = daemons_of(state, hosts)?,
        ZoneCommand::Prefer { zone: Some(zone) } => check_has_manager(state, zone)?,
        ZoneCommand::Maintain { zone, .. } | ZoneCommand::Rehearse { zone } => leader.check_zone_stop(now, zone)?,
        ZoneCommand::Rename { name, .. } => check_name_is_free(state, name)?,
        ZoneCommand::Prefer { zone: None } | ZoneCommand::EndMaintenance { .. } => {}
    }
    Ok(command)
}

/// A slip of the shift key must not make a third room.
fn check_spelling(state: &State, name: &str) -> Result<(), CommandError> {
    let is_alike = |other: &&String| other.to_lowercase() == name.to_lowercase();
    match state.zones().names.values().find(is_alike).filter(|_| state.zones().find(name).is_none()) {
        Some(other) => refuse(
            ErrorCode::WrongState,
            format!("Zone '{other}' differs from '{name}' only in letter case"),
            format!("write '{other}', or choose another name"),
        ),
        None => Ok(()),
    }
}

/// `scli can stop NAME` must not mean a host to one person and a room to another.
fn check_name_is_free(state: &State, name: &str) -> Result<(), CommandError> {
    if state.zones().find(name).is_none() && daemons_on(state, &Hosts::of(state), name).is_ok() {
        let message = format!("'{name}' is the name of a host or a daemon");
        return refuse(ErrorCode::WrongState, message, "give the zone's name first, and then its hosts");
    }
    Ok(())
}

/// The ids of all daemons on these hosts, or else the first name that is no host.
fn daemons_of(state: &State, named: &[ObjectRef]) -> Result<Vec<ObjectRef>, CommandError> {
    let (hosts, mut ids) = (Hosts::of(state), BTreeSet::new());
    for text in named {
        match daemons_on(state, &hosts, &text.0) {
            Err(error) if error.code == ErrorCode::NotFound && text.0.parse::<SdsId>().is_err() => {
                return Ok(vec![text.clone()]);
            }
            found => ids.extend(found?),
        }
    }
    // The ids of all kinds are written alike.
    Ok(ids.into_iter().map(|id| ObjectRef(SdsId(id).to_string())).collect())
}

fn check_has_manager(state: &State, zone: &ObjectRef) -> Result<(), CommandError> {
    let (hosts, zone) = (Hosts::of(state), state.find_zone(zone)?);
    let can_lead = |mdm: &Mdm| mdm.role == MdmRole::Manager && hosts.zone_of(state, mdm.id) == Some(Zone::Named(zone));
    if state.mdms().values().any(can_lead) {
        return Ok(());
    }
    let message = format!("No metadata manager that can lead runs in zone '{}'", state.zones().name(zone));
    refuse(
        ErrorCode::WrongState,
        message,
        "add one there with `mdm join`, or put its host into the zone with `scli zone set`",
    )
}
