//! The labels that the plugin gives to volumes.

use std::collections::BTreeMap;

use mdm_api::command::AdminCommand;
use mdm_api::labels::GUEST_LABEL;
use mdm_api::model::Volume;

use crate::facts::{Facts, reference};
use crate::names::Name;

/// The prefix of a disk's storage, so that one policy can protect all its disks.
const STORAGE: &str = "pve.storage";
/// Followed by a digest: the whole name of a volume.
pub(crate) const NAME: &str = "pve.name.";
/// Proxmox's name of a snapshot.
pub(crate) const SNAPSHOT: &str = "pve.snapshot";
/// [`BLANK`] or [`IMPORTING`], for a volume that no guest has used.
pub(crate) const STATE: &str = "pve.state";
pub(crate) const BLANK: &str = "blank";
pub(crate) const IMPORTING: &str = "importing";
/// The volume's id and its name before a rename. A repeated rename finds its result by it.
pub(crate) const RENAMED: &str = "pve.renamed";

pub(crate) fn is_in_state(volume: &Volume, state: &str) -> bool {
    volume.labels.get(STATE).is_some_and(|own| own == state)
}

/// The labels of a volume with this name.
pub(crate) fn wanted(facts: &Facts<'_>, name: &Name) -> BTreeMap<String, String> {
    let prefix = &facts.storage.prefix;
    let guest = (GUEST_LABEL.to_owned(), facts.cluster.title_of(name.guest()));
    let storage = (!name.is_scratch()).then(|| (STORAGE.to_owned(), prefix.to_string()));
    [Some(guest), storage, prefix.name_label(name)].into_iter().flatten().collect()
}

/// What to change so that a disk names its guest and its storage, and has no labels left from its origin or its former
/// names. A disk that an operator has created, cloned or restored may lack both.
pub(crate) fn corrections(facts: &Facts<'_>, volume: &Volume, name: &Name) -> Vec<(String, String)> {
    let wanted = wanted(facts, name);
    let is_stale = |key: &&String| *key == SNAPSHOT || *key == RENAMED || key.starts_with(NAME);
    let stale = volume.labels.keys().filter(is_stale).filter(|key| !wanted.contains_key(*key));
    let mut all = Vec::from_iter(stale.map(|key| (key.clone(), String::new())));
    all.extend(wanted.into_iter().filter(|(key, value)| volume.labels.get(key) != Some(value)));
    all
}

/// An empty value removes the label.
pub(crate) fn set(volume: &Volume, key: &str, value: &str) -> AdminCommand {
    AdminCommand::LabelVolume { volume: reference(volume.id), key: key.to_owned(), value: value.to_owned() }
}
