//! The block device of a volume on this node: activation, deactivation and growth.

use std::collections::BTreeSet;

use mdm_api::command::AdminCommand;
use mdm_api::model::{AccessMode, KEY_LABEL, Limits, Mapping, Volume};

use crate::cluster::Cluster;
use crate::facts::{Device, Facts, Storage, Target, reference, usable_bytes, volume_bytes};
use crate::labels::{self, BLANK, IMPORTING, STATE};
use crate::names::{Name, device_path};
use crate::release::{self, Holder};
use crate::step::{Goal, Outcome, Step, done};

/// Gives a volume a device here. The answer is its path.
pub struct Activate {
    target: Target,
    is_for_import: bool,
    is_host_checked: bool,
    has_attached: bool,
    /// The labels that it has tried to correct.
    tried: BTreeSet<String>,
}

impl Activate {
    pub fn new(target: Target) -> Self {
        Self { target, is_for_import: false, is_host_checked: false, has_attached: false, tried: BTreeSet::new() }
    }

    /// For the import that fills the volume. It may also write to a template.
    pub fn for_import(name: Name) -> Self {
        Self { is_for_import: true, ..Self::new(Target::Disk(name)) }
    }

    fn label(&mut self, facts: &Facts<'_>, volume: &Volume, name: &Name) -> Option<Step> {
        if labels::is_in_state(volume, BLANK) {
            return Some(Step::Change(labels::set(volume, STATE, "")));
        }
        let mut corrections = labels::corrections(facts, volume, name).into_iter();
        let (key, value) = corrections.find(|(key, _)| self.tried.insert(key.clone()))?;
        Some(Step::Try(labels::set(volume, &key, &value)))
    }
}

/// The next step that keeps a failed node from writing. The facts are checked again after this node's own mapping, so of
/// two nodes that map the volume at once, at least one sees the other.
fn fence(facts: &Facts<'_>, volume: &Volume, name: &Name) -> Result<Option<Step>, String> {
    let (cluster, mut step) = (facts.cluster, None);
    let writes = |mapping: &Mapping| mapping.access == AccessMode::ReadWrite;
    for (mapping, holder) in release::holders(facts, volume).into_iter().filter(|(mapping, _)| writes(mapping)) {
        match holder {
            // A migration has the volume on both nodes.
            Holder::Online(_) => {}
            // The target of a migration takes nothing.
            Holder::Offline(_) if cluster.has_quorum && cluster.is_on_online_node(name.guest()) => {}
            Holder::Offline(node) => {
                release::may_fence(facts, volume, name, mapping.sdc, node)?;
                step = Some(release::unmap(volume, mapping.sdc));
            }
            Holder::Outside => return Err(release::held_outside(facts, volume, mapping.sdc)),
        }
    }
    let unfenced = facts.mappings(volume.id).find(|mapping| mapping.revoked && writes(mapping));
    Ok(step.or_else(|| unfenced.map(|mapping| release::await_fence(facts, volume, mapping))))
}

impl Goal for Activate {
    fn next(&mut self, facts: &Facts<'_>) -> Outcome {
        let volume = facts.get(&self.target)?;
        let disk = facts.disk_name(volume);
        if labels::is_in_state(volume, IMPORTING) && !self.is_for_import {
            return Err(format!("the import of {} is not complete: repeat it, or remove the volume", self.target));
        }
        if !facts.locked.contains(&volume.id) {
            return Ok(Step::Lock(volume.id));
        }
        let fence = disk.as_ref().map(|name| fence(facts, volume, name)).transpose()?.flatten();
        if !std::mem::replace(&mut self.is_host_checked, true) {
            return Ok(Step::CheckHost);
        }
        if let Some(step) = fence.or_else(|| self.label(facts, volume, disk.as_ref()?)) {
            return Ok(step);
        }
        Ok(match (facts.own_mapping(volume.id), facts.device(volume.id)) {
            (None, _) => {
                let is_writable = self.is_for_import || disk.is_some_and(|name| !name.is_template());
                Step::Change(AdminCommand::MapVolume {
                    volume: reference(volume.id),
                    sdc: reference(facts.sdc),
                    access: if is_writable { AccessMode::ReadWrite } else { AccessMode::ReadOnly },
                    limits: Limits::default(),
                    allow_multiple: true,
                })
            }
            (Some(mapping), _) if mapping.revoked => release::await_fence(facts, volume, mapping),
            // The data client may still list the device of an earlier mapping. It answers when it has seen this one.
            (Some(_), _) if !std::mem::replace(&mut self.has_attached, true) => Step::Attach(volume.id),
            (Some(_), None) => Step::Attach(volume.id),
            (Some(_), Some(device)) => await_device(volume, device).unwrap_or(Step::Done(device_path(&volume.name))),
        })
    }

