//! A whole system of this tree, started and taken down by the program `dev`.

use std::ffi::OsStr;
use std::io::ErrorKind;
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, bail};
use mdm_api::ids::{SdsId, SystemId};
use mdm_net::same_host;
use sdc_volume::identity::Membership;
use serde::Deserialize;

use super::Arguments;
use super::disks::Disks;
use super::job::Reach;
use super::library::Library;
use super::nvme::NvmeHost;
use super::processes::Process;
use super::program::{PAUSE, answer};
use super::target::{Sender, Target, Workers};

/// A device's least size: `dev`'s own.
const DEVICE_BYTES_MIN: u64 = 4 << 30;
const SOCKET_TIMEOUT: Duration = Duration::from_secs(10);

/// Takes the system down when it is dropped.
pub struct System {
    dev: PathBuf,
    pub folder: PathBuf,
    /// Its processes, once they run.
    pub daemons: Vec<Process>,
    /// The names of the servers' unix sockets, where clients are to use TCP.
    withheld: Vec<OwnedFd>,
}

/// What `dev status` says.
#[derive(Deserialize)]
struct Status {
    nodes: Vec<Node>,
    volumes: Vec<Volume>,
    placement_groups: Option<Groups>,
}

/// Those that lack copies, and those that have none.
#[derive(Debug, Default, Deserialize, PartialEq, Eq)]
struct Groups {
    degraded: u64,
    dark: u64,
}

#[derive(Deserialize)]
struct Node {
    name: String,
    role: String,
    address: String,
    pid: Option<u32>,
}

#[derive(Deserialize)]
struct Volume {
    nbd_uri: String,
}

/// The client that serves NBD.
pub const DAEMON: &str = "sdc1";
/// The client whose place the library takes, and its volume.
const LIBRARY: (&str, &str) = ("sdc2", "library");

/// The program `dev`: the one given, or the one beside this program.
pub fn find_dev(given: Option<&Path>) -> anyhow::Result<PathBuf> {
    let dev = match given {
        Some(path) => std::path::absolute(path)?,
        None => std::env::current_exe().context("where is this program")?.with_file_name("dev"),
    };
    if !dev.is_file() {
        bail!(
            "there is no {}: build it beside this program with 'cargo build --release --bin dev --bin mdm --bin sds \
             --bin sdc --bin sdc-hold --bin scli', or name it with --dev",
            dev.display()
        );
    }
    Ok(dev)
}

