//! Errors of making, changing and removing devices.

use std::io;
use std::path::PathBuf;

use crate::client::ClientError;

/// Why a device could not be made, changed or removed.
#[derive(Debug, thiserror::Error)]
pub enum AttachError {
    /// This host has neither.
    #[error(
        "this host cannot attach block devices: its kernel has no nbd (load it with `modprobe nbd`; \
         on Debian it is in the package linux-image-{release}) and {missing} is missing for the \
         fallback"
    )]
    NoMechanism {
        /// Running kernel.
        release: String,
        /// What the fallback lacks.
        missing: &'static str,
    },
    /// Somebody uses the device.
    #[error("{}", busy(device, users))]
    Busy {
        device: String,
        /// Its users, as readable text. Empty if only the kernel holds it.
        users: String,
    },
    /// Another call has been working on that volume for long.
    #[error("another operation on volume {0} is in progress")]
    InProgress(String),
    /// Not attached here.
    #[error("volume {0} is not attached")]
    NotAttached(String),
    /// The name cannot be that of a volume.
    #[error(
        "{0:?} is not a valid device name: it must not be empty, contain control characters or be too \
         long for a file name"
    )]
    InvalidName(String),
    /// A size the device cannot have.
    #[error("a device of {0} bytes is not possible: the size must be a positive multiple of 4096 and cannot shrink")]
    InvalidSize(u64),
    /// Attached already, but as something else.
    #[error("volume {0} is attached with another generation, size or access; detach it first")]
    Different(String),
    /// The device would have to stand still for the new size, and cannot.
    #[error("{0} cannot be resized yet: earlier requests are still pending")]
    Silent(String),
    /// Limits under which no device can be answered in time.
    #[error(
        "the limits of volume {name} are too low, requests time out: allow at least {requests} IOPS and {bytes} bytes per second"
    )]
    TooSlow {
        name: String,
        /// Requests per second that are enough.
        requests: u64,
        /// Bytes per second that are enough.
        bytes: u64,
    },
    /// The NBD server did not play along.
    #[error(transparent)]
    Server(#[from] ClientError),
    /// The kernel said no.
    #[error("{what}: {error}")]
    System {
        /// What was tried.
        what: String,
        /// What it said.
        error: io::Error,
    },
    /// The holder did not start.
    #[error("the holder process did not start: {0}")]
    Holder(String),
    /// A record does not read.
    #[error("the record {path} is damaged ({reason}); detach its device by hand and remove it")]
    Record { path: PathBuf, reason: &'static str },
}

pub(crate) fn failed(what: impl Into<String>) -> impl FnOnce(io::Error) -> AttachError {
    let what = what.into();
    move |error| AttachError::System { what, error }
}

fn busy(device: &str, users: &str) -> String {
    if users.is_empty() {
        format!(
            "no process has {device} open, but writes to it are probably still waiting, for example for space in a \
             full pool: see `scli status`"
        )
    } else {
        format!("{device} is in use by {users}: stop them first")
    }
}
