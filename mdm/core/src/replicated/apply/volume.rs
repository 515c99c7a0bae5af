//! Volumes.

use std::collections::BTreeMap;

use mdm_api::command::{CommandAnswer, CommandResult, ObjectRef};
use mdm_api::epoch::SnapSeq;
use mdm_api::error::{CommandError, ErrorCode};
use mdm_api::feature::Feature;
use mdm_api::footprint::Use;
use mdm_api::ids::{StoragePoolId, VolumeId, VtreeId};
use mdm_api::labels::is_bookkeeping;
use mdm_api::limits::{LABEL_KEY_BYTES_MAX, LABEL_VALUE_BYTES_MAX, LABELS_MAX, VOLUME_BYTES_MAX, VOLUME_GRANULE_BYTES};
use mdm_api::map::MapKey;
use mdm_api::model::{LOCK_LABEL, Volume};
use mdm_api::roles::{Actor, roles};

use super::local::LocalOrder;
use super::name::check_name;
use super::{done, lock, object, refuse};
use crate::replicated::limits::{OVERCOMMIT_MAX, VOLUMES_MAX};
use crate::replicated::placement::raw_capacity;
use crate::replicated::rules::SHORTER_LOCKS;
use crate::replicated::state::State;

/// How a new volume gets its space.
#[derive(Clone, Copy, Debug)]
pub(super) enum NewVolume {
    Thin,
    Thick,
    Local(LocalOrder),
}

impl State {
    /// Makes a volume, and with a pool's first volume the groups of the pool.
    pub(super) fn add_volume(
        &mut self,
        name: &str,
        pool: Option<&ObjectRef>,
        (size_bytes, kind): (u64, NewVolume),
        labels: &BTreeMap<String, String>,
        at_s: u64,
    ) -> CommandResult {
        check_name(name)?;
        labels.iter().try_for_each(|(key, value)| check_label(key, value))?;
        self.check_label_counts(labels.keys().map(String::as_str))?;
        let pool = self.find_pool_or_only(pool, |_| true)?.id;
        self.check_volume_name(name, None)?;
        self.check_volume_count()?;
        let size_bytes = round_up(size_bytes)?;
        // The table first: without devices the words about missing ones are of more use than those about room.
        let table = self.plan_table(pool)?;
        let (is_thick, local) = match kind {
            NewVolume::Thin => (false, None),
            NewVolume::Thick => self.check_reservation(pool, size_bytes, &[]).map(|()| (true, None))?,
            NewVolume::Local(order) => match self.check_local_tree(pool, order, size_bytes) {
                Ok(()) => (false, Some(order)),
                Err(_) if order.or_striped => (false, None),
                Err(error) => return Err(error),
            },
        };
        self.check_room(pool, None, &[size_bytes])?;
        self.make_table(pool, &table);
        self.fix_copies(pool);
        let id = VolumeId(self.ids.allocate());
        let vtree = VtreeId(self.ids.allocate());
        let volume = Volume {
            id,
            name: name.to_owned(),
            pool,
            vtree,
            size_bytes,
            snap_seq: SnapSeq(0),
            ancestors: Vec::new(),
            origin: None,
            cut: None,
            created_s: at_s,
            removing: false,
            is_limited: false,
            last_snapshot: 0,
            job: None,
            project: None,
            labels: labels.clone(),
            content_root: None,
            replica: None,
            is_thick,
            first_group: local.map(|order| self.begin_local_tree(pool, order)),
            extra: Default::default(),
        };
        self.volumes.put(volume);
        self.touch(MapKey::Volume(id));
        self.add_missing_groups(id, local.and_then(|order| order.near), self.next_revision());
        Ok(CommandAnswer::Volume { id, size_bytes })
    }

    pub(super) fn rename_volume(&mut self, actor: Actor, volume: &ObjectRef, name: &str, at_s: u64) -> CommandResult {
        let volume = self.find_open_volume(volume)?;
        self.check_step(actor, volume, Use::Rename, at_s)?;
        let id = volume.id;
        check_name(name)?;
        self.check_volume_name(name, Some(id))?;
        self.check_original_name(volume, &volume.labels, name)?;
        if let Some(volume) = self.volumes.get_mut(&id) {
            volume.name = name.to_owned();
        }
        self.touch(MapKey::Volume(id));
        self.succeed_original(id);
        object(id.0)
    }

