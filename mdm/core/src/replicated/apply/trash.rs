//! The trash. A volume gives up its name, its labels and its reservation there, so no other feature finds it by them.

use std::collections::BTreeSet;
use std::mem::{replace, take};

use mdm_api::command::{Alert, CommandAnswer, CommandResult, ObjectRef, Severity};
use mdm_api::error::{CommandError, ErrorCode};
use mdm_api::feature::Feature;
use mdm_api::footprint::Footprint;
use mdm_api::ids::{PgId, StoragePoolId, VolumeId};
use mdm_api::map::MapKey;
use mdm_api::model::{CSI_IDENTITY_LABELS, NAME_LABELS, Volume};
use mdm_api::replication::Part;
use mdm_api::trash::{KEEP_S_MAX, TrashCommand, Trashed};

use super::name::check_name;
use super::{Context, done, object, refuse};
use crate::replicated::affected::has_part_in;
use crate::replicated::command::PurgeReason;
use crate::replicated::names::named;
use crate::replicated::projects::check_quota;
use crate::replicated::state::State;

const OTHER_NAME: &str = "remove that volume first, or give this one another name with --name";

/// Refuses a valid name of a volume that Docker could not use.
pub(super) fn check_docker_name(name: &str) -> Result<(), CommandError> {
    let is_valid = name.len() > 1 && name.as_bytes()[0].is_ascii_alphanumeric() && !name.contains(['=', '+', '/']);
    if is_valid {
        return Ok(());
    }
    let remedy = "use two or more letters, digits and . _ -, with a letter or digit first";
    refuse(ErrorCode::InvalidArgument, format!("Docker does not accept the name '{name}'"), remedy)
}

impl State {
    pub(super) fn trash_command(&mut self, command: &TrashCommand, context: &Context<'_>) -> CommandResult {
        match command {
            TrashCommand::Put { volume } => self.put_in_trash(volume, context),
            TrashCommand::Restore { volume, name, as_thin } => {
                self.restore_from_trash(volume, name.as_deref(), *as_thin, context.project)
            }
            TrashCommand::Empty { volume } => self.empty_trash(volume.as_ref(), context.project),
            TrashCommand::KeepFor { storage_pool, keep_s } => self.set_trash_time(storage_pool, *keep_s),
        }
    }

    fn put_in_trash(&mut self, volume: &ObjectRef, context: &Context<'_>) -> CommandResult {
        let volume = self.find_open_volume(volume)?;
        self.check_removable(volume, context.at_s)?;
        self.check_has_trash(volume)?;
        if volume.job.is_some() {
            let message = format!("'{}' is a temporary volume of a job", volume.name);
            return refuse(ErrorCode::WrongState, message, "remove it without --trash");
        }
        let id = volume.id;
        self.move_to_trash(id, context.account, context.at_s);
        object(id.0)
    }

    pub(super) fn check_has_trash(&self, volume: &Volume) -> Result<(), CommandError> {
        let Some(pool) = self.pools.get(&volume.pool).filter(|pool| pool.trash_keep_s() == 0) else { return Ok(()) };
        let message = format!("Storage pool '{}' has no trash", pool.name);
        refuse(ErrorCode::WrongState, message, "switch it on with `scli storage-pool set-trash`")
    }

    pub(super) fn move_to_trash(&mut self, id: VolumeId, account: &str, at_s: u64) {
        let mut volume = self.volumes[&id].clone();
        let trashed = Trashed {
            name: replace(&mut volume.name, format!("trash-{id}")),
            labels: take(&mut volume.labels),
            is_thick: take(&mut volume.is_thick),
            removed_s: at_s,
            removed_by: account.to_owned(),
        };
        volume.extra.trashed = Some(Box::new(trashed));
        // The clone of a replication test leaves its group. The roles refuse all other parts of groups.
        volume.replica = None;
        self.note_departure(id);
        self.volumes.put(volume);
        self.touch(MapKey::Volume(id));
    }

