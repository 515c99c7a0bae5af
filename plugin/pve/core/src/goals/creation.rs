//! New disks: blank ones, clones and imports. Each goal answers with the disk's name.

use mdm_api::command::{AdminCommand, NewSnapshot};
use mdm_api::model::{AccessMode, KEY_LABEL, Volume};

use super::templates;
use crate::facts::{Facts, Target, reference, volume_bytes};
use crate::labels::{self, BLANK, IMPORTING, STATE};
use crate::names::Name;
use crate::release;
use crate::step::{Goal, Outcome, Step};

/// Creates a blank disk.
pub struct Allocate {
    pub guest: u32,
    /// The default is the guest's first free `vm-ID-disk-N`.
    pub name: Option<Name>,
    pub size_bytes: u64,
}

impl Goal for Allocate {
    fn next(&mut self, facts: &Facts<'_>) -> Outcome {
        let name = self.name.clone().unwrap_or_else(|| facts.free_name(self.guest));
        if name.guest() != self.guest || name.is_template() {
            return Err(format!("the name '{name}' must begin with vm-{}-", self.guest));
        }
        if !facts.is_taken(&name) {
            return add(facts, &name, self.size_bytes, BLANK);
        }
        // A call that was killed may have created it.
        let size_bytes = volume_bytes(self.size_bytes, facts.storage.key.is_some())?;
        match facts.find_disk(&name) {
            Some(volume) if volume.size_bytes == size_bytes && is_blank(facts, volume) => {
                Ok(Step::Done(name.to_string()))
            }
            _ => Err(format!("volume '{name}' already exists")),
        }
    }
}

fn is_blank(facts: &Facts<'_>, volume: &Volume) -> bool {
    labels::is_in_state(volume, BLANK)
        && volume.origin.is_none()
        && facts.mappings(volume.id).next().is_none()
        && facts.used_bytes(volume) == 0
}

fn add(facts: &Facts<'_>, name: &Name, size_bytes: u64, state: &str) -> Outcome {
    name.check_raw()?;
    let mut labels = labels::wanted(facts, name);
    labels.insert(STATE.to_owned(), state.to_owned());
    labels.extend(facts.storage.key.clone().map(|key| (KEY_LABEL.to_owned(), key)));
    let command = AdminCommand::AddVolume {
        name: facts.storage.prefix.volume(name),
        storage_pool: Some(reference(facts.pool()?.pool.id)),
        size_bytes: volume_bytes(size_bytes, facts.storage.key.is_some())?,
        labels,
    };
    Ok(Step::Finish(command, name.to_string()))
}

/// Clones a template or a snapshot. The clone outlives its source, so its name does not mention that.
pub struct MakeClone {
    source: Target,
    guest: u32,
    /// When it has first seen that the template is being moved.
    waits_since_s: Option<u64>,
}

impl MakeClone {
    /// For how long it waits until its template is striped. All nodes wait for Proxmox's storage lock meanwhile.
    pub(crate) const WAIT_S: u64 = 15;

    pub fn new(source: Target, guest: u32) -> Self {
        Self { source, guest, waits_since_s: None }
    }
}

impl Goal for MakeClone {
    fn next(&mut self, facts: &Facts<'_>) -> Outcome {
        let source = &self.source;
        if matches!(source, Target::Disk(name) if !name.is_template()) {
            return Err(format!("{source} is no template: clone a template or a snapshot"));
        }
        let (found, name) = (facts.get(source)?, facts.free_name(self.guest));
        if let Some(job) = templates::own_job(facts, found) {
            let is_patient = facts.now_s < *self.waits_since_s.get_or_insert(facts.now_s) + Self::WAIT_S;
            return Ok(if is_patient {
                Step::Wait(format!("{source} is being moved: try again"))
            } else {
                templates::cancel(job)
            });
        }
        let (volume, labels) = (reference(found.id), labels::wanted(facts, &name));
        let new = NewSnapshot { volume, name: facts.storage.prefix.volume(&name), labels };
        let command = AdminCommand::AddSnapshots { snapshots: vec![new], is_clone: true, is_read_only: false };
        Ok(Step::Finish(command, name.to_string()))
    }
}

/// Creates the disk that an import fills. It replaces the remains of an interrupted import, whose data is not known.
pub fn begin_import(facts: &Facts<'_>, name: &Name, size_bytes: u64, may_rename: bool) -> Outcome {
    if let Some(volume) = facts.find_disk(name).filter(|volume| labels::is_in_state(volume, IMPORTING)) {
        let remove = AdminCommand::RemoveVolume { volume: reference(volume.id), only_snapshot: false };
        return Ok(release::everywhere(facts, volume, name)?.unwrap_or(Step::Change(remove)));
    }
    if !facts.is_taken(name) {
        return add(facts, name, size_bytes, IMPORTING);
    }
    if !may_rename {
        return Err(format!("volume '{name}' already exists"));
    }
    let free = facts.free_name(name.guest());
    add(facts, &if name.is_template() { free.as_template() } else { free }, size_bytes, IMPORTING)
}

/// Marks an import as complete.
pub fn finish_import(facts: &Facts<'_>, name: &Name) -> Outcome {
    let volume = facts.disk(name)?;
    Ok(match release::everywhere(facts, volume, name)? {
        Some(step) => step,
        None if name.is_template() && !volume.is_read_only() => Step::Change(limit_to_reading(volume)),
        None => Step::Finish(labels::set(volume, STATE, ""), name.to_string()),
    })
}

pub(super) fn limit_to_reading(volume: &Volume) -> AdminCommand {
    AdminCommand::SetAccessLimit { volume: reference(volume.id), access: AccessMode::ReadOnly }
}
