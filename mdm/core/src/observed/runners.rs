//! What the leader knows of jobs besides the state: the reports of data clients, and each job's next step.

use std::collections::BTreeMap;

use mdm_api::epoch::Nanos;
use mdm_api::ids::{JobId, SdcId};
use mdm_api::job::is_url;
use mdm_api::task::{Assignments, RunnerReport, Task, TaskProgress, Work};

use crate::State;
use crate::observed::syncs::Syncs;
use crate::replicated::jobs::{Job, JobAction, Runner};

/// A runner is lost if it has not reported for so long. An idle client reports every 5 s.
const LOST_MS: u64 = 15_000;
/// A job is stalled if it has waited for so long.
const WAITING_MS: u64 = 60_000;
/// The same if its task has made no progress. Stores may retry a request for three minutes.
const RUNNING_MS: u64 = 300_000;
/// A job that has waited so long for its store leaves its place to the jobs of other stores.
const STUCK_MS: u64 = 60_000;

/// What comes next for a job.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Next {
    Act(JobAction),
    /// Its runner has work.
    Run(Box<Work>),
    /// Data servers must confirm a snapshot or a fence.
    AwaitServers,
    /// Its runners are busy with other jobs, or it waits for the rest of its set.
    Queue,
    /// It may wait for ever.
    Blocked {
        reason: String,
        remedy: String,
    },
}

/// See the module.
#[derive(Clone, Debug, Default)]
pub struct Runners {
    /// When this member began to lead.
    since: Nanos,
    reports: BTreeMap<SdcId, (Nanos, RunnerReport)>,
    plans: BTreeMap<JobId, Plan>,
    pub(crate) syncs: Syncs,
}

#[derive(Clone, Debug)]
struct Plan {
    /// The version of the job from which it was made.
    version: u64,
    next: Next,
    progress: Option<TaskProgress>,
    /// When `version` or `progress` last changed.
    changed_at: Nanos,
}

impl Runners {
    /// For a member that has begun to lead.
    pub(crate) fn new(now: Nanos) -> Self {
        Self { since: now, ..Self::default() }
    }

    /// Takes a client's report, and answers it.
    pub fn report(&mut self, state: &State, sdc: SdcId, report: RunnerReport, now: Nanos) -> Assignments {
        let runner = Runner { sdc, process: report.process };
        let syncs = self.syncs.exchange(sdc, report.synced.as_deref().unwrap_or_default());
        self.reports.insert(sdc, (now, report));
        let task = |job: &Job| {
            let work = match self.next(job) {
                Some(Next::Run(work)) => Some(Work::clone(work)),
                _ => None,
            };
            Task { id: job.task(), revision: state.revision(), work }
        };
        let tasks = state.active_jobs().filter(|job| job.runner == Some(runner)).map(task).collect();
        let stores = state.active_jobs().filter(|job| job.sdc == Some(sdc)).filter_map(Job::store);
        Assignments { tasks, stores: stores.filter(|store| is_url(store)).map(str::to_owned).collect(), syncs }
    }

    /// The client's process, if it has reported lately and has this store.
    pub(crate) fn offering(&self, sdc: SdcId, store: Option<&str>, now: Nanos) -> Option<Runner> {
        let (_, report) = self.reports.get(&sdc).filter(|(at, _)| now.ms_since(*at) < LOST_MS)?;
        let has_store = store.is_none_or(|store| report.stores.iter().any(|own| own == store));
        has_store.then_some(Runner { sdc, process: report.process })
    }

    /// The stores in the client's last report.
    pub(crate) fn stores(&self, sdc: SdcId) -> &[String] {
        self.reports.get(&sdc).map_or(&[], |(_, report)| &report.stores)
    }

    /// The stores of all clients that have reported lately.
    pub(crate) fn offered_stores(&self, now: Nanos) -> impl Iterator<Item = (SdcId, &String)> {
        let present = self.reports.iter().filter(move |(_, (at, _))| now.ms_since(*at) < LOST_MS);
        present.flat_map(|(sdc, (_, report))| report.stores.iter().map(|store| (*sdc, store)))
    }

