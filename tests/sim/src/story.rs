//! Stories: scripted runs in text files, which a person can read and review (`tests/sim/stories`).
//!
//! A line is a command; lines that begin with `>` say what came of it, and are compared. Everything else is the same as in
//! a seed: the production cores, the checkers at every step, the check of the clients' history at the end.
//!
//! ```text
//! cluster sds 2 groups 1     mdms, sds, devices, sdcs, volumes, copies, min-isr, groups, chunks, device-mib, retained-kib,
//!                            journal-mib, opening-threads; fault-sets 1 puts every two servers into one, and shared-hosts 1 on one host;
//!                            journal-search 0: lost blocks are not in the journals any more;
//!                            hears-of-leader 1 lets data servers find a new leader as quickly as the daemon does;
//!                            local-reads 1 puts sdc0 on the host of sds0, and so on; the rest by default
//! write a at 0 [by sdc1]     a block gets a value, which the story names
//! read 0 [by sdc1]           what a block holds
//! answers                    what came of requests that had no answer in time
//! fill-some                  eight blocks of each chunk are written
//! fill                       whole chunks are written, one after the other, until there is no answer
//! crash sds0, start sds0     also: power-off, power-on, pause, resume, begin-stop
//! cut sds0 mdm0              both ways; cut-one-way; heal mends all links; `leader` is the metadata manager that leads
//! disk sds0 fails-writes     also: fails-flush, errs, is-unplugged, recovers, hangs, rots, rots-journal, wipes, notes and rolls-back
//! disk sds0 rots-a-block     the first one of its data area
//! disk sds0 slows            100 ms for an operation; also crawls (2 s) and speeds-up
//! disk sds0 stalls-discards  each takes 20 s
//! disk sds0 is-failing       it says so itself; also is-worn, is-hot and is-good
//! disk sds0 doubles          its size does; grow sds0 lets the device use it
//! disk leader hangs          the disk of a manager
//! opening sds0 crawls        each task of its opening threads takes 7 s; also stops and speeds-up
//! lossy-network sds0         its links to other servers lose a tenth of the packets
//! slow-network sds0          its round trips to other servers take 30 ms
//! flap sds0                  its link is down for 2 s of every 6
//! drop-jumbo-frames sds0     its switch port does
//! add-address sds0           a second one; then cut-first-address sds0
//! wait redundant             also: dark, served, isr 1, some isr 2, feeding, answered
//! run 500 ms                 time passes
//! stopwatch, within 2000 ms  at most so much time has passed between the two
//! groups                     who keeps what
//! copied                     what went to learners since their servers started, chunks and parts of chunks
//! secondary-reads            how many reads secondaries have answered since their servers started
//! unmap sdc0, map sdc0       by the operator; also snapshot, remove-snapshot, remove-volume, add-disk sds0, replace sds0, return sds0
//! give-up sds0               its first device is removed by force; also accept-loss sds0, clear-error sds0
//! add-fault-set              then join-fault-set sds0, leave-fault-set sds0
//! verify                     the copies are compared; falsify sds0 changes a block there with its checksum while it does not run,
//!                            recopy sds0 has its copies made anew
//! rescue mdm2 [from sds0]    the other managers are lost; with `from`, all are, and it starts from that server's map
//! system-disk sds0 full      the server cannot store its map; delete-map sds0 removes the file
//! hit F4c                    whether the row was reached
//! ```
//!
//! The files in `story/` have more commands.

mod coding;
mod estimates;
mod gains;
mod local;
mod projects;
mod recovery;
mod rooms;
mod space;
mod statements;

use std::collections::BTreeMap;

use mdm_api::command::{AdminCommand, NewSnapshot, ObjectRef};
use mdm_api::comparison::Difference;
use mdm_api::ids::DeviceId;
use sds_node::Stats;

