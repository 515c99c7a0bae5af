//! Policies, backup sets, and backups whose runner is killed, with real processes. `moves.rs` has moves.

use std::io::Write;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use cluster::figures::metric;
use cluster::nbd::Client;
use cluster::shell;
use cluster::system::{Options, System, with_system};
use serde_json::Value;

const MIB: u64 = 1 << 20;
const TIMEOUT: Duration = Duration::from_secs(120);

/// Runs a command line without quotes, and returns its JSON.
fn scli(system: &System, line: &str) -> anyhow::Result<Value> {
    let arguments = Vec::from_iter(["--output", "json"].into_iter().chain(line.split(' ')));
    Ok(serde_json::from_str(&system.scli(&arguments)?)?)
}

/// One field of each row of a list.
fn column(system: &System, line: &str, key: &str) -> anyhow::Result<Vec<String>> {
    let rows = scli(system, line)?;
    Ok(rows.as_array().context("no list")?.iter().map(|row| row[key].as_str().unwrap_or_default().to_owned()).collect())
}

/// The state of the policy after one more run.
fn run_policy(system: &System, name: &str) -> anyhow::Result<Value> {
    run_policy_within(system, name, TIMEOUT)
}

fn run_policy_within(system: &System, name: &str, timeout: Duration) -> anyhow::Result<Value> {
    scli(system, &format!("policy run {name}"))?;
    let policy = || scli(system, &format!("policy show {name}"));
    shell::wait_until("the run ends", timeout, || Ok(policy()?["pending"] == 0))?;
    Ok(policy()?["state"].clone())
}

/// Gives a client the encrypted store `nas` in `folder`.
fn add_store(system: &System, client: &str, folder: &Path) -> anyhow::Result<()> {
    let (store, key) = (folder.join("nas"), folder.join("key"));
    std::fs::create_dir_all(&store)?;
    std::fs::File::options().write(true).create(true).truncate(true).mode(0o600).open(&key)?.write_all(&[7; 32])?;
    let mut config = std::fs::File::options().append(true).open(system.directory().join(format!("{client}.toml")))?;
    writeln!(config, "[backup_stores.nas]\nurl = \"file://{}\"\nkey_file = {key:?}", store.display())?;
    system.stop(client)?;
    system.start(client)
}

/// A MiB that no other has, and that is not compressed much.
fn block(number: u64) -> Vec<u8> {
    (0..MIB / 8)
        .flat_map(|word| ((number << 20 | word) + 1).wrapping_mul(0x9e37_79b9_7f4a_7c15).to_le_bytes())
        .collect()
}

#[test]
fn policies_keep_snapshots_and_backups_and_report_when_they_fail() {
    let options = Options { mdm: 1, sds: 2, sdc: 2, devices: 1, volumes: vec!["data:8MiB"], ..Options::default() };
    with_system(&options, |system| {
        let folder = tempfile::tempdir()?;
        ["sdc1", "sdc2"].into_iter().try_for_each(|client| add_store(system, client, folder.path()))?;
        // Neither is due during the test.
        scli(system, "policy add --name snaps --every 366d --keep 2 --volume data")?;
        scli(system, "policy add --name nightly --every 366d --keep 2 --store nas --label tier=gold")?;
        scli(system, "volume label data --key tier --value gold")?;
        scli(system, "volume label data --key docker.name --value shop_data")?;
        scli(system, "backup add data --to nas")?;
        for round in 0..3 {
            Client::connect(&system.nbd("data")?)?.write(0, &block(round))?;
            ensure!(run_policy(system, "snaps")? == "idle" && run_policy(system, "nightly")? == "idle");
        }
        let backups = column(system, "backup list --from nas", "id")?;
        ensure!(backups.len() == 3, "two of the policy, and that of the command: {backups:?}");
        shell::wait_until("two snapshots are kept, and one for the next backup", TIMEOUT, || {
            Ok(column(system, "snapshot list", "name")?.len() == 3)
        })?;

        // The store is not mounted.
        let (store, aside) = (folder.path().join("nas"), folder.path().join("aside"));
        std::fs::rename(&store, &aside)?;
        std::fs::create_dir(&store)?;
        ensure!(run_policy(system, "nightly")? == "failed");
        let is_raised = || {
            let messages = column(system, "alert list", "message")?;
            anyhow::Ok(messages.iter().any(|message| message.contains("check that it is mounted")))
        };
        shell::wait_until("an alert names the cause", TIMEOUT, is_raised)?;
        std::fs::rename(&aside, &store)?;

        // The volume's host is down, and another one takes over.
        system.kill("sdc1")?;
        scli(system, "sdc allow-jobs sdc2")?;
        ensure!(run_policy(system, "nightly")? == "idle");
        ensure!(column(system, "job list", "runner")?.last().is_some_and(|runner| runner == "sdc2"));
        shell::wait_until("the alert ends", TIMEOUT, || Ok(!is_raised()?))?;
        system.start("sdc1")?;
        system.nbd("data")?;
        scli(system, "backup restore shop_data --from nas --name again")?;
        scli(system, "volume map again --sdc sdc1")?;
        ensure!(Client::connect(&system.nbd("again")?)?.read_all()?.starts_with(&block(2)), "it has another content");
        Ok(())
    })
    .unwrap();
}

