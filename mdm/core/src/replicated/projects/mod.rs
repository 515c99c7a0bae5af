//! Projects: their records, and how much of their quotas is used.
//!
//! Always true: all volumes of a V-Tree are in the same project, apart from the temporary volumes of jobs and
//! those in the trash.

mod scope;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, VecDeque};

use mdm_api::command::ObjectRef;
use mdm_api::epoch::Revision;
use mdm_api::error::{CommandError, ErrorCode};
use mdm_api::ids::{ProjectId, VolumeId};
use mdm_api::job::BACKUP_STORE_LABEL;
use mdm_api::model::Volume;
use mdm_api::policy::POLICY_SNAPSHOT_LABEL;
use mdm_api::project::{Amount, ProjectView};
use serde::{Deserialize, Serialize};

pub(crate) use scope::check_quota;
pub use scope::{check_command, check_query};

use crate::State;

/// How many volumes that have left a project are remembered. A caller that has missed more gets the whole list.
const DEPARTURES_MAX: usize = 128;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Project {
    pub(crate) id: ProjectId,
    pub(crate) quota: Amount,
    /// The volumes that have left after `horizon`, the oldest first. The map's tombstones do not say whose volumes they were.
    pub(crate) departures: VecDeque<(Revision, VolumeId)>,
    pub(crate) horizon: Revision,
}

impl State {
    /// The read-only snapshots of policies and backups are the administrator's choice, and temporary volumes the system's.
    /// Those of a removed volume never expire, so they count.
    fn counts_for_quota(&self, volume: &Volume) -> bool {
        let is_automatic = || {
            volume.labels.contains_key(POLICY_SNAPSHOT_LABEL)
                || volume.has_own_label(BACKUP_STORE_LABEL, |id| self.volumes.get(&id))
        };
        let has_source = || {
            volume.origin.and_then(|origin| self.volumes.get(&origin.volume)).is_some_and(|source| !source.is_removed())
        };
        // A project cannot remove what replication has put aside.
        let is_removable = volume.job.is_none() && !volume.extra.replica.is_set_aside;
        !volume.is_removed() && is_removable && !(volume.is_read_only() && is_automatic() && has_source())
    }

    /// After a rescue, volumes may name projects whose records were lost. These return without a quota.
    pub(crate) fn add_lost_projects(&mut self) {
        for name in self.volumes.values().filter_map(|volume| volume.project.as_ref()) {
            if !self.projects.contains_key(name) {
                let project =
                    Project { id: ProjectId(self.ids.allocate()), horizon: self.revision, ..Project::default() };
                self.projects.insert(name.clone(), project);
            }
        }
    }

    /// The name of the project that is meant.
    pub(crate) fn find_project(&self, reference: &ObjectRef) -> Result<(&String, &Project), CommandError> {
        let id = reference.0.parse::<ProjectId>().ok();
        let found = self.projects.iter().find(|(name, project)| Some(project.id) == id || **name == reference.0);
        let message = || format!("Could not find the project '{}'", reference.0);
        found.ok_or_else(|| CommandError::new(ErrorCode::NotFound, message(), "`scli project list` shows all"))
    }

    pub(crate) fn is_in_project(&self, volume: VolumeId, project: &str) -> bool {
        self.volumes
            .get(&volume)
            .is_some_and(|volume| !volume.is_trashed() && volume.project.as_deref() == Some(project))
    }

    /// All projects, in the order of their names.
    pub fn project_views(&self) -> Vec<ProjectView> {
        if self.projects.is_empty() {
            return Vec::new();
        }
        let mut used: BTreeMap<&str, Amount> = BTreeMap::new();
        for volume in self.volumes.values().filter(|volume| volume.project.is_some() && self.counts_for_quota(volume)) {
            if let Some(sum) = volume.project.as_deref().map(|project| used.entry(project).or_default()) {
                (sum.bytes, sum.volumes) = (sum.bytes.saturating_add(volume.size_bytes), sum.volumes + 1);
            }
        }
        let view = |(name, project): (&String, &Project)| {
            let mut view = ProjectView::default();
            (view.id, view.name, view.quota) = (project.id, name.clone(), project.quota);
            view.used = used.get(name.as_str()).copied().unwrap_or_default();
            view
        };
        self.projects.iter().map(view).collect()
    }

    /// To be called before a volume is forgotten, or gets another project.
    pub(crate) fn note_departure(&mut self, volume: VolumeId) {
        let revision = self.next_revision();
        let name = self.volumes.get(&volume).and_then(|volume| volume.project.as_ref());
        let Some(project) = name.and_then(|name| self.projects.get_mut(name)) else { return };
        project.departures.push_back((revision, volume));
        if project.departures.len() > DEPARTURES_MAX
            && let Some((forgotten, _)) = project.departures.pop_front()
        {
            project.horizon = project.horizon.max(forgotten);
        }
    }
}
