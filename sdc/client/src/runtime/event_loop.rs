//! The event loop: one task that drives all sessions of a client and all its connections.
//!
//! Each turn it takes what has come (answers, I/Os, a map, the time), steps the sessions, and writes what they want sent:
//! one write call per server and turn, however many requests.

mod shares;
mod spread;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use mdm_api::address::AddressRole;
use mdm_api::epoch::Nanos;
use mdm_api::error::{CommandError, ErrorCode};
use mdm_api::ids::{SdcId, SdsId, StoragePoolId, SystemId, VolumeId};
use mdm_api::io::Waiting;
use mdm_api::latency::{ClientTimes, ReadWrite};
use mdm_api::location::Location;
use mdm_api::map::ClusterMap;
use mdm_api::ticket::Credential;
use mdm_net::gate::Gate;
use mdm_net::polling;
use sds_api::client::ClientOperation;
use sds_api::open::OpenRefusal;
use tokio::runtime::Handle;
use tokio::sync::{mpsc, oneshot, watch};

pub(super) use self::spread::Threads;
use self::spread::{Guest, Lending, Loan, Repaid};
use super::answer::Answer;
use super::clock;
use super::cluster::{Cluster, Opening};
use super::connect::{ConnectError, Target, connect};
use super::link::{Link, LinkEvent};
use super::renewal::Renewal;
use super::volume::{Permit, VolumeState};
use crate::io::{IoError, IoId, IoRequest};
use crate::limits::{SILENCE_DOUBLINGS_MAX, SILENCE_MS};
use crate::ordered::Ordered;
use crate::session::{Action, Event, Identity, Policy, Session};
use crate::stats::Stats;

/// Commands that one turn takes before the links have theirs.
const COMMANDS_PER_TURN: usize = 64;
/// How often links are checked.
const HOUSEKEEPING: Duration = Duration::from_secs(1);
/// An opening that is not answered for so long ends its link.
const OPENING_MS_MAX: u64 = 3000;
/// A link that no volume uses is kept so long.
const UNUSED_MS_MAX: u64 = 60_000;
/// Between two warnings about one volume.
const WARNING_PAUSE_MS: u64 = 60_000;
/// Renewed credentials on their way; each volume has at most one.
const RENEWALS_MAX: usize = 64;

/// When the pool of buffers, which all clients of a process share, was last trimmed. Trimmed twice in a moment it would lose
/// what is in use.
static TRIMMED: AtomicU64 = AtomicU64::new(0);

fn trim_pool(now: Nanos) {
    let before = TRIMMED.load(Ordering::Relaxed);
    let is_due = now.ms_since(Nanos(before)) > HOUSEKEEPING.as_millis() as u64 / 2;
    if is_due && TRIMMED.compare_exchange(before, now.0, Ordering::Relaxed, Ordering::Relaxed).is_ok() {
        sds_api::buf::trim_pool();
    }
}

/// Ends with the next map; never, if none can come any more.
async fn changed(mut maps: watch::Receiver<Arc<ClusterMap>>) -> watch::Receiver<Arc<ClusterMap>> {
    if maps.changed().await.is_err() {
        std::future::pending::<()>().await;
    }
    maps
}

/// What handles and other data threads ask of the event loop.
#[derive(Debug)]
pub(super) enum Command {
    Open {
        volume: VolumeId,
        sdc: SdcId,
        opening: Opening,
        policy: Policy,
        answer: oneshot::Sender<Result<(u16, watch::Receiver<VolumeState>), IoError>>,
    },
    Submit {
        session_index: u16,
        token: u64,
        request: IoRequest,
        permit: Permit,
        answer: Answer,
    },
    Cancel {
        session_index: u16,
        token: u64,
    },
    Stats {
        session_index: u16,
        answer: oneshot::Sender<Stats>,
    },
    Waiting(oneshot::Sender<Vec<Waiting>>),
    SessionWaiting {
        session_index: u16,
        answer: oneshot::Sender<Option<Waiting>>,
    },
    TakeTimes(oneshot::Sender<Vec<(VolumeId, ReadWrite<ClientTimes>)>>),
    Close {
        session_index: u16,
    },
    /// Reads of another thread's volume.
    Lend(Box<Loan>),
    /// Reads that were lent, with their outcomes.
    Repay(Repaid),
}

