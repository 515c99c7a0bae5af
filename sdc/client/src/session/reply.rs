//! Answers of servers: each completes a piece, or has it sent again.

use mdm_api::ids::{PgId, SdsId};
use mdm_api::model::AccessMode;
use sds_api::block::BlockRange;
use sds_api::client::{ClientAnswer, ClientError, ClientReply};
use sds_api::client_codec::piece_checksums;

use super::local::Reader;
use super::operation::Outcome;
use super::piece::{Piece, Slot, State, Work};
use super::{Action, Path, Ready, Session, Step};
use crate::io::{IoError, IoId};
use crate::limits::{DAMAGED_ANSWERS_MAX, OUT_OF_RANGE_MS_MAX};
use crate::route::newest;

/// Why a good answer is not good.
enum Misfit {
    /// The bytes do not match their checksums.
    Damaged,
    /// It answers another question.
    Protocol,
}

impl Session {
    pub(super) fn on_reply(&mut self, step: &mut Step<'_>, sds: SdsId, reply: ClientReply) {
        let Some(slot) = self.sent.get(reply.tag).copied() else {
            self.stats.late_answers += 1;
            return;
        };
        let Some(piece) = self.pieces.get(slot) else { return };
        let State::Sent { sds: asked, handle, at: sent_at, .. } = piece.state else { return };
        if asked != sds {
            self.stats.late_answers += 1;
            return;
        }
        if let Some(Path::Open { attempts, is_local, .. }) = self.paths.get_mut(&sds) {
            *attempts = 0;
            if matches!(piece.work, Work::Read) && reply.result.is_ok() {
                self.read_balance.answered(*is_local || piece.reader == Reader::Near, sent_at, step.now);
            }
        }
        self.sent.remove(reply.tag);
        let is_at_secondary = piece.reader.is_secondary();
        // A server answers the question of a trim also for a reader.
        let may_not_trim = matches!(piece.work, Work::Find { .. }) && self.access == AccessMode::ReadOnly;
        match reply.result.map(|answer| accept(piece, answer)) {
            Ok(_) if may_not_trim => self.complete_piece(step, slot, Err(IoError::ReadOnly)),
            Ok(Ok(outcome)) => {
                self.stats.secondary_reads += u64::from(is_at_secondary);
                if matches!(piece.work, Work::Read | Work::Write { .. }) {
                    let times = self.times.of(piece.changes());
                    times.requests += 1;
                    times.queued_us += sent_at.0.saturating_sub(piece.since.0) / 1000;
                    times.round_trip_us += step.now.0.saturating_sub(sent_at.0) / 1000;
                }
                self.complete_piece(step, slot, Ok(outcome));
            }
            Err(ClientError::UnknownHandle) if is_at_secondary => self.reopen(step, (sds, handle), slot),
            Err(error) if is_at_secondary => self.secondary_refused(step, slot, &error),
            _ if is_at_secondary => self.ask_primary(step, slot),
            Ok(Err(Misfit::Damaged)) => self.damaged(step, slot),
            Ok(Err(Misfit::Protocol)) => {
                self.complete_piece(step, slot, Err(IoError::Protocol("the response does not match the request")));
            }
            Err(error) => self.refused(step, (sds, handle), slot, error),
        }
    }

