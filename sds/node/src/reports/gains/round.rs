//! One measurement of all trees that have snapshots, family by family, in the groups that this server leads.
//!
//! The gains of a family depend only on its own layers and on older ones of its tree. If none of those has changed, the round takes
//! the result of the last one, and visits no layer.

use std::collections::BTreeMap;
use std::hash::{Hash, Hasher};

use mdm_api::epoch::SnapSeq;
use mdm_api::gain::{Gain, GainReport, GainScope};
use mdm_api::ids::{DeviceId, PgId, VtreeId};
use mdm_api::layout::{Layout, within};
use sds_api::listing::FamilyKey;

use super::family::{FamilySample, GROUP_COST, VISIT_COST, combine, store};
use crate::state::State;

/// The work that is done with each heartbeat (I45).
const SLICE_COST: u64 = 1024 * VISIT_COST;
/// The sampled layers of a round are divided among the snapshots, within these limits for each.
const SAMPLES: usize = 1 << 19;
const FAMILY_SAMPLES_MIN: usize = 64;
const FAMILY_SAMPLES_MAX: usize = 2048;
/// The pairs that a manager keeps are divided among the servers and snapshots, within these limits for each.
const PAIRS: usize = 1 << 18;
const FAMILY_PAIRS_MIN: usize = 3;
const FAMILY_PAIRS_MAX: usize = 128;
const BATCH_PAIRS: usize = 512;

/// The results of a round.
#[derive(Default)]
pub(super) struct Results(BTreeMap<FamilyKey, Measured>);

/// The result for one family.
struct Measured {
    /// The hash of all that it depends on.
    inputs: u64,
    /// By the older layer of each pair.
    gains: Box<[(SnapSeq, Gain)]>,
    is_coarse: bool,
}

/// A hash of all that gains depend on.
#[derive(Default)]
struct Inputs(Box<blake3::Hasher>);

impl Hasher for Inputs {
    fn write(&mut self, bytes: &[u8]) {
        self.0.update(bytes);
    }

    fn finish(&self) -> u64 {
        u64::from_le_bytes(*self.0.finalize().as_bytes().first_chunk().expect("a hash has 32 bytes"))
    }
}

pub(super) struct Round {
    /// The trees that are left, each with its pool and its next layer.
    trees: BTreeMap<VtreeId, (Layout, SnapSeq)>,
    groups: Vec<(PgId, DeviceId)>,
    family: Option<FamilySample>,
    /// Has hashed the families of the current tree so far.
    inputs: Inputs,
    earlier: Results,
    results: Results,
    family_samples: u64,
    family_pairs: usize,
    scope: GainScope,
}

impl Round {
    /// `None` if there is no snapshot.
    pub(super) fn begin(state: &State, earlier: Results) -> Option<Self> {
        let (mut trees, mut scope, mut snapshots) = (BTreeMap::new(), GainScope::default(), 0);
        for snapshot in state.map().volumes().filter(|volume| volume.snapshot_origin().is_some()) {
            trees.extend(state.map().layout(snapshot).map(|layout| (snapshot.vtree, (layout, SnapSeq(0)))));
            scope.newest_snapshot = scope.newest_snapshot.max(snapshot.id);
            snapshots += 1;
        }
        let family_samples = SAMPLES.checked_div(snapshots)?.clamp(FAMILY_SAMPLES_MIN, FAMILY_SAMPLES_MAX) as u64;
        let servers = state.map().all_sds().count().max(1);
        let led = state.process.led_groups().into_iter().map(|(pg, device, _)| (pg, device));
        let groups = Vec::from_iter(led.filter(|(_, device)| store(state, *device).is_some()));
        // Local groups come and go between the measurements of two servers, so their sum would prove nothing.
        let striped = |led: &[(PgId, DeviceId)]| led.iter().filter(|(pg, _)| !pg.is_local()).count() as u32;
        let pools = groups.chunk_by(|(one, _), (next, _)| one.pool == next.pool);
        scope.groups = pools.map(|led| (led[0].0.pool, striped(led))).collect();
        Some(Self {
            trees,
            groups,
            family: None,
            inputs: Inputs::default(),
            earlier,
            results: Results::default(),
            family_samples,
            family_pairs: (PAIRS / snapshots / servers).clamp(FAMILY_PAIRS_MIN, FAMILY_PAIRS_MAX),
            scope,
        })
    }

    pub(super) fn is_done(&self) -> bool {
        self.trees.is_empty()
    }

    /// Does one slice of the work.
    pub(super) fn advance(&mut self, state: &State) {
        let mut cost = 0;
        while let Some((&vtree, &(layout, next))) = self.trees.first_key_value().filter(|_| cost < SLICE_COST) {
            if let Some(family) = self.family.take_if(|family| family.is_done()) {
                self.end_family(family);
            } else if let Some(family) = &mut self.family {
                cost += family.advance(state);
            } else {
                cost += self.begin_family(state, layout, (vtree, next));
            }
        }
    }

    /// Goes on to the first family of a tree from `from` on, or else ends the tree. Returns the cost.
    fn begin_family(&mut self, state: &State, layout: Layout, from: FamilyKey) -> u64 {
        let groups = within(&self.groups, &layout.range(), |(pg, _)| *pg);
        if let Some(family) = FamilySample::first_from(state, groups, from, self.family_samples) {
            let key = family.key();
            self.trees.insert(key.0, (layout, key.1.next()));
            family.hash(state, &mut self.inputs);
            (self.family_samples.ilog2(), self.family_pairs).hash(&mut self.inputs);
            match self.earlier.0.remove(&key).filter(|earlier| earlier.inputs == self.inputs.finish()) {
                Some(unchanged) => drop(self.results.0.insert(key, unchanged)),
                None => self.family = Some(family),
            }
        } else {
            self.trees.remove(&from.0);
            self.inputs = Inputs::default();
        }
        GROUP_COST * (1 + groups.len() as u64)
    }

    fn end_family(&mut self, family: FamilySample) {
        let key = family.key();
        let mut gains = family.finish();
        let own = gains.pop_if(|(older, _)| *older == key.1);
        let is_coarse = combine(&mut gains, self.family_pairs);
        let gains = gains.into_iter().chain(own).collect();
        self.results.0.insert(key, Measured { inputs: self.inputs.finish(), gains, is_coarse });
    }

    /// The reports, and what the next round begins with.
    pub(super) fn finish(self) -> (Vec<GainReport>, Results) {
        let scope = GainScope { is_coarse: self.results.0.values().any(|family| family.is_coarse), ..self.scope };
        let empty = || GainReport { scope: scope.clone(), ..GainReport::default() };
        let (mut batches, mut batch) = (Vec::new(), empty());
        for (&(vtree, layer), family) in &self.results.0 {
            for &(older, gain) in &family.gains {
                let pair = (vtree, layer, older);
                if batch.gains.len() == BATCH_PAIRS {
                    batches.push(GainReport { next: Some(pair), ..batch });
                    batch = GainReport { from: pair, ..empty() };
                }
                batch.gains.push((pair, gain));
            }
        }
        batches.push(batch);
        (batches, self.results)
    }
}
