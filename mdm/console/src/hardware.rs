//! The pages of a disk, a server, a pool and a client.

use std::cmp::Reverse;

use maud::{Html, html};
use mdm_api::command::{DeviceView, MdmView, SdcView, StoragePoolView, SystemView};
use mdm_api::health::DiskHealth;
use mdm_api::model::{DeviceState, Sds};
use mdm_api::nvme::Target;
use mdm_api::places::Place;
use mdm_view::coding;
use mdm_view::nvme;
use mdm_view::rows::{date, device_notes, device_state, rebuild_speed, size};

use crate::object::Sheet;
use crate::overview::{copying, legend, load, room};
use crate::seen::Seen;
use crate::storage::disk_bars;
use crate::volume::mappings;
use crate::widgets::{FILLING, Tone, action, bar, button, creation, fact, panel, percent, plain_panel, tag};
use crate::words::{count, sentence};
use crate::{form, host, latency, links};

/// Volumes of a disk, and disks of a pool, that are named.
const SHOWN: usize = 8;
const OF_DISKS: &str =
    "Requests and throughput are those of the disks, with copies and journal. Latency is that of clients' requests.";

pub fn server_state(sds: &Sds) -> (Tone, &'static str) {
    match (sds.connected, sds.maintenance.is_some()) {
        (_, true) => (Tone::Weak, "In maintenance"),
        (true, _) => (Tone::Good, "Connected"),
        (false, _) => (Tone::Bad, "Disconnected"),
    }
}

pub fn manager_state(view: &SystemView, member: &MdmView) -> (Tone, &'static str) {
    match (member.connected, view.cluster.leader == Some(member.mdm.id)) {
        (_, true) => (Tone::Good, "Leader"),
        (true, _) => (Tone::Good, "Connected"),
        (false, _) => (Tone::Bad, "Disconnected"),
    }
}

pub fn disk_state(view: &SystemView, disk: &DeviceView) -> (Tone, &'static str) {
    let is_awaited = || view.sds.iter().any(|sds| sds.id == disk.device.sds && sds.maintenance.is_some());
    match (device_state(view, disk), disk.device.state) {
        ("normal", _) if disk.health().failure().is_some() => (Tone::Weak, "Failing"),
        ("normal", _) if disk.health().is_worn() => (Tone::Weak, "Worn"),
        ("normal", _) if disk.health().is_hot => (Tone::Weak, "Hot"),
        ("normal", _) if percent(disk.used_bytes, disk.device.size_bytes) >= FILLING => (Tone::Weak, "Nearly full"),
        ("normal", _) => (Tone::Good, "Healthy"),
        ("slow", _) => (Tone::Weak, "Slow"),
        ("offline", _) => (if is_awaited() { Tone::Weak } else { Tone::Bad }, "Offline"),
        ("erasing", _) => (Tone::Weak, "Being erased"),
        (_, DeviceState::Adding) => (Tone::Weak, "Being added"),
        (_, DeviceState::Removing) => (Tone::Weak, "Being emptied"),
        (_, DeviceState::Failed) => (Tone::Bad, "Failed"),
        (_, DeviceState::Normal) => (Tone::Bad, "Has a problem"),
    }
}

/// The volumes that have copies on a disk: first those that have their last copy there.
pub fn holdings(view: &SystemView, places: &[Place]) -> Html {
    let mut places: Vec<&Place> = places.iter().collect();
    places.sort_by_key(|place| Reverse((place.only_here_bytes, place.copied_bytes)));
    html! {
        @if places.is_empty() { p.quiet { "No volume has a copy on it." } } @else {
            table {
                thead { tr { th { "Volume" } th.n { "On this disk" } th.n { "Last copy" } } }
                tbody {
                    @for place in places.iter().take(SHOWN) {
                        tr {
                            th scope="row" { (links::volume(view, place.volume)) }
                            td.n { (size(place.copied_bytes + place.only_here_bytes)) } td.n { (size(place.only_here_bytes)) }
                        }
                    }
                }
            }
            p.quiet {
                @if places.len() > SHOWN { (count(places.len(), "volume")) " in all. " }
                "Sizes count all parts of a volume that belong here, written or not."
            }
        }
    }
}

fn health_text(health: &DiskHealth) -> String {
    let known = [
        health.word().map(str::to_owned),
        health.media.map(|media| media.word().to_uppercase()),
        health.wear_percent.map(|percent| format!("{percent} % worn")),
        health.temperature_c.map(|celsius| format!("{celsius} °C")),
        health.defects.map(|defects| format!("defects: {defects}")),
    ];
    let known: Vec<String> = known.into_iter().flatten().collect();
    if known.is_empty() { "Not known.".to_owned() } else { sentence(&known.join(", ")) }
}

