//! One replica: what it is, which event goes where, and what every role does.
//!
//! Always true:
//! - `promised` never decreases, and nothing that depends on it leaves before it is durable (I7).
//! - There is a [`Leader`] exactly while the role leads.

use mdm_api::command::StoreVerdict;
use mdm_api::config::PgConfig;
use mdm_api::epoch::{Epoch, Nanos, Seq, Term, Version};
use mdm_api::ids::{DeviceId, ProcessIncarnation, StoragePoolId};
use mdm_api::mutants::{self, Mutant};
use sds_api::answer::{Answer, StoreError, StoreResult, copy_of};
use sds_api::block::{BlockRange, LayerKey};
use sds_api::client::ClientError;
use sds_api::peer::{PeerBody, PeerMessage};
use sds_api::store::{Request, Token};
use sds_api::stripe::CodedLayer;

use crate::action::{Action, Status};
use crate::bad_blocks::BadBlocks;
use crate::budget::{ResyncBudget, Urgency};
use crate::dedup::Sessions;
use crate::digests::Gathering;
use crate::event::{Event, Identity, MemberLocation, Recovered};
use crate::fast_writes::FastWrites;
use crate::leader::Leader;
use crate::limits::PEERS_MAX;
use crate::local_reads::LocalRead;
use crate::log::Log;
use crate::read_grants::ReadGrants;
use crate::role::{ActivationStep, Role};
use crate::secondary::Follower;
use crate::small_map::SmallMap;
use crate::trust::Trust;
use crate::{Context, state};

/// Where a step reads what is shared and puts what is to be done.
pub(crate) struct Cx<'a> {
    pub(crate) context: &'a mut Context,
    pub(crate) out: &'a mut Vec<Action>,
}

impl Cx<'_> {
    /// What resync may take in a storage pool.
    pub(crate) fn budget(&mut self, pool: StoragePoolId) -> &mut ResyncBudget {
        self.context.resync.entry(pool).or_default()
    }
}

/// What is known of the way to another member.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Peer {
    pub(crate) incarnation: ProcessIncarnation,
    pub(crate) connected: bool,
    pub(crate) reset: bool,
    pub(crate) since: Nanos,
}

impl Peer {
    /// True if the message comes from the process that is connected now.
    pub(crate) fn has_sent(&self, message: &PeerMessage) -> bool {
        self.connected && self.incarnation == message.incarnation
    }
}

/// Why the store was asked.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Purpose {
    Promise(Term),
    /// The group is being forgotten: this replica ends.
    Forget,
    /// Nothing waits for it.
    Nothing,
    /// A state that says whether the copy is in doubt.
    Doubt,
    /// A copy, removal or completion of a stream.
    StreamWork,
    /// What a patch goes on.
    PatchBase(LayerKey),
    /// A page of a learner's list, for this question.
    Listing {
        stream: u64,
        after: Option<LayerKey>,
    },
    /// Blocks for a primary.
    Fetch {
        to: DeviceId,
        term: Term,
        request: u64,
        layer: LayerKey,
        blocks: BlockRange,
    },
    /// A client's read or status.
    Request(u64),
    /// A client's read at a secondary.
    LocalRead(LocalRead),
    /// A block that a partial write is merged into.
    Edge {
        request: u64,
        block: u16,
    },
    /// The primary's own list, for a learner.
    OwnListing {
        learner: DeviceId,
        stream: u64,
    },
    /// A layer for a learner.
    Capture {
        learner: DeviceId,
        stream: u64,
        layer: LayerKey,
    },
    /// A good block over a bad one.
    Repair {
        id: u64,
        layer: LayerKey,
        block: u16,
    },
    /// The checksums that this repair expects of stale copies.
    Checksums(u64),
    /// A page or a layer for the check before a kept copy is released.
    Check(u64),
    /// A page for a pass of tidying.
    TidyListing,
    /// A page of layers, for their digests.
    DigestListing {
        number: u64,
    },
    /// One of these digests.
    Digest {
        number: u64,
    },
    /// What the first or second of two layers has that are merged, under this lock.
    MergeMaps {
        lock: u64,
        at: usize,
    },
    /// The content that has to move.
    MergeSource {
        lock: u64,
        layer: LayerKey,
    },
    /// A block that was lost before the restart is read again.
    Recheck {
        layer: LayerKey,
        block: u16,
    },
}

