//! Faults: drawn, carried out, and ended.

use std::collections::{BTreeMap, BTreeSet};

use mdm_api::command::{AdminCommand, ObjectRef};
use mdm_api::epoch::Revision;
use mdm_api::ids::{DeviceId, SdcId, VolumeId};
use mdm_api::model::{RebuildSpeed, Transport};
use mdm_raft::StoreId;

use crate::check::stripes::is_whole;
use crate::clock::{MS, SECOND, Time};
use crate::cluster::map_command;
use crate::core::What;
use crate::disk::Disk;
use crate::host::Host;
use crate::host::sds::SdsHost;
use crate::host::stored_map::SystemDisk;
use crate::net::NodeId;
use crate::plan::Fault;
use crate::rng::{Rng, mix};
use crate::world::World;

pub mod capacity;
mod clocks;
pub mod coding;
mod devices;
mod disasters;
mod evacuation;
mod file_systems;
pub(crate) mod flapping;
mod guests;
pub(crate) mod hardware;
mod limits;
mod majority;
mod members;
pub(crate) mod nvme;
mod old_pages;
mod passing_errors;
mod rollbacks;
pub(crate) mod rooms;
mod sequences;
mod slowness;
pub(crate) mod snapshots;
mod trash;

use guests::Guest;
use limits::Limits;
use majority::Loss;
use members::Successor;
use old_pages::Memory;
use rollbacks::Rollbacks;
use sequences::Electors;
use snapshots::Taken;

/// Faults at a time; a world in which everything is broken for ever tests nothing.
const ACTIVE_MAX: usize = 6;
/// A fault that waits for its moment is tried as often, and so long after.
const TRIES_MAX: u64 = 16;
const TRY_AGAIN: Time = 500 * MS;
/// A device that was damaged is found, and replaced in all groups, within this.
const DAMAGE_IS_FOUND: Time = 8 * SECOND;

/// What ends a fault, or goes on with it.
#[derive(Clone, Debug)]
enum Undo {
    Start(NodeId),
    Power(NodeId),
    Resume(NodeId),
    Links(Vec<(NodeId, NodeId)>),
    Disk(NodeId, usize),
    Stall,
    Blackout(NodeId),
    ResumePool,
    Errors(Vec<(NodeId, usize)>),
    ClearErrors,
    Files(NodeId),
    ManagerDisk(NodeId),
    Flap(NodeId),
    FaultSet(usize),
    Grow(DeviceId),
    Health(NodeId, usize),
    SystemDisk(NodeId),
    Map(VolumeId, SdcId),
    Lift(VolumeId),
    Crash(NodeId),
    Restart(NodeId),
    TargetMaintenance(NodeId),
    Cut(Vec<(NodeId, NodeId)>, Time),
    Unmap,
    Copies,
    Speed,
    Keep(DeviceId),
    Wipe(Electors),
    LeaveBehind(NodeId, NodeId),
    Lose(NodeId, Vec<(NodeId, NodeId)>),
}

/// What is broken, and what is to break.
pub struct Faults {
    /// Where the fault at hand draws from: each has a source of its own.
    rng: Rng,
    pace: Rng,
    seed: u64,
    /// Faults that were drawn.
    pub drawn: u64,
    tries: u64,
    memory: Memory,
    /// Faults that do not happen, by their number.
    pub skip: BTreeSet<u64>,
    active: BTreeMap<u64, Undo>,
    next: u64,
    is_over: bool,
    unmaps: BTreeMap<u64, (VolumeId, SdcId)>,
    limits: Limits,
    /// Volumes that were limited, whether or not they are still.
    limited: BTreeSet<VolumeId>,
    /// Servers whose link flaps, and how many more times.
    flapping: BTreeMap<NodeId, u64>,
    guests: Vec<Guest>,
    snapshots: Vec<Taken>,
    next_snapshot: Time,
    successor: Option<Successor>,
    loss: Option<Loss>,
    rollbacks: Rollbacks,
    /// A server that has two machines, and the disks of the one that is off.
    old_machine: Option<(NodeId, Vec<Disk>)>,
    is_old_machine_on: bool,
    /// The revision at which the volumes of the load were there and mapped.
    set_up_at: Revision,
    /// How often each kind was carried out.
    pub counts: BTreeMap<Fault, u64>,
}

