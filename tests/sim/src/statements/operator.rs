//! S6 and S7: an operator who knows nothing, and follows the first remedy again and again, heals the system.

use mdm_api::assessment::Safety;
use mdm_api::coding::Row;
use mdm_api::command::{AdminCommand, Alert, ObjectRef, SystemView};
use mdm_api::control::PeerRole;
use mdm_api::ids::{DeviceId, SdsId};
use mdm_api::model::DeviceState;
use mdm_api::remedy::Remedy;

use super::{LAG, MTU_MISMATCH, PATH_DOWN, POOL_SLOW, SET_UP};
use crate::clock::{SECOND, Time};
use crate::cluster::{add_device, command};
use crate::disk::Condition;
use crate::host::Host;
use crate::net::NodeId;
use crate::world::World;

/// More steps than this are a circle.
const STEPS_MAX: usize = 40;
/// What the operator is told to wait for comes true within this time.
const WAIT_MAX: Time = 180 * SECOND;
/// A stopped client is reported after 30 s, counted from the last change of the leader.
const NAMED_WITHIN: Time = 40 * SECOND;
/// A manager that has just started spares a silent server for 10 s if other servers reach it (F6).
const LISTENED_WITHIN: Time = 15 * SECOND;

/// Alerts about the set-up come last, so `None` means that nothing else is left.
fn first_remedy(view: &SystemView) -> Option<Remedy> {
    view.alerts.first().filter(|alert| !SET_UP.contains(&alert.code.as_str()))?;
    view.remedies(0).first().copied()
}

fn disk_count(view: &SystemView, sds: SdsId) -> usize {
    view.devices.iter().filter(|one| one.device.sds == sds && one.device.state == DeviceState::Normal).count()
}

impl World {
    /// False if faults have destroyed the last copy of some data.
    pub(crate) fn follow_remedies(&mut self) -> Result<bool, String> {
        let mut followed = Vec::new();
        while followed.len() < STEPS_MAX {
            let Some(view) = self.check_statements()? else {
                // `scli` then names the managers that it cannot reach.
                self.repair_managers();
                self.watch_until(LISTENED_WITHIN, |_| false)?;
                continue;
            };
            let Some(remedy) = first_remedy(&view) else {
                if self.is_all_repaired(&view)? {
                    return Ok(true);
                }
                continue;
            };
            let remedy = self.alternative(&view, remedy, &followed).unwrap_or(remedy);
            self.core.trace.line(self.core.now, || format!("the operator follows {remedy:?}: {:?}", view.alerts[0]));
            if self.is_hopeless(remedy, &followed) {
                return Ok(false);
            }
            self.follow(&view, remedy, &followed)
                .map_err(|error| self.wrong(&format!("S6: {remedy:?} fails: {error}")))?;
            self.core.marks.hit("S6");
            followed.push(remedy);
            let is_wait = matches!(remedy, Remedy::Wait { .. });
            let is_over = |world: &Self| world.view().is_some_and(|view| first_remedy(&view) != Some(remedy));
            self.watch()?;
            if !self.watch_until(if is_wait { WAIT_MAX } else { LAG }, is_over)? && is_wait {
                return Err(self.wrong(&format!("S7: {remedy:?} does not end")));
            }
        }
        Err(self.wrong(&format!("S7: the remedies do not heal the system: {:?}", &followed[STEPS_MAX - 4..])))
    }

    pub(super) fn repair_managers(&mut self) {
        for node in self.core.directory.mdm_nodes.clone() {
            self.repair_manager_disk(node);
            self.power_on(node);
        }
    }

