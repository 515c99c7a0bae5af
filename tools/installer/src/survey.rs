//! Looks at all hosts of a table, and says what is in the way.

use std::collections::BTreeSet;

use anyhow::ensure;
use mdm_api::release::{OLDER_REMEDY, OLDEST};

use crate::catalog::{Catalog, is_before, is_newer};
use crate::install::{Host, Install};
use crate::look::{self, Facts};
use crate::plan::{Node, SERVERS_MAX};
use crate::ssh::Ssh;
use crate::{firewall, parallel, servers};

pub const REMOVE_TRIAL: &str = "remove it with `ashlar-dev down --wipe`";

/// A host that cannot be reached has that as its problem.
pub fn look_at(ssh: &Ssh, nodes: Vec<Node>) -> Vec<Host> {
    let looked = parallel::map(&nodes, |node| {
        look::look(ssh, node).unwrap_or_else(|error| Facts { problems: vec![format!("{error:#}")], ..Facts::default() })
    });
    nodes.into_iter().zip(looked).map(|(node, facts)| Host { node, facts }).collect()
}

/// Adds the problems that only an installation has.
pub fn check(ssh: &Ssh, hosts: &mut [Host], catalog: &Catalog) -> anyhow::Result<()> {
    let processes = |host: &Host| {
        host.node.server.as_ref().map_or(0, |server| servers::ports(server, host.facts.processors).count())
    };
    let processes: usize = hosts.iter().map(processes).sum();
    ensure!(
        processes <= SERVERS_MAX,
        "these hosts would run {processes} data server processes, but a system has at most {SERVERS_MAX}: set SDS Count"
    );
    for at in 0..hosts.len() {
        let (earlier, [host, ..]) = hosts.split_at_mut(at) else { continue };
        if host.facts.is_reached {
            let problems = Vec::from_iter(
                twin(host, earlier).into_iter().chain(too_old(host)).chain(lacking_packages(host, catalog)),
            );
            host.facts.problems.extend(problems);
        }
        if host.facts.has_trial && host.node.is_docker {
            host.facts
                .problems
                .push(format!("its trial system could get the volumes of its containers: {REMOVE_TRIAL}"));
        }
    }
    firewall::check(ssh, hosts)
}

fn twin(host: &Host, earlier: &[Host]) -> Option<String> {
    let is_twin = |other: &&Host| {
        let is_new = !(host.facts.is_member && other.facts.is_member);
        is_new && !host.name().is_empty() && other.name() == host.name() && host.node.does_as(&other.node)
    };
    let twin = earlier.iter().find(is_twin)?;
    Some(format!("same name {} as row {}: set another name for one of them", host.name(), twin.node.row))
}

/// The daemons of this release would refuse those of the host, and so an upgrade host by host would stop the system.
fn too_old(host: &Host) -> Option<String> {
    let is_old = |(_, version): &(&String, &String)| is_before(OLDEST, version);
    let (package, version) = host.facts.packages.iter().find(is_old).filter(|_| host.facts.is_member)?;
    Some(format!("its {package} {version} is too old for a rolling upgrade by this installer: {OLDER_REMEDY}"))
}

impl Install<'_> {
    /// The same for the hosts that the table does not list. It comes before anything is changed.
    pub(crate) fn refuse_old_daemons(&self) -> anyhow::Result<()> {
        let old = self.daemons_before(OLDEST)?.join(", ");
        ensure!(
            old.is_empty(),
            "these run a release before {OLDEST}, which is too old for a rolling upgrade by this installer: {old}. To go on, {OLDER_REMEDY}"
        );
        Ok(())
    }
}

fn lacking_packages(host: &Host, catalog: &Catalog) -> Vec<String> {
    let platform = &host.facts.platform;
    let problem = |package: &str| {
        let Some(offered) = catalog.version(package) else {
            return Some(format!("there is no package {package}: see --packages and --repository"));
        };
        match host.facts.packages.get(package) {
            Some(own) if own == offered => None,
            Some(own) if is_newer(own, offered) => {
                Some(format!("its {package} {own} is newer than the offered {offered}: use a newer release"))
            }
            _ => catalog.file(package, platform).is_none().then(|| {
                let (extension, architecture) = (platform.format.extension(), &platform.architecture);
                format!("it needs {package} {offered} as .{extension} for {architecture}, which is missing")
            }),
        }
    };
    host.packages().into_iter().filter_map(problem).collect()
}

