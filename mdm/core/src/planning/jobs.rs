//! The next step of a job: a function of the state, and of which data clients have reported lately.

use std::collections::BTreeSet;

use mdm_api::backup_set::BackupSet;
use mdm_api::calendar::Calendar;
use mdm_api::epoch::{Nanos, Revision};
use mdm_api::ids::{SdcId, VolumeId};
use mdm_api::job::{BACKUP_UNFINISHED_LABEL, BACKUP_UNSYNCED_LABEL, is_url};
use mdm_api::model::{AccessMode, KEY_LABEL, Volume};
use mdm_api::mutants::{self, Mutant};
use mdm_api::policy::POLICY_BACKUP_LABEL;
use mdm_api::project::BACKUP_PROJECT_LABEL;
use mdm_api::protection::{ERA_LABEL, IDENTITY_LABEL, LOSSES_LABEL};
use mdm_api::replication::{self, Role};
use mdm_api::task::{BackupTask, BackupTaskExtra, TaskVolume, VolumeCopy, Work};

use crate::State;
use crate::observed::Observed;
use crate::observed::groups::Fenced;
use crate::observed::runners::{Next, Runners};
use crate::replicated::jobs::{Backup, Details, Job, JobAction, Move, Part, RestoreStage, Runner, SnapshotUse};
use crate::replicated::names::{client_name, named};

/// Jobs that one data client runs at a time. Each takes about 100 MiB of its memory.
const JOBS_PER_RUNNER_MAX: usize = 4;
/// A client that has so many jobs gets none of a policy. The rest of its places are for commands.
pub(crate) const POLICY_JOBS_PER_RUNNER_MAX: usize = 2;
/// A snapshot that is abandoned has held writes for seconds, so it is not tried for ever.
const LOST_SNAPSHOTS_MAX: u32 = 2;

/// The planning of one pass.
pub(crate) struct Planner<'a> {
    pub(crate) state: &'a State,
    pub(crate) observed: &'a Observed,
    pub(crate) runners: &'a Runners,
    pub(crate) now: Nanos,
    /// The runner of each job, including those chosen in this pass, and the store at which the job is stuck.
    assigned: Vec<(SdcId, Option<&'a str>)>,
}

impl<'a> Planner<'a> {
    pub(crate) fn new(state: &'a State, observed: &'a Observed, now: Nanos) -> Self {
        let place = |job: &'a Job| Some((job.runner?.sdc, observed.runners.stuck_at(job, now)));
        let assigned = state.active_jobs().filter_map(place).collect();
        Self { state, observed, runners: &observed.runners, now, assigned }
    }

    /// For a job without an outcome. `is_fencing`: it still has mappings that it does not need.
    pub(crate) fn next(&mut self, job: &Job, is_fencing: bool) -> Next {
        if job.restore_stage() == Some(RestoreStage::IsCopied) {
            return Next::Queue;
        }
        let work = self.check_backup_snapshot(job).and_then(|()| self.check_runner(job)).and_then(|runner| {
            if is_fencing {
                return Err(Next::AwaitServers);
            }
            Steps { state: self.state, job, runner }.work()
        });
        work.map(Box::new).map_or_else(|next| next, Next::Run)
    }

    /// True if all primaries of the volume answer, so that a snapshot of it would soon be complete.
    pub(crate) fn is_responsive(&self, fenced: &mut Fenced, volume: &Volume) -> bool {
        fenced.through(self.state, self.observed, volume) > Revision(0)
    }

    /// A backup takes no runner's time until its snapshot is complete. The snapshots of a set are taken again together (I64).
    fn check_backup_snapshot(&self, job: &Job) -> Result<(), Next> {
        let Details::Backup(backup) = &job.details else { return Ok(()) };
        let taken = snapshot(self.state, job, Some(backup.snapshot), SnapshotUse::Backup).map(drop);
        if !matches!(taken, Err(Next::Act(JobAction::Snapshot(_)))) || job.set().is_none() {
            return taken;
        }
        let is_ready = |job: &Job| {
            self.state
                .volumes
                .get(&job.volume)
                .is_none_or(|own| own.cut.is_none() && self.is_responsive(&mut Fenced::default(), own))
        };
        if !is_ready(job) && job.policy.is_some() && self.runners.stalled(job, self.now).is_some() {
            // The rest of its set then goes on.
            return Err(fail("no snapshot was taken: its storage pool is unavailable"));
        }
        let mut others = self.state.rest_of_set(job).filter(|other| other.is_active());
        if is_ready(job) && others.all(is_ready) { taken } else { Err(Next::AwaitServers) }
    }

