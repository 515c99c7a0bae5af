//! Managers, servers, devices and clients: what is away, broken or in two places.

use std::collections::{BTreeMap, BTreeSet};

use mdm_api::command::{Alert, Severity};
use mdm_api::control::DeviceReport;
use mdm_api::ids::SdcId;
use mdm_api::model::{Device, DeviceState, Mapping, Mdm, Sdc, Sds, Volume};
use mdm_api::text::size;

use super::{LeaderView, alert, named};
use crate::advice::{host_of, is_loopback};
use crate::affected::volumes_in;
use crate::apply::lock::span;
use crate::reconcile::garbage::{missing_bytes, superseded};
use crate::state::{JoinStatus, State};
use crate::survey::Survey;

/// A device is opened, or formatted, within this time.
const OPENING_MS: u64 = 10_000;
const FORMATTING_MS: u64 = 120_000;
/// A client opens a volume that was mapped to it within this time.
const MAPPING_MS: u64 = 30_000;
/// Clocks that are further apart are not kept by anybody.
const CLOCKS_S: u64 = 60;

pub(super) fn check(state: &State, view: &LeaderView<'_>, survey: &Survey<'_>) -> Vec<Alert> {
    let mut found: Vec<Alert> = managers(view).or_else(|| too_few_managers(state, view)).into_iter().collect();
    found.extend(clocks(view));
    found.extend(servers(state, view));
    found.extend(survey.all().iter().filter_map(|row| one_device(state, view, (row.device, row.sds?), row.report)));
    found.extend(superseded(state).filter_map(|old| waiting_replacement(state, survey, old)));
    found.extend(view.seconds.iter().map(|second| {
        let message = format!(
            "Two hosts use this identity: {} and {}. The second is refused and cannot use its volumes or devices",
            second.first, second.second
        );
        let remedy = "if the second host is a clone, empty its data directory and join it under a new name";
        alert(Severity::Warning, "identity_twice", second.who.clone(), message, remedy)
    }));
    found.extend(clients(state, view));
    found.extend(authority(state));
    found
}

fn authority(state: &State) -> Option<Alert> {
    let awaited = state.awaited_for_authority().filter(|awaited| !awaited.is_empty())?;
    let message = "Waiting for new certificates; until then the previous CA stays trusted".to_owned();
    let remedy = "start or upgrade these daemons, or remove them. If the previous CA was stolen: `scli system drop-former-authority`; they must then join again";
    Some(alert(Severity::Warning, "authority_changing", named(awaited), message, remedy))
}

fn managers(view: &LeaderView<'_>) -> Option<Alert> {
    let voters = || view.cluster.members.iter().filter(|member| member.mdm.voter);
    let away: Vec<String> = voters().filter(|member| !member.connected).map(|member| member.mdm.name.clone()).collect();
    if away.is_empty() {
        return None;
    }
    let (all, majority) = (voters().count(), voters().count() / 2 + 1);
    let spare = (all - away.len()).saturating_sub(majority);
    let (severity, then) = match spare {
        0 => (Severity::Critical, "if one more fails".to_owned()),
        _ => (Severity::Warning, format!("if {} more fail", spare + 1)),
    };
    let message = format!(
        "{} of {all} metadata managers disconnected. Volumes work, but {then}, there is no failover, no repair and no change",
        away.len()
    );
    let addresses = voters().filter(|member| !member.connected).map(|member| &member.mdm.address);
    let remedy = format!(
        "{}; to replace one that is lost: `scli mdm remove`, then `mdm join` on the new host",
        start("ashlar-mdm", addresses)
    );
    Some(alert(severity, "mdm_away", format!("MDM {}", named(away)), message, remedy))
}

