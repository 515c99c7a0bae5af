//! Proxmox VE: the table comes from the cluster, and the system becomes a storage of it.

mod blank;
pub mod cluster;
mod password;
mod record;
mod storage;

use anyhow::Context;
use serde_json::Value;

use crate::install::{Host, Install};

/// The name of a new storage.
const STORAGE: &str = "ashlar";
/// Prints the names of the cluster's Ashlar storages.
const STORAGES: &str = "sed -n 's/^ashlar: *//p' /etc/pve/storage.cfg 2>/dev/null || true";
/// Where the plugin keeps the password of each storage. It is put there, because all users could read it on a command line.
const PASSWORDS: &str = "/etc/pve/priv/storage";
/// Has the name and the password of the account until the storage exists.
const PENDING: &str = "/etc/pve/priv/ashlar-account";
/// The shell makes 32 random hexadecimal digits of this.
const NEW_PASSWORD: &str = "$(od -An -N16 -tx1 /dev/urandom | tr -d ' ')";

impl Install<'_> {
    fn proxmox_nodes(&self) -> impl Iterator<Item = &Host> {
        self.hosts.iter().filter(|host| host.node.is_proxmox)
    }

    /// Prepares each node, and adds the storage unless the cluster has one.
    pub(crate) fn join_proxmox(&self) -> anyhow::Result<()> {
        let Some(node) = self.proxmox_nodes().next() else { return Ok(()) };
        for host in self.proxmox_nodes() {
            self.run(host, "hiding the disks of guests from LVM", "ashlar-pve filter-lvm")?;
        }
        if !self.restore_storages(node)? {
            self.add_storage(node)?;
        }
        self.record_storages(node)?;
        self.replace_password(node)
    }

    fn add_storage(&self, node: &Host) -> anyhow::Result<()> {
        let (name, password) = self.account(node)?;
        let script = format!(
            "mkdir -p {PASSWORDS}
            (umask 077; echo {password} >{PASSWORDS}/{STORAGE}.pw)
            pvesm add ashlar {STORAGE} --ashlar-pool {} --ashlar-user {name} --ashlar-prefix {name} --content images,rootdir
            rm {PENDING}",
            self.pool()?
        );
        self.run(node, &format!("adding the storage {STORAGE}, with the project {name}"), &script).map(drop)
    }

    /// The pool of the first node with disks, or else the system's first. Its id if its name is ambiguous.
    fn pool(&self) -> anyhow::Result<String> {
        let pools = self.list("storage-pool")?;
        let server = self.proxmox_nodes().find_map(|host| host.node.server.as_ref());
        let is_wanted = |pool: &&Value| {
            server.is_none_or(|server| pool["name"] == *server.pool && pool["protection_domain"] == *server.domain)
        };
        let pool = pools.iter().find(is_wanted).context("the system has no storage pool")?;
        let is_unique = pools.iter().filter(|other| other["name"] == pool["name"]).count() == 1;
        Ok(pool[if is_unique { "name" } else { "id" }].as_str().context("scli lists a pool without a name")?.to_owned())
    }

    /// Creates a project and a user of the same name, and returns that name and the password. The cluster notes both
    /// first. So an account that it has not noted belongs to another cluster, and keeps its password.
    fn account(&self, node: &Host) -> anyhow::Result<(String, String)> {
        let (users, projects) = (self.list("user")?, self.list("project")?);
        let has = |all: &[Value], name: &str| all.iter().any(|one| one["name"] == name);
        let free = free_name(|name| has(&users, name) || has(&projects, name))?;
        let script = format!(
            "[ -s {PENDING} ] || echo {free} {NEW_PASSWORD} >{PENDING}
            cat {PENDING}"
        );
        let noted = self.run_silently(node, "choosing an account", &script)?;
        let (name, password) =
            noted.trim().split_once(' ').with_context(|| format!("{PENDING} is damaged: delete it"))?;
        if !has(&projects, name) {
            self.scli(&format!("project add --name {name}"))?;
        }
        if !has(&users, name) {
            let add =
                format!("ASHLAR_NEW_PASSWORD={password} scli user add --name {name} --role configure --project {name}");
            self.run_silently(self.first()?, "creating the account", &add)?;
        }
        Ok((name.to_owned(), password.to_owned()))
    }

    /// Removes the storages while the plugin is still installed. It is refused while a guest runs on one.
    pub(crate) fn leave_proxmox(&self) -> anyhow::Result<()> {
        let has_plugin =
            |host: &&Host| host.facts.packages.get("ashlar-pve").is_some_and(|version| !version.is_empty());
        let nodes = Vec::from_iter(self.hosts.iter().filter(has_plugin));
        let refuse_if_used = "dpkg-query --control-show ashlar-pve prerm | sh -s remove";
        self.each(&nodes, |host| self.run(host, "looking for running guests", refuse_if_used).map(drop))?;
        let Some(node) = nodes.first() else { return Ok(()) };
        let script = format!(
            "for storage in $({STORAGES}); do pvesm remove $storage; done; rm -f {PENDING} {} {} {}",
            record::RECORD,
            password::NEXT,
            cluster::TABLE
        );
        self.run(node, "removing the storage from Proxmox VE", &script).map(drop)
    }
}

/// `pve`, or `pve2` for a second cluster, and so on. It is also the prefix of volumes, which has at most six characters.
fn free_name(is_taken: impl Fn(&str) -> bool) -> anyhow::Result<String> {
    let mut names = std::iter::once("pve".to_owned()).chain((2..1000).map(|number| format!("pve{number}")));
    names.find(|name| !is_taken(name)).context("the projects pve to pve999 exist: remove one")
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_second_cluster_gets_its_own_account() {
        assert_eq!(super::free_name(|_| false).unwrap(), "pve");
        assert_eq!(super::free_name(|name| ["pve", "pve2"].contains(&name)).unwrap(), "pve3");
    }
}