pub fn disk(seen: &Seen<'_>, disk: &DeviceView) -> Sheet {
    let (view, device) = (seen.view, &disk.device);
    let (label, used) = (disk.disk.clone().unwrap_or_default(), percent(disk.used_bytes, device.size_bytes));
    let hardware = disk.hardware.clone().unwrap_or_default();
    let problem = device.error.as_deref().or(disk.problem.as_deref());
    let facts = html! {
        (bar(used, None))
        dl.facts {
            (fact("Used", format!("{} of {} ({used} %)", size(disk.used_bytes), size(device.size_bytes))))
            (fact("Where", html! {
                @if !label.slot.is_empty() { b { "Slot " (label.slot) } " of server " } @else { "Server " }
                (links::server(view, device.sds)) ", " code { (device.path) }
            }))
            @if !label.model.is_empty() { (fact("Model", &label.model)) }
            @if !label.serial_number.is_empty() { (fact("Serial number", html! { code { (label.serial_number) } })) }
            (fact("Pool", links::pool(view, device.pool)))
            @if let Some(percent) = hardware.erased_percent { (fact("Erased", format!("{percent} %"))) }
            (fact("Health", health_text(&disk.health())))
            @for note in device_notes(disk) { (fact("Note", crate::message::linked(seen, &sentence(&note)))) }
            (fact("Errors", problem.map_or("None reported.".to_owned(), sentence)))
        }
    };
    let latency = html! { @if let Some(times) = &hardware.times { (latency::of_disk(times)) } };
    let holds = html! { (holdings(view, &seen.answers.places)) };
    let server = view.sds.iter().find(|sds| sds.id == device.sds);
    let is_leaving = device.state == DeviceState::Removing;
    Sheet {
        title: Some(links::disk_title(view, device).into_owned()),
        state: tag(disk_state(view, disk)),
        tools: html! {
            @if device.state == DeviceState::Failed || device.slow.is_set() { (action(seen, "device", "clear-error", device.id, "")) }
            @if hardware.can_grow_by_bytes.is_some() { (action(seen, "device", "grow", device.id, "")) }
            @if !device.is_being_erased() { (action(seen, "device", if is_leaving { "keep" } else { "replace" }, device.id, "main")) }
        },
        above: server.map(|sds| (sds.name.clone(), links::show("sds", sds.id))),
        parts: vec![
            html! { div.columns { (plain_panel("Disk", &facts)) (plain_panel("What it holds", &holds)) } },
            latency,
        ],
        chart_note: OF_DISKS,
        offered: &["clear-error", "grow", "keep", "replace"],
        ..Sheet::default()
    }
}

pub fn server(seen: &Seen<'_>, sds: &Sds) -> Sheet {
    let mut sheet =
        Sheet { state: tag(server_state(sds)), ..server_sheet(seen, "sds", &[sds], &sds.addresses.join(", ")) };
    if let Some(host) = host::above(seen.view, sds.id) {
        let (name, id) = (host.name(), host.first().id);
        let text = html! {
            "This is one of " (host.processes().len()) " processes of server " (links::to("host", id.0, name))
            ". To stop the host, start maintenance on that page."
        };
        sheet.parts.insert(0, html! { p { (text) } });
        sheet.above = Some((name.to_owned(), links::show("host", id)));
    }
    sheet
}

/// The buttons that start and end maintenance. `is_any`, `is_all`: of the object's parts, in maintenance.
pub fn maintenance_tools(seen: &Seen<'_>, noun: &str, id: impl ToString, (is_any, is_all): (bool, bool)) -> Html {
    let Some(verb) = seen.may(noun, "maintenance") else { return html! {} };
    let address = links::form_for(verb, id);
    html! {
        @if is_any { a.button.main href={ (address) "&end=true" } { "End maintenance" } }
        @if !is_all { (button(verb, &address, "main")) }
    }
}

pub fn target(seen: &Seen<'_>, target: &Target) -> Sheet {
    let is_out = target.is_in_maintenance;
    Sheet {
        tools: maintenance_tools(seen, "sdt", target.id, (is_out, is_out)),
        offered: &["maintenance"],
        ..Sheet::default()
    }
}

