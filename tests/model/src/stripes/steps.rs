//! What can happen to stripes, when it can, and what it changes.

use super::state::{Batch, Entry, Fill, FillStage, Order, Primary, Reply, Row, State, WHOLE};
use super::{Rule, Stripes};

/// A `usize` is a copy, or the term that it leads. A `u8` is a device, or a stripe where that is said.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    Write,
    Replicate,
    Commit,
    Apply(usize),
    Checkpoint(usize),
    /// The copy restarts without the last entry that it has acknowledged.
    Tear(usize),
    Appoint,
    /// The second term starts with the entries of this copy.
    Activate(usize),

    Move(u8),
    CancelMove,
    /// The device loses a page of each shard, and the managers doubt it.
    Damage(u8),
    Remove,
    Forget(u8),
    Deliver(Order),

    /// The primary gets the newest configuration.
    Learn(usize),
    Capture(usize),
    Store(usize),
    Order(usize),
    GiveUpBatch(usize),
    BeginFill(usize, u8),
    /// The device lists its pages, or stores the missing ones.
    Fill(usize),
    /// This copy takes the question that ends a fill.
    Settle(usize, usize),
    Complete(usize),
    /// Of this stripe.
    BeginSweep(usize, u8),
    /// This copy lists its names.
    Name(usize, usize),
    OrderDeletion(usize),
}

fn require(condition: bool) -> Option<()> {
    condition.then_some(())
}

impl Step {
    /// All steps that may be possible. [`Stripes::take`] decides.
    pub(super) fn all(state: &State, steps: &mut Vec<Self>) {
        steps.extend([Self::Write, Self::Replicate, Self::Commit, Self::Appoint, Self::CancelMove, Self::Remove]);
        steps.extend(
            (0..2).flat_map(|copy| [Self::Apply, Self::Checkpoint, Self::Tear, Self::Activate].map(|step| step(copy))),
        );
        steps.extend((0..2).flat_map(|device| [Self::Move, Self::Damage, Self::Forget].map(|step| step(device))));
        steps.extend((0..16).filter(|bit| state.orders >> bit & 1 == 1).map(Order::of_bit).map(Self::Deliver));
        for term in (0..2).filter(|term| state.primaries[*term].is_some()) {
            steps.extend(
                [Self::Learn, Self::Capture, Self::Store, Self::Order, Self::GiveUpBatch].map(|step| step(term)),
            );
            steps.extend([Self::Fill, Self::Complete, Self::OrderDeletion].map(|step| step(term)));
            steps.extend((0..2).flat_map(|which| [Self::BeginFill(term, which), Self::BeginSweep(term, which)]));
            steps.extend((0..2).flat_map(|copy| [Self::Settle(term, copy), Self::Name(term, copy)]));
        }
    }
}

impl Stripes {
    /// `None` if the step is not possible.
    pub(super) fn take(&self, state: &mut State, step: Step) -> Option<()> {
        match step {
            Step::Write | Step::Replicate | Step::Commit | Step::Apply(_) | Step::Checkpoint(_) => {
                change_log(state, step)
            }
            Step::Tear(copy) => tear(state, copy),
            Step::Appoint => {
                require(std::mem::take(&mut state.left.fails_over))?;
                state.set_row(state.row);
                state.primaries[1] = Some(Primary { row: state.row, is_current: true, ..Primary::default() });
                Some(())
            }
            Step::Activate(copy) => activate(state, copy),
            Step::Move(_) | Step::CancelMove | Step::Damage(_) | Step::Remove => change_row(state, step),
            Step::Forget(device) => {
                state.shards[usize::from(device)] = [0; 2];
                require(!state.row.has_member(device))
            }
            Step::Deliver(order) => {
                state.orders &= !order.bit();
                self.carry_out(state, order);
                Some(())
            }
            Step::Learn(term) => self.lead(state, term, |state, own| self.learn(state, term, own)),
            Step::Capture(term) | Step::Store(term) | Step::Order(term) | Step::GiveUpBatch(term) => {
                self.lead(state, term, |state, own| self.encode(state, term, own, step))
            }
            Step::BeginFill(term, _) | Step::Fill(term) | Step::Settle(term, _) | Step::Complete(term) => {
                self.lead(state, term, |state, own| self.fill(state, term, own, step))
            }
            Step::BeginSweep(term, _) | Step::Name(term, _) | Step::OrderDeletion(term) => {
                self.lead(state, term, |state, own| self.sweep(state, term, own, step))
            }
        }
    }

    fn lead(
        &self,
        state: &mut State,
        term: usize,
        work: impl FnOnce(&mut State, &mut Primary) -> Option<()>,
    ) -> Option<()> {
        let mut own = state.primaries[term]?;
        work(state, &mut own)?;
        state.primaries[term] = Some(own);
        Some(())
    }

