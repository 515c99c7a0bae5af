//! A data server with a disk that takes minutes to open. The kernel limits the reads from that disk until the test lifts the limit.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, ensure};
use cluster::nbd::Client;
use cluster::shell::{self, wait_until};
use cluster::system::{Options, System, with_system};
use serde_json::Value;

const TIMEOUT: Duration = Duration::from_secs(60);
/// Its journal has 1.5 GiB, and an opening reads all of that.
const DISK_BYTES: u64 = 48 << 30;
/// With this, the opening takes more than two minutes, and no read takes so long that the disk counts as silent.
const BYTES_PER_S: u64 = 12 << 20;

/// A loop device, and a cgroup whose processes read slowly from it. The sandbox removes the cgroup.
struct SlowDisk {
    path: String,
    /// Major and minor.
    number: String,
    cgroup: PathBuf,
}

impl SlowDisk {
    /// `None` where that is not possible.
    fn make(folder: &Path) -> anyhow::Result<Option<Self>> {
        let roots = ["/sys/fs/cgroup/blkio", "/sys/fs/cgroup"].map(Path::new);
        let controls_io = |root: &&Path| ["blkio.reset_stats", "io.stat"].iter().any(|file| root.join(file).exists());
        let (Some(root), Ok(sandbox)) = (roots.into_iter().find(controls_io), std::env::var("TEST_SANDBOX")) else {
            harness::skip("a limit on reads needs the tests' sandbox, and cgroups that control I/O");
            return Ok(None);
        };
        let cgroup = root.join(format!("{sandbox}-slow"));
        if let Err(error) = std::fs::create_dir(&cgroup) {
            harness::skip(format!("cannot create {}: {error}", cgroup.display()));
            return Ok(None);
        }
        let image = folder.join("image");
        std::fs::File::create(&image)?.set_len(DISK_BYTES)?;
        let path = shell::run(Command::new("losetup").args(["--find", "--show"]).arg(&image))?.trim().to_owned();
        let number = std::fs::read_to_string(path.replace("/dev/", "/sys/block/") + "/dev")?.trim().to_owned();
        Ok(Some(Self { path, number, cgroup }))
    }

    fn limit(&self, bytes_per_s: u64) -> anyhow::Result<()> {
        let (file, key) = if self.cgroup.join("io.max").exists() {
            ("io.max", "rbps=")
        } else {
            ("blkio.throttle.read_bps_device", "")
        };
        std::fs::write(self.cgroup.join(file), format!("{} {key}{bytes_per_s}", self.number)).context("the limit")
    }

    /// Starts the server within the cgroup.
    fn start_server(&self, system: &System) -> anyhow::Result<()> {
        let dev = system.dev_command(&["start", "sds1"])?;
        let mut command = Command::new("sh");
        command.args(["-c", "echo $$ >\"$0\" && exec \"$@\""]).arg(self.cgroup.join("cgroup.procs"));
        command.arg(dev.get_program()).args(dev.get_args()).env_remove("CARGO").env_remove("CARGO_MANIFEST_DIR");
        shell::run(&mut command).map(drop)
    }
}

impl Drop for SlowDisk {
    fn drop(&mut self) {
        if let Err(error) = shell::run(Command::new("losetup").args(["--detach", &self.path])) {
            eprintln!("{} is still attached: {error:#}", self.path);
        }
    }
}

/// `scli status` has an exit code for each state of the system.
fn status(system: &System, format: &str) -> anyhow::Result<String> {
    Ok(String::from_utf8(system.try_scli(&["-o", format, "status"])?.stdout)?)
}

fn openings(system: &System) -> anyhow::Result<Value> {
    Ok(serde_json::from_str::<Value>(&status(system, "json")?)?["opening"].take())
}

fn wait_for_progress(system: &System) -> anyhow::Result<()> {
    wait_until("only the slow disk is being opened, and its progress is shown", TIMEOUT, || {
        let openings = openings(system)?;
        let Some([only]) = openings.as_array().map(Vec::as_slice) else { return Ok(false) };
        let is_measured = only["done_percent"].as_u64() > Some(0) && only["remaining_s"].as_u64() > Some(0);
        Ok(only["name"] == "slow" && only["sds"] == "sds1" && is_measured)
    })
}

#[test]
fn a_server_shows_the_progress_of_a_slow_disk_serves_from_its_other_disk_and_stops_meanwhile() {
    if harness::skip_without_root() {
        return;
    }
    let folder = tempfile::tempdir().unwrap();
    let Some(disk) = SlowDisk::make(folder.path()).unwrap() else { return };
    let options = Options { mdm: 1, sds: 2, devices: 1, volumes: vec!["demo:32MiB"], ..Options::default() };
    let run = |system: &System| {
        system.scli(&["storage-pool", "add", "--name", "other", "--copies", "2"])?;
        let add = ["device", "add", "--sds", "sds1", "--storage-pool", "other", "--name", "slow", "--path", &disk.path];
        system.scli(&add)?;
        let (address, written) = (system.nbd("demo")?, vec![7; 32 << 20]);
        let mut client = Client::connect(&address)?;
        (0..32).try_for_each(|chunk| client.write(chunk << 20, &written[..1 << 20]))?;

        system.stop("sds1")?;
        disk.limit(BYTES_PER_S)?;
        disk.start_server(system)?;
        wait_for_progress(system)?;
        let text = status(system, "table")?;
        ensure!(text.contains("SDS sds1 is opening 1 device: ") && text.contains(" % done, about "), "{text}");

        wait_until("the other disk is in sync", TIMEOUT, || Ok(status(system, "table")?.contains("All copies")))?;
        system.kill("sds2")?;
        let mut found = vec![0; 1 << 20];
        for chunk in 0..32 {
            client.read(chunk << 20, &mut found)?;
            ensure!(found == written[..1 << 20], "chunk {chunk} has changed");
        }
        client.close()?;
        system.start("sds2")?;

        wait_for_progress(system)?;
        system.stop("sds1")?;
        let log = std::fs::read_to_string(system.directory().join("sds1.log"))?;
        let opened = log.matches(&format!("at {}: open", disk.path)).count();
        ensure!(opened == 1, "the server has stopped only after the opening:\n{log}");

        disk.start_server(system)?;
        wait_for_progress(system)?;
        disk.limit(u64::from(u32::MAX))?;
        wait_until("the slow disk is in use", TIMEOUT, || {
            let device: Value = serde_json::from_str(&system.scli(&["-o", "json", "device", "show", "slow"])?)?;
            Ok(device["state"] == "normal" && openings(system)? == Value::Array(Vec::new()))
        })?;
        system.wait_healthy(TIMEOUT).map(drop)
    };
    with_system(&options, run).unwrap();
}
