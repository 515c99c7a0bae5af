//! The state of the system on one screen: is the data safe, is there room, what may fail, and what to do.

mod failures;

use std::collections::BTreeSet;

use mdm_api::advice::Finding;
pub use mdm_api::assessment::Safety;
use mdm_api::assessment::{Assessment, CRITICAL_HOSTS_MAX, Impact};
use mdm_api::command::{Severity, StoragePoolView, SystemView};
use mdm_api::comparison::Comparison;
use mdm_api::event::Event;
use mdm_api::labels::GUEST_LABEL;
use mdm_api::location::LocalState;
use mdm_api::model::RebuildSpeed;
use mdm_api::model::Volume;
use mdm_api::placement::CHUNK_BYTES;
use mdm_api::project::ProjectView;
use mdm_api::text::printable;
use mdm_api::text::{capitalized, sentence};

use crate::rows::{date, rebuild_speed, size, span, waits_for};
use crate::{coding, remedy, unfinished};
pub use failures::pool_failures;

/// The events of these alerts tell since when copies are missing or complete.
const ABOUT_COPIES: [&str; 3] = ["groups_degraded", "groups_not_served", "shards_missing"];
/// Objects that one sentence names.
const NAMED_MAX: usize = CRITICAL_HOSTS_MAX - 1;

/// The whole screen.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Status {
    pub safety: Safety,
    pub findings: Vec<Finding>,
}

/// How the system does. `events`: what was wrong lately, the oldest first.
pub fn status(view: &SystemView, events: &[Event]) -> Status {
    let facts = &view.assessment;
    let (problem, remedy) = to_do(view);
    let lines = if let Some(project) = view.own_project() {
        of_project(view, facts, project)
    } else {
        vec![
            ("Volumes", volumes(view, facts)),
            ("Copies", copies(view, facts, events) + &compared(view)),
            ("Data", data(view, facts)),
            ("Space", space(view)),
            ("Projects", full_projects(view)),
            ("Failures", failures::line(view, facts)),
            ("Zones", crate::zones::status(view)),
            ("Managers", managers(view)),
            ("Opening", crate::opening::status(view)),
            ("Rebuild", rebuild(view)),
            ("Backlog", backlog(facts)),
            ("Jobs", jobs(view)),
            ("Replicas", crate::replication::status(view)),
            ("Problem", problem),
            ("What to do", remedy),
        ]
    };
    let lines = lines.into_iter().filter(|(_, text)| !text.is_empty());
    Status { safety: facts.safety, findings: lines.map(|(title, text)| Finding::new(title, text)).collect() }
}

/// The lines for an account with a project, which sees no servers and no alerts.
fn of_project(view: &SystemView, facts: &Assessment, project: &ProjectView) -> Vec<(&'static str, String)> {
    let remedy = match facts.safety {
        Safety::Safe if project.free_bytes() == 0 => {
            "The quota is used up: remove volumes or snapshots, or have it raised."
        }
        Safety::Safe => "",
        _ => "Tell an administrator. An account without a project sees the cause.",
    };
    vec![
        ("Volumes", volumes(view, facts)),
        ("Copies", copies(view, facts, &[])),
        ("Project", format!("{} has {}.", project.name, project.usage_in_words())),
        ("Space", space(view)),
        ("Jobs", jobs(view)),
        ("What to do", remedy.to_owned()),
    ]
}

fn full_projects(view: &SystemView) -> String {
    let full: Vec<_> = view.projects.iter().filter(|project| project.free_bytes() == 0).collect();
    match full[..] {
        [] => String::new(),
        [project] => format!("Project {} has used up its quota: see `scli project list`.", project.name),
        _ => format!("{} projects have used up their quotas: see `scli project list`.", full.len()),
    }
}

fn jobs(view: &SystemView) -> String {
    let active: Vec<_> = view.jobs.iter().filter(|job| job.state.is_active()).collect();
    match active[..] {
        [] => String::new(),
        [job] => format!("The {} is {}, {} % done.", job.title(), job.state.word(), job.done_percent().unwrap_or(0)),
        _ => format!("{} jobs are running or waiting: see `scli job list`.", active.len()),
    }
}

