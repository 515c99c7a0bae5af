//! The column `Zone`: what it must obey, what the plan says of it, and the step that sets it.

use std::collections::{BTreeMap, BTreeSet};

use mdm_api::zone::ZONES_MAX;

use crate::install::{Host, Install, say};
use crate::plan::{Node, Server};

fn servers(nodes: &[Node]) -> impl Iterator<Item = (&Node, &Server)> + Clone {
    nodes.iter().filter_map(|node| Some((node, node.server.as_ref()?)))
}

/// Refuses zones that would not protect what the table seems to promise.
pub fn check(nodes: &[Node]) -> Result<(), String> {
    let names = BTreeSet::from_iter(nodes.iter().filter_map(|node| node.zone.as_deref()));
    if names.len() > ZONES_MAX {
        return Err(format!("the table has {} zones, but a system has at most {ZONES_MAX}", names.len()));
    }
    let mut spellings = BTreeMap::new();
    for name in names {
        if let Some(other) = spellings.insert(name.to_lowercase(), name) {
            return Err(format!("the zones {other} and {name} differ only in letter case: write them alike"));
        }
    }
    let (mut of_sets, mut of_pools) = (BTreeMap::new(), BTreeMap::<_, BTreeSet<_>>::new());
    for (node, server) in servers(nodes) {
        of_pools.entry([&server.domain, &server.pool]).or_default().extend(&node.zone);
        let Some(set) = &server.fault_set else { continue };
        if **of_sets.entry([&server.domain, set]).or_insert(&node.zone) != node.zone {
            return Err(format!("row {}: an earlier row of fault set {set} has another Zone", node.row));
        }
    }
    for (Node { row, zone, .. }, Server { domain, pool, coding, .. }) in servers(nodes) {
        let zones = of_pools[&[domain, pool]].len();
        if zone.is_none() && zones > 0 {
            return Err(format!("row {row}: Zone is empty, but other data servers of {pool} have one"));
        }
        if zones > 1 && coding.as_ref().is_some_and(|coding| coding != "off") {
            return Err(format!("row {row}: {pool} is spread over zones, so it cannot have erasure coding"));
        }
    }
    Ok(())
}

/// The hosts of each zone.
fn hosts_by_zone(hosts: &[Host]) -> BTreeMap<&str, Vec<&Host>> {
    let mut zones: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for (zone, host) in hosts.iter().filter_map(|host| Some((host.node.zone.as_deref()?, host))) {
        zones.entry(zone).or_default().push(host);
    }
    zones
}

/// The plan's lines for the zones.
pub fn planned(hosts: &[Host]) -> Vec<String> {
    let is_manager = |host: &&Host| host.node.manager.is_some();
    let (zones, managers) = (hosts_by_zone(hosts), hosts.iter().filter(is_manager).count());
    let line = |(zone, own): (&&str, &Vec<&Host>)| {
        let mut line = format!("Zone {zone} has {}.", Vec::from_iter(own.iter().map(|host| host.name())).join(", "));
        let own_managers = own.iter().copied().filter(is_manager).count();
        if zones.len() > 1 && 2 * own_managers > managers {
            line += &format!(
                " If it fails, all volumes stop, because it has {own_managers} of {managers} metadata managers. \
                 To avoid that, give each zone one, and put a tie-breaker at a third place."
            );
        }
        line
    };
    zones.iter().map(line).collect()
}

impl Install<'_> {
    /// Comes before the devices, so that no copy needs to move. One command names a whole zone, as fault sets cannot be divided.
    pub(crate) fn set_zones(&self) -> anyhow::Result<()> {
        for (zone, hosts) in hosts_by_zone(self.hosts) {
            let names = Vec::from_iter(hosts.iter().map(|host| host.name())).join(" ");
            say(self.first()?, &format!("putting {names} into zone {zone}"));
            self.scli(&format!("zone set {zone} {names}"))?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each row has a manager, a zone, a fault set and a scheme.
    fn hosts(rows: &[&str]) -> Result<Vec<Host>, Vec<String>> {
        let rows: String = (1..).zip(rows).map(|(at, row)| format!("10.0.0.{at},h{at},yes,/dev/sdb,{row}\n")).collect();
        let plan =
            crate::plan::read(format!("IPs,Name,SDS,Devices,MDM,Zone,Fault Set,Erasure Coding\n{rows}").as_bytes())?;
        Ok(plan.nodes.into_iter().map(|node| Host { node, facts: Default::default() }).collect())
    }

    #[test]
    fn zones_that_would_not_protect_the_data_are_refused_before_anything_is_done() {
        for (rows, refusal) in [
            (&["yes,a", ","][..], "row 3: Zone is empty"),
            (&["yes,a,rack", ",b,rack"], "row 3: an earlier row of fault set rack"),
            (&["yes,a,,2+1", ",b"], "row 2: pool1 is spread over zones"),
            (&["yes,room-a", ",Room-A"], "the zones Room-A and room-a differ"),
            (&["yes,room a"], "row 2: 'room a' is not a valid name"),
        ] {
            let said = hosts(rows).err().unwrap();
            assert!(said[0].starts_with(refusal), "{said:?}");
        }
    }

    #[test]
    fn the_plan_names_a_zone_without_which_the_managers_have_no_majority() {
        let lines = |rows| planned(&hosts(rows).unwrap());
        assert_eq!(
            lines(&["yes,a", "yes,b", "tb,c", ",a"]),
            ["Zone a has h1, h4.", "Zone b has h2.", "Zone c has h3."]
        );
        assert!(lines(&["yes,a", "yes,b", "tb,a"])[0].contains("it has 2 of 3 metadata managers"));
    }
}
