//! The first page: is the data safe, is there enough space, is it fast, and who causes the load?

use std::cmp::Reverse;

use maud::{Html, html};
use mdm_api::command::{StoragePoolView, SystemView};
use mdm_api::io::{IoRate, RATE_S, RecentIo};
use mdm_api::model::DeviceState;
use mdm_api::placement::CHUNK_BYTES;
use mdm_view::cells::cell;
use mdm_view::rows::{size, span};
use mdm_view::status::{Safety, copying_waits_for, status};

use crate::chart::performance;
use crate::frame::{Content, safety};
use crate::history::Range;
use crate::links;
use crate::message::linked;
use crate::seen::Seen;
use crate::widgets::{FILLING, Tone, bar, fact, icon, panel, percent, plain_panel, problems, tag};
use crate::words::{count, number};

/// Alerts, pools and busy volumes on this page; their lists have all.
const SHOWN: usize = 5;

pub fn content(seen: &Seen<'_>, range: Range) -> Content {
    let view = seen.view;
    let status = status(view, &seen.answers.events);
    let (tone, word) = safety(status.safety);
    let lead = match (status.safety, view.alerts.iter().filter(|alert| !view.is_muted(alert)).count()) {
        (Safety::Safe, _) if view.scope.is_some() => "All volumes of this project are available.".to_owned(),
        (Safety::Safe, 0) if !view.alerts.is_empty() => {
            "All volumes are available, and all alerts are muted.".to_owned()
        }
        (Safety::Safe, 0) => "All volumes are available, and nothing needs attention.".to_owned(),
        (Safety::Safe, 1) => "All volumes are available. 1 alert needs attention.".to_owned(),
        (Safety::Safe, alerts) => format!("All volumes are available. {} need attention.", count(alerts, "alert")),
        (Safety::AtRisk, _) if view.replication.groups.iter().any(|own| own.group.is_guarded) => {
            "The volumes of a replication group are closed.".to_owned()
        }
        (Safety::AtRisk, _) if mdm_view::unfinished::unreported(view).is_some() => {
            "Some disks have no recent report, so the state of their data is unknown.".to_owned()
        }
        (Safety::AtRisk, _) if view.assessment.pools.iter().all(|pool| pool.incomplete_groups == 0) => {
            "All volumes are available, but the alerts below name a risk to their data.".to_owned()
        }
        (Safety::AtRisk, _) => "All volumes are available, but some data lacks a good copy.".to_owned(),
        (Safety::Unavailable, _) => "Some data cannot be read or written.".to_owned(),
    };
    let head = html! { div.verdict { (icon(tone)) div { h1 { (view.system.name) " is " (word.to_lowercase()) } p { (lead) } } } };
    // These have panels of their own.
    let elsewhere = if view.scope.is_some() { &["Space"][..] } else { &["Space", "Problem", "What to do"] };
    let findings = status.findings.iter().filter(|finding| !elsewhere.contains(&finding.title.as_str()));
    let state = html! { dl.facts { @for finding in findings { (fact(&finding.title, linked(seen, &finding.text))) } } };
    let parts = vec![
        problems(seen, SHOWN, |_| true),
        opening(view),
        copying(view, &view.storage_pools),
        html! { div.columns { (plain_panel("State", &state)) (space(view)) } },
        performance(seen, range, ""),
        load(view, "Busiest volumes", |_| true),
    ];
    Content { head: Some(head), ..Content::new("Overview", parts) }
}

