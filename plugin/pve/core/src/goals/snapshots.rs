//! Proxmox's snapshots of a disk, and the rollback to one.

use mdm_api::command::{AdminCommand, NewSnapshot};
use mdm_api::footprint::Use;
use mdm_api::model::Volume;

use super::removal::remove_snapshot;
use crate::facts::{Facts, Target, reference};
use crate::labels::SNAPSHOT;
use crate::names::Name;
use crate::release;
use crate::step::{Goal, Outcome, Step, done};

/// Creates a read-only snapshot.
pub struct TakeSnapshot {
    name: Name,
    snapshot: String,
    has_warned: bool,
}

impl TakeSnapshot {
    pub fn new(name: Name, snapshot: String) -> Self {
        Self { name, snapshot, has_warned: false }
    }
}

impl Goal for TakeSnapshot {
    fn next(&mut self, facts: &Facts<'_>) -> Outcome {
        let volume = facts.disk(&self.name)?;
        let target = Target::Snapshot(self.name.clone(), self.snapshot.clone());
        // Proxmox refuses a name that it knows, so a killed call has left this one. Its data is too old to be the answer.
        if let Some(earlier) = facts.find(&target) {
            if earlier.is_incomplete() {
                return Ok(Step::Wait(format!("an earlier {target} is still being created: see `scli status`")));
            }
            if !std::mem::replace(&mut self.has_warned, true) {
                return Ok(Step::Warn(format!("replacing an earlier {target}")));
            }
            let release = release::everywhere(facts, earlier, &self.name)?;
            return Ok(release.unwrap_or_else(|| Step::Change(facts.view.careful_removal(earlier))));
        }
        let new = NewSnapshot {
            volume: reference(volume.id),
            name: facts.storage.prefix.snapshot(volume.id, &self.snapshot),
            labels: [(SNAPSHOT.to_owned(), self.snapshot.clone())].into(),
        };
        let command = AdminCommand::AddSnapshots { snapshots: vec![new], is_clone: false, is_read_only: true };
        Ok(Step::Finish(command, String::new()))
    }
}

/// A missing snapshot is success.
pub fn delete_snapshot(facts: &Facts<'_>, name: &Name, snapshot: &str) -> Outcome {
    let Some(snapshot) = facts.find(&Target::Snapshot(name.clone(), snapshot.to_owned())) else { return done() };
    facts.check(snapshot, Use::Remove)?;
    Ok(release::everywhere(facts, snapshot, name)?.unwrap_or_else(|| Step::Change(remove_snapshot(snapshot))))
}

/// The disk and its snapshot, if their roles allow a rollback.
fn restorable<'a>(facts: &Facts<'a>, name: &Name, snapshot: &str) -> Result<(&'a Volume, &'a Volume), String> {
    let (volume, from) = (facts.disk(name)?, facts.get(&Target::Snapshot(name.clone(), snapshot.to_owned()))?);
    facts.check(volume, Use::Overwrite)?;
    facts.check(from, Use::RestoreFrom)?;
    if volume.is_read_only() {
        return Err(format!("volume '{name}' is read-only"));
    }
    if volume.vtree != from.vtree {
        return Err(format!("a flatten has separated volume '{name}' from its snapshot '{snapshot}'"));
    }
    Ok((volume, from))
}

/// Refuses now what would make the rollback fail: Proxmox would leave the guest stopped, locked and half restored. The
/// guest may still run on this node. The other online nodes prove that they do not use the disk by giving it back.
pub fn check_rollback(facts: &Facts<'_>, name: &Name, snapshot: &str) -> Outcome {
    let (volume, _) = restorable(facts, name, snapshot)?;
    release::from_online_nodes(facts, volume, name)?.map_or_else(done, Ok)
}

/// Gives a disk the data and the size of any of its snapshots.
pub fn rollback(facts: &Facts<'_>, name: &Name, snapshot: &str) -> Outcome {
    let (volume, from) = restorable(facts, name, snapshot)?;
    let restore =
        AdminCommand::RestoreVolume { volume: Some(reference(volume.id)), snapshot: reference(from.id), keep: None };
    Ok(release::everywhere(facts, volume, name)?.unwrap_or(Step::Finish(restore, String::new())))
}
