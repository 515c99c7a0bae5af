//! One system at a time on this machine: two would measure each other.
//!
//! Whoever runs tests that measure no time may have them beside each other: with `ASHLAR_TURN=shared` in the environment a
//! turn is shared with others of that kind, and with nobody else.

use std::fs::File;

use anyhow::Context;
use rustix::fs::{FlockOperation, flock};

/// The right to run a system; given back when it is dropped, or when the process ends.
pub struct Turn {
    _file: File,
}

/// True if other systems may run beside this one, so that measured times mean little.
pub fn is_shared() -> bool {
    std::env::var_os("ASHLAR_TURN").is_some_and(|kind| kind == "shared")
}

impl Turn {
    /// Waits until nobody else of this machine has it. Locks of one process exclude each other too, because each opens
    /// the file anew.
    pub fn take() -> anyhow::Result<Self> {
        let kind = if is_shared() { FlockOperation::LockShared } else { FlockOperation::LockExclusive };
        Self::lock("ashlar-cluster.lock", kind)
    }

    /// The right to use what a machine has once, such as the path of a stored system. To be taken before a turn, so that nobody
    /// who has one waits for it.
    pub(crate) fn take_names() -> anyhow::Result<Self> {
        Self::lock("ashlar-cluster-names.lock", FlockOperation::LockExclusive)
    }

    fn lock(name: &str, kind: FlockOperation) -> anyhow::Result<Self> {
        let path = std::env::temp_dir().join(name);
        let file = File::options().create(true).append(true).open(&path);
        let file = file.with_context(|| format!("cannot open {}", path.display()))?;
        flock(&file, kind).with_context(|| format!("cannot lock {}", path.display()))?;
        Ok(Self { _file: file })
    }
}
