//! An open volume, and what the cluster map allows on it. That is looked up once for each revision of the map, not for each request.

use mdm_api::epoch::{AttachGeneration, Revision, SnapSeq};
use mdm_api::ids::{KeyId, SdcId, VolumeId, VtreeId};
use mdm_api::layout::Layout;
use mdm_api::map::ClusterMap;
use mdm_api::model::AccessMode;
use mdm_api::placement::CHUNK_BYTES;
use sds_api::client::{CHANGED_CHUNKS_MAX, ClientError, ClientOperation, ClientRequest};
use sds_api::entry::WriteIdentity;

/// A volume that is open on a connection.
#[derive(Clone, Copy, Debug)]
pub(super) struct Handle {
    pub(super) volume: VolumeId,
    pub(super) sdc: SdcId,
    pub(super) generation: AttachGeneration,
    pub(super) access: AccessMode,
    /// The key that its ticket was signed under.
    pub(super) key: KeyId,
    /// What the map allowed at its last request.
    pub(super) last_rights: Option<Rights>,
}

/// The facts of mapping, volume and pool that a request is checked against.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Rights {
    /// The map that they were taken from.
    revision: Revision,
    is_read_only: bool,
    pub(crate) vtree: VtreeId,
    size_bytes: u64,
    pub(crate) snap_seq: SnapSeq,
    pub(crate) cut: Option<Revision>,
    layout: Layout,
}

impl Handle {
    /// I17: fails unless the mapping is in force, in the generation that the volume was opened under.
    pub(super) fn rights(&mut self, map: &ClusterMap) -> Result<Rights, ClientError> {
        if let Some(rights) = self.last_rights.filter(|rights| rights.revision == map.revision()) {
            return Ok(rights);
        }
        let mapping = map.mapping(self.volume, self.sdc).ok_or(ClientError::Fenced)?;
        if mapping.revoked || mapping.generation != self.generation {
            return Err(ClientError::Fenced);
        }
        let volume = map.volume(self.volume).filter(|volume| !volume.removing).ok_or(ClientError::Fenced)?;
        let layout = map.layout(volume).ok_or(ClientError::Retry)?;
        Ok(*self.last_rights.insert(Rights {
            revision: map.revision(),
            is_read_only: self.access == AccessMode::ReadOnly || mapping.access == AccessMode::ReadOnly,
            vtree: volume.vtree,
            size_bytes: volume.size_bytes,
            snap_seq: volume.snap_seq,
            cut: volume.cut,
            layout,
        }))
    }

    /// The same over every connection that the session ever has (I16).
    pub(super) fn identity(&self, operation: &ClientOperation) -> Option<WriteIdentity> {
        match operation {
            ClientOperation::Write { identity, .. }
            | ClientOperation::Zero { identity, .. }
            | ClientOperation::CompareWrite { identity, .. } => Some(WriteIdentity {
                volume: self.volume,
                sdc: self.sdc,
                session: self.generation,
                request: identity.request,
                oldest_unacked: identity.oldest_unacked,
            }),
            ClientOperation::Read { .. } | ClientOperation::Status { .. } | ClientOperation::Changed { .. } => None,
        }
    }
}

impl Rights {
    /// The bytes lie within the volume, the group is the one that keeps them, and the client may act on them.
    pub(super) fn check(&self, request: &ClientRequest) -> Result<(), ClientError> {
        let is_change = is_change(&request.operation);
        if is_change && self.is_read_only {
            return Err(ClientError::ReadOnly);
        }
        let (offset, length) = request.operation.range();
        let end = u64::from(offset) + u64::from(length);
        let start = request.chunk.index.checked_mul(CHUNK_BYTES).ok_or(ClientError::OutOfRange)?;
        let is_within = end <= CHUNK_BYTES && start.checked_add(end).is_some_and(|end| end <= self.size_bytes);
        let group = self.layout.group_of(request.chunk.index);
        if !is_within || request.chunk.vtree != self.vtree || request.pg != group {
            return Err(ClientError::OutOfRange);
        }
        if let ClientOperation::Changed { end, .. } = request.operation
            && end > self.layout.window_end(request.chunk.index, CHANGED_CHUNKS_MAX)
        {
            return Err(ClientError::OutOfRange);
        }
        if request.snap_seq > self.snap_seq {
            return Err(ClientError::Retry); // the map is behind the client's
        }
        if request.snap_seq < self.snap_seq && is_change {
            return Err(ClientError::StaleSnap(self.snap_seq)); // I18
        }
        Ok(())
    }
}

pub(crate) fn is_change(operation: &ClientOperation) -> bool {
    matches!(
        operation,
        ClientOperation::Write { .. } | ClientOperation::Zero { .. } | ClientOperation::CompareWrite { .. }
    )
}
