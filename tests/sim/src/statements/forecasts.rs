//! S3, S4 and S8: after a yes from `scli can` or `CAN HEAL`, the simulator does it.

use std::collections::BTreeSet;

use mdm_api::advice::{Advice, Healing, Plan, Question};
use mdm_api::assessment::Safety;
use mdm_api::coding::Position;
use mdm_api::command::{AdminCommand, ObjectRef, SystemView};
use mdm_api::control::PeerRole;
use mdm_api::ids::{DeviceId, VolumeId};
use mdm_api::model::{DeviceState, Sds};
use mdm_api::remedy::Remedy;
use sds_api::blockmap::BlockMap;

use super::LAG;
use super::places::{Extent, Place, unit};
use crate::clock::{SECOND, Time};
use crate::cluster::command;
use crate::host::Host;
use crate::net::NodeId;
use crate::world::World;

/// After a stop, probes end within this time. It covers an election and then a failover.
const RESUMED_WITHIN: Time = 10 * SECOND;
/// A rebuild or a removal ends within this time.
const COPIED_WITHIN: Time = 180 * SECOND;
/// Servers count the space of volumes every 10 s.
const COUNTED_WITHIN: Time = 13 * SECOND;

fn server_at(view: &SystemView, place: usize) -> Result<&Sds, String> {
    view.sds.iter().find(|sds| sds.name == format!("sds{place}")).ok_or_else(|| format!("there is no sds{place}"))
}

impl World {
    /// The answer of `scli can`.
    pub(crate) fn can(&self, plan: Plan, objects: &[&str]) -> Result<Advice, String> {
        let (node, leader) = self.leader().ok_or("nobody leads")?;
        let question = Question { plan, objects: objects.iter().map(|name| ObjectRef::from(*name)).collect() };
        leader.advise(self.core.local(node), self.core.true_s(), &question).map_err(|error| error.to_string())
    }

    /// False if a stopped daemon, a bad disk or a cut link is not reported. Nobody can know of a link that is not in use, or of a
    /// disk that fails only its next write.
    pub(super) fn are_all_faults_named(&self, view: &SystemView) -> bool {
        let runs = |daemon| self.node_of(daemon).is_some_and(|node| self.core.reach[node].running);
        let works = |mdm| self.node_of(PeerRole::Mdm(mdm)).is_some_and(|node| self.manager_works(node));
        let facts = &view.assessment;
        let is_named = |one: NodeId, other: NodeId| {
            let is_away =
                |node| view.sds.iter().any(|sds| !sds.connected && self.core.directory.sds_ids[&sds.id] == node);
            let names_both = |remedy: &Remedy| match *remedy {
                Remedy::FixLink { from, to } => {
                    [one, other].iter().all(|end| [from, to].map(|it| self.node_of(it)).contains(&Some(*end)))
                }
                Remedy::FixZoneLink { from, to } => {
                    let ends = [from, to].map(|zone| self.nodes_of_zone(view, zone));
                    [one, other].iter().all(|node| ends.iter().any(|own| own.contains(node)))
                }
                _ => false,
            };
            is_away(one) || is_away(other) || facts.remedies.iter().flatten().any(names_both)
        };
        let mut pairs = (0..self.hosts.len()).flat_map(|one| (0..one).map(move |other| (one, other)));
        let trusted =
            view.devices.iter().filter(|one| one.problem.is_none() && one.device.state != DeviceState::Failed);
        let mut trusted =
            trusted.filter(|one| runs(PeerRole::Sds(one.device.sds))).filter_map(|one| self.slot_of(one.device.id));
        let hides_flapping = |sds| {
            self.is_flapping(self.core.directory.sds_ids[&sds])
                && !facts.remedies.iter().flatten().any(|remedy| *remedy == Remedy::FixFlapping { sds })
        };
        view.sds.iter().all(|sds| (!sds.connected || runs(PeerRole::Sds(sds.id))) && !hides_flapping(sds.id))
            && view.cluster.members.iter().all(|one| !one.connected || works(one.mdm.id))
            && trusted.all(|slot| !self.is_dead(slot) && !slot.is_failing())
            && pairs.all(|(one, other)| !self.is_cut(one, other) || is_named(one, other))
    }

