//! One open store, and the way of requests into it and of answers back to replicas.
//!
//! A store takes requests in order and refuses an append for which its journal has no room at the moment. Replicas know no
//! such refusal (I24: accepted is covered), so an append that must wait is held here, and with it everything that the same
//! group wants journaled after it: the order of a group's records is never changed. What is asked for a group that is being
//! forgotten is meant for its next life, and waits until the store has let go of the old one.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use mdm_api::epoch::{Nanos, Seq};
use mdm_api::ids::PgId;
use mdm_api::space::Use;
use sds_api::answer::{Answer, Piece, PieceContent, StoreError, StoreResult};
use sds_api::block::{BlockRange, LayerKey};
use sds_api::branches::Branches;
use sds_api::entry::Entry;
use sds_api::id_table::IdTable;
use sds_api::merge::MergeRoom;
use sds_api::store::{Request, Token};
use sds_store::action::Action;
use sds_store::counters::Space;
use sds_store::event::Event;
use sds_store::io::{DiskDone, DiskError, DiskRequest, OpId};
use sds_store::layout::Geometry;
use sds_store::limits::REMOVE_LAYERS_MAX;
use sds_store::pack::PackDone;
use sds_store::store::Store;

use super::room::{allows, allows_after, merge_room};
use crate::work::Outcome;

/// Who has asked the store.
enum Asker {
    /// A replica, for an append that the store has accepted.
    Append {
        pg: PgId,
        token: Token,
        /// Only for clients' entries.
        began: Option<Nanos>,
    },
    /// A replica, for anything else.
    Replica {
        pg: PgId,
        token: Token,
        request: Kept,
    },
    Stripes {
        pg: PgId,
        ask: u64,
    },
    /// The opening, for an entry.
    Loading {
        pg: PgId,
        seq: Seq,
    },
    Forget {
        pg: PgId,
    },
    ClearVerdict,
    DoubtsSaved,
    Drain,
}

/// What must be known of a replica's request when its answer comes.
enum Kept {
    Nothing,
    /// It may be refused for want of room. The last part of a long removal answers for all parts.
    Journaled {
        request: Box<Request>,
        is_last: bool,
    },
    /// Some of these blocks may be in stripes.
    Read {
        layer: LayerKey,
        blocks: BlockRange,
    },
}

/// A group that is being forgotten.
#[derive(Default)]
struct Forgetting {
    /// Replicas' requests that end with it.
    tokens: Vec<Token>,
    /// The store has it in hand; else it waits for room in the journal.
    is_asked: bool,
}

pub(crate) struct OpenStore {
    store: Store,
    next_token: u64,
    pending: IdTable<Asker>,
    /// For the device, at the end of the turn.
    pub(super) disk_requests: Vec<DiskRequest>,
    held: BTreeMap<PgId, VecDeque<(Token, Request)>>,
    forgetting: BTreeMap<PgId, Forgetting>,
    /// Groups that came to the device since it was opened, and were never in sync. Their copies leave space for clients. A copy that
    /// returns may take more: it only catches up with what clients have written.
    pub(super) new_copies: BTreeSet<PgId>,
    /// How many primaries write to the device.
    primaries: u64,
    /// How long the latest append took to become durable.
    pub(super) last_append_ns: u64,
    /// The sum of these times.
    append_ns: u64,
    outputs: Vec<Action>,
    /// The store has had events since its last upkeep.
    needs_upkeep: bool,
    draining: bool,
    failed: bool,
}

impl OpenStore {
    pub(super) fn new(store: Store) -> Self {
        let forgetting = store.groups_being_forgotten().into_iter().map(|pg| (pg, Forgetting::default())).collect();
        Self {
            store,
            next_token: 0,
            pending: IdTable::default(),
            disk_requests: Vec::new(),
            held: BTreeMap::new(),
            forgetting,
            new_copies: BTreeSet::new(),
            primaries: 1,
            last_append_ns: 0,
            append_ns: 0,
            outputs: Vec::new(),
            needs_upkeep: false,
            draining: false,
            failed: false,
        }
    }

