//! Following a primary: promise, accept, acknowledge, commit; for a learner also copies.
//!
//! Always true:
//! - Nothing is taken but from the primary of the newest configuration that this replica knows, in its appointed process,
//!   under a term that is promised durably (I7). A restarted replica follows nobody before it has a current map, so it
//!   never acknowledges anything to a deposed primary whose term it once promised.
//! - `Durable{through}` names a prefix that is in the journal for good (I8).
//! - What is committed to the store is behind every copy that came before it in the stream: a copy never lands on a
//!   newer write, and an unfinished copy never passes for its version (I23, F29).

use std::collections::{BTreeSet, VecDeque};

use mdm_api::epoch::{Epoch, Seq, Term, Version};
use mdm_api::ids::{DeviceId, ProcessIncarnation};
use mdm_api::mutants::{self, Mutant};
use sds_api::answer::{Answer, StoreError, StoreResult, blocks_of};
use sds_api::block::{BlockRange, LayerKey};
use sds_api::checksum::first_mismatch;
use sds_api::entry::{Entry, EntryBody};
use sds_api::listing::{LAST_LAYER, Page, Query, key_after};
use sds_api::peer::{CreditGrant, HISTORY_TERMS_MAX, PeerBody, PeerMessage, Tail, TermStart};
use sds_api::store::{Request, Token};

use crate::action::Action;
use crate::copies::{Patch, Running, StreamWork, Work};
use crate::replica::{Cx, Purpose, Replica};
use crate::state;

/// The stream from the primary.
#[derive(Clone, Debug)]
pub(crate) struct Stream {
    pub(crate) id: u64,
    /// Number of the next message.
    next_number: u64,
    commit_received: Seq,
    pub(crate) work: VecDeque<StreamWork>,
    /// More small copies are about to come. A `Replicate` without entries ends their batch.
    pub(crate) is_batch_open: bool,
    pub(crate) operations: u64,
    /// The copy had no layers when the stream began.
    pub(crate) began_empty: bool,
    /// What the last `Durable` held.
    last_sent: Option<(Seq, u64)>,
}

#[derive(Clone, Copy, Debug)]
struct Ask {
    ask: u64,
    term: Term,
    from: DeviceId,
    incarnation: ProcessIncarnation,
}

/// What a replica that does not lead has on its hands.
#[derive(Clone, Debug, Default)]
pub(crate) struct Follower {
    /// A question that is not answered yet.
    asked: Option<Ask>,
    pub(crate) stream: Option<Stream>,
    /// The newest question of this term that was answered; none is answered twice.
    answered: u64,
    /// The answered question whose stream has not begun yet.
    awaited: Option<u64>,
    /// The term of the primary that asked it.
    term: Option<Term>,
    /// Work of any stream that the store has in hand; the next waits for it.
    pub(crate) running: Option<Running>,
    /// The patch whose base is being read.
    pub(crate) patch: Option<Box<Patch>>,
    /// Layers of which this replica's version is not to be built upon: they are wanted whole.
    pub(crate) unread: BTreeSet<LayerKey>,
}

impl Follower {
    /// Another term: what was followed is over.
    pub(crate) fn unfollow(&mut self) {
        self.asked = None;
        self.stream = None;
        self.answered = 0;
        self.awaited = None;
        self.term = None;
    }

    /// The term of the primary whose question was answered last, while that is the one that is followed.
    pub(crate) fn term(&self) -> Option<Term> {
        self.term
    }

    /// True if it has a stream, and neither copies nor a question in hand.
    pub(crate) fn only_takes_entries(&self) -> bool {
        self.stream.as_ref().is_some_and(|stream| stream.work.is_empty())
            && self.running.is_none()
            && self.asked.is_none()
    }

    /// True for the next message of its stream.
    pub(crate) fn expects(&self, id: u64, number: u64) -> bool {
        self.stream.as_ref().is_some_and(|stream| stream.id == id && stream.next_number == number)
    }

    pub(crate) fn count_message(&mut self) {
        self.stream.iter_mut().for_each(|stream| stream.next_number += 1);
    }