    fn refused(&mut self, step: &mut Step<'_>, from: (SdsId, u32), slot: Slot, error: ClientError) {
        match error {
            ClientError::WrongPrimary(config) => self.wrong_primary(step, slot, config),
            ClientError::Retry => self.back_off(step, slot),
            ClientError::StaleSnap(seq) => self.stale_snap(step, slot, seq),
            ClientError::Fenced => self.fail(step, IoError::Revoked),
            ClientError::ReadOnly => self.complete_piece(step, slot, Err(IoError::ReadOnly)),
            ClientError::UnknownHandle => self.reopen(step, from, slot),
            ClientError::OutOfRange => self.out_of_range(step, slot),
            ClientError::Damaged => self.damaged(step, slot),
            ClientError::NoSpace => self.no_space(step, slot),
            ClientError::Medium => self.complete_piece(step, slot, Err(IoError::Medium)),
            // A server does not remember a refusal, so a copy that is still on its way could match later.
            ClientError::Miscompare => {
                let is_in_doubt = self.pieces.get(slot).is_some_and(|piece| piece.has_lost_send);
                self.complete_piece(step, slot, Err(if is_in_doubt { IoError::TimedOut } else { IoError::Miscompare }));
            }
            // F24: only late copies are below the watermark, and their tags are not waited for. Of a request that is
            // waited for this says that the server lost count: nobody can tell whether it took effect.
            ClientError::Forgotten => {
                self.complete_piece(
                    step,
                    slot,
                    Err(IoError::Protocol("the server treated a pending request as already completed")),
                );
            }
        }
    }

    /// F12: go where the server says, if it knows better; else wait for the map.
    fn wrong_primary(&mut self, step: &mut Step<'_>, slot: Slot, newer: Option<Box<mdm_api::config::PgConfig>>) {
        self.stats.wrong_primary += 1;
        let Some(piece) = self.pieces.get(slot) else { return };
        let index = piece.group;
        let pg = PgId { pool: self.geometry.layout.pool(), index };
        let group = self.groups.entry(index).or_default();
        let known = newest(step.map, pg, group.redirected.as_ref()).map(|config| config.epoch);
        self.back_off(step, slot);
        if let Some(newer) = newer.filter(|newer| newer.pg == pg && known.is_none_or(|known| newer.epoch > known)) {
            self.groups.entry(index).or_default().redirected = Some(*newer);
            self.follow_group(step, index);
        }
    }

    /// The server has not ordered this change under the old sequence and never will.
    fn stale_snap(&mut self, step: &Step<'_>, slot: Slot, seq: mdm_api::epoch::SnapSeq) {
        self.certain(slot);
        self.learn_snap_seq(seq);
        if self.switching.is_some() {
            self.hold(slot);
        } else {
            self.back_off(step, slot);
        }
        self.switch_if_drained();
    }

    fn reopen(&mut self, step: &mut Step<'_>, (sds, handle): (SdsId, u32), slot: Slot) {
        if let Some(Path::Open { handle: open, attempts, .. }) = self.paths.get(&sds).copied()
            && open == handle
        {
            self.paths.insert(sds, Path::Opening { attempts });
            step.out.push(Action::Open(sds));
        }
        self.back_off(step, slot);
    }

    /// The client's map has these bytes. The server's map may be behind, for a while.
    fn out_of_range(&mut self, step: &mut Step<'_>, slot: Slot) {
        let Some(piece) = self.pieces.get_mut(slot) else { return };
        let since = *piece.out_of_range_since.get_or_insert(step.now);
        if step.now.ms_since(since) < OUT_OF_RANGE_MS_MAX {
            return self.back_off(step, slot);
        }
        let size = self.geometry.size_bytes;
        let (offset, length) = (piece.bytes().start, u64::from(piece.length));
        self.complete_piece(step, slot, Err(IoError::OutOfRange { offset, length, size }));
    }

    /// P3: damaged bytes are asked for, or sent, again.
    fn damaged(&mut self, step: &mut Step<'_>, slot: Slot) {
        self.stats.damaged += 1;
        let Some(piece) = self.pieces.get_mut(slot) else { return };
        piece.damaged += 1;
        // Bytes that changed in this host's memory would be refused for ever.
        let spoiled = match &piece.work {
            Work::Write { data, checksums } => piece_checksums(piece.offset, [data]) != *checksums,
            _ => false,
        };
        if spoiled || piece.damaged >= DAMAGED_ANSWERS_MAX {
            self.complete_piece(step, slot, Err(IoError::Damaged));
        } else {
            self.back_off(step, slot);
        }
    }

