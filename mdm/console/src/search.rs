//! Objects of any kind, by a part of their name, id, label, address or serial number.

use maud::html;
use mdm_view::cells::cell;

use crate::frame::Content;
use crate::seen::Seen;
use crate::widgets::plain_panel;
use crate::{links, words};

const NOUNS: [&str; 18] = [
    "volume",
    "trash",
    "sdc",
    "nvme-host",
    "sds",
    "sdt",
    "device",
    "storage-pool",
    "mdm",
    "protection-domain",
    "zone",
    "fault-set",
    "policy",
    "backup-store",
    "replication",
    "peer",
    "project",
    "user",
];
const FIELDS: [&str; 9] = ["name", "id", "claim", "labels", "address", "addresses", "ip", "serial_number", "path"];
/// Of each kind; its list has all.
const SHOWN: usize = 20;

pub fn content(seen: &Seen<'_>, text: &str) -> Content {
    let wanted = text.to_lowercase();
    let mut parts = Vec::new();
    for noun in NOUNS.into_iter().filter(|noun| !text.is_empty() && seen.may(noun, "list").is_some()) {
        let rows = seen.rows(noun);
        let found = rows.iter().filter_map(|row| {
            let mut texts =
                row.0.iter().filter(|(key, _)| FIELDS.contains(key)).map(|(key, value)| (*key, cell(key, value)));
            let (key, text) =
                texts.find(|(key, text)| *key != "id" && text.to_lowercase().contains(&wanted) || *text == wanted)?;
            let address = row.text("id").map_or_else(|| links::list(noun), |id| links::show(noun, id));
            Some((address, crate::cell::title(seen, noun, row), key, text))
        });
        let mut found: Vec<_> = found.collect();
        found.sort_by_key(|(_, name, key, _)| (*key != "name", name.len()));
        let body = html! {
            ul.stack {
                @for (address, name, key, text) in found.iter().take(SHOWN) {
                    li { p { a href=(address) { (name) } @if *key != "name" { " " small { (words::field(key)) ": " (text) } } } }
                }
            }
            @if found.len() > SHOWN { p { (found.len() - SHOWN) " more. " a href=(links::list_of(noun, "find", text)) { "Filter their list" } } }
        };
        parts.extend((!found.is_empty()).then(|| plain_panel(words::several(noun), &body)));
    }
    if parts.is_empty() {
        parts.push(html! { p { "Nothing has such a name." } });
    }
    Content::new(&format!("Search for \u{201c}{text}\u{201d}"), parts)
}
