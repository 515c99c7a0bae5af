//! What the separate processes for [reservations](super::reservation) and [shutdowns](super::shutdown) have in common.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fs;
use std::io::{self, Read};
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread;
use std::time::Duration;

/// How long the daemon waits for such a process. It may wait for requests that only the daemon's next step ends.
pub(super) const TIMEOUT: Duration = Duration::from_secs(5);

/// How far a process is that has not failed.
pub(super) enum Started {
    /// It has printed its lines.
    Ready,
    /// It is still at work.
    Late,
}

/// Starts the holder program with this verb, and waits until it has printed an empty line within each of the time-outs.
pub(super) fn start(
    holder: &[OsString],
    verb: &'static str,
    arguments: impl IntoIterator<Item = OsString>,
    timeouts: &[Duration],
) -> io::Result<Started> {
    let [program, first @ ..] = holder else { return Err(io::Error::other("no program is configured")) };
    let mut command = Command::new(program);
    command.args(first).arg(verb).args(arguments).stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = command.spawn()?;
    let (sender, printed) = mpsc::channel();
    let lines = timeouts.len();
    thread::Builder::new().spawn(move || {
        for _ in 0..lines {
            let has_printed = child.stdout.as_mut().is_some_and(|output| output.read_exact(&mut [0]).is_ok());
            // The daemon may have stopped waiting.
            let _late = sender.send(has_printed);
        }
        match child.wait_with_output() {
            Ok(ended) if ended.status.success() => {}
            Ok(ended) => tracing::warn!(verb, %ended.status, "{}", String::from_utf8_lossy(&ended.stderr).trim()),
            Err(error) => tracing::warn!(verb, %error, "cannot wait for a helper process"),
        }
    })?;
    for timeout in timeouts {
        match printed.recv_timeout(*timeout) {
            Ok(true) => {}
            Err(RecvTimeoutError::Timeout) => return Ok(Started::Late),
            Ok(false) | Err(RecvTimeoutError::Disconnected) => {
                return Err(io::Error::other("its helper process has failed"));
            }
        }
    }
    Ok(Started::Ready)
}

/// The mount table of each mount namespace, with the folder in `/proc` of a process that is in it.
pub(super) fn mount_tables() -> io::Result<Vec<(PathBuf, String)>> {
    let mut tables = BTreeMap::new();
    for process in fs::read_dir("/proc")?.flatten().map(|entry| entry.path()) {
        // `self` would mean the helper process.
        let is_process = process.file_name().and_then(|name| name.to_str()?.parse::<u32>().ok()).is_some();
        // A process may end meanwhile.
        if is_process
            && let Ok(namespace) = fs::read_link(process.join("ns/mnt"))
            && !tables.contains_key(&namespace)
            && let Ok(table) = fs::read(process.join("mountinfo"))
        {
            tables.insert(namespace, (process, String::from_utf8_lossy(&table).into_owned()));
        }
    }
    Ok(tables.into_values().collect())
}
