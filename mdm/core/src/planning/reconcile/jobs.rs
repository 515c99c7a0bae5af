//! Jobs: the next step of each, and the removal of the volumes and mappings that no job needs.

use std::collections::{BTreeMap, BTreeSet};

use mdm_api::epoch::Nanos;
use mdm_api::ids::{JobId, VolumeId};

use super::catalogues;
use super::policies::Schedule;
use crate::observed::Observed;
use crate::observed::runners::Next;
use crate::planning::jobs::{Planner, needed_mappings};
use crate::replicated::command::{Command, LeaderCommand};
use crate::replicated::jobs::JobAction;
use crate::replicated::state::State;

/// The time between two passes while the state does not change.
const PASS_MS: u64 = 200;
/// The time between two searches for leftovers while no job runs.
const SEARCH_MS: u64 = 1000;
/// Mappings, and volumes, in one command.
const CLEANED_MAX: usize = 256;

/// The reconciler of jobs and policies.
#[derive(Clone, Debug, Default)]
pub struct JobReconciler {
    /// `None` if the state has changed since.
    passed_at: Option<Nanos>,
    searched_at: Option<Nanos>,
    schedule: Schedule,
}

impl JobReconciler {
    /// To be called when the state has changed.
    pub fn state_changed(&mut self) {
        self.passed_at = None;
    }

    /// To be asked at every tick, when everything proposed before has been applied. `now_s`: seconds since 1970.
    pub fn propose(&mut self, state: &State, observed: &mut Observed, now: Nanos, now_s: u64) -> Vec<Command> {
        if self.passed_at.is_some_and(|at| now.ms_since(at) < PASS_MS) {
            return Vec::new();
        }
        self.passed_at = Some(now);
        let open = || state.jobs.values().filter(|job| job.ended_s.is_none());
        let mut leftovers = Leftovers::default();
        if open().next().is_some() || self.searched_at.is_none_or(|at| now.ms_since(at) >= SEARCH_MS) {
            self.searched_at = Some(now);
            leftovers = Leftovers::find(state, now_s);
        }
        let (mut commands, mut plans) = (Vec::from_iter(leftovers.command), Vec::new());
        let mut planner = Planner::new(state, observed, now);
        for job in open() {
            let next = if job.is_active() {
                planner.next(job, leftovers.fencing.contains(&job.id))
            } else if leftovers.fencing.contains(&job.id) || leftovers.removing.contains(&job.id) {
                Next::AwaitServers
            } else {
                Next::Act(JobAction::End)
            };
            // One command each: two snapshots of one V-Tree must not begin in the same revision.
            if let Next::Act(action) = &next {
                commands.push(LeaderCommand::StepJob { job: job.id, version: job.version, action: action.clone() });
            }
            plans.push((job, next));
        }
        let (step, syncs) = self.schedule.propose(&planner, now_s);
        commands.extend(step);
        for (policy, wanted) in syncs {
            observed.runners.syncs.ask(policy, wanted, now);
        }
        observed.runners.syncs.forget_removed_policies(state);
        observed.runners.set_plans(state, plans, now);
        commands.extend(catalogues::propose(state, observed));
        commands.into_iter().map(Command::Leader).collect()
    }
}

/// What jobs have created and no longer need. After a rescue, the job itself may be unknown.
#[derive(Default)]
struct Leftovers {
    /// The jobs that have such mappings.
    fencing: BTreeSet<JobId>,
    /// The jobs that have such volumes.
    removing: BTreeSet<JobId>,
    command: Option<LeaderCommand>,
}

impl Leftovers {
    fn find(state: &State, now_s: u64) -> Self {
        let temporary = state.volumes.transient().filter(|volume| !volume.removing);
        let temporary: BTreeMap<VolumeId, JobId> = temporary.filter_map(|own| Some((own.id, own.job?))).collect();
        let (mut found, mut mappings, mut volumes) = (Self::default(), Vec::new(), Vec::new());
        let mut needed = BTreeSet::new();
        for job in state.active_jobs() {
            let Some(runner) = job.runner else { continue };
            needed.extend(needed_mappings(job).into_iter().map(|volume| (Some(job.id), volume, runner.sdc)));
        }
        for mapping in state.mappings.values() {
            let Some(job) = mapping.job.or_else(|| temporary.get(&mapping.volume).copied()) else { continue };
            if mapping.revoked || !needed.contains(&(mapping.job, mapping.volume, mapping.sdc)) {
                found.fencing.insert(job);
                mappings.extend((!mapping.revoked).then_some((mapping.volume, mapping.sdc, mapping.mapped)));
            }
        }
        let needed: BTreeSet<(VolumeId, JobId)> = (state.jobs.values())
            .flat_map(|job| job.needed_volumes(now_s).into_iter().map(|volume| (volume, job.id)))
            .collect();
        for (volume, job) in temporary.into_iter().filter(|pair| !needed.contains(pair)) {
            found.removing.insert(job);
            volumes.extend(state.mappings_of(volume).next().is_none().then_some((volume, job)));
        }
        mappings.truncate(CLEANED_MAX);
        volumes.truncate(CLEANED_MAX);
        if !mappings.is_empty() || !volumes.is_empty() {
            found.command = Some(LeaderCommand::CleanUpAfterJobs { mappings, volumes });
        }
        found
    }
}
