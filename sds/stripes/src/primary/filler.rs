//! Fills: compares the stripes of a group with the shards of its holders, and rebuilds what is missing (I59).
//!
//! A pass over all batches runs in each term, whenever a holder is new or back, and daily. It makes a device complete. A former holder
//! is released only after a pass that has written or read every page of its successor (I46).
//!
//! A holder is reported as incomplete as soon as a gap is found. A pause holds back repairs, but not the search for gaps.

use std::collections::{BTreeMap, BTreeSet};

use mdm_api::coding::Position;
use mdm_api::config::PgChangeKind;
use mdm_api::epoch::Nanos;
use mdm_api::ids::DeviceId;
use mdm_api::model::DeviceState;
use mdm_api::mutants::{self, Mutant};
use sds_api::block::BLOCK_BYTES;
use sds_api::blockmap::BlockMap;
use sds_api::stripe::{BatchId, NamedStripe};
use sds_replica::Urgency;

use super::encoder::Encoder;
use super::repair::{Gap, Repair, Repaired};
use super::survey::{Listing, Survey, Target, ask_names};
use super::sweeper::Sweeper;
use super::{Backoff, Group};
use crate::calls::Calls;
use crate::code::Decoder;
use crate::cx::GroupCx;
use crate::limits::{AUDIT_MS, PASS_TIME_PART, PROOF_MS, RETRY_LOST_MS_MAX, RETRY_MS_MAX};

/// A pass over all batches.
struct Pass {
    next: Option<u32>,
    began: Nanos,
    /// The targets that have every page so far, apart from lost stripes.
    whole: BTreeSet<Target>,
    /// Those among them whose pages were all written or read by this pass.
    proven: BTreeSet<Target>,
    /// The targets that read their pages.
    reading: BTreeSet<Target>,
    /// The targets that lack pages which could not be given to them.
    unfilled: BTreeSet<Target>,
    has_gaps: bool,
    lost_stripes: u64,
    first_lost: Option<u32>,
}

enum Stage {
    /// It has a slot of the budget if pages are read.
    Listing(Box<Survey>, Option<u64>),
    /// The batches that wait, and the one that is being repaired under a slot.
    Repairing(BTreeMap<BatchId, Vec<Gap>>, Option<(Box<Repair>, u64)>),
    /// The pass has ended. A copy whose journal is torn might name stripes that it has not filled, so all write a checkpoint first.
    Settling(Calls<()>),
}

#[derive(Default)]
pub(super) struct Filler {
    /// The batch numbers that holders have reported.
    wanted: BTreeSet<u32>,
    /// A repair that has failed is not repeated with every report.
    after_failure: Backoff,
    targets: BTreeSet<Target>,
    pass: Option<Pass>,
    /// The work on one page, and whether that belongs to the pass.
    work: Option<(Stage, bool)>,
    next_pass: Backoff,
    next_proof: Backoff,
    /// What the last pass has found, and when it ended.
    whole: BTreeSet<Target>,
    unfilled: BTreeSet<Target>,
    proven: (BTreeSet<Target>, Nanos),
    /// The targets whose gaps are being repaired outside of a pass.
    repairing: BTreeSet<Target>,
    /// A pause has held back repairs.
    has_deferred: bool,
    lost_stripes: u64,
    /// The batch number of one lost stripe. As long as that lives, no new pass can find the group whole.
    first_lost: Option<u32>,
}

impl Filler {
    pub(super) fn is_busy(&self) -> bool {
        self.work.is_some() || self.pass.is_some()
    }

    /// A pass that is under way may have found more than the last one.
    pub(super) fn lost_stripes(&self) -> u64 {
        self.lost_stripes.max(self.pass.as_ref().map_or(0, |pass| pass.lost_stripes))
    }

    pub(super) fn want(&mut self, number: u32) {
        self.wanted.insert(number);
    }

