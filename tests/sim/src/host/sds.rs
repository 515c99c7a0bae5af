//! A data server's host: the production core, its devices, its connections.

use std::collections::{BTreeMap, BTreeSet};

use mdm_api::control::{PeerRole, Request, Response};
use mdm_api::disk::DiskLabel;
use mdm_api::epoch::{JournalPosition, Nanos};
use mdm_api::erasure::ErasureProgress;
use mdm_api::frame::FrameKind;
use mdm_api::health::DiskHealth;
use mdm_api::ids::{DeviceId, PgId, SdsId, SystemId};
use mdm_api::map::{MapDelta, MapView};
use mdm_api::timing::Timing;
use sds_api::client::{ClientError, ClientReply};
use sds_api::open::OpenMessage;
use sds_node::{
    Action, CommandFailure, CommandId, Event, KnownDevice, MapEvent, Node as DataNode, OpeningTask, Settings,
};
use sds_store::io::{DiskError, DiskOp};
use sds_store::pack::PackTask;
use sds_stripes::image::EncodeTask;

use crate::check::blocks::Unread;
use crate::check::copies::Copy;
use crate::clock::{MS, Time};
use crate::core::{Core, Input};
use crate::disk::{Disk, Finished, Image};
use crate::host::control::{Control, Received};
use crate::host::erasure::{self, Erasure};
use crate::host::links::{Links, joined, opening};
use crate::host::stored_map::StoredMap;
use crate::layouts::Layouts;
use crate::marks::Marks;
use crate::net::{ConnId, Frame, NodeId, Port, Signal};
use crate::rng::Rng;

/// A place for a device.
pub struct Slot {
    /// Its path on this host.
    pub path: String,
    /// What is there.
    pub disk: Disk,
    open: Option<DeviceId>,
    erasure: Option<Erasure>,
    /// Operations under way: of which opening, and since when.
    running: BTreeMap<u64, (u32, Option<Nanos>)>,
    openings: u32,
    /// Writes that wait for room.
    without_room: BTreeSet<u64>,
    /// What its server was told last.
    stalled: Option<DiskError>,
    /// What was on it at an earlier time.
    image: Option<Image>,
    /// It is not the device any more that the system knows.
    pub is_lost: bool,
    /// The disk is that of an old machine.
    pub is_borrowed: bool,
    /// What each start of an old machine finds again, until the system has noticed its age. A map has only open counts,
    /// so unheard openings would hide that from a rescue without managers.
    pub pinned: Option<Image>,
    /// It has had errors that pass.
    pub has_erred: bool,
    /// What its disk says about itself.
    pub health: DiskHealth,
}

impl Slot {
    /// A device at a path.
    pub fn new(path: String, disk: Disk) -> Self {
        Self {
            path,
            disk,
            open: None,
            erasure: None,
            running: BTreeMap::new(),
            openings: 0,
            without_room: BTreeSet::new(),
            stalled: None,
            image: None,
            is_lost: false,
            is_borrowed: false,
            pinned: None,
            has_erred: false,
            health: DiskHealth::default(),
        }
    }

    /// Takes an image of its disk.
    pub fn take_image(&mut self) {
        self.image = Some(self.disk.image());
    }

    /// Where the journal ends in its image. `None` without one, or if it cannot be opened.
    pub fn position_of_image(&self) -> Option<JournalPosition> {
        let mut disk = self.disk.duplicate();
        disk.restore(self.image.clone()?);
        Copy::open(&mut disk).ok().map(|copy| copy.opened_at)
    }

    /// Goes back to its image.
    pub fn roll_back(&mut self) {
        if let Some(image) = self.image.take() {
            self.disk.restore(image);
        }
    }

    /// True if somebody has to replace it.
    pub fn is_sick(&self) -> bool {
        let condition = &self.disk.condition;
        condition.fails_writes || condition.full || condition.hangs || self.is_lost
    }

