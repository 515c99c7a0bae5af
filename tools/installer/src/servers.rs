//! The data servers of a host. A data server uses one processor for its requests, so a large host has several: each with disks,
//! connections and an event loop of its own, all in one fault set, as they fail together.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context, bail, ensure};
use serde_json::Value;

use crate::disks::{self, Disk};
use crate::install::{Daemon, Host, Install, config, say};
use crate::plan::{NAME_BYTES_MAX, Server};

/// With fewer processors a host has one data server, unless the table says more; from there on one for each two.
const PROCESSORS_FOR_SEVERAL: usize = 8;

/// One of a host.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DataServer {
    /// What the system calls it.
    name: String,
    /// From 1.
    number: u16,
}

impl DataServer {
    /// The one of a host that has this number.
    pub fn of(host: &Host, number: u16) -> Self {
        let name = if number == 1 { host.name().to_owned() } else { joined(host.name(), &number.to_string()) };
        Self { name, number }
    }

    /// What the system calls it.
    pub fn name(&self) -> &str {
        &self.name
    }

    pub(crate) fn daemon(&self) -> Daemon {
        match self.number {
            1 => Daemon::only("sds"),
            number => Daemon { program: "sds", files: format!("sds-{number}"), unit: format!("ashlar-sds@{number}") },
        }
    }

    fn config(&self, host: &Host, managers: &str) -> String {
        // 9613 is the data client's.
        let metrics = if self.number == 1 { 9612 } else { 9620 + self.number };
        let listen = host.listen(port(self.number));
        let text = format!("listen = \"{listen}\"\nmetrics_listen = \"127.0.0.1:{metrics}\"\n{managers}");
        config(&self.daemon().files, &self.name, &text)
    }
}

/// Where a data server of a host listens.
fn port(number: u16) -> u16 {
    7071 + number
}

/// `first-second`, with so much of the first as fits.
pub fn joined(first: &str, second: &str) -> String {
    let room = NAME_BYTES_MAX.saturating_sub(second.len() + 1);
    format!("{}-{second}", first.chars().take(room).collect::<String>())
}

/// How many a host is to have.
fn wanted(server: &Server, processors: usize) -> u16 {
    let by_itself = if processors < PROCESSORS_FOR_SEVERAL { 1 } else { processors / 2 };
    let count = server.count.map_or(by_itself, usize::from).min(server.devices.len()).max(1);
    u16::try_from(count).unwrap_or(u16::MAX)
}

/// The fault set of a host's data servers. Several always have one.
fn fault_set<'a>(host: &'a Host, server: &'a Server) -> Option<&'a str> {
    server.fault_set.as_deref().or((wanted(server, host.facts.processors) > 1).then_some(host.name()))
}

/// The plan's line for a host that will have several data servers. `known`: those that the system has.
pub fn planned(host: &Host, known: &[Value]) -> Option<String> {
    let server = host.node.server.as_ref()?;
    let count = own(host, known, fault_set(host, server), wanted(server, host.facts.processors)).len();
    (count > 1).then(|| format!("Server {} runs {count} processes, which share its disks.", host.name()))
}

/// Ports at which a host's data servers will listen.
pub fn ports(server: &Server, processors: usize) -> impl Iterator<Item = u16> {
    (1..=wanted(server, processors)).map(port)
}

/// The data servers of each host that gives disks.
pub type Servers<'a> = Vec<(&'a Host, &'a Server, Vec<DataServer>)>;

