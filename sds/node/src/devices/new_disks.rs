//! Decides whether the disk of a new device may be formatted.
//!
//! A disk with data is formatted only if the user asked this very process to erase it: after a restart, the path may lead to another
//! disk. A disk that is a device of this system is never formatted, whichever path or server leads to it.

use std::collections::BTreeSet;

use mdm_api::disk::DiskLabel;
use mdm_api::ids::{DeviceId, VolumeId};
use sds_store::error::FormatError;

use crate::process::Process;

/// What the shell must know when it opens the disk of a new device.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NewDisk {
    /// The user has asked to erase it.
    pub may_erase: bool,
    /// The volumes of this system. The disk must not be one of them, or be stored on one.
    pub volumes: BTreeSet<VolumeId>,
}

/// What follows when the formatter has refused a disk.
pub(super) enum Next {
    /// It is this device already.
    Open,
    Erase,
    Refuse(String),
}

/// `None` if the device is not being added.
pub(crate) fn new_disk(process: &Process, device: DeviceId) -> Option<NewDisk> {
    let volumes = || process.map().volumes().map(|volume| volume.id).collect();
    process.is_adding(device).then(|| NewDisk { may_erase: may_erase(process, device), volumes: volumes() })
}

fn may_erase(process: &Process, device: DeviceId) -> bool {
    let allowed = process.map().device(device).and_then(|record| record.erase_by);
    allowed.is_some() && allowed == process.incarnation()
}

/// Refuses a disk that has the WWN of another device. Virtual disks can share a WWN, so the user can overrule this.
pub(super) fn check_wwn(process: &Process, device: DeviceId, label: Option<&DiskLabel>) -> Result<(), String> {
    let wwn = label.map(|label| &label.wwn).filter(|wwn| !wwn.is_empty() && !may_erase(process, device));
    let Some(wwn) = wwn else { return Ok(()) };
    match process.map().devices().find(|other| other.id != device && other.wwn == *wwn) {
        None => Ok(()),
        Some(other) => Err(format!(
            "the disk has the same WWN as {}: remove that device first. If it is really another disk, use --erase",
            device_in_words(process, other.id)
        )),
    }
}

pub(super) fn after_refused_format(process: &Process, device: DeviceId, error: &FormatError) -> Next {
    let own = process.settings().system;
    // The map may not show a newer device yet.
    let is_in_use =
        |found: DeviceId| found != device && (process.map().device(found).is_some() || found.is_newer_than(device));
    match *error {
        // An earlier process formatted it, and died before it could say so.
        FormatError::AshlarDevice { system, device: found } if system == own && found == device => Next::Open,
        FormatError::AshlarDevice { system, device: found } | FormatError::Marked { system, device: found, .. }
            if system == own && is_in_use(found) =>
        {
            let found = device_in_words(process, found);
            Next::Refuse(format!("the disk is already {found}: choose another disk, or remove that device first"))
        }
        // An interrupted format left only its mark.
        FormatError::Marked { system, holds_data: false, .. } if system == own => Next::Erase,
        FormatError::AshlarDevice { .. } | FormatError::Marked { .. } | FormatError::NotBlank { .. }
            if may_erase(process, device) =>
        {
            Next::Erase
        }
        FormatError::AshlarDevice { system, device: found } if system == own => Next::Refuse(format!(
            "the disk was removed from this system as device {found} and may still hold data: \
             to use it, add it with --erase, which destroys that data"
        )),
        _ => Next::Refuse(error.to_string()),
    }
}

fn device_in_words(process: &Process, device: DeviceId) -> String {
    let named = process.map().device(device).and_then(|record| Some((record, process.map().sds(record.sds)?)));
    named.map_or_else(
        || format!("device {device}"),
        |(record, sds)| format!("device '{}' of SDS '{}'", record.name, sds.name),
    )
}