impl Purpose {
    /// True if the completion still means something when the term is over.
    pub(crate) fn outlives_leader(self) -> bool {
        match self {
            Self::Promise(_)
            | Self::Forget
            | Self::Nothing
            | Self::Doubt
            | Self::StreamWork
            | Self::PatchBase(_)
            | Self::Listing { .. }
            | Self::LocalRead(_)
            | Self::Repair { .. }
            | Self::Recheck { .. }
            | Self::Fetch { .. } => true,
            Self::Request(_)
            | Self::Edge { .. }
            | Self::OwnListing { .. }
            | Self::Capture { .. }
            | Self::TidyListing
            | Self::DigestListing { .. }
            | Self::Digest { .. }
            | Self::MergeMaps { .. }
            | Self::MergeSource { .. }
            | Self::Checksums(_)
            | Self::Check(_) => false,
        }
    }
}

/// One group on one device.
#[derive(Debug)]
pub struct Replica {
    pub(crate) me: Identity,
    pub(crate) role: Role,
    /// See [`crate::fast_writes`]. Only general steps change it, and it is false while one runs.
    pub(crate) is_steady: bool,
    pub(crate) now: Nanos,
    pub(crate) promised: Term,
    pub(crate) promise_durable: Term,
    pub(crate) config: Option<PgConfig>,
    pub(crate) min_isr: u8,
    pub(crate) urgency: Urgency,
    pub(crate) locations: SmallMap<(DeviceId, MemberLocation), 3>,
    pub(crate) peers: SmallMap<(DeviceId, Peer), 2>,
    pub(crate) log: Log,
    pub(crate) sessions: Sessions,
    pub(crate) trust: Trust,
    pub(crate) forgetting: bool,
    pub(crate) tokens: SmallMap<(Token, Purpose), 2>,
    next_token: u64,
    next_number: u64,
    pub(crate) follower: Follower,
    pub(crate) leader: Option<Leader>,
    pub(crate) read_grants: ReadGrants,
    pub(crate) bad: BadBlocks,
    /// The last copy that was written from nothing and without a lost block, and when it was complete.
    pub(crate) fresh_copy: Option<(DeviceId, Nanos)>,
    /// Digests that somebody waits for.
    pub(crate) gathering: Option<Box<Gathering>>,
}

impl Replica {
    /// A replica as its store has kept it; `None` for one that is new, of which the store has nothing.
    pub fn new(identity: Identity, recovered: Option<Recovered>, context: &mut Context) -> Self {
        let mut replica = Self {
            me: identity,
            role: Role::Idle,
            is_steady: false,
            now: Nanos(0),
            promised: Term(0),
            promise_durable: Term(0),
            config: None,
            min_isr: 1,
            urgency: Urgency::default(),
            locations: SmallMap::default(),
            peers: SmallMap::default(),
            log: Log::default(),
            sessions: Sessions::default(),
            trust: Trust::new(),
            forgetting: false,
            tokens: SmallMap::default(),
            next_token: 0,
            next_number: 0,
            follower: Follower::default(),
            leader: None,
            read_grants: ReadGrants::default(),
            bad: BadBlocks::default(),
            fresh_copy: None,
            gathering: None,
        };
        if let Some(recovered) = recovered {
            replica.recover(recovered, context);
        }
        replica
    }

