//! Most or all members of the metadata manager are lost for good, with everything on their disks, and one goes on alone:
//! `mdm rescue`. Data servers are restarted, often all at once. Some of them, or that member, may have missed what was decided last.

use std::collections::{BTreeMap, BTreeSet};

use mdm_api::command::{AdminCommand, ObjectRef};
use mdm_api::epoch::Seq;
use mdm_api::ids::{DeviceId, PgId};
use mdm_api::map::ClusterMap;
use mdm_api::model::MdmRole;
use mdm_api::recollection::{Led, Recollection};
use mdm_api::remedy::Remedy;
use mdm_core::State;
use mdm_core::rescue::{Cause, Obstacle, Rescue};
use mdm_node::Node;
use mdm_raft::StoreId;

use super::Undo;
use super::sequences::both_ways;
use crate::check::BEYOND_REPAIR;
use crate::clock::{MS, SECOND, Time};
use crate::cluster::{command, new_system, object};
use crate::host::Host;
use crate::host::mdm::MdmHost;
use crate::host::stored_map::SystemDisk;
use crate::net::NodeId;
use crate::world::World;

/// A data server is asked at one of so many looks.
const ASKED_AT: u64 = 8;
/// What is broken for good is given up after it has been in the way for so long.
const GIVEN_UP_AFTER: Time = 15 * SECOND;

/// What is left, and what it has heard.
pub(super) struct Loss {
    survivor: NodeId,
    lost: Vec<NodeId>,
    lost_at: Time,
    /// None once it goes on.
    recovery: Option<Recovery>,
    warnings: Vec<String>,
}

struct Recovery {
    before: Node,
    rescue: Rescue,
    /// If all members are lost: the file of one data server.
    map: Option<ClusterMap>,
    given_up: Vec<ObjectRef>,
    stuck_since: Time,
    /// Where the logs end that were reported.
    tails: BTreeMap<(PgId, DeviceId), Seq>,
}

impl World {
    /// The system disk of a data server is full or silent for a while.
    pub(super) fn fail_system_disk(&mut self) -> bool {
        let node = self.pick(&self.core.directory.sds_nodes.clone());
        let disk = *self.faults.rng.pick(&[SystemDisk::Full, SystemDisk::Silent]);
        self.set_system_disk(node, disk);
        self.until(Undo::SystemDisk(node));
        true
    }

    pub(crate) fn set_system_disk(&mut self, node: NodeId, disk: SystemDisk) {
        if let Some(host) = self.sds(node) {
            host.stored_map.disk = disk;
        }
    }

    pub(crate) fn delete_map(&mut self, node: NodeId) {
        if let Some(host) = self.sds(node) {
            host.stored_map.delete();
            self.core.marks.hit("map not stored");
        }
    }

    /// A whole rescue, for stories. Returns its warnings.
    pub(crate) fn rescue(
        &mut self,
        survivor: NodeId,
        map_of: Option<NodeId>,
        given_up: Vec<ObjectRef>,
        within: Time,
    ) -> Result<Vec<String>, String> {
        if !self.begin_rescue(survivor, map_of, given_up) {
            return Err("the manager has no log".to_owned());
        }
        self.wait(within, "the rescue does not end", World::is_recovered)?;
        let warnings = self.faults.loss.as_mut().map(|loss| std::mem::take(&mut loss.warnings)).unwrap_or_default();
        self.replace_lost_members()?;
        Ok(warnings.into_iter().chain(["done".to_owned()]).collect())
    }

    /// Begins it. In half of the cases the member that will be left, and some data servers, first miss for a while what is
    /// decided.
    pub(super) fn lose_majority(&mut self) -> bool {
        let directory = self.core.directory.clone();
        let members = directory.mdm_nodes;
        let is_well = |node: &NodeId| self.core.reach[*node].running && !self.core.reach[*node].paused;
        let is_wiped = |node: &NodeId| matches!(&self.hosts[*node], Host::Mdm(host) if host.is_wiped);
        let is_changing = self.faults.loss.is_some() || self.faults.successor.is_some() || members.iter().any(is_wiped);
        if is_changing || !members.iter().all(is_well) || self.state().is_none() {
            return false;
        }
        // No stored map has the positions of journals.
        if !self.faults.rollbacks.are_noticed() {
            return false;
        }
        let survivor = self.pick(&members);
        if self.faults.rng.one_in(2) || members.len() == 1 {
            return self.lose(survivor, Vec::new());
        }
        let others: Vec<NodeId> = members.into_iter().filter(|node| *node != survivor).collect();
        let mut behind = vec![survivor];
        for node in directory.sds_nodes.iter().copied() {
            if self.faults.rng.one_in(2) {
                behind.push(node);
            }
        }
        let links = both_ways(&behind, &others);
        for (from, to) in &links {
            self.core.with_net(|net, now, out| net.cut(now, *from, *to, out));
        }
        let away = self.pick(&directory.sds_nodes);
        self.crash_node(away);
        if self.faults.rng.one_in(2) {
            self.snapshot();
        }
        let after = self.faults.rng.between(1500, 7000) * MS;
        self.undo_after(after, Undo::Lose(survivor, links));
        true
    }

