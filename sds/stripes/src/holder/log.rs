//! The order of the changes to a device's shard layers. It has one member, so an entry is committed once it is durable.

use std::collections::BTreeMap;

use bytes::Bytes;
use mdm_api::epoch::{Seq, Term, Version};
use sds_api::entry::{Entry, EntryBody};
use sds_api::store::Request;
use sds_api::stripe::shard_group;

use crate::cx::GroupCx;

pub(super) struct ShardLog {
    last: Seq,
    /// `None` until the entries that an opening has found are committed.
    committed: Option<Seq>,
    /// The last entry of each append that the store has in hand.
    appends: BTreeMap<u64, Seq>,
    /// The request for the last state, and whether the store has refused it.
    state: (u64, bool),
}

impl ShardLog {
    pub(super) fn new(last: Seq) -> Self {
        Self { last, committed: (last == Seq(0)).then_some(last), appends: BTreeMap::new(), state: (0, false) }
    }

    pub(super) fn is_idle(&self) -> bool {
        self.committed.is_some() && !self.state.1
    }

    /// For an entry, or for a copy of a layer.
    pub(super) fn next_version(&mut self) -> Version {
        self.last = self.last.next();
        Version { term: Term(1), seq: self.last }
    }

    /// Returns the number of the request.
    pub(super) fn append(&mut self, cx: &mut GroupCx<'_, '_>, bodies: Vec<EntryBody>) -> u64 {
        let pg = shard_group(cx.pg.pool);
        let entries = bodies.into_iter().map(|body| Entry { pg, version: self.next_version(), identity: None, body });
        let ask = cx.ask_store(Request::Append { entries: entries.collect() });
        self.appends.insert(ask, self.last);
        ask
    }

    pub(super) fn note_result(&mut self, cx: &mut GroupCx<'_, '_>, ask: u64, is_done: bool) {
        if let Some(through) = self.appends.remove(&ask).filter(|_| is_done) {
            self.commit(cx, through);
        } else if ask == self.state.0 {
            self.state.1 = !is_done;
        }
    }

    fn commit(&mut self, cx: &mut GroupCx<'_, '_>, through: Seq) {
        self.committed = self.committed.max(Some(through));
        cx.ask_store(Request::Commit { pg: shard_group(cx.pg.pool), through });
    }

    pub(super) fn save_state(&mut self, cx: &mut GroupCx<'_, '_>) {
        let (pg, through) = (shard_group(cx.pg.pool), self.committed.unwrap_or_default());
        self.state = (cx.ask_store(Request::SaveState { pg, through, state: Bytes::new() }), false);
    }

    pub(super) fn tick(&mut self, cx: &mut GroupCx<'_, '_>) {
        if self.committed.is_none() {
            self.commit(cx, self.last);
        }
        if self.state.1 {
            self.save_state(cx);
        }
    }
}
