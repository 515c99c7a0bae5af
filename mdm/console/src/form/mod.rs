//! Forms, made from the table of verbs.
//!
//! ```text
//! Open ──sent──▶ Confirm, if something would be lost ──sent──▶ done, under way, or Refused
//! ```
//!
//! Always true: what a form says it will do is said of the values that it will send.

mod choices;
mod effects;
mod fields;
mod present;
mod suggestions;
mod typed;
mod why;

use maud::{Html, html};
use mdm_api::verbs::{Argument, Kind, Verb};
pub use suggestions::describe;
use typed::{CONFIRMED, ONCE, SEEN};
pub use typed::{Typed, typed};
pub use why::Why;

use crate::frame::Content;
use crate::message::in_form;
use crate::seen::Seen;
use crate::widgets::{Tone, fact, notice};
use crate::{links, words};

/// How far a form has got.
#[derive(Clone)]
pub enum Stage {
    /// Nothing was sent.
    Open,
    /// Its values are known, and what they lose is to be confirmed.
    Confirm,
    /// It is shown again.
    Refused(Why),
    /// It was accepted, and waits for this.
    UnderWay(String),
}

/// The argument that names what a verb acts on.
fn target(verb: &Verb) -> Option<&'static Argument> {
    verb.arguments.iter().find(|argument| argument.positional)
}

/// The kind of object that an argument names.
fn noun_of(verb: &Verb, argument: &Argument) -> &'static str {
    match argument.name {
        "token" | "group" => verb.noun,
        "name" if verb.noun == "zone" => "zone",
        "volume" if matches!(verb.noun, "share" | "trash") => verb.noun,
        "accept-loss" => "volume",
        name => name,
    }
}

/// A form as it is shown.
struct Form<'a> {
    seen: &'a Seen<'a>,
    verb: &'a Verb,
    given: &'a Typed,
    /// The objects that were chosen on another page. They are named, not asked for.
    targets: Vec<&'a str>,
}

impl<'a> Form<'a> {
    fn new(seen: &'a Seen<'a>, verb: &'a Verb, given: &'a Typed) -> Self {
        let were_asked = verb.noun == "can" || given.was_shown() && given.text(SEEN).is_none();
        Self { seen, verb, given, targets: if were_asked { Vec::new() } else { given.targets(verb) } }
    }

