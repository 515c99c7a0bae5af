//! The pages of zones and fault sets, which list their servers.

use maud::{Html, html};
use mdm_api::command::SystemView;
use mdm_api::ids::{FaultSetId, ZoneId};
use mdm_api::model::Sds;
use mdm_api::zone::ZoneState;

use crate::hardware::{maintenance_tools, server_state};
use crate::links;
use crate::object::Sheet;
use crate::seen::Seen;
use crate::widgets::{Tone, action, creation, plain_panel, tag};
use crate::words::capital;

fn servers(view: &SystemView, is_meant: impl Fn(&Sds) -> bool) -> Html {
    let all = Vec::from_iter(view.sds.iter().filter(|sds| is_meant(sds)));
    let body = html! {
        @if all.is_empty() { p.quiet { "There are none." } } @else {
            ul.stack { @for sds in all { li data-key=(sds.id) { div.row.apart { (links::to("sds", sds.id.0, &sds.name)) (tag(server_state(sds))) } } } }
        }
    };
    plain_panel("Servers", &body)
}

fn state(view: &SystemView, zone: ZoneId) -> Html {
    let tone = |state| match state {
        ZoneState::Online => Tone::Good,
        ZoneState::InMaintenance => Tone::Weak,
        ZoneState::Offline => Tone::Bad,
    };
    html! {
        @if let Some(state) = view.zone_state(zone) { (tag((tone(state), &capital(state.words())))) }
        @if view.system.zones.preferred == Some(zone) { " " span.tag { "Preferred" } }
    }
}

/// All zones, for the page of the servers. Empty if there are none.
pub fn zones(view: &SystemView) -> Html {
    let all = &view.system.zones.names;
    let body = html! {
        p { (mdm_view::zones::status(view)) }
        ul.row { @for (zone, name) in all { li { (links::to("zone", zone.0, name)) " " (state(view, *zone)) } } }
    };
    html! { @if !all.is_empty() { (plain_panel("Zones", &body)) } }
}

pub fn zone(seen: &Seen<'_>, zone: ZoneId) -> Sheet {
    let view = seen.view;
    let is_in_maintenance = view.zone_state(zone).map(|state| state == ZoneState::InMaintenance);
    let tools = html! {
        @if let Some(is_all) = is_in_maintenance { (maintenance_tools(seen, "zone", zone, (is_all, is_all))) }
        (action(seen, "zone", "set", zone, "")) (creation(seen, "zone", "leave", &[], ""))
        @if view.system.zones.preferred == Some(zone) { (creation(seen, "zone", "prefer-none", &[], "")) }
        @else { (action(seen, "zone", "prefer", zone, "")) }
    };
    Sheet {
        state: state(view, zone),
        tools,
        parts: vec![html! { p { (mdm_view::zones::status(view)) } }, servers(view, |sds| sds.zone == Some(zone))],
        offered: &["maintenance", "set", "leave", "prefer"],
        ..Sheet::default()
    }
}

pub fn fault_set(seen: &Seen<'_>, set: FaultSetId) -> Sheet {
    Sheet { parts: vec![servers(seen.view, |sds| sds.fault_set == Some(set))], ..Sheet::default() }
}