    fn recover(&mut self, recovered: Recovered, context: &mut Context) {
        (self.promised, self.promise_durable) = (recovered.promised, recovered.promised);
        let damaged = recovered.verdict == StoreVerdict::Suspect;
        self.trust = Trust::opened(damaged, recovered.state.as_ref(), recovered.committed);
        if let Some((through, bytes)) = &recovered.state {
            match state::decode(bytes) {
                Some(saved) if saved.through.seq == *through => {
                    self.log = Log::at(saved.through, saved.history);
                    self.sessions = saved.sessions;
                    self.trust.state_read(saved.complete, saved.suspect);
                }
                _ => self.trust.damage_found(),
            }
        }
        for entry in recovered.entries {
            let last = self.log.last();
            if self.trust.may_have_unread_entries() && entry.version.seq != last.seq.next() {
                break; // A hole in what a suspect store found: what lies beyond is no order.
            }
            if entry.version.seq <= last.seq {
                continue;
            }
            if entry.version.seq != last.seq.next() || entry.version.term < last.term {
                self.trust.damage_found();
                break;
            }
            if let Some(identity) = &entry.identity {
                self.sessions.record(identity, entry.version.seq);
            }
            self.log.push(entry, &mut context.retained);
        }
        // What the store knows as committed stays so: it may be in its content already, and can never be dropped.
        self.log.commit(recovered.committed.min(self.log.last().seq));
        // All of it came from the journal.
        let token = self.token();
        self.log.journal(token, self.log.last().seq);
        self.log.journaled(token);
    }

    /// Something happened at `now`. What is to be done is appended to `out`.
    pub fn step(&mut self, now: Nanos, mut event: Event, context: &mut Context, out: &mut Vec<Action>) {
        let is_done = match &mut event {
            Event::Client { client, operation, identity: Some(identity), layer, .. } => {
                self.step_write(now, *client, operation, identity, *layer, context, out)
            }
            Event::Peer(message) => self.step_message(now, message, context, out),
            Event::Store { token, result: Ok(Answer::Done) } => self.step_durable(now, *token, context, out),
            _ => false,
        };
        if is_done || self.role == Role::Failed {
            return;
        }
        self.now = self.now.max(now);
        let is_write_traffic = std::mem::take(&mut self.is_steady) && self.is_write_traffic(&event);
        self.general_step(&mut Cx { context, out }, event, is_write_traffic);
        self.is_steady = self.is_steady_now(context.fast_writes);
    }

    fn general_step(&mut self, cx: &mut Cx<'_>, event: Event, is_write_traffic: bool) {
        if is_write_traffic {
            self.start_watch();
        }
        let only_reads = self.is_read(&event);
        if matches!(event, Event::Tick) && self.has_missed_credit(cx.context) {
            cx.context.credits.waits.resumed_by_timer += 1;
        }
        match event {
            Event::Config { config, min_isr, urgency, locations } => {
                self.urgency = urgency;
                self.on_config(cx, config, min_isr, locations);
            }
            Event::Client { client, operation, identity, layer, since } => {
                if let Err(error) = self.admit(cx, client, operation, identity, layer, since) {
                    cx.out.push(Action::Reply { client, result: Err(error) });
                }
            }
            Event::ClientGone { connection } => self.client_gone(cx, connection),
            Event::Peer(message) => self.on_peer(cx, message),
            Event::PeerConnected { device, incarnation } => self.on_connected(cx, device, incarnation),
            Event::PeerLost { device, reset } => self.on_lost(cx, device, reset),
            Event::Store { token, result } => self.on_store(cx, token, result),
            Event::Unlisted => self.on_unlisted(cx),
            Event::WantState => self.save_state(cx),
            Event::SaveDoubt => self.save_doubt(cx),
            Event::BadBlock { layer, block } => self.on_bad_block(layer, block),
            Event::Restored { layer, block } => self.on_restored(cx, layer, block),
            Event::Fence { fence, volume, sdc, below, stays } => {
                self.sessions.fence(volume, sdc, below, stays);
                self.on_fence(cx, fence, volume, sdc, below);
            }
            Event::Drop { layers } => self.on_drop(layers),
            Event::Tidy { pass, trees } => self.on_tidy(cx, pass, trees),
            Event::Compare { number, members } => self.on_compare(number, members),
            Event::Snapshot { fence, left } => self.on_snapshot(cx, fence, &left),
            Event::Recode { layer, change } => self.on_recode(cx, layer, change),
            Event::GrantGrown => self.repeat_acknowledgement(),
            Event::Credit | Event::Tick => {}
        }
        if self.role == Role::Failed {
            return;
        }
        if only_reads && self.is_at_ease() {
            self.resume_waiting(cx);
            return;
        }
        self.advance_bad_blocks(cx);
        if !self.trust.is_whole() && self.leader.is_none() {
            self.lead_with_a_part(cx);
        }
        if self.is_steady_now(cx.context.fast_writes) && cx.context.fast_writes != FastWrites::Off {
            self.advance_steady(cx, is_write_traffic);
        } else if self.leader.is_some() {
            self.advance_leader(cx, is_write_traffic);
        } else {
            self.advance_follower(cx);
        }
    }

