//! A running mount command, and the check that it has left nothing.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, ensure};
use cluster::running::Running;
use cluster::shell;
use rustix::process::Signal;
use sdc_api::mounts::{Mount, parse};

use crate::images::LETTER;

const TIMEOUT: Duration = Duration::from_secs(60);

pub struct Mounted {
    pub command: Running,
    pub point: PathBuf,
    /// The file in which the kernel numbers the uses of the loop device, and the number of this use.
    device: (PathBuf, String),
}

pub fn mount_at(point: &Path) -> anyhow::Result<Option<Mount>> {
    Ok(parse(&fs::read_to_string("/proc/self/mountinfo")?).find(|mount| Path::new(&mount.point) == point))
}

pub fn child_of(command: &Running) -> anyhow::Result<u32> {
    Ok(shell::succeed("pgrep", &["--parent", &command.pid().to_string()])?.trim().parse()?)
}

impl Mounted {
    /// Runs the command with the directory as its last argument, and waits until the files are there.
    pub fn start(command: &mut Command, point: &Path) -> anyhow::Result<Self> {
        fs::create_dir_all(point)?;
        let mut command = Running::start(command.arg(point))?;
        command.wait_for("Mounted ")?;
        let source = mount_at(point)?.context("nothing is mounted")?.source;
        let sequence = Path::new("/sys/block").join(source.trim_start_matches("/dev/")).join("diskseq");
        let device = (sequence.clone(), fs::read_to_string(sequence)?);
        Ok(Self { command, point: point.to_owned(), device })
    }

    pub fn has_letter(&self) -> anyhow::Result<()> {
        ensure!(fs::read_to_string(self.point.join("letter"))? == LETTER);
        Ok(())
    }

    /// The command, and the process that it has started.
    pub fn processes(&self) -> anyhow::Result<[u32; 2]> {
        Ok([self.command.pid(), child_of(&self.command)?])
    }

    /// Sends the signal. The command must succeed, and the directory must be free by then.
    pub fn stop(&mut self, signal: Signal) -> anyhow::Result<String> {
        self.command.signal(signal)?;
        let (status, printed) = self.command.end()?;
        ensure!(status.success() && mount_at(&self.point)?.is_none(), "{status}: {printed}");
        Ok(printed)
    }

    pub fn wait_device_gone(&self) -> anyhow::Result<()> {
        let (path, number) = &self.device;
        shell::wait_until("the loop device is gone", TIMEOUT, || Ok(fs::read_to_string(path)? != *number))
    }

    /// Ends it as with Ctrl-C, and returns what it has printed.
    pub fn finish(mut self) -> anyhow::Result<String> {
        let printed = self.stop(Signal::INT)?;
        ensure!(!printed.contains("still use"), "{printed}");
        self.wait_device_gone().map(|()| printed)
    }
}
