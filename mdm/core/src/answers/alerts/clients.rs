//! Alerts about data clients: requests that hang there, and volumes that their hosts cannot use.

use std::collections::{BTreeMap, BTreeSet};

use mdm_api::command::Severity;
use mdm_api::control::PeerRole;
use mdm_api::ids::{SdcId, SdsId};
use mdm_api::io::REPORT_MS;
use mdm_api::model::{Mapping, Volume};
use mdm_api::remedy::Remedy;

use super::remedies::{Daemon, best};
use super::{Problem, alert};
use crate::answers::assessment::{Causes, Facts, fix_link};
use crate::observed::waits::{HANG_MS, Hang};
use crate::replicated::names::named;

/// A client opens a volume that was mapped to it within this time.
const MAPPING_MS: u64 = 30_000;

/// One alert for each data client or NVMe target.
pub(super) fn hanging(facts: &Facts<'_>) -> Vec<Problem> {
    let mut by_client: BTreeMap<PeerRole, Vec<&Hang>> = BTreeMap::new();
    facts.hangs.iter().for_each(|hang| by_client.entry(hang.requester).or_default().push(hang));
    by_client.into_iter().map(|(client, hangs)| hanging_at(facts, client, &hangs)).collect()
}

/// The leader, if only followers hear the client. It then gets no new tickets, so servers may refuse it.
fn unreachable_leader(facts: &Facts<'_>, client: PeerRole, hangs: &[&Hang]) -> Option<PeerRole> {
    let (view, PeerRole::Sdc(sdc)) = (facts.view, client) else { return None };
    let silent_ms = *view.clients.silent_ms.get(&sdc)?;
    let is_relayed = hangs.iter().any(|hang| silent_ms >= view.now.ms_since(hang.reported_at) + REPORT_MS);
    is_relayed.then_some(PeerRole::Mdm(view.cluster.answered_by))
}

fn hanging_at(facts: &Facts<'_>, client: PeerRole, hangs: &[&Hang]) -> Problem {
    let (state, leader) = (facts.state, unreachable_leader(facts, client, hangs));
    let link_to = |to| Remedy::FixLink { from: client, to };
    let object = Daemon::of(state, client).title();
    let volumes: Vec<&Volume> = hangs.iter().filter_map(|hang| state.volumes().get(&hang.volume)).collect();
    let names = named(volumes.iter().map(|volume| &volume.name));
    let unreachable: BTreeSet<SdsId> = hangs.iter().flat_map(|hang| &hang.unreachable).copied().collect();
    if let Some(first) = unreachable.first() {
        let daemons = leader.into_iter().chain(unreachable.iter().copied().map(PeerRole::Sds));
        let daemons = daemons.map(|daemon| Daemon::as_seen_by(state, daemon, client));
        let daemons = named(daemons.map(|daemon| format!("{} at {}", daemon.title(), daemon.address)));
        let message = format!("It cannot reach {daemons}: its requests to the volumes {names} hang");
        let remedies = leader.into_iter().chain([PeerRole::Sds(*first)]).map(link_to).collect();
        return Problem::new(facts, Severity::Critical, "sds_unreachable", object, message, remedies);
    }
    let mut pools = facts.pools.iter().filter(|own| volumes.iter().any(|volume| volume.pool == own.pool.id));
    let devices = facts.causes.devices.iter().filter(|(device, _)| state.is_fit(**device));
    let links = facts.causes.broken_links.iter();
    let (reason, remedies) = match pools.next().filter(|_| hangs.iter().any(|hang| hang.lacks_space)) {
        Some(pool) => (" for lack of space", BTreeSet::from_iter(pool.relief(facts, pool.more_space()))),
        None => {
            let links = links.copied().map(fix_link);
            ("", devices.map(|(_, remedy)| *remedy).chain(links).chain(leader.map(link_to)).collect())
        }
    };
    let message = format!("Its requests to the volumes {names} have waited more than {} s{reason}", HANG_MS / 1000);
    let mut remedies = if remedies.is_empty() { flapping_servers(facts, &volumes) } else { remedies };
    if remedies.is_empty() {
        // A stripe that has lost shards waits for any holder that is away.
        let pools = facts.pools.iter().filter(|own| volumes.iter().any(|volume| volume.pool == own.pool.id));
        remedies.extend(pools.filter(|own| !own.rows.lost.is_empty()).flat_map(|own| &own.rows.degraded.remedies));
    }
    if remedies.is_empty() {
        // A slow disk stays in use if it has last copies, and its bad sectors can hold a chunk for long.
        let has_volume = |pool| volumes.iter().any(|volume| volume.pool == pool);
        remedies.extend(super::slow::remedy_for_requests(facts, |row| row.copies > 0 && has_volume(row.device.pool)));
    }
    if remedies.is_empty() {
        // A server without managers is taken to answer for its shards. Its disk may be gone all the same.
        let pools = facts.pools.iter().filter(|own| volumes.iter().any(|volume| volume.pool == own.pool.id));
        let awaited = pools.flat_map(|own| &own.rows.degraded.remedies);
        remedies.extend(awaited.filter(|remedy| matches!(remedy, Remedy::FixLink { .. })));
    }
    if remedies.is_empty() {
        let log = facts.view.observed.launcher.log(Daemon::of(state, client).program);
        let remedy = format!("check the load with `scli top`, and the log of {object} ({log})");
        return alert(Severity::Critical, "requests_hang", object, message, remedy).into();
    }
    Problem::new(facts, Severity::Critical, "requests_hang", object, message, best(&remedies))
}