#[test]
fn a_damaged_store_is_an_alert_and_a_recovered_volume_keeps_its_policy() {
    let options = Options { mdm: 1, sds: 2, devices: 1, volumes: vec!["data:8MiB"], ..Options::default() };
    with_system(&options, |system| {
        let folder = tempfile::tempdir()?;
        add_store(system, "sdc1", folder.path())?;
        let store = || scli(system, "backup-store show nas");
        shell::wait_until("the store is checked", TIMEOUT, || Ok(store()?["state"] == "ok"))?;
        ensure!(scli(system, "backup check --from nas").is_err(), "an empty folder may be one that is not mounted");
        let add = |line: &str| system.try_scli(&Vec::from_iter(line.split(' ')));
        let warned = String::from_utf8(add("policy add --name typo --every 366d --keep 1 --store nsa")?.stderr)?;
        ensure!(warned.contains("has no volumes") && warned.contains("has the store nsa"), "{warned}");
        let added = add("policy add --name nightly --every 366d --keep 2 --store nas --volume data")?;
        ensure!(
            added.stderr.is_empty() && String::from_utf8(added.stdout)?.contains("It has 1 volume. Its next run is")
        );
        Client::connect(&system.nbd("data")?)?.write(0, &block(1))?;
        ensure!(run_policy(system, "nightly")? == "idle");
        shell::wait_until("the backup is counted", TIMEOUT, || Ok(store()?["size_bytes"].as_u64() > Some(MIB / 2)))?;

        let objects = folder.path().join("nas/objects").display().to_string();
        shell::succeed(
            "find",
            &[&objects, "-type", "f", "-size", "+100k", "-exec", "truncate", "-s", "99", "{}", "+"],
        )?;
        ensure!(scli(system, "backup verify data --from nas").is_err());
        let is_raised = || anyhow::Ok(column(system, "alert list", "code")?.contains(&"backups_damaged".to_owned()));
        shell::wait_until("an alert names the damage", TIMEOUT, is_raised)?;
        let damaged = || Ok(system.metrics("mdm1")?.contains("backup_store_damaged_backups{store=\"nas\"} 1"));
        shell::wait_until("the metrics show it", TIMEOUT, damaged)?;
        ensure!(run_policy(system, "nightly")? == "idle");
        shell::wait_until("the next backup has repaired it", TIMEOUT, || Ok(!is_raised()?))?;

        let recovery = ["backup restore data --from nas --name new", "volume unmap data", "volume remove data"];
        recovery.into_iter().try_for_each(|line| scli(system, line).map(drop))?;
        scli(system, "volume rename new --new-name data")?;
        ensure!(scli(system, "policy show nightly")?["volumes"] == serde_json::json!(["data"]));
        Ok(())
    })
    .unwrap();
}

/// Writes a MiB to each of two volumes, which no other volume or round has.
fn write_round(system: &System, round: u64) -> anyhow::Result<()> {
    for (number, volume) in (0..).zip(["data", "wal"]) {
        Client::connect(&system.nbd(volume)?)?.write(0, &block(round * 2 + number))?;
    }
    Ok(())
}