/// An I/O whose user waits, or whose permit is still held.
#[derive(Debug)]
struct Pending {
    token: u64,
    answer: Option<Answer>,
    permit: Permit,
    /// First byte and length.
    range: (u64, u64),
}

/// A session and what belongs to it.
struct SessionEntry {
    session: Session,
    /// Over whose links it goes.
    pool: StoragePoolId,
    credential: Credential,
    opener: u64,
    renewal: Renewal,
    /// The credential is a new one that no server has accepted yet.
    renewed: bool,
    /// When a server's refusal was last logged as a warning.
    warned: Option<Nanos>,
    pending: Ordered<IoId, Pending>,
    last_id: u64,
    state: watch::Sender<VolumeState>,
    /// The deadline that is noted for it.
    armed: Nanos,
    lending: Lending,
    /// Set if it only reads for a session on another thread.
    guest: Option<Guest>,
}

struct Renewed {
    session_index: u16,
    volume: VolumeId,
    result: Result<Credential, CommandError>,
}

/// Each pool has links of its own. A server reads no more from a connection on which it has much to answer, and a pool that lacks
/// copies answers nothing, maybe for hours: the volumes of other pools go on.
type LinkKey = (StoragePoolId, SdsId);

pub(super) struct EventLoop {
    cluster: Arc<dyn Cluster>,
    system: SystemId,
    sdc: SdcId,
    map: Arc<ClusterMap>,
    location: watch::Receiver<Option<Location>>,
    sessions: BTreeMap<u16, SessionEntry>,
    last_session_index: u16,
    /// No closed session has used a tag above.
    tag_floor: u64,
    links: BTreeMap<LinkKey, Link>,
    /// How often in a row a link was given up since nothing came. A new one can be had: then the server lives, and its pool waits.
    silences: BTreeMap<LinkKey, u32>,
    link_events: Vec<(LinkKey, LinkEvent)>,
    events: VecDeque<(u16, Event)>,
    deadlines: BTreeSet<(Nanos, u16)>,
    renewals: (mpsc::Sender<Renewed>, mpsc::Receiver<Renewed>),
    /// For what takes time and is no I/O.
    beside: Handle,
    threads: Threads,
    now: Nanos,
    // Reused from turn to turn.
    actions: Vec<Action>,
    polled: Vec<LinkEvent>,
}

impl EventLoop {
    /// Must run inside the runtime that does what is no I/O.
    pub fn new(
        cluster: Arc<dyn Cluster>,
        system: SystemId,
        sdc: SdcId,
        threads: Threads,
        location: watch::Receiver<Option<Location>>,
    ) -> Self {
        let map = cluster.map().borrow().clone();
        Self {
            cluster,
            system,
            sdc,
            map,
            location,
            sessions: BTreeMap::new(),
            last_session_index: 0,
            tag_floor: 0,
            links: BTreeMap::new(),
            silences: BTreeMap::new(),
            link_events: Vec::new(),
            events: VecDeque::new(),
            deadlines: BTreeSet::new(),
            renewals: mpsc::channel(RENEWALS_MAX),
            beside: Handle::current(),
            threads,
            now: clock::now(),
            actions: Vec::new(),
            polled: Vec::new(),
        }
    }

