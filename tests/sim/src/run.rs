//! One seed from beginning to end: build, load and faults, healing, and the last checks.

use std::collections::{BTreeMap, BTreeSet};

use mdm_api::command::{AdminCommand, ObjectRef};
use mdm_api::comparison::Difference;
use mdm_api::config::PgConfig;
use mdm_api::ids::DeviceId;
use mdm_api::model::DeviceState;
use sds_replica::Role;
use sds_store::recovered::Verdict;

use crate::check::copies::{Content, Copy, compare};
use crate::check::known_damage::Corruption;
use crate::check::linear::{self, Checked};
use crate::check::stripes::is_whole;
use crate::check::{BEYOND_REPAIR, NOT_LINEARIZABLE, describe, seconds};
use crate::clock::{SECOND, Time};
use crate::cluster;
use crate::core::Input;
use crate::disk::{Damage, Disk};
use crate::host::Host;
use crate::host::sds::Slot;
use crate::jobs::Coverage;
use crate::layouts::Layouts;
use crate::marks::Marks;
use crate::panics::caught;
use crate::plan::{Fault, Plan};
use crate::trace::Trace;
use crate::world::World;

/// Everything answers within this after the faults have ended.
const ANSWERED_WITHIN: Time = 60 * SECOND;
/// All copies are made again within this.
const REDUNDANT_WITHIN: Time = 180 * SECOND;

/// All copies are compared with each other within this.
const COMPARED_WITHIN: Time = 60 * SECOND;

/// Requests that every seed answers at least.
const REQUESTS_MIN: u64 = 300;

/// What came of a seed.
#[derive(Clone, Debug, Default)]
pub struct Outcome {
    /// What is wrong.
    pub failure: Option<String>,
    /// The number of the run.
    pub hash: u64,
    /// Events that happened.
    pub events: u64,
    pub simulated: Time,
    /// Client requests that were answered.
    pub answered: u64,
    /// Client requests without an answer.
    pub unanswered: u64,
    /// Reads without a good copy.
    pub medium_errors: u64,
    /// Blocks that were found to be bad.
    pub bad_blocks: u64,
    /// Of these, blocks that were repaired from a peer.
    pub repaired_blocks: u64,
    /// Bytes that went to learners.
    pub copied_bytes: u64,
    /// Groups whose last copy was on a device that failed.
    pub lost_groups: u64,
    /// Configurations that were looked at.
    pub configs: u64,
    /// Frames delivered.
    pub frames: u64,
    /// Of the check of histories.
    pub checked: Checked,
    /// Faults that were drawn until the end, or the failure.
    pub fault_count: u64,
    /// Faults by kind.
    pub faults: BTreeMap<Fault, u64>,
    /// What was done to devices.
    pub damage: Damage,
    /// What was reached.
    pub marks: Marks,
    /// Copies that were compared.
    pub copies: u64,
    /// Of the scenario with jobs.
    pub jobs: Coverage,
}

/// How a seed is run.
#[derive(Clone, Debug, Default)]
pub struct Options {
    /// Faults that do not happen, by their number.
    pub skip: BTreeSet<u64>,
    /// Kinds of faults that come besides what the seed draws.
    pub with: Vec<Fault>,
    /// Kinds that do not come, whatever it draws.
    pub without: Vec<Fault>,
    /// The pools have three copies, whatever it draws.
    pub three_copies: bool,
    /// Some volumes are local, or none is, whatever it draws.
    pub is_mixed: Option<bool>,
    /// The system is in rooms, or is not, whatever it draws.
    pub has_rooms: Option<bool>,
    /// Prints what happens.
    pub prints: bool,
}