    /// Reads go by these branches from now on.
    pub(super) fn follow_branches(&mut self, branches: Arc<Branches>) {
        self.store.follow_branches(branches);
    }

    pub(crate) fn space(&self) -> Space {
        self.store.space()
    }

    /// True if the device has room for this use, beside what thick volumes have reserved.
    pub(crate) fn allows(&self, of: Use) -> bool {
        allows(of, &self.store, self.primaries)
    }

    /// The room that it offers to the merges of each primary.
    pub(crate) fn merge_room(&self) -> MergeRoom {
        merge_room(&self.space(), self.primaries)
    }

    pub(crate) fn set_primaries(&mut self, primaries: u64) {
        self.primaries = primaries;
    }

    /// How long the appends of clients have taken together.
    pub(crate) fn append_ns(&self) -> u64 {
        self.append_ns
    }

    /// Panics if a request is held that nothing would release, or a stopped store holds any.
    pub(super) fn check_invariants(&self) {
        assert!(self.outputs.is_empty() || self.needs_upkeep, "the store's actions were not carried out");
        assert!(self.held.values().all(|queue| !queue.is_empty()), "an empty queue of held requests");
        let forgotten = self.pending.values().filter(|asker| matches!(asker, Asker::Forget { .. })).count();
        let asked = self.forgetting.values().filter(|forgetting| forgetting.is_asked).count();
        assert!(self.failed || forgotten == asked, "{asked} groups are being forgotten, by {forgotten} requests");
    }

    /// For settings and figures, which leave nothing to keep track of here.
    pub(crate) fn inner(&self) -> &Store {
        &self.store
    }

    pub(crate) fn inner_mut(&mut self) -> &mut Store {
        &mut self.store
    }

    /// For fast reads, which leave nothing to keep track of here.
    pub(super) fn for_fast_reads(&mut self) -> Option<&mut Store> {
        (!self.failed).then_some(&mut self.store)
    }

    /// What is under way, in words.
    pub(crate) fn describe(&self) -> String {
        let held = |(pg, queue): (&PgId, &VecDeque<(Token, Request)>)| {
            let names = queue.iter().map(|(_, request)| name(request));
            format!("{pg}: {}", names.collect::<Vec<_>>().join(" "))
        };
        let held: Vec<String> = self.held.iter().map(held).collect();
        format!("{}; held: [{}]", self.store.describe(), held.join("; "))
    }

    pub(super) fn set_slow_disk(&mut self, is_slow: bool) {
        self.store.set_slow_disk(is_slow);
    }

    /// Returns why they have stopped, if they have.
    pub(super) fn set_discards(&mut self, is_enabled: bool) -> Option<DiskError> {
        self.store.set_discards(is_enabled);
        self.store.discard_error()
    }

    pub(super) fn geometry(&self) -> &Geometry {
        &self.store.super_block().geometry
    }

    /// See [`Store::grow`].
    pub(super) fn grow(&mut self, size_bytes: u64) -> bool {
        self.store.grow(size_bytes)
    }

    pub(crate) fn counters(&self) -> sds_store::counters::Counters {
        self.store.counters()
    }

    pub(super) fn disk(&mut self, now: Nanos, done: DiskDone, out: &mut Vec<Outcome>) {
        self.store.disk(now, done, &mut self.outputs);
        self.needs_upkeep = true;
        self.drain(now, out);
    }

    pub(super) fn packed(&mut self, now: Nanos, done: Box<PackDone>, out: &mut Vec<Outcome>) {
        self.step(now, Event::Packed(done), out);
    }

    pub(super) fn tick(&mut self, now: Nanos, out: &mut Vec<Outcome>) {
        self.step(now, Event::Tick, out);
        self.upkeep(now, out);
    }

    /// The next upkeep runs a slice of work.
    pub(super) fn begin_slice(&mut self) {
        self.store.begin_slice();
        self.needs_upkeep = true;
    }

    /// See [`Store::probe_if_idle`].
    pub(super) fn probe_if_idle(&mut self, now: Nanos, out: &mut Vec<Outcome>) {
        self.store.probe_if_idle(&mut self.outputs);
        self.drain(now, out);
    }

