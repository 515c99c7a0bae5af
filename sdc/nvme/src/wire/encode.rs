//! From PDUs to the bytes that wait for a socket.

use std::collections::VecDeque;
use std::io::IoSlice;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use crc32c::{crc32c, crc32c_append};

use super::{Digests, HAS_DATA_DIGEST, HAS_HEADER_DIGEST, IS_LAST_DATA, Pdu, kind};
use crate::limits::HOST_DATA_BYTES_MAX;

/// Up to this size, a copy costs less than another entry in the list of a write call.
const COPIED_BYTES_MAX: usize = 4096;

/// One direction of one connection. Read it as a [`Buf`].
#[derive(Debug, Default)]
pub struct Outbox {
    digests: Digests,
    /// These go before `tail`. None is empty.
    pieces: VecDeque<Bytes>,
    piece_bytes: usize,
    tail: BytesMut,
}

impl Outbox {
    /// Appends a PDU.
    pub fn push(&mut self, pdu: Pdu) {
        match pdu {
            Pdu::InitRequest(digests) => self.push_init(kind::INIT_REQUEST, digests, 0),
            Pdu::InitResponse(digests) => self.push_init(kind::INIT_RESPONSE, digests, HOST_DATA_BYTES_MAX as u32),
            Pdu::HostTermination(status) => self.push_termination(kind::HOST_TERMINATION, status),
            Pdu::TargetTermination(status) => self.push_termination(kind::TARGET_TERMINATION, status),
            Pdu::Command { command, data, .. } => {
                self.push_frame((kind::COMMAND, 0), self.digests, &command.0, &[data])
            }
            Pdu::Response(done) => {
                let mut fields = [0; 16];
                let mut out = &mut fields[..];
                out.put_u64_le(done.result);
                [done.head, done.queue, done.id, done.status.0 << 1]
                    .into_iter()
                    .for_each(|field| out.put_u16_le(field));
                self.push_frame((kind::RESPONSE, 0), self.digests, &fields, &[]);
            }
            Pdu::HostData { id, tag, offset, data, .. } => {
                let fields = transfer(id, tag, offset, data.len() as u32);
                self.push_frame((kind::HOST_DATA, 0), self.digests, &fields, &[data]);
            }
            Pdu::TargetData { id, data } => {
                let fields = transfer(id, 0, 0, data.iter().map(Bytes::len).sum::<usize>() as u32);
                self.push_frame((kind::TARGET_DATA, IS_LAST_DATA), self.digests, &fields, &data);
            }
            Pdu::ReadyToTransfer { id, tag, length } => {
                self.push_frame((kind::READY_TO_TRANSFER, 0), self.digests, &transfer(id, tag, 0, length), &[]);
            }
        }
    }

    fn push_init(&mut self, kind: u8, digests: Digests, limit: u32) {
        let mut fields = [0; 120];
        fields[3] = u8::from(digests.header) | u8::from(digests.data) << 1;
        fields[4..8].copy_from_slice(&limit.to_le_bytes());
        self.push_frame((kind, 0), Digests::default(), &fields, &[]);
        self.digests = digests;
    }

    fn push_termination(&mut self, kind: u8, status: u16) {
        self.push_frame((kind, 0), Digests::default(), &transfer(status, 0, 0, 0), &[]);
    }

    fn push_frame(&mut self, (kind, mut flags): (u8, u8), digests: Digests, fields: &[u8], data: &[Bytes]) {
        let data_bytes: usize = data.iter().map(Bytes::len).sum();
        let (header_bytes, has_data_digest) = (8 + fields.len(), digests.data && data_bytes > 0);
        let header_end = header_bytes + 4 * usize::from(digests.header);
        flags |= (u8::from(digests.header) * HAS_HEADER_DIGEST) | (u8::from(has_data_digest) * HAS_DATA_DIGEST);
        let start = self.tail.len();
        self.tail.put_slice(&[kind, flags, header_bytes as u8, if data_bytes > 0 { header_end as u8 } else { 0 }]);
        self.tail.put_u32_le((header_end + data_bytes + 4 * usize::from(has_data_digest)) as u32);
        self.tail.put_slice(fields);
        if digests.header {
            self.tail.put_u32_le(crc32c(&self.tail[start..]));
        }
        for piece in data {
            if piece.len() <= COPIED_BYTES_MAX {
                self.tail.put_slice(piece);
            } else {
                self.piece_bytes += self.tail.len() + piece.len();
                self.pieces
                    .extend([self.tail.split().freeze(), piece.clone()].into_iter().filter(|one| !one.is_empty()));
            }
        }
        if has_data_digest {
            self.tail.put_u32_le(data.iter().fold(0, |sum, piece| crc32c_append(sum, piece)));
        }
    }
}

fn transfer(id: u16, tag: u16, offset: u32, length: u32) -> [u8; 16] {
    (u128::from(id) | u128::from(tag) << 16 | u128::from(offset) << 32 | u128::from(length) << 64).to_le_bytes()
}

impl Buf for Outbox {
    fn remaining(&self) -> usize {
        self.piece_bytes + self.tail.len()
    }

    fn chunk(&self) -> &[u8] {
        self.pieces.front().map_or(&self.tail[..], |piece| &piece[..])
    }

    fn chunks_vectored<'a>(&'a self, slices: &mut [IoSlice<'a>]) -> usize {
        let all = self.pieces.iter().map(|piece| &piece[..]).chain([&self.tail[..]]).filter(|bytes| !bytes.is_empty());
        let mut count = 0;
        for (slice, bytes) in slices.iter_mut().zip(all) {
            (*slice, count) = (IoSlice::new(bytes), count + 1);
        }
        count
    }

    fn advance(&mut self, mut count: usize) {
        while let Some(piece) = self.pieces.front_mut().filter(|_| count > 0) {
            let taken = count.min(piece.len());
            piece.advance(taken);
            (count, self.piece_bytes) = (count - taken, self.piece_bytes - taken);
            if piece.is_empty() {
                self.pieces.pop_front();
            }
        }
        self.tail.advance(count);
    }
}
