//! The default layout of a new pool: local wherever volumes gain by it.

use crate::install::Host;

/// Why the volumes of a new pool are to be striped. `None`: they are local.
pub fn why_striped(hosts: &[Host], [domain, pool]: [&str; 2]) -> Option<String> {
    let server = |host: &Host| host.node.server.clone().filter(|server| server.domain == domain && server.pool == pool);
    if hosts.iter().filter_map(server).any(|server| server.coding.is_some_and(|coding| coding != "off")) {
        return Some("it has erasure coding".to_owned());
    }
    hosts.iter().find_map(|host| match server(host) {
        _ if host.node.is_target => Some("NVMe hosts have no data server".to_owned()),
        None if host.node.is_client => Some(format!("{} uses volumes and gives it no disk", host.name())),
        Some(_) if host.facts.has_hard_disks => Some(format!("{} reports hard disks", host.name())),
        _ => None,
    })
}

/// For `scli storage-pool add`.
pub fn option(hosts: &[Host], pool: [&str; 2]) -> &'static str {
    if why_striped(hosts, pool).is_none() { " --layout local" } else { "" }
}

/// The plan's line for a new pool.
pub fn planned(hosts: &[Host], pool: [&str; 2]) -> String {
    let name = pool[1];
    match why_striped(hosts, pool) {
        None => format!("New volumes of {name} are local: each keeps a copy on the host that uses it."),
        Some(why) => format!("New volumes of {name} are striped, because {why}."),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn hosts(last_row: &str) -> Vec<Host> {
        let table = format!(
            "IPs,MDM,SDS,Devices,SDC,SDT,Erasure Coding\n10.0.0.1,yes,yes,/dev/sdb,yes,,\n10.0.0.2,,yes,/dev/sdb,yes,,\n\
             10.0.0.3,,yes,/dev/sdb,no,,\n10.0.0.4,,{last_row}\n"
        );
        let plan = crate::plan::read(table.as_bytes()).unwrap();
        plan.nodes.into_iter().map(|node| Host { node, facts: Default::default() }).collect()
    }

    #[test]
    fn a_pool_is_local_only_if_every_client_gives_it_solid_state_disks_and_it_is_not_coded() {
        const POOL: [&str; 2] = ["domain1", "pool1"];
        for (row, is_local) in [
            ("yes,/dev/sdb,yes,,", true),
            ("yes,/dev/sdb,yes,,off", true),
            ("no,,yes,,", false),
            ("yes,/dev/sdb,yes,yes,", false),
            ("yes,/dev/sdb,yes,,2+1", false),
        ] {
            assert_eq!(why_striped(&hosts(row), POOL).is_none(), is_local, "{row}");
        }
        let mut hosts = hosts("yes,/dev/sdb,yes,,");
        hosts[2].facts.has_hard_disks = true;
        assert!(planned(&hosts, POOL).contains("reports hard disks") && option(&hosts, POOL).is_empty());
    }
}