/// Fewer than three managers do not outlive the loss of a host. Where all data is on one host, nothing would.
fn too_few_managers(state: &State, view: &LeaderView<'_>) -> Option<Alert> {
    let managers: Vec<&Mdm> = view.cluster.members.iter().map(|member| &member.mdm).filter(|mdm| mdm.voter).collect();
    if managers.len() >= 3 {
        return None;
    }
    let addresses = state.sds().values().flat_map(|sds| &sds.addresses);
    let servers: BTreeSet<&str> = addresses.map(|address| host_of(address)).filter(|host| !is_loopback(host)).collect();
    if servers.len() < 2 {
        return None;
    }
    // Servers and managers of one name are a host.
    let is_host = |name: &String| state.sds().values().any(|sds| sds.name == *name);
    let host = |mdm: &&Mdm| if is_host(&mdm.name) { mdm.name.clone() } else { host_of(&mdm.address).to_owned() };
    let beside: Vec<String> = managers.iter().filter(|mdm| servers.contains(host_of(&mdm.address))).map(host).collect();
    let (hosts, then) = match beside.is_empty() {
        true => (managers.iter().map(host).collect(), " and then a data server"),
        false => (beside, ""),
    };
    let (why, remedy) = match managers.len() {
        1 => (
            "there is no other manager to take over",
            "add managers on two more hosts with `mdm join`; one can be a tie-breaker, which needs no disks: `mdm join --tie-breaker`",
        ),
        _ => ("one manager alone cannot take over", "add a third host as a tie-breaker: `mdm join --tie-breaker`"),
    };
    let message = format!("If {} fails{then}, all volumes become unavailable, because {why}", hosts.join(" or "));
    let object = format!("MDM {}", named(managers.iter().map(|mdm| mdm.name.clone())));
    Some(alert(Severity::Warning, "mdm_too_few", object, message, remedy))
}

fn clocks(view: &LeaderView<'_>) -> impl Iterator<Item = Alert> {
    let members = view.cluster.members.iter().filter(|member| member.connected);
    let apart = members.filter_map(|member| Some((&member.mdm.name, *view.clocks_apart_s.get(&member.mdm.id)?)));
    apart.filter(|(_, apart_s)| *apart_s >= CLOCKS_S).map(|(name, apart_s)| {
        let message = format!("Its clock is wrong by {}; the metadata managers use the other clocks", span(apart_s));
        let remedy = "synchronize the clocks of all hosts with a time service (chrony, systemd-timesyncd)";
        alert(Severity::Warning, "clocks_apart", format!("MDM {name}"), message, remedy)
    })
}

fn servers(state: &State, view: &LeaderView<'_>) -> Vec<Alert> {
    let mut found = Vec::new();
    for sds in state.sds().values().filter(|sds| sds.incarnation.is_some()) {
        let object = format!("SDS {}", sds.name);
        if sds.maintenance.is_some() {
            let is_protected = sds.maintenance.is_some_and(|maintenance| maintenance.protected);
            let copies = if is_protected { "extra copies replace its own" } else { "its copies are not replaced" };
            let message = format!("In maintenance mode: while it is offline, {copies}");
            let remedy = format!(
                "when it is back: `scli sds maintenance {} --end`; otherwise maintenance mode ends at its time limit",
                sds.name
            );
            found.push(alert(Severity::Warning, "sds_in_maintenance", object, message, remedy));
        } else if !sds.connected {
            let message = match state.devices_of(sds.id).len() {
                0 => "Disconnected".to_owned(),
                1 => "Disconnected: its device is offline".to_owned(),
                devices => format!("Disconnected: its {devices} devices are offline"),
            };
            let remedy =
                join_again(state, sds.id.0, "sds", &sds.name).unwrap_or_else(|| start("ashlar-sds", &sds.addresses));
            found.push(alert(Severity::Warning, "sds_away", object, message, remedy));
        } else if let Some(apart) = view.observed.clock_apart_s(sds.id).filter(|apart| *apart >= CLOCKS_S) {
            let message = format!("Its clock differs from that of the leading metadata manager by {apart} s");
            let remedy = "synchronize the clocks of all hosts with a time service (chrony, systemd-timesyncd)";
            found.push(alert(Severity::Warning, "clocks_apart", object, message, remedy));
        }
    }
    found
}

/// How to start daemons on the hosts of these addresses.
fn start<'a>(unit: &str, addresses: impl IntoIterator<Item = &'a String>) -> String {
    let hosts: BTreeSet<String> = addresses.into_iter().map(|address| host_of(address).to_owned()).collect();
    format!("start it: `systemctl start {unit}` on {}", named(hosts))
}

