//! Most or all metadata managers are lost for good, with everything on their disks. The one that is left has missed the last changes.

use std::io::{BufRead, BufReader};
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context, ensure};
use cluster::blocks::Writer;
use cluster::nbd::Client;
use cluster::system::{Options, System, with_system};
use cluster::{copies, programs, shell};

const TIMEOUT: Duration = Duration::from_secs(60);
const BLOCK: [u8; 4096] = [7; 4096];

fn config(system: &System, node: &str) -> PathBuf {
    system.directory().join(format!("{node}.toml"))
}

fn mdm(system: &System, node: &str, verb: &str) -> anyhow::Result<Command> {
    // A rescue waits for a minute after the last leader, and without end for servers that it does not hear.
    let mut command = shell::limited(4 * TIMEOUT, &programs::path("mdm")?.display().to_string(), &[verb]);
    command.arg("--config").arg(config(system, node));
    Ok(command)
}

fn rescue(system: &System, node: &str) -> anyhow::Result<Command> {
    mdm(system, node, "rescue")
}

/// Data servers are killed and started again, one after the other.
fn restart_servers(system: &System) -> anyhow::Result<()> {
    let has_all_copies = || {
        let groups = system.status()?["placement_groups"].take();
        let count = |state: &str| groups[state].as_u64().context("no manager responds");
        anyhow::Ok(count("degraded")? + count("dark")? == 0)
    };
    for server in system.nodes("sds")? {
        system.kill(&server)?;
        shell::wait_until("its copies are missed", TIMEOUT, || Ok(!has_all_copies()?))?;
        system.start(&server)?;
        shell::wait_until("its copies are in sync", TIMEOUT, has_all_copies)?;
    }
    Ok(())
}

/// Joins a daemon with a new token, and starts it.
fn join(system: &System, node: &str) -> anyhow::Result<()> {
    join_with(system, node, &system.scli(&["system", "join-token", "--for", &node[..3]])?)
}

fn join_with(system: &System, node: &str, token: &str) -> anyhow::Result<()> {
    let mut join = Command::new(programs::path(&node[..3])?);
    join.arg("join").arg("--config").arg(config(system, node)).env("ASHLAR_JOIN_TOKEN", token.trim());
    shell::run(&mut join)?;
    system.start(node)
}

/// Runs a command of `scli` as soon as a manager leads.
fn command(system: &System, arguments: &[&str]) -> anyhow::Result<()> {
    shell::wait_until(&arguments.join(" "), TIMEOUT, || Ok(system.try_scli(arguments)?.status.success())).map(drop)
}

fn wait_for_alert(system: &System, code: &str) -> anyhow::Result<()> {
    shell::wait_until(code, TIMEOUT, || Ok(system.scli(&["alert", "list"])?.to_string().contains(code)))
}

/// Checks that the first block of `demo` is filled with `old`, and fills it with `new`.
fn replace_block(system: &System, old: u8, new: u8) -> anyhow::Result<()> {
    let mut client = None;
    shell::wait_until("the volume opens", TIMEOUT, || {
        client = system.nbd("demo").and_then(|address| Client::connect(&address)).ok();
        Ok(client.is_some())
    })?;
    let (mut client, mut read) = (client.context("no client")?, BLOCK);
    client.read(0, &mut read)?;
    ensure!(read == [old; 4096], "the block holds {}, not {old}", read[0]);
    client.write(0, &[new; 4096])?;
    client.close()
}

/// Kills all daemons, and erases the data directories of these managers.
fn cut_power(system: &System, lost: &[&str]) -> anyhow::Result<()> {
    system.kill("all")?;
    lost.iter().try_for_each(|mdm| Ok(std::fs::remove_dir_all(system.directory().join(mdm))?))
}

#[test]
fn writes_survive_a_power_cut_with_the_loss_of_most_managers_and_then_of_all() {
    let options = Options { devices: 1, volumes: vec!["demo:16MiB"], ..Options::default() };
    with_system(&options, |system| {
        let (servers, directory) = (system.nodes("sds")?, system.directory());
        let password = directory.join("admin-password").display().to_string();
        replace_block(system, 0, 1)?;
        system.kill("mdm3")?;
        command(system, &["snapshot", "add", "demo", "--name", "missed"])?;
        replace_block(system, 1, 2)?;
        std::fs::copy(directory.join("mdm1/authority.pem"), directory.join("authority.pem"))?;
        cut_power(system, &["mdm1", "mdm2"])?;
        std::fs::remove_file(directory.join("sds1/devices"))?;
        servers.iter().try_for_each(|server| system.start(server))?;
        shell::run(rescue(system, "mdm3")?.args(["--system", "dev"]))?;
        ["mdm3", "sdc1"].into_iter().try_for_each(|node| system.start(node))?;
        replace_block(system, 2, 3)?;
        std::fs::create_dir(directory.join("mdm1"))?;
        std::fs::rename(directory.join("authority.pem"), system.variable("ASHLAR_CA")?)?;
        command(system, &["snapshot", "add", "demo", "--name", "next"])?;
        system.scli(&["volume", "show", "missed"])?;
        replace_block(system, 3, 4)?;

        cut_power(system, &["mdm1", "mdm3"])?;
        let mut from_map = rescue(system, "mdm1")?;
        from_map.args(["--system", "dev", "--admin-password-file", &password, "--map"]).arg(directory.join("sds2/map"));
        let mut interrupted = from_map.stderr(Stdio::piped()).spawn()?;
        let mut lines = BufReader::new(interrupted.stderr.take().context("no pipe")?).lines().map_while(Result::ok);
        ensure!(lines.any(|line| line.starts_with("ashlar1.")), "the rescue printed no token");
        // `timeout` passes this signal on.
        shell::run(Command::new("kill").arg(interrupted.id().to_string()))?;
        interrupted.wait()?;
        let refused = shell::output(&mut mdm(system, "mdm1", "run")?)?;
        let words = String::from_utf8_lossy(&refused.stderr).into_owned();
        ensure!(!refused.status.success() && words.contains("has not finished"), "an empty manager started: {words}");

        let mut running = from_map.spawn()?;
        let mut lines = BufReader::new(running.stderr.take().context("no pipe")?).lines().map_while(Result::ok);
        let token = lines.find(|line| line.starts_with("ashlar1.")).context("the rescue printed no token")?;
        servers.iter().try_for_each(|server| join_with(system, server, &token))?;
        let said: Vec<String> = lines.collect();
        ensure!(running.wait()?.success(), "{said:?}");
        system.start("mdm1")?;
        command(system, &["login", "--password-file", &password])?;
        join(system, "sdc1")?;
        replace_block(system, 4, 5)?;
        system.scli(&["volume", "show", "next"])?;
        system.scli(&["system", "acknowledge-rescue"])?;

        ["mdm2", "mdm3"].into_iter().try_for_each(|mdm| join(system, mdm))?;
        copies::identical(system, "demo")
    })
    .unwrap();
}