    /// Runs until nobody is left who could want anything.
    pub async fn run(mut self, mut commands: mpsc::Receiver<Command>) {
        let mut maps = self.cluster.map();
        self.map = maps.borrow_and_update().clone(); // it may have moved since the event loop was made
        let mut batch = Vec::with_capacity(COMMANDS_PER_TURN);
        let mut housekeeping = tokio::time::interval(HOUSEKEEPING);
        let mut sleep = pin!(tokio::time::sleep(HOUSEKEEPING));
        let mut next_map = pin!(changed(maps.clone()));
        let (seldom, mut armed) = (Gate::default(), Nanos(0));
        loop {
            let (mut clean, mut is_over) = (false, false);
            poll_fn(|cx| {
                let timers = seldom.poll(cx, |cx| {
                    clean = housekeeping.poll_tick(cx).is_ready();
                    if let Poll::Ready(maps) = next_map.as_mut().poll(cx) {
                        next_map.set(changed(maps));
                    } else if sleep.as_mut().poll(cx).is_ready() {
                        armed = Nanos(0);
                    } else if let Poll::Ready(Some(renewed)) = self.renewals.1.poll_recv(cx) {
                        self.take_renewed(renewed);
                    } else if !clean {
                        return Poll::Pending;
                    }
                    Poll::Ready(())
                });
                let links = self.poll_links(cx);
                let taken = commands.poll_recv_many(cx, &mut batch, COMMANDS_PER_TURN);
                is_over = taken == Poll::Ready(0);
                if timers.is_ready() || links.is_ready() || taken.is_ready() { Poll::Ready(()) } else { Poll::Pending }
            })
            .await;
            if is_over {
                return;
            }
            self.now = clock::now();
            polling::note_work(self.now);
            // After the commands were taken: a read that another thread has lent is served by a map at least as new as that thread's.
            if maps.has_changed().unwrap_or(false) {
                self.map = maps.borrow_and_update().clone();
                self.follow_transport();
                self.events.extend(self.sessions.keys().map(|session_index| (*session_index, Event::Map)));
            }
            if self.location.has_changed().unwrap_or(false)
                && let Some(location) = &*self.location.borrow_and_update()
            {
                self.sessions.values_mut().for_each(|entry| entry.session.set_location(location));
            }
            self.handle_link_events();
            batch.drain(..).for_each(|command| self.handle_command(command));
            if clean {
                self.check_links();
                self.renew_in_time();
                self.close_idle_guests();
                trim_pool(self.now);
            }
            self.take_due();
            self.step_sessions();
            self.send_loans();
            let next = self.deadlines.first().map_or(Nanos::NEVER, |(at, _)| *at);
            if next != armed {
                armed = next;
                sleep.as_mut().reset(tokio::time::Instant::now() + clock::until(self.now, next));
                seldom.open();
            }
        }
    }

    /// Writes what is queued and collects what has come; ready if there is any.
    fn poll_links(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        let mut progress = false;
        for (key, link) in &mut self.links {
            progress |= link.drive(cx, &mut self.polled).is_ready();
            if !self.polled.is_empty() {
                self.link_events.extend(self.polled.drain(..).map(|event| (*key, event)));
            }
        }
        if progress || !self.link_events.is_empty() { Poll::Ready(()) } else { Poll::Pending }
    }

    fn handle_link_events(&mut self) {
        let mut link_events = std::mem::take(&mut self.link_events);
        for (key, event) in link_events.drain(..) {
            let (pool, sds) = key;
            match event {
                LinkEvent::Reply(reply) => {
                    if !self.silences.is_empty() {
                        self.silences.remove(&key);
                    }
                    let session_index = Session::index_of(reply.tag);
                    self.events.push_back((session_index, Event::Reply(sds, reply)));
                }
                LinkEvent::Opened { session_index, handle } => {
                    // One that was moved meanwhile has no use for it.
                    let entry = self.sessions.get_mut(&session_index);
                    if let Some(entry) = entry.filter(|entry| entry.pool == pool) {
                        entry.renewed = false;
                        let is_local = self.links.get(&key).is_some_and(Link::is_local);
                        let event = if is_local { Event::OpenedLocally } else { Event::Opened };
                        self.events.push_back((session_index, event(sds, handle)));
                    }
                }
                LinkEvent::OpenRefused { session_index, code, text } => {
                    self.log_refusal(session_index, sds, code, &text);
                    self.events.push_back((session_index, Event::OpenRefused(sds, code)));
                }
                LinkEvent::Up => {
                    let Some(link) = self.links.get_mut(&key) else { continue };
                    for session_index in std::mem::take(&mut link.waiting) {
                        if let Some(entry) = self.sessions.get(&session_index) {
                            link.open(session_index, entry.credential.clone(), self.now);
                        }
                    }
                }
                LinkEvent::Lost(error) => self.lose(key, &error),
            }
        }
        self.link_events = link_events;
    }

    /// Refusal of an old ticket is routine. If a new one is refused, I/O hangs until an operator intervenes.
    fn log_refusal(&mut self, session_index: u16, sds: SdsId, code: OpenRefusal, text: &str) {
        let Some(entry) = self.sessions.get_mut(&session_index) else { return };
        let volume = entry.session.identity().volume;
        let is_due = entry.warned.is_none_or(|before| self.now.ms_since(before) >= WARNING_PAUSE_MS);
        if code == OpenRefusal::Ticket && entry.renewed && is_due {
            entry.warned = Some(self.now);
            tracing::warn!(%volume, %sds, %text, "a data server rejects the new ticket; I/O to the volume hangs");
        } else {
            tracing::info!(%volume, %sds, ?code, %text, "a data server refused to open a volume");
        }
    }

