//! One field of a row, as lists and the pages of objects show it.

use maud::{Html, html};
use mdm_api::command::SystemView;
use mdm_api::ids::VolumeId;
use mdm_view::cells::cell;
use mdm_view::rows::Row;
use serde_json::Value;

use crate::message::linked;
use crate::seen::Seen;
use crate::widgets::{Tone, bar, tag};
use crate::{host, links, words};

/// Objects of one field that are named.
const SHOWN: usize = 3;

/// What a row's object is called.
pub fn title(seen: &Seen<'_>, noun: &str, row: &Row) -> String {
    let needs_more = noun == "device" || row.field("name").is_null();
    let found = row.text("id").filter(|_| needs_more).and_then(|id| links::find(seen.view, noun, id));
    found.map_or_else(|| cell("name", row.field("name")), |(_, name)| name.into_owned())
}

/// What a field says, without its links.
pub fn text(key: &str, value: &Value) -> String {
    match (key, value.as_u64()) {
        ("used_percent", Some(percent)) => format!("{percent} %"),
        ("requests", Some(number)) => words::number(number),
        _ => cell(key, value),
    }
}

/// A link for a field whose name several objects can have, or have had. The record of the row's own object has the id.
fn by_id(view: &SystemView, row: &Row, key: &str) -> Option<Html> {
    if let ("volume", Some(identity), Some(name)) = (key, row.text("identity"), row.text("volume")) {
        let is_it = |own: &&mdm_api::model::Volume| {
            own.needs_protection() && own.identity(view.system.id).to_string() == identity
        };
        return Some(
            view.volumes.iter().find(is_it).map_or(html! { (name) }, |own| links::to("volume", own.id.0, name)),
        );
    }
    let id = links::id_of(row.text("id")?)?;
    let volume = view.volume(VolumeId(id));
    match key {
        "taken_of" => Some(links::volume(view, volume?.origin?.volume)),
        "volume" => {
            let job = view.jobs.iter().find(|job| job.id.0 == id)?;
            Some(view.volume(job.volume).map_or(html! { (job.volume_name) }, |own| links::volume(view, own.id)))
        }
        "storage_pool" => {
            let of_disk = || Some(view.devices.iter().find(|own| own.device.id.0 == id)?.device.pool);
            let of_trash = || Some(view.trash().iter().find(|own| own.id.0 == id)?.pool);
            Some(links::pool(view, volume.map(|own| own.pool).or_else(of_disk).or_else(of_trash)?))
        }
        "fault_set" => {
            Some(links::named(view, "fault-set", &view.sds.iter().find(|sds| sds.id.0 == id)?.fault_set?.to_string()))
        }
        _ => None,
    }
}

/// The kind of the objects that a field names.
fn noun_of(key: &str) -> Option<&str> {
    Some(match key {
        "sds" | "peer" | "replication" | "zone" | "project" => key,
        "storage_pool" => "storage-pool",
        "protection_domain" => "protection-domain",
        "data_servers" => "sds",
        "managers" => "mdm",
        "mapped_to" | "runner" | "clients" | "owner" | "standbys" => "sdc",
        "policies" => "policy",
        "groups" => "replication",
        "temporary_for_job" => "job",
        "volume" | "volumes" | "test_clones" => "volume",
        _ => return None,
    })
}

/// What a field says, with links to the objects that it names.
pub fn value(seen: &Seen<'_>, row: &Row, key: &str) -> Html {
    let (view, value) = (seen.view, row.field(key));
    if let Some(link) = by_id(view, row, key) {
        return link;
    }
    match (key, value, noun_of(key)) {
        ("connected", Value::Bool(true), _) => tag((Tone::Good, "Yes")),
        ("connected", Value::Bool(false), _) => tag((Tone::Bad, "No")),
        ("state", Value::String(state), _)
            if ["failed", "offline", "unavailable", "damaged", "unreachable"].contains(&state.as_str()) =>
        {
            tag((Tone::Bad, state))
        }
        ("state", Value::String(state), _) if let Some(tone) = host::tone(state) => tag((tone, &words::capital(state))),
        ("used_percent" | "full_percent", Value::Number(percent), _) => {
            html! { span.gauge { (bar(percent.as_u64().unwrap_or_default(), None)) (percent) " %" } }
        }
        ("at_s", ..) => html! { span.when { (text(key, value)) } },
        ("backups", Value::Number(count), _) if let Some(store) = row.text("name") => {
            html! { a href=(links::list_of("backup", "find", store)) { (count) } }
        }
        ("object" | "objects" | "message" | "remedy" | "detail" | "result" | "problem" | "error" | "notes", ..) => {
            linked(seen, &cell(key, value))
        }
        (_, Value::String(name), Some(noun)) => links::named(view, noun, name),
        (_, Value::Array(all), Some(noun)) if !all.is_empty() => html! {
            @for (place, one) in all.iter().enumerate().take(SHOWN) {
                @if place > 0 { ", " }
                (links::named(view, noun, [one, &one["sdc"], &one["name"]].into_iter().find_map(Value::as_str).unwrap_or("-")))
            }
            @if all.len() > SHOWN { " and " (all.len() - SHOWN) " more" }
        },
        _ => html! { (text(key, value)) },
    }
}
