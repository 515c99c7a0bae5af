//! Forms, made from the table of verbs.

mod effects;
mod fields;
mod suggestions;
mod typed;

use maud::html;
use mdm_api::verbs::{Argument, Kind, Verb};
pub use suggestions::describe;
pub use typed::{Typed, Why, typed};

use crate::frame::Content;
use crate::seen::Seen;
use crate::widgets::{Tone, code, notice};
use crate::{links, words};

/// The argument that names what a verb acts on.
fn target(verb: &Verb) -> Option<&'static Argument> {
    verb.arguments.iter().find(|argument| argument.positional)
}

/// The kind of object that an argument names.
fn noun_of(verb: &Verb, argument: &Argument) -> &'static str {
    match argument.name {
        "token" | "objects" | "group" => verb.noun,
        "volume" if matches!(verb.noun, "share" | "trash") => verb.noun,
        "accept-loss" | "snapshot" => "volume",
        name => name,
    }
}

/// A form. `why`: what was wrong with what was typed.
pub fn content(seen: &Seen<'_>, verb: &Verb, given: &Typed, why: Option<&Why>) -> Content {
    let (what, more) = words::summary(verb);
    // Objects that were chosen on another page are named, not asked for.
    let targets = if verb.noun == "can" || why.is_some() && given.text("seen").is_none() {
        Vec::new()
    } else {
        given.targets(verb)
    };
    let fixed = target(verb).filter(|_| !targets.is_empty());
    let asked = verb.arguments.iter().filter(|argument| fixed.is_none_or(|fixed| fixed.name != argument.name));
    // Only `scli` shows an estimate of erasure coding.
    let asked = asked.filter(|argument| (verb.verb, argument.name) != ("estimate", "erasure-coding"));
    let is_usual = |argument: &&Argument| {
        argument.required
            || ["name", "yes", "replace"].contains(&argument.name)
            || verb.noun == "replication" && argument.name == "volume"
            || verb.noun == "policy" && argument.kind != Kind::Flag
            || verb.arguments.len() <= 3
            || argument.kind == Kind::Object && !argument.repeated
    };
    let (usual, further): (Vec<&Argument>, Vec<&Argument>) = asked.partition(is_usual);
    let field = |argument: &Argument| {
        let error = why.filter(|why| why.field == Some(argument.name)).map(|why| why.text.as_str());
        fields::field(seen, verb, argument, given, &targets, error)
    };
    let is_open = further.iter().any(|one| {
        given.text(one.name).is_some_and(|text| !text.is_empty()) || why.is_some_and(|why| why.field == Some(one.name))
    });
    let noun = fixed.map_or(verb.noun, |argument| noun_of(verb, argument));
    let one = targets.first().filter(|_| targets.len() == 1).and_then(|id| links::find(seen.view, noun, id));
    let back = one.map(|(id, name)| (name.to_owned(), links::show(noun, format!("{id:016x}"))));
    let body = html! {
        form.form method="post" action=(links::form(verb)) {
            @if let Some(why) = why {
                (notice(Tone::Bad, &html! {
                    @match why.field {
                        Some(name) => { b { (why.outcome()) } " " a href={ "#field-" (name) } { "Check the field \u{201c}" (words::field(name)) "\u{201d}" } }
                        None => { b { (why.outcome()) } " " (code(&why.text)) }
                    }
                }))
            }
            @if let Some(more) = &more { p { (code(more)) } }
            @if let Some(argument) = fixed {
                @for id in &targets { input type="hidden" name=(argument.name) value=(id); }
                input type="hidden" name="seen" value=(typed::fingerprint(seen.view, noun, &targets));
                p.subject {
                    (words::capital(words::one(verb.noun).replace("snapshot", words::one(argument.name)).as_str()))
                    (if targets.len() > 1 { "s: " } else { ": " })
                    @for (place, id) in targets.iter().enumerate() { @if place > 0 { ", " } b { (links::named(seen.view, noun, id)) } }
                }
            }
            (effects::of(seen, verb, given, &targets))
            @for argument in usual { (field(argument)) }
            @if verb.noun == "user" && matches!(verb.verb, "add" | "set-password") {
                div.field {
                    label for="password" { "Password" }
                    input #password type="password" name="password" autocomplete="new-password" required;
                }
            }
            @if !further.is_empty() { details open[is_open] { summary { "More options" } div.form { @for argument in further { (field(argument)) } } } }
            div.row {
                button.(if words::takes_away(verb) { "danger" } else { "main" }) { (words::button(verb)) }
                a.button.bare href=(back.as_ref().map_or_else(|| format!("/console{}", typed::home(verb)), |(_, address)| address.clone())) { "Cancel" }
            }
        }
    };
    Content { crumbs: back.into_iter().collect(), ..Content::fixed(&what, body) }
}