    /// See [`Store::is_probe`].
    pub(super) fn is_probe(&self, id: OpId) -> bool {
        self.store.is_probe(id)
    }

    /// Submits what is held, as far as there is room.
    pub(super) fn release_held(&mut self, now: Nanos, out: &mut Vec<Outcome>) {
        let forgetting: Vec<PgId> = self.forgetting.keys().copied().collect();
        forgetting.into_iter().for_each(|pg| self.ask_to_forget(now, pg, out));
        let groups: Vec<PgId> = self.held.keys().filter(|pg| !self.forgetting.contains_key(pg)).copied().collect();
        for pg in groups {
            while let Some((_, request)) = self.held.get(&pg).and_then(VecDeque::front) {
                if !self.has_room(request) {
                    break;
                }
                let Some((token, request)) = self.held.get_mut(&pg).and_then(VecDeque::pop_front) else { break };
                self.submit_now(now, pg, token, request, out);
                if self.held_first(pg) == Some(token) {
                    break; // refused again
                }
                if self.held.get(&pg).is_some_and(VecDeque::is_empty) {
                    self.held.remove(&pg);
                }
            }
        }
    }

    /// True if a copy waits because the device is too full.
    pub(crate) fn copies_wait(&self) -> bool {
        let is_short = !self.allows(Use::Copy);
        let mut first = self.held.values().filter_map(VecDeque::front);
        first.any(|(_, request)| self.is_beyond_limit(request) || is_short && is_copy(request))
    }

    /// True if it brings data for a new copy, and the device must keep its space for clients.
    fn is_beyond_limit(&self, request: &Request) -> bool {
        let units: u64 = match request {
            Request::Install { pg, .. } | Request::InstallCoded { pg, .. } if self.new_copies.contains(pg) => 1,
            // A primary that still has all entries of a group sends those instead of layers, several chunks at a time.
            Request::Append { entries } if entries.first().is_some_and(|entry| self.new_copies.contains(&entry.pg)) => {
                entries.iter().map(|entry| sds_replica::cost(entry).aus).sum()
            }
            _ => 0,
        };
        units > 0 && !allows_after(units, Use::Copy, &self.store, self.primaries)
    }

    fn held_first(&self, pg: PgId) -> Option<Token> {
        self.held.get(&pg).and_then(VecDeque::front).map(|(token, _)| *token)
    }

    /// True while a checkpoint that was asked for is not done.
    pub(super) fn is_draining(&self) -> bool {
        self.draining
    }

    /// True if something waits for room, or for the next tick.
    pub(super) fn is_holding(&self) -> bool {
        self.store.wants_ticks()
            || !self.held.is_empty()
            || self.forgetting.values().any(|forgetting| !forgetting.is_asked)
    }

    /// A replica asks.
    pub(crate) fn submit(&mut self, now: Nanos, pg: PgId, token: Token, request: Request, out: &mut Vec<Outcome>) {
        if matches!(request, Request::ForgetPg { .. }) {
            self.forgetting.entry(pg).or_default().tokens.push(token);
            return self.begin_to_forget(now, pg, out);
        }
        let is_held = self.forgetting.contains_key(&pg)
            || self.held.get(&pg).is_some_and(|held| is_journaled(&request) && !may_pass(held, &request));
        if is_held || !self.has_room(&request) {
            self.held.entry(pg).or_default().push_back((token, request));
        } else {
            self.submit_now(now, pg, token, request, out);
        }
    }

    /// The same for an append or a commit that need not wait. If it returns false, nothing has changed.
    #[inline(always)]
    pub(crate) fn try_submit(&mut self, now: Nanos, pg: PgId, token: Token, request: &mut Request) -> bool {
        if !self.forgetting.is_empty() || !self.held.is_empty() || !self.has_room(request) {
            return false;
        }
        self.needs_upkeep = true;
        match request {
            Request::Commit { through, .. } => self.store.commit(pg, *through),
            Request::Append { entries } => return self.append(now, pg, token, entries).is_ok(),
            _ => return false,
        }
        true
    }