    /// True if its disk takes no more writes, and the end of the faults does not change that.
    pub fn is_dead_for_good(&self) -> bool {
        let condition = &self.disk.condition;
        condition.fails_writes || condition.hangs && !condition.tears
    }

    /// True if it is sick, or will fail at its next flush.
    pub fn is_failing(&self) -> bool {
        self.is_sick() || self.disk.condition.fails_flush
    }

    /// A closed device stays locked until its last operation has ended.
    pub(crate) fn is_closing(&self) -> bool {
        self.open.is_none() && self.disk.is_busy()
    }

    /// True if a write was refused for lack of space, and has not ended since.
    pub fn waits_for_space(&self) -> bool {
        !self.without_room.is_empty()
    }

    /// When the oldest operation has taken too long.
    fn overdue(&self) -> Nanos {
        self.running.values().filter_map(|(_, since)| Some((*since)?.plus_ms(HUNG_MS))).min().unwrap_or(Nanos::NEVER)
    }

    /// What keeps it from answering.
    fn stall(&self, now: Nanos) -> Option<DiskError> {
        if !self.without_room.is_empty() {
            return Some(DiskError::NoSpace);
        }
        (self.overdue() <= now).then_some(DiskError::Hung)
    }

    fn forget(&mut self) {
        self.open = None;
        self.erasure = None;
        self.running.clear();
        self.without_room.clear();
        self.stalled = None;
    }

    /// The device that the process has open here.
    pub fn device(&self) -> Option<DeviceId> {
        self.open
    }
}

/// The oldest operation may take so long before the device counts as stalled.
const HUNG_MS: u64 = 5000;
const COMMAND_MS: u64 = 5000;

/// See the module.
pub struct SdsHost {
    node: NodeId,
    system: SystemId,
    /// Who it is, once added.
    pub id: Option<SdsId>,
    data_node: Option<DataNode>,
    /// Its devices.
    pub slots: Vec<Slot>,
    device_list: Vec<KnownDevice>,
    pub stored_map: StoredMap,
    control: Option<Control>,
    links: Option<Links>,
    rng: Rng,
    next_heartbeat: Nanos,
    /// [`Input::EndOfTurn`] is on its way.
    is_in_turn: bool,
    /// Layers that are being compressed, and how many there were.
    pack_tasks: BTreeMap<u64, (DeviceId, Box<PackTask>)>,
    packs_begun: u64,
    /// The same for batches that are being encoded.
    encode_tasks: BTreeMap<u64, (DeviceId, PgId, Box<EncodeTask>)>,
    encodings_begun: u64,
    /// The same for the tasks of openings.
    opening_tasks: BTreeMap<u64, OpeningTask>,
    opening_tasks_begun: u64,
    /// How long each of these takes, if not some milliseconds.
    pub opening_task_time: Option<Time>,
    /// What its earlier processes counted.
    seen: Seen,
}

/// What processes of a server counted, over all of their lives.
#[derive(Clone, Copy, Debug, Default)]
pub struct Seen {
    /// Blocks that were bad where they were read.
    pub bad_blocks: u64,
    /// Of these, blocks that were repaired from a peer.
    pub repaired_blocks: u64,
    /// Devices that failed.
    pub device_failures: u64,
    /// Bytes that went to learners.
    pub copied_bytes: u64,
    /// Checkpoints of stores.
    pub checkpoints: u64,
    /// Looks at which a store had units in quarantine.
    pub quarantined: u64,
    /// Pages of shards that were computed from others, found to be bad, and sent to a holder that lacked them.
    pub decoded_pages: u64,
    pub bad_pages: u64,
    pub rebuilt_pages: u64,
    /// Processes that ended while they encoded or rebuilt.
    pub cut_encodings: u64,
}