pub(crate) fn speed_command(speed: RebuildSpeed) -> AdminCommand {
    let (storage_pool, rebuild) = (ObjectRef("pool".to_owned()), Some(speed));
    AdminCommand::SetStoragePool { storage_pool, copies: 0, min_isr: 0, rebuild }
}

impl Faults {
    /// None yet.
    pub fn new(mut rng: Rng) -> Self {
        let (pace, seed) = (rng.fork(), rng.word());
        let (drawn, skip) = (0, BTreeSet::new());
        Self {
            rng,
            pace,
            seed,
            drawn,
            tries: 0,
            memory: Memory::default(),
            skip,
            active: BTreeMap::new(),
            next: 0,
            is_over: true,
            set_up_at: Revision(0),
            unmaps: BTreeMap::new(),
            limits: Limits::new(),
            limited: BTreeSet::new(),
            flapping: BTreeMap::new(),
            guests: Vec::new(),
            snapshots: Vec::new(),
            next_snapshot: 0,
            successor: None,
            loss: None,
            rollbacks: Rollbacks::default(),
            old_machine: None,
            is_old_machine_on: false,
            counts: BTreeMap::new(),
        }
    }
}

impl World {
    /// From now on things break.
    pub fn begin_faults(&mut self) {
        self.faults.is_over = false;
        self.faults.set_up_at = self.state().map(|state| state.revision()).unwrap_or_default();
        self.take_first_images();
        self.core.schedule(self.core.now, What::Fault);
    }

    /// The next fault.
    pub fn fault(&mut self) {
        if self.faults.is_over {
            return;
        }
        self.confirm_unmaps();
        self.confirm_limits();
        self.remember_journals();
        self.set_clocks();
        if self.faults.active.len() >= ACTIVE_MAX {
            return self.core.schedule(self.core.now + SECOND, What::Fault);
        }
        let number = self.faults.drawn;
        self.faults.rng = Rng::new(mix(self.faults.seed ^ number));
        let fault = *self.faults.rng.pick(&self.core.plan.faults.clone());
        if self.faults.tries < TRIES_MAX && !self.faults.skip.contains(&number) && !self.is_moment_of(fault) {
            // Nothing else comes meanwhile.
            self.faults.tries += 1;
            return self.core.schedule(self.core.now + TRY_AGAIN, What::Fault);
        }
        (self.faults.drawn, self.faults.tries) = (number + 1, 0);
        let comes_alone = fault.destroys() && !self.core.plan.damage_anytime;
        let is_too_much = comes_alone && !self.is_recovered();
        if !self.faults.skip.contains(&number) && !is_too_much && self.carry_out(fault) {
            self.core.trace.line(self.core.now, || format!("fault {number} is done: {fault:?}"));
            *self.faults.counts.entry(fault).or_default() += 1;
            self.mark();
        }
        let mut pause = self.faults.pace.around(self.core.plan.fault_every) + MS;
        if comes_alone {
            pause += DAMAGE_IS_FOUND; // one copy is lost: what comes next must find it noticed
        }
        self.core.schedule(self.core.now + pause, What::Fault);
    }

    /// How long a fault lasts: mostly short, sometimes long.
    fn duration(&mut self) -> Time {
        let mean = *self.faults.rng.pick(&[100 * MS, 700 * MS, 2 * SECOND, 6 * SECOND]);
        self.faults.rng.around(mean).min(15 * SECOND) + MS
    }

    fn until(&mut self, undo: Undo) {
        let duration = self.duration();
        self.undo_after(duration, undo);
    }

