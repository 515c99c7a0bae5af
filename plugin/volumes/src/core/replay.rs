//! The hosts that replay the journal of a read-only volume, as its labels and mappings say.
//!
//! A host announces a replay with a label, and only then makes its read-only mapping writable. The label is removed after the
//! mapping is read-only again. A mapping with the label therefore counts as read-only, whatever it allows at the moment.

use mdm_api::command::{AdminCommand, ObjectRef, SystemView};
use mdm_api::ids::{SdcId, VolumeId};
use mdm_api::model::{AccessMode, Volume};

/// The replays of one volume, as one host sees them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Replays {
    /// The volume is a snapshot, or has the access limit `read-only`: it must not be changed.
    pub is_forbidden: bool,
    /// The volume has this host's label. A host that lost its mapping during a replay has left it behind.
    pub is_announced: bool,
    /// This host's mapping allows writes at the moment.
    pub is_writable: bool,
    /// The other hosts that have a mapping and a label.
    pub others: Vec<SdcId>,
    /// One of them has a lower id than this host, and so goes first.
    pub must_yield: bool,
}

impl Replays {
    /// As the host `own` sees them.
    pub fn of(view: &SystemView, volume: &Volume, own: SdcId) -> Self {
        let mappings = || view.mappings.iter().filter(|mapping| mapping.volume == volume.id);
        // A clone inherits the labels of its source, so the value names the volume.
        let has_label = |sdc| volume.labels.get(&key(sdc)).is_some_and(|value| *value == volume.id.to_string());
        let others: Vec<SdcId> =
            mappings().map(|mapping| mapping.sdc).filter(|sdc| *sdc != own && has_label(*sdc)).collect();
        Self {
            is_forbidden: volume.is_read_only() || volume.origin.is_some_and(|origin| !origin.is_clone),
            is_announced: has_label(own),
            is_writable: mappings().any(|mapping| mapping.sdc == own && mapping.access == AccessMode::ReadWrite),
            must_yield: others.iter().any(|other| *other < own),
            others,
        }
    }
}

fn key(sdc: SdcId) -> String {
    format!("filesystem.replay.{sdc}")
}

/// The command that sets a host's label.
pub fn announce(volume: VolumeId, sdc: SdcId) -> AdminCommand {
    AdminCommand::LabelVolume { volume: ObjectRef(volume.to_string()), key: key(sdc), value: volume.to_string() }
}

/// The command that removes it.
pub fn withdraw(volume: VolumeId, sdc: SdcId) -> AdminCommand {
    AdminCommand::LabelVolume { volume: ObjectRef(volume.to_string()), key: key(sdc), value: String::new() }
}
