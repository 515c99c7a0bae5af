//! The second process of a mount. It mounts the file system, and unmounts it when the command ends, even by `kill -9`.
//!
//! The command answers the reads of the device, so it must not wait for them itself: see [`sdc_nbd::scratch`]. This process has the
//! served file as its standard input, and a socket to the command as its standard output. It sends a [`Report`] on each line.

use std::fs::File;
use std::io::Write;
use std::os::fd::{AsFd, OwnedFd};
use std::process::{ExitCode, Stdio};

use anyhow::{Context, bail, ensure};
use rustix::event::{PollFd, PollFlags, poll};
use rustix::io::{Errno, retry_on_intr};
use rustix::mount::{MountFlags, mount};
use sdc_nbd::attach::{AttachError, users};
use sdc_nbd::scratch::Device;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader, Lines};
use tokio::net::UnixStream;
use tokio::process::{Child, Command};
use tokio::signal::unix::{SignalKind, signal};

use super::layout::{FileSystem, Kind};
use super::table;

/// The first argument of the process.
pub const VERB: &str = "hold-mount";

/// Its second argument.
#[derive(Serialize, Deserialize)]
pub struct Order {
    pub file_system: FileSystem,
    pub directory: String,
}

#[derive(Serialize, Deserialize)]
enum Report {
    Mounted,
    /// With the device, if a program still has files open.
    Unmounted(Option<String>),
    Failed(String),
}

/// The process, as the command sees it.
pub struct Mounter {
    child: Child,
    reports: Lines<BufReader<UnixStream>>,
    /// Its last report, or `None` inside if it has ended without one.
    last: Option<Option<Report>>,
}

impl Mounter {
    pub fn start(file: OwnedFd, order: &Order) -> anyhow::Result<Self> {
        let (own, other) = std::os::unix::net::UnixStream::pair()?;
        own.set_nonblocking(true)?;
        let mut command = Command::new("/proc/self/exe");
        command.arg0("scli").args([VERB, &serde_json::to_string(order)?]).current_dir("/");
        // In a group of its own, it survives a signal to the group of the command.
        command.stdin(file).stdout(OwnedFd::from(other)).stderr(Stdio::null()).process_group(0);
        let child = command.spawn().context("cannot start the process that mounts")?;
        Ok(Self { child, reports: BufReader::new(UnixStream::from_std(own)?).lines(), last: None })
    }

    /// Waits for the next change: true if the file system is mounted now, false if the process has done all that it will.
    pub async fn is_mounted(&mut self) -> anyhow::Result<bool> {
        if self.last.is_none() {
            match self.reports.next_line().await?.map(|line| serde_json::from_str(&line)).transpose()? {
                Some(Report::Mounted) => return Ok(true),
                last => self.last = Some(last),
            }
        }
        Ok(false)
    }

    /// Has the file system unmounted, and the device removed. Returns the device if programs keep it in use.
    pub async fn finish(mut self) -> anyhow::Result<Option<String>> {
        if self.last.is_none() {
            self.reports.get_mut().get_mut().shutdown().await?;
        }
        while self.is_mounted().await? {}
        let status = self.child.wait().await?;
        match self.last.flatten() {
            Some(Report::Unmounted(busy)) => Ok(busy),
            Some(Report::Failed(reason)) => bail!("{reason}"),
            _ => bail!("the process that mounts has ended ({status}): unmount the directory with `umount --lazy`"),
        }
    }
}

/// The process itself. Must run inside a tokio runtime.
pub fn main(order: &str) -> ExitCode {
    let report = hold(order).map_or_else(|error| Report::Failed(format!("{error:#}")), Report::Unmounted);
    if send(&report).is_ok() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

fn send(report: &Report) -> anyhow::Result<()> {
    Ok(writeln!(std::io::stdout(), "{}", serde_json::to_string(report)?)?)
}

fn hold(order: &str) -> anyhow::Result<Option<String>> {
    // A service manager signals both processes. This one ends after the command.
    for kind in [SignalKind::interrupt(), SignalKind::terminate(), SignalKind::hangup()] {
        drop(signal(kind)?);
    }
    let Order { file_system, directory } = serde_json::from_str(order)?;
    let device = Device::attach(std::io::stdin().as_fd(), &file_system.range).context("cannot set up a loop device")?;
    let number = device.number()?;
    mount_read_only(&device, file_system.kind, &directory)?;
    let waited = send(&Report::Mounted).and_then(|()| wait_for_end(number));
    table::detach(|mount| Ok(mount.device == number))?;
    waited?;
    ensure!(!has_mount(number)?, "another mount covers {directory}: unmount both with `umount`");
    match users::claim(&device.path()) {
        Ok(_) => Ok(None),
        Err(AttachError::Busy { device, .. }) => Ok(Some(device)),
        Err(error) => Err(error.into()),
    }
}

/// The device is writable, so the kernel replays the journal.
fn mount_read_only(device: &Device, kind: Kind, directory: &str) -> anyhow::Result<()> {
    let options = match kind {
        // The file system may ask for a kernel panic at the first error.
        Kind::Ext4 => c"errors=continue",
        // Its origin may be mounted on this host.
        Kind::Xfs => c"nouuid",
    };
    let flags = MountFlags::RDONLY | MountFlags::NOSUID | MountFlags::NODEV | MountFlags::NOEXEC;
    match mount(device.path(), directory, kind.name(), flags, options) {
        Ok(()) => Ok(()),
        Err(Errno::NODEV) => bail!("the kernel of this host has no driver for {}", kind.name()),
        Err(error) => bail!("the kernel refuses its {} file system: {error}; `dmesg` has the reason", kind.name()),
    }
}

fn has_mount(device: (u32, u32)) -> anyhow::Result<bool> {
    Ok(table::read()?.iter().any(|mount| mount.device == device))
}

/// Returns when the command has closed its socket, or somebody has unmounted the file system.
fn wait_for_end(device: (u32, u32)) -> anyhow::Result<()> {
    let (changes, command) = (File::open(table::PATH)?, std::io::stdout());
    while has_mount(device)? {
        let mut watched = [PollFd::new(&command, PollFlags::IN), PollFd::new(&changes, PollFlags::PRI)];
        retry_on_intr(|| poll(&mut watched, None))?;
        if !watched[0].revents().is_empty() {
            break;
        }
    }
    Ok(())
}