    /// What it is and has.
    pub fn status(&self) -> Status {
        Status {
            role: self.role,
            last: self.log.last(),
            committed: self.log.committed(),
            promised: self.promised,
            suspect: self.trust.is_suspect(),
            complete: self.trust.is_complete(),
            requests: self.leader.as_ref().map_or(0, Leader::open_requests),
            resync: self.leader.as_ref().map_or_else(Vec::new, Leader::progress),
        }
    }

    /// The last entry that is in the journal for good.
    pub fn durable_tail(&self) -> Version {
        self.log.version_at(self.log.durable())
    }

    /// True while nobody adds to its log, as far as is known here: no primary of this term is active yet.
    pub fn is_at_rest(&self) -> bool {
        match self.role {
            Role::Primary => false,
            Role::Activating(_) => true,
            _ => self.follower.stream.is_none(),
        }
    }

    /// Gives back what it holds of shared budgets; the last call before it is dropped.
    pub fn close(&mut self, context: &mut Context) {
        self.is_steady = false;
        self.end_leader(&mut Cx { context, out: &mut Vec::new() }, &Err(ClientError::Retry));
        self.log.close(&mut context.retained);
        context.leases.bind_until(self.me.pg, self.read_grants.given_until());
        self.role = Role::Failed;
    }

    /// True if this replica is appointed in this configuration, in this process.
    pub(crate) fn is_appointed(&self, config: &PgConfig) -> bool {
        config.primary == Some(self.me.device) && config.primary_incarnation == self.me.incarnation
    }

    /// I2: each process of a primary has a term of its own.
    pub(crate) fn is_new_term(&self, term: Term) -> bool {
        term > self.promised || mutants::is_on(Mutant::KeepTermOverRestart) && term == self.promised
    }

    pub(crate) fn epoch(&self) -> Epoch {
        self.config.as_ref().map_or(Epoch(0), |config| config.epoch)
    }