    /// It is known what became of a change.
    fn certain(&mut self, slot: Slot) {
        if let Some(piece) = self.pieces.get_mut(slot)
            && std::mem::take(&mut piece.uncertain)
        {
            self.uncertain -= 1;
        }
    }

    /// The request of a piece is answered for good.
    pub(super) fn give_number_back(&mut self, slot: Slot) {
        self.certain(slot);
        if let Some(piece) = self.pieces.get_mut(slot)
            && let Some(number) = piece.number.take()
        {
            let group = piece.group;
            self.groups.entry(group).or_default().answered(number);
            self.pump(group);
        }
        self.switch_if_drained();
    }

    /// A piece has come to its end.
    pub(super) fn complete_piece(&mut self, step: &mut Step<'_>, slot: Slot, outcome: Result<Outcome, IoError>) {
        self.unlink(slot);
        match self.pieces.get(slot) {
            Some(piece) if outcome.is_ok() => self.strays.note_done(piece),
            Some(piece) => self.strays.note_refused(piece),
            None => {}
        }
        self.give_number_back(slot);
        let Some(piece) = self.pieces.remove(slot) else { return };
        if let Some(joined) = piece.joined {
            let same = outcome.as_ref().map(|_| Outcome::Nothing).map_err(IoError::clone);
            self.count_piece(step, joined.io, &piece, same);
        }
        self.count_piece(step, piece.io, &piece, outcome);
    }

    /// Tells an I/O what became of a piece, and goes on with it.
    fn count_piece(&mut self, step: &mut Step<'_>, id: IoId, piece: &Piece, outcome: Result<Outcome, IoError>) {
        let Some(operation) = self.operations.get_mut(id) else { return };
        if let (Some(trim), Ok(Outcome::Changed(chunks))) = (&mut operation.trim, &outcome) {
            trim.found(chunks);
        }
        operation.complete_piece(piece.index, outcome);
        if operation.has_more() {
            self.ready.push_back(Ready::Feed(id));
        } else if operation.live == 0 {
            self.finish(step, id);
        }
    }
}

/// Checks that an answer fits its question, and its bytes their checksums (I21).
fn accept(piece: &Piece, answer: ClientAnswer) -> Result<Outcome, Misfit> {
    match (&piece.work, answer) {
        (Work::Read, ClientAnswer::Data { checksums, data }) => {
            if data.iter().map(bytes::Bytes::len).sum::<usize>() != piece.length as usize {
                return Err(Misfit::Protocol);
            }
            if piece_checksums(piece.offset, &data) != checksums {
                return Err(Misfit::Damaged);
            }
            Ok(Outcome::Data(data))
        }
        (Work::Write { .. } | Work::Zero | Work::CompareWrite { .. }, ClientAnswer::Done) => Ok(Outcome::Nothing),
        (Work::Status { .. }, ClientAnswer::Status(blocks)) => {
            let expected = BlockRange::touching(piece.offset, piece.length).map(|range| usize::from(range.count()));
            if expected == Some(blocks.len()) { Ok(Outcome::Status(blocks)) } else { Err(Misfit::Protocol) }
        }
        (Work::Find { is_list: false, .. }, ClientAnswer::Status(blocks)) => {
            let asked = BlockRange::touching(piece.offset, piece.length);
            let asked = asked.filter(|asked| usize::from(asked.count()) == blocks.len()).ok_or(Misfit::Protocol)?;
            let data = asked.iter().zip(blocks).filter_map(|(block, holds_data)| holds_data.then_some(block));
            Ok(Outcome::Changed(vec![(piece.chunk, data.collect())]))
        }
        (Work::Changed { end, .. } | Work::Find { end, is_list: true }, ClientAnswer::Changed(chunks))
            if chunks.iter().all(|(chunk, _)| (piece.chunk..*end).contains(chunk)) =>
        {
            Ok(Outcome::Changed(chunks))
        }
        _ => Err(Misfit::Protocol),
    }
}
