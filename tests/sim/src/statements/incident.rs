//! An incident: up to three faults that last until an operator repairs them, on top of what the other faults have left.

use mdm_api::command::{AdminCommand, ObjectRef};
use mdm_api::ids::MdmId;
use mdm_api::model::RebuildSpeed;
use mdm_api::nvme::TargetChange;
use mdm_api::zone::ZoneCommand;

use crate::clock::{SECOND, Time};
use crate::cluster::command;
use crate::faults::rooms::Split;
use crate::faults::{flapping, hardware};
use crate::host::Host;
use crate::net::NodeId;
use crate::paths::Paths;
use crate::rooms::room_name;
use crate::run::Outcome;
use crate::world::World;

/// Servers notice a dead disk within this time, also without any I/O.
pub(super) const NOTICED_WITHIN: Time = 20 * SECOND;
/// The managers mark a slow part within this time, if it has work.
const SLOW_NOTICED_WITHIN: Time = 50 * SECOND;
/// Longer than any seed, also where the managers' clocks are hours apart.
const DAY_S: u64 = 24 * 3600;

#[derive(Clone, Copy, Debug)]
enum Lasting {
    StopServer,
    StopManager,
    HangManagerDisk,
    StopClient,
    CutClientFromServer,
    CutClientFromLeaderAndServer,
    CutServers,
    Flap,
    DropJumboFrames,
    CutFirstAddress,
    CutServerFromManagers,
    UnplugDisk,
    SilenceDisk,
    SlowDisk,
    SlowServer,
    FillFileSystem,
    Maintenance,
    PauseRebuild,
    DemandAllCopies,
    ShareHost,
    PowerCut,
}

/// Each as often as it is drawn.
const KINDS: [Lasting; 24] = [
    Lasting::StopServer,
    Lasting::StopServer,
    Lasting::StopServer,
    Lasting::StopManager,
    Lasting::HangManagerDisk,
    Lasting::StopClient,
    Lasting::CutClientFromServer,
    Lasting::CutClientFromLeaderAndServer,
    Lasting::CutServers,
    Lasting::Flap,
    Lasting::DropJumboFrames,
    Lasting::CutFirstAddress,
    Lasting::CutServerFromManagers,
    Lasting::UnplugDisk,
    Lasting::UnplugDisk,
    Lasting::SilenceDisk,
    Lasting::SlowDisk,
    Lasting::SlowServer,
    Lasting::FillFileSystem,
    Lasting::Maintenance,
    Lasting::PauseRebuild,
    Lasting::DemandAllCopies,
    Lasting::ShareHost,
    Lasting::PowerCut,
];

fn set_pool(min_isr: u8, rebuild: Option<RebuildSpeed>) -> AdminCommand {
    AdminCommand::SetStoragePool { storage_pool: "pool".into(), copies: 0, min_isr, rebuild }
}

impl World {
    /// Breaks things, checks what the system says, and has it repaired by its own remedies.
    pub(crate) fn play_incident(&mut self, outcome: &mut Outcome) -> Result<(), String> {
        self.run_until(NOTICED_WITHIN, |world| world.guests_are_gone() && world.is_quiet() && world.view().is_some());
        self.place_managers();
        let percent = self.core.rng.between(50, 130);
        self.fill_pool(percent)?;
        for _ in 0..self.core.rng.between(1, 3) {
            let kind = *self.core.rng.pick(&KINDS);
            self.core.trace.line(self.core.now, || format!("incident: {kind:?}"));
            match self.core.directory.nvme_host {
                Some(host) if self.core.rng.one_in(2) => self.break_nvme_path(host),
                _ => self.begin_lasting(kind),
            }
            // The next fault comes at once, after writes, or after the rebuild has begun.
            match self.core.rng.below(16) {
                0 => drop(self.watch_until(65 * SECOND, |_| false)?),
                1..10 => drop(self.probe()),
                _ => {}
            }
        }
        self.watch_until(NOTICED_WITHIN, |world| world.view().is_some_and(|view| world.are_all_faults_named(&view)))?;
        self.watch()?;
        if let Some(alert) = self.check_statements()?.and_then(|view| view.alerts.into_iter().next())
            && self.core.rng.one_in(4)
        {
            // No statement may change by that.
            let mute =
                AdminCommand::MuteAlert { code: alert.code, object: None, for_s: DAY_S, found: Default::default() };
            self.attempt(mute);
        }
        let (place, extent) = (self.core.rng.index(self.core.plan.sds), self.draw_extent());
        self.try_stop(place, extent)?;
        let is_healed = self.follow_remedies()?;
        outcome.lost_groups += u64::from(!is_healed);
        self.end_incident(outcome)
    }