impl<'a> Install<'a> {
    /// Makes the domains, pools, fault sets and data servers that the system lacks.
    pub fn add_servers(&self) -> anyhow::Result<Servers<'a>> {
        let (known, mut servers) = (self.list("sds")?, Servers::new());
        let copies = crate::copies::of_pools(self.hosts)?;
        for host in self.hosts {
            let Some(server) = &host.node.server else { continue };
            let wanted = wanted(server, host.facts.processors);
            let fault_set = fault_set(host, server);
            let own = own(host, &known, fault_set, wanted);
            ensure!(
                server.count.is_none() || own.len() >= usize::from(wanted),
                "row {}: cannot add more data servers to this host: the existing SDS {} is not in the fault set that they would share",
                host.node.row,
                host.name()
            );
            let others = self.hosts.iter().filter(|other| other.node.address != host.node.address);
            if let Some(one) = own.iter().find(|one| others.clone().any(|other| other.name() == one.name)) {
                bail!("row {}: the name {} is also used by another host: rename one of them", host.node.row, one.name);
            }
            let (domain, mut more) = (&server.domain, format!("--protection-domain {}", server.domain));
            if self.list("protection-domain")?.iter().all(|known| known["name"] != **domain) {
                self.scli(&format!("protection-domain add --name {domain}"))?;
            }
            if self.find("storage-pool", &server.pool, domain)?.is_none() {
                let pool = [&**domain, &*server.pool];
                let (copies, layout) = (copies[&pool].option(), crate::layout::option(self.hosts, pool));
                self.scli(&format!("storage-pool add --name {} {more}{copies}{layout}", server.pool))?;
            }
            let is_missing = |one: &&DataServer| known.iter().all(|sds| sds["name"] != *one.name);
            if let Some(set) = fault_set.filter(|_| own.iter().any(|one| is_missing(&one))) {
                self.add("fault-set", set, domain)?;
                more += &format!(" --fault-set {set}");
            }
            for one in own.iter().filter(is_missing) {
                let (name, address) = (&one.name, host.node.at(port(one.number)));
                self.scli(&format!("sds add --name {name} {more} --address {address}"))?;
            }
            servers.push((host, server, own));
        }
        Ok(servers)
    }

    /// Has a host's data servers join.
    pub fn join_servers(&self, host: &Host, servers: &[DataServer]) -> anyhow::Result<()> {
        let processes = if servers.len() > 1 { format!(", {} processes", servers.len()) } else { String::new() };
        say(host, &format!("configuring sds{processes}"));
        servers.iter().try_for_each(|one| {
            self.join_silently(
                host,
                &one.daemon(),
                &one.config(host, &self.managers()),
                &format!("--for sds:{}", one.name),
                "",
            )
        })
    }

    /// Gives each new disk to the data server of its host that has the fewest.
    pub fn add_devices(&self, servers: &Servers<'_>) -> anyhow::Result<()> {
        let known = self.list("device")?;
        let names = known.iter().filter_map(|device| device["name"].as_str());
        let mut names: BTreeSet<String> = names.map(str::to_owned).collect();
        for (host, server, own) in servers {
            let pool = self
                .find("storage-pool", &server.pool, &server.domain)?
                .context("the storage pool no longer exists")?;
            let mut counts: BTreeMap<(usize, u16), &DataServer> = BTreeMap::new();
            let of = |one: &DataServer| known.iter().filter(|device| device["sds"] == *one.name).collect::<Vec<_>>();
            counts.extend(own.iter().map(|one| ((of(one).len(), one.number), one)));
            for path in &server.devices {
                if disks::disk(host, path, &known) != Disk::New {
                    continue;
                }
                let Some(((count, number), one)) = counts.pop_first() else { continue };
                say(host, &format!("adding device {path}"));
                let name = disks::name(host.name(), path, &names);
                self.scli(&format!("device add --name {name} --sds {} --storage-pool {pool} --path {path}", one.name))?;
                names.insert(name);
                counts.insert((count + 1, number), one);
            }
        }
        Ok(())
    }

    /// The last step: a scheme needs the devices, and its refusal leaves a system that works.
    pub fn set_codings(&self) -> anyhow::Result<()> {
        let codings = crate::plan::codings(self.hosts.iter().map(|host| &host.node)).map_err(anyhow::Error::msg)?;
        for ([domain, name], wanted) in codings {
            let pools = self.list("storage-pool")?;
            let pool = pools.iter().find(|pool| pool["name"] == name && pool["protection_domain"] == domain);
            let pool = pool.context("the storage pool no longer exists")?;
            if !has_coding(pool["scheme"].as_str(), wanted) {
                let id = pool["id"].as_str().context("scli lists a pool without an id")?;
                say(self.first()?, &format!("setting erasure coding {wanted} for storage pool {name}"));
                self.scli(&format!("storage-pool set {id} --erasure-coding {wanted}"))
                    .with_context(|| format!("everything is installed except the erasure coding of {name}"))?;
            }
        }
        Ok(())
    }
}

