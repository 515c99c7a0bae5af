//! How far one copy can be believed, and what it may therefore do (docs/internals/architecture.md, "Damaged copies").
//!
//! ```text
//!                        damage found at a start
//!        ┌───────────────────────────────────────────────────┐
//!        │                                                   ▼
//!      Whole ◀──────── the operator accepts the loss ───── Suspect
//!      │   ▲                                                 │
//!      │   │ all data was copied, or the                     │ a primary begins
//!      │   │ operator accepts the loss                       │ to copy all data
//!      │   ├─────────────────────────────────────────┐       │
//!      ▼   │                                         │       ▼
//!     Partial ──────── damage found at a start ────▶ Partial and suspect
//! ```
//!
//! Always true: a copy becomes whole only by [`Trust::all_copied`] or [`Trust::accept_loss`], and only a whole copy leads or serves (I12).

use bytes::Bytes;
use mdm_api::epoch::Seq;

/// A state as the store has it, with the last entry that it covers.
pub(crate) type StoredState = (Seq, Bytes);

/// Where the next start will read whether this copy is suspect.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
enum Doubt {
    /// In the copy's saved state. Every later state says it, too.
    #[default]
    Saved,
    /// In the store's verdict on the whole device. With the state that the store has.
    OfDevice(Option<StoredState>),
    /// The state is being saved.
    OnItsWay,
}

/// How to write into the saved state that a copy is suspect.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum DoubtRecord {
    /// Save the present state.
    PresentState,
    /// Add the mark to the state that the store has, if it has one. The present state may cover less than that.
    Mark(Option<StoredState>),
}

/// All that a replica knows about the reliability of its copy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Trust {
    /// The content has all data up to the end of the log.
    complete: bool,
    /// Acknowledged writes may be missing (I12).
    suspect: bool,
    doubt: Doubt,
    /// The log was restarted from a primary's state, which covers all that the store has.
    begun_anew: bool,
    /// The store knows entries through here as committed, whether or not they could be read back.
    stored_committed: Seq,
}

impl Trust {
    /// A new copy: it is whole, because nothing was written.
    pub(crate) fn new() -> Self {
        Self { complete: true, suspect: false, doubt: Doubt::Saved, begun_anew: false, stored_committed: Seq(0) }
    }

    /// A copy on a device that was just opened. The device is `damaged` if its store says so of all its copies.
    pub(crate) fn opened(damaged: bool, state: Option<&StoredState>, stored_committed: Seq) -> Self {
        let doubt = if damaged { Doubt::OfDevice(state.cloned()) } else { Doubt::Saved };
        Self { suspect: damaged, doubt, stored_committed, ..Self::new() }
    }

    /// The saved state was read, and had these flags.
    pub(crate) fn state_read(&mut self, complete: bool, suspect: bool) {
        self.complete = complete;
        self.suspect |= suspect;
    }

    /// The saved state or the log cannot be read.
    pub(crate) fn damage_found(&mut self) {
        self.suspect = true;
    }

    /// A primary has sent its state, and begins to copy all data.
    pub(crate) fn copying_begins(&mut self) {
        self.complete = false;
        self.log_restarted();
    }

    /// The primary has copied all data.
    pub(crate) fn all_copied(&mut self) {
        (self.complete, self.suspect) = (true, false);
    }

    /// The operator has given up what this copy lacks. A new log begins with what it has.
    pub(crate) fn accept_loss(&mut self) {
        (self.complete, self.suspect) = (true, false);
        self.log_restarted();
    }

    /// The store drops the state that it had, perhaps together with one that is being saved.
    fn log_restarted(&mut self) {
        self.begun_anew = true;
        if self.doubt != Doubt::Saved {
            self.doubt = Doubt::OfDevice(None);
        }
    }

    /// Begins to save the doubt, unless that is done or in progress.
    pub(crate) fn begin_saving_doubt(&mut self) -> Option<DoubtRecord> {
        let Doubt::OfDevice(stored) = &mut self.doubt else { return None };
        let record = if self.begun_anew { DoubtRecord::PresentState } else { DoubtRecord::Mark(stored.take()) };
        self.doubt = Doubt::OnItsWay;
        Some(record)
    }

    /// The store has saved the doubt.
    pub(crate) fn doubt_saved(&mut self) {
        self.doubt = Doubt::Saved;
    }

    pub(crate) fn is_complete(&self) -> bool {
        self.complete
    }

    pub(crate) fn is_suspect(&self) -> bool {
        self.suspect
    }

    /// True if the next start will know from the saved state whether this copy is suspect.
    pub(crate) fn keeps_its_doubt(&self) -> bool {
        self.doubt == Doubt::Saved
    }