    /// A stripe of this batch may have ended. `None`: of any batch.
    pub(super) fn note_ended(&mut self, number: Option<u32>) {
        if self.first_lost.take_if(|lost| number.is_none_or(|number| number == *lost)).is_some() {
            self.next_pass = Backoff::default();
        }
    }

    /// What the last pass allows.
    pub(super) fn proposal(&self, cx: &GroupCx<'_, '_>, group: &Group<'_>) -> Option<PgChangeKind> {
        let completes = |target: &&Target| {
            let position = group.config.position(target.position);
            position.is_some_and(|position| position.complete_holder() != Some(target.device))
        };
        let complete = self
            .whole
            .difference(&self.repairing)
            .find(completes)
            .map(|target| PgChangeKind::ShardsComplete(target.position, target.device));
        let mut proven = self.proven.0.iter().filter(|_| cx.now().ms_since(self.proven.1) < PROOF_MS);
        let lacking = self.unfilled.union(&self.repairing).find(|target| !completes(target));
        let lacking = lacking.filter(|_| !mutants::is_on(Mutant::HideMissingShards));
        let incomplete = lacking.map(|target| PgChangeKind::ShardsIncomplete(target.position, target.device));
        complete.or(incomplete).or_else(|| {
            proven.find_map(|target| Some(PgChangeKind::ReleaseShards(target.position, releasable(cx, group, target)?)))
        })
    }

    pub(super) fn advance(
        &mut self,
        cx: &mut GroupCx<'_, '_>,
        group: &Group<'_>,
        decoder: &mut Decoder,
        encoder: &mut Encoder,
        sweeper: &mut Sweeper,
    ) {
        self.follow_targets(Target::all(cx, group), cx.is_paused());
        while self.wanted.len() > cx.server().wanted_max() {
            self.wanted.pop_last(); // Their holders report them again.
        }
        if let Some((stage, is_of_pass)) = self.work.take() {
            let stage = self.advance_stage(cx, group, (stage, is_of_pass), decoder, (encoder, sweeper));
            self.work = stage.map(|stage| (stage, is_of_pass));
        }
        if self.work.is_none() {
            self.repairing.clear();
        }
        // The store shows a new stripe for certain only once its entry is committed.
        if self.work.is_none() && (encoder.is_committed() || mutants::is_on(Mutant::FillBeforeOrdered)) {
            self.work = self.begin_work(cx, group);
        }
    }

    /// What is known of a target ends when it changes. A new one needs a new pass. So do deferred repairs, when the pause ends or
    /// another holder goes.
    fn follow_targets(&mut self, targets: BTreeSet<Target>, is_paused: bool) {
        if !targets.is_subset(&self.targets) || self.has_deferred && (!is_paused || targets != self.targets) {
            self.has_deferred = false;
            self.work.iter_mut().for_each(|(_, is_of_pass)| *is_of_pass = false);
            (self.pass, self.next_pass) = (None, Backoff::default());
        }
        let of_pass = self
            .pass
            .iter_mut()
            .flat_map(|pass| [&mut pass.whole, &mut pass.proven, &mut pass.reading, &mut pass.unfilled]);
        of_pass
            .chain([&mut self.whole, &mut self.unfilled, &mut self.repairing, &mut self.proven.0])
            .for_each(|known| known.retain(|target| targets.contains(target)));
        self.targets = targets;
    }

