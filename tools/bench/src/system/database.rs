//! PostgreSQL on ext4 on a target's volume, and `pgbench` against it.
//!
//! Every target gets the same block device: a loop device on the FUSE holder, which sends no flushes. All of them answer a write when
//! it is durable.

use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use sdc_nbd::attach::links::Links;
use sdc_nbd::attach::{AttachConfig, Attacher, Mechanism, VolumeSpec, WriteCache};
use tokio::runtime::Runtime;

use super::cell::Cell;
use super::job::Outcome;
use super::program::{Program, answer};
use super::served::wait;

/// PostgreSQL refuses to run as root.
const NOBODY: u32 = 65534;
/// Bytes of the volume for each unit of `pgbench`'s scale, which takes 16 MiB and its log.
const BYTES_PER_SCALE: u64 = 100 << 20;
/// Room for the system tables and the log of the smallest database.
pub const VOLUME_BYTES_MIN: u64 = 256 << 20;

/// The folder of the newest PostgreSQL's programs, as Debian installs them.
pub fn programs() -> Option<PathBuf> {
    let versions = std::fs::read_dir("/usr/lib/postgresql").ok()?.flatten().map(|entry| entry.path().join("bin"));
    versions.filter(|folder| folder.join("postgres").is_file() && folder.join("pgbench").is_file()).max()
}

/// A running database. Its fields are dropped in this order.
pub struct Database {
    _server: Program,
    mount: Mount,
    programs: PathBuf,
}

/// A file system on an NBD export.
struct Mount {
    runtime: Runtime,
    attacher: Attacher,
    name: String,
    /// Outside of the benchmark's folder, which only root may enter.
    point: PathBuf,
    is_mounted: bool,
}

/// The export and the socket of an NBD URI, if that is a unix socket. The benchmark's programs run in `folder`.
pub fn unix_export(uri: &str, folder: &Path) -> Option<(String, PathBuf)> {
    let (export, socket) = uri.strip_prefix("nbd+unix:///")?.split_once("?socket=")?;
    Some((export.to_owned(), folder.join(socket.strip_prefix("/proc/self/cwd/").unwrap_or(socket))))
}

impl Mount {
    fn new(
        name: &str,
        (export, socket): (String, PathBuf),
        size_bytes: u64,
        holder: &Path,
        folder: &Path,
    ) -> anyhow::Result<Self> {
        let run_dir = folder.join(format!("{name}.attach"));
        let links = Links { by_name: run_dir.join("by-name"), by_id: run_dir.join("by-id"), system: 0 };
        let holder = vec![holder.into()];
        let config = AttachConfig { run_dir, socket, holder, holder_threads: 16, nbd_connections: 1, links };
        let attacher = Attacher::with_cache(config, Mechanism::FuseLoop, WriteCache::None)?;
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let volume = VolumeSpec { name: name.to_owned(), id: 1, generation: 1, export, size_bytes, read_only: false };
        let device = runtime.block_on(attacher.attach(volume))?.device;
        let point = std::env::temp_dir().join(format!("ashlar-bench-{}-{name}", std::process::id()));
        let mut mount = Self { runtime, attacher, name: name.to_owned(), point, is_mounted: false };
        std::fs::create_dir(&mount.point).with_context(|| format!("cannot create {}", mount.point.display()))?;
        let options = format!("nodiscard,lazy_itable_init=0,lazy_journal_init=0,root_owner={NOBODY}:{NOBODY}");
        answer(Command::new("mkfs.ext4").args(["-q", "-F", "-b", "4096", "-E", &options]).arg(&device))?;
        answer(Command::new("mount").arg(&device).arg(&mount.point))?;
        mount.is_mounted = true;
        Ok(mount)
    }

    fn remove(&self) -> anyhow::Result<()> {
        if self.is_mounted {
            answer(Command::new("umount").arg(&self.point))?;
        }
        self.runtime.block_on(self.attacher.detach(&self.name, false))?;
        Ok(std::fs::remove_dir(&self.point)?)
    }

