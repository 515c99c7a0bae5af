//! `cargo sim`: replays one seed with a trace, or runs many and reports.

use std::collections::BTreeSet;
use std::hash::{BuildHasher, RandomState};
use std::process::ExitCode;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use clap::Parser;
use mdm_api::limits::PG_COUNT_DEFAULT;
use mdm_api::text::size;
use sim::check::seconds;
use sim::growth::Growth;
use sim::jobs::Coverage;
use sim::marks::Marks;
use sim::plan::Fault;
use sim::report::Report;
use sim::run::{Options, run};
use sim::shrink::{parse_ranges, ranges, shrink};

/// So many seeds with jobs must kill a runner and a leader at every stage.
const COVERING_SEEDS: u64 = 3000;

/// So many seeds with replication, shares or a full pool must reach every kind of event.
const REACHING_SEEDS: u64 = 200;
/// For more seeds than this, an optimised build pays.
const QUICK_SEEDS_MAX: u64 = 50;

type Skip = BTreeSet<u64>;

/// Runs the whole system on virtual time, from seeds.
#[derive(Parser)]
#[command(name = "sim")]
struct Args {
    /// The seed to run, or the first of many. `random` chooses one that nobody has run, and prints it.
    #[arg(long, value_parser = first_seed)]
    seed: Option<u64>,
    /// How many seeds to run, one after another.
    #[arg(long)]
    seeds: Option<u64>,
    /// Stop after so many minutes.
    #[arg(long)]
    minutes: Option<f64>,
    /// Threads; each runs seeds of its own.
    #[arg(long, default_value_t = 2)]
    threads: usize,
    /// Go on after a failing seed and list all of them.
    #[arg(long)]
    keep_going: bool,
    /// Print what happens.
    #[arg(long)]
    trace: bool,
    /// With one seed: leave these faults out, by their numbers in the trace, as in 0-4,7.
    #[arg(long, value_parser = skipped, default_value = "")]
    skip: Skip,
    /// Kinds of faults that come besides what the seeds draw, by their names in the report.
    #[arg(long, value_parser = kind, value_delimiter = ',')]
    with: Vec<Fault>,
    /// Kinds of faults that no seed has.
    #[arg(long, value_parser = kind, value_delimiter = ',')]
    #[arg(conflicts_with_all = ["grow", "jobs", "replication", "shares", "full_pool", "coded_pool", "local_pool"])]
    without: Vec<Fault>,
    /// Give every pool three copies, two of them in sync, as new pools have.
    #[arg(long, conflicts_with_all = ["grow", "jobs", "replication", "shares", "full_pool", "coded_pool", "local_pool"])]
    three_copies: bool,
    /// Mix local and striped volumes in every seed, or in none. By default, half of the seeds do.
    #[arg(long, value_name = "true|false")]
    #[arg(conflicts_with_all = ["grow", "jobs", "replication", "shares", "full_pool", "coded_pool", "local_pool"])]
    mixed: Option<bool>,
    /// Divide the system into rooms in every seed, or in none. By default, a quarter of the seeds do.
    #[arg(long, value_name = "true|false", conflicts_with = "three_copies")]
    #[arg(conflicts_with_all = ["grow", "jobs", "replication", "shares", "full_pool", "coded_pool", "local_pool"])]
    rooms: Option<bool>,
    /// With one seed that fails: find out which faults it needs.
    #[arg(long)]
    shrink: bool,
    /// Grow a pool from 3 devices to so many under load, and check that they end about equally full.
    #[arg(long, value_name = "DEVICES", value_parser = clap::value_parser!(u16).range(4..=400))]
    #[arg(conflicts_with_all = ["seeds", "minutes", "keep_going", "skip", "with", "shrink"])]
    grow: Option<u16>,
    /// Run moves, backups, restores and policies, with faults at their stages.
    #[arg(long, conflicts_with_all = ["grow", "skip", "with", "shrink"])]
    jobs: bool,
    /// Run two systems that replicate, with faults in both and on the line.
    #[arg(long, conflicts_with_all = ["grow", "skip", "with", "shrink", "jobs"])]
    replication: bool,
    /// Run a share whose owner fails and whose users come and go.
    #[arg(long, conflicts_with_all = ["grow", "skip", "with", "shrink", "jobs", "replication"])]
    shares: bool,
    /// Fill a pool or its chunk tables, and let an administrator free them as the status says.
    #[arg(long, conflicts_with_all = ["grow", "skip", "with", "shrink", "jobs", "replication", "shares"])]
    full_pool: bool,
    /// Run a pool with erasure coding that is full, has unequal servers, or loses shards.
    #[arg(long, conflicts_with_all = ["grow", "skip", "with", "shrink", "jobs", "replication", "shares", "full_pool"])]
    coded_pool: bool,
    /// Run a pool with local volumes that fills up, loses a server, or gets ten new volumes each second.
    #[arg(long, conflicts_with_all = ["grow", "skip", "with", "shrink", "jobs", "replication", "shares", "full_pool", "coded_pool"])]
    local_pool: bool,
}

