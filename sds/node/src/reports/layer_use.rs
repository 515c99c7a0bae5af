//! Space used by each layer: summed over the groups of each device in batches, and reported for the whole server in
//! batches of layers.
//!
//! Managers add up the reports and divide by the pool's number of copies. So only in-sync copies count, and each counts for more while
//! others of its group are missing.

use std::collections::BTreeMap;

use mdm_api::control::LayerUse;
use mdm_api::epoch::{Nanos, Revision, SnapSeq};
use mdm_api::ids::{DeviceId, PgId, VtreeId};
use mdm_api::map::ClusterMap;

use crate::devices::device::Open;
use crate::state::State;

/// Families of groups that are added with each heartbeat: about a millisecond's worth.
const FAMILIES_AT_ONCE: usize = 16_384;
/// Layers reported in one batch.
const LAYERS_AT_ONCE: usize = 512;
/// How long one batch is repeated: for several heartbeats, as one may be lost.
pub(crate) const TOLD_MS: u64 = 500;
/// Intervals for counting again after writes, and for reporting again in case an MDM has missed a batch.
pub(crate) const AGAIN_MS: u64 = 10_000;
pub(crate) const TOLD_AGAIN_MS: u64 = 60_000;

type Layer = (VtreeId, SnapSeq);
type Bytes = BTreeMap<Layer, u64>;

/// The count of one device.
#[derive(Default)]
struct LayerCount {
    /// When the opening that it counts was asked for.
    since: Nanos,
    /// The next family, and what those before it have.
    counting: Option<((PgId, Layer), Bytes)>,
    /// When that was begun, what the device had written then, and under which map.
    begun: Option<(Nanos, (u64, Revision))>,
    /// `None` until the first count has ended.
    counted: Option<Bytes>,
}

/// The report of the server.
#[derive(Default)]
pub(crate) struct LayerUses {
    counts: BTreeMap<DeviceId, LayerCount>,
    /// The batch being reported, and since when.
    told: Option<(LayerUse, Nanos)>,
    /// When the first batch was last reported, and how many devices had been counted then.
    begun: Option<(Nanos, usize)>,
    /// A count has changed since then, or an MDM has connected.
    is_stale: bool,
}

impl LayerUses {
    /// The batch being reported.
    pub(crate) fn told(&self) -> Option<&LayerUse> {
        self.told.as_ref().map(|(told, _)| told)
    }

    /// Reports everything again, after the report that is under way.
    pub(crate) fn repeat(&mut self) {
        self.is_stale = true;
    }

    /// Counts and reports a little more. A report runs to its last batch before the next begins.
    pub(crate) fn advance(&mut self, now: Nanos, state: &State) {
        let mut before = std::mem::take(&mut self.counts);
        for (id, device) in state.devices.iter() {
            let since = device.since();
            let known = before.remove(&id).filter(|count| count.since == since);
            let count = self.counts.entry(id).or_insert(LayerCount { since, ..known.unwrap_or_default() });
            self.is_stale |= count.advance(now, state.map(), id, device.open());
        }
        let counts = || self.counts.values().filter_map(|count| count.counted.as_ref());
        let is_complete = state.devices.all_open().all(|(id, _)| self.counts[&id].counted.is_some());
        let is_due = |(at, counted): (Nanos, usize)| now.ms_since(at) >= TOLD_AGAIN_MS || counted != counts().count();
        match &self.told {
            Some((_, since)) if now.ms_since(*since) < TOLD_MS => {}
            // A batch begins with the last layer of the one before, so that the ranges have no gap.
            Some((told, _)) if !told.is_end => {
                self.told = told.bytes.last().map(|(last, _)| (batch(counts(), *last), now))
            }
            _ if is_complete && (self.is_stale || self.begun.is_some_and(is_due)) => {
                (self.begun, self.is_stale) = (Some((now, counts().count())), false);
                self.told = Some((batch(counts(), Layer::default()), now));
            }
            _ => self.told = None,
        }
    }
}

