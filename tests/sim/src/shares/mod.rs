//! The scenario with a share: three hosts count up in one file, while its owner fails and its users come and go.
//!
//! At most one owner has a lease, and no answer is older than a confirmed write (I51). A removed user changes nothing
//! (I52). `status` and `can stop` say what the users experience. An idle share writes nothing.

mod client;
mod faults;

use std::collections::{BTreeMap, BTreeSet};

use mdm_api::command::{AdminCommand as Admin, CommandAnswer, CommandResult};
use mdm_api::ids::{SdcId, VolumeId};
use mdm_api::model::AccessMode;
use mdm_api::share::ShareCommand;

use self::client::{Ganesha, Process, User};
use crate::clock::{MS, SECOND, Time};
use crate::cluster;
use crate::core::Input;
use crate::host::Host;
use crate::net::NodeId;
use crate::plan::Plan;
use crate::rng::Rng;
use crate::run::{Outcome, play};
use crate::statements::{SET_UP, status_lines};
use crate::trace::Trace;
use crate::world::World;

/// What many seeds must reach.
pub const REACHED: [&str; 14] = [
    "share: an owner is replaced",
    "share: a former owner still runs",
    "share: a handover",
    "share: a stopping owner answers a call",
    "share: an owner stays without being a user",
    "share: a user is removed",
    "share: the last user leaves",
    "share: served without managers",
    "share: a rescue",
    "share: an outage is reported",
    "share: a stop is refused",
    "share: a stop is allowed",
    "share: an idle share writes nothing",
    "share: an idle owner is replaced",
];

const NAME: &str = "uploads";
const TICK: Time = 50 * MS;
const ENDS_WITHIN: Time = 180 * SECOND;

/// Runs a seed. `prints` turns the trace on.
pub fn run(seed: u64, prints: bool) -> Outcome {
    let drawn = Plan::draw(seed);
    let plan = Plan {
        mdms: if drawn.mdms == 1 { 1 } else { 3 },
        sds: 3,
        devices: 1,
        sdcs: 3,
        volumes: 0,
        pg_count: 4,
        copies: 2,
        min_isr: 1,
        faults: Vec::new(),
        ..drawn
    };
    play(World::new(seed, plan, Trace::new(prints)), |world, _| Scenario::build(world)?.play())
}

#[derive(Default)]
struct Client {
    sdc: SdcId,
    ganesha: Ganesha,
    process: Process,
    /// When a write of this host last succeeded.
    served_at: Time,
}

struct Scenario<'a> {
    world: &'a mut World,
    rng: Rng,
    volume: VolumeId,
    clients: BTreeMap<NodeId, Client>,
    /// For each owner, who has sent the write in progress, and whether its removal was confirmed by then.
    writers: BTreeMap<NodeId, (NodeId, bool)>,
    removed: BTreeSet<User>,
    /// The highest value that has become durable.
    synced: u64,
    /// Nothing fails now, so no server may stop before it has answered its calls.
    is_orderly: bool,
    /// The users only renew their leases.
    is_idle: bool,
}

impl<'a> Scenario<'a> {
    fn build(world: &'a mut World) -> Result<Self, String> {
        cluster::build(world)?;
        let add = world.core.plan.add_volume(NAME, None, 1 << 20);
        let CommandAnswer::Volume { id: volume, .. } = cluster::command(world, add)? else {
            return Err("no volume".to_owned());
        };
        world.wait(ENDS_WITHIN, "the new cluster is not redundant", World::is_redundant)?;
        let hosts = world.core.directory.sdc_ids.iter();
        let clients = hosts.map(|(sdc, node)| (*node, Client { sdc: *sdc, ..Client::default() })).collect();
        let rng = world.core.rng.fork();
        let (writers, removed) = (BTreeMap::new(), BTreeSet::new());
        Ok(Self { world, rng, volume, clients, writers, removed, synced: 0, is_orderly: false, is_idle: false })
    }

    fn play(mut self) -> Result<(), String> {
        if self.rng.one_in(3) {
            self.command(Admin::AllowJobs { sdc: "sdc2".into(), is_allowed: true })?;
        }
        self.heal()?;
        self.disturb()?;
        self.heal()?;
        if self.rng.one_in(4) {
            self.check_idle_writes()?;
        }
        self.check_one_promise()?;
        self.heal()?;
        self.wait("an alert stays, or `status` does not show the share", |own| {
            own.world.view().is_some_and(|view| {
                let is_shown = status_lines(&view).iter().any(|line| line.contains("(1 shared)"));
                let is_served = view.share(own.volume).is_some_and(|share| share.problem.is_none());
                is_shown && is_served && view.alerts.iter().all(|alert| SET_UP.contains(&alert.code.as_str()))
            })
        })?;
        self.command(Admin::UnmapVolume { volume: NAME.into(), sdc: None })?;
        self.command(Admin::RemoveVolume { volume: NAME.into(), only_snapshot: false })
    }

    /// Ends all faults, makes every host a user, and waits until each is served.
    fn heal(&mut self) -> Result<(), String> {
        self.world.heal_links(|_, _| true);
        for node in 0..self.world.hosts.len() {
            self.world.resume(node);
            self.world.power_on(node);
        }
        self.clients.values_mut().for_each(|client| client.ganesha = Ganesha::Works);
        self.wait("the system does not settle", |own| {
            let has_leavers = own.share().is_some_and(|share| share.users.values().any(|user| user.is_leaving));
            own.world.is_redundant() && own.world.view().is_some() && !has_leavers
        })?;
        let is_user = |sdc: &SdcId| self.share().is_some_and(|share| share.users.contains_key(sdc));
        for sdc in Vec::from_iter(self.clients.values().map(|client| client.sdc).filter(|sdc| !is_user(sdc))) {
            self.command(add_user(sdc))?;
        }
        self.await_service(ENDS_WITHIN, None)
    }

