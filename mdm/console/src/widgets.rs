//! Pieces that many pages have.

use maud::{Html, html};
use mdm_api::advice::{Advice, Finding};
use mdm_api::command::{Alert, Severity};
use mdm_api::verbs::Verb;
use mdm_view::rows::date;

use crate::links;
use crate::message::{in_form, linked};
use crate::page::is_action;
use crate::seen::Seen;
use crate::words::{self, capital, sentence};

/// How something does. Its colour is always accompanied by a word.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Tone {
    Bad,
    Weak,
    Good,
}

impl Tone {
    pub fn class(self) -> &'static str {
        ["bad", "weak", "good"][self as usize]
    }

    pub fn of(severity: Severity) -> Self {
        if severity == Severity::Critical { Self::Bad } else { Self::Weak }
    }
}

pub fn tag((tone, word): (Tone, &str)) -> Html {
    html! { span.tag.(tone.class()) { (word) } }
}

pub fn icon(tone: Tone) -> Html {
    let path = if tone == Tone::Good { "M4 12.5 9.5 18 20 6.5" } else { "M12 4v10M12 19.5v.5" };
    html! { svg.icon.(tone.class()) viewBox="0 0 24 24" aria-hidden="true" { path d=(path) {} } }
}

pub fn notice(tone: Tone, text: &Html) -> Html {
    html! { div.notice.(tone.class()) role=(if tone == Tone::Good { "status" } else { "alert" }) { (icon(tone)) div { (text) } } }
}

/// A section with a title, and something beside the title.
pub fn panel(title: &str, beside: &Html, body: &Html) -> Html {
    html! { section.panel aria-label=(title) { div.row.apart { h2 { (title) } (beside) } (body) } }
}

pub fn plain_panel(title: &str, body: &Html) -> Html {
    panel(title, &html! {}, body)
}

/// One entry of a `dl.facts`.
pub fn fact(title: &str, text: impl maud::ToHtml) -> Html {
    html! { div { dt { (title) } dd { (text) } } }
}

/// A part of a whole, in percent.
pub fn percent(part: u64, whole: u64) -> u64 {
    (u128::from(part) * 100 / u128::from(whole.max(1))).min(100) as u64
}

/// From how full on a bar has the colour of a warning, in percent.
pub const FILLING: u64 = 80;

/// How full something is. What lies beyond `reserve` percent should stay free.
pub fn bar(percent: u64, reserve: Option<u64>) -> Html {
    html! {
        svg.bar role="img" aria-label={ (percent) " % used" } {
            @if let Some(from) = reserve { rect.reserve x={ (from) "%" } width={ (100 - from) "%" } height="100%" {} }
            rect.filling[percent >= FILLING] width={ (percent) "%" } height="100%" {}
        }
    }
}

/// A button that leads to the form of a verb for an object, if the user's role allows the verb.
pub fn action(seen: &Seen<'_>, noun: &str, verb: &str, id: impl ToString, class: &str) -> Html {
    html! { @if let Some(verb) = seen.may(noun, verb) { (button(verb, &links::form_for(verb, id), class)) } }
}

/// The same for a verb that creates something, with fields that are filled in.
pub fn creation(seen: &Seen<'_>, noun: &str, verb: &str, given: &[(&str, String)], class: &str) -> Html {
    let query = links::query(given.iter().map(|(name, value)| (name, value)));
    let address = |verb| if given.is_empty() { links::form(verb) } else { format!("{}?{query}", links::form(verb)) };
    html! { @if let Some(verb) = seen.may(noun, verb).filter(|verb| is_action(verb)) { (button(verb, &address(verb), class)) } }
}

pub fn button(verb: &Verb, address: &str, class: &str) -> Html {
    html! { a.button.(class).danger[words::takes_away(verb)] href=(address) { (words::button(verb)) } }
}

/// Actions with what they do, the dangerous ones last.
pub fn actions(seen: &Seen<'_>, mut all: Vec<(&Verb, String)>) -> Html {
    all.sort_by_key(|(verb, _)| words::takes_away(verb));
    html! {
        ul.actions {
            @for (verb, address) in all {
                @let (what, more) = words::summary(verb);
                li { div { h3 { (what) } @if let Some(more) = more { p.quiet { (in_form(seen, Some(verb), &more)) } } } (button(verb, &address, "")) }
            }
        }
    }
}

/// A text with what stands between backticks as code.
pub fn code(text: &str) -> Html {
    html! { @for (place, piece) in text.split('`').enumerate() { @if place % 2 == 1 { code { (piece) } } @else { (piece) } } }
}

/// The first `most` of the alerts that are wanted, with what to do. Empty if there is none.
pub fn problems(seen: &Seen<'_>, most: usize, is_wanted: impl Fn(&Alert) -> bool) -> Html {
    let view = seen.view;
    let since = view.alerts_since_s.iter().copied().chain(std::iter::repeat(0));
    let all: Vec<(&Alert, u64)> = view.alerts.iter().zip(since).filter(|(alert, _)| is_wanted(alert)).collect();
    let body = html! {
        ol.problems {
            @for (alert, since_s) in all.iter().take(most) {
                li {
                    (icon(Tone::of(alert.severity)))
                    h3 {
                        (linked(seen, &capital(&alert.object))) " "
                        small { (alert.severity.word()) @if *since_s > 0 { " since " (date(*since_s)) } }
                    }
                    p { (linked(seen, &sentence(&alert.message))) }
                    @if !alert.remedy.is_empty() { p { (linked(seen, &sentence(&alert.remedy))) } }
                    p { (crate::manual::alert(&alert.code)) }
                    (crate::remedies::buttons(seen, alert))
                    (crate::mutes::line(seen, alert))
                }
            }
        }
        @if all.len() > most { p { a href=(links::list("alert")) { "All " (words::count(all.len(), "alert")) } } }
    };
    if all.is_empty() {
        html! {}
    } else {
        plain_panel("What to do", &body)
    }
}

/// The leader's answer to "Can I do this?".
pub fn advice(seen: &Seen<'_>, advice: &Advice) -> Html {
    html! {
        (notice(if advice.may && advice.findings.iter().all(|own| own.title != Finding::RISK) { Tone::Good } else { Tone::Weak }, &linked(seen, &advice.message)))
        @if !advice.findings.is_empty() {
            dl.facts.panel { @for finding in &advice.findings { (fact(&finding.title, linked(seen, &finding.text))) } }
        }
    }
}