    /// The last entry that may be committed while copies are open.
    pub(crate) fn commit_limit(&self) -> Seq {
        let queued = self.stream.as_ref().and_then(|stream| stream.work.front()).map(|work| work.position);
        let running = self.running.as_ref().map(|running| running.position);
        queued.into_iter().chain(running).min().unwrap_or(Seq(u64::MAX))
    }
}

impl Replica {
    /// A message that only a primary sends.
    pub(crate) fn on_primary_message(&mut self, cx: &mut Cx<'_>, message: PeerMessage) {
        let PeerMessage { term, from, incarnation, body, .. } = message;
        let epoch = match &body {
            PeerBody::Activate { epoch, .. } => *epoch,
            _ => Epoch(0),
        };
        if !self.is_led_by(from, incarnation, term) {
            if self.config.as_ref().is_none_or(|config| config.term < term) {
                // A configuration that is not known here yet: nothing is taken on the sender's word.
                self.want_map(cx, epoch);
            }
            if matches!(body, PeerBody::Activate { .. } | PeerBody::Replicate { .. }) {
                let refused = PeerBody::Refused { promised: self.promised, epoch: self.epoch() };
                self.send(cx, from, term, refused);
            }
            return;
        }
        match body {
            // The primary asks again; until then the map may have come.
            PeerBody::Activate { .. } if self.epoch() < epoch => self.want_map(cx, epoch),
            PeerBody::Activate { ask, .. } => self.on_activate(cx, Ask { ask, term, from, incarnation }),
            // It was dropped and added again, and has forgotten the group. The primary has skipped both configurations.
            PeerBody::Replicate { stream, .. } if self.promised < term => {
                self.send(cx, from, term, PeerBody::AskStream { stream });
            }
            // Everything else builds on an answered question, and so on a durable promise.
            _ if self.promise_durable < term => {}
            PeerBody::Follow { stream, after, commit } => self.on_follow(cx, from, stream, after, commit),
            PeerBody::Reset { stream, through, state } => self.on_reset(cx, from, stream, through, &state),
            PeerBody::Replicate { stream, number, commit, entries } => {
                if self.takes(cx, from, stream, number) {
                    self.on_entries(cx, from, commit, entries);
                }
            }
            PeerBody::Copy { stream, number, layer, copy } => {
                if self.takes(cx, from, stream, number) {
                    let verified = copy.verify(); // I21
                    self.on_stream_work(cx, from, verified, Work::Install { layer, copy });
                }
            }
            PeerBody::CodedCopy { stream, number, layer, copy } => {
                if self.takes(cx, from, stream, number) {
                    self.on_stream_work(cx, from, copy.plain.verify(), Work::InstallCoded { layer, copy });
                }
            }
            PeerBody::Patch { stream, number, layer, base, blocks, copy } => {
                if self.takes(cx, from, stream, number) {
                    let patch = Patch { layer, base: Some(base), blocks, copy, cold: None };
                    self.on_stream_work(cx, from, patch.verify(), Work::Patch(patch));
                }
            }
            PeerBody::RemoveLayers { stream, number, layers } => {
                if self.takes(cx, from, stream, number) {
                    self.on_stream_work(cx, from, true, Work::Remove { layers });
                }
            }
            PeerBody::Complete { stream, number } => {
                if self.takes(cx, from, stream, number) {
                    self.on_stream_work(cx, from, true, Work::Complete);
                }
            }
            PeerBody::ListChunks { stream, after } => {
                self.list_page(cx, stream, after, after.map(key_after).unwrap_or_default())
            }
            PeerBody::FetchBlocks { request, layer, blocks, commit } => {
                self.on_fetch(cx, from, term, request, layer, blocks, commit);
            }
            PeerBody::AskDigests { ask, from: first, through } => {
                self.on_ask_digests(cx, (from, term, ask), first, through);
            }
            PeerBody::Repaired { layer, blocks } => blocks.iter().for_each(|block| self.repair_anew(layer, block)),
            PeerBody::AskRoom { ask } => {
                self.send(cx, from, term, PeerBody::Room { ask, room: cx.context.background.room })
            }
            PeerBody::Release => {
                if let Some(location) = self.locations.get(&from) {
                    cx.context.leases.released(self.me.pg, location.server, incarnation);
                }
            }
            PeerBody::Tail { .. }
            | PeerBody::Refused { .. }
            | PeerBody::AskStream { .. }
            | PeerBody::Durable { .. }
            | PeerBody::ChunkVersions { .. }
            | PeerBody::Digests { .. }
            | PeerBody::Room { .. }
            | PeerBody::AskKept { .. }
            | PeerBody::FetchStale { .. }
            | PeerBody::Shards(_)
            | PeerBody::Blocks { .. } => {}
        }
    }

