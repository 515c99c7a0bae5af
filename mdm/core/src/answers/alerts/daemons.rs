//! Alerts about managers and data servers that are disconnected, and about the clocks, identities and certificates of daemons.

use mdm_api::command::{Alert, Severity};
use mdm_api::control::PeerRole;
use mdm_api::model::Sds;
use mdm_api::remedy::Remedy;
use mdm_api::roles::span;

use super::remedies::Daemon;
use super::{LeaderView, Problem, alert};
use crate::replicated::names::named;

use crate::answers::assessment::{Facts, fix_link};
use crate::replicated::state::State;

/// Clocks that are further apart are not kept by anybody.
const CLOCKS_S: u64 = 60;
const SYNCHRONIZE: &str = "synchronize the clocks of all hosts with a time service (chrony, systemd-timesyncd)";
/// A certificate that expires within this time, and is not renewed, is critical.
const EXPIRY_S: u64 = 7 * 24 * 3600;

/// Daemons and links that are out of service.
pub(super) fn outages(facts: &Facts<'_>) -> Vec<Problem> {
    let state = facts.state;
    // A server that was only added is not missed until it gets a device.
    let is_expected = |sds: &&Sds| sds.incarnation.is_some() || state.devices.of(sds.id).next().is_some();
    // The alert about a zone speaks for its servers and links.
    let is_alone = |sds: &&Sds| sds.zone.is_none_or(|zone| !facts.zones.out_of_service.contains_key(&zone));
    let servers = state.sds().values().filter(is_expected).filter(is_alone).filter_map(|sds| server(facts, sds));
    let links = facts.causes.broken_links.iter().filter(|link| facts.for_zone(fix_link(**link)) == fix_link(**link));
    let links = links.map(|(from, to)| {
        let (from, to) = (PeerRole::Sds(*from), PeerRole::Sds(*to));
        let object = format!("{} and {}", Daemon::of(state, from).title(), Daemon::of(state, to).title());
        let message = "Both are running but cannot reach each other: they cannot keep their copies in sync".to_owned();
        Problem::new(facts, Severity::Warning, "link_down", object, message, vec![Remedy::FixLink { from, to }])
    });
    managers(facts).into_iter().chain(servers).chain(links).collect()
}

/// Clocks, identities and certificates.
pub(super) fn upkeep(state: &State, view: &LeaderView<'_>) -> Vec<Alert> {
    let mut found: Vec<Alert> = clocks(state, view).collect();
    found.extend(view.seconds.iter().map(|second| {
        let message = format!(
            "Two hosts use this identity: {} and {}. The second is refused and cannot use its volumes or devices",
            second.first, second.second
        );
        let remedy = "if the second host is a clone, empty its data directory and join it under a new name";
        alert(Severity::Warning, "identity_twice", second.who.clone(), message, remedy)
    }));
    found.extend(view.observed.renewals.overdue(view.now).map(|(daemon, expires_s)| {
        let (daemon, left_s) = (Daemon::of(state, daemon), expires_s.saturating_sub(view.time_s));
        let severity = if left_s < EXPIRY_S { Severity::Critical } else { Severity::Warning };
        let message = match left_s {
            0 => "It cannot renew its certificate, which has expired: the managers refuse it".to_owned(),
            _ => format!(
                "It cannot renew its certificate, which expires in {}; the managers then refuse it",
                span(left_s)
            ),
        };
        let title = daemon.title();
        let log = view.observed.launcher.log(daemon.program);
        let remedy = format!("check that {title} can write to its data directory; its log has the reason ({log})");
        alert(severity, "certificate_not_renewed", title, message, remedy)
    }));
    found.extend(authority(state));
    found
}

fn authority(state: &State) -> Option<Alert> {
    let awaited = state.awaited_for_authority().filter(|awaited| !awaited.is_empty())?;
    let message = "Waiting for new certificates; until then the previous CA stays trusted".to_owned();
    let remedy = "start or upgrade these daemons, or remove them. If the previous CA was stolen: `scli system drop-former-authority`; they must then join again";
    Some(alert(Severity::Warning, "authority_changing", named(awaited), message, remedy))
}

