//! The page of one object: its alerts, what matters about its kind, its charts, its actions, and last all its fields.

use maud::{Html, html};
use mdm_api::ids::{FaultSetId, SdsId, ZoneId};
use mdm_api::verbs::{self, VERBS};
use mdm_view::hosts;

use crate::cell::value;
use crate::chart::performance;
use crate::frame::Content;
use crate::history::Range;
use crate::offers::applies;
use crate::page::is_action;
use crate::seen::Seen;
use crate::widgets::{actions, fact, plain_panel, problems, tag};
use crate::{hardware, host, jobs, links, places, replication, volume, words};

/// What a kind of object has of its own.
#[derive(Default)]
pub struct Sheet {
    /// In place of its name.
    pub title: Option<String>,
    pub state: Html,
    /// Its daily actions.
    pub tools: Html,
    /// The object that it belongs to: name and address.
    pub above: Option<(String, String)>,
    /// Above the charts.
    pub parts: Vec<Html>,
    pub chart_note: &'static str,
    /// Below the charts.
    pub below: Html,
    /// The verbs that have a button elsewhere on the page, or no use there.
    pub offered: &'static [&'static str],
}

fn sheet(seen: &Seen<'_>, noun: &str, id: u64) -> Option<Sheet> {
    let view = seen.view;
    match noun {
        "volume" => view.volumes.iter().find(|one| one.id.0 == id).map(|one| volume::sheet(seen, one)),
        "device" => view.devices.iter().find(|one| one.device.id.0 == id).map(|one| hardware::disk(seen, one)),
        "sds" => view.sds.iter().find(|one| one.id.0 == id).map(|one| hardware::server(seen, one)),
        "host" => hosts::of(view, SdsId(id)).map(|one| host::sheet(seen, &one)),
        "storage-pool" => {
            view.storage_pools.iter().find(|one| one.pool.id.0 == id).map(|one| hardware::pool(seen, one))
        }
        "sdc" | "nvme-host" => view.sdcs.iter().find(|one| one.sdc.id.0 == id).map(|one| hardware::client(seen, one)),
        "zone" => Some(places::zone(seen, ZoneId(id))),
        "fault-set" => Some(places::fault_set(seen, FaultSetId(id))),
        "sdt" => {
            view.nvme.targets.iter().find(|one| one.target.id.0 == id).map(|one| hardware::target(seen, &one.target))
        }
        "job" => view.jobs.iter().find(|one| one.id.0 == id).map(|one| jobs::job(seen, one)),
        "replication" => {
            view.replication.groups.iter().find(|one| one.group.id.0 == id).map(|one| replication::sheet(seen, one))
        }
        "policy" => view.policies.iter().find(|one| one.policy.id.0 == id).map(|one| jobs::policy(seen, one)),
        "mdm" => {
            let member = view.cluster.members.iter().find(|one| one.mdm.id.0 == id)?;
            Some(Sheet { state: tag(hardware::manager_state(view, member)), ..Sheet::default() })
        }
        _ => None,
    }
}

pub fn content(seen: &Seen<'_>, noun: &str, id: &str, range: Range) -> Content {
    // A snapshot is a volume.
    let noun = match noun {
        "snapshot" => "volume",
        "sdc" if links::find(seen.view, "nvme-host", id).is_some() => "nvme-host",
        noun => noun,
    };
    if let Some(refusal) = seen.refusal(noun) {
        return refusal;
    }
    let (row, number) =
        (seen.rows(noun).into_iter().find(|row| row.text("id") == Some(id)), u64::from_str_radix(id, 16));
    let (Some(row), Ok(number)) = (row, number) else {
        let gone = html! { p { "This " (words::one(noun)) " does not exist any more. " a href=(links::list(noun)) { "Show the others." } } };
        return Content::new("Not found", vec![gone]);
    };
    let own = sheet(seen, noun, number);
    let details =
        html! { dl.facts.fields { @for (key, _) in &row.0 { (fact(&words::field(key), value(seen, &row, key))) } } };
    let details = match &own {
        Some(own) if !own.parts.is_empty() => html! { details.panel { summary { "All fields" } (details) } },
        _ => plain_panel("Fields", &details),
    };
    let own = own.unwrap_or_default();
    let verbs = VERBS.iter().filter(|verb| verb.noun == noun && is_action(verb) && seen.allows(verb));
    let verbs = verbs.filter(|verb| {
        verb.arguments.iter().any(|argument| argument.positional)
            && (verb.noun, verb.verb) != ("replication", "add")
            && !own.offered.contains(&verb.verb)
    });
    let volume = seen.view.volumes.iter().find(|one| noun == "volume" && one.id.0 == number);
    let verbs = verbs.filter(|verb| volume.is_none_or(|volume| applies(seen, volume, verb.verb)));
    let is_snapshot = volume.is_some_and(|volume| volume.snapshot_origin().is_some());
    let verbs = verbs
        .map(|verb| verbs::find("snapshot", "remove").filter(|_| is_snapshot && verb.verb == "remove").unwrap_or(verb));
    let verbs: Vec<_> = verbs.map(|verb| (verb, links::form_for(verb, id))).collect();
    let actions = html! { @if !verbs.is_empty() { (plain_panel("Other actions", &actions(seen, verbs))) } };
    let host = if noun == "host" { hosts::of(seen.view, SdsId(number)) } else { None };
    let ids = host.map_or(vec![number], |host| host.processes().iter().map(|sds| sds.id.0).collect());
    let mut parts =
        vec![problems(seen, 5, |alert| ids.iter().any(|id| crate::message::mentions(seen.view, &alert.object, *id)))];
    let is_generic = own.parts.is_empty();
    parts.extend(own.parts);
    parts.extend([performance(seen, range, own.chart_note), own.below]);
    parts.extend(if is_generic { [details, actions] } else { [actions, details] });
    let crumbs = own.above.into_iter().collect();
    let named = links::find(seen.view, noun, id).map(|(_, name)| name.into_owned());
    let title =
        own.title.or(named).or(row.text("name").map(str::to_owned)).unwrap_or_else(|| words::capital(words::one(noun)));
    Content { crumbs, state: own.state, tools: own.tools, ..Content::new(&title, parts) }
}
