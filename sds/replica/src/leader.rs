//! State of a replica that leads: its members, requests, locks and proposals. Made at appointment, gone with
//! the term.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use mdm_api::config::PgChangeKind;
use mdm_api::epoch::{AttachGeneration, Epoch, Nanos, RequestNumber, Seq, Term};
use mdm_api::ids::{DeviceId, ProcessIncarnation, SdcId, VolumeId};
use sds_api::block::BlockRange;
use sds_api::block::LayerSet;
use sds_api::client::{ClientAnswer, ClientError, ClientOperation};
use sds_api::entry::{Entry, EntryBody};
use sds_api::peer::{CreditGrant, PeerBody, PeerMessage, REPLICATE_ENTRIES_MAX};
use smallvec::SmallVec;

use crate::action::{Action, ResyncProgress};
use crate::comparison::Comparison;
use crate::credit_queue::CreditWait;
use crate::digests::Question;
use crate::event::{ClientRef, Event};
use crate::fence::PendingFence;
use crate::kept::Release;
use crate::limits::{BATCH_BYTES, COMMIT_HEARTBEAT_MS, COPY_STANDS_STILL_MS, LEARNER_PROBE_MS, WINDOW_BYTES};
use crate::overlap::Overlaps;
use crate::primary::Request;
use crate::replica::{Cx, Purpose, Replica};
use crate::resync::Resync;
use crate::resync::patch::Dirty;
use crate::role::Role;
use crate::small_map::SmallMap;
use crate::tidy::{History, Tidying};

/// How a member stands.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Stage {
    /// Not asked, or to be asked again not before this.
    Away { again: Nanos },
    /// Asked for its tail.
    Asked { ask: u64, at: Nanos },
    /// Follows the stream.
    Streaming,
    /// Its tail does not fit the order: only removal helps.
    Diverged,
    /// A learner with committed entries that this primary lacks. It must not be overwritten (I46).
    Newer,
}

/// Credit that is reserved on one device, by entry (I24).
pub(crate) type Reservations = SmallMap<(Seq, CreditGrant), 2>;

/// Another replica of the group, as its primary sees it.
#[derive(Debug)]
pub(crate) struct Member {
    pub(crate) stage: Stage,
    /// The process that promised this term; its server's grants cover the group.
    pub(crate) enrolled: Option<ProcessIncarnation>,
    pub(crate) enrolled_at: Nanos,
    /// The configuration under which it was last asked what it has; it knew that one when it answered.
    pub(crate) asked_in: Epoch,
    pub(crate) stream: u64,
    /// Number of the last message in the stream.
    number: u64,
    pub(crate) sent: Seq,
    pub(crate) acked: Seq,
    /// The most it ever acknowledged under this term: it may not come back with less.
    pub(crate) acked_most: Seq,
    commit_sent: Seq,
    sent_at: Nanos,
    /// Something waits for a larger grant: it is to be asked what it grants now.
    pub(crate) wants_grant: bool,
    /// When it last did what was asked of it, or nothing was.
    pub(crate) progress_at: Nanos,
    /// Sent and not durable there: the last entry and the payload of each message.
    window: SmallMap<(Seq, usize), 2>,
    pub(crate) reserved: Reservations,
    pub(crate) operations_sent: u64,
    pub(crate) operations_done: u64,
    pub(crate) resync: Option<Box<Resync>>,
    /// The learner stalled for lack of space: it is compared again, so that it first removes layers that are gone here.
    pub(crate) is_starved: bool,
}

impl Member {
    pub(crate) fn new(now: Nanos) -> Self {
        Self {
            stage: Stage::Away { again: now },
            enrolled: None,
            enrolled_at: now,
            asked_in: Epoch(0),
            stream: 0,
            number: 0,
            sent: Seq(0),
            acked: Seq(0),
            acked_most: Seq(0),
            commit_sent: Seq(0),
            sent_at: now,
            wants_grant: false,
            progress_at: now,
            window: SmallMap::default(),
            reserved: SmallMap::default(),
            operations_sent: 0,
            operations_done: 0,
            resync: None,
            is_starved: false,
        }
    }

