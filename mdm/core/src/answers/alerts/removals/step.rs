//! Chooses which snapshots of one tree to remove, and names exactly those. A removal cannot be undone.

use std::collections::{BTreeMap, BTreeSet};

use mdm_api::gain::Gain;
use mdm_api::model::Volume;
use mdm_api::text::size;

use super::Shortage;
use crate::answers::forecast::{Forecast, entries};
use crate::replicated::names::{NAMED_MAX, named};
use crate::replicated::state::State;

/// A step spares the snapshots of a tree that are not needed for so much of what all of them free.
const ENOUGH_PERCENT: u64 = 75;
/// The most names and ranges of names in the text of a step.
const ITEMS_MAX: usize = 8;

/// Snapshots of one tree, the oldest first, and what they free together.
pub(super) struct Step<'a> {
    pub(super) snapshots: Vec<&'a Volume>,
    pub(super) gain: Gain,
}

impl<'a> Step<'a> {
    pub(super) fn of(tree: &Forecast<'a>, snapshots: Vec<&'a Volume>) -> Self {
        Self { gain: tree.together(&snapshots.iter().map(|snapshot| snapshot.id).collect()), snapshots }
    }

    /// One of its snapshots if that frees enough, or else the fewest of the oldest ones.
    pub(super) fn shortened(self, tree: &Forecast<'a>, shortage: Shortage) -> Self {
        let enough = shortage.relief(self.gain).saturating_mul(ENOUGH_PERCENT).div_ceil(100);
        let is_own = |snapshot: &Volume| self.snapshots.binary_search_by_key(&snapshot.id, |own| own.id).is_ok();
        if let Some((one, gain)) = tree.each().find(|(one, gain)| shortage.relief(*gain) >= enough && is_own(one)) {
            return Self { snapshots: vec![one], gain };
        }
        let through = |last: &Volume| self.part(tree, |own| own.id <= last.id);
        let last = self.snapshots.partition_point(|last| shortage.relief(through(last).gain) < enough);
        self.snapshots.get(last).copied().map(through).unwrap_or(self).without_needless(tree, shortage)
    }

    /// Spares the oldest snapshots, and then each item of its text, if the others free as much.
    fn without_needless(self, tree: &Forecast<'a>, shortage: Shortage) -> Self {
        let wanted = shortage.relief(self.gain);
        let suffices = |step: &Self| shortage.relief(step.gain) >= wanted;
        let after = |spared: &Volume| self.part(tree, |own| own.id > spared.id);
        let spared = self.snapshots.partition_point(|spared| suffices(&after(spared)));
        let step = self.snapshots[..spared].last().copied().map(after).filter(suffices).unwrap_or(self);
        step.items().into_iter().flatten().fold(step, |step, item| {
            let rest = step.part(tree, |own| item.binary_search_by_key(&own.id, |spared| spared.id).is_err());
            if suffices(&rest) { rest } else { step }
        })
    }

    fn part(&self, tree: &Forecast<'a>, stays: impl Fn(&Volume) -> bool) -> Self {
        Self::of(tree, self.snapshots.iter().copied().filter(|snapshot| stays(snapshot)).collect())
    }

    /// Its single snapshots, and its series: many snapshots whose names differ only in digits. `None` if these are too many to list.
    fn items(&self) -> Option<Vec<Vec<&'a Volume>>> {
        let mut alike: BTreeMap<String, Vec<&'a Volume>> = BTreeMap::new();
        for &snapshot in &self.snapshots {
            alike.entry(snapshot.name.replace(|sign: char| sign.is_ascii_digit(), "")).or_default().push(snapshot);
        }
        let (mut items, few): (Vec<_>, Vec<_>) = alike.into_values().partition(|series| series.len() > NAMED_MAX);
        items.extend(few.into_iter().flatten().map(|single| vec![single]));
        items.sort_by_key(|item| item[0].id);
        (items.len() <= ITEMS_MAX).then_some(items)
    }

    pub(super) fn text(&self, state: &State, shortage: Shortage) -> String {
        let names = match self.items() {
            Some(items) => Vec::from_iter(items.iter().map(|item| range(state, item))).join(", "),
            None => format!("{}, whatever their names", range(state, &self.snapshots)),
        };
        let gain = if shortage == Shortage::Table { entries(self.gain) } else { size(self.gain.freed_bytes()) };
        format!("{names} (about {gain})")
    }
}

fn range(state: &State, snapshots: &[&Volume]) -> String {
    let [first, .., last] = snapshots else { return named(snapshots.iter().map(|snapshot| &snapshot.name)) };
    let sources = BTreeSet::from_iter(snapshots.iter().filter_map(|own| Some(own.origin?.volume)));
    let name = |id| state.volumes().get(&id).map_or_else(|| id.to_string(), |own| own.name.clone());
    let (count, sources) = (snapshots.len(), named(sources.into_iter().map(name)));
    format!("the {count} removable snapshots of {sources} from {} to {}", first.name, last.name)
}