    fn begin_work(&mut self, cx: &mut GroupCx<'_, '_>, group: &Group<'_>) -> Option<(Stage, bool)> {
        let now = cx.now();
        if self.pass.is_none() {
            let to_prove = self.targets.iter().copied().filter(|target| releasable(cx, group, target).is_some());
            let has_proof = |target: &Target| self.proven.0.contains(target) && now.ms_since(self.proven.1) < PROOF_MS;
            let may_read = self.next_proof.is_over(now)
                && self.whole == self.targets
                && cx.cx.budget.least <= Urgency::MissingCopy;
            let reading = BTreeSet::from_iter(to_prove.filter(|target| may_read && !has_proof(target)));
            if self.next_pass.is_over(now) || !reading.is_empty() {
                let (whole, proven) = (self.targets.clone(), self.targets.clone());
                self.pass = Some(Pass {
                    next: Some(0),
                    began: now,
                    whole,
                    proven,
                    reading,
                    unfilled: BTreeSet::new(),
                    has_gaps: false,
                    lost_stripes: 0,
                    first_lost: None,
                });
            }
        }
        if self.after_failure.is_over(now)
            && let Some(from) = self.wanted.pop_first()
        {
            let survey = Survey::begin(cx, from, self.targets.iter().map(|target| (*target, false)).collect());
            return Some((Stage::Listing(Box::new(survey), None), false));
        }
        let pass = self.pass.as_ref()?;
        let Some(from) = pass.next else {
            let has_news =
                group.config.positions().any(|(_, position)| !position.is_settled() || !position.kept.is_empty());
            return Some((
                Stage::Settling(if has_news { ask_names(cx, group, u32::MAX, u32::MAX) } else { Calls::default() }),
                true,
            ));
        };
        let slot = if pass.reading.is_empty() { None } else { Some(cx.take_slot(Urgency::MissingCopy)?) };
        let survey = Survey::begin(
            cx,
            from,
            self.targets.iter().map(|target| (*target, pass.reading.contains(target))).collect(),
        );
        Some((Stage::Listing(Box::new(survey), slot), true))
    }

    /// `None` once the work has ended.
    fn advance_stage(
        &mut self,
        cx: &mut GroupCx<'_, '_>,
        group: &Group<'_>,
        (mut stage, is_of_pass): (Stage, bool),
        decoder: &mut Decoder,
        (encoder, sweeper): (&mut Encoder, &mut Sweeper),
    ) -> Option<Stage> {
        loop {
            match &mut stage {
                Stage::Listing(survey, slot) => {
                    let Some(listing) = survey.advance(cx, group) else { return Some(stage) };
                    let pages = listing.stripes.iter().map(|named| usize::from(named.stripe.pages().count())).sum();
                    slot.iter().for_each(|slot| cx.return_slot(*slot, pages));
                    self.pass.iter_mut().filter(|_| is_of_pass).for_each(|pass| pass.note_listing(&listing));
                    let wanted =
                        BTreeSet::from_iter(self.wanted.extract_if(listing.from..=listing.through(), |_| true));
                    let (from, mut gaps) = (listing.from, gaps(listing));
                    gaps.retain(|batch, _| is_of_pass || batch.number == from || wanted.contains(&batch.number));
                    let lacking = gaps.values().flatten().filter(|gap| gap.is_needed(cx) && gap.has_sources(cx, group));
                    for target in lacking.flat_map(|gap| gap.missing.keys()) {
                        if is_of_pass {
                            self.whole.remove(target);
                            self.unfilled.insert(*target);
                        } else {
                            self.repairing.insert(*target);
                        }
                    }
                    stage = Stage::Repairing(gaps, None);
                }
                Stage::Repairing(_, running @ Some(_)) => {
                    let (repair, slot) = running.as_mut()?;
                    let Some(repaired) = repair.advance(cx, group, decoder) else { return Some(stage) };
                    cx.return_slot(*slot, repaired.pages);
                    cx.shared.counters.rebuilt_pages += repaired.pages as u64;
                    cx.cx.budget.copied += (repaired.pages * BLOCK_BYTES) as u64;
                    repaired.lost.iter().for_each(|layer| encoder.salvage(*layer));
                    // Its stripes may have ended meanwhile.
                    sweeper.want(Some(repair.batch().number));
                    match self.pass.as_mut().filter(|_| is_of_pass) {
                        Some(pass) => pass.note_repair(repair.batch(), &repaired),
                        None => self.note_single_repair(cx.now(), &repaired),
                    }
                    *running = None;
                }
                Stage::Repairing(waiting, running) => {
                    let first = waiting.first_entry()?;
                    let urgency = urgency(cx, group, first.get());
                    if urgency < cx.cx.budget.least {
                        self.defer(cx, &first.remove());
                        continue;
                    }
                    let Some(slot) = cx.take_slot(urgency) else { return Some(stage) };
                    let (batch, gaps) = first.remove_entry();
                    *running = Some((Box::new(Repair::new(batch, gaps)), slot));
                }
                Stage::Settling(calls) => {
                    let Some(answers) = calls.take_all(cx) else { return Some(stage) };
                    if let Some(pass) = self.pass.take_if(|_| is_of_pass) {
                        self.end_pass(cx.now(), pass, answers.iter().all(|(.., answer)| answer.is_some()));
                    }
                    return None;
                }
            }
        }
    }