    /// With no alert left, the data must be safe, and nothing may be stopped or dead. False if another alert has appeared.
    fn is_all_repaired(&mut self, view: &SystemView) -> Result<bool, String> {
        // A server has just registered, and its first report may bring an alert.
        let is_reported = |world: &Self| world.view().is_some_and(|view| view.assessment.unreported_devices == 0);
        if view.assessment.unreported_devices > 0 && self.watch_until(LAG, is_reported)? {
            return Ok(false);
        }
        if view.assessment.safety != Safety::Safe || !self.is_redundant() {
            return Err(self.wrong("S7: no alert is left, and copies are missing"));
        }
        let is_done = |world: &Self| {
            let directory = &world.core.directory;
            let clients = directory.mappings.iter().map(|(_, sdc)| &directory.sdc_ids[sdc]);
            let mut nodes =
                directory.mdm_nodes.iter().chain(&directory.sds_nodes).chain(directory.sdt_ids.values()).chain(clients);
            // A disk that hangs while it is erased holds no data. The managers give it up after ten minutes (docs/reference/disks.md).
            let devices = world.state().into_iter().flat_map(|state| state.devices().values());
            let mut disks =
                devices.filter(|device| !device.is_being_erased()).filter_map(|device| world.slot_of(device.id));
            nodes.all(|node| world.core.reach[*node].running) && disks.all(|slot| !world.is_dead(slot))
        };
        if is_done(self) {
            self.core.marks.hit("S7");
            self.core.marks.hit("S9");
            return Ok(true);
        }
        let has_news = |world: &Self| is_done(world) || world.view().is_some_and(|view| first_remedy(&view).is_some());
        let leader = |world: &Self| world.leader().map(|(node, _)| node);
        let first = leader(self);
        if self.watch_until(NAMED_WITHIN, has_news)? || leader(self) != first {
            return Ok(false);
        }
        Err(self.wrong("S7: a daemon is stopped or a disk is dead, and no alert says so"))
    }

    /// An operator who has found a disk erased goes on to the next disk that an alert names, or resumes the pool.
    fn alternative(&self, view: &SystemView, remedy: Remedy, followed: &[Remedy]) -> Option<Remedy> {
        let Remedy::RepairDisk { device } = remedy else { return None };
        let is_erased = followed.contains(&remedy) && self.slot_of(device)?.is_lost;
        let mut all = (0..view.alerts.len()).flat_map(|alert| view.remedies(alert)).copied();
        let is_alternative = |other: &Remedy| matches!(other, Remedy::RepairDisk { .. } | Remedy::ResumePool { .. });
        all.find(|other| is_erased && is_alternative(other) && !followed.contains(other))
    }

    /// True if the remedy needs a backup, or disks that faults have destroyed.
    fn is_hopeless(&self, remedy: Remedy, followed: &[Remedy]) -> bool {
        let Remedy::RepairDisk { device } = remedy else { return remedy.loses_data() };
        let is_destroyed = |device: &DeviceId| {
            let has_tried = followed.contains(&Remedy::RepairDisk { device: *device });
            self.slot_of(*device).is_some_and(|slot| slot.is_lost || has_tried && !slot.disk.is_sound())
        };
        let mut groups = self.state().into_iter().flat_map(|state| state.pgs().values());
        let lacks_shards = |row: &Row| {
            row.holders().any(|holder| holder == device) && row.spare_shards(|holder| !is_destroyed(&holder)) < 0
        };
        groups.any(|pg| {
            pg.config.isr.contains(&device) && pg.config.isr.iter().all(is_destroyed)
                || pg.config.extra.rows.iter().any(lacks_shards)
        })
    }

