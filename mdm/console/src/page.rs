//! URL paths, the pages that they select, and what each page needs of the leader.

use mdm_api::advice::{Plan, Question};
use mdm_api::audit::AuditFilter;
use mdm_api::command::{AdminCommand, ObjectRef, Query, SystemView};
use mdm_api::event::EventFilter;
use mdm_api::ids::VolumeId;
use mdm_api::model::UserRole;
use mdm_api::places::PlacesOf;
use mdm_api::replication::{GroupChange, ReplicationCommand};
use mdm_api::usage::SYSTEM;
use mdm_api::verbs::{self, Call, Verb};
use mdm_view::hosts;

use crate::form::{Stage, Typed, typed};
use crate::history::Range;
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
        stage: Stage,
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
            ["do", noun, name] => {
                Self::Form { verb: verbs::find(noun, name).filter(|verb| is_action(verb))?, given, stage: Stage::Open }
            }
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

    /// False if a view without volumes is enough for it.
    pub fn needs_volumes(&self) -> bool {
        !matches!(self, Self::List(listing) if !mdm_view::rows::needs_volumes(listing.noun))
    }

    /// What it shows beside the view, as far as the user who got this view may ask for it.
    pub fn queries(&self, view: &SystemView, role: UserRole) -> Vec<Query> {
        let is_whole = view.scope.is_none();
        let may_list = |noun| verbs::find(noun, "list").is_some_and(|verb| verb.is_for(role, !is_whole));
        let of_list = |noun, query| Vec::from_iter(may_list(noun).then_some(query));
        match (self, self.noun()) {
            (Self::Overview { .. } | Self::Activity, _) | (_, Some("event")) => {
                of_list("event", Query::Events(EventFilter::default()))
            }
            (Self::Search { .. }, _) | (_, Some("user")) => of_list("user", Query::Users),
            (_, Some("backup")) => of_list("backup", Query::Backups),
            (_, Some("audit")) => of_list("audit", Query::Audit(AuditFilter::default())),
            (_, Some("join-token")) => of_list("join-token", Query::JoinTokens),
            (_, Some("protection")) => vec![Query::Protection],
            (Self::Form { verb, given, .. }, _) if is_whole => questions(view, verb, given),
            (Self::Object { id, .. }, Some("device")) if is_whole => {
                vec![Query::Places(PlacesOf::Device(ObjectRef(id.clone())))]
            }
            (Self::Object { id, .. }, Some("volume")) => vec![Query::WhySlow(ObjectRef(id.clone()))],
            _ => Vec::new(),
        }
    }

    /// Its [chart](Self::chart) for the user who got this view. Accounts with a project see only the history of their volumes.
    pub fn chart_in(&self, view: &SystemView) -> Option<(u64, Range)> {
        self.chart().filter(|(id, _)| view.scope.is_none() || view.volume(VolumeId(*id)).is_some())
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

/// What the leader can tell of a form's effect with these values.
fn questions(view: &SystemView, verb: &Verb, given: &Typed) -> Vec<Query> {
    let objects = Vec::from_iter(given.targets(verb).into_iter().map(ObjectRef::from));
    let places = objects.first().filter(|_| verb.noun == "device" && objects.len() == 1).cloned();
    let may = |plan| Some(Query::May(Question { plan, objects: objects.clone() }));
    let question = match (verb.noun, verb.verb) {
        _ if objects.is_empty() || given.is_set("end") => None,
        ("device" | "sds", "remove") if given.is_set("force") => may(Plan::Lose),
        ("device" | "sds" | "sdc" | "mdm", "remove") => may(Plan::Remove),
        ("snapshot", "remove") if objects.len() > 1 => may(Plan::Remove),
        ("sds" | "zone", "maintenance") => may(Plan::Stop),
        // The form reports an unknown host when it is sent.
        ("host", "maintenance") => hosts::find(view, &objects[0]).ok().map(|host| Query::May(host.stop_question())),
        ("replication", _) => match given.calls(verb, view).unwrap_or_default().pop() {
            Some(Call::Change(AdminCommand::Replication(ReplicationCommand::ChangeGroup { group, change }))) => {
                use GroupChange::{Failover, Follow, GiveBack, Test};
                matches!(change, Failover { .. } | Follow { .. } | GiveBack { .. } | Test { .. })
                    .then(|| Query::RoleChange(group, change))
            }
            _ => None,
        },
        _ => None,
    };
    question.into_iter().chain(places.map(|device| Query::Places(PlacesOf::Device(device)))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_form_of_a_restore_asks_for_the_backups_whose_set_it_shows() {
        let form = Page::of("/do/backup/restore", "backup=db/1").unwrap();
        assert_eq!(form.queries(&crate::testing::system(), UserRole::Configure), [Query::Backups]);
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
    use mdm_api::verbs::{VERBS, Values};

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
