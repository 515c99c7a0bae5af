//! Device setup: queue limits and the partition scan.
//!
//! Both may wait for requests on the device itself, which need a running data client. So a separate process does the setup: a
//! data client that is killed meanwhile can still exit, and the next one can start.

use std::ffi::OsString;
use std::fs::{self, File};
use std::io;
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::mpsc::{self, Receiver, RecvTimeoutError};
use std::thread;
use std::time::Duration;

use super::{AttachError, failed, loop_device};

/// First argument of the process apart, as holders of earlier releases know it.
pub(crate) const VERB: &str = "settle";
/// How long a device is kept back for this. After that it goes on beside its use.
const TIMEOUT: Duration = Duration::from_secs(5);

/// A bound of a device's queue: its file in `/sys/block/DEVICE/queue`, and the value.
pub(super) type Bound = (&'static str, u64);

/// Sets the queue limits, then has the kernel read the partition table. Failures are only logged: the device works without either.
pub(super) fn set_up(holder: &[OsString], device: &Path, bounds: &[Bound]) {
    match begin_set_up(holder, device, bounds).map(|end| end.recv_timeout(TIMEOUT)) {
        Ok(Err(RecvTimeoutError::Timeout)) => {
            tracing::info!(device = %device.display(), "the partitions of the device will appear as soon as the volume answers");
        }
        Ok(_) => {}
        Err(error) => {
            tracing::warn!(device = %device.display(), %error, "cannot read the partition table of the device or set its queue limits");
        }
    }
}

/// The same without waiting. The channel closes at the end.
pub(super) fn begin_set_up(holder: &[OsString], device: &Path, bounds: &[Bound]) -> Result<Receiver<()>, AttachError> {
    let [program, first @ ..] = holder else {
        return Err(AttachError::Holder("no program is configured".to_owned()));
    };
    let mut command = Command::new(program);
    command.args(first).arg(VERB).arg(device);
    command.args(bounds.iter().map(|(name, value)| format!("{name}={value}")));
    command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::piped());
    let child = command.spawn().map_err(failed(format!("cannot run {}", program.to_string_lossy())))?;
    let (ended, end) = mpsc::channel::<()>();
    let name = device.display().to_string();
    let wait = move || {
        match child.wait_with_output() {
            Ok(output) if output.status.success() => {}
            Ok(output) => tracing::warn!(device = name, "{}", String::from_utf8_lossy(&output.stderr).trim()),
            Err(error) => {
                tracing::warn!(device = name, %error, "the block device is attached, but its partitions and queue limits may not be set up")
            }
        }
        drop(ended);
    };
    thread::Builder::new().spawn(wait).map_err(failed("cannot start a thread"))?;
    Ok(end)
}

/// The process apart: `DEVICE [NAME=VALUE]...`.
pub(crate) fn main(arguments: &[OsString]) -> io::Result<()> {
    let usage = || io::Error::other("usage: sdc-hold settle DEVICE [NAME=VALUE]...");
    let [device, bounds @ ..] = arguments else { return Err(usage()) };
    let device = Path::new(device);
    let queue = Path::new("/sys/block").join(device.file_name().ok_or_else(usage)?).join("queue");
    let mut problem = None;
    for bound in bounds {
        let (name, value) = bound.to_str().and_then(|bound| bound.split_once('=')).ok_or_else(usage)?;
        let file = queue.join(name);
        // The kernel stops the queue even for a value that it has.
        let set = |now: String| if now.trim() == value { Ok(()) } else { fs::write(&file, value) };
        if let Err(error) = fs::read_to_string(&file).and_then(set) {
            problem = Some(io::Error::other(format!("cannot set {name} to {value}: {error}")));
        }
    }
    let open = File::open(device)?; // An nbd device is looked through when it is opened.
    if loop_device::is_one(device) {
        loop_device::show_partitions(&open)?;
    }
    problem.map_or(Ok(()), Err)
}