    /// A refusal leaves the entries. The next upkeep hands out the disk writes of large ones.
    #[inline(always)]
    fn append(&mut self, now: Nanos, pg: PgId, token: Token, entries: &mut Vec<Entry>) -> Result<(), StoreError> {
        let began = entries.iter().any(|entry| entry.identity.is_some()).then_some(now);
        let own = self.token();
        self.store.append(now, own, entries, &mut self.outputs)?;
        self.pending.insert(own.0, Asker::Append { pg, token, began });
        Ok(())
    }

    /// Takes back the appends and copies of a group that wait for room; the rest goes on.
    pub(crate) fn withdraw(&mut self, now: Nanos, pg: PgId, out: &mut Vec<Outcome>) {
        let Some(held) = self.held.remove(&pg) else { return };
        let is_withdrawn =
            |(_, request): &(Token, Request)| matches!(request, Request::Append { .. }) || is_copy(request);
        let (withdrawn, rest): (Vec<_>, Vec<_>) = held.into_iter().partition(is_withdrawn);
        let done = |(token, _)| Outcome::Replica { pg, token, result: Err(StoreError::Withdrawn) };
        out.extend(withdrawn.into_iter().map(done));
        for (token, request) in rest {
            self.submit(now, pg, token, request, out);
        }
    }

    /// The stripes of the device ask. Nothing of theirs is held: a deletion must not wait behind a shard that has no room (P12).
    pub(crate) fn ask_for_stripes(
        &mut self,
        now: Nanos,
        (pg, ask): (PgId, u64),
        request: Request,
        out: &mut Vec<Outcome>,
    ) {
        match request {
            Request::Commit { .. } => self.step(now, Event::Request { token: Token(0), request }, out),
            _ => self.ask(now, Asker::Stripes { pg, ask }, request, out),
        }
    }

    /// Reads one entry back.
    pub(super) fn read_entry(&mut self, now: Nanos, pg: PgId, seq: Seq, out: &mut Vec<Outcome>) {
        self.ask(now, Asker::Loading { pg, seq }, Request::ReadEntry { pg, seq }, out);
    }

    /// Removes a group that no replica speaks for.
    pub(super) fn forget(&mut self, now: Nanos, pg: PgId, out: &mut Vec<Outcome>) {
        self.disown(pg);
        self.forgetting.entry(pg).or_default().tokens.clear();
        self.begin_to_forget(now, pg, out);
    }

    pub(crate) fn is_forgetting_group(&self, pg: PgId) -> bool {
        self.forgetting.contains_key(&pg)
    }

    /// Forgets the pending requests of the group's replica, which is gone. The next replica may reuse the same tokens.
    fn disown(&mut self, pg: PgId) {
        self.pending.extract(
            |asker| matches!(asker, Asker::Append { pg: of, .. } | Asker::Replica { pg: of, .. } if *of == pg),
        );
    }

    fn begin_to_forget(&mut self, now: Nanos, pg: PgId, out: &mut Vec<Outcome>) {
        // Nothing of the group is wanted any more, and the room that is waited for may be its own.
        self.held.remove(&pg);
        self.ask_to_forget(now, pg, out);
    }

    fn ask_to_forget(&mut self, now: Nanos, pg: PgId, out: &mut Vec<Outcome>) {
        let Some(forgetting) = self.forgetting.get_mut(&pg) else { return };
        if !std::mem::replace(&mut forgetting.is_asked, true) {
            self.ask(now, Asker::Forget { pg }, Request::ForgetPg { pg }, out);
        }
    }

    /// A group is forgotten: what was asked for it meanwhile begins its next life.
    fn forgotten(&mut self, now: Nanos, pg: PgId, out: &mut Vec<Outcome>) {
        self.disown(pg);
        let tokens = self.forgetting.remove(&pg).unwrap_or_default().tokens;
        out.extend(tokens.into_iter().map(|token| Outcome::Replica { pg, token, result: Ok(Answer::Done) }));
        for (token, request) in self.held.remove(&pg).unwrap_or_default() {
            self.submit(now, pg, token, request, out);
        }
    }

    /// Clears the verdict of the opening.
    pub(super) fn clear_verdict(&mut self, now: Nanos, out: &mut Vec<Outcome>) {
        self.ask(now, Asker::ClearVerdict, Request::ClearVerdict, out);
    }