    fn restore_from_trash(
        &mut self,
        reference: &ObjectRef,
        name: Option<&str>,
        as_thin: bool,
        project: Option<&str>,
    ) -> CommandResult {
        let (found, trashed) = self.find_in_trash(reference, project)?;
        let mut volume = found.clone();
        volume.extra.trashed = None;
        volume.name.clone_from(&trashed.name);
        volume.labels.clone_from(&trashed.labels);
        volume.is_thick = trashed.is_thick && !as_thin;
        if let Some(name) = name {
            check_name(name)?;
            name.clone_into(&mut volume.name);
            volume.labels.retain(|key, _| !CSI_IDENTITY_LABELS.contains(&key.as_str()));
            self.rename_in_docker(&mut volume.labels, &trashed.name, name)?;
        }
        // Its tree may have changed its project meanwhile.
        let is_relative =
            |other: &&Volume| other.vtree == found.vtree && other.job.is_none() && !other.is_replica(Part::Cut);
        if let Some(relative) = self.volumes.listed().find(is_relative) {
            volume.project.clone_from(&relative.project);
        }
        self.check_restored(&volume, project)?;
        self.check_original_name(&volume, &volume.labels, &volume.name)?;
        let Volume { id, size_bytes, .. } = volume;
        self.volumes.put(volume);
        self.touch(MapKey::Volume(id));
        if self.follows(Feature::BackupSets) {
            self.succeed_original(id);
        }
        Ok(CommandAnswer::Volume { id, size_bytes })
    }

    /// Refuses a volume whose names or space others have taken.
    fn check_restored(&self, volume: &Volume, project: Option<&str>) -> Result<(), CommandError> {
        if self.check_volume_name(&volume.name, None).is_err() {
            return refuse(ErrorCode::VolumeNameInUse, format!("A volume named '{}' exists", volume.name), OTHER_NAME);
        }
        for key in NAME_LABELS {
            let Some(value) = volume.labels.get(key) else { continue };
            self.check_name_label(key, value, volume.project.as_deref())?;
            if self.label_owner(key, value, volume.project.as_deref()).is_some() {
                let message = format!("Another volume has the label {key}={value}");
                return refuse(ErrorCode::VolumeNameInUse, message, OTHER_NAME);
            }
        }
        self.check_volume_count()?;
        if let Some(project) = project {
            let added = Footprint { new_volume: Some(None), size_bytes: volume.size_bytes, ..Footprint::default() };
            check_quota(self, project, &added)?;
        }
        let reserved = if volume.is_thick { volume.size_bytes } else { 0 };
        self.check_reservation(volume.pool, reserved, &[])
            .map_err(|error| CommandError { remedy: "restore it with --thin".to_owned(), ..error })
    }

    fn empty_trash(&mut self, only: Option<&ObjectRef>, project: Option<&str>) -> CommandResult {
        if let Some(reference) = only {
            let id = self.find_in_trash(reference, project)?.0.id;
            self.begin_deletion(id);
            return object(id.0);
        }
        for id in Vec::from_iter(self.trash_of(project).map(|(volume, _)| volume.id)) {
            self.begin_deletion(id);
        }
        done()
    }

    /// What an account with this project sees of the trash.
    fn trash_of(&self, project: Option<&str>) -> impl Iterator<Item = (&Volume, &Trashed)> {
        self.volumes.trash().filter(move |(volume, _)| project.is_none() || volume.project.as_deref() == project)
    }

    pub(crate) fn find_in_trash(
        &self,
        reference: &ObjectRef,
        project: Option<&str>,
    ) -> Result<(&Volume, &Trashed), CommandError> {
        let text = &reference.0;
        let id = text.parse::<VolumeId>().ok();
        if let Some(found) = self.trash_of(project).find(|(volume, _)| Some(volume.id) == id) {
            return Ok(found);
        }
        let is_named = |trashed: &Trashed| trashed.name == *text || trashed.container_name() == Some(text);
        match Vec::from_iter(self.trash_of(project).filter(|(_, trashed)| is_named(trashed)))[..] {
            [found] => Ok(found),
            [] => {
                refuse(ErrorCode::VolumeNotFound, format!("The trash has no volume '{text}'"), "see `scli trash list`")
            }
            ref several => refuse(
                ErrorCode::InvalidArgument,
                format!("The trash has {} volumes named '{text}'", several.len()),
                "give the id of one: `scli trash list` shows when each was removed",
            ),
        }
    }