fn volumes(view: &SystemView, facts: &Assessment) -> String {
    let one = |(impact, before, after): (Impact, &str, &str)| {
        let volumes = view.volumes.iter().filter(|volume| facts.volumes.binary_search(&(volume.id, impact)).is_ok());
        let names: Vec<String> = volumes.map(with_guest).collect();
        let (shown, rest) = names.split_at(names.len().min(NAMED_MAX));
        let more = if rest.is_empty() { String::new() } else { format!(" and {} more", rest.len()) };
        (!shown.is_empty()).then(|| format!("{before} {}{more} {after}.", shown.join(", ")))
    };
    let all = [
        (Impact::Hangs, "Parts of", "cannot be read or written"),
        (Impact::WritesHang, "Writes to parts of", "hang"),
        (
            Impact::HangsAtClient,
            "Requests to",
            if view.nvme.is_empty() { "hang at a data client" } else { "hang at a host" },
        ),
        (Impact::ReadsFail, "Some blocks of", "cannot be read"),
    ];
    all.into_iter().filter_map(one).collect::<Vec<_>>().join(" ")
}

/// Such as `pve.vm-100-disk-0 of VM 100 (web1)`.
fn with_guest(volume: &Volume) -> String {
    match volume.labels.get(GUEST_LABEL) {
        Some(guest) => format!("{} of {}", volume.name, printable(guest)),
        None => volume.name.clone(),
    }
}

fn copies(view: &SystemView, facts: &Assessment, events: &[Event]) -> String {
    let is_about_copies = |code: &str| ABOUT_COPIES.contains(&code);
    if view.storage_pools.iter().all(|pool| pool.healthy_pgs + pool.degraded_pgs + pool.unavailable_pgs == 0) {
        return "There is no data yet.".to_owned();
    }
    if facts.pools.iter().all(|pool| pool.incomplete_groups == 0) {
        if let Some(text) = unfinished::unreported(view) {
            return sentence(&text);
        }
        let last = events.iter().rev().find(|event| is_about_copies(&event.alert.code));
        return match last.filter(|event| event.is_over) {
            Some(event) => format!("All copies have been complete since {}.", date(event.at_s)),
            None => "All copies are complete.".to_owned(),
        };
    }
    let thin: u64 = facts.pools.iter().map(|pool| pool.incomplete_bytes).sum();
    let since = view.alerts.iter().zip(&view.alerts_since_s).filter(|(alert, _)| is_about_copies(&alert.code));
    let since = since.map(|(_, since_s)| *since_s).filter(|since_s| *since_s > 0).min();
    // After a power cut, the size is unknown until a data server has reported it.
    let data = if thin == 0 { "Some placement groups".to_owned() } else { format!("About {} of data", size(thin)) };
    let shards = if view.alerts.iter().any(|alert| alert.code == "shards_missing") { " or shards" } else { "" };
    match since {
        Some(since_s) => format!("{data} have had fewer copies{shards} than they should since {}.", date(since_s)),
        None => format!("{data} have fewer copies{shards} than they should."),
    }
}

/// When all copies were last compared with each other, and what came of it.
fn compared(view: &SystemView) -> String {
    let used =
        || view.storage_pools.iter().filter(|pool| pool.healthy_pgs + pool.degraded_pgs + pool.unavailable_pgs > 0);
    let now = if used().any(|pool| pool.pool.comparing.is_some()) { " They are being compared now." } else { "" };
    let all: Option<Vec<&Comparison>> = used().map(|pool| pool.comparison.as_ref()).collect();
    let Some(first) = all.iter().flatten().map(|last| last.ended_s).min() else { return now.to_owned() };
    let sum = |count: fn(&Comparison) -> usize| all.iter().flatten().map(|last| count(last)).sum::<usize>();
    let differences = match sum(|last| last.differences.len()) {
        0 => "No differences were found.".to_owned(),
        1 => "1 difference was found.".to_owned(),
        count => format!("{count} differences were found."),
    };
    let skipped = match sum(|last| last.skipped as usize) {
        0 => String::new(),
        count => {
            format!(" {count} placement groups were skipped: some servers were disconnected.")
        }
    };
    format!(" They were last compared on {}. {differences}{skipped}{now}", date(first))
}

