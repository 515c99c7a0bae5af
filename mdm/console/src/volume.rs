//! The page of a volume or a snapshot: its space, its clients, its snapshots as a tree, and its backups.

use std::collections::BTreeMap;

use maud::{Html, html};
use mdm_api::command::SystemView;
use mdm_api::ids::VolumeId;
use mdm_api::labels::GUEST_LABEL;
use mdm_api::model::{AccessMode, CSI_CLAIM_LABEL, KEY_LABEL, Limits, Mapping, Volume};
use mdm_api::text::capitalized;
use mdm_view::rows::{date, locality, size};
use mdm_view::space::Space;

use crate::hardware::pool_state;
use crate::object::Sheet;
use crate::offers::applies;
use crate::seen::Seen;
use crate::widgets::{Tone, action, bar, button, fact, panel, percent, plain_panel, tag};
use crate::words::{count, number};
use crate::{backups, jobs, latency, links};

/// Rows of a table on this page; the lists have all.
const SHOWN: usize = 50;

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
    let (children, is_snapshot) = (children(view, volume), volume.snapshot_origin().is_some());
    let pool = view.storage_pools.iter().find(|pool| pool.pool.id == volume.pool);
    let data_bytes = view.use_of(id).data_bytes(volume.size_bytes);
    let facts = html! {
        @if !is_snapshot { (bar(percent(data_bytes, volume.size_bytes), None)) }
        dl.facts {
            (facts_of_space(view, volume))
            (facts_of_file_system(view, volume))
            (fact("Pool", html! { (links::pool(view, volume.pool)) @if let Some(pool) = pool { ", " (size(pool.free_for_data())) " free" } }))
            (fact("Layout", locality(view, volume).unwrap_or("Striped over all disks of its pool.".to_owned())))
            @if let Some(origin) = volume.origin {
                (fact(if origin.is_clone { "Clone of" } else { "Snapshot of" }, html! {
                    (links::volume(view, origin.volume)) ", " (date(volume.created_s))
                }))
            }
            @if let Some(claim) = volume.labels.get(CSI_CLAIM_LABEL) { (fact("Claim", claim)) }
            @if let Some(guest) = volume.labels.get(GUEST_LABEL) { (fact("VM", guest)) }
            @if let Some(key) = volume.labels.get(KEY_LABEL) { (fact("Encryption", format!("With the key {key}"))) }
            @if let Some(until_s) = locked_until(seen, volume) { (fact("Locked", format!("Until {}. Nobody can remove or change it before.", date(until_s)))) }
            @if let Some(store) = backups::store_of_base(view, volume) { (fact("Backup", format!("The next backup to {store} stores only what has changed since this snapshot."))) }
            @if !is_snapshot { (fact("Backup", backups::of_volume(seen, volume))) }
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
    let tools = html! {
        @if is_snapshot {
            (offer(seen, "volume", "clone", volume, "main")) (offer(seen, "snapshot", "restore", volume, ""))
        } @else {
            (offer(seen, "snapshot", "add", volume, "main")) (offer(seen, "volume", "resize", volume, ""))
            (offer(seen, "volume", "backup", volume, "")) (schedule(seen, volume))
        }
        (offer(seen, "volume", "map", volume, ""))
    };
    let latency = html! { @if let Some(found) = seen.answers.latency.as_ref().filter(|_| is_mapped) { (latency::of_volume(seen, found)) } };
    let free = html! { @if !is_snapshot { span { (size(volume.size_bytes - data_bytes)) " free" } } };
    let origin = volume.snapshot_origin().and_then(|origin| view.volume(origin.volume));
    Sheet {
        state: html! { (tag((tone, &word))) @if volume.is_read_only() { span.tag { "Read-only" } } (marks(seen, volume)) },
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
            &["resize", "backup", "map", "unmap", "limit", "set-access"]
        },
        ..Sheet::default()
    }
}

