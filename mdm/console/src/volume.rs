//! The page of a volume or a snapshot: its space, its clients, its snapshots as a tree, and its backups.

use std::collections::BTreeMap;

use maud::{Html, html};
use mdm_api::command::SystemView;
use mdm_api::ids::VolumeId;
use mdm_api::job::{BACKUP_STORE_LABEL, BACKUP_UNFINISHED_LABEL};
use mdm_api::labels::GUEST_LABEL;
use mdm_api::model::{AccessMode, CSI_CLAIM_LABEL, KEY_LABEL, Limits, Mapping, Volume};
use mdm_api::text::capitalized;
use mdm_view::rows::{date, locality, size};

use crate::hardware::pool_state;
use crate::object::Sheet;
use crate::offers::applies;
use crate::seen::Seen;
use crate::widgets::{Tone, action, bar, button, fact, panel, percent, plain_panel, tag};
use crate::words::{count, number};
use crate::{jobs, latency, links};

/// Rows of a table on this page; the lists have all.
const SHOWN: usize = 50;

/// What only this volume has, and what it shares with others.
pub fn used(view: &SystemView, id: VolumeId) -> (u64, u64) {
    view.volume_use.iter().find(|of| of.volume == id).map_or((0, 0), |of| (of.own_bytes, of.shared_bytes))
}

/// The snapshots and clones of each volume of a tree, the newest first.
pub fn children<'a>(view: &'a SystemView, volume: &Volume) -> BTreeMap<VolumeId, Vec<&'a Volume>> {
    let mut all: BTreeMap<VolumeId, Vec<&Volume>> = BTreeMap::new();
    for copy in view.volumes.iter().rev().filter(|copy| copy.vtree == volume.vtree && !copy.removing) {
        copy.origin.into_iter().for_each(|origin| all.entry(origin.volume).or_default().push(copy));
    }
    all
}

