//! Names the snapshots whose removal frees the most of what a pool lacks.

mod step;

use std::cmp::Reverse;

use mdm_api::gain::Gain;
use mdm_api::model::Volume;

use crate::answers::assessment::{Facts, PoolFacts};
use crate::answers::forecast::Forecast;
use crate::replicated::names::named;
use step::Step;

const STEPS_MAX: usize = 3;
/// Snapshots are worth their loss only if all of them together free this part of the pool.
const USEFUL_PART: u64 = 200;
/// A further step is named only if it frees this part of what the best one does.
const FURTHER_PART: u64 = 10;
const WAIT: &str = "Earlier removals are still being merged, so wait for the backlog first";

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

/// What removing snapshots can do for a pool, in one sentence.
pub(super) enum Outlook {
    Helps(String),
    DoesNotHelp(String),
}

/// What to say if the snapshots that can be removed free less than `least`.
fn without_steps(facts: &Facts<'_>, trees: &[Forecast<'_>], shortage: Shortage, least: u64) -> String {
    let all = trees.iter().map(|tree| (tree, Step::of(tree, tree.snapshots().collect())));
    let useful = all.filter(|(_, step)| shortage.relief(step.gain) >= least);
    let best = useful.max_by_key(|(_, step)| shortage.relief(step.gain));
    let needed = best.into_iter().flat_map(|(tree, step)| step.shortened(tree, shortage).snapshots);
    let held = named(needed.filter(|snapshot| !is_removable(facts, snapshot)).map(|snapshot| &snapshot.name));
    if held.is_empty() {
        return "Removing snapshots would not help now".to_owned();
    }
    format!("Removing snapshots would not help as long as these are locked or in use: {held} (see `scli can remove`)")
}

fn is_removable(facts: &Facts<'_>, snapshot: &Volume) -> bool {
    facts.state.check_removal_by_user(snapshot, facts.view.time_s).is_ok()
}

/// True if servers are working off earlier removals that free at least so much.
fn is_coming_free(facts: &Facts<'_>, trees: &[Forecast<'_>], shortage: Shortage, relief: u64) -> bool {
    let mut servers = facts.view.observed.connected_records(facts.state);
    servers.any(|(_, last)| last.heartbeat.extra.backlog.layers() > 0)
        && shortage.relief(trees.iter().map(Forecast::due).sum()) >= relief
}

/// `None` if no snapshot of the pool is measured.
pub(super) fn advice(facts: &Facts<'_>, own: &PoolFacts<'_>, shortage: Shortage) -> Option<Outlook> {
    let trees = Forecast::all(facts.state, facts.view.observed, facts.survey, |snapshot| snapshot.pool == own.pool.id);
    trees.iter().flat_map(Forecast::snapshots).next()?;
    let is_removable = |snapshot: &&Volume| is_removable(facts, snapshot);
    let steps = trees.iter().map(|tree| (tree, Step::of(tree, tree.snapshots().filter(is_removable).collect())));
    let mut steps = Vec::from_iter(steps.filter(|(_, step)| shortage.relief(step.gain) > 0));
    let least = if shortage == Shortage::Space { (own.room.capacity_bytes / USEFUL_PART).max(1) } else { 1 };
    let total = shortage.relief(steps.iter().map(|(_, step)| step.gain).sum());
    if total < least {
        let waits = is_coming_free(facts, &trees, shortage, least);
        let reason = if waits { WAIT.to_owned() } else { without_steps(facts, &trees, shortage, least) };
        return Some(Outlook::DoesNotHelp(reason));
    }
    steps.sort_by_key(|(_, step)| Reverse(shortage.relief(step.gain)));
    let mut steps =
        Vec::from_iter(steps.into_iter().take(STEPS_MAX).map(|(tree, step)| step.shortened(tree, shortage)));
    steps.sort_by_key(|step| Reverse(shortage.relief(step.gain)));
    let best = shortage.relief(steps[0].gain);
    steps.retain(|step| shortage.relief(step.gain) >= best / FURTHER_PART);
    let lead = if is_coming_free(facts, &trees, shortage, best) {
        format!("{WAIT}. After that, removing")
    } else {
        "Removing".to_owned()
    };
    let steps = Vec::from_iter(steps.iter().map(|step| step.text(facts.state, shortage)));
    Some(Outlook::Helps(format!("{lead} these snapshots frees the most: {}", steps.join("; "))))
}
