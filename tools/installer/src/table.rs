//! Writes a table of hosts that [`crate::plan`] reads again. It has no passwords.

use crate::plan::{DOMAIN_DEFAULT, Manager, Node, POOL_DEFAULT, Server};

/// A column's title, whether it is shown even if it is empty, and its value.
const COLUMNS: [(&str, bool, fn(&Node) -> String); 18] = [
    ("IPs", true, |node| node.address.clone()),
    ("Name", true, |node| node.name.clone().unwrap_or_default()),
    ("Username", false, |node| unless(&node.user, "root")),
    ("Zone", false, |node| node.zone.clone().unwrap_or_default()),
    ("Is MDM/TB", true, |node| match node.manager {
        Some(Manager::TieBreaker) => "TB".to_owned(),
        manager => yes(manager.is_some()),
    }),
    ("Is SDS", true, |node| yes(node.server.is_some())),
    ("SDS Device List", true, |node| of_server(node, |server| server.devices.join(" "))),
    ("SDS Count", false, |node| of_server(node, |server| server.count.iter().map(u16::to_string).collect())),
    ("Protection Domain", false, |node| of_server(node, |server| unless(&server.domain, DOMAIN_DEFAULT))),
    ("Fault Set", false, |node| of_server(node, |server| server.fault_set.clone().unwrap_or_default())),
    ("Storage Pool", false, |node| of_server(node, |server| unless(&server.pool, POOL_DEFAULT))),
    ("Copies", false, |node| of_server(node, |server| server.copies.iter().map(u8::to_string).collect())),
    ("Erasure Coding", false, |node| of_server(node, |server| server.coding.clone().unwrap_or_default())),
    ("Is SDC", false, |node| yes(node.is_client)),
    ("Is SDT", false, |node| yes(node.is_target)),
    ("Is Docker", false, |node| yes(node.is_docker)),
    ("Is Replicator", false, |node| yes(node.is_replicator)),
    ("Is Proxmox", true, |node| yes(node.is_proxmox)),
];

fn yes(is_so: bool) -> String {
    if is_so { "yes" } else { "" }.to_owned()
}

fn unless(value: &str, default: &str) -> String {
    if value == default { "" } else { value }.to_owned()
}

fn of_server(node: &Node, value: impl Fn(&Server) -> String) -> String {
    node.server.as_ref().map(value).unwrap_or_default()
}

pub fn write(nodes: &[Node]) -> anyhow::Result<String> {
    let has_values = |value: fn(&Node) -> String| nodes.iter().any(|node| !value(node).is_empty());
    let columns = Vec::from_iter(COLUMNS.into_iter().filter(|(_, is_shown, value)| *is_shown || has_values(*value)));
    let mut table = csv::Writer::from_writer(Vec::new());
    table.write_record(columns.iter().map(|(title, ..)| title))?;
    for node in nodes {
        table.write_record(columns.iter().map(|(.., value)| value(node)))?;
    }
    Ok(String::from_utf8(table.into_inner()?)?)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::plan;

    #[test]
    fn a_written_table_reads_the_same_without_its_passwords() {
        let table = "IPs,Name,Username,Password,MDM,SDS,Devices,SDS Count,Protection Domain,Fault Set,Pool,SDC,SDT,Docker,Replicator,Proxmox,Erasure Coding,Copies,Zone
            fd00::1,a,\"b,c\",secret,yes,yes,/dev/b /dev/c,2,d,rack,fast,yes,yes,yes,yes,yes,auto,2,room-a
            10.0.0.2,,,,TB,,,,,,,,,,,
            10.0.0.3,c,,,yes,yes,/dev/b,,,,,,,,,yes\n"
            .replace("\n            ", "\n");
        let mut nodes = plan::read(table.as_bytes()).unwrap().nodes;
        let written = write(&nodes).unwrap();
        nodes[0].password = None;
        assert_eq!(plan::read(written.as_bytes()).unwrap().nodes, nodes);
        let plain = "IPs,Name,Is MDM/TB,Is SDS,SDS Device List,Is Proxmox\n10.0.0.3,c,yes,yes,/dev/b,yes\n";
        assert_eq!(write(&nodes[2..]).unwrap(), plain);
    }
}