#[test]
fn a_set_is_kept_whole_and_replaces_its_volumes_from_any_host() {
    let volumes = vec!["data:8MiB", "wal:8MiB"];
    with_system(&Options { mdm: 1, sds: 2, sdc: 2, devices: 1, volumes, ..Options::default() }, |system| {
        let folder = tempfile::tempdir()?;
        ["sdc1", "sdc2"].into_iter().try_for_each(|client| add_store(system, client, folder.path()))?;
        scli(system, "sdc allow-jobs sdc2")?;
        let mut made = Value::Null;
        for round in 0..2 {
            write_round(system, round)?;
            made = scli(system, "backup add data wal --to nas --keep 1")?;
        }
        write_round(system, 2)?;
        let ids = Vec::from_iter(made["ids"].as_str().context("no ids")?.split(','));
        shell::wait_until("the managers list the last set", TIMEOUT, || {
            Ok(column(system, "backup list", "id")? == ids)
        })?;
        let sets = column(system, "backup list", "set")?;
        ensure!(sets[0] == sets[1] && !sets[0].is_empty(), "{sets:?}");

        let replace = || scli(system, &format!("backup restore {} --replace", ids[1]));
        let refusal = format!("{:?}", replace());
        ensure!(refusal.contains("data is in use on sdc1; wal is in use on sdc1"), "{refusal}");
        let before = column(system, "volume list", "id")?;
        ["volume unmap data", "volume unmap wal"].into_iter().try_for_each(|line| scli(system, line).map(drop))?;
        replace()?;
        ensure!(column(system, "volume list", "id")? == before && column(system, "trash list", "name")?.len() == 2);
        scli(system, "trash restore wal --name spoilt")?;
        for (volume, number) in [("data", 2), ("wal", 3), ("spoilt", 5)] {
            scli(system, &format!("volume map {volume} --sdc sdc1"))?;
            ensure!(Client::connect(&system.nbd(volume)?)?.read_all()?.starts_with(&block(number)), "{volume} differs");
        }
        // The base of the next backup is of the old data.
        let next = scli(system, "backup add data --to nas")?["id"].clone();
        let image = folder.path().join("data.img");
        scli(
            system,
            &format!("backup restore {} --from nas --to-file {}", next.as_str().context("no id")?, image.display()),
        )?;
        ensure!(std::fs::read(image)?.starts_with(&block(2)), "the backup after a replacement differs");
        Ok(())
    })
    .unwrap();
}

#[test]
fn a_volume_is_unprotected_once_its_only_backup_is_removed_or_fails_its_verification() {
    let options = Options { mdm: 1, sds: 2, devices: 1, volumes: vec!["data:8MiB"], ..Options::default() };
    with_system(&options, |system| {
        let (folder, other) = (tempfile::tempdir()?, tempfile::tempdir()?);
        add_store(system, "sdc1", folder.path())?;
        Client::connect(&system.nbd("data")?)?.write(0, &block(1))?;
        let becomes = |state: &str| {
            shell::wait_until(state, TIMEOUT, || Ok(column(system, "protection list", "state")? == [state]))
        };
        let url = format!("file://{}", other.path().display());
        for store in ["nas", &url] {
            scli(system, &format!("backup add data --to {store}"))?;
            becomes("backed up")?;
            scli(system, &format!("backup remove data --from {store}"))?;
            becomes("unprotected")?;
        }
        scli(system, &format!("backup add data --to {url}"))?;
        becomes("backed up")?;
        let objects = other.path().join("objects").display().to_string();
        shell::succeed("find", &[&objects, "-type", "f", "-size", "+100k", "-delete"])?;
        ensure!(scli(system, &format!("backup verify data --from {url}")).is_err());
        becomes("unprotected")?;
        shell::wait_until("an alert says so", TIMEOUT, || {
            Ok(column(system, "alert list", "code")?.contains(&"backup_lost".to_owned()))
        })
    })
    .unwrap();
}

