//! A host whose data client runs in a container, as the chart's DaemonSet starts it. `runc` and systemd are real; no kubelet runs.

use std::path::Path;

use anyhow::{Context, ensure};
use cluster::system::{Options, with_system};

use super::{Host, Story, boot, on_kernel};

const STORIES: [Story; 5] = [
    ("a data client in a pod joins and attaches a volume by the kernel's nbd", join),
    ("its pod is deleted 20 times and killed 20 times under stamped writes", restarts),
    ("a reboot under a writing container loses nothing", reboot),
    ("after a reboot without the module nbd, the FUSE device outlives the pod too", without_nbd),
    ("a reboot with a FUSE device loses nothing either", reboot),
];

/// Goes through the stories on one kernel: the first, and those whose names contain `only`.
pub fn run(kernel: &Path, disk: &Path, only: &str) -> anyhow::Result<()> {
    let volumes = vec!["spare:64MiB"];
    let options =
        Options { mdm: 1, sds: 2, devices: 1, device_size: "1GiB", volumes, isolate: true, ..Options::default() };
    let wanted = Vec::from_iter(STORIES.into_iter().filter(|story| story.0 == STORIES[0].0 || story.0.contains(only)));
    with_system(&options, |system| on_kernel(system, kernel, disk, &wanted, boot))
}

/// A new volume of this host.
fn add_volume(host: &mut Host<'_>, name: &str, size: &str) -> anyhow::Result<()> {
    host.system.scli(&["volume", "add", "--name", name, "--size", size])?;
    host.system.scli(&["volume", "map", name, "--sdc", "guest"])?;
    host.run(&format!("until [ -b /dev/ashlar/{name} ]; do sleep 1; done")).map(drop)
}

fn join(host: &mut Host<'_>) -> anyhow::Result<String> {
    let token = host.system.scli(&["system", "join-token"])?;
    let token = token.lines().last().context("no token")?.trim();
    host.start_network()?;
    host.run(&format!(
        "set -e
        mkdir -p /var/lib/pods/join /srv/data
        echo {token} >/var/lib/pods/join/token
        pod start client"
    ))?;
    cluster::shell::wait_until("the client has joined", super::TIMEOUT, || {
        Ok(host.system.scli(&["sdc", "list"])?.contains("guest"))
    })?;
    add_volume(host, "data", "384MiB")?;
    host.run("mke2fs -q -t ext4 -b 4096 -N 4096 /dev/ashlar/data && realpath /dev/ashlar/data | grep nbd")
}

/// Stops the pod so often by each signal, while a raw volume of that name is written and verified.
fn restart_under_writes(host: &mut Host<'_>, volume: &str, rounds: u32) -> anyhow::Result<String> {
    add_volume(host, volume, "16MiB")?;
    host.run(&format!(
        "rm -f /run/stop; (guest stamp /dev/ashlar/{volume} --until /run/stop; echo status $?) >/run/load 2>&1 &"
    ))?;
    host.run("until grep -q begun /run/load; do sleep 0.3; done")?;
    for signal in (0..rounds).flat_map(|_| ["TERM", "KILL"]) {
        let read = format!("dd if=/dev/ashlar/{volume} of=/dev/null bs=4k count=1 iflag=direct");
        host.run(&format!("pod stop client {signal} && pod start client && {read}"))?;
    }
    let text = host.run("touch /run/stop; until grep -q status /run/load; do sleep 0.3; done; cat /run/load")?;
    ensure!(text.ends_with("status 0"), "{text}");
    host.heard_nothing_of("i/o error")?;
    host.system.scli(&["volume", "unmap", volume])?;
    Ok(text.replace('\n', ", "))
}

fn restarts(host: &mut Host<'_>) -> anyhow::Result<String> {
    restart_under_writes(host, "raw", 20)
}

/// The writer has unwritten data, writes all the time, and writes its last file only seconds after it was told to stop.
fn reboot(host: &mut Host<'_>) -> anyhow::Result<String> {
    host.run(
        "set -e
        mount /dev/ashlar/data /srv/data
        rm -rf /srv/data/*
        pod start writer
        until [ -s /srv/data/log ]; do sleep 0.3; done",
    )?;
    let unwritten = host.keep()?;
    // By the guest's own clock, which does not count how slowly it is emulated.
    let started: f64 = host.run("cut -d ' ' -f 1 /proc/uptime")?.parse()?;
    host.machine.end("reboot", super::TIMEOUT)?;
    let console = host.machine.console();
    let last = console.lines().rev().find_map(|line| line.strip_prefix('[')?.split_once("] reboot:"));
    let took =
        last.with_context(|| format!("the kernel did not reboot: {console}"))?.0.trim().parse::<f64>()? - started;
    // systemd kills a container after 90 s.
    ensure!(took < 90.0, "the shutdown took {took} s: {console}");
    host.machine = boot(host.system, host.kernel, host.folder)?;
    host.run(
        "set -e
        systemctl start networking
        pod start client
        until [ -b /dev/ashlar/data ]; do sleep 1; done
        mount /dev/ashlar/data /srv/data
        tail -n 1 /srv/data/log | grep -x stopped",
    )?;
    host.heard_nothing_of("ext4-fs.*(recovery|error)")?;
    host.compare_kept()?;
    host.run("umount /srv/data")?;
    Ok(format!("{unwritten} MiB were unwritten, down in {took:.1} s"))
}

/// The holder of the device must leave the pod's control group, here of version 2.
fn without_nbd(host: &mut Host<'_>) -> anyhow::Result<String> {
    host.run("rm /lib/modules/*/kernel/drivers/block/nbd.ko* && printf 'fuse\nloop\n' >/etc/modules-load.d/fuse.conf")?;
    host.again("reboot")?;
    host.run(
        "set -e
        systemctl start networking
        pod start client
        until [ -b /dev/ashlar/data ]; do sleep 1; done
        realpath /dev/ashlar/data | grep loop",
    )?;
    restart_under_writes(host, "fuse", 3)
}
