//! The restores of one order. They copy beside the present volumes, and the last one puts all data in place in one entry (I65).
//!
//! A replaced volume keeps its id, and so its names, policies and claims. It swaps its data with the restored volume, which then
//! goes to the trash under the old name.

use std::collections::{BTreeMap, BTreeSet};

use mdm_api::backup_set::SET_VOLUMES_MAX;
use mdm_api::error::{CommandError, ErrorCode};
use mdm_api::ids::{JobId, StoragePoolId, VolumeId};
use mdm_api::job::BACKUP_STORE_LABEL;
use mdm_api::labels::{FORMAT_STATE_LABELS, FORMATTED_LABEL};
use mdm_api::model::{CSI_IDENTITY_LABELS, DOCKER_NAME_LABEL, KEY_LABEL, Volume};
use mdm_api::policy::{ATTACHED_POLICIES_LABEL, CONTAINER_POLICY_LABELS, ORIGINAL_NAME_LABEL};
use mdm_api::restore::{RestoreOrder, RestoredVolume};
use mdm_api::roles::busy;

use super::start::Start;
use crate::replicated::apply::name::check_name;
use crate::replicated::apply::volume::{check_label, round_up};
use crate::replicated::apply::{id_ref, refuse};
use crate::replicated::jobs::{Details, Job, Outcome, Restore, RestoreMember, RestoreStage};
use crate::replicated::limits::VOLUMES_MAX;
use crate::replicated::state::State;

type Labels = BTreeMap<String, String>;

/// Where one volume of an order is restored.
struct Site {
    replaced: Option<VolumeId>,
    pool: StoragePoolId,
    size_bytes: u64,
}

impl State {
    /// Starts the restores of all its volumes, or none. Returns the first job.
    pub(super) fn start_restore_set(&mut self, order: &RestoreOrder, start: &Start) -> Result<JobId, CommandError> {
        if order.volumes.is_empty() {
            let message = format!("The managers know no backup '{}' in the named stores", order.backup);
            return refuse(ErrorCode::NotFound, message, "see `scli backup list`, or name its store with --from");
        }
        let names = BTreeSet::from_iter(order.volumes.iter().map(|volume| &volume.name));
        if names.len() < order.volumes.len() || names.len() > SET_VOLUMES_MAX {
            let remedy = format!("name up to {SET_VOLUMES_MAX} different volumes");
            return refuse(ErrorCode::InvalidArgument, "The restore is not valid", remedy);
        }
        check_label(BACKUP_STORE_LABEL, &order.store)?;
        self.check_job_count(names.len())?;
        let sites: Vec<Site> =
            order.volumes.iter().map(|volume| self.site_of(order, volume, start)).collect::<Result<_, _>>()?;
        self.check_new_volumes(order, &sites, start)?;
        let (set, mut jobs) = (JobId(self.ids.allocate()).to_string(), Vec::new());
        for (volume, Site { replaced, pool, size_bytes }) in order.volumes.iter().zip(sites) {
            let member = Some(RestoreMember { set: set.clone(), stage: RestoreStage::ReadsLabels, replaced });
            let (store, backup) = (order.store.clone(), volume.backup.clone());
            let restore = Restore { store, backup, labels: Labels::new(), member };
            let job = self.add_restore(&volume.name, pool, size_bytes, restore, start.clone())?;
            if replaced.is_some_and(|id| self.volumes[&id].extra.stays_mirrored) {
                self.change_volume(self.jobs[&job].volume, |restored| restored.extra.stays_mirrored = true);
            }
            jobs.push(job);
        }
        Ok(jobs[0])
    }

    /// The volume that has this name, and is not in the trash.
    pub(crate) fn volume_named(&self, name: &str) -> Option<&Volume> {
        self.volumes.values().find(|volume| !volume.is_removed() && volume.name == name)
    }

    /// The pool in which a volume of the order is restored.
    pub(crate) fn pool_of_restore(&self, order: &RestoreOrder, name: &str) -> Result<StoragePoolId, CommandError> {
        match self.volume_named(name).filter(|_| order.storage_pool.is_none()) {
            Some(present) => Ok(present.pool),
            None => Ok(self.find_pool_or_only(order.storage_pool.as_ref(), |_| true)?.id),
        }
    }