/// The disks that are being opened, the slowest first. Empty if there are none.
fn opening(view: &SystemView) -> Html {
    let mut disks = Vec::from_iter(mdm_view::opening::devices(view));
    disks.sort_by_key(|(_, progress)| Reverse(progress.remaining_s));
    let body = html! {
        @for (disk, progress) in disks.iter().take(SHOWN) {
            div.progress {
                p.row.apart {
                    span {
                        "Disk " (links::disk(view, disk.device.id))
                        @if let Some(done) = progress.done_percent { ": " b { (done) " % done" } }
                    }
                    @if let Some(seconds) = progress.remaining_s { span { (span(seconds)) " left" } }
                }
                @if let Some(done) = progress.done_percent {
                    svg.bar role="img" aria-label={ (done) " % done" } { rect width={ (done) "%" } height="100%" {} }
                }
            }
        }
        @if disks.len() > SHOWN { p.quiet { "And " (count(disks.len() - SHOWN, "more disk")) "." } }
    };
    if disks.is_empty() {
        html! {}
    } else {
        plain_panel("Opening disks", &body)
    }
}

/// What is being copied in these pools. Empty if nothing is.
pub fn copying(view: &SystemView, pools: &[StoragePoolView]) -> Html {
    let busy: Vec<_> = pools.iter().filter(|pool| pool.rebuild_chunks_left > 0).collect();
    let body = html! {
        @for pool in &busy {
            @let left = pool.rebuild_chunks_left * CHUNK_BYTES;
            @let done = percent(pool.used_bytes, pool.used_bytes + left);
            @let leaving = view.devices.iter().filter(|disk| disk.device.pool == pool.pool.id && disk.device.state == DeviceState::Removing);
            div.progress {
                p.row.apart {
                    span { "Pool " (links::pool(view, pool.pool.id)) ": " b { (done) " % of the copies are in place" } }
                    @if let Some(seconds) = pool.rebuild_remaining_s { span { (span(seconds)) " left" } }
                }
                svg.bar role="img" aria-label={ (done) " % in place" } { rect width={ (done) "%" } height="100%" {} }
                p.quiet {
                    "At most " (size(left)) " are left"
                    @if let Some(what) = copying_waits_for(view, &[*pool]) { ", waiting for " (what) } "."
                    @for disk in leaving.take(SHOWN) { " Disk " (links::disk(view, disk.device.id)) " is being emptied." }
                }
            }
        }
    };
    if busy.is_empty() {
        html! {}
    } else {
        plain_panel("Copying", &body)
    }
}

/// A pool's space as a picture, and in words.
pub fn room(pool: &StoragePoolView) -> Html {
    let room = pool.data_room();
    let healable = pool.healable_bytes.filter(|bytes| *bytes < room.capacity_bytes);
    html! {
        (bar(room.used_percent().min(100), healable.map(|bytes| percent(bytes, room.capacity_bytes))))
        p.quiet {
            (size(room.used_bytes())) " of " (size(room.capacity_bytes)) " used."
            @if let Some(bytes) = healable { " Keep " (size(room.capacity_bytes - bytes)) " free to heal." }
            @if let Some(seconds) = pool.full_in_s { " At the present rate it is full in " (span(seconds)) "." }
        }
    }
}

pub fn legend() -> Html {
    html! {
        ul.legend {
            li { svg.key.bar aria-hidden="true" { rect width="100%" height="100%" {} } "Used" }
            li { svg.key.bar aria-hidden="true" {} "Free" }
            li { svg.key.bar aria-hidden="true" { rect.reserve width="100%" height="100%" {} } "Needed for the copies of a failed server" }
        }
    }
}

