//! Accounts that are limited to a project.

use std::collections::BTreeMap;

use mdm_api::command::{AdminCommand as Admin, CommandAnswer, NewSnapshot, Query, QueryAnswer};
use mdm_api::control::{PeerRole, Request, RequestError, Response};
use mdm_api::epoch::Revision;
use mdm_api::error::{CommandError, ErrorCode};
use mdm_api::ids::VolumeId;
use mdm_api::model::{AccessMode, LOCK_LABEL, Limits, UserRole};
use mdm_api::project::Amount;
use mdm_api::verbs::{Kind, VERBS, Values, Verb};
use mdm_node::ConnectionId;

use crate::admin;
use crate::rights::{hash, request};
use crate::system::System;

/// Everything of the other project has this in its name.
const SECRET: &str = "classified";
const NO_VOLUME: VolumeId = VolumeId(0x7777_7777_7777_7777);

/// The projects `web` and `secret`, each with an account and a volume of its name. The latter is mapped, and has a locked snapshot.
struct Site {
    system: System,
    web: ConnectionId,
    own: VolumeId,
    others: [VolumeId; 2],
}

fn add_volume(name: &str) -> Admin {
    Admin::AddVolume { name: name.to_owned(), storage_pool: None, size_bytes: 1 << 30, labels: BTreeMap::new() }
}

fn call(system: &mut System, caller: ConnectionId, request: Request) -> Result<Response, CommandError> {
    let id = system.world.ask(system.leader, caller, request);
    system.run(300);
    match system.world.answer(system.leader, caller, id).expect("an answer") {
        Ok(response) => Ok(*response),
        Err(RequestError::Refused(error)) => Err(error),
        Err(other) => panic!("{other:?}"),
    }
}

fn change(system: &mut System, caller: ConnectionId, command: Admin) -> Result<CommandAnswer, CommandError> {
    let request = admin(system.number(), command);
    call(system, caller, request).map(|response| match response {
        Response::Command(answer) => answer,
        other => panic!("{other:?}"),
    })
}

fn add_project(system: &mut System, name: &str) -> (ConnectionId, VolumeId) {
    system.admin(Admin::AddProject { name: name.to_owned(), quota: Amount::default() });
    let (role, project) = (UserRole::Configure, name.into());
    system.admin(Admin::AddProjectUser { name: name.to_owned(), role, password_hash: hash(), project });
    let caller = system.world.connect(system.leader, PeerRole::Tool);
    call(system, caller, Request::Login { user: name.to_owned(), password: "right".to_owned() }).unwrap();
    let Ok(CommandAnswer::Volume { id, .. }) = change(system, caller, add_volume(name)) else { panic!("no volume") };
    (caller, id)
}

impl Site {
    fn new() -> Self {
        let mut system = System::new();
        let ((web, own), (other, volume)) = (add_project(&mut system, "web"), add_project(&mut system, SECRET));
        let labels = BTreeMap::from([(LOCK_LABEL.to_owned(), "+86400".to_owned())]);
        let snapshots = vec![NewSnapshot { volume: SECRET.into(), name: String::new(), labels }];
        let taken = change(&mut system, other, Admin::AddSnapshots { snapshots, is_clone: false, is_read_only: true });
        let Ok(CommandAnswer::Snapshots { volumes, .. }) = taken else { panic!("{taken:?}") };
        let (sdc, access) = (system.sdc.0.to_string().as_str().into(), AccessMode::ReadWrite);
        let map =
            Admin::MapVolume { volume: SECRET.into(), sdc, access, limits: Limits::default(), allow_multiple: false };
        change(&mut system, other, map).unwrap();
        Self { system, web, own, others: [volume, volumes[0]] }
    }

    /// The answer to a verb whose objects are all `object`, apart from those that every account knows.
    fn ask(&mut self, verb: &Verb, object: &str, is_full: bool) -> Result<Response, CommandError> {
        let mut values = Values::default();
        for argument in verb.compatible_arguments().filter(|argument| argument.required || is_full) {
            let value = match (argument.name, argument.kind) {
                // A project can only change the layout.
                ("storage-pool", _) if verb.verb == "move" => continue,
                ("sdc", _) => self.system.sdc.0.to_string(),
                ("storage-pool", _) => "p".to_owned(),
                ("key", _) => LOCK_LABEL.to_owned(),
                (_, Kind::Object) => object.to_owned(),
                (_, Kind::Name) => format!("new{}", self.system.number()),
                (_, Kind::Size) => "64MiB".to_owned(),
                (_, kind) => kind.sample().to_owned(),
            };
            values.set(argument.name, value);
        }
        if (verb.make)(&values).is_err() {
            return self.ask(verb, object, true);
        }
        let request = request(verb, &values, self.system.number());
        call(&mut self.system, self.web, request)
    }

