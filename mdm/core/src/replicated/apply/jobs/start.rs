//! New jobs. A repeated order gets the job that is running, or continues with what a failed one has copied.

use std::collections::{BTreeMap, BTreeSet};

use mdm_api::backup_set::BackupSet;
use mdm_api::command::{AdminCommand, CommandAnswer, CommandResult, NewSnapshot, ObjectRef};
use mdm_api::error::{CommandError, ErrorCode};
use mdm_api::footprint::Use;
use mdm_api::ids::{JobId, PolicyId, SdcId, StoragePoolId, VolumeId};
use mdm_api::job::{BACKUP_STORE_LABEL, BACKUP_UNFINISHED_LABEL, JobOrder, RESTORING_LABEL, is_url};
use mdm_api::layout::LayoutKind;
use mdm_api::model::{CSI_IDENTITY_LABELS, DOCKER_NAME_LABEL, KEY_LABEL, Volume, source_label};
use mdm_api::policy::Policy;
use mdm_api::project::BACKUP_PROJECT_LABEL;
use mdm_api::roles::{Actor, VolumeRole, busy};
use mdm_api::text::moment;

use crate::replicated::apply::local::LocalOrder;
use crate::replicated::apply::name::check_name;
use crate::replicated::apply::volume::NewVolume;
use crate::replicated::apply::volume::{check_label, check_label_count};
use crate::replicated::apply::{Context, id_ref, object, refuse};
use crate::replicated::jobs::{Backup, Details, FAILED_KEPT_S, Job, Move, Outcome, Part, Restore, Runner};
use crate::replicated::limits::{JOBS_MAX, LIVE_PARTS_MAX};
use crate::replicated::names::{client_name, named};
use crate::replicated::state::State;

const RESTORING: &str = "restoring";

/// Who starts a job, and when.
#[derive(Clone)]
pub(super) struct Start {
    requester: String,
    policy: Option<PolicyId>,
    sdc: Option<SdcId>,
    pub(super) at_s: u64,
}

impl Start {
    /// No user has named a client, so one runs the job only while it is allowed to.
    pub(super) fn of_policy(policy: &Policy, at_s: u64) -> Self {
        Self { requester: format!("policy {}", policy.name), policy: Some(policy.id), sdc: None, at_s }
    }

    pub(super) fn actor(&self) -> Actor {
        if self.policy.is_some() { Actor::Policy } else { Actor::User }
    }
}

/// Where a backup goes, and how many stay there.
#[derive(Clone, Copy)]
pub(super) struct Destination<'a> {
    pub(super) store: &'a str,
    pub(super) keep: Option<u32>,
    /// The store may be empty although it was used before.
    pub(super) is_new: bool,
}

impl<'a> Destination<'a> {
    pub(super) fn of_policy(policy: &'a Policy) -> Self {
        let settings = &policy.settings;
        Self {
            store: settings.store.as_deref().unwrap_or_default(),
            keep: settings.keep.first().copied(),
            is_new: false,
        }
    }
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
                for id in Vec::from_iter(self.rest_of_set(&self.jobs[&id]).map(|job| job.id).chain([id])) {
                    self.with_job(id, |_, job| job.sdc = sdc.or(job.sdc));
                }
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

    pub(crate) fn running_job_with(&self, order: &JobOrder) -> Option<JobId> {
        let is_for = |job: &Job, volume| self.find_volume(volume).is_ok_and(|volume| volume.id == job.volume);
        let has_order = |job: &&Job| match (order, &job.details) {
            (JobOrder::Move { volume, storage_pool }, Details::Move(moving)) => {
                let pool = self.volumes.get(&moving.work).map(|work| work.pool);
                !moving.is_flatten
                    && is_for(job, volume)
                    && self.find_pool(storage_pool).ok().map(|pool| pool.id) == pool
            }
            (JobOrder::Convert { volume, storage_pool, layout }, Details::Move(moving)) => {
                let is_ordered = |work: &Volume| {
                    LayoutKind::of(work) == *layout && self.target_pool(volume, storage_pool.as_ref()) == Ok(work.pool)
                };
                !moving.is_flatten && is_for(job, volume) && self.volumes.get(&moving.work).is_some_and(is_ordered)
            }
            (JobOrder::Flatten { volume }, Details::Move(moving)) => moving.is_flatten && is_for(job, volume),
            (JobOrder::Backup { volume, store, keep, .. }, Details::Backup(own)) => {
                (store, keep) == (&own.store, &own.keep) && job.policy.is_none() && is_for(job, volume)
            }
            (JobOrder::BackupSet { volumes, store, keep, .. }, Details::Backup(own)) => {
                let names = volumes.iter().map(|volume| self.find_volume(volume).ok().map(|volume| &volume.name));
                let has_volumes =
                    |set: &BackupSet| BTreeSet::from_iter(names) == set.volumes.iter().map(Some).collect();
                (store, keep) == (&own.store, &own.keep)
                    && job.policy.is_none()
                    && own.set.as_ref().is_some_and(has_volumes)
            }
            (JobOrder::RestoreSet(order), Details::Restore(own)) => {
                let is_ordered = |job: &Job| {
                    let Details::Restore(own) = &job.details else { return false };
                    order.volumes.iter().any(|one| (&one.name, &one.backup) == (&job.volume_name, &own.backup))
                };
                (own.store == order.store && own.member.is_some() && is_ordered(job))
                    && self.rest_of_set(job).all(is_ordered)
                    && self.rest_of_set(job).count() + 1 == order.volumes.len()
            }
            (JobOrder::Restore { name, store, backup, .. }, Details::Restore(own)) => {
                (name, store, backup) == (&job.volume_name, &own.store, &own.backup)
            }
            _ => false,
        };
        self.active_jobs().find(has_order).map(|job| job.id)
    }

