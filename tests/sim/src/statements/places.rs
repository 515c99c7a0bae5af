//! Hosts, fault sets and zones, and the checks of what the system says about them.
//!
//! Data servers are on one host if their first addresses differ only in the port. A manager is on the host of its namesake.

use std::collections::{BTreeMap, BTreeSet};

use mdm_api::address::host_of;
use mdm_api::advice::{Advice, Healing};
use mdm_api::assessment::CRITICAL_HOSTS_MAX;
use mdm_api::command::SystemView;
use mdm_api::ids::{FaultSetId, SdsId, ZoneId};
use mdm_api::model::{DeviceState, Mdm, Sds};

use super::SET_UP;
use crate::world::World;

/// What fails together with a data server.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Extent {
    Host,
    /// The host, if its fault set has no other.
    FaultSet,
    /// The host, if it has no zone.
    Zone,
}

/// A host, or all hosts of a fault set or a zone.
pub(super) struct Place<'a> {
    /// As `status` and `can` call it.
    pub(super) name: &'a str,
    pub(super) fault_set: Option<FaultSetId>,
    zone: Option<ZoneId>,
    pub(super) servers: Vec<&'a Sds>,
    pub(super) managers: Vec<&'a Mdm>,
}

fn machine(sds: &Sds) -> &str {
    host_of(&sds.addresses[0])
}

pub(super) fn unit(sds: &Sds) -> Result<FaultSetId, SdsId> {
    sds.fault_set.ok_or(sds.id)
}

pub(super) fn unit_count<'a>(servers: impl Iterator<Item = &'a Sds>) -> usize {
    BTreeSet::from_iter(servers.map(unit)).len()
}

/// The servers that have a working device.
pub(super) fn with_devices(view: &SystemView) -> impl Iterator<Item = &Sds> {
    let devices = || view.devices.iter().map(|one| &one.device).filter(|one| one.state == DeviceState::Normal);
    view.sds.iter().filter(move |sds| devices().any(|device| device.sds == sds.id))
}

impl<'a> Place<'a> {
    pub(super) fn around(view: &'a SystemView, sds: &'a Sds, extent: Extent) -> Self {
        let zone = sds.zone.filter(|_| extent == Extent::Zone);
        let is_meant = |other: &&Sds| {
            other.id == sds.id
                || extent == Extent::FaultSet && unit(other) == unit(sds)
                || zone.is_some() && other.zone == zone
        };
        let machines = BTreeSet::from_iter(view.sds.iter().filter(is_meant).map(machine));
        let servers = Vec::from_iter(view.sds.iter().filter(|other| machines.contains(machine(other))));
        let managers = view.cluster.members.iter().map(|member| &member.mdm);
        let is_there =
            |mdm: &&Mdm| servers.iter().any(|sds| sds.name == mdm.name) || zone.is_some() && mdm.zone == zone;
        let managers = managers.filter(is_there).collect();
        let set =
            view.fault_sets.iter().find(|set| zone.is_none() && machines.len() > 1 && Some(set.id) == sds.fault_set);
        let name = set.map_or(if servers.len() > 1 { machine(sds) } else { &sds.name }, |set| &set.name);
        let name = zone.map_or(name, |zone| view.system.zones.name(zone));
        Self { name, fault_set: set.map(|set| set.id), zone, servers, managers }
    }

    /// Whether `status` names it as critical, and whether its list is full, so that it may leave places out.
    pub(super) fn in_status(&self, view: &SystemView) -> (bool, bool) {
        let facts = &view.assessment;
        if let Some(zone) = self.zone {
            return (facts.zones.iter().any(|own| own.zone == zone && own.is_critical), false);
        }
        let (is_named, count) = match self.fault_set {
            Some(set) => (facts.critical_fault_sets.contains(&set), facts.critical_fault_sets.len()),
            None => (facts.critical_hosts.iter().any(|name| name == self.name), facts.critical_hosts.len()),
        };
        (is_named, count == CRITICAL_HOSTS_MAX)
    }