#[test]
fn a_manager_that_missed_the_last_changes_goes_on_alone_and_nothing_that_was_written_is_missing() {
    let options = Options { devices: 1, volumes: vec!["demo:64MiB"], ..Options::default() };
    with_system(&options, |system| {
        let leader = system.leader()?;
        let names = ["mdm1", "mdm2", "mdm3"];
        let left = names.into_iter().find(|name| *name != leader).context("a follower")?;
        let lost: Vec<&str> = names.into_iter().filter(|name| *name != left).collect();
        let writer = Writer::start(&system.nbd("demo")?, 256)?;

        system.dev(&["pause", left])?;
        system.scli(&["volume", "add", "--name", "later", "--size", "16MiB"])?;
        system.scli(&["volume", "map", "later", "--sdc", "sdc1"])?;
        let mut client = Client::connect(&system.nbd("later")?)?;
        client.write(0, &BLOCK)?;
        client.close()?;
        restart_servers(system)?;
        // With the managers that know, everything that they know goes; one data server forgets it, too.
        for mdm in &lost {
            system.kill(mdm)?;
        }
        let kept = system.directory().join("kept");
        std::fs::rename(system.directory().join(lost[0]), &kept).context("cannot keep a folder")?;
        std::fs::remove_dir_all(system.directory().join(lost[1]))?;
        system.dev(&["resume", left])?;
        system.kill("sds1")?;
        system.start("sds1")?;

        let refused = shell::output(rescue(system, left)?.args(["--system", "dev"]))?;
        let words = String::from_utf8_lossy(&refused.stderr).into_owned();
        ensure!(!refused.status.success() && words.contains("in use"), "it still runs: {words}");
        system.kill(left)?;
        let refused = shell::output(rescue(system, left)?.args(["--system", "other"]))?;
        let words = String::from_utf8_lossy(&refused.stderr).into_owned();
        ensure!(!refused.status.success() && words.contains("'dev'"), "another system: {words}");
        shell::run(rescue(system, left)?.args(["--system", "dev"]))?;
        system.start(left)?;

        let mut read = BLOCK.map(|_| 0);
        let mut client = Client::connect(&system.nbd("later")?)?;
        client.read(0, &mut read)?;
        client.close()?;
        ensure!(read == BLOCK, "what was written to the newest volume is not there");
        shell::wait_until("a volume can be added", TIMEOUT, || {
            Ok(system.try_scli(&["volume", "add", "--name", "after", "--size", "16MiB"])?.status.success())
        })?;

        // One of the lost managers was not lost: nobody hears it.
        std::fs::rename(&kept, system.directory().join(lost[0])).context("cannot bring a folder back")?;
        system.start(lost[0])?;
        let log = system.directory().join(format!("{left}.log"));
        shell::wait_until("the former manager is refused", TIMEOUT, || {
            Ok(std::fs::read_to_string(&log)?.contains("was removed from the system"))
        })?;
        wait_for_alert(system, "lost_mdm_returned")?;
        wait_for_alert(system, "rescue_losses")?;
        system.scli(&["system", "acknowledge-rescue"])?;
        system.kill(lost[0])?;
        std::fs::remove_dir_all(system.directory().join(lost[0]))?;

        for mdm in &lost {
            join(system, mdm)?;
        }
        // The alert about the returned manager lasts a minute.
        system.wait_healthy(2 * TIMEOUT)?;
        let expected = writer.finish()?;
        ensure!(!expected.has_failed() && expected.answered() > 0, "a write failed");
        expected.check(&system.nbd("demo")?)?;
        copies::identical(system, "demo")?;
        copies::alike_on_devices(system)?;

        system.kill("all")?;
        let mut trees = Command::new(programs::path("inspect")?);
        trees
            .args(["trees", "--state"])
            .arg(system.directory().join(left))
            .arg(system.directory().join("sds1/device1"));
        ensure!(shell::run(&mut trees)?.contains("demo"), "the log of a rescued manager names no volume");
        Ok(())
    })
    .unwrap();
}
