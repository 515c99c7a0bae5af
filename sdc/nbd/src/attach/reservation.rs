//! Reservations of device numbers.
//!
//! A container gets a raw volume as a bind mount of its device file, and that file names only a number. The kernel gives the number to
//! the next device as soon as nobody has the old one open. So if such a mount exists when a device is removed, a separate process keeps
//! the dead device open until the last of these mounts is gone. The process outlives the daemon.

use std::ffi::OsString;
use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::thread;
use std::time::Duration;

use sdc_api::mounts::{DeviceNumber, entries};

use super::helper;

/// First argument of the process.
pub(crate) const VERB: &str = "reserve";
/// Pause between two scans of the mount tables.
const PAUSE: Duration = Duration::from_secs(1);

/// A device file, as mount tables name it.
struct DeviceFile {
    /// The number of the file system that it is in.
    file_system: DeviceNumber,
    name: String,
}

impl DeviceFile {
    fn of(device: &Path) -> io::Result<Self> {
        let number = fs::metadata(device)?.dev();
        let name = device.file_name().unwrap_or_default().to_string_lossy().into_owned();
        Ok(Self { file_system: (libc::major(number), libc::minor(number)), name })
    }

    /// True if a mount table has a bind mount of this file, or of the file of a partition.
    fn is_in(&self, mountinfo: &str) -> bool {
        entries(mountinfo).any(|entry| {
            let file = entry.root.trim_end_matches("//deleted").rsplit('/').next().unwrap_or_default();
            let is_own = file.strip_prefix(&self.name).is_some_and(|rest| rest.is_empty() || rest.starts_with('p'));
            is_own && entry.mount.device == self.file_system
        })
    }

    /// True if any mount namespace has one.
    fn is_mounted(&self) -> io::Result<bool> {
        Ok(helper::mount_tables()?.iter().any(|(_, table)| self.is_in(table)))
    }
}

/// Reserves the number of a device that is about to be removed, if its file is mounted somewhere. True if the device is then held open.
/// A failure is only logged: the device must go in any case.
pub(super) fn reserve(holder: &[OsString], device: &Path) -> bool {
    start(holder, device).unwrap_or_else(|error| {
        tracing::error!(
            device = %device.display(), %error,
            "cannot reserve the device's number: stop the containers that have this device, or they may reach another volume through it"
        );
        false
    })
}

fn start(holder: &[OsString], device: &Path) -> io::Result<bool> {
    if !DeviceFile::of(device)?.is_mounted()? {
        return Ok(false);
    }
    // Opening the device may wait for requests that only the detach ends.
    helper::start(holder, VERB, [device.into()], &[helper::TIMEOUT]).map(|_| true)
}

/// The process: `DEVICE`. It prints an empty line when it has opened the device.
pub(crate) fn main(arguments: &[OsString]) -> io::Result<()> {
    let [device] = arguments else { return Err(io::Error::other("usage: sdc-hold reserve DEVICE")) };
    rustix::process::setsid()?;
    let (file, _open) = (DeviceFile::of(Path::new(device))?, File::open(device)?);
    std::env::set_current_dir("/")?;
    // The reservation is needed even if the daemon has ended and reads nothing.
    let _unread = writeln!(io::stdout());
    while file.is_mounted()? {
        thread::sleep(PAUSE);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_bind_mounts_of_the_device_file_reserve_its_number() {
        let file = DeviceFile { file_system: (0, 5), name: "nbd1".to_owned() };
        let has = |mount: &str| file.is_in(&format!("36 35 {mount} /pods/a rw - devtmpfs udev rw\n"));
        assert!(has("0:5 /nbd1") && has("0:5 /nbd1p2") && has("0:5 /nbd1//deleted"));
        assert!(!has("0:5 /") && !has("0:5 /nbd10") && !has("8:1 /nbd1") && !has("43:16 /"));
    }
}
