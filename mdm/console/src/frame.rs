//! The layout that all pages share: head, navigation, breadcrumbs and foot.

use std::sync::LazyLock;

use maud::{DOCTYPE, Html, html};
use mdm_api::verbs;
use mdm_view::rows::moment;
use mdm_view::status::{Safety, status};

use crate::page::Page;
use crate::seen::{Seen, digest};
use crate::widgets::{Tone, code, notice};
use crate::{SCRIPT, STYLE, links, manual, words};

/// The groups of the navigation: title, path, and the kinds of objects below it.
const GROUPS: [(&str, &str, &[&str]); 5] = [
    ("Overview", "", &[]),
    (
        "Volumes",
        "/list/volume",
        &[
            "snapshot",
            "share",
            "trash",
            "protection",
            "policy",
            "backup",
            "backup-store",
            "replication",
            "sdc",
            "nvme-host",
        ],
    ),
    ("Storage", "/storage", &["storage-pool", "zone", "sds", "device", "mdm", "sdt"]),
    ("Activity", "/activity", &["job", "event", "audit"]),
    ("Settings", "/settings", &["user", "project", "peer", "join-token"]),
];

/// Changes with the style or the script, which browsers keep for ever.
static EDITION: LazyLock<String> = LazyLock::new(|| digest(&format!("{STYLE}{SCRIPT}")));

/// What a page has of its own.
#[derive(Default)]
pub struct Content {
    pub title: String,
    /// Pages above it, below its group and its list: title and address.
    pub crumbs: Vec<(String, String)>,
    /// Beside the title: tags.
    pub state: Html,
    /// At the other end of that row: buttons.
    pub tools: Html,
    /// Instead of all that.
    pub head: Option<Html>,
    /// Each is renewed by itself.
    pub parts: Vec<Html>,
    /// It is not renewed.
    pub is_fixed: bool,
}

impl Content {
    pub fn new(title: &str, parts: Vec<Html>) -> Self {
        Self { title: title.to_owned(), parts, ..Self::default() }
    }

    pub fn fixed(title: &str, body: Html) -> Self {
        Self { is_fixed: true, ..Self::new(title, vec![body]) }
    }
}

pub fn document(title: &str, class: &str, body: &Html) -> String {
    let page = html! {
        (DOCTYPE)
        html lang="en" {
            head {
                meta charset="utf-8";
                meta name="viewport" content="width=device-width, initial-scale=1";
                title { (title) }
                link rel="icon" href="data:,";
                link rel="stylesheet" href={ "/console/style.css?" (*EDITION) };
                script src={ "/console/live.js?" (*EDITION) } defer {}
            }
            body class=(class) { (body) }
        }
    };
    page.into_string()
}

pub fn mark() -> Html {
    let blocks = "M1 3h13v5H1zM16 3h7v5h-7zM1 10h7v5H1zM10 10h13v5H10zM1 17h13v5H1zM16 17h7v5h-7z";
    html! { svg.mark viewBox="0 0 24 24" aria-hidden="true" { path d=(blocks) {} } }
}

/// How the data is, in the console's words.
pub fn safety(safety: Safety) -> (Tone, &'static str) {
    match safety {
        Safety::Safe => (Tone::Good, "Safe"),
        Safety::AtRisk => (Tone::Weak, "At risk"),
        Safety::Unavailable => (Tone::Bad, "Partly unavailable"),
    }
}

/// The place of a page's group in [`GROUPS`].
fn group(page: &Page) -> Option<usize> {
    Some(match (page, page.noun()) {
        (Page::Overview { .. }, _) => 0,
        (Page::Search { .. }, _) => return None,
        (_, Some("volume")) => 1,
        (Page::Storage, _) | (_, Some("can")) => 2,
        (Page::Activity, _) | (_, Some("alert")) => 3,
        (_, noun) => GROUPS.iter().position(|(.., nouns)| noun.is_some_and(|noun| nouns.contains(&noun))).unwrap_or(4),
    })
}

/// The first page of a group that the user may see.
fn first_of(seen: &Seen<'_>, place: usize) -> Option<String> {
    let (_, path, nouns) = GROUPS[place];
    let shown = match path {
        "/storage" => "sds",
        "/activity" => "alert",
        _ => "volume",
    };
    let may_list = |noun: &&&str| seen.may(noun, "list").is_some();
    if may_list(&&shown) {
        Some(format!("/console{path}"))
    } else {
        nouns.iter().find(may_list).map(|noun| links::list(noun))
    }
}

fn top(seen: &Seen<'_>) -> Html {
    let (tone, word) = safety(status(seen.view, &[]).safety);
    html! {
        header.top {
            a.system href="/console" { (mark()) span { (seen.view.system.name) } }
            a.tag.(tone.class()) href="/console" { (word) }
            form.find role="search" action="/console/search" aria-label="All objects" {
                input type="search" name="name" aria-label="Find an object by its name" placeholder="Find anything by name";
            }
            a.me.quiet href="/console/settings" { (seen.account.name) span.role { ", " (format!("{:?}", seen.role)) @if let Some(project) = &seen.view.scope { ", project " (project) } } }
            form method="post" action="/console/logout" { button.bare { "Log out" } }
        }
    }
}

