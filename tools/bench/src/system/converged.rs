//! A system of several hosts, each with a data server. The first host also has the client, with a volume of each layout.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};

use super::Arguments;
use super::ashlar::{DAEMON, System};
use super::disks::Disks;
use super::hosts::{Host, Network};
use super::interrupt;
use super::job::Reach;
use super::target::{Sender, Target, Workers};

/// The volumes and their targets are named after their layouts.
const LAYOUTS: [&str; 2] = ["striped", "local"];
/// The first host has a whole local volume and its share of the others, and takes local copies only up to 75 %.
const VOLUMES_PER_DISK: u64 = 3;
const FOLLOWING_TIMEOUT: Duration = Duration::from_secs(120);

/// Starts it with its defaults, so with encryption.
pub fn start(
    dev: PathBuf,
    scratch: &Path,
    disks: &mut Disks,
    arguments: &Arguments,
) -> anyhow::Result<(Vec<Target>, Network)> {
    let Arguments { size, copies, nvme: with_nvme, delay_us, mbit, .. } = *arguments;
    let count = disks.per_target;
    let disk_bytes = (VOLUMES_PER_DISK + u64::from(with_nvme)) * size;
    let mut system = System::new(dev, scratch.join("ashlar"));
    let options =
        format!("up --mdm=1 --sds={count} --copies={copies} --devices=1 --isolate --share-hosts --no-attach --detach");
    let mut up = Vec::from_iter(options.split(' ').map(str::to_owned));
    up.push(format!("--volume=striped:{size}B"));
    up.extend(super::ashlar::device_options(&disks.create_all("ashlar", disk_bytes)?, disk_bytes));
    up.extend(with_nvme.then(|| "--nvme=1".to_owned()));
    system.ask(&up)?;
    let network = Network::connect(hosts(&system)?, delay_us, mbit, scratch)?;
    // Older connections would keep the small packets of the bridge, while those of a peer get large ones.
    system.ask(&["kill", "all"])?;
    system.ask(&["start", "all"])?;
    system.scli(&["volume", "add", "--name", "local", "--size", &format!("{size}B"), "--layout", "local"])?;
    system.scli(&["volume", "map", "local", "--sdc", DAEMON])?;
    wait_until_local(&system)?;
    let nvme_host = with_nvme.then(|| system.add_nvme_host(size)).transpose()?;
    let striped_uri = system.first_uri()?;
    system.find_daemons(|_| true)?;
    let system = Arc::new(system);
    let workers = |volume| Workers::System { system: system.clone(), volume, daemons: system.daemons.clone() };
    let target = |layout: &'static str| Target {
        name: layout.to_owned(),
        about: format!(
            "a {layout} volume with {copies} copies on {count} hosts, over NBD; the links have {mbit} Mbit/s"
        ),
        sender: Sender::Fio(Reach::Nbd(striped_uri.replacen("striped", layout, 1))),
        workers: workers(layout),
    };
    let nvme = nvme_host.map(|host| Target {
        name: "nvme".to_owned(),
        about: "a striped volume, through an NVMe/TCP target on the first host".to_owned(),
        sender: Sender::Nvme(host),
        workers: workers("nvme"),
    });
    Ok((LAYOUTS.into_iter().map(target).chain(nvme).collect(), network))
}

fn hosts(system: &System) -> anyhow::Result<Vec<Host>> {
    let path = system.folder.join("dev.json");
    let saved: serde_json::Value = serde_json::from_slice(&std::fs::read(&path)?)?;
    let servers = saved["nodes"].as_array().into_iter().flatten().filter(|node| node["role"] == "sds");
    let host = |node: &serde_json::Value| {
        Some(Host { namespace: node["namespace"].as_str()?.to_owned(), address: node["ip"].as_str()?.parse().ok()? })
    };
    servers.map(host).collect::<Option<_>>().with_context(|| format!("{} names no namespaces", path.display()))
}

/// True if the first host serves all of the local volume.
pub fn is_local(system: &System) -> anyhow::Result<bool> {
    let shown: serde_json::Value =
        serde_json::from_str(&system.scli(&["volume", "show", "local", "--output", "json"])?)?;
    Ok(shown["local_state"] == "local")
}

fn wait_until_local(system: &System) -> anyhow::Result<()> {
    eprintln!("waiting until the local volume is on its host");
    let began = Instant::now();
    while !(is_local(system)? && system.is_whole()?) {
        interrupt::check()?;
        ensure!(began.elapsed() < FOLLOWING_TIMEOUT, "{}", system.scli(&["volume", "where", "local"])?);
        std::thread::sleep(Duration::from_millis(500));
    }
    Ok(())
}
