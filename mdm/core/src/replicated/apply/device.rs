//! Devices: from being added to being gone.

use std::collections::BTreeSet;

use mdm_api::command::{CommandAnswer, CommandResult, ObjectRef, PresentedDevice, StoreVerdict};
use mdm_api::disk::DiskLabel;
use mdm_api::error::{CommandError, ErrorCode};
use mdm_api::ids::{DeviceId, DeviceIncarnation, ProcessIncarnation, SdsId, StoragePoolId};
use mdm_api::map::MapKey;
use mdm_api::model::{Device, DeviceState};
use mdm_api::text::fault_units;

use super::name::{check_name, check_text, clip, in_use};
use super::rows::needed_shards;
use super::{Context, done, object, refuse};
use crate::replicated::command::Effect;
use crate::replicated::limits::{DEVICE_BYTES_MIN, DEVICES_PER_SDS_MAX};
use crate::replicated::placement;
use crate::replicated::placement::Slot;
use crate::replicated::rules::{CLEARED_ERRORS, DISK_IDENTITY, DISK_LABELS, REFUSED_DEVICES};
use crate::replicated::state::{FaultUnit, PgRecord, State};

#[cfg(test)]
mod tests;

impl State {
    /// Records a device; its server formats it, and says `DeviceReady` or `DeviceRefused`.
    pub(super) fn add_device(
        &mut self,
        name: Option<&str>,
        sds: &ObjectRef,
        pool: Option<&ObjectRef>,
        path: &str,
    ) -> CommandResult {
        let sds = self.find_sds(sds)?;
        let (sds, domain, sds_name) = (sds.id, sds.protection_domain, sds.name.clone());
        let pool = self.find_pool_or_only(pool, |pool| pool.protection_domain == domain)?;
        if pool.protection_domain != domain {
            return refuse(
                ErrorCode::StoragePoolNotFound,
                format!("Storage pool '{}' and SDS '{sds_name}' are in different protection domains", pool.name),
                "choose a pool in the protection domain of the SDS",
            );
        }
        let pool = pool.id;
        self.check_zone_of_device(sds, pool)?;
        check_text("path", path)?;
        if !path.starts_with('/') {
            return refuse(ErrorCode::InvalidArgument, format!("'{path}' is not an absolute path"), "begin it with /");
        }
        let own = || self.devices.of(sds);
        if let Some(device) = own().find(|device| device.path == path) {
            return refuse(
                ErrorCode::DeviceUnusable,
                format!("'{path}' is already device '{}' of SDS '{sds_name}'", device.name),
                format!(
                    "choose another path; if a new disk is in its place: `scli device replace {} --path {path}`",
                    device.id
                ),
            );
        }
        if own().count() >= DEVICES_PER_SDS_MAX {
            return refuse(ErrorCode::TooMany, format!("SDS '{sds_name}' has too many devices"), "remove one first");
        }
        if self.registrations.get(&sds).is_some_and(|registration| registration.removing) {
            return refuse(ErrorCode::WrongState, format!("SDS '{sds_name}' is being removed"), "use another SDS");
        }
        let is_free = |name: &str| own().all(|device| device.name != name);
        let name = match name {
            Some(name) => {
                check_name(name)?;
                if !is_free(name) {
                    return in_use("device on this SDS", name);
                }
                name.to_owned()
            }
            None => {
                let base = path.rsplit('/').next().unwrap_or_default();
                let numbered = || (1..).map(|n| format!("device-{n}")).find(|name| is_free(name));
                match Some(base).filter(|base| check_name(base).is_ok() && is_free(base)) {
                    Some(base) => base.to_owned(),
                    None => numbered().expect("of that many names one is free"),
                }
            }
        };
        let id = DeviceId(self.ids.allocate());
        let incarnation = DeviceIncarnation(self.ids.allocate());
        let device = Device {
            id,
            name,
            sds,
            pool,
            path: path.to_owned(),
            incarnation,
            open_count: 0,
            opened_by: None,
            size_bytes: 0,
            state: DeviceState::Adding,
            suspect: false,
            error: None,
            stalled: false,
            slow: Default::default(),
            erase_by: None,
            wwn: String::new(),
            grow_to: None,
            erasure: None,
        };
        self.devices.put(device);
        self.touch(MapKey::Device(id));
        self.follow_fault_units(pool);
        Ok(CommandAnswer::DeviceRecorded { id, incarnation })
    }

