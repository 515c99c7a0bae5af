//! Roles as tools see them.

use super::{Actor, Attempt, Records, check, roles};
use crate::command::SystemView;
use crate::control::LOG_RULES;
use crate::footprint::Use;
use crate::ids::{GroupId, JobId, VolumeId};
use crate::job::{JobKind, JobState, JobView};
use crate::model::{Sdc, SdcKind, Volume};
use crate::replication::Group;

impl SystemView {
    /// False if a role of the volume refuses this to users.
    pub fn allows(&self, volume: &Volume, usage: Use, now_s: u64) -> bool {
        let attempt = Attempt { is_of_project: self.scope.is_some(), ..Attempt::new(Actor::User, usage, LOG_RULES) };
        check(roles(self, volume, now_s), volume, attempt).is_ok()
    }

    fn active_jobs(&self) -> impl Iterator<Item = &JobView> {
        self.jobs.iter().filter(|job| matches!(job.state, JobState::Waiting | JobState::Running))
    }
}

impl Records for SystemView {
    fn volume(&self, id: VolumeId) -> Option<&Volume> {
        self.volumes.iter().find(|volume| volume.id == id)
    }

    fn is_job_active(&self, id: JobId) -> Option<bool> {
        Some(self.active_jobs().any(|job| job.id == id))
    }

    fn mapping_job(&self, volume: VolumeId) -> Option<JobId> {
        self.mappings.iter().filter(|mapping| mapping.volume == volume).find_map(|mapping| mapping.job)
    }

    /// A view does not list the parts of a move. Where it cannot tell, it allows, and the managers refuse.
    fn moving_job(&self, volume: &Volume) -> Option<(JobId, bool)> {
        let mut moves = self.active_jobs().filter(|job| job.vtree == Some(volume.vtree));
        let job = moves.find(|job| job.kind == JobKind::Move || job.volume == volume.id)?;
        Some((job.id, job.volume == volume.id && self.mappings.iter().all(|mapping| mapping.volume != volume.id)))
    }

    fn nvme_host(&self, volume: VolumeId) -> Option<&Sdc> {
        let mappings = self.mappings.iter().filter(|mapping| mapping.volume == volume);
        let clients = mappings.filter_map(|mapping| self.sdcs.iter().find(|client| client.sdc.id == mapping.sdc));
        clients.map(|client| &client.sdc).find(|sdc| sdc.kind() == SdcKind::NvmeHost)
    }

    fn is_reserved(&self, volume: VolumeId) -> bool {
        self.nvme.namespaces.iter().any(|own| own.volume == volume && own.reservation.held.is_some())
    }

    fn group(&self, id: GroupId) -> Option<(&Group, &str)> {
        let group = self.replication.groups.iter().map(|own| &own.group).find(|group| group.id == id)?;
        let peer = self.replication.peers.iter().find(|own| own.peer.id == group.peer);
        Some((group, peer.map_or("", |own| &own.peer.name)))
    }
}
