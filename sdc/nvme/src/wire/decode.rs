//! From bytes to PDUs. A length is checked as soon as its eight bytes are there, before anything is allocated for it.

use bytes::{Buf, Bytes, BytesMut};
use crc32c::crc32c;

use super::{Digests, Fatal, HAS_DATA_DIGEST, HAS_HEADER_DIGEST, Pdu, kind};
use crate::command::{Command, Completion, Fields, Status};
use crate::limits::{CAPSULE_DATA_BYTES_MAX, HOST_DATA_BYTES_MAX, TRANSFER_BYTES_MAX};

/// A termination quotes at most this much of the faulty PDU.
const QUOTED_BYTES_MAX: usize = 152;

/// Reads one direction of one connection.
#[derive(Debug)]
pub struct Decoder {
    is_from_host: bool,
    /// Known after the first PDU.
    digests: Option<Digests>,
}

/// Where the parts of a PDU are.
struct Layout {
    header_bytes: usize,
    has_header_digest: bool,
    data: std::ops::Range<usize>,
    bytes: usize,
}

impl Decoder {
    /// For what a host sends.
    pub fn of_host() -> Self {
        Self { is_from_host: true, digests: None }
    }

    /// For what a target sends.
    pub fn of_target() -> Self {
        Self { is_from_host: false, digests: None }
    }

    /// Takes the first PDU out of the input, if all of it is there.
    pub fn decode(&mut self, input: &mut BytesMut) -> Result<Option<Pdu>, Fatal> {
        let Some(start) = input.first_chunk() else { return Ok(None) };
        let Layout { header_bytes, has_header_digest, data, bytes } = self.layout(start)?;
        if has_header_digest
            && input.len() >= header_bytes + 4
            && input.u32_at(header_bytes) != crc32c(&input[..header_bytes])
        {
            return Err(Fatal::HeaderDigest);
        }
        if input.len() < bytes {
            return Ok(None);
        }
        let is_damaged = data.end < bytes && input.u32_at(data.end) != crc32c(&input[data.clone()]);
        let pdu = self.read(&input[..header_bytes], &input[data], is_damaged)?;
        input.advance(bytes);
        Ok(Some(pdu))
    }

    fn layout(&self, start: &[u8; 8]) -> Result<Layout, Fatal> {
        let (header_bytes, data_max) = match (self.is_from_host, start[0]) {
            (true, kind::INIT_REQUEST) | (false, kind::INIT_RESPONSE) => (128, 0),
            (true, kind::HOST_TERMINATION) | (false, kind::TARGET_TERMINATION) => (24, QUOTED_BYTES_MAX),
            (true, kind::COMMAND) => (72, CAPSULE_DATA_BYTES_MAX),
            (true, kind::HOST_DATA) => (24, HOST_DATA_BYTES_MAX),
            (false, kind::RESPONSE | kind::READY_TO_TRANSFER) => (24, 0),
            (false, kind::TARGET_DATA) => (24, TRANSFER_BYTES_MAX),
            _ => return Err(Fatal::InvalidHeader),
        };
        let is_termination = matches!(start[0], kind::HOST_TERMINATION | kind::TARGET_TERMINATION);
        let digests = match (start[0], self.digests) {
            (kind::INIT_REQUEST | kind::INIT_RESPONSE, None) => Digests::default(),
            _ if is_termination => Digests::default(),
            (kind::INIT_REQUEST | kind::INIT_RESPONSE, Some(_)) | (_, None) => return Err(Fatal::OutOfSequence),
            (_, Some(digests)) => digests,
        };
        let (flags, bytes, header_end) =
            (start[1], start.u32_at(4) as usize, header_bytes + 4 * usize::from(digests.header));
        let has_data = bytes > header_end;
        let data_start = if has_data && !is_termination { usize::from(start[3]) } else { header_end };
        let data_end = bytes.saturating_sub(4 * usize::from(has_data && digests.data));
        if data_end.saturating_sub(data_start.max(header_end)) > data_max {
            return Err(Fatal::TooLong);
        }
        let fits_digests = (flags & HAS_HEADER_DIGEST != 0) == digests.header
            && (flags & HAS_DATA_DIGEST != 0) == (has_data && digests.data);
        if usize::from(start[2]) != header_bytes || !fits_digests || data_start < header_end || data_end < data_start {
            return Err(Fatal::InvalidHeader);
        }
        Ok(Layout { header_bytes, has_header_digest: digests.header, data: data_start..data_end, bytes })
    }

    /// Data is copied, so that a small write does not keep a large buffer alive.
    fn read(&mut self, header: &[u8], data: &[u8], is_damaged: bool) -> Result<Pdu, Fatal> {
        let (id, tag, offset, length) = (header.u16_at(8), header.u16_at(10), header.u32_at(12), header.u32_at(16));
        let data = Bytes::copy_from_slice(data);
        Ok(match header[0] {
            kind::INIT_REQUEST | kind::INIT_RESPONSE => {
                // The format version, and the alignment of data.
                if header.u16_at(8) != 0 || header[10] != 0 {
                    return Err(Fatal::Unsupported);
                }
                let digests = *self.digests.insert(Digests { header: header[11] & 1 != 0, data: header[11] & 2 != 0 });
                if self.is_from_host { Pdu::InitRequest(digests) } else { Pdu::InitResponse(digests) }
            }
            kind::HOST_TERMINATION => Pdu::HostTermination(id),
            kind::TARGET_TERMINATION => Pdu::TargetTermination(id),
            kind::COMMAND => Pdu::Command { command: Command(header.array(8)), data, is_damaged },
            kind::RESPONSE => Pdu::Response(Completion {
                result: header.u64_at(8),
                head: header.u16_at(16),
                queue: header.u16_at(18),
                id: header.u16_at(20),
                status: Status(header.u16_at(22) >> 1),
            }),
            kind::READY_TO_TRANSFER if offset == 0 => Pdu::ReadyToTransfer { id, tag, length },
            _ if data.is_empty() || length as usize != data.len() => return Err(Fatal::InvalidHeader),
            kind::HOST_DATA => Pdu::HostData { id, tag, offset, data, is_damaged },
            _ if offset != 0 || is_damaged => return Err(Fatal::DataOutOfRange),
            _ => Pdu::TargetData { id, data: vec![data] },
        })
    }
}
