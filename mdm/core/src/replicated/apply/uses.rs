//! Asks the roles of volumes before a command or a step of the system uses them. The rules are in [`mdm_api::roles`].

use mdm_api::error::{CommandError, ErrorCode};
use mdm_api::feature::Feature;
use mdm_api::footprint::{Footprint, Subject, Use};
use mdm_api::ids::{GroupId, JobId, VolumeId};
use mdm_api::model::{Sdc, SdcKind, Volume};
use mdm_api::replication::{Group, Part};
use mdm_api::roles::{self, Actor, Attempt, Records, VolumeRole};

use super::{Context, refuse};
use crate::replicated::names::client_name;
use crate::replicated::state::State;

impl State {
    /// The volume that is meant, if it exists.
    pub(crate) fn find_subject(&self, subject: &Subject<'_>) -> Option<&Volume> {
        let named = self.find_volume(subject.reference).ok()?;
        if subject.is_origin { self.volumes.get(&named.origin?.volume) } else { Some(named) }
    }

    /// The volumes that a command names. It refuses the unknown ones itself.
    pub(crate) fn used_volumes(&self, footprint: &Footprint<'_>) -> Vec<(&Volume, Use)> {
        footprint.volumes.iter().filter_map(|subject| Some((self.find_subject(subject)?, subject.usage))).collect()
    }

    /// Refuses a command that a role of one of its volumes does not allow.
    pub(super) fn check_footprint(
        &self,
        footprint: &Footprint<'_>,
        actor: Actor,
        context: &Context<'_>,
    ) -> Result<(), CommandError> {
        let client = footprint.client.and_then(|sdc| self.find_sdc(sdc).ok());
        if let Some(sdc) = client.filter(|sdc| sdc.kind() == SdcKind::Replicator) {
            let message = format!("'{}' is a replicator, and serves no volumes", client_name(sdc));
            return refuse(ErrorCode::InvalidArgument, message, "use a data client");
        }
        let used = self.used_volumes(footprint);
        // Of the two volumes that a job holds up in a restore, the refusal names the one that would change.
        if let Some((volume, usage)) = used.iter().find(|(_, usage)| *usage == Use::Overwrite) {
            self.check_job_roles(volume, *usage)?;
        }
        for (named, usage) in used {
            for (volume, usage) in std::iter::once((named, usage)).chain(self.relatives(named, usage)) {
                let mut attempt = Attempt::new(actor, usage, self.log_rules);
                attempt.client = client.map(Sdc::kind);
                attempt.is_of_project = context.project.is_some();
                roles::check(roles::roles(self, volume, context.at_s), volume, attempt)?;
            }
            client.map_or(Ok(()), |sdc| self.check_nvme_access(named, sdc, usage))?;
        }
        footprint.labels.iter().try_for_each(|(key, value)| self.check_name_label(key, value, context.project))
    }

    /// The other volumes of the tree that a use of this one reaches. Jobs and groups look after their own snapshots.
    fn relatives(&self, volume: &Volume, usage: Use) -> Vec<(&Volume, Use)> {
        let is_lasting = |other: &&Volume| other.job.is_none() && !other.is_trashed() && !other.is_replica(Part::Cut);
        let tree = self.volumes.values().filter(|other| other.vtree == volume.vtree).filter(is_lasting);
        match usage {
            Use::SetProject => tree.map(|other| (other, usage)).collect(),
            Use::Move => tree.map(|other| (other, Use::MoveAlong)).collect(),
            Use::Flatten => tree.filter(|other| other.origin.is_some()).map(|other| (other, Use::MoveAlong)).collect(),
            _ => Vec::new(),
        }
    }

    /// Refuses a step of the system that a role of the volume does not allow. A user's footprint was checked before.
    pub(super) fn check_step(&self, actor: Actor, volume: &Volume, usage: Use, at_s: u64) -> Result<(), CommandError> {
        if actor == Actor::User || self.log_rules < Feature::CheckedSteps.log_rules() {
            return Ok(());
        }
        roles::check(roles::roles(self, volume, at_s), volume, Attempt::new(actor, usage, self.log_rules))
    }

    /// Refuses what one of these roles of the volume refuses to users.
    pub(crate) fn check_roles<'a>(
        &self,
        roles: impl IntoIterator<Item = VolumeRole<'a>>,
        volume: &Volume,
        usage: Use,
    ) -> Result<(), CommandError> {
        roles::check(roles, volume, Attempt::new(Actor::User, usage, self.log_rules))
    }

    /// Refuses what would disturb a job.
    pub(super) fn check_job_roles(&self, volume: &Volume, usage: Use) -> Result<(), CommandError> {
        self.check_roles(roles::job_roles(self, volume), volume, usage)
    }
}

impl Records for State {
    fn volume(&self, id: VolumeId) -> Option<&Volume> {
        self.volumes.get(&id)
    }

    fn is_job_active(&self, id: JobId) -> Option<bool> {
        (!self.jobs.is_empty()).then(|| self.jobs.get(&id).is_some_and(|job| job.is_active()))
    }

    fn mapping_job(&self, volume: VolumeId) -> Option<JobId> {
        self.mappings_of(volume).find_map(|mapping| mapping.job)
    }

    fn moving_job(&self, volume: &Volume) -> Option<(JobId, bool)> {
        let (job, part) = self.move_of(volume.id)?;
        Some((job.id, part.is_live && self.mappings_of(volume.id).next().is_none()))
    }

    fn nvme_host(&self, volume: VolumeId) -> Option<&Sdc> {
        self.nvme_hosts_of(volume).next()
    }

    fn is_reserved(&self, volume: VolumeId) -> bool {
        self.nvme.namespaces.get(&volume).is_some_and(|namespace| namespace.reservation.held.is_some())
    }

    fn group(&self, id: GroupId) -> Option<(&Group, &str)> {
        self.groups().get(&id).map(|group| (group, self.peer_name(group)))
    }
}
