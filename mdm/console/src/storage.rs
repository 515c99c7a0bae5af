//! Servers with their disks, and managers; the sick ones first.

use std::collections::BTreeMap;

use maud::{Html, html};
use mdm_api::command::{DeviceView, SystemView};
use mdm_api::zone::ZoneState;
use mdm_view::hosts::{Host, hosts};
use mdm_view::rows::size;

use crate::frame::Content;
use crate::hardware::{disk_state, manager_state};
use crate::seen::Seen;
use crate::widgets::{Tone, actions, bar, creation, percent, plain_panel, tag};
use crate::words::count;
use crate::{host, links};

/// Servers that are drawn; their list has all.
const SHOWN: usize = 60;

pub fn content(seen: &Seen<'_>) -> Content {
    let view = seen.view;
    let mut disks: BTreeMap<_, Vec<&DeviceView>> = view.sds.iter().map(|sds| (sds.id, Vec::new())).collect();
    view.devices.iter().for_each(|disk| disks.entry(disk.device.sds).or_default().push(disk));
    let disks = |host: &Host<'_>| -> Vec<&DeviceView> {
        host.processes().iter().flat_map(|sds| &disks[&sds.id]).copied().collect()
    };
    let mut servers = hosts(view);
    // A zone that is offline is named in place of its servers.
    servers.retain(|host| host.first().zone.and_then(|zone| view.zone_state(zone)) != Some(ZoneState::Offline));
    servers.sort_by_cached_key(|host| {
        let worst = disks(host).iter().map(|disk| disk_state(view, disk).0).fold(host::state(host).0, Tone::min);
        let sds = host.first();
        (worst, sds.protection_domain, sds.zone, sds.fault_set, &sds.name)
    });
    let cards = html! {
        @if view.sds.is_empty() { p { "There is no data server yet." } }
        div.cards { @for host in servers.iter().take(SHOWN) { (server(view, host, &disks(host))) } }
        @if servers.len() > SHOWN { p { a href=(links::list("sds")) { "All " (count(servers.len(), "sds")) } } }
    };
    let managers = html! {
        ul.row {
            @for member in &view.cluster.members {
                li { (links::to("mdm", member.mdm.id.0, &member.mdm.name)) " " (tag(manager_state(view, member))) }
            }
        }
    };
    let checks = ["stop", "remove", "lose"].into_iter().filter_map(|verb| seen.may("can", verb));
    let checks = actions(seen, checks.map(|verb| (verb, links::form(verb))).collect());
    let tools = html! { (creation(seen, "device", "add", &[], "main")) (creation(seen, "sds", "add", &[], "")) };
    let parts = vec![
        crate::places::zones(view),
        cards,
        plain_panel("Managers", &managers),
        plain_panel("Before you act", &checks),
    ];
    Content { tools, ..Content::new("Storage", parts) }
}

fn server(view: &SystemView, host: &Host<'_>, disks: &[&DeviceView]) -> Html {
    let (sds, processes, (tone, word)) = (host.first(), host.processes().len(), host::state(host));
    html! {
        section.panel data-key=(sds.id) aria-label={ "Server " (sds.name) } {
            div.row.apart { h2 { (links::to(host::noun(processes), sds.id.0, &sds.name)) } (tag((tone, &word))) }
            p.quiet {
                "Domain " (links::named(view, "protection-domain", &sds.protection_domain.to_string()))
                @if let Some(zone) = sds.zone { ", zone " (links::named(view, "zone", &zone.to_string())) }
                @if let Some(set) = sds.fault_set { ", fault set " (links::named(view, "fault-set", &set.to_string())) }
                @if host.has_several() { ", " (processes) " processes" }
            }
            (disk_bars(view, disks))
        }
    }
}

/// Disks, each with how full it is.
pub fn disk_bars(view: &SystemView, disks: &[&DeviceView]) -> Html {
    html! {
        @if disks.is_empty() { p.quiet { "No disks." } } @else {
            ul.stack {
                @for disk in disks {
                    @let (device, state) = (&disk.device, disk_state(view, disk));
                    li {
                        div.row.apart {
                            span { (links::to("device", device.id.0, &links::disk_title(view, device))) @if state.0 != Tone::Good { " " (tag(state)) } }
                            span.quiet { (size(disk.used_bytes)) " of " (size(device.size_bytes)) }
                        }
                        (bar(percent(disk.used_bytes, device.size_bytes), None))
                    }
                }
            }
        }
    }
}
