//! Names the snapshots whose removal frees the most of what a pool lacks.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use mdm_api::gain::Gain;
use mdm_api::ids::StoragePoolId;
use mdm_api::model::Volume;
use mdm_api::text::size;

use crate::answers::assessment::Facts;
use crate::answers::forecast::{Forecast, entries};
use crate::replicated::names::{NAMED_MAX, named};

const STEPS_MAX: usize = 3;
/// A step spares the snapshots of a tree that are not needed for so much of what all of them free.
const ENOUGH_PERCENT: u64 = 75;

/// What a pool is short of.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Shortage {
    Space,
    Table,
}

impl Shortage {
    fn relief(self, gain: Gain) -> u64 {
        match self {
            Self::Space => gain.freed_bytes(),
            Self::Table => gain.freed_records(),
        }
    }
}

/// Snapshots of one tree, the oldest first, and what they free together.
struct Step<'a> {
    snapshots: Vec<&'a Volume>,
    gain: Gain,
}

impl<'a> Step<'a> {
    fn of(tree: &Forecast<'a>, snapshots: Vec<&'a Volume>) -> Self {
        Self { gain: tree.together(&snapshots.iter().map(|snapshot| snapshot.id).collect()), snapshots }
    }

    /// One of its snapshots if that frees enough, or else the fewest of the oldest ones.
    fn shortened(self, tree: &Forecast<'a>, shortage: Shortage) -> Self {
        let enough = shortage.relief(self.gain).saturating_mul(ENOUGH_PERCENT).div_ceil(100);
        let is_own = |snapshot: &Volume| self.snapshots.binary_search_by_key(&snapshot.id, |own| own.id).is_ok();
        if let Some((one, gain)) = tree.each().find(|(one, gain)| shortage.relief(*gain) >= enough && is_own(one)) {
            return Self { snapshots: vec![one], gain };
        }
        let through = |last: &Volume| {
            Self::of(tree, self.snapshots.iter().copied().take_while(|own| own.id <= last.id).collect())
        };
        let last = self.snapshots.partition_point(|last| shortage.relief(through(last).gain) < enough);
        self.snapshots.get(last).copied().map(through).unwrap_or(self)
    }

    fn text(&self, facts: &Facts<'_>, shortage: Shortage) -> String {
        let names = match self.snapshots[..] {
            [first, .., last] if self.snapshots.len() > NAMED_MAX => {
                let sources = BTreeSet::from_iter(self.snapshots.iter().filter_map(|own| Some(own.origin?.volume)));
                let name = |id| facts.state.volumes().get(&id).map_or_else(|| id.to_string(), |own| own.name.clone());
                let (count, sources) = (self.snapshots.len(), named(sources.into_iter().map(name)));
                format!("the {count} removable snapshots of {sources} from {} to {}", first.name, last.name)
            }
            _ => named(self.snapshots.iter().map(|snapshot| &snapshot.name)),
        };
        let gain = if shortage == Shortage::Table { entries(self.gain) } else { size(self.gain.freed_bytes()) };
        format!("{names} (about {gain})")
    }
}

/// What to say if no snapshot that can be removed frees anything.
fn without_steps(facts: &Facts<'_>, trees: &[Forecast<'_>], shortage: Shortage) -> String {
    let all = trees.iter().map(|tree| (tree, Step::of(tree, tree.snapshots().collect())));
    let Some((tree, step)) =
        all.filter(|(_, step)| shortage.relief(step.gain) > 0).max_by_key(|(_, step)| shortage.relief(step.gain))
    else {
        return "Removing snapshots would not help now".to_owned();
    };
    let held = step.shortened(tree, shortage).snapshots.into_iter().filter(|snapshot| !is_removable(facts, snapshot));
    let names = named(held.map(|snapshot| &snapshot.name));
    format!("Removing snapshots would not help as long as these are locked or in use: {names} (see `scli can remove`)")
}

fn is_removable(facts: &Facts<'_>, snapshot: &Volume) -> bool {
    facts.state.check_removal_by_user(snapshot, facts.view.time_s).is_ok()
}

/// True if servers are working off earlier removals that free at least so much.
fn is_coming_free(facts: &Facts<'_>, trees: &[Forecast<'_>], shortage: Shortage, gain: Gain) -> bool {
    let mut servers = facts.view.observed.connected_records(facts.state);
    servers.any(|(_, last)| last.heartbeat.extra.backlog.layers() > 0)
        && shortage.relief(trees.iter().map(Forecast::due).sum()) >= shortage.relief(gain)
}

/// `None` if no snapshot of the pool is measured.
pub(super) fn advice(facts: &Facts<'_>, pool: StoragePoolId, shortage: Shortage) -> Option<String> {
    let trees = Forecast::all(facts.state, facts.view.observed, facts.survey, |snapshot| snapshot.pool == pool);
    trees.iter().flat_map(Forecast::snapshots).next()?;
    let is_removable = |snapshot: &&Volume| is_removable(facts, snapshot);
    let steps = trees.iter().map(|tree| (tree, Step::of(tree, tree.snapshots().filter(is_removable).collect())));
    let mut steps = Vec::from_iter(steps.filter(|(_, step)| shortage.relief(step.gain) > 0));
    if steps.is_empty() {
        return Some(without_steps(facts, &trees, shortage));
    }
    steps.sort_by_key(|(_, step)| Reverse(shortage.relief(step.gain)));
    let mut steps =
        Vec::from_iter(steps.into_iter().take(STEPS_MAX).map(|(tree, step)| step.shortened(tree, shortage)));
    steps.sort_by_key(|step| Reverse(shortage.relief(step.gain)));
    let lead = if is_coming_free(facts, &trees, shortage, steps[0].gain) {
        "Earlier removals are still being merged, so wait for the backlog first. After that, removing"
    } else {
        "Removing"
    };
    let steps = Vec::from_iter(steps.iter().map(|step| step.text(facts, shortage)));
    Some(format!("{lead} these snapshots frees the most: {}", steps.join("; ")))
}
