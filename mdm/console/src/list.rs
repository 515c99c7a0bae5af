//! Lists of objects: filtered, sorted, in pages, with a choice of columns and actions for several rows.

use std::cmp::Ordering;

use maud::{Html, html};
use mdm_api::command::SystemView;
use mdm_view::cells::cell;
use mdm_view::hosts::{Host, hosts};
use mdm_view::rows::Row;
use serde_json::Value;

use crate::form::Typed;
use crate::frame::Content;
use crate::seen::Seen;
use crate::widgets::{Tone, bar, creation, percent, tag};
use crate::{host, links, words};

/// Rows on a page.
const PAGE: usize = 50;
/// Fields by which a list can be narrowed to one object, with its kind.
const FILTERS: [(&str, &str); 4] =
    [("storage_pool", "storage-pool"), ("sds", "sds"), ("mapped_to", "sdc"), ("taken_of", "volume")];

/// How a kind of objects is listed unless the user chooses otherwise.
struct Usual {
    /// The most important first: narrow screens leave out the later ones. None: all.
    columns: &'static [&'static str],
    sort: &'static str,
    filters: &'static [&'static str],
    /// Noun and verb of what can be done with several rows.
    together: &'static [(&'static str, &'static str)],
}

fn usual(noun: &str) -> Usual {
    let usual = |columns, sort, filters, together| Usual { columns, sort, filters, together };
    match noun {
        "volume" => usual(
            &[
                "name",
                "size_bytes",
                "requests",
                "mapped_to",
                "used_percent",
                "full_percent",
                "containers",
                "vm",
                "storage_pool",
                "claim",
                "project",
            ],
            "name",
            &["storage_pool", "mapped_to"],
            &[("snapshot", "add"), ("volume", "map"), ("volume", "unmap"), ("volume", "remove")],
        ),
        "snapshot" => usual(
            &["name", "taken_of", "frees_bytes", "created_s", "mapped_to"],
            "-created_s",
            &[],
            &[("snapshot", "remove")],
        ),
        "protection" => usual(
            &["volume", "state", "backup_s", "recovery_point_s", "verified_backup_s", "snapshot_s", "policies"],
            "volume",
            &["state"],
            &[],
        ),
        "backup" => usual(
            &["id", "state", "created_s", "store", "set", "size_bytes", "container_name"],
            "-created_s",
            &["volume", "store", "state"],
            &[],
        ),
        "backup-store" => usual(
            &["name", "state", "size_bytes", "backups", "damaged", "free_bytes", "checked_s", "problem"],
            "name",
            &[],
            &[],
        ),
        "share" => usual(
            &["name", "state", "owner", "users", "standbys", "problem"],
            "name",
            &["state"],
            &[("share", "hand-over")],
        ),
        "trash" => usual(
            &["name", "removed_s", "data_bytes", "container_name", "expires_s", "removed_by", "project"],
            "-removed_s",
            &["storage_pool"],
            &[("trash", "restore"), ("trash", "empty")],
        ),
        "device" => usual(
            &["name", "used_percent", "state", "size_bytes", "sds", "storage_pool", "requests"],
            "-used_percent",
            &["storage_pool", "sds"],
            &[("device", "remove")],
        ),
        "storage-pool" => usual(
            &["name", "used_percent", "data_free_bytes", "saved_bytes", "copies", "scheme", "can_heal", "full_in_s"],
            "name",
            &[],
            &[],
        ),
        "sds" => usual(
            &["name", "connected", "devices", "addresses", "requests", "maintenance", "version"],
            "name",
            &[],
            &[],
        ),
        "host" => usual(
            &[
                "name",
                "state",
                "devices",
                "capacity_bytes",
                "address",
                "requests",
                "processes",
                "maintenance",
                "version",
            ],
            "name",
            &[],
            &[],
        ),
        "sdc" => {
            usual(&["name", "connected", "requests", "ip", "volumes", "version"], "name", &[], &[("sdc", "remove")])
        }
        "nvme-host" => usual(
            &["name", "connected", "requests", "paths", "volumes", "nqn"],
            "name",
            &[],
            &[("nvme-host", "remove")],
        ),
        "sdt" => usual(&["name", "state", "addresses", "hosts", "volumes", "version"], "name", &[], &[]),
        "mdm" => usual(&["name", "connected", "leader", "role", "address", "version"], "name", &[], &[]),
        "alert" => usual(&["object", "message", "severity", "since_s", "muted_until_s"], "", &[], &[]),
        "event" => usual(&["at_s", "object", "state", "message", "severity"], "-at_s", &[], &[]),
        "audit" => usual(&["at_s", "action", "objects", "account", "result", "detail"], "-at_s", &[], &[]),
        "join-token" => {
            usual(&["id", "state", "for", "used_by", "expires_s"], "-created_s", &[], &[("join-token", "remove")])
        }
        "job" => usual(
            &["kind", "volume", "state", "done_percent", "created_s", "target", "detail"],
            "-created_s",
            &[],
            &[("job", "cancel")],
        ),
        "policy" => usual(
            &["name", "schedule", "state", "kind", "volume_count", "keep", "store", "next_run_s"],
            "name",
            &[],
            &[],
        ),
        "replication" => usual(&["name", "state", "age_s", "role", "peer", "rpo_s", "volumes"], "name", &[], &[]),
        "peer" => usual(&["name", "connected", "addresses", "groups", "problem"], "name", &[], &[]),
        "user" => usual(&["name", "role", "project"], "name", &[], &[]),
        "project" => usual(&["name", "size_bytes", "max_size_bytes", "volumes", "max_volumes"], "name", &[], &[]),
        _ => usual(&[], "name", &[], &[]),
    }
}

