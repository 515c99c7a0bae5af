//! The decisions of a replicator. The daemon and the simulator share them. Roles and eras are decided by the managers.
//!
//! ```text
//!  source                                           target
//!  leader ──▶ relay ═════════ news ═══════════════▶ relay ──▶ leader
//!  leader ◀── relay ◀════════ news ════════════════ relay ◀── leader
//!  cut ─────▶ sender ◀═══════ questions ═══════════ receiver ──▶ landing volumes
//!                    ════════ answers ════════════▶
//! ```
//!
//! The receiver pulls, so the sender keeps no state and a lost connection costs only the unanswered questions. Both are futures that
//! need no runtime: they wait only for [`Volumes`] and for the [`receiver::Line`].

mod digests;
pub mod pace;
pub mod protocol;
pub mod receiver;
pub mod relay;
pub mod sender;
#[cfg(test)]
mod tests;

use bytes::Bytes;
use mdm_api::replication::TransferEvent;
use sdc_client::io::{IoError, IoOutput, IoRequest};

const BLOCK: u64 = sds_api::block::BLOCK_BYTES as u64;

/// The open volumes of a transfer, as they are stored: encrypted data stays encrypted.
pub trait Volumes {
    /// `volume` is a place in the transfer's list.
    fn submit(&self, volume: usize, request: IoRequest) -> impl Future<Output = Result<IoOutput, IoError>>;
}

async fn read(volumes: &impl Volumes, volume: usize, offset: u64, length: u64) -> Result<Bytes, IoError> {
    match volumes.submit(volume, IoRequest::Read { offset, length }).await? {
        IoOutput::Data(mut pieces) if pieces.len() == 1 => Ok(pieces.remove(0)),
        IoOutput::Data(pieces) => Ok(pieces.concat().into()),
        _ => Err(IoError::Protocol("a read gave no data")),
    }
}

/// The event that ends a transfer after this error of one of its volumes.
pub fn event_after(error: &IoError) -> TransferEvent {
    match error {
        IoError::Revoked | IoError::VolumeGone | IoError::Closed => TransferEvent::Interrupted,
        lasting => TransferEvent::Failed(lasting.to_string()),
    }
}
