//! A host that is a data server of the system outside, with emulated NVMe disks and the real `smartctl`.

use std::io::Write;
use std::os::unix::net::UnixStream;
use std::path::Path;

use anyhow::{Context, ensure};
use cluster::blocks::Writer;
use cluster::shell::wait_until;
use cluster::system::{Options, System, with_system};
use serde_json::Value;

use super::{Host, Story, TIMEOUT, on_kernel};
use crate::machine::Machine;
use crate::network::Tap;

/// The serial numbers of the disks.
const DISKS: [&str; 3] = ["data", "bulk", "flash"];

const STORIES: [Story; 4] = [
    ("a data server joins with an NVMe disk, and its timer reports the disk's health", join),
    ("the disk's warnings of heat and of its end become different alerts", warnings),
    ("the disk is removed and returns under writes", removal),
    ("a device can be an LVM volume with a flash cache, as the manual says", flash_cache),
];

/// Goes through the stories on one kernel.
pub fn run(kernel: &Path, disk: &Path) -> anyhow::Result<()> {
    let volumes = vec!["demo:32MiB"];
    let options =
        Options { mdm: 1, sds: 2, devices: 1, device_size: "512MiB", volumes, isolate: true, ..Options::default() };
    with_system(&options, |system| on_kernel(system, kernel, disk, &STORIES, boot))
}

fn boot(system: &System, kernel: &Path, folder: &Path) -> anyhow::Result<Machine> {
    let mut options = vec!["-monitor".to_owned(), format!("unix:{},server,nowait", folder.join("monitor").display())];
    for name in DISKS {
        let file = folder.join(name);
        std::fs::File::create(&file)?.set_len(if name == "flash" { 128 << 20 } else { 512 << 20 })?;
        options.extend([
            "-drive".to_owned(),
            format!("file={},if=none,id={name}-file,format=raw,cache=unsafe", file.display()),
        ]);
        options.extend(["-device".to_owned(), format!("nvme,id={name},serial={name},drive={name}-file")]);
    }
    Machine::boot_with(
        kernel,
        &folder.join("initrd"),
        folder,
        Tap::create(system)?,
        Some(&folder.join("disk")),
        &options,
    )
}

fn path(name: &str) -> String {
    format!("/dev/disk/by-id/nvme-QEMU_NVMe_Ctrl_{name}")
}

fn wait_for_device(system: &System, name: &str, what: &str, holds: impl Fn(&Value) -> bool) -> anyhow::Result<()> {
    wait_until(what, TIMEOUT, || {
        Ok(holds(&serde_json::from_str(&system.scli(&["-o", "json", "device", "show", name])?)?))
    })
}

fn join(host: &mut Host<'_>) -> anyhow::Result<String> {
    let own = host.run("sed -n \"s/.*own=\\([^ ]*\\).*/\\1/p\" /proc/cmdline")?;
    host.system.scli(&["sds", "add", "--name", "guest", "--address", &format!("{own}:7072")])?;
    let token = host.system.scli(&["system", "join-token"])?;
    let token = token.lines().last().context("no token")?.trim();
    host.run(&format!(
        "set -e
        systemctl start sysinit.target
        udevadm trigger --settle --subsystem-match=block
        ip address add {own}/24 dev eth1
        ip link set eth1 up
        printf \"name = \\\"guest\\\"\\ndata_directory = \\\"/var/lib/ashlar/sds\\\"\\nlisten = \\\"{own}:7072\\\"\\n\" >/etc/ashlar/sds.toml
        sds join --config /etc/ashlar/sds.toml --token {token}
        systemctl start ashlar-sds"
    ))?;
    wait_until("it is connected", TIMEOUT, || {
        let sds: Value = serde_json::from_str(&host.system.scli(&["-o", "json", "sds", "show", "guest"])?)?;
        Ok(sds["connected"] == true)
    })?;
    host.system.scli(&["device", "add", "--sds", "guest", "--name", "nvme", "--path", &path("data")])?;
    wait_for_device(host.system, "nvme", "its health is known", |device| {
        device["health"] == "good" && device["media"] == "ssd" && device["temperature_c"] == 50
    })?;
    host.run("sds health").map(|lines| lines.replace('\n', ", "))
}

fn warnings(host: &mut Host<'_>) -> anyhow::Result<String> {
    let mut monitor = UnixStream::connect(host.folder.join("monitor"))?;
    for (warning, expected) in [(2, &["device_hot"][..]), (1, &["device_failing"]), (0, &[])] {
        writeln!(monitor, "qom-set /machine/peripheral/data smart_critical_warning {warning}")?;
        wait_until(&format!("the alerts are {expected:?}"), TIMEOUT, || {
            host.run("systemctl reset-failed; systemctl start ashlar-sds-health")?;
            let alerts: Vec<Value> = serde_json::from_str(&host.system.scli(&["-o", "json", "alert", "list"])?)?;
            let codes = alerts.iter().filter_map(|alert| alert["code"].as_str());
            Ok(codes.filter(|code| ["device_hot", "device_failing"].contains(code)).eq(expected.iter().copied()))
        })?;
    }
    Ok("hot, failing, good".to_owned())
}

/// Runs under a verified load, which must go on after it.
fn under_writes(system: &System, work: impl FnOnce() -> anyhow::Result<()>) -> anyhow::Result<String> {
    let writer = Writer::start(&system.nbd("demo")?, 64)?;
    work()?;
    let before = writer.rounds();
    wait_until("writes go on", TIMEOUT, || Ok(writer.rounds() > before + 1))?;
    let expected = writer.finish()?;
    ensure!(!expected.has_failed(), "a write failed");
    expected.check(&system.nbd("demo")?)?;
    Ok(format!("{} writes", expected.answered()))
}

fn has_data(device: &Value) -> bool {
    device["state"] == "normal" && device["used_bytes"].as_u64() > Some(0)
}

fn removal(host: &mut Host<'_>) -> anyhow::Result<String> {
    let system = host.system;
    under_writes(system, || {
        wait_for_device(system, "nvme", "it has data", has_data)?;
        host.run(&format!("echo 1 >/sys/block/$(basename $(realpath {}))/device/device/remove", path("data")))?;
        wait_for_device(system, "nvme", "it has failed", |device| device["state"] == "failed")?;
        host.run(&format!(
            "echo 1 >/sys/bus/pci/rescan; until [ -b {} ]; do sleep 1; done; udevadm settle",
            path("data")
        ))?;
        system.scli(&["device", "clear-error", "nvme"])?;
        wait_for_device(system, "nvme", "it has data again", has_data)
    })
}

fn flash_cache(host: &mut Host<'_>) -> anyhow::Result<String> {
    let manual = include_str!("../../../../docs/guides/use-hard-disks.md");
    let commands =
        manual.lines().filter(|line| ["vgcreate", "lvcreate", "lvconvert"].iter().any(|name| line.starts_with(name)));
    let script = commands
        .collect::<Vec<_>>()
        .join("\n")
        .replace("/dev/sdb", &path("bulk"))
        .replace("/dev/nvme0n1p1", &path("flash"));
    host.run(&format!("set -e\n{script}"))?;
    let system = host.system;
    let writes = under_writes(system, || {
        system.scli(&["device", "add", "--sds", "guest", "--name", "cached", "--path", "/dev/bulk1/data"])?;
        wait_for_device(system, "cached", "it has data", has_data)
    })?;
    let blocks: u64 = host.run("lvs --noheadings --options cache_used_blocks bulk1/data")?.trim().parse()?;
    ensure!(blocks > 0, "the cache is not used");
    Ok(format!("{writes}, {blocks} blocks in the cache"))
}
