//! A system for each kind of volume.

use std::collections::BTreeMap;

use mdm_api::command::{AdminCommand as Admin, CommandResult, NewSnapshot};
use mdm_api::ids::{JobId, VolumeId};
use mdm_api::job::JobOrder;
use mdm_api::model::{LOCK_LABEL, MOVE_LABEL, Volume};
use mdm_api::nvme::{NvmeCommand, ReservationType};
use mdm_api::replication::{GroupChange, Part, ReplicationCommand};

use super::commands::{add_policy, backup, flatten, label, map, move_away, share};
use crate::replicated::jobs::site::{START_S, Site};
use crate::replicated::replication::tests::worlds;
use crate::testing::{GIB, World, id};
use crate::{Command, LeaderCommand, LogEntry, State};

pub(super) const NOW_S: u64 = START_S + 600;

/// A volume in its system.
#[derive(Clone)]
pub(super) struct Case {
    pub(super) state: State,
    pub(super) volume: VolumeId,
    /// That of the account which asks.
    pub(super) project: Option<&'static str>,
}

impl Case {
    /// The volume `db`. Adds all else that the commands name.
    fn new(mut world: World) -> Self {
        let pool = world.add_pool("other", 2, 4);
        for sds in Vec::from_iter(world.state.sds().keys().copied()) {
            world.add_device_to(Some(pool), sds, "/dev/other", 100 * GIB);
        }
        let sdc = id(world.add_sdc(7).0);
        world.admin(Admin::RenameSdc { sdc: sdc.clone(), name: "client".to_owned() }).unwrap();
        world.admin(Admin::AllowJobs { sdc, is_allowed: true }).unwrap();
        for name in ["host", "second"] {
            let nqn = format!("nqn.{name}");
            let add = NvmeCommand::AddHost { name: Some(name.to_owned()), nqn, targets_max: 0, addresses_max: 0 };
            world.admin(Admin::Nvme(add)).unwrap();
        }
        world.admin(Admin::AddProject { name: "web".to_owned(), quota: Default::default() }).unwrap();
        world.admin(add_policy("hourly", None, Vec::new())).unwrap();
        world.admin(add_policy("nightly", Some("nas"), Vec::new())).unwrap();
        let peer = ReplicationCommand::AddPeer {
            name: "far".to_owned(),
            addresses: vec!["far:11088".to_owned()],
            authority_pem: "-----BEGIN CERTIFICATE-----\nfar".to_owned(),
            storage_pool: Some(id(pool.0)),
        };
        world.admin(Admin::Replication(peer)).unwrap();
        Self { state: world.state, volume: VolumeId(0), project: None }.at(|volume| volume.name == "db")
    }

    pub(super) fn record(&self) -> &Volume {
        &self.state.volumes()[&self.volume]
    }

    pub(super) fn run(&mut self, command: Command) -> CommandResult {
        let project = self.project.map(str::to_owned);
        let entry = LogEntry {
            request_id: 0,
            at_s: NOW_S,
            random: [7; 32],
            command,
            by: None,
            project,
            thick_room: Vec::new(),
        };
        let answer = crate::apply(&mut self.state, &entry).result?;
        let taken = self.state.volumes().values().find_map(|volume| volume.cut);
        if let Some(taken) = taken {
            self.run(Command::Leader(LeaderCommand::SnapshotsComplete { taken })).unwrap();
        }
        Ok(answer)
    }

    fn after(&self, command: Admin) -> Self {
        let mut next = self.clone();
        next.run(Command::Admin(command)).unwrap();
        next
    }

    fn at(&self, is_meant: impl Fn(&Volume) -> bool) -> Self {
        let found = self.state.volumes().values().find(|volume| !volume.removing && is_meant(volume));
        Self { volume: found.unwrap().id, ..self.clone() }
    }

    fn with_copy(&self, name: &str, is_clone: bool) -> Self {
        let snapshots = vec![NewSnapshot { volume: "db".into(), name: name.to_owned(), labels: BTreeMap::new() }];
        self.after(Admin::AddSnapshots { snapshots, is_clone, is_read_only: !is_clone })
    }
}

