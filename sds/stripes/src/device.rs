//! The stripes of one device: hands each event to the part that it is for.

use std::collections::{BTreeMap, BTreeSet};

use mdm_api::coding::PositionId;
use mdm_api::epoch::{Nanos, Seq, Term};
use mdm_api::ids::{DeviceId, PgId, StoragePoolId};
use mdm_api::space::Use;
use sds_api::answer::{Piece, StoreResult};
use sds_api::block::{BlockRange, LayerKey};
use sds_api::blockmap::BlockMap;
use sds_api::shards::{HolderRequest, ShardBody, ShardMessage};
use sds_api::store::Token;
use sds_api::stripe::{CodedLayer, shard_group};
use sds_replica::ResyncBudget;

use crate::cx::{Action, Counters, Cx, Shared};
use crate::holder::Holder;
use crate::image::Encoded;
use crate::limits::{IDLE_TICK_MS, TICK_MS};
use crate::member::Member;
use crate::primary::{Coder, Progress};
use crate::reader::{Client, Ended, Goal, Reader};
use crate::requests::{Owner, Reply};

/// Erasure coding on one device, from its opening to its end.
pub struct Stripes {
    /// The group under which the store keeps shard layers.
    own: PgId,
    shared: Shared,
    holder: Holder,
    member: Member,
    reader: Reader,
    coders: BTreeMap<PgId, Coder>,
    /// When all coders were last looked at.
    ticked_at: Nanos,
    busy: BTreeSet<PgId>,
}

impl Stripes {
    /// `opening` counts the openings of the device. `last` is the newest entry or copy that the store has of its shard layers.
    pub fn new(pool: StoragePoolId, opening: u64, last: Seq) -> Self {
        // A late answer to an earlier opening must match no question.
        let shared = Shared { number: opening << 40, ..Shared::default() };
        let (member, reader, coders, busy) = Default::default();
        Self {
            own: shard_group(pool),
            shared,
            holder: Holder::new(last),
            member,
            reader,
            coders,
            ticked_at: Nanos(0),
            busy,
        }
    }

    /// The pool of its device.
    pub fn pool(&self) -> StoragePoolId {
        self.own.pool
    }

    /// What it has done so far.
    pub fn counters(&self) -> Counters {
        self.shared.counters
    }

    /// The groups that it leads.
    pub fn progress(&self) -> impl Iterator<Item = (PgId, Progress)> {
        self.coders.iter().filter_map(|(pg, coder)| Some((*pg, coder.progress()?)))
    }

    /// For observers: the pages of a shard layer that it knows to be bad.
    pub fn bad_pages(&self, layer: LayerKey) -> BlockMap {
        self.holder.bad_pages(layer)
    }

    /// The slots of the pool's budget that it has.
    pub fn slots(&self) -> u32 {
        self.shared.slots.len() as u32
    }

    /// The device has ended: gives its slots back.
    pub fn close(self, budget: &mut ResyncBudget) {
        self.shared.slots.into_values().for_each(|(slot, _)| budget.give_back(slot));
    }

    /// When [`Self::tick`] is due.
    pub fn deadline(&self, now: Nanos) -> Nanos {
        if !self.reader.is_idle() || !self.busy.is_empty() {
            now.next_of_every(TICK_MS)
        } else if !self.coders.is_empty() || !self.holder.is_idle() || !self.shared.slots.is_empty() {
            now.next_of_every(IDLE_TICK_MS)
        } else {
            Nanos::NEVER
        }
    }

    /// Says whether the device has a copy of the group, and the group has rows.
    pub fn follow_group(&mut self, pg: PgId, is_coded: bool) {
        if is_coded {
            self.coders.entry(pg).or_default();
            self.busy.insert(pg);
        } else {
            self.coders.remove(&pg);
            self.shared.requests.close_all(pg, |owner| owner == Owner::Primary);
        }
    }