    /// Reconnects links whose transport differs from the map's; their pending requests are sent again.
    fn follow_transport(&mut self) {
        let is_other = |((_, sds), link): &(&LinkKey, &Link)| {
            self.map.transport(*sds).is_some_and(|transport| transport != link.transport)
        };
        let other: Vec<LinkKey> = self.links.iter().filter(is_other).map(|(key, _)| *key).collect();
        other.into_iter().for_each(|key| self.lose(key, &ConnectError::OtherTransport));
    }

    /// A link is gone: no answer of it comes after this.
    fn lose(&mut self, key: LinkKey, error: &ConnectError) {
        let (link, (pool, sds)) = (self.links.remove(&key), key);
        if link.as_ref().is_some_and(Link::is_up) {
            tracing::info!(%sds, %error, "lost the connection to a data server");
        }
        if matches!(error, ConnectError::Ticket(_)) {
            link.into_iter().flat_map(|link| link.waiting).for_each(|session_index| self.renew(session_index));
        }
        let users = self.sessions.iter().filter(|(_, entry)| entry.pool == pool);
        self.events.extend(users.map(|(session_index, _)| (*session_index, Event::Down(sds))));
    }

    fn handle_command(&mut self, command: Command) {
        match command {
            Command::Open { volume, sdc, opening, policy, answer } => {
                let opened = self.add_session((volume, sdc), opening, policy);
                if let Err(Ok((session_index, _))) = answer.send(opened) {
                    self.close(session_index); // nobody waits for it any more
                }
            }
            Command::Submit { session_index, token, request, permit, answer } => {
                let pending = Pending { token, answer: Some(answer), permit, range: request.range() };
                if let Some(pending) = self.lend(session_index, &request, pending) {
                    self.submit(session_index, request, pending);
                }
            }
            Command::Lend(loan) => self.borrow(*loan),
            Command::Repay(repaid) => self.take_back(repaid),
            Command::Cancel { session_index, token } => {
                let Some(entry) = self.sessions.get(&session_index) else { return };
                let id = entry.pending.iter().find(|(_, pending)| pending.token == token).map(|(id, _)| id);
                self.events.extend(id.map(|id| (session_index, Event::Cancel(id))));
            }
            Command::Stats { session_index, answer } => {
                if let Some(entry) = self.sessions.get(&session_index) {
                    // A caller that has gone away does not want it.
                    let _ = answer.send(entry.lending.added_to(entry.session.stats()));
                }
            }
            Command::SessionWaiting { session_index, answer } => {
                // A caller that has gone away does not want it.
                let _ =
                    answer.send(self.sessions.get(&session_index).and_then(|entry| entry.session.waiting(self.now)));
            }
            Command::Waiting(answer) => {
                // A guest gives back the reads that hang.
                let own = self.sessions.values().filter(|entry| entry.guest.is_none());
                // A caller that has gone away does not want it.
                let _ = answer.send(own.filter_map(|entry| entry.session.waiting(self.now)).collect());
            }
            Command::TakeTimes(answer) => {
                // A caller that has gone away does not want it.
                let _ =
                    answer.send(self.sessions.values_mut().filter_map(|entry| entry.session.take_times()).collect());
            }
            Command::Close { session_index } => self.close(session_index),
        }
    }

    fn submit(&mut self, session_index: u16, request: IoRequest, pending: Pending) {
        let Some(entry) = self.sessions.get_mut(&session_index) else { return };
        entry.last_id += 1;
        let id = IoId(entry.last_id);
        entry.pending.push(id, pending);
        self.threads.count_request();
        self.events.push_back((session_index, Event::Submit(id, request)));
    }

    fn add_session(
        &mut self,
        (volume, sdc): (VolumeId, SdcId),
        opening: Opening,
        policy: Policy,
    ) -> Result<(u16, watch::Receiver<VolumeState>), IoError> {
        let session_index = (1..=u16::MAX)
            .map(|step| self.last_session_index.wrapping_add(step))
            .find(|session_index| !self.sessions.contains_key(session_index))
            .ok_or(IoError::Busy)?;
        let generation = opening.generation;
        let identity = Identity { volume, sdc, generation, session_index, first_tag: self.tag_floor };
        let mut session = Session::new(identity, policy, &self.map)?;
        self.location.borrow().iter().for_each(|location| session.set_location(location));
        let pool = session.pool();
        let state = VolumeState { size_bytes: session.size_bytes(), access: session.access(), failed: None };
        let (state, watcher) = watch::channel(state);
        let entry = SessionEntry {
            session,
            pool,
            credential: opening.credential,
            opener: opening.opener,
            renewal: Renewal::new(self.now, session_index),
            renewed: false,
            warned: None,
            pending: Ordered::default(),
            last_id: 0,
            state,
            armed: Nanos::NEVER,
            lending: Lending::new(policy),
            guest: None,
        };
        self.last_session_index = session_index;
        self.sessions.insert(session_index, entry);
        Ok((session_index, watcher))
    }

