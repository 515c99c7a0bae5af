//! Runs the tasks that the leader assigns to this client. [`sdc_client::runner`] decides which.
//!
//! Each task has its own thread and runtime, so a backup store that hangs delays neither volumes nor other tasks.

mod backups;
pub(crate) mod checks;
mod moves;
pub mod stores;
mod survey;
mod syncs;
mod task;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use mdm_api::map::ClusterMap;
use mdm_api::task::TaskId;
use sdc_client::runner::{BUSY_REPORT_MS, IDLE_REPORT_MS, Runner, RunnerAction, Syncs};
use sdc_client::runtime::Cluster;
use tokio::task::JoinSet;

use self::syncs::Syncer;
use self::task::Task;
use crate::manager::Manager;

/// Never returns.
pub async fn run(manager: Arc<Manager>) {
    let (mut runner, mut tasks) = (Runner::default(), Tasks::default());
    let (mut syncs, mut syncer) = (Syncs::default(), Syncer::default());
    let (link, stores, mut map) = (manager.link(), manager.stores(), manager.link().map());
    stores.start_checks(link);
    let has_job = |map: &ClusterMap| map.mappings().any(|own| own.sdc == link.sdc && own.job.is_some() && !own.revoked);
    loop {
        let progress = tasks.running.iter().map(|(id, task)| (*id, task.progress())).collect();
        match link.tasks(stores.names(), manager.encryption().key_names(), progress, syncs.results()).await {
            Ok(assignments) => {
                stores.forget_unused(&assignments.stores);
                tasks.perform(&manager, runner.assign(assignments.tasks));
                syncer.assign(&manager, &assignments.syncs, syncs.assign(assignments.syncs.clone()));
            }
            Err(error) => tracing::debug!(%error, "cannot ask the leading metadata manager for tasks"),
        }
        let is_busy = runner.is_busy() || syncs.is_busy() || has_job(&map.borrow());
        tokio::select! {
            () = tokio::time::sleep(Duration::from_millis(if is_busy { BUSY_REPORT_MS } else { IDLE_REPORT_MS })) => {}
            () = stores.added() => {}
            Some((number, has_succeeded)) = syncer.ended() => syncs.ended(number, has_succeeded),
            true = async { map.wait_for(|map| has_job(map)).await.is_ok() }, if !is_busy => {}
            Some(Ok(id)) = tasks.ending.join_next() => {
                tasks.running.remove(&id);
                tasks.perform(&manager, runner.ended(id));
            }
        }
    }
}

#[derive(Default)]
struct Tasks {
    running: BTreeMap<TaskId, Arc<Task>>,
    ending: JoinSet<TaskId>,
}

impl Tasks {
    fn perform(&mut self, manager: &Arc<Manager>, actions: Vec<RunnerAction>) {
        for action in actions {
            match action {
                RunnerAction::Start { id, revision, work } => {
                    let task = Arc::new(Task::new(manager.clone(), id));
                    self.running.insert(id, task.clone());
                    self.ending.spawn(task.run(revision, *work));
                }
                RunnerAction::Stop(id) => self.running.get(&id).into_iter().for_each(|task| task.stop()),
            }
        }
    }
}