fn main() -> ExitCode {
    let args = Args::parse();
    let is_long = args.grow.is_some() || args.minutes.is_some() || args.shrink || args.seeds > Some(QUICK_SEEDS_MAX);
    if is_long && std::env::current_exe().is_ok_and(|program| program.ends_with("debug/sim")) {
        eprintln!("This build is not optimised. `cargo sim-release` is about ten times as fast.");
    }
    if args.seed.unwrap_or(1).checked_add(args.seeds.unwrap_or(1).saturating_sub(1)).is_none() {
        eprintln!("The last seed would be above {}: choose a lower --seed, or fewer --seeds.", u64::MAX);
        return ExitCode::FAILURE;
    }
    if let Some(devices) = args.grow {
        return grow(args.seed.unwrap_or(1), usize::from(devices), args.trace);
    }
    let options = Options {
        skip: args.skip.clone(),
        with: args.with.clone(),
        without: args.without.clone(),
        three_copies: args.three_copies,
        is_mixed: args.mixed,
        has_rooms: args.rooms,
        prints: args.trace,
    };
    match (args.seed, args.seeds, args.minutes) {
        _ if args.jobs => jobs(&args),
        _ if args.replication => scenario(&args, "replication", replication_seed, &sim::sites::REACHED),
        _ if args.shares => scenario(&args, "shares", share_seed, &sim::shares::REACHED),
        _ if args.full_pool => scenario(&args, "full-pool", full_pool_seed, &sim::full_pool::REACHED),
        _ if args.coded_pool => scenario(&args, "coded-pool", coded_pool_seed, &sim::full_pool::coded::REACHED),
        _ if args.local_pool => scenario(&args, "local-pool", local_pool_seed, &sim::full_pool::local::REACHED),
        (Some(seed), None, None) if args.shrink => shrink_one(seed, &options),
        (Some(seed), None, None) => one(seed, &options),
        _ => many(&args),
    }
}

fn first_seed(text: &str) -> Result<u64, String> {
    if text != "random" {
        return text.parse().map_err(|_| "use a whole number, or `random`".to_owned());
    }
    // 48 bits leave room for any number of seeds after it.
    let seed = RandomState::new().hash_one(()) >> 16;
    println!("the random seed is {seed}; repeat this run with --seed {seed}");
    Ok(seed)
}

fn skipped(text: &str) -> Result<Skip, String> {
    parse_ranges(text)
}

fn kind(text: &str) -> Result<Fault, String> {
    let found = Fault::ALL.into_iter().find(|fault| format!("{fault:?}") == text);
    found.ok_or_else(|| format!("there is no fault '{text}': use one of {:?}", Fault::ALL))
}

/// What must be said besides the seed to see the same again.
fn besides(options: &Options) -> String {
    let flag = |name: &str, kinds: &[Fault]| String::from_iter(kinds.iter().map(|kind| format!(" --{name} {kind:?}")));
    flag("with", &options.with)
        + &flag("without", &options.without)
        + if options.three_copies { " --three-copies" } else { "" }
        + &options.is_mixed.map(|is_mixed| format!(" --mixed {is_mixed}")).unwrap_or_default()
        + &options.has_rooms.map(|has_rooms| format!(" --rooms {has_rooms}")).unwrap_or_default()
}

