//! Flushes. Every answered write is durable, so a flush waits for nothing. It only tells the host that it has lost a write: ext4 learns
//! in no other way that its journal is incomplete.

use mdm_api::nvme::Rights;

use super::commands::Io;
use super::paths::Path;
use super::{Step, Target};
use crate::command::{Status, opcode};

/// After these, flushes fail until the host connects again.
const LOSSES: [Status; 3] = [Status::CAPACITY_EXCEEDED, Status::READ_ERROR, Status::INTERNAL_ERROR];
/// After these, flushes fail while the host may not write. The hosts of a cluster meet them in their normal work.
const REFUSALS: [Status; 2] = [Status::RESERVATION_CONFLICT, Status::WRITE_PROTECTED];

impl Path {
    /// Why a flush fails, if it does.
    pub(super) fn flush(&self, step: &Step<'_>) -> Option<Status> {
        let may_write = || {
            let rights = step.map.namespace(self.facts.volume).map(|own| own.reservation.rights(self.facts.host));
            rights == Some(Rights::ReadWrite) && !self.facts.is_read_only
        };
        self.write_failure.filter(|status| LOSSES.contains(status) || !may_write())
    }
}

impl Target {
    /// The host may send its flush over another of its paths.
    pub(super) fn note_failed_write(&mut self, io: &Io, status: Status) {
        let is_write = matches!(io.command.opcode(), opcode::WRITE | opcode::WRITE_ZEROES);
        if !is_write || !LOSSES.contains(&status) && !REFUSALS.contains(&status) {
            return;
        }
        let facts = self.paths.get(&io.path).map(|path| path.facts);
        for path in self.paths.values_mut().filter(|path| Some(path.facts) == facts) {
            path.write_failure = path.write_failure.filter(|earlier| LOSSES.contains(earlier)).or(Some(status));
        }
    }
}