    /// A new stream begins after `after`, which is durable there.
    pub(crate) fn start_stream(&mut self, stream: u64, after: Seq, now: Nanos) {
        self.stage = Stage::Streaming;
        self.stream = stream;
        self.is_starved = false;
        (self.number, self.operations_sent, self.operations_done) = (0, 0, 0);
        (self.sent, self.acked, self.commit_sent) = (after, after, Seq(0));
        self.acked_most = self.acked_most.max(after);
        self.window = SmallMap::default();
        (self.sent_at, self.progress_at) = (now, now);
    }

    pub(crate) fn next_number(&mut self) -> u64 {
        self.number += 1;
        self.number
    }

    /// True if it has done nothing for long of what it was sent.
    pub(crate) fn stands_still(&self, now: Nanos) -> bool {
        self.operations_done < self.operations_sent && now.ms_since(self.progress_at) >= COPY_STANDS_STILL_MS
    }

    pub(crate) fn acknowledged(&mut self, through: Seq, operations: u64, now: Nanos) {
        if through > self.acked || operations > self.operations_done {
            self.progress_at = now;
        }
        self.acked = self.acked.max(through.min(self.sent));
        self.acked_most = self.acked_most.max(self.acked);
        self.operations_done = self.operations_done.max(operations.min(self.operations_sent));
        while self.window.pop_through(&self.acked).is_some() {}
    }

    /// True if it has done all that it was sent.
    pub(crate) fn is_done(&self) -> bool {
        self.acked >= self.sent && self.operations_done == self.operations_sent
    }

    fn follows(&self, stream: u64) -> bool {
        self.stage == Stage::Streaming && self.stream == stream
    }

    /// When it is to be sent this commit though there is nothing else to send; never, if it knows it.
    pub(crate) fn commit_due(&self, commit: Seq) -> Nanos {
        if self.commit_sent >= commit {
            return Nanos::NEVER;
        }
        // At the same time as those of other groups: so they share messages and wake-ups.
        self.sent_at.plus_ms(COMMIT_HEARTBEAT_MS).next_of_every(COMMIT_HEARTBEAT_MS)
    }

    /// True if it was sent this commit.
    pub(crate) fn knows_commit(&self, commit: Seq) -> bool {
        self.commit_sent >= commit
    }

    fn window_bytes(&self) -> usize {
        self.window.values().sum()
    }
}

/// Some of the members. Groups are small: a list of them is made for every event, and needs no allocation.
pub(crate) type Members = SmallVec<DeviceId, 4>;

/// How far the transfer of the leadership is: a planned move.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TransferState {
    Idle,
    /// Nothing is admitted any more.
    Draining,
    /// Nothing will be served under this term again.
    Released,
}

/// A proposal whose outcome is unknown.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Proposed {
    pub(crate) kind: PgChangeKind,
    pub(crate) epoch: Epoch,
    pub(crate) at: Nanos,
}

/// The session and number of a request that is not ordered yet.
pub(crate) type RequestKey = (VolumeId, SdcId, AttachGeneration, RequestNumber);

