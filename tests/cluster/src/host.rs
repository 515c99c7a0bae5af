//! A host of namespaces on this machine. Tests build theirs from this, and scripts with `test-host`.

use std::net::Ipv4Addr;
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use anyhow::Context;
use mdm_net::process;
use rustix::process::{Pid, Signal, kill_process};

use crate::shell;

const TIMEOUT: Duration = Duration::from_secs(10);

/// Runs `ip`.
pub(crate) fn ip(arguments: &[&str]) -> anyhow::Result<()> {
    shell::succeed("ip", arguments).map(drop)
}

/// Reports a failure of a clean-up, which goes on.
pub(crate) fn complain(error: anyhow::Error) {
    eprintln!("cluster: {error:#}");
}

/// A network namespace with one link to a bridge.
pub struct Link {
    pub namespace: String,
    /// The name of the link's end on the bridge.
    pub port: String,
}

impl Link {
    /// Makes the namespace, with `address` in a /24. Its hardware address follows from that, so it stays when a host returns.
    pub fn create(&self, bridge: &str, address: &str) -> anyhow::Result<()> {
        let Self { namespace, port } = self;
        let [a, b, c, d] =
            address.parse::<Ipv4Addr>().with_context(|| format!("{address} is no IPv4 address"))?.octets();
        let hardware = format!("02:00:{a:02x}:{b:02x}:{c:02x}:{d:02x}");
        ip(&["netns", "add", namespace])?;
        ip(&["link", "add", port, "type", "veth", "peer", "name", "eth0", "address", &hardware, "netns", namespace])?;
        ip(&["link", "set", port, "master", bridge, "up"])?;
        ip(&["-n", namespace, "addr", "add", &format!("{address}/24"), "dev", "eth0"])?;
        ip(&["-n", namespace, "link", "set", "eth0", "up"])?;
        ip(&["-n", namespace, "link", "set", "lo", "up"])
    }
}

/// Whether a host sees the mounts that this machine makes later.
#[derive(Clone, Copy)]
pub enum Mounts {
    Private,
    Following,
}

/// A host with its own name, mounts, and links to volumes. This machine may have volumes of the same names.
pub struct Host {
    /// Without one, it shares this machine's network.
    link: Option<Link>,
    /// Keeps the namespaces alive.
    holder: Child,
}

impl Host {
    /// Nothing runs on it. `link` has been created.
    pub fn create(name: &str, link: Option<Link>, mounts: Mounts) -> anyhow::Result<Self> {
        let propagation = match mounts {
            Mounts::Private => "private",
            Mounts::Following => "slave",
        };
        let holder = Command::new("nsenter")
            .args(link.iter().map(|link| format!("--net=/run/netns/{}", link.namespace)))
            .args(["--", "unshare", "--mount", "--uts", "--propagation", propagation, "sleep", "infinity"])
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .process_group(0)
            .spawn()
            .context("cannot run nsenter")?;
        let mut host = Self { link, holder };
        host.set_up(name).inspect_err(|_| host.remove())?;
        Ok(host)
    }

    fn set_up(&self, name: &str) -> anyhow::Result<()> {
        // The holder runs `unshare` for a moment before it is `sleep` in its own namespace.
        shell::wait_until("the host has its mount namespace", TIMEOUT, || {
            let command = std::fs::read_to_string(format!("/proc/{}/comm", self.pid())).unwrap_or_default();
            Ok(command.trim() == "sleep" && self.own_mount_namespace().is_some())
        })?;
        let lines =
            "hostname \"$0\"; for own in /dev/ashlar /dev/disk; do mkdir -p $own; mount -t tmpfs tmpfs $own; done";
        shell::run(self.inside("sh").args(["-ec", lines, name])).map(drop)
    }

    /// A process in its namespaces, for `nsenter --target`.
    pub fn pid(&self) -> u32 {
        self.holder.id()
    }

    /// A command on this host.
    pub fn inside(&self, program: &str) -> Command {
        let mut command = Command::new("nsenter");
        command.args(["--target", &self.pid().to_string(), "--mount", "--net", "--uts", "--", program]);
        command.env_remove("CARGO").env_remove("CARGO_MANIFEST_DIR");
        command
    }

    /// Cuts it off from everything, or lets it back.
    pub fn set_link(&self, is_up: bool) -> anyhow::Result<()> {
        let link = self.link.as_ref().context("the host has no network of its own")?;
        ip(&["link", "set", &link.port, if is_up { "up" } else { "down" }])
    }

    /// `None` while it is in this machine's namespace, where nothing is ours to end.
    fn own_mount_namespace(&self) -> Option<PathBuf> {
        let machine = mount_namespace("self")?;
        mount_namespace(&self.pid().to_string()).filter(|own| *own != machine)
    }

    /// The processes in its mount namespace, without the holder, and those in the control group of its containers.
    pub fn processes(&self, cgroup: Option<&str>) -> Vec<Pid> {
        let (own, holder) = (self.own_mount_namespace(), self.pid().to_string());
        let Ok(entries) = std::fs::read_dir("/proc") else { return Vec::new() };
        let names = entries.flatten().map(|entry| entry.file_name().to_string_lossy().into_owned());
        let is_ours = |name: &String| {
            let groups = || std::fs::read_to_string(format!("/proc/{name}/cgroup")).unwrap_or_default();
            own.is_some() && mount_namespace(name) == own || cgroup.is_some_and(|cgroup| groups().contains(cgroup))
        };
        let ours = names.filter(|name| *name != holder).filter(is_ours);
        ours.filter_map(|name| name.parse().ok()).filter_map(Pid::from_raw).collect()
    }

    /// Removes its namespaces, after [`end_processes`].
    pub fn remove(&mut self) {
        if let Err(error) = self.holder.kill().and_then(|()| self.holder.wait()) {
            complain(error.into());
        }
        if let Some(link) = self.link.take() {
            ip(&["netns", "del", &link.namespace]).unwrap_or_else(complain);
        }
    }
}

/// Asks processes to end, and kills those that do not.
pub fn end_processes(processes: impl Fn() -> Vec<Pid>) {
    for signal in [Signal::TERM, Signal::KILL] {
        for pid in processes() {
            // Those that are gone already are fine.
            let _gone = kill_process(pid, signal);
        }
        let have_ended = || Ok(!processes().into_iter().any(is_alive));
        if shell::wait_at_most("the processes of the hosts have ended", TIMEOUT, have_ended).is_ok() {
            break;
        }
    }
}

fn mount_namespace(pid: &str) -> Option<PathBuf> {
    std::fs::read_link(format!("/proc/{pid}/ns/mnt")).ok()
}

/// True unless it is gone or only waits for its parent to notice.
fn is_alive(pid: Pid) -> bool {
    matches!(process::stat(pid.as_raw_nonzero()), Ok(Some(stat)) if !process::is_dead(&stat))
}
