//! An NVMe host with its targets, and the faults of its paths.

use mdm_api::command::{AdminCommand, ObjectRef};
use mdm_api::ids::{SdcId, SdtId};
use mdm_api::nvme::{IpRole, NVME_PORT, NvmeCommand, TargetChange};
use mdm_core::State;

use super::Undo;
use crate::clock::{MS, SECOND};
use crate::cluster::{SYSTEM, command, map, object};
use crate::core::Input;
use crate::host::Host;
use crate::host::initiator::{Ghost, HOST_NQN};
use crate::host::queue::ip_of;
use crate::host::sdc::SdcHost;
use crate::net::NodeId;
use crate::world::World;

/// Two targets and their host.
pub(crate) const NODES: usize = 3;

impl World {
    /// Adds the targets and the host. The host shares the first volume with data clients, and some of the others.
    pub(crate) fn add_nvme_host(&mut self) -> Result<(), String> {
        for place in 0..NODES - 1 {
            let node = self.hosts.len();
            let (name, ips) = (format!("sdt{place}"), vec![(ip_of(node), IpRole::default())]);
            let add =
                NvmeCommand::AddTarget { name, protection_domain: None, ips, nvme_port: NVME_PORT, discovery_port: 0 };
            let sdt = SdtId(object(command(self, AdminCommand::Nvme(add))?)?);
            let mut host = SdcHost::new(node, SYSTEM, self.core.rng.fork());
            (host.id, host.sdt) = (Some(sdt.as_bearer()), Some(sdt));
            self.hosts.push(Host::Sdc(Box::new(host)));
            self.core.directory.sdt_ids.insert(sdt, node);
            self.start(node);
        }
        let add = NvmeCommand::AddHost {
            name: Some("nvme0".to_owned()),
            nqn: HOST_NQN.to_owned(),
            targets_max: 0,
            addresses_max: 0,
        };
        let (id, node) = (SdcId(object(command(self, AdminCommand::Nvme(add))?)?), self.hosts.len());
        let mut host = SdcHost::new(node, SYSTEM, self.core.rng.fork());
        host.id = Some(id);
        self.hosts.push(Host::Sdc(Box::new(host)));
        let directory = &mut self.core.directory;
        directory.nvme_host = Some(node);
        directory.sdc_nodes.push(node);
        directory.sdc_ids.insert(id, node);
        for (place, volume) in directory.volumes.clone().into_iter().enumerate() {
            if place == 0 || self.core.rng.one_in(2) {
                map(self, volume, place as u8, id)?;
            }
        }
        Ok(())
    }

    pub(crate) fn change_target(&self, node: NodeId, change: TargetChange) -> AdminCommand {
        let sdt = self.core.directory.sdt_ids.iter().find(|(_, at)| **at == node).map(|(id, _)| id.to_string());
        AdminCommand::Nvme(NvmeCommand::ChangeTarget { sdt: ObjectRef(sdt.unwrap_or_default()), change })
    }

    pub(super) fn disturb_nvme_path(&mut self) -> bool {
        let Some(host) = self.core.directory.nvme_host else { return false };
        let target = self.pick(&self.core.directory.sdt_nodes());
        // Longer than the host's timeouts, so that it fails over while commands are stuck.
        let long = self.faults.rng.between(2, 14) * SECOND;
        let both_ways = |other: NodeId| vec![(target, other), (other, target)];
        match self.faults.rng.below(16) {
            0 => return self.crash_node(target),
            1 | 2 if self.core.reach[target].running && !self.core.reach[target].paused => {
                self.pause(target);
                self.undo_after(long, Undo::Resume(target));
            }
            3 => return self.cut_for(vec![(host, target)], long),
            4 => return self.cut_for(both_ways(host), long),
            5 => {
                return self.cut_for(self.core.directory.sds_nodes.iter().copied().flat_map(both_ways).collect(), long);
            }
            6 => {
                let start = self.change_target(target, TargetChange::StartMaintenance { force: false });
                self.operator().command(start);
                self.until(Undo::TargetMaintenance(target));
            }
            7 => _ = self.operator().command(AdminCommand::Nvme(NvmeCommand::Balance { paths: Vec::new() })),
            8 if !self.core.reach[target].paused => {
                if let Host::Sdc(process) = &mut self.hosts[target] {
                    process.drain_target();
                }
                self.core.later(target, 0, Input::EndOfTurn);
                self.undo_after(300 * MS, Undo::Restart(target));
            }
            9..=13 => self.leave_ghost(host, target),
            _ if self.core.reach[host].paused => return false,
            kind => {
                // Without any path, the host may return to the target that it used last.
                let targets = if kind == 14 { self.core.directory.sdt_nodes() } else { vec![target] };
                if let Host::Sdc(process) = &mut self.hosts[host] {
                    targets.into_iter().for_each(|target| process.reset_controller(&mut self.core, target));
                }
                self.wake_clients();
            }
        }
        true
    }

    /// The host gives a path up with a write on it. The trouble ends before the target misses the host's Keep Alive.
    fn leave_ghost(&mut self, host: NodeId, mut target: NodeId) {
        let kind = self.faults.rng.below(4);
        let holder = |state: &State| state.mappings().keys().find_map(|(volume, host)| state.holder(*volume, *host));
        // The last two kinds need a target with a session.
        if let Some(holder) = self.state().and_then(holder).filter(|_| kind >= 2) {
            target = self.core.directory.sdt_ids[&holder];
        }
        let (directory, trouble) = (&self.core.directory, self.faults.rng.between(500, 2500) * MS);
        let mut ghost = Ghost { target, delay: trouble, waits_for_event: false };
        let cut_off = match kind {
            0 => Vec::new(),
            1 => {
                ghost.waits_for_event = true;
                Vec::new()
            }
            // The write hangs in the target's session.
            2 => {
                ghost.delay = 0;
                vec![target]
            }
            // The write reaches data servers that have not heard of the take-over.
            _ => {
                ghost.delay = trouble / 4;
                [&[target], &directory.sds_nodes[..]].concat()
            }
        };
        let others = [&directory.mdm_nodes[..], &directory.sds_nodes, &directory.sdt_nodes()].concat();
        let others = others.into_iter().filter(|other| !cut_off.contains(other));
        let links = others.flat_map(|other| cut_off.iter().flat_map(move |node| [(*node, other), (other, *node)]));
        self.cut_for(links.collect(), trouble);
        if let Host::Sdc(process) = &mut self.hosts[host] {
            process.leave_ghost(ghost);
        }
    }

    /// The start of a maintenance may have waited for a leader, and come after its end.
    pub(crate) fn end_target_maintenance(&mut self) -> Result<(), String> {
        for (sdt, node) in self.core.directory.sdt_ids.clone() {
            if self.state().and_then(|state| state.targets().get(&sdt)).is_some_and(|target| target.is_in_maintenance) {
                command(self, self.change_target(node, TargetChange::EndMaintenance))?;
            }
        }
        Ok(())
    }
}