    fn site_of(&self, order: &RestoreOrder, volume: &RestoredVolume, start: &Start) -> Result<Site, CommandError> {
        let name = &volume.name;
        check_name(name)?;
        check_label(BACKUP_STORE_LABEL, &volume.backup)?;
        if let Some(job) = self.restore_to(name) {
            return Err(busy(format!("The {} is in progress", job.title()), job.id));
        }
        let present = self.volume_named(name);
        if present.is_some() && !order.replaces() {
            let message = format!("There is a volume {name} already");
            return refuse(ErrorCode::VolumeNameInUse, message, "choose another --name, or use --replace");
        }
        let pool = self.pool_of_restore(order, name)?;
        // A volume never shrinks.
        let size_bytes = round_up(volume.volume_bytes)?.max(present.map_or(0, |present| present.size_bytes));
        if let Some(present) = present {
            self.check_replaceable(present, start.at_s)?;
            self.check_new_site(present, pool, size_bytes)?;
        }
        self.check_runnable(name, false, Some(&order.store), start)?;
        Ok(Site { replaced: present.map(|present| present.id), pool, size_bytes })
    }

    fn check_replaceable(&self, present: &Volume, at_s: u64) -> Result<(), CommandError> {
        if present.snapshot_origin().is_some() {
            let message = format!("'{}' is a snapshot, and cannot be replaced", present.name);
            return refuse(ErrorCode::WrongState, message, "rename it, or restore the backup with --name");
        }
        self.check_removal_by_user(present, at_s)?;
        self.check_has_trash(present)
    }

    fn check_new_site(&self, present: &Volume, pool: StoragePoolId, size_bytes: u64) -> Result<(), CommandError> {
        let domain = |pool| self.pools.get(&pool).map(|pool| pool.protection_domain);
        if domain(pool) != domain(present.pool) {
            let message = format!("Volume '{}' is in another protection domain than that storage pool", present.name);
            return refuse(ErrorCode::InvalidArgument, message, "restore the backup with --name");
        }
        if present.is_thick && (pool, size_bytes) != (present.pool, present.size_bytes) {
            let message = format!("Volume '{}' is thick, so a restore cannot change its pool or size", present.name);
            return refuse(ErrorCode::WrongState, message, "make it thin with `scli volume set-provisioning` first");
        }
        Ok(())
    }

    /// Refuses the temporary volumes that the order needs, before the first of them is added.
    fn check_new_volumes(&self, order: &RestoreOrder, sites: &[Site], start: &Start) -> Result<(), CommandError> {
        let mut sizes: BTreeMap<StoragePoolId, Vec<u64>> = BTreeMap::new();
        for (volume, site) in order.volumes.iter().zip(sites) {
            if self.begun_restore(&volume.backup, site.pool, site.size_bytes, start).is_none() {
                sizes.entry(site.pool).or_default().push(site.size_bytes);
            }
        }
        if self.volume_count() + sizes.values().map(Vec::len).sum::<usize>() > VOLUMES_MAX {
            return refuse(ErrorCode::TooMany, "There are too many volumes", "remove one first");
        }
        sizes.into_iter().try_for_each(|(pool, sizes)| {
            self.plan_table(pool)?;
            self.check_room(pool, None, &sizes)
        })
    }

    /// The job has the labels of its backup, and can begin to copy.
    pub(super) fn take_labels(&mut self, job: &mut Job, of_backup: &Labels) -> Result<(), CommandError> {
        let Details::Restore(Restore { backup, labels, member: Some(member), .. }) = &mut job.details else {
            return Ok(());
        };
        *labels = self.restored_labels(backup, of_backup, &job.volume_name)?;
        // An encrypted volume stays encrypted, also with a backup from before that.
        let present = member.replaced.and_then(|id| self.volumes.get(&id));
        if let Some(key) = labels.get(KEY_LABEL).or(present.and_then(|own| own.labels.get(KEY_LABEL))).cloned() {
            labels.insert(KEY_LABEL.to_owned(), key.clone());
            self.change_volume(job.volume, |volume| _ = volume.labels.insert(KEY_LABEL.to_owned(), key));
        }
        job.enter(RestoreStage::Copies);
        Ok(())
    }

    /// The job's volume is complete. If it is the last one, all get their names. `job` is taken out of the state.
    pub(super) fn note_copied(&mut self, job: &mut Job, at_s: u64) {
        job.enter(RestoreStage::IsCopied);
        if self.rest_of_set(job).any(|other| other.restore_stage() != Some(RestoreStage::IsCopied)) {
            return;
        }
        let all = Vec::from_iter(self.rest_of_set(job).chain([&*job]).cloned());
        if let Err(mut error) = all.iter().try_for_each(|member| self.check_completion(member, at_s)) {
            if error.code == ErrorCode::VolumeMapped {
                "nothing was replaced. Stop its users, and repeat the command".clone_into(&mut error.remedy);
            }
            return self.fail(job, &error.to_string(), true, at_s);
        }
        for member in &all {
            match self.replaced_by(member).map(|present| present.id) {
                Some(present) => self.replace_data(present, member, at_s),
                None => self.name_restored(member),
            }
        }
        self.decide(job, Outcome::Done, at_s);
    }

