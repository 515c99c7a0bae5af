//! `bench opening`: how long a real data server takes to open two full disks, on one core and on two.
//!
//! The program `dev` creates the server. Its disks are then filled as in `bench memory`: sparse files that hold only journal and
//! metadata. The server starts without managers, on one core and on two in turn.

use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Instant;

use anyhow::{Context, bail, ensure};
use rustix::thread::{CpuSet, sched_getaffinity, sched_setaffinity};
use serde::Serialize;
use serde_json::json;

use crate::Format;
use crate::median::median;
use crate::memory::{self, device};
use crate::system::ashlar::{System, find_dev};

/// The time on two cores, as a share of that on one.
const RATIO_MAX: f64 = 0.6;
/// The unit of times in `/proc`.
const TICKS_PER_SECOND: f64 = 100.0;
const SERVER: &str = "sds1";

/// How much, and where.
#[derive(clap::Args)]
pub struct Arguments {
    /// Data on each disk, in GiB. The folder needs about 30 MiB for each.
    #[arg(long, default_value_t = 256)]
    data_gib: u64,
    /// Snapshots of that data. After each, a tenth of the chunks gets one small write.
    #[arg(long, default_value_t = 31, value_parser = clap::value_parser!(u64).range(..=100))]
    snapshots: u64,
    /// How often each is measured.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u16).range(1..))]
    rounds: u16,
    /// A folder for the disks. With one in memory, such as /dev/shm, the speed of a disk does not count.
    #[arg(long, default_value = ".")]
    directory: PathBuf,
    /// The program `dev`, if it is not beside this one. The data server is the one beside it.
    #[arg(long)]
    dev: Option<PathBuf>,
}

/// From the start of the process until both disks are open.
#[derive(Serialize)]
struct Start {
    seconds: f64,
    cpu_seconds: f64,
}

/// `bench opening`.
pub fn run(arguments: &Arguments, format: Format) -> anyhow::Result<()> {
    let allowed = sched_getaffinity(None)?;
    let cores = Vec::from_iter((0..CpuSet::MAX_CPU).filter(|core| allowed.is_set(*core)).take(2));
    ensure!(cores.len() == 2, "this process may use only one core");
    let dev = find_dev(arguments.dev.as_deref())?;
    let folder = std::path::absolute(&arguments.directory)?.join(format!("ashlar-bench-{}", std::process::id()));
    let system = System::new(dev.clone(), folder.clone());
    let layers = create_disks(&system, &folder, arguments)?;
    let mut starts = [Vec::new(), Vec::new()];
    for _ in 0..arguments.rounds {
        for (index, starts) in starts.iter_mut().enumerate() {
            let mut command = Command::new(dev.with_file_name("sds"));
            command.args(["run", "--config"]).arg(folder.join(SERVER).with_extension("toml"));
            starts.push(start_on(&cores[..=index], &mut command)?);
        }
    }
    report(arguments.data_gib, layers, &starts, format)
}

/// Returns the number of layers on both together.
fn create_disks(system: &System, folder: &Path, arguments: &Arguments) -> anyhow::Result<u64> {
    system.ask(&["up", "--mdm=1", "--sds=2", "--devices=2", "--device-size=1GiB", "--no-attach", "--detach"])?;
    system.ask(&["kill", "all"])?;
    let list = folder.join(SERVER).join("devices");
    let list = std::fs::read_to_string(&list).with_context(|| format!("cannot read {}", list.display()))?;
    let paths = Vec::from_iter(list.lines().filter_map(|line| Some(Path::new(line.split_once(' ')?.1))));
    ensure!(paths.len() == 2, "the data server knows {} disks, not two", paths.len());
    let mut layers = 0;
    for path in paths {
        let opened = device::open(&mut device::in_file(path, path.metadata()?.len())?)?;
        let block = opened.store.super_block();
        std::fs::remove_file(path)?;
        let identity = (block.system, block.device, block.incarnation);
        layers += memory::create_filled(path, arguments.data_gib, arguments.snapshots, identity)?;
    }
    Ok(layers)
}

fn start_on(cores: &[usize], command: &mut Command) -> anyhow::Result<Start> {
    let mut set = CpuSet::new();
    cores.iter().for_each(|core| set.set(*core));
    // The server inherits it. This process only waits.
    sched_setaffinity(None, &set)?;
    let began = Instant::now();
    command.env("ASHLAR_LOG", "info").stdin(Stdio::null()).stderr(Stdio::piped());
    let mut server = command.spawn().with_context(|| format!("cannot run {command:?}"))?;
    let start = wait_until_open(&mut server)
        .and_then(|()| Ok(Start { seconds: began.elapsed().as_secs_f64(), cpu_seconds: cpu_seconds(server.id())? }));
    server.kill()?;
    server.wait()?;
    start
}

/// The first thing that the event loop logs about a device is that it is open, unless something is wrong.
fn wait_until_open(server: &mut Child) -> anyhow::Result<()> {
    let (mut open, mut last) = (0, String::new());
    for line in BufReader::new(server.stderr.as_mut().context("the log of the data server")?).lines() {
        last = line?;
        if last.contains("sds::data: device ") {
            ensure!(last.contains(": open, clean"), "the data server says: {last}");
            open += 1;
        }
        if open == 2 {
            return Ok(());
        }
    }
    bail!("the data server has ended: {last}")
}

fn cpu_seconds(process: u32) -> anyhow::Result<f64> {
    let stat = std::fs::read_to_string(format!("/proc/{process}/stat"))?;
    let fields = stat.rsplit_once(')').context("the name of the process")?.1.split_whitespace();
    let ticks = fields.skip(11).take(2).map(str::parse::<u64>).sum::<Result<u64, _>>()?;
    Ok(ticks as f64 / TICKS_PER_SECOND)
}

fn report(data_gib: u64, layers: u64, starts: &[Vec<Start>; 2], format: Format) -> anyhow::Result<()> {
    let seconds = starts.each_ref().map(|starts| median(starts.iter().map(|start| start.seconds)));
    let ratio = seconds[1] / seconds[0];
    if format == Format::Json {
        let all = json!({ "data_gib": data_gib, "layers": layers, "one_core": starts[0], "two_cores": starts[1], "ratio": ratio });
        println!("{}", serde_json::to_string_pretty(&all)?);
        return Ok(());
    }
    println!(
        "two disks with {data_gib} GiB of data each and {layers} layers in all, medians of {} starts",
        starts[0].len()
    );
    for ((cores, starts), seconds) in ["one core", "two cores"].into_iter().zip(starts).zip(seconds) {
        let cpu_seconds = median(starts.iter().map(|start| start.cpu_seconds));
        let each = cpu_seconds * 1e6 / layers as f64;
        println!("on {cores}: {seconds:.2} s, with {cpu_seconds:.2} s of CPU time, or {each:.1} µs for each layer");
    }
    println!("two cores against one: {ratio:.2} (at most {RATIO_MAX})");
    Ok(())
}
