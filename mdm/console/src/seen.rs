//! The data from which a page is rendered.

use std::collections::BTreeMap;

use maud::{Html, html};
use mdm_api::advice::Advice;
use mdm_api::catalogue::StoreCatalogue;
use mdm_api::command::{QueryAnswer, SystemView};
use mdm_api::control::Account;
use mdm_api::event::Event;
use mdm_api::ids::MdmId;
use mdm_api::latency::Explanation;
use mdm_api::model::UserRole;
use mdm_api::places::Place;
use mdm_api::protection::Protection;
use mdm_api::verbs::{self, Verb};
use mdm_view::cells::cell;
use mdm_view::rows::{self, Row};

use crate::form::Typed;
use crate::frame::Content;
use crate::history::Series;
use crate::words;

/// The leader's answers to [`crate::Page::queries`], and the history of [`crate::Page::chart`].
#[derive(Default)]
pub struct Answers {
    /// Objects that are no part of the view of the system.
    rows: Option<Vec<Row>>,
    pub(crate) events: Vec<Event>,
    pub(crate) advice: Option<Advice>,
    pub(crate) places: Vec<Place>,
    pub(crate) latency: Option<Explanation>,
    pub series: Option<Series>,
    pub(crate) protection: Vec<Protection>,
    pub(crate) catalogues: Vec<StoreCatalogue>,
}

impl Answers {
    pub fn add(&mut self, answer: QueryAnswer) {
        match answer {
            QueryAnswer::Users(users) => self.rows = Some(rows::users(&users)),
            QueryAnswer::Audit(lines) => self.rows = Some(rows::audit(&lines)),
            QueryAnswer::JoinTokens(tokens) => self.rows = Some(rows::join_tokens(&tokens)),
            QueryAnswer::Events(events) => self.events = events,
            QueryAnswer::May(advice) => self.advice = Some(advice),
            QueryAnswer::Places(places) => self.places = places,
            QueryAnswer::WhySlow(found) => self.latency = Some(found),
            QueryAnswer::Protection(protection) => self.protection = protection,
            QueryAnswer::Backups(catalogues) => self.catalogues = catalogues,
            _ => {}
        }
    }
}

/// What one user sees.
pub struct Seen<'a> {
    pub view: &'a SystemView,
    /// The user's role.
    pub role: UserRole,
    pub account: &'a Account,
    pub answers: &'a Answers,
    /// What follows the question mark of the address.
    pub query: &'a Typed,
    /// The manager that serves the page.
    pub own: MdmId,
    /// The ports of all managers' consoles.
    pub consoles: &'a BTreeMap<MdmId, u16>,
    /// Seconds since 1970.
    pub now_s: u64,
    /// Drawn for this page.
    pub random: u128,
}

impl Seen<'_> {
    /// All objects of a kind.
    pub(crate) fn rows(&self, noun: &str) -> Vec<Row> {
        match noun {
            "protection" => mdm_view::jobs::protection(self.view, &self.answers.protection),
            "backup" => mdm_view::backups::of_stores(&self.answers.catalogues),
            "event" => rows::events(&self.answers.events),
            "user" | "audit" | "join-token" => self.answers.rows.clone().unwrap_or_default(),
            _ => rows::rows(self.view, noun),
        }
    }

    /// What pages call an account or a join token. The view has neither.
    pub(crate) fn title_of(&self, noun: &str, id: &str) -> String {
        let found =
            self.answers.rows.iter().flatten().find(|row| row.text("id") == Some(id) || row.text("name") == Some(id));
        match found {
            Some(row) if noun == "join-token" => {
                format!("for {}, by {}", cell("", row.field("for")), cell("", row.field("made_by")))
            }
            Some(row) => cell("", row.field("name")),
            None if self.account.id.is_some_and(|own| own.to_string() == id) => self.account.name.clone(),
            None => "unknown".to_owned(),
        }
    }

    /// A verb, if the user's role allows it.
    pub(crate) fn may(&self, noun: &str, verb: &str) -> Option<&'static Verb> {
        verbs::find(noun, verb).filter(|verb| self.allows(verb))
    }

    /// True if the user's role and project allow the verb.
    pub(crate) fn allows(&self, verb: &Verb) -> bool {
        verb.is_for(self.role, self.view.scope.is_some())
    }

    /// The page in place of objects that the user may not see. An empty list would say that there are none.
    pub(crate) fn refusal(&self, noun: &str) -> Option<Content> {
        verbs::find(noun, "list").filter(|verb| !self.allows(verb))?;
        let text = html! {
            p { @match &self.view.scope {
                Some(project) => { "This account sees only the volumes of project " (project) "." }
                None => { "The role " (format!("{:?}", self.role)) " may not see these." }
            } }
        };
        Some(Content::fixed(words::several(noun), text))
    }

    /// A part of a page that is renewed by itself. One that the browser says it has is left out.
    pub(crate) fn part(&self, markup: &Html) -> Html {
        let digest = digest(&markup.clone().into_string());
        let is_there = self.query.text("have").is_some_and(|have| have.split('.').any(|one| one == digest));
        html! { div.part data-digest=(digest) data-same[is_there] { @if !is_there { (markup) } } }
    }
}

/// Short, and different for different texts.
pub fn digest(text: &str) -> String {
    blake3::hash(text.as_bytes()).to_hex()[..12].to_owned()
}