    fn set_trash_time(&mut self, pool: &ObjectRef, keep_s: u64) -> CommandResult {
        let id = self.find_pool(pool)?.id;
        if keep_s > KEEP_S_MAX {
            return refuse(ErrorCode::InvalidArgument, "--keep-for is out of range", "give a time from 0s to 365d");
        }
        self.pools.entry(id).and_modify(|pool| pool.extra.trash_keep_s = Some(keep_s));
        self.touch(MapKey::StoragePool(id));
        object(id.0)
    }

    /// Takes volumes in the trash out of their project. No other project may get their data, so only admins see them.
    pub(super) fn disown_trash(&mut self, is_meant: impl Fn(&Volume) -> bool) {
        let meant = self.volumes.values().filter(|volume| volume.is_trashed() && is_meant(volume));
        for id in Vec::from_iter(meant.map(|volume| volume.id)) {
            self.put_in_project(id, None);
        }
    }

    pub(super) fn purge_trash(&mut self, volumes: &[(VolumeId, u64)], reason: PurgeReason, at_s: u64) -> CommandResult {
        let volumes = BTreeSet::from_iter(volumes);
        self.purge(reason, at_s, |_, volume, trashed| volumes.contains(&(volume.id, trashed.removed_s)));
        done()
    }

    /// Nobody was asked about these volumes, so they must not come back with holes.
    pub(super) fn purge_damaged_trash(&mut self, lost: &BTreeSet<PgId>, at_s: u64) {
        let pools = BTreeSet::from_iter(lost.iter().map(|pg| pg.pool));
        self.purge(PurgeReason::DataLost, at_s, |state, volume, _| {
            pools.contains(&volume.pool) && has_part_in(volume, &state.pools[&volume.pool], lost)
        });
    }

    /// Forgets the trash of a pool that has no other volumes. The caller must then discard the pool's groups.
    pub(super) fn forget_trash_of_unused_pool(&mut self, pool: StoragePoolId, at_s: u64) {
        if self.volumes.listed().any(|volume| volume.pool == pool) {
            return;
        }
        self.purge(PurgeReason::NoDevices, at_s, |_, volume, _| volume.pool == pool);
        for id in Vec::from_iter(self.volumes.values().filter(|volume| volume.pool == pool).map(|volume| volume.id)) {
            self.forget_volume(id);
        }
    }

    /// Deletes volumes in the trash. An event says so if their time was not over. The state stores its text.
    fn purge(&mut self, reason: PurgeReason, at_s: u64, is_meant: impl Fn(&Self, &Volume, &Trashed) -> bool) {
        let meant = Vec::from_iter(self.volumes.trash().filter(|(volume, trashed)| is_meant(self, volume, trashed)));
        let names = named(meant.iter().map(|(_, trashed)| &trashed.name));
        for id in Vec::from_iter(meant.iter().map(|(volume, _)| volume.id)) {
            self.begin_deletion(id);
        }
        let cause = match reason {
            PurgeReason::Expired => return,
            PurgeReason::Space => "The storage pool needed the space",
            PurgeReason::Metadata => "The trash or the metadata was full",
            PurgeReason::NoDevices => "The devices of the storage pool were removed",
            PurgeReason::DataLost => "An operator accepted data loss in the storage pool",
        };
        if !names.is_empty() {
            let alert = Alert {
                severity: Severity::Warning,
                code: "trash_deleted".to_owned(),
                message: format!("Deleted early from the trash: {names}. {cause}"),
                object: format!("removed volumes {names}"),
                remedy: String::new(),
            };
            self.events.push(at_s, false, alert);
        }
    }
}