/// What the user has asked of a list.
#[derive(Clone)]
pub struct Listing {
    /// The kind, as `scli` calls it.
    pub noun: &'static str,
    /// Only those that have this in them.
    pub find: String,
    /// Which page of them, from 0.
    pub number: usize,
    /// A field; after a minus sign, downwards.
    sort: String,
    /// Fields of [`FILTERS`], each with the name that it must have.
    filters: Vec<(&'static str, String)>,
    /// None: the usual ones.
    columns: Vec<String>,
}

impl Listing {
    pub fn of(noun: &'static str, given: &Typed) -> Self {
        let text = |name| given.text(name).map(str::trim).filter(|text| !text.is_empty());
        Self {
            noun,
            find: text("find").unwrap_or_default().to_owned(),
            number: text("page").and_then(|number| number.parse().ok()).unwrap_or_default(),
            sort: text("sort").unwrap_or(usual(noun).sort).to_owned(),
            filters: FILTERS.into_iter().filter_map(|(key, _)| Some((key, text(key)?.to_owned()))).collect(),
            columns: keys(given.texts("column")),
        }
    }

    /// See [`crate::Page::remember_columns`].
    pub fn remember_columns(&mut self, cookies: &str) -> Option<String> {
        let name = format!("ashlar-columns-{}=", self.noun);
        if !self.columns.is_empty() {
            return Some(name + &self.columns.join("."));
        }
        self.columns = keys(cookies.split(';').find_map(|cookie| cookie.trim().strip_prefix(&name))?.split('.'));
        None
    }

    /// What its filters and its order are in an address.
    fn pairs(&self) -> Vec<(&'static str, String)> {
        let all =
            [("find", self.find.clone()), ("sort", self.sort.clone())].into_iter().chain(self.filters.iter().cloned());
        all.filter(|(_, value)| !value.is_empty()).collect()
    }

    fn address(&self, sort: &str, number: usize) -> String {
        let pairs = Self { sort: sort.to_owned(), ..self.clone() }.pairs();
        format!("{}?{}&page={number}", links::list(self.noun), links::query(pairs))
    }

    /// The rows that pass its filters, in its order.
    fn select(&self, mut rows: Vec<Row>) -> Vec<Row> {
        let wanted = self.find.to_lowercase();
        let has_text = |row: &Row| {
            row.0.iter().any(|(key, value)| !value.is_number() && cell(key, value).to_lowercase().contains(&wanted))
        };
        let has = |value: &Value, name: &str| {
            value == name || value.as_array().is_some_and(|all| all.iter().any(|one| one["name"] == name))
        };
        rows.retain(|row| {
            self.filters.iter().all(|(key, name)| has(field(row, key), name)) && (wanted.is_empty() || has_text(row))
        });
        let (key, is_downwards) = self.sort.strip_prefix('-').map_or((self.sort.as_str(), false), |key| (key, true));
        rows.sort_by_cached_key(|row| match field(row, key) {
            Value::Number(number) => (number.as_u64().unwrap_or_default(), String::new()),
            other => (0, natural(&cell(key, other))),
        });
        if is_downwards {
            rows.reverse();
        }
        rows
    }
}

/// Only what can be the key of a field, since it goes into a cookie.
fn keys<'a>(texts: impl Iterator<Item = &'a str>) -> Vec<String> {
    let is_key = |text: &&str| {
        (1..32).contains(&text.len()) && text.bytes().all(|byte| byte.is_ascii_lowercase() || byte == b'_')
    };
    texts.filter(is_key).take(32).map(str::to_owned).collect()
}

