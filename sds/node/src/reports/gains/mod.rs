//! Decides when to measure what removals would free, and reports the result in batches. Without a change, nothing is measured again.

mod family;
mod round;

use mdm_api::epoch::{Nanos, Revision};
use mdm_api::gain::GainReport;

use self::round::{Results, Round};
use super::layer_use::{AGAIN_MS, TOLD_AGAIN_MS, TOLD_MS};
use crate::state::State;

#[derive(Default)]
pub(crate) struct Gains {
    round: Option<Round>,
    /// When the last round began, under which map, and how much the devices had written then.
    begun: Option<(Nanos, Revision, u64)>,
    /// The result of the last round, by family and as reports.
    results: Results,
    batches: Vec<GainReport>,
    /// The batch that is being reported, and since when. It lies beyond the last one between two reports.
    told: usize,
    told_since: Nanos,
    /// A manager has connected since the last report began.
    is_wanted: bool,
}

impl Gains {
    pub(crate) fn told(&self) -> Option<&GainReport> {
        self.batches.get(self.told)
    }

    /// Reports everything again, after the report that is in progress.
    pub(crate) fn repeat(&mut self) {
        self.is_wanted = true;
    }

    /// Measures and reports a little more.
    pub(crate) fn advance(&mut self, now: Nanos, state: &State) {
        if self.round.is_none() && self.begun.is_none_or(|(at, ..)| now.ms_since(at) >= AGAIN_MS) {
            self.begin_if_changed(now, state);
        }
        if let Some(round) = &mut self.round {
            round.advance(state);
        }
        if self.told().is_some() {
            if now.ms_since(self.told_since) >= TOLD_MS {
                (self.told, self.told_since) = (self.told + 1, now);
            }
        } else if let Some(round) = self.round.take_if(|round| round.is_done()) {
            (self.batches, self.results) = round.finish();
            self.tell(now);
        } else if !self.batches.is_empty() && (self.is_wanted || now.ms_since(self.told_since) >= TOLD_AGAIN_MS) {
            self.tell(now);
        }
    }

    fn tell(&mut self, now: Nanos) {
        (self.told, self.told_since, self.is_wanted) = (0, now, false);
    }

    fn begin_if_changed(&mut self, now: Nanos, state: &State) {
        let open = state.devices.all_open().map(|(_, open)| open);
        let written = open.map(|open| open.store().counters().disk_written_bytes).sum();
        // Writes matter only while there are snapshots.
        let is_current =
            |(_, revision, then)| revision == state.map().revision() && (then == written || self.batches.is_empty());
        if self.begun.is_some_and(is_current) {
            return;
        }
        self.begun = Some((now, state.map().revision(), written));
        self.round = Round::begin(state, std::mem::take(&mut self.results));
        if self.round.is_none() {
            self.batches = Vec::new();
        }
    }
}