fn shrink_one(seed: u64, options: &Options) -> ExitCode {
    let Some(shrunk) = shrink(seed, options) else {
        println!("seed {seed} does not fail: nothing to shrink");
        return ExitCode::FAILURE;
    };
    println!("seed {seed} fails with {} faults, after {} runs: {}", shrunk.kept, shrunk.runs, shrunk.failure);
    println!("  replay: cargo sim --seed {seed}{} --skip {} --trace", besides(options), ranges(&shrunk.skip));
    ExitCode::SUCCESS
}

fn one(seed: u64, options: &Options) -> ExitCode {
    let begun = Instant::now();
    let outcome = run(seed, options);
    println!(
        "seed {seed}: {} events, {} requests answered, trace {:016x}",
        outcome.events, outcome.answered, outcome.hash
    );
    let mut report = Report::default();
    report.add(&outcome);
    report.print(begun.elapsed());
    match outcome.failure {
        None => ExitCode::SUCCESS,
        Some(text) => {
            println!("seed {seed} FAILS {text}");
            ExitCode::FAILURE
        }
    }
}

fn grow(seed: u64, devices: usize, prints: bool) -> ExitCode {
    let begun = Instant::now();
    let outcome = Growth { groups: PG_COUNT_DEFAULT, devices }.run(seed, prints, |step| {
        println!(
            "{} devices on {} servers: the fullest holds {}, {:.1} % above the mean; {} requests in {} simulated seconds",
            step.devices,
            step.servers,
            size(step.fullest_bytes),
            step.excess_percent(),
            step.answered,
            seconds(step.simulated)
        );
    });
    println!(
        "seed {seed}: {} events, {} requests answered, {} copied, {} registers checked, {} undecided, in {:.0} s",
        outcome.events,
        outcome.answered,
        size(outcome.copied_bytes),
        outcome.checked.registers,
        outcome.checked.undecided,
        begun.elapsed().as_secs_f64()
    );
    let Some(text) = outcome.failure else { return ExitCode::SUCCESS };
    println!("seed {seed} FAILS {text}");
    ExitCode::FAILURE
}

/// Calls `run` for the seeds of the command line, on several threads. It returns whether the seed has passed. The seeds that failed.
fn for_seeds(args: &Args, run: impl Fn(u64) -> bool + Sync) -> Vec<u64> {
    let first = args.seed.unwrap_or(1);
    let count = args.seeds.unwrap_or(if args.seed.is_some() && args.minutes.is_none() { 1 } else { u64::MAX - first });
    let end = args.minutes.map(|minutes| Instant::now() + Duration::from_secs_f64(minutes * 60.0));
    let (next, stop) = (AtomicU64::new(0), AtomicBool::new(false));
    let failures: Mutex<Vec<u64>> = Mutex::default();
    std::thread::scope(|scope| {
        for _ in 0..args.threads.max(1) {
            scope.spawn(|| {
                while !stop.load(Ordering::Relaxed) && end.is_none_or(|end| Instant::now() < end) {
                    let index = next.fetch_add(1, Ordering::Relaxed);
                    if index >= count {
                        return;
                    }
                    if !run(first + index)
                        && let Ok(mut failures) = failures.lock()
                    {
                        failures.push(first + index);
                        stop.fetch_or(!args.keep_going, Ordering::Relaxed);
                    }
                }
            });
        }
    });
    failures.into_inner().unwrap_or_default()
}

fn print_failures(failures: &[u64], count: u64) {
    if !failures.is_empty() {
        let seeds: Vec<String> = failures.iter().map(ToString::to_string).collect();
        println!("{} of {count} seeds FAIL: {}", seeds.len(), seeds.join(" "));
    }
}

