//! Alerts about the settings and the hosts of the daemons.

use std::collections::BTreeMap;

use mdm_api::command::{Alert, Severity};
use mdm_api::control::PeerRole;
use mdm_api::model::Mdm;
use mdm_api::text::size;

use super::{LeaderView, alert};
use crate::replicated::names::named;
use crate::replicated::state::State;

/// A manager writes a new copy of its state beside the old one, and its log grows meanwhile.
const FREE_BYTES_MIN: u64 = 256 << 20;
/// A new setting reaches the daemons one at a time.
const CHANGING_MS: u64 = 600_000;

pub(super) fn check(state: &State, view: &LeaderView<'_>) -> Vec<Alert> {
    let disks = connected_managers(view).filter_map(|mdm| filling_disk(view, mdm));
    disks.chain(differing_timeouts(state, view)).collect()
}

fn connected_managers<'a>(view: &LeaderView<'a>) -> impl Iterator<Item = &'a Mdm> {
    view.cluster.members.iter().filter(|member| member.connected).map(|member| &member.mdm)
}

fn filling_disk(view: &LeaderView<'_>, mdm: &Mdm) -> Option<Alert> {
    let free = view.observed.hosts.free_bytes(mdm.id).filter(|free| *free < FREE_BYTES_MIN)?;
    let message = format!(
        "The file system of its data directory has only {} free. The manager stops when it cannot write",
        size(free)
    );
    let remedy = "free space on that file system, or enlarge it. Do not delete files in the data directory";
    Some(alert(Severity::Warning, "mdm_disk_filling", format!("MDM {}", mdm.name), message, remedy))
}

fn differing_timeouts(state: &State, view: &LeaderView<'_>) -> Option<Alert> {
    let hosts = &view.observed.hosts;
    if hosts.unchanged_ms(view.now) < CHANGING_MS {
        return None;
    }
    let managers = connected_managers(view).map(|mdm| (PeerRole::Mdm(mdm.id), "MDM", &mdm.name));
    let servers = state.sds().values().filter(|sds| sds.connected).map(|sds| (PeerRole::Sds(sds.id), "SDS", &sds.name));
    let mut by_value: BTreeMap<u64, Vec<(&str, &String)>> = BTreeMap::new();
    for (daemon, kind, name) in managers.chain(servers) {
        if let Some(ms) = hosts.dead_after_ms(daemon) {
            by_value.entry(ms).or_default().push((kind, name));
        }
    }
    if by_value.len() < 2 {
        return None;
    }
    let each = by_value.into_iter().map(|(ms, daemons)| {
        format!("{ms} on {}", named(daemons.into_iter().map(|(kind, name)| format!("{kind} {name}"))))
    });
    let message = format!("Daemons have different values of dead_after_ms: {}", Vec::from_iter(each).join("; "));
    let remedy = "write the same value into every mdm.toml and sds.toml, and restart these daemons one at a time";
    Some(alert(Severity::Warning, "dead_after_differs", format!("system {}", view.cluster.name), message, remedy))
}
