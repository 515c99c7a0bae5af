//! From a byte of a volume to the server that leads its placement group.

use mdm_api::config::PgConfig;
use mdm_api::epoch::{Epoch, SnapSeq, Term};
use mdm_api::ids::{PgId, SdcId, SdsId, VolumeId};
use mdm_api::layout::Layout;
use mdm_api::map::ClusterMap;
use mdm_api::model::AccessMode;

use crate::io::IoError;

/// What a session needs to know of its volume.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Geometry {
    /// The groups that keep it.
    pub layout: Layout,
    /// Its size in bytes.
    pub size_bytes: u64,
    /// The snapshot sequence that its writes carry.
    pub snap_seq: SnapSeq,
    /// Servers take no writes to it for the moment.
    pub is_held: bool,
}

impl Geometry {
    /// Reads it from the map.
    pub fn of(map: &ClusterMap, volume: VolumeId) -> Result<Self, IoError> {
        let volume = map.volume(volume).filter(|volume| !volume.removing).ok_or(IoError::VolumeGone)?;
        let pool = map.storage_pool(volume.pool).ok_or(IoError::VolumeGone)?;
        Ok(Self {
            layout: Layout::of(pool, volume).ok_or(IoError::UnknownPlacement(pool.placement_version))?,
            size_bytes: volume.size_bytes,
            snap_seq: volume.snap_seq,
            is_held: volume.cut.is_some(),
        })
    }

    /// The group that keeps a chunk.
    pub fn pg(&self, chunk: u64) -> PgId {
        self.layout.group_of(chunk)
    }
}

/// How a volume may be used by a client, by the map.
pub fn access(map: &ClusterMap, volume: VolumeId, sdc: SdcId) -> Option<AccessMode> {
    map.mapping(volume, sdc).filter(|mapping| !mapping.revoked).map(|mapping| mapping.access)
}

/// Where a group's requests go.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Route {
    /// The primary's server.
    pub sds: SdsId,
    /// The configuration it is from.
    pub epoch: Epoch,
    /// The appointment. Another one means another primary, or another process of it.
    pub term: Term,
}

/// The newest configuration that is known of a group: the map's, or a newer one to which a server redirected.
pub fn newest<'a>(map: &'a ClusterMap, pg: PgId, redirected: Option<&'a PgConfig>) -> Option<&'a PgConfig> {
    match (map.pg(pg), redirected) {
        (Some(map), Some(redirected)) if redirected.epoch > map.epoch => Some(redirected),
        (Some(map), _) => Some(map),
        (None, redirected) => redirected,
    }
}

/// Where the configuration sends requests; none while the group is unavailable or its primary's server is not in the map yet.
pub fn route(map: &ClusterMap, config: &PgConfig) -> Option<Route> {
    let device = map.device(config.primary?)?;
    Some(Route { sds: device.sds, epoch: config.epoch, term: config.term })
}

/// The servers whose secondaries may serve reads. A group with learners has none (I27), and a slow device serves none.
pub fn secondaries(map: &ClusterMap, config: &PgConfig) -> impl Iterator<Item = SdsId> {
    let members = config.isr.iter().filter(|member| config.primary != Some(**member) && config.learners.is_empty());
    members.filter_map(|member| map.device(*member).filter(|device| !device.slow.is_set()).map(|device| device.sds))
}
