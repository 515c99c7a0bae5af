//! Three hosts with two copies, and a client on the first: it reads from that host, also where the primary is elsewhere.

use std::process::{Child, Command, Stdio};
use std::time::Duration;

use anyhow::{Context, ensure};
use cluster::figures::metric;
use cluster::nbd::{Address, Client};
use cluster::registers::Registers;
use cluster::runs::HEALING;
use cluster::system::{Options, System, with_system};
use cluster::{fio, programs, shell};
use harness::checks_speed;

const SERVERS: [&str; 3] = ["sds1", "sds2", "sds3"];
const READS: &str = "ashlar_sds_operation_seconds_count{op=\"read\"}";
const SECONDARY_READS: &str = "ashlar_sds_secondary_reads_total";
/// A host has a copy of two thirds of the groups.
const LOCAL_SHARE_MIN: f64 = 0.6;

/// A data client that the test has started itself.
struct Daemon(Child);

impl Drop for Daemon {
    fn drop(&mut self) {
        if let Err(error) = self.0.kill().and_then(|()| self.0.wait()) {
            eprintln!("cannot end the data client: {error}");
        }
    }
}

/// Starts `sdc1` again, in the network namespace of `sds1`.
fn move_client(system: &System) -> anyhow::Result<Daemon> {
    let server = system.pid(SERVERS[0])?;
    system.stop("sdc1")?;
    let log = std::fs::File::create(system.directory().join("sdc1-on-sds1.log"))?;
    let mut command = Command::new("nsenter");
    command.arg(format!("--net=/proc/{server}/ns/net")).arg("--").arg(programs::path("sdc")?);
    command.args(["run", "--config"]).arg(system.directory().join("sdc1.toml"));
    Ok(Daemon(command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log).spawn()?))
}

/// `dev` does not know the moved client, and never calls this system healthy.
fn wait_for_all_copies(system: &System) -> anyhow::Result<()> {
    shell::wait_until("all copies are in sync", HEALING, || {
        let status = system.status()?;
        let mut servers = status["nodes"].as_array().context("no nodes")?.iter().filter(|node| node["role"] == "sds");
        let groups = &status["placement_groups"];
        Ok(servers.all(|server| server["state"] == "healthy") && groups["dark"] == 0 && groups["degraded"] == 0)
    })
}

fn of_servers(system: &System, name: &str) -> anyhow::Result<Vec<f64>> {
    SERVERS.iter().map(|server| metric(&system.metrics(server)?, name)).collect()
}

fn most_reads_stay_on_the_host(system: &System, local: &Address) -> anyhow::Result<()> {
    let reads = fio::read_at_random(system.directory(), local, 4, 6)? as f64;
    let mut served = Vec::new();
    shell::wait_until("the servers have counted all reads", Duration::from_secs(20), || {
        served = of_servers(system, READS)?;
        Ok(served.iter().sum::<f64>() >= reads)
    })?;
    let (share, by_secondaries) = (served[0] / reads, of_servers(system, SECONDARY_READS)?);
    println!(
        "{:.1} % of {reads} reads stayed on the host, {:.1} % at secondaries",
        100.0 * share,
        100.0 * by_secondaries[0] / reads
    );
    ensure!(share >= LOCAL_SHARE_MIN, "only {share:.2} of the reads stayed on the host: {served:?}");
    Ok(())
}

/// Waits until the local secondaries have served some more reads.
fn local_reads_go_on(system: &System) -> anyhow::Result<()> {
    let served = || metric(&system.metrics(SERVERS[0])?, SECONDARY_READS);
    let before = served()?;
    shell::wait_until("secondaries serve reads", HEALING, || Ok(served()? >= before + 100.0))
}

fn read_every_chunk(address: &Address) -> anyhow::Result<()> {
    let mut client = Client::connect(address)?;
    (0..client.size_bytes()).step_by(1 << 20).try_for_each(|offset| client.read(offset, &mut [0; 4096]))?;
    client.close()
}

/// Both clients use the same blocks, while the others go on without the local server, and then without a primary elsewhere.
fn local_reads_are_never_stale(system: &System, clients: &[Address]) -> anyhow::Result<()> {
    let registers = Registers::start(clients, 6, 1)?;
    local_reads_go_on(system)?;
    let by_secondaries = of_servers(system, SECONDARY_READS)?;
    ensure!(by_secondaries[1..] == [0.0, 0.0], "secondaries of other hosts served reads: {by_secondaries:?}");
    for (server, strike, undo) in [(SERVERS[0], "pause", "resume"), (SERVERS[1], "kill", "start")] {
        system.dev(&[strike, server])?;
        // Reads all over the volume end only when the others have taken the server's groups over.
        read_every_chunk(&clients[1])?;
        system.dev(&[undo, server])?;
        wait_for_all_copies(system)?;
        local_reads_go_on(system)?;
    }
    println!("{} requests are linearizable", registers.finish()?.steps);
    Ok(())
}

#[test]
fn a_client_reads_current_data_from_the_copies_on_its_own_host() {
    if harness::skip_without_root() {
        return;
    }
    // One chunk in each placement group.
    let volumes = vec!["demo:1GiB"];
    let options = Options {
        mdm: 1,
        sdc: 2,
        devices: 1,
        device_size: "4GiB",
        volumes,
        isolate: true,
        patient: false,
        ..Options::default()
    };
    let run = |system: &System| {
        system.scli(&["volume", "map", "demo", "--sdc", "sdc2", "--allow-multiple"])?;
        let _client = move_client(system)?;
        let clients = [system.nbd_at("demo", "sdc1")?, system.nbd_at("demo", "sdc2")?];
        wait_for_all_copies(system)?;
        if checks_speed() {
            most_reads_stay_on_the_host(system, &clients[0])?;
        }
        local_reads_are_never_stale(system, &clients)
    };
    with_system(&options, run).unwrap();
}
