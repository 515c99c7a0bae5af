//! The messages of CSI 1.12 (`csi.v1`), with the fields that the driver reads or writes.
//!
//! Field numbers are the specification's. A `oneof` is written as optional fields, which is the same on the wire. The fields
//! `secrets` are left out, so they are dropped on arrival and can never reach a log.

use std::collections::BTreeMap;

/// Parameters, labels and topology segments.
pub type Map = BTreeMap<String, String>;

macro_rules! messages {
    ($($(#[$about:meta])* $name:ident { $($(#[$note:meta])* $field:ident: $kind:ty = ($($wire:tt)*),)* })*) => {$(
        $(#[$about])*
        #[derive(Clone, PartialEq, prost::Message)]
        pub struct $name {
            $($(#[$note])* #[prost($($wire)*)] pub $field: $kind,)*
        }
    )*};
}

/// How many nodes and containers may use a volume, and for what.
#[derive(Clone, Copy, Debug, PartialEq, Eq, prost::Enumeration)]
pub enum Mode {
    Unknown = 0,
    SingleNodeWriter = 1,
    SingleNodeReaderOnly = 2,
    MultiNodeReaderOnly = 3,
    MultiNodeSingleWriter = 4,
    MultiNodeMultiWriter = 5,
    SingleNodeSingleWriter = 6,
    SingleNodeMultiWriter = 7,
}

// Shared by the services.
messages! {
    /// Every request and response without fields.
    Empty {}
    Timestamp {
        seconds: i64 = (int64, tag = 1),
    }
    /// One value of an enumeration, in a message of its own.
    Kind {
        kind: i32 = (int32, tag = 1),
    }
    /// What a plugin or one of its services can do.
    Capability {
        /// For the plugin a service; for a service a call.
        offers: Option<Kind> = (message, optional, tag = 1),
        volume_expansion: Option<Kind> = (message, optional, tag = 2),
    }
    /// The response of all four `GetCapabilities` calls.
    Capabilities {
        capabilities: Vec<Capability> = (message, repeated, tag = 1),
    }
    VolumeCapability {
        block: Option<Empty> = (message, optional, tag = 1),
        mount: Option<MountVolume> = (message, optional, tag = 2),
        access_mode: Option<AccessMode> = (message, optional, tag = 3),
    }
    MountVolume {
        fs_type: String = (string, tag = 1),
        mount_flags: Vec<String> = (string, repeated, tag = 2),
    }
    AccessMode {
        mode: i32 = (enumeration = "Mode", tag = 1),
    }
    CapacityRange {
        required_bytes: i64 = (int64, tag = 1),
        limit_bytes: i64 = (int64, tag = 2),
    }
    Topology {
        segments: Map = (btree_map = "string, string", tag = 1),
    }
    VolumeCondition {
        abnormal: bool = (bool, tag = 1),
        message: String = (string, tag = 2),
    }
}

// Identity.
messages! {
    GetPluginInfoResponse {
        name: String = (string, tag = 1),
        vendor_version: String = (string, tag = 2),
    }
    ProbeResponse {
        ready: Option<bool> = (message, optional, tag = 1),
    }
}

// Controller: volumes.
messages! {
    CreateVolumeRequest {
        name: String = (string, tag = 1),
        capacity_range: Option<CapacityRange> = (message, optional, tag = 2),
        volume_capabilities: Vec<VolumeCapability> = (message, repeated, tag = 3),
        parameters: Map = (btree_map = "string, string", tag = 4),
        volume_content_source: Option<VolumeContentSource> = (message, optional, tag = 6),
        accessibility_requirements: Option<TopologyRequirement> = (message, optional, tag = 7),
        mutable_parameters: Map = (btree_map = "string, string", tag = 8),
    }
    VolumeContentSource {
        snapshot: Option<ById> = (message, optional, tag = 1),
        volume: Option<ById> = (message, optional, tag = 2),
    }
    /// A source of content, and the requests of `DeleteVolume`, `ControllerGetVolume`, `DeleteSnapshot` and `GetSnapshot`.
    ById {
        id: String = (string, tag = 1),
    }
    TopologyRequirement {
        requisite: Vec<Topology> = (message, repeated, tag = 1),
    }
    Volume {
        capacity_bytes: i64 = (int64, tag = 1),
        volume_id: String = (string, tag = 2),
        content_source: Option<VolumeContentSource> = (message, optional, tag = 4),
        accessible_topology: Vec<Topology> = (message, repeated, tag = 5),
    }
    /// The response of `CreateVolume` and `ControllerGetVolume`, and an entry of `ListVolumes`.
    VolumeEntry {
        volume: Option<Volume> = (message, optional, tag = 1),
        status: Option<VolumeStatus> = (message, optional, tag = 2),
    }
    VolumeStatus {
        published_node_ids: Vec<String> = (string, repeated, tag = 1),
        volume_condition: Option<VolumeCondition> = (message, optional, tag = 2),
    }
    ControllerPublishVolumeRequest {
        volume_id: String = (string, tag = 1),
        node_id: String = (string, tag = 2),
        volume_capability: Option<VolumeCapability> = (message, optional, tag = 3),
        readonly: bool = (bool, tag = 4),
    }
    ControllerUnpublishVolumeRequest {
        volume_id: String = (string, tag = 1),
        node_id: String = (string, tag = 2),
    }
    ValidateVolumeCapabilitiesRequest {
        volume_id: String = (string, tag = 1),
        volume_context: Map = (btree_map = "string, string", tag = 2),
        volume_capabilities: Vec<VolumeCapability> = (message, repeated, tag = 3),
        parameters: Map = (btree_map = "string, string", tag = 4),
        mutable_parameters: Map = (btree_map = "string, string", tag = 6),
    }
    ValidateVolumeCapabilitiesResponse {
        confirmed: Option<Confirmed> = (message, optional, tag = 1),
        message: String = (string, tag = 2),
    }
    Confirmed {
        volume_context: Map = (btree_map = "string, string", tag = 1),
        volume_capabilities: Vec<VolumeCapability> = (message, repeated, tag = 2),
        parameters: Map = (btree_map = "string, string", tag = 3),
        mutable_parameters: Map = (btree_map = "string, string", tag = 4),
    }
    ListVolumesRequest {
        max_entries: i32 = (int32, tag = 1),
        starting_token: String = (string, tag = 2),
    }
    ListVolumesResponse {
        entries: Vec<VolumeEntry> = (message, repeated, tag = 1),
        next_token: String = (string, tag = 2),
    }
    ControllerModifyVolumeRequest {
        volume_id: String = (string, tag = 1),
        mutable_parameters: Map = (btree_map = "string, string", tag = 3),
    }
    ControllerExpandVolumeRequest {
        volume_id: String = (string, tag = 1),
        capacity_range: Option<CapacityRange> = (message, optional, tag = 2),
    }
    ControllerExpandVolumeResponse {
        capacity_bytes: i64 = (int64, tag = 1),
        node_expansion_required: bool = (bool, tag = 2),
    }
    GetCapacityRequest {
        volume_capabilities: Vec<VolumeCapability> = (message, repeated, tag = 1),
        parameters: Map = (btree_map = "string, string", tag = 2),
        accessible_topology: Option<Topology> = (message, optional, tag = 3),
    }
    GetCapacityResponse {
        available_capacity: i64 = (int64, tag = 1),
        maximum_volume_size: Option<i64> = (message, optional, tag = 2),
        minimum_volume_size: Option<i64> = (message, optional, tag = 3),
    }
}

// Controller and group controller: snapshots.
messages! {
    CreateSnapshotRequest {
        source_volume_id: String = (string, tag = 1),
        name: String = (string, tag = 2),
        parameters: Map = (btree_map = "string, string", tag = 4),
    }
    Snapshot {
        size_bytes: i64 = (int64, tag = 1),
        snapshot_id: String = (string, tag = 2),
        source_volume_id: String = (string, tag = 3),
        creation_time: Option<Timestamp> = (message, optional, tag = 4),
        ready_to_use: bool = (bool, tag = 5),
        group_snapshot_id: String = (string, tag = 6),
    }
    /// The response of `CreateSnapshot` and `GetSnapshot`, and an entry of `ListSnapshots`.
    SnapshotEntry {
        snapshot: Option<Snapshot> = (message, optional, tag = 1),
    }
    ListSnapshotsRequest {
        max_entries: i32 = (int32, tag = 1),
        starting_token: String = (string, tag = 2),
        source_volume_id: String = (string, tag = 3),
        snapshot_id: String = (string, tag = 4),
    }
    ListSnapshotsResponse {
        entries: Vec<SnapshotEntry> = (message, repeated, tag = 1),
        next_token: String = (string, tag = 2),
    }
    CreateVolumeGroupSnapshotRequest {
        name: String = (string, tag = 1),
        source_volume_ids: Vec<String> = (string, repeated, tag = 2),
        parameters: Map = (btree_map = "string, string", tag = 4),
    }
    /// The request of `DeleteVolumeGroupSnapshot` and `GetVolumeGroupSnapshot`.
    GroupRequest {
        group_snapshot_id: String = (string, tag = 1),
        snapshot_ids: Vec<String> = (string, repeated, tag = 2),
    }
    /// The response of `CreateVolumeGroupSnapshot` and `GetVolumeGroupSnapshot`.
    GroupResponse {
        group_snapshot: Option<VolumeGroupSnapshot> = (message, optional, tag = 1),
    }
    VolumeGroupSnapshot {
        group_snapshot_id: String = (string, tag = 1),
        snapshots: Vec<Snapshot> = (message, repeated, tag = 2),
        creation_time: Option<Timestamp> = (message, optional, tag = 3),
        ready_to_use: bool = (bool, tag = 4),
    }
}

// Node.
messages! {
    NodeStageVolumeRequest {
        volume_id: String = (string, tag = 1),
        staging_target_path: String = (string, tag = 3),
        volume_capability: Option<VolumeCapability> = (message, optional, tag = 4),
    }
    NodePublishVolumeRequest {
        volume_id: String = (string, tag = 1),
        staging_target_path: String = (string, tag = 3),
        target_path: String = (string, tag = 4),
        volume_capability: Option<VolumeCapability> = (message, optional, tag = 5),
        readonly: bool = (bool, tag = 6),
        /// Kubernetes names the pod here.
        volume_context: Map = (btree_map = "string, string", tag = 8),
    }
    /// The request of `NodeUnstageVolume`, `NodeUnpublishVolume` and `NodeGetVolumeStats`.
    AtPath {
        volume_id: String = (string, tag = 1),
        path: String = (string, tag = 2),
    }
    NodeGetVolumeStatsResponse {
        usage: Vec<VolumeUsage> = (message, repeated, tag = 1),
        volume_condition: Option<VolumeCondition> = (message, optional, tag = 2),
    }
    VolumeUsage {
        available: i64 = (int64, tag = 1),
        total: i64 = (int64, tag = 2),
        used: i64 = (int64, tag = 3),
        /// 1: bytes. 2: inodes.
        unit: i32 = (int32, tag = 4),
    }
    NodeExpandVolumeRequest {
        volume_id: String = (string, tag = 1),
        volume_path: String = (string, tag = 2),
        capacity_range: Option<CapacityRange> = (message, optional, tag = 3),
    }
    NodeExpandVolumeResponse {
        capacity_bytes: i64 = (int64, tag = 1),
    }
    NodeGetInfoResponse {
        node_id: String = (string, tag = 1),
        accessible_topology: Option<Topology> = (message, optional, tag = 3),
    }
}

/// A size or a time as the protocol has it.
pub fn signed(number: u64) -> i64 {
    i64::try_from(number).unwrap_or(i64::MAX)
}
