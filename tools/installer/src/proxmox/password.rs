//! Replaces the password of the cluster's account, once. Installers before 0.6.0 showed it in the process list.

use std::collections::BTreeSet;

use anyhow::{Context, ensure};
use serde_json::Value;

use super::storage::{Storage, storages};
use super::{NEW_PASSWORD, PASSWORDS, PENDING, STORAGE};
use crate::catalog::is_before;
use crate::install::{Host, Install};

/// The first release whose installer puts no password on a command line.
const PRIVATE_RELEASE: &str = "0.6.0";
/// Has the next password, from before the upgrade until the system and all storages have it. So a later run completes the change.
pub(super) const NEXT: &str = "/etc/pve/priv/ashlar-next-password";

/// The prefixes of the disks in a user's project that belong to no storage of this cluster. Another cluster may log in as that user,
/// and a new password would lock it out.
fn sharing_prefixes<'a>(user: &Value, volumes: &'a [Value], own: &[Storage<'_>]) -> BTreeSet<&'a str> {
    let in_project = volumes.iter().filter(|volume| volume["project"] == user["project"]);
    let prefixes = in_project.filter_map(|volume| volume["labels"]["pve.storage"].as_str());
    prefixes.filter(|prefix| own.iter().all(|storage| storage.prefix() != *prefix)).collect()
}

fn has_old_plugin(host: &Host) -> bool {
    host.facts.packages.get("ashlar-pve").is_some_and(|at| is_before(PRIVATE_RELEASE, at))
}

impl Install<'_> {
    /// Comes before the first package is upgraded. A password that does not look like the installer's was changed by hand, and stays.
    pub(crate) fn plan_proxmox_password(&self) -> anyhow::Result<()> {
        let Some(node) = self.proxmox_nodes().find(|host| has_old_plugin(host)) else { return Ok(()) };
        let script = format!(
            "if [ -s {PENDING} ] || grep -qsxE '[0-9a-f]{{32}}' {PASSWORDS}/{STORAGE}.pw; then
                [ -s {NEXT} ] || (umask 077; echo {NEW_PASSWORD} >{NEXT})
            fi"
        );
        self.run_silently(node, "choosing a new password for the storage", &script).map(drop)
    }

    /// Sets the planned password in the system, and for each storage with that user. Each step can be repeated.
    pub(super) fn replace_password(&self, node: &Host) -> anyhow::Result<()> {
        let password =
            self.run_silently(node, "looking for a new password", &format!("[ ! -e {NEXT} ] || cat {NEXT}"))?;
        let password = password.trim();
        if password.is_empty() {
            return Ok(());
        }
        ensure!(password.bytes().all(|byte| byte.is_ascii_hexdigit()), "{NEXT} is damaged: delete it");
        let config = self.storage_config(node)?;
        let (storages, users) = (storages(&config), self.list("user")?);
        let name = storages.iter().find(|storage| storage.name == STORAGE).map(Storage::user);
        let finish = format!("rm -f {PENDING} {NEXT}");
        let Some(user) = name.and_then(|name| users.iter().find(|user| user["name"] == name)) else {
            return self.run_silently(node, "keeping the password", &finish).map(drop);
        };
        let name = user["name"].as_str().context("scli lists a user without a name")?;
        let volumes = self.list("volume")?;
        let sharing = Vec::from_iter(sharing_prefixes(user, &volumes, &storages));
        if !sharing.is_empty() {
            println!(
                "The password of user {name} was not replaced, because another cluster may use it for the disks with the prefix {}. \
                 An earlier installer showed it in the process list. Run `scli user set-password {name}`, and write the new \
                 password to {PASSWORDS}/STORAGE.pw in each cluster.",
                sharing.join(", ")
            );
            return self.run_silently(node, "keeping the password", &finish).map(drop);
        }

        let set = format!("ASHLAR_NEW_PASSWORD={password} scli user set-password {name} >/dev/null");
        let own = Vec::from_iter(storages.iter().filter(|storage| storage.user() == name).map(|storage| storage.name));
        let store = format!(
            "umask 077
            for storage in {}; do
                cat {NEXT} >{PASSWORDS}/$storage.pw.new
                mv {PASSWORDS}/$storage.pw.new {PASSWORDS}/$storage.pw
            done
            {finish}",
            own.join(" ")
        );
        let (first, what) = (self.first()?, format!("replacing the password of user {name}"));
        // Between the two steps, the plugin cannot log in. One script runs to its end even if the installer is killed.
        let replaced = match first.node.is_proxmox {
            true => self.run(first, &what, &format!("{set}\n{store}")),
            false => self.run(first, &what, &set).and_then(|_| self.run_silently(node, &what, &store)),
        };
        replaced.map(drop).context("guests may not start until you run the installer again")
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    const CONFIG: &str = "dir: local\n\tpath /var/lib/vz\n\nashlar: ashlar\n\tashlar-pool pool1\n\n\
                          ashlar: fast\n\tashlar-prefix ssd\n\tashlar-user other\n\nnfs: nas\n\tserver nas\n";

    #[test]
    fn only_disks_of_another_cluster_in_the_same_project_keep_the_password() {
        let user = json!({"name": "pve", "project": "pve"});
        let disk = |project: &str, prefix: &str| json!({"project": project, "labels": {"pve.storage": prefix}});
        let volumes = [disk("pve", "pve"), disk("pve", "ssd"), disk("pve2", "pve2"), disk("pve", "far")];
        assert_eq!(sharing_prefixes(&user, &volumes, &storages(CONFIG)), ["far"].into());
    }
}