    /// The job's runner, unless it needs another one.
    fn check_runner(&mut self, job: &Job) -> Result<SdcId, Next> {
        let mut candidates = self.candidates(job)?;
        if job.restore_stage() == Some(RestoreStage::ReadsLabels) {
            let outdated = BTreeSet::from_iter(candidates.extract_if(.., |sdc| self.runners.is_outdated(*sdc)));
            if candidates.is_empty() && !outdated.is_empty() && job.runner.is_none() {
                let reason =
                    format!("the data clients that may run it have an older release: {}", self.names(&outdated));
                return Err(Next::Blocked { reason, remedy: "upgrade one of them".to_owned() });
            }
        }
        if let Some(runner) = job.runner {
            let present = self.runners.offering(runner.sdc, job.store(), self.now);
            let is_awaited = self.runners.is_awaited(runner.sdc, self.now);
            return match present {
                _ if !candidates.contains(&runner.sdc) => Err(Next::Act(JobAction::Assign(None))),
                Some(present) if present == runner => Ok(runner.sdc),
                None if is_awaited => Ok(runner.sdc),
                // It has restarted, or is lost.
                other => Err(Next::Act(JobAction::Assign(other))),
            };
        }
        let key = job.store().and(self.key_of(job.volume));
        let jobs_max = if job.policy.is_some() { POLICY_JOBS_PER_RUNNER_MAX } else { JOBS_PER_RUNNER_MAX };
        let runner = self.best_runner(&candidates, job.store(), key, jobs_max)?;
        self.assigned.push((runner.sdc, None));
        Err(Next::Act(JobAction::Assign(Some(runner))))
    }

    /// The clients that may run the job, the best first. A runner reads the volume, so it needs a user's permission (P9).
    fn candidates(&self, job: &Job) -> Result<Vec<SdcId>, Next> {
        let state = self.state;
        if job.store().is_some_and(is_url) {
            return Ok(job.sdc.into_iter().filter(|sdc| state.sdcs.contains_key(sdc)).collect());
        }
        if job.parts().is_empty() {
            return Ok(self.allowed(state.users_of(job.volume), job.sdc));
        }
        let live = job.parts().iter().filter(|part| part.is_live);
        let users: BTreeSet<SdcId> = live.flat_map(|part| state.users_of(part.volume)).collect();
        match users.len() {
            count if count == 0 || job.step < job.parts().len() as u64 => Ok(self.allowed(users.into_iter(), job.sdc)),
            // Only that client can pause their I/O.
            1 => Ok(users.into_iter().collect()),
            _ => Err(Next::Blocked {
                reason: format!("its volumes are mapped to several data clients: {}", self.names(&users)),
                remedy: "unmap them from all but one".to_owned(),
            }),
        }
    }

    /// A volume's users, a client that the requester named, and those that may run all jobs.
    pub(crate) fn allowed(&self, users: impl Iterator<Item = SdcId>, named: Option<SdcId>) -> Vec<SdcId> {
        let named = named.filter(|sdc| self.state.sdcs.contains_key(sdc));
        users.chain(named).chain(self.state.job_runners.iter().copied()).collect()
    }

