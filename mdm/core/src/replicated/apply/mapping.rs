//! Mappings and their generations.
//!
//! A generation is the revision in which it was created, so none is ever reused, not even after an unmap and a new map. A fence ensures
//! that an older generation can no longer write (I17). The leader's fence reconciler reports when the fence holds; only then is a mapping
//! usable, or removed (P8).

use mdm_api::command::{CommandAnswer, CommandResult, ObjectRef};
use mdm_api::epoch::{AttachGeneration, Revision};
use mdm_api::error::{CommandError, ErrorCode};
use mdm_api::footprint::Use;
use mdm_api::ids::{SdcId, VolumeId};
use mdm_api::map::MapKey;
use mdm_api::model::{AccessMode, Limits, Mapping, Volume};
use mdm_api::roles::Actor;

use super::{done, refuse};
use crate::replicated::command::FenceDone;
use crate::replicated::limits::MAPPINGS_PER_VOLUME_MAX;
use crate::replicated::rules::ACCESS_LIMITS;
use crate::replicated::state::State;

impl State {
    pub(super) fn map_volume(
        &mut self,
        actor: Actor,
        volume: &ObjectRef,
        sdc: &ObjectRef,
        (access, limits): (AccessMode, Limits),
        allow_multiple: bool,
        at_s: u64,
    ) -> CommandResult {
        let volume = self.find_calm_volume(volume)?;
        self.check_step(actor, volume, Use::Map(access), at_s)?;
        // Mapped as usual, it is read.
        let is_limited = volume.is_read_only() && access == AccessMode::ReadWrite;
        let access = if is_limited { AccessMode::ReadOnly } else { access };
        let is_limited = is_limited && self.log_rules >= ACCESS_LIMITS;
        let volume = volume.id;
        let sdc = self.find_sdc(sdc)?.id;
        let existing = self.mappings.get(&(volume, sdc));
        if existing.is_some_and(|mapping| mapping.revoked) {
            return refuse(
                ErrorCode::Busy,
                format!("Volume {volume} is still being unmapped from SDC {sdc}"),
                "try again shortly",
            );
        }
        if existing.is_some() {
            return refuse(
                ErrorCode::AlreadyMapped,
                "The volume is already mapped to this SDC",
                "to change it: `scli volume set-access` or `scli volume limit`",
            );
        }
        let others = self.mappings_of(volume).count();
        if others > 0 && !allow_multiple {
            return refuse(
                ErrorCode::MappedElsewhere,
                "Only a single SDC may be mapped to this volume at a time",
                "unmap it from the other SDC first; --allow-multiple is only for cluster file systems",
            );
        }
        if others >= MAPPINGS_PER_VOLUME_MAX {
            return refuse(
                ErrorCode::TooMany,
                "There are too many mappings",
                "unmap the volume from another SDC first",
            );
        }
        if self.is_nvme_host(sdc) {
            self.add_namespace(volume, at_s)?;
        }
        let (revision, generation) = (self.next_revision(), self.next_generation());
        let mapping = Mapping {
            volume,
            sdc,
            access,
            is_limited,
            limits,
            mapped: generation,
            generation,
            opened_by: 0,
            job: None,
            fence_revision: revision,
            // Nobody has opened it, and nothing older is left: an earlier mapping went only when its fence held.
            fenced: true,
            revoked: false,
        };
        let answer = answer(&mapping);
        self.mappings.insert((volume, sdc), mapping);
        self.touch(MapKey::Mapping(volume, sdc));
        Ok(answer)
    }

    /// Revokes one mapping of the volume, or all. Of a share, it removes users, and the leader looks after the owner.
    pub(super) fn unmap_volume(&mut self, volume: &ObjectRef, sdc: Option<&ObjectRef>, at_s: u64) -> CommandResult {
        let volume = self.find_volume(volume)?.id;
        let only = sdc.map(|sdc| self.find_sdc(sdc).map(|sdc| sdc.id)).transpose()?;
        let users = self.remove_share_users(volume, only);
        if !users.is_empty() {
            return Ok(CommandAnswer::Unmapping { volume, sdcs: users, fence_revision: self.revision });
        }
        let sdcs: Vec<SdcId> = self
            .mappings_of(volume)
            .filter(|mapping| only.is_none_or(|only| only == mapping.sdc))
            .map(|mapping| mapping.sdc)
            .collect();
        if sdcs.is_empty() {
            return refuse(ErrorCode::NotMapped, "The volume is not mapped to SDC", "no action is needed");
        }
        let mut fence_revision = Revision(0);
        for sdc in &sdcs {
            fence_revision = fence_revision.max(self.revoke(volume, *sdc));
            self.leave_namespace(volume, *sdc, at_s);
        }
        Ok(CommandAnswer::Unmapping { volume, sdcs, fence_revision })
    }

    /// Revokes a mapping; which fence to wait for.
    pub(super) fn revoke(&mut self, volume: VolumeId, sdc: SdcId) -> Revision {
        let (revision, generation) = (self.next_revision(), self.next_generation());
        let Some(mapping) = self.mappings.get_mut(&(volume, sdc)) else { return revision };
        if mapping.revoked {
            return mapping.fence_revision;
        }
        if mapping.opened_by == 0 {
            // Never opened: no ticket was ever given for it, so there is nobody to fence.
            self.mappings.remove(&(volume, sdc));
            self.add_tombstone(MapKey::Mapping(volume, sdc));
            return revision;
        }
        mapping.revoked = true;
        mapping.fenced = false;
        mapping.generation = generation;
        mapping.fence_revision = revision;
        self.touch(MapKey::Mapping(volume, sdc));
        revision
    }