    /// From the next opening on, the saved state of each copy says whether it is in doubt.
    pub(super) fn doubts_saved(&mut self, now: Nanos, out: &mut Vec<Outcome>) {
        self.ask(now, Asker::DoubtsSaved, Request::DoubtsSaved, out);
    }

    /// True while anything of a group is still to go.
    pub(crate) fn is_forgetting(&self) -> bool {
        !self.forgetting.is_empty()
    }

    /// Applies and checkpoints everything.
    pub(super) fn checkpoint(&mut self, now: Nanos, out: &mut Vec<Outcome>) {
        self.draining = true;
        self.ask(now, Asker::Drain, Request::Checkpoint, out);
    }

    fn holds_state(&self, pg: PgId) -> bool {
        let is_state = |(_, request): &(Token, Request)| matches!(request, Request::SaveState { .. });
        self.held.get(&pg).is_some_and(|held| held.iter().any(is_state))
    }

    /// Journal bytes that an append takes at most.
    #[inline(always)]
    fn journal_bytes(request: &Request) -> u64 {
        let Request::Append { entries } = request else { return 0 };
        entries.iter().map(|entry| sds_replica::cost(entry).journal_bytes).sum()
    }

    /// A first check, so that what is sure to be refused is not even submitted. It also stops new copies at their limit.
    #[inline(always)]
    fn has_room(&self, request: &Request) -> bool {
        if !self.new_copies.is_empty() && self.is_beyond_limit(request) {
            return false;
        }
        let bytes = Self::journal_bytes(request);
        bytes == 0 || self.store.journal_free() >= bytes
    }

    fn submit_now(&mut self, now: Nanos, pg: PgId, token: Token, mut request: Request, out: &mut Vec<Outcome>) {
        self.needs_upkeep = true;
        let kept = match &mut request {
            Request::Commit { through, .. } => return self.store.commit(pg, *through),
            Request::Append { entries } => {
                let Err(error) = self.append(now, pg, token, entries) else { return };
                let kept = Kept::Journaled { request: Box::new(request), is_last: true };
                return self.answer_replica((pg, token), kept, Err(error), out);
            }
            Request::RemoveLayers { layers, .. } => return self.remove(now, pg, token, std::mem::take(layers), out),
            &mut Request::Read { layer, blocks } => Kept::Read { layer, blocks },
            other if is_journaled(other) => Kept::Journaled { request: Box::new(other.clone()), is_last: true },
            _ => Kept::Nothing,
        };
        self.ask(now, Asker::Replica { pg, token, request: kept }, request, out);
    }

    /// A list of any length, in requests of the store's length; records take effect in order, so the last answers for all.
    fn remove(&mut self, now: Nanos, pg: PgId, token: Token, layers: Vec<LayerKey>, out: &mut Vec<Outcome>) {
        let mut rest = layers;
        loop {
            let later = rest.split_off(rest.len().min(REMOVE_LAYERS_MAX));
            let request = Request::RemoveLayers { pg, layers: rest };
            let kept = Kept::Journaled { request: Box::new(request.clone()), is_last: later.is_empty() };
            self.ask(now, Asker::Replica { pg, token, request: kept }, request, out);
            if later.is_empty() {
                return;
            }
            if let Some((first, Request::RemoveLayers { layers, .. })) =
                self.held.get_mut(&pg).and_then(VecDeque::front_mut)
                && *first == token
            {
                layers.extend(later); // refused: the rest waits with it
                return;
            }
            rest = later;
        }
    }

    fn token(&mut self) -> Token {
        self.next_token += 1;
        Token(self.next_token)
    }

    fn ask(&mut self, now: Nanos, asker: Asker, request: Request, out: &mut Vec<Outcome>) {
        let token = self.token();
        self.pending.insert(token.0, asker);
        self.step(now, Event::Request { token, request }, out);
    }

    fn step(&mut self, now: Nanos, event: Event, out: &mut Vec<Outcome>) {
        self.store.handle(now, event, &mut self.outputs);
        self.needs_upkeep = true;
        self.drain(now, out);
    }

