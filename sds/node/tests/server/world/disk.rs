//! A disk in its bay: it answers at once, unless a test holds its operations back.

use std::ops::Range;

use bytes::Bytes;
use rig::PAGE;
use sds_store::io::{DiskDone, DiskOp, DiskRequest};

pub struct Disk {
    pub medium: rig::disk::Disk,
    /// Where it is, if not where it is looked for; or why it cannot be opened.
    pub place: Option<Result<String, String>>,
    /// From where on writes wait; none do if it is not set.
    pub holds_from: Option<u64>,
    is_stalled: bool,
}

impl Disk {
    pub fn blank(size: u64) -> Self {
        Self { medium: rig::disk::Disk::blank(size), place: None, holds_from: None, is_stalled: false }
    }

    /// A healthy disk with the same bytes.
    pub fn copy(&self) -> Self {
        Self { medium: self.medium.duplicate(), ..Self::blank(0) }
    }

    /// Blocks there that hold this become zeros; how many there were.
    pub fn lose(&mut self, place: Range<u64>, holds: impl Fn(u8) -> bool) -> usize {
        let visible = self.medium.duplicate();
        let lost = visible
            .held(place.start, place.end)
            .filter(|(_, block)| block[0] != 0 && block.iter().all(|byte| holds(*byte)));
        lost.map(|(number, _)| self.medium.overwrite(number * PAGE, &[0; 4096])).count()
    }

    /// The blocks that hold this byte on an older copy of the disk, and are lost here, are back.
    pub fn bring_back(&mut self, older: &Self, byte: u8) {
        for number in older.medium.pages_with(&[byte; 4096]) {
            if self.medium.read_page(number)[..] == [0; 4096] {
                self.medium.overwrite(number * PAGE, &[byte; 4096]);
            }
        }
    }

    /// Stalls, or answers what it was asked meanwhile.
    pub fn stall(&mut self, is_stalled: bool) -> Vec<DiskDone> {
        self.is_stalled = is_stalled;
        self.submit(Vec::new())
    }

    pub fn submit(&mut self, requests: Vec<DiskRequest>) -> Vec<DiskDone> {
        for mut request in requests {
            // A real disk keeps no buffer of the server, whose pool would have to allocate another one.
            if let DiskOp::Write { buffers, .. } = &mut request.op {
                *buffers = vec![Bytes::from(buffers.concat())];
            }
            self.medium.submit(request);
        }
        let is_free = |(request, _): &(DiskRequest, _)| {
            let is_held = |from| matches!(request.op, DiskOp::Write { offset, .. } if offset >= from);
            !self.is_stalled && !self.holds_from.is_some_and(is_held)
        };
        let mut done = Vec::new();
        while let Some(index) = self.medium.in_flight.iter().position(is_free) {
            done.push(self.medium.complete(index));
        }
        done
    }
}
