//! The targets that are measured beside each other, each with the processes that do its work.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};

use super::ashlar::System;
use super::cell::{Cell, THROUGH, cell};
use super::converged;
use super::database::Database;
use super::interrupt;
use super::job::{Extent, Outcome, Reach, arguments, file_arguments, outcome};
use super::kernel::steal_seconds;
use super::library::Library;
use super::mount::Mount;
use super::nvme::NvmeHost;
use super::processes::{Process, UsageSnapshot, tree};
use super::program::{Program, answer};
use super::scenes::WIDE_STRIDE;
use super::turn::Turn;

/// Longest that a target may go on writing when nobody asks it to.
const IDLE_WAIT_MAX: Duration = Duration::from_secs(30);

/// A target is at rest when it has had less than this written in a [`LULL`].
const IDLE_BYTES: u64 = 64 << 10;
const LULL: Duration = Duration::from_millis(300);

/// Who does the work.
pub enum Workers {
    /// The kernel alone.
    Nobody,
    /// The daemons of a system that serve one of its volumes.
    System { system: Arc<System>, volume: &'static str, daemons: Vec<Process> },
    /// Those that another target stands for, too.
    Shared(Vec<Process>),
    /// A program, and all that it has started.
    Tree(Program),
    /// The same for a peer, with its folder.
    Peer(Program, PathBuf),
}

impl Workers {
    pub fn system(&self) -> Option<&System> {
        if let Self::System { system, .. } = self { Some(system) } else { None }
    }

    /// Fails unless all copies are in sync, and a local volume is on its host. A figure with a missing copy would flatter.
    pub fn check_copies(&self) -> anyhow::Result<()> {
        match self {
            Self::System { system, volume, .. } => {
                ensure!(system.is_whole()?, "some copies are not in sync");
                ensure!(*volume != "local" || converged::is_local(system)?, "the volume has left its host");
                Ok(())
            }
            Self::Peer(_, folder) if folder.join("in-sync").exists() => {
                answer(Command::new(folder.join("in-sync")).current_dir(folder)).map(drop)
            }
            _ => Ok(()),
        }
    }

    /// `verb` is `add` or `remove`.
    pub fn snapshot(&self, verb: &str, number: u32) -> anyhow::Result<()> {
        let name = format!("s{number}");
        match self {
            Self::System { system, volume, .. } if verb == "add" => {
                system.scli(&["snapshot", verb, volume, "--name", &name])
            }
            Self::System { system, .. } => system.scli(&["snapshot", verb, &name]),
            Self::Peer(_, folder) => {
                answer(Command::new(folder.join("snapshot")).args([verb, &name]).current_dir(folder))
            }
            _ => anyhow::bail!("this target has no snapshots"),
        }
        .map(drop)
    }
}

/// Who sends the requests.
pub enum Sender {
    /// fio, to there.
    Fio(Reach),
    /// This process.
    Library(Library),
    /// This process too, over NVMe/TCP.
    Nvme(NvmeHost),
    /// `pgbench`.
    Database(Box<Database>),
    /// fio, through a file system.
    Files(Box<Mount>),
}

/// Something that keeps a volume.
pub struct Target {
    /// In results.
    pub name: String,
    /// How it was started, for people.
    pub about: String,
    pub sender: Sender,
    pub workers: Workers,
}

impl Target {
    pub fn processes(&self) -> Vec<Process> {
        match &self.workers {
            Workers::Nobody => vec![],
            Workers::System { daemons, .. } => daemons.clone(),
            Workers::Shared(processes) => processes.clone(),
            Workers::Tree(program) | Workers::Peer(program, _) => tree(program.id()),
        }
    }

    /// What they have used so far.
    pub fn usage(&self) -> UsageSnapshot {
        UsageSnapshot::at(self.processes())
    }

    /// Writes the whole volume once, so that nobody meets space that was never written.
    pub fn written_through(self, size: u64, folder: &Path) -> anyhow::Result<Self> {
        eprintln!("writing {} through", self.name);
        self.ask(&THROUGH, size, Extent::Once, folder)?;
        self.wait_until_idle()?;
        Ok(self)
    }

    /// Writes the first block of each MiB.
    pub fn written_widely(self, size: u64, folder: &Path) -> anyhow::Result<Self> {
        eprintln!("writing {} widely", self.name);
        let widely = Cell { stride: WIDE_STRIDE, ..cell("widely", "write:1020k", 4 << 10, 32) };
        self.ask(&widely, size, Extent::Requests(size / WIDE_STRIDE, 0), folder)?;
        Ok(self)
    }

    /// One turn of a cell, with what it cost.
    pub fn turn(&self, cell: &Cell, size: u64, extent: Extent, folder: &Path) -> anyhow::Result<Turn> {
        let (before, stolen) = (self.usage(), steal_seconds()?);
        let outcome = self.ask(cell, size, extent, folder)?;
        let steal = (steal_seconds()? - stolen) / outcome.seconds;
        let after = self.usage();
        let used = after.since(&before);
        // Work that was put off is a cost of these writes, and must not disturb the next turn.
        let later = if cell.writes() { self.wait_until_idle()?.since(&after) } else { vec![] };
        Ok(Turn { steal, ..Turn::of(cell, outcome, &used, &later) })
    }

    /// Has the requests sent.
    pub fn ask(&self, cell: &Cell, size: u64, extent: Extent, folder: &Path) -> anyhow::Result<Outcome> {
        let context = || format!("{} of {}", cell.name, self.name);
        let seconds = match extent {
            Extent::Seconds(seconds, _) => seconds,
            // Time limit: a target slower than 2 MiB/s counts as broken.
            Extent::Once | Extent::Requests(..) => size >> 21,
        };
        let arguments = match &self.sender {
            Sender::Fio(reach) => arguments(cell, reach, size, extent),
            Sender::Files(mount) if cell.is_cold => return mount.read_cold(cell, size).with_context(context),
            Sender::Files(mount) => file_arguments(cell, &mount.point, size, seconds),
            Sender::Library(library) => return library.run(cell, size, extent).with_context(context),
            Sender::Nvme(host) => return host.run(cell, size, extent).with_context(context),
            Sender::Database(database) => return database.run(cell, seconds, folder).with_context(context),
        };
        let mut command = Command::new("fio");
        command.args(arguments).current_dir(folder);
        let fio = Program::start("fio", &mut command, folder)?;
        fio.succeed(Duration::from_secs(seconds + 60)).and_then(|text| outcome(&text, cell)).with_context(context)
    }

    /// Waits until nothing more is written. What had been used when that began.
    pub fn wait_until_idle(&self) -> anyhow::Result<UsageSnapshot> {
        let deadline = Instant::now() + IDLE_WAIT_MAX;
        let mut last = self.usage();
        loop {
            interrupt::check()?;
            std::thread::sleep(LULL);
            let now = self.usage();
            if now.written().saturating_sub(last.written()) < IDLE_BYTES {
                return Ok(last);
            }
            if Instant::now() > deadline {
                eprintln!("bench: {} still writes after {} s", self.name, IDLE_WAIT_MAX.as_secs());
                return Ok(now);
            }
            last = now;
        }
    }
}
