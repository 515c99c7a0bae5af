//! Shortens long lists of ancestors. Each restore adds two branches to a volume's list, and only empty branches can leave it.
//!
//! For each pool, one round at a time folds what can be folded: every group that is led here gets one complete pass of tidying.
//! Heartbeats then report the branches, and the metadata managers remove those that all primaries report.
//!
//! Always true: branches are reported only while every group that is led here had its pass in its present term, and after the last
//! write to them was committed (I18).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use mdm_api::control::EmptiedBranches;
use mdm_api::epoch::{Revision, SnapSeq, Term};
use mdm_api::ids::{DeviceId, PgId, StoragePoolId, VtreeId};
use sds_replica::{Fold, Trees};

use crate::state::State;

/// Folds of one round: heartbeats carry them.
const FOLDS_MAX: usize = 256;

/// By tree and base.
type Folds = BTreeMap<(VtreeId, SnapSeq), Fold>;

struct Round {
    folds: Folds,
    /// The map in which they were found.
    since: Revision,
    /// The groups that have had their pass, and in which term.
    done: BTreeMap<PgId, Term>,
}

impl Round {
    fn is_done(&self, pool: StoragePoolId, led: &[(PgId, DeviceId, Term)]) -> bool {
        led.iter().filter(|(pg, ..)| pg.pool == pool).all(|(pg, _, term)| self.done.get(pg) == Some(term))
    }
}

#[derive(Default)]
pub(super) struct Folding {
    running: BTreeMap<StoragePoolId, Round>,
    /// The last round that has ended. It is reported while the next one runs.
    finished: BTreeMap<StoragePoolId, Round>,
    /// The round for which each pass in progress counts.
    passing: BTreeMap<PgId, Option<Revision>>,
    /// Groups whose pass was not complete. They are tried again later.
    put_off: BTreeSet<PgId>,
    /// Nothing has changed since the last search for folds.
    is_current: bool,
}

impl Folding {
    /// The trees of the folds in progress.
    pub(super) fn trees(&self) -> BTreeSet<VtreeId> {
        self.running.values().flat_map(|round| round.folds.keys()).map(|(vtree, _)| *vtree).collect()
    }

    /// Adds the folds in progress to trees that were built from a changed map.
    pub(super) fn follow(&mut self, trees: &mut Trees) {
        self.is_current = false;
        self.running.retain(|_, round| {
            let mut folds = round.folds.iter();
            folds
                .all(|((vtree, _), fold)| trees.get_mut(vtree).is_some_and(|tree| Arc::make_mut(tree).begin_fold(fold)))
        });
    }

    /// The round for which the group still needs a pass. `fenced`: up to which map no write to a layer that was left is in progress.
    pub(super) fn round_for(&self, pg: PgId, term: Term, fenced: Revision) -> Option<Revision> {
        let round = self.running.get(&pg.pool).filter(|round| round.since <= fenced)?;
        (round.done.get(&pg) != Some(&term) && !self.put_off.contains(&pg)).then_some(round.since)
    }

    pub(super) fn pass_begins(&mut self, pg: PgId, term: Term, fenced: Revision) {
        self.passing.insert(pg, self.round_for(pg, term, fenced));
    }

    pub(super) fn pass_ends(&mut self, pg: PgId, term: Term, is_complete: bool) {
        let passing = self.passing.remove(&pg).flatten();
        let Some(round) = self.running.get_mut(&pg.pool).filter(|round| Some(round.since) == passing) else {
            return;
        };
        if is_complete {
            round.done.insert(pg, term);
        } else {
            self.put_off.insert(pg);
        }
    }

    pub(super) fn try_again(&mut self) {
        self.put_off.clear();
    }

    pub(super) fn is_running(&self) -> bool {
        !self.running.is_empty()
    }

    /// Ends and begins rounds. True if one has begun: [`Self::follow`] must then add its folds to the trees.
    pub(super) fn advance(&mut self, state: &State, trees: &Trees) -> bool {
        if self.is_running() || !self.finished.is_empty() {
            let (led, before) = (state.process.led_groups(), (self.running.len(), self.finished.len()));
            self.finished.retain(|pool, round| round.is_done(*pool, &led));
            self.finished.extend(self.running.extract_if(.., |pool, round| round.is_done(*pool, &led)));
            self.is_current &= before == (self.running.len(), self.finished.len());
        }
        if std::mem::replace(&mut self.is_current, true) {
            return false;
        }
        let (wanted, since) = (find_folds(state, trees), state.map().revision());
        self.finished.retain(|pool, _| wanted.contains_key(pool));
        let before = self.running.len();
        for (pool, folds) in wanted {
            if self.finished.get(&pool).is_none_or(|round| round.folds != folds) {
                self.running.entry(pool).or_insert(Round { folds, since, done: BTreeMap::new() });
            }
        }
        self.running.len() > before
    }

    /// The trees were built again for the rounds that have just begun, and not for a change of the map.
    pub(super) fn stay_current(&mut self) {
        self.is_current = true;
    }

    /// Branches that have no visible layers in the groups that are led here.
    pub(super) fn emptied(&self, state: &State) -> Vec<EmptiedBranches> {
        let finished = &self.finished;
        let led = if finished.is_empty() { Vec::new() } else { state.process.led_groups() };
        let folds =
            finished.iter().filter(|(pool, round)| round.is_done(**pool, &led)).flat_map(|(_, round)| &round.folds);
        let report = |((vtree, base), fold): (&(VtreeId, SnapSeq), &Fold)| {
            Some(EmptiedBranches { vtree: *vtree, base: base.branch(), newest: fold.ancestors.first()?.branch() })
        };
        folds.filter_map(report).collect()
    }
}

fn find_folds(state: &State, trees: &Trees) -> BTreeMap<StoragePoolId, Folds> {
    let mut found: BTreeMap<StoragePoolId, Folds> = BTreeMap::new();
    for volume in state.volumes.deep(state.map()) {
        let Some(tree) = trees.get(&volume.vtree) else { continue };
        for fold in tree.folds(volume) {
            let folds = found.entry(volume.pool).or_default();
            if folds.len() < FOLDS_MAX {
                folds.insert((volume.vtree, fold.base), fold);
            }
        }
    }
    found
}
