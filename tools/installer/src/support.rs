//! Collecting diagnostics, and uninstalling a system.

use std::path::Path;

use anyhow::Context;

use crate::install::{Host, Install};

impl Install<'_> {
    /// Writes what every host has to say into a file of its own. No keys, no passwords, no data of users.
    pub fn collect_logs(&self, folder: &Path) -> anyhow::Result<()> {
        std::fs::create_dir_all(folder).with_context(|| format!("cannot create {}", folder.display()))?;
        let all: Vec<&Host> = self.hosts.iter().collect();
        self.each(&all, |host| {
            let list = host.facts.platform.format.list();
            let script = format!(
                "exec 2>&1
                uname -a; cat /etc/os-release; date; uptime; free -m; df -h; lsblk
                {list}
                systemctl --no-pager status 'ashlar-*' || true
                for noun in system alert event mdm sds device sdc volume; do
                    echo \"== scli $noun\"
                    scli -o wide $noun $([ $noun = system ] && echo show || echo list) || true
                done
                journalctl --no-pager --since -2d -u 'ashlar-*'
                dmesg | tail -n 200 || true"
            );
            let said = self.run(host, "collecting logs", &script)?;
            let path = folder.join(format!("{}.txt", host.node.address));
            std::fs::write(&path, said).with_context(|| format!("cannot write {}", path.display()))
        })
    }

    /// Takes everything away from the hosts: clients first, whose volumes may be in use.
    pub fn uninstall(&self) -> anyhow::Result<()> {
        self.leave_proxmox()?;
        let all: Vec<&Host> = self.hosts.iter().collect();
        for packages in [
            "ashlar-dev ashlar-pve ashlar-docker ashlar-shares ashlar-sdc ashlar-sdt ashlar-replicator",
            "ashlar-sds",
            "ashlar-mdm ashlar-scli ashlar-inspect ashlar-doc",
        ] {
            self.each(&all, |host| {
                let (is_known, remove) = (host.facts.platform.format.is_known(), host.facts.platform.format.remove());
                let script = format!(
                    "for package in {packages}; do
                        {is_known} || continue
                        [ $package != ashlar-sdc ] || systemctl stop ashlar-volumes
                        {remove}
                    done"
                );
                self.run(host, &format!("removing {packages}"), &script).map(drop)
            })?;
        }
        self.each(&all, |host| {
            self.erase_disks(host)?;
            let script = "rm -rf /etc/ashlar /var/lib/ashlar ~root/.ashlar /etc/systemd/system/ashlar-*.wants";
            self.run(host, "deleting all Ashlar data", script).map(drop)
        })
    }
}