/// A text that sorts as people expect: `disk9` before `Disk10`.
fn natural(text: &str) -> String {
    let runs = text
        .as_bytes()
        .chunk_by(|one, next| one.is_ascii_digit() == next.is_ascii_digit())
        .map(String::from_utf8_lossy);
    runs.map(|run| {
        if run.starts_with(|sign: char| sign.is_ascii_digit()) { format!("{run:0>20}") } else { run.to_lowercase() }
    })
    .collect()
}

pub fn field<'a>(row: &'a Row, key: &str) -> &'a Value {
    row.0.iter().find(|(own, _)| *own == key).map_or(&Value::Null, |(_, value)| value)
}

/// Adds the fields that people sort by and `scli` leaves to arithmetic.
fn derive(noun: &str, row: &mut Row) {
    let number = |key| field(row, key).as_u64();
    let or_zero = |key| number(key).unwrap_or_default();
    let used = match noun {
        "volume" => Some(percent(or_zero("own_bytes") + or_zero("shared_bytes"), or_zero("size_bytes"))),
        "device" => Some(percent(or_zero("used_bytes"), or_zero("size_bytes"))),
        "storage-pool" => Some(percent(
            or_zero("data_capacity_bytes").saturating_sub(or_zero("data_free_bytes")),
            or_zero("data_capacity_bytes"),
        )),
        _ => None,
    };
    let requests = number("read_iops").map(|reads| reads + or_zero("write_iops"));
    let derived = [("used_percent", used), ("requests", requests)];
    row.0.extend(derived.into_iter().filter_map(|(key, value)| Some((key, value?.into()))));
}

/// What a field says, with links to the objects that it names.
pub fn value(view: &SystemView, key: &str, value: &Value) -> Html {
    let noun = match key {
        "sds" | "storage_pool" | "protection_domain" | "fault_set" => key.replace('_', "-"),
        "mapped_to" | "runner" => "sdc".to_owned(),
        "policies" => "policy".to_owned(),
        "peer" | "replication" => key.to_owned(),
        "groups" => "replication".to_owned(),
        "temporary_for_job" => "job".to_owned(),
        "taken_of" | "volume" | "volumes" | "test_clones" => "volume".to_owned(),
        _ => String::new(),
    };
    match (key, value) {
        ("connected", Value::Bool(true)) => tag((Tone::Good, "Yes")),
        ("connected", Value::Bool(false)) => tag((Tone::Bad, "No")),
        ("state", Value::String(state)) if ["failed", "offline", "unavailable"].contains(&state.as_str()) => {
            tag((Tone::Bad, state))
        }
        ("state", Value::String(state)) => match host::tone(state) {
            Some(tone) => tag((tone, &words::capital(state))),
            None => html! { (cell(key, value)) },
        },
        ("used_percent", _) | ("full_percent", Value::Number(_)) => {
            html! { span.gauge { (bar(value.as_u64().unwrap_or_default(), None)) (value) " %" } }
        }
        ("requests", _) => html! { (words::number(value.as_u64().unwrap_or_default())) },
        ("object" | "objects" | "message" | "remedy", _) => links::linked(view, &cell(key, value)),
        (_, Value::String(name)) if !noun.is_empty() => links::named(view, &noun, name),
        (_, Value::Array(all)) if !noun.is_empty() && !all.is_empty() => html! {
            @for (place, one) in all.iter().enumerate().take(3) {
                @if place > 0 { ", " }
                (links::named(view, &noun, [one, &one["sdc"], &one["name"]].into_iter().find_map(Value::as_str).unwrap_or("-")))
            }
            @if all.len() > 3 { " and " (all.len() - 3) " more" }
        },
        _ => html! { (cell(key, value)) },
    }
}