fn managers(facts: &Facts<'_>) -> Option<Problem> {
    let away = facts.view.cluster.members.iter().filter(|member| member.mdm.voter && !member.connected);
    let is_with_zone = |mdm| matches!(facts.for_zone(facts.manager_comeback(mdm)), Remedy::StartZone { .. });
    away.clone().find(|member| !is_with_zone(member.mdm.id))?;
    let majority = facts.majority_without(|_| false);
    let (severity, then) = match majority.spare().unwrap_or(0) {
        0 => (Severity::Critical, "one more fails".to_owned()),
        spare => (Severity::Warning, format!("{} more fail", spare + 1)),
    };
    let message = format!(
        "{} of {} metadata managers disconnected. If {then}, there is no failover, no repair and no change",
        majority.all - majority.running,
        majority.all
    );
    let object = format!("MDM {}", named(away.clone().map(|member| &member.mdm.name)));
    let mut remedies: Vec<Remedy> = away.map(|member| facts.manager_comeback(member.mdm.id)).collect();
    remedies.sort();
    let problem = Problem::new(facts, severity, "mdm_away", object, message, remedies);
    Some(problem.note("To replace a manager that is lost: `scli mdm remove`, then `mdm join` on the new host"))
}

fn server(facts: &Facts<'_>, sds: &Sds) -> Option<Problem> {
    let comeback = facts.causes.servers.get(&sds.id).or(facts.causes.unheard.get(&sds.id)).copied();
    let problem = |code, message, remedies| {
        Problem::new(facts, Severity::Warning, code, format!("SDS {}", sds.name), message, remedies)
    };
    if let Some(maintenance) = sds.maintenance {
        let copies = if maintenance.protected { "extra copies replace its own" } else { "its copies are not replaced" };
        let remedies = comeback.into_iter().chain([Remedy::EndMaintenance { sds: sds.id }]).collect();
        return Some(problem(
            "sds_in_maintenance",
            format!("In maintenance mode: while it is offline, {copies}"),
            remedies,
        ));
    }
    if let Some(flapping) = facts.causes.flapping.get(&sds.id) {
        let effect = if flapping.is_kept_out {
            format!(
                "It is kept out until it has been steady for {}, or is restarted",
                mdm_api::text::span(flapping.required_ms / 1000)
            )
        } else {
            "Its copies are needed, so it stays in use, and writes pause at each outage".to_owned()
        };
        let remedies = comeback.or(facts.causes.unsteady(sds.id)).into_iter().collect();
        return Some(problem(
            "sds_flapping",
            format!("It has lost its connection again and again. {effect}"),
            remedies,
        ));
    }
    let remedy = comeback?;
    let message = match facts.state.devices_of(sds.id).len() {
        _ if sds.incarnation.is_none() => "It has never connected; it must join with `sds join` first".to_owned(),
        _ if sds.connected => {
            "The managers get no heartbeats from it, so it cannot take over if another server fails".to_owned()
        }
        _ if facts.view.observed.has_gone_back(facts.state, sds.id) => {
            "Its disks report less than they had confirmed, as after the restore of a snapshot. It is kept out until it is restarted"
                .to_owned()
        }
        0 => "Disconnected".to_owned(),
        1 => "Disconnected: its device is offline".to_owned(),
        devices => format!("Disconnected: its {devices} devices are offline"),
    };
    let problem = problem("sds_away", message, vec![remedy]);
    let is_empty = facts.state.devices.of(sds.id).all(|device| !facts.state.pgs.holdings().contains_key(&device.id));
    Some(if is_empty {
        problem.note(&format!("If it is lost for good: `scli sds remove {}`", sds.name))
    } else {
        problem
    })
}

fn clocks(state: &State, view: &LeaderView<'_>) -> impl Iterator<Item = Alert> {
    let managers = view.cluster.members.iter().filter(|member| member.connected).filter_map(|member| {
        let apart_s = *view.clocks_apart_s.get(&member.mdm.id).filter(|apart_s| **apart_s >= CLOCKS_S)?;
        let message = format!("Its clock is wrong by {}; the metadata managers use the other clocks", span(apart_s));
        Some((format!("MDM {}", member.mdm.name), message))
    });
    let servers = state.sds().values().filter(|sds| sds.connected && sds.maintenance.is_none()).filter_map(|sds| {
        let apart_s = view.observed.clock_apart_s(sds.id).filter(|apart_s| *apart_s >= CLOCKS_S)?;
        let message = format!("Its clock differs from that of the leading metadata manager by {apart_s} s");
        Some((format!("SDS {}", sds.name), message))
    });
    managers
        .chain(servers)
        .map(|(object, message)| alert(Severity::Warning, "clocks_apart", object, message, SYNCHRONIZE))
}
