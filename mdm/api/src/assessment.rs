//! What the leading metadata manager has concluded about the system. `scli status`, the console, the REST API and the metrics show it.

use serde::{Deserialize, Serialize};

use crate::backlog::Backlog;
use crate::capacity::is_default;
use crate::command::SystemView;
use crate::ids::{FaultSetId, MdmId, StoragePoolId, VolumeId};
use crate::remedy::Remedy;
use crate::zone::ZoneAssessment;

/// The longest list in [`Assessment::critical_hosts`] and [`Assessment::critical_fault_sets`].
pub const CRITICAL_HOSTS_MAX: usize = 5;

/// The state of the data.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Safety {
    /// All copies are there.
    #[default]
    Safe,
    /// Some data has fewer copies than it should have, copies that differ, or copies on devices without a report. Or a peer may have
    /// taken it over.
    AtRisk,
    /// Some data cannot be read or written.
    Unavailable,
}

impl Safety {
    /// As people read it.
    pub fn word(self) -> &'static str {
        ["SAFE", "AT RISK", "UNAVAILABLE"][self as usize]
    }

    /// As JSON and metrics have it.
    pub fn key(self) -> &'static str {
        ["safe", "at_risk", "unavailable"][self as usize]
    }

    /// What a script gets.
    pub fn exit_code(self) -> u8 {
        [0, 3, 4][self as usize]
    }
}

/// What users of a volume experience, the worst first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Impact {
    /// Reads and writes of some parts hang.
    Hangs,
    /// Writes to some parts hang.
    WritesHang,
    /// Requests hang at a client, although all data is served.
    HangsAtClient,
    /// Reads of some blocks fail.
    ReadsFail,
}

/// Facts about the whole system.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Assessment {
    /// The state of the data.
    pub safety: Safety,
    /// The volumes that do not work, in order.
    pub volumes: Vec<(VolumeId, Impact)>,
    /// All storage pools.
    pub pools: Vec<PoolAssessment>,
    /// The names of hosts whose failure would stop volumes now. Not evaluated while data is unavailable.
    pub critical_hosts: Vec<String>,
    /// The same for fault sets of several hosts.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub critical_fault_sets: Vec<FaultSetId>,
    /// Where there are such fault sets: the voting managers that share no host with a data server, so that their set is unknown.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub unplaced_managers: Vec<MdmId>,
    /// All named zones.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub zones: Vec<ZoneAssessment>,
    /// How many devices with data count as working, although the leader has no recent report of them.
    #[serde(skip_serializing_if = "is_default")]
    pub unreported_devices: u64,
    /// Only these reports are missing for [`Safety::Safe`], and they are not late yet. That ends within seconds.
    #[serde(skip_serializing_if = "is_default")]
    pub is_provisional: bool,
    /// All data servers and managers run on one host. Each then counts as a host of its own.
    pub is_single_host: bool,
    /// The remedies of each alert, in the order of [`SystemView::alerts`].
    pub remedies: Vec<Vec<Remedy>>,
    /// The sum of the backlogs of all connected data servers.
    #[serde(skip_serializing_if = "is_default")]
    pub backlog: Backlog,
}

/// Facts about a storage pool.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct PoolAssessment {
    /// The pool.
    pub pool: StoragePoolId,
    /// Its data, each byte counted once.
    pub data_bytes: u64,
    /// Placement groups that are degraded or unavailable.
    pub incomplete_groups: u64,
    /// The data in these groups.
    pub incomplete_bytes: u64,
    /// Data was copied in the last seconds.
    pub is_copying: bool,
    /// What must happen before some of the missing copies can be made.
    pub copying_needs: Option<Remedy>,
    /// How many more fault units can fail at once before data is lost. `None` if it has no groups.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub failures_survived: Option<u8>,
    /// `None` unless it has erasure coding, or still has coded data.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub coding: Option<PoolCoding>,
}

/// What erasure coding has achieved in a storage pool, and what it waits for.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct PoolCoding {
    /// Its coded data, uncompressed and counted once.
    pub coded_bytes: u64,
    /// The part of that which has yet to get the pool's scheme, or to be mirrored again.
    pub outdated_bytes: u64,
    /// Bytes of disk that it saves, in addition to what compression saves.
    pub saved_bytes: u64,
    /// Layers that are due, and could not be encoded or mirrored again.
    pub layers_due: u64,
    /// Why some or all groups do not go on.
    pub pause: Option<CodingPause>,
    /// What will be used up first if the data grows as it is. `None` while the pool is empty.
    pub full_first: Option<Resource>,
}

/// Why data is neither encoded nor mirrored again at present.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum CodingPause {
    /// An administrator has paused the pool's rebuilds.
    RebuildPaused,
    /// Groups lack copies, or their copies move.
    Copies,
    /// Rows lack holders, or their shards move.
    Shards,
    /// Groups have no row of the pool's scheme yet.
    NoRow,
    /// A holder spares its chunk table.
    ChunkTable,
    /// A device has no space.
    Space,
    /// A holder has refused shards for another reason. Reasons of later releases are read as this.
    #[serde(other)]
    Refused,
}

impl CodingPause {
    /// As people read it.
    pub fn words(self) -> &'static str {
        match self {
            Self::RebuildPaused => "rebuilds are paused",
            Self::Copies => "copies are missing or being moved",
            Self::Shards => "shards are missing or being moved",
            Self::NoRow => "some placement groups have no devices for this scheme yet",
            Self::ChunkTable => "the chunk table of a device is too full",
            Self::Space => "a device is too full",
            Self::Refused => "a device has rejected shards",
        }
    }
}

/// What data takes of a device.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Resource {
    /// Entries of its chunk table.
    ChunkTable,
    /// Bytes.
    #[serde(other)]
    Space,
}

impl Resource {
    /// As people read it.
    pub fn words(self) -> &'static str {
        match self {
            Self::ChunkTable => "chunk table",
            Self::Space => "space",
        }
    }
}

impl Assessment {
    /// The least of [`PoolAssessment::failures_survived`].
    pub fn failures_survived(&self) -> Option<u8> {
        self.pools.iter().filter_map(|pool| pool.failures_survived).min()
    }
}

impl SystemView {
    /// The facts about a storage pool.
    pub fn pool_assessment(&self, pool: StoragePoolId) -> Option<&PoolAssessment> {
        self.assessment.pools.iter().find(|own| own.pool == pool)
    }

    /// See [`PoolAssessment::coding`].
    pub fn pool_coding(&self, pool: StoragePoolId) -> Option<PoolCoding> {
        self.pool_assessment(pool)?.coding
    }

    /// The remedies of the alert at this place in [`Self::alerts`].
    pub fn remedies(&self, alert: usize) -> &[Remedy] {
        self.assessment.remedies.get(alert).map_or(&[], Vec::as_slice)
    }
}
