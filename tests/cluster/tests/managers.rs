//! Members of the metadata manager are lost, replaced, renamed and moved, while the system serves.

use std::time::Duration;

use anyhow::{Context, ensure};
use cluster::nbd::Client;
use cluster::system::{Options, System, with_system};
use cluster::{programs, shell};
use serde_json::Value;

const TIMEOUT: Duration = Duration::from_secs(40);

/// The members as `scli mdm list` shows them, without the ones that do not vote yet.
fn voters(system: &System) -> anyhow::Result<Vec<Value>> {
    let text = system.scli(&["--output", "json", "mdm", "list"])?;
    let rows: Value = serde_json::from_str(&text).context("no JSON")?;
    let rows = rows.as_array().context("no list")?.iter();
    Ok(rows.filter(|row| row["voter"] == Value::Bool(true)).cloned().collect())
}

fn wait_for(system: &System, what: &str, holds: impl Fn(&[Value]) -> bool) -> anyhow::Result<()> {
    let mut last = Vec::new();
    let waited = shell::wait_until(what, TIMEOUT, || {
        last = voters(system)?;
        Ok(holds(&last))
    });
    waited.with_context(|| format!("members: {last:#?}"))
}

fn all_connected(rows: &[Value]) -> bool {
    rows.len() == 3 && rows.iter().all(|row| row["connected"] == Value::Bool(true))
}

/// A member that does not lead.
fn follower(system: &System) -> anyhow::Result<String> {
    let leader = system.leader()?;
    let others = ["mdm1", "mdm2", "mdm3"].into_iter().find(|name| *name != leader);
    others.map(str::to_owned).context("nobody else")
}

#[test]
fn a_manager_that_is_lost_for_good_is_replaced_under_its_name() {
    let options = Options { sds: 2, devices: 1, volumes: vec!["demo:64MiB"], ..Options::default() };
    with_system(&options, |system| {
        let lost = follower(system)?;
        system.kill(&lost)?;
        std::fs::remove_dir_all(system.directory().join(&lost))?;
        // One of the two that are left must stay: without it nothing could be changed any more.
        let other = ["mdm1", "mdm2", "mdm3"].into_iter().find(|name| *name != lost).context("two are left")?;
        wait_for(system, "the loss is noticed", |rows| rows.iter().any(|row| row["connected"] == Value::Bool(false)))?;
        let refused = system.try_scli(&["mdm", "remove", other])?;
        let words = String::from_utf8_lossy(&refused.stderr).into_owned();
        ensure!(!refused.status.success() && words.contains(&lost), "{words}");

        system.scli(&["mdm", "remove", &lost])?;
        wait_for(system, "two members are left", |rows| rows.len() == 2)?;
        let token = system.scli(&["system", "join-token", "--for", "mdm"])?;
        let config = system.directory().join(format!("{lost}.toml"));
        let mut join = std::process::Command::new(programs::path("mdm")?);
        shell::run(join.arg("join").arg("--config").arg(&config).env("ASHLAR_JOIN_TOKEN", token.trim()))?;
        system.start(&lost)?;
        wait_for(system, "the new member votes", all_connected)?;
        system.wait_healthy(TIMEOUT)?;
        Ok(())
    })
    .unwrap();
}

#[test]
fn a_manager_is_renamed_and_found_at_its_new_address() {
    let options = Options { sds: 2, devices: 1, volumes: vec!["demo:64MiB"], ..Options::default() };
    with_system(&options, |system| {
        let moved = follower(system)?;
        let config = system.directory().join(format!("{moved}.toml"));
        let text = std::fs::read_to_string(&config)?;
        // All of 127/8 is this host: the same ports elsewhere.
        let changed: String = text
            .lines()
            .map(|line| match line.starts_with("metrics_listen") {
                true => format!("{line}\n"),
                false => format!("{}\n", line.replace("\"127.0.0.1:", "\"127.99.0.1:")),
            })
            .collect();
        ensure!(changed != text, "{text}");
        system.stop(&moved)?;
        std::fs::write(&config, changed)?;
        // The one that is left calls it where it was: they elect a leader only if it says where it is.
        let away = system.leader()?;
        system.kill(&away)?;
        system.start(&moved)?;
        shell::wait_until("the two lead", TIMEOUT, || {
            Ok(system.try_scli(&["volume", "add", "--name", "later", "--size", "1MiB"])?.status.success())
        })?;
        // It has nothing to announce any more: who was away meanwhile learns from its call where it is.
        system.stop(&moved)?;
        system.start(&moved)?;
        system.start(&away)?;
        wait_for(system, "all know the member at its new address", |rows| {
            let is_there =
                |row: &Value| row["address"].as_str().is_some_and(|address| address.starts_with("127.99.0.1:"));
            all_connected(rows) && rows.iter().any(is_there)
        })?;
        for identity in ["sds1/identity", "sds2/identity", "sdc1/identity.json"] {
            let path = system.directory().join(identity);
            shell::wait_until("daemons know for their next start where it is", TIMEOUT, || {
                Ok(std::fs::read_to_string(&path)?.contains("127.99.0.1:"))
            })?;
        }
        system.scli(&["mdm", "rename", &moved, "--new-name", "moved"])?;
        wait_for(system, "the member has its new name", |rows| rows.iter().any(|row| row["name"] == "moved"))?;
        Ok(())
    })
    .unwrap();
}

