//! Named zones as rows, and the line "Zones" of the status.

use mdm_api::assessment::Safety;
use mdm_api::command::SystemView;
use mdm_api::ids::{MdmId, ZoneId};
use mdm_api::zone::{ZoneAssessment, ZoneState};
use serde_json::{Value, json};

use crate::managers::has_majority_without;
use crate::rows::{Row, id};

/// The name of a daemon's zone.
pub(crate) fn name(view: &SystemView, zone: Option<ZoneId>) -> Value {
    json!(zone.map(|zone| view.system.zones.name(zone)))
}

/// The zone in which a manager runs.
pub(crate) fn of_manager(view: &SystemView, mdm: MdmId) -> Option<ZoneId> {
    view.assessment.zones.iter().find(|own| own.managers.contains(&mdm)).map(|own| own.zone)
}

/// A zone without data servers has the state of its managers and clients.
fn state(view: &SystemView, own: &ZoneAssessment) -> ZoneState {
    let managers = view.cluster.members.iter().filter(|one| own.managers.contains(&one.mdm.id));
    let clients = view.sdcs.iter().filter(|one| one.sdc.zone == Some(own.zone));
    let is_offline = managers.map(|one| one.connected).chain(clients.map(|one| one.connected)).max() == Some(false);
    view.zone_state(own.zone).unwrap_or(if is_offline { ZoneState::Offline } else { ZoneState::Online })
}

pub(crate) fn rows(view: &SystemView) -> Vec<Row> {
    let row = |own: &ZoneAssessment| {
        let servers = Vec::from_iter(view.sds.iter().filter(|sds| sds.zone == Some(own.zone)));
        let devices = || view.devices.iter().filter(|one| servers.iter().any(|sds| sds.id == one.device.sds));
        let managers = view.cluster.members.iter().filter(|one| own.managers.contains(&one.mdm.id));
        let clients = view.sdcs.iter().map(|one| &one.sdc).filter(|sdc| sdc.zone == Some(own.zone));
        let is_judged = view.assessment.safety != Safety::Unavailable && state(view, own) != ZoneState::Offline;
        Row(vec![
            ("id", id(own.zone)),
            ("name", name(view, Some(own.zone))),
            ("state", json!(state(view, own).words())),
            (
                "can_fail",
                json!(is_judged.then_some(!own.is_critical && has_majority_without(&view.cluster, &own.managers))),
            ),
            ("preferred", json!(view.system.zones.preferred == Some(own.zone))),
            ("capacity_bytes", json!(devices().map(|one| one.device.size_bytes).sum::<u64>())),
            ("used_bytes", json!(devices().map(|one| one.used_bytes).sum::<u64>())),
            ("data_servers", servers.iter().map(|sds| sds.name.as_str()).collect()),
            ("managers", managers.map(|one| one.mdm.name.as_str()).collect()),
            ("clients", clients.map(|sdc| sdc.name.as_deref().unwrap_or(sdc.host())).collect()),
        ])
    };
    view.assessment.zones.iter().map(row).collect()
}

/// `a`, `a and b`, or `a, b and c`.
pub(crate) fn listed(names: &[&str], last: &str) -> String {
    match names.split_last() {
        Some((final_one, others)) if !others.is_empty() => format!("{} {last} {final_one}", others.join(", ")),
        _ => names.concat(),
    }
}

/// Which zones are out of service, or else which can fail. Empty in a system without zones.
pub fn status(view: &SystemView) -> String {
    let (zones, name) = (&view.assessment.zones, |zone| view.system.zones.name(zone));
    let troubles = zones.iter().flat_map(|own| {
        let out = Some(state(view, own)).filter(|state| *state != ZoneState::Online);
        let splits = own.cut_off_from.iter().filter(|other| own.zone < **other);
        let splits = splits.map(|other| format!("{} and {} cannot reach each other.", name(own.zone), name(*other)));
        out.map(|state| format!("{} is {}.", name(own.zone), state.words())).into_iter().chain(splits)
    });
    let mut sentences = Vec::from_iter(troubles);
    if view.assessment.safety != Safety::Unavailable {
        let with_data = zones.iter().filter(|own| view.zone_state(own.zone) == Some(ZoneState::Online));
        let (critical, spare): (Vec<_>, Vec<_>) = with_data.partition(|own| own.is_critical);
        let names = |zones: &[&ZoneAssessment]| Vec::from_iter(zones.iter().map(|own| name(own.zone)));
        let is_whole = sentences.is_empty();
        sentences.extend(match names(&spare)[..] {
            [] => None,
            [one] => Some(format!("{one} can fail.")),
            [one, other] => Some(format!("Either of {one} and {other} can fail.")),
            ref several => Some(format!("Any one of {} can fail.", listed(several, "and"))),
        });
        if !critical.is_empty() {
            sentences.push(format!("If {} fails, data can become unavailable.", listed(&names(&critical), "or")));
        }
        sentences.extend(of_split(view).filter(|_| is_whole && spare.len() + critical.len() == 2));
        sentences.extend(assumption(view).filter(|_| !spare.is_empty()));
    }
    sentences.join(" ")
}

fn of_split(view: &SystemView) -> Option<String> {
    let mut spread = view.storage_pools.iter().map(|own| &own.pool).filter(|pool| pool.extra.zone_copies_max.is_some());
    if spread.any(|pool| !pool.outlives_a_zone()) {
        return Some("If they lose each other, writes can stop in both.".to_owned());
    }
    let (preferred, leading) = (view.system.zones.preferred?, of_manager(view, view.cluster.leader?));
    let name = view.system.zones.name(preferred);
    Some(match leading == Some(preferred) {
        true => format!("If they lose each other, {name} continues."),
        false => format!("{name} is preferred, but the leading manager is not there yet."),
    })
}

fn assumption(view: &SystemView) -> Option<String> {
    let unplaced = view.cluster.members.iter().filter(|one| one.mdm.voter && of_manager(view, one.mdm.id).is_none());
    match Vec::from_iter(unplaced.map(|one| one.mdm.name.as_str()))[..] {
        [] => None,
        [name] => Some(format!("This assumes that MDM {name} runs outside these zones.")),
        ref names => Some(format!("This assumes that the MDMs {} run outside these zones.", listed(names, "and"))),
    }
}