    /// The second half of it.
    pub(super) fn lose(&mut self, survivor: NodeId, links: Vec<(NodeId, NodeId)>) -> bool {
        self.undo(Undo::Links(links));
        if self.state().is_none() {
            return false;
        }
        let nodes = self.core.directory.mdm_nodes.clone();
        let is_wiped = |node: &NodeId| matches!(&self.hosts[*node], Host::Mdm(host) if host.is_wiped);
        let is_changing = self.faults.loss.is_some() || self.faults.successor.is_some() || nodes.iter().any(is_wiped);
        if self.faults.is_over || is_changing || !self.core.reach[survivor].powered {
            return false;
        }
        // Commands that reached no data server are lost, and the operator would have to set the load up again.
        if !self.stored_maps().iter().any(|map| map.revision() >= self.faults.set_up_at) {
            return false;
        }
        self.restart_servers();
        let server = self.pick(&self.core.directory.sds_nodes.clone());
        let are_all_lost = nodes.len() == 1 || self.faults.rng.one_in(4);
        self.begin_rescue(survivor, are_all_lost.then_some(server), Vec::new())
    }

    fn stored_maps(&mut self) -> Vec<ClusterMap> {
        let nodes = self.core.directory.sds_nodes.clone();
        nodes.into_iter().filter_map(|node| self.sds(node)?.stored_map.read()).collect()
    }

    /// A snapshot is complete at once if no data server can write to its volume. It is lost if it then reaches none of them.
    fn doubt_unheard_snapshots(&mut self, own: &State) {
        let maps = self.stored_maps();
        let known = maps.iter().flat_map(ClusterMap::volumes).chain(own.volumes().values());
        let known: BTreeSet<&str> = known.map(|volume| volume.name.as_str()).collect();
        self.doubt_snapshots(|name| !known.contains(name));
    }

    /// All members but one are lost now. `map_of`: that one has lost its log too, and starts from the map of this data server.
    fn begin_rescue(&mut self, survivor: NodeId, map_of: Option<NodeId>, given_up: Vec<ObjectRef>) -> bool {
        self.correct_clocks();
        let map = map_of.and_then(|node| self.sds(node)?.stored_map.read());
        self.core.marks.hit_if("all managers lost", map.is_some());
        let lost: Vec<NodeId> =
            self.core.directory.mdm_nodes.iter().copied().filter(|node| *node != survivor).collect();
        for node in &lost {
            self.crash(*node, false);
            self.core.directory.mdm_ids.retain(|_, other| other != node);
            if let Host::Mdm(host) = &mut self.hosts[*node] {
                host.wipe(StoreId(0));
                host.id = None;
            }
        }
        self.crash(survivor, false);
        let Some(recovery) = self.run_command(survivor, map, given_up) else { return false };
        self.doubt_unheard_snapshots(recovery.rescue.newest());
        self.core.marks.hit_if("rescue after damage", self.core.watch.is_damaged);
        if self.knows_new_machine(recovery.rescue.newest()) {
            self.swap_machines();
        }
        self.faults.loss =
            Some(Loss { survivor, lost, lost_at: self.core.now, recovery: Some(recovery), warnings: Vec::new() });
        self.ask_servers(1);
        true
    }

    /// True if the state has an opening of each disk on the new machine. Nothing else could show that the old one is
    /// old.
    fn knows_new_machine(&self, state: &State) -> bool {
        let Some((node, disks)) = &self.faults.old_machine else { return false };
        let mut own = self.core.directory.devices.iter().filter(|(_, (at, slot))| at == node && *slot < disks.len());
        own.all(|(device, _)| {
            let is_reopened = state.devices().get(device).is_some_and(|record| record.open_count > 1);
            is_reopened && state.is_staying(*device) && self.slot_of(*device).is_some_and(|slot| !slot.is_lost)
        })
    }

