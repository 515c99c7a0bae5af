//! How many copies the pools of a table keep, and what the plan says of that.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

use crate::install::Host;
use crate::plan::{self, Node};

/// A pool, by the names of its domain and of itself.
type Pool<'a> = [&'a str; 2];

/// The copies that a pool gets if it is new.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Copies {
    /// By the column `Copies`, or by the scheme.
    chosen: Option<u8>,
    /// Its hosts and fault sets in the table.
    fault_units: usize,
    /// It lies in two zones, and each can hold two copies.
    has_two_rooms: bool,
}

impl Copies {
    /// They are set at once, so that a volume which is created during the installation cannot settle for two.
    fn fixed(self) -> Option<u8> {
        self.chosen.or(self.has_two_rooms.then_some(4)).or((self.fault_units >= 3).then_some(3))
    }

    /// For `scli storage-pool add`. Without it, the pool decides at its first volume, by when it may have a third server.
    pub fn option(self) -> String {
        self.fixed().map(|copies| format!(" --copies {copies}")).unwrap_or_default()
    }
}

/// The copies of each pool for which the table has a number, or a scheme that implies one.
pub fn chosen<'a>(nodes: impl IntoIterator<Item = &'a Node>) -> Result<BTreeMap<Pool<'a>, u8>, String> {
    let mut all = BTreeMap::new();
    for (row, server) in nodes.into_iter().filter_map(|node| Some((node.row, node.server.as_ref()?))) {
        let parity = server.coding.as_deref().and_then(|coding| coding.split_once('+')?.1.parse::<u8>().ok());
        for copies in server.copies.into_iter().chain(parity.map(|parity| parity + 1)) {
            if let Some(other) = all.insert([&*server.domain, &*server.pool], copies).filter(|other| *other != copies) {
                return Err(format!(
                    "row {row}: the table gives {} both {other} and {copies} copies. A scheme that ends in +1 has 2, and one in +2 has 3",
                    server.pool
                ));
            }
        }
    }
    Ok(all)
}

/// Every pool of the table.
pub fn of_pools(hosts: &[Host]) -> anyhow::Result<BTreeMap<Pool<'_>, Copies>> {
    let nodes = || hosts.iter().map(|host| &host.node);
    let chosen = chosen(nodes()).map_err(anyhow::Error::msg)?;
    let mut units: BTreeMap<Pool<'_>, BTreeMap<_, BTreeSet<_>>> = BTreeMap::new();
    for (node, server) in nodes().filter_map(|node| Some((node, node.server.as_ref()?))) {
        let zones = units.entry([&server.domain, &server.pool]).or_default();
        zones.entry(&node.zone).or_default().insert(server.fault_set.as_ref().ok_or(&node.address));
    }
    let copies = |(pool, zones): (_, BTreeMap<_, BTreeSet<_>>)| {
        let fault_units = zones.values().map(BTreeSet::len).sum();
        let has_two_rooms = zones.len() == 2 && zones.values().all(|units| units.len() >= 2);
        (pool, Copies { chosen: chosen.get(&pool).copied(), fault_units, has_two_rooms })
    };
    Ok(units.into_iter().map(copies).collect())
}

/// The plan's lines for each pool. `known`: the pools that the system has.
pub fn planned(hosts: &[Host], known: &[Value]) -> anyhow::Result<Vec<String>> {
    let codings = plan::codings(hosts.iter().map(|host| &host.node)).map_err(anyhow::Error::msg)?;
    let mut lines = Vec::new();
    for ([domain, name], wanted) in of_pools(hosts)? {
        let known = known.iter().find(|pool| pool["name"] == name && pool["protection_domain"] == domain);
        let decided = known.filter(|pool| pool["copies_decided"] != false);
        let copies = match (decided, known) {
            (Some(pool), _) => pool["copies"].as_u64().unwrap_or_default(),
            (None, Some(_)) if wanted.fault_units >= 3 => 3,
            (None, Some(pool)) => pool["copies"].as_u64().unwrap_or_default(),
            (None, None) => wanted.fixed().unwrap_or(2).into(),
        };
        let mut line = format!("Storage pool {name} keeps {copies} copies.");
        if copies == 2 && known.is_none_or(|pool| pool["min_in_sync"] != 2) {
            line += " While a server is stopped, writes will rest on one disk. If that disk fails, they are lost.";
            line += &match known {
                _ if wanted.fault_units < 3 => {
                    " Three copies avoid that, and need a third server or fault set.".to_owned()
                }
                Some(_) => format!(" To avoid that, run `scli storage-pool set {name} --copies 3`."),
                None => " Three copies avoid that.".to_owned(),
            };
        }
        if wanted.has_two_rooms && copies < 4 {
            line += " One zone will hold a single copy of some data. Four copies avoid that.";
        }
        if known.is_some() && wanted.chosen.is_some_and(|chosen| u64::from(chosen) != copies) {
            line += " The table does not change the copies of an existing pool.";
        }
        if known.is_none() {
            let is_auto = codings.get(&[domain, name]) == Some(&"auto");
            check(name, copies, wanted, is_auto)?;
        }
        lines.push(line);
        lines.extend(known.is_none().then(|| crate::layout::planned(hosts, [domain, name])));
    }
    Ok(lines)
}

