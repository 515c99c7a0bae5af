//! A system of real processes, a controller, and two nodes that each have a network and a mount namespace of their own.

use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::atomic::AtomicI64;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use anyhow::{Context, bail};
use cluster::machine::{Machine, Network};
use cluster::programs;
use cluster::shell::{self, wait_until};
use cluster::system::{Options, System, with_system};
use csi::proto::{Empty, NodeGetInfoResponse};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;

use crate::driver::{Countdown, Driver};

/// How long anything may take that happens by itself.
pub const TIMEOUT: Duration = Duration::from_secs(60);
/// Of the data client, in the network of its node.
const METRICS_PORT: u16 = 9100;

pub struct Site<'a> {
    pub system: &'a System,
    pub controller: Driver,
    /// The first attaches all mapped volumes by itself, as the package does; the second only on request.
    pub nodes: [Node<'a>; 2],
    pub countdown: Countdown,
    /// With the full numbers.
    pub is_long: bool,
}

pub struct Node<'a> {
    pub machine: &'a Machine,
    pub driver: Driver,
    /// What `NodeGetInfo` says.
    pub id: String,
    client: Mutex<Option<Child>>,
}

/// Brings a site up, does something with it, takes it down.
pub fn with_site<T>(is_long: bool, body: impl FnOnce(&Site) -> anyhow::Result<T>) -> anyhow::Result<T> {
    let options =
        Options { devices: 1, device_size: "4GiB", volumes: vec!["demo:64MiB"], isolate: true, ..Options::default() };
    with_system(&options, |system| {
        let (network, mut machines) = (Network::of(system.directory())?, Vec::new());
        let made = (1..=2)
            .try_for_each(|index| Machine::create(index, &folder(system), &network).map(|one| machines.push(one)));
        let result = made.and_then(|()| Site::up(system, &machines, is_long)).and_then(|site| {
            let result = body(&site);
            for driver in [&site.controller, &site.nodes[0].driver, &site.nodes[1].driver] {
                if result.is_err() {
                    driver.complain();
                }
                driver.kill()?;
            }
            result
        });
        machines.iter_mut().for_each(Machine::take_down);
        result
    })
}

/// Beside the system's directory, in a folder that is removed at the end.
fn folder(system: &System) -> PathBuf {
    system.directory().with_file_name("csi")
}

fn secret(path: &Path, text: &str) -> std::io::Result<()> {
    let mut file = std::fs::File::options().write(true).create_new(true).mode(0o600).open(path)?;
    std::io::Write::write_all(&mut file, text.as_bytes())
}

impl<'a> Site<'a> {
    fn up(system: &'a System, machines: &'a [Machine], is_long: bool) -> anyhow::Result<Self> {
        let (folder, password) = (folder(system), "a password of the tests");
        system.scli(&["volume", "unmap", "demo"])?;
        system.scli(&["volume", "remove", "demo"])?;
        system.scli(&["project", "add", "--name", "csi"])?;
        let mut add =
            system.scli_command(&["user", "add", "--name", "csi", "--role", "configure", "--project", "csi"])?;
        shell::run(add.env("ASHLAR_NEW_PASSWORD", password))?;
        secret(&folder.join("password"), password)?;
        secret(&folder.join("key"), &"5a".repeat(32))?;
        let countdown = Arc::new(AtomicI64::new(0));
        let program = programs::path("ashlar-csi")?;
        let settings = |command: &mut Command, home: &Path| -> anyhow::Result<()> {
            command.args(["--ca", system.variable("ASHLAR_CA")?]).arg("--password-file").arg(folder.join("password"));
            command.arg("--state-directory").arg(home.join("state"));
            Ok(())
        };
        let node = |machine: &'a Machine, attach: &str| -> anyhow::Result<Node<'a>> {
            let more = format!(
                "attach = {attach:?}\nmetrics_listen = \"127.0.0.1:{METRICS_PORT}\"\n[encryption.keys.tenant]\nfile = {:?}\n",
                folder.join("key")
            );
            machine.join(&programs::folder()?, system.scli(&["system", "join-token"])?.trim(), &more)?;
            let mut command = machine.inside(&program.display().to_string());
            command.arg("node").arg("--sdc-socket").arg(machine.home().join("run/sdc.sock"));
            settings(&mut command, machine.home())?;
            let driver = Driver::start(command, machine.home(), &countdown)?;
            let mut node = Node { machine, driver, id: String::new(), client: Mutex::new(None) };
            node.start_client()?;
            node.id = node.driver.call::<NodeGetInfoResponse>("Node/NodeGetInfo", &Empty {})?.node_id;
            Ok(node)
        };
        let nodes = [node(&machines[0], "all")?, node(&machines[1], "none")?];
        let mut command = Command::new(&program);
        command.args([
            "controller",
            "--mdm",
            system.variable("ASHLAR_MDM")?,
            "--preempt-grace-s",
            "4",
            "--default-size",
            "64MiB",
        ]);
        settings(&mut command, &folder)?;
        let controller = Driver::start(command, &folder, &countdown)?;
        Ok(Self { system, controller, nodes, countdown, is_long })
    }