fn data(view: &SystemView, facts: &Assessment) -> String {
    let bytes: u64 = facts.pools.iter().map(|pool| pool.data_bytes).sum();
    let volumes = view.volumes.iter().filter(|volume| !volume.removing && volume.snapshot_origin().is_none()).count();
    let is_unreported = bytes == 0 && volumes > 0 && facts.safety != Safety::Safe;
    let amount =
        if is_unreported { "No size is reported for the data".to_owned() } else { format!("About {}", size(bytes)) };
    let trash = match view.trash().len() {
        0 => String::new(),
        count => format!(", and {count} more in the trash"),
    };
    let shares = match view.extra.shares.len() {
        0 => String::new(),
        count => format!(" ({count} shared)"),
    };
    format!("{amount} in {volumes} volume{}{shares}{trash}.", if volumes == 1 { "" } else { "s" })
}

fn space(view: &SystemView) -> String {
    let rooms = || view.storage_pools.iter().map(StoragePoolView::data_room);
    let (used, all) = (rooms().map(|room| room.used_bytes()).sum(), rooms().map(|room| room.capacity_bytes).sum());
    let soonest = view.storage_pools.iter().filter_map(|pool| Some((pool.full_in_s?, &pool.pool.name))).min();
    let soonest =
        soonest.map(|(seconds, name)| format!(" At the present rate, pool {name} is full in {}.", span(seconds)));
    let sum =
        |bytes: fn(&StoragePoolView) -> u64| Some(view.storage_pools.iter().map(bytes).sum()).filter(|sum| *sum > 0);
    let reserved = sum(|pool| pool.capacity.reserved_bytes)
        .map(|bytes| format!(" Of that, {} are reserved for thick volumes.", size(bytes)));
    let saved = saving(view, "Compression", |pool| pool.capacity.packed.saved_bytes());
    let coded =
        saving(view, "Erasure coding", |own| view.pool_coding(own.pool.id).map_or(0, |coding| coding.saved_bytes));
    match all {
        0 => "There are no devices yet.".to_owned(),
        all => {
            let more = String::from_iter([reserved, saved, coded, soonest].into_iter().flatten());
            format!("{} of {} are used.{more}", size(used), size(all))
        }
    }
}

fn managers(view: &SystemView) -> String {
    let voters = || view.cluster.members.iter().filter(|member| member.mdm.voter);
    let (all, there) = (voters().count(), voters().filter(|member| member.connected).count());
    let more = match there.saturating_sub(all / 2 + 1) {
        0 => "If one fails, failover and repairs stop".to_owned(),
        1 => "One can fail".to_owned(),
        more => format!("{more} can fail"),
    };
    format!("{there} of {all} are running. {more}.")
}

/// The lists show the space on the disks, and the rest of the line counts data once.
fn saving(view: &SystemView, method: &str, disk_bytes: impl Fn(&StoragePoolView) -> u64) -> Option<String> {
    let on_disks: u64 = view.storage_pools.iter().map(&disk_bytes).sum();
    let data = view.storage_pools.iter().map(|own| disk_bytes(own) / u64::from(own.pool.copies)).sum();
    (data > 0)
        .then(|| format!(" {method} saves {} of disk space, enough for {} of new data.", size(on_disks), size(data)))
}