    fn fixed(&self) -> Option<&'static Argument> {
        target(self.verb).filter(|_| !self.targets.is_empty())
    }

    /// The id of its object, if it has exactly one.
    fn subject(&self) -> Option<u64> {
        let [text] = self.targets[..] else { return None };
        links::find(self.seen.view, noun_of(self.verb, self.fixed()?), text).map(|(id, _)| id)
    }

    /// The arguments that get a field.
    fn asked(&self) -> Vec<&'static Argument> {
        let is_maintenance = self.verb.verb == "maintenance";
        let is_asked = |argument: &&Argument| match argument.name {
            _ if is_maintenance && self.given.is_set("end") => self.fixed().is_none() && argument.positional,
            // The confirmation says yes, and an empty label selects nothing.
            "yes" | "no-label" => false,
            "end" => !is_maintenance,
            name => self.fixed().is_none_or(|fixed| fixed.name != name) && choices::has_use(self, argument),
        };
        self.verb.arguments.iter().filter(is_asked).collect()
    }

    /// The name of the object that a text means, as a link where it has a page.
    fn name(&self, argument: &Argument, text: &str) -> Html {
        match (noun_of(self.verb, argument), links::id_of(text)) {
            (noun @ ("user" | "join-token"), _) => html! { (self.seen.title_of(noun, text)) },
            ("objects" | "hosts", Some(_)) => in_form(self.seen, None, text),
            (noun, _) if links::all(self.seen.view, noun).is_some() => links::named(self.seen.view, noun, text),
            _ => html! { (text) },
        }
    }

    fn subject_line(&self) -> Html {
        html! { @if let Some(argument) = self.fixed() {
            p.subject {
                (words::capital(words::one(noun_of(self.verb, argument)))) (if self.targets.len() > 1 { "s: " } else { ": " })
                @for (place, text) in self.targets.iter().enumerate() { @if place > 0 { ", " } b { (self.name(argument, text)) } }
            }
        } }
    }

    /// What every form sends beside its fields. One that is shown again keeps its number, and so takes effect once.
    fn hidden(&self, stage: &Stage) -> Html {
        let once = self.given.text(ONCE).filter(|_| !matches!(stage, Stage::Open));
        html! {
            input type="hidden" name=(ONCE) value=(once.map_or_else(|| format!("{:032x}", self.seen.random), str::to_owned));
            @if let Some(argument) = self.fixed() {
                @for text in &self.targets {
                    @let found = links::find(self.seen.view, noun_of(self.verb, argument), text);
                    input type="hidden" name=(argument.name) value=(found.map_or((*text).to_owned(), |(id, _)| links::id_text(id)));
                }
                input type="hidden" name=(SEEN) value=(present::fingerprint(self.seen.view, self.verb, &self.targets));
            }
        }
    }

    fn fields(&self, asked: &[&'static Argument], why: Option<&Why>) -> Html {
        let verb = self.verb;
        let is_usual = |argument: &&Argument| {
            argument.required
                || ["name", "replace", "volume", "store", "layout"].contains(&argument.name)
                || verb.verb == "set"
                || verb.noun == "policy" && ["at", "on", "time-zone"].contains(&argument.name)
                || asked.len() <= 3
                || argument.kind == Kind::Object && !argument.repeated
        };
        let (usual, further): (Vec<&Argument>, Vec<&Argument>) = asked.iter().copied().partition(is_usual);
        let wrong = why.and_then(|why| why.field);
        let focus = wrong.or(usual.first().filter(|_| why.is_none()).map(|argument| argument.name));
        let field = |argument: &Argument| {
            let error = why.filter(|_| wrong == Some(argument.name)).map(|why| why.text.as_str());
            fields::field(self, argument, error, focus == Some(argument.name))
        };
        let is_open = further.iter().any(|one| self.given.is_set(one.name) || wrong == Some(one.name));
        html! {
            @for argument in usual { (field(argument)) }
            @if verb.noun == "user" && matches!(verb.verb, "add" | "set-password") {
                div.field {
                    label for="password" { "Password" }
                    input #password type="password" name="password" autocomplete="new-password" required autofocus[focus.is_none()];
                }
            }
            @if !further.is_empty() { details open[is_open] { summary { "More options" } div.form { @for argument in further { (field(argument)) } } } }
        }
    }

    /// The chosen values, to be read and sent again.
    fn chosen(&self, asked: &[&'static Argument]) -> Html {
        let value = |argument: &Argument, text: &str| match argument.kind {
            Kind::Flag => html! { "Yes" },
            Kind::Object => self.name(argument, text),
            _ => html! { (text) },
        };
        let all = asked.iter().map(|argument| (*argument, self.given.given(argument)));
        let all = Vec::from_iter(all.filter(|(_, texts)| !texts.is_empty()));
        html! {
            @for (name, text) in self.given.of_fields(asked) { input type="hidden" name=(name) value=(text); }
            @if !all.is_empty() { dl.facts.fields {
                @for (argument, texts) in &all {
                    (fact(&words::field(argument.name), html! { @for (place, text) in texts.iter().enumerate() { @if place > 0 { ", " } (value(argument, text)) } }))
                }
            } }
        }
    }

    /// The same form with its fields, as they are filled in now.
    fn address(&self, asked: &[&'static Argument]) -> String {
        let fixed =
            self.fixed().into_iter().flat_map(|argument| self.targets.iter().map(|text| (argument.name, *text)));
        let marks = [(ONCE, "")].into_iter().chain(self.fixed().map(|_| (SEEN, "")));
        format!("{}?{}", links::form(self.verb), links::query(fixed.chain(self.given.of_fields(asked)).chain(marks)))
    }

    /// The page that the form belongs to: its title, if it is that of an object, and its address.
    fn above(&self) -> (Option<String>, String) {
        let noun = self.fixed().map_or(self.verb.noun, |argument| noun_of(self.verb, argument));
        let found = self.subject().and_then(|id| links::find(self.seen.view, noun, &links::id_text(id)));
        match found {
            Some((id, name)) => (Some(name.into_owned()), links::show(noun, links::id_text(id))),
            None if self.verb.noun == "user" && self.seen.may("user", "list").is_none() => {
                (None, "/console/settings".to_owned())
            }
            None => (None, format!("/console{}", typed::home(self.verb))),
        }
    }

    fn refusal(&self, why: &Why) -> Html {
        notice(
            why.tone(),
            &html! {
                b { (why.outcome()) } " "
                @match why.field {
                    Some(name) => a href={ "#field-" (name) } { "Check the field \u{201c}" (words::field(name)) "\u{201d}" },
                    None => (in_form(self.seen, Some(self.verb), &why.text)),
                }
            },
        )
    }

    fn body(&self, stage: &Stage) -> Html {
        let (verb, given, asked) = (self.verb, self.given, self.asked());
        let why = if let Stage::Refused(why) = stage { Some(why) } else { None };
        let is_final = given.needs_confirmation(verb)
            && match stage {
                Stage::Confirm => true,
                // A link can give all that there is to ask.
                Stage::Open => asked.iter().all(|argument| given.is_set(argument.name) && !given.was_shown()),
                _ => asked.is_empty(),
            };
        let has_second_step = words::is_destructive(verb) && !is_final;
        let more = words::summary_with(verb, given).1.filter(|_| !is_final || asked.is_empty());
        html! {
            form.form method="post" action=(links::form(verb)) {
                @if let Some(why) = why { (self.refusal(why)) }
                @if let Some(more) = more { p { (in_form(self.seen, Some(verb), &more)) } }
                (self.hidden(stage))
                @if verb.verb == "maintenance" && given.is_set("end") { input type="hidden" name="end" value="true"; }
                (self.subject_line())
                @if is_final {
                    input type="hidden" name=(CONFIRMED) value="true";
                    (self.chosen(&asked))
                    (effects::of(self))
                } @else {
                    @if !has_second_step && !given.needs_confirmation(verb) { (effects::of(self)) }
                    (self.fields(&asked, why))
                }
                div.row {
                    @if has_second_step { button.main { "Continue" } }
                    @else { button.(if is_final { "danger" } else { "main" }) { (words::button_with(verb, given)) } }
                    @if is_final && !asked.is_empty() { a.button href=(self.address(&asked)) { "Back" } }
                    a.button.bare href=(self.above().1) { "Cancel" }
                }
            }
        }
    }
}

pub fn content(seen: &Seen<'_>, verb: &Verb, given: &Typed, stage: &Stage) -> Content {
    let form = Form::new(seen, verb, given);
    let (title, address) = form.above();
    let body = match stage {
        Stage::UnderWay(text) => html! {
            (form.subject_line())
            (notice(Tone::Weak, &html! { b { "This is under way." } " " (in_form(seen, Some(verb), text)) }))
            p { a.button href=(address) { "Go on" } }
        },
        _ => form.body(stage),
    };
    let crumbs = title.map(|title| (title, address)).into_iter().collect();
    Content { crumbs, ..Content::fixed(&words::summary_with(verb, given).0, body) }
}
