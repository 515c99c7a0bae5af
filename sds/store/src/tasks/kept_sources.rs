//! Checks the blocks whose old places the table keeps (I46).
//!
//! From time to time, the store reads the block in its layer. While it is bad there, the store reads the old place, and
//! repairs the block if that succeeds.

use mdm_api::epoch::Seq;
use sds_api::answer::{Piece, PieceContent};
use sds_api::block::{BlockRange, LayerKey};

use crate::action::Action;
use crate::state::State;
use crate::state::bad_blocks::bad_blocks;
use crate::state::due::{Due, GoodBlock, OwnRead};
use crate::table::kept_sources::SourceId;

#[derive(Default)]
pub(crate) struct SourceChecks {
    reading: Option<SourceId>,
}

impl SourceChecks {
    pub(crate) fn check_kept_source(&mut self, state: &mut State) {
        if self.reading.is_some() || state.options.only_reads || !state.may_change_records() {
            return;
        }
        let Some(id) = state.table.begin_source_check(state.time()) else { return };
        self.reading = Some(id);
        let (places, _) = state.table.kept_sources().get(id);
        let first = places.present.iter().next().unwrap_or(0);
        let blocks = places.present.iter().last().and_then(|last| BlockRange::new(first, last + 1 - first));
        let layer = state.final_target(places.key, Seq(0));
        state.hand_on(OwnRead::MergedLayer { layer, blocks: blocks.unwrap_or(BlockRange::WHOLE) }.into());
    }

    pub(crate) fn merged_layer_read(
        &mut self,
        state: &mut State,
        layer: LayerKey,
        pieces: &[Piece],
        out: &mut Vec<Action>,
    ) {
        let id = self.reading.take().expect("a check waits for its read");
        let (places, checksums) = state.table.kept_sources().get(id);
        // After another merge, the read says nothing.
        if state.final_target(places.key, Seq(0)) != layer {
            return;
        }
        let is_kept =
            |&(block, checksum): &_| places.present.contains(block) && checksums[usize::from(block)] == checksum;
        let parts = Vec::from_iter(
            bad_blocks(pieces)
                .filter(is_kept)
                .map(|(block, checksum)| (block, state.stored_at(places, block), checksum)),
        );
        if parts.is_empty() {
            let places = state.table.remove_source(id);
            return state.free_unless_in(&places, &[]);
        }
        // After a restart, nobody else knows of them.
        state.report_bad_blocks(layer, pieces, out);
        let pack = places.pack().cloned().map(Box::new);
        self.reading = Some(id);
        state.hand_on(OwnRead::OldPlaces { layer, places: parts, pack }.into());
    }

    pub(crate) fn old_places_read(&mut self, state: &mut State, pieces: Vec<Piece>) {
        let id = self.reading.take().expect("a check waits for its read");
        let layer = state.table.kept_sources().get(id).0.key;
        for piece in pieces {
            if let PieceContent::Data { bytes, checksums } = piece.content {
                let good = GoodBlock { layer, block: piece.blocks.first(), checksum: checksums[0], data: bytes };
                state.hand_on(Due::Repair(Box::new(good)));
            }
        }
    }
}