    /// The labels of snapshots, backups and moves have a limit of their own, so that users' labels cannot prevent these.
    pub(super) fn check_label_counts<'a>(&self, keys: impl Iterator<Item = &'a str>) -> Result<(), CommandError> {
        let mut counts = [0, 0];
        keys.for_each(|key| counts[usize::from(self.follows(Feature::UncountedLabels) && is_bookkeeping(key))] += 1);
        counts.into_iter().try_for_each(check_label_count)
    }

    /// Sets a label, or takes it away where the value is empty.
    pub(super) fn label_volume(&mut self, volume: &ObjectRef, key: &str, value: &str, at_s: u64) -> CommandResult {
        let found = self.find_open_volume(volume)?;
        let id = found.id;
        check_label(key, value)?;
        let new = Some(key).filter(|key| !value.is_empty() && !found.labels.contains_key(*key));
        self.check_label_counts(found.labels.keys().map(String::as_str).chain(new))?;
        let may_shorten = self.log_rules >= SHORTER_LOCKS;
        let locked = if key == LOCK_LABEL { Some(lock::lock_again(found, value, at_s, may_shorten)?) } else { None };
        let value = locked.as_deref().unwrap_or(value);
        if found.labels.get(key).map_or("", String::as_str) == value {
            return object(id.0);
        }
        if let Some(volume) = self.volumes.get_mut(&id) {
            if value.is_empty() {
                volume.labels.remove(key);
            } else {
                volume.labels.insert(key.to_owned(), value.to_owned());
            }
        }
        self.touch(MapKey::Volume(id));
        object(id.0)
    }

    pub(super) fn resize_volume(
        &mut self,
        actor: Actor,
        volume: &ObjectRef,
        size_bytes: u64,
        at_s: u64,
    ) -> CommandResult {
        let volume = self.find_open_volume(volume)?;
        self.check_step(actor, volume, Use::Resize, at_s)?;
        let (id, pool, before) = (volume.id, volume.pool, volume.size_bytes);
        let size_bytes = round_up(size_bytes)?;
        if size_bytes < before {
            return refuse(
                ErrorCode::SizeCanOnlyGrow,
                format!("A volume cannot shrink. Its size is {}", mdm_api::text::size(before)),
                "copy the data to a smaller volume instead",
            );
        }
        if size_bytes > before {
            if volume.is_thick {
                self.check_reservation(pool, size_bytes - before, &[])?;
            }
            self.check_room(pool, Some(id), &[size_bytes])?;
            self.check_pg_count(self.missing_groups(volume, size_bytes).len())?;
            if let Some(volume) = self.volumes.get_mut(&id) {
                volume.size_bytes = size_bytes;
            }
            self.touch(MapKey::Volume(id));
        }
        Ok(CommandAnswer::Volume { id, size_bytes })
    }

    /// Nobody can open it from now on; it is gone when every primary has dropped its chunks.
    pub(super) fn remove_volume(&mut self, actor: Actor, volume: &ObjectRef, at_s: u64) -> CommandResult {
        let volume = self.find_volume(volume)?;
        let id = volume.id;
        if volume.removing {
            return object(id.0);
        }
        self.check_step(actor, volume, Use::Remove, at_s)?;
        self.check_removable(volume, at_s)?;
        self.begin_deletion(id);
        object(id.0)
    }

    pub(super) fn check_volume_count(&self) -> Result<(), CommandError> {
        if self.volume_count() >= VOLUMES_MAX {
            return refuse(ErrorCode::TooMany, "There are too many volumes", "remove one first");
        }
        Ok(())
    }

    /// Refuses a volume that a user could not remove at this time.
    pub(crate) fn check_removal_by_user(&self, volume: &Volume, at_s: u64) -> Result<(), CommandError> {
        self.check_roles(roles(self, volume, at_s), volume, Use::Remove)?;
        self.check_removable(volume, at_s)
    }

    /// Refuses a volume that is locked or mapped.
    pub(super) fn check_removable(&self, volume: &Volume, at_s: u64) -> Result<(), CommandError> {
        let name = &volume.name;
        lock::check_unlocked(volume, at_s)?;
        let mut waiting = false;
        for mapping in self.mappings_of(volume.id) {
            if !mapping.revoked {
                return refuse(
                    ErrorCode::VolumeMapped,
                    format!("Volume is mapped: '{name}' to {}", self.client_title(mapping.sdc)),
                    "unmap it first with `scli volume unmap`",
                );
            }
            waiting = true;
        }
        if waiting {
            return refuse(ErrorCode::Busy, format!("Volume '{name}' is still being unmapped"), "try again shortly");
        }
        Ok(())
    }

    pub(super) fn begin_deletion(&mut self, id: VolumeId) {
        if let Some(volume) = self.volumes.get_mut(&id) {
            volume.removing = true;
        }
        self.touch(MapKey::Volume(id));
    }

    pub(super) fn volumes_dropped(&mut self, volumes: &[VolumeId]) -> CommandResult {
        for id in volumes {
            if self.volumes.get(id).is_some_and(|volume| volume.removing) {
                self.note_departure(*id);
                self.forget_volume(*id);
            }
        }
        done()
    }

    /// A volume that is not going away.
    pub(super) fn find_open_volume(&self, volume: &ObjectRef) -> Result<&Volume, CommandError> {
        let volume = self.find_volume(volume)?;
        if volume.removing {
            return refuse(
                ErrorCode::Busy,
                format!("A volume removal operation is currently in progress. Volume {} is being removed", volume.id),
                "",
            );
        }
        Ok(volume)
    }

    pub(super) fn check_volume_name(&self, name: &str, own: Option<VolumeId>) -> Result<(), CommandError> {
        let same = |volume: &Volume| !volume.is_removed() && volume.name == name && Some(volume.id) != own;
        if self.volumes.values().any(same) {
            // The words that clients match, and nothing but them in the message.
            return refuse(
                ErrorCode::VolumeNameInUse,
                "Volume name already in use. Please use a different name.",
                format!("a volume named '{name}' already exists"),
            );
        }
        Ok(())
    }

    /// Thin provisioning has an end: a volume that the pool could never hold, and more promised than any growth makes good.
    pub(super) fn check_room(
        &self,
        pool: StoragePoolId,
        own: Option<VolumeId>,
        sizes: &[u64],
    ) -> Result<(), CommandError> {
        let Some(record) = self.pools.get(&pool) else { return Ok(()) };
        let usable = raw_capacity(self, record);
        if let Some(&size_bytes) = sizes.iter().find(|size_bytes| **size_bytes > usable) {
            return refuse(
                ErrorCode::VolumeTooLarge,
                format!(
                    "A volume of {} MiB is larger than storage pool '{}' can hold with {} copies",
                    size_bytes >> 20,
                    record.name,
                    record.copies
                ),
                "choose a size up to its DATA CAPACITY in `scli storage-pool list`, or add devices first",
            );
        }
        let is_copy = |volume: &Volume| volume.is_copy(|id| self.volumes.get(&id));
        let is_counted = |volume: &&Volume| volume.pool == pool && Some(volume.id) != own && !is_copy(volume);
        let volumes = self.volumes.listed().filter(is_counted);
        let promised: u128 =
            volumes.map(|volume| &volume.size_bytes).chain(sizes).map(|bytes| u128::from(*bytes)).sum();
        if promised > u128::from(usable) * u128::from(OVERCOMMIT_MAX) {
            return refuse(
                ErrorCode::VolumeTooLarge,
                format!("Storage pool '{}' would be overcommitted more than {OVERCOMMIT_MAX} times", record.name),
                "remove volumes, or add devices first",
            );
        }
        Ok(())
    }
}

