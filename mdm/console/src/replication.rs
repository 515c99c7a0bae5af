//! The page of a replication group, and what the page of a volume says about its group.

use maud::{Html, html};
use mdm_api::command::SystemView;
use mdm_api::model::Volume;
use mdm_api::replication::{GroupState, GroupView, Role};
use mdm_view::replication::{cut_notes, group_of, members, peer_name, role};
use mdm_view::rows::{moment, span};

use crate::links;
use crate::object::Sheet;
use crate::seen::Seen;
use crate::widgets::{Tone, action, fact, plain_panel, tag};
use crate::words::{capital, sentence};

pub fn sheet(seen: &Seen<'_>, own: &GroupView) -> Sheet {
    let (view, group) = (seen.view, &own.group);
    let facts = html! {
        @for text in [&own.detail, &own.remedy].into_iter().filter(|text| !text.is_empty()) { p { (crate::message::linked(seen, &sentence(text))) } }
        dl.facts {
            (fact("This system", capital(role(group))))
            (fact("Peer", links::to("peer", group.peer.0, peer_name(view, group))))
            @if let (Some(point), Some(age_s)) = (own.recovery, own.age_s) {
                (fact("Recovery point", format!("{}, {} ago", moment(point.taken_s), span(age_s))))
            }
            (fact("Objective", format!("{}, with a cut every {}", span(group.settings.rpo_s), span(group.settings.period_s))))
            @for volume in members(view, group) { (fact("Volume", links::to("volume", volume.id.0, &volume.name))) }
        }
    };
    let cuts = html! {
        @if group.cuts.is_empty() { p.quiet { "There are none yet." } }
        dl.facts { @for cut in group.cuts.iter().rev() {
            (fact(&cut.id.number.to_string(), [vec![moment(cut.taken_s)], cut_notes(group, cut)].concat().join(", ")))
        } }
    };
    let tone = match own.state {
        GroupState::Ok => Tone::Good,
        GroupState::FirstCopy | GroupState::Paused | GroupState::Changing => Tone::Weak,
        _ => Tone::Bad,
    };
    let toggle = if group.pause.is_some() { "resume" } else { "pause" };
    // The verbs that only the other role has are left out.
    let (daily, offered): (Vec<_>, &[_]) = match group.role {
        Role::Target => (
            vec!["test", "switchover", "failover", toggle],
            &[
                "test",
                "switchover",
                "failover",
                "pause",
                "resume",
                "sync",
                "set",
                "add-volume",
                "remove-volume",
                "follow",
                "open",
            ],
        ),
        Role::OutOfDate => (
            vec!["follow"],
            &["follow", "test", "freeze", "unfreeze", "sync", "set", "add-volume", "remove-volume", "switchover"],
        ),
        Role::HandingOver { .. } | Role::GivingBack | Role::TakingOver { .. } => (
            vec!["switchover", "failover"],
            &["switchover", "failover", "test", "freeze", "unfreeze", "follow", "sync"],
        ),
        Role::Source if own.state == GroupState::FailedOver => {
            (Vec::new(), &["sync", "switchover", "test", "freeze", "unfreeze", "follow"])
        }
        Role::Source => (
            vec!["sync", "set", "switchover", toggle],
            &["sync", "set", "switchover", "pause", "resume", "failover", "test", "freeze", "unfreeze", "follow"],
        ),
    };
    Sheet {
        state: tag((tone, &capital(own.state.word()))),
        tools: html! { @for verb in daily { (action(seen, "replication", verb, group.id, "")) } },
        parts: vec![html! { div.columns { (plain_panel("Replication", &facts)) (plain_panel("Cuts", &cuts)) } }],
        offered,
        ..Sheet::default()
    }
}

/// A volume's group.
pub fn facts_of_volume(view: &SystemView, volume: &Volume) -> Html {
    html! { @if let Some(GroupView { group, state, .. }) = group_of(view, volume) {
        (fact("Replication", html! { (links::to("replication", group.id.0, &group.name)) ", " (role(group)) ", " (state.word()) }))
    } }
}