    /// True if the client has reported this key.
    pub(crate) fn has_key(&self, sdc: SdcId, key: &str) -> bool {
        self.reports.get(&sdc).is_some_and(|(_, report)| report.keys.iter().any(|own| own == key))
    }

    /// True if the client has listed its keys, and this is not among them.
    pub(crate) fn lacks_key(&self, sdc: SdcId, key: &str) -> bool {
        self.reports.contains_key(&sdc) && !self.has_key(sdc, key)
    }

    /// True if the client runs release 0.5.0. It neither syncs file systems nor reads labels.
    pub(crate) fn is_outdated(&self, sdc: SdcId) -> bool {
        self.reports.get(&sdc).is_some_and(|(_, report)| report.synced.is_none())
    }

    /// True if it is worth waiting for the client's sync.
    pub(crate) fn may_sync(&self, sdc: SdcId, now: Nanos) -> bool {
        self.is_awaited(sdc, now) || self.offering(sdc, None, now).is_some() && !self.is_outdated(sdc)
    }

    /// True if this leader is too new to have heard from all clients.
    pub(crate) fn is_new(&self, now: Nanos) -> bool {
        now.ms_since(self.since) < LOST_MS
    }

    /// True if the client may just not have found this leader yet.
    pub(crate) fn is_awaited(&self, sdc: SdcId, now: Nanos) -> bool {
        self.is_new(now) && !self.reports.contains_key(&sdc)
    }

    /// Keeps the next steps of all jobs that have not ended.
    pub(crate) fn set_plans(&mut self, state: &State, plans: Vec<(&Job, Next)>, now: Nanos) {
        let plan = |(job, next): (&Job, Next)| {
            let (version, progress) = (job.version, self.progress(job));
            let is_same = |old: &&Plan| (old.version, old.progress) == (version, progress) && old.next != Next::Queue;
            let changed_at = self.plans.get(&job.id).filter(is_same).map_or(now, |old| old.changed_at);
            (job.id, Plan { version, next, progress, changed_at })
        };
        self.plans = plans.into_iter().map(plan).collect();
        if self.reports.len() > state.sdcs().len() {
            self.reports.retain(|sdc, _| state.sdcs().contains_key(sdc));
        }
    }

    /// The job's next step, unless the job has changed since the last pass.
    pub(crate) fn next(&self, job: &Job) -> Option<&Next> {
        self.plans.get(&job.id).filter(|plan| plan.version == job.version).map(|plan| &plan.next)
    }

    /// How far the job's current task is.
    pub(crate) fn progress(&self, job: &Job) -> Option<TaskProgress> {
        let (_, report) = self.reports.get(&job.runner?.sdc)?;
        report.tasks.iter().find(|(task, _)| *task == job.task()).map(|(_, progress)| *progress)
    }

    /// The store of a job whose task has made no progress for a while.
    pub(crate) fn stuck_at<'a>(&self, job: &'a Job, now: Nanos) -> Option<&'a str> {
        let plan = self.plans.get(&job.id).filter(|plan| plan.version == job.version)?;
        job.store().filter(|_| matches!(plan.next, Next::Run(_)) && now.ms_since(plan.changed_at) >= STUCK_MS)
    }

    /// The next step of a job that has made no progress for too long.
    pub(crate) fn stalled(&self, job: &Job, now: Nanos) -> Option<&Next> {
        let plan = self.plans.get(&job.id).filter(|plan| plan.version == job.version)?;
        let limit_ms = match plan.next {
            Next::Run(_) if plan.progress.is_some_and(|progress| progress.is_cleaning) => return None,
            Next::Run(_) => RUNNING_MS,
            _ => WAITING_MS,
        };
        (now.ms_since(plan.changed_at) >= limit_ms).then_some(&plan.next)
    }
}