    fn carry_out(&self, state: &mut State, order: Order) {
        let (device, stripe, pages) = match order {
            Order::Put { device, stripe, pages } if self.keeps(Rule::PutKeepsPages) => {
                (device, stripe, pages | state.pages(device, stripe))
            }
            Order::Put { device, stripe, pages } => (device, stripe, pages),
            Order::Delete { device, stripe } => (device, stripe, 0),
        };
        state.shards[usize::from(device)][usize::from(stripe)] = pages;
    }

    fn learn(&self, state: &mut State, term: usize, own: &mut Primary) -> Option<()> {
        // The first primary never hears of its successor.
        require(!own.is_current && (term == 1 || state.primaries[1].is_none()))?;
        (own.row, own.is_current) = (state.row, true);
        let is_stale = |fill: &mut Fill| {
            !own.row.has_member(fill.device) || fill.since != own.row.since && self.keeps(Rule::CompareSince)
        };
        if let Some(Fill { stage: FillStage::Putting(order), .. }) = own.fill.take_if(is_stale) {
            state.orders |= order.bit();
        }
        Some(())
    }

    fn encode(&self, state: &mut State, term: usize, own: &mut Primary, step: Step) -> Option<()> {
        if step == Step::Capture(term) {
            require(term == state.term && own.batch.is_none() && own.row.incoming.is_none())?;
            own.row.complete_holder()?;
            state.left.stripes = state.left.stripes.checked_sub(1)?;
            let stripe = u8::from(state.terms[0].is_some());
            state.terms[usize::from(stripe)] = Some(term);
            own.batch = Some(Batch { stripe, version: state.committed, row: own.row, is_durable: false });
            return Some(());
        }
        let batch = own.batch.take()?;
        let put = Order::Put { device: batch.row.holder?, stripe: batch.stripe, pages: WHOLE };
        if step == Step::Store(term) {
            self.carry_out(state, put);
            own.batch = Some(Batch { is_durable: true, ..batch });
            return require(!batch.is_durable);
        }
        if !batch.is_durable {
            state.orders |= put.bit();
        }
        if step == Step::Order(term) {
            let end = state.journals[term].entries;
            require(term == state.term && own.ordered.is_none())?;
            require(batch.is_durable || !self.keeps(Rule::ShardsDurable))?;
            require(end == batch.version || !self.keeps(Rule::VersionUnchanged))?;
            let is_same = (own.row.holder, own.row.since) == (batch.row.holder, batch.row.since);
            require(is_same || !self.keeps(Rule::RowUnchanged))?;
            state.has_changed_content |= state.entries(batch.version, end).contains(&Entry::Write);
            append(state, Entry::Encode(batch.stripe));
            own.ordered = Some(batch.stripe);
        }
        Some(())
    }

    fn fill(&self, state: &mut State, term: usize, own: &mut Primary, step: Step) -> Option<()> {
        let first_reply = if self.keeps(Rule::FillWaitsForCheckpoints) { Reply::Asked } else { Reply::Given };
        let settling = FillStage::Settling([first_reply; 2]);
        if let Step::BeginFill(_, device) = step {
            require(term == state.term && own.fill.is_none())?;
            require(own.row.has_member(device) && own.row.complete_holder() != Some(device))?;
            require(own.ordered.is_none() || !self.keeps(Rule::FillWaitsForEntries))?;
            let stage = state.stripe_after(state.committed).map_or(settling, FillStage::Listing);
            own.fill = Some(Fill { device, since: own.row.since, stage });
            return Some(());
        }
        let Fill { device, stage, .. } = own.fill.as_mut()?;
        let device = *device;
        match (step, &mut *stage) {
            (Step::Fill(_), &mut FillStage::Listing(stripe)) => {
                let pages = WHOLE & !state.pages(device, stripe);
                *stage = if pages == 0 { settling } else { FillStage::Putting(Order::Put { device, stripe, pages }) };
            }
            (Step::Fill(_), &mut FillStage::Putting(order)) => {
                self.carry_out(state, order);
                *stage = settling;
            }
            (Step::Settle(_, copy), FillStage::Settling(replies)) => {
                require(replies[copy] == Reply::Asked && self.may_answer(state, copy))?;
                replies[copy] = Reply::AwaitsCheckpoint;
            }
            (Step::Complete(_), FillStage::Settling([Reply::Given, Reply::Given])) if own.is_current => {
                let incoming = state.row.incoming.filter(|incoming| *incoming != device);
                state.set_row(Row { holder: Some(device), is_incomplete: false, incoming, ..state.row });
                (own.fill, own.is_current) = (None, false);
            }
            _ => return None,
        }
        Some(())
    }

    fn may_answer(&self, state: &State, copy: usize) -> bool {
        state.journals[copy].entries >= state.committed || !self.keeps(Rule::AnswerWithAllCommitted)
    }

