//! Deletes the shards that no copy names. Reports and lists give only candidates. One rule deletes (I60):
//!
//! 1. The primary serves. The batch is of an earlier term, or each of its entries is committed or was given up.
//! 2. Every in-sync copy says that no record and no entry names the pages. It says so only after its next checkpoint.
//! 3. The group does not hold its shards for a person.
//!
//! Only the primary of a batch's term can order its stripes. So a stripe that has ended stays so, and a late deletion is harmless.

use std::collections::{BTreeMap, BTreeSet};

use mdm_api::coding::Scheme;
use mdm_api::config::PgChangeKind;
use mdm_api::epoch::Nanos;
use mdm_api::mutants::{self, Mutant};
use sds_api::blockmap::BlockMap;
use sds_api::shards::{HolderRequest, ShardBody};
use sds_api::stripe::BatchId;

use super::encoder::Encoder;
use super::survey::{Listing, Survey, Target, ask_names};
use super::{Backoff, Group};
use crate::calls::{self, Calls};
use crate::cx::GroupCx;
use crate::limits::{AUDIT_MS, PASS_TIME_PART, RETRY_MS, RETRY_MS_MAX};
use crate::member::named_pages;

type Candidates = BTreeMap<Target, BTreeMap<BatchId, BlockMap>>;

enum Stage {
    /// Batches from this one on may still get their entries.
    Listing(Box<Survey>, BatchId),
    /// With the pages that the primary does not name.
    Confirming(Candidates, Calls<()>),
    /// Each call is about some batch numbers.
    Deleting(Calls<Vec<u32>>),
}

/// A look at one range of batch numbers.
struct Look {
    from: u32,
    /// The wanted numbers from there on, until it is known how far it gets.
    wanted: BTreeSet<u32>,
    /// It is the next page of the pass.
    is_of_pass: bool,
    stage: Stage,
}

/// A pass over all batches.
struct Pass {
    next: Option<u32>,
    began: Nanos,
    /// The rows that are being emptied, as long as the pass has found nothing of them.
    empty: BTreeSet<Scheme>,
}

#[derive(Default)]
pub(super) struct Sweeper {
    /// The batch numbers to look at.
    wanted: BTreeSet<u32>,
    /// A pass is due, or when it is.
    next_pass: Nanos,
    pass: Option<Pass>,
    look: Option<Look>,
    pause: Backoff,
    /// The targets of the last pass, and the rows that were being emptied then.
    seen: (BTreeSet<Target>, BTreeSet<Scheme>),
    emptied: BTreeSet<Scheme>,
}

impl Sweeper {
    pub(super) fn is_busy(&self) -> bool {
        self.look.is_some()
    }

    /// A stripe of this batch may have ended. `None`: of any batch.
    pub(super) fn want(&mut self, number: Option<u32>) {
        match number {
            Some(number) => _ = self.wanted.insert(number),
            None => (self.next_pass, self.wanted) = (Nanos(0), BTreeSet::new()),
        }
    }

    /// The end of a row of which nothing is left.
    pub(super) fn proposal(&self, group: &Group<'_>) -> Option<PgChangeKind> {
        self.emptied.first().filter(|_| !is_held(group)).map(|scheme| PgChangeKind::RowEmptied(*scheme))
    }

    pub(super) fn advance(&mut self, cx: &mut GroupCx<'_, '_>, group: &Group<'_>, encoder: &Encoder) {
        let targets = Target::all(cx, group);
        let leaving =
            BTreeSet::from_iter(group.config.extra.rows.iter().filter(|row| !row.is_target).map(|row| row.scheme));
        self.emptied.retain(|scheme| leaving.contains(scheme));
        self.pass.iter_mut().for_each(|pass| pass.empty.retain(|scheme| leaving.contains(scheme)));
        // A holder that was away has missed deletions.
        let is_news = !targets.is_subset(&self.seen.0) || !leaving.is_subset(&self.seen.1);
        if is_news || is_held(group) || self.wanted.len() > cx.server().wanted_max() {
            self.want(None);
        }
        self.seen = (targets, leaving);
        if let Some(look) = self.look.take() {
            self.look = self.advance_look(cx, group, look);
        }
        if self.look.is_none() && self.pause.is_over(cx.now()) && !is_held(group) {
            self.look = self.begin_look(cx, encoder);
        }
    }