pub fn sheet(seen: &Seen<'_>, volume: &Volume) -> Sheet {
    let (view, id) = (seen.view, volume.id);
    let (children, (own, shared)) = (children(view, volume), used(view, id));
    let pool = view.storage_pools.iter().find(|pool| pool.pool.id == volume.pool);
    let backups =
        children.get(&id).into_iter().flatten().filter(|copy| !copy.labels.contains_key(BACKUP_UNFINISHED_LABEL));
    let backups: Vec<_> =
        backups.filter_map(|copy| Some((copy.labels.get(BACKUP_STORE_LABEL)?, copy.created_s))).collect();
    let facts = html! {
        (bar(percent(own + shared, volume.size_bytes), None))
        dl.facts {
            (fact("Used", html! {
                (size(own + shared)) " of " (size(volume.size_bytes))
                @if shared > 0 { "; " (size(shared)) " of it are shared with snapshots or clones" }
            }))
            (facts_of_file_system(view, volume))
            (fact("Pool", html! { (links::pool(view, volume.pool)) @if let Some(pool) = pool { ", " (size(pool.free_for_data())) " free" } }))
            @if let Some(words) = locality(view, volume) { (fact("Layout", words)) }
            @if let Some(origin) = volume.origin {
                (fact(if origin.is_clone { "Clone of" } else { "Snapshot of" }, html! {
                    (links::volume(view, origin.volume)) ", " (date(volume.created_s))
                }))
            }
            @if let Some(claim) = volume.labels.get(CSI_CLAIM_LABEL) { (fact("Claim", claim)) }
            @if let Some(guest) = volume.labels.get(GUEST_LABEL) { (fact("VM", guest)) }
            @if let Some(key) = volume.labels.get(KEY_LABEL) { (fact("Encryption", format!("With the key {key}"))) }
            @if volume.snapshot_origin().is_none() {
                (fact("Backup", html! {
                    @if backups.is_empty() { "None. Create one with " code { "scli backup add " (volume.name) } }
                    @for (target, at_s) in &backups { div { (date(*at_s)) " to " code { (target) } } }
                }))
            }
            (jobs::facts_of_volume(view, volume))
            (crate::replication::facts_of_volume(view, volume))
        }
    };
    let mapped = || view.mappings.iter().filter(|mapping| mapping.volume == id);
    let is_nvme_host = |client| mdm_view::nvme::hosts(view).any(|(host, _)| host.sdc.id == client);
    let is_mapped = mapped().next().is_some();
    let clients = html! {
        (mappings(seen, "sdc", |mapping| mapping.volume == id))
        @if mapped().any(|mapping| !is_nvme_host(mapping.sdc)) { p.quiet { "On a client it is " code { "/dev/ashlar/" (volume.name) } "." } }
        @if mapped().any(|mapping| is_nvme_host(mapping.sdc)) { p.quiet { "On an NVMe host it is " code { (mdm_view::nvme::device_path(view, id)) } "." } }
    };
    let (tone, word) = match pool.map(pool_state) {
        _ if volume.removing => (Tone::Weak, "Being removed".to_owned()),
        _ if view.unavailable_volumes.contains(&id) => (Tone::Bad, "Partly unavailable".to_owned()),
        Some((Tone::Good, word)) => (Tone::Good, word),
        _ => (Tone::Weak, "Its pool is missing copies".to_owned()),
    };
    let is_snapshot = volume.snapshot_origin().is_some();
    let tools = html! {
        @if is_snapshot {
            (offer(seen, "volume", "clone", volume, "main")) (offer(seen, "snapshot", "restore", volume, ""))
        } @else {
            (offer(seen, "snapshot", "add", volume, "main")) (offer(seen, "volume", "resize", volume, ""))
        }
        (offer(seen, "volume", "map", volume, ""))
    };
    let latency = html! { @if let Some(found) = seen.answers.latency.as_ref().filter(|_| is_mapped) { (latency::of_volume(view, found)) } };
    let free = html! { span { (size(volume.size_bytes.saturating_sub(own + shared))) " free" } };
    let origin = volume.snapshot_origin().and_then(|origin| links::record(view, origin.volume));
    Sheet {
        state: html! { (tag((tone, &word))) @if volume.is_read_only() { span.tag { "Read-only" } } },
        tools,
        above: origin.map(|origin| (origin.name.clone(), links::show("volume", origin.id))),
        parts: vec![
            html! { div.columns { (panel("Space", &free, &facts)) (plain_panel("Clients", &clients)) } },
            latency,
        ],
        below: tree(seen, volume, &children),
        offered: if is_snapshot {
            &["clone", "map", "unmap", "limit", "set-access"]
        } else {
            &["resize", "map", "unmap", "limit", "set-access"]
        },
        ..Sheet::default()
    }
}

/// What the volume's hosts have reported.
fn facts_of_file_system(view: &SystemView, volume: &Volume) -> Html {
    let known = view.file_system(volume.id);
    html! {
        @if let Some(fill) = known.and_then(|known| known.fill.as_ref()) {
            (fact("File system", format!("{} % full; {} of {} are free", fill.bytes_percent(), size(fill.available_bytes), size(fill.size_bytes))))
            (fact("Inodes", format!("{} of {} are used", number(fill.used_inodes), number(fill.inodes))))
        }
        @if let Some(max_bytes) = volume.max_size_bytes() { (fact("Grows to", size(max_bytes))) }
        @if let Some(known) = known.filter(|known| !known.users.is_empty()) {
            (fact("Used by", html! {
                @for (sdc, user) in known.named_users() { div { (capitalized(&user.title())) " on " (links::client(view, sdc)) } }
                @if known.unnamed_count() > 0 { div { "and " (known.unnamed_count()) " more" } }
            }))
        }
    }
}

/// The button of an action, if that applies to the volume.
fn offer(seen: &Seen<'_>, noun: &str, verb: &str, volume: &Volume, class: &str) -> Html {
    html! { @if applies(seen, volume, verb) { (action(seen, noun, verb, volume.id, class)) } }
}

fn limits(Limits { iops, bandwidth_bytes_per_s }: Limits) -> String {
    let both = [
        (iops, format!("{} requests/s", number(iops))),
        (bandwidth_bytes_per_s, format!("{}/s", size(bandwidth_bytes_per_s))),
    ];
    let set: Vec<String> = both.into_iter().filter(|(limit, _)| *limit > 0).map(|(_, text)| text).collect();
    if set.is_empty() { "none".to_owned() } else { set.join(", ") }
}