    fn share(&self) -> Option<&mdm_api::share::Share> {
        self.world.state()?.share(self.volume)
    }

    /// Waits for a write of every host, or of all but one.
    fn await_service(&mut self, bound: Time, except: Option<NodeId>) -> Result<(), String> {
        let began = self.world.core.now;
        self.wait_within(bound, "a user is not served", |own| {
            own.clients.iter().all(|(node, client)| client.served_at > began || Some(*node) == except)
        })
    }

    fn command(&mut self, command: Admin) -> Result<(), String> {
        match self.try_command(command.clone())? {
            Some(Ok(_)) => Ok(()),
            answer => Err(self.world.wrong(&format!("{command:?}: {answer:?}"))),
        }
    }

    fn try_command(&mut self, command: Admin) -> Result<Option<CommandResult>, String> {
        let number = self.world.operator().command(command);
        self.wait("a command does not end", |own| own.world.answer(number).is_some())?;
        Ok(self.world.take_answer(number).flatten())
    }

    fn wait(&mut self, what: &str, holds: impl Fn(&Self) -> bool) -> Result<(), String> {
        self.wait_within(ENDS_WITHIN, what, holds)
    }

    fn wait_within(&mut self, bound: Time, what: &str, holds: impl Fn(&Self) -> bool) -> Result<(), String> {
        let end = self.world.core.now + bound;
        while !holds(self) {
            if self.world.core.now >= end {
                return Err(self.world.wrong(&format!("liveness: {what} in {} s: {:?}", bound / SECOND, self.share())));
            }
            self.pass(2 * TICK)?;
        }
        Ok(())
    }

    fn pass(&mut self, time: Time) -> Result<(), String> {
        for _ in 0..time.div_ceil(TICK) {
            self.world.run_for(TICK);
            self.world.core.watch.failure.as_ref().map_or(Ok(()), |(_, failure)| Err(failure.clone()))?;
            self.step_clients()?;
            self.check_leases()?;
            let user = *self.rng.pick(&self.world.core.directory.sdc_nodes);
            if !self.is_idle && self.rng.one_in(2) {
                self.send_request(user).transpose()?;
            }
        }
        Ok(())
    }

    fn runs(&self, node: NodeId) -> bool {
        self.world.core.reach[node].running && !self.world.core.reach[node].paused
    }

    fn step_clients(&mut self) -> Result<(), String> {
        for node in self.world.core.directory.sdc_nodes.clone() {
            let runs = self.runs(node);
            let core = &mut self.world.core;
            let (Some(client), Host::Sdc(host)) = (self.clients.get_mut(&node), &mut self.world.hosts[node]) else {
                continue;
            };
            let life = core.hosts[node].life.into();
            if client.process.number != life {
                client.process = Process::new(life);
            }
            if !runs {
                continue;
            }
            let written = client.process.step(core.local(node), &mut host.mailbox, client.ganesha);
            if let Some(server) = &mut client.process.server {
                core.marks.hit_if("share: a stopping owner answers a call", server.is_finishing());
                if std::mem::take(&mut server.has_cut_off_a_call) && self.is_orderly {
                    return Err(format!("host {node} has stopped for a handover without answering a call"));
                }
            }
            core.later(node, 0, Input::EndOfTurn);
            let Some(value) = written else { continue };
            let (writer, was_removed) = self.writers[&node];
            if was_removed {
                return Err(format!("I52: host {writer} has written after its removal"));
            }
            self.synced = self.synced.max(value);
            self.clients.entry(writer).and_modify(|client| client.served_at = core.now);
        }
        Ok(())
    }

    fn check_leases(&mut self) -> Result<(), String> {
        let core = &mut self.world.core;
        let servers = self.clients.iter().filter_map(|(node, client)| Some((*node, client.process.server.as_ref()?)));
        core.marks.hit_if("share: a former owner still runs", servers.clone().count() > 1);
        let leased = servers.filter(|(node, server)| server.owner.renewal_lease().contains(&core.local(*node)));
        match Vec::from_iter(leased.map(|(node, _)| node))[..] {
            [one, other, ..] => Err(format!("I51: the hosts {one} and {other} both have a lease")),
            _ => Ok(()),
        }
    }

    /// A user reads the counter and adds 1, at the owner that it knows. `None` if it gets no answer.
    fn send_request(&mut self, node: NodeId) -> Option<Result<(), String>> {
        let client = &self.clients[&node];
        let share = client.process.assignments.used.first()?;
        let user = (client.sdc, share.user.since);
        let route = share.route.clone()?;
        let core = &self.world.core;
        let owner = core.directory.sdc_ids[&route.owner.sdc];
        let is_connected = self.runs(node) && self.runs(owner) && !core.net.is_cut(node, owner);
        let server =
            self.clients.get_mut(&owner)?.process.server.as_mut().filter(|own| own.mapped() == route.mapped)?;
        server.is_used |= is_connected;
        if !is_connected || !server.answers(core.local(owner), user) {
            return None;
        }
        if server.cached < self.synced {
            return Some(Err(format!("I51: host {owner} answers {}, and {} was synced", server.cached, self.synced)));
        }
        let Host::Sdc(host) = &mut self.world.hosts[owner] else { return None };
        if server.increment(&mut host.mailbox, user) {
            self.writers.insert(owner, (node, self.removed.contains(&user)));
        }
        Some(Ok(()))
    }
}

fn add_user(sdc: SdcId) -> Admin {
    let sdc = sdc.to_string().as_str().into();
    Admin::Share(ShareCommand::AddUser {
        volume: NAME.into(),
        sdc,
        access: AccessMode::ReadWrite,
        limits: Default::default(),
    })
}
