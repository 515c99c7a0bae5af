//! Pieces: the parts of I/Os that go to one primary each, and where each of them stands.
//!
//! ```text
//!            window full                  snapshot switch pending
//!   Queued <------------- Ready --------------------------------> Held
//!      |                  ^ | \  \
//!      +------------------+ |  \  +--> Waiting(until)  no route, path closed, told to retry
//!            room           |   +----> Parked          its path is being opened
//!                           v
//!                         Sent --> completed, or Ready / Waiting / Held again
//! ```
//!
//! Always true: a piece is in the one structure that its state names; a change that was ever sent keeps its number until
//! it is answered (I16). A write without a number is `Passed` while a discard goes first; see `full_pool`.

use std::ops::Range;

use bytes::Bytes;
use mdm_api::epoch::{Nanos, RequestNumber};
use mdm_api::ids::{SdsId, VolumeId};
use mdm_api::placement::CHUNK_BYTES;
use sds_api::client::{Checksums, ClientOperation, RequestIdentity};
use sds_api::client_codec::piece_checksums;

use crate::io::IoId;

/// Place of a piece in the slab.
pub(super) type Slot = usize;

/// What a piece does.
#[derive(Debug)]
pub(super) enum Work {
    Read,
    Write {
        data: Bytes,
        checksums: Checksums,
    },
    CompareWrite {
        both: Bytes,
        checksum: u32,
    },
    Zero,
    /// A trim asks where its group has data, from the piece's chunk up to `end`. `is_list`: the last send asked about
    /// all of that. Otherwise it asked only about the piece's own bytes.
    Find {
        end: u64,
        is_list: bool,
    },
    Status {
        since: Option<VolumeId>,
    },
    Changed {
        end: u64,
        since: Option<VolumeId>,
    },
}

/// Where a piece stands.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum State {
    /// To be dispatched in this step.
    Ready,
    /// Its group's window is full.
    Queued,
    /// A change that waits for the switch to a newer snapshot sequence.
    Held,
    /// A write that waits for a later discard of its blocks.
    Passed,
    /// The volume is being opened on this server.
    Parked(SdsId),
    /// To be dispatched at this moment.
    Waiting(Nanos),
    /// On its way.
    Sent { sds: SdsId, tag: u64, at: Nanos, handle: u32 },
}

/// The tail of an earlier write, with which a piece begins. See `large_write`.
#[derive(Clone, Copy, Debug)]
pub(super) struct Joined {
    pub io: IoId,
    pub length: u32,
}

#[derive(Debug)]
pub(super) struct Piece {
    pub io: IoId,
    pub joined: Option<Joined>,
    /// Its place in the I/O's answer.
    pub index: usize,
    pub chunk: u64,
    /// The group's index in the pool.
    pub group: u32,
    pub offset: u32,
    pub length: u32,
    pub work: Work,
    /// When it was cut.
    pub since: Nanos,
    /// A change's number in its group, once it has one.
    pub number: Option<RequestNumber>,
    /// The watermark of its first send. No later send has a lower one.
    pub first_watermark: RequestNumber,
    /// It may have been ordered under the present snapshot sequence: it was sent and not answered.
    pub uncertain: bool,
    /// It was sent before.
    pub was_sent: bool,
    /// A send got no answer, so it may still reach a server.
    pub has_lost_send: bool,
    pub state: State,
    pub reader: super::local::Reader,
    /// How often it has waited for a secondary in this zone.
    pub zone_waits: u8,
    /// Times it was told to come again, since it last looked better.
    pub attempts: u32,
    /// Times it was sent again because no answer came, though its connection lived.
    pub resends: u32,
    /// Answers to it that were damaged.
    pub damaged: u32,
    /// Since when a server says that it is out of range.
    pub out_of_range_since: Option<Nanos>,
    /// Since when a server says that there is no space for it.
    pub no_space_since: Option<Nanos>,
}

