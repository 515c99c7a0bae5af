//! Volumes with placement groups of their own, on real daemons.

use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use cluster::copies::{devices, identical, kill_all};
use cluster::nbd::Client;
use cluster::system::{Options, System, with_system};
use cluster::{commands, gaps, programs, shell};
use mdm_api::command::AdminCommand;
use mdm_api::layout::BAND_BYTES_MIN;
use mdm_net::same_host;
use random::Random;
use serde_json::Value;

const MIB: u64 = 1 << 20;
const TIMEOUT: Duration = Duration::from_secs(120);

fn local(name: &str, size_bytes: u64, near: Option<&str>, band_bytes_max: Option<u64>) -> AdminCommand {
    let (name, near) = (name.to_owned(), near.map(Into::into));
    AdminCommand::AddLocalVolume {
        name,
        storage_pool: None,
        size_bytes,
        labels: Default::default(),
        near,
        band_bytes_max,
        or_striped: false,
    }
}

fn connect(system: &System, volume: &str) -> anyhow::Result<Client> {
    system.scli(&["volume", "map", volume, "--sdc", "sdc1"])?;
    Client::connect(&system.nbd_at(volume, "sdc1")?)
}

fn chunk(index: u64) -> Vec<u8> {
    let mut random = Random(index);
    (0..MIB / 8).flat_map(|_| random.below(u64::MAX).to_le_bytes()).collect()
}

#[test]
fn a_local_volume_grows_survives_each_server_and_is_exported_without_managers() {
    let options =
        Options { mdm: 1, devices: 1, device_size: "512MiB", volumes: vec!["striped:8MiB"], ..Options::default() };
    with_system(&options, |system| {
        commands::send(system, [local("db", 6 * MIB, Some("sds1"), Some(BAND_BYTES_MIN))])?;
        let mut client = connect(system, "db")?;
        (0..6).try_for_each(|index| client.write(index * MIB, &chunk(index)))?;
        client.close()?;
        system.scli(&["snapshot", "add", "db", "--name", "before"])?;
        system.scli(&["volume", "resize", "db", "--size", "16MiB"])?;
        let address = system.nbd("db")?;
        shell::wait_until("the client has the new size", TIMEOUT, || {
            Ok(Client::connect(&address)?.size_bytes() == 16 * MIB)
        })?;
        let mut client = Client::connect(&address)?;
        (6..16).try_for_each(|index| client.write(index * MIB, &chunk(index)))?;
        client.trim(3 * MIB, 2 * MIB as usize)?;
        let content =
            Vec::from_iter((0..16).flat_map(|at| if [3, 4].contains(&at) { vec![0; MIB as usize] } else { chunk(at) }));
        ensure!(client.read_all()? == content, "the volume has another content");
        client.close()?;
        identical(system, "db")?;
        let all = ["sds1", "sds2", "sds3"].map(|server| devices(system, server)).into_iter();
        let all = all.collect::<anyhow::Result<Vec<_>>>()?.concat();
        kill_all(system, &all)?;
        export_without_managers(&all, &content)
    })
    .unwrap_or_else(|error| panic!("{error:#}"));
}

fn export_without_managers(devices: &[PathBuf], content: &[u8]) -> anyhow::Result<()> {
    let (inspect, folder) = (programs::path("inspect")?, tempfile::tempdir()?);
    let trees: Value =
        serde_json::from_str(&shell::run(Command::new(&inspect).args(["trees", "-o", "json"]).args(devices))?)?;
    let tree = trees[0]["tree"].as_str().context("there is no tree")?;
    let export = |size: &str, to: &Path| {
        let mut command = Command::new(&inspect);
        command.args(["-o", "json", "export", "--tree", tree, "--size", size, "--to"]).arg(to).args(devices);
        command
    };
    let image = folder.path().join("whole.img");
    shell::run(&mut export("16MiB", &image))?;
    ensure!(std::fs::read(image)? == content, "the image has another content");
    // No device has a fifth band, and nothing says that it was empty.
    let output = shell::output(&mut export("20MiB", &folder.path().join("larger.img")))?;
    let answer: Value = serde_json::from_slice(&output.stdout)?;
    ensure!(!output.status.success() && answer["missing_bytes"] == 4 * MIB, "{answer}");
    Ok(())
}

fn json(system: &System, words: &[&str]) -> anyhow::Result<Value> {
    Ok(serde_json::from_str(&system.scli(&[&["-o", "json"], words].concat())?)?)
}

/// Restarts the other servers without their unix sockets, so that the client finds only this one on its host.
fn share_host_with(system: &System, server: &str) -> anyhow::Result<Vec<OwnedFd>> {
    let id = |words: &[&str]| anyhow::Ok(json(system, words)?["id"].as_str().context("there is no id")?.to_owned());
    let system_id = id(&["system", "show"])?.parse()?;
    let mut withheld = Vec::new();
    for other in system.nodes("sds")?.iter().filter(|other| *other != server) {
        let sds = id(&["sds", "show", other])?.parse()?;
        system.kill(other)?;
        withheld.push(same_host::withhold(system_id, sds)?);
        system.start(other)?;
    }
    system.wait_healthy(TIMEOUT)?;
    Ok(withheld)
}

