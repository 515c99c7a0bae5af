//! The daemons that follow the map, and the deltas that they are sent.
//!
//! Always true: of each connection at most one delta is under way; the next is made when the shell has written it, from
//! what the follower then has to what the map then is. So a slow follower costs one delta's memory and gets larger deltas.
//! A follower gets nothing from a member that has lost the group, and empty deltas from one that is in touch with it while
//! nothing changes: so it knows when to follow elsewhere.

use std::collections::BTreeMap;

use mdm_api::epoch::{Nanos, Revision};
use mdm_api::ids::SdcId;
use mdm_api::limits::FOLLOW_KEEPALIVE_MS;
use mdm_api::map::{MapDelta, MapView};
use mdm_core::State;
use mdm_core::state::Deltas;

use crate::action::Action;
use crate::event::ConnectionId;

/// Deltas go out in rounds. The pause between two rounds is one millisecond for this many followers, so that a burst of changes cannot
/// overload a manager. Fewer followers get every change at once.
const FOLLOWERS_PER_MS: usize = 100;
/// How long shared deltas are kept after a follower has last asked for the whole map.
const WHOLE_KEPT_MS: u64 = 10_000;

struct Follower {
    view: MapView,
    have: Revision,
    is_writing: bool,
    /// When it was last sent a delta.
    last_sent: Nanos,
}

#[derive(Default)]
pub(crate) struct Followers {
    all: BTreeMap<ConnectionId, Follower>,
    deltas: Deltas,
    whole_sent: Nanos,
    /// A follower may be waiting for a delta.
    is_round_due: bool,
    last_round: Nanos,
}

impl Followers {
    pub(crate) fn len(&self) -> usize {
        self.all.len()
    }

    pub(crate) fn clients(&self) -> impl Iterator<Item = SdcId> {
        self.all.values().filter_map(|follower| match follower.view {
            MapView::Sdc(sdc) => Some(sdc),
            MapView::Sds(_) | MapView::Sdt(_) => None,
        })
    }

    /// Adds a follower, and sends it what it lacks.
    pub(crate) fn add(
        &mut self,
        id: ConnectionId,
        (view, have): (MapView, Revision),
        state: &State,
        now: Nanos,
        out: &mut Vec<Action>,
    ) {
        let mut follower = Follower { view, have, is_writing: false, last_sent: now };
        if have < state.revision() {
            out.push(follower.delta(id, state, &mut self.deltas));
            follower.sent(state, now);
            self.whole_sent = now;
        }
        self.all.insert(id, follower);
    }

    pub(crate) fn remove(&mut self, id: ConnectionId) {
        self.all.remove(&id);
    }

    pub(crate) fn written(&mut self, id: ConnectionId, state: &State) {
        if let Some(follower) = self.all.get_mut(&id) {
            follower.is_writing = false;
            self.is_round_due |= follower.have < state.revision();
        }
    }

    pub(crate) fn state_changed(&mut self) {
        self.is_round_due = true;
    }

    /// Sends deltas to those who wait for one, if it is time for a round. To be called in every step.
    pub(crate) fn push(&mut self, state: &State, now: Nanos, out: &mut Vec<Action>) {
        let pause_ms = (self.all.len() / FOLLOWERS_PER_MS) as u64;
        if !self.is_round_due || now.ms_since(self.last_round) < pause_ms {
            return;
        }
        let before = out.len();
        for (id, follower) in &mut self.all {
            if follower.is_writing || follower.have >= state.revision() {
                continue;
            }
            let action = follower.delta(*id, state, &mut self.deltas);
            // Among many followers, one for which only the revision is new learns it with its next sign of life.
            let is_empty =
                matches!(&action, Action::Push { delta, .. } if delta.changed.is_empty() && delta.removed.is_empty());
            if pause_ms == 0 || !is_empty {
                out.push(action);
                follower.sent(state, now);
            }
        }
        self.is_round_due = false;
        if out.len() > before {
            self.last_round = now;
        }
    }

    /// Sends a delta, mostly an empty one, to those who have got none for a while.
    pub(crate) fn keep_alive(&mut self, state: &State, now: Nanos, out: &mut Vec<Action>) {
        for (id, follower) in &mut self.all {
            if !follower.is_writing && now.ms_since(follower.last_sent) >= FOLLOW_KEEPALIVE_MS {
                out.push(follower.delta(*id, state, &mut self.deltas));
                follower.sent(state, now);
            }
        }
        if now.ms_since(self.whole_sent) >= WHOLE_KEPT_MS {
            (self.deltas, self.whole_sent) = (Deltas::default(), now);
        }
    }
}

impl Follower {
    fn delta(&self, connection: ConnectionId, state: &State, deltas: &mut Deltas) -> Action {
        if self.have >= state.revision() {
            return Action::Push {
                connection,
                delta: MapDelta { from: self.have, to: self.have, ..MapDelta::default() },
            };
        }
        match deltas.of(state, self.view, self.have) {
            (parts, delta) if parts.is_empty() => Action::Push { connection, delta },
            (parts, rest) => Action::PushParts { connection, parts, rest },
        }
    }

    fn sent(&mut self, state: &State, now: Nanos) {
        (self.have, self.is_writing, self.last_sent) = (self.have.max(state.revision()), true, now);
    }
}
