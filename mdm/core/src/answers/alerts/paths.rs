//! Alerts about faulty network paths that data servers work around.

use std::cell::LazyCell;
use std::collections::BTreeMap;

use mdm_api::command::{Alert, Severity};
use mdm_api::model::Sds;

use super::{LeaderView, alert};
use crate::replicated::state::State;

pub(super) fn check(state: &State, view: &LeaderView<'_>) -> Vec<Alert> {
    let owners = LazyCell::new(|| {
        let connected = state.sds().values().filter(|sds| sds.connected);
        connected.flat_map(|sds| sds.addresses.iter().map(move |address| (address, sds))).collect::<BTreeMap<_, _>>()
    });
    let mut found = Vec::new();
    for (id, last) in view.observed.heartbeat_records().filter(|(_, last)| !last.heartbeat.paths.is_empty()) {
        let Some(from) = state.sds().get(id).filter(|sds| sds.connected) else { continue };
        let paths = &last.heartbeat.paths;
        found.extend(paths.small_mtu.iter().filter_map(|at| Some(small_mtu(from, owners.get(at)?, at))));
        found.extend(paths.silent.iter().filter_map(|at| Some(silent(from, owners.get(at)?, at))));
    }
    found
}

fn warning(code: &str, from: &Sds, to: &Sds, address: &str, message: &str, remedy: String) -> Alert {
    let object = format!("SDS {} to SDS {} at {address}", from.name, to.name);
    alert(Severity::Warning, code, object, message.to_owned(), remedy)
}

fn small_mtu(from: &Sds, to: &Sds, address: &str) -> Alert {
    let message = "Jumbo frames are lost on this path. The servers use an MTU of 1500 on it, which can be slower";
    let remedy =
        format!("give the hosts of {} and {}, and all switch ports between them, the same MTU", from.name, to.name);
    warning("mtu_mismatch", from, to, address, message, remedy)
}

fn silent(from: &Sds, to: &Sds, address: &str) -> Alert {
    let message = "This address does not answer. The servers use another one";
    let remedy = format!(
        "check that network on both hosts, and `also_listen` in the configuration of {0}. If {0} no longer has the address: \
         `scli sds remove-address {0} {address}`",
        to.name
    );
    warning("sds_path_down", from, to, address, message, remedy)
}