use crate::check::copies::Copy;
use crate::check::{NOT_LINEARIZABLE, linear};
use crate::clock::{MS, SECOND, Time};
use crate::cluster::{self, add_device, command, map_command};
use crate::core::Input;
use crate::disk::{Discards, PAGE};
use crate::faults::hardware;
use crate::history::{BLOCK, Outcome};
use crate::host::Host;
use crate::host::stored_map::SystemDisk;
use crate::layouts::Layouts;
use crate::net::NodeId;
use crate::plan::Plan;
use crate::trace::Trace;
use crate::workload::{Drawn, read, write};
use crate::world::World;

/// How long a story waits for an answer before it goes on.
const TIMEOUT: Time = 2 * SECOND;
/// How long it waits for a state of the cluster.
const BOUND: Time = 90 * SECOND;
const CHUNK: u64 = 1 << 20;

/// Plays a story: its text, with what came of each command.
pub fn play(text: &str, prints: bool) -> Result<String, String> {
    let mut story = None;
    let mut out = String::new();
    for line in text.lines().filter(|line| !line.starts_with('>')) {
        out.push_str(line);
        out.push('\n');
        let words: Vec<&str> = line.split_whitespace().collect();
        if words.is_empty() || line.starts_with('#') {
            continue;
        }
        if words[0] == "cluster" {
            story = Some(Story::new(&words[1..], prints)?);
            continue;
        }
        let story = story.as_mut().ok_or("a story begins with its cluster")?;
        for said in story.command(&words).map_err(|error| format!("{line}: {error}"))? {
            out.push_str(&format!("> {said}\n"));
        }
        if let Some((_, failure)) = &story.world.core.watch.failure {
            return Err(format!("{line}: {failure}"));
        }
    }
    let story = story.ok_or("a story begins with its cluster")?;
    linear::check(&story.world.core.history).map_err(|text| format!("{NOT_LINEARIZABLE}: {text}"))?;
    Ok(out)
}

struct Story {
    world: World,
    names: BTreeMap<u64, String>,
    /// Requests without an answer.
    open: Vec<(usize, String)>,
    /// When the stopwatch was started.
    started: Time,
}

fn number(words: &[&str], name: &str, default: u64) -> Result<u64, String> {
    let Some(at) = words.iter().position(|word| *word == name) else { return Ok(default) };
    words.get(at + 1).and_then(|word| word.parse().ok()).ok_or_else(|| format!("{name} wants a number"))
}

impl Story {
    fn new(words: &[&str], prints: bool) -> Result<Self, String> {
        let mut plan = Plan::draw(1);
        plan.upgrade_ms = 0;
        plan.mdms = number(words, "mdms", 1)? as usize;
        plan.sds = number(words, "sds", 2)? as usize;
        plan.devices = number(words, "devices", 1)? as usize;
        plan.sdcs = number(words, "sdcs", 1)? as usize;
        plan.copies = number(words, "copies", 2)? as u8;
        plan.min_isr = number(words, "min-isr", 1)? as u8;
        plan.pg_count = number(words, "groups", 1)? as u32;
        plan.chunks = number(words, "chunks", 2)?;
        plan.device_bytes = number(words, "device-mib", 128)? << 20;
        plan.retained_bytes = (number(words, "retained-kib", 1 << 16)? as usize) << 10;
        plan.volumes = number(words, "volumes", 1)? as usize;
        plan.scrub_period_ms = number(words, "scrub-ms", 0)?;
        plan.searches_journals = number(words, "journal-search", 1)? == 1;
        plan.hears_of_leader = number(words, "hears-of-leader", 0)? == 1;
        plan.local_reads = number(words, "local-reads", 0)? == 1;
        (plan.discards, plan.hard_disks) = (true, number(words, "hard-disks", 0)? == 1);
        plan.shares_hosts = number(words, "shared-hosts", 0)? == 1;
        plan.has_fault_sets = number(words, "fault-sets", 0)? == 1;
        if let count @ 2.. = number(words, "rooms", 0)? as usize {
            let first_units = number(words, "first-room", (plan.fault_units() / count) as u64)? as usize;
            let are_named_late = number(words, "zones", 1)? == 0;
            plan.rooms = Some(crate::rooms::Rooms { count, first_units, are_named_late, preferred: None });
        }
        plan.rebuild_grace_ms = number(words, "grace-ms", plan.rebuild_grace_ms)?;
        plan.tiny_pages = number(words, "tiny-pages", 0)? != 0;
        plan.layouts = if number(words, "local", 0)? == 1 { Layouts::Local } else { Layouts::Striped };
        (plan.fast_writes, plan.turn_time) = (true, 0);
        (plan.shares, plan.workers, plan.journal_bytes) = (1, 4, number(words, "journal-mib", 8)? << 20);
        plan.opening_threads = number(words, "opening-threads", 0)? as usize;
        (plan.clock_spread_ppm, plan.doubles_ppm, plan.faults, plan.linger) = (0, 0, Vec::new(), 0);
        let mut world = World::new(1, plan, Trace::new(prints));
        cluster::build(&mut world)?;
        if !world.run_until(BOUND, World::is_redundant) {
            return Err("the new cluster is not redundant".to_owned());
        }
        world.run_for(3 * SECOND);
        Ok(Self { world, names: BTreeMap::new(), open: Vec::new(), started: 0 })
    }