/// Refuses a new pool that could not have what the table asks for.
fn check(name: &str, copies: u64, wanted: Copies, is_auto: bool) -> anyhow::Result<()> {
    let units = wanted.fault_units;
    anyhow::ensure!(
        copies < 3 || units as u64 >= copies,
        "nothing was done: {copies} copies need {copies} hosts or fault sets, but storage pool {name} has {units}"
    );
    anyhow::ensure!(
        !is_auto || copies < 4,
        "nothing was done: erasure coding needs 2 or 3 copies, but storage pool {name} has 4"
    );
    anyhow::ensure!(
        !is_auto || copies < 3 || units >= 5,
        "nothing was done: with 3 copies, erasure coding needs 5 hosts or fault sets, but storage pool {name} has {units}. \
         With 2 in the column Copies, it needs 4"
    );
    Ok(())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// Each row has a fault set, copies, a scheme and a zone.
    fn hosts(rows: &[&str]) -> Result<Vec<Host>, Vec<String>> {
        let row = |(at, row)| format!("10.0.0.{at},{},yes,/dev/sdb,{row}\n", if at == 1 { "yes" } else { "" });
        let rows: String = (1..).zip(rows).map(row).collect();
        let plan = plan::read(format!("IPs,MDM,SDS,Devices,Fault Set,Copies,Erasure Coding,Zone\n{rows}").as_bytes())?;
        Ok(plan.nodes.into_iter().map(|node| Host { node, facts: Default::default() }).collect())
    }

    #[test]
    fn three_fault_units_get_three_copies_and_the_plan_names_the_risk_of_two() {
        for (rows, option, is_risky) in [
            (&["", "", ""][..], " --copies 3", false),
            (&["", ""], "", true),
            (&["a", "a", "b", "b"], "", true),
            (&["", ",2", ""], " --copies 2", true),
            (&["", "", "", ",,2+1"], " --copies 2", true),
            (&[",,,a", ",,,a", ",,,b", ",,,b"], " --copies 4", false),
            (&[",,,a", ",,,a", ",,,a", ",,,b"], " --copies 3", false),
            (&[",,,a", ",,,a", ",,,b", ",,,b", ",,,c", ",,,c"], " --copies 3", false),
        ] {
            let hosts = hosts(rows).unwrap();
            assert_eq!(of_pools(&hosts).unwrap()[&["domain1", "pool1"]].option(), option, "{rows:?}");
            assert_eq!(planned(&hosts, &[]).unwrap()[0].contains("rest on one disk"), is_risky, "{rows:?}");
        }
    }

    #[test]
    fn the_plan_tells_what_an_existing_pool_keeps() {
        let hosts = hosts(&["", "", ""]).unwrap();
        let mut pool = json!({"name": "pool1", "protection_domain": "domain1", "copies": 2, "min_in_sync": 1});
        let line = planned(&hosts, &[pool.clone()]).unwrap().remove(0);
        assert!(line.contains("rest on one disk") && line.contains("set pool1 --copies 3"), "{line}");
        pool["copies_decided"] = json!(false);
        assert_eq!(planned(&hosts, &[pool]).unwrap(), ["Storage pool pool1 keeps 3 copies."]);
    }

    #[test]
    fn copies_that_cannot_be_had_are_refused_before_anything_is_done() {
        for rows in [&[",5"][..], &[",2", ",3"], &[",3,4+1"]] {
            assert!(hosts(rows).is_err(), "{rows:?}");
        }
        for rows in [&[",3", ""][..], &[",4", "", ""], &[",4,auto", "", "", "", ""], &[",,auto", "", "", ""]] {
            assert!(planned(&hosts(rows).unwrap(), &[]).is_err(), "{rows:?}");
        }
        assert!(planned(&hosts(&[",2,auto", "", "", ""]).unwrap(), &[]).is_ok());
    }
}