/// A term's state.
#[derive(Debug)]
pub(crate) struct Leader {
    pub(crate) term: Term,
    pub(crate) members: SmallMap<(DeviceId, Member), 2>,
    /// The learner that is required although the outcome of its `AddIsr` at this epoch is unknown (I5, I9).
    pub(crate) adding: Option<(DeviceId, Epoch)>,
    pub(crate) proposed: Option<Proposed>,
    /// The time from which its next tick counts: when the members were last watched, or when it stopped being idle.
    pub(crate) advanced_at: Nanos,
    /// How often each member was dropped, and from when on it may come back.
    pub(crate) flaps: BTreeMap<DeviceId, (u32, Nanos)>,
    /// Handed to the own store.
    appended: Seq,
    pub(crate) own_reserved: Reservations,
    pub(crate) epoch_start: Option<Seq>,
    /// An in-sync member has committed entries beyond this log, so the activation never ends.
    pub(crate) is_behind: bool,
    pub(crate) requests: BTreeMap<u64, Request>,
    pub(crate) request_bytes: usize,
    /// Requests that have not started, or wait for a commit or a lease.
    pub(crate) waiting: BTreeSet<u64>,
    pub(crate) by_identity: BTreeMap<RequestKey, u64>,
    pub(crate) ready: VecDeque<u64>,
    /// Set while the first of them waits for credit.
    pub(crate) credit_wait: Option<Box<CreditWait>>,
    pub(crate) overlaps: Overlaps,
    pub(crate) replies: SmallMap<(Seq, ClientRef), 2>,
    pub(crate) fences: Vec<PendingFence>,
    pub(crate) drops: VecDeque<LayerSet>,
    pub(crate) transfer: TransferState,
    /// The pass over the group's layers that is under way.
    pub(crate) tidying: Option<Box<Tidying>>,
    pub(crate) tidied: History,
    /// Set while a former member with a kept copy can be reached.
    pub(crate) release: Option<Box<Release>>,
    /// The number of its last pass over the trees.
    pub(crate) last_pass: Option<u64>,
    /// The merges that this pass had to put off.
    pub(crate) merges_put_off: u64,
    /// The comparison of the group's copies that is under way, and what its members are asked.
    pub(crate) comparison: Option<Box<Comparison>>,
    pub(crate) question: Option<Box<Question>>,
    /// What was written while the group has a learner.
    pub(crate) dirty: Option<Dirty>,
    /// It is not known, until there is no learner any more.
    pub(crate) dirty_is_lost: bool,
}

impl Leader {
    pub(crate) fn new(term: Term, appended: Seq) -> Self {
        Self {
            term,
            members: SmallMap::default(),
            adding: None,
            proposed: None,
            advanced_at: Nanos(0),
            flaps: BTreeMap::new(),
            appended,
            own_reserved: SmallMap::default(),
            epoch_start: None,
            is_behind: false,
            requests: BTreeMap::new(),
            request_bytes: 0,
            waiting: BTreeSet::new(),
            by_identity: BTreeMap::new(),
            ready: VecDeque::new(),
            credit_wait: None,
            overlaps: Overlaps::default(),
            replies: SmallMap::default(),
            fences: Vec::new(),
            drops: VecDeque::new(),
            transfer: TransferState::Idle,
            tidying: None,
            tidied: History::new(),
            release: None,
            last_pass: None,
            merges_put_off: 0,
            comparison: None,
            question: None,
            dirty: None,
            dirty_is_lost: false,
        }
    }

    pub(crate) fn open_requests(&self) -> usize {
        self.requests.len() + self.replies.len()
    }

    pub(crate) fn progress(&self) -> Vec<ResyncProgress> {
        let members = self.members.iter();
        members.filter_map(|(device, member)| Some(member.resync.as_ref()?.progress(*device))).collect()
    }
}

impl Replica {
    /// The leader's state; only called while the role leads.
    pub(crate) fn lead(&mut self) -> &mut Leader {
        self.leader.as_mut().expect("the role leads")
    }

    /// True if the member's server is this one, or is connected to it.
    pub(crate) fn is_reachable(&self, cx: &Cx<'_>, member: DeviceId) -> bool {
        let server = self.locations.get(&member).map(|location| location.server);
        server.is_some_and(|server| server == self.me.server || cx.context.background.connected.contains(&server))
    }

