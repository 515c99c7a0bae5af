//! Who uses which volume, how full it is, and volumes that grow by themselves.

use std::time::Duration;

use anyhow::{Context, ensure};
use harness::DEADLINE_MIN;
use rustix::process::Signal;
use serde_json::{Value, json};

use crate::host::Daemon;
use crate::shell::{self, wait_until};
use crate::site::Site;
use crate::stories::checklist::sleeper;

const MIB: u64 = 1 << 20;

fn named(site: &Site, noun: &str, key: &str, name: &str) -> anyhow::Result<Vec<Value>> {
    Ok(site.list(noun)?.into_iter().filter(|row| row[key] == name).collect())
}

pub fn volume(site: &Site, name: &str) -> anyhow::Result<Value> {
    named(site, "volume", "name", name)?.pop().context("there is no such volume")
}

/// Waits for an alert of a volume whose message has this text.
fn alert(site: &Site, name: &str, text: &str) -> anyhow::Result<Value> {
    let mut alerts = Vec::new();
    let has_text = |alert: &Value| alert["message"].as_str().is_some_and(|message| message.contains(text));
    let waited = wait_until("the alert begins", DEADLINE_MIN, || {
        alerts = named(site, "alert", "object", &format!("volume {name}"))?;
        Ok(alerts.iter().any(has_text))
    });
    waited.with_context(|| format!("'{text}' is not in {alerts:?}"))?;
    alerts.into_iter().find(has_text).context("it was just seen")
}

/// The container ends at once, as a database does. The alert stays, and its command helps.
pub fn a_full_volume_is_an_alert_that_names_its_container(site: &mut Site) -> anyhow::Result<()> {
    let [one, two, ..] = &site.hosts[..] else { anyhow::bail!("a site has two hosts") };
    one.docker(&["volume", "create", "--driver", "ashlar", "-o", "size=32MiB", "filled"])?;
    let run = ["run", "--name", "writer", "--network", "none", "-v", "filled:/d", "bb:1"];
    let why = one.docker_refused(&[&run[..], &["dd", "if=/dev/zero", "of=/d/f", "bs=1M"]].concat())?;
    ensure!(why.contains("No space left"), "{why}");
    let alert = alert(site, "filled", "stopped container writer on host1")?;
    ensure!(alert["code"] == "volume_filling" && alert["severity"] == "critical", "{alert}");
    let row = volume(site, "filled")?;
    ensure!(row["size_bytes"] == 32 * MIB, "without a maximum size nothing grows: {row}");
    ensure!(row["full_percent"] == 100 && row["used_inodes"].as_u64() > Some(0), "{row}");
    let status = &two.inspect("filled")?["Status"];
    ensure!(status["used-by"] == json!(["stopped container writer on host1"]), "{status}");
    ensure!(status["used-bytes"] == row["filesystem_used_bytes"], "{status}");
    let command = alert["remedy"].as_str().and_then(|remedy| remedy.split('`').nth(1)).context("it has no command")?;
    site.scli(&Vec::from_iter(command.split(' ').skip(1)))?;
    ensure!(named(site, "alert", "object", "volume filled")?.is_empty(), "the command ends the alert");
    one.docker(&["rm", "writer"])?;
    one.docker(&["volume", "rm", "filled"]).map(drop)
}

/// Two Compose projects with one name do that.
pub fn no_host_removes_the_volume_of_anothers_container(site: &mut Site) -> anyhow::Result<()> {
    let [one, two, ..] = &site.hosts[..] else { anyhow::bail!("a site has two hosts") };
    let labels = ["--label", "com.docker.compose.project=shop", "--label", "com.docker.compose.service=db"];
    one.docker(
        &[&["create", "--name", "shop", "--volume-driver", "ashlar", "-v", "kept:/d"], &labels[..], &["bb:1", "true"]]
            .concat(),
    )?;
    let user = json!([{ "kind": "service", "name": "shop/db", "host": "host1", "running": false }]);
    wait_until("the container is reported", DEADLINE_MIN, || Ok(volume(site, "kept")?["containers"] == user))?;
    let why = two.docker_refused(&["volume", "rm", "kept"])?;
    ensure!(why.contains("in use by stopped service shop/db on host1"), "{why}");

    // After a power cut, the engine of that host does not start.
    for daemon in [Daemon::Engine, Daemon::Plugin] {
        site.hosts[0].signal(daemon, Signal::TERM)?;
    }
    for verb in ["kill", "start"] {
        ["mdm1", "mdm2", "mdm3"].iter().try_for_each(|manager| site.dev(&[verb, manager]).map(drop))?;
    }
    site.hosts[0].start(Daemon::Plugin)?;
    wait_until("it is reported again", DEADLINE_MIN, || Ok(volume(site, "kept")?["containers"] == user))?;
    site.hosts[0].start(Daemon::Engine)?;
    let [one, two, ..] = &site.hosts[..] else { anyhow::bail!("a site has two hosts") };
    one.docker(&["rm", "shop"])?;
    wait_until("its end is reported", DEADLINE_MIN, || Ok(volume(site, "kept")?["containers"] == json!([])))?;
    two.docker(&["volume", "rm", "kept"]).map(drop)
}