/// Runs a seed. An assertion of the code that does not hold is a failure like others.
pub fn run(seed: u64, options: &Options) -> Outcome {
    let drawn = Plan::with_disasters(seed);
    let chosen = options.is_mixed.map(|is_mixed| if is_mixed { Layouts::Mixed(seed) } else { Layouts::Striped });
    let layouts = chosen.unwrap_or(drawn.layouts);
    let plan = drawn.with_layouts(layouts);
    let plan = if options.three_copies { plan.with_three_copies() } else { plan };
    let may_have_rooms = !options.three_copies && !options.with.contains(&Fault::Code);
    let has_rooms = options.has_rooms.unwrap_or(may_have_rooms && Plan::draws_rooms(seed));
    let mut plan = if has_rooms { plan.with_rooms(seed) } else { plan }.with(&options.with);
    plan.faults.retain(|fault| !options.without.contains(fault));
    if plan.faults.is_empty() {
        plan.faults.push(Fault::PowerAll);
    }
    let trace = Trace::new(options.prints);
    trace.line(0, || format!("{plan:?}"));
    let mut world = World::new(seed, plan, trace);
    world.faults.skip.clone_from(&options.skip);
    play(world, |world, outcome| {
        world.live(outcome, !seed.is_multiple_of(3))?;
        let corruption = Corruption::of_seed(seed).filter(|_| world.core.watch.failure.is_none());
        corruption.map_or(Ok(()), |corruption| world.corrupt_and_restart(corruption))
    })
}

/// Runs a scenario in a world, and sums up what happened.
pub(crate) fn play(mut world: World, scenario: impl FnOnce(&mut World, &mut Outcome) -> Result<(), String>) -> Outcome {
    let mut outcome = Outcome::default();
    let result = caught(|| scenario(&mut world, &mut outcome));
    let is_whole = result.is_ok();
    let result = result.unwrap_or_else(|text| Err(world.panicked(&text)));
    if let Err(text) = result {
        world.core.watch.fail(world.core.now, text);
    }
    world.summarise(&mut outcome);
    if is_whole {
        world.sum_up_servers(&mut outcome);
    }
    outcome
}

impl World {
    /// `had_snapshots`: each volume gets a second layer before the faults begin, as after any backup.
    fn live(&mut self, outcome: &mut Outcome, had_snapshots: bool) -> Result<(), String> {
        cluster::build(self)?;
        self.wait(60 * SECOND, "the new cluster is not redundant", World::is_redundant)?;
        if self.core.plan.has_old_machine {
            self.copy_machine(self.core.directory.sds_nodes[self.core.plan.damaged_sds]);
            self.run_for(3 * SECOND);
        }
        self.core.directory.load = true;
        self.wake_clients();
        if had_snapshots {
            self.run_for(SECOND);
            (0..self.core.plan.volumes).try_for_each(|place| self.leave_layer(place))?;
        }
        if self.core.plan.rooms.is_some_and(|rooms| rooms.are_named_late) {
            self.name_rooms()?;
        }
        self.begin_faults();
        self.run_for(self.core.plan.fault_time);
        self.core.directory.load = false;
        self.core.plan.lull = 0; // The load that follows has a time limit.
        self.heal();
        self.wait(REDUNDANT_WITHIN, "the last member does not go on alone", World::is_recovered)?;
        self.replace_lost_members()?;
        self.wait(ANSWERED_WITHIN, "a member is not replaced", World::members_are_whole)?;
        self.replace_wiped_member()?;
        let is_mapped = self.map_again()?;
        self.end_target_maintenance()?;
        self.end_room_maintenance()?;
        self.await_steady_servers()?;
        // An incident judges statements by probes, which need their mappings.
        if self.core.plan.follows_remedies && is_mapped {
            self.play_incident(outcome)?;
        } else {
            self.await_failed_devices()?;
            self.replace_failed(outcome)?;
        }
        let is_excused = outcome.lost_groups > 0 || !self.core.watch.exposed.is_empty();
        if !is_excused {
            self.wait(ANSWERED_WITHIN, "volumes are not renamed and removed", World::guests_are_gone)?;
            self.wait(ANSWERED_WITHIN, "not every request was answered", World::is_quiet)?;
            self.resume_rebuilds()?;
            self.wait(REDUNDANT_WITHIN, "redundancy did not come back", World::is_redundant)?;
        } else {
            self.run_until(REDUNDANT_WITHIN, |world| world.is_quiet() && world.is_redundant());
        }
        if !is_excused {
            self.reach_least_load()?;
            self.await_spread()?;
        }
        if !is_excused && !self.core.plan.follows_remedies && !self.core.plan.has_second_pool {
            self.try_forecast()?;
            self.run_until(ANSWERED_WITHIN, World::is_redundant);
        }
        self.core.marks.hit_if("excused", is_excused);
        self.check_slow_marks()?;
        self.check_recorded_positions()?;
        self.check_returned_copies()?;
        if !is_excused {
            self.await_homes()?;
            self.wait(REDUNDANT_WITHIN, "kept copies are not released", World::are_kept_copies_gone)?;
        }
        self.check_data(outcome, is_excused)
    }

