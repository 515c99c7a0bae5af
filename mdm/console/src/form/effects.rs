//! What an action will do to which volumes, said before it is done.

use maud::{Html, html};
use mdm_api::command::SystemView;
use mdm_api::model::{Mapping, SdcKind, Volume};
use mdm_api::restore::{RestoreOrder, members_of};
use mdm_api::verbs::Verb;
use mdm_view::rows::{date, size};

use super::Typed;
use crate::hardware::holdings;
use crate::links;
use crate::seen::Seen;
use crate::volume::{children, used};
use crate::widgets::{advice, plain_panel};
use crate::words::count;

/// Mappings that are named.
const SHOWN: usize = 20;

fn mapped(view: &SystemView, is_wanted: impl Fn(&Mapping) -> bool) -> impl Iterator<Item = &Mapping> {
    view.mappings.iter().filter(move |mapping| !mapping.revoked && is_wanted(mapping)).take(SHOWN)
}

fn must_unmap(view: &SystemView, volume: &Volume) -> Html {
    html! { @for mapping in mapped(view, |mapping| mapping.volume == volume.id) { " First unmap it from " (links::client(view, mapping.sdc)) "." } }
}

fn of_volume(view: &SystemView, verb: &Verb, given: &Typed, volume: &Volume) -> Html {
    let (name, (own, _)) = (links::volume(view, volume.id), used(view, volume.id));
    let chosen = given.text("sdc").and_then(|sdc| links::find(view, "sdc", sdc)).map(|(id, _)| id);
    let users =
        || mapped(view, move |mapping| mapping.volume == volume.id && chosen.is_none_or(|sdc| sdc == mapping.sdc.0));
    html! {
        @match verb.verb {
            "remove" => li {
                (name) " is deleted for good, with " (size(own)) " that no other volume has."
                @if verb.noun == "volume" { " Choose Trash to keep it for a while." }
                @if let Some(copies) = children(view, volume).get(&volume.id) { " Its snapshots and clones stay (" (copies.len()) ")." }
                (must_unmap(view, volume))
            },
            "restore" => @if let Some(origin) = volume.origin.and_then(|origin| links::record(view, origin.volume)) {
                li { (links::volume(view, origin.id)) " gets back its content of " (date(volume.created_s)) "." (must_unmap(view, origin)) }
            },
            "unmap" => @for mapping in users() {
                li { (links::client(view, mapping.sdc)) " loses " (name) " at once. Programs that use it there get I/O errors." }
            },
            "set-access" | "set-access-limit" => @for mapping in users() {
                li { "The device of " (name) " on " (links::client(view, mapping.sdc)) " is replaced. Unmount it there first." }
            },
            "rename" => @for mapping in users() {
                li { "The path " code { "/dev/ashlar/" (volume.name) } " on " (links::client(view, mapping.sdc)) " changes too." }
            },
            _ => {}
        }
    }
}

/// What a replacement would do to each volume of the backup's set.
fn of_restore(seen: &Seen<'_>, store: Option<&str>, targets: &[&str]) -> Html {
    let stores = seen.answers.catalogues.iter().filter(|own| store.is_none_or(|store| own.store == store));
    let mut catalogues = stores.filter_map(|own| {
        Some((own.backups.iter().find(|backup| targets.contains(&backup.id.as_str()))?, &own.backups))
    });
    let Some((named, all)) = catalogues.next() else { return html! {} };
    let (mut order, view) = (RestoreOrder::default(), seen.view);
    if let Err(refusal) =
        order.choose(named, all).and_then(|()| order.follow_renames(view.system.id, view.volumes.iter()))
    {
        return html! { li { "The whole set cannot be replaced. " (refusal.message) "." } };
    }
    let present = |name: &str| view.volumes.iter().find(|volume| volume.needs_protection() && volume.name == name);
    html! {
        @for (restored, backup) in order.volumes.iter().zip(members_of(named, all)) {
            li {
                "With Replace, "
                @match present(&restored.name) {
                    Some(volume) => {
                        (links::volume(view, volume.id)) " gets back its content of " (date(backup.taken_s))
                        ". Its present data goes to the trash." (must_unmap(view, volume))
                    }
                    None => { (restored.name) " is created with its content of " (date(backup.taken_s)) "." }
                }
            }
        }
    }
}

const ERASURE: &str = "A disk is erased once it is empty, unless you keep its data. One that is offline, has failed or is removed by force \
                       is not: erase it on its host with blkdiscard --zeroout.";

pub fn of(seen: &Seen<'_>, verb: &Verb, given: &Typed, targets: &[&str]) -> Html {
    let view = seen.view;
    let ids = |noun| targets.iter().filter_map(move |id| links::find(view, noun, id)).map(|(id, _)| id);
    let loses = |mapping: &Mapping| {
        html! {
            li { (links::client(view, mapping.sdc)) " cannot use " (links::volume(view, mapping.volume)) " until it has joined again." }
        }
    };
    let is_off = |mapping: &Mapping| view.sdcs.iter().any(|client| client.sdc.id == mapping.sdc && !client.connected);
    let effects = html! {
        @match (verb.noun, verb.verb) {
            ("volume" | "snapshot", _) => @for volume in ids("volume").filter_map(|id| view.volumes.iter().find(|one| one.id.0 == id)) {
                (of_volume(view, verb, given, volume))
            },
            ("backup", "restore") => (of_restore(seen, given.text("from"), targets)),
            ("sdc", "reset") => @for mapping in mapped(view, |mapping| ids("sdc").any(|id| id == mapping.sdc.0)) { (loses(mapping)) },
            ("system", "drop-former-authority") => {
                li { "Daemons that were off since the authority was replaced are shut out. These are disconnected now: "
                    (count(view.sds.iter().filter(|sds| !sds.connected).count(), "sds")) ", "
                    (count(view.sdcs.iter().filter(|client| !client.connected && client.sdc.kind() != SdcKind::NvmeHost).count(), "sdc")) "." }
                @for mapping in mapped(view, is_off) { (loses(mapping)) }
            }
            ("system", "rotate-authority") => li { "All volumes stay in use. Browsers and tools need the new authority's certificate." },
            ("device", "replace") => {
                li { "The old disk's data is copied first, and all volumes stay in use." }
                li { (ERASURE) }
            }
            ("device" | "sds", "remove") => li { (ERASURE) },
            _ => {}
        }
    };
    html! {
        @if !effects.clone().into_string().is_empty() { ul.effects { (effects) } }
        @if let Some(answer) = seen.answers.advice.as_ref().filter(|answer| !answer.message.is_empty()) { (advice(seen, answer)) }
        @if !seen.answers.places.is_empty() && verb.verb != "rename" { (plain_panel("Volumes on this disk", &holdings(view, &seen.answers.places))) }
    }
}
