//! This host, with the Docker Engine that uses its volumes.

use std::ops::Deref;
use std::path::PathBuf;
use std::sync::atomic::{AtomicI32, Ordering};

pub use plugin_volumes::host::device_of;

use crate::engine::{self, Process};

/// The data client of this host, and its engine.
pub struct Host {
    client: plugin_volumes::host::Host,
    /// The process of the engine that asked for a mount last.
    engine: AtomicI32,
}

impl Host {
    /// `mounts`: where volumes are mounted.
    pub fn new(socket: PathBuf, mounts: PathBuf) -> Self {
        Self { client: plugin_volumes::host::Host::new(socket, mounts), engine: AtomicI32::new(0) }
    }

    /// An engine asks for a mount.
    pub fn serve_engine(&self, pid: i32) {
        self.engine.store(pid, Ordering::Relaxed);
    }

    /// The engine that asked for a mount last, if it lives.
    pub fn engine(&self) -> Option<Process> {
        Process::of(self.engine.load(Ordering::Relaxed))
    }

    /// Whom the root of this host's containers is.
    pub fn container_root(&self) -> (u32, u32) {
        engine::container_root(self.engine.load(Ordering::Relaxed)).unwrap_or((0, 0))
    }
}

impl Deref for Host {
    type Target = plugin_volumes::host::Host;

    fn deref(&self) -> &Self::Target {
        &self.client
    }
}
