//! A pool starts with three devices and grows in steps while clients use it. Its devices must end about equally full.
//!
//! Every group holds data from the start. There are no faults, but all checks of an ordinary seed apply.

use mdm_api::ids::DeviceId;
use mdm_api::placement::CHUNK_BYTES;
use sds_api::block::AU_BYTES;

use crate::clock::{MS, SECOND, Time};
use crate::cluster;
use crate::faults::coding::CodingPlan;
use crate::host::Host;
use crate::layouts::Layouts;
use crate::plan::Plan;
use crate::run::{Outcome, play};
use crate::trace::Trace;
use crate::workload::{self, Mix};
use crate::world::World;

/// The fullest device may hold this many percent more than the mean.
pub const EXCESS_PERCENT_MAX: u64 = 15;

/// The pool starts with one device on each of so many servers.
const FIRST_DEVICES: usize = 3;
/// The pool has these numbers of devices on its way.
const STEPS: [usize; 4] = [10, 30, 100, 300];
/// Bytes that are written at the start of each chunk. The load stays within them, so all groups stay equal in size.
const FILLED_BYTES: u64 = CHUNK_BYTES / 2;
/// The balancer has finished if no group has moved for this long.
const REST: Time = 3 * SECOND;
/// Each step must end within this.
const STEP_WITHIN: Time = 600 * SECOND;

/// What is run.
#[derive(Clone, Copy, Debug)]
pub struct Growth {
    /// Placement groups of the pool.
    pub groups: u32,
    /// Devices at the end.
    pub devices: usize,
}

/// The pool after a step.
#[derive(Clone, Copy, Debug)]
pub struct Step {
    pub servers: usize,
    pub devices: usize,
    /// Bytes in the data areas of all devices, as their stores count them.
    pub stored_bytes: u64,
    /// The same of the fullest device.
    pub fullest_bytes: u64,
    /// Requests that were answered while the pool grew.
    pub answered: u64,
    /// How long the step took.
    pub simulated: Time,
}

impl Step {
    /// How many percent the fullest device is above the mean.
    pub fn excess_percent(&self) -> f64 {
        (self.fullest_bytes as f64 * self.devices as f64 / self.stored_bytes as f64 - 1.0) * 100.0
    }

    fn is_even(&self) -> bool {
        self.fullest_bytes * self.devices as u64 * 100 <= self.stored_bytes * (100 + EXCESS_PERCENT_MAX)
    }
}

impl Growth {
    /// Runs the scenario, and calls `report` after each step. `prints` turns the trace on.
    pub fn run(self, seed: u64, prints: bool, mut report: impl FnMut(&Step)) -> Outcome {
        let world = World::new(seed, self.plan(seed), Trace::new(prints));
        play(world, |world, outcome| world.grow(self, outcome, &mut report))
    }

    fn plan(self, seed: u64) -> Plan {
        Plan {
            mdms: 3,
            sds: servers_for(self.devices),
            devices: 1,
            sdcs: 2,
            volumes: 1,
            shares: 1,
            // Consecutive chunks fall on different groups, so each group gets one.
            chunks: u64::from(self.groups),
            pg_count: self.groups,
            copies: 2,
            min_isr: 1,
            device_bytes: 1 << 30,
            journal_bytes: 16 << 20,
            scrub_period_ms: 0,
            clocks_jump: false,
            workers: 3,
            rate: 200,
            // Trims would make the groups differ in size.
            mix: Mix { writes: 47, zeros: 0, large: 10, hot: 16 },
            linger: 0,
            faults: Vec::new(),
            coding: CodingPlan::default(),
            layouts: Layouts::Striped,
            ..Plan::draw(seed)
        }
    }
}

/// Servers and their devices both become more: 3 servers have one device each, and 30 servers have ten.
fn servers_for(devices: usize) -> usize {
    (FIRST_DEVICES * devices).isqrt().max(FIRST_DEVICES)
}

impl World {
    fn grow(&mut self, growth: Growth, outcome: &mut Outcome, report: &mut impl FnMut(&Step)) -> Result<(), String> {
        let mut spare = self.core.directory.sds_nodes.split_off(FIRST_DEVICES).into_iter();
        cluster::build(self)?;
        self.wait(STEP_WITHIN, "the new cluster is not redundant", World::is_redundant)?;
        self.ask_of_every_chunk(|world, offset| {
            workload::write(&mut world.core.history, 0, offset, FILLED_BYTES as usize)
        })?;
        let mut last = None;
        for devices in STEPS.into_iter().filter(|step| *step < growth.devices).chain([growth.devices]) {
            let (began, answered) = (self.core.now, self.core.history.answered);
            self.core.directory.load = true;
            self.wake_clients();
            for node in spare.by_ref().take(servers_for(devices) - self.core.directory.sds_nodes.len()) {
                self.core.directory.sds_nodes.push(node);
                cluster::add_server(self, self.core.directory.sds_nodes.len() - 1)?;
            }
            while self.core.directory.devices.len() < devices {
                self.add_device_to_smallest_server()?;
            }
            self.wait_for_balance()?;
            let answered = self.core.history.answered - answered;
            let stored = self.stored_at_rest()?;
            if self.core.watch.failure.is_some() {
                return Ok(());
            }
            if answered == 0 || stored.len() != devices {
                return Err(format!("{} of {devices} devices are open, {answered} requests answered", stored.len()));
            }
            report(last.insert(Step {
                servers: self.core.directory.sds_nodes.len(),
                devices,
                stored_bytes: stored.iter().sum(),
                fullest_bytes: stored.iter().copied().max().unwrap_or(0),
                answered,
                simulated: self.core.now - began,
            }));
        }
        self.ask_of_every_chunk(|_, offset| workload::read(offset, FILLED_BYTES as usize))?;
        self.check_data(outcome, false)?;
        if outcome.copies != u64::from(growth.groups) {
            return Err(format!("{} chunks were compared, and the pool has {} groups", outcome.copies, growth.groups));
        }
        match last.filter(|step| !step.is_even()) {
            Some(step) => Err(format!(
                "the fullest device is {:.1} % above the mean; the limit is {EXCESS_PERCENT_MAX} %",
                step.excess_percent()
            )),
            None => Ok(()),
        }
    }

