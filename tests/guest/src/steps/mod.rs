//! What is tested, one promise each, in the order in which they build on each other.

mod detach;
mod device;
mod fences;
mod files;
mod names;
mod restarts;
mod space;
mod time_out;

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::Context;
use cluster::system::{Options, with_system};

use crate::initrd;
use crate::machine::EmulationFault;
use crate::world::World;

/// How large and how often.
#[derive(Clone, Copy, Debug)]
pub struct Extent {
    /// Orderly restarts under load.
    pub restarts: u32,
    /// SIGKILLs under load.
    pub kills: u32,
    /// Fences of a file system in use.
    pub fences: u32,
}

/// Which kernels a step runs on. Emulation is slow, so a step runs once, unless the others need it.
#[derive(Clone, Copy, PartialEq, Eq)]
enum On {
    Every,
    /// The first that was named: the oldest.
    First,
    /// The last one: newer kernels let a change of size, or a full queue, hold up every nbd device of a host.
    Last,
}

/// A step: its name, where it runs, and what it does. It says what it measured.
type Step = (&'static str, On, fn(&mut World<'_>, Extent) -> anyhow::Result<String>);

const STEPS: [Step; 18] = [
    ("a mapped volume becomes a block device by itself", On::Every, files::appears),
    ("ext4 and xfs hold what heavy activity left in them", On::Every, files::activity),
    ("a device behaves as disks do", On::First, device::manners),
    ("what a file system trims arrives as free space", On::Last, space::trim),
    ("a mounted device grows with its volume", On::Last, space::resize),
    ("a volume that grew while the client was away is no trap", On::Last, time_out::grown_meanwhile),
    ("what takes long does not look dead to the kernel", On::Last, time_out::is_kept),
    ("a slow queue is awaited, and the read-ahead is kept", On::Every, time_out::is_awaited),
    ("a volume that is silent when it is attached is good as soon as it answers", On::First, time_out::outlived),
    ("links follow the names of volumes", On::First, names::follow),
    ("a device that somebody else takes down comes back", On::First, names::come_back),
    ("nobody notices restarts and kills of the data client", On::Last, restarts::client),
    ("nobody notices the death of a data server", On::First, restarts::server),
    ("a device in use is not taken away, and taken away by force", On::First, detach::in_use),
    ("what a sync has confirmed survives a fence", On::Every, fences::synced_records),
    ("a flush fails after a failed write", On::Last, fences::failed_write),
    ("devices come and go under load", On::Last, detach::many_times),
    ("nothing stale is left after a crash", On::First, detach::after_a_crash),
];

/// Steps that make what the others need: devices, and file systems on them.
const FIRST: usize = 2;

/// One of the kernels, with only its own share of the steps.
#[derive(Clone, Copy, Debug, clap::ValueEnum)]
pub enum Side {
    Oldest,
    Newest,
}

/// As [`side_by_side`], but only with the kernel of one side, if one is given. It keeps its number.
pub fn on_side(
    side: Option<Side>,
    kernels: &[PathBuf],
    work: impl Fn(usize, &Path) -> anyhow::Result<()> + Sync,
) -> anyhow::Result<()> {
    let number = match side {
        None => return side_by_side(kernels, work),
        Some(Side::Oldest) => 0,
        Some(Side::Newest) => kernels.len() - 1,
    };
    side_by_side(&kernels[number..=number], |_, kernel| work(number, kernel))
}

/// Does something with each kernel, all at the same time, and waits for all; the first error is the answer, others are printed.
pub fn side_by_side(
    kernels: &[PathBuf],
    work: impl Fn(usize, &Path) -> anyhow::Result<()> + Sync,
) -> anyhow::Result<()> {
    let begun = Instant::now();
    let outcomes: Vec<anyhow::Result<()>> = std::thread::scope(|scope| {
        let work = &work;
        let threads: Vec<_> = kernels
            .iter()
            .enumerate()
            .map(|(index, kernel)| scope.spawn(move || on_sound_emulation(|| work(index, kernel))))
            .collect();
        let joined = threads.into_iter().map(|thread| thread.join());
        joined.map(|outcome| outcome.unwrap_or_else(|_| Err(anyhow::anyhow!("a thread panicked")))).collect()
    });
    let mut failed = outcomes.into_iter().filter_map(Result::err);
    if let Some(first) = failed.next() {
        failed.for_each(|error| eprintln!("guest: {error:#}"));
        return Err(first);
    }
    println!("guest: all of it holds, {:.0} s", begun.elapsed().as_secs_f64());
    Ok(())
}

/// Begins again, twice at the most, if the emulation is to blame for an error.
fn on_sound_emulation(work: impl Fn() -> anyhow::Result<()>) -> anyhow::Result<()> {
    for _ in 0..2 {
        match work() {
            Err(error) if error.is::<EmulationFault>() => eprintln!("guest: from the beginning: {error:#}"),
            outcome => return outcome,
        }
    }
    work()
}

/// Boots a guest with each kernel and runs its steps. With `only` those whose names contain it run on every kernel, and before
/// them those that they need.
pub fn run(kernels: &[PathBuf], side: Option<Side>, extent: Extent, only: Option<&str>) -> anyhow::Result<()> {
    on_side(side, kernels, |number, kernel| {
        let here = |on| match on {
            On::Every => true,
            On::First => number == 0,
            On::Last => number + 1 == kernels.len(),
        };
        let chosen = STEPS.into_iter().enumerate().filter(|(index, (name, on, _))| match only {
            Some(only) => *index < FIRST || name.contains(only),
            None => here(*on),
        });
        on_kernel(kernel, extent, &chosen.map(|(_, step)| step).collect::<Vec<_>>())
    })
}

/// All of it on one kernel, with a system of its own.
fn on_kernel(kernel: &Path, extent: Extent, steps: &[Step]) -> anyhow::Result<()> {
    let options =
        Options { devices: 1, device_size: "2GiB", volumes: vec!["spare:64MiB"], isolate: true, ..Options::default() };
    let release = initrd::release(kernel)?;
    let begun = Instant::now();
    let done = with_system(&options, |system| {
        let folder = tempfile::Builder::new().prefix("ashlar-guest-").tempdir()?;
        let mut world = World::new(system, kernel, folder.path())?;
        println!("{release}: up after {:.1} s", begun.elapsed().as_secs_f64());
        for (name, _, step) in steps {
            let started = Instant::now();
            match step(&mut world, extent) {
                Ok(figures) => println!("{release}: {name}: {:.1} s; {figures}", started.elapsed().as_secs_f64()),
                Err(error) => {
                    world.complain();
                    return Err(error.context(format!("{name}: no, after {:.1} s", started.elapsed().as_secs_f64())));
                }
            }
        }
        Ok(())
    });
    done.with_context(|| format!("on {release}"))
}

/// How long a load may go on after it was told to end: it reads everything back first.
const ENDING: Duration = Duration::from_secs(60);
