//! A restored volume or a clone gets the policies that its original had, as soon as it has the original's name. A restored volume
//! then also gets the original's name in Docker. The same holds for a volume that comes back from the trash.
//!
//! Until then, labels remember all this. A copy that is restored only to get a file back therefore gets no backups.

use std::collections::BTreeMap;

use mdm_api::error::{CommandError, ErrorCode};
use mdm_api::feature::Feature;
use mdm_api::ids::VolumeId;
use mdm_api::limits::LABEL_VALUE_BYTES_MAX;
use mdm_api::model::{DOCKER_NAME_LABEL, Volume};
use mdm_api::policy::{
    ATTACHED_POLICIES_LABEL, ORIGINAL_DOCKER_NAME_LABEL, ORIGINAL_NAME_LABEL, POLICY_BACKUP_LABEL, Policy,
    awaited_policies,
};
use mdm_api::project::BACKUP_PROJECT_LABEL;

use super::refuse;
use super::replication::cuts::may_meet;
use super::trash::check_docker_name;
use crate::replicated::state::State;

/// False if the labels remember another original already.
fn remember_original(labels: &mut BTreeMap<String, String>, name: &str) -> bool {
    name.len() <= LABEL_VALUE_BYTES_MAX
        && labels.entry(ORIGINAL_NAME_LABEL.to_owned()).or_insert_with(|| name.to_owned()) == name
}

impl State {
    /// The label with which a backup records the policies that have this volume by name. It has as many as fit.
    pub(crate) fn attached_policies_label(&self, volume: VolumeId) -> Option<(String, String)> {
        self.policies_label(|policy| policy.attached.contains(&volume))
    }

    fn policies_label(&self, is_meant: impl Fn(&Policy) -> bool) -> Option<(String, String)> {
        let policies = self.policies.values().map(|record| &record.policy);
        let mut names = Vec::from_iter(policies.filter(|policy| is_meant(policy)));
        names.sort_by_key(|policy| policy.settings.store.is_none());
        let mut bytes = 0;
        let fitting = names.into_iter().map(|policy| policy.name.as_str()).take_while(|name| {
            bytes += name.len() + 1;
            bytes <= LABEL_VALUE_BYTES_MAX
        });
        let names = Vec::from_iter(fitting).join(",");
        (!names.is_empty()).then(|| (ATTACHED_POLICIES_LABEL.to_owned(), names))
    }

    /// Lets the labels of a new clone remember the policies of the volume that it descends from.
    pub(super) fn bequeath_policies(&self, source: &Volume, labels: &mut BTreeMap<String, String>) {
        let source_of = |copy: &&Volume| self.volumes.get(&copy.snapshot_origin()?.volume);
        let original = std::iter::successors(Some(source), source_of).last();
        let Some(original) = original.filter(|own| own.needs_protection() && self.follows(Feature::BackupSets)) else {
            return;
        };
        let has_original = |policy: &Policy| policy.attached.contains(&original.id) || policy.is_named_by(original);
        if let Some(policies) = self.policies_label(has_original) {
            labels.extend([(ORIGINAL_NAME_LABEL.to_owned(), original.name.clone()), policies]);
        }
    }

    /// Lets the labels of a volume's replaced data remember the policies that have the volume by name.
    pub(super) fn bequeath_attached_policies(&self, original: &Volume, labels: &mut BTreeMap<String, String>) {
        if let Some(policies) = self.attached_policies_label(original.id)
            && remember_original(labels, &original.name)
        {
            labels.extend([policies]);
        }
    }

    /// Gives a volume that leaves the trash under another name that name in Docker too, until it gets its former name back.
    pub(super) fn rename_in_docker(
        &self,
        labels: &mut BTreeMap<String, String>,
        former: &str,
        name: &str,
    ) -> Result<(), CommandError> {
        let Some(in_docker) = labels.get_mut(DOCKER_NAME_LABEL) else { return Ok(()) };
        check_docker_name(name)?;
        let former_in_docker = std::mem::replace(in_docker, name.to_owned());
        if self.follows(Feature::BackupSets) && former_in_docker != name && remember_original(labels, former) {
            labels.entry(ORIGINAL_DOCKER_NAME_LABEL.to_owned()).or_insert(former_in_docker);
        }
        Ok(())
    }

    /// The labels that remember the original of a volume that is restored from the backup with this id and these labels.
    pub(super) fn heritage(&self, backup: &str, labels: &BTreeMap<String, String>) -> Vec<(String, String)> {
        let mut heritage = self.policy_heritage(backup, labels);
        let names = backup.rsplit_once('/').zip(labels.get(DOCKER_NAME_LABEL));
        if let Some(((name, _), in_docker)) = names.filter(|_| self.follows(Feature::BackupSets))
            && name.len().max(in_docker.len()) <= LABEL_VALUE_BYTES_MAX
        {
            heritage.push((ORIGINAL_NAME_LABEL.to_owned(), name.to_owned()));
            heritage.push((ORIGINAL_DOCKER_NAME_LABEL.to_owned(), in_docker.clone()));
        }
        heritage
    }

