//! Disks and servers that stay slow until an operator repairs them, and the check that no other part is marked as slow.

use crate::host::Host;
use crate::net::NodeId;
use crate::world::World;

impl World {
    /// Each operation of the disk takes so many times as long.
    pub(crate) fn set_disk_slowness(&mut self, server: NodeId, slot: usize, factor: u64) {
        if let Host::Sds(host) = &mut self.hosts[server] {
            host.slots[slot].disk.condition.slowness = factor;
            self.core.watch.slowed.extend((factor > 1).then_some(server));
        }
    }

    /// Each packet between this data server and another one takes so many times as long.
    pub(crate) fn set_server_slowness(&mut self, server: NodeId, factor: u64) {
        for other in self.core.directory.sds_nodes.clone().into_iter().filter(|other| *other != server) {
            self.core.net.link(server, other).slowness = factor;
            self.core.net.link(other, server).slowness = factor;
        }
        self.core.watch.slowed.extend((factor > 1).then_some(server));
    }

    /// This data server loses so many of the packets between it and the others.
    pub(crate) fn set_server_loss(&mut self, server: NodeId, percent: u64) {
        for other in self.core.directory.sds_nodes.clone().into_iter().filter(|other| *other != server) {
            self.core.net.link(server, other).loss_ppm = percent * 10_000;
            self.core.net.link(other, server).loss_ppm = percent * 10_000;
        }
        self.core.watch.slowed.extend((percent > 0).then_some(server));
    }

    pub(crate) fn repair_server_link(&mut self, server: NodeId) {
        self.set_server_slowness(server, 1);
        self.set_server_loss(server, 0);
    }

    /// False if the manager does not run.
    pub(crate) fn hang_manager_disk(&mut self, manager: NodeId) -> bool {
        let Host::Mdm(host) = &mut self.hosts[manager] else { return false };
        host.disk_hangs = host.member().is_some();
        host.disk_hangs
    }

    pub(crate) fn repair_manager_disk(&mut self, manager: NodeId) {
        if let Host::Mdm(host) = &mut self.hosts[manager] {
            host.repair_disk(&mut self.core);
        }
    }

    /// True if the manager runs, and its disk does not hang.
    pub(crate) fn manager_works(&self, manager: NodeId) -> bool {
        self.core.reach[manager].running && !matches!(&self.hosts[manager], Host::Mdm(host) if host.disk_hangs)
    }

    pub(crate) fn end_slowness(&mut self) {
        for server in self.core.directory.sds_nodes.clone() {
            self.repair_server_link(server);
            (0..self.slots_of(server)).for_each(|slot| self.set_disk_slowness(server, slot, 1));
        }
    }

    /// A disk that stalls repeatedly is slow.
    pub(crate) fn note_stall(&mut self, server: NodeId) {
        if !self.core.watch.stalled_once.insert(server) {
            self.core.watch.slowed.insert(server);
        }
    }

    /// Hot volumes, rebuilds, crashes, pauses and single stalls mark nothing.
    pub(crate) fn check_slow_marks(&self) -> Result<(), String> {
        let (watch, devices) = (&self.core.watch, &self.core.directory.devices);
        let is_healthy = |device: &&_| devices.get(*device).is_some_and(|(node, _)| !watch.slowed.contains(node));
        match watch.marked_slow.iter().find(is_healthy) {
            Some(device) => Err(format!("device {device} was marked as slow, and no fault has slowed its host")),
            None => Ok(()),
        }
    }
}