    fn begin_look(&mut self, cx: &mut GroupCx<'_, '_>, encoder: &Encoder) -> Option<Look> {
        let now = cx.now();
        if let Some(pass) = self.pass.take_if(|pass| pass.next.is_none()) {
            self.emptied = pass.empty;
            let pause_ms =
                if self.seen.1.is_empty() { AUDIT_MS } else { RETRY_MS.max(PASS_TIME_PART * now.ms_since(pass.began)) };
            self.next_pass = self.next_pass.min(now.plus_ms(pause_ms));
        }
        if self.pass.is_none() && now >= self.next_pass {
            // An entry that is not committed may name a row that was the target a moment ago.
            let empty = if encoder.is_committed() { self.seen.1.clone() } else { BTreeSet::new() };
            (self.pass, self.next_pass) = (Some(Pass { next: Some(0), began: now, empty }), Nanos::NEVER);
        }
        let of_pass = self.pass.as_ref().and_then(|pass| pass.next);
        let from = of_pass.or(self.wanted.first().copied())?;
        let survey = Survey::begin(cx, from, self.seen.0.iter().map(|target| (*target, false)).collect());
        // What is reported from now on may be newer than the lists.
        let wanted = self.wanted.split_off(&from);
        Some(Look {
            from,
            wanted,
            is_of_pass: of_pass.is_some(),
            stage: Stage::Listing(Box::new(survey), encoder.first_open_batch()),
        })
    }

    /// `None` once it has ended.
    fn advance_look(&mut self, cx: &mut GroupCx<'_, '_>, group: &Group<'_>, mut look: Look) -> Option<Look> {
        match &mut look.stage {
            Stage::Listing(survey, first_open) => {
                let Some(listing) = survey.advance(cx, group) else { return Some(look) };
                let candidates = candidates(&listing, *first_open);
                self.wanted.extend(look.wanted.iter().filter(|number| **number > listing.through()));
                self.note_listing(cx, &listing, look.is_of_pass);
                if candidates.is_empty() {
                    return None;
                }
                look.stage = Stage::Confirming(candidates, ask_names(cx, group, look.from, listing.through()));
            }
            Stage::Confirming(candidates, calls) => {
                let Some(answers) = calls.take_all(cx) else { return Some(look) };
                let (before, mut calls) = (candidates.clone(), Calls::default());
                keep_unnamed(candidates, group, answers);
                if *candidates != before {
                    self.try_again(cx, before.values().flat_map(BTreeMap::keys).map(|batch| batch.number));
                }
                for (target, batches) in std::mem::take(candidates) {
                    let batches = Vec::from_iter(batches.into_iter().filter(|(_, pages)| !pages.is_empty()));
                    if !batches.is_empty() {
                        let numbers = batches.iter().map(|(batch, _)| batch.number).collect();
                        calls.ask(cx, numbers, target.device, target.order(group, HolderRequest::Delete(batches)));
                    }
                }
                look.stage = Stage::Deleting(calls);
                return self.advance_look(cx, group, look);
            }
            Stage::Deleting(calls) => {
                let Some(answers) = calls.take_all(cx) else { return Some(look) };
                let left = Vec::from_iter(
                    answers.into_iter().filter(|answer| !calls::is_done(answer)).flat_map(|(numbers, ..)| numbers),
                );
                if !left.is_empty() {
                    self.try_again(cx, left);
                } else if self.pause.is_over(cx.now()) {
                    self.pause = Backoff::default();
                }
                return None;
            }
        }
        Some(look)
    }