    fn sweep(&self, state: &mut State, term: usize, own: &mut Primary, step: Step) -> Option<()> {
        match (step, own.sweep.take()) {
            (Step::BeginSweep(_, stripe), None) => {
                let is_running = [own.ordered, own.batch.map(|batch| batch.stripe)].contains(&Some(stripe));
                require(state.terms[usize::from(stripe)]? <= term && !state.is_condemned[usize::from(stripe)])?;
                require(term <= state.term || !self.keeps(Rule::DeleteAfterEpochStart))?;
                require(!is_running || !self.keeps(Rule::SpareRunningBatch))?;
                own.sweep = Some((stripe, [Reply::Asked; 2]));
            }
            (Step::Name(_, copy), Some((stripe, mut replies))) => {
                require(replies[copy] == Reply::Asked && self.may_answer(state, copy))?;
                let journal = state.journals[copy];
                let is_in_journal = state.entries(journal.applied, journal.entries).contains(&Entry::Encode(stripe));
                let is_named = state.stripe_after(journal.applied) == Some(stripe)
                    || is_in_journal && self.keeps(Rule::EntriesAreNames);
                replies[copy] =
                    if self.keeps(Rule::AnswerAfterCheckpoint) { Reply::AwaitsCheckpoint } else { Reply::Given };
                own.sweep = (!is_named).then_some((stripe, replies));
            }
            (Step::OrderDeletion(_), Some((stripe, [Reply::Given, Reply::Given]))) => {
                state.is_condemned[usize::from(stripe)] = true;
                for device in (0..2).filter(|device| own.row.has_member(*device)) {
                    state.orders |= Order::Delete { device, stripe }.bit();
                }
            }
            _ => return None,
        }
        Some(())
    }
}

fn append(state: &mut State, entry: Entry) {
    let journal = &mut state.journals[state.term];
    state.log[usize::from(journal.entries)] = entry;
    journal.entries += 1;
}

fn change_log(state: &mut State, step: Step) -> Option<()> {
    let (term, end) = (state.term, state.journals[state.term].entries);
    match step {
        Step::Write => {
            state.primaries[term]?;
            state.left.writes = state.left.writes.checked_sub(1)?;
            append(state, Entry::Write);
        }
        Step::Replicate => {
            require(state.primaries[term].is_some() && state.journals[1 - term].entries < end)?;
            state.journals[1 - term].entries += 1;
        }
        Step::Commit => {
            require(state.journals.iter().all(|journal| journal.entries > state.committed))?;
            let entry = state.log[usize::from(state.committed)];
            state.primaries[term].as_mut()?.ordered.take_if(|stripe| entry == Entry::Encode(*stripe));
            state.committed += 1;
        }
        Step::Apply(copy) => {
            let journal = &mut state.journals[copy];
            require(journal.applied < journal.entries.min(state.committed))?;
            journal.applied += 1;
        }
        Step::Checkpoint(copy) => {
            // Only a tear looks at it.
            state.journals[copy].checkpointed = if state.left.tears { state.journals[copy].entries } else { 0 };
            let replies =
                state.primaries.iter_mut().flatten().flat_map(Primary::replies).map(|replies| &mut replies[copy]);
            replies.filter(|reply| **reply == Reply::AwaitsCheckpoint).for_each(|reply| *reply = Reply::Given);
        }
        _ => return None,
    }
    Some(())
}

fn tear(state: &mut State, copy: usize) -> Option<()> {
    let journal = &mut state.journals[copy];
    require(std::mem::take(&mut state.left.tears) && journal.entries > journal.checkpointed)?;
    journal.entries -= 1;
    journal.applied = journal.applied.min(journal.entries);
    state.journals.iter_mut().for_each(|journal| journal.checkpointed = 0);
    // Its process has ended, with its term and with the questions that it had.
    state.primaries[copy] = None;
    let replies = state.primaries.iter_mut().flatten().flat_map(Primary::replies).map(|replies| &mut replies[copy]);
    replies.filter(|reply| **reply == Reply::AwaitsCheckpoint).for_each(|reply| *reply = Reply::Asked);
    Some(())
}

/// The copies promise the second term, take one log, and commit it.
fn activate(state: &mut State, copy: usize) -> Option<()> {
    let end = state.journals[copy].entries;
    require(state.term == 0 && state.primaries[1].is_some() && end >= state.committed)?;
    state.log[end.into()..].fill(Entry::default());
    for journal in &mut state.journals {
        (journal.entries, journal.checkpointed) = (end, journal.checkpointed.min(end));
    }
    (state.term, state.committed) = (1, end);
    Some(())
}

fn change_row(state: &mut State, step: Step) -> Option<()> {
    state.left.row_changes = state.left.row_changes.checked_sub(1)?;
    let mut row = state.row;
    match step {
        Step::Move(device) if row.incoming.is_none() && row.holder != Some(device) => {
            (row.incoming, row.since) = (Some(device), row.since + 1);
        }
        Step::CancelMove => _ = row.incoming.take()?,
        Step::Damage(device) if row.has_member(device) => {
            state.shards[usize::from(device)].iter_mut().for_each(|pages| *pages &= 1);
            row.is_incomplete |= row.holder == Some(device);
            row.since += 1;
        }
        Step::Remove => {
            state.shards[usize::from(row.holder.take()?)] = [0; 2];
            row.is_incomplete = true;
        }
        _ => return None,
    }
    state.set_row(row);
    Some(())
}
