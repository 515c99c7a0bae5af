//! Projects, and the volumes and accounts that belong to them.

use std::collections::BTreeSet;

use mdm_api::command::{CommandAnswer, CommandResult, ObjectRef};
use mdm_api::error::{CommandError, ErrorCode};
use mdm_api::feature::Feature;
use mdm_api::ids::{ProjectId, UserId, VolumeId};
use mdm_api::map::MapKey;
use mdm_api::model::{DOCKER_NAME_LABEL, UserRole, Volume};
use mdm_api::project::{Amount, NO_PROJECT};
use mdm_api::replication::Part;

use super::name::{check_name, in_use};
use super::{id_ref, object, refuse};
use crate::replicated::limits::PROJECTS_MAX;
use crate::replicated::projects::Project;
use crate::replicated::state::State;

impl State {
    pub(super) fn add_project(&mut self, name: &str, quota: Amount) -> CommandResult {
        check_name(name)?;
        if name.eq_ignore_ascii_case(NO_PROJECT) {
            return refuse(ErrorCode::NameInvalid, format!("'{name}' means no project"), "use a different name");
        }
        if self.projects.keys().any(|other| other.eq_ignore_ascii_case(name)) {
            return in_use("project", name);
        }
        self.check_count("projects", self.projects.len(), PROJECTS_MAX, PROJECTS_MAX)?;
        let id = ProjectId(self.ids.allocate());
        let project = Project { id, quota, horizon: self.revision, ..Project::default() };
        self.projects.insert(name.to_owned(), project);
        object(id.0)
    }

    pub(super) fn set_quota(&mut self, project: &ObjectRef, bytes: Option<u64>, volumes: Option<u64>) -> CommandResult {
        let (name, Project { id, quota, .. }) = self.find_project(project)?;
        let quota = Amount { bytes: bytes.unwrap_or(quota.bytes), volumes: volumes.unwrap_or(quota.volumes) };
        let (name, id) = (name.clone(), *id);
        self.projects.entry(name).and_modify(|project| project.quota = quota);
        object(id.0)
    }

    pub(super) fn remove_project(&mut self, project: &ObjectRef) -> CommandResult {
        let (name, id) = self.find_project(project).map(|(name, project)| (name.clone(), project.id))?;
        let is_own = |project: &Option<String>| project.as_ref() == Some(&name);
        if let Some(volume) = self.volumes.listed().find(|volume| is_own(&volume.project)) {
            let message = format!("Project '{name}' still has volumes, such as '{}'", volume.name);
            return refuse(ErrorCode::WrongState, message, "remove them, or move them with `scli volume set-project`");
        }
        if let Some(record) = self.users.values().find(|record| is_own(&record.user.project)) {
            let message = format!("User '{}' is limited to project '{name}'", record.user.name);
            return refuse(ErrorCode::WrongState, message, "remove the user first");
        }
        // A later project of this name must not see them.
        self.disown_trash(|volume| is_own(&volume.project));
        self.audit.forget_project(&name);
        self.projects.remove(&name);
        object(id.0)
    }

    fn project_name(&self, project: Option<&ObjectRef>) -> Result<Option<String>, CommandError> {
        project.map(|project| self.find_project(project).map(|(name, _)| name.clone())).transpose()
    }

    pub(super) fn set_volume_project(&mut self, volume: &ObjectRef, project: Option<&ObjectRef>) -> CommandResult {
        let (id, vtree) = self.find_open_volume(volume).map(|volume| (volume.id, volume.vtree))?;
        let project = self.project_name(project)?;
        let moved = self.volumes.listed().filter(|other| other.vtree == vtree && other.project != project);
        let moved = Vec::from_iter(moved.filter(|other| !other.is_replica(Part::Cut)));
        if project.is_some() {
            self.check_docker_names(&moved, &project)?;
        }
        for volume in Vec::from_iter(moved.into_iter().map(|volume| volume.id)) {
            self.put_in_project(volume, project.clone());
        }
        if self.follows(Feature::KeptCuts) && self.volumes[&id].replica.is_some() {
            // Only what a source chooses travels to the peer.
            self.change_volume(id, |volume| {
                let is_local = volume.is_replica(Part::Landing) && volume.project.is_some();
                volume.extra.replica.peer_project = is_local.then(String::new);
            });
        }
        self.disown_trash(|other| other.vtree == vtree && other.project != project);
        object(id.0)
    }

    /// The plugin of the project would take one volume for the other.
    fn check_docker_names(&self, moved: &[&Volume], project: &Option<String>) -> Result<(), CommandError> {
        let name = |volume: &Volume| volume.labels.get(DOCKER_NAME_LABEL).filter(|_| !volume.removing).cloned();
        let names = BTreeSet::from_iter(moved.iter().filter_map(|volume| name(volume)));
        let mut present = self.volumes.values().filter(|other| other.project == *project);
        match present.find(|other| name(other).is_some_and(|own| names.contains(&own))) {
            Some(other) => {
                let message = format!("Volume '{}' of that project has the same name in Docker", other.name);
                refuse(ErrorCode::NameInUse, message, "change the label docker.name with `scli volume label`")
            }
            None => Ok(()),
        }
    }

    pub(super) fn put_in_project(&mut self, id: VolumeId, project: Option<String>) {
        self.note_departure(id);
        if let Some(volume) = self.volumes.get_mut(&id) {
            volume.project = project;
            volume.extra.replica.peer_project = None;
            self.touch(MapKey::Volume(id));
        }
    }

    pub(super) fn add_project_user(
        &mut self,
        name: &str,
        role: UserRole,
        hash: &str,
        project: &ObjectRef,
    ) -> CommandResult {
        self.find_project(project)?;
        check_role(role)?;
        match self.add_user(name, role, hash)? {
            CommandAnswer::Object { id } => self.set_user_project(&id_ref(UserId(id)), Some(project)),
            _ => refuse(ErrorCode::Internal, "No user was created", ""),
        }
    }

    pub(super) fn set_user_project(&mut self, user: &ObjectRef, project: Option<&ObjectRef>) -> CommandResult {
        let (id, role) = self.find_user(user).map(|user| (user.id, user.role))?;
        let project = self.project_name(project)?;
        if project.is_some() {
            check_role(role)?;
        }
        self.users.entry(id).and_modify(|record| record.user.project = project);
        object(id.0)
    }
}

/// The other roles could lift their own limit.
fn check_role(role: UserRole) -> Result<(), CommandError> {
    if UserRole::Configure.includes(role) {
        return Ok(());
    }
    let message = format!("A user with the role {role:?} cannot be limited to a project");
    refuse(ErrorCode::InvalidArgument, message, "use the role monitor or configure")
}
