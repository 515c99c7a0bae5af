//! A restored volume gets the policies that its original had by name, as soon as it has the original's name.
//!
//! Until then, two labels remember both. A copy that is restored only to get a file back therefore gets no backups.

use std::collections::BTreeMap;

use mdm_api::feature::Feature;
use mdm_api::ids::VolumeId;
use mdm_api::limits::LABEL_VALUE_BYTES_MAX;
use mdm_api::policy::{ATTACHED_POLICIES_LABEL, ORIGINAL_NAME_LABEL, POLICY_BACKUP_LABEL, awaited_policies};

use crate::replicated::state::State;

impl State {
    /// The label with which a backup records the policies that have this volume by name. It has as many as fit.
    pub(crate) fn attached_policies_label(&self, volume: VolumeId) -> Option<(String, String)> {
        let policies = self.policies.values().map(|record| &record.policy);
        let mut names = Vec::from_iter(policies.filter(|policy| policy.attached.contains(&volume)));
        names.sort_by_key(|policy| policy.settings.store.is_none());
        let mut bytes = 0;
        let fitting = names.into_iter().map(|policy| policy.name.as_str()).take_while(|name| {
            bytes += name.len() + 1;
            bytes <= LABEL_VALUE_BYTES_MAX
        });
        let names = Vec::from_iter(fitting).join(",");
        (!names.is_empty()).then(|| (ATTACHED_POLICIES_LABEL.to_owned(), names))
    }

    /// The two labels for a volume that is restored from the backup with this id and these labels.
    pub(super) fn heritage(&self, backup: &str, labels: &BTreeMap<String, String>) -> Vec<(String, String)> {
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
