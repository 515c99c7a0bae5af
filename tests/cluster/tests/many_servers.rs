//! What other data servers cost a data server, in CPU time: at rest, and while one of them restarts.

use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use cluster::figures::{cpu_ns, metric};
use cluster::nbd::Client;
use cluster::shell;
use cluster::system::{Options, System, with_system};

const FEW: usize = 3;
const MANY: usize = 30;
/// How much more CPU time an idle server may take among many than among few.
const IDLE_RATIO_MAX: f64 = 2.0;
const IDLE_SPAN: Duration = Duration::from_secs(30);
const STEP_US_MAX: u64 = 5000;
const RESTARTED: &str = "sds7";
const CHUNKS: u64 = 256;
const TIMEOUT: Duration = Duration::from_secs(180);

/// Waits until the work of the start is done, and returns the data servers' processes.
fn idle_servers(system: &System) -> anyhow::Result<Vec<u32>> {
    system.wait_healthy(TIMEOUT)?;
    let mut servers = system.processes()?;
    servers.retain(|(name, _)| name.starts_with("sds"));
    for (name, _) in &servers {
        shell::wait_until(&format!("{name} is quiet"), TIMEOUT, || {
            let metrics = system.metrics(name)?;
            let peers = metric(&metrics, "ashlar_sds_peers")?;
            Ok(peers > 0.0 && metric(&metrics, "ashlar_sds_peers_quiet")? >= peers)
        })?;
    }
    Ok(servers.into_iter().map(|(_, process)| process).collect())
}

/// Messages that the replicas of a system have sent to other servers so far. Leases are not among them.
fn messages(system: &System) -> anyhow::Result<u64> {
    let of_server = |name: &String| Ok(metric(&system.metrics(name)?, "ashlar_sds_peer_messages_total")? as u64);
    system.nodes("sds")?.iter().map(of_server).sum()
}

/// The share of a core that each process takes over [`IDLE_SPAN`], in percent.
fn cpu_percents(processes: &[u32]) -> anyhow::Result<Vec<f64>> {
    let sample = || processes.iter().map(|process| cpu_ns(*process)).collect::<anyhow::Result<Vec<u64>>>();
    let (began, before) = (Instant::now(), sample()?);
    std::thread::sleep(IDLE_SPAN); // it is time that is measured
    let (after, span_ns) = (sample()?, began.elapsed().as_nanos() as f64);
    let percent = |(after, before): (&u64, &u64)| after.saturating_sub(*before) as f64 * 100.0 / span_ns;
    Ok(after.iter().zip(&before).map(percent).collect())
}

/// Both systems are measured over the same span, so that other load on the machine affects both alike.
fn compare_idle_cpu(few: &System, many: &System) -> anyhow::Result<()> {
    let mut percents = Vec::new();
    // A new system still moves primaries and compares copies. A span with such work does not count.
    shell::wait_until("both systems are idle for a whole span", 2 * TIMEOUT, || {
        let processes = [idle_servers(few)?, idle_servers(many)?].concat();
        let before = [messages(few)?, messages(many)?];
        percents = cpu_percents(&processes)?;
        Ok([messages(few)?, messages(many)?] == before)
    })?;
    ensure!(percents.len() == FEW + MANY, "{} servers run", percents.len());
    let mean = |values: &[f64]| values.iter().sum::<f64>() / values.len() as f64;
    let (of_few, of_many) = (mean(&percents[..FEW]), mean(&percents[FEW..]));
    let most = percents[FEW..].iter().copied().fold(0.0, f64::max);
    println!("idle CPU of a server: {of_few:.3} % among {FEW}; {of_many:.3} % among {MANY}, at most {most:.3} %");
    ensure!(of_few > 0.0 && most <= IDLE_RATIO_MAX * of_few, "a server takes {:.2} times as much", most / of_few);
    Ok(())
}

/// The steps that a server has logged: CPU time in microseconds, and the line.
fn steps(system: &System, name: &str) -> anyhow::Result<Vec<(u64, String)>> {
    let log = std::fs::read_to_string(system.directory().join(format!("{name}.log")))?;
    // The last line may be incomplete.
    let lines = log.split_inclusive('\n').filter_map(|line| line.strip_suffix('\n'));
    let logged = lines.filter_map(|line| Some((line.split_once(" cpu_us=")?.1, line)));
    logged.map(|(us, line)| Ok((us.parse()?, format!("{name}: {line}")))).collect()
}

fn write_chunks(client: &mut Client, value: u8) -> anyhow::Result<()> {
    (0..CHUNKS).try_for_each(|chunk| client.write(chunk << 20, &[value; 4096]))
}

/// One server is killed, misses writes, starts again and catches up.
fn check_steps_of_a_restart(system: &System) -> anyhow::Result<()> {
    let mut client = Client::connect(&system.nbd("demo")?)?;
    write_chunks(&mut client, 1)?;
    idle_servers(system)?;
    let mut others = system.nodes("sds")?;
    others.retain(|name| name != RESTARTED);
    let earlier = others.iter().map(|name| Ok(steps(system, name)?.len())).collect::<anyhow::Result<Vec<_>>>()?;

    system.kill(RESTARTED)?;
    write_chunks(&mut client, 2)?;
    ensure!(system.status()?["placement_groups"]["degraded"].as_u64() > Some(0), "no group has lost a copy");
    system.start(RESTARTED)?;
    idle_servers(system)?;

    let mut all = Vec::new();
    for (name, earlier) in others.iter().zip(earlier) {
        all.extend(steps(system, name)?.into_iter().skip(earlier));
    }
    let (longest_us, line) = all.iter().max().context("no step was logged")?;
    println!("restart: {} steps of other servers took 0.1 ms of CPU time or more; the longest: {line}", all.len());
    ensure!(*longest_us <= STEP_US_MAX, "a step took {longest_us} microseconds of CPU time");
    client.close()
}

#[test]
#[ignore = "speed: measures the CPU time of 33 data servers"]
fn thirty_servers_cost_each_other_little_at_rest_and_in_a_restart() {
    let options = |sds| Options { sds, device_size: "256MiB", ..Options::default() };
    let compare = |many: &System| with_system(&options(FEW), |few| compare_idle_cpu(few, many));
    with_system(&options(MANY), compare).unwrap_or_else(|error| panic!("{error:#}"));
    // The log of steps costs CPU time, so the idle servers were measured without it.
    let logging = Options { log: Some("info,sds::steps=trace"), ..options(MANY) };
    with_system(&logging, check_steps_of_a_restart).unwrap_or_else(|error| panic!("{error:#}"));
}