    /// True if the map says that this is the primary, in this process, under this term, and nothing newer is promised.
    pub(crate) fn is_led_by(&self, from: DeviceId, incarnation: ProcessIncarnation, term: Term) -> bool {
        if mutants::is_on(Mutant::ForgetPromise) {
            return self.leader.is_none() && self.config.as_ref().is_some_and(|config| config.names(self.me.device));
        }
        self.leader.is_none()
            && term >= self.promised
            && self.config.as_ref().is_some_and(|config| {
                config.term == term
                    && config.primary == Some(from)
                    && config.primary_incarnation == incarnation
                    && config.names(self.me.device)
            })
    }

    fn on_activate(&mut self, cx: &mut Cx<'_>, ask: Ask) {
        if ask.ask <= self.follower.answered || self.follower.asked.is_some_and(|asked| asked.ask >= ask.ask) {
            return; // A copy of a question that is answered, or soon will be.
        }
        self.follower.stream = None;
        self.follower.awaited = None;
        self.follower.term = None;
        self.follower.asked = Some(ask);
        if !self.log.is_all_durable() || self.follower.running.is_some() {
            // What waits for room on the device would keep the answer waiting, and the room may come only with what the
            // primary has to say.
            cx.out.push(Action::Withdraw);
        }
        if self.promised < ask.term {
            self.promise(cx, ask.term);
        }
    }

    /// Entries that waited for room were taken back: it is as if they had not come.
    pub(crate) fn append_withdrawn(&mut self, cx: &mut Cx<'_>, token: Token) {
        let (after, through) = self.log.on_its_way(token);
        if self.leader.is_some() {
            // Appointed meanwhile: its whole log counts.
            let entries: Vec<Entry> = self.log.range(after, through).cloned().collect();
            let again = self.ask_store(cx, Request::Append { entries });
            self.log.journal_again(token, again);
            return;
        }
        self.log.truncate(after, &mut cx.context.retained);
        self.sessions.truncate(after);
        self.log.journaled(token);
    }

    /// Answers the primary's question once the promise and everything else on its way is durable.
    fn answer_ask(&mut self, cx: &mut Cx<'_>) {
        let Some(ask) = self.follower.asked else { return };
        if self.promise_durable < ask.term || !self.log.is_all_durable() || self.follower.running.is_some() {
            return;
        }
        self.follower.asked = None;
        let Some(location) = self.locations.get(&ask.from) else { return };
        self.follower.answered = ask.ask;
        self.follower.awaited = Some(ask.ask);
        self.follower.term = Some(ask.term);
        // From this answer on, grants to that server cover this group.
        cx.context.leases.follow(self.me.pg, location.server, ask.incarnation);
        let tail = Tail { grant: cx.context.credits.given(self.me.device, ask.from), ..self.tail() };
        assert_eq!(self.log.durable(), tail.last, "I8: a settled log is durable");
        self.send(cx, ask.from, ask.term, PeerBody::Tail { ask: ask.ask, tail });
    }

    /// What this copy has, without credit.
    pub(crate) fn tail(&self) -> Tail {
        let committed = self.log.committed();
        Tail {
            last: self.log.last().seq,
            committed: if self.trust.is_suspect() { self.trust.at_least_stored(committed) } else { committed },
            history: self.log.history().to_vec(),
            complete: self.trust.is_complete(),
            suspect: self.trust.is_suspect(),
            grant: CreditGrant::default(),
        }
    }