/// Plain keys, so that scripts can name them; values are anybody's text.
pub(super) fn check_label(key: &str, value: &str) -> Result<(), CommandError> {
    let plain = |byte: u8| byte.is_ascii_alphanumeric() || b"._-".contains(&byte);
    if key.is_empty() || key.len() > LABEL_KEY_BYTES_MAX || !key.bytes().all(plain) {
        return refuse(
            ErrorCode::InvalidArgument,
            format!("'{key}' is not a valid label key"),
            format!("use 1 to {LABEL_KEY_BYTES_MAX} letters, digits and . _ -"),
        );
    }
    if value.len() > LABEL_VALUE_BYTES_MAX || value.bytes().any(|byte| byte == 0) {
        return refuse(
            ErrorCode::InvalidArgument,
            format!(
                "The value of the label '{key}' is longer than {LABEL_VALUE_BYTES_MAX} bytes, or contains a zero byte"
            ),
            "shorten it",
        );
    }
    Ok(())
}

pub(super) fn check_label_count(count: usize) -> Result<(), CommandError> {
    if count > LABELS_MAX {
        return refuse(ErrorCode::TooMany, "There are too many labels", format!("a volume has at most {LABELS_MAX}"));
    }
    Ok(())
}

pub(super) fn round_up(size_bytes: u64) -> Result<u64, CommandError> {
    if size_bytes == 0 {
        return refuse(ErrorCode::SizeIllegal, "The specified volume size is illegal: 0", "give at least 1 MiB");
    }
    if size_bytes > VOLUME_BYTES_MAX {
        return refuse(
            ErrorCode::VolumeTooLarge,
            format!("A volume of {size_bytes} bytes is too large"),
            format!("the maximum is {} TiB", VOLUME_BYTES_MAX >> 40),
        );
    }
    Ok(size_bytes.next_multiple_of(VOLUME_GRANULE_BYTES))
}