    fn on_config(&mut self, cx: &mut Cx<'_>, config: PgConfig, min_isr: u8, locations: Vec<MemberLocation>) {
        let known = self.config.as_ref().map(|known| (known.epoch, known.term));
        if config.pg != self.me.pg || config.check().is_err() || known.is_some_and(|(epoch, _)| config.epoch < epoch) {
            return;
        }
        self.locations = locations.into_iter().map(|location| (location.device, location)).collect();
        self.min_isr = min_isr.max(1);
        let newer_term = known.is_none_or(|(_, term)| config.term > term);
        let newer_epoch = known.is_none_or(|(epoch, _)| config.epoch > epoch);
        if newer_term {
            // I15: the previous primary gets no more grants for this group; I14: those it already has still bind this server.
            cx.context.leases.supersede(self.me.pg, config.term);
        }
        let before = self.config.replace(config.clone());
        if !newer_epoch || self.forgetting {
            return; // If the replica is named again while the store forgets the group, it starts over afterwards.
        }
        self.end_local_reads(cx);
        if self.leader.is_some() && (newer_term || !self.is_appointed(&config)) {
            self.end_leader(cx, &Err(ClientError::WrongPrimary(Some(Box::new(config.clone())))));
        }
        if newer_term {
            self.follower.unfollow();
        }
        if self.leader.is_some() {
            self.note_set_aside(before, &config);
            self.members_changed(cx);
        } else if config.keeps(self.me.device) {
            self.freeze(cx);
        } else if !config.names(self.me.device) {
            self.forget(cx);
        } else if self.is_appointed(&config) && self.is_new_term(config.term) && self.trust.is_whole() {
            // I12: a suspect replica does not lead, whoever says so.
            if self.role == Role::Learner {
                self.become_role(Role::Secondary); // The configuration that took it in was skipped.
            }
            self.activate(cx, config.term);
        } else if config.isr.contains(&self.me.device) {
            self.become_role(Role::Secondary);
            if !self.trust.is_whole() {
                cx.out.push(Action::Withdraw); // It is to lead with a part: nobody waits for what has no room.
            }
        } else {
            self.become_role(Role::Learner);
        }
    }

    fn on_unlisted(&mut self, cx: &mut Cx<'_>) {
        self.end_local_reads(cx);
        self.end_leader(cx, &Err(ClientError::Retry));
        self.freeze(cx);
        (self.config, self.locations) = (None, SmallMap::default());
    }

    /// Moves to a role along the picture in `role`.
    pub(crate) fn become_role(&mut self, role: Role) {
        assert!(self.role.may_become(role), "no way from {:?} to {role:?}", self.role);
        self.role = role;
    }

    fn forget(&mut self, cx: &mut Cx<'_>) {
        self.become_role(Role::Idle);
        self.follower.unfollow();
        if !self.forgetting {
            self.forgetting = true;
            self.store(cx, Purpose::Forget, Request::ForgetPg { pg: self.me.pg });
        }
    }

    pub(crate) fn is_for_me(&self, message: &PeerMessage) -> bool {
        message.pg == self.me.pg
            && message.to == self.me.device
            && message.to_incarnation == self.me.incarnation
            && message.from != self.me.device
            && !self.forgetting
    }

    fn on_peer(&mut self, cx: &mut Cx<'_>, message: PeerMessage) {
        if !self.is_for_me(&message) {
            return;
        }
        match message.body {
            PeerBody::FetchBlocks { request, layer, blocks, commit } if self.leader.is_some() => {
                self.on_fetch_from_member(cx, (message.from, message.term), request, (layer, blocks), commit);
            }
            PeerBody::Blocks { request, content } if self.leader.is_none() => {
                if self.is_led_by(message.from, message.incarnation, message.term) {
                    self.on_fetched(cx, (message.from, true), request, content);
                }
            }
            PeerBody::Repaired { layer, blocks } if self.leader.is_some() => self.bad.offer(layer, blocks),
            PeerBody::AskKept { .. } | PeerBody::FetchStale { .. } => self.on_stale_message(cx, message),
            PeerBody::Activate { .. }
            | PeerBody::Repaired { .. }
            | PeerBody::Follow { .. }
            | PeerBody::Reset { .. }
            | PeerBody::Replicate { .. }
            | PeerBody::Copy { .. }
            | PeerBody::CodedCopy { .. }
            | PeerBody::Patch { .. }
            | PeerBody::RemoveLayers { .. }
            | PeerBody::Complete { .. }
            | PeerBody::ListChunks { .. }
            | PeerBody::FetchBlocks { .. }
            | PeerBody::AskDigests { .. }
            | PeerBody::AskRoom { .. }
            | PeerBody::Release => self.on_primary_message(cx, message),
            PeerBody::Tail { .. }
            | PeerBody::Refused { .. }
            | PeerBody::AskStream { .. }
            | PeerBody::Durable { .. }
            | PeerBody::ChunkVersions { .. }
            | PeerBody::Digests { .. }
            | PeerBody::Room { .. }
            | PeerBody::Blocks { .. } => self.on_member_message(cx, message),
            // The server hands these to its stripes.
            PeerBody::Shards(_) => {}
        }
    }

