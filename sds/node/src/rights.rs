//! What the cluster map allows on an open volume. It is looked up once for each revision of the map, not for each request.

use mdm_api::epoch::{Revision, SnapSeq};
use mdm_api::ids::{StoragePoolId, VtreeId};
use mdm_api::map::ClusterMap;
use mdm_api::model::AccessMode;
use sds_api::client::ClientError;

use crate::clients::Handle;

/// The facts of mapping, volume and pool that a request is checked against.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Rights {
    /// The map that they were taken from.
    revision: Revision,
    pub(crate) is_read_only: bool,
    pub(crate) vtree: VtreeId,
    pub(crate) size_bytes: u64,
    pub(crate) snap_seq: SnapSeq,
    pub(crate) cut: Option<Revision>,
    pub(crate) pool: StoragePoolId,
    pub(crate) pg_count: u32,
}

impl Handle {
    /// I17: fails unless the mapping is in force, in the generation that the volume was opened under.
    pub(crate) fn rights(&mut self, map: &ClusterMap) -> Result<Rights, ClientError> {
        if let Some(rights) = self.last_rights.filter(|rights| rights.revision == map.revision()) {
            return Ok(rights);
        }
        let mapping = map.mapping(self.volume, self.sdc).ok_or(ClientError::Fenced)?;
        if mapping.revoked || mapping.generation != self.generation {
            return Err(ClientError::Fenced);
        }
        let volume = map.volume(self.volume).filter(|volume| !volume.removing).ok_or(ClientError::Fenced)?;
        let pool = map.storage_pool(volume.pool).ok_or(ClientError::Retry)?;
        Ok(*self.last_rights.insert(Rights {
            revision: map.revision(),
            is_read_only: self.access == AccessMode::ReadOnly || mapping.access == AccessMode::ReadOnly,
            vtree: volume.vtree,
            size_bytes: volume.size_bytes,
            snap_seq: volume.snap_seq,
            cut: volume.cut,
            pool: pool.id,
            pg_count: pool.pg_count,
        }))
    }
}
