//! The zones that the nodes' labels name.

use std::collections::{BTreeMap, BTreeSet};

use daemon::host_name::shortened;
use mdm_api::command::AdminCommand;
use mdm_api::zone::ZoneCommand;

use super::facts::{Daemon, Node};
use super::plan::{Planner, reference};
use super::role::Role;

/// Managers are spread by this label if the values name no other.
const ZONE_LABEL: &str = "topology.kubernetes.io/zone";

impl Planner<'_> {
    fn has_zones(&self) -> bool {
        !self.facts.settings.zone_label.is_empty()
    }

    fn labelled_zone(&self, node: &Node) -> Option<String> {
        node.labels.get(&self.facts.settings.zone_label).filter(|value| !value.is_empty()).map(|value| shortened(value))
    }

    /// True if both nodes can fail together, as far as labels tell.
    pub(super) fn are_in_one_zone(&self, one: &Node, other: &Node) -> bool {
        let label = if self.has_zones() { &self.facts.settings.zone_label } else { ZONE_LABEL };
        one.labels.get(label) == other.labels.get(label)
    }

    /// True if the data servers lie in two zones, and each of them can hold two copies.
    pub(super) fn has_two_rooms(&self) -> bool {
        let mut units: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
        for node in self.own_nodes().into_iter().filter(|node| self.can_take(node, Role::Server)) {
            let Some(zone) = self.labelled_zone(node) else { continue };
            units.entry(zone).or_default().insert(self.fault_unit(node));
        }
        units.len() == 2 && units.values().all(|own| own.len() >= 2)
    }

    /// A server without its zone gets no device: the pool would stop spreading copies over zones.
    pub(super) fn has_its_zone(&self, node: &Node, server: &Daemon) -> bool {
        !self.has_zones() || server.zone.is_some() && server.zone == self.labelled_zone(node)
    }

    /// One command names all daemons that enter a zone, because a fault set cannot be divided.
    pub(super) fn provide_zones(&mut self) {
        if !self.has_zones() {
            return;
        }
        let mut entering: BTreeMap<String, Vec<_>> = BTreeMap::new();
        for node in self.own_nodes() {
            let daemons = Role::ALL.into_iter().filter_map(|role| self.daemon(&node.name, role));
            if let Some(zone) = self.labelled_zone(node) {
                let outside = Vec::from_iter(daemons.filter(|daemon| daemon.zone.as_ref() != Some(&zone)));
                entering.entry(zone).or_default().extend(outside.into_iter().map(|daemon| reference(&daemon.id)));
            } else if self.daemon(&node.name, Role::Server).is_some_and(|server| server.zone.is_none()) {
                let label = &self.facts.settings.zone_label;
                let text =
                    format!("The node lacks the label {label}, so it is in no zone and adds no disks: set the label");
                self.notice(Some(&node.name), "NoZone", text);
            }
        }
        for (zone, hosts) in entering.into_iter().filter(|(_, hosts)| !hosts.is_empty()) {
            self.command(AdminCommand::Zone(ZoneCommand::Set { zone, hosts }));
        }
    }
}
