//! Forecasts what the removal of snapshots frees.
//!
//! A layer is dropped when no volume shows it. It is merged with a newer one when the same volumes show both. Every volume that shows
//! the newer one shows the older one too, so it is enough to count them. What is due without the removal is not part of its gain.

use std::cell::OnceCell;
use std::collections::{BTreeMap, BTreeSet};

use mdm_api::command::VolumeUse;
use mdm_api::epoch::SnapSeq;
use mdm_api::gain::Gain;
use mdm_api::ids::{VolumeId, VtreeId};
use mdm_api::model::Volume;

use crate::observed::Observed;
use crate::observed::gains::{Coverage, TreeGains};
use crate::observed::survey::Survey;
use crate::replicated::state::State;

/// The forecasts for one tree.
pub(crate) struct Forecast<'a> {
    /// The oldest first.
    volumes: Vec<&'a Volume>,
    gains: Option<&'a TreeGains>,
    coverage: Coverage,
    /// The result of [`Self::due`], once it was asked for.
    due: OnceCell<Gain>,
}

/// Finds the volumes that show a layer. By branch, it has how far each volume shows it, the farthest first, and the sum of their
/// places up to there. If two layers differ by one volume, their sums differ by its place.
struct Viewers(BTreeMap<u64, Vec<(SnapSeq, usize)>>);

impl Viewers {
    fn of<'a>(volumes: impl Iterator<Item = &'a Volume>) -> Self {
        let mut branches: BTreeMap<u64, Vec<_>> = BTreeMap::new();
        for (place, volume) in volumes.enumerate() {
            volume.newest_layers().for_each(|layer| branches.entry(layer.branch()).or_default().push((layer, place)));
        }
        for shown in branches.values_mut() {
            shown.sort_unstable_by(|one, other| other.cmp(one));
            let mut sum = 0;
            for (_, place) in shown {
                sum += *place;
                *place = sum;
            }
        }
        Self(branches)
    }

    fn count_and_sum(&self, layer: SnapSeq) -> (usize, usize) {
        let shown = self.0.get(&layer.branch()).map_or(&[][..], Vec::as_slice);
        let count = shown.partition_point(|(until, _)| *until >= layer);
        (count, shown[..count].last().map_or(0, |(_, sum)| *sum))
    }

    fn count(&self, layer: SnapSeq) -> usize {
        self.count_and_sum(layer).0
    }

    /// What comes free of a layer with only these volumes.
    fn due(&self, older: SnapSeq, pairs: &BTreeMap<SnapSeq, Gain>) -> Gain {
        let count = self.count(older);
        if count == 0 {
            return pairs.get(&older).copied().unwrap_or_default();
        }
        let merged = pairs.iter().filter(|(newer, _)| **newer != older && self.count(**newer) == count);
        merged.map(|(_, gain)| *gain).sum()
    }
}

impl<'a> Forecast<'a> {
    /// For each measured tree with a snapshot that is wanted.
    pub(crate) fn all(
        state: &'a State,
        observed: &'a Observed,
        survey: &Survey<'_>,
        is_wanted: impl Fn(&Volume) -> bool,
    ) -> Vec<Self> {
        if observed.gains.is_empty() {
            return Vec::new();
        }
        let staying = || state.volumes().values().filter(|volume| !volume.removing);
        let (mut pools, mut trees) = (BTreeMap::new(), BTreeMap::<VtreeId, Self>::new());
        for snapshot in staying().filter(|volume| volume.snapshot_origin().is_some() && is_wanted(volume)) {
            let coverage = || observed.gains.coverage(state, survey, state.storage_pools().get(&snapshot.pool)?);
            let Some(coverage) = *pools.entry(snapshot.pool).or_insert_with(coverage) else { continue };
            trees.entry(snapshot.vtree).or_insert_with(|| {
                let gains = observed.gains.of_tree(snapshot.vtree);
                Self { volumes: Vec::new(), gains, coverage, due: OnceCell::new() }
            });
        }
        for volume in staying() {
            if let Some(tree) = trees.get_mut(&volume.vtree) {
                tree.volumes.push(volume);
            }
        }
        trees.into_values().collect()
    }