pub fn content(seen: &Seen<'_>, listing: &Listing) -> Content {
    let noun = listing.noun;
    let shown_as = if noun == "sds" && hosts(seen.view).iter().any(Host::has_several) { "host" } else { noun };
    let (usual, mut rows) = (usual(shown_as), seen.rows(shown_as));
    if noun == "volume" {
        // Snapshots have a list of their own. Rows are in the order of the view.
        let mut volumes = seen.view.volumes.iter();
        rows.retain(|_| volumes.next().is_some_and(|volume| volume.snapshot_origin().is_none()));
    }
    rows.iter_mut().for_each(|row| derive(noun, row));
    let all: Vec<&'static str> = rows.first().into_iter().flat_map(|row| row.0.iter().map(|(key, _)| *key)).collect();
    let columns = columns(listing, &usual, &all, &rows);
    let rows = listing.select(rows);
    let number = listing.number.min(rows.len().saturating_sub(1) / PAGE);
    let shown = &rows[number * PAGE..rows.len().min((number + 1) * PAGE)];
    let pages = html! {
        nav.row.apart aria-label="Pages of the list" {
            span role="status" {
                @if rows.is_empty() { "There are none" @if !listing.find.is_empty() || !listing.filters.is_empty() { " that match" } "." }
                @else { (number * PAGE + 1) " to " (number * PAGE + shown.len()) " of " (words::number(rows.len() as u64)) }
            }
            span.row {
                @if number > 0 { a.button href=(listing.address(&listing.sort, number - 1)) { "Previous" } }
                @if rows.len() > (number + 1) * PAGE { a.button href=(listing.address(&listing.sort, number + 1)) { "Next" } }
            }
        }
    };
    let table = html! { @if !shown.is_empty() { (table(seen, listing, &usual, &columns, shown)) } };
    let tools = if noun == "join-token" {
        creation(seen, "system", noun, &[], "main")
    } else {
        creation(seen, noun, "add", &[], "main")
    };
    let mut parts = vec![filters(seen, listing, &usual, &all, &columns), table, pages];
    if noun == "peer" {
        parts.push(html! { p.quiet { "A peer needs a certificate file, so add and change it with " code { "scli peer" } "." } });
    }
    Content { tools, ..Content::new(words::several(noun), parts) }
}