fn facts_of_space(view: &SystemView, volume: &Volume) -> Html {
    let used = view.use_of(volume.id);
    let data_bytes = used.data_bytes(volume.size_bytes);
    let is_exact = used.shared_bytes == 0 || used.overwritten_bytes.is_some();
    html! {
        @match Space::of(view).with_snapshots_bytes(volume) {
            Some(all_bytes) => {
                (fact("Used", format!("{}{} of {}", if is_exact { "" } else { "At most " }, size(data_bytes), size(volume.size_bytes))))
                @if all_bytes > data_bytes { (fact("With snapshots", size(all_bytes))) }
            }
            None => { (fact("Size", size(volume.size_bytes))) (fact("Removal frees", frees(view, volume))) }
        }
    }
}

/// What the removal of a snapshot or a clone frees, as `scli snapshot list` and `scli volume list` have it.
fn frees(view: &SystemView, copy: &Volume) -> String {
    match view.extra.snapshot_gains.get(&copy.id) {
        Some(gain) => size(gain.freed_bytes()),
        None if copy.snapshot_origin().is_some() => "Not measured yet".to_owned(),
        None => size(view.use_of(copy.id).own_bytes),
    }
}

fn locked_until(seen: &Seen<'_>, volume: &Volume) -> Option<u64> {
    volume.locked_until().filter(|until_s| *until_s > seen.now_s)
}

/// Why a snapshot is to stay.
fn marks(seen: &Seen<'_>, volume: &Volume) -> Html {
    html! {
        @if locked_until(seen, volume).is_some() { " " span.tag { "Locked" } }
        @if backups::store_of_base(seen.view, volume).is_some() { " " span.tag { "Kept for backups" } }
    }
}

/// The buttons that put a volume on a schedule.
fn schedule(seen: &Seen<'_>, volume: &Volume) -> Html {
    let address = |verb| format!("{}?{}", links::form(verb), links::query([("volume", volume.id.to_string())]));
    let has_other = seen.view.policies.iter().any(|own| !own.policy.covers(volume));
    html! { @if applies(seen, volume, "attach") {
        @if let Some(verb) = seen.may("policy", "add") { a.button href=(address(verb)) { "Schedule" } }
        @if let Some(verb) = seen.may("policy", "attach").filter(|_| has_other) { a.button href=(address(verb)) { "Add to policy" } }
    } }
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
                        @let volume = view.volume(mapping.volume);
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
            table.tree.stacked {
                thead { tr { th { "Name" } th.more { "Created" } th.n.more { "Removal frees" } th { span.unseen { "Actions" } } } }
                tbody {
                    tr { th scope="row" colspan="4" { b { (volume.name) } } }
                    @for (copy, depth) in rows.iter().take(SHOWN) {
                        @let is_snapshot = copy.snapshot_origin().is_some();
                        tr data-key=(copy.id) {
                            th.(if *depth == 1 { "in1" } else { "in2" }) scope="row" {
                                (links::to("volume", copy.id.0, &copy.name))
                                @if !is_snapshot { " " span.tag { "Clone" } }
                                (marks(seen, copy))
                            }
                            td data-title="Created" { (date(copy.created_s)) }
                            td.n data-title="Removal frees" { (frees(seen.view, copy)) }
                            td.n { @if is_snapshot {
                                (offer(seen, "volume", "clone", copy, "small")) (offer(seen, "snapshot", "restore", copy, "small"))
                                (offer(seen, "snapshot", "remove", copy, "small"))
                            } }
                        }
                    }
                }
            }
            @if rows.len() > SHOWN {
                p { a href=(links::list_of("snapshot", "volume", volume.id)) { "All its snapshots" } }
            }
        }
    };
    let counts = html! { span.quiet { (count(snapshots, "snapshot")) ", " (count(rows.len() - snapshots, "clone")) } };
    panel("Snapshots and clones", &counts, &body)
}
