//! Checks of what the system says about itself, against what clients experience and what is really broken (S1 to S9).
//!
//! Observations lag. So a statement must be true within [`LAG`] after the last change.

mod evidence;
mod forecasts;
mod gains;
mod incident;
mod operator;
mod places;
mod probes;

use std::collections::BTreeSet;

use mdm_api::assessment::{Impact, Safety};
use mdm_api::command::{Severity, SystemView};
use mdm_api::control::PeerRole;
use mdm_api::ids::{VolumeId, ZoneId};
use mdm_api::latency::Explanation;
use mdm_api::remedy::Remedy;
use mdm_node::Node;
use mdm_view::status::status;

use crate::clock::{SECOND, Time};
use crate::host::Host;
use crate::host::sds::Slot;
use crate::net::NodeId;
use crate::world::World;
pub(crate) use places::Extent;

/// A client reports a hanging request within 15 s, and the same time may pass before with another cause.
const LAG: Time = 30 * SECOND;
/// S5: "being copied" means that bytes were copied within this time.
const COPIED_WITHIN: Time = 10 * SECOND;
/// Alerts about how a seed's system is set up. They last.
pub(crate) const SET_UP: [&str; 8] = [
    "mdm_too_few",
    "clocks_apart",
    "pool_too_few_groups",
    "copies_on_one_host",
    "managers_on_one_host",
    "managers_in_one_fault_set",
    "managers_in_one_zone",
    "zone_critical",
];
// The remedies of these alerts are only texts.
const POOL_SLOW: &str = "pool_slow";
const MTU_MISMATCH: &str = "mtu_mismatch";
const PATH_DOWN: &str = "sds_path_down";

/// What the checks remember.
#[derive(Default)]
pub struct Statements {
    /// The bytes that servers have copied, and when this figure was last seen to change.
    copied: (u64, Time),
    /// The volume that fills the pool, and its chunks.
    filler: Option<(VolumeId, u64)>,
}

/// The whole text of `scli status`.
pub(crate) fn status_lines(view: &SystemView) -> Vec<String> {
    let status = status(view, &[]);
    let findings = status.findings.iter().map(|finding| format!("{}: {}", finding.title, finding.text));
    [status.safety.word().to_owned()].into_iter().chain(findings).collect()
}

impl World {
    /// True if fewer fault units have a working device than are needed.
    fn lacks_servers(&self, view: &SystemView) -> bool {
        places::unit_count(places::with_devices(view)) < self.units_needed(view)
    }

    /// As many as the pool has copies, or as a row has positions.
    fn units_needed(&self, view: &SystemView) -> usize {
        let configs = self.state().into_iter().flat_map(|state| state.pgs().values()).map(|record| &record.config);
        let widths = configs.flat_map(|config| &config.extra.rows).map(|row| row.scheme.width());
        widths.fold(view.storage_pools[0].pool.copies.into(), usize::max)
    }

    /// The manager that answers tools.
    pub(crate) fn leader(&self) -> Option<(NodeId, &Node)> {
        let members = self.hosts.iter().enumerate().filter_map(|(node, host)| match host {
            Host::Mdm(host) => Some((node, host.member()?)),
            _ => None,
        });
        members.filter(|(_, member)| member.safety().is_some()).max_by_key(|(_, member)| member.raft_status().term)
    }

    /// What tools are shown now. `None` without a leader.
    pub(crate) fn view(&self) -> Option<SystemView> {
        let (node, leader) = self.leader().filter(|_| self.has_majority())?;
        leader.system_view(self.core.local(node)).ok()
    }

    pub(crate) fn why_slow(&self, volume: VolumeId) -> Result<Explanation, String> {
        let (node, leader) = self.leader().ok_or("nobody leads")?;
        leader.why_slow(self.core.local(node), &volume.to_string().as_str().into()).map_err(|error| error.to_string())
    }

    fn has_majority(&self) -> bool {
        let managers = &self.core.directory.mdm_nodes;
        2 * managers.iter().filter(|node| self.manager_works(**node)).count() > managers.len()
    }