/// Starts three managers, three servers with a device each, and a client that serves a volume of that size; another volume is open
/// in this process.
pub fn start(dev: PathBuf, scratch: &Path, disks: &mut Disks, arguments: &Arguments) -> anyhow::Result<Vec<Target>> {
    let Arguments { size, data_threads, nvme: with_nvme, tcp, .. } = *arguments;
    let paths = disks.create_all("ashlar", disks.volumes * if with_nvme { size * 3 / 2 } else { size })?;
    let mut system = System::new(dev, scratch.join("ashlar"));
    let (client, other) = LIBRARY;
    let volumes = [format!("bench:{size}B"), format!("{other}:{size}B")];
    let devices = device_options(&paths, if disks.is_sparse { size } else { disks.volumes.max(3) * size });
    let mut up = vec!["up", "--mdm", "3", "--sds", "3", "--devices", "1", "--sdc", "2", "--no-attach", "--detach"];
    up.extend(["--copies", "2", "--volume", &volumes[0], "--volume", &volumes[1]]);
    up.extend(devices.iter().map(String::as_str));
    up.extend(with_nvme.then_some("--nvme=1"));
    system.ask(&up)?;
    let nvme_host = with_nvme.then(|| system.add_nvme_host(size)).transpose()?;
    system.scli(&["volume", "unmap", other])?;
    system.scli(&["volume", "map", other, "--sdc", client])?;
    system.ask(&["kill", client])?;
    // Before the restart: a client lists a volume only once it is open.
    let uri = system.first_uri()?;
    if let Some(count) = data_threads {
        system.set_data_threads(count)?;
    }
    if tcp {
        system.withhold_unix_sockets()?;
    }
    system.find_daemons(|name| name != client)?;
    let without_client: Vec<Process> =
        system.daemons.iter().filter(|daemon| daemon.program != "sdc").cloned().collect();
    let servers = without_client.iter().filter(|daemon| daemon.program != "sdt").cloned().collect();
    let way = if tcp { "TCP" } else { "unix sockets" };
    let library = Library::open(&system.folder.join(client), other)?;
    let system = Arc::new(system);
    let target = Target {
        name: "ashlar".to_owned(),
        about: format!(
            "3 managers, 3 servers with a device each, 2 copies, 1 client, over NBD, and by {way} to the servers"
        ),
        sender: Sender::Fio(Reach::Nbd(uri)),
        workers: Workers::System { system: system.clone(), volume: "bench", daemons: system.daemons.clone() },
    };
    let library = Target {
        name: "library".to_owned(),
        about: "the same system, the client within the measuring process, whose CPU stands under fio's".to_owned(),
        sender: Sender::Library(library),
        workers: Workers::System { system, volume: other, daemons: servers },
    };
    let nvme = nvme_host.map(|host| Target {
        name: "nvme".to_owned(),
        about: "the same system through 1 NVMe/TCP target; the host is within the measuring process, whose CPU stands under fio's".to_owned(),
        sender: Sender::Nvme(host),
        workers: Workers::Shared(without_client),
    });
    Ok([target, library].into_iter().chain(nvme).collect())
}

/// For `dev up`: these disks, or else files of at least this size.
pub fn device_options(paths: &[PathBuf], file_bytes: u64) -> Vec<String> {
    // A discard would punch a hole into the fully written file under a loop device.
    let last = if paths.is_empty() {
        format!("--device-size={}B", DEVICE_BYTES_MIN.max(file_bytes))
    } else {
        "--no-discards".to_owned()
    };
    paths.iter().map(|path| format!("--device-path={}", path.display())).chain([last]).collect()
}

/// The kernel closes the sockets of a killed server a moment after the process has ended.
fn withhold_when_free(system: SystemId, sds: SdsId) -> anyhow::Result<OwnedFd> {
    let deadline = Instant::now() + SOCKET_TIMEOUT;
    loop {
        match same_host::withhold(system, sds) {
            Err(error) if error.kind() == ErrorKind::AddrInUse && Instant::now() < deadline => {
                std::thread::sleep(PAUSE)
            }
            result => return result.context("cannot take the name of a data server's unix socket"),
        }
    }
}

impl System {
    /// One that is not up yet.
    pub fn new(dev: PathBuf, folder: PathBuf) -> Self {
        Self { dev, folder, daemons: Vec::new(), withheld: Vec::new() }
    }

    /// Runs `dev` to its end, whatever is pressed meanwhile: half a start would leave processes that nobody knows of.
    pub fn ask<A: AsRef<OsStr>>(&self, arguments: &[A]) -> anyhow::Result<String> {
        let mut command = Command::new(&self.dev);
        command.arg("--dir").arg(&self.folder);
        answer(command.args(arguments))
    }

    fn status(&self) -> anyhow::Result<Status> {
        let output = self.ask(&["status", "--output", "json"])?;
        serde_json::from_str(&output).context("'dev status' gives no JSON that is known here")
    }

    /// The NBD URI of the first volume.
    pub fn first_uri(&self) -> anyhow::Result<String> {
        Ok(self.status()?.volumes.into_iter().next().context("no volume is served")?.nbd_uri)
    }