impl SdsHost {
    /// A host without a server.
    pub fn new(node: NodeId, system: SystemId, slots: Vec<Slot>, rng: Rng) -> Self {
        Self {
            node,
            system,
            id: None,
            data_node: None,
            slots,
            device_list: Vec::new(),
            stored_map: StoredMap::new(node, rng.clone().word()),
            control: None,
            links: None,
            rng,
            next_heartbeat: Nanos(0),
            is_in_turn: false,
            pack_tasks: BTreeMap::new(),
            packs_begun: 0,
            encode_tasks: BTreeMap::new(),
            encodings_begun: 0,
            opening_tasks: BTreeMap::new(),
            opening_tasks_begun: 0,
            opening_task_time: None,
            seen: Seen::default(),
        }
    }

    /// The server, while its process runs.
    pub fn data_node(&self) -> Option<&DataNode> {
        self.data_node.as_ref()
    }

    /// A device that was taken out comes back: its server believes that it is still its own (F32).
    pub fn remember(&mut self, device: DeviceId, slot: usize) {
        let slot = &mut self.slots[slot];
        slot.disk.condition = crate::disk::Condition::default();
        self.device_list.push(KnownDevice { device, path: slot.path.clone() });
    }

    /// The list of known devices is lost: it is found again in the map.
    pub fn forget_devices(&mut self) {
        self.device_list.clear();
    }

    /// What its processes have counted, the present one included.
    pub fn counted(&self) -> Seen {
        let mut seen = self.seen;
        let Some(stats) = self.data_node.as_ref().map(DataNode::stats) else { return seen };
        seen.bad_blocks += stats.bad_blocks;
        seen.repaired_blocks += stats.repaired_blocks;
        seen.device_failures += stats.device_failures;
        seen.copied_bytes += stats.resync_bytes_total;
        for (space, counters) in stats.devices.iter().filter_map(|device| device.store.as_ref()) {
            seen.checkpoints += counters.checkpoints;
            seen.quarantined += u64::from(space.aus_quarantined > 0);
        }
        for counters in self.data_node.iter().flat_map(DataNode::stripes).map(|(_, stripes)| stripes.counters()) {
            seen.decoded_pages += counters.decoded_pages;
            seen.bad_pages += counters.bad_pages;
            seen.rebuilt_pages += counters.rebuilt_pages;
        }
        seen
    }

    /// The process is told to stop. It goes on working until somebody ends it.
    pub fn begin_stop(&mut self, core: &mut Core) {
        self.step(core, Event::Drain);
    }

    /// The process has ended.
    pub fn ended(&mut self, power_lost: bool) {
        self.seen = self.counted();
        self.seen.cut_encodings +=
            u64::from(self.data_node.iter().flat_map(DataNode::stripes).any(|(_, stripes)| stripes.slots() > 0));
        self.data_node = None;
        self.control = None;
        self.links = None;
        self.stored_map.ended();
        self.pack_tasks.clear();
        self.encode_tasks.clear();
        self.opening_tasks.clear();
        for slot in &mut self.slots {
            slot.forget();
            if power_lost {
                slot.disk.power_lost()
            } else {
                slot.disk.process_ended()
            }
            if let Some(image) = slot.pinned.clone() {
                slot.disk.restore(image);
            }
        }
    }

    /// Something happened.
    pub fn input(&mut self, core: &mut Core, input: Input) {
        match input {
            Input::Start => self.start(core),
            Input::Wake => self.wake(core),
            Input::Disk(slot, number) => self.disk_done(core, slot, number),
            Input::Net(conn, signal) => self.signal(core, conn, signal),
            Input::Files => {
                let released = self.stored_map.written(core);
                self.follow(core, released);
            }
            Input::DisksChanged => self.report_disks(core),
            Input::EndOfTurn => self.finish_turn(core),
            Input::Packed(number) => {
                if let Some((device, task)) = self.pack_tasks.remove(&number) {
                    self.step(core, Event::Packed { device, done: Box::new(task.run()) });
                }
            }
            Input::Encoded(number) => {
                if let Some((device, pg, task)) = self.encode_tasks.remove(&number) {
                    self.step(core, Event::Encoded { device, pg, done: Box::new(task.run()) });
                }
            }
            Input::OpeningTask(number) => {
                if let Some(mut task) = self.opening_tasks.remove(&number) {
                    task.run();
                    self.run_node(core, |data_node, now, actions| {
                        data_node.opening_task_done(now, task, actions);
                        data_node.finish_turn(now, actions);
                    });
                }
            }
            Input::Erase(slot) => self.erase_piece(core, slot),
            Input::Saved(_) => {}
        }
        self.arm(core);
    }