    fn undo_after(&mut self, duration: Time, undo: Undo) {
        self.faults.next += 1;
        let number = self.faults.next;
        self.faults.active.insert(number, undo);
        self.core.schedule(self.core.now + duration, What::EndFault(number));
    }

    pub fn end_fault(&mut self, number: u64) {
        if let Some(undo) = self.faults.active.remove(&number) {
            self.undo(undo);
        }
    }

    fn undo(&mut self, undo: Undo) {
        match undo {
            Undo::Start(node) => self.start(node),
            Undo::Power(node) => self.power_on(node),
            Undo::Resume(node) => self.resume(node),
            Undo::Links(links) => {
                for (from, to) in links {
                    let link = self.core.net.link(from, to);
                    (link.slowness, link.loss_ppm) = (1, 0);
                    if link.cut {
                        self.core.with_net(|net, now, out| net.heal(now, from, to, out));
                    }
                }
            }
            Undo::Disk(node, slot) => {
                if let Some(host) = self.sds(node) {
                    let condition = &mut host.slots[slot].disk.condition;
                    (condition.slowness, condition.apply_slowness, condition.read_errors_ppm) = (1, 1, 0);
                }
            }
            Undo::Restart(node) => {
                self.crash(node, false);
                self.start(node);
            }
            Undo::TargetMaintenance(node) => {
                let end = self.change_target(node, mdm_api::nvme::TargetChange::EndMaintenance);
                self.operator().command(end);
            }
            Undo::Stall => self.unstall(),
            Undo::Blackout(late) => self.continue_blackout(late),
            Undo::ResumePool => {
                let resume = self.resume_command("pool".into());
                self.operator().command(resume);
            }
            Undo::Errors(disks) => self.end_errors(&disks),
            Undo::ClearErrors => self.clear_errors_early(),
            // The rest of a sequence does not come if faults end before.
            Undo::Crash(_) | Undo::Cut(..) | Undo::Unmap if self.faults.is_over => {}
            Undo::Crash(node) => {
                self.crash_node(node);
            }
            Undo::Cut(links, duration) => {
                self.cut_for(links, duration);
            }
            Undo::Unmap => {
                self.unmap();
            }
            Undo::Copies => {
                let (copies, min_isr) = (self.core.plan.copies, self.core.plan.min_isr);
                self.set_copies(copies, min_isr);
            }
            Undo::Speed => self.set_speed(RebuildSpeed::Gentle),
            Undo::Keep(device) => self.keep(device),
            Undo::Wipe(electors) => self.wipe_elector(electors),
            Undo::LeaveBehind(client, server) => self.leave_behind(client, server),
            Undo::Lose(survivor, links) => drop(self.lose(survivor, links)),
            Undo::SystemDisk(node) => self.set_system_disk(node, SystemDisk::Well),
            Undo::Files(node) => {
                if let Host::Mdm(host) = &mut self.hosts[node] {
                    host.slowness = 1;
                }
            }
            Undo::Health(node, slot) => self.change_disk(node, slot, |slot| slot.health = Default::default()),
            Undo::Grow(_) if self.faults.is_over => {}
            Undo::Grow(device) => {
                self.operator().command(AdminCommand::GrowDevice { device: ObjectRef(device.to_string()), to: None });
            }
            Undo::FaultSet(server) => drop(self.operator().command(hardware::set_fault_set(server, false))),
            Undo::Flap(node) => self.link_down(node),
            Undo::ManagerDisk(node) => self.repair_manager_disk(node),
            Undo::Map(volume, sdc) => {
                self.operator().command(map_command(volume, sdc));
            }
            Undo::Lift(volume) => self.lift(volume),
        }
    }

    /// Ends all faults and mends what can be mended.
    pub fn heal(&mut self) {
        self.faults.is_over = true;
        self.core.trace.line(self.core.now, || "all faults end".to_owned());
        self.faults.flapping.clear();
        for (_, undo) in std::mem::take(&mut self.faults.active) {
            self.undo(undo);
        }
        self.core.net.flips = 0;
        self.correct_clocks();
    }

