//! Protocol data units (PDUs): what travels on one TCP connection, which is one queue.
//!
//! Every PDU begins with type, flags, header length, data offset (1 byte each) and whole length (4 bytes). Digests are CRC32C.

mod decode;
mod encode;
#[cfg(test)]
mod tests;

use bytes::Bytes;

pub use decode::Decoder;
pub use encode::Outbox;

use crate::command::{Command, Completion};

mod kind {
    pub(super) const INIT_REQUEST: u8 = 0;
    pub(super) const INIT_RESPONSE: u8 = 1;
    pub(super) const HOST_TERMINATION: u8 = 2;
    pub(super) const TARGET_TERMINATION: u8 = 3;
    pub(super) const COMMAND: u8 = 4;
    pub(super) const RESPONSE: u8 = 5;
    pub(super) const HOST_DATA: u8 = 6;
    pub(super) const TARGET_DATA: u8 = 7;
    pub(super) const READY_TO_TRANSFER: u8 = 9;
}

const HAS_HEADER_DIGEST: u8 = 1;
const HAS_DATA_DIGEST: u8 = 2;
const IS_LAST_DATA: u8 = 4;

/// Which checksums a connection uses. The host chooses.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Digests {
    pub header: bool,
    pub data: bool,
}

/// An error that ends a connection, with its number in NVMe.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Fatal {
    #[error("a header has an invalid field")]
    InvalidHeader = 1,
    #[error("a PDU is out of sequence")]
    OutOfSequence = 2,
    #[error("a header does not match its digest")]
    HeaderDigest = 3,
    #[error("data is outside the requested range")]
    DataOutOfRange = 4,
    #[error("a PDU is too long")]
    TooLong = 5,
    #[error("a parameter is not supported")]
    Unsupported = 6,
}

/// One PDU. `is_damaged`: its data does not match its digest.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Pdu {
    InitRequest(Digests),
    InitResponse(Digests),
    /// The number of a [`Fatal`].
    HostTermination(u16),
    TargetTermination(u16),
    Command {
        command: Command,
        data: Bytes,
        is_damaged: bool,
    },
    Response(Completion),
    HostData {
        id: u16,
        tag: u16,
        offset: u32,
        data: Bytes,
        is_damaged: bool,
    },
    /// All data of a command.
    TargetData {
        id: u16,
        data: Vec<Bytes>,
    },
    /// Asks for all data of a command.
    ReadyToTransfer {
        id: u16,
        tag: u16,
        length: u32,
    },
}