    /// Users that still wait learn that the volume was closed by their answers' being dropped.
    fn close(&mut self, session_index: u16) {
        let Some(entry) = self.sessions.remove(&session_index) else { return };
        self.tag_floor = self.tag_floor.max(entry.session.last_tag());
        self.deadlines.remove(&(entry.armed, session_index));
        self.links.values_mut().for_each(|link| link.close(session_index));
    }

    fn take_due(&mut self) {
        while let Some((at, session_index)) = self.deadlines.first().copied().filter(|(at, _)| *at <= self.now) {
            self.deadlines.remove(&(at, session_index));
            if let Some(entry) = self.sessions.get_mut(&session_index) {
                entry.armed = Nanos::NEVER;
                self.events.push_back((session_index, Event::Tick));
            }
        }
    }

    /// Steps sessions until nothing is left to do in this turn.
    fn step_sessions(&mut self) {
        while let Some((session_index, event)) = self.events.pop_front() {
            let Some(entry) = self.sessions.get_mut(&session_index) else { continue };
            let follows_map = matches!(event, Event::Map);
            let mut actions = std::mem::take(&mut self.actions);
            entry.session.step(self.now, &self.map, event, &mut actions);
            let due = entry.session.next_deadline();
            if due < entry.armed {
                self.deadlines.remove(&(entry.armed, session_index));
                self.deadlines.insert((due, session_index));
                entry.armed = due;
            }
            let is_over = entry.session.failed().is_some();
            if is_over {
                entry.renewal.stop();
            }
            if follows_map || is_over {
                entry.publish();
            }
            let pool = entry.pool;
            actions.drain(..).for_each(|action| self.carry_out((session_index, pool), action));
            self.actions = actions;
        }
    }

    fn carry_out(&mut self, (session_index, pool): (u16, StoragePoolId), action: Action) {
        match action {
            Action::Send(sds, request) => {
                if matches!(request.operation, ClientOperation::Zero { .. }) {
                    self.note_zero(session_index, request.tag);
                }
                if let Some(link) = self.links.get_mut(&(pool, sds)) {
                    link.send(&request);
                }
            }
            Action::Complete(id, result) => {
                let Some(entry) = self.sessions.get_mut(&session_index) else { return };
                if let Some(guest) = &entry.guest {
                    self.threads.repay(guest, entry.pending.remove(id).map(|pending| (pending, result)));
                } else if let Some(answer) = entry.pending.get_mut(id).and_then(|pending| pending.answer.take()) {
                    answer.send(result);
                }
            }
            Action::Released(id) => {
                if let Some(entry) = self.sessions.get_mut(&session_index) {
                    entry.pending.remove(id);
                }
            }
            Action::Open(sds) => self.open_path(session_index, sds),
            Action::Suspect(sds) => {
                let key = (pool, sds);
                let times = self.silences.get(&key).copied().unwrap_or(0);
                let silence_ms = SILENCE_MS << times.min(SILENCE_DOUBLINGS_MAX);
                let silent = |link: &Link| link.is_up() && self.now.ms_since(link.last_received) >= silence_ms;
                if self.links.get(&key).is_some_and(silent) {
                    self.silences.insert(key, times + 1);
                    self.lose(key, &ConnectError::TimedOut);
                }
            }
            Action::RenewCredential => self.renew(session_index),
        }
    }

    /// A trim changes only the bytes for which it sends a request. So a move need not copy the others.
    fn note_zero(&mut self, session_index: u16, tag: u64) {
        if let Some(entry) = self.sessions.get_mut(&session_index)
            && let Some((id, bytes)) = entry.session.sent_for(tag)
            && let Some(change) = entry.pending.get_mut(id).and_then(|pending| pending.permit.change.as_mut())
        {
            change.note_sent(bytes);
        }
    }