    /// The volume that the job replaces, unless that has been removed or renamed.
    fn replaced_by(&self, job: &Job) -> Option<&Volume> {
        let Details::Restore(restore) = &job.details else { return None };
        let present = self.volumes.get(&restore.member.as_ref()?.replaced?);
        present.filter(|present| !present.is_removed() && present.name == job.volume_name)
    }

    /// Users may have done much while the job was copying.
    fn check_completion(&self, job: &Job, at_s: u64) -> Result<(), CommandError> {
        let Details::Restore(restore) = &job.details else { return Ok(()) };
        let restored = self.find_open_volume(&id_ref(job.volume))?;
        let Some(present) = self.replaced_by(job) else {
            self.check_volume_name(&job.volume_name, None)?;
            return self.check_original_name(restored, &restore.labels, &job.volume_name);
        };
        self.check_replaceable(present, at_s)?;
        // The header of an encrypted volume may have added to its size.
        self.check_new_site(present, restored.pool, present.size_bytes)?;
        self.check_label_counts(replaced_labels(present, &restore.labels).keys().map(String::as_str))
    }

    fn replace_data(&mut self, id: VolumeId, job: &Job, at_s: u64) {
        let Details::Restore(restore) = &job.details else { return };
        let (present, restored) = (self.volumes[&id].clone(), self.volumes[&job.volume].clone());
        self.swap_places(id, restored.id);
        self.change_volume(id, |volume| {
            volume.size_bytes = present.size_bytes.max(restored.size_bytes);
            volume.content_root = Some(restored.key_root());
            volume.labels = replaced_labels(&present, &restore.labels);
            volume.extra.stays_mirrored = restored.extra.stays_mirrored;
        });
        let mut labels = present.labels.clone();
        labels.retain(|key, _| !CSI_IDENTITY_LABELS.contains(&key.as_str()));
        self.bequeath_attached_policies(&present, &mut labels);
        self.change_volume(restored.id, |old| {
            (old.size_bytes, old.content_root, old.job) = (present.size_bytes, Some(present.key_root()), None);
            (old.name, old.project) = (present.name.clone(), present.project.clone());
            old.labels = labels;
            old.extra.stays_mirrored = present.extra.stays_mirrored;
        });
        self.move_to_trash(restored.id, &job.requester, at_s);
        self.inherit_policies(id);
    }
}

impl Job {
    /// Begins the next stage of a restore, with the runner that suits it.
    fn enter(&mut self, stage: RestoreStage) {
        if let Details::Restore(Restore { member: Some(member), .. }) = &mut self.details {
            member.stage = stage;
        }
        (self.step, self.attempts, self.runner) = (self.step + 1, 0, None);
    }
}

/// A replaced volume keeps its names, policies and users' labels. What describes its content comes from the backup.
fn replaced_labels(present: &Volume, restored: &Labels) -> Labels {
    let is_of_content = |key: &str| [KEY_LABEL, FORMATTED_LABEL].contains(&key) || FORMAT_STATE_LABELS.contains(&key);
    let is_option = |key: &str| (key.starts_with("docker.") || key.starts_with("csi.")) && key != DOCKER_NAME_LABEL;
    let has_own_policy = |key: &str| CONTAINER_POLICY_LABELS.contains(&key) && present.labels.contains_key(key);
    // A volume that was created again gets the policies that its original had by name.
    let is_heritage = |key: &str| {
        [ATTACHED_POLICIES_LABEL, ORIGINAL_NAME_LABEL].contains(&key)
            && restored.contains_key(ATTACHED_POLICIES_LABEL)
            && restored.get(ORIGINAL_NAME_LABEL) == Some(&present.name)
    };
    let kept = present.labels.iter().filter(|(key, _)| !is_of_content(key));
    let taken = restored
        .iter()
        .filter(|(key, _)| is_of_content(key) || is_option(key) && !has_own_policy(key) || is_heritage(key));
    kept.chain(taken).map(|(key, value)| (key.clone(), value.clone())).collect()
}