fn rebuild(view: &SystemView) -> String {
    let named = view.storage_pools.iter().filter(|pool| pool.pool.rebuild_speed() != RebuildSpeed::Gentle);
    let named = named.map(|pool| format!(" Pool {}: {}.", pool.pool.name, rebuild_speed(&pool.pool)));
    let conversions = view.storage_pools.iter().filter_map(|own| {
        coding::conversion(view, &own.pool).map(|conversion| format!(" Pool {} is {conversion}.", own.pool.name))
    });
    let following = match view.extra.localities.iter().filter(|own| own.state == LocalState::Moving).count() {
        0 => None,
        1 => Some(" 1 local volume is moving to the host of its user.".to_owned()),
        count => Some(format!(" {count} local volumes are moving to the hosts of their users.")),
    };
    copying(view) + &named.chain(conversions).chain(following).collect::<String>()
}

fn backlog(facts: &Assessment) -> String {
    let work = match (facts.backlog.merge_layers, facts.backlog.removal_layers) {
        (0, 0) => return String::new(),
        (merges, 0) => format!("about {merges} to merge"),
        (0, removals) => format!("{removals} to delete"),
        (merges, removals) => format!("about {merges} to merge, {removals} to delete"),
    };
    format!("Chunk layers of removed snapshots or volumes still take space: {work}.")
}

fn copying(view: &SystemView) -> String {
    let facts = &view.assessment;
    let is_copying = |pool: &&StoragePoolView| facts.pools.iter().any(|own| own.pool == pool.pool.id && own.is_copying);
    let (running, waiting): (Vec<_>, Vec<_>) =
        view.storage_pools.iter().filter(|pool| pool.rebuild_chunks_left > 0).partition(is_copying);
    let left = |pools: &[&StoragePoolView]| size(pools.iter().map(|pool| pool.rebuild_chunks_left * CHUNK_BYTES).sum());
    let mut sentences = Vec::new();
    if !running.is_empty() {
        let seconds = running.iter().filter_map(|pool| pool.rebuild_remaining_s).max();
        let time = seconds.map(|seconds| format!(": {} left", span(seconds))).unwrap_or_default();
        sentences.push(format!("About {} are being copied{time}.", left(&running)));
    }
    if !waiting.is_empty() {
        sentences.push(match copying_waits_for(view, &waiting) {
            Some(what) => format!("The rebuild of about {} is waiting for {what}.", left(&waiting)),
            None => format!("About {} are still to be copied.", left(&waiting)),
        });
    }
    if sentences.is_empty() { "No data is being copied.".to_owned() } else { sentences.join(" ") }
}

/// What the missing copies of these pools wait for.
pub fn copying_waits_for(view: &SystemView, pools: &[&StoragePoolView]) -> Option<String> {
    waits_for(view, pools.iter().flat_map(|pool| &pool.awaited)).or_else(|| {
        let own = view.assessment.pools.iter();
        let own = own.filter(|own| pools.iter().any(|pool| pool.pool.id == own.pool));
        let needs: BTreeSet<String> = own.filter_map(|own| Some(remedy::awaited(view, own.copying_needs?))).collect();
        needs.into_iter().reduce(|all, next| format!("{all} and {next}"))
    })
}

/// The place of the alert that `status` shows: the worst. A muted one is shown only to explain why the data is not safe.
pub fn first_alert(view: &SystemView) -> Option<usize> {
    let is_safe = view.assessment.safety == Safety::Safe;
    view.alerts.iter().position(|alert| !is_safe || !view.is_muted(alert))
}

/// The first problem, and its remedy.
fn to_do(view: &SystemView) -> (String, String) {
    let Some(first) = first_alert(view).map(|at| &view.alerts[at]) else {
        if view.assessment.is_provisional {
            return (String::new(), "Wait a few seconds for the reports of the data servers.".to_owned());
        }
        let muted = if view.alerts.is_empty() { "" } else { " Muted alerts are in `scli alert list`." };
        return (String::new(), format!("Nothing.{muted}"));
    };
    let urgent = if first.severity == Severity::Critical { "Urgent: " } else { "" };
    let more = match view.alerts.len() - 1 {
        0 => String::new(),
        more => format!(" {more} more in `scli alert list`."),
    };
    let problem = format!("{}: {}", capitalized(&first.object), sentence(&first.message));
    (problem, format!("{urgent}{}{more}", sentence(&first.remedy)))
}

#[cfg(test)]
mod tests;
