//! What the tasks of this node's volumes work with.

use std::sync::Arc;
use std::time::Instant;

use plugin_volumes::core::labels::Owner;
use plugin_volumes::host::Host;
use plugin_volumes::store::Store;
use plugin_volumes::system::System;
use plugin_volumes::volume_task::FrontEnd;

/// The CSI driver as a front end.
pub struct Context {
    /// The metadata managers.
    pub system: Arc<System>,
    /// The data client and the mounts of this host.
    pub host: Host,
    /// Records on disk.
    pub store: Store,
    /// When the clock began.
    pub started: Instant,
}

impl FrontEnd for Context {
    const OWNER: Owner = Owner::Csi;

    fn system(&self) -> &System {
        &self.system
    }

    fn host(&self) -> &Host {
        &self.host
    }

    fn store(&self) -> &Store {
        &self.store
    }

    fn started(&self) -> Instant {
        self.started
    }

    fn container_root(&self) -> (u32, u32) {
        (0, 0)
    }
}
