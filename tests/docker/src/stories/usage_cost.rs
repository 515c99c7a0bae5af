//! What lists, pages and metrics cost when ten times as many volumes are in use.

use std::ops::Range;
use std::time::Instant;

use anyhow::{Context, ensure};
use harness::DEADLINE_MIN;

use crate::shell::{self, wait_until};
use crate::site::Site;
use crate::stories::many::median;

const VOLUMES_PER_CONTAINER: usize = 10;
const FEW: usize = 200;
const MANY: usize = 2000;
const RATIO_MAX: f64 = 12.0;

/// Each container runs once, so that its volumes are measured. They are then still in use, although they are not mounted.
fn use_volumes(site: &Site, numbers: Range<usize>) -> anyhow::Result<()> {
    for first in numbers.clone().step_by(VOLUMES_PER_CONTAINER) {
        let mount =
            |number| format!("--mount=src=used-{number},dst=/{number},volume-driver=ashlar,volume-opt=size=4MiB");
        let mounts = Vec::from_iter((first..first + VOLUMES_PER_CONTAINER).map(mount));
        let run = ["run", "--network", "none", "--label", "cost"].into_iter().chain(mounts.iter().map(String::as_str));
        let host = &site.hosts[first / VOLUMES_PER_CONTAINER % site.hosts.len()];
        host.docker(&Vec::from_iter(run.chain(["bb:1", "true"])))?;
    }
    let is_reported = |row: &&serde_json::Value| row["inodes"].is_u64() && row["containers"][0].is_object();
    let count = || anyhow::Ok(site.list("volume")?.iter().filter(is_reported).count());
    wait_until("all are reported", DEADLINE_MIN, || Ok(count()? == numbers.end))
        .with_context(|| format!("{:?} have figures; {:?}", count(), site.scli(&["event", "list"])))?;
    Ok(())
}

/// An address in the configuration of the leading manager.
fn address(site: &Site, key: &str) -> anyhow::Result<String> {
    let leader = site.list("mdm")?.into_iter().find(|mdm| mdm["leader"] == true).context("nobody leads")?;
    let config = site.directory().join(format!("{}.toml", leader["name"].as_str().context("it has no name")?));
    let config = std::fs::read_to_string(config)?;
    let value = config.lines().find_map(|line| line.strip_prefix(key)?.strip_prefix(" = "));
    Ok(value.with_context(|| format!("it has no {key}"))?.trim_matches('"').to_owned())
}

/// The median seconds of each way to look at them.
fn costs(site: &Site, count: usize) -> anyhow::Result<Vec<(&'static str, f64)>> {
    let (console, metrics) = (address(site, "gateway_listen")?, address(site, "metrics_listen")?);
    let cookies = site.directory().join("cookies").display().to_string();
    let curl = |more: &[&str]| {
        let options =
            ["--silent", "--fail", "--insecure", "--noproxy", "*", "--cookie", &cookies, "--cookie-jar", &cookies];
        shell::succeed("curl", &[&options[..], more].concat())
    };
    let password = format!("password@{}", site.password_file()?.display());
    curl(&["--data", "user=docker", "--data-urlencode", &password, &format!("https://{console}/console/login")])?;
    let (page, metrics) = (format!("https://{console}/console/list/volume"), format!("http://{metrics}/metrics"));
    let has_all = || Ok(curl(&[&metrics])?.matches("\nashlar_mdm_volume_filesystem_inodes{").count() == count);
    wait_until("the metrics have all volumes", DEADLINE_MIN, has_all)?;
    let ways: [(&str, &dyn Fn() -> anyhow::Result<String>); 4] = [
        ("scli volume list", &|| site.scli(&["volume", "list"])),
        ("docker volume ls", &|| site.hosts[0].docker(&["volume", "ls"])),
        ("the console's list", &|| curl(&[&page])),
        ("the metrics", &|| curl(&[&metrics])),
    ];
    let cost = |(name, look): (&'static str, &dyn Fn() -> anyhow::Result<String>)| {
        let once = |_| {
            let begun = Instant::now();
            ensure!(look()?.contains("used-1"), "{name} does not show the volumes");
            Ok(begun.elapsed())
        };
        Ok((name, median((0..11).map(once).collect::<anyhow::Result<_>>()?).as_secs_f64()))
    };
    ways.into_iter().map(cost).collect()
}

pub fn ten_times_the_volumes_in_use_cost_at_most_twelve_times_as_much(site: &mut Site) -> anyhow::Result<()> {
    use_volumes(site, 0..FEW)?;
    let few = costs(site, FEW)?;
    use_volumes(site, FEW..MANY)?;
    for ((name, few_s), (_, many_s)) in few.into_iter().zip(costs(site, MANY)?) {
        let ratio = many_s / few_s;
        println!(
            "docker:   {name}: {:.0} ms with {FEW}, {:.0} ms with {MANY}, {ratio:.1} times",
            few_s * 1e3,
            many_s * 1e3
        );
        ensure!(ratio <= RATIO_MAX || !harness::checks_speed(), "{name} takes {ratio:.1} times as long");
    }
    for host in &site.hosts {
        host.docker(&["container", "prune", "--force", "--filter", "label=cost"])?;
    }
    let names = Vec::from_iter((0..MANY).map(|number| format!("used-{number}")));
    site.hosts[0].docker(&Vec::from_iter(["volume", "rm"].into_iter().chain(names.iter().map(String::as_str))))?;
    site.scli(&["trash", "empty"]).map(drop)
}