    /// The measured snapshots, the oldest first.
    pub(crate) fn snapshots(&self) -> impl Iterator<Item = &'a Volume> {
        self.volumes.iter().copied().filter(|volume| self.is_measured(volume))
    }

    fn is_measured(&self, volume: &Volume) -> bool {
        volume.snapshot_origin().is_some() && !volume.is_removed() && volume.id <= self.coverage.newest_snapshot
    }

    /// True if several snapshots together can free much more than is forecast.
    pub(crate) fn is_coarse(&self) -> bool {
        self.coverage.is_coarse
    }

    /// What these snapshots free together.
    pub(crate) fn together(&self, removed: &BTreeSet<VolumeId>) -> Gain {
        self.due_without(removed) - self.due()
    }

    /// What drops and merges free even if nothing is removed. A removal starts those that wait for the next pass.
    pub(crate) fn due(&self) -> Gain {
        *self.due.get_or_init(|| self.due_without(&BTreeSet::new()))
    }

    fn due_without(&self, removed: &BTreeSet<VolumeId>) -> Gain {
        let viewers = Viewers::of(self.volumes.iter().copied().filter(|volume| !removed.contains(&volume.id)));
        self.gains.into_iter().flatten().map(|(older, pairs)| viewers.due(*older, pairs)).sum()
    }

    /// For each volume that is no snapshot, what the merge of all its layers would free. Empty until all snapshots are measured.
    fn overwritten(&self) -> impl Iterator<Item = (VolumeId, u64)> {
        let is_known =
            self.volumes.iter().all(|own| own.snapshot_origin().is_none() || own.id <= self.coverage.newest_snapshot);
        let of = move |volume: &&Volume| {
            let viewers = Viewers::of([*volume].into_iter());
            let layers = volume.newest_layers().map(|newest| SnapSeq::first_of(newest.branch())..=newest);
            let shown = layers.flat_map(|layers| self.gains.into_iter().flat_map(move |all| all.range(layers.clone())));
            (volume.id, shown.map(|(older, pairs)| viewers.due(*older, pairs)).sum::<Gain>().freed_bytes())
        };
        self.volumes.iter().filter(move |own| is_known && own.snapshot_origin().is_none()).map(of)
    }

    /// What each measured snapshot frees alone.
    pub(crate) fn each(&self) -> impl Iterator<Item = (&'a Volume, Gain)> {
        let viewers = Viewers::of(self.volumes.iter().copied());
        let mut gains = vec![Gain::default(); self.volumes.len()];
        for (older, pairs) in self.gains.into_iter().flatten() {
            let (count, sum) = viewers.count_and_sum(*older);
            if count == 1 {
                gains[sum] += pairs.get(older).copied().unwrap_or_default() - viewers.due(*older, pairs);
                continue;
            }
            for (newer, gain) in pairs {
                let (fewer, their_sum) = viewers.count_and_sum(*newer);
                let place = sum.checked_sub(their_sum).filter(|_| fewer + 1 == count);
                if let Some(own) = place.and_then(|place| gains.get_mut(place)) {
                    *own += *gain;
                }
            }
        }
        self.volumes.iter().copied().zip(gains).filter(|(volume, _)| self.is_measured(volume))
    }
}

/// What each measured snapshot of the system frees alone. It also tells `uses` what their volumes have overwritten.
pub(crate) fn snapshot_gains(
    state: &State,
    observed: &Observed,
    survey: &Survey<'_>,
    uses: &mut [VolumeUse],
) -> BTreeMap<VolumeId, Gain> {
    let trees = Forecast::all(state, observed, survey, |_| true);
    for (volume, bytes) in trees.iter().flat_map(Forecast::overwritten) {
        if let Ok(at) = uses.binary_search_by_key(&volume, |own| own.volume) {
            uses[at].overwritten_bytes = Some(bytes);
        }
    }
    trees.iter().flat_map(Forecast::each).map(|(snapshot, gain)| (snapshot.id, gain)).collect()
}

/// The records of a gain in words.
pub(crate) fn entries(gain: Gain) -> String {
    match gain.freed_records() {
        1 => "1 chunk table entry".to_owned(),
        count => format!("{count} chunk table entries"),
    }
}