    fn node(&self, name: &str) -> Result<NodeId, String> {
        if name == "leader" {
            let leads = |host: &Host| {
                let Host::Mdm(host) = host else { return false };
                host.member().is_some_and(|member| member.raft_status().is_leader)
            };
            return self.world.hosts.iter().position(leads).ok_or_else(|| "nobody leads".to_owned());
        }
        let directory = &self.world.core.directory;
        let (nodes, digits) = match name.split_at_checked(3) {
            Some(("mdm", digits)) => (&directory.mdm_nodes, digits),
            Some(("sds", digits)) => (&directory.sds_nodes, digits),
            Some(("sdc", digits)) => (&directory.sdc_nodes, digits),
            _ => return Err(format!("{name} is no host")),
        };
        let place: Option<usize> = digits.parse().ok();
        place.and_then(|place| nodes.get(place)).copied().ok_or_else(|| format!("there is no {name}"))
    }

    fn device_name(&self, device: DeviceId) -> String {
        let directory = &self.world.core.directory;
        let Some((node, slot)) = directory.devices.get(&device) else { return "?".to_owned() };
        let place = directory.sds_nodes.iter().position(|other| other == node).unwrap_or_default();
        if *slot == 0 { format!("sds{place}") } else { format!("sds{place}/{slot}") }
    }