fn one_device(
    state: &State,
    view: &LeaderView<'_>,
    (device, sds): (&Device, &Sds),
    report: Option<&DeviceReport>,
) -> Option<Alert> {
    let object = || format!("device {} of SDS {}", device.name, sds.name);
    let disk = || state.disks().get(&device.id).map(|disk| format!(" ({disk})")).unwrap_or_default();
    let replace = || format!("replace the disk{}: `scli device replace {} --path PATH`", disk(), called(state, device));
    if device.state == DeviceState::Failed {
        let why = device.error.as_deref().unwrap_or("its error was cleared, and its SDS is opening it");
        let clear = format!("`scli device clear-error {}`", called(state, device));
        let alone = state.pgs.naming(device.id).map(|record| &record.config).filter(|config| config.isr == [device.id]);
        let alone = alone.map(|config| config.pg).collect();
        let volumes = named(volumes_in(state, &alone).map(|volume| volume.name.clone()));
        let (message, remedy) = if volumes.is_empty() && state.pgs.unled_in(device.pool).next().is_some() {
            let remedy = format!("keep this disk until all data is available again. If the cause has passed: {clear}");
            (format!("Failed ({why}); it may have older copies of data that is unavailable"), remedy)
        } else if volumes.is_empty() {
            let remedy = format!("if the cause has passed, use it again: {clear}. Otherwise {}", replace());
            (format!("Failed ({why}); its data is rebuilt from the other copies"), remedy)
        } else {
            let message = format!("Failed ({why}), and has the last copies of parts of the volumes {volumes}");
            let remedy = format!(
                "keep this disk{} and fix the cause, such as a cable. Its SDS tries it again every 10 s; {clear} tries it now",
                disk()
            );
            (message, remedy)
        };
        return Some(alert(Severity::Warning, "device_failed", object(), message, remedy));
    }
    // A server that is away says enough for its devices.
    if !sds.connected {
        return None;
    }
    if let Some(lost) = report.map(|report| report.lost_blocks).filter(|lost| *lost > 0) {
        let blocks = if lost == 1 { "A block has".to_owned() } else { format!("{lost} blocks have") };
        let message = format!("{blocks} no good copy left: reading fails until it is written again");
        let remedy = "restore the affected files from a backup; `inspect verify` lists the blocks";
        return Some(alert(Severity::Critical, "blocks_lost", object(), message, remedy));
    }
    if let Some(problem) = report.and_then(|report| report.problem.as_deref()) {
        let (message, remedy) = (format!("Unavailable: {problem}"), format!("fix the cause, or {}", replace()));
        return Some(alert(Severity::Warning, "device_unusable", object(), message, remedy));
    }
    let lost_ms = view.observed.lost_ms(device.id, view.now);
    let remedy = "check the log of the SDS (`journalctl -u ashlar-sds`)";
    match device.state {
        DeviceState::Adding if lost_ms >= FORMATTING_MS => {
            let message = "Added but not formatted yet; it holds no data".to_owned();
            Some(alert(Severity::Warning, "device_not_ready", object(), message, remedy))
        }
        DeviceState::Normal | DeviceState::Removing if lost_ms >= OPENING_MS => {
            let message = "Its SDS is running but has not opened this device".to_owned();
            Some(alert(Severity::Warning, "device_not_opened", object(), message, remedy))
        }
        _ => None,
    }
}

/// The new disk is too small, so the old one is not emptied.
fn waiting_replacement(state: &State, survey: &Survey<'_>, old: &Device) -> Option<Alert> {
    let missing =
        Some(missing_bytes(state, survey, old)).filter(|bytes| *bytes > 0 && old.state == DeviceState::Normal)?;
    let (sds, pool) = (state.sds().get(&old.sds)?, state.storage_pools().get(&old.pool)?);
    let message = format!(
        "Its replacement waits for space: without this device, {} of the data in storage pool {} would not fit",
        size(missing),
        pool.name
    );
    let remedy = format!(
        "add another device to SDS {}, or remove volumes. To cancel the replacement: `scli device keep {}`",
        sds.name,
        called(state, old)
    );
    Some(alert(
        Severity::Warning,
        "replacement_waits",
        format!("device {} of SDS {}", old.name, sds.name),
        message,
        remedy,
    ))
}