    /// Runs [`Store::upkeep`] if there were events since the last call. False if there were none.
    pub(super) fn upkeep(&mut self, now: Nanos, out: &mut Vec<Outcome>) -> bool {
        let is_needed = std::mem::take(&mut self.needs_upkeep);
        if is_needed {
            self.store.upkeep(&mut self.outputs);
            self.drain(now, out);
        }
        is_needed
    }

    #[inline(always)]
    fn drain(&mut self, now: Nanos, out: &mut Vec<Outcome>) {
        if !self.outputs.is_empty() {
            self.take_outputs(now, out);
        }
    }

    fn take_outputs(&mut self, now: Nanos, out: &mut Vec<Outcome>) {
        let mut outputs = std::mem::take(&mut self.outputs);
        for output in outputs.drain(..) {
            match output {
                Action::Disk(request) => self.disk_requests.push(request),
                Action::Pack(task) => out.push(Outcome::Pack(task)),
                // One that waits for room is answer enough.
                Action::WantState { pg } if self.holds_state(pg) => {}
                Action::WantState { pg } => out.push(Outcome::WantState(pg)),
                Action::BadBlock { pg, layer, block } => out.push(Outcome::BadBlock { pg, layer, block }),
                Action::Restored { pg, layer, block } => out.push(Outcome::Restored { pg, layer, block }),
                Action::Damaged { damage } => out.push(Outcome::Damaged { damage }),
                Action::Failed { cause } => self.fail(cause.to_string(), out),
                Action::Done { token, result } => match (self.pending.remove(token.0), result) {
                    (Some(Asker::Append { pg, token, began }), Ok(Answer::Done)) => {
                        if let Some(began) = began {
                            self.last_append_ns = now.0.saturating_sub(began.0);
                            self.append_ns += self.last_append_ns;
                        }
                        out.push(Outcome::Durable { pg, token });
                    }
                    (Some(asker), result) => self.answered(now, asker, result, out),
                    (None, _) => {}
                },
            }
        }
        if self.outputs.is_empty() {
            self.outputs = outputs; // keeps its memory
        } else {
            self.drain(now, out); // an answer led to another request
        }
    }

    /// The device is given up: once.
    pub(super) fn fail(&mut self, reason: String, out: &mut Vec<Outcome>) {
        if !self.failed {
            self.failed = true;
            self.draining = false;
            self.held.clear();
            self.forgetting.clear();
            out.push(Outcome::Failed { reason });
        }
    }

    /// The device underneath is gone.
    pub(super) fn device_gone(&mut self, cause: DiskError, out: &mut Vec<Outcome>) {
        self.fail(cause.to_string(), out);
    }

    fn answered(&mut self, now: Nanos, asker: Asker, result: StoreResult, out: &mut Vec<Outcome>) {
        match (asker, result) {
            (Asker::Replica { pg, token, request }, result) => self.answer_replica((pg, token), request, result, out),
            (Asker::Append { pg, token, .. }, result) => self.answer_replica((pg, token), Kept::Nothing, result, out),
            (Asker::Stripes { pg, ask }, result) => out.push(Outcome::Stripes { pg, ask, result }),
            (Asker::Loading { pg, seq }, result) => out.push(Outcome::Entry { pg, seq, result }),
            (Asker::Forget { pg }, Ok(_)) => self.forgotten(now, pg, out),
            (Asker::Forget { pg }, Err(StoreError::NoJournalSpace)) => {
                self.forgetting.entry(pg).or_default().is_asked = false;
            }
            (Asker::ClearVerdict, Ok(_)) => out.push(Outcome::VerdictCleared),
            (Asker::Drain, Ok(_)) => self.draining = false,
            (Asker::DoubtsSaved, Ok(_)) | (_, Err(StoreError::Failed(_))) => {}
            (_, Err(error)) => self.disagree(error, out),
        }
    }