    /// A message that only members send.
    pub(crate) fn on_member_message(&mut self, cx: &mut Cx<'_>, message: PeerMessage) {
        let (from, known) = (message.from, self.epoch());
        let Some(leader) = self.leader.as_mut().filter(|leader| leader.term == message.term) else { return };
        let current = self.peers.get(&from).is_some_and(|peer| peer.has_sent(&message));
        let Some(member) = leader.members.get_mut(&from).filter(|_| current) else {
            return match message.body {
                PeerBody::Tail { tail, .. } if current => self.on_kept_tail(from, &tail),
                PeerBody::Blocks { request, content } => self.on_fetched(cx, (from, false), request, content),
                _ => {}
            };
        };
        match message.body {
            PeerBody::Tail { ask, tail } => self.on_tail(cx, from, message.incarnation, ask, tail),
            PeerBody::Refused { promised, epoch } if promised > message.term || epoch > known => {
                self.want_map(cx, epoch);
            }
            PeerBody::AskStream { stream } if member.follows(stream) => self.restart_member(cx, from),
            PeerBody::Durable { .. } => self.on_durable(cx, &message),
            PeerBody::ChunkVersions { stream, after, layers, last } => {
                self.on_chunk_versions(cx, from, stream, after, &layers, last);
            }
            PeerBody::Blocks { request, content } => self.on_fetched(cx, (from, true), request, content),
            PeerBody::Digests { ask, layers } => self.on_digests(from, ask, layers),
            PeerBody::Room { ask, room } => self.on_room(from, ask, room),
            _ => {}
        }
    }

    /// Takes an acknowledgement, if it belongs to a member's present stream.
    #[inline(always)]
    pub(crate) fn on_durable(&mut self, cx: &mut Cx<'_>, message: &PeerMessage) {
        if let PeerBody::Durable { stream, through, operations, grant } = message.body
            && self.peers.get(&message.from).is_some_and(|peer| peer.has_sent(message))
            && let Some(leader) = self.leader.as_mut().filter(|leader| leader.term == message.term)
            && let Some(member) = leader.members.get_mut(&message.from).filter(|member| member.follows(stream))
        {
            member.acknowledged(through, operations, self.now);
            cx.context.credits.granted(self.me.device, message.from, grant);
            release_credits(cx, self.me.device, message.from, &mut member.reserved, member.acked);
        }
    }

    /// The member lost its position in the stream: ask it again, after a delay to avoid a busy loop.
    pub(crate) fn restart_member(&mut self, cx: &mut Cx<'_>, device: DeviceId) {
        let again = self.now.plus_ms(crate::limits::ACTIVATE_AGAIN_MS);
        self.end_resync(cx, device);
        if let Some(member) = self.lead().members.get_mut(&device) {
            member.stage = Stage::Away { again };
        }
        self.fetch_lost(cx, device);
    }

    pub(crate) fn member_connected(&mut self, cx: &mut Cx<'_>, device: DeviceId) {
        if self.leader.is_none() {
            return;
        }
        let now = self.now;
        self.end_resync(cx, device);
        let incarnation = self.peers.get(&device).map(|peer| peer.incarnation);
        if let Some(member) = self.lead().members.get_mut(&device) {
            if member.stage != Stage::Diverged {
                member.stage = Stage::Away { again: now };
            }
            if member.enrolled != incarnation {
                member.enrolled = None; // F31: the new process knows nothing of what the old one granted.
            }
        }
        self.fetch_lost(cx, device);
    }

    pub(crate) fn member_lost(&mut self, cx: &mut Cx<'_>, device: DeviceId) {
        if self.leader.is_none() {
            return;
        }
        let now = self.now;
        self.end_resync(cx, device);
        let member = self.lead().members.get_mut(&device);
        if let Some(member) = member.filter(|member| member.stage != Stage::Diverged) {
            member.stage = Stage::Away { again: now };
        }
        self.fetch_lost(cx, device);
    }

