//! PostgreSQL on ext4 on a target's volume, and `pgbench` against it.

use std::fs::File;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError};
use std::time::{Duration, Instant};

use anyhow::{Context, anyhow, ensure};
use rustix::fs::{Advice, fadvise};
use sdc_filesystem::labels::FileSystem;

use super::cell::Cell;
use super::job::Outcome;
use super::mount::{Mount, NOBODY};
use super::program::{Program, answer};
use super::served::wait;

/// Bytes of the volume for each unit of `pgbench`'s scale, which takes 16 MiB and its log.
const BYTES_PER_SCALE: u64 = 100 << 20;
/// Room for the system tables and the log of the smallest database.
pub const VOLUME_BYTES_MIN: u64 = 256 << 20;
/// In a cold cell, files of this size stay in the kernel's cache for no longer than that.
const EVICTED_BYTES_MIN: u64 = 2 << 20;
const EVICTION_PERIOD: Duration = Duration::from_millis(100);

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

impl Mount {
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

impl Database {
    /// Overwrites the volume. `holder` is the program `sdc-hold`.
    pub fn start(
        name: &str,
        export: (String, PathBuf),
        (size, is_cold): (u64, bool),
        holder: &Path,
        folder: &Path,
    ) -> anyhow::Result<Self> {
        eprintln!("creating a database on {name}");
        let programs = programs().context("PostgreSQL is not installed")?;
        let mount = Mount::new(name, export, (FileSystem::Ext4, size), holder, folder)?;
        let command = |program: &str| mount.command(programs.join(program));
        answer(command("initdb").arg("--no-sync"))?;
        let mut server = command("postgres");
        server
            .args(["-c", "listen_addresses=", "-c", &format!("max_wal_size={}MB", size >> 22), "-k"])
            .arg(&mount.point);
        server.args(if is_cold { &["-c", "shared_buffers=8MB"][..] } else { &[] });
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
        let (running, has_ended) = mpsc::channel::<()>();
        let ended = std::thread::scope(|scope| {
            let tables = self.mount.point.join("data/base");
            let evicting = cell.is_cold.then(|| scope.spawn(move || keep_evicted(&tables, &has_ended)));
            let ended = pgbench.succeed(Duration::from_secs(seconds + 60));
            drop(running);
            evicting.map_or(Ok(()), |thread| thread.join().map_err(|_| anyhow!("a thread has panicked"))?).and(ended)
        });
        let log = std::fs::read_to_string(&path).and_then(|log| std::fs::remove_file(&path).map(|()| log));
        ended?;
        let log = log.with_context(|| format!("cannot read {}", path.display()))?;
        Outcome::of_latencies(latencies(&log)?, 0, began.elapsed(), 0)
    }
}

/// Drops the large tables from the kernel's cache again and again, as a host would whose memory is much smaller than they are.
fn keep_evicted(tables: &Path, has_ended: &Receiver<()>) -> anyhow::Result<()> {
    let mut files = Vec::new();
    for database in std::fs::read_dir(tables)? {
        for entry in std::fs::read_dir(database?.path())? {
            let file = File::open(entry?.path())?;
            files.extend((file.metadata()?.len() >= EVICTED_BYTES_MIN).then_some(file));
        }
    }
    loop {
        files.iter().try_for_each(|file| fadvise(file, 0, None, Advice::DontNeed))?;
        if has_ended.recv_timeout(EVICTION_PERIOD) != Err(RecvTimeoutError::Timeout) {
            return Ok(());
        }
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
}
