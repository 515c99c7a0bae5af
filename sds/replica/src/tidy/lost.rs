//! Zeroes the lost blocks that no volume shows, so that they raise no alert, stop no merge and keep no old copy.

use sds_api::block::ChunkId;
use sds_api::entry::EntryBody;
use sds_api::listing::ListedLayer;

use crate::credits::{CreditCheck, Ticket, write_cost};
use crate::replica::{Cx, Replica};
use crate::tree::Trees;

impl Replica {
    /// The chunks that a pass over these trees looks at.
    pub(super) fn take_chunks_with_lost_blocks(&mut self, trees: &Trees) -> Vec<ChunkId> {
        if !trees.is_empty() {
            self.bad.set_may_be_hidden(false);
        }
        let chunks = self.layers_of_lost_blocks().map(|layer| layer.chunk);
        let mut chunks = Vec::from_iter(chunks.filter(|chunk| trees.contains_key(&chunk.vtree)));
        chunks.dedup();
        chunks
    }

    /// `layers`: all those of one chunk.
    pub(super) fn zero_covered_lost_blocks(&mut self, cx: &mut Cx<'_>, layers: &[ListedLayer]) {
        let (Some(tidying), Some(first)) = (self.tidying(), layers.first()) else { return };
        let chunk = first.key.chunk;
        for (layer, covered) in layers.iter().zip(tidying.plan.tree(chunk.vtree).covered_blocks(layers)) {
            for blocks in self.bad.lost_of(layer.key).intersection(layer.maps.present).intersection(covered).runs() {
                let has_credit = self.check_credit(cx.context, write_cost(None), Ticket::FIRST) == CreditCheck::Enough;
                let is_free = !self.lead().overlaps.is_claimed(chunk) && !self.is_being_dropped(layer.key);
                if has_credit && is_free && self.may_tidy() && self.has_min_isr() && self.has_room_to_tidy() {
                    self.order_for_pass(cx, EntryBody::Zero { layer: layer.key, blocks });
                } else {
                    self.ask_for_credit();
                    self.bad.set_may_be_hidden(true);
                }
            }
        }
    }
}
