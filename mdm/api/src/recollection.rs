//! What a data server tells a metadata manager that has lost most of its group for good: the map that it goes by, and the
//! copies that it has. Asked for by `mdm rescue` alone.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::epoch::{Revision, SnapSeq, Term, Version};
use crate::ids::{DeviceId, MdmId, PgId, ProcessIncarnation, SdsId, StoragePoolId, VolumeId, VtreeId};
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
    /// The layers on its open devices. Release 0.2.0 does not report them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub layers: Option<Vec<LayerReport>>,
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

/// The part of the managers' state that only `mdm rescue` reads. It is in the map so that data servers store it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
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