#[test]
fn a_name_never_removes_the_backup_of_another_system() {
    let options = Options { mdm: 1, sds: 2, devices: 1, volumes: vec!["data:8MiB"], ..Options::default() };
    with_system(&options, |system| {
        let folder = tempfile::tempdir()?;
        let url = format!("file://{}", folder.path().display());
        let own = scli(system, &format!("backup add data --to {url}"))?["id"].as_str().context("no id")?.to_owned();
        // Another system has made a later one.
        let mut entry: Value = serde_json::from_slice(&std::fs::read(folder.path().join("backups").join(&own))?)?;
        (entry["system"], entry["labels"], entry["taken_s"]) =
            ("other".into(), serde_json::json!({}), 4_102_444_800_u64.into());
        std::fs::write(folder.path().join("backups/data/21000101T000000Z"), entry.to_string())?;
        let remove = |name: &str| scli(system, &format!("backup remove {name} --from {url}"));
        ensure!(remove("data")?["id"] == own);
        let refusal = format!("{:?}", remove("data"));
        ensure!(refusal.contains("was made by another system"), "{refusal}");
        ensure!(remove("data/21000101T000000Z")?["system"] == "other");
        Ok(())
    })
    .unwrap();
}

/// Kills the runner of a backup ten times, and then that of its restore. Returns the MiB that the backup has read.
fn kill_runners(system: &System, mib: u64) -> anyhow::Result<f64> {
    let folder = tempfile::tempdir()?;
    let mut data = Client::connect(&system.nbd("data")?)?;
    (0..mib).try_for_each(|number| data.write(number * MIB, &block(number)))?;
    data.close()?;
    let read_mib = || -> anyhow::Result<f64> {
        let of = |server: &String| metric(&system.metrics(server)?, "ashlar_sds_operation_bytes_total{op=\"read\"}");
        Ok(system.nodes("sds")?.iter().map(of).sum::<anyhow::Result<f64>>()? / MIB as f64)
    };
    let run = |line: String, kills: u64| {
        let id = scli(system, &format!("{line} file://{} --no-wait", folder.path().display()))?["job"].clone();
        let job = || scli(system, &format!("job show {}", id.as_str().unwrap_or_default()));
        for kill in 1..=kills {
            shell::wait_until("it advances", TIMEOUT, || {
                Ok(job()?["done_percent"].as_u64() >= Some(kill * 80 / kills))
            })?;
            ensure!(job()?["state"] != "done" || mib < 1024, "it was complete before kill {kill}");
            system.kill("sdc1")?;
            system.start("sdc1")?;
        }
        shell::wait_until("it ends", 5 * TIMEOUT, || Ok(!job()?["ended_s"].is_null()))?;
        ensure!(job()?["state"] == "done", "{}", job()?);
        Ok(())
    };
    let before = read_mib()?;
    run("backup add data --to".to_owned(), if mib < 1024 { 1 } else { 10 })?;
    let read = read_mib()? - before;
    run("backup restore data --name again --from".to_owned(), 1)?;
    scli(system, "volume map again --sdc sdc1")?;
    let (mut again, mut found) = (Client::connect(&system.nbd("again")?)?, vec![0; MIB as usize]);
    for number in 0..mib {
        again.read(number * MIB, &mut found)?;
        ensure!(found == block(number), "MiB {number} differs");
    }
    Ok(read)
}

#[test]
fn a_backup_and_a_restore_continue_when_their_runner_is_killed() {
    let options = Options { mdm: 1, sds: 2, devices: 1, volumes: vec!["data:128MiB"], ..Options::default() };
    with_system(&options, |system| kill_runners(system, 128)).unwrap();
}

#[test]
#[ignore = "long: writes 20 GiB"]
fn a_backup_of_4_gib_whose_runner_is_killed_ten_times_reads_at_most_a_fifth_more() {
    let volumes = vec!["data:4GiB"];
    let options = Options { mdm: 1, sds: 2, devices: 1, device_size: "12GiB", volumes, ..Options::default() };
    let share = with_system(&options, |system| kill_runners(system, 4096)).unwrap() / 4096.0;
    println!("the backup has read {share:.3} times its data");
    assert!((1.0..=1.2).contains(&share));
}

