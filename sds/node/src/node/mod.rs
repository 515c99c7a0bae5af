//! The server: where each event goes. Only these files have methods of [`Node`]. They connect the owners and the tasks, and keep no
//! rules of their own.
//!
//! An event may lead to work for replicas and stores, which leads to more of it; [`Node::step`] returns when all of that
//! is done, so that what it hands out is everything that follows from the event.

mod clients;
mod devices;
mod managers;
mod peers;
mod replicas;
mod reports;
mod stripes;

use std::collections::BTreeMap;

use mdm_api::epoch::Nanos;
use mdm_api::ids::{ProcessIncarnation, StoragePoolId};
use mdm_api::map::ClusterMap;
use mdm_api::timing::Timing;
use sds_api::peer::PeerFrame;
use sds_replica::{Action as ReplicaAction, Event as ReplicaEvent};

use crate::action::Action;
use crate::counters::Counters;
use crate::event::{Event, Settings};
use crate::limits::{UPKEEP_MS, UPKEEP_REST_MS, WorkLimits};
use crate::reports::coding_estimates::Estimates;
use crate::reports::gains::Gains;
use crate::reports::latencies::Latencies;
use crate::reports::layer_use::LayerUses;
use crate::reports::local_use::LocalUses;
use crate::state::State;
use crate::tasks::coding::Coding;
use crate::tasks::commands::Commands;
use crate::tasks::comparisons::Comparisons;
use crate::tasks::credit::CreditTask;
use crate::tasks::drops::Drops;
use crate::tasks::fences::Fences;
use crate::tasks::losses::Losses;
use crate::tasks::orphans::Orphans;
use crate::tasks::throttle::Throttles;
use crate::tasks::tidying::Tidying;
use crate::tasks::unlisted::UnlistedCopies;
use crate::work::{Work, WorkQueue};

/// One data server.
pub struct Node {
    state: State,
    work: WorkQueue,
    /// Keeps its memory between the steps of replicas.
    replica_actions: Vec<ReplicaAction>,
    counters: Counters,

    commands: Commands,
    credit: CreditTask,
    throttles: Throttles,
    fences: Fences,
    drops: Drops,
    orphans: Orphans,
    unlisted: UnlistedCopies,
    tidying: Tidying,
    comparisons: Comparisons,
    losses: Losses,
    coding: Coding,

    layer_uses: LayerUses,
    local_uses: LocalUses,
    gains: Gains,
    estimates: Estimates,
    latencies: Latencies,

    next_upkeep: Nanos,
    /// When something last happened that upkeep may follow from.
    last_event: Nanos,
    stopped: bool,
}

impl Node {
    /// A server that has not started; give it [`Event::Boot`] next.
    pub fn new(settings: Settings) -> Self {
        Self {
            state: State::new(settings),
            work: WorkQueue::default(),
            replica_actions: Vec::new(),
            counters: Counters::default(),
            commands: Commands::default(),
            credit: CreditTask::default(),
            throttles: Throttles::default(),
            fences: Fences::default(),
            drops: Drops::default(),
            orphans: Orphans::default(),
            unlisted: UnlistedCopies::default(),
            tidying: Tidying::default(),
            comparisons: Comparisons::default(),
            losses: Losses::default(),
            coding: Coding::default(),
            layer_uses: LayerUses::default(),
            local_uses: LocalUses::default(),
            gains: Gains::default(),
            estimates: Estimates::default(),
            latencies: Latencies::default(),
            next_upkeep: Nanos(0),
            last_event: Nanos(0),
            stopped: false,
        }
    }

    /// For tests, before [`crate::Event::Boot`].
    pub fn set_work_limits(&mut self, limits: WorkLimits) {
        self.state.process.set_limits(limits);
    }

    /// For tests, before [`Event::Boot`]: every write takes the general path.
    pub fn disable_fast_writes(&mut self) {
        self.state.groups.disable_fast_writes();
    }

    /// For tests: every read goes through the replica from now on.
    pub fn disable_fast_reads(&mut self) {
        self.state.groups.disable_fast_reads();
    }