    /// Hands new entries to the own store.
    pub(crate) fn append_own(&mut self, cx: &mut Cx<'_>) {
        let last = self.log.last().seq;
        let appended = self.lead().appended;
        if appended == last {
            return;
        }
        let entries: Vec<Entry> = self.log.range(appended, last).cloned().collect();
        let token = self.ask_store(cx, sds_api::store::Request::Append { entries });
        self.log.journal(token, last);
        self.lead().appended = last;
    }

    /// Sends each member what it has not got, within its window.
    #[inline(always)]
    pub(crate) fn feed_members(&mut self, cx: &mut Cx<'_>) {
        let last = self.log.last().seq;
        let commit = self.log.committed();
        for index in 0..self.lead().members.len() {
            while self.lead().members.as_slice()[index].1.sent < last && self.send_entries(cx, index) {}
            let &(device, ref member) = &self.lead().members.as_slice()[index];
            if !member.knows_commit(commit) || member.wants_grant || !self.is_member_required(device) {
                self.send_commit(cx, device);
            }
        }
    }

    /// One message of entries. True if there may be more to send.
    #[inline(never)]
    fn send_entries(&mut self, cx: &mut Cx<'_>, index: usize) -> bool {
        let (last, commit, now) = (self.log.last().seq, self.log.committed(), self.now);
        let Some(leader) = self.leader.as_mut() else { return false };
        let term = leader.term;
        let Some((&device, member)) = leader.members.at_mut(index) else { return false };
        if member.stage != Stage::Streaming || member.window_bytes() >= WINDOW_BYTES {
            return false;
        }
        if !self.log.holds_from(member.sent) {
            // A learner that fell too far behind: its next comparison starts from scratch.
            self.restart_member(cx, device);
            return false;
        }
        let mut entries = Vec::with_capacity(1);
        let mut bytes = 0;
        for entry in self.log.range(member.sent, last).take(REPLICATE_ENTRIES_MAX) {
            if bytes >= BATCH_BYTES {
                break;
            }
            let entry = member.resync.as_ref().map_or_else(|| entry.clone(), |resync| resync.entry_for_learner(entry));
            bytes += entry.payload_bytes();
            entries.push(entry);
        }
        if member.is_done() {
            member.progress_at = now; // Nothing was asked of it.
        }
        let through = entries.last().map_or(member.sent, |entry| entry.version.seq);
        member.sent = through;
        member.window.insert(through, bytes);
        (member.commit_sent, member.sent_at) = (commit, now);
        let (stream, number) = (member.stream, member.next_number());
        self.send(cx, device, term, PeerBody::Replicate { stream, number, commit, entries });
        true
    }

    /// Sends the last commit to an idle member, or asks it for its grant: grants travel only with acknowledgements, and a primary
    /// that waits for a grant sends nothing to acknowledge (I24). The same message probes a learner, which reports a lost stream only
    /// when it receives something.
    ///
    /// A commit that no entry will carry is handed to the server at once, while the group is still in the processor's cache.
    #[inline(never)]
    fn send_commit(&mut self, cx: &mut Cx<'_>, device: DeviceId) {
        let (commit, now, is_learner) = (self.log.committed(), self.now, !self.is_member_required(device));
        let Some(leader) = self.leader.as_mut() else { return };
        let term = leader.term;
        let Some(member) = leader.members.get_mut(&device) else { return };
        let due = now.ms_since(member.sent_at) >= COMMIT_HEARTBEAT_MS;
        let is_probe = is_learner && now.ms_since(member.sent_at) >= LEARNER_PROBE_MS;
        let is_wanted = member.commit_sent < commit || member.wants_grant || is_probe;
        let is_last = member.commit_sent < commit && member.sent == commit;
        let is_urgent = is_wanted && due;
        if member.stage != Stage::Streaming || !(is_urgent || is_last) {
            return;
        }
        member.commit_sent = commit;
        if is_urgent {
            (member.sent_at, member.wants_grant) = (now, false);
        }
        let (stream, number) = (member.stream, member.next_number());
        if let Some(message) =
            self.message(device, term, PeerBody::Replicate { stream, number, commit, entries: vec![] })
        {
            cx.out.push(if is_urgent { Action::Send(message) } else { Action::SendCommit(message) });
        }
    }

