//! New jobs. A repeated order gets the job that is running, or continues with what a failed one has copied.

use std::collections::{BTreeMap, BTreeSet};

use mdm_api::command::{AdminCommand, CommandAnswer, CommandResult, NewSnapshot, ObjectRef};
use mdm_api::error::{CommandError, ErrorCode};
use mdm_api::footprint::Use;
use mdm_api::ids::{JobId, PolicyId, SdcId, StoragePoolId, VolumeId};
use mdm_api::job::{BACKUP_STORE_LABEL, BACKUP_UNFINISHED_LABEL, JobOrder, RESTORING_LABEL, is_url};
use mdm_api::model::{CSI_IDENTITY_LABELS, DOCKER_NAME_LABEL, KEY_LABEL, Volume, source_label};
use mdm_api::policy::Policy;
use mdm_api::project::BACKUP_PROJECT_LABEL;
use mdm_api::roles::{Actor, VolumeRole, busy};
use mdm_api::text::moment;

use crate::replicated::apply::name::check_name;
use crate::replicated::apply::volume::{check_label, check_label_count};
use crate::replicated::apply::{Context, id_ref, object, refuse};
use crate::replicated::jobs::{Backup, Details, FAILED_KEPT_S, Job, Move, Outcome, Part, Restore, Runner};
use crate::replicated::limits::{JOBS_MAX, LIVE_PARTS_MAX};
use crate::replicated::names::{client_name, named};
use crate::replicated::state::State;

const RESTORING: &str = "restoring";

/// Who starts a job, and when.
struct Start {
    requester: String,
    policy: Option<PolicyId>,
    sdc: Option<SdcId>,
    at_s: u64,
}

impl State {
    pub(in crate::replicated::apply) fn start_job(
        &mut self,
        order: &JobOrder,
        sdc: Option<&ObjectRef>,
        context: &Context<'_>,
    ) -> CommandResult {
        let sdc = sdc.map(|sdc| self.find_data_client(sdc).map(|sdc| sdc.id)).transpose()?;
        let start = Start { requester: context.account.to_owned(), policy: None, sdc, at_s: context.at_s };
        let id = match self.running_job_with(order) {
            Some(id) => {
                self.with_job(id, |_, job| job.sdc = sdc.or(job.sdc));
                id
            }
            None => self.start_new_job(order, start)?,
        };
        object(id.0)
    }

    /// The job whose order the command repeats.
    pub(in crate::replicated::apply) fn repeated_job(&self, command: &AdminCommand) -> Option<JobId> {
        let AdminCommand::StartJob { order, .. } = command else { return None };
        self.running_job_with(order)
    }

    fn running_job_with(&self, order: &JobOrder) -> Option<JobId> {
        let is_for = |job: &Job, volume| self.find_volume(volume).is_ok_and(|volume| volume.id == job.volume);
        let has_order = |job: &&Job| match (order, &job.details) {
            (JobOrder::Move { volume, storage_pool }, Details::Move(moving)) => {
                let pool = self.volumes.get(&moving.work).map(|work| work.pool);
                !moving.is_flatten
                    && is_for(job, volume)
                    && self.find_pool(storage_pool).ok().map(|pool| pool.id) == pool
            }
            (JobOrder::Flatten { volume }, Details::Move(moving)) => moving.is_flatten && is_for(job, volume),
            (JobOrder::Backup { volume, store, keep, .. }, Details::Backup(own)) => {
                (store, keep) == (&own.store, &own.keep) && job.policy.is_none() && is_for(job, volume)
            }
            (JobOrder::Restore { name, store, backup, .. }, Details::Restore(own)) => {
                (name, store, backup) == (&job.volume_name, &own.store, &own.backup)
            }
            _ => false,
        };
        self.active_jobs().find(has_order).map(|job| job.id)
    }