    fn policy_heritage(&self, backup: &str, labels: &BTreeMap<String, String>) -> Vec<(String, String)> {
        // Backups of release 0.4.0 name only the id of their volume.
        let of_volume = || {
            let (_, volume) = labels.get(POLICY_BACKUP_LABEL)?.split_once('/')?;
            self.attached_policies_label(volume.parse().ok()?)
        };
        let recorded = labels.get_key_value(ATTACHED_POLICIES_LABEL).map(|(key, names)| (key.clone(), names.clone()));
        match (backup.rsplit_once('/'), recorded.or_else(of_volume)) {
            (Some((name, _)), Some(policies)) if self.follows(Feature::InheritedPolicies) => {
                let both = [(ORIGINAL_NAME_LABEL.to_owned(), name.to_owned()), policies];
                if both.iter().all(|(_, value)| value.len() <= LABEL_VALUE_BYTES_MAX) {
                    both.into()
                } else {
                    Vec::new()
                }
            }
            _ => Vec::new(),
        }
    }

    /// The name in Docker that a volume with these labels gets together with this name.
    fn awaited_docker_name<'a>(&self, labels: &'a BTreeMap<String, String>, name: &str) -> Option<&'a String> {
        let has_name = labels.get(ORIGINAL_NAME_LABEL).is_some_and(|original| original == name);
        labels.get(ORIGINAL_DOCKER_NAME_LABEL).filter(|_| has_name && self.follows(Feature::BackupSets))
    }

    /// Refuses to give a restored volume the name of its original, if its name in Docker cannot follow.
    pub(super) fn check_original_name(
        &self,
        volume: &Volume,
        labels: &BTreeMap<String, String>,
        name: &str,
    ) -> Result<(), CommandError> {
        let Some(in_docker) = self.awaited_docker_name(labels, name) else { return Ok(()) };
        let project = labels.get(BACKUP_PROJECT_LABEL).or(volume.project.as_ref()).map(String::as_str);
        let holder = self.label_owner(DOCKER_NAME_LABEL, in_docker, project).filter(|other| other.id != volume.id);
        let is_in_use = |own: &&Volume| self.users_of(own.id).next().is_some();
        if let Some(used) = holder.into_iter().chain([volume]).find(is_in_use) {
            let message = format!("Volume '{}' is in use, so its name in Docker cannot change", used.name);
            return refuse(ErrorCode::VolumeNameInUse, message, "stop its containers first");
        }
        self.check_name_label(DOCKER_NAME_LABEL, in_docker, project)?;
        let Some(holder) = holder else { return Ok(()) };
        let is_taken = self.label_owner(DOCKER_NAME_LABEL, &holder.name, holder.project.as_deref()).is_some();
        if is_taken || holder.replica.is_some() || check_docker_name(&holder.name).is_err() {
            let message = format!("Volume '{}' is called '{in_docker}' in Docker", holder.name);
            let remedy = "remove it, or change its label docker.name with `scli volume label`";
            return refuse(ErrorCode::VolumeNameInUse, message, remedy);
        }
        Ok(())
    }

    /// The volume has got a name. If that is its original's, it takes the original's place. A renamed original that still has the
    /// name in Docker gets its own name there.
    pub(super) fn succeed_original(&mut self, id: VolumeId) {
        let Some(volume) = self.volumes.get(&id) else { return };
        if let Some(in_docker) = self.awaited_docker_name(&volume.labels, &volume.name).cloned() {
            let is_holder = |other: &&Volume| {
                !other.removing
                    && other.labels.get(DOCKER_NAME_LABEL) == Some(&in_docker)
                    && may_meet(volume.project.as_deref(), other.project.as_deref())
            };
            for holder in Vec::from_iter(self.volumes.values().filter(is_holder).map(|other| other.id)) {
                self.change_volume(holder, |own| _ = own.labels.insert(DOCKER_NAME_LABEL.to_owned(), own.name.clone()));
            }
            self.change_volume(id, |volume| {
                volume.labels.insert(DOCKER_NAME_LABEL.to_owned(), in_docker);
                volume.labels.remove(ORIGINAL_DOCKER_NAME_LABEL);
                if !volume.labels.contains_key(ATTACHED_POLICIES_LABEL) {
                    volume.labels.remove(ORIGINAL_NAME_LABEL);
                }
            });
        }
        self.inherit_policies(id);
    }

    /// Attaches the volume to the policies that it waits for. Its label keeps those that do not exist.
    pub(super) fn inherit_policies(&mut self, id: VolumeId) {
        let volume = self.volumes.get(&id).filter(|_| self.follows(Feature::InheritedPolicies));
        let mut names = Vec::from_iter(volume.into_iter().flat_map(awaited_policies).map(str::to_owned));
        let count = names.len();
        for record in self.policies.values_mut() {
            if let Some(at) = names.iter().position(|name| *name == record.policy.name) {
                names.remove(at);
                record.policy.attached.insert(id);
                record.version += 1;
            }
        }
        if names.len() < count {
            self.change_volume(id, |volume| {
                if names.is_empty() {
                    volume.labels.retain(|key, _| key != ATTACHED_POLICIES_LABEL && key != ORIGINAL_NAME_LABEL);
                } else {
                    volume.labels.insert(ATTACHED_POLICIES_LABEL.to_owned(), names.join(","));
                }
            });
        }
    }

    /// A policy has got this name.
    pub(super) fn attach_waiting_volumes(&mut self, policy: &str) {
        let waiting = self.volumes.values().filter(|volume| awaited_policies(volume).any(|name| name == policy));
        for id in Vec::from_iter(waiting.map(|volume| volume.id)) {
            self.inherit_policies(id);
        }
    }
}
