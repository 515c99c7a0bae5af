//! Alerts about disks, data servers and pools that are slow.

use std::collections::BTreeSet;

use mdm_api::command::Severity;
use mdm_api::ids::PgId;
use mdm_api::remedy::{Condition, Remedy};
use mdm_api::slow::SlowStage;
use mdm_api::text::{milliseconds, span};

use super::devices::of_emptied;
use super::remedies::device_title;
use super::{Problem, alert};
use crate::answers::assessment::Facts;
use crate::observed::slowness::{Evidence, Track, WINDOW_S};
use crate::observed::survey::Row;
use crate::planning::reconcile::slow::{EVACUATE_AFTER_S, can_evacuate, recovery_s};

/// After so many fast windows, an operator is offered to end the mark early.
const FAST_WINDOWS_MIN: u64 = 3;

/// The devices that are slow or marked so, with their measurements.
fn slow_devices<'a>(facts: &'a Facts<'_>) -> impl Iterator<Item = (&'a Row<'a>, Track)> {
    let slowness = &facts.view.observed.slowness;
    let lasting = slowness.suspects().filter(|(_, track)| track.is_lastingly_slow()).map(|(device, _)| device);
    let marked = facts.state.devices.briefs().iter().filter(|device| device.is_slow).map(|device| device.id);
    let slow: BTreeSet<_> = lasting.chain(marked).collect();
    let slow = slow.into_iter().filter_map(|device| facts.survey.row(device));
    // Other alerts cover the devices that do not work at all.
    let working = slow.filter(|row| row.is_fit && !facts.causes.broken_devices.contains(&row.id));
    working.map(|row| (row, slowness.track(row.id).copied().unwrap_or_default()))
}

/// What helps if these groups wait for a copy on a slow device. That copy would leave them again at once.
pub(super) fn remedy_for_learners(facts: &Facts<'_>, groups: &BTreeSet<PgId>) -> Option<Remedy> {
    let configs = || groups.iter().filter_map(|pg| facts.state.pg(*pg));
    let is_awaited = |row: &Row<'_>| configs().any(|config| config.learners == [row.id]);
    let mut awaited = slow_devices(facts).filter(|(row, track)| track.is_slow_now() && is_awaited(row));
    awaited.find_map(|(row, track)| of_device(facts, row, &track)?.remedies.first().copied())
}

/// What helps if requests hang while a device with their data is slow. They can hang before it deserves the mark.
pub(super) fn remedy_for_requests(facts: &Facts<'_>, has_data: impl Fn(&Row<'_>) -> bool) -> Option<Remedy> {
    facts.view.observed.slowness.slow_now().find_map(|(device, track)| {
        let row = facts.survey.row(device).filter(|row| row.is_fit && has_data(row))?;
        of_device(facts, row, track)?.remedies.first().copied()
    })
}

pub(super) fn check(facts: &Facts<'_>) -> Vec<Problem> {
    let slowness = &facts.view.observed.slowness;
    let mut objects = BTreeSet::new();
    let of_devices = slow_devices(facts)
        .filter_map(|(row, track)| of_device(facts, row, &track))
        .filter(|problem| objects.insert(problem.alert.object.clone()));
    let of_pools = facts.pools.iter().filter_map(|own| {
        let latency = milliseconds(slowness.pool_latency_us(own.pool.id)?);
        let message = format!("Most of its disks take {latency} or more for an operation, so its volumes are slow");
        let remedy = "check what the disks share: controllers, firmware, cooling, or a hypervisor and its limits";
        let object = format!("storage pool {}", own.pool.name);
        Some(Problem::from(alert(Severity::Warning, "pool_slow", object, message, remedy.to_owned())))
    });
    of_devices.chain(of_pools).collect()
}

fn of_device(facts: &Facts<'_>, row: &Row<'_>, track: &Track) -> Option<Problem> {
    let (state, sds) = (facts.state, row.sds?);
    let (code, object) = match track.evidence {
        Some(Evidence::Server { .. } | Evidence::Loss { .. }) => ("sds_slow", format!("SDS {}", sds.name)),
        _ => ("device_slow", device_title(state, row.id)),
    };
    let fast_s = track.fast_windows * WINDOW_S;
    let (finding, remedies) = match track.evidence.filter(|_| track.is_slow_now()) {
        Some(Evidence::Disk { latency_us, peer_latency_us }) => {
            let (own, peer) = (milliseconds(latency_us), milliseconds(peer_latency_us));
            (format!("An operation takes {own}, and {peer} on other disks of its pool"), replacement(facts, row))
        }
        Some(Evidence::Server { round_trip_us }) => {
            let finding = format!("It takes {} to answer other servers", milliseconds(round_trip_us));
            (finding, vec![Remedy::CheckServer { sds: sds.id }])
        }
        Some(Evidence::Loss { percent }) => {
            (format!("Its network link loses {percent} % of the packets"), vec![Remedy::CheckServer { sds: sds.id }])
        }
        None if track.fast_windows >= FAST_WINDOWS_MIN => {
            let left = span(recovery_s(row.device.slow).saturating_sub(fast_s).max(WINDOW_S));
            let finding = format!(
                "It was slow, and has kept up with its peers for {}. It returns to normal use in {left}",
                span(fast_s)
            );
            (finding, vec![Remedy::ClearError { device: row.id }])
        }
        None => ("It was slow, and is being measured".to_owned(), vec![Remedy::Wait { until: Condition::Measured }]),
    };
    let message = format!("{finding}. {}", consequence(facts, row)?);
    Some(Problem::new(facts, Severity::Warning, code, object, message, remedies))
}

/// The next step to replace the disk of a device.
pub(super) fn replacement(facts: &Facts<'_>, row: &Row<'_>) -> Vec<Remedy> {
    match facts.causes.replacement(facts.state, facts.view.observed, row.device) {
        Remedy::Wait { .. } => of_emptied(facts, row.device),
        remedy => vec![remedy],
    }
}

fn consequence(facts: &Facts<'_>, row: &Row<'_>) -> Option<String> {
    let (state, mark) = (facts.state, row.device.slow);
    let pool = state.storage_pools().get(&row.device.pool)?;
    let effect = if mark.is_set() && pool.copies > 1 {
        "Other copies serve the reads, but writes wait for it"
    } else {
        "Reads and writes wait for it"
    };
    let is_another_marked = || facts.survey.in_pool(pool.id).any(|other| other.is_fit && other.device.slow.is_set());
    let has_space = || can_evacuate(state, facts.survey, pool, mark, |_| true);
    let has_space_now = || can_evacuate(state, facts.survey, pool, mark, |id| facts.view.observed.is_well(state, id));
    Some(match mark.stage {
        _ if row.copies == 0 && row.positions.held > 0 => {
            "It holds only shards, and reads avoid them where they can".to_owned()
        }
        _ if row.copies == 0 => "It holds no data".to_owned(),
        None if is_another_marked() => format!(
            "{effect}: a pool avoids only one server or fault set at a time. If the other has recovered, end its mark with \
             `scli device clear-error`"
        ),
        None => effect.to_owned(),
        Some(SlowStage::Evacuated) => format!("{effect} until its copies have moved to other devices"),
        Some(_) if has_space_now() => format!("{effect}. Its copies move after {} of slowness", span(EVACUATE_AFTER_S)),
        Some(_) if has_space() => format!("{effect}. Its copies stay until the other devices of its pool work again"),
        Some(_) => format!("{effect}. Its copies stay, because no other device can take them"),
    })
}