    /// Reads everything, compares the copies and checks the history. `is_excused`: faults may have destroyed data.
    pub(crate) fn check_data(&mut self, outcome: &mut Outcome, is_excused: bool) -> Result<(), String> {
        let chunks = self.core.plan.chunks;
        for host in &mut self.hosts {
            if let Host::Sdc(host) = host {
                host.volumes.iter_mut().for_each(|volume| volume.read_everything(chunks));
            }
        }
        self.wake_clients();
        if is_excused {
            self.run_until(ANSWERED_WITHIN, World::is_quiet);
        } else {
            self.wait(ANSWERED_WITHIN, "the last reads were not answered", World::is_quiet)?;
        }
        if !is_excused {
            self.read_snapshots()?;
            self.check_space()?;
            self.core.marks.hit_if("I60", self.core.marks.count("I57") > 0);
        }
        self.run_for(2 * SECOND);
        if self.core.watch.failure.is_some() {
            return Ok(());
        }
        self.collect_marks();
        self.find_bad_blocks()?;
        if self.is_redundant() {
            // The system's own comparison must come to the same result.
            let found = if is_excused { Vec::new() } else { self.differences()? };
            // Primaries drop and merge layers without any client, and a crash may leave such an entry in one copy.
            self.wait(ANSWERED_WITHIN, "entries stay uncommitted", |world| {
                let mut leaders = world.data_nodes().flat_map(|server| server.leaders());
                leaders.all(|(.., replica)| replica.committed() == replica.last())
            })?;
            self.compare_copies(outcome).map_err(|text| format!("{text}; the system itself has found {found:?}"))?;
            if !found.is_empty() {
                return Err(format!("I23: the system says that copies differ, and they are alike: {found:?}"));
            }
        }
        outcome.checked = linear::check(&self.core.history).map_err(|text| format!("{NOT_LINEARIZABLE}: {text}"))?;
        Ok(())
    }

    /// A seed whose faults left the clients little time has its requests afterwards: no seed tests next to nothing.
    fn reach_least_load(&mut self) -> Result<(), String> {
        if self.core.history.answered >= REQUESTS_MIN {
            return Ok(());
        }
        self.core.directory.load = true;
        self.wake_clients();
        self.wait(ANSWERED_WITHIN, "too few requests were answered", |world| {
            world.core.history.answered >= REQUESTS_MIN
        })?;
        self.core.directory.load = false;
        self.wait(ANSWERED_WITHIN, "not every request was answered", World::is_quiet)
    }

    /// Everything that was unmapped meanwhile is mapped again. False if a lost group prevents that.
    fn map_again(&mut self) -> Result<bool, String> {
        let mut is_mapped = true;
        self.lift_limits(ANSWERED_WITHIN)?;
        let mut end = self.core.now + ANSWERED_WITHIN;
        self.run_until(ANSWERED_WITHIN, |world| !world.unmaps_are_under_way());
        for (volume, sdc) in self.core.directory.mappings.clone() {
            loop {
                self.confirm_unmaps();
                match cluster::command(self, cluster::map_command(volume, sdc)) {
                    Ok(_) => break,
                    Err(text) if text.contains("already mapped") => break,
                    // A group without a good copy confirms no fence.
                    Err(_) if self.core.now > end && self.has_lost_groups() => {
                        is_mapped = false;
                        break;
                    }
                    Err(_) if self.core.now > end && self.resume_pool_with_lost_disk()? => {
                        end = self.core.now + ANSWERED_WITHIN;
                    }
                    Err(text) if self.core.now > end || self.core.watch.failure.is_some() => {
                        return Err(format!("liveness: {text}: {}", self.situation()));
                    }
                    Err(_) => self.run_for(SECOND / 2),
                }
            }
        }
        self.confirm_unmaps();
        Ok(is_mapped)
    }

