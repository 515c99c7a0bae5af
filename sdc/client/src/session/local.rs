//! Reads from a secondary that is nearer than the primary: on this host, or in this zone.
//!
//! A piece goes to the primary after a refusal, a damaged answer, silence, or a change of the group. Rather than leave a named zone, it
//! first waits a moment for a secondary that is only getting ready.

use mdm_api::epoch::Nanos;
use mdm_api::ids::SdsId;
use sds_api::client::ClientError;

use super::piece::{Piece, Slot, Work};
use super::{Path, Session, Step};
use crate::limits::{LOCAL_AGAIN_MS, LOCAL_LOAD_BYTES, LOCAL_LOAD_MIN, REMOTE_PROBE_MS, ZONE_AGAIN_MS, ZONE_WAITS_MAX};

/// Where a read is, as far as secondaries go.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Reader {
    /// It was not sent yet, or waits for a secondary.
    #[default]
    Undecided,
    /// At a secondary, as part of the load that [`ReadBalance`] limits.
    Near,
    /// At a secondary of this named zone, whatever the load.
    InZone,
    Primary,
}

impl Reader {
    pub(super) fn is_secondary(self) -> bool {
        matches!(self, Self::Near | Self::InZone)
    }
}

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

    /// A piece is no longer where it was sent. Its next attempt goes to the primary.
    pub(super) fn release(&mut self, piece: &mut Piece) {
        if piece.reader == Reader::Near {
            self.load -= load(piece);
        }
        if piece.reader.is_secondary() {
            piece.reader = Reader::Primary;
        }
    }
}

fn load(piece: &Piece) -> u32 {
    piece.length.div_ceil(LOCAL_LOAD_BYTES)
}

impl Session {
    /// Sends a read whose primary is on another host to a nearer secondary, or lets it wait for one. Only an open path says whether a
    /// server is on this host, so this opens the paths to the group's other members.
    pub(super) fn send_locally(&mut self, step: &mut Step<'_>, slot: Slot) -> bool {
        let is_open = |piece: &&Piece| matches!(piece.work, Work::Read) && piece.reader == Reader::Undecided;
        let group = self.pieces.get(slot).filter(is_open).and_then(|piece| self.groups.get(&piece.group));
        let Some(group) = group.filter(|group| group.local_again <= step.now) else { return false };
        let (must_stay, is_balanced) = (group.is_led_in_other_zone, self.read_balance.prefers_this_host(step.now));
        if !must_stay && !is_balanced {
            return false;
        }
        let (mut best, mut is_opening) = (None, false);
        for (sds, is_nearer) in group.secondaries.clone() {
            match self.paths.get(&sds).copied() {
                Some(Path::Open { handle, is_local, .. }) if is_local || is_nearer => {
                    // Another host of the zone helps out when this one is busy.
                    best = best.max(Some((is_local == is_balanced, is_local, sds, handle)));
                }
                Some(Path::Closed { retry_at, .. }) if retry_at > step.now => {}
                Some(Path::Closed { .. }) => self.open_path(step, sds),
                None => {
                    self.open_path(step, sds);
                    is_opening |= is_nearer;
                }
                Some(Path::Opening { attempts }) => is_opening |= is_nearer && attempts == 0,
                Some(Path::Open { .. }) => {}
            }
        }
        let Some((_, is_local, sds, handle)) = best else {
            return must_stay && is_opening && self.wait_for_secondary(step, slot);
        };
        let reader = if must_stay && !is_local { Reader::InZone } else { Reader::Near };
        self.send_to_secondary(step, slot, (sds, handle), reader);
        true
    }

    fn send_to_secondary(&mut self, step: &mut Step<'_>, slot: Slot, (sds, handle): (SdsId, u32), reader: Reader) {
        self.send(step, slot, sds, handle);
        if let Some(piece) = self.pieces.get_mut(slot) {
            piece.reader = reader;
            self.read_balance.load += if reader == Reader::Near { load(piece) } else { 0 };
        }
    }

    /// False if the piece has waited enough. The group's next reads then do not wait.
    fn wait_for_secondary(&mut self, step: &Step<'_>, slot: Slot) -> bool {
        let Some(piece) = self.pieces.get_mut(slot) else { return false };
        if piece.zone_waits == ZONE_WAITS_MAX {
            self.avoid_secondaries(step, slot, ZONE_AGAIN_MS);
            return false;
        }
        piece.zone_waits += 1;
        let until = step.now.plus_ms(1 << piece.zone_waits);
        self.wait(slot, until);
        if let Some(piece) = self.pieces.get_mut(slot) {
            piece.reader = Reader::Undecided;
        }
        true
    }

    /// A secondary has refused the piece.
    pub(super) fn secondary_refused(&mut self, step: &Step<'_>, slot: Slot, error: &ClientError) {
        let group = self.pieces.get(slot).and_then(|piece| self.groups.get(&piece.group));
        match error {
            _ if !group.is_some_and(|group| group.is_led_in_other_zone) => self.ask_primary(step, slot),
            // It is asking for its read grants.
            ClientError::Retry if self.wait_for_secondary(step, slot) => {}
            // The wait was in vain, or only these blocks have just changed.
            ClientError::Retry | ClientError::WrongPrimary(None) => self.make_ready(slot),
            _ => self.ask_primary(step, slot),
        }
    }

    /// The secondary has not served the piece. The group's next reads leave it alone for a while too.
    pub(super) fn ask_primary(&mut self, step: &Step<'_>, slot: Slot) {
        self.avoid_secondaries(step, slot, LOCAL_AGAIN_MS);
        self.make_ready(slot);
    }

    fn avoid_secondaries(&mut self, step: &Step<'_>, slot: Slot, for_ms: u64) {
        if let Some(group) = self.pieces.get(slot).and_then(|piece| self.groups.get_mut(&piece.group)) {
            group.local_again = step.now.plus_ms(for_ms);
        }
    }
}