/// Mappings, each named by its `volume` or by its `sdc`.
pub fn mappings(seen: &Seen<'_>, noun: &str, is_wanted: impl Fn(&Mapping) -> bool) -> Html {
    let view = seen.view;
    let all: Vec<&Mapping> = view.mappings.iter().filter(|mapping| !mapping.revoked && is_wanted(mapping)).collect();
    let verbs: Vec<_> =
        ["limit", "set-access", "unmap"].into_iter().filter_map(|verb| seen.may("volume", verb)).collect();
    html! {
        @if all.is_empty() { p.quiet { "Nothing is mapped." } } @else {
            ul.actions {
                @for mapping in all.iter().take(SHOWN) {
                    li data-key={ (mapping.volume) (mapping.sdc) } {
                        div {
                            b { @if noun == "sdc" { (links::client(view, mapping.sdc)) } @else { (links::volume(view, mapping.volume)) } }
                            p.quiet {
                                (if mapping.access == AccessMode::ReadOnly { "Read-only" } else { "Read-write" })
                                ". Limits: " (limits(mapping.limits)) "."
                            }
                        }
                        @let volume = links::record(view, mapping.volume);
                        @let verbs = verbs.iter().filter(|verb| volume.is_none_or(|own| applies(seen, own, verb.verb)));
                        span { @for verb in verbs { (button(verb, &format!("{}&sdc={}", links::form_for(verb, mapping.volume), mapping.sdc), "small")) } }
                    }
                }
            }
            @if all.len() > SHOWN { p.quiet { (all.len() - SHOWN) " more" } }
        }
    }
}

/// The snapshots and clones of a volume, and theirs.
fn tree(seen: &Seen<'_>, volume: &Volume, children: &BTreeMap<VolumeId, Vec<&Volume>>) -> Html {
    let below = |id, depth: usize| children.get(&id).into_iter().flatten().rev().map(move |copy| (*copy, depth));
    let (mut rows, mut waiting): (Vec<_>, Vec<_>) = (Vec::new(), below(volume.id, 1).collect());
    while let Some((copy, depth)) = waiting.pop() {
        rows.push((copy, depth));
        waiting.extend(below(copy.id, depth + 1));
    }
    let snapshots = rows.iter().filter(|(copy, _)| copy.snapshot_origin().is_some()).count();
    let body = html! {
        @if rows.is_empty() { p.quiet { "There are none." } } @else {
            table.tree {
                thead { tr { th { "Name" } th.more { "Created" } th.n.more { "Own space" } th { span.unseen { "Actions" } } } }
                tbody {
                    tr { th scope="row" colspan="4" { b { (volume.name) } } }
                    @for (copy, depth) in rows.iter().take(SHOWN) {
                        @let is_snapshot = copy.snapshot_origin().is_some();
                        tr data-key=(copy.id) {
                            th.(if *depth == 1 { "in1" } else { "in2" }) scope="row" {
                                (links::to("volume", copy.id.0, &copy.name))
                                @if !is_snapshot { " " span.tag { "Clone" } }
                                @if copy.locked_until().is_some_and(|until_s| until_s > seen.now_s) { " " span.tag { "Locked" } }
                            }
                            td.more { (date(copy.created_s)) }
                            td.n.more { (size(used(seen.view, copy.id).0)) }
                            td.n { @if is_snapshot {
                                (offer(seen, "volume", "clone", copy, "small")) (offer(seen, "snapshot", "restore", copy, "small more"))
                                (offer(seen, "snapshot", "remove", copy, "small more"))
                            } }
                        }
                    }
                }
            }
            @if rows.len() > SHOWN {
                p { a href={ (links::list("snapshot")) "?" (links::query([("taken_of", &volume.name)])) } { "All its snapshots" } }
            }
        }
    };
    let counts = html! { span.quiet { (count(snapshots, "snapshot")) ", " (count(rows.len() - snapshots, "clone")) } };
    panel("Snapshots and clones", &counts, &body)
}