    /// Refuses so many more jobs.
    pub(super) fn check_job_count(&self, added: usize) -> Result<(), CommandError> {
        let count = self.jobs.values().filter(|job| job.ended_s.is_none()).count();
        if count + added > JOBS_MAX {
            return refuse(ErrorCode::TooMany, format!("There are {count} jobs already"), "wait until some have ended");
        }
        Ok(())
    }

    fn start_new_job(&mut self, order: &JobOrder, start: Start) -> Result<JobId, CommandError> {
        self.check_job_count(1)?;
        match order {
            JobOrder::Move { volume, storage_pool } => {
                self.start_move(volume, Some(self.find_pool(storage_pool)?.id), None, start)
            }
            JobOrder::Convert { volume, storage_pool, layout } => {
                self.start_move(volume, Some(self.target_pool(volume, storage_pool.as_ref())?), Some(*layout), start)
            }
            JobOrder::Flatten { volume } => self.start_move(volume, None, None, start),
            JobOrder::Backup { volume, store, keep, is_new_store } => {
                let to = Destination { store, keep: *keep, is_new: *is_new_store };
                self.start_backup(volume, to, start).inspect(|_| self.forget_backups(to))
            }
            JobOrder::BackupSet { volumes, store, keep, is_new_store } => {
                let to = Destination { store, keep: *keep, is_new: *is_new_store };
                self.start_backup_set(volumes, to, &start).inspect(|_| self.forget_backups(to))
            }
            JobOrder::RestoreSet(order) => self.start_restore_set(order, &start),
            JobOrder::Restore { name, storage_pool, store, backup, volume_bytes, labels } => {
                let labels = self.restored_labels(backup, labels, name)?;
                let restore = Restore { store: store.clone(), backup: backup.clone(), labels, member: None };
                self.start_restore(name, storage_pool.as_ref(), *volume_bytes, restore, start)
            }
        }
    }

    /// Records a job and marks its first temporary volume. It replaces the failed jobs that it repeats.
    pub(super) fn add_job(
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
    pub(super) fn check_runnable(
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
            // The leader has found a runner for a policy's job.
            _ if is_mapped || start.sdc.is_some() || start.policy.is_some() => Ok(()),
            _ if !self.job_runners.is_empty() => Ok(()),
            _ => refuse(
                ErrorCode::WrongState,
                format!("No data client may run this job: volume '{volume}' is not mapped"),
                "run `scli` on a host with a data client, or allow one with `scli sdc allow-jobs CLIENT`",
            ),
        }
    }

    /// The pool that a conversion names, or else that of its volume.
    pub(crate) fn target_pool(
        &self,
        volume: &ObjectRef,
        pool: Option<&ObjectRef>,
    ) -> Result<StoragePoolId, CommandError> {
        Ok(match pool {
            Some(pool) => self.find_pool(pool)?.id,
            None => self.find_volume(volume)?.pool,
        })
    }