    fn note_listing(&mut self, cx: &GroupCx<'_, '_>, listing: &Listing, is_of_pass: bool) {
        if listing.held.values().any(Option::is_none) {
            self.want(None);
            self.pause.fail(cx.now(), RETRY_MS_MAX);
        }
        let Some(pass) = self.pass.as_mut().filter(|_| is_of_pass) else { return };
        pass.next = listing.next;
        let with_shards = listing.held.iter().filter(|(_, held)| held.as_ref().is_none_or(|held| !held.is_empty()));
        let named = listing.stripes.iter().map(|named| named.stripe.scheme());
        named
            .chain(with_shards.map(|(target, _)| target.position.scheme()))
            .for_each(|scheme| _ = pass.empty.remove(&scheme));
    }

    fn try_again(&mut self, cx: &GroupCx<'_, '_>, numbers: impl IntoIterator<Item = u32>) {
        self.wanted.extend(numbers);
        self.pause.fail(cx.now(), RETRY_MS_MAX);
    }
}

fn is_held(group: &Group<'_>) -> bool {
    group.config.extra.holds_shards && !mutants::is_on(Mutant::DeleteDespiteHold)
}

/// The pages of closed batches that holders have, and that the primary does not name.
fn candidates(listing: &Listing, first_open: BatchId) -> Candidates {
    let named = named_pages(&listing.stripes);
    let mut candidates = Candidates::new();
    for (target, held) in listing
        .held
        .iter()
        .flat_map(|(target, held)| held.iter().flat_map(BTreeMap::values).map(move |held| (target, held)))
    {
        // The replay of a deletion leaves a layer without pages if the layer's record was lost.
        let is_empty = held.pages.is_empty() && !named.contains_key(&held.batch);
        let pages = if is_empty { BlockMap::ALL } else { held.pages };
        let pages = pages.difference(named.get(&held.batch).copied().unwrap_or_default());
        if !pages.is_empty() && (!held.batch.is_from(first_open) || mutants::is_on(Mutant::DeleteRunningBatch)) {
            candidates.entry(*target).or_default().insert(held.batch, pages);
        }
    }
    candidates
}

/// Leaves the pages of which every in-sync copy has said that it does not name them.
fn keep_unnamed(candidates: &mut Candidates, group: &Group<'_>, answers: Vec<calls::Answer<()>>) {
    let mut answers = BTreeMap::from_iter(answers.into_iter().map(|(_, member, answer)| (member, answer)));
    for member in &group.config.isr {
        let answer = answers.remove(member).flatten().filter(|_| !is_held(group));
        let Some(ShardBody::Names { batches, next }) = answer.map(|answer| answer.body) else {
            return candidates.clear();
        };
        let named = BTreeMap::from_iter(batches);
        for (batch, pages) in candidates.values_mut().flatten() {
            let is_beyond = next.is_some_and(|next| batch.number >= next);
            *pages =
                pages.difference(if is_beyond { BlockMap::ALL } else { named.get(batch).copied().unwrap_or_default() });
        }
    }
}

#[cfg(test)]
mod tests {
    use mdm_api::epoch::Term;
    use sds_api::shards::HeldBatch;

    use super::*;

    #[test]
    fn only_batches_that_have_ended_may_be_deleted() {
        let batches = [(9, 1), (4, 2), (5, 2), (6, 2), (1, 3)].map(|(number, term)| BatchId::new(number, Term(term)));
        let held = batches.map(|batch| (batch, HeldBatch::new(batch, BlockMap::ALL, BlockMap::EMPTY)));
        let listing =
            Listing { from: 0, next: None, stripes: Vec::new(), held: [(Target::example(), Some(held.into()))].into() };
        let found = candidates(&listing, BatchId::new(5, Term(2)));
        assert_eq!(Vec::from_iter(found[&Target::example()].keys().copied()), [batches[1], batches[0]]);
    }
}