    fn command(&mut self, words: &[&str]) -> Result<Vec<String>, String> {
        let world = &mut self.world;
        match words {
            ["write", name, "at", block, rest @ ..] => {
                let block: u64 = block.parse().map_err(|_| "which block?")?;
                let drawn = write(&mut world.core.history, 0, block * BLOCK as u64, BLOCK);
                if let Some((_, value)) = drawn.writes.first() {
                    self.names.insert(*value, (*name).to_owned());
                }
                self.ask(0, drawn, format!("write {name}"), rest)
            }
            ["read", block, rest @ ..] => {
                let block: u64 = block.parse().map_err(|_| "which block?")?;
                self.ask(0, read(block * BLOCK as u64, BLOCK), format!("read {block}"), rest)
            }
            ["tenant", rest @ ..] => self.tenant_command(rest),
            ["fill"] => self.fill(),
            ["fill-some"] => self.fill_some(),
            ["answers"] => Ok(self.answers()),
            ["crash", host] => self.at(host, |world, node| world.crash(node, false)),
            ["begin-stop", host] => self.at(host, |world, node| {
                if let Host::Sds(server) = &mut world.hosts[node] {
                    server.begin_stop(&mut world.core);
                }
            }),
            ["start", host] => self.at(host, World::start),
            ["power-off", host] => self.at(host, |world, node| world.crash(node, true)),
            ["power-on", host] => self.at(host, World::power_on),
            ["lossy-network", host] => self.at(host, |world, node| world.set_server_loss(node, 10)),
            ["slow-network", host] => self.at(host, |world, node| world.set_server_slowness(node, 500)),
            ["flap", host] => self.at(host, |world, node| _ = world.flap(node, u64::MAX)),
            ["drop-jumbo-frames", host] => self.at(host, |world, node| _ = world.core.net.paths.bad_ports.insert(node)),
            ["add-address", host] => Ok(self.operate(hardware::add_second_address(self.place(self.node(host)?)?))),
            ["cut-first-address", host] => {
                self.at(host, |world, node| _ = world.core.net.paths.dead_addresses.insert(node))
            }
            ["pause", host] => self.at(host, World::pause),
            ["resume", host] => self.at(host, World::resume),
            ["cut", from, to] => {
                let (from, to) = (self.node(from)?, self.node(to)?);
                self.cut(&[(from, to), (to, from)]);
                Ok(Vec::new())
            }
            ["cut-one-way", from, to] => {
                let link = (self.node(from)?, self.node(to)?);
                self.cut(&[link]);
                Ok(Vec::new())
            }
            ["heal"] => {
                world.heal_links(|_, _| true);
                Ok(Vec::new())
            }
            ["disk", host, what] => self.disk(host, what),
            ["opening", host, pace] => self.pace_opening(host, pace),
            ["wait", what @ ..] => self.wait(what),
            ["run", count, unit] => {
                let count: u64 = count.parse().map_err(|_| "how long?")?;
                world.run_for(count * if *unit == "s" { SECOND } else { MS });
                Ok(Vec::new())
            }
            ["stopwatch"] => {
                self.started = world.core.now;
                Ok(Vec::new())
            }
            ["within", limit, "ms"] => {
                let limit: Time = limit.parse().map_err(|_| "how long?")?;
                let took = (world.core.now - self.started) / MS;
                if took <= limit { Ok(Vec::new()) } else { Err(format!("it took {took} ms")) }
            }
            ["copied"] => Ok(vec![format!("{} KiB", self.sum(|stats| stats.resync_bytes_total) >> 10)]),
            ["secondary-reads"] => Ok(vec![self.sum(|stats| stats.secondary_reads).to_string()]),
            ["snapshot"] => {
                let volume = ObjectRef(world.core.directory.volumes[0].to_string());
                let snapshots = vec![NewSnapshot { volume, name: String::new(), labels: BTreeMap::new() }];
                Ok(self.operate(AdminCommand::AddSnapshots { snapshots, is_clone: false, is_read_only: false }))
            }
            ["remove-snapshot"] => {
                let mut volumes = world.state().ok_or("nobody leads")?.volumes().values();
                let snapshot = volumes.find(|volume| volume.snapshot_origin().is_some()).ok_or("no snapshot")?;
                let volume = ObjectRef(snapshot.id.to_string());
                Ok(self.operate(AdminCommand::RemoveVolume { volume, only_snapshot: true }))
            }
            ["groups"] => Ok(self.groups()),
            ["unmap", host] => {
                let (volume, sdc) = self.mapping(host)?;
                let sdc = Some(ObjectRef(sdc.to_string()));
                let unmap = AdminCommand::UnmapVolume { volume: ObjectRef(volume.to_string()), sdc };
                let said = self.operate(unmap);
                if said == ["done"] {
                    let watch = &self.world.core.watch;
                    let sdc = self.mapping(host)?.1;
                    watch.fence(&mut self.world.core.history, volume, sdc);
                    self.world.core.marks.hit("F26");
                }
                Ok(said)
            }
            ["map", host] => {
                let (volume, sdc) = self.mapping(host)?;
                Ok(self.operate(map_command(volume, sdc)))
            }
            ["remove-volume"] => {
                let volume = world.core.directory.volumes[0];
                Ok(self.operate(AdminCommand::RemoveVolume {
                    volume: ObjectRef(volume.to_string()),
                    only_snapshot: false,
                }))
            }
            ["replace", host] => self.replace(host),
            ["add-disk", host] => {
                let node = self.node(host)?;
                let place = self.place(node)?;
                let slot = self.world.plug_in_disk(node);
                add_device(&mut self.world, place, slot)?;
                Ok(Vec::new())
            }
            ["return", host] => self.give_back(host),
            ["give-up", host] => {
                let device = ObjectRef(self.first_device(host)?.to_string());
                self.world.core.watch.may_lose_blocks = true;
                self.world.core.watch.accepts_loss = true;
                let accept_loss = self.world.core.directory.volumes.iter().map(ToString::to_string).collect();
                Ok(self.operate(AdminCommand::RemoveDevice { device, force: true, accept_loss, erase: false }))
            }
            ["accept-loss", host] => {
                let device = ObjectRef(self.first_device(host)?.to_string());
                self.world.core.watch.may_lose_blocks = true;
                self.world.core.watch.accepts_loss = true;
                Ok(self.operate(AdminCommand::AcceptLoss { device, newer: Vec::new() }))
            }
            ["clear-error", host] => {
                let device = ObjectRef(self.first_device(host)?.to_string());
                Ok(self.operate(AdminCommand::ClearDeviceError { device }))
            }
            ["add-fault-set"] => Ok(self
                .operate(AdminCommand::AddFaultSet { name: hardware::FAULT_SET.to_owned(), protection_domain: None })),
            [change @ ("join-fault-set" | "leave-fault-set"), host] => {
                let server = self.place(self.node(host)?)?;
                Ok(self.operate(hardware::set_fault_set(server, *change == "join-fault-set")))
            }
            ["grow", host] => {
                let id = self.first_device(host)?;
                let said = self.operate(AdminCommand::GrowDevice { device: ObjectRef(id.to_string()), to: None });
                let size =
                    self.world.state().and_then(|state| state.devices().get(&id)).map(|device| device.size_bytes);
                Ok(said.into_iter().chain(size.map(mdm_api::text::size)).collect())
            }
            ["falsify", host] => self.falsify(host),
            ["verify"] => {
                let found = world.differences()?;
                let pair =
                    |found: &Difference| [found.devices.0, found.devices.1].map(|device| self.device_name(device));
                let say =
                    |found: &Difference| format!("chunk {} differs on {}", found.chunk, pair(found).join(" and "));
                Ok(if found.is_empty() {
                    vec!["all copies are alike".to_owned()]
                } else {
                    found.iter().map(say).collect()
                })
            }
            ["recopy", host] => {
                let device = ObjectRef(self.first_device(host)?.to_string());
                Ok(self.operate(AdminCommand::RecopyDevice { device }))
            }
            ["system-disk", host, "full"] => self.at(host, |world, node| world.set_system_disk(node, SystemDisk::Full)),
            ["delete-map", host] => self.at(host, World::delete_map),
            ["rescue", host, "without", servers @ ..] => {
                self.world.core.watch.accepts_loss = true;
                self.world.rescue(self.node(host)?, None, servers.iter().map(|name| (*name).into()).collect(), BOUND)
            }
            ["rescue", host, rest @ ..] => {
                let (survivor, map_of) = (self.node(host)?, rest.last().map(|host| self.node(host)).transpose()?);
                self.world.rescue(survivor, map_of, Vec::new(), BOUND)
            }
            ["hit", row] => {
                world.collect_marks();
                Ok(vec![if world.core.marks.count(row) > 0 { "yes" } else { "no" }.to_owned()])
            }
            _ => self.recovery_command(words),
        }
    }