    /// Marks devices that do not do what they are asked, and takes the marks of others away.
    pub(super) fn devices_stalled(&mut self, stalled: &[DeviceId], well: &[DeviceId]) -> CommandResult {
        let marks = stalled.iter().map(|id| (*id, true)).chain(well.iter().map(|id| (*id, false)));
        for (id, is_stalled) in marks {
            if let Some(device) = self.devices.get_mut(&id).filter(|device| device.stalled != is_stalled) {
                device.stalled = is_stalled;
                self.touch(MapKey::Device(id));
            }
        }
        done()
    }

    pub(super) fn rename_device(&mut self, device: &ObjectRef, name: &str) -> CommandResult {
        let (id, sds) = self.find_device(device).map(|device| (device.id, device.sds))?;
        check_name(name)?;
        if self.devices.values().any(|other| other.id != id && other.sds == sds && other.name == name) {
            return in_use("device on this SDS", name);
        }
        if let Some(device) = self.devices.get_mut(&id) {
            device.name = name.to_owned();
        }
        self.touch(MapKey::Device(id));
        object(id.0)
    }

    /// Takes a device as its server's process presents it, or says why not. I4, F32: only the very device that was added,
    /// and never an older state of it.
    pub(super) fn accept_device(
        &mut self,
        sds: SdsId,
        process: ProcessIncarnation,
        presented: &PresentedDevice,
        at_s: u64,
    ) -> Result<(), String> {
        let id = presented.device;
        let refusal = self.refusal_of_failed(id);
        let Some(device) = self.devices.get_mut(&id) else {
            return Err(format!("device {id} was removed from this system: erase it, then add it again"));
        };
        if device.sds != sds {
            return Err(format!("device {id} belongs to SDS {}: it may be a clone", device.sds));
        }
        if device.incarnation != presented.incarnation {
            return Err(format!("device {id} has been replaced: erase this one, then add it again"));
        }
        if device.is_being_erased() {
            // A server that restarts may open what is left of it before it sees the order.
            return Ok(());
        }
        if let Some(refusal) = refusal {
            return Err(refusal);
        }
        let is_returning = device.state == DeviceState::Failed && self.log_rules >= CLEARED_ERRORS;
        let is_held = device.opened_by == Some(process) && !is_returning;
        if is_held && device.open_count != presented.open_count {
            return Err(format!("device {id} appears twice on this SDS: one of the two is a clone"));
        }
        // Each opening has a higher count than the one before.
        let expected = device.open_count + u64::from(!is_held);
        if presented.open_count < expected {
            // What it acknowledged since is gone. Marked, so that opening it often enough does not hide it.
            let fresh = !device.suspect;
            device.suspect = true;
            if fresh {
                self.touch(MapKey::Device(id));
                self.note_doubt(id, true);
            }
            return Err(format!("device {id} is an outdated copy (restored or cloned) and is not used"));
        }
        if presented.size_bytes < DEVICE_BYTES_MIN.max(device.size_bytes) {
            return Err(format!("device {id} has {} bytes: too small, or smaller than it was", presented.size_bytes));
        }
        device.open_count = presented.open_count;
        device.opened_by = Some(process);
        device.size_bytes = presented.size_bytes;
        device.error = None;
        if matches!(device.state, DeviceState::Adding | DeviceState::Failed) {
            device.state = DeviceState::Normal;
        }
        if let Some(path) =
            presented.path.as_ref().filter(|path| path.starts_with('/') && check_text("path", path).is_ok())
        {
            device.path.clone_from(path);
        }
        if self.log_rules >= DISK_IDENTITY {
            let wwn = presented.disk.as_ref().map_or("", |disk| &disk.wwn);
            (device.erase_by, device.wwn) = (None, DiskLabel::default().with_wwn(wwn).wwn);
        }
        if let Some(disk) = presented.disk.as_ref().filter(|_| self.log_rules >= DISK_LABELS) {
            // Whatever a server says.
            self.disks.insert(id, DiskLabel::new(&disk.model, &disk.serial_number, &disk.slot));
        }
        let suspect = self.check_for_rollback(presented, is_held, at_s) || presented.verdict == StoreVerdict::Suspect;
        if let Some(device) = self.devices.get_mut(&id) {
            device.suspect |= suspect;
        }
        self.touch(MapKey::Device(id));
        if is_returning {
            self.device_returned(id);
        }
        if suspect || presented.verdict != StoreVerdict::Clean {
            self.note_doubt(id, suspect);
        }
        Ok(())
    }