    fn arm(&self, core: &mut Core) {
        let (Some(data_node), Some(control), Some(links)) = (&self.data_node, &self.control, &self.links) else {
            return;
        };
        // A server that has stopped leaves its deadlines overdue until it is restarted.
        if core.watch.wants_restart.contains(&self.node) {
            return;
        }
        let now = core.local(self.node);
        let stalls = self.slots.iter().filter(|slot| slot.stalled.is_none());
        let hung = stalls.map(Slot::overdue).min().unwrap_or(Nanos::NEVER);
        let next = [data_node.next_deadline(), control.deadline(now), links.deadline(now), self.next_heartbeat, hung];
        core.arm(self.node, next.into_iter().fold(self.stored_map.store.next_deadline(), Nanos::min));
    }

    fn start(&mut self, core: &mut Core) {
        let Some(id) = self.id else { return };
        let settings = Settings {
            system: self.system,
            sds: id,
            nonce: self.rng.word() | 1,
            seed: self.rng.word(),
            addresses: vec![core.directory.address_of(self.node)],
            journal_bytes: Some(core.plan.journal_bytes),
            scrub_period_ms: core.plan.scrub_period_ms,
            retained_bytes: core.plan.retained_bytes,
            timing: Timing::DEFAULT,
        };
        let data_node = self.data_node.insert(DataNode::new(settings));
        if core.now < core.plan.upgrade_ms * MS {
            data_node.keep_first_format();
        }
        let mut limits = sds_node::WorkLimits::default();
        // The load writes few blocks to each chunk.
        if core.plan.coding.is_on {
            limits.saved_blocks_min = 1;
        }
        if core.plan.tiny_pages {
            limits.slice_layers = 4;
            limits.dirty_pages_max = 4;
            limits.page_layers = 2;
        }
        // Seeds have far fewer groups than it takes to fill the usual limit.
        if core.plan.layouts != Layouts::Striped {
            limits.proposal_batches_max = 1;
        }
        data_node.set_work_limits(limits);
        data_node.set_opening_threads(core.plan.opening_threads);
        if !core.plan.searches_journals {
            data_node.disable_journal_search();
        }
        if !core.plan.fast_writes {
            data_node.disable_fast_writes();
        }
        self.is_in_turn = false;
        let turn = self.rng.index(8);
        self.control = Some(Control::new(self.node, PeerRole::Sds(id), Some(MapView::Sds(id)), true, turn));
        self.links = Some(Links::new(self.node, self.system, id));
        self.next_heartbeat = core.local(self.node);
        let mut devices = self.device_list.clone();
        self.stored_map.start(self.system);
        self.stored_map.store.complete_devices(id, &mut devices);
        self.step(core, Event::Boot { devices });
        self.report_disks(core);
        self.with_control(core, |control, core, _| control.work(core));
    }

