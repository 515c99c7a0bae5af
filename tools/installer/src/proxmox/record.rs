//! The installer's record of the cluster's storages. A node without the plugin drops them when it changes `storage.cfg`.

use anyhow::bail;

use super::storage::{Storage, storages};
use super::{PASSWORDS, PENDING, STORAGE};
use crate::install::{Host, Install};

/// Has their sections of `storage.cfg`, as they were at the end of the last run.
pub(super) const RECORD: &str = "/etc/pve/priv/ashlar-storages.cfg";

/// The recorded storages that the cluster has lost. `pvesm remove` deletes the password too, and so is no loss. But a cluster without any
/// storage would get a new account, which does not see the old disks.
fn lost<'a>(
    recorded: Vec<Storage<'a>>,
    present: &[Storage<'_>],
    has_password: impl Fn(&str) -> bool,
) -> anyhow::Result<Vec<Storage<'a>>> {
    let missing = recorded.into_iter().filter(|storage| present.iter().all(|other| other.name != storage.name));
    let (lost, removed): (Vec<_>, Vec<_>) = missing.partition(|storage| has_password(storage.name));
    if let Some(Storage { name, .. }) = removed.first().filter(|_| present.is_empty() && lost.is_empty()) {
        bail!(
            "the storage {name} was removed, but its disks may still exist. To get it back, set a password for its user with \
             `scli user set-password`, write that to {PASSWORDS}/{name}.pw, and run the installer again. To do without it, \
             delete its section in {RECORD}"
        );
    }
    Ok(lost)
}

impl Install<'_> {
    pub(super) fn storage_config(&self, node: &Host) -> anyhow::Result<String> {
        self.read_if_present(node, "/etc/pve/storage.cfg")
    }

    fn read_if_present(&self, node: &Host, path: &str) -> anyhow::Result<String> {
        self.run_silently(node, &format!("reading {path}"), &format!("[ ! -e {path} ] || cat {path}"))
    }

    pub(super) fn record_storages(&self, node: &Host) -> anyhow::Result<()> {
        let script = format!(
            "awk '/^[^ \\t#]/ {{ is_ours = $1 == \"ashlar:\" }} is_ours' /etc/pve/storage.cfg >{RECORD}.new
            mv {RECORD}.new {RECORD}"
        );
        self.run_silently(node, "noting the storages", &script).map(drop)
    }

    /// Adds the storages that the cluster has lost. False if it has none and never had one.
    pub(super) fn restore_storages(&self, node: &Host) -> anyhow::Result<bool> {
        let (config, record) = (self.storage_config(node)?, self.read_if_present(node, RECORD)?);
        let script = format!("for file in {PENDING} {PASSWORDS}/*.pw; do [ ! -s \"$file\" ] || echo \"$file\"; done");
        let files = self.run_silently(node, "looking for passwords", &script)?;
        let has_password = |name: &str| files.lines().any(|file| file == format!("{PASSWORDS}/{name}.pw"));
        let present = storages(&config);
        let lost = lost(storages(&record), &present, has_password)?;
        let has_storage = !present.is_empty() || !lost.is_empty();
        if !has_storage && has_password(STORAGE) && !files.lines().any(|file| file == PENDING) {
            bail!(
                "the cluster has lost its storage {STORAGE}. Add it again with its former options, such as `pvesm add ashlar \
                 {STORAGE} --ashlar-pool POOL --ashlar-user pve --ashlar-prefix pve --content images,rootdir`. To begin without \
                 its disks, delete {PASSWORDS}/{STORAGE}.pw"
            );
        }
        for storage in &lost {
            let what =
                format!("adding the lost storage {} again, with the options that it had at the last run", storage.name);
            self.run(node, &what, &format!("pvesm add ashlar '{}'{}", storage.name, storage.arguments()))?;
        }
        Ok(has_storage)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn restored(config: &str, passwords: &[&str]) -> anyhow::Result<Vec<&'static str>> {
        let lost = lost(storages("ashlar: one\nashlar: two\n"), &storages(config), |name| passwords.contains(&name))?;
        Ok(lost.iter().map(|storage| storage.name).collect())
    }

    #[test]
    fn a_run_that_broke_off_between_two_storages_is_completed() {
        assert_eq!(restored("", &["one", "two"]).unwrap(), ["one", "two"]);
        assert_eq!(restored("ashlar: one\n", &["one", "two"]).unwrap(), ["two"]);
    }

    #[test]
    fn a_removed_storage_stays_away_but_the_last_one_is_not_replaced_by_a_new_account() {
        assert!(restored("ashlar: one\n", &["one"]).unwrap().is_empty());
        assert_eq!(restored("", &["one"]).unwrap(), ["one"]);
        assert!(restored("", &[]).unwrap_err().to_string().contains("one was removed"));
    }
}