    /// Without a pool it is a flatten. Without a layout, the volume keeps its own.
    fn start_move(
        &mut self,
        volume: &ObjectRef,
        to: Option<StoragePoolId>,
        layout: Option<LayoutKind>,
        start: Start,
    ) -> Result<JobId, CommandError> {
        let volume = self.find_calm_volume(volume)?.clone();
        let pool = self.find_pool(&id_ref(to.unwrap_or(volume.pool)))?.clone();
        if to == Some(volume.pool) && layout == Some(LayoutKind::of(&volume)) {
            let message = format!("Volume '{}' is {} already", volume.name, LayoutKind::of(&volume).word());
            return refuse(ErrorCode::WrongState, message, "");
        }
        if to == Some(volume.pool) && layout.is_none() {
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
        let kind = match (layout, moved.iter().find(|own| own.is_thick)) {
            (None, _) => NewVolume::preferring(LayoutKind::of(&volume)),
            (Some(LayoutKind::Striped), _) => NewVolume::Thin,
            (Some(LayoutKind::Local), None) => NewVolume::Local(LocalOrder::default()),
            (Some(LayoutKind::Local), Some(thick)) => {
                let message = format!("Volume '{}' is thick, and a local volume cannot be thick", thick.name);
                return refuse(ErrorCode::WrongState, message, "make it thin with `scli volume set-provisioning`");
            }
        };
        let work = self.add_temporary_volume(
            "moving",
            Some(&id_ref(pool.id)),
            (size_bytes, kind),
            &BTreeMap::new(),
            start.at_s,
        )?;
        if volume.extra.stays_mirrored {
            self.change_volume(work, |work| work.extra.stays_mirrored = true);
        }
        let moving = Move {
            is_flatten: to.is_none(),
            pool_name: pool.name,
            layout,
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
        space: (u64, NewVolume),
        labels: &BTreeMap<String, String>,
        at_s: u64,
    ) -> Result<VolumeId, CommandError> {
        match self.add_volume(&self.temporary_name(prefix), pool, space, labels, at_s)? {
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
        let id = self.start_backup(&id_ref(volume), Destination::of_policy(policy), Start::of_policy(policy, at_s))?;
        self.with_job(id, |_, job| job.runner = Some(runner));
        Ok(())
    }

    /// Refuses a backup of the volume, whatever would prevent its snapshot aside.
    pub(super) fn check_backup(&self, volume: &Volume, to: Destination<'_>, start: &Start) -> Result<(), CommandError> {
        self.check_job_roles(volume, Use::Backup)?;
        self.check_step(start.actor(), volume, Use::Backup, start.at_s)?;
        check_label(BACKUP_STORE_LABEL, to.store)?;
        if to.store.is_empty() || to.keep == Some(0) {
            return refuse(
                ErrorCode::InvalidArgument,
                "The backup is not valid",
                "name a store, and keep at least 1 backup",
            );
        }
        if let Some(job) = self.active_jobs().find(|job| job.volume == volume.id && job.store() == Some(to.store)) {
            return Err(busy(format!("The {} is in progress", job.title()), job.id));
        }
        self.check_runnable(&volume.name, self.users_of(volume.id).next().is_some(), Some(to.store), start)
    }

    /// The snapshots of all volumes for the store, and whether an empty store would be an error.
    pub(super) fn snapshots_for(&self, to: Destination<'_>) -> (Vec<&Volume>, bool) {
        let is_for_store = |snapshot: &&Volume| {
            !snapshot.removing
                && snapshot.labels.get(BACKUP_STORE_LABEL).is_some_and(|own| own == to.store)
                && snapshot.has_own_label(BACKUP_STORE_LABEL, |id| self.volumes.get(&id))
        };
        let kept: Vec<&Volume> = self.volumes.values().filter(is_for_store).collect();
        let is_used_store = !to.is_new && kept.iter().any(|snapshot| !is_unfinished(snapshot));
        (kept, is_used_store)
    }

    fn start_backup(&mut self, volume: &ObjectRef, to: Destination<'_>, start: Start) -> Result<JobId, CommandError> {
        let volume = self.find_open_volume(volume)?.clone();
        self.check_backup(&volume, to, &start)?;
        let (mut kept, is_used_store) = self.snapshots_for(to);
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
        let take = || self.take_snapshot(start.actor(), backup_snapshot(volume.id, to.store), true, start.at_s);
        let snapshot = begun.map_or_else(take, Ok)?;
        let backup = Backup { notes, ..Backup::new(to, is_used_store, snapshot, earlier) };
        Ok(self.add_job((volume.id, &volume.name), snapshot, Details::Backup(backup), start))
    }

    /// True if a failed job or `scli` 0.2.0 has left the volume for a repeated command.
    fn is_resumable(&self, volume: &Volume, at_s: u64) -> bool {
        let is_kept = |job: &Job| !job.is_active() && job.needed_volumes(at_s).contains(&volume.id);
        self.move_of(volume.id).is_none() && volume.job.is_none_or(|id| self.jobs.get(&id).is_some_and(is_kept))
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
        let is_promised = self.restore_to(name).is_some();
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
        self.add_restore(name, pool, size_bytes, restore, start)
    }

    /// The job that restores a volume of this name.
    pub(super) fn restore_to(&self, name: &str) -> Option<&Job> {
        self.active_jobs().find(|job| job.volume_name == name && matches!(job.details, Details::Restore(_)))
    }

    /// The volumes of interrupted restores that may be continued or removed.
    fn unfinished_restores(&self, start: &Start) -> impl Iterator<Item = &Volume> {
        let (sdc, at_s) = (start.sdc, start.at_s);
        self.volumes.values().filter(move |volume| {
            let is_unfinished = volume.labels.contains_key(RESTORING_LABEL) && volume.name.starts_with(RESTORING);
            // `scli` 0.2.0 may still be writing it on another host.
            let is_free = || self.users_of(volume.id).all(|user| Some(user) == sdc);
            is_unfinished && is_free() && !volume.removing && volume.origin.is_none() && self.is_resumable(volume, at_s)
        })
    }

    /// The volume with which a restore of this backup continues.
    pub(super) fn begun_restore(
        &self,
        backup: &str,
        pool: StoragePoolId,
        size_bytes: u64,
        start: &Start,
    ) -> Option<VolumeId> {
        let is_of_backup = |volume: &Volume| volume.labels.get(RESTORING_LABEL).is_some_and(|own| own == backup);
        let mut left = self.unfinished_restores(start);
        left.find(|own| is_of_backup(own) && own.pool == pool && own.size_bytes >= size_bytes).map(|volume| volume.id)
    }

    pub(super) fn add_restore(
        &mut self,
        name: &str,
        pool: StoragePoolId,
        size_bytes: u64,
        restore: Restore,
        start: Start,
    ) -> Result<JobId, CommandError> {
        let (begun, at_s) = (self.begun_restore(&restore.backup, pool, size_bytes, &start), start.at_s);
        let is_old = |own: &&Volume| own.job.is_none() && Some(own.id) != begun && own.created_s + FAILED_KEPT_S < at_s;
        let old = self.unfinished_restores(&start).filter(is_old).map(|volume| volume.id).collect();
        // The runner needs the key before the first write.
        let key = restore.labels.get(KEY_LABEL).map(|key| (KEY_LABEL.to_owned(), key.clone()));
        let labels = key.into_iter().chain([(RESTORING_LABEL.to_owned(), restore.backup.clone())]).collect();
        let replaced = restore.member.as_ref().and_then(|member| self.volumes.get(&member.replaced?));
        let kind = replaced.map_or(self.default_kind(pool), |own| NewVolume::preferring(LayoutKind::of(own)));
        let volume = begun.map_or_else(
            || self.add_temporary_volume(RESTORING, Some(&id_ref(pool)), (size_bytes, kind), &labels, at_s),
            Ok,
        )?;
        let id = self.add_job((volume, name), volume, Details::Restore(restore), start);
        self.discard(old, id);
        Ok(id)
    }

    /// The labels of a volume that is restored as `name`. They lack those that identify the original or describe one snapshot.
    pub(super) fn restored_labels(
        &self,
        backup: &str,
        of_backup: &BTreeMap<String, String>,
        name: &str,
    ) -> Result<BTreeMap<String, String>, CommandError> {
        let project = of_backup.get(BACKUP_PROJECT_LABEL).map(|name| (BACKUP_PROJECT_LABEL.to_owned(), name.clone()));
        let mut labels = of_backup.clone();
        labels.retain(|key, _| {
            !CSI_IDENTITY_LABELS.contains(&key.as_str()) && !key.starts_with("backup.") && !key.starts_with("snapshot.")
        });
        if let Some(docker_name) = labels.get_mut(DOCKER_NAME_LABEL) {
            name.clone_into(docker_name);
        }
        check_label_count(labels.len())?;
        labels.extend(project);
        labels.iter().try_for_each(|(key, value)| check_label(key, value))?;
        labels.extend(self.heritage(backup, of_backup));
        Ok(labels)
    }
}

impl Backup {
    pub(super) fn new(to: Destination<'_>, is_used_store: bool, snapshot: VolumeId, earlier: Vec<VolumeId>) -> Self {
        Self {
            store: to.store.to_owned(),
            keep: to.keep,
            is_used_store,
            snapshot,
            earlier,
            id: None,
            written_bytes: 0,
            notes: Vec::new(),
            is_verified: false,
            set: None,
            is_unsynced: false,
        }
    }
}

fn is_unfinished(snapshot: &Volume) -> bool {
    snapshot.labels.contains_key(BACKUP_UNFINISHED_LABEL)
}

/// The snapshot that a backup of the volume reads.
pub(super) fn backup_snapshot(volume: VolumeId, store: &str) -> NewSnapshot {
    let labels = BTreeMap::from([
        (BACKUP_STORE_LABEL.to_owned(), store.to_owned()),
        (BACKUP_UNFINISHED_LABEL.to_owned(), "yes".to_owned()),
        (source_label(BACKUP_STORE_LABEL), volume.to_string()),
    ]);
    NewSnapshot { volume: id_ref(volume), name: String::new(), labels }
}