pub(super) fn all() -> Vec<(&'static str, Case)> {
    let mut world = World::new(2, 1, 2, 4);
    world.add_volume("db", GIB);
    let plain = Case::new(world).with_copy("monday", false).with_copy("test", true);
    let snapshot = plain.at(|volume| volume.name == "monday");
    let in_project = plain.after(Admin::SetVolumeProject { volume: "db".into(), project: Some("web".into()) });
    let namespace = plain.after(map("db".into(), "host"));
    let mut all = vec![
        ("plain", plain.clone()),
        ("mapped", plain.after(map("db".into(), "client"))),
        ("share", plain.after(share("db".into()))),
        ("thick", plain.after(Admin::SetThick { volume: "db".into(), is_thick: true })),
        ("being removed", plain.after(Admin::RemoveVolume { volume: "db".into(), only_snapshot: false })),
        ("clone", plain.at(|volume| volume.name == "test")),
        ("locked snapshot", snapshot.after(label("monday".into(), LOCK_LABEL, "+3600"))),
        ("snapshot", snapshot),
        ("reserved by an NVMe host", reserved(namespace.clone())),
        ("mapped to an NVMe host", namespace),
        ("in the account's project", Case { project: Some("web"), ..in_project }),
        ("outside the account's project", Case { project: Some("web"), ..plain.clone() }),
    ];
    all.extend(of_jobs(&plain));
    all.extend(of_replication());
    all
}

fn reserved(mut case: Case) -> Case {
    let host = case.state.find_sdc(&"host".into()).unwrap().id;
    let namespace = case.state.nvme.namespaces.get_mut(&case.volume).unwrap();
    namespace.reservation.held = Some((ReservationType::WriteExclusive, host));
    case
}

fn of_jobs(plain: &Case) -> Vec<(&'static str, Case)> {
    let moving = plain.after(move_away("db".into()));
    let labels = BTreeMap::from([(MOVE_LABEL.to_owned(), plain.record().vtree.to_string())]);
    let copy =
        Admin::AddVolume { name: "copy".to_owned(), storage_pool: Some("other".into()), size_bytes: GIB, labels };
    let mut leftover = plain.at(|volume| volume.name == "test");
    leftover.state.volumes.put(Volume { job: Some(JobId(1)), ..leftover.record().clone() });
    let mut site = Site::new();
    site.start(JobOrder::Backup { volume: "db".into(), store: "nas".to_owned(), keep: None, is_new_store: false });
    site.pass(20);
    site.admin(Admin::UnmapVolume { volume: "db".into(), sdc: None }).unwrap();
    vec![
        ("temporary volume of a move", moving.at(|volume| volume.job.is_some())),
        ("being moved", moving),
        ("snapshot that is being flattened", plain.after(flatten("monday".into())).at(|own| own.name == "monday")),
        ("being moved by scli 0.2.0", plain.after(copy)),
        ("temporary snapshot of a backup", plain.after(backup("db".into())).at(|volume| volume.job.is_some())),
        ("temporary volume of a lost job", leftover),
        ("base of a backup", Case::new(site.live.world).at(|volume| volume.origin.is_some())),
    ]
}

fn of_replication() -> Vec<(&'static str, Case)> {
    let [source, target] = worlds().map(Case::new);
    let change = |change| Admin::Replication(ReplicationCommand::ChangeGroup { group: "shop".into(), change });
    let tested = target.after(change(GroupChange::Test { name: "try".to_owned(), cut: None }));
    vec![
        ("replicated, and paused", source.after(change(GroupChange::Pause { drops_cuts: false }))),
        ("replicated, in a switchover", source.after(change(GroupChange::Switchover { force: false }))),
        ("cut at the source", source.at(|volume| volume.is_replica(Part::Cut))),
        ("replicated", source),
        ("cut at the target", target.at(|volume| volume.is_replica(Part::Cut))),
        ("clone of a replication test", tested.at(|volume| volume.is_replica(Part::Test))),
        ("replica", target),
    ]
}