    /// S3: each group really has as many copies and shards to spare as `status` says.
    pub(crate) fn check_failures_survived(&mut self) -> Result<(), String> {
        let said = |world: &Self| world.view()?.assessment.failures_survived().map(usize::from);
        let is_true = |world: &Self| world.failures_survived().zip(said(world)).is_none_or(|(real, said)| real >= said);
        if self.watch_until(LAG, is_true)? {
            return Ok(());
        }
        Err(self.wrong(&format!(
            "S3: a group survives {:?} failures, and status says {:?}",
            self.failures_survived(),
            said(self)
        )))
    }

    /// The least over all groups and stripes. Shards that are missing, or known to be bad, do not count.
    pub(crate) fn failures_survived(&self) -> Option<usize> {
        let state = self.state()?;
        let working_units = |devices: &mut dyn Iterator<Item = DeviceId>| {
            let servers = devices.filter_map(|device| {
                let sds = &state.sds()[&state.devices().get(&device)?.sds];
                let runs = self.core.reach[self.core.directory.sds_ids[&sds.id]].running;
                (runs && !self.is_dead(self.slot_of(device)?)).then(|| unit(sds))
            });
            BTreeSet::from_iter(servers).len()
        };
        let spare = state.pgs().values().map(|record| &record.config).flat_map(|config| {
            let of_rows = config.extra.rows.iter().map(|row| {
                let mut holders = row.positions.iter().filter_map(Position::complete_holder);
                working_units(&mut holders).saturating_sub(row.scheme.data())
            });
            of_rows.chain([working_units(&mut config.isr.iter().copied()).saturating_sub(1)])
        });
        let held = self.held_shards();
        let bad_pages = |holder: DeviceId, layer| {
            let stripes = self.data_nodes().flat_map(|server| server.stripes()).find(|(device, _)| *device == holder);
            stripes.map(|(_, stripes)| stripes.bad_pages(layer)).unwrap_or_default()
        };
        let of_stripes = self.named_stripes().into_iter().filter_map(|(config, stripe)| {
            let mut holders = config.row(stripe.scheme())?.iter().filter_map(|(id, position)| {
                let (holder, layer) = (position.holder?, stripe.batch().layer(config.pg, id));
                let good = held.get(&holder)?.get(&layer)?.difference(bad_pages(holder, layer));
                BlockMap::from(stripe.pages()).is_within(&good).then_some(holder)
            });
            Some(working_units(&mut holders).saturating_sub(stripe.scheme().data()))
        });
        spare.chain(of_stripes).min()
    }

    /// S3: asks whether the host, the fault set or the zone of a data server can be stopped, and stops it for a while after a yes.
    pub(crate) fn try_stop(&mut self, place: usize, extent: Extent) -> Result<(), String> {
        let Some(mut view) = self.check_statements()?.filter(|view| self.are_all_faults_named(view)) else {
            return Ok(());
        };
        let asked_at = self.core.now;
        self.check_failures_survived()?;
        if self.core.now > asked_at {
            view = self.view().ok_or("liveness: no manager leads")?;
        }
        let own = Place::around(&view, server_at(&view, place)?, extent);
        let managers = Vec::from_iter(own.managers.iter().filter_map(|mdm| self.node_of(PeerRole::Mdm(mdm.id))));
        let servers = Vec::from_iter(own.servers.iter().filter_map(|sds| self.node_of(PeerRole::Sds(sds.id))));
        let (name, (is_critical, may_be_left_out)) = (own.name, own.in_status(&view));
        let (advice, facts) = (self.can(Plan::Stop, &[name])?, &view.assessment);
        let is_tolerated = facts.safety != Safety::Unavailable && !is_critical && !may_be_left_out;
        if advice.may && is_critical {
            return Err(self.wrong(&format!("S3: status contradicts {advice:?}")));
        }
        let has_margin = facts.safety == Safety::Safe && is_tolerated && managers.is_empty();
        if !advice.may && (has_margin || advice.findings.iter().filter(|finding| finding.text.len() > 10).count() < 2) {
            return Err(self.wrong(&format!("S3: no lost margin explains {advice:?}")));
        }
        if !advice.may && !is_tolerated {
            return Ok(());
        }
        let stopped: Vec<NodeId> =
            managers.into_iter().chain(servers).filter(|node| self.core.reach[*node].running).collect();
        let power_lost = self.core.rng.one_in(2);
        stopped.iter().for_each(|node| self.crash(*node, power_lost));
        self.probe();
        let goes_on = |world: &Self| world.hanging().iter().all(|volume| view.unavailable_volumes.contains(volume));
        if !self.resumes(goes_on) {
            return Err(self.wrong(&format!("S3: probes hang without {name}, after {:?}", advice.message)));
        }
        self.core.marks.hit("S3");
        stopped.into_iter().for_each(|node| self.power_on(node));
        Ok(())
    }