/// The columns to show. The first is always the one that leads to the object.
fn columns(listing: &Listing, usual: &Usual, all: &[&'static str], rows: &[Row]) -> Vec<&'static str> {
    let mut ordered: Vec<&'static str> = usual.columns.iter().filter(|key| all.contains(key)).copied().collect();
    ordered.extend(all.iter().filter(|key| !usual.columns.contains(key)));
    ordered.sort_by_key(|key| *key != usual.columns.first().copied().unwrap_or("name"));
    let is_shown = |(place, key): &(usize, &str)| match &listing.columns[..] {
        _ if *place == 0 => true,
        [] => {
            (usual.columns.contains(key) || usual.columns.is_empty() && *key != "id")
                && rows.iter().any(|row| !field(row, key).is_null())
        }
        chosen => chosen.iter().any(|chosen| chosen == key),
    };
    ordered.into_iter().enumerate().filter(is_shown).map(|(_, key)| key).collect()
}

fn filters(seen: &Seen<'_>, listing: &Listing, usual: &Usual, all: &[&str], columns: &[&str]) -> Html {
    let chosen = |key: &str| listing.filters.iter().find(|(own, _)| *own == key).map(|(_, name)| name.as_str());
    html! {
        div.row {
            form.filters.row role="search" aria-label=(words::several(listing.noun)) {
                input type="search" name="find" value=(listing.find) aria-label="Filter" placeholder="Filter by any text";
                input type="hidden" name="sort" value=(listing.sort);
                @for (key, noun) in FILTERS.into_iter().filter(|(key, _)| usual.filters.contains(key) || chosen(key).is_some()) {
                    label { (words::field(key)) " " select name=(key) {
                        option value="" { "All" }
                        @for (_, name) in links::names(seen.view, noun).filter(|(_, name)| noun != "volume" || chosen(key) == Some(name)) {
                            option selected[chosen(key) == Some(name)] { (name) }
                        }
                    } }
                }
                button.unscripted { "Filter" }
            }
            @if all.len() > 3 {
                details.menu {
                    summary.button { "Columns" }
                    form.panel.stack {
                        @for (name, value) in listing.pairs() { input type="hidden" name=(name) value=(value); }
                        @for key in all { label { input type="checkbox" name="column" value=(key) checked[columns.contains(key)]; (words::field(key)) } }
                        button { "Show these" }
                    }
                }
            }
        }
    }
}

fn table(seen: &Seen<'_>, listing: &Listing, usual: &Usual, columns: &[&str], rows: &[Row]) -> Html {
    let together: Vec<_> = usual.together.iter().filter_map(|(noun, verb)| seen.may(noun, verb)).collect();
    let is_number =
        |key: &str| key != "used_percent" && !key.ends_with("_s") && rows.iter().any(|row| field(row, key).is_number());
    let class = |place: usize| {
        // Columns that the user has chosen are never left out.
        let width = match place.cmp(&4) {
            _ if place < 3 || !listing.columns.is_empty() => "",
            Ordering::Greater => "wide",
            _ => "more",
        };
        format!("{width}{}", if is_number(columns[place]) { " n" } else { "" })
    };
    let classes: Vec<String> = (0..columns.len()).map(class).collect();
    html! {
        form.list {
            div.panel tabindex="0" role="region" aria-label={ "List of " (words::several(listing.noun).to_lowercase()) } {
                table {
                    thead { tr {
                        @if !together.is_empty() { td.pick { input.all.scripted type="checkbox" aria-label="Select all on this page"; } }
                        @for (key, class) in columns.iter().zip(&classes) {
                            @let order = match listing.sort.strip_suffix(key) { Some("") => Some("ascending"), Some("-") => Some("descending"), _ => None };
                            @let is_next_down = order.map_or(is_number(key) || *key == "used_percent", |order| order == "ascending");
                            th class=(class) scope="col" aria-sort=[order] {
                                a href=(listing.address(&format!("{}{key}", if is_next_down { "-" } else { "" }), 0)) { (words::field(key)) }
                            }
                        }
                    } }
                    tbody {
                        @for row in rows {
                            @let (id, name) = (row.text("id"), cell(columns[0], field(row, columns[0])));
                            @let noun = field(row, "processes").as_u64().map_or(listing.noun, |count| host::noun(count as usize));
                            tr data-key=[id] {
                                @if !together.is_empty() { td.pick { input type="checkbox" name="selected" value=[id] aria-label={ "Select " (name) }; } }
                                th scope="row" {
                                    @match id {
                                        Some(id) if noun == "backup" => @match seen.may("backup", "restore") {
                                            Some(verb) => a href={ (links::form_for(verb, id)) "&" (links::query(row.text("store").map(|store| ("from", store)))) } { (id) },
                                            None => (id),
                                        },
                                        Some(id) => a href=(links::show(if noun == "protection" { "volume" } else { noun }, id)) { (if name == "-" { id } else { &name }) },
                                        None => (value(seen.view, columns[0], field(row, columns[0]))),
                                    }
                                }
                                @for (key, class) in columns.iter().zip(&classes).skip(1) {
                                    td class=(class) {
                                        (value(seen.view, key, field(row, key)))
                                        @if let ("alert", "message", Some(code)) = (listing.noun, *key, row.text("code")) { p { (crate::manual::alert(code)) } }
                                    }
                                }
                            }
                        }
                    }
                }
            }
            @if !together.is_empty() {
                div.selected.panel.row {
                    b { span.count {} " selected" }
                    @for verb in together { button.danger[words::takes_away(verb)] formaction=(links::form(verb)) { (words::button(verb)) } }
                    button.bare type="reset" { "Clear" }
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::form::typed;

    fn names(query: &str) -> Vec<String> {
        let row = |name: &str, size: u64, pool: &str| {
            Row(vec![("name", json!(name)), ("size_bytes", json!(size)), ("storage_pool", json!(pool))])
        };
        let rows = vec![row("Disk10", 900, "a"), row("disk9", 1 << 30, "b"), row("other", 2 << 20, "a")];
        let selected = Listing::of("volume", &typed(query.as_bytes())).select(rows);
        selected.iter().map(|row| row.text("name").unwrap().to_owned()).collect()
    }

    #[test]
    fn rows_are_filtered_and_sorted_as_people_expect() {
        assert_eq!(names(""), ["disk9", "Disk10", "other"]);
        assert_eq!(names("sort=-size_bytes"), ["disk9", "other", "Disk10"]);
        assert_eq!(names("find=+DISK&storage_pool=a"), ["Disk10"]);
    }

    #[test]
    fn chosen_columns_come_back_from_their_cookie_and_nothing_else_gets_into_it() {
        let mut chosen = Listing::of("volume", &typed(b"column=name&column=x%3B+Domain%3Devil&column=own_bytes"));
        let cookie = chosen.remember_columns("").unwrap();
        assert_eq!(cookie, "ashlar-columns-volume=name.own_bytes");
        let mut later = Listing::of("volume", &typed(b""));
        assert_eq!((later.remember_columns(&format!("a=b; {cookie}")), later.columns), (None, chosen.columns));
    }
}