    /// A figure of all data servers that run.
    fn sum(&self, figure: impl Fn(Stats) -> u64) -> u64 {
        self.world.data_nodes().map(|data_node| figure(data_node.stats())).sum()
    }

    fn falsify(&mut self, host: &str) -> Result<Vec<String>, String> {
        let node = self.node(host)?;
        let Host::Sds(host) = &mut self.world.hosts[node] else { return Err("no data server".to_owned()) };
        let chunk = Copy::open(&mut host.slots[0].disk)?.falsify()?;
        Ok(vec![format!("a block of chunk {chunk}")])
    }

    fn at(&mut self, host: &str, work: impl FnOnce(&mut World, NodeId)) -> Result<Vec<String>, String> {
        let node = self.node(host)?;
        work(&mut self.world, node);
        self.world.mark();
        Ok(Vec::new())
    }

    fn cut(&mut self, links: &[(NodeId, NodeId)]) {
        for (from, to) in links {
            self.world.core.with_net(|net, now, out| net.cut(now, *from, *to, out));
        }
        self.world.mark();
    }

    fn mapping(&self, host: &str) -> Result<(mdm_api::ids::VolumeId, mdm_api::ids::SdcId), String> {
        let (node, directory) = (self.node(host)?, &self.world.core.directory);
        let sdc = directory.sdc_ids.iter().find(|(_, other)| **other == node).map(|(id, _)| *id);
        Ok((directory.volumes[0], sdc.ok_or("it is no client")?))
    }

