//! The memory for the data of commands.
//!
//! Always true: each path has a share that no other can take. Beyond that, it borrows only as much as it has completed
//! in about the last second. So a volume whose commands wait takes nothing more from the others.

use sdc_client::io::IoId;

use super::paths::PathKey;
use super::{ConnectionId, Target};
use crate::command::{Command, opcode};
use crate::limits::{OWN_BYTES, PATH_BYTES_MAX, SHARED_BYTES_MAX};

/// Each tick takes this part of a credit away.
const DECAY_DIVISOR: usize = 8;

/// Writes have their own share, so that reads and discards go on in a full pool.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Lane {
    Writes,
    Others,
}

impl Lane {
    pub(super) fn of(command: &Command) -> Self {
        if command.opcode() == opcode::WRITE { Self::Writes } else { Self::Others }
    }
}

#[derive(Default)]
pub(super) struct Share {
    bytes: usize,
    /// Those of the bytes whose commands were given up. The session keeps a write that it has sent.
    abandoned: usize,
    /// What it may borrow.
    credit: usize,
}

impl Share {
    fn borrowed(&self) -> usize {
        self.bytes.saturating_sub(OWN_BYTES)
    }

    pub(super) fn note_completed(&mut self, bytes: usize) {
        self.credit = (self.credit + bytes).min(PATH_BYTES_MAX - OWN_BYTES);
    }
}

impl Target {
    /// False if the command must wait until its path frees memory.
    pub(super) fn reserve_memory(&mut self, id: IoId) -> bool {
        let Some(io) = self.commands.get_mut(&id).filter(|io| io.bytes == 0) else { return true };
        let Some(path) = self.paths.get_mut(&io.path) else { return false };
        let share = &mut path.shares[Lane::of(&io.command) as usize];
        let bytes = if io.command.opcode() == opcode::WRITE_ZEROES { 0 } else { io.command.data_bytes() };
        let wanted = (share.bytes + bytes).saturating_sub(OWN_BYTES);
        // A path takes no more than is left for the others.
        if wanted > share.credit.min(SHARED_BYTES_MAX.saturating_sub(self.borrowed)) {
            return false;
        }
        self.borrowed += wanted - share.borrowed();
        self.bytes += bytes;
        share.bytes += bytes;
        io.bytes = bytes;
        true
    }

    pub(super) fn release_memory(&mut self, key: PathKey, lane: Lane, bytes: usize) {
        self.bytes -= bytes;
        self.shrink_share(key, lane, bytes);
    }

    /// The path may be gone, or new.
    fn shrink_share(&mut self, key: PathKey, lane: Lane, bytes: usize) {
        let Some(path) = self.paths.get_mut(&key) else { return };
        let share = &mut path.shares[lane as usize];
        self.borrowed -= share.borrowed().min(bytes);
        share.bytes = share.bytes.saturating_sub(bytes);
        self.ready.extend(path.has_queued().then_some(key));
    }

    pub(super) fn release_unsent(&mut self, connection: ConnectionId) {
        while let Some((key, bytes)) = self.connections.get_mut(&connection).and_then(|own| own.unsent.pop_first()) {
            self.release_memory(key, Lane::Others, bytes);
        }
    }

    /// The memory of a running write stays in use when its command ends.
    pub(super) fn abandon_memory(&mut self, id: IoId) {
        let Some(io) = self.commands.get_mut(&id).filter(|io| Lane::of(&io.command) == Lane::Writes) else { return };
        let Some(path) = self.paths.get_mut(&io.path).filter(|path| path.waiting.is_some()) else { return };
        self.bytes -= io.bytes;
        path.shares[Lane::Writes as usize].abandoned += std::mem::take(&mut io.bytes);
    }

    /// The session has ended, or none of its writes hangs.
    pub(super) fn release_abandoned(&mut self, key: PathKey) {
        let Some(path) = self.paths.get_mut(&key) else { return };
        let bytes = std::mem::take(&mut path.shares[Lane::Writes as usize].abandoned);
        self.shrink_share(key, Lane::Writes, bytes);
    }

    /// This also forgets what removed paths had borrowed.
    pub(super) fn decay_credits(&mut self) {
        self.borrowed = 0;
        for share in self.paths.values_mut().flat_map(|path| &mut path.shares) {
            share.credit -= share.credit.div_ceil(DECAY_DIVISOR);
            self.borrowed += share.borrowed();
        }
    }

    /// Takes the next command that has its memory from the queues of a path.
    pub(super) fn next_with_memory(&mut self, key: PathKey) -> Option<IoId> {
        if self.paths.get(&key)?.starved_writes.front().copied().is_some_and(|id| self.reserve_memory(id)) {
            return self.paths.get_mut(&key)?.starved_writes.pop_front();
        }
        loop {
            let path = self.paths.get(&key)?;
            let id = *path.queue.front()?;
            let is_new_write =
                self.commands.get(&id).is_some_and(|io| io.bytes == 0 && Lane::of(&io.command) == Lane::Writes);
            let would_overtake = is_new_write && !path.starved_writes.is_empty();
            if !would_overtake && self.reserve_memory(id) {
                return self.paths.get_mut(&key)?.queue.pop_front();
            }
            let path = self.paths.get_mut(&key).filter(|_| is_new_write)?;
            path.starved_writes.extend(path.queue.pop_front());
        }
    }
}