    /// A program of PostgreSQL that uses the database here.
    fn command(&self, program: PathBuf) -> Command {
        let mut command = Command::new(program);
        command
            .env_clear()
            .env("PGHOST", &self.point)
            .env("PGDATABASE", "postgres")
            .env("PGDATA", self.point.join("data"));
        command.current_dir(&self.point).uid(NOBODY).gid(NOBODY);
        command
    }
}

impl Drop for Mount {
    fn drop(&mut self) {
        if let Err(error) = self.remove() {
            eprintln!("bench: {} is not removed: {error:#}", self.point.display());
        }
    }
}

impl Database {
    /// Overwrites the volume. `holder` is the program `sdc-hold`.
    pub fn start(
        name: &str,
        export: (String, PathBuf),
        size: u64,
        holder: &Path,
        folder: &Path,
    ) -> anyhow::Result<Self> {
        eprintln!("creating a database on {name}");
        let programs = programs().context("PostgreSQL is not installed")?;
        let mount = Mount::new(name, export, size, holder, folder)?;
        let command = |program: &str| mount.command(programs.join(program));
        answer(command("initdb").arg("--no-sync"))?;
        let mut server = command("postgres");
        server
            .args(["-c", "listen_addresses=", "-c", &format!("max_wal_size={}MB", size >> 22), "-k"])
            .arg(&mount.point);
        let server = Program::start(&format!("{name}-postgres"), &mut server, folder)?;
        let (server, ()) = wait(server, |_| Ok(command("pg_isready").output()?.status.success().then_some(())))?;
        answer(command("pgbench").args(["--initialize", "--quiet", &format!("--scale={}", size / BYTES_PER_SCALE)]))?;
        answer(command("psql").args(["--command", "checkpoint"]))?;
        Ok(Self { _server: server, mount, programs })
    }

    /// Runs the default transaction with one client for each request of the cell's depth.
    pub fn run(&self, cell: &Cell, seconds: u64, folder: &Path) -> anyhow::Result<Outcome> {
        // The log of transactions must not load the volume.
        let prefix = self.mount.point.with_extension("log");
        let mut command = self.mount.command(self.programs.join("pgbench"));
        command.args(["--no-vacuum", "--log", &format!("--client={}", cell.depth), &format!("--time={seconds}")]);
        let began = Instant::now();
        let pgbench = Program::start("pgbench", command.arg("--log-prefix").arg(&prefix), folder)?;
        let path = prefix.with_extension(format!("log.{}", pgbench.id()));
        let ended = pgbench.succeed(Duration::from_secs(seconds + 60));
        let log = std::fs::read_to_string(&path).and_then(|log| std::fs::remove_file(&path).map(|()| log));
        ended?;
        let log = log.with_context(|| format!("cannot read {}", path.display()))?;
        Outcome::of_latencies(latencies(&log)?, 0, began.elapsed(), 0)
    }
}

/// The third column of `pgbench --log` is a transaction's time in microseconds.
fn latencies(log: &str) -> anyhow::Result<Vec<Duration>> {
    let micros = |line: &str| line.split(' ').nth(2)?.parse().ok().map(Duration::from_micros);
    let all: Vec<Duration> = log.lines().map_while(micros).collect();
    ensure!(all.len() == log.lines().count(), "a transaction of pgbench has failed");
    Ok(all)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failed_transaction_fails_the_turn() {
        let log = "0 1 2500 0 1700000000 5\n1 1 40 0 1700000000 9\n";
        assert_eq!(latencies(log).unwrap(), [2500, 40].map(Duration::from_micros));
        assert!(latencies("0 1 failed 0 1700000000 5\n").is_err());
    }

    #[test]
    fn only_exports_on_unix_sockets_get_a_database() {
        let of = |uri| unix_export(uri, Path::new("/b"));
        assert_eq!(of("nbd+unix:///v?socket=/run/s"), Some(("v".to_owned(), "/run/s".into())));
        assert_eq!(of("nbd+unix:///?socket=/proc/self/cwd/s"), Some((String::new(), "/b/s".into())));
        assert_eq!(of("nbd://127.0.0.1/v"), None);
    }
}