    /// Where there are fault sets, most managers run beside a data server. Two cannot have one name, so the second stays where it is.
    pub(super) fn place_managers(&mut self) {
        if !self.core.plan.has_fault_sets {
            return;
        }
        for mdm in Vec::from_iter(self.state().into_iter().flat_map(|state| state.mdms().keys().copied())) {
            let place = self.core.rng.index(self.core.plan.sds);
            self.share_host(mdm, format!("sds{place}"));
        }
    }

    /// Daemons of one name are on one host. A host is in one room.
    fn share_host(&mut self, mdm: MdmId, name: String) {
        let zones =
            self.state().and_then(|state| Some((state.mdms().get(&mdm)?.zone?, state.sds_by_name(&name)?.zone?)));
        if zones.is_none_or(|(own, other)| own == other) {
            self.attempt(AdminCommand::RenameMdm { mdm: ObjectRef(mdm.to_string()), name });
        }
    }

    /// Gives a command that may be refused or time out, and waits a moment for it.
    fn attempt(&mut self, command: AdminCommand) -> bool {
        if !self.has_majority() {
            return false;
        }
        let number = self.operator().command(command);
        self.run_until(NOTICED_WITHIN, |world| world.answer(number).is_some());
        matches!(self.take_answer(number), Some(Some(Ok(_))))
    }

    fn begin_lasting(&mut self, kind: Lasting) {
        let (directory, rng) = (self.core.directory.clone(), &mut self.core.rng);
        let (place, is_hard) = (rng.index(directory.sds_nodes.len()), rng.one_in(2));
        let (server, manager, client) =
            (directory.sds_nodes[place], *rng.pick(&directory.mdm_nodes), *rng.pick(&directory.sdc_nodes));
        let name = format!("sds{place}");
        let plan = self.core.plan.clone();
        let room = plan.room_of(server).filter(|_| rng.one_in(2));
        match kind {
            Lasting::StopServer if let Some(room) = room => {
                plan.nodes_in(room).into_iter().for_each(|node| self.crash(node, is_hard));
            }
            Lasting::CutServers if let Some(room) = room => {
                plan.links_of(room, Split::Data).into_iter().for_each(|(from, to)| self.cut_both_ways(from, &[to]));
            }
            Lasting::Maintenance if let Some(room) = room => {
                self.attempt(AdminCommand::Zone(ZoneCommand::Maintain {
                    zone: ObjectRef(room_name(room)),
                    for_s: DAY_S,
                }));
            }
            Lasting::StopServer if self.core.plan.has_fault_sets && rng.one_in(2) => {
                directory.sds_nodes.iter().skip(place / 2 * 2).take(2).for_each(|node| self.crash(*node, is_hard));
            }
            Lasting::StopServer => self.crash(server, is_hard),
            Lasting::PowerCut => {
                self.hold_writes();
                self.core.directory.load = true;
                self.wake_clients();
                self.run_for(SECOND / 4);
                self.core.directory.load = false;
                self.black_out(server);
            }
            Lasting::StopManager => self.crash(manager, is_hard),
            Lasting::HangManagerDisk => drop(self.hang_manager_disk(manager)),
            Lasting::StopClient => self.crash(client, is_hard),
            Lasting::CutClientFromServer => self.cut_both_ways(server, &[client]),
            // A client that reaches no manager cannot report anything (docs/reference/monitoring.md).
            Lasting::CutClientFromLeaderAndServer => {
                let leader = self.leader().map(|(node, _)| node).filter(|_| directory.mdm_nodes.len() > 1);
                self.cut_both_ways(client, &Vec::from_iter(leader.into_iter().chain([server])));
            }
            Lasting::CutServers => self.cut_both_ways(server, &[directory.sds_nodes[(place + 1) % self.core.plan.sds]]),
            Lasting::Flap => {
                self.flap(server, u64::MAX);
                self.probe_for(flapping::NOTICED_WITHIN);
            }
            Lasting::DropJumboFrames => {
                self.core.net.paths.bad_ports.insert(if is_hard { server } else { client });
                self.probe_for(NOTICED_WITHIN);
            }
            Lasting::CutFirstAddress => {
                if self.attempt(hardware::add_second_address(place)) {
                    self.core.net.paths.dead_addresses.insert(server);
                    self.probe_for(NOTICED_WITHIN);
                }
            }
            Lasting::CutServerFromManagers => self.cut_both_ways(server, &directory.mdm_nodes),
            Lasting::UnplugDisk | Lasting::SilenceDisk | Lasting::FillFileSystem => {
                let Host::Sds(host) = &mut self.hosts[server] else { return };
                let at = rng.index(host.slots.len());
                let slot = &mut host.slots[at];
                match (kind, &mut slot.disk.condition) {
                    (Lasting::UnplugDisk, disk) => (disk.errs, disk.read_errs, slot.has_erred) = (true, true, true),
                    (Lasting::SilenceDisk, disk) => disk.silent_until = Time::MAX,
                    (_, disk) => disk.full = true,
                }
                if matches!(kind, Lasting::SilenceDisk) {
                    self.note_stall(server);
                }
            }
            Lasting::SlowDisk => {
                let slot = self.core.rng.index(self.slots_of(server));
                self.set_disk_slowness(server, slot, 1500);
                self.probe_for(SLOW_NOTICED_WITHIN);
            }
            Lasting::SlowServer if is_hard => {
                self.set_server_loss(server, 5);
                self.probe_for(SLOW_NOTICED_WITHIN);
            }
            Lasting::SlowServer => {
                self.set_server_slowness(server, 500);
                self.probe_for(SLOW_NOTICED_WITHIN);
            }
            Lasting::Maintenance => {
                if self.attempt(AdminCommand::MaintainSds { sds: ObjectRef(name), for_s: DAY_S, protected: false })
                    && is_hard
                {
                    self.crash(server, true);
                }
            }
            Lasting::PauseRebuild => drop(self.attempt(set_pool(0, Some(RebuildSpeed::Paused)))),
            Lasting::DemandAllCopies => drop(self.attempt(set_pool(self.core.plan.copies, None))),
            Lasting::ShareHost => {
                let Host::Mdm(host) = &self.hosts[manager] else { return };
                self.share_host(host.id.unwrap_or_default(), name);
            }
        }
    }