    fn start_new_job(&mut self, order: &JobOrder, start: Start) -> Result<JobId, CommandError> {
        if self.jobs.values().filter(|job| job.ended_s.is_none()).count() >= JOBS_MAX {
            return refuse(
                ErrorCode::TooMany,
                format!("There are {JOBS_MAX} jobs already"),
                "wait until some have ended",
            );
        }
        match order {
            JobOrder::Move { volume, storage_pool } => {
                self.start_move(volume, Some(self.find_pool(storage_pool)?.id), start)
            }
            JobOrder::Flatten { volume } => self.start_move(volume, None, start),
            JobOrder::Backup { volume, store, keep, is_new_store } => {
                let started = self.start_backup(volume, store, *keep, *is_new_store, start)?;
                if *is_new_store {
                    self.forget_backups(store);
                }
                Ok(started)
            }
            JobOrder::Restore { name, storage_pool, store, backup, volume_bytes, labels } => {
                let mut restore =
                    Restore { store: store.clone(), backup: backup.clone(), labels: restored_labels(labels, name)? };
                restore.labels.extend(self.heritage(backup, labels));
                self.start_restore(name, storage_pool.as_ref(), *volume_bytes, restore, start)
            }
        }
    }

    /// Records a job and marks its first temporary volume. It replaces the failed jobs that it repeats.
    fn add_job(
        &mut self,
        (volume, name): (VolumeId, &str),
        temporary: VolumeId,
        details: Details,
        start: Start,
    ) -> JobId {
        let id = JobId(self.ids.allocate());
        let job = Job {
            id,
            volume,
            volume_name: name.to_owned(),
            requester: start.requester,
            policy: start.policy,
            sdc: start.sdc,
            details,
            runner: None,
            version: 0,
            generation: 0,
            step: 0,
            position: 0,
            attempts: 0,
            lost_snapshots: 0,
            created_s: start.at_s,
            outcome: None,
            ended_s: None,
        };
        let is_repeated = |old: &&mut Job| {
            (old.kind(), old.store()) == (job.kind(), job.store()) && (old.volume == volume || old.volume_name == name)
        };
        self.jobs.values_mut().filter(is_repeated).for_each(Job::dismiss);
        self.jobs.insert(id, job);
        self.change_volume(temporary, |volume| volume.job = Some(id));
        id
    }

    /// Refuses a job that no client may run.
    fn check_runnable(
        &self,
        volume: &str,
        is_mapped: bool,
        store: Option<&str>,
        start: &Start,
    ) -> Result<(), CommandError> {
        match store {
            Some(store) if is_url(store) && start.sdc.is_none() => refuse(
                ErrorCode::InvalidArgument,
                format!("No data client has the credentials for {store}"),
                "use `scli backup`",
            ),
            _ if is_mapped || start.sdc.is_some() || !self.job_runners.is_empty() => Ok(()),
            _ => refuse(
                ErrorCode::WrongState,
                format!("No data client may run this job: volume '{volume}' is not mapped"),
                "run `scli` on a host with a data client, or allow one with `scli sdc allow-jobs CLIENT`",
            ),
        }
    }

    /// Without a pool it is a flatten.
    fn start_move(
        &mut self,
        volume: &ObjectRef,
        to: Option<StoragePoolId>,
        start: Start,
    ) -> Result<JobId, CommandError> {
        let volume = self.find_calm_volume(volume)?.clone();
        let pool = self.find_pool(&id_ref(to.unwrap_or(volume.pool)))?.clone();
        if to == Some(volume.pool) {
            return refuse(
                ErrorCode::WrongState,
                format!("Cannot move '{}' to that storage pool: it is there already", volume.name),
                "",
            );
        }
        if self.pools.get(&volume.pool).is_some_and(|own| own.protection_domain != pool.protection_domain) {
            let message = format!("Storage pool '{}' is in another protection domain", pool.name);
            return refuse(ErrorCode::InvalidArgument, message, "back the volume up, and restore it there");
        }
        let mut leftovers = self.old_move_leftovers(&volume);
        let moved = self.moved_with(&volume, to.is_some(), &mut leftovers)?;
        let parts: Vec<Part> = moved.iter().map(|own| self.new_part(own.id, volume.id)).collect();
        self.check_parts(&volume, &parts, &start)?;
        let size_bytes = moved.iter().map(|own| own.size_bytes).max().unwrap_or(volume.size_bytes);
        let work =
            self.add_temporary_volume("moving", Some(&id_ref(pool.id)), size_bytes, &BTreeMap::new(), start.at_s)?;
        if volume.extra.stays_mirrored {
            self.change_volume(work, |work| work.extra.stays_mirrored = true);
        }
        let moving = Move {
            is_flatten: to.is_none(),
            pool_name: pool.name,
            vtree: volume.vtree,
            work,
            part_count: parts.len() as u64,
            parts,
        };
        let id = self.add_job((volume.id, &volume.name), work, Details::Move(moving), start);
        self.discard(leftovers, id);
        Ok(id)
    }