fn jobs(args: &Args) -> ExitCode {
    let (begun, sum): (_, Mutex<(u64, Coverage)>) = (Instant::now(), Mutex::default());
    let failures = for_seeds(args, |seed| {
        let outcome = sim::jobs::run(seed, args.trace);
        if let Ok(mut sum) = sum.lock() {
            sum.0 += 1;
            sum.1.add(&outcome.jobs);
        }
        let print = |text| println!("seed {seed} FAILS {text}\n  replay: cargo sim --jobs --seed {seed} --trace");
        outcome.failure.map(print).is_none()
    });
    let (count, coverage) = sum.into_inner().unwrap_or_default();
    println!("{coverage}\n{count} seeds in {:.0} s", begun.elapsed().as_secs_f64());
    print_failures(&failures, count);
    let is_covered = count < COVERING_SEEDS || coverage.missing().is_empty();
    if failures.is_empty() && count > 0 && is_covered { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

fn replication_seed(seed: u64, prints: bool) -> (Marks, Option<String>) {
    let outcome = sim::sites::run(seed, prints);
    (outcome.marks, outcome.failure)
}

fn share_seed(seed: u64, prints: bool) -> (Marks, Option<String>) {
    let outcome = sim::shares::run(seed, prints);
    (outcome.marks, outcome.failure)
}

fn full_pool_seed(seed: u64, prints: bool) -> (Marks, Option<String>) {
    let outcome = sim::full_pool::run(seed, prints);
    (outcome.marks, outcome.failure)
}

fn coded_pool_seed(seed: u64, prints: bool) -> (Marks, Option<String>) {
    let outcome = sim::full_pool::coded::run(seed, prints);
    (outcome.marks, outcome.failure)
}

fn local_pool_seed(seed: u64, prints: bool) -> (Marks, Option<String>) {
    let outcome = sim::full_pool::local::run(seed, prints);
    (outcome.marks, outcome.failure)
}

fn scenario(args: &Args, flag: &str, run: fn(u64, bool) -> (Marks, Option<String>), reached: &[&str]) -> ExitCode {
    let (begun, sum): (_, Mutex<(u64, Marks)>) = (Instant::now(), Mutex::default());
    let failures = for_seeds(args, |seed| {
        let (marks, failure) = run(seed, args.trace);
        if let Ok(mut sum) = sum.lock() {
            sum.0 += 1;
            sum.1.add(&marks);
        }
        let print = |text| println!("seed {seed} FAILS {text}\n  replay: cargo sim --{flag} --seed {seed} --trace");
        failure.map(print).is_none()
    });
    let (count, marks) = sum.into_inner().unwrap_or_default();
    reached.iter().for_each(|what| println!("{:>8}  {what}", marks.count(what)));
    println!("{count} seeds in {:.0} s", begun.elapsed().as_secs_f64());
    print_failures(&failures, count);
    let is_covered = count < REACHING_SEEDS || reached.iter().all(|what| marks.count(what) > 0);
    if failures.is_empty() && count > 0 && is_covered { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

fn many(args: &Args) -> ExitCode {
    let (begun, report): (_, Mutex<Report>) = (Instant::now(), Mutex::default());
    let options = Options {
        with: args.with.clone(),
        without: args.without.clone(),
        three_copies: args.three_copies,
        is_mixed: args.mixed,
        has_rooms: args.rooms,
        ..Options::default()
    };
    let with = besides(&options);
    let failures = for_seeds(args, |seed| {
        let outcome = run(seed, &options);
        if let Ok(mut report) = report.lock() {
            report.add(&outcome);
        }
        let replay = format!("cargo sim --seed {seed}{with}");
        let print =
            |text| println!("seed {seed} FAILS {text}\n  replay: {replay} --trace, in short: {replay} --shrink");
        outcome.failure.map(print).is_none()
    });
    let report = report.into_inner().unwrap_or_default();
    print_failures(&failures, report.seeds());
    if !report.is_worth_something() {
        println!("nothing was tested");
        return ExitCode::FAILURE;
    }
    report.print(begun.elapsed());
    if failures.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}