    /// True if the probes end in time. Where jumbo frames are lost, each path pauses at its first use (docs/reference/networks.md), and a
    /// failover brings new paths into use. Then each request has that time, and not the whole probe.
    fn resumes(&mut self, have_ended: impl Fn(&Self) -> bool) -> bool {
        loop {
            let before = self.requests_left();
            if self.run_until(RESUMED_WITHIN, &have_ended) {
                return true;
            }
            if self.core.net.paths.bad_ports.is_empty() || self.requests_left() >= before {
                return false;
            }
        }
    }

    /// In a system that is whole: stops or loses a server, or removes a device, if the system says that it can do without.
    pub(crate) fn try_forecast(&mut self) -> Result<(), String> {
        self.place_managers();
        let percent = self.core.rng.between(40, 80);
        if !self.fill_pool(percent)? {
            return Err(self.wrong(&format!("S8: not even {percent} % of the free space can be written")));
        }
        // Nobody can know of damage that was not read yet, so no copy that may have some must become the last one.
        let (place, extent) = (self.core.plan.damaged_sds, self.draw_extent());
        match self.core.rng.below(if self.statements.filler.is_some() { 2 } else { 6 }) {
            0 => self.try_loss(place, extent.min(Extent::FaultSet)),
            1 | 2 => self.try_removal(),
            _ => self.try_stop(place, extent),
        }
    }

    /// S4 and S8: asks whether a server or its fault set can be lost, and turns their data servers off after a yes.
    pub(crate) fn try_loss(&mut self, place: usize, extent: Extent) -> Result<(), String> {
        self.probe();
        let members = self.members_of_local_groups();
        self.watch_until(COUNTED_WITHIN, |_| false)?;
        let Some(view) = self.check_statements()?.filter(|view| self.are_all_faults_named(view)) else { return Ok(()) };
        let (sds, pool) = (server_at(&view, place)?, &view.storage_pools[0]);
        let own = Place::around(&view, sds, extent);
        // The data servers of a host count as one only in a fault set.
        let lost = Vec::from_iter(own.servers.iter().filter(|other| unit(other) == unit(sds)).map(|other| other.id));
        let ids = Vec::from_iter(lost.iter().map(ToString::to_string));
        let advice = self.can(Plan::Lose, &Vec::from_iter(ids.iter().map(String::as_str)))?;
        if own.fault_set.is_none() {
            self.check_healing(&view, &advice)?;
        }
        let healing = pool.server_healing.filter(|_| own.fault_set.is_none()).or(pool.healing);
        if !advice.may || healing != Some(Healing::Possible) {
            return Ok(());
        }
        let (before, merges) = (self.volume_figures(), self.core.marks.count("merged"));
        // Servers count at different times, so the figures are not exact just after copies have moved.
        let has_moved = members != self.members_of_local_groups();
        // A figure is the mean of all copies, and a copy that was rebuilt may take less space than one that was written bit by bit.
        let are_copies_unequal = !self.are_stored(&before);
        lost.iter().for_each(|sds| self.crash(self.core.directory.sds_ids[sds], true));
        self.await_copies(|world| {
            world.state().is_some_and(|state| lost.iter().all(|sds| !state.sds()[sds].connected))
        })?;
        // A new primary merges the layers that removed snapshots have left. That frees space.
        let is_right = |world: &Self| {
            let after = world.volume_figures();
            // Primaries that retain no entries let go of them before anybody has counted them.
            let has_merged = world.core.marks.count("merged") > merges || world.core.plan.retained_bytes == 0;
            // An encoding and its end change how many units a sparse layer counts as.
            let is_coded = world.core.marks.count("I57") > 0;
            after == before
                || (has_merged || is_coded || has_moved || are_copies_unequal)
                    && after.len() == before.len()
                    && world.are_stored(&after)
        };
        if !self.watch_until(LAG, is_right)? {
            return Err(self.wrong(&format!("S8: the volumes had {before:?}, and have {:?}", self.volume_figures())));
        }
        self.core.marks.hit("S8");
        // The system must not count on the lost server any more.
        self.check_statements().map(drop)
    }