    /// True while an unmapping has no answer yet.
    pub fn unmaps_are_under_way(&self) -> bool {
        self.faults.unmaps.keys().any(|number| self.answer(*number).is_none())
    }

    /// I17: once an unmapping was answered nothing of the client takes effect.
    pub fn confirm_unmaps(&mut self) {
        for (number, (volume, sdc)) in self.faults.unmaps.clone() {
            let Some(answer) = self.take_answer(number) else { continue };
            self.faults.unmaps.remove(&number);
            if matches!(answer, Some(Ok(_))) {
                self.core.watch.fence(&mut self.core.history, volume, sdc);
                self.core.marks.hit("F26");
                self.core.marks.hit("I17");
            }
            if !self.faults.is_over {
                self.undo_after(200 * MS, Undo::Map(volume, sdc));
            }
        }
    }

    fn sds(&mut self, node: NodeId) -> Option<&mut SdsHost> {
        match &mut self.hosts[node] {
            Host::Sds(host) => Some(host),
            _ => None,
        }
    }

    fn pick(&mut self, nodes: &[NodeId]) -> NodeId {
        *self.faults.rng.pick(nodes)
    }

    fn everybody(&self) -> Vec<NodeId> {
        let directory = &self.core.directory;
        [&directory.mdm_nodes[..], &directory.sds_nodes, &directory.sdc_nodes, &directory.sdt_nodes()].concat()
    }

