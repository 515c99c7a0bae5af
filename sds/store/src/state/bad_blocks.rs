//! Reports the bad blocks that the store finds by its own reads.

use sds_api::answer::{BlockError, Piece, PieceContent};
use sds_api::block::LayerKey;

use crate::action::Action;
use crate::io::DiskError;
use crate::layer::Layer;
use crate::state::State;

/// The bad blocks among these, with their checksums.
pub(crate) fn bad_blocks(pieces: &[Piece]) -> impl Iterator<Item = (u16, u32)> {
    let bad = pieces.iter().filter_map(|piece| match &piece.content {
        PieceContent::Bad { checksums, .. } => Some(piece.blocks.iter().zip(checksums.iter().copied())),
        PieceContent::Zeros | PieceContent::Data { .. } | PieceContent::Coded { .. } => None,
    });
    bad.flatten()
}

/// True if the device could not be asked: nothing is known of the blocks.
pub(crate) fn is_out_of_reach(piece: &Piece) -> bool {
    let PieceContent::Bad { error: BlockError::Unreadable(error), .. } = &piece.content else { return false };
    *error != DiskError::Io
}

impl State {
    /// A read has returned these pieces.
    pub(crate) fn note_bad_pieces(&mut self, pieces: &[Piece]) {
        for piece in pieces.iter().filter(|piece| !is_out_of_reach(piece)) {
            if let PieceContent::Bad { layer, .. } = piece.content {
                piece.blocks.iter().for_each(|block| self.note_bad_block(layer, block));
            }
        }
    }

    /// Asks for the repair of the bad blocks that the store has found by itself.
    pub(crate) fn report_bad_blocks(&self, layer: LayerKey, pieces: &[Piece], out: &mut Vec<Action>) {
        let Some(pg) = self.table.get(&layer).map(Layer::pg) else { return };
        let bad =
            pieces.iter().filter(|piece| matches!(piece.content, PieceContent::Bad { .. }) && !is_out_of_reach(piece));
        out.extend(bad.flat_map(|piece| piece.blocks.iter()).map(|block| Action::BadBlock { pg, layer, block }));
    }
}
