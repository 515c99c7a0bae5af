//! The console: pages of a system for a browser.
//!
//! ```text
//! path, query ──▶ Page ──▶ what the daemon asks the leader for ──▶ Seen ──▶ HTML
//! form ─────────▶ Typed ──▶ a verb of `scli` ──▶ AdminCommand
//! ```
//!
//! Lists have the fields of `scli` (`mdm-view`), and forms are made from the table of verbs, so both have whatever `scli` has. Sockets,
//! sessions and the way to the leader are in the daemon `mdm`. A page loads nothing but [`STYLE`] and [`SCRIPT`], and works without the
//! latter; `maud` writes out whatever users have typed as text.

mod activity;
mod backups;
mod cell;
mod chart;
mod estimate;
mod form;
mod frame;
mod hardware;
pub mod history;
mod host;
mod jobs;
mod latency;
mod links;
mod list;
mod login;
mod manual;
mod message;
mod mutes;
mod object;
mod offers;
mod overview;
mod page;
mod places;
mod remedies;
mod replication;
mod search;
mod seen;
mod settings;
mod storage;
#[cfg(test)]
mod testing;
mod volume;
mod widgets;
mod words;

use maud::html;
use mdm_api::advice::Advice;

pub use form::{Stage, Typed, Why, typed};
pub use frame::{message, waiting};
pub use login::{Wanted, login};
pub use manual::ManualFile;
pub use page::Page;
pub use seen::{Answers, Seen};

/// How pages look.
pub const STYLE: &str = include_str!("style.css");
/// Renews what is shown, and reads charts by keyboard.
pub const SCRIPT: &str = include_str!("live.js");

pub fn show(page: &Page, seen: &Seen<'_>) -> String {
    let content = match page {
        Page::Storage => seen.refusal("sds").unwrap_or_else(|| storage::content(seen)),
        Page::Activity => seen.refusal("alert").unwrap_or_else(|| activity::content(seen)),
        Page::Overview { range } => overview::content(seen, *range),
        Page::Settings => settings::content(seen),
        Page::Search { text } => search::content(seen, text),
        Page::List(listing) => seen.refusal(listing.noun).unwrap_or_else(|| list::content(seen, listing)),
        Page::Object { noun, id, range } => object::content(seen, noun, id, *range),
        Page::Form { verb, given, stage } => form::content(seen, verb, given, stage),
    };
    frame::page(seen, page, content)
}

/// A join token or another secret that was just created.
pub fn secret(seen: &Seen<'_>, title: &'static str, secret: &str) -> String {
    let body = html! { section.panel { p { "Copy it now: it is not shown again." } p { code { (secret) } } } };
    frame::page(seen, &Page::Settings, frame::Content::fixed(title, body))
}

/// The answer to a question such as "Can I stop this server?".
pub fn advice(seen: &Seen<'_>, advice: &Advice) -> String {
    frame::page(seen, &Page::Storage, frame::Content::fixed("Result of the check", widgets::advice(seen, advice)))
}