    fn on_connected(&mut self, cx: &mut Cx<'_>, device: DeviceId, incarnation: ProcessIncarnation) {
        if self.peers.len() >= PEERS_MAX && !self.peers.contains_key(&device) {
            let stranger = self.peers.keys().copied().find(|peer| !self.locations.contains_key(peer));
            if let Some(stranger) = stranger {
                self.peers.remove(&stranger);
            }
        }
        self.peers.insert(device, Peer { incarnation, connected: true, reset: false, since: self.now });
        self.member_connected(cx, device);
    }

    fn on_lost(&mut self, cx: &mut Cx<'_>, device: DeviceId, reset: bool) {
        let since = self.now;
        let entry = self.peers.get_or_insert_with(device, || Peer {
            incarnation: ProcessIncarnation(0),
            connected: true,
            reset,
            since,
        });
        if entry.connected {
            *entry = Peer { connected: false, reset, since, ..*entry };
            self.member_lost(cx, device);
        } else {
            entry.reset |= reset;
        }
    }

    fn on_store(&mut self, cx: &mut Cx<'_>, token: Token, result: StoreResult) {
        let purpose = self.tokens.remove(&token);
        if purpose.is_none() && !self.log.awaits(token) {
            return;
        }
        if let Err(StoreError::Failed(_)) = result {
            // I22, F13, F14: nothing is acknowledged from here any more.
            self.end_leader(cx, &Err(ClientError::Retry));
            self.role = Role::Failed;
            return;
        }
        let is_withdrawn = matches!(result, Err(StoreError::Withdrawn));
        let Some(purpose) = purpose else {
            return if is_withdrawn { self.append_withdrawn(cx, token) } else { self.log.journaled(token) };
        };
        match purpose {
            Purpose::Promise(term) => self.promise_durable = self.promise_durable.max(term),
            Purpose::Forget => cx.out.push(Action::Gone),
            Purpose::Nothing => {}
            Purpose::Doubt => self.trust.doubt_saved(),
            Purpose::StreamWork => self.stream_work_done(token, !is_withdrawn),
            Purpose::PatchBase(layer) => self.patch_base_read(cx, token, copy_of(layer, result)),
            Purpose::Listing { stream, after } => self.listing_done(cx, stream, after, result),
            Purpose::Fetch { to, term, request, layer, blocks } => {
                self.fetch_done(cx, to, term, request, (layer, blocks), result)
            }
            Purpose::Request(request) => self.request_read(cx, request, result),
            Purpose::LocalRead(read) => self.local_read_done(cx, read, result),
            Purpose::Edge { request, block } => self.edge_read(cx, request, block, result),
            Purpose::OwnListing { learner, stream } => self.own_listing_done(learner, stream, result),
            Purpose::Capture { learner, stream, layer } => {
                self.captured(cx, learner, stream, layer, copy_of(layer, result))
            }
            Purpose::Checksums(repair) => self.checksums_read(cx, repair, result),
            Purpose::Check(number) => self.check_read(cx, number, result),
            Purpose::Repair { id, layer, block } => self.good_copy_written(cx, id, (layer, block), &result),
            Purpose::DigestListing { number } => self.layers_to_digest(cx, number, result),
            Purpose::Digest { number } => self.digest_found(cx, number, &result),
            Purpose::TidyListing => self.tidy_listed(cx, result),
            Purpose::MergeMaps { lock, at } => self.merge_maps((lock, at), &result),
            Purpose::MergeSource { lock, layer } => self.merge_source(cx, (lock, layer), copy_of(layer, result)),
            Purpose::Recheck { layer, block } => self.block_rechecked(cx, layer, block, result),
        }
    }

