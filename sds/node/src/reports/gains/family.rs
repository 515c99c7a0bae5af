//! Measures the gains of one family from a sample of its layers. A small family is measured whole.

use std::collections::BTreeMap;
use std::hash::{Hash, Hasher};

use mdm_api::epoch::SnapSeq;
use mdm_api::gain::Gain;
use mdm_api::ids::{DeviceId, PgId};
use sds_api::block::{CHUNK_AUS, ChunkId, LayerKey};
use sds_api::listing::FamilyKey;
use sds_api::merge::MergeRoom;
use sds_store::store::Store;

use crate::state::State;

/// The costs of visiting a layer and of looking into a group. Passing over a layer costs 1.
pub(super) const VISIT_COST: u64 = 64;
pub(super) const GROUP_COST: u64 = 16;
/// The most layers that are passed over at once.
const PASSED_MAX: u64 = 4096;
/// Combining pairs may lower a forecast by so many percent before it counts as coarse.
const FINE_PERCENT: u64 = 8;

pub(super) fn store(state: &State, device: DeviceId) -> Option<&Store> {
    Some(state.devices.open(device)?.store().inner())
}

/// The other copies of a group are taken to be as full as this one.
fn room(state: &State, device: DeviceId) -> MergeRoom {
    let open = state.devices.open(device);
    open.map(|open| open.store().merge_room()).unwrap_or_default()
}

pub(super) struct FamilySample {
    key: FamilyKey,
    /// The groups that are left, and the next chunk of the last one.
    groups: Vec<(PgId, DeviceId)>,
    next_chunk: u64,
    /// One of so many layers is sampled.
    stride: u64,
    passed: u64,
    sampled: u64,
    gains: BTreeMap<SnapSeq, Gain>,
}

impl FamilySample {
    /// For the first family of a tree from `from` on.
    pub(super) fn first_from(
        state: &State,
        groups: &[(PgId, DeviceId)],
        from: FamilyKey,
        samples: u64,
    ) -> Option<Self> {
        let first =
            |&(pg, device): &(PgId, DeviceId)| Some((store(state, device)?.family_from(pg, from)?, (pg, device)));
        let mut found = Vec::from_iter(groups.iter().filter_map(first));
        let key = found.iter().map(|((key, _), _)| *key).min().filter(|key| key.0 == from.0)?;
        found.retain(|((other, _), _)| *other == key);
        let stride = found.iter().map(|((_, layers), _)| layers).sum::<u64>().div_ceil(samples).max(1);
        let groups = found.into_iter().map(|(_, group)| group).collect();
        Some(Self { key, groups, next_chunk: 0, stride, passed: 0, sampled: 0, gains: BTreeMap::new() })
    }

    pub(super) fn key(&self) -> FamilyKey {
        self.key
    }

    /// Hashes what its measurement would read of it. Call this before the first sample.
    pub(super) fn hash(&self, state: &State, hasher: &mut impl Hasher) {
        for &(pg, device) in &self.groups {
            let room = room(state, device);
            let may_grow =
                [[true, false], [true, true]].map(|are_packed| room.allows_growth(CHUNK_AUS as u64, are_packed));
            (self.key, pg, device, state.devices.open_count(device), may_grow).hash(hasher);
            if let Some(store) = store(state, device) {
                store.hash_family(pg, self.key, hasher);
            }
        }
    }

    pub(super) fn is_done(&self) -> bool {
        self.groups.is_empty()
    }

    /// Samples at most one layer. Returns the cost.
    pub(super) fn advance(&mut self, state: &State) -> u64 {
        let Some(&(pg, device)) = self.groups.last() else { return 0 };
        let Some(store) = store(state, device) else {
            self.end_group();
            return GROUP_COST;
        };
        let before = store.visits();
        if let Some(key) = self.pass(store.family_chunks(pg, self.key, self.next_chunk)) {
            store.layer_gains(key, room(state, device), |older, gain| *self.gains.entry(older).or_default() += gain);
        }
        GROUP_COST + self.stride.min(PASSED_MAX) + VISIT_COST * (store.visits() - before)
    }

    fn end_group(&mut self) {
        self.groups.pop();
        self.next_chunk = 0;
    }

    /// Moves towards the next sample among the remaining chunks of a group, and returns it once it is reached.
    fn pass(&mut self, chunks: impl Iterator<Item = u64>) -> Option<LayerKey> {
        // The offset within each stride varies, so that regular patterns of writes do not bias the sample.
        let scattered = (self.sampled + 1).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        let offset = ((scattered ^ (scattered >> 32)).wrapping_mul(0xbf58_476d_1ce4_e5b9) >> 32) % self.stride;
        let ahead = self.sampled * self.stride + offset + 1 - self.passed;
        let Some((count, index)) = (1..=ahead.min(PASSED_MAX)).zip(chunks).last() else {
            self.end_group();
            return None;
        };
        self.passed += count;
        self.next_chunk = index + 1;
        self.sampled += u64::from(count == ahead);
        (count == ahead).then_some(LayerKey { chunk: ChunkId { vtree: self.key.0, index }, snap_seq: self.key.1 })
    }