    /// The key that a backup or restore of the volume needs.
    pub(crate) fn key_of(&self, volume: VolumeId) -> Option<&'a str> {
        self.state.volumes.get(&volume)?.labels_before_removal().get(KEY_LABEL).map(String::as_str)
    }

    /// The candidate with the fewest jobs, if it has fewer than `jobs_max`. If none has the key, any one fails with the remedy.
    pub(crate) fn best_runner(
        &self,
        candidates: &[SdcId],
        store: Option<&str>,
        key: Option<&str>,
        jobs_max: usize,
    ) -> Result<Runner, Next> {
        let present = candidates.iter().filter_map(|sdc| self.runners.offering(*sdc, store, self.now));
        // A store that hangs holds up only its own jobs.
        let counted = || self.assigned.iter().filter(|(_, stuck_at)| stuck_at.is_none() || *stuck_at == store);
        let load = |runner: &Runner| counted().filter(|(sdc, _)| *sdc == runner.sdc).count();
        let lacks_key = |runner: &Runner| key.is_some_and(|key| !self.runners.has_key(runner.sdc, key));
        match present.min_by_key(|runner| (lacks_key(runner), load(runner))) {
            None => Err(self.without_runner(candidates, store)),
            Some(runner) if load(&runner) >= jobs_max => Err(Next::Queue),
            Some(runner) => Ok(runner),
        }
    }

    fn without_runner(&self, candidates: &[SdcId], store: Option<&str>) -> Next {
        let names = self.names(&candidates.iter().copied().collect());
        let is_running = candidates.iter().any(|sdc| self.runners.offering(*sdc, None, self.now).is_some());
        let (reason, remedy) = match store {
            Some(url) if is_url(url) && (is_running || candidates.is_empty()) => (
                format!("no data client has the credentials for {url} any more"),
                "repeat the command that started it".to_owned(),
            ),
            _ if candidates.is_empty() => (
                "the volume is not mapped, and no data client may run jobs for all volumes".to_owned(),
                "allow one with `scli sdc allow-jobs CLIENT`".to_owned(),
            ),
            Some(name) if is_running => (
                format!("no connected data client that may run it has the backup store {name}"),
                format!(
                    "add `{}` to sdc.toml of a client that may run it ({names}), and restart that client{}",
                    mdm_api::text::store_table(name),
                    self.other_stores(candidates)
                ),
            ),
            _ => (
                format!("the data clients that may run it are disconnected: {names}"),
                "start or upgrade one of them".to_owned(),
            ),
        };
        Next::Blocked { reason, remedy }
    }

    /// Helps with a mistyped name.
    fn other_stores(&self, candidates: &[SdcId]) -> String {
        let stores = candidates.iter().flat_map(|sdc| self.runners.stores(*sdc)).filter(|store| !is_url(store));
        match BTreeSet::from_iter(stores) {
            stores if stores.is_empty() => String::new(),
            stores => format!(". Or use a store that they have: {}", named(stores.into_iter().cloned())),
        }
    }

    fn names(&self, clients: &BTreeSet<SdcId>) -> String {
        named(clients.iter().filter_map(|sdc| self.state.sdcs.get(sdc)).map(client_name))
    }
}

/// The volumes that the job's current step may have mapped to its runner.
pub(crate) fn needed_mappings(job: &Job) -> Vec<VolumeId> {
    match &job.details {
        _ if !job.is_active() => Vec::new(),
        Details::Move(moving) => match moving.parts.get(job.step as usize) {
            Some(part) => vec![part.first_source(), moving.work],
            None => {
                let live = moving.parts.iter().filter(|part| part.is_live);
                live.flat_map(|part| [Some(part.volume), part.target]).flatten().collect()
            }
        },
        Details::Backup(backup) => vec![backup.snapshot],
        Details::Restore(_) => vec![job.volume],
    }
}

impl Part {
    /// What its step copies.
    fn first_source(&self) -> VolumeId {
        self.source.unwrap_or(self.volume)
    }
}

/// Each method returns what must happen first as its error.
struct Steps<'a> {
    state: &'a State,
    job: &'a Job,
    runner: SdcId,
}

