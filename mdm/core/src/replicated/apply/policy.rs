//! Policies: the commands of users, and the steps of the leader.

use std::collections::{BTreeMap, BTreeSet};

use mdm_api::calendar::DAY_S;
use mdm_api::command::{CommandAnswer, CommandResult, NewSnapshot, ObjectRef};
use mdm_api::error::{CommandError, ErrorCode};
use mdm_api::feature::Feature;
use mdm_api::ids::{PolicyId, VolumeId};
use mdm_api::limits::LOCK_S_MAX;
use mdm_api::map::MapKey;
use mdm_api::policy::{
    EVERY_S_MAX, EVERY_S_MIN, KEEP_MAX, LEVELS_MAX, POLICY_SNAPSHOT_LABEL, Policy, PolicyChange, PolicySettings,
    PolicyUpdate,
};
use mdm_api::roles::Actor;

use super::name::{check_name, in_use};
use super::volume::check_label;
use super::{done, id_ref, object, refuse};
use crate::replicated::limits::POLICIES_MAX;
use crate::replicated::policies::{PolicyAction, PolicyRecord, Queued, expired, first_run, lifetime_runs};
use crate::replicated::state::State;

impl State {
    pub(super) fn add_policy(
        &mut self,
        name: &str,
        settings: &PolicySettings,
        volumes: &[ObjectRef],
        is_paused: bool,
        at_s: u64,
    ) -> CommandResult {
        self.check_policy_name(name, None)?;
        check_settings(settings)?;
        self.check_count("policies", self.policies.len(), POLICIES_MAX, POLICIES_MAX)?;
        let mut policy = Policy {
            attached: volumes
                .iter()
                .map(|volume| Ok(self.find_open_volume(volume)?.id))
                .collect::<Result<_, CommandError>>()?,
            ..Policy::default()
        };
        (policy.id, policy.name, policy.settings) = (PolicyId(self.ids.allocate()), name.to_owned(), settings.clone());
        (policy.next_run_s, policy.is_paused) = (first_run(settings, at_s), is_paused);
        policy.created_s = if self.follows(Feature::CheckedBackups) { at_s } else { 0 };
        let id = policy.id;
        self.policies.insert(id, PolicyRecord { policy, ..PolicyRecord::default() });
        self.attach_waiting_volumes(name);
        object(id.0)
    }

    fn check_policy_name(&self, name: &str, own: Option<PolicyId>) -> Result<(), CommandError> {
        check_name(name)?;
        let is_taken = self.policies.iter().any(|(id, record)| record.policy.name == name && Some(*id) != own);
        if is_taken { in_use("policy", name) } else { Ok(()) }
    }

    pub(super) fn change_policy(&mut self, policy: &ObjectRef, change: &PolicyChange, at_s: u64) -> CommandResult {
        let id = self.find_policy(policy)?.id;
        let mut record = self.policies[&id].clone();
        let policy = &mut record.policy;
        match change {
            PolicyChange::Set { every_s, at_s: time_of_day, keep, label } => {
                update_policy(policy, &PolicyUpdate::basic(*every_s, *time_of_day, keep.clone(), label.clone()), at_s)?
            }
            PolicyChange::Update(update) => update_policy(policy, update, at_s)?,
            PolicyChange::Rename { name } => {
                self.check_policy_name(name, Some(id))?;
                if let Some(volume) = self.volumes.values().find(|own| policy.covers(own) && policy.is_named_by(own)) {
                    let message = format!("Volume '{}' names the policy '{}' in its options", volume.name, policy.name);
                    return refuse(ErrorCode::WrongState, message, "keep the name, or add another policy");
                }
                policy.name.clone_from(name);
            }
            PolicyChange::Pause => (policy.is_paused, record.queue, record.missed_s) = (true, Vec::new(), None),
            PolicyChange::Resume if policy.is_paused => {
                (policy.is_paused, policy.next_run_s) = (false, first_run(&policy.settings, at_s));
            }
            PolicyChange::Resume => {}
            PolicyChange::Attach { volume } => drop(policy.attached.insert(self.find_open_volume(volume)?.id)),
            PolicyChange::Detach { volume, remove_snapshots } => {
                self.detach(policy, volume, *remove_snapshots, at_s)?
            }
            PolicyChange::Run => self.queue_volumes(&mut record, at_s),
            PolicyChange::Remove => {
                self.policies.remove(&id);
                return object(id.0);
            }
        }
        record.version += 1;
        self.policies.insert(id, record);
        if let PolicyChange::Rename { name } = change {
            self.attach_waiting_volumes(name);
        }
        object(id.0)
    }

    fn detach(
        &mut self,
        policy: &mut Policy,
        volume: &ObjectRef,
        remove_snapshots: bool,
        at_s: u64,
    ) -> Result<(), CommandError> {
        let volume = self.find_volume(volume)?;
        policy.attached.remove(&volume.id);
        if policy.covers(volume) {
            let message = format!("Policy '{}' selects volume '{}' by a label", policy.name, volume.name);
            return refuse(
                ErrorCode::WrongState,
                message,
                "see `scli volume show`; remove that label with `scli volume label`",
            );
        }
        for (_, snapshot) in self.policy_snapshots(policy.id, volume.id) {
            if !(remove_snapshots && self.remove_expired(snapshot, at_s))
                && let Some(record) = self.volumes.get_mut(&snapshot)
            {
                record.labels.remove(POLICY_SNAPSHOT_LABEL);
                self.touch(MapKey::Volume(snapshot));
            }
        }
        Ok(())
    }

