//! An open volume: its content, under the limits of its mapping, with metrics. Front ends such as NBD adapt these methods.

use std::sync::LazyLock;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use mdm_api::ids::VtreeId;
use mdm_api::model::{AccessMode, Limits, MOVE_LABEL, Volume as VolumeRecord, WHEN_FULL_FAIL, WHEN_FULL_LABEL};
use mdm_api::replication::Part;
use mdm_api::zeros::is_zeros;
use sdc_client::io::IoError;
use sdc_client::limits::{IO_BYTES_MAX, STATUS_BYTES_MAX};
use sdc_client::runtime::Volume;
use sdc_client::session::{NoSpacePolicy, Policy};
use tokio::runtime::Handle;

use crate::BLOCK;
use crate::content::Content;
use crate::limiter::Limiter;
use crate::metrics::IoMetrics;

/// For [`OpenVolume::write_zeros`]. These pages are never written, so they take no memory.
static ZEROS: LazyLock<Bytes> = LazyLock::new(|| Bytes::from(vec![0; IO_BYTES_MAX]));

/// A volume that is open on this host. Requests may have any alignment, and may run side by side. Overlapping changes take effect in
/// the order of their calls.
pub struct OpenVolume {
    content: Content,
    /// Changes when the volume is moved.
    vtree: AtomicU64,
    is_copy: bool,
    policy: Policy,
    limiter: Limiter,
    metrics: IoMetrics,
    runtime: Handle,
}

impl OpenVolume {
    /// Puts content under the limits of a mapping, in the present tokio runtime.
    pub fn new(content: Content, record: &VolumeRecord, limits: Limits, metrics: IoMetrics) -> Self {
        let (vtree, is_copy, policy) = (AtomicU64::new(record.vtree.0), is_copy(record), policy(record));
        Self { content, vtree, is_copy, policy, limiter: Limiter::new(limits), metrics, runtime: Handle::current() }
    }

    /// The volume as it is stored: without decryption, limits or metrics.
    pub fn stored(&self) -> &Volume {
        self.content.volume()
    }

    /// The size for users. An encrypted volume hides its header.
    pub fn size_bytes(&self) -> u64 {
        self.content.size_bytes()
    }

    pub fn is_read_only(&self) -> bool {
        self.stored().access() == AccessMode::ReadOnly
    }

    /// The runtime that does its I/O. A request that runs there wakes no other thread.
    pub fn runtime(&self) -> &Handle {
        &self.runtime
    }

    /// True if they share layers: one is a snapshot of the other, or both are of a third one.
    pub fn is_related(&self, other: &Self) -> bool {
        let vtree = |volume: &Self| volume.vtree.load(Ordering::Relaxed);
        vtree(self) == vtree(other) && self.stored().id() != other.stored().id()
    }

    /// True for the target of a move. It is not decrypted, so a front end must not serve it.
    pub fn is_copy(&self) -> bool {
        self.is_copy
    }

    /// The policy with which it was opened.
    pub fn policy(&self) -> Policy {
        self.policy
    }

    /// Notes the tree to which the volume belongs now.
    pub fn set_tree(&self, vtree: VtreeId) {
        self.vtree.store(vtree.0, Ordering::Relaxed);
    }

    /// Changes the limits, also for requests that wait.
    pub fn set_limits(&self, limits: Limits) {
        self.limiter.set(limits);
    }

    /// Returns the data as consecutive pieces.
    pub async fn read(&self, offset: u64, length: u64) -> Result<Vec<Bytes>, IoError> {
        self.check_range(offset, length)?;
        let waited = self.limiter.admit_timed(length, None).await;
        let timer = self.metrics.read(length).after_limits(waited);
        let data = self.content.read(offset, length).await?;
        timer.done();
        Ok(data)
    }

    /// The data is durable when this returns. A write of zeros that covers a block takes no space.
    pub async fn write(&self, offset: u64, data: Bytes) -> Result<(), IoError> {
        let length = data.len() as u64;
        self.check_range(offset, length)?;
        let waited = self.limiter.admit_timed(length, Some(offset..offset + length)).await;
        let timer = self.metrics.write(length).after_limits(waited);
        if is_zeros(&data) && whole_blocks(offset, length).is_some() {
            self.content.zero(offset, length).await?;
        } else {
            self.content.write(offset, data).await?;
        }
        timer.done();
        Ok(())
    }

