//! A service that got a new image goes back to what it was: image and data together.

use std::time::Duration;

use anyhow::{Context, ensure};
use serde_json::Value;

use crate::host::Host;
use crate::shell::{self, wait_until};
use crate::site::Site;
use crate::stories::checklist::sleeper;
use crate::stories::walk::first;

/// `scli protect` and the like, as on the host itself.
pub(super) fn scli(site: &Site, host: &Host, arguments: &[&str]) -> anyhow::Result<String> {
    let client = host.home().join("run/sdc.sock");
    shell::run(site.scli_command(arguments)?.env("DOCKER_HOST", host.engine_socket()).env("ASHLAR_SDC_SOCKET", client))
}

/// A second release of what containers run.
fn second_image(site: &Site, host: &Host) -> anyhow::Result<()> {
    let archive = site.image()?.display().to_string();
    host.docker(&["import", "--change", "ENV RELEASE=2", &archive, "bb:2"]).map(drop)
}

/// The snapshots of a story go with it.
pub(super) fn remove_snapshots(site: &Site) -> anyhow::Result<()> {
    for snapshot in site.list("snapshot")? {
        site.scli(&["snapshot", "remove", snapshot["name"].as_str().context("a snapshot has a name")?])?;
    }
    Ok(())
}

/// A container as Compose makes them, with two volumes.
pub fn a_service_of_compose_returns_with_its_image_and_data(site: &mut Site) -> anyhow::Result<()> {
    let host = first(site)?;
    second_image(site, host)?;
    let create = ["volume", "create", "-d", "ashlar", "-o", "size=64MiB"];
    for name in ["records", "journal"] {
        host.docker(&[&create[..], &[name]].concat())?;
    }
    let labels = ["--label", "com.docker.compose.project=house", "--label", "com.docker.compose.service=web"];
    let volumes =
        ["-v", "records:/r", "-v", "journal:/j", "-e", "COLOUR=blue", "--restart", "always", "--stop-timeout", "1"];
    let told = [&labels[..], &volumes].concat();
    sleeper(host, "house-web-1", &told)?;
    let write = |text: &str| {
        // Not synced: `protect` sees to that.
        let line = format!("echo {text} > /r/f && echo {text} > /j/f");
        host.docker(&["exec", "house-web-1", "sh", "-c", &line])
    };
    write("old")?;
    let said = scli(site, host, &["protect", "web"])?;
    ensure!(said.contains("house/web, version 1: image and 2 volumes saved"), "{said}");
    host.docker(&["rm", "--force", "house-web-1"])?;
    let run = ["run", "--detach", "--network", "none", "--name", "house-web-1"];
    host.docker(&[&run[..], &told, &["bb:2", "sleep", "2000"]].concat())?;
    write("new")?;
    ensure!(scli(site, host, &["protect", "house/web", "--keep", "2"])?.contains("version 2"));
    let listed: Value = serde_json::from_str(&scli(site, host, &["rollback", "web", "--list", "-o", "json"])?)?;
    ensure!(listed[0]["snapshots"].as_array().map(Vec::len) == Some(2) && listed[1]["version"] == 2, "{listed}");

    // Who shares a volume is in the way, and nothing is stopped for it.
    sleeper(host, "other", &["-v", "journal:/x", "--stop-timeout", "1"])?;
    let mut shared = site.scli_command(&["rollback", "web"])?;
    let refused = shell::refused(shared.env("DOCKER_HOST", host.engine_socket()))?;
    ensure!(refused.contains("container other uses volume journal"), "{refused}");
    host.docker(&["exec", "house-web-1", "true"])?;
    host.docker(&["rm", "--force", "other"])?;

    site.scli(&["volume", "resize", "records", "--size", "128MiB"])?;
    let all = || host.docker(&["ps", "--all", "--filter", "name=house-web", "--format", "{{.Names}} {{.State}}"]);
    scli(site, host, &["rollback", "web", "--to", "1"])?;
    ensure!(all()? == "house-web-1 running", "{}", all()?);
    let volumes = site.list("volume")?;
    let records = volumes.iter().find(|volume| volume["name"] == "records").context("there is no volume records")?;
    ensure!(records["size_bytes"] == 128 << 20, "{records}");
    let inside = "cat /r/f /j/f; echo $COLOUR $RELEASE; tr '\\000' ' ' < /proc/1/cmdline";
    let found = host.docker(&["exec", "house-web-1", "sh", "-c", inside])?;
    ensure!(found.split_whitespace().eq(["old", "old", "blue", "sleep", "2000"]), "{found}");
    let format =
        "{{.Image}} {{index .Config.Labels \"com.docker.compose.service\"}} {{.HostConfig.RestartPolicy.Name}}";
    let image = host.docker(&["image", "inspect", "bb:1", "--format", "{{.Id}}"])?;
    let container = host.docker(&["inspect", "house-web-1", "--format", format])?;
    ensure!(container == format!("{image} web always"), "{container}");
    // And forth again, by the newest.
    scli(site, host, &["rollback", "web"])?;
    let found = host.docker(&["exec", "house-web-1", "sh", "-c", "cat /r/f /j/f; echo $RELEASE"])?;
    ensure!(found.split_whitespace().eq(["new", "new", "2"]), "{found}");

    // Each version keeps its image by a tag, which goes with it.
    let tags = || host.docker(&["image", "ls", "ashlar-saved", "--format", "{{.Tag}}"]);
    ensure!(tags()?.lines().count() == 4, "{}", tags()?);
    host.docker(&["image", "rm", "bb:2"])?;
    scli(site, host, &["rollback", "web", "--to", "1"])?;
    host.docker(&["image", "prune", "--force"])?;
    scli(site, host, &["rollback", "web", "--to", "2"])?;
    ensure!(host.docker(&["exec", "house-web-1", "sh", "-c", "echo $RELEASE"])? == "2");
    scli(site, host, &["protect", "web", "--keep", "1"])?;
    let tag = tags()?;
    ensure!(tag.starts_with("house_web-7-") && tag.lines().count() == 1, "{tag}");

    let mut unknown = site.scli_command(&["protect", "nobody"])?;
    let refused = shell::refused(unknown.env("DOCKER_HOST", host.engine_socket()))?;
    ensure!(refused.contains("no service and no container 'nobody'"), "{refused}");
    host.docker(&["rm", "--force", "house-web-1"])?;
    host.docker(&["volume", "rm", "records", "journal"])?;
    host.docker(&["image", "rm", &format!("ashlar-saved:{tag}")])?;
    remove_snapshots(site)
}