    fn wake(&mut self, core: &mut Core) {
        let now = core.local(self.node);
        self.with_control(core, |control, core, received| control.wake(core, received));
        self.store_map(core, MapEvent::Tick);
        self.find_stalled(core);
        self.step(core, Event::Tick);
        self.follow_transport(core);
        if self.next_heartbeat <= now
            && let (Some(data_node), Some(control)) = (&mut self.data_node, &mut self.control)
        {
            self.next_heartbeat = now.plus_ms(Timing::DEFAULT.heartbeat_ms);
            data_node.count_layers(now);
            let mut heartbeat = data_node.heartbeat(now);
            core.marks.hit_if("I45", heartbeat.extra.backlog.layers() > 0);
            core.marks.hit_if("I43", heartbeat.devices.iter().any(|device| device.capacity.packed.bytes > 0));
            core.marks
                .hit_if("I44", heartbeat.devices.iter().any(|device| device.full && device.capacity.thick_bytes > 0));
            heartbeat.paths = core.net.paths.report(core.now, self.node, &core.directory);
            let peers = core.directory.sds_ids.iter().filter(|(_, node)| core.reach[**node].running);
            let lossy = peers.filter_map(|(sds, node)| Some((*sds, core.net.loss_percent(self.node, *node)?)));
            heartbeat.extra.lossy_peers = lossy.collect();
            control.beat(core, &heartbeat);
        }
        if let (Some(data_node), Some(links)) = (&self.data_node, &mut self.links) {
            links.dial(core, data_node);
        }
    }

    /// Tells the server what the checks of its disks find. A disk's path is its serial number.
    fn report_disks(&mut self, core: &mut Core) {
        let known = self.slots.iter().filter(|slot| slot.health != DiskHealth::default());
        let health = known.map(|slot| (slot.path.clone(), slot.health)).collect();
        self.step(core, Event::DiskHealth(health));
        self.labels().into_iter().for_each(|event| self.step(core, event));
        let grown = self.slots.iter().filter(|slot| slot.disk.size() > core.plan.device_bytes);
        let sizes: Vec<_> = grown.filter_map(|slot| Some((slot.open?, slot.disk.size()))).collect();
        sizes.into_iter().for_each(|(device, size_bytes)| self.step(core, Event::DeviceResized { device, size_bytes }));
    }

    /// Only disks that report their health have a serial number.
    fn labels(&self) -> Vec<Event> {
        let known = self.slots.iter().filter(|slot| slot.health != DiskHealth::default());
        let label =
            |slot: &Slot| Some(Event::DeviceLabelled { device: slot.open?, label: DiskLabel::new("", &slot.path, "") });
        known.filter_map(label).collect()
    }

    /// Tells the server which devices have stalled, or answer again.
    fn find_stalled(&mut self, core: &mut Core) {
        let now = core.local(self.node);
        for at in 0..self.slots.len() {
            let slot = &mut self.slots[at];
            let cause = slot.stall(now);
            if slot.stalled != cause {
                slot.stalled = cause;
                core.marks.hit_if("F19", cause == Some(DiskError::Hung));
                if let Some(device) = slot.open {
                    let holds_writes = cause == Some(DiskError::NoSpace);
                    self.step(core, Event::DeviceStalled { device, cause, holds_writes });
                }
            }
        }
    }

    fn disk_done(&mut self, core: &mut Core, at: usize, number: u64) {
        let slot = &mut self.slots[at];
        let done = match slot.disk.finish(core.now, number) {
            Finished::Done(done) => done,
            Finished::Later(after) => return core.later(self.node, after, Input::Disk(at, number)),
            Finished::NoRoom(after) => {
                slot.without_room.insert(number);
                core.later(self.node, after, Input::Disk(at, number));
                return self.find_stalled(core);
            }
            Finished::Never => return,
        };
        slot.without_room.remove(&number);
        let opening = slot.running.remove(&number).map(|(opening, _)| opening);
        let Some(device) = slot.open.filter(|_| opening == Some(slot.openings)) else { return };
        self.step(core, Event::Disk { device, done: vec![done] });
        self.find_stalled(core);
    }

