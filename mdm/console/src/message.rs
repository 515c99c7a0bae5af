//! The system's messages on a page. They are worded for `scli`, so ids become names, options become fields, and commands become links.

use maud::{Html, html};
use mdm_api::command::SystemView;
use mdm_api::text::size;
use mdm_api::verbs::{self, Kind, Verb};

use crate::links::{self, Named};
use crate::page::is_action;
use crate::seen::Seen;
use crate::words;

/// A message, with links for the objects that it names.
pub fn linked(seen: &Seen<'_>, text: &str) -> Html {
    in_form(seen, None, text)
}

/// The same on the form of a verb, whose options are called as its fields are.
pub fn in_form(seen: &Seen<'_>, verb: Option<&Verb>, text: &str) -> Html {
    html! {
        @for (place, piece) in text.split('`').enumerate() {
            @if place % 2 == 0 || piece.starts_with("--") { (plain(seen.view, verb, piece)) }
            @else if let Some(address) = page_of(seen, piece) { a href=(address) { code { (piece) } } }
            @else { code { (piece) } }
        }
    }
}

/// True if a text names this object.
pub fn mentions(view: &SystemView, text: &str, id: u64) -> bool {
    let all = Vec::from_iter(text.split(' '));
    (0..all.len()).any(|at| object(view, &all, at).is_some_and(|(_, (own, _))| own == id))
}

/// A word without the signs around it.
fn bare(word: &str) -> &str {
    word.trim_end_matches([',', '.', ':', ';', ')']).trim_start_matches('(').trim_matches('\'')
}

/// The object that the word at this place names: by its id, or by its name after a word such as "SDS" or "pool".
fn object<'a>(view: &'a SystemView, all: &[&str], at: usize) -> Option<(&'static str, Named<'a>)> {
    let name = bare(all[at]);
    if let Some(found) = links::id_of(name).and_then(|id| links::any(view, id)) {
        return Some(found);
    }
    let noun = match all.get(at.checked_sub(1)?)?.to_ascii_lowercase().as_str() {
        "device" | "disk" => {
            let server = if let ["of", "SDS", server, ..] = all[at + 1..] { Some(bare(server)) } else { None };
            let (id, title) = links::disk_named(view, name, server)?;
            return Some(("device", (id, if server.is_some() { name.to_owned().into() } else { title })));
        }
        "sds" | "server" => "sds",
        "sdc" | "client" => "sdc",
        "sdt" | "target" => "sdt",
        "host" => "nvme-host",
        "mdm" | "manager" => "mdm",
        "pool" | "storage-pool" => "storage-pool",
        "volume" | "snapshot" => "volume",
        "policy" => "policy",
        "zone" => "zone",
        "group" => "replication",
        _ => return None,
    };
    Some((noun, links::find(view, noun, name)?))
}

fn plain(view: &SystemView, verb: Option<&Verb>, text: &str) -> Html {
    let all = Vec::from_iter(text.split(' '));
    let bytes = |at: usize| all[at].parse().ok().filter(|_| all.get(at + 1).is_some_and(|next| bare(next) == "bytes"));
    let bytes = |at: usize| bytes(at).filter(|number: &u64| *number >= 1 << 20);
    html! {
        @for (at, word) in all.iter().enumerate() {
            @let own = bare(word);
            @let (before, after) = word.split_once(own).unwrap_or((word, ""));
            @if at > 0 && bytes(at - 1).is_some() { (after) } @else {
                @if at > 0 { " " }
                @if let Some((noun, (id, name))) = object(view, &all, at) {
                    (before.replace('\'', "")) (links::to(noun, id, &name)) (after.replace('\'', ""))
                } @else if let Some(option) = own.strip_prefix("--").filter(|option| !option.is_empty()) {
                    (before) @if verb.is_some() { "\u{201c}" (words::field(option)) "\u{201d}" } @else { code { (own) } } (after)
                } @else if let Some(bytes) = bytes(at) { (size(bytes)) } @else { (word) }
            }
        }
    }
}

/// The page that does what a command does, if the user may use it. A command that loses data gets none.
fn page_of(seen: &Seen<'_>, command: &str) -> Option<String> {
    let mut all = command.strip_prefix("scli ")?.split(' ');
    let verb = verbs::find(all.next()?, all.next()?).filter(|verb| seen.allows(verb))?;
    if verb.verb == "list" {
        return Some(links::list(verb.noun));
    }
    let (mut given, mut positional) = (Vec::new(), verb.arguments.iter().filter(|argument| argument.positional));
    while let Some(word) = all.next() {
        let (argument, value) = match word.strip_prefix("--") {
            Some(name) => {
                let argument = verb.arguments.iter().find(|argument| argument.name == name)?;
                (argument, if argument.kind == Kind::Flag { "true" } else { all.next()? })
            }
            None => (positional.next()?, word),
        };
        // A word in capitals stands for what the user is to fill in.
        given.extend((!value.starts_with(char::is_uppercase)).then_some((argument.name, value)));
    }
    (is_action(verb) && !words::takes_away(verb)).then(|| format!("{}?{}", links::form(verb), links::query(given)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{as_administrator, system};

    fn text(verb: Option<&Verb>, message: &str) -> String {
        as_administrator(&system(), |seen| in_form(seen, verb, message).into_string())
    }

    #[test]
    fn a_disk_is_found_on_its_own_server_or_not_at_all() {
        assert!(text(None, "device disk1 of SDS sds2 has failed").contains("device/000000000000000c\">disk1</a> of"));
        assert!(!text(None, "Device 'disk1' is offline").contains("href"), "two servers have one");
        assert!(text(None, "You can remove 000000000000000b.").ends_with(">disk1 of sds1</a>."));
    }

    #[test]
    fn a_form_names_its_fields_and_gives_sizes_in_their_units() {
        let verb = verbs::find("volume", "remove");
        let said = text(verb, "It has 67108864 bytes: leave out --trash, or add `--force`; at most 31 bytes");
        assert_eq!(
            said,
            "It has 64 MiB: leave out \u{201c}Trash\u{201d}, or add \u{201c}Force\u{201d}; at most 31 bytes"
        );
    }

    #[test]
    fn a_command_leads_to_its_form_unless_it_loses_data() {
        assert!(text(None, "`scli storage-pool set pool1 --copies 3`").contains("set?storage-pool=pool1&amp;copies=3"));
        assert!(!text(None, "`scli sds remove sds2 --force`").contains("href"));
    }
}
