//! The field for one argument of a verb: a choice where there is one, a size with its unit, and a present or a default value.

use maud::{Html, html};
use mdm_api::ids::VolumeId;
use mdm_api::limits::NAME_BYTES_MAX;
use mdm_api::trash::FULL_PERCENT;
use mdm_api::verbs::{Argument, Kind};
use mdm_view::space::pool_percent_without;

use super::choices::{self, Choice};
use super::typed::WAS;
use super::{Form, present, suggestions};
use crate::message::in_form;
use crate::{backups, links, words};

/// Pools that are shown side by side.
const SPREAD: usize = 6;
/// Of more objects than this, several are chosen by typing their names.
const BOXES_MAX: usize = 200;
const UNITS: [&str; 3] = ["MiB", "GiB", "TiB"];

/// What a field has in a new form, where it sets nothing that the object has.
fn default(form: &Form<'_>, argument: &Argument) -> Option<String> {
    let view = form.seen.view;
    let volume = || view.volume(VolumeId(form.subject()?));
    let with_end =
        |name: &str, end: &str| format!("{}{end}", &name[..name.floor_char_boundary(NAME_BYTES_MAX - end.len())]);
    match (form.verb.verb, argument.name) {
        ("add", "size") => Some("10GiB".to_owned()),
        ("add", "storage-pool") => {
            view.storage_pools.iter().max_by_key(|own| own.free_for_data()).map(|own| own.pool.id.to_string())
        }
        ("clone", "name") => Some(with_end(&volume()?.name, "-clone")),
        ("restore", "volume") => Some(volume()?.origin?.volume.to_string()),
        ("remove", "trash") => {
            let keeps = |text: &&str| {
                let own = links::id_of(text)
                    .and_then(|id| view.volume(VolumeId(id)))
                    .filter(|own| own.snapshot_origin().is_none());
                own.is_some_and(|own| {
                    view.storage_pools.iter().any(|pool| pool.pool.id == own.pool && pool.pool.trash_keep_s() > 0)
                        && pool_percent_without(view, own).is_none_or(|percent| percent < FULL_PERCENT)
                })
            };
            form.targets.iter().all(keeps).then(|| "true".to_owned())
        }
        _ => None,
    }
}

/// The text below a field's title. What only matters for typing a name is left out where names are offered.
fn help(form: &Form<'_>, argument: &Argument, is_offered: bool) -> String {
    let title = words::field(argument.name);
    match (argument.kind, argument.name) {
        (Kind::Size, "size") => "A volume can grow, but not shrink.".to_owned(),
        (Kind::Object, "storage-pool" | "protection-domain") | (_, "from") => String::new(),
        (_, "store") if form.verb.verb == "backup" => String::new(),
        (_, "store") if form.verb.verb == "add" => "Without a store, the policy takes snapshots.".to_owned(),
        (_, "accept-loss") => "With --force: the volumes whose data may be lost for good.".to_owned(),
        (_, "hosts") => "Each stands for all daemons on its host.".to_owned(),
        (_, "objects") => "The check is for all of them at once.".to_owned(),
        (_, "keep") if argument.repeated => {
            "How many to keep of each volume. Further lines keep older snapshots too.".to_owned()
        }
        (_, "cut") | (Kind::Object, _)
            if is_offered && (argument.required || argument.repeated || argument.name == "cut") =>
        {
            String::new()
        }
        _ => {
            let help = argument.help.trim_start_matches(title.as_str());
            let help = help.strip_prefix([':', ';']).map_or(argument.help, str::trim_start);
            let text = format!(
                "{}{}",
                help.trim_end_matches("; repeat for several"),
                if argument.repeated { "; one per line" } else { "" }
            );
            // It can begin with one of the words to choose.
            if matches!(argument.kind, Kind::Choice(_)) { format!("{text}.") } else { words::sentence(&text) }
        }
    }
}

/// What it means to choose nothing.
fn nothing(form: &Form<'_>, argument: &Argument) -> &'static str {
    match (form.verb.verb, argument.name) {
        _ if argument.required => "Choose one",
        ("unmap", _) => "All clients",
        ("empty", _) => "All removed volumes",
        ("estimate", _) => "No: estimate compression",
        (_, "project" | "store" | "fault-set") => "None",
        (_, "cut") => "The newest",
        _ => "Default",
    }
}

struct Field<'a> {
    argument: &'a Argument,
    /// One line for each value.
    value: String,
    /// The text of the choice of nothing, if that is offered.
    nothing: Option<&'static str>,
    is_wrong: bool,
    has_focus: bool,
}