    fn erase_piece(&mut self, core: &mut Core, at: usize) {
        let slot = &mut self.slots[at];
        let Some(erasure) = &mut slot.erasure else { return };
        let (device, progress) = (erasure.target.device, erasure.step(core, &mut slot.disk));
        if matches!(progress, ErasureProgress::Zeroed(_)) {
            core.later(self.node, erasure::PIECE_TIME, Input::Erase(at));
        } else {
            slot.erasure = None;
        }
        self.step(core, Event::Erasure { device, progress });
    }

    fn signal(&mut self, core: &mut Core, conn: ConnId, signal: Signal) {
        if self.control.as_ref().is_some_and(|control| control.owns(conn)) {
            self.with_control(core, |control, core, received| control.signal(core, conn, signal, received));
            return;
        }
        if matches!(signal, Signal::Accepted { port, .. } if port != Port::Data) {
            return core.close(conn, self.node);
        }
        let mut events = Vec::new();
        let (Some(data_node), Some(links)) = (&self.data_node, &mut self.links) else { return };
        links.signal(core, data_node, conn, signal, &mut events);
        events.into_iter().for_each(|event| self.step(core, event));
    }

    fn store_map(&mut self, core: &mut Core, event: MapEvent) {
        let released = self.stored_map.step(core, event);
        self.follow(core, released);
    }

    fn follow(&mut self, core: &mut Core, deltas: Vec<MapDelta>) {
        for delta in deltas {
            self.step(core, Event::Delta(delta));
            self.follow_transport(core);
        }
    }

    fn follow_transport(&mut self, core: &mut Core) {
        let mut events = Vec::new();
        let (Some(data_node), Some(links)) = (&self.data_node, &mut self.links) else { return };
        links.follow(core, data_node, &mut events);
        events.into_iter().for_each(|event| self.step(core, event));
    }

    fn with_control(&mut self, core: &mut Core, work: impl FnOnce(&mut Control, &mut Core, &mut Vec<Received>)) {
        let Some(control) = &mut self.control else { return };
        let mut received = Vec::new();
        work(control, core, &mut received);
        for received in received {
            match received {
                Received::Delta(delta) => self.store_map(core, MapEvent::Delta(delta)),
                Received::Time(wall_s) => self.step(core, Event::ManagerTime { wall_s }),
                Received::Probe(servers) => self.step(core, Event::ProbePeers(servers)),
                Received::Connected => self.step(core, Event::ManagerConnected),
                Received::Lost => self.step(core, Event::ManagerLost),
                Received::Answer(key, answer) => {
                    let result = match answer {
                        Some(Ok(Response::Command(answer))) => Ok(answer),
                        Some(Ok(_)) | None => Err(CommandFailure::Unknown),
                        Some(Err(error)) => Err(CommandFailure::Refused(error)),
                    };
                    self.step(core, Event::CommandDone { id: CommandId(key), result });
                }
            }
        }
    }

    fn step(&mut self, core: &mut Core, event: Event) {
        if core.plan.turn_time == 0 {
            return self.run_node(core, |data_node, now, actions| data_node.step(now, event, actions));
        }
        if self.data_node.is_some() && !std::mem::replace(&mut self.is_in_turn, true) {
            core.later(self.node, core.plan.turn_time, Input::EndOfTurn);
        }
        self.run_node(core, |data_node, now, actions| data_node.handle(now, event, actions));
    }

    fn finish_turn(&mut self, core: &mut Core) {
        self.is_in_turn = false;
        self.run_node(core, DataNode::finish_turn);
    }

    fn run_node(&mut self, core: &mut Core, step: impl FnOnce(&mut DataNode, Nanos, &mut Vec<Action>)) {
        let Some(data_node) = &mut self.data_node else { return };
        let mut actions = Vec::new();
        step(data_node, core.local(self.node), &mut actions);
        core.watch.check_server(core.now, self.node, data_node, &mut core.marks);
        if let Err(text) = core.watch.shard_orders.check(core.now, data_node, &actions) {
            core.watch.fail(core.now, text);
        }
        if data_node.report_is_due() {
            self.next_heartbeat = core.local(self.node);
        }
        self.carry_out(core, actions);
        while let Some(task) = self.data_node.as_mut().and_then(DataNode::take_opening_task) {
            self.opening_tasks_begun += 1;
            self.opening_tasks.insert(self.opening_tasks_begun, task);
            let takes = self.opening_task_time.unwrap_or_else(|| MS << self.rng.below(5));
            core.later(self.node, takes, Input::OpeningTask(self.opening_tasks_begun));
        }
    }

