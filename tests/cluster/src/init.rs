//! systemd as process 1 of a host, so that units run as they do elsewhere: under their user, and with their limits.

use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use anyhow::Context;

use crate::shell;

/// Leads into the host's namespaces and there into some of systemd's own, in a group of processes of its own.
const BOOT: &str = r#"
echo $$ >"$1/cgroup.procs"
exec nsenter --target "$2" --mount --net -- unshare --cgroup --pid --fork --kill-child --mount --propagation private --uts --ipc \
    bash -c "$3"
"#;

/// Nothing but the units of the test is started, and no setting of this machine is within reach.
const INIT: &str = r#"
set -euo pipefail
mount -t proc proc /proc
mount --bind /proc/sys /proc/sys
mount -o remount,bind,ro /proc/sys
mount -t cgroup2 cgroup2 /sys/fs/cgroup
mount --bind /dev/null /dev/console
rm -rf /etc/systemd/system/*.wants
: >/etc/fstab
mkdir -p /run/nothing /etc/systemd/system/service.d
for folder in /lib/systemd/system/*.wants /lib/systemd/system-generators; do mount --bind /run/nothing "$folder"; done
printf '[Service]\nStandardOutput=append:/run/host/%%p.log\nStandardError=inherit\n' >/etc/systemd/system/service.d/log.conf
printf '[Unit]\nDefaultDependencies=no\n' >/etc/systemd/system/host.target
exec env -i container=ashlar PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin \
    /lib/systemd/systemd --system --unit=host.target --show-status=no
"#;

/// A running systemd; it and all that it started end with this.
pub(crate) struct Init {
    process: Child,
    group: PathBuf,
}

/// This process's own group in the unified hierarchy, below which there can be others.
fn own_group() -> Option<PathBuf> {
    let mounts = std::fs::read_to_string("/proc/self/mountinfo").ok()?;
    let unified = sdc_api::mounts::entries(&mounts).find(|entry| entry.file_system == "cgroup2")?.mount.point;
    let groups = std::fs::read_to_string("/proc/self/cgroup").ok()?;
    let own = groups.lines().find_map(|line| line.strip_prefix("0::/"))?.to_owned();
    Some(Path::new(&unified).join(own))
}

/// A name for a control group. All tests share the machine's groups, and their process ids repeat. `tests/sandbox` removes the groups
/// whose names begin with `TEST_SANDBOX`.
pub(crate) fn control_group(name: &str) -> String {
    let test = std::env::var("TEST_SANDBOX").unwrap_or_else(|_| "ashlar".to_owned());
    format!("{test}-{}-{name}", std::process::id())
}

impl Init {
    /// Boots a host whose namespaces are those of the process `owner`. Its own process is noted in `run`, where `systemctl`
    /// looks for it. `None`: this machine has no systemd, or no groups for it.
    pub(crate) fn boot(name: &str, owner: u32, run: &Path) -> anyhow::Result<Option<Self>> {
        let Some(own) = own_group().filter(|_| Path::new("/lib/systemd/systemd").exists()) else {
            harness::skip("the limits of units: this machine has no systemd, or no unified control groups");
            return Ok(None);
        };
        let group = own.join(control_group(name));
        if let Err(error) = std::fs::create_dir(&group) {
            harness::skip(format!("the limits of units: systemd can have no control group here: {error}"));
            return Ok(None);
        }
        let mut command = Command::new("bash");
        command.args(["-euc", BOOT, "boot"]).arg(&group).arg(owner.to_string()).arg(INIT).stdin(Stdio::null());
        let process = command.spawn().context("cannot run bash")?;
        let init = Self { process, group };
        shell::wait_until("systemd is there", Duration::from_secs(20), || {
            let parent = init.process.id();
            let children = std::fs::read_to_string(format!("/proc/{parent}/task/{parent}/children"))?;
            let child = children.split_whitespace().next().unwrap_or_default();
            std::fs::write(run.join("init"), child).context("cannot note a process")?;
            let systemctl = ["--target", child, "--mount", "--pid", "systemctl", "is-active", "host.target"];
            Ok(shell::output(Command::new("nsenter").args(systemctl))?.status.success())
        })?;
        Ok(Some(init))
    }
}

impl Drop for Init {
    fn drop(&mut self) {
        // The kernel ends all that its process 1 has started.
        if let Err(error) = self.process.kill().and_then(|()| self.process.wait()) {
            eprintln!("cluster: systemd does not end: {error}");
        }
        let folder = self.group.display().to_string();
        let gone = shell::wait_until("the group is empty", Duration::from_secs(10), || {
            shell::succeed("find", &[&folder, "-depth", "-type", "d", "-exec", "rmdir", "{}", ";"])?;
            Ok(!self.group.exists())
        });
        if let Err(error) = gone {
            eprintln!("cluster: {error:#}");
        }
    }
}