    fn operate(&mut self, admin: AdminCommand) -> Vec<String> {
        match command(&mut self.world, admin) {
            Ok(_) => vec!["done".to_owned()],
            Err(text) => vec![text.replace("}): ", "}: ").rsplit("}: ").next().unwrap_or_default().to_owned()],
        }
    }

    /// One request, and what came of it within the story's timeout.
    fn ask(&mut self, volume: usize, drawn: Drawn, what: String, rest: &[&str]) -> Result<Vec<String>, String> {
        let host = match rest {
            ["by", host] => host,
            [] => "sdc0",
            _ => return Err("by whom?".to_owned()),
        };
        let node = self.node(host)?;
        let (op, errors) = (self.world.core.history.ops.len(), self.world.core.history.medium_errors);
        let Host::Sdc(client) = &mut self.world.hosts[node] else { return Err("it is no client".to_owned()) };
        client.volumes.get_mut(volume).ok_or("it has no such volume")?.ask(drawn);
        self.world.core.later(node, 0, Input::Wake);
        let now = self.world.core.local(node);
        self.world.core.arm(node, now);
        self.world.run_until(TIMEOUT, |world| {
            let history = &world.core.history;
            history.medium_errors > errors || history.ops.get(op).is_some_and(|op| op.outcome != Outcome::Pending)
        });
        if self.world.core.history.medium_errors > errors {
            return Ok(vec!["no good copy".to_owned()]);
        }
        Ok(vec![self.outcome(op).unwrap_or_else(|| {
            self.open.push((op, what));
            "no answer".to_owned()
        })])
    }

    fn outcome(&self, op: usize) -> Option<String> {
        let op = self.world.core.history.ops.get(op).filter(|op| op.outcome == Outcome::Done)?;
        if op.kind == crate::history::Kind::Write {
            return Some("done".to_owned());
        }
        let value = op.cells.first().map_or(0, |(_, value)| *value);
        Some(if value == 0 {
            "zeros".to_owned()
        } else {
            self.names.get(&value).cloned().unwrap_or("filler".to_owned())
        })
    }

    fn answers(&mut self) -> Vec<String> {
        let open = std::mem::take(&mut self.open);
        let mut said = Vec::new();
        for (op, what) in open {
            match self.outcome(op) {
                Some(outcome) => said.push(format!("{what}: {outcome}")),
                None => {
                    said.push(format!("{what}: no answer"));
                    self.open.push((op, what));
                }
            }
        }
        said
    }

    fn fill(&mut self) -> Result<Vec<String>, String> {
        let (volumes, chunks) = (self.world.core.plan.volumes, self.world.core.plan.chunks);
        for (volume, chunk) in (0..volumes).flat_map(|volume| (0..chunks).map(move |chunk| (volume, chunk))) {
            let drawn = write(&mut self.world.core.history, volume as u8, chunk * CHUNK, CHUNK as usize);
            if self.ask(volume, drawn, format!("write of chunk {chunk}"), &[])? != ["done"] {
                return Ok(vec![format!("there is no answer any more in volume {volume}")]);
            }
        }
        Ok(vec!["all chunks are written".to_owned()])
    }