    /// Saves the state as of the last committed entry.
    pub(crate) fn save_state(&mut self, cx: &mut Cx<'_>) {
        if self.forgetting || !self.trust.may_save_state() {
            return;
        }
        let request = self.state_request();
        self.store(cx, Purpose::Nothing, request);
    }

    pub(crate) fn state_request(&self) -> Request {
        let bytes = state::encode(&self.log, &self.sessions, self.trust.is_complete(), self.trust.is_suspect());
        Request::SaveState { pg: self.me.pg, through: self.log.committed(), state: bytes }
    }

    pub(crate) fn promise(&mut self, cx: &mut Cx<'_>, term: Term) {
        assert!(term > self.promised, "I7: a promise is newer than all before");
        self.promised = term;
        self.store(cx, Purpose::Promise(term), Request::Promise { pg: self.me.pg, term });
    }

    fn token(&mut self) -> Token {
        self.next_token += 1;
        Token(self.next_token)
    }

    /// A number that this replica has not used before: for questions, streams, requests and locks.
    pub(crate) fn number(&mut self) -> u64 {
        self.next_number += 1;
        self.next_number
    }

    pub(crate) fn store(&mut self, cx: &mut Cx<'_>, purpose: Purpose, request: Request) -> Token {
        let token = self.ask_store(cx, request);
        self.tokens.insert(token, purpose);
        token
    }

    /// The same for what has no completion, or one that the log waits for.
    #[inline(always)]
    pub(crate) fn ask_store(&mut self, cx: &mut Cx<'_>, request: Request) -> Token {
        let token = self.token();
        cx.out.push(Action::Store { token, request });
        token
    }

    /// Has the cold blocks of a captured layer read from its shards.
    pub(crate) fn decode(&mut self, cx: &mut Cx<'_>, purpose: Purpose, layer: LayerKey, content: Box<CodedLayer>) {
        let token = self.token();
        cx.out.push(Action::Decode { token, layer, content });
        self.tokens.insert(token, purpose);
    }

    #[inline(always)]
    pub(crate) fn send(&self, cx: &mut Cx<'_>, to: DeviceId, term: Term, body: PeerBody) {
        if let Some(message) = self.message(to, term, body) {
            cx.out.push(Action::Send(message));
        }
    }

    /// None if there is no connection to that member.
    #[inline(always)]
    pub(crate) fn message(&self, to: DeviceId, term: Term, body: PeerBody) -> Option<PeerMessage> {
        let (pg, from, incarnation) = (self.me.pg, self.me.device, self.me.incarnation);
        let to_incarnation = self.peers.get(&to).filter(|peer| peer.connected)?.incarnation;
        Some(PeerMessage { pg, term, from, to, incarnation, to_incarnation, body })
    }

    pub(crate) fn want_map(&self, cx: &mut Cx<'_>, epoch: Epoch) {
        cx.out.push(Action::WantMap { pg: self.me.pg, epoch });
    }

    /// Shows the store's readers, and this log, what is committed through `through`.
    #[inline(always)]
    pub(crate) fn commit_to(&mut self, cx: &mut Cx<'_>, through: Seq) -> bool {
        let before = self.log.committed();
        let moved = self.log.commit(through);
        if moved {
            self.forget_overwritten(before, through);
            self.ask_store(cx, Request::Commit { pg: self.me.pg, through });
        }
        moved
    }

    /// True if a drop is ordered and not committed at or before `seq`.
    pub(crate) fn drop_is_open(&self, seq: Seq) -> bool {
        self.log.range(self.log.committed(), seq).any(|entry| entry.dropped().is_some())
    }

    /// True in the given activation step.
    pub(crate) fn is_at(&self, step: ActivationStep) -> bool {
        self.role == Role::Activating(step)
    }
}
