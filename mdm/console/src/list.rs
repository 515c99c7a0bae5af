//! Lists of objects: filtered, sorted, in pages, with a choice of columns and actions for several rows.

use std::cmp::Ordering;

use maud::{Html, html};
use mdm_api::error::CommandError;
use mdm_api::ids::VolumeId;
use mdm_api::verbs::{self, Argument, Values};
use mdm_view::hosts::{Host, hosts};
use mdm_view::rows::Row;
use mdm_view::selection;

use crate::cell::{text, title, value};
use crate::form::Typed;
use crate::frame::Content;
use crate::seen::Seen;
use crate::widgets::{Tone, creation, notice, percent};
use crate::{backups, host, links, words};

/// Rows on a page.
const PAGE: usize = 50;
/// A filter offers at most so many objects. Beyond that a name is typed.
const OFFERED: usize = 500;

/// How a kind of objects is listed unless the user chooses otherwise.
struct Usual {
    /// The most important first: narrow screens leave out the later ones. None: all.
    columns: &'static [&'static str],
    sort: &'static str,
    /// Noun and verb of what can be done with several rows.
    together: &'static [(&'static str, &'static str)],
}

fn usual(noun: &str) -> Usual {
    let usual = |columns, sort, together| Usual { columns, sort, together };
    match noun {
        "volume" => usual(
            &[
                "name",
                "state",
                "size_bytes",
                "used_percent",
                "mapped_to",
                "with_snapshots_bytes",
                "requests",
                "full_percent",
                "containers",
                "vm",
                "storage_pool",
                "claim",
                "project",
            ],
            "name",
            &[("snapshot", "add"), ("volume", "map"), ("volume", "unmap"), ("volume", "remove")],
        ),
        "snapshot" => usual(
            &["name", "taken_of", "created_s", "frees_bytes", "mapped_to"],
            "-created_s",
            &[("snapshot", "remove")],
        ),
        "protection" => usual(
            &["volume", "state", "backup_s", "recovery_point_s", "verified_backup_s", "snapshot_s", "policies"],
            "volume",
            &[],
        ),
        "backup" => {
            usual(&["id", "state", "created_s", "store", "set", "size_bytes", "container_name"], "-created_s", &[])
        }
        "backup-store" => usual(
            &["name", "state", "size_bytes", "backups", "damaged", "free_bytes", "checked_s", "problem"],
            "name",
            &[],
        ),
        "share" => {
            usual(&["name", "state", "owner", "users", "standbys", "problem"], "name", &[("share", "hand-over")])
        }
        "trash" => usual(
            &["name", "removed_s", "data_bytes", "container_name", "expires_s", "removed_by", "project"],
            "-removed_s",
            &[("trash", "restore"), ("trash", "empty")],
        ),
        "device" => usual(
            &["name", "used_percent", "state", "size_bytes", "sds", "storage_pool", "requests"],
            "-used_percent",
            &[("device", "remove")],
        ),
        "storage-pool" => usual(
            &["name", "used_percent", "data_free_bytes", "saved_bytes", "copies", "scheme", "can_heal", "full_in_s"],
            "name",
            &[],
        ),
        "sds" => usual(
            &["name", "connected", "maintenance", "zone", "devices", "addresses", "requests", "version"],
            "name",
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
        ),
        "sdc" => usual(&["name", "connected", "requests", "ip", "volumes", "version"], "name", &[("sdc", "remove")]),
        "nvme-host" => {
            usual(&["name", "connected", "requests", "paths", "volumes", "nqn"], "name", &[("nvme-host", "remove")])
        }
        "sdt" => usual(&["name", "state", "addresses", "hosts", "volumes", "version"], "name", &[]),
        "zone" => usual(
            &["name", "state", "can_fail", "data_servers", "managers", "preferred", "capacity_bytes"],
            "name",
            &[],
        ),
        "mdm" => usual(&["name", "connected", "leader", "role", "address", "version"], "name", &[]),
        "alert" => usual(&["object", "message", "severity", "since_s", "muted_until_s"], "", &[]),
        "event" => usual(&["at_s", "object", "state", "message", "severity"], "-at_s", &[]),
        "audit" => usual(&["at_s", "action", "objects", "account", "result", "detail"], "-at_s", &[]),
        "join-token" => {
            usual(&["for", "state", "made_by", "used_by", "expires_s"], "-created_s", &[("join-token", "remove")])
        }
        "job" => usual(
            &["kind", "volume", "state", "done_percent", "created_s", "target", "detail"],
            "-created_s",
            &[("job", "cancel")],
        ),
        "policy" => {
            usual(&["name", "schedule", "state", "kind", "volume_count", "keep", "store", "next_run_s"], "name", &[])
        }
        "replication" => usual(&["name", "state", "age_s", "role", "peer", "rpo_s", "volumes"], "name", &[]),
        "peer" => usual(&["name", "connected", "addresses", "groups", "problem"], "name", &[]),
        "user" => usual(&["name", "role", "project"], "name", &[]),
        "project" => usual(&["name", "size_bytes", "max_size_bytes", "volumes", "max_volumes"], "name", &[]),
        _ => usual(&[], "name", &[]),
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
    /// Arguments of the verb `list`, with their values.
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
            filters: filters_of(noun).filter_map(|own| Some((own.name, text(own.name)?.to_owned()))).collect(),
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

    /// The rows that pass its filters and show the text that is to be found, in its order.
    fn select(&self, seen: &Seen<'_>, noun: &str, rows: Vec<Row>, columns: &[&str]) -> Result<Vec<Row>, CommandError> {
        let mut values = Values::default();
        self.filters.iter().for_each(|(name, text)| values.set(name, text.clone()));
        let (mut rows, wanted) = (selection::select(seen.view, noun, &values, rows)?, self.find.to_lowercase());
        let shows = |row: &Row| {
            let mut texts = columns
                .iter()
                .map(|key| if *key == "name" { title(seen, noun, row) } else { text(key, row.field(key)) });
            texts.any(|text| text.to_lowercase().contains(&wanted))
        };
        rows.retain(|row| wanted.is_empty() || shows(row));
        if columns.is_empty() || self.sort.is_empty() {
            return Ok(rows);
        }
        selection::sort(&mut rows, &self.sort).map(|()| rows)
    }
}

/// The filters that `scli` has for this list.
fn filters_of(noun: &str) -> impl Iterator<Item = &'static Argument> {
    let arguments = verbs::find(noun, "list")
        .filter(|_| !["event", "audit"].contains(&noun))
        .map_or(&[][..], |verb| verb.arguments);
    arguments.iter().filter(|argument| argument.name != "sort")
}