    /// Eight blocks of each chunk.
    fn fill_some(&mut self) -> Result<Vec<String>, String> {
        for round in 0..self.world.core.plan.chunks {
            let drawn = write(&mut self.world.core.history, 0, round * CHUNK + 64 * BLOCK as u64, 8 * BLOCK);
            self.ask(0, drawn, "write".to_owned(), &[])?;
        }
        Ok(Vec::new())
    }

    fn disk(&mut self, host: &str, what: &str) -> Result<Vec<String>, String> {
        let node = self.node(host)?;
        if what == "hangs" && self.world.hang_manager_disk(node) {
            return Ok(Vec::new());
        }
        if matches!(what, "fails-writes" | "fails-flush" | "hangs") {
            self.world.mark_device(node, 0);
        }
        if let Some(health) = hardware::health(what) {
            self.world.change_disk(node, 0, |slot| slot.health = health);
            return Ok(Vec::new());
        }
        if what == "doubles" {
            self.world.change_disk(node, 0, |slot| slot.disk.resize(2 * slot.disk.size()));
            return Ok(Vec::new());
        }
        let speeds = [("slows", 1500), ("crawls", 30_000), ("speeds-up", 1)];
        if let Some((_, factor)) = speeds.into_iter().find(|(word, _)| *word == what) {
            self.world.set_disk_slowness(node, 0, factor);
            return Ok(Vec::new());
        }
        if matches!(what, "rots" | "rots-a-block" | "rots-journal" | "rolls-back") {
            self.world.note_damage(node, 0);
        }
        let data = self.world.core.plan.data_offset();
        let ring = self.world.core.plan.journal();
        let Host::Sds(server) = &mut self.world.hosts[node] else { return Err("it has no disk".to_owned()) };
        let slot = &mut server.slots[0];
        match what {
            "fails-writes" => slot.disk.condition.fails_writes = true,
            "fails-flush" => slot.disk.condition.fails_flush = true,
            "errs" | "is-unplugged" | "recovers" => {
                (slot.disk.condition.errs, slot.disk.condition.read_errs) =
                    (what != "recovers", what == "is-unplugged");
            }
            "hangs" => slot.disk.condition.hangs = true,
            "stalls-discards" => slot.disk.condition.discards = Discards::Stall,
            "rots" => {
                self.world.core.watch.may_lose_blocks = true;
                slot.disk.rot_all(data);
            }
            "rots-journal" => {
                // Whole frames are left between, by which a store tells damage from a torn end.
                for page in (ring.start / PAGE..ring.end / PAGE).step_by(16) {
                    slot.disk.rot_page(page);
                }
            }
            "rots-a-block" => {
                self.world.core.watch.may_lose_blocks = true;
                let first = slot.disk.held(data, slot.disk.size()).next().ok_or("it has no data")?.0;
                slot.disk.rot_page(first);
            }
            "wipes" => slot.disk.wipe(),
            "notes" => slot.take_image(),
            "rolls-back" => {
                self.world.core.watch.has_recent_rollback = true;
                slot.is_lost = true;
                slot.roll_back();
            }
            _ => return Err("no such fault".to_owned()),
        }
        Ok(Vec::new())
    }

    fn pace_opening(&mut self, host: &str, pace: &str) -> Result<Vec<String>, String> {
        let node = self.node(host)?;
        let Host::Sds(server) = &mut self.world.hosts[node] else { return Err("no data server".to_owned()) };
        server.opening_task_time = match pace {
            "crawls" => Some(7 * SECOND),
            "stops" => Some(86_400 * SECOND),
            "speeds-up" => None,
            _ => return Err("no such pace".to_owned()),
        };
        Ok(Vec::new())
    }