    /// False if it makes no sense now.
    fn carry_out(&mut self, fault: Fault) -> bool {
        self.core.trace.line(self.core.now, || format!("fault: {fault:?}"));
        let directory = self.core.directory.clone();
        let everybody = self.everybody();
        match fault {
            Fault::CrashSds => self.crash_one(&directory.sds_nodes),
            Fault::CrashMdm => self.crash_one(&directory.mdm_nodes),
            Fault::CrashSdc => self.crash_one(&directory.sdc_nodes),
            Fault::PowerOne => {
                let node = self.pick(&everybody);
                let plan = self.core.plan.clone();
                everybody
                    .into_iter()
                    .filter(|other| plan.machine_of(*other) == plan.machine_of(node))
                    .for_each(|other| self.cut_power(other));
                true
            }
            Fault::PowerAll => {
                self.core.marks.hit("F5");
                let with_clients = self.faults.rng.one_in(2);
                for node in everybody {
                    if with_clients || !directory.sdc_nodes.contains(&node) {
                        self.cut_power(node);
                    }
                }
                true
            }
            Fault::Pause | Fault::Freeze => {
                let node = self.pick(&everybody);
                if !self.core.reach[node].running || self.core.reach[node].paused {
                    return false;
                }
                if fault == Fault::Freeze {
                    self.freeze(node)
                } else {
                    self.pause(node)
                }
                self.until(Undo::Resume(node));
                true
            }
            Fault::Cut => {
                let links = self.pair(true);
                self.cut(links)
            }
            Fault::CutOneWay => {
                let links = self.pair(false);
                self.core.marks.hit("F10");
                self.cut(links)
            }
            Fault::Isolate => {
                let node = self.pick(&everybody);
                let chance = self.faults.rng.between(1, 3);
                let mut links = Vec::new();
                for other in everybody.into_iter().filter(|other| *other != node) {
                    if self.faults.rng.below(3) < chance {
                        links.extend([(node, other), (other, node)]);
                    }
                }
                self.cut(links)
            }
            Fault::Swizzle => {
                for node in everybody.clone() {
                    if self.faults.rng.one_in(2) {
                        let others = everybody.iter().copied().filter(|other| *other != node);
                        let links = others.flat_map(|other| [(node, other), (other, node)]).collect();
                        self.cut(links);
                    }
                }
                true
            }
            Fault::Reset | Fault::HalfOpen => self.disturb(&everybody, fault == Fault::HalfOpen),
            Fault::SlowLink | Fault::LossyLink => {
                let links = self.pair(true);
                let (slowness, loss) = (self.faults.rng.between(5, 500), self.faults.rng.between(10_000, 400_000));
                for (from, to) in &links {
                    let link = self.core.net.link(*from, *to);
                    match fault {
                        Fault::SlowLink => link.slowness = slowness,
                        _ => link.loss_ppm = loss,
                    }
                }
                self.core.watch.slowed.extend(links.iter().flat_map(|(from, to)| [*from, *to]));
                self.core.marks.hit("F10");
                self.until(Undo::Links(links));
                true
            }
            Fault::FlipBit => {
                self.core.net.flips += 1;
                true
            }
            Fault::WipeMdm => self.wipe_member(),
            Fault::Reject => self.reject(),
            Fault::RotDuringAbsence => self.rot_during_absence(),
            Fault::TornBlackout => self.begin_torn_blackout(),
            Fault::CutFromMembers => self.cut_from_members(),
            Fault::AloneWithClient => self.alone_with_client(),
            Fault::UnmapWhileCut => self.unmap_while_cut(),
            Fault::LoseAnswers => self.lose_answers(),
            Fault::LagAndWipe => self.lag_and_wipe(),
            Fault::LateNews => self.late_news(),
            Fault::StaleHost => self.stale_host(),
            Fault::LatePackets => self.late_packets(),
            Fault::Unmap => self.unmap(),
            Fault::Guest => self.invite(false),
            Fault::FillPool => self.invite(true),
            Fault::Snapshot => self.snapshot(),
            Fault::Limit => self.limit(),
            Fault::Pack => self.change_compression(),
            Fault::Thick => self.change_provisioning(),
            Fault::Code => self.change_scheme(),
            Fault::MoveServer => self.move_server(),
            Fault::Silence | Fault::Full => self.stall(fault),
            Fault::PassingErrors => self.begin_errors(),
            Fault::ReplaceMember => self.replace_member(),
            Fault::Evacuate => self.evacuate(),
            Fault::LoseMajority => self.lose_majority(),
            Fault::FailSystemDisk => self.fail_system_disk(),
            Fault::RotateKey => {
                let domain = self.state().and_then(|state| state.protection_domains().keys().next().copied());
                let at_once = self.faults.rng.one_in(2);
                let Some(domain) = domain else { return false };
                let protection_domain = ObjectRef(domain.to_string());
                self.operator().command(AdminCommand::RotateDomainKey { protection_domain, at_once });
                true
            }
            Fault::Resize => {
                let volume = *self.faults.rng.pick(&directory.volumes);
                let size_bytes = (self.core.plan.chunks + self.faults.rng.below(4)) << 20;
                if (size_bytes >> 20).is_multiple_of(2) {
                    return self.fill_file_system(volume, size_bytes);
                }
                let volume = ObjectRef(volume.to_string());
                self.operator().command(AdminCommand::ResizeVolume { volume, size_bytes });
                true
            }
            Fault::Protect => {
                let transport = *self.faults.rng.pick(&[Transport::Crc, Transport::Signed, Transport::Signed]);
                let protection_domain = ObjectRef("pd".to_owned());
                self.operator().command(AdminCommand::SetTransport { protection_domain, transport });
                true
            }
            Fault::Maintain => {
                let node = self.pick(&directory.sds_nodes);
                let place = directory.sds_nodes.iter().position(|other| *other == node).unwrap_or_default();
                let sds = ObjectRef(format!("sds{place}"));
                let (for_s, protected) = (self.faults.rng.between(1, 20), self.faults.rng.one_in(2));
                self.operator().command(AdminCommand::MaintainSds { sds, for_s, protected });
                // Some do not wait for the answer.
                let pause = *self.faults.rng.pick(&[10 * MS, 500 * MS, 3 * SECOND]);
                self.undo_after(pause, Undo::Crash(node));
                true
            }
            Fault::Copies => {
                let min_isr = *self.faults.rng.pick(&[0, 1, 2]);
                let copies = if self.core.plan.rooms.is_some() && self.faults.rng.one_in(2) { 4 } else { 3 };
                self.set_copies(copies, min_isr);
                self.until(Undo::Copies);
                true
            }
            Fault::Speed => {
                let speed = *self.faults.rng.pick(&[RebuildSpeed::Fast, RebuildSpeed::Paused]);
                self.set_speed(speed);
                self.until(Undo::Speed);
                true
            }
            Fault::Rehearse => {
                let place = self.faults.rng.index(directory.sds_nodes.len());
                self.operator().command(AdminCommand::RehearseFailure { sds: ObjectRef(format!("sds{place}")) });
                true
            }
            Fault::ForgetDevices => {
                let node = self.pick(&directory.sds_nodes);
                self.sds(node).map(SdsHost::forget_devices).is_some()
            }
            Fault::SlowDisk => {
                self.core.marks.hit("F19");
                let slowness = *self.faults.rng.pick(&[5, 50, 300]);
                let node = self.pick(&[&directory.sds_nodes[..], &directory.mdm_nodes].concat());
                self.slow_disk(node, slowness)
            }
            Fault::LoseRoom | Fault::CutRoom | Fault::SplitData | Fault::MaintainRoom => self.strike_room(fault),
            Fault::BadHealth => self.report_bad_health(),
            Fault::BadDiscards => self.spoil_discards(),
            Fault::NvmeHost => self.disturb_nvme_path(),
            Fault::GrowDisk => self.grow_disk(),
            Fault::ShareFaultSet => self.join_fault_set(),
            Fault::Flap => {
                let (node, times) = (self.pick(&directory.sds_nodes), self.faults.rng.between(3, 5));
                self.flap(node, times)
            }
            Fault::HangManagerDisk => {
                let node = self.pick(&directory.mdm_nodes);
                self.until(Undo::ManagerDisk(node));
                self.hang_manager_disk(node)
            }
            _ => self.damage(fault),
        }
    }

