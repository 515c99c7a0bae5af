//! Two hosts in a Swarm, whose kernels mount one share. Each runs a replica that appends to a locked file of its own.

mod daily;
mod stories;

use std::path::{Path, PathBuf};
use std::time::Instant;

use anyhow::{Context, ensure};
use cluster::shell::{self, wait_until};
use cluster::system::{Options, System, with_system};
use serde_json::Value;

use super::{Host, TIMEOUT};
use crate::initrd;
use crate::machine::Machine;
use crate::network::Tap;

/// Where the plugin has mounted the share.
const SHARE: &str = "/var/lib/ashlar/docker/volumes/uploads";
const PROGRESS: &str = "/srv/progress/lines";

struct Site<'a> {
    system: &'a System,
    hosts: [Host<'a>; 2],
    kills: usize,
    /// How many lines of each replica's progress were looked at.
    seen: [usize; 2],
}

/// Runs the first story, and those that `only` names.
pub fn run(kernels: &[PathBuf], disk: &Path, kills: usize, only: &[String]) -> anyhow::Result<()> {
    let volumes = vec!["spare:64MiB"];
    let options =
        Options { mdm: 1, sds: 2, devices: 1, device_size: "4GiB", volumes, isolate: true, ..Options::default() };
    with_system(&options, |system| {
        let folders = [tempfile::tempdir()?, tempfile::tempdir()?];
        let [one, other] = both([0, 1], |number, _| {
            let kernel = &kernels[number * (kernels.len() - 1)];
            let folder = folders[number].path();
            shell::run(std::process::Command::new("cp").arg("--sparse=always").arg(disk).arg(folder.join("disk")))?;
            std::fs::write(folder.join("initrd"), initrd::for_disk(kernel)?)?;
            anyhow::Ok(Host { system, kernel, folder, machine: boot(system, kernel, folder, number)? })
        });
        let mut site = Site { system, hosts: [one?, other?], kills, seen: [0; 2] };
        let is_wanted = |name: &str| only.is_empty() || only.iter().any(|text| name.contains(text));
        for (name, story) in
            [stories::FIRST].into_iter().chain(stories::OTHERS.into_iter().filter(|own| is_wanted(own.0)))
        {
            let started = Instant::now();
            let figures =
                story(&mut site).inspect_err(|_| site.hosts.iter_mut().for_each(Host::complain)).context(name)?;
            println!("{name}: {:.1} s; {figures}", started.elapsed().as_secs_f64());
        }
        Ok(())
    })
}

/// With a real clock, for the leases.
fn boot(system: &System, kernel: &Path, folder: &Path, number: usize) -> anyhow::Result<Machine> {
    let tap = Tap::numbered(system, number.try_into()?)?;
    let options = ["-smp", "1"].map(str::to_owned);
    Machine::boot_with(kernel, &folder.join("initrd"), folder, tap, Some(&folder.join("disk")), &options)
}

fn both<I: Send, T: Send>([one, other]: [I; 2], work: impl Fn(usize, I) -> T + Sync) -> [T; 2] {
    std::thread::scope(|scope| {
        let second = scope.spawn(|| work(1, other));
        [work(0, one), second.join().expect("it does not panic")]
    })
}

impl Site<'_> {
    fn on_both(&mut self, line: impl Fn(usize) -> String + Sync) -> anyhow::Result<[String; 2]> {
        let [one, other] = both(self.hosts.each_mut(), |number, host| host.run(&line(number)));
        Ok([one?, other?])
    }

    fn share(&self, name: &str) -> anyhow::Result<Value> {
        let all: Vec<Value> = serde_json::from_str(&self.system.scli(&["share", "list", "--output", "json"])?)?;
        all.into_iter().find(|share| share["name"] == name).context("there is no such share")
    }

    fn wait_for(&self, name: &str, holds: impl Fn(&Value) -> bool) -> anyhow::Result<Value> {
        let mut share = Value::Null;
        let waited = wait_until("the share is as expected", TIMEOUT, || {
            share = self.share(name)?;
            Ok(holds(&share))
        });
        waited.with_context(|| share.to_string()).map(|()| share)
    }

    /// The host that serves a share, once the other one could take over.
    fn owner(&self, name: &str) -> anyhow::Result<usize> {
        let share = self.wait_for(name, |share| share["state"] == "serving" && share["standbys"][0].is_string())?;
        Ok(usize::from(share["owner"] == "host1"))
    }

    fn wait_for_owner(&self, name: &str, host: usize) -> anyhow::Result<()> {
        self.wait_for(name, |share| share["owner"] == format!("host{host}").as_str()).map(drop)
    }

    /// Waits for two more lines of a replica. Returns the last line, and the longest pause since the last call.
    fn progress(&mut self, host: usize) -> anyhow::Result<(usize, f64)> {
        let text = self.hosts[host].run(&format!(
            "before=$(wc -l <{PROGRESS})
            until [ $(wc -l <{PROGRESS}) -gt $((before + 1)) ] || grep -q failed {PROGRESS}; do sleep 1; done
            cat {PROGRESS}"
        ))?;
        let parse =
            |line: &str| line.split_once(' ').and_then(|(line, ms)| Some((line.parse().ok()?, ms.parse().ok()?)));
        let lines = text.lines().map(|line| parse(line).with_context(|| format!("host{host}: {line}")));
        let lines: Vec<(usize, u32)> = lines.collect::<anyhow::Result<_>>()?;
        ensure!(lines.is_sorted_by(|one, next| one.0 < next.0), "host{host} has written a synced line again");
        let recent = &lines[std::mem::replace(&mut self.seen[host], lines.len())..];
        let pause_ms = recent.iter().map(|(_, ms)| *ms).max().unwrap_or_default();
        Ok((lines.last().context("no line")?.0, f64::from(pause_ms) / 1000.0))
    }

    /// Each host sees all synced lines of the other, and cannot take its lock. Returns the longest pause of each.
    fn check(&mut self) -> anyhow::Result<[f64; 2]> {
        let progress = [self.progress(0)?, self.progress(1)?];
        self.on_both(|host| {
            let file = format!("{SHARE}/host{}", 1 - host);
            let (synced, _) = progress[1 - host];
            format!(
                "seq {synced} >/run/synced && head -n {synced} {file} | cmp /run/synced || exit
                flock --nonblock --conflict-exit-code 9 3 3>>{file}; [ $? = 9 ] || {{ echo the lock is lost; exit 1; }}"
            )
        })?;
        Ok(progress.map(|(_, pause)| pause))
    }

    fn power_on(&mut self, number: usize) -> anyhow::Result<()> {
        let host = &mut self.hosts[number];
        host.machine = boot(host.system, host.kernel, host.folder, number)?;
        Ok(())
    }
}