impl<'a> Steps<'a> {
    fn work(&self) -> Result<Work, Next> {
        match &self.job.details {
            Details::Move(moving) => self.moving(moving),
            Details::Backup(backup) => self.backup(backup),
            Details::Restore(restore) if self.job.restore_stage() == Some(RestoreStage::ReadsLabels) => {
                Ok(Work::ReadLabels { store: restore.store.clone(), backup: restore.backup.clone() })
            }
            Details::Restore(restore) => Ok(Work::Restore {
                store: restore.store.clone(),
                backup: restore.backup.clone(),
                volume: self.mapped(self.job.volume, AccessMode::ReadWrite)?,
                position: self.job.position,
            }),
        }
    }

    fn moving(&self, moving: &Move) -> Result<Work, Next> {
        let step = self.job.step;
        let previous = step.checked_sub(1).and_then(|place| moving.parts.get(place as usize));
        if let Some(previous) = previous {
            self.snapshot(previous.copy, SnapshotUse::Copy(step - 1))?;
        }
        let Some(part) = moving.parts.get(step as usize) else { return self.switch(moving) };
        if part.is_live {
            self.snapshot(part.source, SnapshotUse::Source(step))?;
        }
        let from = self.mapped(part.first_source(), AccessMode::ReadOnly)?;
        let to = self.mapped(moving.work, AccessMode::ReadWrite)?;
        let copy = VolumeCopy { from, since: previous.map(Part::first_source), to };
        Ok(Work::Copy { copy, position: self.job.position })
    }

    fn switch(&self, moving: &Move) -> Result<Work, Next> {
        let copy = |(place, part): (u64, &Part)| {
            let target = self.snapshot(part.target, SnapshotUse::Target(place))?;
            let to = self.mapped(target.id, AccessMode::ReadWrite)?;
            Ok(VolumeCopy { from: self.mapped(part.volume, AccessMode::ReadOnly)?, since: part.source, to })
        };
        let live = (0..).zip(&moving.parts).filter(|(_, part)| part.is_live);
        live.map(copy).collect::<Result<_, _>>().map(Work::Switch)
    }

    fn backup(&self, backup: &Backup) -> Result<Work, Next> {
        let snapshot = self.snapshot(Some(backup.snapshot), SnapshotUse::Backup)?;
        // These describe one snapshot, and would be wrong on a restored volume.
        let is_lasting = |key: &str| !key.starts_with("snapshot.") && !key.starts_with("backup.");
        let source = self.state.volumes.get(&self.job.volume).unwrap_or(snapshot);
        let labels = source.labels_before_removal().clone();
        let project = source.project.clone().map(|name| (BACKUP_PROJECT_LABEL.to_owned(), name));
        // A new volume may get the name of a removed one, whose backups must stay.
        let policy = self.job.policy.map(|id| (POLICY_BACKUP_LABEL.to_owned(), format!("{id}/{}", self.job.volume)));
        let unfinished = self.state.jobs.values().filter_map(|job| {
            let Details::Backup(other) = &job.details else { return None };
            self.state.volumes.get(&other.snapshot).filter(|own| !own.is_removed() && own.job.is_some())
        });
        // I49: only a base that nothing has changed still equals its backup.
        let is_base = |id: &&VolumeId| {
            self.state.volumes.get(id).is_some_and(|base| {
                let is_complete = !base.is_removed() && !base.labels.contains_key(BACKUP_UNFINISHED_LABEL);
                let is_untouched = base.vtree == snapshot.vtree && base.origin.is_some_and(|own| own.is_read_only);
                let has_no_loss =
                    base.extra.losses == source.extra.losses || mutants::is_on(Mutant::TrustBaseAfterLoss);
                is_complete && is_untouched && has_no_loss
            })
        };
        let record = self.job.policy.and_then(|id| self.state.policies.get(&id));
        let settings = record.map(|record| &record.policy.settings);
        let calendar = settings.map(|own| own.calendar.clone()).filter(Calendar::has_retention);
        let is_waiting = |job: &Job| job.policy == self.job.policy && job.runner.is_none();
        let extra = BackupTaskExtra {
            lists_changes: true,
            verifies: settings.is_some_and(|own| own.verifies),
            retention: backup.keep.zip(calendar),
            leaves_cleanup: record.is_some_and(|own| own.has_more_to_do() || self.state.active_jobs().any(is_waiting)),
            skips_verification: settings
                .is_some_and(|own| own.skips_verification || mutants::is_on(Mutant::SkipReadBack)),
        };
        // A policy that was removed meanwhile may have kept more than its number.
        let keeps_by_number = extra.retention.is_none() && record.is_some() == self.job.policy.is_some();
        let origin = self.origin_labels(source);
        Ok(Work::Backup(BackupTask {
            store: backup.store.clone(),
            snapshot: self.mapped(snapshot.id, AccessMode::ReadOnly)?,
            name: self.job.volume_name.clone(),
            labels: labels
                .into_iter()
                .filter(|(key, _)| is_lasting(key))
                .chain(policy)
                .chain(self.state.attached_policies_label(self.job.volume))
                .chain(project)
                .chain(origin)
                .chain(backup.set.iter().flat_map(BackupSet::labels))
                .chain(backup.is_unsynced.then(|| (BACKUP_UNSYNCED_LABEL.to_owned(), "yes".to_owned())))
                .collect(),
            earlier: backup.earlier.iter().filter(is_base).copied().collect(),
            unfinished: unfinished.map(|snapshot| snapshot.id).collect(),
            keep: backup.keep.filter(|_| keeps_by_number),
            is_used_store: backup.is_used_store,
            extra,
        }))
    }