    /// Moves on everything that an event may have made possible. The order of the calls is part of the protocol. Each
    /// call, what it moves on, and what it needs to have gone before, by number:
    ///
    /// ```text
    ///  1 release_own_credits credits of own entries that are durable
    ///  2 ask_members         members without a stream are asked for their tails
    ///  3 advance_activation  steps from appointment to service; orders EpochStart
    ///  4 advance_commit      the commit (I9), who waits for its blocks, the role (I11)
    ///  5 answer_committed    clients whose writes are committed              4: the commit
    ///  6 resume_waiting      requests that have not started, reads that wait 4: role and commit
    ///  7 order_ready         ready writes get their place in the order (I6)  1: credits; 4: room in flight; 6: ready ones
    ///  8 advance_tidying     merges of layers, and layers to be dropped      1: credits; 4: drained chunks
    ///    order_drops         removals of layers of which nobody holds blocks 7: its writes hold theirs no more
    ///  9 feed_resync         removals and copies for learners                4: drained chunks; 8: layers that are gone
    /// 10 feed_members        new entries and the commit to all members       3, 7, 8: new entries; 4: the commit
    /// 11 append_own          new entries to the own store                    3, 7, 8: new entries
    /// 12 advance_commit      as 4 and 5, for what became durable meanwhile: nothing, as long as neither stores nor
    /// 13 answer_committed    members answer within a step
    /// 14 complete_fences     fences whose writes are committed (I17)         4: role and commit
    /// 15 advance_transfer    a planned move: drain, release, hand over       4, 7, 8: all that is ordered is committed
    /// 16 retry_fetches       repairs whose peer does not answer              4: who has all that is committed
    /// 17 watch_members       proposals to drop a member or take one in       10: all is sent; 15: nothing once released
    ///    advance_comparison  a look at the copies                           10: who knows of the commit
    ///    advance_release     copies of former members (I46)                 17: its proposals come first
    /// 18 trim_log            committed entries that nobody needs any more    4: the commit; 10: what was sent
    /// ```
    pub(crate) fn advance_leader(&mut self, cx: &mut Cx<'_>, is_write_traffic: bool) {
        self.release_own_credits(cx);
        self.ask_members(cx);
        self.advance_activation(cx);
        self.advance_commit(cx);
        self.answer_committed(cx);
        self.resume_waiting(cx);
        self.order_ready(cx);
        self.advance_tidying(cx);
        self.order_drops(cx);
        self.feed_resync(cx);
        self.feed_members(cx);
        self.append_own(cx);
        self.advance_commit(cx);
        self.answer_committed(cx);
        self.complete_fences(cx);
        self.advance_transfer(cx);
        self.retry_fetches(cx);
        if !is_write_traffic || !self.is_steady_now(cx.context.fast_writes) {
            self.watch_members(cx);
        }
        self.advance_comparison(cx);
        self.advance_release(cx);
        self.trim_log(cx);
    }

    #[inline(always)]
    pub(crate) fn release_own_credits(&mut self, cx: &mut Cx<'_>) {
        let (own, durable) = (self.me.device, self.log.durable());
        release_credits(cx, own, own, &mut self.lead().own_reserved, durable);
    }

    #[inline(always)]
    pub(crate) fn trim_log(&mut self, cx: &mut Cx<'_>) {
        let streaming = self.lead().members.values().filter(|member| member.stage == Stage::Streaming);
        let needed = streaming.map(|member| member.sent).min().unwrap_or(Seq(u64::MAX));
        self.log.trim(needed, &mut cx.context.retained);
    }

