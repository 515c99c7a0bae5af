//! The stripes that a device names: in the records of its layers, and in `Encode` entries that are not applied.
//!
//! An `Encode` is a pending entry of its layer. Reads see it from its commit: the layer's older stripe may be deleted by then.

use mdm_api::epoch::Seq;
use mdm_api::ids::PgId;
use sds_api::block::{BlockRange, LayerKey};
use sds_api::entry::EntryBody;
use sds_api::stripe::Stripe;

use super::State;
use super::resolve::Source;
use crate::layer::{Effect, Layer};

impl State {
    /// The layer and the stripe of an `Encode` entry.
    pub(crate) fn encoding(&self, pg: PgId, seq: Seq) -> Option<(LayerKey, &Stripe)> {
        let EntryBody::Encode { layer, stripe } = &self.log.logged(pg, seq)?.entry.body else { return None };
        Some((*layer, stripe))
    }

    /// The same for all those of a group that are not applied.
    pub(crate) fn open_encodings(&self, pg: PgId) -> impl Iterator<Item = (Seq, LayerKey, &Stripe)> {
        let of_group = self.open_encodings.range((pg, Seq(0))..=(pg, Seq(u64::MAX)));
        let is_open = move |seq: &Seq| self.log.logged(pg, *seq).is_some_and(|log| !log.applied);
        of_group
            .map(|(_, seq)| *seq)
            .filter(is_open)
            .filter_map(move |seq| self.encoding(pg, seq).map(|(key, stripe)| (seq, key, stripe)))
    }

    /// An entry has had its effect. Later entries may have ended its stripe before any record named it.
    pub(super) fn end_encoding(&mut self, pg: PgId, seq: Seq) {
        let is_open = self.open_encodings.remove(&(pg, seq));
        let Some((key, stripe)) = self.encoding(pg, seq).filter(|_| is_open) else { return };
        if self.table.get(&key).and_then(Layer::stripe).is_none_or(|recorded| recorded.id() != stripe.id()) {
            self.table.note_ended_stripe(pg, stripe.batch().number);
        }
    }

    /// The stripe that has a block.
    pub(crate) fn stripe_at(&self, source: Source) -> Option<&Stripe> {
        let Source::Coded { layer, entry, .. } = source else { return None };
        let layer = self.table.get(&layer)?;
        entry.map_or_else(|| layer.stripe(), |seq| Some(self.encoding(layer.pg(), seq)?.1))
    }

    /// The stripe of a layer's committed content. Its own map of cold blocks may be out of date.
    pub(crate) fn committed_stripe(&self, key: LayerKey) -> Option<&Stripe> {
        let layer = self.table.get(&key)?;
        if layer.is_at_rest() && !self.is_leaving(layer) {
            return layer.stripe();
        }
        let may_have_stripe = self.table.has_stripes() || !self.open_encodings.is_empty();
        let sources = may_have_stripe.then(|| self.resolve(key, BlockRange::WHOLE, false))?;
        sources.into_iter().find_map(|source| self.stripe_at(source))
    }

    /// True if the layer has a stripe, or is about to get one.
    pub(super) fn may_have_stripe(layer: &Layer) -> bool {
        layer.stripe().is_some() || layer.pending().any(|pending| pending.effect == Effect::Encode)
    }
}