    /// A device was formatted, or found after its server had registered.
    pub(super) fn present_device(
        &mut self,
        sds: SdsId,
        process: ProcessIncarnation,
        presented: &PresentedDevice,
        at_s: u64,
    ) -> CommandResult {
        self.check_process(sds, process)?;
        self.check_not_late(presented)?;
        // A refusal that leaves a mark on the device is an answer, not an error: errors change nothing.
        match self.accept_device(sds, process, presented, at_s) {
            Ok(()) => {
                self.repoint_all(&BTreeSet::from([presented.device]));
                object(presented.device.0)
            }
            Err(reason) => {
                if self.changes.has(self.next_revision()) {
                    self.repoint_all(&BTreeSet::from([presented.device]));
                    return Ok(CommandAnswer::SdsRegistered {
                        incarnation: process,
                        revision: self.next_revision(),
                        refused: vec![(presented.device, reason)],
                    });
                }
                refuse(ErrorCode::DeviceUnusable, reason, "see `scli device list`")
            }
        }
    }

    /// A device that was to be formatted cannot be: as if it had never been added.
    pub(super) fn device_refused(
        &mut self,
        sds: SdsId,
        process: ProcessIncarnation,
        device: DeviceId,
        reason: &str,
        context: &mut Context<'_>,
    ) -> CommandResult {
        self.check_process(sds, process)?;
        let Some(record) = self.devices.get(&device).filter(|record| record.sds == sds) else { return done() };
        if record.state != DeviceState::Adding {
            return refuse(ErrorCode::WrongState, format!("Device {device} is already in use"), "");
        }
        let (reason, record) = (clip(&format!("{}: {reason}", record.path)), record.clone());
        self.keep_replaced(&record);
        self.delete_device(device);
        if self.log_rules >= REFUSED_DEVICES {
            self.audit.refuse("add_device", device.0, &reason);
        }
        context.effects.push(Effect::DeviceRefused { device, reason });
        done()
    }

    pub(super) fn remove_device(&mut self, device: &ObjectRef, force: bool, erase: bool, at_s: u64) -> CommandResult {
        let id = self.find_device(device)?.id;
        *self = self.without_devices(&BTreeSet::from([id]), force, erase, at_s)?;
        object(id.0)
    }

    /// The state after the removal of devices. If only the trash is in the way, it is deleted.
    pub(super) fn without_devices(
        &self,
        devices: &BTreeSet<DeviceId>,
        force: bool,
        erase: bool,
        at_s: u64,
    ) -> Result<Self, CommandError> {
        // All or nothing: tried on a copy.
        let mut trial = self.clone();
        if trial.remove_devices(devices, force, erase).is_err() {
            trial = self.clone();
            for device in devices.iter().filter_map(|device| self.devices.get(device)) {
                trial.forget_trash_of_unused_pool(device.pool, at_s);
            }
            trial.remove_devices(devices, force, erase)?;
        }
        Ok(trial)
    }

    /// Begins to empty devices, or removes them at once where nothing hangs on them or `force` is given. The state may be
    /// half changed if this is refused.
    pub(super) fn remove_devices(
        &mut self,
        devices: &BTreeSet<DeviceId>,
        force: bool,
        erase: bool,
    ) -> Result<(), CommandError> {
        let pools: BTreeSet<StoragePoolId> =
            devices.iter().filter_map(|device| self.devices.get(device)).map(|device| device.pool).collect();
        for pool in pools {
            if !self.volumes.values().any(|volume| volume.pool == pool) {
                self.discard_table(pool);
            }
        }
        let mut leads = self.leads();
        for id in devices {
            self.want_erasure(*id, erase && !force);
            let groups = self.pgs_naming(&BTreeSet::from([*id]));
            // A working device stays until the primaries have released its kept copies (I46).
            let has_shards = self.pgs.with_shards_on(*id).next().is_some();
            let is_awaited = !force
                && (self.is_fit(*id) && (self.pgs.kept_count(*id) > 0 || has_shards) || self.are_shards_awaited(*id));
            // A device that is only away may be needed for the rebuild of its shards.
            let has_failed = self.devices.get(id).is_some_and(|device| device.state == DeviceState::Failed);
            let is_awaited = is_awaited || !force && !has_failed && self.has_position(*id);
            if force {
                self.check_force_for_shards(*id, devices)?;
            }
            if groups.is_empty() && !is_awaited {
                self.remove_empty_device(*id);
                continue;
            }
            if force {
                self.check_force(*id)?;
                for pg in groups {
                    self.force_out(pg, *id, &mut leads)?;
                }
                self.delete_device(*id);
                continue;
            }
            self.check_room_without(*id, devices)?;
            if let Some(device) = self.devices.get_mut(id).filter(|device| device.state == DeviceState::Normal) {
                device.state = DeviceState::Removing;
                self.touch(MapKey::Device(*id));
            }
        }
        Ok(())
    }

