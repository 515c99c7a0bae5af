//! Saving the state without stopping the member.
//!
//! Encoding a large state takes too long for one step, and so does copying it. So another thread builds the same state as a restart
//! would: from the bytes that were saved last and the entries that were applied since.

use bytes::Bytes;
use mdm_api::epoch::Nanos;
use mdm_api::msgpack;
use mdm_core::limits::STATE_BYTES_FULL;
use mdm_core::{LogEntry, State};

const MEASURE_PAUSE_MS: u64 = 10_000;

/// Decides when a state that is over its limit is saved again, because much may have been removed from it.
#[derive(Default)]
pub(crate) struct Remeasuring {
    has_changed: bool,
    is_under_way: bool,
    saved_at: Nanos,
}

impl Remeasuring {
    pub(crate) fn state_changed(&mut self) {
        self.has_changed = true;
    }

    pub(crate) fn saved(&mut self, now: Nanos) {
        (self.is_under_way, self.saved_at) = (false, now);
    }

    /// True if the caller has to order a save now.
    pub(crate) fn begins(&mut self, saved_bytes: usize, now: Nanos) -> bool {
        let is_rested = !self.is_under_way && now.ms_since(self.saved_at) >= MEASURE_PAUSE_MS;
        let begins = saved_bytes >= STATE_BYTES_FULL && self.has_changed && is_rested;
        if begins {
            (self.has_changed, self.is_under_way) = (false, true);
        }
        begins
    }
}

/// What the present state is made of.
#[derive(Clone, Default, PartialEq, Eq)]
pub(crate) struct Sources {
    /// `None`: the empty state.
    saved: Option<Bytes>,
    /// With their places in the log. Raft asks for a save after 10,000 entries or 64 MiB.
    applied: Vec<(u64, Bytes)>,
    /// The last entry in `saved`.
    saved_through: u64,
}

impl Sources {
    pub(crate) fn applied(&mut self, index: u64, entry: Bytes) {
        self.applied.push((index, entry));
    }

    /// The member has taken over this state.
    pub(crate) fn restored(&mut self, index: u64, state: Bytes) {
        *self = Self { saved: Some(state), applied: Vec::new(), saved_through: index };
    }

    /// A [`SaveOrder`] was carried out. False if the member has taken over a newer state meanwhile.
    pub(crate) fn saved(&mut self, index: u64, state: &Bytes) -> bool {
        let is_newest = index >= self.saved_through;
        if is_newest {
            self.applied.retain(|(at, _)| *at > index);
            (self.saved, self.saved_through) = (Some(state.clone()), index);
        }
        is_newest
    }

    pub(crate) fn order(&self, index: u64) -> SaveOrder {
        SaveOrder { index, sources: self.clone() }
    }

    /// The last entry that has changed the state.
    pub(crate) fn last_index(&self) -> u64 {
        self.applied.last().map_or(self.saved_through, |(index, _)| *index)
    }

    /// The order for an earlier state. `None` if that entry is not applied yet, or a later state was saved.
    pub(crate) fn order_through(&self, index: u64) -> Option<SaveOrder> {
        let mut order = (self.saved_through..=self.last_index()).contains(&index).then(|| self.order(index))?;
        order.sources.applied.retain(|(at, _)| *at <= index);
        Some(order)
    }
}

/// Work for another thread. It holds secrets.
#[derive(Clone, PartialEq, Eq)]
pub struct SaveOrder {
    /// The last entry of the log that the state includes.
    pub index: u64,
    sources: Sources,
}

impl SaveOrder {
    /// The state as bytes, for [`crate::Event::Saved`]. This takes seconds in a large system.
    ///
    /// # Panics
    /// If the sources cannot be decoded. The member has decoded them before.
    pub fn run(self) -> Bytes {
        Bytes::from(self.state().to_bytes())
    }

    /// The digest of that state, for [`crate::Event::Digested`]. It takes as long, and panics alike.
    pub fn digest(self) -> [u8; 32] {
        self.state().into_digest_without_texts()
    }

    fn state(self) -> State {
        let decoded = |bytes: Bytes| State::from_bytes(&bytes).expect("the member has decoded or encoded this state");
        let mut state = self.sources.saved.map_or_else(State::default, decoded);
        for (_, entry) in self.sources.applied {
            let entry: LogEntry = msgpack::from_slice(&entry).expect("the member has applied this entry");
            // The member has dealt with the result. A refused command counts too: it is audited.
            drop(mdm_core::apply(&mut state, &entry));
        }
        state
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_state_is_measured_again_after_a_change_but_never_twice_at_once() {
        let (mut remeasuring, at) = (Remeasuring::default(), |pauses| Nanos(0).plus_ms(pauses * MEASURE_PAUSE_MS));
        assert!(!remeasuring.begins(STATE_BYTES_FULL, at(1)));
        remeasuring.state_changed();
        assert!(!remeasuring.begins(STATE_BYTES_FULL - 1, at(1)));
        assert!(remeasuring.begins(STATE_BYTES_FULL, at(1)));
        remeasuring.state_changed();
        assert!(!remeasuring.begins(STATE_BYTES_FULL, at(5)));
        remeasuring.saved(at(5));
        assert!(!remeasuring.begins(STATE_BYTES_FULL, at(5)));
        assert!(remeasuring.begins(STATE_BYTES_FULL, at(6)));
    }
}