impl Piece {
    /// True if it changes the volume.
    pub fn changes(&self) -> bool {
        matches!(self.work, Work::Write { .. } | Work::Zero | Work::CompareWrite { .. })
    }

    /// The I/Os that wait for it.
    pub fn ios(&self) -> impl Iterator<Item = IoId> + use<> {
        self.joined.map(|joined| joined.io).into_iter().chain([self.io])
    }

    /// Its bytes in the volume.
    pub fn bytes(&self) -> Range<u64> {
        let start = self.chunk * CHUNK_BYTES + u64::from(self.offset);
        start..start + u64::from(self.length)
    }

    /// The same change for some of its bytes. It must have no number.
    pub fn part(&self, bytes: Range<u64>) -> Self {
        let (skipped, length) = ((bytes.start - self.bytes().start) as u32, (bytes.end - bytes.start) as u32);
        let offset = self.offset + skipped;
        let work = match &self.work {
            // Bytes that changed in memory must not get good checksums (P3).
            Work::Write { data, checksums } => {
                let is_intact = piece_checksums(self.offset, [data]) == *checksums;
                let data = data.slice(skipped as usize..(skipped + length) as usize);
                let checksums =
                    piece_checksums(offset, [&data]).into_iter().map(|sum| sum ^ u32::from(!is_intact)).collect();
                Work::Write { data, checksums }
            }
            _ => Work::Zero,
        };
        Self { offset, length, work, ..*self }
    }

    /// What to ask of the server.
    ///
    /// # Panics
    /// If it is a change without a number.
    pub fn operation(&self, oldest_unacked: RequestNumber) -> ClientOperation {
        let (offset, length) = (self.offset, self.length);
        let identity = || RequestIdentity { request: self.number.expect("I16: a change has a number"), oldest_unacked };
        match &self.work {
            Work::Read => ClientOperation::Read { offset, length },
            Work::Status { since } => ClientOperation::Status { offset, length, since: *since },
            Work::Changed { end, since } => ClientOperation::Changed { end: *end, since: *since },
            Work::Find { end, is_list: true } => ClientOperation::Changed { end: *end, since: None },
            Work::Find { is_list: false, .. } => ClientOperation::Status { offset, length, since: None },
            Work::Zero => ClientOperation::Zero { identity: identity(), offset, length },
            Work::CompareWrite { both, checksum } => {
                ClientOperation::CompareWrite { identity: identity(), offset, checksum: *checksum, both: both.clone() }
            }
            Work::Write { data, checksums } => ClientOperation::Write {
                identity: identity(),
                offset,
                checksums: checksums.clone(),
                data: data.clone(),
            },
        }
    }
}

/// All pieces under way; slots are reused.
#[derive(Debug, Default)]
pub(super) struct Slab {
    pieces: Vec<Option<Piece>>,
    free: Vec<Slot>,
}

impl Slab {
    pub fn insert(&mut self, piece: Piece) -> Slot {
        match self.free.pop() {
            Some(slot) => {
                self.pieces[slot] = Some(piece);
                slot
            }
            None => {
                self.pieces.push(Some(piece));
                self.pieces.len() - 1
            }
        }
    }

    pub fn remove(&mut self, slot: Slot) -> Option<Piece> {
        let piece = self.pieces.get_mut(slot)?.take()?;
        self.free.push(slot);
        Some(piece)
    }

    pub fn get(&self, slot: Slot) -> Option<&Piece> {
        self.pieces.get(slot)?.as_ref()
    }

    pub fn get_mut(&mut self, slot: Slot) -> Option<&mut Piece> {
        self.pieces.get_mut(slot)?.as_mut()
    }

    pub fn iter(&self) -> impl Iterator<Item = (Slot, &Piece)> {
        self.pieces.iter().enumerate().filter_map(|(slot, piece)| piece.as_ref().map(|piece| (slot, piece)))
    }

    pub fn clear(&mut self) {
        self.pieces.clear();
        self.free.clear();
    }
}
