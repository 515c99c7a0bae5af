//! `bench system`: a whole system on this machine, beside the bare disk, `qemu-nbd` and whoever else `fio` can reach.
//!
//! All of them keep a volume of one size on one disk and answer a write when it is durable. `fio` asks each in turn, the same
//! in every round, so that what disturbs the machine disturbs them all. Whatever was started is taken down at the end, on an
//! error and on Ctrl-C too: each [`target::Target`] ends what it stands for when it is dropped, and the folder goes last.

pub mod ashlar;
mod calls;
mod cell;
mod converged;
mod counters;
mod database;
mod disks;
mod hosts;
mod idle;
mod interrupt;
mod job;
mod kernel;
mod library;
mod mount;
mod nvme;
mod ping_pong;
mod processes;
mod program;
mod raw;
mod rounds;
mod scenes;
mod scratch;
mod served;
mod show;
mod summary;
mod target;
mod turn;
pub mod wire;

use std::path::{Path, PathBuf};

use anyhow::bail;
use daemon::printing::print;
use sdc_filesystem::labels::FileSystem;

use crate::Format;
use cell::Cell;
use database::Database;
use disks::{Disks, Medium};
use hosts::Network;
use job::Reach;
use mount::Mount;
use program::Program;
use rounds::Rig;
use scenes::Scene;
use scratch::Scratch;
use served::Peer;
use show::Results;
use target::{Sender, Target, Workers};

/// The targets that are there without `--peer`.
const OWN_TARGETS: [&str; 4] = ["raw", "qemu-nbd", "ashlar", "library"];

/// What to measure, and where.
#[derive(clap::Args)]
pub struct Arguments {
    /// Where everything is kept meanwhile, in a new folder: on the disk that is to be measured.
    #[arg(long, default_value = "/var/tmp")]
    directory: PathBuf,
    /// The program `dev`, with the daemons beside it; if not given, beside this one.
    #[arg(long)]
    dev: Option<PathBuf>,
    /// What the targets keep their data on.
    #[arg(long, value_enum, default_value_t = Medium::Files)]
    medium: Medium,
    /// Leave this target out; may be repeated.
    #[arg(long, value_name = "TARGET", value_parser = OWN_TARGETS)]
    without: Vec<String>,
    /// Size of the volume of each.
    #[arg(long, default_value = "1GiB", value_parser = size)]
    size: u64,
    /// Seconds for each turn.
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u64).range(1..))]
    seconds: u64,
    /// How often all take turns in a cell; medians are shown.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u16).range(1..))]
    rounds: u16,
    /// Only cells whose name contains this, or one of these.
    #[arg(long, value_name = "PATTERN")]
    cell: Vec<String>,
    /// Measure these cells instead, of Ashlar and the peers. Needs curl. For snapshots, a peer must put a program into
    /// its folder, which runs as `./snapshot add NAME` and `./snapshot remove NAME`. In the scene `coded`, its
    /// program `./used` may print its used bytes. With `--without ashlar`, the library sends the requests
    #[arg(long, conflicts_with_all = ["cell", "nvme", "calls"])]
    scene: Option<Scene>,
    /// The seconds between rolling snapshots. That turn lasts six periods, and the plain writes around it three each
    #[arg(long, default_value_t = 10, requires = "scene", value_parser = clap::value_parser!(u64).range(1..=3600))]
    snapshot_period: u64,
    /// One more to measure; may be repeated. The shell runs COMMAND in an empty folder on the same disk. It serves a volume of
    /// $BENCH_SIZE bytes, answers a write when it is durable, and ends on SIGTERM. Its first line of output is an NBD URI, or
    /// the options of its own fio engine, beginning with --ioengine=. Unless the medium is files, $BENCH_DEVICES names a
    /// blank device for each server. With --hosts, $BENCH_HOSTS names them as NAMESPACE:ADDRESS, with the client's host first, and
    /// the volume has $BENCH_COPIES copies. If the peer puts a program `in-sync` into its folder, that must succeed after each cell.
    #[arg(long, value_name = "NAME=COMMAND", value_parser = served::peer)]
    peer: Vec<Peer>,
    /// The setting data_threads of Ashlar's client daemon; its own default if not given.
    #[arg(long, value_name = "COUNT", value_parser = clap::value_parser!(u8).range(1..=4))]
    data_threads: Option<u8>,
    /// Ashlar's clients reach the servers by TCP, as those of other hosts do, and not by their unix sockets.
    #[arg(long)]
    tcp: bool,
    /// Measure a striped and a local volume on so many hosts, which are network namespaces with a data server each. The first one
    /// also has the client. Needs root
    #[arg(long, value_name = "COUNT", conflicts_with_all = ["scene", "tcp", "data_threads", "without"], value_parser = clap::value_parser!(u8).range(2..=16))]
    hosts: Option<u8>,
    /// The copies on those hosts.
    #[arg(long, default_value_t = 3, requires = "hosts", value_parser = clap::value_parser!(u8).range(2..=4))]
    copies: u8,
    /// The delay of their network, one way. The results name the round trip, which also includes waking threads
    #[arg(long, default_value_t = 50, requires = "hosts")]
    delay_us: u64,
    /// The rate of each host's link.
    #[arg(long, default_value_t = 10_000, requires = "hosts", value_parser = clap::value_parser!(u64).range(10..))]
    mbit: u64,
    /// Also measure the same system through an NVMe/TCP target.
    #[arg(long)]
    nvme: bool,
    /// Count system calls by strace, in runs of their own.
    #[arg(long)]
    calls: bool,
    /// Seconds for which the daemons are watched without load; 0 leaves it out.
    #[arg(long, default_value_t = 10)]
    idle: u64,
}