/// Only what can be the key of a field, since it goes into a cookie.
fn keys<'a>(texts: impl Iterator<Item = &'a str>) -> Vec<String> {
    let is_key = |text: &&str| {
        (1..32).contains(&text.len()) && text.bytes().all(|byte| byte.is_ascii_lowercase() || byte == b'_')
    };
    texts.filter(is_key).take(32).map(str::to_owned).collect()
}

/// Adds the fields that people sort by and `scli` leaves to arithmetic.
fn derive(noun: &str, row: &mut Row) {
    let number = |key| row.field(key).as_u64();
    let or_zero = |key| number(key).unwrap_or_default();
    let used = match noun {
        "volume" | "device" => Some(percent(or_zero("used_bytes"), or_zero("size_bytes"))),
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
    let (rows, refusal) = match listing.select(seen, shown_as, rows, &columns) {
        Ok(rows) => (rows, html! {}),
        Err(error) => (Vec::new(), notice(Tone::Bad, &html! { (error.message) "." })),
    };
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
    let mut parts = vec![filters(seen, listing, &all, &columns), refusal, table, pages];
    if noun == "backup-store" || noun == "backup" && seen.view.extra.backup_stores.is_empty() {
        parts.push(html! { div.stack { (backups::how_to_add_a_store()) } });
    }
    if noun == "backup" && !rows.is_empty() {
        parts.push(html! { p.quiet {
            "On a host that reaches the store, " code { "scli backup verify" } " reads a backup back, " code { "scli backup mount" }
            " shows its files, and " code { "scli backup remove" } " deletes it."
        } });
    }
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
                && rows.iter().any(|row| !row.field(key).is_null())
        }
        chosen => chosen.iter().any(|chosen| chosen == key),
    };
    ordered.into_iter().enumerate().filter(is_shown).map(|(_, key)| key).collect()
}

