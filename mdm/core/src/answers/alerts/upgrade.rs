//! An upgrade that was begun and not finished.

use std::collections::BTreeMap;

use mdm_api::command::{Alert, Severity};
use mdm_api::control::PeerRole;

use super::{LeaderView, alert};
use crate::observed::nvme::Paths;
use crate::replicated::names::{client_name, named};
use crate::replicated::state::State;

/// Upgrades wait for a system without alerts after each daemon, so one that makes progress must not raise this one.
const STALLED_MS: u64 = 24 * 3_600_000;

pub(super) fn check(state: &State, view: &LeaderView<'_>) -> Option<Alert> {
    let versions = &view.observed.versions;
    if versions.unchanged_ms(view.now) < STALLED_MS {
        return None;
    }
    let managers = view.cluster.members.iter().filter(|member| member.connected);
    let managers = managers.map(|member| (PeerRole::Mdm(member.mdm.id), format!("MDM {}", member.mdm.name)));
    let servers = state.sds().values().filter(|sds| sds.connected);
    let servers = servers.map(|sds| (PeerRole::Sds(sds.id), format!("SDS {}", sds.name)));
    let clients = state.sdcs().values().filter(|sdc| view.clients.is_connected(sdc.id));
    let clients = clients.map(|sdc| (PeerRole::Sdc(sdc.id), format!("SDC {}", client_name(sdc))));
    let targets = Paths::of(state, view.observed, view.now).serving();
    let targets = targets.map(|sdt| (PeerRole::Sdt(sdt.id), format!("SDT {}", sdt.name)));
    let mut by_version: BTreeMap<&str, Vec<String>> = BTreeMap::new();
    for (daemon, name) in managers.chain(servers).chain(clients).chain(targets) {
        if let Some(version) = versions.of(daemon) {
            by_version.entry(version).or_default().push(name);
        }
    }
    if by_version.len() < 2 {
        return None;
    }
    let each: Vec<String> =
        by_version.into_iter().map(|(version, names)| format!("{version} on {}", named(names))).collect();
    let message = format!("Daemons have run different versions for more than a day: {}", each.join("; "));
    let remedy = "finish the upgrade: install the new version on every host and restart its daemons";
    Some(alert(Severity::Warning, "versions_differ", format!("system {}", view.cluster.name), message, remedy))
}