    /// Something happened at `now`. What is to be done is appended to `out`.
    pub fn step(&mut self, now: Nanos, event: Event, out: &mut Vec<Action>) {
        self.handle(now, event, out);
        self.complete_turn(out);
    }

    /// The same for one of several events that are there at once. [`Node::finish_turn`] must follow the last of them.
    pub fn handle(&mut self, now: Nanos, event: Event, out: &mut Vec<Action>) {
        if !self.begin_step(now) {
            return;
        }
        let now = self.now();
        // A busy server need not look for probes.
        let is_probe = now.ms_since(self.last_event) >= UPKEEP_MS
            && matches!(&event, Event::Disk { device, done } if self.state.devices.is_passed_probe(*device, done));
        if !is_probe && !is_routine(&event) {
            self.last_event = now;
            self.next_upkeep = self.next_upkeep.min(now.next_of_every(UPKEEP_MS));
        }
        let is_tick = matches!(event, Event::Tick);
        match event {
            Event::Boot { devices: known } => self.with_devices(out, |devices, cx| devices.boot(cx, known)),
            Event::DeviceOpened { device, result } => {
                self.with_devices(out, |devices, cx| devices.device_opened(cx, device, result))
            }
            Event::Disk { device, done } => self.disk_done(device, done, out),
            Event::Packed { device, done } => self.packed(device, done, out),
            Event::Encoded { device, pg, done } => {
                self.with_stripes(device, out, |stripes, cx| stripes.encoded(cx, pg, *done));
            }
            Event::DeviceMoved { device, path } => {
                self.with_devices(out, |devices, cx| devices.device_moved(cx, device, path))
            }
            Event::DeviceLabelled { device, label } => self.state.devices.device_labelled(device, label),
            Event::DeviceIsRotational { device } => self.state.devices.device_is_rotational(device),
            Event::DeviceUsesThreads { device } => self.state.devices.device_uses_threads(device),
            Event::DeviceDiscards { device } => self.state.devices.device_discards(device),
            Event::DeviceResized { device, size_bytes } => {
                self.with_devices(out, |devices, cx| devices.device_resized(cx, device, size_bytes))
            }
            Event::DiskHealth(disks) => self.state.devices.set_disk_health(disks),
            Event::DeviceStalled { device, cause, holds_writes } => {
                self.with_devices(out, |devices, cx| devices.device_stalled(cx, device, cause, holds_writes));
            }
            Event::Erasure { device, progress } => self.state.devices.erasure_advanced(device, progress),
            Event::DeviceGone { device, cause } => {
                self.with_devices(out, |devices, cx| devices.device_gone(cx, device, cause))
            }
            Event::CommandDone { id, result } => self.command_done(id, result, out),
            Event::Delta(delta) => self.delta(&delta, out),
            Event::ManagerTime { wall_s } => {
                self.state.process.set_manager_time(wall_s);
                self.state.peers.manager_answered(now);
            }
            Event::ProbePeers(servers) => self.probe_peers(&servers, out),
            Event::ManagerConnected => self.repeat_reports(),
            Event::ManagerLost => self.manager_lost(out),
            Event::ClientOpen(open) => self.state.clients.open(&self.state.process, open, out),
            Event::ClientClose { connection, handle } => self.state.clients.close_handle(connection, handle),
            Event::ClientRequest { connection, request } => self.client_request(connection, request, out),
            Event::ClientGone { connection } => self.client_gone(connection),
            Event::PeerUp { sds, incarnation } => self.peer_up(sds, incarnation, out),
            Event::PeerDown { sds, reset } => self.peer_down(sds, reset),
            Event::PeerFrame { sds, incarnation, frame } => self.peer_frame(sds, incarnation, frame, out),
            Event::PeerBatch { sds, incarnation, batch } => self.peer_batch(sds, incarnation, batch, out),
            Event::Recall => out.push(Action::Recollect(Box::new(self.recollection()))),
            Event::Drain => self.drain(out),
            Event::Tick => {}
        }
        self.run(out);
        if self.state.peers.next_round() <= now {
            self.ask_leases(out);
            self.ask_read_grants(out);
        } else if self.state.read_grants.is_round_due() {
            self.ask_read_grants(out);
        }
        if is_tick {
            self.run_timers(out);
        }
        self.run(out);
        self.state.devices.end_step();
    }

