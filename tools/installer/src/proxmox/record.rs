//! The installer's record of the cluster's storages. A node without the plugin drops them when it changes `storage.cfg`.

use anyhow::{bail, ensure};

use super::{PASSWORDS, PENDING, STORAGE};
use crate::install::{Host, Install};

/// Has their sections of `storage.cfg`, as they were at the end of the last run.
pub(super) const RECORD: &str = "/etc/pve/priv/ashlar-storages.cfg";

/// Each storage's name, and its options as `pvesm add` takes them.
fn storages(record: &str) -> Vec<(&str, String)> {
    let mut found: Vec<(&str, String)> = Vec::new();
    for line in record.lines().map(str::trim).filter(|line| !line.is_empty() && !line.starts_with('#')) {
        // A flag that is set stands alone.
        match (line.split_once(' ').unwrap_or((line, "1")), found.last_mut()) {
            (("ashlar:", name), _) => found.push((name, String::new())),
            ((key, value), Some((_, options))) => {
                let quoted = |text: &str| text.trim().replace('\'', r"'\''");
                options.push_str(&format!(" '--{}' '{}'", quoted(key), quoted(value)));
            }
            (_, None) => {}
        }
    }
    found
}

impl Install<'_> {
    pub(super) fn record_storages(&self, node: &Host) -> anyhow::Result<()> {
        let script = format!(
            "awk '/^[^ \\t#]/ {{ is_ours = $1 == \"ashlar:\" }} is_ours' /etc/pve/storage.cfg >{RECORD}.new
            mv {RECORD}.new {RECORD}"
        );
        self.run_silently(node, "noting the storages", &script).map(drop)
    }

    /// For a cluster without storages: adds those that it had. False if it never had one. A new account would not see the old disks.
    pub(super) fn restore_storages(&self, node: &Host) -> anyhow::Result<bool> {
        let record =
            self.run_silently(node, "looking for earlier storages", &format!("[ ! -e {RECORD} ] || cat {RECORD}"))?;
        let exists = |path: &str| {
            let said = self.run_silently(node, "looking for a password", &format!("[ ! -s '{path}' ] || echo yes"));
            said.map(|said| !said.trim().is_empty())
        };
        let storages = storages(&record);
        if storages.is_empty() && exists(&format!("{PASSWORDS}/{STORAGE}.pw"))? && !exists(PENDING)? {
            bail!(
                "the cluster has lost its storage {STORAGE}. Add it again with its former options, such as `pvesm add ashlar \
                 {STORAGE} --ashlar-pool POOL --ashlar-user pve --ashlar-prefix pve --content images,rootdir`. To begin without \
                 its disks, delete {PASSWORDS}/{STORAGE}.pw"
            );
        }
        for (name, _) in &storages {
            ensure!(
                exists(&format!("{PASSWORDS}/{name}.pw"))?,
                "the storage {name} was removed, but its disks may still exist. To get it back, set a password for its user with \
                 `scli user set-password`, write that to {PASSWORDS}/{name}.pw, and run the installer again. To do without it, \
                 delete its section in {RECORD}"
            );
        }
        for (name, options) in &storages {
            let what = format!("adding the lost storage {name} again, with the options that it had at the last run");
            self.run(node, &what, &format!("pvesm add ashlar '{name}'{options}"))?;
        }
        Ok(!storages.is_empty())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lost_storage_comes_back_with_all_its_options() {
        let record = "ashlar: one\n\tashlar-pool Bob's pool\n\tashlar-keep-attached\n\nashlar: two\n\tashlar-key k\n";
        let one = r" '--ashlar-pool' 'Bob'\''s pool' '--ashlar-keep-attached' '1'";
        assert_eq!(storages(record), [("one", one.to_owned()), ("two", " '--ashlar-key' 'k'".to_owned())]);
        assert_eq!(storages(""), []);
    }
}