/// The sums of the first layers from `from` on.
fn batch<'a>(counts: impl Iterator<Item = &'a Bytes>, from: Layer) -> LayerUse {
    let mut sums = Bytes::new();
    for (layer, bytes) in counts.flat_map(|count| count.range(from..).take(LAYERS_AT_ONCE + 1)) {
        *sums.entry(*layer).or_default() += bytes;
    }
    LayerUse { from, is_end: sums.len() <= LAYERS_AT_ONCE, bytes: sums.into_iter().take(LAYERS_AT_ONCE).collect() }
}

/// The space that a tree takes in the groups led here, counted now.
pub(crate) fn led_bytes(state: &State, vtree: VtreeId) -> u64 {
    let map = state.map();
    let Some(layout) = state.volumes.of_tree(map, vtree).find_map(|volume| map.layout(volume)) else { return 0 };
    let of_device = |(id, open): (DeviceId, &Open)| {
        let is_led = |chunk: u64| map.pg(layout.group_of(chunk)).is_some_and(|config| config.primary == Some(id));
        let layers = open.store().inner().layer_bytes();
        let led = layers.filter(|(layer, _)| layer.chunk.vtree == vtree && is_led(layer.chunk.index));
        led.map(|(_, bytes)| bytes).sum::<u64>()
    };
    state.devices.all_open().map(of_device).sum()
}

impl LayerCount {
    /// Counts a little more. True if a count has ended with a new result.
    fn advance(&mut self, now: Nanos, map: &ClusterMap, id: DeviceId, open: Option<&Open>) -> bool {
        let Some(store) = open.map(|open| open.store().inner()) else { return std::mem::take(self).counted.is_some() };
        let written = (store.counters().disk_written_bytes, map.revision());
        let is_due = |(at, then): (Nanos, (u64, Revision))| now.ms_since(at) >= AGAIN_MS && then != written;
        if self.counting.is_none() && self.begun.is_none_or(is_due) {
            (self.counting, self.begun) = (Some(Default::default()), Some((now, written)));
        }
        let Some((from, mut bytes)) = self.counting.take() else { return false };
        let mut families = store.family_bytes(from);
        let pool = map.device(id).and_then(|device| map.storage_pool(device.pool));
        for (pg, layer, more) in families.by_ref().take(FAMILIES_AT_ONCE).filter(|(.., more)| *more > 0) {
            if let Some((pool, config)) = pool.zip(map.pg(pg)).filter(|(_, config)| config.isr.contains(&id)) {
                *bytes.entry(layer).or_default() += more * u64::from(pool.copies) / config.isr.len() as u64;
            }
        }
        if let Some((pg, layer, _)) = families.next() {
            self.counting = Some(((pg, layer), bytes));
            return false;
        }
        let is_new = self.counted.as_ref() != Some(&bytes);
        self.counted = Some(bytes);
        is_new
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn batches_together_have_the_sum_of_every_layer() {
        let layer = |number: u64| (VtreeId(1), SnapSeq(number));
        let every =
            |step: usize| -> Bytes { (0..3000).step_by(step).map(|number| (layer(number), step as u64)).collect() };
        let counts = [every(2), every(3), every(1000)];
        let (mut found, mut from) = (Bytes::new(), Some(Layer::default()));
        while let Some(first) = from {
            let told = batch(counts.iter(), first);
            assert!(told.bytes.len() <= LAYERS_AT_ONCE);
            from = told.bytes.last().filter(|_| !told.is_end).map(|(last, _)| *last);
            found.extend(told.bytes);
        }
        let sum = |number| counts.iter().filter_map(|count| count.get(&layer(number))).sum::<u64>();
        let sums: Bytes = (0..3000).map(|number| (layer(number), sum(number))).filter(|(_, sum)| *sum > 0).collect();
        assert_eq!(found, sums);
    }
}