/// How a daemon comes back that was reset: its certificate is revoked, so a start does not help.
fn join_again(state: &State, id: u64, program: &str, name: &str) -> Option<String> {
    (state.join_status.get(&id) == Some(&JoinStatus::Reset)).then(|| {
        format!(
            "it was reset and must join again: create a token with `scli system join-token --for {program}:{name}`. \
             On its host, stop ashlar-{program}, run `{program} join` with the token, and start it"
        )
    })
}

/// The name of a device; its id where servers have devices of the same name.
fn called(state: &State, device: &Device) -> String {
    let is_clear = state.devices().values().filter(|other| other.name == device.name).count() == 1;
    if is_clear { device.name.clone() } else { device.id.to_string() }
}

fn clients(state: &State, view: &LeaderView<'_>) -> Vec<Alert> {
    let mut mappings: BTreeMap<SdcId, Vec<&Mapping>> = BTreeMap::new();
    // Most clients have no trouble.
    let silent = view.clients.silent_ms.iter().filter(|(_, ms)| **ms >= MAPPING_MS).map(|(sdc, _)| *sdc);
    let complaining = view.clients.unserved.keys().map(|(sdc, _)| *sdc);
    let troubled: BTreeSet<SdcId> = silent.chain(complaining).chain(view.observed.clients_with_unopened()).collect();
    for mapping in state.mappings().values().filter(|mapping| !mapping.revoked && troubled.contains(&mapping.sdc)) {
        mappings.entry(mapping.sdc).or_default().push(mapping);
    }
    let mut found = Vec::new();
    for (sdc, own) in mappings.iter().filter_map(|(sdc, own)| Some((state.sdcs().get(sdc)?, own))) {
        let silent_ms = view.clients.silent_ms.get(&sdc.id).copied().unwrap_or(0);
        let is_away = silent_ms >= MAPPING_MS;
        let reason = |volume| view.clients.unserved.get(&(sdc.id, volume));
        let is_unserved =
            |volume| reason(volume).is_some() || view.observed.unopened_ms(volume, sdc.id, view.now) >= MAPPING_MS;
        let unserved = own.iter().map(|mapping| mapping.volume).filter(|volume| is_away || is_unserved(*volume));
        let unserved: Vec<&Volume> = unserved.filter_map(|volume| state.volumes().get(&volume)).collect();
        let volumes = named(unserved.iter().map(|volume| volume.name.clone()));
        if volumes.is_empty() {
            continue;
        }
        let (code, message, remedy) = if is_away {
            let message = format!("Disconnected from the MDMs; volumes {volumes} are mapped to it");
            (
                "sdc_away",
                message,
                "start it; if its host is dead, unmap the volumes: `scli volume unmap VOLUME --sdc CLIENT`",
            )
        } else {
            let why = unserved.iter().find_map(|volume| Some((&volume.name, reason(volume.id)?)));
            let message = match (why, unserved.len()) {
                (Some((_, why)), 1) => format!("volume {volumes} is mapped to it and cannot be used there: {why}"),
                (Some((first, why)), _) => {
                    format!("volumes {volumes} are mapped to it and cannot be used there. {first}: {why}")
                }
                (None, _) => format!("it has not opened the volumes {volumes}, which are mapped to it"),
            };
            ("volume_not_served", message, "check the log of the SDC on that host (`journalctl -u ashlar-sdc`)")
        };
        let remedy = join_again(state, sdc.id.0, "sdc", &name(sdc)).unwrap_or_else(|| remedy.to_owned());
        found.push(alert(Severity::Warning, code, format!("SDC {}", name(sdc)), message, remedy));
    }
    found
}

pub(super) fn name(sdc: &Sdc) -> String {
    sdc.name.clone().unwrap_or_else(|| sdc.id.to_string())
}