    fn members_of_local_groups(&self) -> Vec<Vec<DeviceId>> {
        let groups = self.state().into_iter().flat_map(|state| state.pgs().values()).map(|record| &record.config);
        groups.filter(|config| config.pg.is_local()).map(|config| config.isr.clone()).collect()
    }

    pub(crate) fn volume_figures(&self) -> Vec<(VolumeId, u64)> {
        self.view().iter().flat_map(|view| &view.volume_use).map(|used| (used.volume, used.tree_bytes)).collect()
    }

    /// True if each volume's figure is the space that its tree takes at the primaries.
    fn are_stored(&self, figures: &[(VolumeId, u64)]) -> bool {
        let servers =
            || self.hosts.iter().filter_map(|host| if let Host::Sds(host) = host { host.data_node() } else { None });
        figures.iter().all(|(id, bytes)| {
            let volume = self.state().and_then(|state| state.volumes().get(id));
            volume.is_some_and(|volume| *bytes == servers().map(|server| server.led_bytes(volume.vtree)).sum::<u64>())
        })
    }

    fn try_removal(&mut self) -> Result<(), String> {
        let Some(view) = self.check_statements()?.filter(|view| self.are_all_faults_named(view)) else { return Ok(()) };
        let id = self.core.rng.pick(&view.devices).device.id;
        if !self.can(Plan::Remove, &[&id.to_string()])?.may {
            return Ok(());
        }
        let remove = AdminCommand::RemoveDevice {
            device: ObjectRef(id.to_string()),
            force: false,
            accept_loss: vec![],
            erase: true,
        };
        let is_gone = |world: &Self| world.state().is_some_and(|state| !state.devices().contains_key(&id));
        let used =
            |world: &Self| world.view().map(|view| Vec::from_iter(view.storage_pools.iter().map(|own| own.used_bytes)));
        let used_before = used(self);
        match command(self, remove) {
            // An encoding changes the used space without any write, and may do so between the answer and the command.
            Err(_) if used(self) != used_before && !self.can(Plan::Remove, &[&id.to_string()])?.may => Ok(()),
            Err(error) if !is_gone(self) => Err(self.wrong(&format!("S4: `can remove` said yes: {error}"))),
            // The device had failed before, and with it the last place for its copies.
            _ if self.lacks_servers(&view) => self.await_while_probing(is_gone),
            _ => self.await_copies(is_gone),
        }
    }

    /// S4: all copies return, and writes go on meanwhile.
    fn await_copies(&mut self, is_gone: impl Fn(&Self) -> bool) -> Result<(), String> {
        self.await_while_probing(|world| is_gone(world) && world.is_redundant())
    }

    fn await_while_probing(&mut self, has_ended: impl Fn(&Self) -> bool) -> Result<(), String> {
        let end = self.core.now + COPIED_WITHIN;
        loop {
            let is_done = self.watch_until(5 * SECOND, &has_ended)?;
            if !self.probe().is_empty() && !self.resumes(|world| world.hanging().is_empty()) {
                return Err(self.wrong("S4: writes hang while copies are made"));
            }
            if is_done {
                self.core.marks.hit("S4");
                return Ok(());
            }
            if self.core.now >= end {
                return Err(self.wrong("S4: the copies do not return"));
            }
        }
    }
}
