//! A host for containers on this machine: a network namespace on the system's bridge, a mount namespace, and a data client's identity.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::Context;
use serde_json::Value;

use crate::host::{Host, Link, Mounts, complain, end_processes};
use crate::init::control_group;
use crate::shell;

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
    host: Host,
}

impl Machine {
    /// Makes a host with its files in a folder below `folder`; nothing runs on it.
    pub fn create(index: usize, folder: &Path, network: &Network) -> anyhow::Result<Self> {
        let name = format!("host{index}");
        let home = folder.join(&name);
        let short = network.bridge.trim_start_matches("ash");
        let link = Link { namespace: format!("{}-{name}", network.bridge), port: format!("{short}h{index}") };
        let address = format!("{}.{}", network.prefix, 200 + index);
        for folder in ["run", "sdc"] {
            std::fs::create_dir_all(home.join(folder)).context("cannot make a folder")?;
        }
        link.create(&network.bridge, &address)?;
        let host = Host::create(&name, Some(link), Mounts::Following)?;
        Ok(Self { name, address, home, host })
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
        self.host.inside(program)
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
        PathBuf::from(format!("/proc/{}/root{own}", self.host.pid()))
    }

    /// Its `mountinfo`.
    pub fn mount_table(&self) -> std::io::Result<String> {
        std::fs::read_to_string(format!("/proc/{}/mountinfo", self.host.pid()))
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
        self.host.set_link(up)
    }

    /// Ends all its processes and removes it; complains, but goes on.
    pub fn take_down(&mut self) {
        self.link(true).unwrap_or_else(complain);
        end_processes(|| self.host.processes(Some(&self.cgroup())));
        // A story that failed leaves volumes attached, and loop devices would outlive the host.
        let detach = |line: &String| {
            shell::succeed("losetup", &["--detach", line.split(':').next().unwrap_or_default()]).map(drop)
        };
        self.loops().and_then(|loops| loops.iter().try_for_each(detach)).unwrap_or_else(complain);
        self.host.remove();
    }
}
