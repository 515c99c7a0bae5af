//! URL paths, the pages that they select, and what each page needs of the leader.

use mdm_api::advice::{Plan, Question};
use mdm_api::audit::AuditFilter;
use mdm_api::command::{ObjectRef, Query, SystemView};
use mdm_api::event::EventFilter;
use mdm_api::ids::VolumeId;
use mdm_api::places::PlacesOf;
use mdm_api::replication::GroupChange;
use mdm_api::usage::SYSTEM;
use mdm_api::verbs::{self, Verb};
use mdm_view::hosts;

use crate::form::{Typed, typed};
use crate::history::Range;
use crate::links;
use crate::list::Listing;

#[derive(Clone)]
pub enum Page {
    /// Is the data safe, is there space, is it fast?
    Overview { range: Range },
    /// Servers with their disks, and managers.
    Storage,
    /// Alerts and the latest events.
    Activity,
    /// Accounts, certificates and rare actions.
    Settings,
    /// Objects of any kind, by name.
    Search { text: String },
    /// Objects of one kind.
    List(Listing),
    Object {
        /// Its kind, as `scli` calls it.
        noun: &'static str,
        id: String,
        range: Range,
    },
    /// A form for something that is done.
    Form {
        verb: &'static Verb,
        /// What is filled in.
        given: Typed,
    },
}

/// True for the verbs that have a form. The others are lists, or read files.
pub fn is_action(verb: &Verb) -> bool {
    match verb.noun {
        "peer" => verb.verb == "remove",
        "replication" => !matches!(verb.verb, "list" | "show"),
        _ => !matches!(verb.verb, "" | "list" | "show" | "where" | "why-slow" | "volumes" | "test" | "set-secret"),
    }
}

impl Page {
    /// Reads a path below the console's own, and what follows its question mark.
    pub fn of(path: &str, query: &str) -> Option<Self> {
        let parts: Vec<&str> = path.split('/').filter(|part| !part.is_empty()).collect();
        let given = typed(query.as_bytes());
        let noun = |name: &str| verbs::nouns().into_iter().find(|(noun, _)| *noun == name).map(|(noun, _)| noun);
        let range = Range::ALL.into_iter().find(|range| given.text("range") == Some(range.word())).unwrap_or_default();
        Some(match parts[..] {
            [] => Self::Overview { range },
            ["storage" | "map"] => Self::Storage,
            ["activity"] => Self::Activity,
            ["settings"] => Self::Settings,
            ["search"] => Self::Search { text: given.text("name").unwrap_or_default().trim().to_owned() },
            ["list", "host"] => Self::List(Listing::of("sds", &given)),
            ["list", name] => Self::List(Listing::of(noun(name)?, &given)),
            ["show", name, id] => Self::Object { noun: noun(name)?, id: id.to_owned(), range },
            ["do", noun, name] => Self::Form { verb: verbs::find(noun, name).filter(|verb| is_action(verb))?, given },
            _ => return None,
        })
    }