    /// I46: a copy that lacks committed entries must not count as in sync, or the good ones would be overwritten.
    fn check_rescued(&mut self, state: &State, recovery: &Recovery) {
        let watch = &mut self.core.watch;
        for record in state.pgs().values() {
            let pg = record.config.pg;
            let mut usable = record.config.isr.iter().filter(|device| !record.suspects.contains(device));
            let is_behind = |device: &&DeviceId| {
                let is_short =
                    recovery.tails.get(&(pg, **device)).is_some_and(|tail| *tail < watch.protocol.committed(pg));
                is_short && !watch.last_copies.damaged_at.contains_key(device)
            };
            let Some(behind) =
                usable.find(is_behind).filter(|_| record.config.primary.is_none() && !watch.accepts_loss)
            else {
                continue;
            };
            let had_intact_copy = watch
                .newest(pg)
                .is_some_and(|known| known.isr.iter().any(|device| !watch.last_copies.damaged_at.contains_key(device)));
            let text = format!("I46: the rescue takes {behind} for the newest copy of {pg}, and it lacks writes");
            watch.fail(self.core.now, if had_intact_copy { text } else { BEYOND_REPAIR.to_owned() });
        }
    }

    /// Starts `mdm rescue`.
    fn run_command(&mut self, node: NodeId, map: Option<ClusterMap>, given_up: Vec<ObjectRef>) -> Option<Recovery> {
        let now = self.core.local(node);
        let (log, before) = self.survivor(node).and_then(|(core, host)| host.as_stored(core))?;
        let rescue = match map.clone() {
            Some(map) => Rescue::from_map(
                now,
                before.id(),
                new_system(self.core.plan.system, "rescued", node, 1),
                map,
                given_up.clone(),
            )
            .ok()?,
            None => Rescue::new(now, before.id(), log, given_up.clone()),
        };
        Some(Recovery { before, rescue, map, given_up, stuck_since: self.core.now, tails: BTreeMap::new() })
    }

    /// Mostly the site loses power, with or without its clients. Otherwise some data servers crash.
    fn restart_servers(&mut self) {
        let directory = self.core.directory.clone();
        if self.faults.rng.one_in(4) {
            for node in directory.sds_nodes {
                if self.faults.rng.one_in(2) {
                    self.crash_node(node);
                }
            }
            return;
        }
        self.core.marks.hit("rescue after restart");
        let clients = if self.faults.rng.one_in(2) { directory.sdc_nodes } else { Vec::new() };
        directory.sds_nodes.into_iter().chain(clients).for_each(|node| self.cut_power(node));
    }

    fn survivor(&mut self, node: NodeId) -> Option<(&mut crate::core::Core, &mut MdmHost)> {
        match &mut self.hosts[node] {
            Host::Mdm(host) => Some((&mut self.core, host)),
            _ => None,
        }
    }

    /// Some of the data servers that run tell what they know.
    fn ask_servers(&mut self, one_in: u64) {
        let Some(Loss { survivor, lost_at, recovery: Some(recovery), .. }) = &mut self.faults.loss else { return };
        let now = self.core.local(*survivor);
        // As if the last one to lead had been the one that is left: nobody waits for a minute.
        let led = Some(Led { by: recovery.before.id(), ms_ago: (self.core.now - *lost_at) / MS });
        for node in self.core.directory.sds_nodes.clone() {
            let reach = &self.core.reach[node];
            if reach.running
                && !reach.paused
                && self.faults.rng.one_in(one_in)
                && let Host::Sds(host) = &self.hosts[node]
                && let Some(server) = host.data_node()
            {
                let wall_s = self.core.wall_s(node);
                let mut recollection = Recollection { wall_s, led, ..server.recollection() };
                host.stored_map.store.complete_recollection(&mut recollection);
                recovery.tails.extend(recollection.copies.iter().map(|copy| ((copy.pg, copy.device), copy.tail.seq)));
                recovery.rescue.hear(now, recollection);
            }
        }
    }

    /// True unless a majority is lost.
    pub fn is_recovered(&self) -> bool {
        self.faults.loss.as_ref().is_none_or(|loss| loss.recovery.is_none())
    }

    /// Goes on with the recovery.
    pub fn attend_loss(&mut self) {
        let Some(loss) = &self.faults.loss else { return };
        let survivor = loss.survivor;
        if loss.recovery.is_none() || !self.core.reach[survivor].powered {
            return;
        }
        // Somebody has started it too early.
        if self.core.reach[survivor].running {
            self.crash(survivor, false);
        }
        self.ask_servers(ASKED_AT);
        let now = self.core.local(survivor);
        let (at_s, secret) = (self.core.wall_s(survivor), self.core.rng.bytes32());
        let Some(recovery) = self.faults.loss.as_mut().and_then(|loss| loss.recovery.as_mut()) else { return };
        match recovery.rescue.finish(now, at_s, &secret) {
            Err(obstacles) => {
                let is_outdated = obstacles.iter().any(|obstacle| matches!(obstacle, Obstacle::Outdated { .. }));
                if is_outdated && self.faults.is_old_machine_on {
                    self.core.marks.hit("old machine");
                    self.swap_machines();
                    self.restart_rescue();
                } else {
                    self.give_up(&obstacles);
                }
            }
            Ok(state) => {
                let recovery = self.faults.loss.as_mut().and_then(|loss| loss.recovery.take());
                let Some(recovery) = recovery else { return };
                self.check_rescued(&state, &recovery);
                if self.faults.is_old_machine_on {
                    self.swap_machines();
                }
                self.read_warnings(&recovery.rescue);
                self.repeat_lost_steps(&state);
                self.core
                    .trace
                    .line(self.core.now, || format!("host {survivor} goes on alone at {}", state.revision()));
                if let Some((core, host)) = self.survivor(survivor) {
                    host.go_on_alone(core, &recovery.before, state);
                }
                self.core.marks.hit("F34");
                self.start(survivor);
            }
        }
    }