    /// Stops servers that rehearse a failure, for as long as they want.
    pub fn silence_servers(&mut self) {
        for (node, for_ms) in std::mem::take(&mut self.core.watch.wants_silence) {
            if self.core.reach[node].running && !self.core.reach[node].paused {
                self.pause(node);
                self.undo_after(for_ms * MS, Undo::Resume(node));
            }
        }
    }

    fn set_copies(&mut self, copies: u8, min_isr: u8) {
        self.operator().command(coding::copies_command(copies, min_isr));
    }

    fn set_speed(&mut self, speed: RebuildSpeed) {
        self.operator().command(speed_command(speed));
    }

    /// A pause and its end may both have waited for a leader, and then have been carried out in the other order.
    pub fn resume_rebuilds(&mut self) -> Result<(), String> {
        let pools = self.state().into_iter().flat_map(|state| state.storage_pools().values());
        if pools.map(|pool| pool.rebuild_speed()).any(|speed| speed == RebuildSpeed::Paused) {
            crate::cluster::command(self, speed_command(RebuildSpeed::Gentle))?;
        }
        Ok(())
    }

    fn crash_one(&mut self, nodes: &[NodeId]) -> bool {
        let node = self.pick(nodes);
        self.crash_node(node)
    }

    fn crash_node(&mut self, node: NodeId) -> bool {
        if !self.core.reach[node].running {
            return false;
        }
        self.crash(node, false);
        self.until(Undo::Start(node));
        true
    }