pub fn only_anonymous_volumes_without_a_container_on_any_host_are_pruned(site: &mut Site) -> anyhow::Result<()> {
    let [one, two, ..] = &site.hosts[..] else { anyhow::bail!("a site has two hosts") };
    let anonymous = |container: &str| {
        two.docker(&["create", "--name", container, "--volume-driver", "ashlar", "-v", "/cache", "bb:1", "true"])?;
        two.docker(&["inspect", "--format", "{{(index .Mounts 0).Name}}", container])
    };
    let (kept, left) = (anonymous("stays")?, anonymous("goes")?);
    one.docker(&["volume", "create", "--driver", "ashlar", "has-a-name"])?;
    two.docker(&["rm", "goes"])?;
    let containers = || {
        anyhow::Ok(Vec::from_iter(
            site.list("volume")?.iter().filter_map(|row| row["containers"][0]["name"].as_str().map(str::to_owned)),
        ))
    };
    wait_until("only the first container is reported", DEADLINE_MIN, || Ok(containers()? == ["stays"]))?;
    let removed = shell::run(one.plugin_command().args(["prune", "--remove"]))?;
    ensure!(removed.contains(&left) && !removed.contains(&kept), "{removed}");
    ensure!(named(site, "trash", "container_name", &left)?.len() == 1);
    two.docker(&["rm", "--volumes", "stays"])?;
    one.docker(&["volume", "rm", "has-a-name"]).map(drop)
}

/// It takes ten minutes, and as long a host may take to reboot.
pub fn a_host_that_has_long_been_silent_blocks_no_removal(site: &mut Site) -> anyhow::Result<()> {
    let [one, two, ..] = &site.hosts[..] else { anyhow::bail!("a site has two hosts") };
    sleeper(one, "lost", &["--volume-driver", "ashlar", "-v", "mapped:/d"])?;
    one.docker(&["create", "--name", "idle", "--volume-driver", "ashlar", "-v", "referred:/d", "bb:1", "true"])?;
    wait_until("the container is reported", DEADLINE_MIN, || Ok(volume(site, "referred")?["containers"] != json!([])))?;
    one.link(false)?;
    for name in ["mapped", "referred"] {
        let why = two.docker_refused(&["volume", "rm", name])?;
        ensure!(why.contains("host1"), "{why}");
    }
    for name in ["mapped", "referred"] {
        wait_until("it can be removed", Duration::from_secs(720), || Ok(two.docker(&["volume", "rm", name]).is_ok()))?;
        ensure!(named(site, "trash", "name", name)?.len() == 1, "{name} is not in the trash");
    }
    one.link(true)?;
    wait_until("the stale mount is dropped", DEADLINE_MIN, || Ok(one.volume_mounts()?.is_empty()))?;
    one.docker(&["rm", "--force", "lost", "idle"]).map(drop)
}

/// Writes so many MiB into a new file. How fast a writer may be is a matter of speed, so elsewhere it waits for room.
fn writer(file: &str, mib: u64) -> String {
    let pause = if harness::checks_speed() {
        "sleep 0.1"
    } else {
        "until [ $(df -m /d | awk 'END { print $4 }') -gt 50 ]; do sleep 0.1; done"
    };
    format!(
        "set -e; for i in $(seq {}); do dd if=/dev/zero bs=1M count=10 status=none >>/d/{file}; {pause}; done",
        mib / 10
    )
}

/// On XFS: a mounted ext4 grows only with a capability that the root of a test machine may lack.
pub fn a_volume_grows_by_itself_up_to_its_maximum_size(site: &mut Site) -> anyhow::Result<()> {
    let host = &site.hosts[0];
    let create = ["volume", "create", "--driver", "ashlar", "-o", "fstype=xfs", "-o", "size=300MiB", "-o"];
    let why = host.docker_refused(&[&create[..], &["max-size=200MiB", "growing"]].concat())?;
    ensure!(why.contains("less than the volume's size"), "{why}");
    host.docker(&[&create[..], &["max-size=1200MiB", "growing"]].concat())?;
    sleeper(host, "grower", &["-v", "growing:/d"])?;
    host.docker(&["exec", "grower", "timeout", "300", "sh", "-c", &writer("three-times", 900)])?;
    wait_until("it has its maximum size", DEADLINE_MIN, || Ok(volume(site, "growing")?["size_bytes"] == 1200 * MIB))?;
    let why = host.docker_refused(&["exec", "grower", "dd", "if=/dev/zero", "of=/d/runaway", "bs=1M"])?;
    ensure!(why.contains("No space left"), "{why}");
    let alert = alert(site, "growing", "container grower on host1")?;
    ensure!(alert["remedy"].as_str().is_some_and(|remedy| remedy.contains("docker.max-size")), "{alert}");
    ensure!(volume(site, "growing")?["size_bytes"] == 1200 * MIB);
    let events = named(site, "event", "code", "volume_grown")?;
    let has_step =
        |text: &str| events.iter().any(|event| event["message"].as_str().is_some_and(|own| own.contains(text)));
    ensure!(has_step("from 300 MiB") && has_step("to 1.1 GiB"), "{events:?}");
    host.docker(&["rm", "--force", "grower"])?;
    host.docker(&["volume", "rm", "growing"])?;
    site.scli(&["trash", "empty", "growing"]).map(drop)
}
