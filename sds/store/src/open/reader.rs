//! The reads of an opening.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;

use crate::io::{DiskDone, DiskError, DiskOp, DiskRequest, IoClass, OpId};
use crate::layout::PAGE;
use crate::limits::{OPEN_READ_BYTES, OPEN_READS, READ_TRIES};

/// Pieces of a wanted range, in order; `None` where the device could not deliver.
pub(super) type Parts = Vec<(u64, Option<Bytes>)>;

/// Reads ranges, several at a time, and hands them over in order. A range that fails is read again block by block, and a
/// block a few times: one that fails for good makes the copy suspect, and that may be the only one.
#[derive(Default)]
pub(super) struct Reader {
    wanted: VecDeque<(u64, u64)>,
    slots: VecDeque<Slot>,
    first_slot: u64,
    in_flight: BTreeMap<OpId, (u64, usize, u32)>,
    pub(super) next_op: u64,
    /// The first and the last block that could not be read.
    pub(super) unreadable: Option<[u64; 2]>,
}

struct Slot {
    offset: u64,
    parts: Vec<(u64, Option<Result<Bytes, DiskError>>)>,
}

impl Reader {
    pub(super) fn want(&mut self, offset: u64, length: u64) {
        self.wanted.extend((length > 0).then_some((offset, length)));
    }

    pub(super) fn pump(&mut self, out: &mut Vec<DiskRequest>) {
        while self.in_flight.len() < OPEN_READS
            && self.slots.len() < 2 * OPEN_READS
            && let Some((offset, whole)) = self.wanted.pop_front()
        {
            let length = whole.min(OPEN_READ_BYTES);
            if length < whole {
                self.wanted.push_front((offset + length, whole - length));
            }
            let slot = self.first_slot + self.slots.len() as u64;
            self.slots.push_back(Slot { offset, parts: vec![(length, None)] });
            self.send((slot, 0, 1), offset, length, out);
        }
    }

    /// `place`: which slot, which of its parts, and for the how manieth time.
    fn send(&mut self, place: (u64, usize, u32), offset: u64, length: u64, out: &mut Vec<DiskRequest>) {
        let id = OpId(self.next_op);
        self.next_op += 1;
        self.in_flight.insert(id, place);
        let op = DiskOp::Read { offset, length: length as u32 };
        out.push(DiskRequest { id, class: IoClass::Foreground, op });
    }

    pub(super) fn done(&mut self, done: DiskDone, out: &mut Vec<DiskRequest>) {
        let Some((number, part, tries)) = self.in_flight.remove(&done.id) else { return };
        let slot = &mut self.slots[(number - self.first_slot) as usize];
        let length = slot.parts[part].0;
        let result = done.result.and_then(|b| if b.len() as u64 == length { Ok(b) } else { Err(DiskError::Io) });
        if result.is_err() && length > PAGE {
            let (offset, count) = (slot.offset, length / PAGE);
            slot.parts = (0..count).map(|_| (PAGE, None)).collect();
            for index in 0..count {
                self.send((number, index as usize, 1), offset + index * PAGE, PAGE, out);
            }
            return;
        }
        if result.is_err() {
            let offset = slot.offset + part as u64 * PAGE;
            if tries < READ_TRIES {
                self.send((number, part, tries + 1), offset, length, out);
                return;
            }
            self.unreadable.get_or_insert([offset; 2])[1] = offset;
        }
        slot.parts[part].1 = Some(result);
        self.pump(out);
    }

    pub(super) fn next(&mut self) -> Option<(u64, Parts)> {
        if !self.slots.front()?.parts.iter().all(|(_, result)| result.is_some()) {
            return None;
        }
        let slot = self.slots.pop_front()?;
        self.first_slot += 1;
        let parts = slot.parts.into_iter().map(|(length, result)| (length, result.and_then(Result::ok)));
        Some((slot.offset, parts.collect()))
    }

    /// Nothing more is wanted; what is on its way still comes.
    pub(super) fn forget_wanted(&mut self) {
        self.wanted.clear();
    }

    /// What is wanted and not handed over yet.
    pub(super) fn left_bytes(&self) -> u64 {
        let in_slots = self.slots.iter().flat_map(|slot| &slot.parts).map(|(length, _)| length);
        self.wanted.iter().map(|(_, length)| length).chain(in_slots).sum()
    }

    pub(super) fn is_done(&self) -> bool {
        self.wanted.is_empty() && self.slots.is_empty()
    }
}

/// A block of a range that was read.
pub(super) fn block_at(start: u64, parts: &Parts, offset: u64, length: u64) -> Option<Bytes> {
    let mut at = start;
    for (part, bytes) in parts {
        if offset >= at && offset + length <= at + part {
            let from = (offset - at) as usize;
            return bytes.as_ref().map(|bytes| bytes.slice(from..from + length as usize));
        }
        at += part;
    }
    None
}