#[test]
fn a_volume_that_is_made_local_in_use_is_served_by_the_host_of_its_client_and_can_be_striped_again() {
    let options = Options { mdm: 1, devices: 1, device_size: "512MiB", volumes: vec!["db:8MiB"], ..Options::default() };
    with_system(&options, |system| {
        let _withheld = share_host_with(system, "sds2")?;
        let mut client = Client::connect(&system.nbd("db")?)?;
        (0..8).try_for_each(|index| client.write(index * MIB, &chunk(index)))?;
        let content = Vec::from_iter((0..8).flat_map(chunk));
        system.scli(&["volume", "move", "db", "--layout", "local"])?;
        system.scli(&["volume", "add", "--name", "new", "--size", "8MiB", "--layout", "local"])?;
        system.scli(&["volume", "map", "new", "--sdc", "sdc1"])?;
        for volume in ["db", "new"] {
            shell::wait_until("the volume is local", TIMEOUT, || {
                Ok(json(system, &["volume", "show", volume])?["local_state"] == "local")
            })?;
            let said = system.scli(&["volume", "where", volume])?;
            ensure!(said.starts_with("Local to sdc1: 100 % is served there.\n"), "{said}");
            let places = json(system, &["volume", "where", volume])?;
            let is_whole_copy = |place: &Value| place["sds"] == "sds2" && place["copied_bytes"] == 8 * MIB;
            ensure!(places.as_array().is_some_and(|places| places.iter().any(is_whole_copy)), "{places}");
        }
        ensure!(client.read_all()? == content, "the local volume has another content");
        shell::wait_until("the metrics say so", TIMEOUT, || {
            Ok(system.metrics("mdm1")?.contains("ashlar_mdm_volume_local_ratio{volume=\"db\"} 1\n"))
        })?;
        system.scli(&["volume", "move", "db", "--layout", "striped"])?;
        ensure!(json(system, &["volume", "show", "db"])?["layout"] == "striped");
        let too_late = system.scli(&["volume", "move", "db", "--cancel"])?;
        ensure!(too_late.contains("nothing was cancelled"), "{too_late}");
        ensure!(client.read_all()? == content, "the striped volume has another content");
        client.close()
    })
    .unwrap_or_else(|error| panic!("{error:#}"));
}

#[test]
#[ignore = "speed: kills a server that has as many local copies as it may have"]
fn writes_pause_for_under_3_s_at_the_full_budget_of_local_copies() {
    let options = Options { device_size: "8GiB", volumes: vec!["striped:8MiB"], ..Options::default() };
    with_system(&options, |system| {
        let add = |number: u32| local(&format!("v{number}"), 256 * MIB, None, Some(BAND_BYTES_MIN));
        commands::send(system, (0..48).map(add))?;
        ensure!(commands::send(system, [add(48)]).is_err(), "the budget is not reached");
        system.wait_healthy(TIMEOUT)?;
        connect(system, "v47")?.close()?;
        let writer = gaps::Writer::start_with_pauses(&system.nbd("v47")?, Duration::from_millis(1))?;
        for server in ["sds1", "sds2", "sds3"] {
            let killed_at = Instant::now();
            system.kill(server)?;
            Client::connect(&system.nbd("v47")?)?.read_all()?;
            let pause = writer.longest_since(killed_at);
            println!("without {server}, the longest write took {pause:.1?}");
            ensure!(pause < harness::time_limit(Duration::from_secs(3)), "writes paused for {pause:.1?}");
            system.start(server)?;
            system.wait_healthy(TIMEOUT)?;
        }
        writer.finish().map(drop)
    })
    .unwrap_or_else(|error| panic!("{error:#}"));
}

#[test]
#[ignore = "long: writes 4 GiB, and prints the longest wait"]
fn a_writer_at_full_speed_fills_twice_the_capacity_of_its_host() {
    const WRITERS: usize = 8;
    let options = Options { mdm: 1, sds: 6, devices: 1, volumes: vec!["striped:8MiB"], ..Options::default() };
    with_system(&options, |system| {
        commands::send(system, [local("large", 2048 * MIB, Some("sds1"), None)])?;
        let mut client = connect(system, "large")?;
        let (address, began, data) = (system.nbd("large")?, Instant::now(), chunk(0));
        let write_part = |first: u64| {
            let mut client = Client::connect(&address)?;
            (first..2048).step_by(WRITERS).try_fold(Duration::ZERO, |longest, index| {
                let asked_at = Instant::now();
                client.write(index * MIB, &data).map(|()| longest.max(asked_at.elapsed()))
            })
        };
        let longest = std::thread::scope(|scope| {
            let writers = Vec::from_iter((0..WRITERS as u64).map(|first| scope.spawn(move || write_part(first))));
            let mut ended = writers.into_iter().map(|writer| writer.join().expect("a writer has panicked"));
            ended.try_fold(Duration::ZERO, |longest, own| own.map(|own| own.max(longest)))
        })?;
        println!("2 GiB took {:.1?}, and the longest write {longest:.1?}", began.elapsed());
        let mut read = vec![0; data.len()];
        (0..2048).try_for_each(|index| {
            client.read(index * MIB, &mut read)?;
            ensure!(read == data, "chunk {index} has another content");
            Ok(())
        })
    })
    .unwrap_or_else(|error| panic!("{error:#}"));
}
