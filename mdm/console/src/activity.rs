//! What is wrong now, and what was wrong lately.

use maud::html;
use mdm_view::rows::moment;

use crate::frame::Content;
use crate::links;
use crate::message::linked;
use crate::seen::Seen;
use crate::widgets::{Tone, notice, panel, problems, tag};
use crate::words::{capital, sentence};

const ALERTS_SHOWN: usize = 50;
const EVENTS_SHOWN: usize = 10;

pub fn content(seen: &Seen<'_>) -> Content {
    let (view, events) = (seen.view, &seen.answers.events);
    let alerts = html! {
        @if view.alerts.is_empty() { (notice(Tone::Good, &html! { "There are no alerts." })) }
        (problems(seen, ALERTS_SHOWN, |_| true))
    };
    let latest = html! {
        @if events.is_empty() { p.quiet { "Nothing has happened yet." } } @else {
            ul.actions {
                @for event in events.iter().rev().take(EVENTS_SHOWN) {
                    li {
                        div {
                            h3 { (linked(seen, &capital(&event.alert.object))) " " small { (moment(event.at_s)) } }
                            p { (linked(seen, &sentence(&event.alert.message))) }
                        }
                        (tag(if event.is_over { (Tone::Good, "Ended") } else { (Tone::of(event.alert.severity), "Began") }))
                    }
                }
            }
        }
    };
    Content::new(
        "Activity",
        vec![alerts, panel("Latest events", &html! { a href=(links::list("event")) { "All events" } }, &latest)],
    )
}
