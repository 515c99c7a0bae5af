//! What a form will do with the values that it has, said before it is done.

use maud::{Html, html};
use mdm_api::command::SystemView;
use mdm_api::ids::VolumeId;
use mdm_api::model::{Mapping, SdcKind, Volume};
use mdm_api::restore::{RestoreOrder, members_of};
use mdm_api::trash::FULL_PERCENT;
use mdm_view::rows::{date, size, span};
use mdm_view::space::pool_percent_without;

use super::{Form, choices};
use crate::hardware::holdings;
use crate::volume::children;
use crate::widgets::{advice, plain_panel};
use crate::words::count;
use crate::{backups, links};

/// Mappings and volumes that are named.
const SHOWN: usize = 20;

fn mapped(view: &SystemView, is_wanted: impl Fn(&Mapping) -> bool) -> impl Iterator<Item = &Mapping> {
    view.mappings.iter().filter(move |mapping| !mapping.revoked && is_wanted(mapping)).take(SHOWN)
}

fn must_unmap(view: &SystemView, volume: &Volume) -> Html {
    html! { @for mapping in mapped(view, |mapping| mapping.volume == volume.id) { " First unmap it from " (links::client(view, mapping.sdc)) "." } }
}

impl Form<'_> {
    fn volume_in(&self, name: &str) -> Option<&Volume> {
        let (id, _) = links::find(self.seen.view, "volume", self.given.text(name)?)?;
        self.seen.view.volume(VolumeId(id))
    }

    /// The new value of a field, if the user has changed it.
    fn changed(&self, name: &str) -> Option<String> {
        self.given.given(self.verb.arguments.iter().find(|argument| argument.name == name)?).into_iter().next()
    }
}

fn of_removal(form: &Form<'_>, volume: &Volume) -> Html {
    let view = form.seen.view;
    let keep_s =
        view.storage_pools.iter().find(|own| own.pool.id == volume.pool).map_or(0, |own| own.pool.trash_keep_s());
    let full = pool_percent_without(view, volume).filter(|percent| *percent >= FULL_PERCENT);
    html! {
        (links::volume(view, volume.id))
        @match (form.given.is_set("trash"), full) {
            (true, None) if keep_s > 0 => { " goes to the trash. It can be restored from there for " (span(keep_s)) "." }
            (true, Some(percent)) => { " is deleted for good, because a pool that is " (percent) " % full keeps no trash." }
            _ if volume.snapshot_origin().is_none() => {
                " is deleted for good, with " (size(view.use_of(volume.id).own_bytes)) " that no other volume has."
            }
            _ => {
                " is deleted for good."
                @if let Some(gain) = view.extra.snapshot_gains.get(&volume.id) { " That frees about " (size(gain.freed_bytes())) "." }
            }
        }
        @if let Some(store) = backups::store_of_base(view, volume) { " The backups in " (store) " stay, but the next one reads the whole volume." }
        @if let Some(copies) = children(view, volume).get(&volume.id) { " Its snapshots and clones stay (" (copies.len()) ")." }
        (must_unmap(view, volume))
    }
}

fn of_snapshot_restore(form: &Form<'_>, snapshot: &Volume) -> Html {
    let view = form.seen.view;
    let Some(volume) = form.volume_in("volume").or_else(|| view.volume(snapshot.origin?.volume)) else {
        return html! {};
    };
    html! {
        li {
            (links::volume(view, volume.id)) " gets the content of " (links::volume(view, snapshot.id)) ", of " (date(snapshot.created_s)) "."
            (must_unmap(view, volume))
        }
        li {
            @if form.given.is_set("discard") && !form.given.is_set("keep-as") { b { "The present data of " (volume.name) " is deleted for good." } }
            @else { "The present data of " (volume.name) " is kept as a new snapshot." }
        }
        @if snapshot.size_bytes != volume.size_bytes {
            li { (volume.name) (if snapshot.size_bytes < volume.size_bytes { " shrinks" } else { " grows" }) " from " (size(volume.size_bytes)) " to " (size(snapshot.size_bytes)) "." }
        }
    }
}

