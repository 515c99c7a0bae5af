//! The Proxmox cluster of this machine, and the table of hosts that follows from it.

use std::net::IpAddr;
use std::path::Path;

use anyhow::{Context, bail, ensure};
use daemon::files::small_file;
use daemon::host_name;
use ipnet::IpNet;
use serde_json::Value;

use super::blank;
use crate::plan::{self, Manager, Node, Server};
use crate::ssh::Ssh;
use crate::{parallel, table};

const MEMBERS: &str = "/etc/pve/.members";
const COROSYNC: &str = "/etc/pve/corosync.conf";
/// The table of the last run. All nodes have it, so a later run on any of them keeps its choices.
pub const TABLE: &str = "/etc/pve/priv/ashlar-hosts.csv";
const MANAGERS: usize = 3;

/// A range of addresses, such as `10.0.1.0/24`.
pub fn network(text: &str) -> Result<IpNet, &'static str> {
    text.parse().ok().filter(|network: &IpNet| network.prefix_len() > 0).ok_or("write a network such as 10.0.1.0/24")
}

#[derive(Debug)]
struct Member {
    name: String,
    /// A node that has been offline since this one started has none.
    address: Option<String>,
}

impl Member {
    fn is(&self, node: &Node) -> bool {
        node.name == Some(host_name::shortened(&self.name)) || self.address.as_ref() == Some(&node.address)
    }
}

/// The nodes, in the order of their ids.
#[derive(Debug)]
pub struct Cluster(Vec<Member>);

impl Cluster {
    pub fn read() -> anyhow::Result<Self> {
        let text = small_file::read_to_string(MEMBERS);
        Self::parse(
            &text.with_context(|| format!("run --proxmox as root on a node of Proxmox VE: cannot read {MEMBERS}"))?,
        )
    }

    fn parse(text: &str) -> anyhow::Result<Self> {
        let members: Value = serde_json::from_str(text).with_context(|| format!("cannot read {MEMBERS}"))?;
        let Some(nodes) = members["nodelist"].as_object() else {
            bail!(
                "this node is in no cluster: create one, or give a table with the column Is Proxmox, without --proxmox"
            );
        };
        ensure!(members["cluster"]["quorate"] == 1, "this node has no quorum: see `pvecm status`");
        let mut nodes = Vec::from_iter(nodes);
        nodes.sort_by_key(|(_, node)| node["id"].as_u64());
        let member = |(name, node): (&String, &Value)| Member {
            name: name.clone(),
            address: node["ip"].as_str().map(str::to_owned),
        };
        Ok(Self(nodes.into_iter().map(member).collect()))
    }

    /// Makes `ssh` check the nodes among these hosts by the keys that the cluster knows.
    pub fn share_keys(&self, ssh: &mut Ssh, nodes: &[Node]) {
        for node in nodes {
            let Some(member) = self.0.iter().find(|member| member.is(node)) else { continue };
            let known_hosts = format!("/etc/pve/nodes/{}/ssh_known_hosts", member.name);
            let file = Path::new(&known_hosts).exists().then(|| format!("UserKnownHostsFile={known_hosts}"));
            ssh.set_options(&node.address, file.into_iter().chain([format!("HostKeyAlias={}", member.name)]).collect());
        }
    }

    /// Adds a row for each node that has none, with its blank disks. Rows that exist get no further disks.
    pub fn complete(&self, ssh: &mut Ssh, mut nodes: Vec<Node>, network: Option<IpNet>) -> anyhow::Result<Vec<Node>> {
        let missing = self.0.iter().filter(|member| !nodes.iter().any(|node| member.is(node)));
        let new = missing.map(row).collect::<anyhow::Result<Vec<_>>>()?;
        self.share_keys(ssh, &new);
        let looked = parallel::map(&new, |node| {
            let look = || anyhow::Ok((address(ssh, node, network)?, blank::disks(ssh, node)?));
            look().with_context(|| format!("node {}", node.name.as_deref().unwrap_or_default()))
        });
        let is_first_run = nodes.is_empty();
        let (domain, pool) = match nodes.iter().find_map(|node| node.server.as_ref()) {
            Some(server) => (server.domain.clone(), server.pool.clone()),
            None => (plan::DOMAIN_DEFAULT.to_owned(), plan::POOL_DEFAULT.to_owned()),
        };
        for (node, looked) in new.into_iter().zip(looked) {
            let (address, devices) = looked?;
            let server = Server {
                domain: domain.clone(),
                fault_set: None,
                pool: pool.clone(),
                copies: None,
                coding: None,
                devices,
                count: None,
            };
            let manager = (is_first_run && nodes.len() < MANAGERS).then_some(Manager::Full);
            nodes.push(Node { address, manager, server: Some(server).filter(|own| !own.devices.is_empty()), ..node });
        }
        Ok(nodes)
    }
}

fn row(member: &Member) -> anyhow::Result<Node> {
    Ok(Node {
        row: 0,
        address: member.address.clone().with_context(|| format!("node {} is offline: start it", member.name))?,
        user: "root".to_owned(),
        password: None,
        name: Some(host_name::shortened(&member.name)),
        zone: None,
        manager: None,
        server: None,
        is_client: false,
        is_target: false,
        is_docker: false,
        is_replicator: false,
        is_proxmox: true,
    })
}