    /// Notes the processes of the nodes with these names.
    pub fn find_daemons(&mut self, is_meant: impl Fn(&str) -> bool) -> anyhow::Result<()> {
        let daemon = |node: Node| {
            let id = node.pid.with_context(|| format!("{} does not run", node.name))?;
            Ok(Process { id, name: node.name, program: node.role })
        };
        let nodes = self.status()?.nodes.into_iter().filter(|node| is_meant(&node.name));
        self.daemons = nodes.map(daemon).collect::<anyhow::Result<_>>()?;
        Ok(())
    }

    /// True if all copies are in sync.
    pub fn is_whole(&self) -> anyhow::Result<bool> {
        Ok(self.status()?.placement_groups == Some(Groups::default()))
    }

    pub fn add_nvme_host(&self, size: u64) -> anyhow::Result<NvmeHost> {
        let host = nvme_host::Host::named("bench");
        self.scli(&["nvme-host", "add", "--name", "bench", "--nqn", &host.nqn, "--no-secret"])?;
        self.scli(&["volume", "add", "--name", "nvme", "--size", &format!("{size}B")])?;
        self.scli(&["volume", "map", "nvme", "--sdc", "bench"])?;
        let node = self.status()?.nodes.into_iter().find(|node| node.role == "sdt").context("there is no target")?;
        Ok(NvmeHost { host, target: node.address.parse()? })
    }

    /// Restarts the client that serves NBD with that setting.
    fn set_data_threads(&self, count: u8) -> anyhow::Result<()> {
        self.ask(&["kill", DAEMON])?;
        let path = self.folder.join(format!("{DAEMON}.toml"));
        let settings = std::fs::read_to_string(&path).with_context(|| format!("cannot read {}", path.display()))?;
        std::fs::write(&path, format!("data_threads = {count}\n{settings}"))
            .with_context(|| format!("cannot write {}", path.display()))?;
        self.ask(&["start", DAEMON])?;
        Ok(())
    }

    /// Restarts each data server, and takes the name of its unix socket meanwhile.
    fn withhold_unix_sockets(&mut self) -> anyhow::Result<()> {
        let system = Membership::load(&self.folder.join(DAEMON))?.system;
        for node in self.status()?.nodes.into_iter().filter(|node| node.role == "sds") {
            let shown: serde_json::Value =
                serde_json::from_str(&self.scli(&["sds", "show", &node.name, "--output", "json"])?)?;
            let sds =
                shown["id"].as_str().and_then(|id| id.parse::<SdsId>().ok()).context("'scli sds show' gives no id")?;
            self.ask(&["kill", &node.name])?;
            self.withheld.push(withhold_when_free(system, sds)?);
            self.ask(&["start", &node.name])?;
            self.scli(&["wait", "healthy"])?;
        }
        Ok(())
    }

    /// Those of the data servers.
    pub fn metrics_urls(&self) -> anyhow::Result<Vec<String>> {
        let url = |server: &Process| {
            let path = self.folder.join(&server.name).with_extension("toml");
            let settings = std::fs::read_to_string(&path).with_context(|| format!("cannot read {}", path.display()))?;
            let address = settings.lines().find_map(|line| line.strip_prefix("metrics_listen = "));
            Ok(format!("http://{}/metrics", address.context("a data server has no metrics")?.trim_matches('"')))
        };
        self.daemons.iter().filter(|daemon| daemon.program == "sds").map(url).collect()
    }

    /// Administers the system.
    pub fn scli(&self, arguments: &[&str]) -> anyhow::Result<String> {
        let mut command = Command::new("sh");
        command.args(["-c", "eval \"$(\"$0\" env)\" && exec scli \"$@\""]).arg(&self.dev);
        answer(command.env("ASHLAR_DEV_DIR", &self.folder).args(arguments))
    }
}

impl Drop for System {
    fn drop(&mut self) {
        if let Err(error) = self.ask(&["down", "--wipe"]) {
            eprintln!("bench: the system in {} is not taken down: {error:#}", self.folder.display());
        }
    }
}