    fn wait(&mut self, what: &[&str]) -> Result<Vec<String>, String> {
        let configs = |world: &World| -> Vec<mdm_api::config::PgConfig> {
            world.state().map_or_else(Vec::new, |state| state.pgs().values().map(|r| r.config.clone()).collect())
        };
        let holds: Box<dyn Fn(&World) -> bool> = match what {
            ["redundant"] => Box::new(World::is_redundant),
            ["answered"] => Box::new(|world| world.core.history.pending() == 0),
            ["feeding"] => Box::new(|world| {
                world.hosts.iter().any(|host| match host {
                    Host::Sds(host) => {
                        host.data_node().is_some_and(|data_node| data_node.leaders().any(|(.., r)| r.is_feeding()))
                    }
                    _ => false,
                })
            }),
            ["dark"] => Box::new(move |world| configs(world).iter().all(|config| config.primary.is_none())),
            ["served"] => Box::new(move |world| {
                configs(world).iter().all(|config| {
                    config.primary.is_some() && world.core.watch.protocol.serving(config.pg) == config.term
                })
            }),
            ["isr", count] => {
                let count: usize = count.parse().map_err(|_| "how many?")?;
                Box::new(move |world| configs(world).iter().all(|config| config.isr.len() == count))
            }
            ["some", "isr", count] => {
                let count: usize = count.parse().map_err(|_| "how many?")?;
                Box::new(move |world| configs(world).iter().any(|config| config.isr.len() == count))
            }
            _ => return Err("wait for what?".to_owned()),
        };
        if self.world.run_until(BOUND, holds) {
            return Ok(vec!["it is".to_owned()]);
        }
        self.world.core.trace.line(self.world.core.now, || self.world.situation());
        Ok(vec!["not within 90 s".to_owned()])
    }

    fn groups(&self) -> Vec<String> {
        let Some(state) = self.world.state() else { return Vec::new() };
        let names = |devices: &[DeviceId]| {
            let names: Vec<String> = devices.iter().map(|device| self.device_name(*device)).collect();
            if names.is_empty() { "nobody".to_owned() } else { names.join(" ") }
        };
        let line = |record: &mdm_core::state::PgRecord| {
            let config = &record.config;
            let primary = config.primary.map_or("nobody".to_owned(), |primary| self.device_name(primary));
            let (isr, learners) = (names(&config.isr), names(&config.learners));
            format!("group {}: led by {primary}, in sync {isr}, learning {learners}", config.pg.index)
        };
        state.pgs().values().map(line).collect()
    }

    /// Which data server it is.
    fn place(&self, node: NodeId) -> Result<usize, String> {
        let place = self.world.core.directory.sds_nodes.iter().position(|other| *other == node);
        place.ok_or_else(|| "it is no data server".to_owned())
    }

    fn first_device(&self, host: &str) -> Result<DeviceId, String> {
        let place = (self.node(host)?, 0);
        let found = self.world.core.directory.devices.iter().find(|(_, at)| **at == place);
        found.map(|(id, _)| *id).ok_or_else(|| "there is no device".to_owned())
    }

    /// The device in the first place of a server is taken out, and a new one put into the next place.
    fn replace(&mut self, host: &str) -> Result<Vec<String>, String> {
        let node = self.node(host)?;
        let place = self.place(node)?;
        let device = self.first_device(host)?;
        let slot = self.world.plug_in_disk(node);
        add_device(&mut self.world, place, slot)?;
        Ok(self.operate(AdminCommand::RemoveDevice {
            device: ObjectRef(device.to_string()),
            force: false,
            accept_loss: Vec::new(),
            erase: false,
        }))
    }

    /// It is put back, and its server restarted, which believes that it is still its own (F32).
    fn give_back(&mut self, host: &str) -> Result<Vec<String>, String> {
        let node = self.node(host)?;
        let device = self.first_device(host)?;
        let Host::Sds(server) = &mut self.world.hosts[node] else { return Err("it has no disk".to_owned()) };
        server.remember(device, 0);
        self.world.core.marks.hit("F32");
        self.world.crash(node, false);
        self.world.start(node);
        self.world.run_for(5 * SECOND);
        let Host::Sds(server) = &self.world.hosts[node] else { return Err("it has no disk".to_owned()) };
        let is_used = server.data_node().is_some_and(|data_node| data_node.replicas().any(|(_, on, _)| on == device));
        Ok(vec![if is_used { "it is used" } else { "it is not used" }.to_owned()])
    }
}
