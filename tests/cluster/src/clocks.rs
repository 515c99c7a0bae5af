//! Clocks of hosts that are wrong. Each daemon of a system has a clock of its own, which is set while it runs.
//!
//! `faketime` stands between the programs and the kernel's clock. As on a host whose date is changed, monotonic clocks go on, and so
//! does the clock of the directory where files are kept.

use std::io::{Read, Write};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use anyhow::Context;

use crate::system::System;

/// The clocks of a system's daemons, by the names of their nodes.
pub struct Clocks<'a> {
    system: &'a System,
    library: PathBuf,
    folder: tempfile::TempDir,
    memory_owner: Child,
}

/// Starts a process that owns the shared memory of `faketime`, until its input is closed.
///
/// Otherwise `dev start` owns it, and removes it when it ends. A daemon that is just opening it then dies of SIGBUS.
fn start_memory_owner(library: &Path) -> anyhow::Result<Child> {
    let mut command = Command::new("cat");
    command.env("LD_PRELOAD", library).stdin(Stdio::piped()).stdout(Stdio::piped());
    let mut child = command.spawn().context("cannot start cat")?;
    // The memory exists once it answers.
    child.stdin.as_mut().context("its input is a pipe")?.write_all(b"\n")?;
    child.stdout.as_mut().context("its output is a pipe")?.read_exact(&mut [0])?;
    Ok(child)
}

impl<'a> Clocks<'a> {
    /// Clocks for daemons that do not run. Set each before its daemon starts. The name `all` is one clock for all.
    pub fn of_stopped(system: &'a System) -> anyhow::Result<Self> {
        let mut folders = std::fs::read_dir("/usr/lib").context("cannot read /usr/lib")?.flatten();
        let library = folders.find_map(|folder| {
            let library = folder.path().join("faketime/libfaketimeMT.so.1");
            library.exists().then_some(library)
        });
        let library = library.context("faketime is not installed")?;
        let folder = tempfile::tempdir().context("cannot make a directory")?;
        Ok(Self { system, memory_owner: start_memory_owner(&library)?, library, folder })
    }

    /// Starts all daemons anew with clocks that can be set. At first they are right.
    pub fn of(system: &'a System) -> anyhow::Result<Self> {
        let clocks = Self::of_stopped(system)?;
        let nodes: Vec<String> = system.processes()?.into_iter().map(|(name, _)| name).collect();
        clocks.set(&nodes.iter().map(String::as_str).collect::<Vec<_>>(), 0)?;
        for node in &nodes {
            system.stop(node)?;
            clocks.start(node)?;
        }
        Ok(clocks)
    }

    /// Sets clocks to so many days after the right time, or before it.
    pub fn set(&self, nodes: &[&str], days: i32) -> anyhow::Result<()> {
        for node in nodes {
            // In one step: it is read all the time.
            let (file, next) = (self.file(node), self.folder.path().join("next"));
            std::fs::write(&next, format!("{days:+}d\n")).and_then(|()| std::fs::rename(&next, &file))?;
        }
        Ok(())
    }

    /// Starts a daemon that has ended, with its own clock.
    pub fn start(&self, node: &str) -> anyhow::Result<()> {
        let mut command = self.system.dev_command(&["start", node])?;
        crate::shell::run(self.on(node, &mut command)).map(drop)
    }

    /// Has a program go by the clock of a node.
    pub fn on<'c>(&self, node: &str, command: &'c mut Command) -> &'c mut Command {
        command.env("LD_PRELOAD", &self.library).env("FAKETIME_TIMESTAMP_FILE", self.file(node));
        command.env("FAKETIME_SHARED", format!("/faketime_sem_{0} /faketime_shm_{0}", self.memory_owner.id()));
        // It is read each time; monotonic clocks and times of files are left as they are.
        command.envs(["FAKETIME_NO_CACHE", "FAKETIME_DONT_FAKE_MONOTONIC", "NO_FAKE_STAT"].map(|name| (name, "1")))
    }

    fn file(&self, node: &str) -> PathBuf {
        Path::join(self.folder.path(), node)
    }
}