/// What the pages of a data server and of a host have in common. `noun`: which of them it is.
pub fn server_sheet(seen: &Seen<'_>, noun: &str, processes: &[&Sds], addresses: &str) -> Sheet {
    let (view, sds) = (seen.view, processes[0]);
    let is_own = |disk: &&DeviceView| processes.iter().any(|sds| sds.id == disk.device.sds);
    let disks: Vec<&DeviceView> = view.devices.iter().filter(is_own).collect();
    // A new disk goes to the process that has the fewest.
    let load = |sds: &&&Sds| (!sds.connected, disks.iter().filter(|disk| disk.device.sds == sds.id).count());
    let emptiest = processes.iter().min_by_key(load).unwrap_or(&sds);
    let until_s: Vec<u64> = processes.iter().filter_map(|sds| Some(sds.maintenance?.until_s)).collect();
    let is_in_maintenance = until_s.len() == processes.len();
    let facts = html! {
        dl.facts {
            (fact("Addresses", addresses))
            (fact("Domain", links::named(view, "protection-domain", &sds.protection_domain.to_string())))
            @if let Some(zone) = sds.zone { (fact("Zone", links::named(view, "zone", &zone.to_string()))) }
            @if let Some(set) = sds.fault_set { (fact("Fault set", links::named(view, "fault-set", &set.to_string()))) }
            (fact("Maintenance", html! {
                @match until_s.iter().min() {
                    Some(_) if !is_in_maintenance => "Only for some processes. Start maintenance for all before you stop it.",
                    Some(until_s) => { "Until " (date(*until_s)) ". After that its copies are rebuilt elsewhere." }
                    None => "No. Start maintenance before you stop it, so that no volume pauses.",
                }
            }))
        }
    };
    let tools = html! {
        (maintenance_tools(seen, noun, sds.id, (!until_s.is_empty(), is_in_maintenance)))
        (creation(seen, "device", "add", &[("sds", emptiest.id.to_string())], ""))
    };
    Sheet {
        tools,
        parts: vec![
            html! { div.columns { (plain_panel("Disks", &disk_bars(view, &disks))) (plain_panel("Server", &facts)) } },
            blank_disks(seen, emptiest),
        ],
        chart_note: OF_DISKS,
        offered: &["maintenance"],
        ..Sheet::default()
    }
}

/// The disks that could be added to a server. Empty if there are none.
fn blank_disks(seen: &Seen<'_>, sds: &Sds) -> Html {
    let blank: Vec<_> = seen.view.blank_disks.iter().filter(|(own, _)| *own == sds.id).map(|(_, disk)| disk).collect();
    let body = html! {
        ul.stack {
            @for disk in &blank {
                li data-key=(disk.path) {
                    div.row.apart {
                        span { (form::describe(disk)) }
                        (creation(seen, "device", "add", &[("sds", sds.id.to_string()), ("path", disk.path.clone())], ""))
                    }
                }
            }
        }
    };
    html! { @if !blank.is_empty() { (plain_panel("Blank disks", &body)) } }
}

pub fn pool_state(pool: &StoragePoolView) -> (Tone, String) {
    match (pool.unavailable_pgs, pool.degraded_pgs) {
        (0, 0) if pool.pool.undecided.is_some() => {
            (Tone::Good, format!("{} copies, decided at its first volume", pool.pool.copies))
        }
        (0, 0) => (Tone::Good, format!("{} copies, complete", pool.pool.copies)),
        (0, _) => (Tone::Weak, "Copies are missing".to_owned()),
        _ => (Tone::Bad, "Partly unavailable".to_owned()),
    }
}

/// `None` if the pool only mirrors.
fn erasure_coding(view: &SystemView, pool: &StoragePoolView) -> Option<String> {
    let (scheme, progress) = (coding::scheme(view, &pool.pool)?, coding::progress(view, &pool.pool)?);
    let pause = view.pool_coding(pool.pool.id)?.pause.map(|pause| format!(" It pauses because {}.", pause.words()));
    Some(sentence(&format!("{scheme}, {progress}")) + &pause.unwrap_or_default())
}