    fn new_part(&self, volume: VolumeId, named: VolumeId) -> Part {
        let is_live = volume == named || self.mappings_of(volume).next().is_some();
        Part { volume, is_live, source: None, copy: None, target: None }
    }

    /// The whole V-Tree, or the volume and its descendants. Neighbours in this order share most of their data. The snapshots that failed
    /// jobs have kept are added to `leftovers`.
    fn moved_with(
        &self,
        volume: &Volume,
        is_whole: bool,
        leftovers: &mut Vec<VolumeId>,
    ) -> Result<Vec<&Volume>, CommandError> {
        let is_related =
            |other: &&Volume| other.vtree == volume.vtree && !other.is_removed() && !leftovers.contains(&other.id);
        let mut tree: Vec<&Volume> = self.volumes.values().filter(is_related).collect();
        let lasting = tree.iter().filter(|other| other.job.is_none()).count();
        if !is_whole {
            // A copy is newer than its source.
            tree.sort_by_key(|other| other.origin.map(|origin| origin.taken));
            let mut family = BTreeSet::from([volume.id]);
            tree.retain(|other| {
                let is_copy = other.origin.is_some_and(|origin| family.contains(&origin.volume));
                other.id == volume.id || is_copy && family.insert(other.id)
            });
        }
        for other in &tree {
            let job = self.active_jobs().find(|job| Some(job.id) == other.job || job.volume == other.id);
            if let Some(job) = job.or_else(|| Some(self.move_of(other.id)?.0)) {
                return Err(busy(format!("The {} is in progress", job.title()), job.id));
            }
            self.find_calm_volume(&id_ref(other.id))?;
        }
        leftovers.extend(tree.extract_if(.., |other| other.job.is_some()).map(|other| other.id));
        if !is_whole && tree.len() == lasting {
            let message = format!(
                "'{}' is already independent: it shares data only with its own snapshots and clones",
                volume.name
            );
            return refuse(ErrorCode::WrongState, message, "");
        }
        tree.sort_by_cached_key(|other| {
            other.ancestors.iter().rev().copied().chain([other.snap_seq]).collect::<Vec<_>>()
        });
        Ok(tree)
    }

    fn check_parts(&self, volume: &Volume, parts: &[Part], start: &Start) -> Result<(), CommandError> {
        for part in parts.iter().filter_map(|part| self.volumes.get(&part.volume)) {
            self.check_roles(self.nvme_hosts_of(part.id).map(VolumeRole::Namespace), part, Use::Switch)?;
        }
        let users: BTreeSet<SdcId> = parts.iter().flat_map(|part| self.users_of(part.volume)).collect();
        if users.len() > 1 {
            let names = named(users.iter().filter_map(|sdc| self.sdcs.get(sdc)).map(client_name));
            let message =
                format!("'{}' and its snapshots and clones are mapped to several hosts: {names}", volume.name);
            return refuse(ErrorCode::VolumeMapped, message, "unmap them from all but one");
        }
        if parts.iter().filter(|part| part.is_live).count() > LIVE_PARTS_MAX {
            return refuse(
                ErrorCode::TooMany,
                format!("A move has at most {LIVE_PARTS_MAX} mapped volumes"),
                "unmap some",
            );
        }
        self.check_runnable(&volume.name, !users.is_empty(), None, start)
    }

    fn add_temporary_volume(
        &mut self,
        prefix: &str,
        pool: Option<&ObjectRef>,
        size_bytes: u64,
        labels: &BTreeMap<String, String>,
        at_s: u64,
    ) -> Result<VolumeId, CommandError> {
        match self.add_volume(&self.temporary_name(prefix), pool, (size_bytes, false), labels, at_s)? {
            CommandAnswer::Volume { id, .. } => Ok(id),
            _ => refuse(ErrorCode::Internal, "No volume was created", ""),
        }
    }