    /// A member's log is wiped, and it comes back under its old id. At most one in a run: what the others acknowledged must
    /// have a majority without it.
    fn wipe_member(&mut self) -> bool {
        let members = self.core.directory.mdm_nodes.clone();
        let is_wiped = |node: &NodeId| matches!(&self.hosts[*node], Host::Mdm(host) if host.is_wiped);
        let all_run = members.iter().all(|node| self.core.reach[*node].running);
        let is_calm = self.faults.loss.is_none() && self.faults.active.is_empty();
        if members.len() < 3 || !all_run || members.iter().any(is_wiped) || !is_calm {
            return false;
        }
        let node = self.pick(&members);
        self.wipe_log(node);
        self.until(Undo::Start(node));
        true
    }

    fn wipe_log(&mut self, node: NodeId) {
        let store = StoreId(self.faults.rng.word());
        self.crash(node, false);
        if let Host::Mdm(host) = &mut self.hosts[node] {
            host.wipe(store);
            host.is_wiped = true;
        }
    }

    fn cut_power(&mut self, node: NodeId) {
        if self.core.reach[node].powered {
            self.crash(node, true);
            self.until(Undo::Power(node));
        }
    }

    fn pair(&mut self, both_ways: bool) -> Vec<(NodeId, NodeId)> {
        let everybody = self.everybody();
        let left = self.pick(&everybody);
        let others: Vec<NodeId> = everybody.into_iter().filter(|other| *other != left).collect();
        let right = self.pick(&others);
        if both_ways { vec![(left, right), (right, left)] } else { vec![(left, right)] }
    }

    fn cut(&mut self, links: Vec<(NodeId, NodeId)>) -> bool {
        let duration = self.duration();
        self.cut_for(links, duration)
    }

    fn cut_for(&mut self, links: Vec<(NodeId, NodeId)>, duration: Time) -> bool {
        for (from, to) in &links {
            self.core.with_net(|net, now, out| net.cut(now, *from, *to, out));
        }
        self.core.trace.line(self.core.now, || format!("cut {links:?}"));
        self.undo_after(duration, Undo::Links(links));
        true
    }

    fn disturb(&mut self, nodes: &[NodeId], half: bool) -> bool {
        let node = self.pick(nodes);
        let conns = self.core.net.conns_of(node);
        if conns.is_empty() {
            return false;
        }
        let conn = *self.faults.rng.pick(&conns);
        self.core.with_net(|net, now, out| net.disturb(now, conn, half, out));
        true
    }

    fn unmap(&mut self) -> bool {
        let mappings = self.core.directory.mappings.clone();
        let (volume, sdc) = *self.faults.rng.pick(&mappings);
        if self.faults.unmaps.values().any(|under_way| *under_way == (volume, sdc)) {
            return false;
        }
        let command =
            AdminCommand::UnmapVolume { volume: ObjectRef(volume.to_string()), sdc: Some(ObjectRef(sdc.to_string())) };
        let number = self.operator().command(command);
        self.faults.unmaps.insert(number, (volume, sdc));
        true
    }

    /// How often the device was opened, as the system knows, if the process that has it open now is the one that said so.
    pub fn recorded_openings(&self, node: NodeId, slot: usize) -> Option<u64> {
        let Host::Sds(host) = &self.hosts[node] else { return None };
        let record = self.state()?.devices().get(&host.slots[slot].device()?)?;
        let process = host.data_node()?.incarnation();
        (process.is_some() && record.opened_by == process).then_some(record.open_count)
    }

    /// True if every group has all its copies in sync and all its shards, each in a fault unit of its own.
    pub fn is_redundant(&self) -> bool {
        let Some(state) = self.state() else { return false };
        let copies = usize::from(self.core.plan.copies).min(self.core.plan.sds);
        // A second pool gets its groups with its first volume.
        state.pgs().len() >= self.core.plan.pg_count as usize
            && state.pgs().values().all(|record| {
                let config = &record.config;
                config.primary.is_some()
                    && state.spread(config.isr.iter().copied()) >= copies
                    && config.isr.iter().all(|device| state.is_fit(*device))
                    && config.extra.rows.iter().all(|row| is_whole(state, row))
            })
    }
}