    /// True if it may lead, continue a primary's log, and give blocks or digests to others.
    pub(crate) fn is_whole(&self) -> bool {
        self.complete && !self.suspect
    }

    /// True if it may lead with what it has, as the only in-sync copy. A partial copy is the only one because an operator removed
    /// the others by force. For a suspect copy the operator must also have given up the rest.
    pub(crate) fn may_lead_with_a_part(&self, rest_given_up: bool) -> bool {
        rest_given_up || !self.complete && !self.suspect
    }

    /// True if its state covers all that the store has. The log of a suspect copy may be shorter: the store would ask for a state
    /// again and again, until the journal is full. After a primary's state has come, it must be saved again: applied entries may
    /// hold the space for which the copied data waits.
    pub(crate) fn may_save_state(&self) -> bool {
        !self.suspect || self.begun_anew
    }

    /// True if the version of a layer says what the layer holds (I23). After damage (F18), a layer can come back from the journal
    /// with the newest version and only a part of its content.
    pub(crate) fn versions_count(&self) -> bool {
        !self.suspect
    }

    /// True if the store may have entries that could not be read, and so are not in the log.
    pub(crate) fn may_have_unread_entries(&self) -> bool {
        self.suspect
    }

    /// The later one of a position in the log and the last entry that the store knows as committed. The store cannot drop these.
    pub(crate) fn at_least_stored(&self, position: Seq) -> Seq {
        position.max(self.stored_committed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn stored() -> StoredState {
        (Seq(5), Bytes::from_static(b"state"))
    }

    fn every_state() -> Vec<Trust> {
        let mut all = Vec::new();
        for doubt in [Doubt::Saved, Doubt::OfDevice(None), Doubt::OfDevice(Some(stored())), Doubt::OnItsWay] {
            for bits in 0..8 {
                let [complete, suspect, begun_anew] = [1, 2, 4].map(|bit| bits & bit != 0);
                all.push(Trust { complete, suspect, doubt: doubt.clone(), begun_anew, stored_committed: Seq(7) });
            }
        }
        all
    }

    /// Each event of a running replica: the state before, the event's name, the state after.
    fn every_step() -> Vec<(Trust, &'static str, Trust)> {
        let events: [(&str, fn(&mut Trust)); 6] = [
            ("damage_found", Trust::damage_found),
            ("copying_begins", Trust::copying_begins),
            ("all_copied", Trust::all_copied),
            ("accept_loss", Trust::accept_loss),
            ("begin_saving_doubt", |trust| drop(trust.begin_saving_doubt())),
            ("doubt_saved", Trust::doubt_saved),
        ];
        let step = |before: &Trust, (name, event): (&'static str, fn(&mut Trust))| {
            let mut after = before.clone();
            event(&mut after);
            (before.clone(), name, after)
        };
        every_state().iter().flat_map(|before| events.map(|event| step(before, event))).collect()
    }

    #[test]
    fn only_a_full_copy_or_an_accepted_loss_restores_trust() {
        for (before, event, after) in every_step() {
            if matches!(event, "all_copied" | "accept_loss") {
                assert!(after.is_whole(), "{event} of {before:?}");
            } else {
                assert!(after.is_complete() <= before.is_complete(), "{event} of {before:?}");
                assert!(after.is_suspect() >= before.is_suspect(), "{event} of {before:?}");
            }
            assert_eq!(after.at_least_stored(Seq(0)), Seq(7), "{event} of {before:?}");
        }
    }

    #[test]
    fn the_doubt_counts_as_saved_only_when_the_store_says_so() {
        for (before, event, after) in every_step() {
            assert_eq!(
                after.keeps_its_doubt(),
                before.keeps_its_doubt() || event == "doubt_saved",
                "{event} of {before:?}"
            );
        }
    }

    #[test]
    fn a_damaged_device_makes_a_copy_suspect_whatever_its_state_says() {
        let mut trust = Trust::opened(true, Some(&stored()), Seq(7));
        trust.state_read(true, false);
        assert!(!trust.is_whole() && !trust.versions_count() && !trust.may_save_state());
        assert!(!trust.may_lead_with_a_part(false) && trust.may_lead_with_a_part(true));
        assert_eq!(trust.begin_saving_doubt(), Some(DoubtRecord::Mark(Some(stored()))));
        assert_eq!(trust.begin_saving_doubt(), None);

        // The store may drop the mark together with the old state, so it is saved again.
        trust.copying_begins();
        assert!(trust.may_save_state() && !trust.versions_count());
        assert_eq!(trust.begin_saving_doubt(), Some(DoubtRecord::PresentState));
    }
}