    fn node_of(&self, daemon: PeerRole) -> Option<NodeId> {
        let directory = &self.core.directory;
        match daemon {
            PeerRole::Mdm(id) => directory.mdm_ids.get(&id).copied(),
            PeerRole::Sds(id) => directory.sds_ids.get(&id).copied(),
            PeerRole::Sdc(id) => directory.sdc_ids.get(&id).copied(),
            PeerRole::Sdt(id) => directory.sdt_ids.get(&id).copied(),
            PeerRole::Tool | PeerRole::Joiner => None,
        }
    }

    /// Its data servers and managers.
    fn nodes_of_zone(&self, view: &SystemView, zone: ZoneId) -> Vec<NodeId> {
        let servers = view.sds.iter().filter(|sds| sds.zone == Some(zone)).map(|sds| PeerRole::Sds(sds.id));
        let managers = view.assessment.zones.iter().filter(|own| own.zone == zone).flat_map(|own| &own.managers);
        servers.chain(managers.copied().map(PeerRole::Mdm)).filter_map(|daemon| self.node_of(daemon)).collect()
    }

    fn is_cut(&self, one: NodeId, other: NodeId) -> bool {
        self.core.net.is_cut(one, other) || self.core.net.is_cut(other, one)
    }

    /// A failure, with all that the system says.
    pub(crate) fn wrong(&self, text: &str) -> String {
        let said = self.view().map(|view| {
            let alerts = view.alerts.iter().enumerate();
            let alerts =
                alerts.map(|(at, one)| format!("{} {}: {} {:?}", one.code, one.object, one.message, view.remedies(at)));
            status_lines(&view).into_iter().chain(alerts).collect::<Vec<_>>().join("\n  ")
        });
        format!("{text}\n  {}\n  {}", said.unwrap_or_default(), self.situation())
    }

    /// Lets a second pass, and checks the statements that may not lag: S5 and S8.
    fn watch(&mut self) -> Result<(), String> {
        self.run_for(SECOND);
        if let Some((_, failure)) = &self.core.watch.failure {
            return Err(failure.clone());
        }
        self.note_returned_disks();
        let copied =
            self.hosts.iter().map(|host| if let Host::Sds(host) = host { host.counted().copied_bytes } else { 0 });
        let copied: u64 = copied.sum();
        if copied != self.statements.copied.0 {
            self.statements.copied = (copied, self.core.now);
        }
        let Some(view) = self.view() else { return Ok(()) };
        if status_lines(&view).iter().any(|line| line.contains("are being copied")) {
            self.core.marks.hit("S5");
            if self.core.now - self.statements.copied.1 > COPIED_WITHIN {
                return Err(self.wrong("S5: nothing was copied for 10 s"));
            }
        }
        let size = |id| view.volumes.iter().find(|volume| volume.id == id).map_or(0, |volume| volume.size_bytes);
        let adds_up = view.volume_use.iter().all(|used| used.own_bytes <= size(used.volume))
            && view.storage_pools.iter().all(|pool| {
                pool.used_bytes <= pool.capacity_bytes && pool.free_for_data() <= pool.data_room().capacity_bytes
            });
        if adds_up { Ok(()) } else { Err(self.wrong("S8: more is used or free than there is")) }
    }

    /// Watches until something holds. False if it does not in time.
    pub(crate) fn watch_until(&mut self, bound: Time, holds: impl Fn(&Self) -> bool) -> Result<bool, String> {
        let end = self.core.now + bound;
        while !holds(self) {
            if self.core.now >= end {
                return Ok(false);
            }
            self.watch()?;
        }
        Ok(true)
    }

    /// Probes all volumes until every statement is true, and returns what the system then says. `None`: most managers are stopped.
    pub(crate) fn check_statements(&mut self) -> Result<Option<SystemView>, String> {
        let end = self.core.now + LAG;
        while self.has_majority() {
            let hanging = self.probe();
            match self.checked_view(&hanging) {
                Ok(view) => {
                    self.core.marks.hit(if hanging.is_empty() { "S1" } else { "S2" });
                    return Ok(Some(view));
                }
                Err(_) if self.core.now < end => self.watch()?,
                Err(text) => {
                    let checked =
                        if self.finish_slow_probe() { self.checked_view(&BTreeSet::new()) } else { Err(text) };
                    return checked.map(Some).map_err(|text| self.wrong(&text));
                }
            }
        }
        Ok(None)
    }