    /// True if a group has depended on damaged devices alone, or its last copy is on a device that has failed.
    pub(crate) fn has_lost_groups(&self) -> bool {
        let has_failed = |device: &DeviceId| self.device_state(*device) == Some(DeviceState::Failed);
        let is_lost = |state: &mdm_core::State| state.pgs().values().any(|pg| pg.config.isr.iter().all(has_failed));
        !self.core.watch.exposed.is_empty() || self.state().is_some_and(is_lost)
    }

    pub(crate) fn wait(&mut self, bound: Time, what: &str, holds: impl Fn(&Self) -> bool) -> Result<(), String> {
        if self.run_until(bound, holds) || self.core.watch.failure.is_some() {
            return Ok(());
        }
        Err(format!("liveness: {what} within {}: {}", seconds(bound), self.situation()))
    }

    pub(crate) fn wake_clients(&mut self) {
        for node in self.core.directory.sdc_nodes.clone() {
            self.core.later(node, 0, Input::Wake);
            let now = self.core.local(node);
            self.core.arm(node, now);
        }
    }

    pub(crate) fn is_quiet(&self) -> bool {
        self.hosts.iter().all(|host| match host {
            Host::Sdc(host) => host.volumes.iter().all(|volume| volume.is_quiet()),
            _ => true,
        })
    }

    fn are_kept_copies_gone(&self) -> bool {
        self.state().is_some_and(|state| {
            let configs = || state.pgs().values().map(|record| &record.config);
            let copies = configs().flat_map(|config| &config.extra.kept).map(|kept| kept.device);
            let positions = configs().filter(|config| !config.extra.holds_shards).flat_map(PgConfig::positions);
            copies
                .chain(positions.flat_map(|(_, position)| position.kept.iter().copied().chain(position.incoming)))
                .all(|kept| !state.is_fit(kept))
        })
    }

    fn pool_of(&self, device: DeviceId) -> Option<&str> {
        let state = self.state()?;
        Some(&state.storage_pools().get(&state.devices().get(&device)?.pool)?.name)
    }

    /// Devices that failed are taken out and new ones put in their place, as people do.
    pub(crate) fn replace_failed(&mut self, outcome: &mut Outcome) -> Result<(), String> {
        self.run_for(8 * SECOND);
        self.resume_pool_with_lost_disk()?;
        for (place, node) in self.core.directory.sds_nodes.clone().into_iter().enumerate() {
            let Host::Sds(host) = &mut self.hosts[node] else { continue };
            let sick: Vec<usize> = (0..host.slots.len()).filter(|at| host.slots[*at].is_sick()).collect();
            let devices = self.core.directory.devices.clone();
            for at in (0..self.slots_of(node)).filter(|at| !sick.contains(at)).collect::<Vec<_>>() {
                let failed = devices.iter().find(|(_, place)| **place == (node, at)).map(|(id, _)| *id);
                if let Some(id) = failed.filter(|id| self.device_state(*id) == Some(DeviceState::Failed)) {
                    self.check_failed(id, node, at)?;
                    self.replace(outcome, place, id)?;
                }
            }
            for at in sick {
                let sick = devices.iter().find(|(_, place)| **place == (node, at)).map(|(id, _)| *id);
                if let Some(id) = sick {
                    self.replace(outcome, place, id)?;
                }
            }
            // An operator may have removed the server's only device after it had failed.
            for pool in cluster::pools(&self.core.plan) {
                let is_left =
                    |(id, (host, _)): (&DeviceId, &(usize, usize))| *host == node && self.pool_of(*id) == Some(pool);
                if self.state().is_some() && !self.core.directory.devices.iter().any(is_left) {
                    let slot = self.plug_in_disk(node);
                    cluster::add_device_to(self, place, slot, (*pool).into())?;
                }
            }
        }
        Ok(())
    }