    pub(in crate::replicated::apply) fn start_policy_backup(
        &mut self,
        policy: &Policy,
        volume: VolumeId,
        runner: Runner,
        at_s: u64,
    ) -> Result<(), CommandError> {
        let start = Start {
            requester: format!("policy {}", policy.name),
            policy: Some(policy.id),
            sdc: Some(runner.sdc),
            at_s,
        };
        let (store, keep) =
            (policy.settings.store.as_deref().unwrap_or_default(), policy.settings.keep.first().copied());
        let id = self.start_backup(&id_ref(volume), store, keep, false, start)?;
        // No user has named that client: it runs the job only while it is allowed to.
        self.with_job(id, |_, job| (job.sdc, job.runner) = (None, Some(runner)));
        Ok(())
    }

    fn start_backup(
        &mut self,
        volume: &ObjectRef,
        store: &str,
        keep: Option<u32>,
        is_new_store: bool,
        start: Start,
    ) -> Result<JobId, CommandError> {
        let volume = self.find_open_volume(volume)?.clone();
        self.check_job_roles(&volume, Use::Backup)?;
        let actor = if start.policy.is_some() { Actor::Policy } else { Actor::User };
        self.check_step(actor, &volume, Use::Backup, start.at_s)?;
        check_label(BACKUP_STORE_LABEL, store)?;
        if store.is_empty() || keep == Some(0) {
            return refuse(
                ErrorCode::InvalidArgument,
                "The backup is not valid",
                "name a store, and keep at least 1 backup",
            );
        }
        if let Some(job) = self.active_jobs().find(|job| job.volume == volume.id && job.store() == Some(store)) {
            return Err(busy(format!("The {} is in progress", job.title()), job.id));
        }
        self.check_runnable(&volume.name, self.users_of(volume.id).next().is_some(), Some(store), &start)?;
        let is_for_store = |snapshot: &&Volume| {
            !snapshot.removing
                && snapshot.labels.get(BACKUP_STORE_LABEL).is_some_and(|own| own == store)
                && snapshot.has_own_label(BACKUP_STORE_LABEL, |id| self.volumes.get(&id))
        };
        let is_unfinished = |snapshot: &Volume| snapshot.labels.contains_key(BACKUP_UNFINISHED_LABEL);
        let mut kept: Vec<&Volume> = self.volumes.values().filter(is_for_store).collect();
        let is_used_store = !is_new_store && kept.iter().any(|snapshot| !is_unfinished(snapshot));
        kept.retain(|snapshot| snapshot.origin.is_some_and(|origin| origin.volume == volume.id));
        // An older snapshot would say too little about the present.
        let is_recent = |snapshot: &Volume| snapshot.created_s.abs_diff(start.at_s) < FAILED_KEPT_S;
        let begun = kept.iter().find(|own| is_unfinished(own) && is_recent(own) && self.is_resumable(own, start.at_s));
        // Each run of a policy must save the present data. It does not upload again what a failed job has stored.
        let begun = begun.filter(|_| start.policy.is_none());
        let notes = Vec::from_iter(begun.map(|snapshot| {
            format!(
                "continued the backup of {}: later writes are not in it, so back up again to save them",
                moment(snapshot.created_s)
            )
        }));
        let begun = begun.map(|snapshot| snapshot.id);
        let earlier = kept.iter().map(|snapshot| snapshot.id).filter(|id| Some(*id) != begun).collect();
        let snapshot = begun.map_or_else(|| self.take_backup_snapshot(actor, volume.id, store, start.at_s), Ok)?;
        let store = store.to_owned();
        let backup = Backup {
            store,
            keep,
            is_used_store,
            snapshot,
            earlier,
            id: None,
            written_bytes: 0,
            notes,
            is_verified: false,
        };
        Ok(self.add_job((volume.id, &volume.name), snapshot, Details::Backup(backup), start))
    }

    /// True if a failed job or `scli` 0.2.0 has left the volume for a repeated command.
    fn is_resumable(&self, volume: &Volume, at_s: u64) -> bool {
        let is_kept = |job: &Job| !job.is_active() && job.needed_volumes(at_s).contains(&volume.id);
        self.move_of(volume.id).is_none() && volume.job.is_none_or(|id| self.jobs.get(&id).is_some_and(is_kept))
    }

