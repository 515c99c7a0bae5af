//! Volumes that grow by themselves, up to their maximum size.

use mdm_api::command::{AdminCommand, Alert, CommandResult, ObjectRef, Severity};
use mdm_api::error::CommandError;
use mdm_api::footprint::Use;
use mdm_api::ids::VolumeId;
use mdm_api::model::Volume;
use mdm_api::roles::{Actor, roles};
use mdm_api::text::size;

use super::done;
use crate::replicated::projects::check_quota;
use crate::replicated::state::State;

impl State {
    /// Refuses what would be refused to a user of the volume's project. Only a thick volume's reservation is not checked.
    pub(crate) fn check_growth(&self, volume: &Volume, size_bytes: u64, at_s: u64) -> Result<(), CommandError> {
        self.check_roles(roles(self, volume, at_s), volume, Use::Resize)?;
        if let Some(project) = &volume.project {
            let resize = AdminCommand::ResizeVolume { volume: ObjectRef(volume.id.to_string()), size_bytes };
            check_quota(self, project, &resize.footprint())?;
        }
        self.check_room(volume.pool, Some(volume.id), &[size_bytes])
    }

    /// An event says so. The state stores its text.
    pub(super) fn grow_volume(&mut self, id: VolumeId, from_bytes: u64, to_bytes: u64, at_s: u64) -> CommandResult {
        let is_meant = |volume: &&Volume| !volume.is_removed() && volume.size_bytes == from_bytes;
        let Some(volume) = self.volumes.get(&id).filter(is_meant) else { return done() };
        let Some(max_bytes) = volume.max_size_bytes().filter(|max| from_bytes < to_bytes && to_bytes <= *max) else {
            return done();
        };
        self.check_growth(volume, to_bytes, at_s)?;
        let [from, to, max] = [from_bytes, to_bytes, max_bytes].map(size);
        let alert = Alert {
            severity: Severity::Warning,
            code: "volume_grown".to_owned(),
            object: format!("volume {}", volume.name),
            message: format!("It was filling up, and has grown from {from} to {to}. Its maximum size is {max}"),
            remedy: String::new(),
        };
        self.resize_volume(Actor::User, &ObjectRef(id.to_string()), to_bytes, at_s)?;
        self.events.push(at_s, false, alert);
        done()
    }
}