    fn has_most_managers(&self, view: &SystemView) -> bool {
        let all = view.cluster.members.iter().filter(|member| member.mdm.voter).count();
        all >= 3 && all - self.managers.iter().filter(|mdm| mdm.voter).count() <= all / 2
    }
}

impl World {
    /// The draw is left out where it cannot matter, so that such seeds keep their runs.
    pub(super) fn draw_extent(&mut self) -> Extent {
        match () {
            () if self.core.plan.rooms.is_some() && self.core.rng.one_in(2) => Extent::Zone,
            () if self.core.plan.has_fault_sets && self.core.rng.one_in(2) => Extent::FaultSet,
            () => Extent::Host,
        }
    }

    /// S9: the alerts about hosts and fault sets stand exactly while their causes do.
    pub(super) fn check_layout(&self, view: &SystemView) -> Result<(), String> {
        let Some((_, leader)) = self.leader() else { return Ok(()) };
        let state = leader.state();
        let places = |extent| view.sds.iter().map(move |sds| Place::around(view, sds, extent));
        let is_doubled = state.pgs().values().any(|record| {
            let servers = || record.config.isr.iter().map(|device| &state.sds()[&state.devices()[device].sds]);
            servers().any(|one| unit_count(servers().filter(|other| machine(other) == machine(one))) > 1)
        });
        let mut sets = places(Extent::FaultSet).filter(|place| place.fault_set.is_some());
        let mut zones = places(Extent::Zone).filter(|place| place.zone.is_some());
        let is_spread = view.sds.iter().any(|sds| sds.zone != view.sds[0].zone);
        for (code, has_cause) in [
            ("managers_in_one_zone", is_spread && zones.any(|zone| zone.has_most_managers(view))),
            ("copies_on_one_host", is_doubled),
            ("managers_on_one_host", places(Extent::Host).any(|host| host.has_most_managers(view))),
            ("managers_in_one_fault_set", sets.any(|set| set.has_most_managers(view))),
        ] {
            if view.alerts.iter().any(|alert| alert.code == code) != has_cause {
                return Err(format!("S9: the alert {code} {}", if has_cause { "is missing" } else { "has no cause" }));
            }
        }
        Ok(())
    }

    /// S4: in a system without other trouble, no rebuild is denied that has a place, and a lack of space within a fault set is an alert.
    /// `advice`: the answer of `can lose` for one server.
    pub(super) fn check_healing(&self, view: &SystemView, advice: &Advice) -> Result<(), String> {
        let pool = &view.storage_pools[0];
        if view.alerts.iter().any(|alert| !SET_UP.contains(&alert.code.as_str())) {
            return Ok(());
        }
        let has_place = |lost: &Sds| {
            let rest = with_devices(view).filter(|sds| (unit(sds), machine(sds)) != (unit(lost), machine(lost)));
            let mut zones: BTreeMap<_, Vec<&Sds>> = BTreeMap::new();
            rest.for_each(|sds| zones.entry(sds.zone).or_default().push(sds));
            let most = pool.pool.extra.zone_copies_max.map_or(usize::MAX, usize::from);
            zones.into_values().map(|own| unit_count(own.into_iter()).min(most)).sum::<usize>()
                >= self.units_needed(view)
        };
        if pool.server_healing.or(pool.healing) == Some(Healing::NeedsServer) && with_devices(view).all(has_place) {
            return Err(self.wrong("S4: copies are said to stay missing, and those of every server have another place"));
        }
        let lacks_space = advice.findings.iter().any(|finding| finding.text.contains("too little space"));
        if lacks_space && pool.healing == Some(Healing::NeedsServer) {
            return Err(self.wrong(&format!("S4: no alert says what `can lose` knows: {advice:?}")));
        }
        Ok(())
    }
}