pub fn pool(seen: &Seen<'_>, pool: &StoragePoolView) -> Sheet {
    let (view, id) = (seen.view, pool.pool.id);
    let mut disks: Vec<&DeviceView> = view.devices.iter().filter(|disk| disk.device.pool == id).collect();
    disks.sort_by_cached_key(|disk| {
        (disk_state(view, disk).0, Reverse(percent(disk.used_bytes, disk.device.size_bytes)))
    });
    let volumes = view.volumes.iter().filter(|volume| volume.pool == id && volume.snapshot_origin().is_none()).count();
    let of_pool = |noun| links::list_of(noun, "storage-pool", id);
    let promised = view.provisioned_bytes().get(&id).copied().unwrap_or_default();
    let facts = html! {
        div.progress { (room(pool)) }
        (legend())
        dl.facts {
            (fact("Volumes", html! { a href=(of_pool("volume")) { (count(volumes, "volume")) } ", of " (size(promised)) " together" }))
            (fact("Failures", mdm_view::status::pool_failures(pool)))
            (fact("Layout", format!("New volumes are {}.", pool.pool.layout.word())))
            (fact("Rebuild", sentence(&rebuild_speed(&pool.pool))))
            @if let Some(text) = erasure_coding(view, pool) { (fact("Erasure coding", text)) }
        }
    };
    let all_disks = html! { a href=(of_pool("device")) { "All " (count(disks.len(), "device")) } };
    disks.truncate(SHOWN);
    let space = panel("Space", &html! { span { (size(pool.free_for_data())) " free" } }, &facts);
    let (tone, word) = pool_state(pool);
    let given = [("storage-pool", id.to_string())];
    Sheet {
        state: tag((tone, &word)),
        tools: html! {
            (creation(seen, "volume", "add", &given, "main")) (creation(seen, "device", "add", &given, ""))
            (action(seen, "storage-pool", "set", id, ""))
        },
        parts: vec![
            crate::estimate::panel(seen, pool),
            copying(view, std::slice::from_ref(pool)),
            html! { div.columns { (space) @if seen.may("device", "list").is_some() { (panel("Disks", &all_disks, &disk_bars(view, &disks))) } } },
        ],
        below: load(view, "Busiest volumes", |recent| {
            view.volume(recent.io.volume).is_some_and(|volume| volume.pool == id)
        }),
        offered: &["set"],
        ..Sheet::default()
    }
}

pub fn client(seen: &Seen<'_>, client: &SdcView) -> Sheet {
    let id = client.sdc.id;
    let paths: Vec<String> =
        nvme::paths_of(seen.view, id).map(|path| nvme::target_name(seen.view, path.target)).collect();
    let host = html! {
        span.quiet {
            @match (&client.sdc.nvme, &paths[..]) {
                (None, _) => { "Host " (client.sdc.ip.as_deref().unwrap_or(&client.sdc.address)) }
                (Some(_), []) => "No path",
                (Some(_), _) => { "Paths through " (paths.join(", ")) }
            }
        }
    };
    Sheet {
        state: tag(if client.connected { (Tone::Good, "Connected") } else { (Tone::Weak, "Disconnected") }),
        tools: creation(seen, "volume", "map", &[("sdc", id.to_string())], "main"),
        parts: vec![panel("Volumes", &host, &mappings(seen, "volume", |mapping| mapping.sdc == id))],
        below: load(seen.view, "Busiest volumes", |recent| recent.sdc == id),
        ..Sheet::default()
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_pool_with_erasure_coding_shows_its_scheme_its_progress_and_why_it_pauses() {
        let pool = json!({
            "id": 4, "name": "pool1", "protection_domain": 3, "copies": 2, "min_isr": 1, "pg_count": 8, "placement_version": 1,
            "extra": { "coding": { "data_shards": 4, "code_after_s": 60 } },
        });
        let pool = json!({
            "pool": pool, "capacity_bytes": 0, "used_bytes": 0, "healthy_pgs": 8, "degraded_pgs": 0, "dark_pgs": 0,
            "rebuild_chunks_left": 0,
        });
        let coding = json!({ "coded_bytes": 1 << 20, "pause": "rebuild_paused" });
        let view = json!({
            "system": { "id": 1, "name": "dev" }, "revision": 1, "protection_domains": [], "fault_sets": [],
            "storage_pools": [pool], "sds": [], "devices": [], "sdcs": [], "volumes": [], "mappings": [],
            "cluster": { "system": 1, "name": "dev", "members": [], "leader": null, "answered_by": 3 },
            "assessment": { "pools": [{ "pool": 4, "data_bytes": 4 << 20, "coding": coding }] },
        });
        let view: SystemView = serde_json::from_value(view).unwrap();
        let text = "4+1, 1 MiB of 4 MiB coded (25 %). It pauses because rebuilds are paused.";
        assert_eq!(erasure_coding(&view, &view.storage_pools[0]).as_deref(), Some(text));
    }
}
