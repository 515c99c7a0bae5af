//! Volumes that are limited to reading under the load, and made writable again.

use std::collections::BTreeMap;

use mdm_api::command::{AdminCommand, ObjectRef};
use mdm_api::ids::VolumeId;
use mdm_api::model::AccessMode;

use crate::clock::{SECOND, Time};
use crate::cluster;
use crate::faults::Undo;
use crate::world::World;

fn limit(volume: VolumeId, access: AccessMode) -> AdminCommand {
    AdminCommand::SetAccessLimit { volume: ObjectRef(volume.to_string()), access }
}

/// Limits by the commands that asked for them.
pub(super) type Limits = BTreeMap<u64, VolumeId>;

impl World {
    /// Each volume once: who repeats a request that nobody answered does not know in which order they take effect.
    pub(super) fn limit(&mut self) -> bool {
        let volume = *self.faults.rng.pick(&self.core.directory.volumes.clone());
        if !self.faults.limited.insert(volume) {
            return false;
        }
        let number = self.operator().command(limit(volume, AccessMode::ReadOnly));
        self.faults.limits.insert(number, volume);
        true
    }

    /// Once a limit was answered no write is taken any more (P8), until it is lifted.
    pub(super) fn confirm_limits(&mut self) {
        for (number, volume) in self.faults.limits.clone() {
            let Some(answer) = self.take_answer(number) else { continue };
            self.faults.limits.remove(&number);
            if matches!(answer, Some(Ok(_))) {
                self.core.watch.read_only.insert(volume, self.core.history.moment());
            }
            if !self.faults.is_over {
                self.until(Undo::Lift(volume));
            }
        }
    }

    pub(super) fn lift(&mut self, volume: VolumeId) {
        self.core.watch.read_only.remove(&volume);
        self.operator().command(limit(volume, AccessMode::ReadWrite));
    }

    /// All volumes can be written to again.
    pub fn lift_limits(&mut self, within: Time) -> Result<(), String> {
        let end = self.core.now + within;
        self.run_until(within, |world| world.faults.limits.keys().all(|number| world.answer(*number).is_some()));
        self.confirm_limits();
        for volume in std::mem::take(&mut self.faults.limited) {
            self.core.watch.read_only.remove(&volume);
            while let Err(text) = cluster::command(self, limit(volume, AccessMode::ReadWrite)) {
                match self.core.now > end || self.core.watch.failure.is_some() {
                    // A group without a good copy confirms no fence.
                    true if self.has_lost_groups() => break,
                    true => return Err(format!("liveness: {text}")),
                    false => self.run_for(SECOND / 2),
                }
            }
        }
        Ok(())
    }
}