/// Whole MiB, for requests of one MiB go over all of it.
fn size(text: &str) -> Result<u64, String> {
    match mdm_api::verbs::parse_size(text) {
        Ok(bytes) if bytes >= 64 << 20 && bytes.is_multiple_of(1 << 20) => Ok(bytes),
        Ok(_) => Err("choose whole MiB, 64 at least".to_owned()),
        Err(error) => Err(error.to_string()),
    }
}

/// `bench system`.
pub fn run(arguments: &Arguments, format: Format) -> anyhow::Result<()> {
    let (mut database_cells, cells): (Vec<Cell>, Vec<Cell>) =
        cell::chosen(&arguments.cell)?.into_iter().partition(Cell::is_database);
    let (mut file_cells, cells): (Vec<Cell>, Vec<Cell>) =
        cells.into_iter().partition(|cell| cell.file_system().is_some());
    if arguments.scene.is_none() {
        let has_others = !cells.is_empty();
        file_cells = runnable(file_cells, has_others, |cell| why_no_files(cell, arguments))?;
        database_cells =
            runnable(database_cells, has_others || !file_cells.is_empty(), |_| why_no_database(arguments))?;
    }
    let dev = ashlar::find_dev(arguments.dev.as_deref())?;
    if !Program::is_installed("fio")? {
        bail!("fio is not installed; Debian has it in package fio");
    }
    let with_calls = arguments.calls && Program::is_installed("strace")?;
    if arguments.calls && !with_calls {
        eprintln!("bench: strace is not installed, and system calls are not counted; Debian has it in package strace");
    }
    interrupt::heed()?;
    // Two copies of the system's volumes, a file for each of the others; journals and logs.
    let peers = arguments.peer.len() as u64;
    let volumes = match (arguments.medium, arguments.hosts) {
        (Medium::WriteThrough, Some(hosts)) => u64::from(hosts) * (4 + 2 * peers),
        (Medium::Files, _) => 6 + 2 * u64::from(arguments.nvme) + peers,
        (Medium::WriteThrough, None) => 8 + 6 * peers,
        (Medium::Memory, _) => 0,
    };
    let is_wide = arguments.scene == Some(Scene::Wide);
    // Of a wide volume, mostly the journals take space.
    let volume_bytes = match arguments.scene {
        Some(Scene::Wide) => arguments.size / 64,
        Some(scene) => arguments.size * scene.volumes_per_disk() / 2,
        None => arguments.size,
    };
    let scratch = Scratch::make(&arguments.directory, volumes * volume_bytes + (1 << 30))?;
    let mut disks = Disks::new(arguments.medium, scratch.path())?;
    disks.is_sparse = is_wide;
    disks.volumes = arguments.scene.map_or(disks.volumes, Scene::volumes_per_disk);
    disks.per_target = arguments.hosts.unwrap_or(disks.per_target);
    let Started { network, targets, _unmeasured } = &start(arguments, &dev, scratch.path(), &mut disks)?;
    let rig = Rig { arguments, scratch: scratch.path(), disks: &disks, network: network.as_ref(), systems: targets };
    if let Some(scene) = arguments.scene {
        let rows = scenes::measure(scene, arguments, targets, scratch.path())?;
        return show(format, &rows.text(), &rows.json());
    }
    let mut results = Results {
        targets: targets.iter().map(|target| (target.name.clone(), target.about.clone())).collect(),
        size: arguments.size,
        seconds: arguments.seconds,
        rounds: arguments.rounds.into(),
        ping_pong_us: ping_pong::median_us(rig.network)?,
        cells: vec![],
        idle: vec![],
    };
    let measured = measure_all(&rig, [cells, file_cells, database_cells], (&dev, with_calls), &mut results);
    // What was measured before a failure may have taken many minutes.
    if measured.is_ok() || !results.cells.is_empty() {
        show(format, &results.text(), &results.json())?;
    }
    measured
}