/// A node's address in the network, or the one by which the cluster knows it.
fn address(ssh: &Ssh, node: &Node, network: Option<IpNet>) -> anyhow::Result<String> {
    let Some(network) = network else { return Ok(node.address.clone()) };
    let listed = ssh.run(node, "ip -brief address show up")?;
    let mut addresses = listed.split_whitespace().filter_map(|word| word.split_once('/')?.0.parse().ok());
    let found = addresses.find(|address: &IpAddr| network.contains(address));
    Ok(found.with_context(|| format!("it has no address in {network}"))?.to_string())
}

/// Refuses a proposal that cannot become a system.
pub fn check_proposal(nodes: &[Node]) -> anyhow::Result<()> {
    let again = "save the table above as a file, edit it, and run `ashlar-install --proxmox FILE`";
    ensure!(
        nodes.iter().filter(|node| node.manager.is_some()).count() != 2,
        "two nodes need a third host as tie-breaker, with TB in the column Is MDM/TB: {again}"
    );
    ensure!(
        nodes.iter().filter(|node| node.server.is_some()).count() >= 2,
        "two nodes need a blank disk, to keep two copies. Disks with data and those that Proxmox uses are left out. \
         Erase such a disk, or {again}"
    );
    Ok(())
}

pub fn save(nodes: &[Node]) -> anyhow::Result<()> {
    daemon::files::write_private(Path::new(TABLE), table::write(nodes)?.as_bytes())
}

/// Warns if corosync has no network beside that of the storage.
pub fn warn_of_corosync(nodes: &[Node], network: Option<IpNet>) -> anyhow::Result<()> {
    let config = small_file::read_to_string(COROSYNC).with_context(|| format!("cannot read {COROSYNC}"))?;
    if !has_other_network(&config, nodes, network) {
        println!(
            "Warning: corosync has no other network than Ashlar. A rebuild can starve it, and HA then resets nodes. \
             Give corosync a second link, or choose another network with --network."
        );
    }
    Ok(())
}

/// Links that are given by a host name do not count: it usually stands for the address by which the cluster knows a node.
fn has_other_network(corosync: &str, nodes: &[Node], network: Option<IpNet>) -> bool {
    let settings = corosync.lines().filter_map(|line| line.trim().split_once(':'));
    let links = settings.filter(|(key, _)| key.starts_with("ring") && key.ends_with("_addr"));
    let is_ours = |link: IpAddr| {
        network.is_some_and(|network| network.contains(&link))
            || nodes.iter().any(|node| node.address.parse() == Ok(link))
    };
    // If one node has a link in our network, all have.
    let links = Vec::from_iter(links.filter_map(|(key, address)| Some((key, address.trim().parse().ok()?))));
    links.iter().any(|(link, _)| !links.iter().any(|(same, address)| same == link && is_ours(*address)))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn nodes(rows: &str) -> Vec<Node> {
        let mut nodes = plan::read(format!("IPs,MDM,SDS,Devices\n10.0.0.9,yes,no,\n{rows}").as_bytes()).unwrap().nodes;
        nodes.remove(0);
        nodes
    }

    #[test]
    fn nodes_come_in_the_order_of_their_ids_and_only_with_quorum() {
        let members = r#"{"nodename": "b", "cluster": {"quorate": 1},
            "nodelist": {"a": {"id": 2, "online": 0}, "b": {"id": 1, "online": 1, "ip": "10.0.0.1"}}}"#;
        let Cluster(all) = Cluster::parse(members).unwrap();
        assert_eq!(row(&all[0]).unwrap().address, "10.0.0.1");
        assert_eq!(row(&all[1]).unwrap_err().to_string(), "node a is offline: start it");
        let error = |text: &str| Cluster::parse(text).unwrap_err().to_string();
        assert!(error(&members.replace("\"quorate\": 1", "\"quorate\": 0")).contains("no quorum"));
        assert!(error(r#"{"nodename": "a", "version": 0}"#).contains("in no cluster"));
    }

    #[test]
    fn two_nodes_need_a_tie_breaker_and_two_disks() {
        let mut two = nodes("10.0.0.1,no,yes,/dev/sdb\n10.0.0.2,no,yes,/dev/sdb\n");
        assert!(check_proposal(&two[..1]).unwrap_err().to_string().contains("need a blank disk"));
        assert!(check_proposal(&two).is_ok());
        two.iter_mut().for_each(|node| node.manager = Some(Manager::Full));
        assert!(check_proposal(&two).unwrap_err().to_string().contains("tie-breaker"));
    }

    #[test]
    fn corosync_needs_a_link_outside_the_network_of_the_storage() {
        let ours = nodes("10.0.0.1,no,no,\n");
        let one = "node {\n  ring0_addr: 10.0.0.1\n}\nnode {\n  ring0_addr: 10.0.0.2\n}\n";
        assert!(!has_other_network(one, &ours, None));
        assert!(has_other_network(&format!("{one}ring1_addr: fd00::1\n"), &ours, None));
        assert!(has_other_network(one, &[], "10.0.1.0/24".parse().ok()));
        assert!(!has_other_network(one, &[], "10.0.0.0/23".parse().ok()));
        assert!(["10.0.0.0", "10.0.0.0/0", "10.0.0.0/33", "x/8"].iter().all(|text| network(text).is_err()));
    }
}