    fn start_stream(&mut self, id: u64, commit_received: Seq) {
        self.follower.awaited = None;
        self.follower.stream = Some(Stream {
            id,
            next_number: 1,
            commit_received,
            work: VecDeque::new(),
            is_batch_open: false,
            operations: 0,
            began_empty: false,
            last_sent: None,
        });
    }

    fn on_follow(&mut self, cx: &mut Cx<'_>, from: DeviceId, stream: u64, after: Seq, commit: Seq) {
        if self.follower.awaited != Some(stream) {
            return;
        }
        if after > self.log.last().seq || after < self.log.committed() || !self.trust.is_whole() {
            self.ask_stream(cx, from, stream);
            return;
        }
        if after < self.log.last().seq {
            // The tail that no primary will ever commit.
            self.log.truncate(after, &mut cx.context.retained);
            self.sessions.truncate(after);
            let token = self.ask_store(cx, Request::Truncate { pg: self.me.pg, after });
            self.log.journal(token, after);
        }
        self.start_stream(stream, commit);
    }

    fn on_reset(&mut self, cx: &mut Cx<'_>, from: DeviceId, stream: u64, through: Version, bytes: &[u8]) {
        let learner = self.config.as_ref().is_some_and(|config| config.learners.contains(&self.me.device));
        if self.follower.awaited != Some(stream) {
            return;
        }
        let saved = state::decode(bytes).filter(|saved| saved.through == through);
        let (Some(saved), true) = (saved, learner) else {
            // A map that still has this replica in the ISR, or a state that cannot be read: nothing is given up.
            self.ask_stream(cx, from, stream);
            return;
        };
        // I46: these entries may hold the last good copy of their blocks.
        self.commit_shared_entries(cx, through.seq, &saved.history);
        let pg = self.me.pg;
        let committed = self.trust.at_least_stored(self.log.committed());
        let is_in_order = saved.history.len() >= HISTORY_TERMS_MAX
            || self.log.common_with(through.seq, &saved.history) >= self.log.committed();
        if through.seq < committed || !is_in_order {
            // An operator has accepted this loss. Otherwise the primary would have set this copy aside (I46).
            self.store(cx, Purpose::Nothing, Request::ForgetPg { pg });
            self.store(cx, Purpose::Nothing, Request::Promise { pg, term: self.promised });
        } else if self.log.last().seq > committed || self.trust.may_have_unread_entries() {
            // Entries behind unfinished copies would give layers versions that their content does not have (I23).
            self.store(cx, Purpose::Nothing, Request::Truncate { pg, after: committed });
        }
        self.sessions = saved.sessions;
        self.trust.copying_begins();
        self.begin_anew(cx, through, saved.history);
        self.start_stream(stream, through.seq);
    }

    /// The order goes on after `through`, with nothing before it. The caller has told [`crate::trust::Trust`] why.
    pub(crate) fn begin_anew(&mut self, cx: &mut Cx<'_>, through: Version, history: Vec<TermStart>) {
        self.log.restart(through, history, &mut cx.context.retained);
        let request = self.state_request();
        let token = self.ask_store(cx, request);
        self.log.journal(token, through.seq);
    }

    /// True if this is the next message of the current stream.
    fn takes(&mut self, cx: &mut Cx<'_>, from: DeviceId, id: u64, number: u64) -> bool {
        if self.follower.expects(id, number) {
            self.follower.count_message();
            return true;
        }
        if self.follower.stream.as_ref().is_some_and(|stream| (stream.id, stream.next_number) > (id, number)) {
            return false;
        }
        if self.follower.asked.is_none() {
            self.follower.stream = None;
            self.ask_stream(cx, from, id);
        }
        false
    }

    pub(crate) fn ask_stream(&self, cx: &mut Cx<'_>, from: DeviceId, stream: u64) {
        self.send(cx, from, self.promised, PeerBody::AskStream { stream });
    }