/// The cells on block devices come first, because file systems and databases overwrite the volumes.
fn measure_all(
    rig: &Rig<'_>,
    [cells, file_cells, database_cells]: [Vec<Cell>; 3],
    (dev, with_calls): (&Path, bool),
    results: &mut Results,
) -> anyhow::Result<()> {
    let Rig { arguments, scratch, systems: targets, .. } = *rig;
    for cell in cells {
        results.cells.push((cell, rig.measure(&cell, targets, with_calls)?));
    }
    if arguments.idle > 0 {
        eprintln!("idle");
        results.idle = idle::watch(targets, arguments.idle)?;
    }
    let (size, holder) = (arguments.size, dev.with_file_name("sdc-hold"));
    for (cell, filesystem) in file_cells.into_iter().filter_map(|cell| Some((cell, cell.file_system()?))) {
        let mounted = on_exports(targets, scratch, |name, export| {
            let mount = Mount::new(name, export, (filesystem, size), &holder, scratch)?;
            Ok(Sender::Files(Box::new(if cell.is_cold { mount.with_files(&cell, size)? } else { mount })))
        })?;
        results.cells.push((cell, rig.measure(&cell, &mounted, false)?));
    }
    for cells in database_cells.chunk_by(|one, next| one.is_cold == next.is_cold) {
        let databases = on_exports(targets, scratch, |name, export| {
            let database = Database::start(name, export, (size, cells[0].is_cold), &holder, scratch)?;
            Ok(Sender::Database(Box::new(database)))
        })?;
        for cell in cells {
            results.cells.push((*cell, rig.measure(cell, &databases, false)?));
        }
    }
    Ok(())
}

fn show(format: Format, table: &str, json: &serde_json::Value) -> anyhow::Result<()> {
    let text = match format {
        Format::Table => table.to_owned(),
        Format::Json => serde_json::to_string_pretty(json)?,
    };
    Ok(print(&format!("{text}\n"))?)
}

/// Leaves out the cells that cannot run here, and says why. That is an error if nothing else is to be measured.
fn runnable(
    cells: Vec<Cell>,
    has_others: bool,
    why_not: impl Fn(&Cell) -> Option<&'static str>,
) -> anyhow::Result<Vec<Cell>> {
    let has_others = has_others || cells.iter().any(|cell| why_not(cell).is_none());
    for (name, reason) in cells.iter().filter_map(|cell| Some((cell.name, why_not(cell)?))) {
        anyhow::ensure!(has_others, "{name} {reason}");
        eprintln!("bench: {name} is left out: it {reason}");
    }
    Ok(cells.into_iter().filter(|cell| why_not(cell).is_none()).collect())
}

