//! A host for containers on this machine: a network namespace on the system's bridge, a mount namespace, and a data client's identity.

use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use anyhow::Context;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;

use crate::init::control_group;
use crate::shell::{self, wait_until};

/// The network of a system that `dev` started with `--isolate`.
#[derive(Clone, Debug)]
pub struct Network {
    bridge: String,
    /// First three numbers of its addresses.
    prefix: String,
}

impl Network {
    /// Of the system in this directory.
    pub fn of(directory: &Path) -> anyhow::Result<Self> {
        let state = std::fs::read_to_string(directory.join("dev.json")).context("no state of dev")?;
        let state: Value = serde_json::from_str(&state).context("the state of dev is no JSON")?;
        let text = |key: &str| state["network"][key].as_str().map(str::to_owned).context("dev has no network");
        Ok(Self { bridge: text("bridge")?, prefix: text("prefix")? })
    }
}

pub struct Machine {
    pub name: String,
    pub address: String,
    home: PathBuf,
    namespace: String,
    /// Its end of the link, on the bridge.
    outer: String,
    /// The process that keeps the mount namespace.
    holder: Child,
}

impl Machine {
    /// Makes a host with its files in a folder below `folder`; nothing runs on it.
    pub fn create(index: usize, folder: &Path, network: &Network) -> anyhow::Result<Self> {
        let name = format!("host{index}");
        let home = folder.join(&name);
        let short = network.bridge.trim_start_matches("ash");
        let (namespace, outer) = (format!("{}-{name}", network.bridge), format!("{short}h{index}"));
        let address = format!("{}.{}", network.prefix, 200 + index);
        std::fs::create_dir_all(home.join("run")).context("cannot make a folder")?;
        let ip = |arguments: &[&str]| shell::succeed("ip", arguments);
        ip(&["netns", "add", &namespace])?;
        let holder = Command::new("nsenter")
            .arg(format!("--net=/run/netns/{namespace}"))
            .args(["--", "unshare", "--mount", "--uts", "--propagation", "slave", "sleep", "infinity"])
            .stdin(Stdio::null())
            .spawn()
            .context("cannot run nsenter")?;
        let pid = holder.id();
        let host = Self { name, address, home, namespace, outer, holder };
        ip(&["link", "add", &host.outer, "type", "veth", "peer", "name", "eth0", "netns", &host.namespace])?;
        ip(&["link", "set", &host.outer, "master", &network.bridge, "up"])?;
        ip(&["-n", &host.namespace, "addr", "add", &format!("{}/24", host.address), "dev", "eth0"])?;
        ip(&["-n", &host.namespace, "link", "set", "eth0", "up"])?;
        ip(&["-n", &host.namespace, "link", "set", "lo", "up"])?;
        wait_until("the host has its mount namespace", Duration::from_secs(10), || {
            let link = |pid: &str| std::fs::read_link(format!("/proc/{pid}/ns/mnt")).ok();
            let command = std::fs::read_to_string(format!("/proc/{pid}/comm")).unwrap_or_default();
            Ok(command.trim() == "sleep" && link(&pid.to_string()) != link("self"))
        })?;
        host.bash(&format!(
            "hostname {}\nmkdir -p /dev/ashlar /dev/disk {}/sdc\n\
             mount -t tmpfs tmpfs /dev/ashlar\nmount -t tmpfs tmpfs /dev/disk\n",
            host.name,
            host.home.display()
        ))?;
        Ok(host)
    }

    /// Writes `sdc.toml`, which ends with the lines `more`, and joins the data client to the system.
    pub fn join(&self, programs: &Path, token: &str, more: &str) -> anyhow::Result<()> {
        let (name, home) = (&self.name, self.home.display());
        let config = format!(
            "name = {name:?}\ndata_directory = \"{home}/sdc\"\ncontrol_socket = \"{home}/run/sdc.sock\"\n\
             nbd_socket = \"{home}/run/nbd.sock\"\n{more}"
        );
        std::fs::write(self.home.join("sdc.toml"), config).context("cannot write a configuration")?;
        let mut join = self.inside(&programs.join("sdc").display().to_string());
        join.args(["join", "--config"]).arg(self.home.join("sdc.toml")).env("ASHLAR_JOIN_TOKEN", token);
        shell::run(&mut join).map(drop)
    }

    /// A command on this host.
    pub fn inside(&self, program: &str) -> Command {
        let mut command = Command::new("nsenter");
        let pid = self.holder.id().to_string();
        command.args(["--target", &pid, "--mount", "--net", "--uts", "--", program]);
        command.env_remove("CARGO").env_remove("CARGO_MANIFEST_DIR");
        command
    }

