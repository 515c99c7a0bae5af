//! Managers that have applied the same log, and hold different states.

use mdm_api::command::{Alert, Severity};
use mdm_api::model::Mdm;

use super::{LeaderView, alert};
use crate::replicated::names::named;
use crate::replicated::state::State;

pub(super) fn check(state: &State, view: &LeaderView<'_>) -> Option<Alert> {
    let digest = |mdm: &Mdm| view.observed.state_digests.get(&mdm.id);
    let compared = || state.mdms().values().filter(|mdm| digest(mdm).is_some());
    let agreeing = |mdm: &Mdm| compared().filter(|other| digest(other) == digest(mdm)).count();
    let odd = Vec::from_iter(compared().filter(|mdm| 2 * agreeing(mdm) <= compared().count()));
    let first = &odd.first()?.name;
    let names = named(odd.iter().map(|mdm| &mdm.name));
    let (message, step) = if odd.len() < compared().count() {
        (format!("The metadata of {names} differs from that of the other managers"), format!("replace {first}"))
    } else {
        let step = "start any manager that is offline, or else replace those that do not lead".to_owned();
        (format!("The metadata of {names} differs, and no majority agrees"), step)
    };
    let remedy = format!(
        "keep a copy of each manager's data directory, and report a bug. Then {step}: see \"Replacing a metadata \
         manager\" in the manual"
    );
    Some(alert(Severity::Critical, "mdm_state_differs", format!("system {}", view.cluster.name), message, remedy))
}
