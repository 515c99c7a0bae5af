//! What the tasks of Docker's volumes work with.

use std::time::Instant;

use mdm_api::epoch::Nanos;
use plugin_volumes::core::labels::Owner;
use plugin_volumes::volume_task::FrontEnd;
pub use plugin_volumes::volume_task::{Command, Result};

use crate::host::Host;
use crate::memory::Memory;
use crate::restart::Restarts;
use crate::store::Store;
use crate::system::System;

/// The task of one volume.
pub type VolumeTask = plugin_volumes::volume_task::VolumeTask<TaskContext>;

/// What the tasks of all volumes work with.
pub struct TaskContext {
    /// The metadata managers.
    pub system: System,
    /// The data client and the mounts of this host.
    pub host: Host,
    /// Records on disk.
    pub store: Store,
    /// What was seen last of all volumes.
    pub memory: Memory,
    /// Containers that could not start without their volumes.
    pub restarts: Restarts,
    /// When the clock began.
    pub started: Instant,
}

impl TaskContext {
    /// The time.
    pub fn now(&self) -> Nanos {
        FrontEnd::now(self)
    }
}

impl FrontEnd for TaskContext {
    const OWNER: Owner = Owner::Docker;

    fn system(&self) -> &System {
        &self.system
    }

    fn host(&self) -> &plugin_volumes::host::Host {
        &self.host
    }

    fn store(&self) -> &Store {
        &self.store
    }

    fn started(&self) -> Instant {
        self.started
    }

    fn container_root(&self) -> (u32, u32) {
        self.host.container_root()
    }
}