    /// All that the other project has, and all that no project has.
    fn rest(&mut self) -> String {
        let mut view = self.system.view();
        view.volumes.retain(|volume| volume.project.as_deref() != Some("web"));
        view.projects.retain(|project| project.name != "web");
        let state = self.system.world.node(self.system.leader).state();
        let users = Vec::from_iter(state.users().map(|record| (&record.user, &record.password_hash)));
        let hardware = (state.storage_pools(), state.sds(), state.devices(), state.sdcs(), state.mdms());
        format!(
            "{:?}",
            (view.system, view.volumes, view.mappings, view.projects, view.jobs, view.policies, users, hardware)
        )
    }

    fn since(&mut self, from: Revision) -> (Revision, Revision, Vec<VolumeId>, Vec<VolumeId>) {
        let answer = call(&mut self.system, self.web, Request::Query(Query::SystemSince(from)));
        let Ok(Response::Query(QueryAnswer::SystemSince { view, from, removed })) = answer else {
            panic!("{answer:?}")
        };
        (view.revision, from, view.volumes.iter().map(|volume| volume.id).collect(), removed)
    }
}

#[test]
fn no_verb_reveals_or_changes_anything_of_another_project() {
    let mut site = Site::new();
    let before = site.rest();
    let ids = site.others.map(|id| id.to_string());
    let objects = [
        (SECRET, "nothing"),
        ("classified-1", "nothing"),
        (&ids[0], &NO_VOLUME.to_string()),
        (&ids[1], &NO_VOLUME.to_string()),
    ];
    for (verb, is_full) in VERBS.iter().flat_map(|verb| [(verb, false), (verb, true)]) {
        let what = format!("{} {}", verb.noun, verb.verb);
        for (foreign, absent) in objects {
            match (site.ask(verb, foreign, is_full), site.ask(verb, absent, is_full)) {
                (Err(one), Err(other)) => {
                    assert_eq!(format!("{one:?}").replace(foreign, absent), format!("{other:?}"), "{what}");
                    assert_eq!(
                        one.code == ErrorCode::PermissionDenied,
                        !verb.is_for(UserRole::Configure, true),
                        "{what}"
                    );
                }
                (Ok(answer), Ok(_)) => {
                    let text = format!("{answer:?}");
                    assert!(!text.contains(SECRET) && !ids.iter().any(|id| text.contains(id)), "{what}: {text}");
                }
                answers => panic!("{what}: {answers:?}"),
            }
        }
        assert_eq!(site.rest(), before, "{what}");
    }
}

#[test]
fn a_cached_list_follows_the_volumes_that_enter_and_leave_the_project() {
    let mut site = Site::new();
    let (start, _, all, _) = site.since(Revision(0));
    assert_eq!(all, [site.own]);
    site.system.admin(Admin::SetVolumeProject { volume: "web".into(), project: None });
    site.system.admin(add_volume("unrelated"));
    let (next, from, changed, removed) = site.since(start);
    assert_eq!((from, changed, removed), (start, vec![], vec![site.own]));
    site.system.admin(Admin::SetVolumeProject { volume: "classified-1".into(), project: Some("web".into()) });
    let (_, _, mut changed, removed) = site.since(next);
    changed.sort();
    site.others.sort();
    assert_eq!((changed, removed), (site.others.to_vec(), vec![]), "a V-Tree moves as a whole");
}

#[test]
fn a_repeated_command_gets_its_first_answer_although_its_volume_has_another_name() {
    let mut site = Site::new();
    let rename = admin(7, Admin::RenameVolume { volume: "web".into(), name: "other".to_owned() });
    let first = call(&mut site.system, site.web, rename.clone()).unwrap();
    assert_eq!(call(&mut site.system, site.web, rename), Ok(first));
}

#[test]
fn a_new_limit_applies_to_a_session_that_is_open() {
    let mut site = Site::new();
    site.system.admin(Admin::SetUserProject { user: "web".into(), project: None });
    assert_eq!(site.since(Revision(0)).2.len(), 3);
    site.system.admin(Admin::SetUserProject { user: "web".into(), project: Some("web".into()) });
    assert_eq!(site.since(Revision(0)).2, [site.own]);
}