/// A server that flaps stays in use if it has last copies. Its clients may never get through between two outages.
fn flapping_servers(facts: &Facts<'_>, volumes: &[&Volume]) -> BTreeSet<Remedy> {
    let in_use = facts.causes.flapping.iter().filter(|(_, flapping)| !flapping.is_kept_out).map(|(sds, _)| *sds);
    let is_needed = |sds: &SdsId| {
        let mut pools = facts.state.devices.of(*sds).map(|device| device.pool);
        pools.any(|pool| volumes.iter().any(|volume| volume.pool == pool))
    };
    in_use.filter(is_needed).filter_map(|sds| facts.causes.flapping_repair(sds)).collect()
}

pub(super) fn unusable(facts: &Facts<'_>) -> Vec<Problem> {
    let (state, view) = (facts.state, facts.view);
    let mut mappings: BTreeMap<SdcId, Vec<&Mapping>> = BTreeMap::new();
    // Most clients have no trouble.
    let silent = view.clients.silent_ms.iter().filter(|(_, ms)| **ms >= MAPPING_MS).map(|(sdc, _)| *sdc);
    let complaining = view.clients.unserved.keys().map(|(sdc, _)| *sdc);
    let troubled = silent.chain(complaining).chain(view.observed.clients_with_unopened());
    let troubled: BTreeSet<SdcId> = troubled.filter(|sdc| !state.is_nvme_host(*sdc)).collect();
    for mapping in state.mappings().values().filter(|mapping| !mapping.revoked && troubled.contains(&mapping.sdc)) {
        mappings.entry(mapping.sdc).or_default().push(mapping);
    }
    mappings.iter().filter_map(|(sdc, own)| unusable_at(facts, *sdc, own)).collect()
}

fn unusable_at(facts: &Facts<'_>, sdc: SdcId, own: &[&Mapping]) -> Option<Problem> {
    let (state, view) = (facts.state, facts.view);
    let is_away = view.clients.silent_ms.get(&sdc).is_some_and(|ms| *ms >= MAPPING_MS);
    let reason = |volume| view.clients.unserved.get(&(sdc, volume));
    let is_unserved =
        |volume| reason(volume).is_some() || view.observed.unopened_ms(volume, sdc, view.now) >= MAPPING_MS;
    let unserved = own.iter().map(|mapping| mapping.volume).filter(|volume| is_away || is_unserved(*volume));
    let unserved: Vec<&Volume> = unserved.filter_map(|volume| state.volumes().get(&volume)).collect();
    unserved.first()?;
    let volumes = named(unserved.iter().map(|volume| &volume.name));
    let object = Daemon::of(state, PeerRole::Sdc(sdc)).title();
    let comeback = Causes::comeback(state, sdc.0, PeerRole::Sdc(sdc));
    if is_away {
        let message = format!("Disconnected from the MDMs; volumes {volumes} are mapped to it");
        let problem = Problem::new(facts, Severity::Warning, "sdc_away", object, message, vec![comeback]);
        let leader = Daemon::of(state, PeerRole::Mdm(facts.view.cluster.answered_by));
        return Some(
            problem
                .note(&format!("It must reach the leader, {} at {}", leader.title(), leader.address))
                .note("If its host is dead, unmap the volumes: `scli volume unmap VOLUME --sdc CLIENT`"),
        );
    }
    let why = unserved.iter().find_map(|volume| Some((&volume.name, reason(volume.id)?)));
    let message = match (why, unserved.len()) {
        (Some((_, why)), 1) => format!("volume {volumes} is mapped to it and cannot be used there: {why}"),
        (Some((first, why)), _) => {
            format!("volumes {volumes} are mapped to it and cannot be used there. {first}: {why}")
        }
        (None, _) => format!("it has not opened the volumes {volumes}, which are mapped to it"),
    };
    if matches!(comeback, Remedy::Rejoin { .. }) {
        return Some(Problem::new(facts, Severity::Warning, "volume_not_served", object, message, vec![comeback]));
    }
    let remedy = format!("check the log of {object} ({})", facts.view.observed.launcher.log("sdc"));
    Some(alert(Severity::Warning, "volume_not_served", object, message, remedy).into())
}
