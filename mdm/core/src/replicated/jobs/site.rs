//! For tests: a system whose leader steps jobs and policies, with a wall clock and runners that the test controls.

use std::collections::{BTreeMap, BTreeSet};

use mdm_api::command::{AdminCommand as Admin, Alert, CommandAnswer, CommandResult, DaemonCommand, NewSnapshot};
use mdm_api::file_system::{HostReport, UserKind, Users, VolumeReport, VolumeUser};
use mdm_api::ids::{JobId, MdmId, SdcId, VolumeId};
use mdm_api::job::{JobOrder, JobView};
use mdm_api::task::{BackupTask, RunnerReport, SyncRequest, Task, TaskEvent, TaskId, Work};

use crate::State;
use crate::answers::alerts::{LeaderView, alerts};
use crate::answers::jobs::find_view;
use crate::answers::view::{Clients, cluster_view};
use crate::observed::file_systems::{self, Reporter};
use crate::planning::reconcile::jobs::JobReconciler;
use crate::replicated::command::Command;
use crate::testing::{GIB, Live, World, id};

/// A whole hour.
pub(crate) const START_S: u64 = 1_700_002_800;

pub(crate) struct Site {
    pub(crate) live: Live,
    reconciler: JobReconciler,
    /// The leader's wall clock.
    pub(crate) now_s: u64,
    pub(crate) volume: VolumeId,
    pub(crate) clients: [SdcId; 2],
    /// The clients that report, with their processes.
    pub(crate) running: BTreeMap<SdcId, u64>,
    /// The last event of each task. `None`: tasks do not end.
    pub(crate) answer: fn(&Work) -> Option<TaskEvent>,
    /// The result of each sync. `None`: syncs do not end.
    pub(crate) sync_result: Option<bool>,
    /// The syncs that each client was last asked for.
    pub(crate) syncs: BTreeMap<SdcId, Vec<SyncRequest>>,
    /// The tasks of the last reports.
    pub(crate) tasks: Vec<(SdcId, Task)>,
}

/// Ends every task with success, except a switch.
pub(crate) fn succeed(work: &Work) -> Option<TaskEvent> {
    match work {
        Work::Copy { .. } | Work::Restore { .. } => Some(TaskEvent::Copied),
        Work::Switch(_) => None,
        Work::ReadLabels { .. } => Some(TaskEvent::Labels(BTreeMap::new())),
        Work::Backup(_) => Some(TaskEvent::BackedUp { backup: "db/1".to_owned(), written_bytes: 1, notes: Vec::new() }),
    }
}

impl Site {
    /// The volume `db` is mapped to the first client. Both clients have the stores `nas` and `offsite`, and the second has the key `main`.
    /// There is a second pool, `fast`.
    pub(crate) fn new() -> Self {
        let mut world = World::new(2, 1, 2, 4);
        let (volume, clients) = (world.add_volume("db", GIB), [world.add_sdc(1), world.add_sdc(2)]);
        world.map(volume, clients[0]).unwrap();
        let fast = world.add_pool("fast", 2, 4);
        for sds in Vec::from_iter(world.state.sds().keys().copied()) {
            world.add_device_to(Some(fast), sds, "/dev/fast", 100 * GIB);
        }
        let (live, running) = (Live::new(world), clients.map(|sdc| (sdc, 1)).into());
        let ((reconciler, tasks, syncs), now_s, sync_result) = (Default::default(), START_S - 20, Some(true));
        let mut site =
            Self { live, reconciler, now_s, volume, clients, running, answer: succeed, sync_result, syncs, tasks };
        site.pass(20);
        site
    }

    pub(crate) fn state(&self) -> &State {
        &self.live.world.state
    }

    pub(crate) fn run(&mut self, command: Command) -> CommandResult {
        self.live.world.set_time_s(self.now_s);
        self.reconciler.state_changed();
        self.live.world.run(command)
    }

    pub(crate) fn admin(&mut self, command: Admin) -> CommandResult {
        self.run(Command::Admin(command))
    }

    pub(crate) fn start(&mut self, order: JobOrder) -> JobId {
        let Ok(CommandAnswer::Object { id }) = self.admin(Admin::StartJob { order, sdc: None }) else {
            panic!("refused")
        };
        JobId(id)
    }

    pub(crate) fn report(&mut self, sdc: SdcId, task: TaskId, event: TaskEvent) {
        self.run(Command::Daemon(DaemonCommand::ReportTask { sdc, task, event })).unwrap();
    }

    /// Takes a snapshot with these labels, and waits until it is complete.
    pub(crate) fn snapshot(&mut self, of: VolumeId, labels: &[(&str, &str)]) -> Result<VolumeId, String> {
        let labels = labels.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect();
        let snapshots = vec![NewSnapshot { volume: id(of.0), name: String::new(), labels }];
        let taken = self.admin(Admin::AddSnapshots { snapshots, is_clone: false, is_read_only: true });
        self.pass(1);
        match taken.map_err(|error| error.to_string())? {
            CommandAnswer::Snapshots { volumes, .. } => Ok(volumes[0]),
            other => panic!("{other:?}"),
        }
    }