    /// False if the snapshot has to stay: it is mapped or locked, it is being moved, or a snapshot of it is being taken.
    fn remove_expired(&mut self, snapshot: VolumeId, at_s: u64) -> bool {
        let is_calm = self.volumes.get(&snapshot).is_some_and(|record| record.cut.is_none());
        is_calm
            && self.move_of(snapshot).is_none()
            && self.remove_volume(Actor::Policy, &id_ref(snapshot), at_s).is_ok()
    }

    /// Begins a run. Volumes that still wait from the last one keep their places.
    fn queue_volumes(&self, record: &mut PolicyRecord, at_s: u64) {
        let covered = self.volumes.values().filter(|volume| record.policy.covers(volume));
        let mut covered: BTreeSet<VolumeId> = covered.map(|volume| volume.id).collect();
        record.policy.attached.retain(|volume| self.volumes.contains_key(volume));
        record.failed.retain(|volume, _| covered.contains(volume));
        record.queue.retain(|queued| covered.remove(&queued.volume));
        for queued in record.taking.values() {
            covered.remove(&queued.volume);
        }
        record.queue.extend(covered.into_iter().map(|volume| Queued { volume, is_retry: false }));
        record.policy.last_run_s = Some(at_s);
    }

    pub(super) fn step_policy(
        &mut self,
        id: PolicyId,
        version: u64,
        action: &PolicyAction,
        at_s: u64,
    ) -> CommandResult {
        let Some(mut record) = self.policies.get(&id).filter(|record| record.version == version).cloned() else {
            return done();
        };
        match action {
            PolicyAction::Begin { next_run_s, is_missed } => {
                self.queue_volumes(&mut record, at_s);
                (record.policy.next_run_s, record.missed_s) = (*next_run_s, is_missed.then_some(at_s));
            }
            PolicyAction::Snapshot(snapshots) => self.take_policy_snapshots(&mut record, snapshots, at_s),
            PolicyAction::Plan { next_run_s } => record.policy.next_run_s = *next_run_s,
            PolicyAction::Settle => {
                let all = record.taking.keys().map(|snapshot| (*snapshot, Vec::new())).collect();
                self.settle_snapshots(&mut record, &all, at_s);
            }
            PolicyAction::SettleSparing(spared) => self.settle_snapshots(&mut record, spared, at_s),
            PolicyAction::Backup { volume, runner } => {
                match self.start_policy_backup(&record.policy, *volume, *runner, at_s) {
                    Err(error) if error.code == ErrorCode::Busy => {}
                    started => {
                        record.queue.retain(|queued| queued.volume != *volume);
                        started.unwrap_or_else(|error| record.fail(*volume, error.to_string(), at_s));
                    }
                }
            }
            PolicyAction::BackUpSets(sets) => self.start_policy_sets(&mut record, sets, at_s),
            PolicyAction::Block(blocked) => {
                blocked.iter().for_each(|(volume, why)| record.fail(*volume, why.clone(), at_s))
            }
            PolicyAction::Skip(volumes) => record.queue.retain(|queued| !volumes.contains(&queued.volume)),
        }
        record.version += 1;
        self.policies.insert(id, record);
        done()
    }

    /// Old snapshots of a volume expire only when it has a new one.
    fn settle_snapshots(&mut self, record: &mut PolicyRecord, spared: &BTreeMap<VolumeId, Vec<VolumeId>>, at_s: u64) {
        for (&snapshot, spared) in spared {
            let Some(queued) = record.taking.remove(&snapshot) else { continue };
            match self.volumes.get(&snapshot).map(|snapshot| snapshot.cut) {
                Some(None) => {
                    record.failed.remove(&queued.volume);
                    let snapshots = self.policy_snapshots(record.policy.id, queued.volume);
                    // One that stays is tried again after the next run.
                    for old in expired(&record.policy.settings.keep, &snapshots) {
                        if !spared.contains(&old) {
                            self.remove_expired(old, at_s);
                        }
                    }
                }
                Some(Some(_)) => drop(record.taking.insert(snapshot, queued)),
                None => record.retry(queued, "not all data servers confirmed the snapshot in time", at_s),
            }
        }
    }