fn of_volume(form: &Form<'_>, volume: &Volume) -> Html {
    let view = form.seen.view;
    let name = links::volume(view, volume.id);
    let chosen = form.given.text("sdc").and_then(|sdc| links::find(view, "sdc", sdc)).map(|(id, _)| id);
    let users =
        || mapped(view, move |mapping| mapping.volume == volume.id && chosen.is_none_or(|sdc| sdc == mapping.sdc.0));
    html! {
        @match form.verb.verb {
            "remove" => li { (of_removal(form, volume)) },
            "restore" => (of_snapshot_restore(form, volume)),
            "unmap" => @for mapping in users() {
                li { (links::client(view, mapping.sdc)) " loses " (name) " at once. Programs that use it there get I/O errors." }
            },
            "set-access" | "set-access-limit" => @for mapping in users() {
                li { "The device of " (name) " on " (links::client(view, mapping.sdc)) " is replaced. Unmount it there first." }
            },
            "rename" => @for mapping in users() {
                li { "The path " code { "/dev/ashlar/" (volume.name) } " on " (links::client(view, mapping.sdc)) " changes too." }
            },
            "map" if form.given.is_set("allow-multiple") => @for mapping in mapped(view, |mapping| mapping.volume == volume.id) {
                li { (links::client(view, mapping.sdc)) " keeps " (name) " too. A file system such as ext4 is destroyed if two hosts mount it." }
            },
            verb @ ("add" | "backup") => @if let Some(keep) = form.changed("keep") {
                li { "Only the newest " (keep) (if verb == "add" { " snapshots of this series of " } else { " backups of " }) (name) " stay. Older ones are deleted for good." }
            },
            _ => {}
        }
    }
}

/// What a replacement does to each volume of the backup's set.
fn of_backup_restore(form: &Form<'_>) -> Html {
    let Some((_, named, all)) = choices::backups(form).next() else { return html! {} };
    if !form.given.is_set("replace") {
        return html! { li { "The backup has " (named.volume()) " as it was at " (date(named.taken_s)) ", with a size of " (size(named.size_bytes)) "." } };
    }
    let (view, only) = (form.seen.view, Vec::from_iter(form.given.texts("only").map(str::to_owned)));
    let mut order = RestoreOrder { only, ..RestoreOrder::default() };
    if let Err(refusal) =
        order.choose(named, all).and_then(|()| order.follow_renames(view.system.id, view.volumes.iter()))
    {
        return html! { li { "The volumes cannot be replaced. " (refusal.message) "." } };
    }
    let present = |name: &str| view.volumes.iter().find(|volume| volume.needs_protection() && volume.name == name);
    let taken_s =
        |id: &str| members_of(named, all).iter().find(|own| own.id == id).map_or(named.taken_s, |own| own.taken_s);
    html! {
        @for restored in &order.volumes {
            li { @match present(&restored.name) {
                Some(volume) => {
                    (links::volume(view, volume.id)) " gets back its content of " (date(taken_s(&restored.backup)))
                    ". Its present data goes to the trash." (must_unmap(view, volume))
                }
                None => { (restored.name) " is created with its content of " (date(taken_s(&restored.backup))) "." }
            } }
        }
    }
}

fn of_disks(form: &Form<'_>) -> Html {
    let (given, is_forced) = (form.given, form.given.is_set("force"));
    let zeroing = html! { "erase it on its host with " code { "blkdiscard --zeroout" } " before you give it away." };
    html! {
        @if given.is_set("erase") { li { b { "All that is on " (given.text("path").unwrap_or_default()) " now is lost for good." } } }
        @if form.verb.verb != "add" {
            @if is_forced { li { b { "Nothing is copied first." } " Data has fewer copies until they are rebuilt." } }
            @else { li { "Its data is copied to other disks first, and all volumes stay in use." } }
            @if is_forced || given.is_set("keep-data") { li { "Data stays readable on a disk that leaves: " (zeroing) } }
            @else { li { "A disk is erased once it is empty. One that is offline or has failed is not: " (zeroing) } }
        }
        @for text in given.texts("accept-loss").filter(|text| !text.is_empty()) {
            li { b { "Data of " (links::named(form.seen.view, "volume", text)) " can be lost for good." } }
        }
    }
}