pub fn field(form: &Form<'_>, argument: &Argument, error: Option<&str>, has_focus: bool) -> Html {
    let (given, name) = (form.given, argument.name);
    let present = present::value(form.seen.view, form.verb, name, form.subject(), given);
    // A field that the user has left alone follows the object.
    let typed = given.text(name).filter(|_| !given.is_unchanged(argument)).map(|_| given.lines(argument).join("\n"));
    let first = || default(form, argument).filter(|_| !given.was_shown());
    let value = typed.or(present.clone()).or_else(first).unwrap_or_default();
    let mut offered = match argument.kind {
        Kind::Choice(words) => Some(choices::words(form, words)),
        _ => choices::of(form, argument).filter(|all| !argument.repeated || all.len() <= BOXES_MAX),
    };
    if let (Some(all), Some(present), "store") = (&mut offered, &present, name)
        && all.iter().all(|choice| choice.value != *present)
    {
        all.push(Choice { value: present.clone(), name: present.clone(), about: "no client has it".to_owned() });
    }
    let has_default = present.is_some() || (form.verb.verb, name) == ("restore", "volume") || name == "from";
    let nothing = (!has_default).then(|| nothing(form, argument));
    let help = help(form, argument, offered.is_some());
    let hints = html! {
        div id={ "hint-" (name) } {
            p.quiet { (in_form(form.seen, Some(form.verb), &help)) }
            @if let Some(error) = error { p.error { (in_form(form.seen, Some(form.verb), error)) } }
        }
        @if let Some(present) = &present { input type="hidden" name={ (WAS) (name) } value=(present); }
    };
    let own = Field { argument, value, nothing, is_wrong: error.is_some(), has_focus };
    match &offered {
        Some(all) if all.is_empty() => html! {
            div.field id={ "field-" (name) } {
                b { (words::field(name)) }
                p { "There is none to choose." } @if name == "store" { (backups::how_to_add_a_store()) }
            }
        },
        Some(all) if argument.repeated || name == "storage-pool" && all.len() <= SPREAD && own.is_chosen_in(all) => {
            own.boxes(all, &hints)
        }
        _ => html! {
            div.field.wrong[own.is_wrong] {
                label.row for={ "field-" (name) } {
                    @if argument.kind == Kind::Flag {
                        input id={ "field-" (name) } type="checkbox" name=(name) value="true" checked[own.value == "true"]
                            aria-describedby={ "hint-" (name) } autofocus[has_focus];
                    }
                    span { (words::field(name)) @if !argument.required && !has_default && argument.kind != Kind::Flag { " " span.quiet { "(optional)" } } }
                }
                (hints)
                (offered.as_ref().map_or_else(|| own.text(), |all| own.select(all)))
                (suggestions::of(form.seen.view, form.verb, argument, given, form.subject()))
            }
        },
    }
}

impl Field<'_> {
    fn is_chosen(&self, choice: &Choice, all: &[Choice]) -> bool {
        let is_only = self.argument.required && all.len() == 1 && self.value.is_empty();
        is_only || self.value.lines().any(|line| line == choice.value || line == choice.name)
    }

    fn is_chosen_in(&self, all: &[Choice]) -> bool {
        all.iter().any(|choice| self.is_chosen(choice, all))
    }

    fn boxes(&self, all: &[Choice], hints: &Html) -> Html {
        let (name, kind) = (self.argument.name, if self.argument.repeated { "checkbox" } else { "radio" });
        let first = all.iter().position(|choice| self.is_chosen(choice, all)).unwrap_or_default();
        html! {
            fieldset.field.wrong[self.is_wrong] id={ "field-" (name) } aria-describedby={ "hint-" (name) } {
                legend { (words::field(name)) } (hints)
                div.choices.several[self.argument.repeated] {
                    @for (place, choice) in all.iter().enumerate() {
                        label {
                            input type=(kind) name=(name) value=(choice.value) checked[self.is_chosen(choice, all)] autofocus[self.has_focus && place == first];
                            span.row.apart { b { (choice.name) } span { (choice.about) } }
                        }
                    }
                }
            }
        }
    }

    fn select(&self, all: &[Choice]) -> Html {
        let Argument { name, required, .. } = *self.argument;
        let nothing = self.nothing.or((!self.is_chosen_in(all) && all.len() > 1).then_some("Choose one"));
        html! {
            select id={ "field-" (name) } name=(name) required[required] aria-describedby={ "hint-" (name) }
                aria-invalid=[self.is_wrong.then_some("true")] autofocus[self.has_focus] {
                @if let Some(nothing) = nothing { option value="" { (nothing) } }
                @for choice in all {
                    option value=(choice.value) selected[self.is_chosen(choice, all)] { (choice.name) @if !choice.about.is_empty() { " (" (choice.about) ")" } }
                }
            }
        }
    }

    fn text(&self) -> Html {
        let (Argument { name, required, kind, repeated, .. }, value) = (*self.argument, self.value.as_str());
        let (id, hint, invalid) = (format!("field-{name}"), format!("hint-{name}"), self.is_wrong.then_some("true"));
        html! {
            @match kind {
                Kind::Flag => {}
                Kind::Size | Kind::Rate => {
                    @let own = UNITS.into_iter().find_map(|unit| Some((value.strip_suffix(unit)?.trim_end(), unit)));
                    @let (number, chosen) = own.unwrap_or((value, if name == "bandwidth" { "MiB" } else { "GiB" }));
                    div.row {
                        input id=(id) name=(name) value=(number) size="8" inputmode="decimal" required[required] autocomplete="off"
                            aria-describedby=(hint) aria-invalid=[invalid] autofocus[self.has_focus];
                        select name={ (name) "-unit" } aria-label={ "Unit of " (words::field(name).to_lowercase()) } {
                            @for unit in UNITS { option value=(unit) selected[unit == chosen] { (unit) @if name == "bandwidth" { "/s" } } }
                        }
                    }
                }
                _ if repeated => textarea id=(id) name=(name) rows="3" required[required] aria-describedby=(hint) autofocus[self.has_focus] { (value) },
                _ => input id=(id) name=(name) value=(value) required[required] autocomplete="off" spellcheck="false"
                    aria-describedby=(hint) aria-invalid=[invalid] autofocus[self.has_focus];,
            }
        }
    }
}