fn space(view: &SystemView) -> Html {
    let mut pools: Vec<&StoragePoolView> = view.storage_pools.iter().collect();
    pools.sort_by_key(|pool| Reverse(pool.data_room().used_percent()));
    let fullest = view
        .devices
        .iter()
        .filter(|disk| disk.used_bytes > 0)
        .max_by_key(|disk| (disk.used_bytes << 10).checked_div(disk.device.size_bytes));
    let body = html! {
        @if pools.is_empty() { p { "There is no pool yet. " a href=(links::list("storage-pool")) { "Create one." } } } @else {
            ul.stack {
                @for pool in pools.iter().take(SHOWN) {
                    li {
                        p.row.apart {
                            span {
                                (links::pool(view, pool.pool.id))
                                @if pool.data_room().used_percent() >= FILLING { " " (tag((Tone::Weak, "Nearly full"))) }
                            }
                            span { (size(pool.free_for_data())) " free" }
                        }
                        (room(pool))
                    }
                }
            }
            (legend())
        }
        @if pools.len() > SHOWN { p { a href=(links::list("storage-pool")) { "All " (count(pools.len(), "storage-pool")) } } }
        @if let Some(disk) = fullest {
            p { "The fullest disk is " (links::disk(view, disk.device.id)) ", at " (percent(disk.used_bytes, disk.device.size_bytes)) " %." }
        }
    };
    let free: u64 = pools.iter().map(|pool| pool.free_for_data()).sum();
    panel("Space", &html! { span.quiet { (size(free)) " free for data" } }, &body)
}

/// Who causes the load at present: the busiest pairs of a volume and a client, of those that are wanted.
pub fn load(view: &SystemView, title: &str, is_wanted: impl Fn(&RecentIo) -> bool) -> Html {
    let requests = |rate: &IoRate| rate.reads.requests + rate.writes.requests;
    let mut all: Vec<_> =
        view.io.iter().filter(|recent| is_wanted(recent)).map(|recent| (recent, IoRate::of([recent]))).collect();
    all.sort_by_key(|(_, rate)| Reverse(requests(rate)));
    let body = html! {
        @if all.is_empty() { p.quiet { "No volume is being read or written." } } @else {
            table {
                thead { tr {
                    th { "Volume" } th { "Client" } th.n { "Requests/s" } th.n.more { "Throughput" } th.n.more { "Mean latency" }
                } }
                tbody {
                    @for (recent, rate) in all.iter().take(SHOWN) {
                        tr data-key={ (recent.io.volume) (recent.sdc) } {
                            th scope="row" { (links::volume(view, recent.io.volume)) }
                            td { (links::client(view, recent.sdc)) }
                            td.n { (number(requests(rate) / RATE_S)) }
                            td.n.more { (size((rate.reads.bytes + rate.writes.bytes) / RATE_S)) "/s" }
                            td.n.more { (cell("time_us", &((rate.reads.time_us + rate.writes.time_us) / requests(rate).max(1)).into())) }
                        }
                    }
                }
            }
        }
    };
    panel(title, &html! { a href={ (links::list("volume")) "?sort=-requests" } { "All volumes by load" } }, &body)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn system(hardware: &serde_json::Value) -> SystemView {
        let device = json!({
            "id": 11, "name": "disk1", "sds": 1, "pool": 8, "path": "/dev/sdb", "incarnation": 1, "open_count": 1, "opened_by": 1,
            "size_bytes": 1, "state": "Normal", "suspect": false, "error": null,
        });
        let view = json!({
            "system": { "id": 1, "name": "dev" }, "revision": 1, "protection_domains": [], "fault_sets": [], "storage_pools": [],
            "sds": [], "devices": [{ "device": device, "used_bytes": 0, "hardware": hardware }], "sdcs": [], "volumes": [],
            "mappings": [], "cluster": { "system": 1, "name": "dev", "members": [], "leader": null, "answered_by": 3 },
        });
        serde_json::from_value(view).unwrap()
    }

    #[test]
    fn a_disk_that_is_being_opened_has_a_bar_if_its_server_reports_progress() {
        let panel = |hardware| opening(&system(&hardware)).into_string();
        assert_eq!(panel(json!({})), "");
        let of_an_earlier_release = panel(json!({ "is_opening": true }));
        assert!(of_an_earlier_release.contains("disk1") && !of_an_earlier_release.contains("% done"));
        let shown = panel(json!({ "is_opening": true, "opening": { "percent": 40, "remaining_s": 180 } }));
        for part in ["disk1", "40 % done", "3 min left", "width=\"40%\""] {
            assert!(shown.contains(part), "{part}: {shown}");
        }
    }
}
