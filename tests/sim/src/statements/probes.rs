//! Requests that show what the users of volumes experience, and a volume that fills the pool.

use std::collections::BTreeSet;

use mdm_api::command::CommandAnswer;
use mdm_api::ids::VolumeId;
use mdm_api::placement::CHUNK_BYTES;

use crate::clock::{SECOND, Time};
use crate::cluster::{command, map_command};
use crate::history::{BLOCK, History};
use crate::host::Host;
use crate::host::volume::{Load, Stage, Volume};
use crate::net::NodeId;
use crate::plan::Fault;
use crate::workload::{Drawn, read, write, zero_chunks};
use crate::world::World;

/// A probe hangs if it takes longer than a failover (P6).
const PROBE_WITHIN: Time = 3 * SECOND;
/// The place of probes in each chunk. The load never writes there, and the last reads cover it.
const PROBE_OFFSET: u64 = 19 * BLOCK as u64;
const FILL_BYTES: usize = 1 << 20;
/// Larger pools take too long to fill.
const FILLED_CHUNKS_MAX: u64 = 150;

impl World {
    /// Reads and writes every chunk of every mapped volume, from each of its clients. Returns the volumes that hang.
    pub(super) fn probe(&mut self) -> BTreeSet<VolumeId> {
        for (id, sdc) in self.core.directory.mappings.clone() {
            let Host::Sdc(host) = &mut self.hosts[self.core.directory.sdc_ids[&sdc]] else { continue };
            let size_bytes = host.size_of(id).unwrap_or(self.core.plan.chunks * CHUNK_BYTES);
            let Some(volume) = host.volumes.iter_mut().find(|volume| volume.id == id && volume.is_quiet()) else {
                continue;
            };
            for offset in (PROBE_OFFSET..size_bytes).step_by(CHUNK_BYTES as usize) {
                volume.ask(write(&mut self.core.history, volume.place, offset, BLOCK));
                volume.ask(read(offset, BLOCK));
            }
        }
        self.wake_clients();
        self.run_until(PROBE_WITHIN, |world| world.hanging().is_empty());
        self.hanging()
    }

    /// With a slow disk, a probe may take long although none of its requests hangs. True if it ends in that way.
    pub(super) fn finish_slow_probe(&mut self) -> bool {
        if self.hanging().is_empty() || self.disks().all(|slot| slot.disk.condition.slowness <= 1) {
            return false;
        }
        while !self.hanging().is_empty() {
            let before = self.requests_left();
            if !self.run_until(PROBE_WITHIN, |world| world.requests_left() < before) {
                return false;
            }
        }
        true
    }

    /// The requests of probes that have no answer yet.
    pub(super) fn requests_left(&self) -> usize {
        self.core.directory.sdc_nodes.iter().flat_map(|node| self.probed_at(*node)).map(Volume::requests_left).sum()
    }

    /// A light load: a probe every two seconds.
    pub(crate) fn probe_for(&mut self, span: Time) {
        let end = self.core.now + span;
        while self.core.now < end && self.core.watch.failure.is_none() {
            self.probe();
            self.run_for(2 * SECOND);
        }
    }

    /// The volumes of a client that take probes. It cannot open one while it is cut off from the leader, and then counts as stopped
    /// (docs/reference/monitoring.md).
    fn probed_at(&self, node: NodeId) -> impl Iterator<Item = &Volume> {
        let volumes = match &self.hosts[node] {
            Host::Sdc(host) if self.core.reach[node].running => &host.volumes[..],
            _ => &[],
        };
        let can_open = move || self.leader().is_none_or(|(leader, _)| !self.is_cut(node, leader));
        volumes.iter().filter(move |volume| match volume.stage {
            _ if self.core.directory.nvme_host == Some(node) => self.is_nvme_host_seen(node),
            Stage::Open(_) => true,
            _ => can_open(),
        })
    }

    /// The system knows of an NVMe host only through targets. One that is cut off from a target that runs may count as switched off, and
    /// a target that is cut off from the leader counts as stopped (docs/reference/nvme.md).
    fn is_nvme_host_seen(&self, host: NodeId) -> bool {
        let mut running = self.core.directory.sdt_nodes();
        running.retain(|target| self.core.reach[*target].running);
        let serves = |target: &&NodeId| {
            let mut targets = self.state().into_iter().flat_map(|state| state.targets().values());
            targets.any(|record| self.core.directory.sdt_ids[&record.id] == **target && !record.is_in_maintenance)
        };
        let is_reported = |target: &NodeId| self.leader().is_none_or(|(leader, _)| !self.is_cut(*target, leader));
        let serving: Vec<&NodeId> = running.iter().filter(serves).collect();
        running.iter().all(is_reported)
            && (serving.is_empty() || serving.iter().any(|target| !self.is_cut(host, **target)))
    }

