//! Orders the entries that move a layer between copies and shards. The crate `sds-stripes` decides on them, and moves the data.
//!
//! Such a change is ordered at once or not at all. It changes no content, so the layer can wait for another attempt.

use mdm_api::epoch::Seq;
use mdm_api::mutants::{self, Mutant};
use sds_api::block::{BlockRange, LayerKey};
use sds_api::blockmap::BlockMap;
use sds_api::entry::{Entry, EntryBody};
use sds_api::store::LayerContent;
use sds_api::stripe::Stripe;

use crate::credits::{CreditCheck, Ticket, write_cost};
use crate::leader::TransferState;
use crate::replica::{Cx, Replica};
use crate::tidy::written;

/// What becomes of a layer.
#[derive(Clone, Debug)]
pub enum Recoding {
    /// All its blocks go into this stripe, whose shards are durable (I58).
    Encode(Box<Stripe>),
    /// These blocks of its content become plain again.
    Mirror {
        /// They are in its stripe.
        blocks: BlockMap,
        /// All that it has.
        content: Box<LayerContent>,
        /// Every in-sync copy has just offered space that clients cannot get, so the entries need no credit for units (P12).
        is_remnant: bool,
    },
}

impl Replica {
    /// True if it serves, and all other members are in sync. A learner may have the last plain blocks, so it gets no `Encode` (I46).
    pub fn may_encode(&self) -> bool {
        self.may_recode() && self.leader.as_ref().is_some_and(|leader| self.is_in_sync(leader))
    }

    /// True if a learner that has this entry may get the rest from the log. An `Encode` would free its blocks unread.
    pub(crate) fn may_catch_up_from(&self, after: Seq) -> bool {
        let mut missed = self.log.range(after, self.log.last().seq);
        self.log.reaches_back_to(after) && !missed.any(|entry| matches!(entry.body, EntryBody::Encode { .. }))
    }

    fn may_recode(&self) -> bool {
        self.may_order() && self.leader.as_ref().is_some_and(|leader| leader.transfer == TransferState::Idle)
    }

    /// The server has just seen that the layer's committed content is what the change was made from.
    pub(crate) fn on_recode(&mut self, cx: &mut Cx<'_>, layer: LayerKey, change: Recoding) {
        let touches = |entry: &Entry| {
            // A batch may have several layers of one chunk. An encoding changes no layer but its own (I58).
            let is_encoding = matches!(entry.body, EntryBody::Encode { .. });
            entry.layer().is_some_and(|other| if is_encoding { other == layer } else { other.chunk == layer.chunk })
                || entry.dropped().is_some_and(|layers| layers.contains(layer))
        };
        let is_changing = self.log.range(self.log.committed(), self.log.last().seq).any(touches)
            && !mutants::is_on(Mutant::EncodeChangedLayer);
        if !self.may_recode() || is_changing || self.lead().overlaps.is_claimed(layer.chunk) {
            return;
        }
        match change {
            Recoding::Encode(stripe) if self.may_encode() => {
                self.order_if_room(cx, layer, None, EntryBody::Encode { layer, stripe });
            }
            Recoding::Encode(_) => {}
            Recoding::Mirror { blocks, content, is_remnant } => {
                for run in blocks.runs() {
                    let has_credit = if is_remnant {
                        self.has_journal_credit(cx.context, write_cost(Some(run)).journal_bytes)
                    } else {
                        self.has_credit(cx, layer, Some(run))
                    };
                    if !self.order_with_credit(cx, has_credit, (layer, Some(run)), written(&content, layer, run)) {
                        return;
                    }
                }
            }
        }
    }

    /// Orders an entry of the primary's own that writes these blocks, or none. False if credit or room is lacking.
    pub(crate) fn order_if_room(
        &mut self,
        cx: &mut Cx<'_>,
        layer: LayerKey,
        blocks: Option<BlockRange>,
        body: EntryBody,
    ) -> bool {
        self.order_with_credit(cx, self.has_credit(cx, layer, blocks), (layer, blocks), body)
    }

    fn has_credit(&self, cx: &Cx<'_>, layer: LayerKey, blocks: Option<BlockRange>) -> bool {
        let cost = cx.context.credits.charge(layer, write_cost(blocks));
        self.check_credit(cx.context, cost, Ticket::FIRST) == CreditCheck::Enough
    }

    fn order_with_credit(
        &mut self,
        cx: &mut Cx<'_>,
        has_credit: bool,
        (layer, blocks): (LayerKey, Option<BlockRange>),
        body: EntryBody,
    ) -> bool {
        if !has_credit || !self.may_recode() || !self.has_room_to_tidy() {
            self.ask_for_credit();
            return false;
        }
        let seq = self.order(cx, None, body);
        self.lead().overlaps.add_write(layer.chunk, seq, blocks.unwrap_or(BlockRange::WHOLE));
        true
    }
}