    /// A guest can restart where it is. With a node offline, that node might have to be fenced.
    fn without_managers(&self, storage: &Storage, cluster: &Cluster, devices: &[Device]) -> Option<String> {
        let Target::Disk(name) = &self.target else { return None };
        let volume = storage.prefix.volume(name);
        let is_attached = devices.iter().any(|device| device.link.as_ref() == Some(&volume));
        (is_attached && cluster.is_complete()).then(|| device_path(&volume))
    }
}

/// Waits for the device's link and its size.
fn await_device(volume: &Volume, device: &Device) -> Option<Step> {
    let path = device_path(&volume.name);
    if device.link.as_ref() != Some(&volume.name) {
        Some(Step::Wait(format!("{path} does not lead to the volume's device: see the data client's log")))
    } else if device.size_bytes < usable_bytes(volume) {
        Some(Step::Wait(format!("{path} has not grown to the volume's size: see the data client's log")))
    } else {
        None
    }
}

/// Unmaps a volume that this node could not attach. A volume with a device stays: a guest may be using it.
pub fn undo_activation(facts: &Facts<'_>, target: &Target) -> Outcome {
    let unused = facts.find(target).filter(|volume| facts.device(volume.id).is_none());
    unused.and_then(|volume| release::here(facts, volume)).map_or_else(done, Ok)
}

/// Takes a volume from this node. A missing volume is success.
pub struct Deactivate(pub Target);

impl Goal for Deactivate {
    fn next(&mut self, facts: &Facts<'_>) -> Outcome {
        let is_kept = matches!(&self.0, Target::Disk(name) if is_kept(facts, name));
        facts.find(&self.0).filter(|_| !is_kept).and_then(|volume| release::here(facts, volume)).map_or_else(done, Ok)
    }

    /// The device stays, because it could not be attached again. Another node that asks for a volume needs it unmapped.
    fn without_managers(&self, _: &Storage, _: &Cluster, _: &[Device]) -> Option<String> {
        (!matches!(self.0, Target::Volume(_))).then(String::new)
    }
}

/// True if `ashlar-keep-attached` holds the disk on this node.
pub(super) fn is_kept(facts: &Facts<'_>, name: &Name) -> bool {
    facts.storage.keeps(name) && facts.cluster.is_here(name.guest())
}

/// Grows a disk, and its device here: QEMU's `block_resize` comes next. The answer is the new size.
pub fn resize(facts: &Facts<'_>, name: &Name, size_bytes: u64) -> Outcome {
    let volume = facts.disk(name)?;
    let size_bytes = volume_bytes(size_bytes, volume.labels.contains_key(KEY_LABEL))?;
    if size_bytes < volume.size_bytes {
        return Err(format!("volume '{name}' has {} bytes, and cannot shrink", usable_bytes(volume)));
    }
    if size_bytes > volume.size_bytes {
        return Ok(Step::Change(AdminCommand::ResizeVolume { volume: reference(volume.id), size_bytes }));
    }
    let wait = facts.device(volume.id).and_then(|device| await_device(volume, device));
    Ok(wait.unwrap_or_else(|| Step::Done(usable_bytes(volume).to_string())))
}
