//! A volume as the NBD server sees it.

use std::sync::LazyLock;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use mdm_api::ids::VtreeId;
use mdm_api::model::{AccessMode, Limits, MOVE_LABEL, Volume as VolumeRecord, WHEN_FULL_FAIL, WHEN_FULL_LABEL};
use sdc_client::io::IoError;
use sdc_client::limits::{IO_BYTES_MAX, STATUS_BYTES_MAX};
use sdc_client::runtime::Volume;
use sdc_client::session::{NoSpacePolicy, Policy};
use sdc_nbd::export::{Export, ExportError, Extent, Piece, Zeroing};
use tokio::runtime::Handle;

use crate::content::Content;
use crate::limiter::Limiter;
use crate::metrics::IoMetrics;

const BLOCK: u64 = 4096;
/// Zeros that are written where a client insists that the space stays taken. Never written to, so they take no memory.
static ZEROS: LazyLock<Bytes> = LazyLock::new(|| Bytes::from(vec![0; IO_BYTES_MAX]));

/// An open volume behind an export.
pub struct VolumeExport {
    content: Content,
    /// Changes when the volume is moved.
    vtree: AtomicU64,
    is_copy: bool,
    policy: Policy,
    limiter: Limiter,
    metrics: IoMetrics,
    runtime: Handle,
}

impl VolumeExport {
    /// Serves a volume under its mapping's limits, in the present tokio runtime.
    pub fn new(content: Content, record: &VolumeRecord, limits: Limits, metrics: IoMetrics) -> Self {
        let (vtree, is_copy, policy) = (AtomicU64::new(record.vtree.0), is_copy(record), policy(record));
        Self { content, vtree, is_copy, policy, limiter: Limiter::new(limits), metrics, runtime: Handle::current() }
    }

    pub fn volume(&self) -> &Volume {
        self.content.volume()
    }

    /// True if they share layers: one is a copy of the other, or both are of a third one.
    pub fn is_related(&self, other: &Self) -> bool {
        let vtree = |export: &Self| export.vtree.load(Ordering::Relaxed);
        vtree(self) == vtree(other) && self.volume().id() != other.volume().id()
    }

    /// False for the copy of a volume that is being moved: it is as its clients have stored it, so nobody is to see it.
    pub fn is_served(&self) -> bool {
        !self.is_copy
    }

    /// How it was opened.
    pub fn policy(&self) -> Policy {
        self.policy
    }

    /// The volume belongs to this tree.
    pub fn set_tree(&self, vtree: VtreeId) {
        self.vtree.store(vtree.0, Ordering::Relaxed);
    }

    /// Changes the limits.
    pub fn set_limits(&self, limits: Limits) {
        self.limiter.set(limits);
    }

    /// Whole blocks within a range: what may be thrown away without touching what is beside it.
    fn whole_blocks(offset: u64, length: u64) -> Option<(u64, u64)> {
        let first = offset.next_multiple_of(BLOCK);
        let end = (offset + length) / BLOCK * BLOCK;
        (first < end).then(|| (first, end - first))
    }
}

/// True if the volume is there to take the place of another one.
pub fn is_copy(record: &VolumeRecord) -> bool {
    record.labels.contains_key(MOVE_LABEL)
}

/// How a volume is opened, as its labels say.
pub fn policy(record: &VolumeRecord) -> Policy {
    let fails = record.labels.get(WHEN_FULL_LABEL).is_some_and(|value| value == WHEN_FULL_FAIL);
    Policy { no_space: if fails { NoSpacePolicy::Fail } else { NoSpacePolicy::Hold }, ..Policy::default() }
}

/// Cuts a range into the largest writes that a volume takes, whose chunks are then written side by side.
fn largest_writes(offset: u64, length: u64) -> impl Iterator<Item = (u64, usize)> {
    const STEP: u64 = IO_BYTES_MAX as u64;
    let end = offset + length;
    // They begin where chunks begin, so that no chunk is written in two parts.
    let next = move |at: &u64| Some((at / STEP + 1) * STEP).filter(|next| *next < end);
    std::iter::successors(Some(offset), next).map(move |at| (at, (end.min((at / STEP + 1) * STEP) - at) as usize))
}

fn nbd_error(error: IoError) -> ExportError {
    match error {
        IoError::OutOfRange { .. } => ExportError::Invalid,
        IoError::TooLong(_) => ExportError::Overflow,
        IoError::ReadOnly => ExportError::NotPermitted,
        IoError::NoSpace => ExportError::NoSpace,
        // The daemon is shutting down; a client that can wait retries with the next one.
        IoError::Closed => ExportError::ShuttingDown,
        // Definitive: P8 for a mapping that was taken away, P3 for blocks without a good copy.
        IoError::Busy
        | IoError::Revoked
        | IoError::VolumeGone
        | IoError::Medium
        | IoError::Damaged
        | IoError::TimedOut
        | IoError::Protocol(_)
        | IoError::UnknownPlacement(_) => ExportError::Io,
    }
}