    /// The command may have doubts only if a server could not store its map, or was left out.
    fn read_warnings(&mut self, rescue: &Rescue) {
        let doubts = rescue.doubts();
        self.core.marks.hit_if("rescue with doubts", !doubts.is_empty());
        for doubt in &doubts {
            self.core.trace.line(self.core.now, || format!("mdm rescue: {doubt}"));
            if self.core.marks.count("map not stored") == 0 && rescue.doubtful_volumes().is_empty() {
                self.core.watch.fail(self.core.now, format!("F34: all maps were stored, and the rescue says: {doubt}"));
            }
        }
        if let Some(loss) = &mut self.faults.loss {
            loss.warnings = doubts.iter().map(ToString::to_string).collect();
        }
        let has_missed = doubts.iter().any(|doubt| doubt.cause == Cause::MissedSnapshot);
        let unfinished = rescue.unfinished_snapshots();
        let is_known = |name: &str| rescue.newest().volumes().values().any(|volume| volume.name == name);
        self.doubt_snapshots(|name| unfinished.iter().any(|named| named == name) || has_missed && !is_known(name));
    }

    /// What people do about devices that will not come back.
    fn give_up(&mut self, obstacles: &[Obstacle]) {
        let is_broken = |obstacle: &Obstacle| {
            matches!(obstacle, Obstacle::Closed { .. } | Obstacle::Unclear { .. } | Obstacle::Outdated { .. })
        };
        let is_over = self.faults.is_over;
        let Some(recovery) = self.faults.loss.as_mut().and_then(|loss| loss.recovery.as_mut()) else { return };
        if !is_over || !obstacles.iter().all(is_broken) {
            recovery.stuck_since = self.core.now;
            return;
        }
        if self.core.now - recovery.stuck_since < GIVEN_UP_AFTER {
            return;
        }
        recovery.stuck_since = self.core.now;
        let named = obstacles.iter().filter_map(Obstacle::name).map(ObjectRef);
        recovery.given_up.extend(named);
        self.core.watch.has_given_up |= !recovery.given_up.is_empty();
        self.restart_rescue();
    }

    /// The command is broken off, and begun again.
    fn restart_rescue(&mut self) {
        let Some(Loss { survivor, recovery: Some(recovery), .. }) = &self.faults.loss else { return };
        let node = *survivor;
        let (given_up, map) = (recovery.given_up.clone(), recovery.map.clone());
        self.core.trace.line(self.core.now, || format!("given up: {given_up:?}"));
        let again = self.run_command(node, map, given_up);
        if let Some(loss) = self.faults.loss.as_mut().filter(|_| again.is_some()) {
            loss.recovery = again;
        }
        self.ask_servers(1);
    }

    /// Others join in place of the lost ones.
    pub fn replace_lost_members(&mut self) -> Result<(), String> {
        let Some(loss) = self.faults.loss.take() else { return Ok(()) };
        command(self, Remedy::AcknowledgeRescue.command().ok_or("the remedy has no command")?)?;
        for (place, node) in loss.lost.into_iter().enumerate() {
            let store = 300 + place as u64;
            let add = AdminCommand::AddMdm {
                name: format!("next{place}"),
                role: MdmRole::Manager,
                address: format!("h{node}:6611"),
                peer_address: format!("h{node}:9011"),
                store_id: store,
            };
            let id = mdm_api::ids::MdmId(object(command(self, add)?)?);
            self.crash(node, false);
            self.core.directory.mdm_ids.insert(id, node);
            if let Host::Mdm(host) = &mut self.hosts[node] {
                host.wipe(StoreId(store));
                host.id = Some(id);
            }
            self.power_on(node);
            let votes =
                |world: &Self| world.state().is_some_and(|state| state.mdms().get(&id).is_some_and(|mdm| mdm.voter));
            if !self.run_until(60 * SECOND, votes) && self.core.watch.failure.is_none() {
                return Err("liveness: a manager that joined after the recovery does not vote".to_owned());
            }
        }
        Ok(())
    }
}
