//! The shell around the production [`Runner`]: reports to the leader, and drives the tasks.

use std::collections::BTreeMap;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Waker};

use mdm_api::control::{Request, Response};
use mdm_api::epoch::Nanos;
use mdm_api::error::CommandError;
use mdm_api::ids::JobId;
use mdm_api::task::{RunnerReport, TaskId};
use sdc_client::runner::{BUSY_REPORT_MS, IDLE_REPORT_MS, Runner, RunnerAction, Syncs};

use super::task::{STORE, Task};
use super::{REPORT_TIMEOUT_MS, SdcHost};
use crate::core::Core;
use crate::jobs::Stage;

/// Of reports. The events of tasks have the keys above it.
pub(super) const KEY_TASKS: u64 = 1 << 42;

type Running = (Rc<Task>, Pin<Box<dyn Future<Output = ()>>>);

/// The jobs of one process.
pub(super) struct JobRunner {
    core: Runner,
    syncs: Syncs,
    process: u64,
    /// [`Nanos::NEVER`] while a report is unanswered.
    next_report: Nanos,
    tasks: BTreeMap<TaskId, Running>,
    last_key: u64,
    /// The answers to events, by their keys.
    pub(super) answers: BTreeMap<u64, Option<Result<Response, CommandError>>>,
}

impl JobRunner {
    pub(super) fn new(process: u64, now: Nanos) -> Self {
        let (core, syncs, tasks, answers) = Default::default();
        Self { core, syncs, process, next_report: now, tasks, last_key: KEY_TASKS, answers }
    }

    pub(super) fn next_key(&mut self) -> u64 {
        self.last_key += 1;
        self.last_key
    }

    fn perform(&mut self, actions: Vec<RunnerAction>) {
        for action in actions {
            match action {
                RunnerAction::Start { id, revision, work } => {
                    let task = Rc::new(Task::new(id));
                    self.tasks.insert(id, (task.clone(), Box::pin(task.run(revision, *work))));
                }
                RunnerAction::Stop(id) => {
                    self.tasks.get(&id).into_iter().for_each(|(task, _)| task.is_stopped.set(true))
                }
            }
        }
    }
}

impl SdcHost {
    /// What the job's task here is doing.
    pub fn task_stage(&self, job: JobId) -> Option<Stage> {
        self.runner.as_ref()?.tasks.iter().find(|(id, _)| id.job == job).map(|(_, (task, _))| task.stage.get())
    }

    pub(super) fn runner_answered(&mut self, core: &Core, key: u64, answer: Option<Result<Response, CommandError>>) {
        let Some(runner) = &mut self.runner else { return };
        if key != KEY_TASKS {
            runner.answers.insert(key, answer);
            return;
        }
        if let Some(Ok(Response::Tasks(assignments))) = answer {
            let actions = runner.core.assign(assignments.tasks);
            runner.perform(actions);
            // The workers have no cache.
            runner.syncs.assign(assignments.syncs).iter().for_each(|request| runner.syncs.ended(request.number, true));
        }
        let pause_ms = if runner.core.is_busy() || runner.syncs.is_busy() { BUSY_REPORT_MS } else { IDLE_REPORT_MS };
        runner.next_report = core.local(self.node).plus_ms(pause_ms);
    }

    /// Lets all tasks advance, and reports if that is due. Returns when it must be called again.
    pub(super) fn run_tasks(&mut self, core: &mut Core, now: Nanos) -> Nanos {
        let Some(runner) = &mut self.runner else { return Nanos::NEVER };
        let (mut tasks, mut ended) = (std::mem::take(&mut runner.tasks), Vec::new());
        for (id, running) in &mut tasks {
            ended.extend(self.advance(core, running).then_some(*id));
        }
        let has_job = self.map.mappings().any(|own| Some(own.sdc) == self.id && own.job.is_some() && !own.revoked);
        let (Some(runner), Some(control)) = (&mut self.runner, &mut self.control) else { return Nanos::NEVER };
        runner.tasks = tasks;
        for id in &ended {
            runner.tasks.remove(id);
            let actions = runner.core.ended(*id);
            runner.perform(actions);
        }
        if runner.next_report != Nanos::NEVER && (has_job || !ended.is_empty()) {
            runner.next_report = runner.next_report.min(now.plus_ms(if ended.is_empty() { BUSY_REPORT_MS } else { 0 }));
        }
        if runner.next_report <= now {
            runner.next_report = Nanos::NEVER;
            let tasks = runner.tasks.iter().map(|(id, (task, _))| (*id, task.progress.get())).collect();
            let (process, stores, synced) = (runner.process, vec![STORE.to_owned()], Some(runner.syncs.results()));
            let report = RunnerReport { process, stores, keys: Vec::new(), tasks, synced };
            control.ask(core, KEY_TASKS, Request::Tasks(report), REPORT_TIMEOUT_MS);
        }
        runner.tasks.values().map(|(task, _)| task.wake_at.get()).fold(runner.next_report, Nanos::min)
    }

    /// True if the task has ended.
    fn advance(&mut self, core: &mut Core, (task, future): &mut Running) -> bool {
        loop {
            if let Some(mut condition) = task.condition.take()
                && !condition(self, core)
            {
                task.condition.set(Some(condition));
                return false;
            }
            task.wake_at.set(Nanos::NEVER);
            if future.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_ready() {
                return true;
            }
        }
    }
}