    /// By force only what is not there: a device that works is emptied, whatever hurry there is.
    fn check_force(&self, id: DeviceId) -> Result<(), CommandError> {
        let alone = self.pgs.naming(id).any(|record| record.config.isr == [id]);
        if alone && self.is_fit(id) {
            return refuse(
                ErrorCode::WrongState,
                format!("Device {id} works, and holds the only good copy of some data"),
                "wait for the rebuild, or remove it without --force. To delete the last copy for good, stop its SDS first and repeat the command",
            );
        }
        Ok(())
    }

    /// The same for shards without which stripes are lost.
    fn check_force_for_shards(&self, id: DeviceId, leaving: &BTreeSet<DeviceId>) -> Result<(), CommandError> {
        let is_lost = |record: &PgRecord| self.loses_stripes(&record.config, |device| leaving.contains(&device));
        if self.is_fit(id) && self.pgs.with_shards_on(id).any(is_lost) {
            return Err(needed_shards(id));
        }
        Ok(())
    }

    /// The pool must still have enough fault units, and room for what is in it, without these devices.
    fn check_room_without(&self, id: DeviceId, leaving: &BTreeSet<DeviceId>) -> Result<(), CommandError> {
        let Some(device) = self.devices.get(&id) else { return Ok(()) };
        if device.state == DeviceState::Failed {
            return refuse(
                ErrorCode::WrongState,
                format!("Device '{}' has failed and holds the only copy of some data", device.name),
                "reconnect the disk: it returns automatically. If it is beyond repair, --force removes it, and that data is lost",
            );
        }
        let remedy = "add a device on another server first, or put a new disk in its place with `scli device replace`";
        let stays = |other, _: &Slot| !leaving.contains(&other);
        self.check_units_without(device.pool, &format!("device '{}'", device.name), remedy, stays)
    }

    /// The devices of a pool that stay must be enough to hold its copies apart from each other.
    pub(super) fn check_units_without(
        &self,
        pool: StoragePoolId,
        what: &str,
        remedy: &str,
        stays: impl Fn(DeviceId, &Slot) -> bool,
    ) -> Result<(), CommandError> {
        let Some(pool) = self.pools.get(&pool) else { return Ok(()) };
        let left = placement::slots(self, pool.id).into_iter().filter(|(device, slot)| stays(*device, slot));
        let units: BTreeSet<FaultUnit> = left.map(|(_, slot)| slot.unit).collect();
        if units.len() < usize::from(pool.copies) {
            return refuse(
                ErrorCode::TooFewFaultUnits,
                format!(
                    "Without {what}, storage pool '{}' has devices in only {}, but keeps {} copies",
                    pool.name,
                    fault_units(units.len()),
                    pool.copies
                ),
                remedy,
            );
        }
        self.check_units_for_rows(pool, units.len(), &format!("Without {what}"))
    }

    /// Removes the record. Its id and incarnation are never used again (I4).
    pub(super) fn delete_device(&mut self, id: DeviceId) {
        let Some(device) = self.devices.remove(id) else { return };
        self.replaced.retain(|new, old| *new != id && *old != id);
        self.disks.remove(&id);
        self.journals.remove(id);
        self.release_all(id);
        self.remove_shards(id);
        self.add_tombstone(MapKey::Device(id));
        self.follow_fault_units(device.pool);
        self.delete_empty_sds(device.sds);
    }

    /// Devices that were being emptied, and are.
    pub(super) fn devices_drained(&mut self, devices: &[DeviceId], at_s: u64) -> CommandResult {
        for id in devices {
            let removing = self.devices.get(id).is_some_and(|device| device.state == DeviceState::Removing);
            if removing && self.pgs_naming(&BTreeSet::from([*id])).is_empty() && !self.has_position(*id) {
                self.note_erasure(*id, false, at_s);
                self.delete_device(*id);
            }
        }
        done()
    }
}
