//! Volumes of NVMe hosts: their namespace ids, the targets that hold them, and reservations.

use std::collections::{BTreeMap, BTreeSet};

use mdm_api::command::{CommandAnswer, CommandResult};
use mdm_api::epoch::AttachGeneration;
use mdm_api::error::{CommandError, ErrorCode};
use mdm_api::footprint::Use;
use mdm_api::ids::{SdcId, SdtId, VolumeId};
use mdm_api::map::MapKey;
use mdm_api::model::{AccessMode, KEY_LABEL, Mapping, Sdc, SdcKind, Volume};
use mdm_api::nvme::{NSID_MAX, Namespace, Opening, Refusal, ReservationAction, VOLUMES_PER_HOST_MAX};

use crate::replicated::apply::{done, refuse};
use crate::replicated::state::State;

/// I32: a namespace id is given again only after so long without a host.
const NSID_KEPT_S: u64 = 24 * 3600;

impl State {
    /// Refuses access for a client that NVMe targets could not serve, or that would disturb them.
    pub(in crate::replicated::apply) fn check_nvme_access(
        &self,
        volume: &Volume,
        sdc: &Sdc,
        usage: Use,
    ) -> Result<(), CommandError> {
        let (Use::Map(access) | Use::SetAccess(access)) = usage else { return Ok(()) };
        self.check_one_writer(volume, sdc.id, access)?;
        let is_new_namespace = usage == Use::Map(access) && sdc.kind() == SdcKind::NvmeHost;
        if is_new_namespace { self.check_room_at_host(volume, sdc.id) } else { Ok(()) }
    }

    /// Targets merge the parts of encrypted blocks themselves, so two writers could undo each other's writes.
    fn check_one_writer(&self, volume: &Volume, sdc: SdcId, access: AccessMode) -> Result<(), CommandError> {
        let writes = |other: &&Mapping| other.sdc != sdc && (other.access == AccessMode::ReadWrite || other.is_limited);
        let mut writers = self.mappings_of(volume.id).filter(writes);
        let is_shared = writers.any(|other| self.is_nvme_host(other.sdc) || self.is_nvme_host(sdc));
        if is_shared && access == AccessMode::ReadWrite && volume.labels.contains_key(KEY_LABEL) {
            let message =
                format!("Volume '{}' is encrypted: an NVMe host cannot share it with another writer", volume.name);
            return refuse(ErrorCode::MappedElsewhere, message, "unmap the other host, or map the volume read-only");
        }
        Ok(())
    }

    fn check_room_at_host(&self, volume: &Volume, host: SdcId) -> Result<(), CommandError> {
        if self.move_of(volume.id).is_some() {
            let message = format!("Volume '{}' is being moved, so it cannot be mapped to an NVMe host", volume.name);
            return refuse(ErrorCode::Busy, message, "wait until the job has ended, or cancel it");
        }
        let mapped = self.nvme.namespaces.keys().filter(|other| self.mappings.contains_key(&(**other, host)));
        if mapped.count() >= VOLUMES_PER_HOST_MAX {
            let message = format!("An NVMe host has at most {VOLUMES_PER_HOST_MAX} volumes");
            return refuse(ErrorCode::TooMany, message, "unmap one first");
        }
        Ok(())
    }

    /// Gives a volume its namespace, before it is mapped to an NVMe host. A refusal changes nothing.
    pub(in crate::replicated::apply) fn add_namespace(
        &mut self,
        volume: VolumeId,
        at_s: u64,
    ) -> Result<(), CommandError> {
        let is_expired = |one: &Namespace| one.unused_since_s.is_some_and(|since_s| since_s + NSID_KEPT_S <= at_s);
        let nsid = match self.nvme.namespaces.get(&volume) {
            Some(namespace) => namespace.nsid,
            None => self.free_nsid(is_expired)?,
        };
        let expired = self.nvme.namespaces.extract_if(.., |id, other| *id != volume && is_expired(other));
        for (id, _) in expired.collect::<Vec<_>>() {
            self.add_tombstone(MapKey::Namespace(id));
        }
        self.nvme.namespaces.entry(volume).or_insert_with(|| Namespace { volume, nsid, ..Namespace::default() });
        self.edit_namespace(volume, |namespace| namespace.unused_since_s = None);
        Ok(())
    }

    fn free_nsid(&self, is_expired: impl Fn(&Namespace) -> bool) -> Result<u32, CommandError> {
        let used: BTreeSet<u32> =
            self.nvme.namespaces.values().filter(|one| !is_expired(one)).map(|one| one.nsid).collect();
        let free = (self.nvme.nsid_floor + 1..=NSID_MAX).chain(1..=NSID_MAX).find(|nsid| !used.contains(nsid));
        free.ok_or_else(|| {
            let message = format!("At most {NSID_MAX} volumes can be mapped to NVMe hosts within a day");
            CommandError::new(
                ErrorCode::TooMany,
                message,
                "unmap volumes that are not needed, and try again after a day",
            )
        })
    }