#[test]
#[ignore = "speed: a day of an hourly policy takes minutes"]
fn a_thousand_volumes_under_an_hourly_policy_keep_every_step_of_the_leader_below_50_ms() {
    let options = Options { sds: 2, devices: 1, device_size: "8GiB", volumes: vec!["data:8MiB"], ..Options::default() };
    with_system(&options, |system| {
        scli(system, "policy add --name hourly --every 1h --keep 24 --label tier")?;
        for number in 0..1000 {
            scli(system, &format!("volume add --name v{number} --size 8MiB"))?;
            scli(system, &format!("volume label v{number} --key tier --value gold"))?;
        }
        let leader = system.leader()?;
        for _ in 0..26 {
            ensure!(run_policy(system, "hourly")? == "idle");
        }
        let metrics = system.metrics(&leader)?;
        let steps = |le| metric(&metrics, &format!("ashlar_mdm_step_seconds_bucket{{le=\"{le}\"}}"));
        let (quick, all) = (steps("0.05")?, steps("+Inf")?);
        println!("{all} steps; within 5 ms: {}, 20 ms: {}, 50 ms: {quick}", steps("0.005")?, steps("0.02")?);
        let log = std::fs::read_to_string(system.directory().join(format!("{leader}.log")))?;
        ensure!(!log.contains("sds_down"), "a data server was too busy to send heartbeats");
        ensure!(quick == all && system.leader()? == leader, "some steps took more than 50 ms");
        shell::wait_until("24 snapshots of each are kept", TIMEOUT, || {
            Ok(column(system, "snapshot list", "name")?.len() == 24_000)
        })
    })
    .unwrap();
}

#[test]
#[ignore = "speed: it times writes"]
fn a_run_over_a_thousand_volumes_pauses_no_write_for_a_second() {
    let options = Options { sds: 3, devices: 1, device_size: "8GiB", volumes: vec!["data:8MiB"], ..Options::default() };
    with_system(&options, |system| {
        let folder = tempfile::tempdir()?;
        add_store(system, "sdc1", folder.path())?;
        scli(system, "sdc allow-jobs sdc1")?;
        scli(system, "policy add --name snapshots --every 366d --keep 1 --label tier")?;
        scli(system, "policy add --name backups --every 366d --keep 1 --label tier --store nas")?;
        for number in 0..1000 {
            scli(system, &format!("volume add --name v{number} --size 8MiB"))?;
            scli(system, &format!("volume label v{number} --key tier --value gold"))?;
        }
        let mut clients = Vec::new();
        for number in (0..1000).step_by(10) {
            scli(system, &format!("volume map v{number} --sdc sdc1"))?;
            clients.push(Client::connect(&system.nbd(&format!("v{number}"))?)?);
        }
        for policy in ["snapshots", "backups"] {
            let (started, has_ended) = (Instant::now(), AtomicBool::new(false));
            let longest = std::thread::scope(|scope| {
                let writers = clients.iter_mut().map(|client| scope.spawn(|| longest_write(client, &has_ended)));
                let writers = Vec::from_iter(writers);
                let state = run_policy_within(system, policy, 15 * TIMEOUT);
                has_ended.store(true, Ordering::Relaxed);
                ensure!(state? == "idle");
                let waits = writers.into_iter().map(|writer| writer.join().ok().context("a writer has failed")?);
                Ok(waits.collect::<anyhow::Result<Vec<_>>>()?.into_iter().max())
            })?;
            println!("{policy}: the run took {:.0?}, and the longest write {longest:.0?}", started.elapsed());
            ensure!(longest < Some(Duration::from_secs(1)));
        }
        Ok(())
    })
    .unwrap();
}

/// Writes ten times a second, so no pause is missed by more than that.
fn longest_write(client: &mut Client, has_ended: &AtomicBool) -> anyhow::Result<Duration> {
    let mut longest = Duration::ZERO;
    while !has_ended.load(Ordering::Relaxed) {
        let started = Instant::now();
        client.write(0, &[7; 4096])?;
        longest = longest.max(started.elapsed());
        std::thread::sleep(Duration::from_millis(100));
    }
    Ok(longest)
}