    pub(super) fn take_backup_snapshot(
        &mut self,
        actor: Actor,
        volume: VolumeId,
        store: &str,
        at_s: u64,
    ) -> Result<VolumeId, CommandError> {
        let labels = BTreeMap::from([
            (BACKUP_STORE_LABEL.to_owned(), store.to_owned()),
            (BACKUP_UNFINISHED_LABEL.to_owned(), "yes".to_owned()),
            (source_label(BACKUP_STORE_LABEL), volume.to_string()),
        ]);
        self.take_snapshot(actor, NewSnapshot { volume: id_ref(volume), name: String::new(), labels }, true, at_s)
    }

    fn start_restore(
        &mut self,
        name: &str,
        pool: Option<&ObjectRef>,
        size_bytes: u64,
        restore: Restore,
        start: Start,
    ) -> Result<JobId, CommandError> {
        check_name(name)?;
        check_label(BACKUP_STORE_LABEL, &restore.store)?;
        let (at_s, is_of_backup) =
            (start.at_s, |volume: &Volume| volume.labels.get(RESTORING_LABEL) == Some(&restore.backup));
        let is_promised =
            self.active_jobs().any(|job| job.volume_name == name && matches!(job.details, Details::Restore(_)));
        match self.volumes.values().find(|volume| !volume.is_removed() && volume.name == name) {
            // `scli` 0.2.0 has renamed the complete volume, and was interrupted before it set the labels.
            Some(complete) if is_of_backup(complete) && complete.job.is_none() && !name.starts_with(RESTORING) => {
                let volume = complete.id;
                let id = self.add_job((volume, name), volume, Details::Restore(restore), start);
                self.with_job(id, |state, job| {
                    job.outcome = state.complete_restore(job, at_s).ok().map(|()| Outcome::Done)
                });
                return Ok(id);
            }
            None if !is_promised => {}
            _ => {
                return refuse(
                    ErrorCode::VolumeNameInUse,
                    format!("There is a volume {name} already"),
                    "choose another --name",
                );
            }
        }
        self.check_runnable(name, false, Some(&restore.store), &start)?;
        let pool = self.find_pool_or_only(pool, |_| true)?.id;
        let is_left = |volume: &&Volume| {
            let is_unfinished = volume.labels.contains_key(RESTORING_LABEL) && volume.name.starts_with(RESTORING);
            // `scli` 0.2.0 may still be writing it on another host.
            let is_free = self.users_of(volume.id).all(|sdc| Some(sdc) == start.sdc);
            is_unfinished && is_free && !volume.removing && volume.origin.is_none() && self.is_resumable(volume, at_s)
        };
        let left: Vec<&Volume> = self.volumes.values().filter(is_left).collect();
        let begun = left.iter().find(|own| is_of_backup(own) && own.pool == pool && own.size_bytes >= size_bytes);
        let begun = begun.map(|volume| volume.id);
        let is_old = |own: &&Volume| own.job.is_none() && Some(own.id) != begun && own.created_s + FAILED_KEPT_S < at_s;
        let old = left.into_iter().filter(is_old).map(|volume| volume.id).collect();
        // The runner needs the key before the first write.
        let key = restore.labels.get(KEY_LABEL).map(|key| (KEY_LABEL.to_owned(), key.clone()));
        let labels = key.into_iter().chain([(RESTORING_LABEL.to_owned(), restore.backup.clone())]).collect();
        let volume = begun
            .map_or_else(|| self.add_temporary_volume(RESTORING, Some(&id_ref(pool)), size_bytes, &labels, at_s), Ok)?;
        let id = self.add_job((volume, name), volume, Details::Restore(restore), start);
        self.discard(old, id);
        Ok(id)
    }
}

/// The labels of a backup, without those that identify the original volume or describe one snapshot.
fn restored_labels(labels: &BTreeMap<String, String>, name: &str) -> Result<BTreeMap<String, String>, CommandError> {
    let project = labels.get(BACKUP_PROJECT_LABEL).map(|name| (BACKUP_PROJECT_LABEL.to_owned(), name.clone()));
    let mut labels = labels.clone();
    labels.retain(|key, _| {
        !CSI_IDENTITY_LABELS.contains(&key.as_str()) && !key.starts_with("backup.") && !key.starts_with("snapshot.")
    });
    if let Some(docker_name) = labels.get_mut(DOCKER_NAME_LABEL) {
        name.clone_into(docker_name);
    }
    check_label_count(labels.len())?;
    labels.extend(project);
    labels.iter().try_for_each(|(key, value)| check_label(key, value))?;
    Ok(labels)
}