    /// What the system says, if it is true while these volumes hang.
    fn checked_view(&self, hanging: &BTreeSet<VolumeId>) -> Result<SystemView, String> {
        let view = self.view().ok_or("liveness: no manager leads")?;
        self.check_volumes(&view, hanging)?;
        self.check_remedies(&view)?;
        self.check_layout(&view)?;
        Ok(view)
    }

    /// S1, S2 and S9: exactly the volumes whose probes hang are said to hang.
    fn check_volumes(&self, view: &SystemView, hanging: &BTreeSet<VolumeId>) -> Result<(), String> {
        let facts = &view.assessment;
        for volume in view.volumes.iter().filter(|volume| hanging.contains(&volume.id)) {
            let name = &volume.name;
            if facts.safety != Safety::Unavailable || !view.unavailable_volumes.contains(&volume.id) {
                return Err(format!("S1: {name} is said to work, and its probe hangs"));
            }
            let critical = view.alerts.iter().enumerate().filter(|(_, alert)| alert.severity == Severity::Critical);
            let mut about =
                critical.filter(|(_, alert)| alert.message.contains(name) || alert.object.ends_with("pool"));
            if !about.any(|(at, _)| view.remedies(at) != [Remedy::Manual]) {
                return Err(format!("S2: no critical alert says why {name} hangs"));
            }
        }
        // A small write may still find space where a large one waits.
        let lacks_space = view.alerts.iter().any(|alert| alert.code == "pool_full")
            || self.disks().any(|slot| slot.disk.condition.full);
        // The managers do not know which volumes have coded data on the holders that are away.
        let may_wait =
            view.alerts.iter().any(|alert| alert.code == "stripes_unreadable") && self.has_row_out_of_reach();
        for (volume, impact) in &facts.volumes {
            let is_true = match impact {
                Impact::ReadsFail => !self.core.watch.exposed.is_empty(),
                _ => hanging.contains(volume) || !self.is_probed(*volume) || lacks_space || may_wait,
            };
            if !is_true {
                return Err(format!("S9: {volume} works, and is said not to: {impact:?}"));
            }
        }
        Ok(())
    }

    /// S6 and S9: the first remedy of each alert names something that is really wrong.
    fn check_remedies(&self, view: &SystemView) -> Result<(), String> {
        let listed = view.alerts.iter().enumerate().filter(|(_, alert)| !alert.object.ends_with(" more"));
        for (at, alert) in listed.filter(|(_, alert)| !SET_UP.contains(&alert.code.as_str())) {
            let first = view.remedies(at).first();
            let applies = match alert.code.as_str() {
                POOL_SLOW => {
                    2 * self.disks().filter(|slot| slot.disk.condition.slowness > 1).count() > self.disks().count()
                }
                MTU_MISMATCH => self.names_any(&alert.object, &self.core.net.paths.bad_ports),
                PATH_DOWN => self.names_any(&alert.object, &self.core.net.paths.dead_addresses),
                // I44: nothing that seeds do may take the space of a thick volume.
                "reservation_short" => false,
                // A device was given up, or a newer copy was set aside.
                "shards_held" => {
                    self.core.watch.is_damaged || self.core.watch.accepts_loss || self.core.watch.has_given_up
                }
                "local_device_full" => self.has_device_with_much_local_data(),
                "health_not_checked" => self.disks().any(|slot| slot.health.error.is_some()),
                "device_hot" => self.disks().any(|slot| slot.health.is_hot),
                _ => first.and_then(|remedy| self.is_needed(view, *remedy)) == Some(true),
            };
            if !applies {
                return Err(format!("S6: {first:?} does not apply, for {}", alert.code));
            }
        }
        Ok(())
    }

    /// True if the object of an alert names one of these data servers.
    fn names_any(&self, object: &str, servers: &BTreeSet<NodeId>) -> bool {
        servers.iter().any(|node| self.names(object, *node))
    }