    /// The gains of the whole family by the older layer of each pair, in order.
    pub(super) fn finish(self) -> Vec<(SnapSeq, Gain)> {
        let scale = |sum: i64| (i128::from(sum) * i128::from(self.passed) / i128::from(self.sampled.max(1))) as i64;
        let gains = self.gains.iter().filter(|(_, gain)| **gain != Gain::default());
        let gains =
            gains.map(|(older, gain)| (*older, Gain { bytes: scale(gain.bytes), records: scale(gain.records) }));
        gains.collect()
    }
}

/// Leaves at most `most` pairs of a family, which is at least 2. True if the result is coarse.
///
/// A gain that is small beside those of the newer layers is added to the next older one. The gain of the newest layer and the sum stay
/// exact, and so do the forecasts for one snapshot and for the oldest ones.
pub(super) fn combine(gains: &mut Vec<(SnapSeq, Gain)>, most: usize) -> bool {
    if gains.len() <= most {
        return false;
    }
    let mut attempts = (0..12).map(|step| (1 << step, combined(gains, 1 << step)));
    let fitting = attempts.find(|(_, fewer)| fewer.len() <= most);
    let (percent, fewer) = fitting.unwrap_or_else(|| (u64::MAX, combined(gains, u64::MAX)));
    *gains = fewer;
    percent > FINE_PERCENT
}

fn combined(gains: &[(SnapSeq, Gain)], percent: u64) -> Vec<(SnapSeq, Gain)> {
    let is_large = |part: i64, sum: i64| part.unsigned_abs() > sum.unsigned_abs().max(1).saturating_mul(percent) / 100;
    let (mut kept, mut sum, mut carried) = (Vec::new(), Gain::default(), Gain::default());
    for (index, (older, gain)) in gains.iter().enumerate().rev() {
        carried += *gain;
        if kept.is_empty() || index == 0 || is_large(carried.bytes, sum.bytes) || is_large(carried.records, sum.records)
        {
            sum += carried;
            kept.push((*older, std::mem::take(&mut carried)));
        }
    }
    kept.reverse();
    kept
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_sample_of_a_large_family_is_small_and_right_within_a_tenth() {
        const GROUPS: u64 = 64;
        const CHUNKS: u64 = 1 << 18;
        let patterns: [fn(u64) -> bool; 3] = [|at| at < CHUNKS / 4, |at| at % 4 == 1, |at| at / GROUPS % 4 == 1];
        for is_overwritten in patterns {
            let mut family = FamilySample {
                key: FamilyKey::default(),
                groups: vec![Default::default(); GROUPS as usize],
                next_chunk: 0,
                stride: CHUNKS / 2048,
                passed: 0,
                sampled: 0,
                gains: BTreeMap::new(),
            };
            while !family.is_done() {
                let group = family.groups.len() as u64 - 1;
                let first = (family.next_chunk..CHUNKS).find(|at| at % GROUPS == group).unwrap_or(CHUNKS);
                if let Some(key) = family.pass((first..CHUNKS).step_by(GROUPS as usize)) {
                    let gain = Gain { bytes: is_overwritten(key.chunk.index).into(), records: 1 };
                    *family.gains.entry(SnapSeq(0)).or_default() += gain;
                }
            }
            assert_eq!(family.sampled, 2048);
            let (_, gain) = family.finish()[0];
            assert!(
                gain.freed_records() == CHUNKS && gain.freed_bytes().abs_diff(CHUNKS / 4) < CHUNKS / 40,
                "{gain:?}"
            );
        }
    }

    #[test]
    fn combined_pairs_promise_no_more_than_comes_free_and_say_when_they_promise_much_less() {
        let all = Vec::from_iter((0..2000).map(|layer| (SnapSeq(layer), Gain { bytes: 4096, records: 1 })));
        for (most, is_coarse) in [(128, false), (20, true), (2, true)] {
            let mut fewer = all.clone();
            assert_eq!(combine(&mut fewer, most), is_coarse);
            assert!(fewer.len() <= most);
            let from = |first| fewer.iter().filter(|(layer, _)| layer.0 >= first).map(|(_, gain)| *gain).sum::<Gain>();
            assert_eq!((from(0).records, from(1999).records), (2000, 1));
            for first in 0..2000 {
                let (said, real) = (from(first).freed_records(), 2000 - first);
                assert!(said <= real && (is_coarse || 10 * said >= 9 * real), "{said} of {real}");
            }
        }
    }
}