fn filters(seen: &Seen<'_>, listing: &Listing, all: &[&str], columns: &[&str]) -> Html {
    let chosen = |key: &str| listing.filters.iter().find(|(own, _)| *own == key).map(|(_, name)| name.as_str());
    html! {
        div.row {
            form.filters.row role="search" aria-label=(words::several(listing.noun)) {
                input type="search" name="find" value=(listing.find) aria-label="Filter" placeholder="Filter by any text";
                input type="hidden" name="sort" value=(listing.sort);
                @for argument in filters_of(listing.noun) { (filter(seen, listing.noun, argument, chosen(argument.name))) }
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

fn filter(seen: &Seen<'_>, noun: &str, argument: &Argument, chosen: Option<&str>) -> Html {
    let (view, name) = (seen.view, argument.name);
    let of = match name {
        "host" if ["sds", "device"].contains(&noun) => "host",
        "host" => "sdc",
        name => name,
    };
    let is_offered = |(id, _): &links::Named<'_>| {
        of != "volume" || view.volume(VolumeId(*id)).is_some_and(|own| own.snapshot_origin().is_none())
    };
    let all = links::all(view, of).map(|all| Vec::from_iter(all.filter(is_offered).take(OFFERED + 1)));
    let is_chosen = |(id, name): &links::Named<'_>| chosen == Some(name) || chosen.and_then(links::id_of) == Some(*id);
    html! {
        @match all.filter(|all| all.len() <= OFFERED && (chosen.is_none() || all.iter().any(is_chosen))) {
            Some(all) if all.is_empty() => {}
            Some(all) => label { (words::field(name)) " " select name=(name) {
                option value="" { "All" }
                @for one in &all { option value=(links::id_text(one.0)) selected[is_chosen(one)] { (one.1) } }
            } },
            None => label { (words::field(name)) " " input name=(name) value=[chosen] size="10" placeholder=[(name == "label").then_some("key=value")]; },
        }
    }
}

fn table(seen: &Seen<'_>, listing: &Listing, usual: &Usual, columns: &[&str], rows: &[Row]) -> Html {
    let together: Vec<_> = usual.together.iter().filter_map(|(noun, verb)| seen.may(noun, verb)).collect();
    let is_number =
        |key: &str| key != "used_percent" && !key.ends_with("_s") && rows.iter().any(|row| row.field(key).is_number());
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
                table.stacked {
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
                            @let id = row.text("id");
                            @let name = if columns[0] == "name" { title(seen, listing.noun, row) } else { text(columns[0], row.field(columns[0])) };
                            @let noun = row.field("processes").as_u64().map_or(listing.noun, |count| host::noun(count as usize));
                            tr data-key=[id] {
                                @if !together.is_empty() { td.pick { input type="checkbox" name="selected" value=[id] aria-label={ "Select " (name) }; a.to-actions href="#actions" { "To the actions" } } }
                                th scope="row" {
                                    @match id {
                                        Some(id) if noun == "backup" => @match seen.may("backup", "restore") {
                                            Some(verb) => a href={ (links::form_for(verb, id)) "&" (links::query(row.text("store").map(|store| ("from", store)))) } { (id) },
                                            None => (id),
                                        },
                                        Some(id) => a href=(links::show(if noun == "protection" { "volume" } else { noun }, id)) { (name) },
                                        None => (value(seen, row, columns[0])),
                                    }
                                }
                                @for (key, class) in columns.iter().zip(&classes).skip(1) {
                                    td class=(class) data-title=(words::field(key)) data-empty[text(key, row.field(key)) == "-"] {
                                        (value(seen, row, key))
                                        @if (listing.noun, *key) == ("alert", "message") { (of_alert(seen, row)) }
                                    }
                                }
                            }
                        }
                    }
                }
            }
            @if !together.is_empty() {
                div.selected.panel.row #actions tabindex="-1" role="group" aria-label="Actions for the selected rows" {
                    b { span.count {} " selected" }
                    @for verb in together { button.danger[words::takes_away(verb)] formaction=(links::form(verb)) { (words::button(verb)) } }
                    button.bare type="reset" { "Clear" }
                }
            }
        }
    }
}

fn of_alert(seen: &Seen<'_>, row: &Row) -> Html {
    let found = seen
        .view
        .alerts
        .iter()
        .find(|own| row.text("code") == Some(&own.code) && row.text("object") == Some(&own.object));
    html! { @if let Some(alert) = found { p { (crate::manual::alert(&alert.code)) } (crate::mutes::line(seen, alert)) } }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::form::typed;
    use crate::testing::{as_administrator, system};

    #[test]
    fn the_text_filter_matches_what_is_shown_and_nothing_else() {
        let names = |query: &str| {
            let row = |id: &str, name: &str, size: u64| {
                Row(vec![("id", json!(id)), ("name", json!(name)), ("size_bytes", json!(size))])
            };
            let rows = vec![row("27a", "Disk10", 900), row("27b", "disk27", 1 << 30), row("27c", "other", 2 << 20)];
            let listing = Listing::of("volume", &typed(query.as_bytes()));
            let found =
                as_administrator(&system(), |seen| listing.select(seen, "volume", rows, &["name", "size_bytes"]))
                    .unwrap();
            Vec::from_iter(found.iter().map(|row| row.text("name").unwrap().to_owned()))
        };
        assert_eq!(names("find=+DISK&sort=-size_bytes"), ["disk27", "Disk10"]);
        assert_eq!([names("find=27"), names("find=1+GiB")], [["disk27"], ["disk27"]]);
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