    /// False if this process takes no more steps.
    #[inline(always)]
    fn begin_step(&mut self, now: Nanos) -> bool {
        self.state.process.advance_to(now);
        self.state.groups.begin_step();
        self.state.devices.begin_step();
        !self.stopped
    }

    /// Completes the events that [`Node::handle`] has taken since the last call.
    ///
    /// A turn is all that the event loop finds at once. Its appends share journal frames, its messages share frames to other servers,
    /// and its disk operations are handed out together. The event loop writes to sockets and disks only then, so nothing waits longer.
    pub fn finish_turn(&mut self, now: Nanos, out: &mut Vec<Action>) {
        self.state.process.advance_to(now);
        self.state.groups.begin_step();
        self.complete_turn(out);
    }

    fn complete_turn(&mut self, out: &mut Vec<Action>) {
        if self.stopped {
            return;
        }
        self.run_stores(out);
        self.run_slice(out);
        self.counters.peer_messages += self.state.peers.flush(out);
        self.state.devices.flush(self.now(), out);
        self.state.devices.end_step();
    }

    /// When [`Event::Tick`] is due at the latest.
    pub fn next_deadline(&self) -> Nanos {
        let State { devices, groups, peers, .. } = &self.state;
        let others =
            [devices.deadline(), groups.deadline(), peers.deadline(), self.commands.deadline(), self.coding.deadline()];
        others.into_iter().fold(self.next_upkeep, Nanos::min)
    }

    /// This work grows with the number of groups. A server that is short of CPU time finds it due after every event, so only a tick
    /// runs it. Otherwise the server would repeat its requests and never get to their answers.
    fn run_timers(&mut self, out: &mut Vec<Action>) {
        let now = self.now();
        while let Some((pg, device)) = self.state.groups.pop_due(now) {
            self.work.for_replica(pg, device, ReplicaEvent::Tick);
        }
        self.state.peers.expire_commits(now);
        self.state.devices.slice_is_coming();
        if self.commands.deadline() <= now {
            self.commands.retry(&self.state, out);
        }
        if self.coding.deadline() <= now {
            self.tick_stripes(out);
        }
        self.state.devices.tick_stores(now, self.throttles.is_busy(now), &mut self.work);
        if self.next_upkeep <= now {
            self.next_upkeep =
                now.next_of_every(if self.rests() { self.state.process.timing().heartbeat_ms } else { UPKEEP_MS });
            self.upkeep(out);
        }
    }

    /// True if upkeep has nothing to do before the next event.
    fn rests(&self) -> bool {
        self.now().ms_since(self.last_event) >= UPKEEP_REST_MS
            && self.state.process.is_current()
            && self.state.devices.are_at_rest()
    }

    /// What need not be done at once. Each part comes after those whose results it reads.
    fn upkeep(&mut self, out: &mut Vec<Action>) {
        // Which devices are open, and how they are set.
        self.with_devices(out, |devices, cx| devices.follow_erasures(cx));
        self.with_devices(out, |devices, cx| {
            devices.attend_failed_devices(cx);
            devices.reopen_devices(cx);
            devices.probe_devices(cx);
            devices.follow_settings(cx);
        });
        self.register_when_ready(out);
        // What they have to give: space, time and memory.
        self.credit.renew(&mut self.state, &mut self.work);
        self.credit.watch_room(&self.state, out);
        self.throttles.count_devices(&self.state);
        self.throttles.measure_clients(&mut self.state, &self.counters);
        self.with_devices(out, |devices, cx| devices.divide_memory(cx));
        self.state.clients.expire_opens(&self.state.process, out);
        // Work for the groups. What frees space is queued first.
        self.drops.advance(&self.state, &mut self.work);
        self.orphans.advance(&self.state, &mut self.work);
        self.forget_positions(out);
        self.advance_tidying();
        self.comparisons.advance(&self.state, &mut self.work);
        // What is reported or stored of all that.
        self.fences.advance(&self.state);
        self.settle_doubts(out);
        if let Some(lists) = self.losses.lists(&self.state) {
            self.with_devices(out, |devices, cx| devices.remember_losses(cx, lists));
        }
    }

