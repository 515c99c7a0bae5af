//! Runs the tasks of compression and erasure coding on other threads, so that the event loop never waits for one.

use std::rc::Rc;

use mdm_api::ids::DeviceId;
use sds_node::Event;

use super::shared::Shared;

/// Tasks that run at once. Each takes a processor for a few milliseconds.
pub(super) const THREADS: usize = 2;

pub(super) async fn run(shared: Rc<Shared>, device: DeviceId, task: impl FnOnce() -> Event + Send + 'static) {
    let Ok(_turn) = shared.packing.acquire().await else { return };
    match tokio::task::spawn_blocking(task).await {
        Ok(done) => shared.push(done),
        Err(error) => tracing::error!(%device, %error, "compression or encoding has stopped: restart this data server"),
    }
}
