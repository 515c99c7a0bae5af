//! Adapts an open volume to the NBD server.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Instant;

use bytes::Bytes;
use sdc_client::io::IoError;
use sdc_nbd::attach::Attacher;
use sdc_nbd::export::{Export, ExportError, Extent, Piece, Zeroing};
use sdc_volume::volume::OpenVolume;
use tokio::runtime::Handle;
use tokio::sync::Mutex;

/// An open volume behind an export.
pub struct VolumeExport {
    open: Arc<OpenVolume>,
    has_ended: AtomicBool,
    /// Knows the volume's block device. It is unset while this host can make none.
    attacher: Arc<OnceLock<Attacher>>,
    /// Held while the device is prepared for a failed write.
    failing: Mutex<()>,
}

impl From<Arc<OpenVolume>> for VolumeExport {
    fn from(volume: Arc<OpenVolume>) -> Self {
        Self::with_devices(volume, Arc::default())
    }
}

impl VolumeExport {
    pub(crate) fn with_devices(volume: Arc<OpenVolume>, attacher: Arc<OnceLock<Attacher>>) -> Self {
        Self { open: volume, has_ended: AtomicBool::new(false), attacher, failing: Mutex::default() }
    }

    /// The volume behind it.
    pub fn volume(&self) -> &OpenVolume {
        &self.open
    }

    /// True from before the first error that the end of its session causes.
    pub(crate) fn has_ended(&self) -> bool {
        self.has_ended.load(Ordering::SeqCst)
    }

    pub(crate) fn note_end(&self) {
        self.has_ended.store(true, Ordering::SeqCst);
    }

    fn failed(&self, error: IoError) -> ExportError {
        if matches!(error, IoError::Revoked | IoError::VolumeGone) {
            self.note_end();
        }
        nbd_error(error)
    }

    /// Carries out a write. If it fails, the volume's block device learns that first.
    async fn change(&self, write: impl Future<Output = Result<(), IoError>>) -> Result<(), ExportError> {
        let begun = Instant::now();
        let Err(error) = write.await else { return Ok(()) };
        let error = self.failed(error);
        // After `ShuttingDown`, the write is sent again.
        if let Some(attacher) = self.attacher.get().filter(|_| error != ExportError::ShuttingDown) {
            let (_turn, volume) = (self.failing.lock().await, self.open.stored().id());
            if let Err(error) = attacher.prepare_for_failed_write(volume.0, begun).await {
                tracing::error!(%volume, %error, "cannot record that a write of the block device has failed");
            }
        }
        Err(error)
    }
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
        | IoError::Miscompare
        | IoError::TimedOut
        | IoError::Protocol(_)
        | IoError::UnknownPlacement(_) => ExportError::Io,
    }
}

impl Export for VolumeExport {
    fn size_bytes(&self) -> u64 {
        self.open.size_bytes()
    }

    fn read_only(&self) -> bool {
        self.open.is_read_only()
    }

    fn runtime(&self) -> Option<&Handle> {
        Some(self.open.runtime())
    }

    async fn read(&self, offset: u64, length: u32, pieces: &mut Vec<Piece>) -> Result<(), ExportError> {
        let data = self.open.read(offset, u64::from(length)).await.map_err(|error| self.failed(error))?;
        pieces.extend(data.into_iter().map(Piece::Data));
        Ok(())
    }

    async fn write(&self, offset: u64, data: Bytes) -> Result<(), ExportError> {
        self.change(self.open.write(offset, data)).await
    }

    async fn write_zeroes(&self, offset: u64, length: u64, how: Zeroing) -> Result<(), ExportError> {
        match (how.keep_allocated, how.fast_only) {
            (false, _) => self.change(self.open.zero(offset, length)).await,
            (true, false) => self.change(self.open.write_zeros(offset, length)).await,
            // Keeping space means writing, which is no faster than the client could do itself.
            (true, true) => Err(ExportError::NotSupported),
        }
    }

    async fn trim(&self, offset: u64, length: u64) -> Result<(), ExportError> {
        self.open.trim(offset, length).await.map_err(|error| self.failed(error))
    }

    async fn flush(&self) -> Result<(), ExportError> {
        self.open.flush().await.map_err(|error| self.failed(error))
    }

    /// Every answered write is durable, so this waits for nothing.
    async fn flush_device(&self) -> Result<(), ExportError> {
        let has_failed =
            self.attacher.get().is_some_and(|attacher| attacher.has_failed_write(self.open.stored().id().0));
        if has_failed { Err(ExportError::Io) } else { Ok(()) }
    }

    async fn cache(&self, offset: u64, length: u64) -> Result<(), ExportError> {
        self.open.prefetch(offset, length).await.map_err(|error| self.failed(error))
    }

    async fn block_status(&self, offset: u64, length: u64, extents: &mut Vec<Extent>) -> Result<(), ExportError> {
        let runs = self.open.allocation(offset, length).await.map_err(|error| self.failed(error))?.into_iter();
        extents.extend(runs.map(|(length, holds_data)| Extent { length, hole: !holds_data, zero: !holds_data }));
        Ok(())
    }

    async fn differences(&self, other: &Self, offset: u64, length: u64) -> Result<Vec<(u64, bool)>, ExportError> {
        self.open.differences(&other.open, offset, length).await.map_err(|error| self.failed(error))
    }
}