    /// These gaps wait for the end of the pause.
    fn defer(&mut self, cx: &GroupCx<'_, '_>, gaps: &[Gap]) {
        self.has_deferred = true;
        for gap in gaps {
            match &mut self.pass {
                _ if gap.is_needed(cx) => gap.missing.keys().for_each(|target| self.note_unfilled(*target)),
                // Its stripe may have passed to another layer. The next pass sees that.
                Some(pass) => gap.missing.keys().for_each(|target| pass.lose(target)),
                None => {}
            }
        }
    }

    /// It stays incomplete until a later pass has filled it.
    fn note_unfilled(&mut self, target: Target) {
        let of_pass = self.pass.as_mut().map(|pass| (&mut pass.whole, &mut pass.proven, &mut pass.unfilled));
        for (whole, proven, unfilled) in
            of_pass.into_iter().chain([(&mut self.whole, &mut self.proven.0, &mut self.unfilled)])
        {
            whole.remove(&target);
            proven.remove(&target);
            unfilled.insert(target);
        }
    }

    fn note_single_repair(&mut self, now: Nanos, repaired: &Repaired) {
        if repaired.lost.is_empty() && repaired.unfilled.is_empty() {
            self.after_failure = Backoff::default();
            return;
        }
        self.after_failure.fail(now, RETRY_MS_MAX);
        repaired.unfilled.iter().for_each(|target| self.note_unfilled(*target));
        self.pass.iter_mut().for_each(|pass| pass.has_gaps |= !repaired.unfilled.is_empty());
        // Only a pass counts what is lost, and tries again by itself.
        if self.lost_stripes == 0 || !repaired.unfilled.is_empty() {
            self.next_pass.until = self.next_pass.until.min(self.after_failure.until);
        }
    }

    fn end_pass(&mut self, now: Nanos, pass: Pass, is_settled: bool) {
        (self.first_lost, self.unfilled) = (pass.first_lost, pass.unfilled);
        let is_proof = is_settled && pass.lost_stripes == 0;
        self.proven = (if is_proof { pass.proven } else { BTreeSet::new() }, now);
        (self.whole, self.lost_stripes) = (if is_settled { pass.whole } else { BTreeSet::new() }, pass.lost_stripes);
        if pass.has_gaps || !is_settled {
            self.next_pass.fail(now, RETRY_MS_MAX);
        } else if pass.lost_stripes > 0 {
            self.next_pass.fail(now, RETRY_LOST_MS_MAX);
            let pause_ms = (PASS_TIME_PART * now.ms_since(pass.began)).min(RETRY_LOST_MS_MAX);
            self.next_pass.until = self.next_pass.until.max(now.plus_ms(pause_ms));
        } else {
            self.next_pass = Backoff { until: now.plus_ms(AUDIT_MS), pause_ms: 0 };
        }
        self.next_proof =
            Backoff { until: if is_proof && !pass.has_gaps { now } else { self.next_pass.until }, pause_ms: 0 };
    }
}

