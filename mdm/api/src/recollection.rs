//! What a data server tells a metadata manager that has lost most of its group for good: the map that it goes by, and the
//! copies that it has. Asked for by `mdm rescue` alone.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use serde::{Deserialize, Serialize};

use crate::coding::PositionId;
use crate::command::PresentedDevice;
use crate::epoch::{Revision, SnapSeq, Term, Version};
use crate::ids::{DeviceId, MdmId, PgId, ProcessIncarnation, SdcId, SdsId, StoragePoolId, VolumeId, VtreeId};
use crate::map::MapDelta;

/// Everything that a data server knows and has.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Recollection {
    /// The reporting server.
    pub sds: SdsId,
    /// Its process, if it has registered. One that has not has acted on no map.
    pub incarnation: Option<ProcessIncarnation>,
    /// The newest map that it has received or stored, from revision 0. Empty if it has none.
    pub map: MapDelta,
    /// Devices that it has open.
    pub devices: Vec<DeviceId>,
    /// The copies on them.
    pub copies: Vec<CopyReport>,
    /// What its clock shows, in seconds since 1970.
    pub wall_s: u64,
    /// Which metadata manager led when it last heard that one did.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub led: Option<Led>,
    /// The layers on its open devices.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub layers: Option<Vec<LayerReport>>,
    /// Fields that are encoded as a nested map.
    #[serde(default, skip_serializing_if = "crate::capacity::is_default")]
    pub extra: RecollectionExtra,
}

/// The part of a [`Recollection`] that may grow.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecollectionExtra {
    /// Its open devices, as it would present them to a manager.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub openings: Vec<PresentedDevice>,
    /// True if this process was ever connected to a running manager. If not, no manager has heard of these openings.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_met_manager: bool,
    /// The positions of which its open devices have shards.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub positions: Vec<(PgId, PositionId, DeviceId)>,
    /// The local trees of which its open devices have layers, each with its first group.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub local_trees: BTreeMap<VtreeId, PgId>,
}

/// A layer that a data server holds in at least one chunk.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LayerReport {
    /// The pool of its placement groups.
    pub pool: StoragePoolId,
    /// Its V-Tree.
    pub vtree: VtreeId,
    /// Its number.
    pub snap_seq: SnapSeq,
    /// The index of its last chunk, plus one. 0 if the server is in service and its map has the tree.
    pub end_chunk: u64,
}

/// The part of the managers' state that concerns `mdm rescue`. It is in the map so that data servers store it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct RescueNotes {
    /// Pools that are getting more copies: the previous number of copies, and `min_isr` once all copies exist.
    pub growing: BTreeMap<StoragePoolId, (u8, u8)>,
    /// New devices, each with the device that it replaces.
    pub replaced: BTreeMap<DeviceId, DeviceId>,
    /// Data servers that are removed with their last device.
    pub removing: BTreeSet<SdsId>,
    /// By daemon id: certificates that were issued before this value of the id counter are revoked.
    pub revoked_before: BTreeMap<u64, u64>,
    /// No removed volume had a newer id than this one or an existing volume.
    pub last_removed_volume: VolumeId,
    /// The revision at which the last rescue continued; 0 if there was none.
    pub rescued_at: Revision,
    /// For each rescue since 0.4.0: the values of the id counter that only the lost managers may have used.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub unknown_ids: Vec<Range<u64>>,
    /// Trees without a volume that a person has given up.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub freed_trees: BTreeSet<VtreeId>,
    /// The NVMe hosts that have a secret, and when it was set. `None` under the rules of the log from before 0.4.0.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub secrets: Option<BTreeMap<SdcId, Revision>>,
    /// All data servers have known device format 3, so their devices take it.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub upgrades_devices: bool,
}

/// How far a rescue skips revisions, and with them epochs, terms and generations: more than a busy system uses in
/// days. Numbers of snapshots have room for revisions below 2^36.
pub const RESCUE_REVISIONS: u64 = 1 << 30;

impl RescueNotes {
    /// True if a tree that has no volume in the map of this revision is known to be removed.
    pub fn is_removed(&self, vtree: VtreeId, revision: Revision, newest_volume: VolumeId) -> bool {
        let counter = vtree.0.rotate_right(32);
        // The id of a tree follows that of its first volume.
        let was_created = counter <= newest_volume.max(self.last_removed_volume).0.rotate_right(32).saturating_add(1);
        let are_all_rescues_noted = revision.0 / RESCUE_REVISIONS <= self.unknown_ids.len() as u64;
        let is_unknown = !are_all_rescues_noted || self.unknown_ids.iter().any(|ids| ids.contains(&counter));
        was_created && !is_unknown || self.freed_trees.contains(&vtree)
    }
}

/// A manager that led.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Led {
    /// Which one.
    pub by: MdmId,
    /// How long ago that was heard, in milliseconds.
    pub ms_ago: u64,
}

/// A copy of a placement group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CopyReport {
    /// The group.
    pub pg: PgId,
    /// Where the copy is.
    pub device: DeviceId,
    /// The last entry of its log.
    pub tail: Version,
    /// The newest term that it has promised.
    pub promised: Term,
    /// How much it has.
    pub content: CopyContent,
}

/// How much a copy has of what its log says.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum CopyContent {
    /// All of it.
    Whole,
    /// A part: it was being made.
    Partial,
    /// Something may be missing (I12).
    Damaged,
}