    fn on_entries(&mut self, cx: &mut Cx<'_>, from: DeviceId, commit: Seq, mut entries: Vec<Entry>) {
        if self.accepts_entries(&entries) {
            self.append_entries(cx, commit, &mut entries);
        } else {
            let stream = self.follower.stream.take().map_or(0, |stream| stream.id);
            self.ask_stream(cx, from, stream);
        }
    }

    /// True if they continue the log, and their data is intact.
    #[inline]
    pub(crate) fn accepts_entries(&self, entries: &[Entry]) -> bool {
        let mut last = self.log.last();
        entries.iter().all(|entry| {
            let follows = entry.pg == self.me.pg
                && entry.version.seq == last.seq.next()
                && entry.version.term >= last.term
                && entry.version.term <= self.promised;
            let intact = match &entry.body {
                EntryBody::Write { checksums, data, .. } => first_mismatch(data, checksums).is_none(), // I21
                _ => true,
            };
            last = entry.version;
            follows && intact
        })
    }

    #[inline(always)]
    pub(crate) fn append_entries(&mut self, cx: &mut Cx<'_>, commit: Seq, entries: &mut Vec<Entry>) {
        if let Some(stream) = &mut self.follower.stream {
            // A message with nothing new asks for the grant. A primary that also had a commit to send asks again.
            if entries.is_empty() && commit <= stream.commit_received {
                stream.last_sent = None;
            }
            stream.is_batch_open &= !entries.is_empty();
            stream.commit_received = stream.commit_received.max(commit);
        }
        if entries.is_empty() {
            return;
        }
        let entries = std::mem::take(entries);
        for entry in &entries {
            if let Some(identity) = &entry.identity {
                self.sessions.record(identity, entry.version.seq);
            }
            self.log.push(entry.clone(), &mut cx.context.retained);
        }
        let token = self.ask_store(cx, Request::Append { entries });
        self.log.journal(token, self.log.last().seq);
    }

    fn follows_stream(&self, id: u64) -> bool {
        self.follower.stream.as_ref().is_some_and(|stream| stream.id == id)
    }

    /// The primary has asked for the layers behind `after`. There are none before `from`.
    fn list_page(&mut self, cx: &mut Cx<'_>, stream: u64, after: Option<LayerKey>, from: LayerKey) {
        if self.follows_stream(stream) {
            let query = Query::Layers { from, through: LAST_LAYER, most: cx.context.background.page_layers };
            self.store(cx, Purpose::Listing { stream, after }, Request::List { pg: self.me.pg, query });
        }
    }

    pub(crate) fn listing_done(&mut self, cx: &mut Cx<'_>, stream: u64, after: Option<LayerKey>, result: StoreResult) {
        let primary = self.config.as_ref().and_then(|config| config.primary).filter(|_| self.follows_stream(stream));
        let (Ok(Answer::Page(Page::Layers { layers, next })), Some(primary)) = (result, primary) else { return };
        if let Some(from) = next.filter(|_| layers.is_empty()) {
            return self.list_page(cx, stream, after, from);
        }
        if let Some(stream) = self.follower.stream.as_mut().filter(|stream| stream.operations == 0) {
            stream.began_empty |= after.is_none() && layers.is_empty();
        }
        let versions = layers.iter().map(|layer| {
            // Without a version, the primary copies the layer whole.
            let counts = self.trust.versions_count() && !self.follower.unread.contains(&layer.key);
            (layer.key, if counts { layer.version } else { Version::default() })
        });
        let body = PeerBody::ChunkVersions { stream, after, layers: versions.collect(), last: next.is_none() };
        self.send(cx, primary, self.promised, body);
    }

    fn on_fetch(
        &mut self,
        cx: &mut Cx<'_>,
        from: DeviceId,
        term: Term,
        request: u64,
        layer: LayerKey,
        blocks: BlockRange,
        commit: Seq,
    ) {
        // F15: as of the primary's committed entry, which an in-sync replica has. Without it nothing can be said: the primary
        // asks again.
        let limit = self.follower.commit_limit();
        if !self.trust.is_whole() || commit > self.log.durable() || commit > limit {
            return;
        }
        self.commit_to(cx, commit.max(self.log.committed()));
        self.read_blocks_for(cx, (from, term), request, (layer, blocks));
    }