impl Pass {
    fn note_listing(&mut self, listing: &Listing) {
        self.next = listing.next;
        for (target, held) in &listing.held {
            let Some(held) = held else {
                self.lose(target);
                continue;
            };
            let is_unread = |named: &NamedStripe| {
                let good = held.get(&named.stripe.batch()).map(|held| held.pages.difference(held.bad));
                named.is_needed && good.is_some_and(|good| good.intersects(&named.stripe.pages().into()))
            };
            if !self.reading.contains(target) && listing.stripes.iter().any(is_unread) {
                self.proven.remove(target);
            }
        }
    }

    fn note_repair(&mut self, batch: BatchId, repaired: &Repaired) {
        self.first_lost = self.first_lost.or(repaired.lost.first().map(|_| batch.number));
        self.lost_stripes += repaired.lost.len() as u64;
        repaired.outdated.iter().for_each(|target| self.lose(target));
        repaired.unfilled.iter().filter(|_| !mutants::is_on(Mutant::CompleteWithoutShards)).for_each(|target| {
            self.lose(target);
            self.unfilled.insert(*target);
        });
    }

    fn lose(&mut self, target: &Target) {
        self.has_gaps = true;
        self.whole.remove(target);
        self.proven.remove(target);
    }
}

/// What the targets lack of the stripes that the group needs.
fn gaps(listing: Listing) -> BTreeMap<BatchId, Vec<Gap>> {
    let mut gaps = BTreeMap::<BatchId, Vec<Gap>>::new();
    for NamedStripe { layer, stripe, .. } in listing.stripes.into_iter().filter(|named| named.is_needed) {
        let of_row = listing.held.iter().filter(|(target, _)| target.position.scheme() == stripe.scheme());
        let lacking = of_row.filter_map(|(target, held)| {
            let good =
                held.as_ref()?.get(&stripe.batch()).map_or(BlockMap::EMPTY, |held| held.pages.difference(held.bad));
            Some((*target, BlockMap::from(stripe.pages()).difference(good))).filter(|(_, pages)| !pages.is_empty())
        });
        let missing = BTreeMap::from_iter(lacking);
        let of_batch = gaps.entry(stripe.batch()).or_default();
        if !missing.is_empty() && of_batch.iter().all(|gap| gap.stripe.id() != stripe.id()) {
            of_batch.push(Gap { layer, stripe, missing });
        }
    }
    gaps.retain(|_, of_batch| !of_batch.is_empty());
    gaps
}

/// A former holder that may go once this target is proven. One that is away stays, because nothing is gained by its release.
fn releasable(cx: &GroupCx<'_, '_>, group: &Group<'_>, target: &Target) -> Option<DeviceId> {
    let is_successor = |position: &&Position| position.is_settled() && position.holder == Some(target.device);
    let position =
        group.config.position(target.position).filter(is_successor).filter(|_| !group.config.extra.holds_shards)?;
    position.kept.iter().copied().find(|kept| cx.server().link(*kept).is_some())
}

/// Stripes without a spare shard come first, as groups with a single copy do.
fn urgency(cx: &GroupCx<'_, '_>, group: &Group<'_>, gaps: &[Gap]) -> Urgency {
    let of_gap = |gap: &Gap| {
        let Some(row) = group.config.row(gap.stripe.scheme()) else { return Urgency::Balance };
        let has_shard =
            |device| cx.server().link(device).is_some() && gap.missing.keys().all(|target| target.device != device);
        let stays = |device| cx.server().map().device(device).is_some_and(|own| own.state == DeviceState::Normal);
        match row.spare_shards(has_shard) {
            ..=0 => Urgency::LastCopy,
            _ if row.spare_shards(|device| has_shard(device) && stays(device)) < row.scheme.parity() as isize => {
                Urgency::MissingCopy
            }
            _ => Urgency::Balance,
        }
    };
    gaps.iter().map(of_gap).max().unwrap_or_default()
}
