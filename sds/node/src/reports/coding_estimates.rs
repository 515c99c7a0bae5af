//! Estimates what erasure coding would make of each device's data, from a sample of its chunk table (I45).
//!
//! It answers the same request as the estimate of compression (`devices/settings.rs`), and is forgotten with that one.

use std::collections::{BTreeMap, BTreeSet};

use mdm_api::capacity::Compress;
use mdm_api::coding_estimate::DeviceEstimate;
use mdm_api::ids::{DeviceId, PgId};
use sds_store::store::Store;
use sds_stripes::Tally;

use crate::devices::device::Open;
use crate::state::State;

/// With each heartbeat, a server visits this part of a slice, and then the rest of a chunk. That step also measures gains, which takes
/// about half a slice.
const SLICE_PART: u64 = 4;
/// The sample of a pool has as many slots as so many slices. Its devices share them, but each takes at least the second number.
const POOL_SLICES: u64 = 32;
const DEVICE_SLICES_MIN: u64 = 2;

/// Takes one slot out of each stride.
struct Strides {
    stride: u32,
    next: u32,
    end: u32,
}

impl Strides {
    fn new(slots: u32, wanted: u32) -> Self {
        let stride = slots.div_ceil(wanted).max(1);
        Self { stride, next: 0, end: slots.div_ceil(stride) }
    }
}

impl Iterator for Strides {
    type Item = u32;

    fn next(&mut self) -> Option<u32> {
        let number = Some(self.next).filter(|next| *next < self.end)?;
        self.next += 1;
        // The offset within each stride varies, so that regular patterns of writes do not bias the sample.
        let scattered = u64::from(number + 1).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        let offset = ((scattered ^ (scattered >> 32)).wrapping_mul(0xbf58_476d_1ce4_e5b9) >> 32) as u32 % self.stride;
        Some(number * self.stride + offset)
    }
}

struct Sampling {
    slots: Strides,
    /// The striped groups of which it has all layers: those in which it is in sync.
    groups: BTreeSet<PgId>,
    tally: Tally,
}

struct Estimation {
    /// `None` once the result is complete.
    sampling: Option<Sampling>,
    result: DeviceEstimate,
}

#[derive(Default)]
pub(crate) struct Estimates(BTreeMap<DeviceId, Estimation>);

impl Estimates {
    /// For the heartbeat.
    pub(crate) fn complete(&self) -> Vec<(DeviceId, DeviceEstimate)> {
        let complete = self.0.iter().filter(|(_, own)| own.sampling.is_none());
        complete.map(|(device, own)| (*device, own.result.clone())).collect()
    }

    /// Samples a little more, on one device at a time.
    pub(crate) fn advance(&mut self, state: &State) {
        let asked_s = |device: DeviceId| Some(state.devices.open(device)?.estimate()?.asked_s);
        self.0.retain(|device, own| asked_s(*device) == Some(own.result.asked_s));
        if self.0.values().all(|own| own.sampling.is_none()) {
            let mut waiting = state.devices.all_open().filter(|(device, _)| !self.0.contains_key(device));
            let begun = waiting.find_map(|(device, open)| Some((device, begin_estimation(state, device, open)?)));
            self.0.extend(begun);
        }
        if let Some((device, own)) = self.0.iter_mut().find(|(_, own)| own.sampling.is_some())
            && let Some(open) = state.devices.open(*device)
        {
            sample(state, own, open.store().inner());
        }
    }
}

/// `None` if no estimate is wanted, or that of compression must be complete first.
fn begin_estimation(state: &State, device: DeviceId, open: &Open) -> Option<Estimation> {
    let mut result = DeviceEstimate { asked_s: open.estimate()?.asked_s, ..DeviceEstimate::default() };
    let pool = state.process.pool_of(device)?;
    let compresses = pool.compression.compress == Compress::Cold;
    let trials = if compresses { open.store().inner().compression_trials()? } else { &[] };
    let devices = state.map().devices().filter(|other| other.pool == pool.id).count() as u64;
    let slice = state.process.limits().slice_layers;
    let wanted = (POOL_SLICES * slice / devices.max(1)).max(DEVICE_SLICES_MIN * slice);
    let slots = Strides::new(open.store().inner().used_slots(), u32::try_from(wanted).unwrap_or(u32::MAX));
    let own = state.groups.iter().filter(|(pg, own, _)| *own == device && !pg.is_local()).map(|(pg, ..)| pg);
    let groups = BTreeSet::from_iter(own.filter(|pg| state.map().pg(*pg).is_some_and(|own| own.isr.contains(&device))));
    (result.groups, result.table_records) = (groups.len() as u64, open.store().space().records_total);
    let tally = Tally::new(pool.copies, state.process.limits().saved_blocks_min, slots.stride.into(), trials);
    Some(Estimation { sampling: Some(Sampling { slots, groups, tally }), result })
}

fn sample(state: &State, estimation: &mut Estimation, store: &Store) {
    let Some(Sampling { slots, groups, tally }) = &mut estimation.sampling else { return };
    let most = state.process.limits().slice_layers.div_ceil(SLICE_PART);
    let end = store.visits() + most;
    let due = std::iter::from_fn(|| if store.visits() < end { slots.next() } else { None });
    // A slot that never had a layer is no visit.
    let layers = due.take(most as usize).flat_map(|slot| store.chunk_in_slot(slot));
    for layer in layers.filter(|layer| groups.contains(&layer.pg)) {
        tally.add(&layer, state.is_thick_layer(layer.space.key), state.stays_mirrored(layer.space.key));
        estimation.result.sampled_layers += 1;
    }
    if let Some(done) = estimation.sampling.take_if(|own| own.slots.next == own.slots.end) {
        estimation.result.figures = done.tally.finish();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const WANTED: u32 = (DEVICE_SLICES_MIN * sds_store::limits::SLICE_LAYERS) as u32;

    #[test]
    fn a_small_table_is_sampled_whole() {
        assert!(Strides::new(4000, WANTED).eq(0..4000));
        assert_eq!(Strides::new(0, WANTED).count(), 0);
    }

    #[test]
    fn the_sample_of_a_large_table_is_bounded_and_not_misled_by_regular_patterns() {
        const SLOTS: u32 = 5_000_000;
        let stride = Strides::new(SLOTS, WANTED).stride;
        let sample = Vec::from_iter(Strides::new(SLOTS, WANTED));
        assert!(sample.len() <= WANTED as usize);
        for period in [2, 3, 4, stride, 2 * stride, SLOTS] {
            let is_dense = |slot: &u32| slot % period < period.div_ceil(2);
            let found = sample.iter().copied().filter(is_dense).count() as u64 * u64::from(stride);
            let all = (0..SLOTS).filter(is_dense).count() as u64;
            assert!(found.abs_diff(all) <= all / 20, "{found} of {all} with a period of {period}");
        }
    }
}