    /// F19: silence and a full file system pass. Only a device that did something wrong may have failed.
    fn check_failed(&self, device: DeviceId, node: usize, slot: usize) -> Result<(), String> {
        let Host::Sds(host) = &self.hosts[node] else { return Ok(()) };
        let slot = &host.slots[slot];
        if slot.is_lost || slot.disk.damage.is_any() {
            return Ok(());
        }
        Err(format!("F19: {device} has failed, and nothing was wrong with it"))
    }

    /// Gives a server an empty disk, and says in which slot.
    pub(crate) fn plug_in_disk(&mut self, node: usize) -> usize {
        let (slot, disk) = (self.slots_of(node), Disk::new(self.core.plan.device_bytes, self.core.rng.fork()));
        if let Host::Sds(host) = &mut self.hosts[node] {
            host.slots.push(Slot::new(format!("/dev/d{slot}"), disk));
        }
        slot
    }

    pub(crate) fn slots_of(&self, node: usize) -> usize {
        match &self.hosts[node] {
            Host::Sds(host) => host.slots.len(),
            _ => 0,
        }
    }

    fn device_state(&self, device: DeviceId) -> Option<DeviceState> {
        self.state()?.devices().get(&device).map(|record| record.state)
    }

    fn replace(&mut self, outcome: &mut Outcome, place: usize, device: DeviceId) -> Result<(), String> {
        let lost =
            self.state().map_or(0, |state| state.pgs().values().filter(|record| record.config.isr == [device]).count());
        if lost > 0 {
            outcome.lost_groups += lost as u64;
            return Ok(());
        }
        let node = self.core.directory.sds_nodes[place];
        let slot = self.plug_in_disk(node);
        let pool = self.pool_of(device).unwrap_or("pool").into();
        let remove = AdminCommand::RemoveDevice {
            device: ObjectRef(device.to_string()),
            force: false,
            accept_loss: vec![],
            erase: true,
        };
        // It is refused while the other devices cannot take its copies; then the new device helps first.
        let is_refused = cluster::command(self, remove.clone()).is_err();
        cluster::add_device_to(self, place, slot, pool)?;
        if is_refused {
            // It is refused again while a group has no other copy.
            let _ = cluster::command(self, remove);
        }
        // F32: once the system has let go of it, it comes back.
        let is_gone = |world: &Self| world.device_state(device).is_none();
        if self.core.rng.one_in(2) && self.run_until(REDUNDANT_WITHIN / 2, is_gone) {
            let Some((node, at)) = self.core.directory.devices.get(&device).copied() else { return Ok(()) };
            if let Host::Sds(host) = &mut self.hosts[node] {
                host.remember(device, at);
            }
            self.core.marks.hit("F32");
            self.crash(node, false);
            self.start(node);
        }
        Ok(())
    }

    /// What waits for what, for people.
    pub fn situation(&self) -> String {
        let mut lines = Vec::new();
        let mut degraded = BTreeSet::new();
        if let Some(state) = self.state() {
            for record in state.pgs().values().filter(|record| {
                record.config.primary.is_none()
                    || record.config.isr.len() < usize::from(self.core.plan.copies)
                    || record.config.extra.rows.iter().any(|row| !is_whole(state, row))
            }) {
                lines.push(describe(&record.config));
                degraded.insert(record.config.pg);
            }
            for device in state.devices().values().filter(|device| !state.is_fit(device.id)) {
                lines.push(format!(
                    "device {} of {:?}: {:?} opened by {:?}",
                    device.id, device.sds, device.state, device.opened_by
                ));
                let server = state.sds().get(&device.sds).map(|sds| (sds.incarnation, sds.connected));
                lines.push(format!("  its server's registered process, and whether it is connected: {server:?}"));
            }
        }
        // What waits at a primary may wait for any other copy.
        for host in &self.hosts {
            if let Host::Sds(host) = host
                && let Some(data_node) = host.data_node()
            {
                degraded.extend(data_node.replicas().filter(|(.., status)| status.requests > 0).map(|(pg, ..)| pg));
            }
        }
        for (node, host) in self.hosts.iter().enumerate() {
            let Host::Sds(host) = host else { continue };
            let Some(data_node) = host.data_node() else {
                lines.push(format!("host {node} does not run"));
                continue;
            };
            let leads =
                |pg, device| self.state().is_some_and(|state| state.pg(pg).is_some_and(|c| c.primary == Some(device)));
            let busy = data_node.replicas().filter(|(pg, device, status)| {
                let is_behind = leads(*pg, *device) && status.role != Role::Primary;
                status.requests > 0 || is_behind || degraded.contains(pg)
            });
            lines.extend(busy.map(|(pg, device, status)| format!("host {node} {pg} on {device}: {status:?}")));
            let stats = data_node.stats();
            for device in stats.devices {
                let space = device.store.map(|(space, _)| space);
                lines.push(format!("host {node} {} {:?} {space:?}", device.device, device.trouble));
            }
            lines.extend(data_node.describe_stores().into_iter().map(|text| format!("host {node} store {text}")));
        }
        for host in &self.hosts {
            if let Host::Sdc(host) = host {
                lines.extend(host.volumes.iter().filter(|volume| !volume.is_quiet()).map(|volume| volume.describe()));
            }
        }
        lines.truncate(40);
        lines.join("\n  ")
    }