    fn open_path(&mut self, session_index: u16, sds: SdsId) {
        let Some(entry) = self.sessions.get(&session_index) else { return };
        let link = self.links.entry((entry.pool, sds)).or_insert_with(|| {
            let addresses = self.map.sds(sds).into_iter().flat_map(|sds| sds.addresses_for(AddressRole::Clients));
            let addresses = addresses.cloned().collect();
            let transport = self.map.transport(sds).unwrap_or_default();
            let credential = entry.credential.clone();
            let (system, sdc) = (self.system, self.sdc);
            let tunnels = self.cluster.tunnels().map(|tunnels| (tunnels, self.beside.clone()));
            let target = Target { addresses, system, sds, sdc, transport, credential, tunnels };
            Link::new(Box::pin(connect(target)), transport, self.now)
        });
        if link.is_up() {
            link.open(session_index, entry.credential.clone(), self.now);
        } else {
            link.waiting.push(session_index);
        }
    }

    fn renew(&mut self, session_index: u16) {
        let Some(entry) = self.sessions.get_mut(&session_index) else { return };
        if !entry.renewal.begin() {
            return;
        }
        let volume = entry.session.identity().volume;
        let (credential, renewals) = (self.cluster.renew(volume, entry.opener), self.renewals.0.clone());
        self.beside.spawn(async move {
            let renewed = Renewed { session_index, volume, result: credential.await };
            if renewals.send(renewed).await.is_err() {
                tracing::debug!("the client was closed");
            }
        });
    }

    fn take_renewed(&mut self, renewed: Renewed) {
        let entry = self.sessions.get_mut(&renewed.session_index);
        let Some(entry) = entry.filter(|entry| entry.session.identity().volume == renewed.volume) else { return };
        entry.renewal.end(self.now, renewed.result.is_ok());
        let own = entry.session.identity().generation;
        match renewed.result {
            // I17: under another generation what this session has in doubt would be new, and could overwrite what came after it. It is
            // fenced, and learns so from the map or a server.
            Ok(credential) if credential.generation().is_some_and(|generation| generation != own) => {
                tracing::warn!(volume = %renewed.volume, "the mapping has changed: ending this session");
            }
            Ok(credential) => {
                entry.credential = credential;
                entry.renewed = true;
                self.follow_move(renewed.session_index);
            }
            Err(error) => {
                tracing::warn!(volume = %renewed.volume, %error, "cannot renew the ticket");
                if error.code == ErrorCode::Stale {
                    self.events.push_back((renewed.session_index, Event::Revoked));
                }
            }
        }
    }

    /// A volume that was moved goes on over the links of its new pool, once it has a ticket for that.
    fn follow_move(&mut self, session_index: u16) {
        let Some(entry) = self.sessions.get_mut(&session_index) else { return };
        let before = std::mem::replace(&mut entry.pool, entry.session.pool());
        if before != entry.pool {
            for ((_, sds), link) in self.links.iter_mut().filter(|((pool, _), _)| *pool == before) {
                link.close(session_index);
                self.events.push_back((session_index, Event::Down(*sds)));
            }
        }
    }

    fn renew_in_time(&mut self) {
        let due = self.sessions.iter().filter(|(_, entry)| entry.renewal.is_due(self.now));
        let due: Vec<u16> = due.map(|(session_index, _)| *session_index).collect();
        due.into_iter().for_each(|session_index| self.renew(session_index));
    }

    fn check_links(&mut self) {
        let now = self.now;
        self.links
            .retain(|_, link| !(link.is_unused() && link.is_up() && now.ms_since(link.last_received) > UNUSED_MS_MAX));
        let stuck = |link: &Link| link.oldest_opening().is_some_and(|at| now.ms_since(at) > OPENING_MS_MAX);
        let stuck: Vec<LinkKey> = self.links.iter().filter(|(_, link)| stuck(link)).map(|(key, _)| *key).collect();
        stuck.into_iter().for_each(|key| self.lose(key, &ConnectError::TimedOut));
    }
}

impl SessionEntry {
    fn publish(&self) {
        let (session, now) = (&self.session, &self.state);
        let new = VolumeState {
            size_bytes: session.size_bytes(),
            access: session.access(),
            failed: session.failed().cloned(),
        };
        now.send_if_modified(|state| {
            let changed = *state != new;
            *state = new;
            changed
        });
    }
}