    /// A host's mapping was revoked, and its registration ends with it.
    pub(in crate::replicated::apply) fn leave_namespace(&mut self, volume: VolumeId, host: SdcId, at_s: u64) {
        if !self.is_nvme_host(host) {
            return;
        }
        let is_used = self.mappings_of(volume).any(|other| !other.revoked && self.is_nvme_host(other.sdc));
        self.edit_namespace(volume, |namespace| {
            namespace.holders.remove(&host);
            namespace.preferred.remove(&host);
            namespace.reservation.unregister(host);
            namespace.unused_since_s = (!is_used).then_some(at_s);
        });
    }

    fn edit_namespace(&mut self, volume: VolumeId, edit: impl FnOnce(&mut Namespace)) {
        if let Some(namespace) = self.nvme.namespaces.get_mut(&volume) {
            edit(namespace);
            self.touch(MapKey::Namespace(volume));
        }
    }

    /// Late and repeated openings are skipped.
    pub(super) fn open_for_hosts(&mut self, sdt: SdtId, openings: &[Opening]) -> CommandResult {
        for &Opening { volume, host, seen, opener } in openings {
            let is_current = self.mappings.get(&(volume, host)).is_some_and(|mapping| mapping.generation == seen);
            if is_current && self.is_nvme_host(host) && self.open_mapping(volume, host, opener).is_ok() {
                self.edit_namespace(volume, |namespace| {
                    namespace.holders.insert(host, sdt);
                    namespace.preferred.insert(host, sdt);
                });
            }
        }
        done()
    }

    /// Ends the session of a mapping, if it has one. No opener gets a ticket for the new generation.
    fn fence_session(&mut self, volume: VolumeId, host: SdcId) {
        let (revision, generation) = (self.next_revision(), self.next_generation());
        if let Some(mapping) = self.mappings.get_mut(&(volume, host)).filter(|mapping| mapping.opened_by != 0) {
            // The openers of targets are odd.
            mapping.opened_by = 2;
            (mapping.generation, mapping.fence_revision, mapping.fenced) = (generation, revision, false);
            self.touch(MapKey::Mapping(volume, host));
        }
    }

    pub(super) fn fence_sessions_of(&mut self, sdt: SdtId) {
        let held: Vec<_> = self.held_mappings().filter(|(.., holder)| *holder == sdt).collect();
        for (volume, host, _) in held {
            self.fence_session(volume, host);
            self.edit_namespace(volume, |namespace| {
                namespace.holders.remove(&host);
                namespace.preferred.remove(&host);
            });
        }
    }

    /// I34: a host that loses a right is fenced. Its next session begins under a map that has the reservation.
    pub(super) fn reserve(
        &mut self,
        sdt: SdtId,
        (volume, host): (VolumeId, SdcId),
        generation: AttachGeneration,
        action: ReservationAction,
    ) -> CommandResult {
        let mapping = self.mappings.get(&(volume, host));
        let Some(mapping) =
            mapping.filter(|own| own.generation == generation && self.holder(volume, host) == Some(sdt))
        else {
            return refuse(ErrorCode::Stale, "The session has ended", "");
        };
        if mapping.access == AccessMode::ReadOnly {
            return refuse(ErrorCode::WrongState, "The volume is mapped read-only", "");
        }
        let before = self.nvme.namespaces[&volume].reservation.clone();
        let after = before.after(host, action).or_else(|refusal| match refusal {
            Refusal::Conflict => refuse(ErrorCode::WrongState, "Reservation conflict", ""),
            Refusal::InvalidField => refuse(ErrorCode::InvalidArgument, "The request does not fit the reservation", ""),
        })?;
        let is_data_client = |other: &Mapping| !self.is_nvme_host(other.sdc);
        if after.held.is_some() && self.mappings_of(volume).any(is_data_client) {
            return refuse(ErrorCode::WrongState, "The volume is also mapped to a data client", "unmap it there");
        }
        // A repeated command finds the rights taken, but their fence may be pending.
        let sdcs: Vec<SdcId> = self.mappings_of(volume).map(|other| other.sdc).collect();
        for other in sdcs.iter().filter(|other| after.rights(**other) < before.rights(**other)) {
            self.fence_session(volume, *other);
        }
        self.edit_namespace(volume, |namespace| namespace.reservation = after);
        Ok(CommandAnswer::Unmapping { volume, sdcs, fence_revision: self.next_revision() })
    }

    /// Gives each volume to the target with the fewest so far. Among equals, it stays where it is.
    pub(super) fn balance_paths(&mut self, paths: &[(SdcId, Vec<SdtId>)]) -> CommandResult {
        let paths: BTreeMap<SdcId, &Vec<SdtId>> = paths.iter().map(|(host, targets)| (*host, targets)).collect();
        let mut load: BTreeMap<(SdcId, SdtId), usize> = BTreeMap::new();
        let mut total: BTreeMap<SdtId, usize> = BTreeMap::new();
        for (volume, host, holder) in self.held_mappings().collect::<Vec<_>>() {
            let cost = |sdt: &&SdtId| (load.get(&(host, **sdt)).copied(), total.get(*sdt).copied(), **sdt != holder);
            let Some(&best) = paths.get(&host).and_then(|targets| targets.iter().min_by_key(cost)) else { continue };
            *load.entry((host, best)).or_default() += 1;
            *total.entry(best).or_default() += 1;
            if self.nvme.namespaces[&volume].preferred.get(&host) != Some(&best) {
                self.edit_namespace(volume, |namespace| _ = namespace.preferred.insert(host, best));
            }
        }
        done()
    }
}