fn why_no_files(cell: &Cell, arguments: &Arguments) -> Option<&'static str> {
    if !rustix::process::geteuid().is_root() {
        Some("needs root, to mount a file system")
    } else if cell.file_system() == Some(FileSystem::Xfs) && !Program::is_installed("mkfs.xfs").unwrap_or(false) {
        Some("needs mkfs.xfs; Debian has it in package xfsprogs")
    } else {
        (arguments.size < 512 << 20).then_some("needs a --size of 512MiB or more")
    }
}

fn why_no_database(arguments: &Arguments) -> Option<&'static str> {
    if database::programs().is_none() {
        Some("needs PostgreSQL; Debian has it in package postgresql")
    } else if !rustix::process::geteuid().is_root() {
        Some("needs root, to mount a file system")
    } else {
        (arguments.size < database::VOLUME_BYTES_MIN).then_some("needs a --size of 256MiB or more")
    }
}

/// Everything that runs. Its fields are dropped in this order.
struct Started {
    targets: Vec<Target>,
    /// The targets may need these running.
    _unmeasured: Vec<Target>,
    network: Option<Network>,
}

/// Starts everybody, one after the other, each written through.
fn start(arguments: &Arguments, dev: &Path, scratch: &Path, disks: &mut Disks) -> anyhow::Result<Started> {
    let size = arguments.size;
    let is_left_out = |name: &str| arguments.without.iter().any(|left_out| left_out == name);
    let in_scenes = if is_left_out("ashlar") { "library" } else { "ashlar" };
    let is_wanted = |name: &str| {
        (arguments.scene.is_none() || name == in_scenes) && !is_left_out(name) && arguments.hosts.is_none()
    };
    let written = if disks.is_sparse { Target::written_widely } else { Target::written_through };
    let (mut targets, mut unmeasured) = (Vec::new(), Vec::new());
    if is_wanted("raw") {
        targets.push(raw::start(scratch, disks, size)?);
    }
    if is_wanted("qemu-nbd") {
        targets.extend(served::qemu(scratch, disks, size)?);
    }
    let mut network = None;
    if arguments.hosts.is_some() {
        let (own, links) = converged::start(dev.to_owned(), scratch, disks, arguments)?;
        network = Some(links);
        targets = own.into_iter().map(|target| written(target, size, scratch)).collect::<anyhow::Result<_>>()?;
    }
    let needs_ashlar = is_wanted("ashlar") || is_wanted("library") || arguments.nvme && network.is_none();
    let own = needs_ashlar.then(|| ashlar::start(dev.to_owned(), scratch, disks, arguments));
    for target in own.transpose()?.into_iter().flatten() {
        if is_wanted(&target.name) {
            targets.push(written(target, size, scratch)?);
        } else {
            unmeasured.push(target);
        }
    }
    for peer in &arguments.peer {
        targets.push(written(peer.start(scratch, disks, arguments, network.as_ref())?, size, scratch)?);
    }
    Ok(Started { targets, _unmeasured: unmeasured, network })
}

/// Each target that serves NBD on a unix socket, with a sender that works on its export.
fn on_exports(
    targets: &[Target],
    scratch: &Path,
    start: impl Fn(&str, (String, PathBuf)) -> anyhow::Result<Sender>,
) -> anyhow::Result<Vec<Target>> {
    let mut started = Vec::new();
    for target in targets {
        let Sender::Fio(Reach::Nbd(uri)) = &target.sender else { continue };
        let Some(export) = mount::unix_export(uri, scratch) else { continue };
        let (name, about, sender) = (target.name.clone(), target.about.clone(), start(&target.name, export)?);
        target.wait_until_idle()?;
        started.push(Target { name, about, sender, workers: Workers::Shared(target.processes()) });
    }
    Ok(started)
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_volume_has_whole_mib() {
        assert_eq!(super::size("1GiB"), Ok(1 << 30));
        assert!(super::size("100KiB").is_err() && super::size("67108865B").is_err() && super::size("big").is_err());
    }
}
