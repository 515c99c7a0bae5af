//! Measures the file system of the data directory, so that an alert comes before it is full.

use std::path::PathBuf;
use std::time::Duration;

use mdm_node::Event;
use tokio::sync::mpsc;

use crate::event_loop::Input;

const PAUSE: Duration = Duration::from_secs(10);

/// Runs on a thread of its own until the member stops. A file system that hangs holds up nothing else.
pub(crate) fn watch(directory: PathBuf, inbox: mpsc::Sender<Input>) -> std::io::Result<()> {
    let run = move || {
        loop {
            match rustix::fs::statvfs(&directory) {
                // Some file systems report no size.
                Ok(stats) if stats.f_blocks == 0 => return,
                Ok(stats) => {
                    let bytes = stats.f_bavail.saturating_mul(stats.f_frsize);
                    if inbox.blocking_send(Input::Event(Event::FreeSpace { bytes })).is_err() {
                        return;
                    }
                }
                Err(error) => tracing::warn!(%error, "cannot measure the free space of the data directory"),
            }
            std::thread::sleep(PAUSE);
        }
    };
    std::thread::Builder::new().name("free-space".to_owned()).spawn(run).map(drop)
}
