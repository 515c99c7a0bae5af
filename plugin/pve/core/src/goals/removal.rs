//! The removal of a disk, and then of its snapshots.

use std::collections::BTreeSet;

use mdm_api::command::AdminCommand;
use mdm_api::footprint::Use;
use mdm_api::ids::VolumeId;
use mdm_api::model::Volume;

use crate::facts::{Facts, reference};
use crate::labels::{self, IMPORTING};
use crate::names::Name;
use crate::release;
use crate::step::{Goal, Outcome, Step, done};

/// Moves a disk to the trash. A missing disk is success. Its snapshots stay for [`Sweep`], so a refusal loses nothing.
pub fn free(facts: &Facts<'_>, name: &Name) -> Outcome {
    let Some(volume) = facts.find_disk(name) else { return done() };
    facts.check(volume, Use::Remove)?;
    let snapshots = facts.volumes().filter(|other| facts.storage.prefix.source_of(other) == Some(volume.id));
    for one in std::iter::once(volume).chain(snapshots) {
        if let Some(step) = release::everywhere(facts, one, name)? {
            return Ok(step);
        }
    }
    Ok(Step::Change(if name.is_scratch() || labels::is_in_state(volume, IMPORTING) {
        AdminCommand::RemoveVolume { volume: reference(volume.id), only_snapshot: false }
    } else {
        facts.view.careful_removal(volume)
    }))
}

/// Removes this storage's snapshots whose disk is gone, unless they are mapped or locked.
#[derive(Default)]
pub struct Sweep {
    tried: BTreeSet<VolumeId>,
    has_warned: bool,
}

impl Sweep {
    /// All nodes wait for Proxmox's storage lock meanwhile. Later removals take the rest.
    pub(crate) const SNAPSHOTS_MAX: usize = 200;
    /// The warning if snapshots are left.
    pub const UNFINISHED: &str =
        "some snapshots of removed disks stay until the next `pvesm free`, which may name the same disk";
}

impl Goal for Sweep {
    fn next(&mut self, facts: &Facts<'_>) -> Outcome {
        let present = BTreeSet::from_iter(facts.volumes().map(|volume| volume.id));
        let is_due = |snapshot: &&Volume| {
            facts.storage.prefix.source_of(snapshot).is_some_and(|source| !present.contains(&source))
                && facts.mappings(snapshot.id).next().is_none()
                && facts.check(snapshot, Use::Remove).is_ok()
        };
        match facts.volumes().filter(is_due).find(|snapshot| !self.tried.contains(&snapshot.id)) {
            Some(snapshot) if self.tried.len() < Self::SNAPSHOTS_MAX => {
                self.tried.insert(snapshot.id);
                Ok(Step::Try(remove_snapshot(snapshot)))
            }
            Some(_) if !std::mem::replace(&mut self.has_warned, true) => Ok(Step::Warn(Self::UNFINISHED.to_owned())),
            _ => done(),
        }
    }
}

pub(super) fn remove_snapshot(snapshot: &Volume) -> AdminCommand {
    AdminCommand::RemoveVolume { volume: reference(snapshot.id), only_snapshot: true }
}