    /// See [`IoRequest::CompareWrite`](sdc_client::io::IoRequest::CompareWrite). An encrypted volume refuses it.
    pub async fn compare_write(&self, offset: u64, expected: Bytes, data: Bytes) -> Result<(), IoError> {
        if self.content.is_encrypted() {
            return Err(IoError::Protocol("an encrypted volume has no compare-and-write"));
        }
        self.admit_change(offset, data.len() as u64).await?;
        self.stored().compare_write(offset, expected, data).await
    }

    /// Makes a range read as zeros, and frees the space of its whole blocks.
    pub async fn zero(&self, offset: u64, length: u64) -> Result<(), IoError> {
        self.admit_change(offset, length).await?;
        self.content.zero(offset, length).await
    }

    /// Makes a range read as zeros. Its blocks with data keep their space, and its holes stay holes.
    pub async fn write_zeros(&self, offset: u64, length: u64) -> Result<(), IoError> {
        self.admit_change(offset, length).await?;
        for (offset, length) in largest_writes(offset, length) {
            let (mut at, end) = (offset, offset + length as u64);
            while at < end {
                // A write may overtake the answer. So the holes are zeroed too.
                for (length, holds_data) in self.allocation(at, end - at).await? {
                    if holds_data {
                        self.limiter.admit(length, Some(at..at + length)).await;
                        self.content.write(at, ZEROS.slice(..length as usize)).await?;
                    } else {
                        self.content.zero(at, length).await?;
                    }
                    at += length;
                }
            }
        }
        Ok(())
    }

    /// Frees the whole blocks of a range, and leaves its ends as they are.
    pub async fn trim(&self, offset: u64, length: u64) -> Result<(), IoError> {
        self.admit_change(offset, length).await?;
        match whole_blocks(offset, length) {
            Some((offset, length)) => self.content.zero(offset, length).await,
            None => Ok(()),
        }
    }

    /// Returns when all earlier changes have been answered.
    pub async fn flush(&self) -> Result<(), IoError> {
        self.content.flush().await
    }

    /// Reads the start of a range into the servers' caches, as far as they have some.
    pub async fn prefetch(&self, offset: u64, length: u64) -> Result<(), IoError> {
        self.check_range(offset, length)?;
        self.content.read(offset, length.min(IO_BYTES_MAX as u64)).await.map(drop)
    }

    /// Runs of bytes from `offset` on, each with whether it holds data. They may cover only the start of a long range.
    pub async fn allocation(&self, offset: u64, length: u64) -> Result<Vec<(u64, bool)>, IoError> {
        self.check_range(offset, length)?;
        let length = length.min(STATUS_BYTES_MAX - BLOCK);
        Ok(runs(offset, length, &self.content.status(offset, length).await?).collect())
    }

    /// As [`Self::allocation`], but with whether a run may differ from a related volume.
    pub async fn differences(&self, other: &Self, offset: u64, length: u64) -> Result<Vec<(u64, bool)>, IoError> {
        self.check_range(offset, length)?;
        let length = length.min(STATUS_BYTES_MAX - BLOCK);
        Ok(runs(offset, length, &self.content.differences(&other.content, offset, length).await?).collect())
    }

    /// A change without data counts as one request.
    async fn admit_change(&self, offset: u64, length: u64) -> Result<(), IoError> {
        self.check_range(offset, length)?;
        self.limiter.admit(0, Some(offset..offset + length)).await;
        Ok(())
    }

    fn check_range(&self, offset: u64, length: u64) -> Result<(), IoError> {
        let size = self.size_bytes();
        match offset.checked_add(length) {
            Some(end) if end <= size => Ok(()),
            _ => Err(IoError::OutOfRange { offset, length, size }),
        }
    }
}

/// True if the volume is there to take the place of another one.
pub fn is_copy(record: &VolumeRecord) -> bool {
    record.labels.contains_key(MOVE_LABEL)
}

/// How a volume is opened, as its labels say.
pub fn policy(record: &VolumeRecord) -> Policy {
    // A job or a replicator must not take the space that its users' writes wait for.
    let fails = record.job.is_some()
        || record.is_replica(Part::Landing)
        || record.labels.get(WHEN_FULL_LABEL).is_some_and(|value| value == WHEN_FULL_FAIL);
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

/// The offset and length of the whole blocks within a range.
fn whole_blocks(offset: u64, length: u64) -> Option<(u64, u64)> {
    let first = offset.next_multiple_of(BLOCK);
    let end = (offset + length) / BLOCK * BLOCK;
    (first < end).then(|| (first, end - first))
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
        assert_eq!(whole_blocks(1, 4095), None);
        assert_eq!(whole_blocks(1, 3 * 4096), Some((4096, 2 * 4096)));
        assert_eq!(whole_blocks(0, 4096), Some((0, 4096)));
    }
}
