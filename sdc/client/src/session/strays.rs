//! Writes that were refused, while an earlier send of them got no answer and may still arrive.
//!
//! Only the watermark of a later change in their group shuts such a send out (F24). A question carries none. So a trim
//! sends a `Zero` to these chunks even if they hold no data. Otherwise the write could take effect after the trim.

use std::collections::BTreeMap;
use std::ops::Range;

use mdm_api::epoch::RequestNumber;

use super::piece::{Piece, Work};

#[derive(Debug, Default)]
pub(super) struct Strays {
    /// By chunk: its group, and the highest such number.
    chunks: BTreeMap<u64, (u32, RequestNumber)>,
}

impl Strays {
    /// The piece was refused, and is about to give its number back.
    pub fn note_refused(&mut self, piece: &Piece) {
        let may_bring_data = piece.has_lost_send && !matches!(piece.work, Work::Zero);
        if let Some(number) = piece.number.filter(|_| may_bring_data) {
            let (_, highest) = self.chunks.entry(piece.chunk).or_insert((piece.group, number));
            *highest = number.max(*highest);
        }
    }

    /// The piece has succeeded. If it was ordered, so was its watermark.
    pub fn note_done(&mut self, piece: &Piece) {
        if piece.number.is_some() && !self.chunks.is_empty() {
            self.chunks.retain(|_, (group, number)| *group != piece.group || *number >= piece.first_watermark);
        }
    }

    /// Those of these chunks that a write may still reach.
    pub fn within(&self, chunks: Range<u64>) -> impl Iterator<Item = u64> {
        self.chunks.range(chunks).map(|(chunk, _)| *chunk)
    }
}