    fn carry_out(&mut self, core: &mut Core, actions: Vec<Action>) {
        let mut events = Vec::new();
        for action in actions {
            let (Some(data_node), Some(links), Some(control)) = (&self.data_node, &mut self.links, &mut self.control)
            else {
                return;
            };
            match action {
                Action::OpenDevice { device, path } => {
                    // Nobody waits for the answer to `device replace`, which names the new device.
                    if let Some(slot) = self.slots.iter().position(|slot| slot.path == path) {
                        core.directory.devices.entry(device).or_insert((self.node, slot));
                    }
                    events.extend(core.plan.discards.then_some(Event::DeviceDiscards { device }));
                    let opened = self.open(device, &path);
                    events.extend(self.labels().into_iter().chain([opened]));
                }
                Action::CloseDevice { device } => self.close(device),
                Action::EraseDevice { disk, path } => {
                    match self.slots.iter().position(|slot| slot.path == path && slot.open.is_none()) {
                        Some(at) => {
                            self.slots[at].erasure = Some(Erasure::new(disk));
                            core.later(self.node, erasure::PIECE_TIME, Input::Erase(at));
                        }
                        None => events.push(Event::Erasure { device: disk.device, progress: ErasureProgress::Failed }),
                    }
                }
                Action::Disk { device, requests } => self.submit(core, device, requests),
                Action::Pack { device, task } => {
                    self.packs_begun += 1;
                    self.pack_tasks.insert(self.packs_begun, (device, task));
                    core.later(self.node, MS << self.rng.below(7), Input::Packed(self.packs_begun));
                }
                Action::Encode { device, pg, task } => {
                    self.encodings_begun += 1;
                    self.encode_tasks.insert(self.encodings_begun, (device, pg, task));
                    core.later(self.node, MS << self.rng.below(7), Input::Encoded(self.encodings_begun));
                }
                Action::SaveDeviceList(devices) => self.device_list = devices,
                Action::Command { id, command } => {
                    let request_id = u128::from(self.rng.word()) << 64 | u128::from(self.rng.word()) | 1;
                    control.ask(core, id.0, Request::Daemon { request_id, command }, COMMAND_MS);
                }
                Action::FollowAnew => control.follow_anew(core),
                Action::ConnectPeer { sds, addresses } => links.want(core, data_node, sds, addresses, &mut events),
                Action::DisconnectPeer { sds } => links.unwant(core, sds),
                Action::SendPeer { sds, frame } => links.send_peer(core, sds, &frame),
                Action::SendPeerBatch { sds, batch } => links.send_batch(core, sds, &batch),
                Action::Opened { connection, request, handle, proof } => {
                    core.send(ConnId(connection), self.node, opening(&OpenMessage::Opened { request, handle, proof }));
                }
                Action::OpenRefused { connection, request, code, text } => {
                    core.send(
                        ConnId(connection),
                        self.node,
                        opening(&OpenMessage::OpenRefused { request, code, text }),
                    );
                }
                Action::Reply { connection, reply } => {
                    note_reply(&reply, &mut core.marks);
                    let pg = links.answered(ConnId(connection), reply.tag);
                    if let (Err(ClientError::Medium), Some(pg)) = (&reply.result, pg) {
                        core.watch.unread.extend(unread(data_node, pg));
                    }
                    let mut header = Vec::new();
                    reply.encode_header(&mut header);
                    let frame = Frame::new(FrameKind::ClientReply, header, joined(reply.payload()));
                    core.send(ConnId(connection), self.node, frame);
                }
                Action::CloseClient { connection, text } => {
                    let node = self.node;
                    core.trace.line(core.now, || format!("sds@{node}: closes a client: {text}"));
                    links.close_client(core, ConnId(connection), &mut events);
                }
                // Nobody asks by a message here: see `faults::majority`.
                Action::Recollect(_) => {}
                Action::FallSilent { for_ms } => core.watch.wants_silence.push((self.node, for_ms)),
                Action::Notice(notice) => {
                    let node = self.node;
                    core.trace.line(core.now, || format!("sds@{node}: {notice}"));
                }
                Action::Stop { reason } => {
                    let node = self.node;
                    core.trace.line(core.now, || format!("sds@{node} stops: {reason}"));
                    core.watch.wants_restart.push(self.node);
                    return;
                }
            }
        }
        events.into_iter().for_each(|event| self.step(core, event));
    }