    fn answer_replica(
        &mut self,
        (pg, token): (PgId, Token),
        request: Kept,
        result: StoreResult,
        out: &mut Vec<Outcome>,
    ) {
        let is_coded = |piece: &Piece| matches!(piece.content, PieceContent::Coded { .. });
        match (request, result) {
            // Nothing happened: it waits, in its place, until there is room.
            (
                Kept::Journaled { request, .. },
                Err(StoreError::NoJournalSpace | StoreError::NoSpace | StoreError::Compressing),
            ) => self.held.entry(pg).or_default().push_front((token, *request)),
            (Kept::Journaled { is_last: false, .. }, Ok(_)) => {}
            (Kept::Journaled { .. }, Ok(Answer::Done)) => out.push(Outcome::Durable { pg, token }),
            // A copy for a group that was dropped meanwhile: whoever waited for it is gone.
            (Kept::Journaled { .. }, Err(StoreError::NotFound)) => {}
            (Kept::Read { layer, blocks }, Ok(Answer::Read(pieces))) if pieces.iter().any(is_coded) => {
                out.push(Outcome::Coded { pg, token, layer, blocks, pieces });
            }
            (_, Err(error @ (StoreError::OutOfOrder | StoreError::Committed | StoreError::Malformed))) => {
                self.disagree(error, out);
            }
            (_, result) => out.push(Outcome::Replica { pg, token, result }),
        }
    }

    /// The store has refused what should not have been asked: replica and store do not agree on what is there. The device stops here
    /// rather than going on with data in doubt.
    fn disagree(&mut self, error: StoreError, out: &mut Vec<Outcome>) {
        self.fail(format!("internal error between replica and store: {error}"), out);
    }
}

fn name(request: &Request) -> String {
    match request {
        Request::Append { entries } => {
            let seq = |entry: Option<&Entry>| entry.map_or(Seq(0), |entry| entry.version.seq);
            format!("append {}..{}", seq(entries.first()), seq(entries.last()))
        }
        Request::Promise { .. } => "promise".to_owned(),
        Request::SaveState { through, .. } => format!("state {through}"),
        Request::Truncate { after, .. } => format!("truncate {after}"),
        Request::Install { .. } | Request::InstallCoded { .. } => "install".to_owned(),
        Request::RemoveLayers { .. } => "remove".to_owned(),
        Request::ForgetPg { .. } => "forget".to_owned(),
        _ => "read".to_owned(),
    }
}

fn is_copy(request: &Request) -> bool {
    matches!(request, Request::Install { .. } | Request::InstallCoded { .. })
}

/// True for an append that a client waits for.
pub(crate) fn is_for_clients(request: &Request) -> bool {
    matches!(request, Request::Append { entries } if entries.iter().any(|entry| entry.identity.is_some()))
}

/// True for what leaves a record in the journal, whose order within a group matters.
fn is_journaled(request: &Request) -> bool {
    match request {
        Request::Append { .. }
        | Request::Promise { .. }
        | Request::SaveState { .. }
        | Request::Truncate { .. }
        | Request::Install { .. }
        | Request::InstallCoded { .. }
        | Request::RemoveLayers { .. }
        | Request::ForgetPg { .. } => true,
        Request::Commit { .. }
        | Request::Read { .. }
        | Request::Status { .. }
        | Request::Changed { .. }
        | Request::ListChunks { .. }
        | Request::List { .. }
        | Request::Maps { .. }
        | Request::Digest { .. }
        | Request::Checksums { .. }
        | Request::Capture { .. }
        | Request::Salvage { .. }
        | Request::Repair { .. }
        | Request::ReadEntry { .. }
        | Request::ClearVerdict
        | Request::DoubtsSaved
        | Request::AwaitCheckpoint
        | Request::Checkpoint => false,
    }
}

/// A state that speaks for nothing of what is held may go before it; and must, since the room that is waited for is
/// perhaps what the entries take that it makes superfluous.
fn may_pass(held: &VecDeque<(Token, Request)>, request: &Request) -> bool {
    let Request::SaveState { through, .. } = request else { return false };
    held.iter().all(|(_, held)| match held {
        Request::Append { entries } => entries.first().is_some_and(|entry| entry.version.seq > *through),
        // A learner says that its copies are complete only when none waits any more.
        other => is_copy(other),
    })
}

#[cfg(test)]
mod tests;
