//! Finds coded layers by the batch numbers of their stripes, and notes the batches in which a stripe has ended.

use std::collections::{BTreeMap, BTreeSet};

use mdm_api::ids::PgId;
use sds_api::stripe::BatchId;

use super::ChunkTable;
use crate::layer::Layer;

#[derive(Default)]
pub(super) struct StripeIndex {
    /// For each group, the batch numbers and the slots of its coded layers. No set is empty.
    slots: BTreeMap<PgId, BTreeSet<(u32, u32)>>,
    /// `None` stands for all batches of a group, once too many were noted.
    ended: BTreeSet<(PgId, Option<u32>)>,
}

impl ChunkTable {
    pub(crate) fn has_stripes(&self) -> bool {
        !self.stripes.slots.is_empty()
    }

    /// The coded layers of a group in the order of their batch numbers, from this one on.
    pub(crate) fn coded_layers(&self, pg: PgId, from: u32) -> impl Iterator<Item = (u32, &Layer)> {
        let slots = self.stripes.slots.get(&pg).into_iter().flat_map(move |slots| slots.range((from, 0)..));
        slots.map(|(number, slot)| (*number, self.layers.at(*slot).expect("a slot in the index has a layer")))
    }

    /// The record in a slot names another stripe than before.
    pub(super) fn restripe(&mut self, pg: PgId, slot: u32, old: Option<BatchId>, new: Option<BatchId>) {
        let slots = self.stripes.slots.entry(pg).or_default();
        if let Some(old) = old {
            slots.remove(&(old.number, slot));
        }
        slots.extend(new.map(|new| (new.number, slot)));
        if slots.is_empty() {
            self.stripes.slots.remove(&pg);
        }
        old.into_iter().for_each(|old| self.note_ended_stripe(pg, old.number));
    }

    pub(crate) fn note_ended_stripe(&mut self, pg: PgId, number: u32) {
        let has_room = (self.stripes.ended.len() as u64) < 2 * self.options.slice_layers;
        self.stripes.ended.insert((pg, has_room.then_some(number)));
    }

    /// See [`crate::store::Store::take_ended_stripes`].
    pub(crate) fn take_ended_stripes(&mut self) -> BTreeSet<(PgId, Option<u32>)> {
        std::mem::take(&mut self.stripes.ended)
    }

    pub(super) fn check_stripe_index(&self) {
        let mut slots = BTreeMap::<_, BTreeSet<_>>::new();
        for (layer, stripe) in self.layers.iter().filter_map(|layer| Some((layer, layer.stripe()?))) {
            assert!(stripe.cold.is_within(&layer.present), "only blocks with data are cold");
            slots.entry(layer.pg()).or_default().insert((stripe.batch().number, layer.slot));
        }
        assert_eq!(slots, self.stripes.slots, "I60: the index has each stripe that a record names");
    }
}