    fn follow(&mut self, view: &SystemView, remedy: Remedy, followed: &[Remedy]) -> Result<(), String> {
        let node_of = |daemon| self.node_of(daemon).ok_or("no such daemon");
        match remedy {
            Remedy::Start { daemon }
            | Remedy::Rejoin { daemon }
            | Remedy::FixLink { from: daemon, to: PeerRole::Mdm(_) } => self.reconnect(node_of(daemon)?),
            Remedy::FixLink { from, to } => {
                let ends = (node_of(from)?, node_of(to)?);
                self.heal_links(|from, to| (from, to) == ends);
                self.power_on(ends.0);
            }
            Remedy::StartZone { zone } => {
                let nodes = self.nodes_of_zone(view, zone);
                self.heal_links(|from, to| nodes.contains(&from) && !nodes.contains(&to));
                nodes.into_iter().for_each(|node| self.power_on(node));
            }
            Remedy::FixZoneLink { from, to } => {
                let ends = [from, to].map(|zone| self.nodes_of_zone(view, zone));
                self.heal_links(|from, to| ends[0].contains(&from) && ends[1].contains(&to));
            }
            Remedy::FixFlapping { sds } => {
                let node = node_of(PeerRole::Sds(sds))?;
                self.end_flapping(node);
            }
            Remedy::RepairManagerDisk { mdm } => self.repair_manager_disk(node_of(PeerRole::Mdm(mdm))?),
            Remedy::FreeFileSystem { device } if !followed.contains(&remedy) => self.condition_of(device)?.full = false,
            Remedy::FreeFileSystem { device } | Remedy::RepairDisk { device } => {
                // A cable is plugged in again. A broken disk is copied while its server is stopped.
                let before = std::mem::take(self.condition_of(device)?);
                if before.hangs || before.fails_writes {
                    let (node, _) = self.core.directory.devices[&device];
                    self.crash(node, false);
                    self.start(node);
                }
            }
            Remedy::ReplaceDisk { device } => {
                let path = format!("/dev/d{}", self.plug_in_disk(self.core.directory.devices[&device].0));
                command(
                    self,
                    AdminCommand::ReplaceDevice { device: ObjectRef(device.to_string()), path, erase_old: true },
                )?;
            }
            // The text offers both.
            Remedy::AddSpace { .. } if followed.iter().any(|done| matches!(done, Remedy::AddSpace { .. })) => {
                self.core.directory.sdc_nodes.clone().into_iter().for_each(|node| self.power_on(node));
                self.discard_filler();
            }
            Remedy::AddSpace { .. } => self.add_disks(view, usize::MAX)?,
            // The simulator cannot buy a server. It uses one that has no disk, and first connects it if need be.
            Remedy::AddServer { .. } => {
                for sds in view.sds.iter().filter(|sds| !sds.connected && disk_count(view, sds.id) == 0) {
                    self.reconnect(self.node_of(PeerRole::Sds(sds.id)).ok_or("no such server")?);
                }
                self.add_disks(view, 0)?;
            }
            Remedy::CheckServer { sds } => self.repair_server_link(node_of(PeerRole::Sds(sds))?),
            Remedy::Manual => self.follow_text(&view.alerts[0])?,
            Remedy::ResumePool { .. } => {
                let resume = self.resume_command("pool".into());
                command(self, resume)?;
            }
            Remedy::Wait { .. } => {}
            _ => drop(command(self, remedy.command().ok_or("it has no command")?)?),
        }
        Ok(())
    }

    fn follow_text(&mut self, alert: &Alert) -> Result<(), String> {
        let mut named = self.core.directory.sds_nodes.clone();
        named.retain(|server| self.names(&alert.object, *server));
        match alert.code.as_str() {
            POOL_SLOW => self.end_slowness(),
            MTU_MISMATCH => self.core.net.paths.bad_ports.retain(|node| !named.contains(node)),
            PATH_DOWN => self.core.net.paths.dead_addresses.retain(|node| !named.contains(node)),
            _ => return Err("it has no command".to_owned()),
        }
        Ok(())
    }

    /// Starts a host, or repairs its links to the managers if it runs.
    fn reconnect(&mut self, node: NodeId) {
        if self.core.reach[node].running {
            let managers = self.core.directory.mdm_nodes.clone();
            self.heal_links(|from, to| from == node && managers.contains(&to));
        } else {
            self.power_on(node);
        }
    }

    /// Gives a disk to each connected server that has at most so many.
    fn add_disks(&mut self, view: &SystemView, most: usize) -> Result<(), String> {
        for sds in view.sds.iter().filter(|sds| sds.connected) {
            let node = self.node_of(PeerRole::Sds(sds.id)).ok_or("no such server")?;
            if disk_count(view, sds.id) <= most {
                let (place, slot) = (node - self.core.plan.mdms, self.plug_in_disk(node));
                if let Err(error) = add_device(self, place, slot) {
                    let device = self.device_of_lost_server(sds.id).ok_or(error)?;
                    self.core.directory.devices.insert(device, (node, slot));
                }
            }
        }
        Ok(())
    }

    /// The new device of a server that has turned out to be disconnected. A server that its peers still reach counts as connected for
    /// some seconds (F6), and adding a device then times out. The next remedy names the link.
    fn device_of_lost_server(&self, sds: SdsId) -> Option<DeviceId> {
        let view = self.view().filter(|view| view.sds.iter().any(|one| one.id == sds && !one.connected))?;
        let mut devices = view.devices.iter().map(|one| &one.device);
        devices.rfind(|device| device.sds == sds && device.state == DeviceState::Adding).map(|device| device.id)
    }

    fn condition_of(&mut self, device: DeviceId) -> Result<&mut Condition, String> {
        let (node, slot) = *self.core.directory.devices.get(&device).ok_or("no such disk")?;
        let Host::Sds(host) = &mut self.hosts[node] else { return Err("no data server".to_owned()) };
        Ok(&mut host.slots[slot].disk.condition)
    }
}