    /// The first client sends one request for each chunk; `request` gets the chunk's offset.
    fn ask_of_every_chunk(&mut self, request: impl Fn(&mut Self, u64) -> workload::Drawn) -> Result<(), String> {
        let node = self.core.directory.sdc_nodes[0];
        for chunk in 0..self.core.plan.chunks {
            let drawn = request(self, chunk * CHUNK_BYTES);
            let Host::Sdc(host) = &mut self.hosts[node] else { return Err(format!("host {node} is not a client")) };
            host.volumes.first_mut().ok_or("the first client has no volume")?.ask(drawn);
        }
        self.wake_clients();
        self.wait(STEP_WITHIN, "not every chunk was reached", World::is_quiet)
    }

    fn add_device_to_smallest_server(&mut self) -> Result<DeviceId, String> {
        let directory = &self.core.directory;
        let devices_of = |node| directory.devices.values().filter(|(host, _)| *host == node).count();
        let servers = directory.sds_nodes.iter().enumerate().map(|(place, node)| (devices_of(*node), place, *node));
        let (slot, place, node) = servers.min().ok_or("there is no server")?;
        if slot == self.slots_of(node) {
            self.plug_in_disk(node);
        }
        cluster::add_device(self, place, slot)
    }

    /// True if all devices are in use and no group is moving.
    fn is_at_rest(&self) -> bool {
        let copies = usize::from(self.core.plan.copies);
        self.is_redundant()
            && self.state().is_some_and(|state| {
                state.devices().keys().all(|device| state.is_fit(*device))
                    && state.pgs().values().all(|pg| pg.config.learners.is_empty() && pg.config.isr.len() == copies)
            })
    }

    fn wait_for_balance(&mut self) -> Result<(), String> {
        let end = self.core.now + STEP_WITHIN;
        loop {
            self.wait(end.saturating_sub(self.core.now), "the balancer does not finish", World::is_at_rest)?;
            if self.core.watch.failure.is_some() || !self.run_until(REST, |world| !world.is_at_rest()) {
                return Ok(());
            }
        }
    }

    /// Ends the load, waits until the copies that moved away are deleted, and returns the bytes on each device.
    fn stored_at_rest(&mut self) -> Result<Vec<u64>, String> {
        self.core.directory.load = false;
        self.wait(STEP_WITHIN, "not every request was answered", World::is_quiet)?;
        let written = self.core.plan.chunks * FILLED_BYTES * u64::from(self.core.plan.copies);
        let end = self.core.now + STEP_WITHIN;
        loop {
            let stored = self.stored();
            let total: u64 = stored.iter().sum();
            if total <= written || self.core.watch.failure.is_some() {
                return Ok(stored);
            }
            if self.core.now >= end {
                return Err(format!("liveness: the devices hold {total} bytes, and all copies need only {written}"));
            }
            self.run_for(200 * MS);
        }
    }

    /// The bytes of data on each open device.
    fn stored(&self) -> Vec<u64> {
        let servers = self.hosts.iter().filter_map(|host| match host {
            Host::Sds(host) => host.data_node(),
            _ => None,
        });
        let stores = servers.flat_map(|server| server.stats().devices).filter_map(|device| device.store);
        // Units in quarantine hold no data: they become free with the next checkpoint.
        stores.map(|(space, _)| (space.aus_total - space.aus_free - space.aus_quarantined) * AU_BYTES as u64).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_small_pool_grows_under_load_and_ends_even() {
        let mut steps = Vec::new();
        let outcome = Growth { groups: 8, devices: 6 }.run(1, false, |step| steps.push(*step));
        assert_eq!(outcome.failure, None);
        // Sixteen copies on six devices.
        assert_eq!(steps.iter().map(|step| step.fullest_bytes).collect::<Vec<_>>(), [3 * FILLED_BYTES]);
        assert!(outcome.copied_bytes > 0 && outcome.checked.steps > 0, "{outcome:?}");
    }

    #[test]
    fn a_pool_with_too_few_groups_fails_the_scenario() {
        // Eight copies on six devices.
        let failure = Growth { groups: 4, devices: 6 }.run(1, false, |_| {}).failure.expect("it is uneven");
        assert!(failure.contains("50.0 % above the mean"), "{failure}");
    }
}