    fn advance_tidying(&mut self) {
        let (now, has_full_device) = (self.now(), self.state.devices.ids().any(|device| self.credit.is_full(device)));
        let lacks_space = self.tidying.advance(&self.state, self.fences.through(), has_full_device, &mut self.work);
        if let Some(background) = self.state.groups.background_mut().filter(|_| lacks_space) {
            background.full_at = now;
        }
    }

    /// Carries work out until there is none. Writes whose credit has come go first.
    #[inline(always)]
    fn run(&mut self, out: &mut Vec<Action>) {
        if self.has_work() {
            self.run_queue(out);
        }
    }

    #[inline]
    fn has_work(&self) -> bool {
        !self.work.is_empty() || self.state.groups.may_wake()
    }

    #[inline(never)]
    fn run_queue(&mut self, out: &mut Vec<Action>) {
        if !self.work.is_empty() {
            self.pace_resync();
        }
        while let Some(work) = self.pop_woken().or_else(|| self.work.pop()) {
            match work {
                Work::Replica { pg, device, event } => self.step_replica(pg, device, event, out),
                Work::Store { device, outcome } => self.store_outcome(device, outcome, out),
            }
        }
    }

    fn pop_woken(&mut self) -> Option<Work> {
        let (pg, device) = self.state.groups.credits_mut()?.pop_woken()?;
        Some(Work::Replica { pg, device, event: ReplicaEvent::Credit })
    }

    /// What resync may take at this moment: computed in each step.
    fn pace_resync(&mut self) {
        let now = self.now();
        if let Some(budgets) = self.state.groups.budgets_mut() {
            self.throttles.fill(now, budgets);
        }
    }

    /// For observers, between turns: panics if the server's state contradicts itself. It recounts open requests and the slots of budgets.
    pub fn check_invariants(&self) {
        self.state.check_invariants();
        self.commands.check_invariants();
        let mut slots: BTreeMap<StoragePoolId, u32> = BTreeMap::new();
        for (pg, _, group) in self.state.groups.iter() {
            *slots.entry(pg.pool).or_default() += group.replica().slots();
        }
        for (device, stripes) in self.coding.stripes() {
            assert!(self.state.devices.open(device).is_some(), "device {device} has stripes, and is not open");
            stripes.check_invariants();
            *slots.entry(stripes.pool()).or_default() += stripes.slots();
        }
        for (pool, budget) in self.state.groups.context().into_iter().flat_map(|context| &context.resync) {
            assert_eq!(budget.in_use(), slots.get(pool).copied().unwrap_or(0), "the slots of pool {pool}");
        }
    }

    /// The time of the last step.
    pub fn now(&self) -> Nanos {
        self.state.now()
    }

    /// The spans in force.
    pub fn timing(&self) -> Timing {
        self.state.process.timing()
    }

    /// This process, once it has registered.
    pub fn incarnation(&self) -> Option<ProcessIncarnation> {
        self.state.process.incarnation()
    }

    /// True once this process has registered and holds a map that knows of it.
    pub fn is_current(&self) -> bool {
        self.state.process.is_current()
    }

    /// The map that is followed.
    pub fn map(&self) -> &ClusterMap {
        self.state.map()
    }
}

/// True for what comes all the time and changes nothing but leases and probes.
fn is_routine(event: &Event) -> bool {
    matches!(
        event,
        Event::Tick
            | Event::ManagerTime { .. }
            | Event::ProbePeers(_)
            | Event::PeerFrame { frame: PeerFrame::Lease(_) | PeerFrame::ReadGrant(_), .. }
    )
}