    /// What a store needs to tell volumes apart, and to order their backups.
    fn origin_labels(&self, volume: &Volume) -> impl Iterator<Item = (String, String)> + use<> {
        let era = self.state.group_of(volume).filter(|_| volume.is_replica(replication::Part::Member)).map(|group| {
            // A group that is out of date knows the peer's era.
            format!("{}/{}", group.id, group.era.saturating_sub((group.role == Role::OutOfDate).into()))
        });
        let losses = (volume.extra.losses > 0).then(|| volume.extra.losses.to_string());
        let identity = Some(self.state.identity_of(volume).to_string());
        let labels = [(IDENTITY_LABEL, identity), (ERA_LABEL, era), (LOSSES_LABEL, losses)];
        labels.into_iter().filter_map(|(key, value)| Some((key.to_owned(), value?)))
    }

    fn snapshot(&self, id: Option<VolumeId>, purpose: SnapshotUse) -> Result<&'a Volume, Next> {
        snapshot(self.state, self.job, id, purpose)
    }

    /// A volume, once it is mapped to the runner and to nobody else.
    fn mapped(&self, id: VolumeId, access: AccessMode) -> Result<TaskVolume, Next> {
        let volume = self.state.volumes.get(&id).filter(|volume| !volume.is_removed());
        let volume = volume.ok_or_else(|| fail("one of its volumes no longer exists"))?;
        match self.state.mappings_of(id).collect::<Vec<_>>()[..] {
            [] if volume.cut.is_none() => Err(Next::Act(JobAction::Map { volume: id, access })),
            [mapping] if mapping.sdc == self.runner && !mapping.revoked => {
                Ok(TaskVolume { id, mapped: mapping.mapped })
            }
            _ => Err(Next::AwaitServers),
        }
    }
}

/// A snapshot of the job, once it is complete.
fn snapshot<'a>(state: &'a State, job: &Job, id: Option<VolumeId>, purpose: SnapshotUse) -> Result<&'a Volume, Next> {
    match id.and_then(|id| state.volumes.get(&id)) {
        Some(snapshot) if snapshot.cut.is_none() => Ok(snapshot),
        Some(_) => Err(Next::AwaitServers),
        None if id.is_some() && job.lost_snapshots >= LOST_SNAPSHOTS_MAX => {
            Err(fail("no snapshot was taken: not all data servers responded in time"))
        }
        None => {
            let source = job.snapshot_source(purpose).and_then(|source| state.volumes.get(&source));
            let is_busy = source.is_some_and(|source| source.cut.is_some());
            Err(if is_busy { Next::AwaitServers } else { Next::Act(JobAction::Snapshot(purpose)) })
        }
    }
}

fn fail(reason: &str) -> Next {
    Next::Act(JobAction::Fail(reason.to_owned()))
}