    fn break_nvme_path(&mut self, host: NodeId) {
        let (directory, rng) = (self.core.directory.clone(), &mut self.core.rng);
        let (target, server, is_hard) =
            (*rng.pick(&directory.sdt_nodes()), *rng.pick(&directory.sds_nodes), rng.one_in(2));
        match rng.below(6) {
            0 | 1 => self.crash(target, is_hard),
            2 => drop(self.attempt(self.change_target(target, TargetChange::StartMaintenance { force: is_hard }))),
            3 => self.cut_both_ways(target, &[host]),
            4 => self.cut_both_ways(target, &[server]),
            _ => self.cut_both_ways(target, &directory.mdm_nodes),
        }
    }

    fn cut_both_ways(&mut self, one: NodeId, others: &[NodeId]) {
        self.core.trace.line(self.core.now, || format!("cut {one} from {others:?}"));
        for (from, to) in others.iter().flat_map(|other| [(one, *other), (*other, one)]) {
            self.core.with_net(|net, now, out| net.cut(now, from, to, out));
        }
    }

    /// Repairs the links of which `is_meant` holds.
    pub(crate) fn heal_links(&mut self, is_meant: impl Fn(NodeId, NodeId) -> bool) {
        let nodes = self.core.plan.nodes();
        for (from, to) in (0..nodes).flat_map(|from| (0..nodes).map(move |to| (from, to))) {
            if self.core.net.is_cut(from, to) && (is_meant(from, to) || is_meant(to, from)) {
                self.core.with_net(|net, now, out| net.heal(now, from, to, out));
            }
        }
    }

    /// Ends the faults that have had no effect, so that no alert could name them.
    fn end_incident(&mut self, outcome: &mut Outcome) -> Result<(), String> {
        self.core.directory.sds_nodes.clone().into_iter().for_each(|server| self.end_flapping(server));
        self.heal_links(|_, _| true);
        self.core.net.paths = Paths::default();
        self.unstall();
        self.end_slowness();
        self.repair_managers();
        (0..self.hosts.len()).for_each(|node| self.power_on(node));
        self.await_steady_servers()?;
        self.end_target_maintenance()?;
        let pool = self.state().and_then(|state| state.storage_pools().values().next());
        if pool.is_some_and(|pool| pool.min_isr == pool.copies) {
            command(self, set_pool(self.core.plan.min_isr, None))?;
        }
        if outcome.lost_groups == 0 && self.disks().any(|slot| slot.is_sick()) {
            self.replace_failed(outcome)?;
        }
        Ok(())
    }
}