    /// Seconds pass on all clocks.
    pub(crate) fn pass(&mut self, seconds: u64) {
        for _ in 0..seconds {
            (0..2).for_each(|_| self.tick());
            self.now_s += 1;
        }
    }

    /// Adds a volume to the pool of `db`.
    pub(crate) fn add_volume(&mut self, name: &str, labels: &[(&str, &str)]) -> VolumeId {
        let labels = labels.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect();
        let storage_pool = Some(id(self.state().volumes()[&self.volume].pool.0));
        match self.admin(Admin::AddVolume { name: name.to_owned(), storage_pool, size_bytes: 1 << 20, labels }) {
            Ok(CommandAnswer::Volume { id, .. }) => id,
            other => panic!("{other:?}"),
        }
    }

    /// The first client's host reports that this container or service uses the volumes.
    pub(crate) fn report_user(&mut self, kind: UserKind, name: &str, volumes: &[VolumeId]) {
        self.report_users(VolumeUser::new(kind, name, false), volumes);
    }

    /// The same for a container that is stopped.
    pub(crate) fn report_stopped(&mut self, name: &str, volumes: &[VolumeId]) {
        self.report_users(VolumeUser::new(UserKind::Container, name, true), volumes);
    }

    fn report_users(&mut self, user: VolumeUser, volumes: &[VolumeId]) {
        let users = Users::of(vec![user]);
        let volumes = volumes.iter().map(|volume| VolumeReport::new(*volume, None, Some(users.clone()))).collect();
        let (report, live) = (HostReport { sdc: self.clients[0], volumes }, &mut self.live);
        file_systems::report(&live.world.state, &mut live.observed, Reporter::Account(None), report, live.now);
    }

    /// Half a second passes, but not on the wall clock.
    pub(crate) fn tick(&mut self) {
        self.live.world.set_time_s(self.now_s);
        self.live.pass(500);
        self.tasks.clear();
        for (sdc, process) in self.running.clone() {
            let keys = (sdc == self.clients[1]).then(|| "main".to_owned()).into_iter().collect();
            let asked = self.syncs.get(&sdc).into_iter().flatten();
            let synced = Some(asked.filter_map(|request| Some((request.number, self.sync_result?))).collect());
            let stores = ["nas", "offsite"].map(str::to_owned).into();
            let (report, live) = (RunnerReport { process, stores, keys, tasks: Vec::new(), synced }, &mut self.live);
            let assignments = live.observed.runners.report(&live.world.state, sdc, report, live.now);
            self.syncs.insert(sdc, assignments.syncs);
            for task in assignments.tasks {
                if let Some(event) = task.work.as_ref().and_then(self.answer) {
                    self.report(sdc, task.id, event);
                }
                self.tasks.push((sdc, task));
            }
        }
        for command in self.propose() {
            self.run(command).unwrap();
        }
    }

    pub(crate) fn propose(&mut self) -> Vec<Command> {
        let live = &mut self.live;
        self.reconciler.propose(&live.world.state, &mut live.observed, live.now, self.now_s)
    }

    /// The only task.
    pub(crate) fn backup_task(&self) -> &BackupTask {
        let [(_, Task { work: Some(Work::Backup(task)), .. })] = &self.tasks[..] else { panic!("{:?}", self.tasks) };
        task
    }

    pub(crate) fn job(&self, id: JobId) -> JobView {
        find_view(self.state(), &self.live.observed.runners, id).unwrap()
    }

    /// The names of all volumes and snapshots, sorted.
    pub(crate) fn names(&self) -> Vec<&str> {
        let names = self.state().volumes().values().filter(|volume| !volume.removing).map(|volume| &*volume.name);
        BTreeSet::from_iter(names).into_iter().collect()
    }

    /// The alerts about jobs and policies.
    pub(crate) fn alerts(&self) -> Vec<Alert> {
        let state = self.state();
        let view = LeaderView {
            observed: &self.live.observed,
            cluster: &cluster_view(state, MdmId(0), None, &state.mdms().keys().copied().collect()).unwrap(),
            stalled_managers: &BTreeSet::new(),
            clients: &Clients {
                silent_ms: BTreeMap::new(),
                follows: BTreeSet::new(),
                seen_ms: 1,
                unserved: BTreeMap::new(),
            },
            seconds: &Vec::new(),
            clocks_apart_s: &BTreeMap::new(),
            undelivered: &BTreeMap::new(),
            now: self.live.now,
            time_s: self.now_s,
        };
        let is_ours = |alert: &Alert| ["job_", "policy_", "backup"].iter().any(|start| alert.code.starts_with(start));
        alerts(state, &view).into_iter().filter(is_ours).collect()
    }

    pub(crate) fn codes(&self) -> Vec<String> {
        self.alerts().into_iter().map(|alert| alert.code).collect()
    }
}