impl Export for VolumeExport {
    fn size_bytes(&self) -> u64 {
        self.content.size_bytes()
    }

    fn read_only(&self) -> bool {
        self.volume().access() == AccessMode::ReadOnly
    }

    fn runtime(&self) -> Option<&Handle> {
        Some(&self.runtime)
    }

    async fn read(&self, offset: u64, length: u32, pieces: &mut Vec<Piece>) -> Result<(), ExportError> {
        let waited = self.limiter.admit_timed(u64::from(length), None).await;
        let timer = self.metrics.read(u64::from(length)).after_limits(waited);
        let data = self.content.read(offset, u64::from(length)).await.map_err(nbd_error)?;
        pieces.extend(data.into_iter().map(Piece::Data));
        timer.done();
        Ok(())
    }

    async fn write(&self, offset: u64, data: Bytes) -> Result<(), ExportError> {
        let waited = self.limiter.admit_timed(data.len() as u64, Some(offset..offset + data.len() as u64)).await;
        let timer = self.metrics.write(data.len() as u64).after_limits(waited);
        self.content.write(offset, data).await.map_err(nbd_error)?;
        timer.done();
        Ok(())
    }

    async fn write_zeroes(&self, offset: u64, length: u64, how: Zeroing) -> Result<(), ExportError> {
        self.limiter.admit(0, Some(offset..offset + length)).await;
        if !how.keep_allocated {
            return self.content.zero(offset, length).await.map_err(nbd_error);
        }
        if how.fast_only {
            // Taking space means writing, which is no faster than the client could do itself.
            return Err(ExportError::NotSupported);
        }
        for (offset, length) in largest_writes(offset, length) {
            self.write(offset, ZEROS.slice(..length)).await?;
        }
        Ok(())
    }

    async fn trim(&self, offset: u64, length: u64) -> Result<(), ExportError> {
        self.limiter.admit(0, Some(offset..offset + length)).await;
        match Self::whole_blocks(offset, length) {
            Some((offset, length)) => self.content.zero(offset, length).await.map_err(nbd_error),
            None => Ok(()),
        }
    }

    async fn flush(&self) -> Result<(), ExportError> {
        self.content.flush().await.map_err(nbd_error)
    }

    async fn cache(&self, offset: u64, length: u64) -> Result<(), ExportError> {
        // A hint to have the range at hand: reading it brings it into the servers' caches, as far as they have some.
        let length = length.min(IO_BYTES_MAX as u64);
        self.content.read(offset, length).await.map(drop).map_err(nbd_error)
    }

    async fn block_status(&self, offset: u64, length: u64, extents: &mut Vec<Extent>) -> Result<(), ExportError> {
        let length = length.min(STATUS_BYTES_MAX - BLOCK);
        let blocks = self.content.status(offset, length).await.map_err(nbd_error)?;
        let runs = runs(offset, length, &blocks);
        extents.extend(runs.map(|(length, holds_data)| Extent { length, hole: !holds_data, zero: !holds_data }));
        Ok(())
    }

    async fn differences(&self, other: &Self, offset: u64, length: u64) -> Result<Vec<(u64, bool)>, ExportError> {
        let length = length.min(STATUS_BYTES_MAX - BLOCK);
        let blocks = self.content.differences(&other.content, offset, length).await.map_err(nbd_error)?;
        Ok(runs(offset, length, &blocks).collect())
    }
}

/// What is said of each block that a range touches, as runs of bytes of the range.
fn runs(offset: u64, length: u64, blocks: &[bool]) -> impl Iterator<Item = (u64, bool)> {
    let (end, mut at) = (offset + length, offset);
    blocks.chunk_by(|one, next| one == next).map(move |run| {
        let next = ((at / BLOCK + run.len() as u64) * BLOCK).min(end);
        (next - std::mem::replace(&mut at, next), run[0])
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn extents_cover_the_range_that_was_asked_for_and_no_more() {
        let extents: Vec<(u64, bool)> = runs(100, 3 * 4096, &[true, true, false, false]).collect();
        assert_eq!(extents, [(2 * 4096 - 100, true), (4096 + 100, false)]);
    }

    #[test]
    fn zeros_that_keep_their_space_are_written_many_chunks_at_once() {
        let writes: Vec<(u64, usize)> = largest_writes(4096, 4 << 30).collect();
        assert_eq!(writes.len(), 129);
        assert_eq!(writes[..2], [(4096, (32 << 20) - 4096), (32 << 20, 32 << 20)]);
        assert_eq!(writes[128], (4 << 30, 4096));
        assert_eq!(largest_writes(5, 7).collect::<Vec<_>>(), [(5, 7)]);
    }

    #[test]
    fn a_trim_never_touches_what_is_beside_it() {
        assert_eq!(VolumeExport::whole_blocks(1, 4095), None);
        assert_eq!(VolumeExport::whole_blocks(1, 3 * 4096), Some((4096, 2 * 4096)));
        assert_eq!(VolumeExport::whole_blocks(0, 4096), Some((0, 4096)));
    }
}