#[test]
fn a_site_where_every_host_gets_a_new_address_serves_its_volumes_again() {
    let options = Options { sds: 2, devices: 1, volumes: vec!["demo:16MiB"], ..Options::default() };
    with_system(&options, |system| {
        let written = vec![7; 1 << 20];
        let mut client = Client::connect(&system.nbd("demo")?)?;
        client.write(0, &written)?;
        client.close()?;
        for name in ["sdc1", "sds1", "sds2", "mdm1", "mdm2", "mdm3"] {
            system.stop(name)?;
        }
        for entry in std::fs::read_dir(system.directory())? {
            let path = entry?.path();
            if path.extension().is_some_and(|kind| kind == "toml" || kind == "json") {
                std::fs::write(&path, std::fs::read_to_string(&path)?.replace("127.0.0.1:", "127.99.0.2:"))?;
            }
        }
        system.dev(&["start", "all"])?;
        let mut read = vec![0; written.len()];
        let mut client = Client::connect(&system.nbd("demo")?)?;
        client.read(0, &mut read)?;
        client.close()?;
        ensure!(read == written, "the volume has something else");
        system.wait_healthy(TIMEOUT).map(drop)
    })
    .unwrap();
}

/// Runs what follows where the only name server is that of the file given, and names are looked up as on any host.
const WITH_NAME_SERVER: &str = r#"
mount --bind "$0" /etc/resolv.conf
printf 'hosts: files dns\n' >"$0.order"
mount --bind "$0.order" /etc/nsswitch.conf
exec "$@"
"#;

#[test]
fn people_log_in_while_a_name_server_does_not_answer() {
    let options = Options { sds: 2, devices: 1, volumes: vec!["demo:64MiB"], ..Options::default() };
    with_system(&options, |system| {
        let away = follower(system)?;
        let config = system.directory().join(format!("{away}.toml"));
        let mut text = std::fs::read_to_string(&config)?;
        text.insert_str(0, "peer_address = \"manager.example:9011\"\n");
        system.stop(&away)?;
        std::fs::write(&config, text)?;
        system.start(&away)?;
        shell::wait_until("the others know its name", TIMEOUT, || {
            Ok(system.scli(&["--output", "json", "mdm", "list"])?.contains("manager.example"))
        })?;
        let add = ["user", "add", "--name", "alice", "--role", "monitor"];
        shell::run(system.scli_command(&add)?.env("ASHLAR_NEW_PASSWORD", "a password of hers"))?;
        // Whatever is asked there, nobody reads it.
        let _silent = std::net::UdpSocket::bind("127.53.0.1:53")?;
        let resolver = system.directory().join("resolv.conf");
        std::fs::write(&resolver, "nameserver 127.53.0.1\noptions timeout:30 attempts:5\n")?;
        let others = ["mdm1", "mdm2", "mdm3"].into_iter().filter(|name| *name != away);
        system.stop(&away)?;
        for node in others.clone() {
            system.stop(node)?;
        }
        for node in others {
            let start = system.dev_command(&["start", node])?;
            let mut command = std::process::Command::new("unshare");
            command.args(["--mount", "--propagation", "private", "bash", "-euc", WITH_NAME_SERVER]).arg(&resolver);
            command
                .arg(start.get_program())
                .args(start.get_args())
                .env_remove("CARGO")
                .env_remove("CARGO_MANIFEST_DIR");
            shell::run(command.env("ASHLAR_LOG", "info,mdm=debug"))?;
        }
        let log = system.directory().join(format!("{}.log", system.leader()?));
        shell::wait_until("the third one was called again and again", TIMEOUT, || {
            Ok(std::fs::read_to_string(&log)?.matches("a metadata manager cannot be reached").count() > 8)
        })?;
        let session = system.directory().join("alice.json");
        let mut login = system.scli_command(&["login", "--username", "alice"])?;
        login.env("ASHLAR_SESSION", session).env("ASHLAR_PASSWORD", "a password of hers");
        shell::run(&mut login).map(drop)
    })
    .unwrap();
}

#[test]
fn daemons_without_a_majority_of_managers_log_one_line_a_minute_and_go_on_when_it_returns() {
    let options = Options { sds: 2, devices: 1, volumes: vec!["demo:64MiB"], ..Options::default() };
    with_system(&options, |system| {
        let lines = |node: &str, text: &str| -> anyhow::Result<u64> {
            Ok(std::fs::read_to_string(system.directory().join(format!("{node}.log")))?.matches(text).count() as u64)
        };
        let demo = system.nbd("demo")?;
        let (waiting, began) = ("commands wait for a metadata manager", std::time::Instant::now());
        ["mdm1", "mdm2", "sds2"].into_iter().try_for_each(|node| system.kill(node))?;
        // The write makes sds1 ask to go on without sds2, once for each placement group.
        std::thread::scope(|scope| {
            let writer = scope.spawn(|| Client::connect(&demo)?.write(0, &vec![1; 16 << 20]));
            let logged = shell::wait_until("the outage is logged", TIMEOUT, || Ok(lines("sds1", waiting)? > 0));
            system.start("mdm1").and(logged)?;
            writer.join().map_err(|_| anyhow::anyhow!("the writer has panicked"))?
        })?;
        ensure!(lines("sds1", waiting)? <= 1 + began.elapsed().as_secs() / 60, "the line is repeated");
        ensure!(lines("mdm3", "too slowly")? == 0, "a peer that left is called slow");
        Ok(())
    })
    .unwrap();
}