/// `auto` chooses once. So a table with more hosts does not encode all data again.
fn has_coding(scheme: Option<&str>, wanted: &str) -> bool {
    let scheme = scheme.unwrap_or("off");
    scheme == wanted || wanted == "auto" && scheme != "off"
}

/// Those that a host has and is to have. To one that is in no fault set none can be added: two copies might lie on one host.
fn own(host: &Host, known: &[Value], fault_set: Option<&str>, wanted: u16) -> Vec<DataServer> {
    let find = |one: &DataServer| known.iter().find(|sds| sds["name"] == *one.name);
    let first = find(&DataServer::of(host, 1));
    let is_alone = first.is_some_and(|first| fault_set.is_none_or(|set| first["fault_set"] != set));
    let numbers = (1..=u16::MAX).map(|number| DataServer::of(host, number));
    numbers.take_while(|one| find(one).is_some() || (!is_alone && one.number <= wanted)).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::plan;

    fn host(devices: &str, count: &str) -> Host {
        let table = format!(
            "IPs,Is MDM/TB,Is SDS,SDS Device List,SDS Count,Name\n10.0.0.1,Primary,Yes,{devices},{count},host1\n"
        );
        let node = plan::read(table.as_bytes()).unwrap().nodes.remove(0);
        Host { node, facts: crate::look::Facts::default() }
    }

    #[test]
    fn a_pool_keeps_the_scheme_that_auto_has_chosen() {
        assert!(has_coding(Some("2+1"), "auto") && has_coding(Some("2+1"), "2+1") && has_coding(None, "off"));
        assert!(!has_coding(None, "auto") && !has_coding(Some("off"), "auto") && !has_coding(Some("2+1"), "4+1"));
    }

    #[test]
    fn a_host_has_a_data_server_for_each_two_processors_and_never_more_than_disks() {
        for (devices, count, processors, expected) in
            [("/dev/b /dev/c", "", 4, 1), ("/dev/b /dev/c", "", 32, 2), ("/dev/b /dev/c /dev/d", "2", 1, 2)]
        {
            let host = host(devices, count);
            assert_eq!(wanted(host.node.server.as_ref().unwrap(), processors), expected, "{devices} {processors}");
        }
        let eight = host("/1 /2 /3 /4 /5 /6 /7 /8", "");
        assert_eq!(wanted(eight.node.server.as_ref().unwrap(), 8), 4);
    }

    #[test]
    fn no_data_server_is_added_beside_one_that_is_in_another_fault_set() {
        let host = host("/dev/b /dev/c", "2");
        let names = |known: &[Value], set| -> Vec<String> {
            own(&host, known, Some(set), 2).into_iter().map(|one| one.name).collect()
        };
        assert_eq!(names(&[], "host1"), ["host1", "host1-2"]);
        assert_eq!(names(&[json!({"name": "host1", "fault_set": null})], "host1"), ["host1"]);
        assert_eq!(names(&[json!({"name": "host1", "fault_set": "rack1"})], "rack1"), ["host1", "host1-2"]);
        let both = ["host1", "host1-2"].map(|name| json!({"name": name, "fault_set": "host1"}));
        let one = own(&host, &both, None, 1);
        assert_eq!(one.len(), 2, "what is there stays, whatever the table says now");
    }

    #[test]
    fn the_plan_names_processes_only_where_a_host_will_have_several() {
        let two = host("/dev/b /dev/c", "2");
        assert_eq!(planned(&two, &[]).unwrap(), "Server host1 runs 2 processes, which share its disks.");
        assert_eq!(planned(&two, &[json!({"name": "host1", "fault_set": null})]), None);
        assert_eq!(planned(&host("/dev/b /dev/c", "1"), &[]), None);
    }

    #[test]
    fn names_of_long_hosts_are_cut_to_what_fits() {
        assert_eq!(joined(&"h".repeat(40), "12"), format!("{}-12", "h".repeat(28)));
    }
}