    /// The group's replica has ended. The next one may use the same tokens.
    pub fn end_group(&mut self, pg: PgId) {
        self.coders.remove(&pg);
        self.reader.cancel(pg);
        self.shared.requests.close_all(pg, |owner| matches!(owner, Owner::Primary | Owner::Read(_)));
    }

    /// A replica has read these blocks, and some of the pieces are coded.
    pub fn read(
        &mut self,
        cx: &mut Cx<'_>,
        (pg, token): (PgId, Token),
        layer: LayerKey,
        blocks: BlockRange,
        pieces: Vec<Piece>,
    ) {
        self.reader.add(pg, Client::Replica(token), Goal::Pieces { layer, blocks, pieces });
        self.finish(cx);
    }

    /// A replica wants all of a coded layer.
    pub fn decode(&mut self, cx: &mut Cx<'_>, (pg, token): (PgId, Token), layer: LayerKey, content: Box<CodedLayer>) {
        self.reader.add(pg, Client::Replica(token), Goal::Layer(layer, content));
        self.finish(cx);
    }

    /// A message has come from a device that knows the group in this term.
    pub fn receive(&mut self, cx: &mut Cx<'_>, (pg, term, from): (PgId, Term, DeviceId), message: ShardMessage) {
        self.shared.silence.end(from);
        let is_for_holder = matches!(message.body, ShardBody::Read { .. } | ShardBody::Order { .. });
        let group = &mut self.shared.group(cx, pg, if is_for_holder { Owner::Holder } else { Owner::Member });
        let asker = (from, message.ask);
        // A device without the group would name nothing.
        let member = group.server().replica(pg).filter(|replica| replica.is_complete() && !replica.is_suspect());
        // A copy with a torn journal may need a stripe that has ended on the primary.
        let has_entries = |committed| member.is_some_and(|replica| replica.durable() >= committed);
        match message.body {
            ShardBody::Read { position, batch, pages } => {
                self.holder.read(group, asker, batch.layer(pg, position), pages)
            }
            ShardBody::Order { request: HolderRequest::Put { pages, .. }, .. } if pages.is_empty() => {
                let has_room = group.server().has_room(Use::Remnant);
                group.answer(asker, if has_room { ShardBody::Done } else { ShardBody::Refused })
            }
            ShardBody::Order { position, epoch, request } => {
                self.holder.order(group, asker, (term, epoch, position), request, message.content)
            }
            ShardBody::AskNames { from, through, committed } if has_entries(committed) => {
                self.member.ask_names(group, asker, from, through)
            }
            ShardBody::AskDigests(layers) if member.is_some() => self.member.ask_digests(group, asker, layers),
            ShardBody::AskRoom if group.server().has_room(Use::Copy) => group.answer(asker, ShardBody::Done),
            ShardBody::AskNames { .. } | ShardBody::AskDigests(_) | ShardBody::AskRoom => {
                group.answer(asker, ShardBody::Refused)
            }
            ShardBody::Damaged(numbers) => self.note_damage(pg, numbers),
            _ => self.answered(cx, (pg, message.ask), Some(from), Reply::Message(message)),
        }
        self.finish(cx);
    }

    /// The store has answered an [`Action::Store`].
    pub fn store_done(&mut self, cx: &mut Cx<'_>, pg: PgId, ask: u64, result: StoreResult) {
        self.answered(cx, (pg, ask), None, Reply::Store(result));
        self.finish(cx);
    }

    /// The task of an [`Action::Encode`] has ended.
    pub fn encoded(&mut self, cx: &mut Cx<'_>, pg: PgId, encoded: Encoded) {
        self.answered(cx, (pg, encoded.id), None, Reply::Encoded(encoded));
        self.finish(cx);
    }

    /// See [`sds_store::store::Store::take_ended_stripes`].
    pub fn note_ended(&mut self, pg: PgId, number: Option<u32>) {
        self.coders.get_mut(&pg).into_iter().for_each(|coder| coder.note_ended(number));
    }