    fn take_policy_snapshots(&mut self, record: &mut PolicyRecord, snapshots: &[NewSnapshot], at_s: u64) {
        let mut sources: Vec<VolumeId> =
            snapshots.iter().filter_map(|snapshot| snapshot.volume.0.parse().ok()).collect();
        let is_busy =
            |id: &VolumeId| self.move_of(*id).is_some() || self.volumes.get(id).is_none_or(|own| own.cut.is_some());
        // A user's command came first. The leader plans again.
        if sources.iter().any(is_busy) {
            return;
        }
        let mut batch: Vec<Queued> = record.queue.extract_if(.., |queued| sources.contains(&queued.volume)).collect();
        let mut snapshots = snapshots.to_vec();
        // An application must not fail for ever because of one volume.
        for at in (0..sources.len()).rev().filter(|_| self.follows(Feature::BackupSets)) {
            let Err(error) = self.check_snapshot(Actor::Policy, &snapshots[at], at_s) else { continue };
            if error.code != ErrorCode::Busy {
                let volume = sources.remove(at);
                snapshots.remove(at);
                batch.retain(|queued| queued.volume != volume);
                record.fail(volume, error.to_string(), at_s);
            }
        }
        match self.add_snapshots(Actor::Policy, &snapshots, false, !record.policy.settings.is_writable, at_s) {
            Ok(CommandAnswer::Snapshots { volumes, .. }) => {
                let queued = |source| batch.iter().find(|queued| queued.volume == source).copied();
                let taken = volumes.into_iter().zip(sources);
                record.taking.extend(taken.filter_map(|(snapshot, source)| Some((snapshot, queued(source)?))));
            }
            other => {
                let reason = other.err().map(|error| error.to_string()).unwrap_or_default();
                batch.into_iter().for_each(|queued| record.retry(queued, &reason, at_s));
            }
        }
    }
}

impl PolicyRecord {
    pub(super) fn retry(&mut self, queued: Queued, reason: &str, at_s: u64) {
        if queued.is_retry {
            self.fail(queued.volume, reason.to_owned(), at_s);
        } else {
            self.queue.push(Queued { is_retry: true, ..queued });
        }
    }

    pub(super) fn fail(&mut self, volume: VolumeId, reason: String, at_s: u64) {
        self.failed.insert(volume, reason);
        (self.policy.failure_count, self.policy.last_failure_s) = (self.policy.failure_count + 1, Some(at_s));
    }
}

fn update_policy(policy: &mut Policy, update: &PolicyUpdate, at_s: u64) -> Result<(), CommandError> {
    if update.store.is_some() && policy.settings.store.is_none() {
        let message = format!("Policy '{}' takes snapshots, so it has no store", policy.name);
        return refuse(ErrorCode::InvalidArgument, message, "add another policy for backups");
    }
    update.apply(&mut policy.settings);
    check_settings(&policy.settings)?;
    if update.changes_schedule() {
        policy.next_run_s = first_run(&policy.settings, at_s);
    }
    Ok(())
}

fn check_settings(settings: &PolicySettings) -> Result<(), CommandError> {
    let invalid = |message: &str, remedy: &str| refuse(ErrorCode::InvalidArgument, message, remedy);
    let PolicySettings { every_s, at_s, keep, store, label, is_writable, is_locked, calendar, verifies, .. } = settings;
    if !(EVERY_S_MIN..=EVERY_S_MAX).contains(every_s) || !every_s.is_multiple_of(60) || *at_s >= 24 * 3600 {
        return invalid("The schedule is not valid", "give an interval of whole minutes, from 1min to 366d");
    }
    let is_weekly = *every_s == 7 * DAY_S && calendar.weekdays.names().len() == 1;
    if calendar.weekdays != Default::default() && *every_s > DAY_S && !is_weekly {
        return invalid(
            "The weekdays do not fit the interval",
            "give an interval of at most 1d, or 7d with one weekday",
        );
    }
    if *verifies && store.is_none() {
        return invalid("Only backups can be verified", "leave --verify out, or add a policy with --store");
    }
    if *is_locked && calendar.has_retention() {
        return invalid("Locked snapshots cannot be kept by dates", "repeat --keep to keep older ones");
    }
    let total: u64 = keep.iter().chain(&calendar.keep).copied().map(u64::from).sum();
    if !(1..=LEVELS_MAX).contains(&keep.len()) || keep.contains(&0) || total > KEEP_MAX.into() {
        let remedy = format!("keep at least 1 at each of 1 to {LEVELS_MAX} levels, and at most {KEEP_MAX} in all");
        return invalid("The retention is not valid", &remedy);
    }
    if let Some(label) = label {
        let (key, value) = label.split_once('=').unwrap_or((label, ""));
        check_label(key, value)?;
    }
    if let Some(store) = store {
        if check_name(store).is_err() {
            return invalid(
                "That is not the name of a backup store",
                "give a name from `[backup_stores.NAME]` in sdc.toml, not a URL",
            );
        }
        if keep.len() > 1 || *is_writable || *is_locked {
            let remedy =
                "backups take one --keep, and are neither locked nor writable; use --keep-weekly for older ones";
            return invalid("These settings are only for snapshots", remedy);
        }
    }
    if *is_locked && *is_writable {
        return invalid("A writable snapshot cannot be locked", "choose one of the two");
    }
    if *is_locked && lifetime_runs(keep, 0).saturating_mul(*every_s) > LOCK_S_MAX {
        return invalid("A snapshot can be locked for at most 3650 days", "keep fewer snapshots");
    }
    Ok(())
}