    /// Reads blocks for somebody who asked for them, unless that read is still running.
    ///
    /// Questions are repeated every second. On a slower disk, a read for each would make the queue grow without end.
    pub(crate) fn read_blocks_for(
        &mut self,
        cx: &mut Cx<'_>,
        (to, term): (DeviceId, Term),
        request: u64,
        (layer, blocks): (LayerKey, BlockRange),
    ) {
        let is_same = |running: &Purpose| {
            matches!(*running, Purpose::Fetch { to: asker, term: of, request: number, layer: key, blocks: range }
                if (asker, of, number, key, range) == (to, term, request, layer, blocks))
        };
        if !self.tokens.values().any(is_same) {
            self.store(cx, Purpose::Fetch { to, term, request, layer, blocks }, Request::Read { layer, blocks });
        }
    }

    pub(crate) fn fetch_done(
        &mut self,
        cx: &mut Cx<'_>,
        to: DeviceId,
        term: Term,
        request: u64,
        (layer, blocks): (LayerKey, BlockRange),
        result: StoreResult,
    ) {
        let content = match blocks_of(result) {
            Ok(content) if content.verify(usize::from(blocks.count())) => {
                self.bad.are_good(layer, blocks.into());
                Some(content)
            }
            Err(StoreError::BadBlocks { layer, blocks }) => {
                cx.out.extend(blocks.iter().map(|block| Action::SearchJournal { layer, block }));
                self.repair_later(layer, blocks);
                None
            }
            // Nothing is known of the blocks, so they must not count as lost. The question comes again.
            Err(StoreError::Unavailable) => return,
            _ => None,
        };
        self.send(cx, to, term, PeerBody::Blocks { request, content });
    }

    /// After every event: commit what may be committed, go on with copies, answer and acknowledge.
    pub(crate) fn advance_follower(&mut self, cx: &mut Cx<'_>) {
        self.follow_commit(cx, self.follower.commit_limit());
        self.run_stream_work(cx);
        self.answer_ask(cx);
        self.acknowledge(cx);
        self.log.trim(Seq(u64::MAX), &mut cx.context.retained);
    }

    /// The same without copies and questions.
    #[inline(always)]
    pub(crate) fn advance_steady_follower(&mut self, cx: &mut Cx<'_>) {
        self.follow_commit(cx, Seq(u64::MAX));
        self.acknowledge(cx);
        self.log.trim(Seq(u64::MAX), &mut cx.context.retained);
    }

    #[inline]
    fn follow_commit(&mut self, cx: &mut Cx<'_>, limit: Seq) {
        if let Some(stream) = &self.follower.stream {
            let received =
                if mutants::is_on(Mutant::ApplyBeforeCommit) { self.log.durable() } else { stream.commit_received };
            let through = received.min(self.log.durable()).min(limit);
            if through > self.log.committed() {
                self.commit_to(cx, through); // I10
            }
        }
    }

    /// True while a primary feeds it.
    pub(crate) fn is_fed(&self) -> bool {
        self.follower.stream.is_some()
    }

    /// The next acknowledgement is sent even if only its grant is new.
    pub(crate) fn repeat_acknowledgement(&mut self) {
        if let Some(stream) = &mut self.follower.stream {
            stream.last_sent = None;
        }
    }

    #[inline(always)]
    fn acknowledge(&mut self, cx: &mut Cx<'_>) {
        let primary = self.config.as_ref().and_then(|config| config.primary);
        let (Some(stream), Some(primary)) = (&mut self.follower.stream, primary) else { return };
        let through =
            if mutants::is_on(Mutant::AcknowledgeBeforeDurable) { self.log.last().seq } else { self.log.durable() };
        let news = (through, stream.operations);
        if stream.last_sent == Some(news) {
            return;
        }
        stream.last_sent = Some(news);
        let grant = cx.context.credits.given(self.me.device, primary);
        let body = PeerBody::Durable { stream: stream.id, through: news.0, operations: news.1, grant };
        self.send(cx, primary, self.promised, body);
    }
}
