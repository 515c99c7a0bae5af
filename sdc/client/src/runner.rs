//! Which tasks of jobs and which syncs a data client starts and stops. The daemon and the simulator share these decisions.
//!
//! Always true: a job has at most one running task here. Its tasks start at most once each and in the order of their ids, although a
//! deposed leader may still name an earlier one. A task that is stopped still sends its last event.

use std::collections::{BTreeMap, VecDeque};

use mdm_api::epoch::Revision;
use mdm_api::ids::JobId;
use mdm_api::task::{SyncRequest, Task, TaskId, Work};

/// The time between two reports of a client without tasks.
pub const IDLE_REPORT_MS: u64 = 5000;
/// The same while it has tasks, or mappings of jobs.
pub const BUSY_REPORT_MS: u64 = 200;
/// See [`Syncs::expecting`].
const EXPECTING_REPORTS: u32 = 10;
/// Jobs whose last task is remembered. A leader is deposed long before so many have run.
const REMEMBERED_MAX: usize = 1024;

/// What the shell does.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RunnerAction {
    /// Does the work once the map has this revision, sends the last event, and calls [`Runner::ended`].
    Start { id: TaskId, revision: Revision, work: Box<Work> },
    /// Makes the task end early, unless it has asked for a switch.
    Stop(TaskId),
}

/// See the module.
#[derive(Debug, Default)]
pub struct Runner {
    assigned: Vec<Task>,
    /// With whether the task was told to stop.
    running: BTreeMap<JobId, (TaskId, bool)>,
    /// The last task of each job, the oldest job first.
    started: VecDeque<TaskId>,
}

impl Runner {
    /// Takes the leader's answer to a report.
    pub fn assign(&mut self, tasks: Vec<Task>) -> Vec<RunnerAction> {
        self.assigned = tasks;
        let mut actions = Vec::new();
        for (id, is_stopping) in self.running.values_mut() {
            let is_wanted = self.assigned.iter().any(|task| task.id.job == id.job && task.id <= *id);
            if !is_wanted && !std::mem::replace(is_stopping, true) {
                actions.push(RunnerAction::Stop(*id));
            }
        }
        actions.extend(self.start_tasks());
        actions
    }

    /// The leader has answered the task's last event.
    pub fn ended(&mut self, id: TaskId) -> Vec<RunnerAction> {
        self.running.remove(&id.job);
        self.start_tasks()
    }

    /// True if it has tasks, or expects some.
    pub fn is_busy(&self) -> bool {
        !self.assigned.is_empty() || !self.running.is_empty()
    }

    fn start_tasks(&mut self) -> Vec<RunnerAction> {
        let mut actions = Vec::new();
        for Task { id, revision, work } in &self.assigned {
            let is_old = self.started.iter().any(|last| last.job == id.job && last >= id);
            let Some(work) = work.as_ref().filter(|_| !is_old && !self.running.contains_key(&id.job)) else { continue };
            self.started.retain(|last| last.job != id.job);
            if self.started.len() == REMEMBERED_MAX {
                self.started.pop_front();
            }
            self.started.push_back(*id);
            self.running.insert(id.job, (*id, false));
            actions.push(RunnerAction::Start { id: *id, revision: *revision, work: Box::new(work.clone()) });
        }
        actions
    }
}

/// The syncs of file systems that the leader has asked for.
#[derive(Debug, Default)]
pub struct Syncs {
    /// By their numbers, each with its result once it has ended.
    asked: BTreeMap<u64, Option<bool>>,
    /// For so many more reports, it expects the requests for a policy's next volumes.
    expecting: u32,
}

impl Syncs {
    /// Takes the leader's answer to a report. Returns the syncs to start.
    pub fn assign(&mut self, mut requests: Vec<SyncRequest>) -> Vec<SyncRequest> {
        self.expecting = if requests.is_empty() { self.expecting.saturating_sub(1) } else { EXPECTING_REPORTS };
        let before = std::mem::take(&mut self.asked);
        self.asked = requests.iter().map(|own| (own.number, before.get(&own.number).copied().flatten())).collect();
        requests.retain(|request| !before.contains_key(&request.number));
        requests
    }

    /// A sync has ended.
    pub fn ended(&mut self, number: u64, has_succeeded: bool) {
        self.asked.entry(number).and_modify(|result| *result = Some(has_succeeded));
    }

    /// For the next report.
    pub fn results(&self) -> Vec<(u64, bool)> {
        self.asked.iter().filter_map(|(number, result)| Some((*number, (*result)?))).collect()
    }

    /// True if it should report often.
    pub fn is_busy(&self) -> bool {
        self.expecting > 0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(step: u64) -> TaskId {
        TaskId { job: JobId(1), generation: 1, step }
    }

    fn task(step: u64) -> Vec<Task> {
        vec![Task { id: id(step), revision: Revision(7), work: Some(Work::Switch(Vec::new())) }]
    }

    fn start(step: u64) -> [RunnerAction; 1] {
        [RunnerAction::Start { id: id(step), revision: Revision(7), work: Box::new(Work::Switch(Vec::new())) }]
    }

    #[test]
    fn the_next_task_of_a_job_waits_until_the_previous_one_has_ended() {
        let mut runner = Runner::default();
        assert_eq!(runner.assign(task(0)), start(0));
        assert_eq!(runner.assign(task(1)), [RunnerAction::Stop(id(0))]);
        assert_eq!(runner.assign(task(1)), []);
        assert_eq!(runner.ended(id(0)), start(1));
    }

    #[test]
    fn a_sync_runs_once_and_its_result_is_reported_until_the_leader_has_it() {
        let (mut syncs, request) = (Syncs::default(), SyncRequest { number: 7, volume: mdm_api::ids::VolumeId(1) });
        assert_eq!(syncs.assign(vec![request]), [request]);
        syncs.ended(7, true);
        assert_eq!((syncs.assign(vec![request]), syncs.results()), (vec![], vec![(7, true)]));
        assert_eq!((syncs.assign(Vec::new()), syncs.results()), (vec![], vec![]));
    }

    #[test]
    fn a_deposed_leader_cannot_make_a_task_run_again() {
        let mut runner = Runner::default();
        assert_eq!(runner.assign(task(2)), start(2));
        assert_eq!(runner.assign(task(1)), [], "the later task goes on");
        assert_eq!(runner.ended(id(2)), []);
        assert_eq!(runner.assign(Vec::new()), []);
        assert!(!runner.is_busy());
        assert_eq!((runner.assign(task(2)), runner.assign(task(1))), (vec![], vec![]));
    }

    #[test]
    fn a_task_goes_on_under_a_new_leader_that_has_not_planned_it_yet() {
        let mut runner = Runner::default();
        assert_eq!(runner.assign(task(0)), start(0));
        assert_eq!(runner.assign(vec![Task { id: id(0), revision: Revision(9), work: None }]), []);
        assert_eq!(runner.assign(Vec::new()), [RunnerAction::Stop(id(0))]);
    }
}