    /// Runs lines on this host, and gives what they printed without the line end.
    pub fn bash(&self, lines: &str) -> anyhow::Result<String> {
        Ok(shell::run(self.inside("bash").arg("-c").arg(format!("set -euo pipefail\n{lines}")))?.trim_end().to_owned())
    }

    /// Where its things are.
    pub fn home(&self) -> &Path {
        &self.home
    }

    /// An absolute path of this host, as it is seen from outside.
    pub fn path(&self, own: &str) -> PathBuf {
        PathBuf::from(format!("/proc/{}/root{own}", self.holder.id()))
    }

    /// Its `mountinfo`.
    pub fn mount_table(&self) -> std::io::Result<String> {
        std::fs::read_to_string(format!("/proc/{}/mountinfo", self.holder.id()))
    }

    /// The control group for its containers.
    pub fn cgroup(&self) -> String {
        format!("/{}", control_group(&self.name))
    }

    /// Loop devices on files of this host's data client.
    pub fn loops(&self) -> anyhow::Result<Vec<String>> {
        let own = self.home.join("run").display().to_string();
        // Not by `losetup --all`, which asks the files of all devices, and waits if another test has paused one.
        let mut loops = Vec::new();
        for entry in std::fs::read_dir("/sys/block")? {
            let entry = entry?;
            // Only an attached loop device has this file.
            let file = std::fs::read_to_string(entry.path().join("loop/backing_file")).unwrap_or_default();
            if file.contains(&own) {
                loops.push(format!("/dev/{}: {}", entry.file_name().display(), file.trim_end()));
            }
        }
        Ok(loops)
    }

    /// Cuts the host off from everything, or lets it back.
    pub fn link(&self, up: bool) -> anyhow::Result<()> {
        shell::succeed("ip", &["link", "set", &self.outer, if up { "up" } else { "down" }]).map(drop)
    }

    /// Processes of this host: those in its mount namespace and those of its containers, without its holder.
    fn processes(&self) -> Vec<Pid> {
        let namespace = |pid: &str| std::fs::read_link(format!("/proc/{pid}/ns/mnt")).ok();
        let holder = self.holder.id().to_string();
        let own = namespace(&holder).filter(|own| Some(own) != namespace("self").as_ref());
        let Ok(entries) = std::fs::read_dir("/proc") else { return Vec::new() };
        let names = entries.flatten().map(|entry| entry.file_name().to_string_lossy().into_owned());
        let is_ours = |name: &String| {
            let groups = std::fs::read_to_string(format!("/proc/{name}/cgroup")).unwrap_or_default();
            (own.is_some() && namespace(name) == own) || groups.contains(&self.cgroup())
        };
        let ours = names.filter(|name| *name != holder && name.bytes().all(|b| b.is_ascii_digit())).filter(is_ours);
        ours.filter_map(|name| name.parse().ok()).filter_map(Pid::from_raw).collect()
    }

    /// Ends all its processes and removes it; complains, but goes on.
    pub fn take_down(&mut self) {
        let complain = |error: anyhow::Error| eprintln!("cluster: {error:#}");
        self.link(true).unwrap_or_else(complain);
        for signal in [Signal::TERM, Signal::KILL] {
            for pid in self.processes() {
                // Those that are gone already are fine.
                let _gone = kill_process(pid, signal);
            }
            let is_empty = || Ok(self.processes().iter().all(|pid| !is_alive(*pid)));
            if shell::wait_at_most("the host's processes have ended", Duration::from_secs(10), is_empty).is_ok() {
                break;
            }
        }
        // A story that failed leaves volumes attached, and loop devices would outlive the host.
        let detach = |line: &String| {
            shell::succeed("losetup", &["--detach", line.split(':').next().unwrap_or_default()]).map(drop)
        };
        self.loops().and_then(|loops| loops.iter().try_for_each(detach)).unwrap_or_else(complain);
        if let Err(error) = self.holder.kill().and_then(|()| self.holder.wait()) {
            complain(error.into());
        }
        shell::succeed("ip", &["netns", "del", &self.namespace]).map(drop).unwrap_or_else(complain);
    }
}

/// True unless it is gone or only waits for its parent to notice.
fn is_alive(pid: Pid) -> bool {
    let stat = std::fs::read_to_string(format!("/proc/{}/stat", pid.as_raw_nonzero())).unwrap_or_default();
    stat.rsplit_once(')').is_some_and(|(_, rest)| !rest.trim_start().starts_with(['Z', 'X']))
}