    /// The kind of object that it is about. Hosts count as servers.
    pub fn noun(&self) -> Option<&'static str> {
        let noun = match self {
            Self::List(Listing { noun, .. }) | Self::Object { noun, .. } => noun,
            Self::Form { verb, .. } => verb.noun,
            _ => return None,
        };
        Some(if noun == "host" { "sds" } else { noun })
    }

    /// Gives a list the columns that its cookie names. If the user has just chosen others, returns the cookie to set.
    pub fn remember_columns(&mut self, cookies: &str) -> Option<String> {
        let Self::List(listing) = self else { return None };
        listing.remember_columns(cookies)
    }

    /// What it shows beside the view of the system.
    pub fn queries(&self) -> Vec<Query> {
        let events = Query::Events(EventFilter::default());
        match (self, self.noun()) {
            (Self::Overview { .. } | Self::Activity, _) => vec![events],
            (Self::Form { verb: verb @ Verb { noun: "replication", verb: "failover" | "test", .. }, given }, _) => {
                let cut = given.text("cut").and_then(|number| number.parse().ok());
                let query = |id: &str| Query::RoleChange(id.into(), GroupChange::Failover { cut, is_confirmed: false });
                given.targets(verb).into_iter().map(query).collect()
            }
            (Self::Form { verb, .. }, _) if verb.noun == "backup" => vec![Query::Backups],
            (Self::Form { verb, given }, _) => {
                let objects: Vec<ObjectRef> =
                    given.targets(verb).into_iter().map(|id| ObjectRef(id.to_owned())).collect();
                let plan = match (verb.noun, verb.verb) {
                    ("device" | "sds" | "sdc" | "mdm", "remove") => Some(Plan::Remove),
                    ("sds", "maintenance") => Some(Plan::Stop),
                    _ => None,
                };
                let places = objects.first().filter(|_| verb.noun == "device" && objects.len() == 1).cloned();
                let question = plan.filter(|_| !objects.is_empty()).map(|plan| Query::May(Question { plan, objects }));
                question.into_iter().chain(places.map(|device| Query::Places(PlacesOf::Device(device)))).collect()
            }
            (Self::Object { id, .. }, Some("device")) => vec![Query::Places(PlacesOf::Device(ObjectRef(id.clone())))],
            (Self::Object { id, .. }, Some("volume")) => vec![Query::WhySlow(ObjectRef(id.clone()))],
            (_, Some("event")) => vec![events],
            (_, Some("protection")) => vec![Query::Protection],
            (_, Some("backup")) => vec![Query::Backups],
            (_, Some("user")) => vec![Query::Users],
            (_, Some("audit")) => vec![Query::Audit(AuditFilter::default())],
            (_, Some("join-token")) => vec![Query::JoinTokens],
            _ => Vec::new(),
        }
    }

    /// All its queries for the user who got this view. Accounts with a project see no events.
    pub fn queries_in(&self, view: &SystemView) -> Vec<Query> {
        if view.scope.is_some() && matches!(self, Self::Overview { .. } | Self::Activity) {
            return Vec::new();
        }
        self.queries().into_iter().chain(self.host_query(view)).collect()
    }

    /// Its [chart](Self::chart) for the user who got this view. Accounts with a project see only the history of their volumes.
    pub fn chart_in(&self, view: &SystemView) -> Option<(u64, Range)> {
        self.chart().filter(|(id, _)| view.scope.is_none() || links::record(view, VolumeId(*id)).is_some())
    }

    /// For the maintenance form of a host: whether it can be stopped. Only the view tells which data servers it has.
    pub fn host_query(&self, view: &SystemView) -> Option<Query> {
        let Self::Form { verb: verb @ Verb { noun: "host", verb: "maintenance", .. }, given } = self else {
            return None;
        };
        let [host] = given.targets(verb)[..] else { return None };
        // The form reports an unknown host when it is sent.
        Some(Query::May(hosts::find(view, &host.into()).ok()?.stop_question()))
    }

    /// The object whose history it shows.
    pub fn chart(&self) -> Option<(u64, Range)> {
        match self {
            Self::Overview { range } => Some((SYSTEM, *range)),
            Self::Object {
                noun: "volume" | "snapshot" | "storage-pool" | "sds" | "device" | "sdc" | "nvme-host",
                id,
                range,
            } => Some((u64::from_str_radix(id, 16).ok()?, *range)),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_form_of_a_restore_asks_for_the_backups_whose_set_it_shows() {
        assert_eq!(Page::of("/do/backup/restore", "backup=db/1").unwrap().queries(), [Query::Backups]);
    }

    #[test]
    fn paths_lead_to_pages_and_others_nowhere() {
        assert!(matches!(Page::of("", "range=week"), Some(Page::Overview { range: Range::Week })));
        assert!(matches!(Page::of("/map", ""), Some(Page::Storage)), "a link of an earlier release");
        let Some(Page::List(listing)) = Page::of("/list/volume", "find=a%26b+c&page=3") else { panic!("a list") };
        assert_eq!((listing.noun, listing.find.as_str(), listing.number), ("volume", "a&b c", 3));
        assert!(
            matches!(Page::of("/do/volume/create", "volume=x"), Some(Page::Form { verb, .. }) if verb.verb == "add")
        );
        for nowhere in ["/list/nothing", "/do/volume/list", "/show/volume", "/../etc/passwd"] {
            assert!(Page::of(nowhere, "").is_none(), "{nowhere}");
        }
    }
}

#[cfg(test)]
mod action_tests {
    use mdm_api::verbs::{Call, VERBS, Values};

    use super::*;

    #[test]
    fn every_form_makes_a_call_that_the_gateway_carries_out() {
        for verb in VERBS.iter().filter(|verb| is_action(verb)) {
            let mut values = Values::default();
            for argument in verb.compatible_arguments() {
                values.set(argument.name, argument.kind.sample().to_owned());
            }
            let call = (verb.make)(&values).unwrap();
            let is_change = matches!(call, Call::Change(_) | Call::Account(_) | Call::MaintainHost(..));
            let has_secret = matches!(call, Call::JoinToken(_) | Call::AddHostWithSecret(_));
            let is_question = matches!(call, Call::May(_) | Call::MayStopHost(_));
            assert!(is_change || has_secret || is_question, "{} {}", verb.noun, verb.verb);
        }
    }
}
