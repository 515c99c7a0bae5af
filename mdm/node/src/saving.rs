//! Saving the state without stopping the member.
//!
//! Encoding a large state takes too long for one step, and so does copying it. So another thread builds the same state as a restart
//! would: from the bytes that were saved last and the entries that were applied since.

use bytes::Bytes;
use mdm_api::msgpack;
use mdm_core::{LogEntry, State};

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