    /// What servers and sessions counted.
    pub fn collect_marks(&mut self) {
        let mut hits = Vec::new();
        for host in &mut self.hosts {
            match host {
                Host::Sds(host) => {
                    let seen = host.counted();
                    hits.push(("F15", seen.repaired_blocks > 0));
                    hits.push(("I21", seen.bad_blocks > 0));
                    hits.push(("I22", seen.device_failures > 0));
                    hits.push(("I20", seen.checkpoints > 0));
                    hits.push(("I19", seen.quarantined > 0));
                    hits.push(("F35", seen.decoded_pages > 0));
                    hits.push(("F37", seen.cut_encodings > 0));
                    hits.push(("F38", seen.bad_pages > 0));
                    hits.push(("I61", seen.rebuilt_pages > 0));
                }
                Host::Sdc(host) => {
                    for volume in &mut host.volumes {
                        let Some(stats) = volume.session().map(|session| session.stats()) else { continue };
                        hits.push(("F23", stats.retries > 0));
                    }
                }
                _ => {}
            }
        }
        let volumes = self.core.directory.mappings.iter().map(|(volume, _)| volume).collect::<BTreeSet<_>>();
        hits.push(("F25", volumes.len() < self.core.directory.mappings.len()));
        hits.into_iter().filter(|(_, holds)| *holds).for_each(|(row, _)| self.core.marks.hit(row));
    }

    /// What the system finds when it compares its copies.
    pub fn differences(&mut self) -> Result<Vec<Difference>, String> {
        cluster::command(self, AdminCommand::VerifyStoragePool { storage_pool: ObjectRef("pool".to_owned()) })?;
        let is_over = |world: &Self| {
            world.state().is_some_and(|state| state.storage_pools().values().all(|pool| pool.comparing.is_none()))
        };
        self.wait(COMPARED_WITHIN, "the copies are not compared", is_over)?;
        let state = self.state().ok_or("nobody leads")?;
        let comparisons = state.storage_pools().keys().filter_map(|pool| state.comparison(*pool));
        Ok(comparisons.flat_map(|comparison| comparison.differences.clone()).collect())
    }

    /// P3: repairs hide a block that was spoilt by the store itself.
    fn find_bad_blocks(&self) -> Result<(), String> {
        let count = |host: &Host| match host {
            Host::Sds(host) => host.counted().bad_blocks,
            _ => 0,
        };
        let bad: u64 = self.hosts.iter().map(count).sum();
        if bad > 0 && !self.core.watch.is_damaged {
            return Err(format!("{bad} blocks were bad, and nothing was damaged (P3)"));
        }
        Ok(())
    }