    /// True if the event is a client's read, or what the store has read for one.
    pub(crate) fn is_read(&self, event: &Event) -> bool {
        match event {
            Event::Client { operation, .. } => matches!(operation, ClientOperation::Read { .. }),
            Event::Store { token, .. } => matches!(self.tokens.get(token), Some(Purpose::Request(_))),
            _ => false,
        }
    }

    /// True if nothing is under way but reads: all that one of them may have made possible is [`Self::resume_waiting`], and
    /// for what time brings the next tick is early enough.
    pub(crate) fn is_at_ease(&self) -> bool {
        let Some(leader) = &self.leader else { return false };
        self.role == Role::Primary
            && !self.bad.has_work()
            && self.log.committed() == self.log.last().seq
            && leader.transfer == TransferState::Idle
            && leader.by_identity.is_empty()
            && leader.replies.is_empty()
            && leader.fences.is_empty()
            && leader.drops.is_empty()
            && leader.tidying.is_none()
            && leader.members.values().all(|member| member.resync.is_none())
    }

    /// The term is over here: everybody who waits gets `answer`; writes in flight may or may not take effect, and a retry
    /// under the same identity finds out (F23).
    pub(crate) fn end_leader(&mut self, cx: &mut Cx<'_>, answer: &Result<ClientAnswer, ClientError>) {
        if self.leader.is_none() {
            return;
        }
        let devices: Vec<DeviceId> = self.lead().members.keys().copied().collect();
        for device in devices {
            self.drop_member(cx, device);
        }
        self.end_credit_wait(cx);
        self.end_release(cx);
        // Entries that were ordered in this step are in the log, so they go to the store like all others.
        self.append_own(cx);
        let Some(mut leader) = self.leader.take() else { return };
        let own = self.me.device;
        release_credits(cx, own, own, &mut leader.own_reserved, Seq(u64::MAX));
        cx.budget(self.me.pg.pool).merges.running -= leader.tidying.as_deref().map_or(0, Tidying::running);
        let waiting = leader.requests.into_values().map(|request| request.client);
        for client in leader.replies.values().copied().chain(waiting) {
            cx.out.push(Action::Reply { client, result: answer.clone() });
        }
        for fence in leader.fences {
            cx.out.push(Action::Fenced { fence: fence.fence, term: None });
        }
        self.tokens.retain(|_, purpose| purpose.outlives_leader());
        self.bad.start_over();
    }

    /// Forgets a member, with all that was kept for it.
    pub(crate) fn drop_member(&mut self, cx: &mut Cx<'_>, device: DeviceId) {
        self.end_resync(cx, device);
        self.fetch_lost(cx, device);
        let own = self.me.device;
        if let Some(mut member) = self.lead().members.remove(&device) {
            release_credits(cx, own, device, &mut member.reserved, Seq(u64::MAX));
        }
    }

    /// Blocks in flight of entries that an earlier term ordered.
    pub(crate) fn inherit_in_flight(&mut self) {
        let Some(leader) = self.leader.as_mut() else { return };
        for entry in self.log.range(self.log.committed(), self.log.last().seq) {
            if let EntryBody::Write { layer, blocks, .. } | EntryBody::Zero { layer, blocks } = &entry.body {
                leader.overlaps.add_write(layer.chunk, entry.version.seq, *blocks);
            } else if let EntryBody::Encode { layer, .. } = &entry.body {
                leader.overlaps.add_write(layer.chunk, entry.version.seq, BlockRange::WHOLE);
            }
        }
    }
}

/// Returns what was reserved for entries through `through`.
#[inline]
pub(crate) fn release_credits(
    cx: &mut Cx<'_>,
    primary: DeviceId,
    member: DeviceId,
    reserved: &mut Reservations,
    through: Seq,
) {
    while let Some(cost) = reserved.pop_through(&through) {
        cx.context.credits.release(primary, member, cost);
    }
}