    /// What `scli` prints for programs.
    pub fn json(&self, arguments: &[&str]) -> anyhow::Result<Value> {
        Ok(serde_json::from_str(&self.system.scli(&[arguments, &["--output", "json"]].concat())?)?)
    }

    /// Fails if any volume or snapshot exists, or anything of one is left on a node.
    pub fn demand_clean(&self) -> anyhow::Result<()> {
        wait_until("no volume is left", TIMEOUT, || {
            let all = self.json(&["volume", "list"])?;
            let mut kept = all.as_array().context("no list")?.iter().filter(|volume| volume["state"] != "removing");
            kept.next().map_or(Ok(true), |volume| bail!("{volume}"))
        })?;
        self.nodes.iter().try_for_each(Node::demand_clean)
    }
}

impl Node<'_> {
    /// Starts the data client, and waits until the driver has found it.
    pub fn start_client(&self) -> anyhow::Result<()> {
        let home = self.machine.home();
        let log = std::fs::File::options().create(true).append(true).open(home.join("sdc.log"))?;
        let mut command = self.machine.inside(&programs::path("sdc")?.display().to_string());
        command.args(["run", "--config"]).arg(home.join("sdc.toml")).stdin(Stdio::null()).stderr(log);
        *self.client.lock().unwrap_or_else(PoisonError::into_inner) = Some(command.spawn()?);
        wait_until("the data client answers", TIMEOUT, || {
            Ok(self.driver.call_within::<()>("Node/NodeGetInfo", &(), TIMEOUT).is_ok())
        })
    }

    pub fn kill_client(&self) -> anyhow::Result<()> {
        self.end_client(Signal::KILL)
    }

    /// As an upgrade does.
    pub fn stop_client(&self) -> anyhow::Result<()> {
        self.end_client(Signal::TERM)
    }

    fn end_client(&self, signal: Signal) -> anyhow::Result<()> {
        let mut client =
            self.client.lock().unwrap_or_else(PoisonError::into_inner).take().context("it does not run")?;
        kill_process(Pid::from_child(&client), signal)?;
        Ok(client.wait().map(drop)?)
    }

    /// How many requests of a kind, such as `read`, its data client has begun for all volumes.
    pub fn requests(&self, operation: &str) -> anyhow::Result<u64> {
        let metrics = self.machine.bash(&format!(
            r"exec 3<>/dev/tcp/127.0.0.1/{METRICS_PORT}; printf 'GET /metrics HTTP/1.0\r\n\r\n' >&3; cat <&3"
        ))?;
        let label = format!("operation=\"{operation}\"");
        let lines = metrics.lines().filter(|line| line.starts_with("ashlar_sdc_io_total") && line.contains(&label));
        lines.map(|line| Ok(line.rsplit(' ').next().unwrap_or_default().parse::<u64>()?)).sum()
    }

    /// The process id of the NFS server of the one share that the node owns.
    pub fn nfs_server(&self) -> anyhow::Result<String> {
        let client =
            self.client.lock().unwrap_or_else(PoisonError::into_inner).as_ref().context("it does not run")?.id();
        let child = |parent: &str, name| shell::succeed("pgrep", &["--parent", parent.trim(), "--full", name]);
        Ok(child(&child(&client.to_string(), "serve-share")?, "ganesha")?.trim().to_owned())
    }

    /// A path in the node's folder.
    pub fn own(&self, path: &str) -> String {
        self.machine.home().join(path).display().to_string()
    }

    /// The mounts, files and directories that are in these folders of the node.
    pub fn leftovers(&self, folders: &[&str]) -> anyhow::Result<Vec<String>> {
        let (table, mut left) = (self.machine.mount_table()?, Vec::new());
        for folder in folders.iter().map(|folder| self.own(folder)) {
            left.extend(table.lines().filter(|line| line.contains(&folder)).map(str::to_owned));
            let entries = std::fs::read_dir(&folder).into_iter().flatten().flatten();
            left.extend(
                entries.map(|entry| entry.path().display().to_string()).filter(|path| !path.ends_with("/.making")),
            );
        }
        Ok(left)
    }

    fn demand_clean(&self) -> anyhow::Result<()> {
        wait_until("nothing of a volume is left", TIMEOUT, || {
            let files = self.leftovers(&["state/volumes", "state/volumes/.making", "state/records", "pods"])?;
            let left = [files, self.machine.loops()?].concat();
            if left.is_empty() { Ok(true) } else { bail!("on {}: {left:?}", self.machine.name) }
        })
    }
}