    /// All servers end; their devices are opened and every in-sync copy is compared with the others. None has data of a removed tree.
    fn compare_copies(&mut self, outcome: &mut Outcome) -> Result<(), String> {
        let Some(state) = self.state() else { return Ok(()) };
        let configs: Vec<_> = state.pgs().values().map(|record| record.config.clone()).collect();
        let trees: BTreeSet<_> = state.volumes().values().map(|volume| volume.vtree).collect();
        for node in self.core.directory.sds_nodes.clone() {
            self.crash(node, false);
        }
        let places = self.core.directory.devices.clone();
        let mut contents: BTreeMap<DeviceId, BTreeMap<_, Content>> = BTreeMap::new();
        let members: BTreeSet<DeviceId> = configs.iter().flat_map(|config| config.isr.clone()).collect();
        for device in members {
            let Some((node, slot)) = places.get(&device).copied() else { continue };
            let Host::Sds(host) = &mut self.hosts[node] else { continue };
            let is_damaged = self.core.watch.last_copies.damaged_at.contains_key(&device);
            let disk = &mut host.slots[slot].disk;
            disk.condition = crate::disk::Condition::default();
            let mut copy = Copy::open(disk).map_err(|text| format!("device {device} does not open: {text}"))?;
            if let Verdict::Suspect { why } = copy.verdict {
                if is_damaged {
                    continue; // I12: it would leave its groups, and be made anew
                }
                return Err(format!("device {device} is suspect, and nothing was damaged (I12): {why}"));
            }
            for config in configs.iter().filter(|config| config.isr.contains(&device)) {
                match copy.content(config.pg, is_damaged || self.core.watch.exposed.contains(&config.pg)) {
                    Ok(content) => {
                        if let Some(layer) = content.keys().find(|layer| !trees.contains(&layer.chunk.vtree)) {
                            return Err(format!("{device} still has {layer:?} of a removed tree"));
                        }
                        contents.entry(device).or_default().insert(config.pg, content);
                    }
                    Err(text) => return Err(format!("{} of {device} cannot be read: {text}", config.pg)),
                }
            }
        }
        for config in &configs {
            let first = config.isr.iter().find_map(|device| contents.get(device)?.get(&config.pg));
            first.into_iter().try_for_each(|content| self.check_stripes(config, content))?;
            for pair in config.isr.windows(2) {
                let of = |device: &DeviceId| contents.get(device).and_then(|groups| groups.get(&config.pg));
                if let (Some(left), Some(right)) = (of(&pair[0]), of(&pair[1])) {
                    outcome.copies += left.len() as u64;
                    self.core.marks.hit_if("I23", !left.is_empty());
                    compare(config.pg, (pair[0], left), (pair[1], right))?;
                }
            }
        }
        Ok(())
    }

    fn summarise(&mut self, outcome: &mut Outcome) {
        let core = &mut self.core;
        let is_beyond_repair = core.watch.failure.take_if(|(_, text)| text.starts_with(BEYOND_REPAIR)).is_some();
        core.marks.hit_if("beyond repair", is_beyond_repair);
        core.marks.hit_if("compound", core.marks.count("damage during a fault") > 0);
        core.marks.hit_if("coded", core.marks.count("I57") > 0);
        core.marks.hit_if("shard loss", core.watch.stripes.has_lost_shards || core.marks.count("F38") > 0);
        outcome.failure = core.watch.failure.take().map(|(at, text)| format!("at {}: {text}", seconds(at)));
        outcome.events = core.events;
        outcome.simulated = core.now;
        outcome.answered = core.history.answered;
        outcome.unanswered = core.history.pending() as u64;
        outcome.medium_errors = core.history.medium_errors;
        outcome.configs = core.watch.configs;
        outcome.frames = core.net.frames;
        outcome.marks = core.marks.clone();
        outcome.faults = self.faults.counts.clone();
        outcome.fault_count = self.faults.drawn;
        for word in [outcome.events, outcome.answered, core.net.bytes] {
            core.trace.word(word);
        }
        outcome.hash = core.trace.hash();
    }

    /// What servers counted. Not asked for after an assertion: who knows what they are like then.
    fn sum_up_servers(&self, outcome: &mut Outcome) {
        for host in &self.hosts {
            if let Host::Sds(host) = host {
                host.slots.iter().for_each(|slot| outcome.damage.add(&slot.disk.damage));
                let seen = host.counted();
                outcome.bad_blocks += seen.bad_blocks;
                outcome.repaired_blocks += seen.repaired_blocks;
                outcome.copied_bytes += seen.copied_bytes;
            }
        }
    }
}