fn navigation(seen: &Seen<'_>, page: &Page) -> Html {
    let (open, alerts) =
        (group(page), Vec::from_iter(seen.view.alerts.iter().filter(|alert| !seen.view.is_muted(alert))));
    let here = |is_here: bool| is_here.then_some("page");
    html! {
        nav.pages aria-label="Pages" { ul {
            @for (place, (title, _, nouns)) in GROUPS.into_iter().enumerate() {
                @let is_below = page.noun().is_some_and(|noun| nouns.contains(&noun));
                li.open[open == Some(place)] {
                    a href=[first_of(seen, place)] aria-current=[here(open == Some(place) && !is_below)] {
                        (title)
                        @if let Some(worst) = alerts.first().filter(|_| title == "Activity") {
                            " " span.tag.(Tone::of(worst.severity).class()) { (alerts.len()) span.unseen { " alerts" } }
                        }
                    }
                    @let allowed: Vec<_> = nouns.iter().filter(|noun| seen.may(noun, "list").is_some()).collect();
                    @if !allowed.is_empty() { ul {
                        @for noun in allowed {
                            li { a href=(links::list(noun)) aria-current=[here(page.noun() == Some(noun))] { (words::several(noun)) } }
                        }
                    } }
                }
            }
        } }
    }
}

fn head(seen: &Seen<'_>, page: &Page, content: &Content) -> Html {
    let mut crumbs: Vec<(String, String)> = Vec::new();
    if let Some(noun) = page.noun() {
        crumbs.extend(group(page).and_then(|place| Some((GROUPS[place].0.to_owned(), first_of(seen, place)?))));
        if seen.may(noun, "list").is_some() {
            crumbs.push((words::several(noun).to_owned(), links::list(noun)));
        }
        crumbs.dedup();
        if matches!(page, Page::List(_)) {
            crumbs.pop();
        }
    }
    crumbs.extend(content.crumbs.iter().cloned());
    html! {
        div.head {
            @if !crumbs.is_empty() {
                nav aria-label="Breadcrumb" { ol.crumbs {
                    @for (title, address) in &crumbs { li { a href=(address) { (title) } } }
                    li aria-current="page" { (content.title) }
                } }
            }
            div.row.apart { div.row { h1 { (content.title) } (content.state) } div.row { (content.tools) } }
        }
    }
}

/// Hidden until the script finds that this manager is gone.
fn elsewhere(seen: &Seen<'_>) -> Html {
    let others = seen.view.cluster.members.iter().filter(|member| member.mdm.id != seen.own).filter_map(|member| {
        let host = member.mdm.address.rsplit_once(':')?.0;
        Some((&member.mdm.name, format!("https://{host}:{}", seen.consoles.get(&member.mdm.id)?)))
    });
    let text = html! {
        b { "This page is out of date: " span.why { "its manager does not respond." } }
        @for (place, (name, origin)) in others.enumerate() {
            (if place == 0 { " Continue at " } else { " or " })
            a href={ (origin) "/console" } data-origin=(origin) { (name) " (" (origin) ")" }
        }
    };
    html! { div.stale { (notice(Tone::Bad, &text)) } }
}

/// A page of somebody who has logged in.
pub fn page(seen: &Seen<'_>, page: &Page, content: Content) -> String {
    let done =
        seen.query.text("done").and_then(|done| done.split_once('.')).and_then(|(noun, verb)| verbs::find(noun, verb));
    // The page of a job that has ended says how.
    let has_ended = |id: &str| seen.view.jobs.iter().any(|job| job.id.to_string() == id && !job.state.is_active());
    let done = done.filter(|verb| verb.noun == "job" || !matches!(page, Page::Object { id, .. } if has_ended(id)));
    let own = links::named(seen.view, "mdm", &seen.own.to_string());
    let foot = html! { footer { "Updated at " (moment(seen.now_s)[11..]) ". Served by manager " (own) ". " (manual::first_page()) } };
    let body = html! {
        a.skip href="#content" { "Skip to content" }
        (seen.part(&top(seen)))
        (seen.part(&navigation(seen, page)))
        main #content data-live[!content.is_fixed] tabindex="-1" {
            (seen.part(&elsewhere(seen)))
            (seen.part(&content.head.clone().unwrap_or_else(|| head(seen, page, &content))))
            (seen.part(&html! { @if let Some(verb) = done { (notice(Tone::Good, &code(&words::done(verb, seen.query)))) } }))
            @for part in &content.parts { (seen.part(part)) }
            (seen.part(&foot))
        }
        svg.unseen width="0" height="0" aria-hidden="true" {
            pattern #hatch width="5" height="5" patternUnits="userSpaceOnUse" patternTransform="rotate(45)" {
                path d="M0 0v5" stroke-width="3" {}
            }
        }
    };
    document(&format!("{} - {}", content.title, seen.view.system.name), "", &body)
}

/// What keeps the system from being shown or changed. The page is asked for again until it is there.
pub fn waiting(why: &str) -> String {
    let body = html! {
        main #content data-live {
            h1 { "The system cannot be shown or changed" }
            (notice(Tone::Bad, &code(why)))
            p { "This page refreshes automatically." }
        }
    };
    document("Ashlar: too few managers", "alone", &body)
}

/// Something that is to be said, and nothing else.
pub fn message(title: &str, text: &str) -> String {
    let body = html! {
        main #content {
            h1 { (title) }
            p { (code(text)) }
            p { a href="/console" { "Back to overview" } }
        }
    };
    document(title, "alone", &body)
}
