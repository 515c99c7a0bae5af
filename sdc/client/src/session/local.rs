//! Reads from a secondary on this host, which save the way over the network.
//!
//! Each piece tries the secondary once. It goes to the primary after a refusal, a damaged answer, silence, or a change of the group.

use mdm_api::epoch::Nanos;

use super::piece::{Piece, Slot, Work};
use super::{Path, Session, Step};
use crate::limits::{LOCAL_AGAIN_MS, LOCAL_LOAD_BYTES, LOCAL_LOAD_MIN, REMOTE_PROBE_MS};

/// Decides where a deep queue of reads goes: to this host, until its disks take longer than other hosts with the network between.
#[derive(Debug, Default)]
pub(super) struct ReadBalance {
    /// What is under way at secondaries.
    load: u32,
    /// The moving averages of the reads that this host and others have answered.
    local_ns: u64,
    remote_ns: u64,
    /// When a read last went to another host, or came from one.
    remote_at: Nanos,
}

impl ReadBalance {
    fn prefers_this_host(&mut self, now: Nanos) -> bool {
        let is_known = now.ms_since(self.remote_at) < REMOTE_PROBE_MS;
        let stays = self.load < LOCAL_LOAD_MIN || is_known && self.local_ns < self.remote_ns;
        if !stays {
            self.remote_at = now;
        }
        stays
    }

    pub(super) fn answered(&mut self, is_local: bool, sent_at: Nanos, now: Nanos) {
        let average = if is_local { &mut self.local_ns } else { &mut self.remote_ns };
        let took_ns = now.0.saturating_sub(sent_at.0);
        *average = if *average == 0 { took_ns } else { *average - *average / 8 + took_ns / 8 };
        if !is_local {
            self.remote_at = now;
        }
    }

    /// A piece is no longer at a secondary.
    pub(super) fn release(&mut self, piece: &Piece) {
        self.load -= load(piece);
    }
}

fn load(piece: &Piece) -> u32 {
    piece.length.div_ceil(LOCAL_LOAD_BYTES)
}

impl Session {
    /// Sends a read whose primary is on another host to a secondary on this one, if there is one. Only an open path says where a
    /// server is, so this opens the paths to the group's other members.
    pub(super) fn send_locally(&mut self, step: &mut Step<'_>, slot: Slot) -> bool {
        let is_first_read = |piece: &&Piece| matches!(piece.work, Work::Read) && !piece.was_sent;
        let group = self.pieces.get(slot).filter(is_first_read).and_then(|piece| self.groups.get(&piece.group));
        let Some(group) =
            group.filter(|group| group.local_again <= step.now && self.read_balance.prefers_this_host(step.now))
        else {
            return false;
        };
        for sds in group.secondaries.clone() {
            match self.paths.get(&sds).copied() {
                Some(Path::Open { handle, is_local: true, .. }) => {
                    self.send(step, slot, sds, handle);
                    if let Some(piece) = self.pieces.get_mut(slot) {
                        piece.is_at_secondary = true;
                        self.read_balance.load += load(piece);
                    }
                    return true;
                }
                Some(Path::Closed { retry_at, .. }) if retry_at > step.now => {}
                Some(Path::Closed { .. }) | None => self.open_path(step, sds),
                Some(Path::Open { .. } | Path::Opening { .. }) => {}
            }
        }
        false
    }

    /// The secondary has not served the piece. The group's next reads leave it alone for a while too.
    pub(super) fn ask_primary(&mut self, step: &Step<'_>, slot: Slot) {
        if let Some(group) = self.pieces.get(slot).and_then(|piece| self.groups.get_mut(&piece.group)) {
            group.local_again = step.now.plus_ms(LOCAL_AGAIN_MS);
        }
        self.make_ready(slot);
    }
}
