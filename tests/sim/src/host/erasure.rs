//! The erasure of a removed disk, as `sds/src/erase.rs` does it: in pieces, and the first page last.

use mdm_api::erasure::ErasureProgress;
use sds_node::DiskToErase;

use crate::clock::{MS, Time};
use crate::core::Core;
use crate::disk::{Disk, PAGE};

const PIECES: u64 = 8;
/// Long enough for faults to meet an erasure.
pub const PIECE_TIME: Time = 100 * MS;

pub struct Erasure {
    pub target: DiskToErase,
    next_page: u64,
}

impl Erasure {
    pub fn new(target: DiskToErase) -> Self {
        Self { target, next_page: 1 }
    }

    /// Zeroes the next piece, unless the disk is silent or still works for the closed device.
    pub fn step(&mut self, core: &mut Core, disk: &mut Disk) -> ErasureProgress {
        if disk.is_busy() || disk.condition.hangs || disk.condition.silent_until > core.now {
            return ErasureProgress::Zeroed((self.next_page - 1) * PAGE);
        }
        if self.next_page == 1 && !disk.first_page().is_ok_and(|page| self.target.is_for(&page)) {
            return ErasureProgress::Failed;
        }
        let device = self.target.device;
        if let Some(pg) = core.watch.group_on(device) {
            core.watch
                .fail(core.now, format!("I46: device {device} is erased, although {pg} has a copy or a shard on it"));
        }
        let pages = disk.size() / PAGE;
        let is_last = self.next_page >= pages;
        let piece = if is_last { 0..1 } else { self.next_page..pages.min(self.next_page + pages / PIECES) };
        self.next_page = piece.end;
        match disk.zero(piece) {
            Err(_) => ErasureProgress::Failed,
            Ok(()) if is_last => {
                core.trace.line(core.now, || format!("the disk of device {device} is erased"));
                ErasureProgress::Done
            }
            Ok(()) => ErasureProgress::Zeroed((self.next_page - 1) * PAGE),
        }
    }
}
