//! Buttons that fill in a field which would otherwise be typed: a blank disk for a path, a larger size for a volume.

use maud::{Html, html};
use mdm_api::command::SystemView;
use mdm_api::disk::BlankDisk;
use mdm_api::ids::{SdsId, VolumeId};
use mdm_api::verbs::{Argument, Verb};
use mdm_view::rows::size;

use super::Typed;
use crate::links;

/// Disks that a form offers. A server's own page leads to all of its disks.
const DISKS_SHOWN: usize = 32;

/// The suggestions for an argument. `target`: the id of the form's object, if it has exactly one.
pub fn of(view: &SystemView, verb: &Verb, argument: &Argument, given: &Typed, target: Option<u64>) -> Html {
    match (verb.noun, verb.verb, argument.name) {
        ("volume", "resize", "size") => {
            let volume = target.and_then(|id| view.volume(VolumeId(id)));
            html! { @if let Some(volume) = volume { (sizes(volume.size_bytes)) } }
        }
        ("device", "replace", "path") => {
            let old = view.devices.iter().find(|disk| Some(disk.device.id.0) == target);
            html! { @if let Some(old) = old { (disks(view, Some(old.device.sds))) } }
        }
        ("device", "add", "path") => {
            disks(view, given.text("sds").and_then(|sds| links::find(view, "sds", sds)).map(|(id, _)| SdsId(id)))
        }
        _ => html! {},
    }
}

/// A size as its number and its unit in a form.
fn number_and_unit(bytes: u64) -> (u64, &'static str) {
    let mib = bytes.div_ceil(1 << 20);
    if mib.is_multiple_of(1024) { (mib >> 10, "GiB") } else { (mib, "MiB") }
}

fn sizes(bytes: u64) -> Html {
    let step = if bytes >= 8 << 30 { 1 << 30 } else { 8 << 20 };
    let mut larger = [bytes / 4, bytes / 2, bytes].map(|more| (bytes + more).next_multiple_of(step)).to_vec();
    larger.dedup();
    html! {
        div.row.scripted role="group" aria-label="Suggested sizes" {
            @for bytes in larger {
                @let (number, unit) = number_and_unit(bytes);
                button type="button" data-fill=(links::query([("size", number.to_string().as_str()), ("size-unit", unit)])) { (size(bytes)) }
            }
        }
    }
}

/// A blank disk, as people recognise it.
pub fn describe(disk: &BlankDisk) -> Html {
    html! { code { (disk.path) } ", " (size(disk.size_bytes)) @if !disk.label.is_empty() { ", " (disk.label) } }
}

/// The blank disks of one server, or of all.
fn disks(view: &SystemView, server: Option<SdsId>) -> Html {
    let blank = view.blank_disks.iter().filter(|(sds, _)| server.is_none_or(|server| server == *sds));
    let blank: Vec<_> = blank.take(DISKS_SHOWN).collect();
    html! {
        @if blank.is_empty() { p.quiet { "No blank disk was found. A new one appears within ten seconds: reload this page." } } @else {
            div.offers.scripted role="group" aria-label="Blank disks" {
                @for (sds, disk) in blank {
                    @let id = sds.to_string();
                    button type="button" data-fill=(links::query([("sds", &id), ("path", &disk.path)])) {
                        b { "Use" } " " (describe(disk))
                        @if server.is_none() { " on " (links::find(view, "sds", &id).unwrap_or_default().1) }
                    }
                }
            }
        }
    }
}