/// The same with a service of Swarm.
pub fn a_service_of_swarm_returns_with_its_image_and_data(site: &mut Site) -> anyhow::Result<()> {
    let host = first(site)?;
    second_image(site, host)?;
    host.docker(&["swarm", "init", "--advertise-addr", &host.address])?;
    let told = swarm(site, host);
    let _left = shell::output(&mut host.docker_command(&["service", "rm", "web"]))?;
    let ended = wait_until("the service's container is gone", Duration::from_secs(30), || {
        Ok(host.docker(&["ps", "--all", "--quiet", "--filter", "name=web."])?.is_empty())
    });
    host.docker(&["swarm", "leave", "--force"])?;
    told?;
    ended?;
    host.docker(&["volume", "rm", "swarmed"])?;
    host.docker(&["image", "rm", "--force", "bb:2"])?;
    remove_snapshots(site)
}

fn swarm(site: &Site, host: &Host) -> anyhow::Result<()> {
    let mount = "type=volume,src=swarmed,dst=/d,volume-driver=ashlar,volume-opt=size=64MiB";
    let create = ["service", "create", "--detach", "--name", "web", "--no-resolve-image", "--network", "host"];
    let task = ["--stop-grace-period", "1s", "--restart-delay", "1s"];
    host.docker(&[&create[..], &task, &["--mount", mount, "bb:1", "sleep", "1000"]].concat())?;
    // What a line says in the one container that runs with this release.
    let inside = |release: &str, line: &str| {
        let mut said = String::new();
        wait_until(&format!("release '{release}' runs"), Duration::from_secs(60), || {
            let id = host.docker(&["ps", "--quiet", "--filter", "name=web."])?;
            let line = format!("[ \"$RELEASE\" = \"{release}\" ] && {line}");
            let done = shell::output(&mut host.docker_command(&["exec", &id, "sh", "-c", &line]))?;
            said = String::from_utf8_lossy(&done.stdout).trim().to_owned();
            Ok(!id.is_empty() && done.status.success())
        })?;
        Ok::<_, anyhow::Error>(said)
    };
    inside("", "echo old > /d/f && sync -f /d")?;
    ensure!(scli(site, host, &["protect", "web"])?.contains("web, version 1: image and 1 volume saved"));
    host.docker(&["service", "update", "--detach", "--no-resolve-image", "--image", "bb:2", "web"])?;
    inside("2", "echo new > /d/f && sync -f /d")?;
    let replicas = || host.docker(&["service", "ls", "--format", "{{.Replicas}}"]);
    let said = scli(site, host, &["rollback", "web"])?;
    ensure!(said.contains("1 of 1 tasks run") && replicas()? == "1/1", "{said}");
    let found = inside("", "cat /d/f")?;
    ensure!(found == "old", "{found}");
    Ok(())
}