fn of_pool(form: &Form<'_>) -> Html {
    let number = |name| form.changed(name).and_then(|text| text.parse::<u8>().ok());
    let Some(pool) =
        form.seen.view.storage_pools.iter().map(|own| &own.pool).find(|pool| Some(pool.id.0) == form.subject())
    else {
        return html! {};
    };
    let min_in_sync = number("min-in-sync").or(number("copies").map(|copies| copies.saturating_sub(1).min(2)));
    html! {
        @match number("copies") {
            Some(copies) if copies < pool.copies => li { "Only " (copies) " of the " (pool.copies) " copies of all data stay." },
            Some(copies) => li { "All data gets " (copies) " copies. That takes as long as a rebuild." },
            None => {}
        }
        @match min_in_sync {
            Some(1) => li { "Writes go on with one copy. If its disk fails meanwhile, they are lost." },
            Some(count) => li { "Writes wait while fewer than " (count) " copies are in sync." },
            None => {}
        }
        @if form.given.is_set("keep-for") && form.given.needs_confirmation(form.verb) {
            li { "Volumes that have been in the trash for longer than that are deleted for good." }
        }
    }
}

fn of_trash(form: &Form<'_>) -> Html {
    let (view, chosen) = (form.seen.view, form.given.targets(form.verb));
    let all = Vec::from_iter(
        view.trash().iter().filter(|own| chosen.is_empty() || chosen.contains(&own.id.to_string().as_str())),
    );
    html! {
        @for own in all.iter().take(SHOWN) { li { (links::to("trash", own.id.0, &own.name)) " is deleted for good, with " (size(own.data_bytes)) " of data." } }
        @if all.len() > SHOWN { li { "So are " (all.len() - SHOWN) " more." } }
    }
}

pub fn of(form: &Form<'_>) -> Html {
    let (seen, verb, given, view) = (form.seen, form.verb, form.given, form.seen.view);
    let targets = given.targets(verb);
    let ids = |noun| targets.iter().filter_map(move |id| links::find(view, noun, id)).map(|(id, _)| id);
    let loses = |mapping: &Mapping| {
        html! { li { (links::client(view, mapping.sdc)) " cannot use " (links::volume(view, mapping.volume)) " until it has joined again." } }
    };
    let is_off = |mapping: &Mapping| view.sdcs.iter().any(|client| client.sdc.id == mapping.sdc && !client.connected);
    let effects = html! {
        @match (verb.noun, verb.verb) {
            ("volume" | "snapshot", _) => @for volume in ids("volume").filter_map(|id| view.volume(VolumeId(id))) { (of_volume(form, volume)) },
            ("backup", "restore") => (of_backup_restore(form)),
            ("trash", "empty") => (of_trash(form)),
            ("storage-pool", "set" | "set-trash") => (of_pool(form)),
            ("device", "add" | "replace" | "remove") | ("sds", "remove") => (of_disks(form)),
            ("policy", "set") if given.needs_confirmation(verb) => li { "The next run deletes the snapshots or backups that the policy no longer keeps." },
            ("policy", "detach") if given.is_set("remove-snapshots") => @if let Some(volume) = form.volume_in("volume") {
                li { "The snapshots that the policy has taken of " (links::volume(view, volume.id)) " are deleted for good." }
            },
            ("sdc", "reset") => @for mapping in mapped(view, |mapping| ids("sdc").any(|id| id == mapping.sdc.0)) { (loses(mapping)) },
            ("system", "drop-former-authority") => {
                li { "Daemons that were off since the authority was replaced are shut out. These are disconnected now: "
                    (count(view.sds.iter().filter(|sds| !sds.connected).count(), "sds")) ", "
                    (count(view.sdcs.iter().filter(|client| !client.connected && client.sdc.kind() != SdcKind::NvmeHost).count(), "sdc")) "." }
                @for mapping in mapped(view, is_off) { (loses(mapping)) }
            }
            ("system", "rotate-authority") => li { "All volumes stay in use. Browsers and tools need the new authority's certificate." },
            // The help of an option says what it loses.
            _ => @for argument in verb.arguments.iter().filter(|own| own.name != "end" && given.loses_by(verb, own)) {
                li { (crate::message::in_form(seen, Some(verb), &crate::words::sentence(argument.help))) }
            },
        }
    };
    html! {
        @if !effects.clone().into_string().is_empty() { ul.effects { (effects) } }
        @if let Some(answer) = seen.answers.advice.as_ref().filter(|answer| !answer.message.is_empty()) { (advice(seen, answer)) }
        @if !seen.answers.places.is_empty() && verb.verb != "rename" { (plain_panel("Volumes on this disk", &holdings(view, &seen.answers.places))) }
    }
}