    fn open(&mut self, device: DeviceId, path: &str) -> Event {
        let result = match self.slots.iter_mut().find(|slot| slot.path == path) {
            None => Err(format!("there is no {path}: correct the path")),
            Some(slot) if slot.open.is_some() || slot.erasure.is_some() || slot.is_closing() => {
                Err(format!("{path} is in use"))
            }
            // The real server reads a block when it opens a device.
            Some(slot) if slot.disk.condition.read_errs => Err(format!("reading {path}: input/output error")),
            Some(slot) => {
                slot.open = Some(device);
                slot.openings += 1;
                Ok(slot.disk.size())
            }
        };
        Event::DeviceOpened { device, result }
    }

    fn close(&mut self, device: DeviceId) {
        let is_erased = |slot: &Slot| slot.erasure.as_ref().is_some_and(|erasure| erasure.target.device == device);
        for slot in self.slots.iter_mut().filter(|slot| slot.open == Some(device) || is_erased(slot)) {
            slot.forget();
        }
    }

    fn submit(&mut self, core: &mut Core, device: DeviceId, requests: Vec<sds_store::io::DiskRequest>) {
        let now = core.local(self.node);
        let Some(at) = self.slots.iter().position(|slot| slot.open == Some(device)) else { return };
        let slot = &mut self.slots[at];
        slot.disk.condition.seeks = core.plan.hard_disks;
        for request in requests {
            // A discard never stalls a device.
            let since = if matches!(request.op, DiskOp::Discard { .. }) { None } else { Some(now) };
            let (number, takes) = slot.disk.begin(request);
            slot.running.insert(number, (slot.openings, since));
            if let Some(takes) = takes {
                let takes = if since.is_some() { slot.disk.in_turn(core.now, takes) } else { takes };
                core.later(self.node, takes, Input::Disk(at, number));
            }
        }
    }

    /// The path of each open device, for whoever damages or replaces it.
    pub fn open_devices(&self) -> impl Iterator<Item = (usize, DeviceId)> {
        self.slots.iter().enumerate().filter_map(|(at, slot)| Some((at, slot.open?)))
    }
}

/// Who was in sync, as far as the primary knows, when it gave a block up.
fn unread(data_node: &DataNode, pg: PgId) -> Option<Unread> {
    let (_, device, replica) = data_node.leaders().find(|(led, ..)| *led == pg)?;
    Some(Unread { pg, device, isr: replica.config()?.isr.clone() })
}

/// Rows that an answer to a client is an example of.
fn note_reply(reply: &ClientReply, marks: &mut Marks) {
    match &reply.result {
        Err(ClientError::WrongPrimary(_)) => marks.hit("F12"),
        Err(ClientError::Medium) => marks.hit("F16"),
        Err(ClientError::NoSpace) => {
            marks.hit("F20");
            marks.hit("I24");
        }
        _ => {}
    }
}
