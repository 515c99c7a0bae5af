//! One measurement of all trees that have snapshots, family by family, in the groups that this server leads.

use std::collections::BTreeMap;

use mdm_api::epoch::SnapSeq;
use mdm_api::gain::{Gain, GainReport, GainScope, LayerPair};
use mdm_api::ids::{DeviceId, PgId, StoragePoolId, VtreeId};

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

pub(super) struct Round {
    /// The trees that are left, each with its pool and its next layer.
    trees: BTreeMap<VtreeId, (StoragePoolId, SnapSeq)>,
    groups: BTreeMap<StoragePoolId, Vec<(PgId, DeviceId)>>,
    family: Option<FamilySample>,
    family_samples: u64,
    family_pairs: usize,
    scope: GainScope,
    full_batches: Vec<GainReport>,
    batch: GainReport,
}

impl Round {
    /// `None` if there is no snapshot.
    pub(super) fn begin(state: &State) -> Option<Self> {
        let (mut trees, mut scope, mut snapshots) = (BTreeMap::new(), GainScope::default(), 0);
        for snapshot in state.map().volumes().filter(|volume| volume.snapshot_origin().is_some()) {
            trees.insert(snapshot.vtree, (snapshot.pool, SnapSeq(0)));
            scope.newest_snapshot = scope.newest_snapshot.max(snapshot.id);
            snapshots += 1;
        }
        let family_samples = SAMPLES.checked_div(snapshots)?.clamp(FAMILY_SAMPLES_MIN, FAMILY_SAMPLES_MAX) as u64;
        let servers = state.map().all_sds().count().max(1);
        let mut groups: BTreeMap<StoragePoolId, Vec<_>> = BTreeMap::new();
        for (pg, device, _) in
            state.process.led_groups().into_iter().filter(|(_, device, _)| store(state, *device).is_some())
        {
            groups.entry(pg.pool).or_default().push((pg, device));
        }
        scope.groups = groups.iter().map(|(pool, led)| (*pool, led.len() as u32)).collect();
        Some(Self {
            trees,
            groups,
            family: None,
            family_samples,
            family_pairs: (PAIRS / snapshots / servers).clamp(FAMILY_PAIRS_MIN, FAMILY_PAIRS_MAX),
            scope,
            full_batches: Vec::new(),
            batch: GainReport::default(),
        })
    }

    pub(super) fn is_done(&self) -> bool {
        self.trees.is_empty()
    }

    /// Does one slice of the work.
    pub(super) fn advance(&mut self, state: &State) {
        let mut cost = 0;
        while let Some(mut tree) = self.trees.first_entry().filter(|_| cost < SLICE_COST) {
            let (vtree, (pool, next)) = (*tree.key(), *tree.get());
            if let Some(family) = self.family.take_if(|family| family.is_done()) {
                let (layer, mut gains) = family.finish();
                tree.insert((pool, layer.next()));
                let own = gains.pop_if(|(older, _)| *older == layer);
                self.scope.is_coarse |= combine(&mut gains, self.family_pairs);
                gains.into_iter().chain(own).for_each(|(older, gain)| self.push((vtree, layer, older), gain));
            } else if let Some(family) = &mut self.family {
                cost += family.advance(state);
            } else {
                let groups = self.groups.get(&pool).map_or(&[][..], Vec::as_slice);
                cost += GROUP_COST * (1 + groups.len() as u64);
                self.family = FamilySample::first_from(state, groups, (vtree, next), self.family_samples);
                if self.family.is_none() {
                    tree.remove();
                }
            }
        }
    }

    fn push(&mut self, pair: LayerPair, gain: Gain) {
        if self.batch.gains.len() == BATCH_PAIRS {
            self.batch.next = Some(pair);
            self.full_batches.push(std::mem::take(&mut self.batch));
            self.batch.from = pair;
        }
        self.batch.gains.push((pair, gain));
    }

    pub(super) fn into_batches(self) -> Vec<GainReport> {
        let mut batches = self.full_batches;
        batches.push(self.batch);
        batches.iter_mut().for_each(|batch| batch.scope.clone_from(&self.scope));
        batches
    }
}