    /// The volumes that have unanswered requests at clients that run.
    pub(super) fn hanging(&self) -> BTreeSet<VolumeId> {
        let volumes = self.core.directory.sdc_nodes.iter().flat_map(|node| self.probed_at(*node));
        let is_meant = |id: &VolumeId| {
            self.core.directory.volumes.contains(id) || self.statements.filler.is_some_and(|(filler, _)| filler == *id)
        };
        volumes.filter(|volume| !volume.is_quiet()).map(|volume| volume.id).filter(is_meant).collect()
    }

    /// True if all clients of the volume run and get probes.
    pub(super) fn is_probed(&self, volume: VolumeId) -> bool {
        let directory = &self.core.directory;
        let mut own = directory.mappings.iter().filter(|(id, _)| *id == volume);
        directory.volumes.contains(&volume)
            && own.all(|(_, sdc)| self.probed_at(directory.sdc_ids[sdc]).any(|probed| probed.id == volume))
    }

    /// In a small pool that is whole, writes so many percent of what is said to be free. False if a write hangs.
    pub(super) fn fill_pool(&mut self, percent: u64) -> Result<bool, String> {
        if !(self.core.plan.faults.contains(&Fault::FillPool) && self.guests_are_gone() && self.is_redundant()) {
            return Ok(true);
        }
        // Removed volumes give their space back.
        self.watch_until(10 * SECOND, |_| false)?;
        let view = self.view().filter(|_| self.is_redundant() && self.disks().all(|slot| !slot.is_failing()));
        let Some(room) = view.map(|view| view.storage_pools[0].data_room()) else { return Ok(true) };
        // No volume may be larger than its pool with the reserves.
        let chunks = (room.free_bytes * percent).min(room.capacity_bytes * 107) / 100 / CHUNK_BYTES;
        if !(1..=FILLED_CHUNKS_MAX).contains(&chunks) {
            return Ok(true);
        }
        let size_bytes = chunks * CHUNK_BYTES;
        let add = self.core.plan.add_volume("filler", None, size_bytes);
        let CommandAnswer::Volume { id, .. } = command(self, add)? else { return Err("no volume".to_owned()) };
        let (sdc, node) =
            self.core.directory.sdc_ids.first_key_value().map(|(id, at)| (*id, *at)).ok_or("no client")?;
        command(self, map_command(id, sdc))?;
        if let Host::Sdc(host) = &mut self.hosts[node] {
            host.volumes
                .push(Volume::new(id, self.core.directory.places, 2, self.core.rng.fork()).with_load(Load::None));
        }
        self.core.directory.places += 1;
        self.statements.filler = Some((id, chunks));
        let is_written = (0..size_bytes).step_by(FILL_BYTES).all(|offset| {
            self.ask_filler(|history, place, _| write(history, place, offset, FILL_BYTES));
            self.run_until(10 * SECOND, |world| !world.hanging().contains(&id))
        });
        self.watch()?;
        Ok(is_written)
    }

    /// Frees the blocks of the volume that fills the pool.
    pub(super) fn discard_filler(&mut self) {
        self.ask_filler(|_, place, chunks| zero_chunks(place, 0, chunks));
    }

    fn ask_filler(&mut self, request: impl Fn(&mut History, u8, u64) -> Drawn) {
        let Some((id, chunks)) = self.statements.filler else { return };
        for host in &mut self.hosts {
            if let Host::Sdc(host) = host
                && let Some(volume) = host.volumes.iter_mut().find(|volume| volume.id == id)
            {
                volume.ask(request(&mut self.core.history, volume.place, chunks));
            }
        }
        self.wake_clients();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::plan::Plan;
    use crate::trace::Trace;

    #[test]
    fn probes_end_when_a_failed_check_has_stopped_the_time() {
        let mut world = World::new(1, Plan::with_disasters(1), Trace::new(false));
        let failed_at = world.core.now;
        world.core.watch.fail(failed_at, "a check".to_owned());
        world.probe_for(SECOND);
        assert_eq!(world.core.now, failed_at);
    }
}