    pub(super) fn set_mapping_limits(&mut self, volume: &ObjectRef, sdc: &ObjectRef, limits: Limits) -> CommandResult {
        let volume = self.find_open_volume(volume)?.id;
        let sdc = self.find_sdc(sdc)?.id;
        if self.share(volume).is_some() {
            return self.set_share_limits(volume, limits);
        }
        let Some(mapping) = self.mappings.get_mut(&(volume, sdc)).filter(|mapping| !mapping.revoked) else {
            return not_mapped(volume, sdc);
        };
        mapping.limits = limits;
        let answer = answer(mapping);
        self.touch(MapKey::Mapping(volume, sdc));
        Ok(answer)
    }

    /// A client that has the mapping open is fenced and reopens it, so it cannot keep using its previous access (P8).
    pub(super) fn set_mapping_access(
        &mut self,
        volume: &ObjectRef,
        sdc: &ObjectRef,
        access: AccessMode,
    ) -> CommandResult {
        let volume = self.find_open_volume(volume)?;
        if access == AccessMode::ReadWrite && volume.is_read_only() {
            return read_only(volume);
        }
        let volume = volume.id;
        let sdc = self.find_sdc(sdc)?.id;
        let (revision, generation) = (self.next_revision(), self.next_generation());
        let Some(mapping) = self.mappings.get_mut(&(volume, sdc)).filter(|mapping| !mapping.revoked) else {
            return not_mapped(volume, sdc);
        };
        let was_limited = std::mem::take(&mut mapping.is_limited);
        if mapping.access == access {
            let answer = answer(mapping);
            if was_limited {
                self.touch(MapKey::Mapping(volume, sdc));
            }
            return Ok(answer);
        }
        change_access(mapping, access, generation, revision);
        let answer = answer(mapping);
        self.touch(MapKey::Mapping(volume, sdc));
        Ok(answer)
    }

    /// A client daemon opens a mapping: a new generation, to be used once all older ones are fenced. The same daemon
    /// asking again gets what it got.
    pub(super) fn open_mapping(&mut self, volume: VolumeId, sdc: SdcId, opener: u64) -> CommandResult {
        if opener == 0 {
            return refuse(
                ErrorCode::InvalidArgument,
                "The process id in the request to open the volume is 0",
                "the SDC must choose a random id at each start",
            );
        }
        self.check_guard(volume, sdc)?;
        let (revision, generation) = (self.next_revision(), self.next_generation());
        if self.volumes.get(&volume).is_none_or(|volume| volume.removing) {
            return refuse(ErrorCode::VolumeNotFound, format!("Could not find the volume {volume}"), "");
        }
        let Some(mapping) = self.mappings.get_mut(&(volume, sdc)).filter(|mapping| !mapping.revoked) else {
            return not_mapped(volume, sdc);
        };
        if mapping.opened_by != opener {
            // The first opening has nothing older to fence.
            mapping.fenced = mapping.opened_by == 0;
            mapping.opened_by = opener;
            mapping.generation = generation;
            mapping.fence_revision = revision;
            self.touch(MapKey::Mapping(volume, sdc));
        }
        let mapping = &self.mappings[&(volume, sdc)];
        Ok(CommandAnswer::Opened { generation: mapping.generation, fence_revision: mapping.fence_revision })
    }

    pub(crate) fn fences_done(&mut self, fences: &[FenceDone]) -> CommandResult {
        for fence in fences {
            let key = (fence.volume, fence.sdc);
            let Some(mapping) = self.mappings.get_mut(&key) else { continue };
            if mapping.fence_revision != fence.fence_revision || mapping.fenced {
                continue;
            }
            if mapping.revoked {
                self.mappings.remove(&key);
                self.add_tombstone(MapKey::Mapping(fence.volume, fence.sdc));
            } else {
                mapping.fenced = true;
                self.touch(MapKey::Mapping(fence.volume, fence.sdc));
            }
        }
        done()
    }
}

/// What was allowed before ends with the generation under which it was: a client that has opened the mapping is fenced.
pub(super) fn change_access(
    mapping: &mut Mapping,
    access: AccessMode,
    generation: AttachGeneration,
    revision: Revision,
) {
    (mapping.access, mapping.mapped, mapping.generation) = (access, generation, generation);
    if mapping.opened_by != 0 {
        (mapping.fenced, mapping.fence_revision) = (false, revision);
    }
}

fn answer(mapping: &Mapping) -> CommandAnswer {
    CommandAnswer::Mapping {
        volume: mapping.volume,
        sdc: mapping.sdc,
        generation: mapping.generation,
        fence_revision: mapping.fence_revision,
    }
}

pub(super) fn read_only(volume: &Volume) -> CommandResult {
    let kind = if volume.snapshot_origin().is_some() { "snapshot" } else { "volume" };
    let message = format!("The {kind} '{}' is read-only", volume.name);
    let remedy = "clone it with `scli volume clone`, or make it writable with `scli volume set-access-limit`";
    refuse(ErrorCode::InvalidArgument, message, remedy)
}

fn not_mapped<T>(volume: VolumeId, sdc: SdcId) -> Result<T, CommandError> {
    refuse(
        ErrorCode::NotMapped,
        format!("The volume is not mapped to SDC: volume {volume}, SDC {sdc}"),
        "map it first with `scli volume map`",
    )
}