/// Prints the row of a host, with its notes and problems.
pub fn print(host: &Host, catalog: &Catalog) {
    let Host { node, facts } = host;
    let state = match (facts.is_reached, facts.is_member) {
        (false, _) => "not reached",
        (true, false) => "new",
        (true, true) => "belongs to a system",
    };
    println!("row {:<3} {:<16} {:<16} {state}: {}", node.row, node.address, facts.name, host.packages().join(", "));
    if let Some(server) = &node.server {
        let fault_set = server.fault_set.iter().map(|set| format!(", fault set {set}")).collect::<String>();
        let (devices, pool, domain) = (server.devices.join(", "), &server.pool, &server.domain);
        let coding = server.coding.iter().map(|coding| format!(", erasure coding {coding}")).collect::<String>();
        println!("        disks {devices} for storage pool {pool} in protection domain {domain}{fault_set}{coding}");
    }
    let versions =
        BTreeSet::from_iter(facts.packages.values().map(String::as_str).filter(|version| !version.is_empty()));
    if !versions.is_empty() {
        let later = |package: &str| {
            let own = facts.packages.get(package).filter(|own| !own.is_empty())?;
            catalog.version(package).filter(|offered| is_newer(offered, own))
        };
        let upgrade = host.packages().into_iter().find_map(later);
        let upgrade = upgrade.map(|to| format!(", and is upgraded to {to}, one daemon at a time")).unwrap_or_default();
        println!("        it has version {}{upgrade}", Vec::from_iter(versions).join(" and "));
    }
    if node.is_docker && facts.problems.is_empty() && !facts.has_engine {
        println!("        it has no Docker Engine yet; the plugin serves the one that you install");
    }
    for (package, column) in
        [("ashlar-docker", "Is Docker"), ("ashlar-pve", "Is Proxmox"), ("ashlar-replicator", "Is Replicator")]
    {
        let is_installed = facts.packages.get(package).is_some_and(|version| !version.is_empty());
        if is_installed && !host.packages().contains(&package) {
            println!("        its {package} is not upgraded: write yes in the column {column}");
        }
    }
    facts.problems.iter().for_each(|problem| println!("        {problem}"));
    facts.notes.iter().for_each(|note| println!("        note: {note}"));
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::catalog::Platform;
    use crate::packaging::Format;

    #[test]
    fn a_host_gets_no_older_package_and_none_of_another_platform() {
        let node = crate::plan::read(b"IPs,MDM\n10.0.0.1,yes\n").unwrap().nodes.remove(0);
        let platform = Platform { format: Format::Rpm, architecture: "aarch64".to_owned() };
        let packages = [("ashlar-mdm".to_owned(), "0.6.0-1".to_owned())].into();
        let host = Host { node, facts: Facts { platform, packages, ..Facts::default() } };
        let catalog = Catalog::of(["ashlar-mdm-0.5.0-1.aarch64.rpm", "ashlar-scli_0.5.0-1_arm64.deb"]);
        let expected = [
            "its ashlar-mdm 0.6.0-1 is newer than the offered 0.5.0-1: use a newer release",
            "it needs ashlar-scli 0.5.0-1 as .rpm for aarch64, which is missing",
        ];
        assert_eq!(lacking_packages(&host, &catalog), expected);
    }

    #[test]
    fn a_member_before_release_0_5_is_refused_with_both_ways_to_upgrade() {
        let problem = |version: &str, is_member| {
            let node = crate::plan::read(b"IPs,MDM\n10.0.0.1,yes\n").unwrap().nodes.remove(0);
            let packages = [("ashlar-sdc".to_owned(), version.to_owned())].into();
            too_old(&Host { node, facts: Facts { packages, is_member, ..Facts::default() } })
        };
        let text = problem("0.4.0+20261223094735.27e5e73-1", true).unwrap();
        assert!(text.contains("to 0.5.0 first") && text.contains("stop all daemons"), "{text}");
        assert_eq!([problem("0.5.0-1", true), problem("", true), problem("0.4.0-1", false)], [None, None, None]);
    }
}