    fn names(&self, object: &str, server: NodeId) -> bool {
        let place = self.core.directory.sds_nodes.iter().position(|node| *node == server);
        place.is_some_and(|place| object.contains(&format!("SDS sds{place} ")))
    }

    fn is_needed(&self, view: &SystemView, remedy: Remedy) -> Option<bool> {
        let runs = |node: NodeId| self.core.reach[node].running;
        Some(match remedy {
            // Simulated daemons need no certificate, so they do not join again after the loss of all managers.
            Remedy::Start { daemon } | Remedy::Rejoin { daemon } => {
                let node = self.node_of(daemon)?;
                !runs(node) || self.is_cut(node, self.leader()?.0)
            }
            Remedy::StartZone { zone } => {
                let leader = self.leader()?.0;
                self.nodes_of_zone(view, zone).into_iter().any(|node| !runs(node) || self.is_cut(node, leader))
            }
            Remedy::FixZoneLink { from, to } => {
                let (from, to) = (self.nodes_of_zone(view, from), self.nodes_of_zone(view, to));
                from.iter().any(|one| to.iter().any(|other| self.is_cut(*one, *other)))
            }
            // The system cannot tell an NVMe host that is switched off from one that is cut off, and the text says both.
            Remedy::FixLink { from: from @ PeerRole::Sdc(_), to: to @ PeerRole::Sdt(_) } => {
                let (from, to) = (self.node_of(from)?, self.node_of(to)?);
                !runs(from) || self.is_cut(from, to)
            }
            Remedy::FixLink { from, to } => {
                let (from, to) = (self.node_of(from)?, self.node_of(to)?);
                runs(from) && runs(to) && self.is_cut(from, to)
            }
            Remedy::FixFlapping { sds } => self.is_flapping(self.node_of(PeerRole::Sds(sds))?),
            Remedy::RepairManagerDisk { mdm } => {
                let node = self.node_of(PeerRole::Mdm(mdm))?;
                runs(node) && !self.manager_works(node)
            }
            Remedy::FreeFileSystem { device } => {
                let slot = self.slot_of(device)?;
                slot.disk.condition.full || slot.waits_for_space() && self.is_dead(slot)
            }
            // Only a server that follows the managers can take a new disk. A flapping one does between its outages.
            Remedy::RepairDisk { device } | Remedy::ReplaceDisk { device } => {
                let (slot, (node, _)) = (self.slot_of(device)?, *self.core.directory.devices.get(&device)?);
                let is_managed = runs(node) && (self.is_flapping(node) || !self.is_cut(node, self.leader()?.0));
                let warns = slot.health.failure().is_some() || slot.health.is_worn();
                is_managed
                    && (warns || self.is_dead(slot) || slot.disk.damage.is_any() || slot.disk.condition.slowness > 1)
            }
            Remedy::CheckServer { sds } => {
                let node = self.node_of(PeerRole::Sds(sds))?;
                self.core.directory.sds_nodes.iter().any(|other| self.core.net.is_slow(node, *other))
            }
            Remedy::AddServer { .. } => self.lacks_servers(view),
            Remedy::AddSpace { .. } => {
                view.assessment.pools[0].data_bytes + view.storage_pools[0].capacity.reserved_bytes
                    > self.core.plan.device_bytes / 4
            }
            // S7: data is given up only if all its copies were on damaged disks.
            _ if remedy.loses_data() => !self.core.watch.exposed.is_empty() || self.core.watch.accepts_loss,
            // The operator finds out whether these work.
            _ => remedy.command().is_some() || matches!(remedy, Remedy::Wait { .. }),
        })
    }

    /// The disks of the devices that the system has.
    fn disks(&self) -> impl Iterator<Item = &Slot> {
        self.state().into_iter().flat_map(|state| state.devices().keys()).filter_map(|device| self.slot_of(*device))
    }

    /// True if not even a read works, so that its server must notice it.
    pub(crate) fn is_dead(&self, slot: &Slot) -> bool {
        let condition = &slot.disk.condition;
        slot.is_lost || condition.hangs || condition.read_errs || condition.silent_until > self.core.now
    }
}