    /// The scrub has found a bad page in a shard layer.
    pub fn note_bad_page(&mut self, layer: LayerKey, page: u16) {
        self.holder.note_bad_page(&mut self.shared, layer, page);
    }

    /// The store wants a state of the shard layers' group.
    pub fn want_state(&mut self, cx: &mut Cx<'_>) {
        self.holder.want_state(&mut self.shared.group(cx, self.own, Owner::Holder));
    }

    /// Drops the shard layers of a position.
    pub fn forget(&mut self, cx: &mut Cx<'_>, pg: PgId, position: PositionId) {
        self.holder.forget(&mut self.shared.group(cx, pg, Owner::Holder), position);
    }

    /// Time has passed, or a link has changed.
    pub fn tick(&mut self, cx: &mut Cx<'_>) {
        self.shared.expire_slots(cx.now, cx.budget);
        self.holder.tick(cx, &mut self.shared, self.own);
        self.reader.tick(cx, &mut self.shared);
        let mut due = std::mem::take(&mut self.busy);
        if cx.now >= self.ticked_at.next_of_every(IDLE_TICK_MS) {
            self.ticked_at = cx.now;
            due.extend(self.coders.keys());
        }
        due.into_iter().for_each(|pg| self.advance(cx, pg));
        self.finish(cx);
    }

    /// Panics if a request is open whose owner has ended or has nothing to do: nobody would ever close it.
    pub fn check_invariants(&self) {
        for (pg, owner) in self.shared.requests.owners() {
            let is_waiting = match owner {
                Owner::Holder | Owner::Member => true,
                Owner::Read(number) => self.reader.is_running((pg, number)),
                Owner::Primary => self.coders.get(&pg).is_some_and(Coder::is_busy),
            };
            assert!(is_waiting, "{owner:?} has left a request of group {pg} open");
        }
    }

    /// Keeps the answer to a request, and lets its owner go on.
    fn answered(&mut self, cx: &mut Cx<'_>, (pg, ask): (PgId, u64), from: Option<DeviceId>, reply: Reply) {
        match self.shared.requests.answer((pg, ask), from, reply) {
            Some(owner @ Owner::Holder) => self.holder.resume(&mut self.shared.group(cx, pg, owner), ask),
            Some(owner @ Owner::Member) => self.member.resume(&mut self.shared.group(cx, pg, owner), ask),
            Some(Owner::Read(number)) => self.reader.advance(cx, &mut self.shared, (pg, number)),
            Some(Owner::Primary) | None => self.advance(cx, pg),
        }
    }

    fn note_damage(&mut self, pg: PgId, numbers: Vec<u32>) {
        if let Some(coder) = self.coders.get_mut(&pg) {
            numbers.into_iter().for_each(|number| coder.note_damage(number));
        }
    }

    fn advance(&mut self, cx: &mut Cx<'_>, pg: PgId) {
        let Some(coder) = self.coders.get_mut(&pg) else { return };
        coder.advance(&mut self.shared.group(cx, pg, Owner::Primary), &mut self.reader);
        if coder.is_busy() {
            self.busy.insert(pg);
        }
    }

    /// Begins the reads that wait, and hands out those that have ended. An encoder goes on at the next tick.
    fn finish(&mut self, cx: &mut Cx<'_>) {
        for Ended { pg, client, result, gaps, wrong } in self.reader.take_ended(cx, &mut self.shared) {
            self.note_damage(pg, gaps);
            self.coders.get_mut(&pg).into_iter().for_each(|coder| coder.note_wrong_shards(&wrong));
            match client {
                Client::Replica(token) => cx.out.push(Action::Decoded { pg, token, result }),
                Client::Encoder(ask) => _ = self.shared.requests.answer((pg, ask), None, Reply::Store(result)),
            }
        }
    }
}
