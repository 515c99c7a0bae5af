//! Runs the stores' compression tasks on other threads, so that the event loop never waits for one.

use std::rc::Rc;

use mdm_api::ids::DeviceId;
use sds_node::Event;
use sds_store::pack::PackTask;

use super::shared::Shared;

/// Tasks that run at once. Each takes a processor for a few milliseconds.
pub(super) const THREADS: usize = 2;

pub(super) async fn run(shared: Rc<Shared>, device: DeviceId, task: Box<PackTask>) {
    let Ok(_turn) = shared.packing.acquire().await else { return };
    match tokio::task::spawn_blocking(move || Box::new(task.run())).await {
        Ok(done) => shared.push(Event::Packed { device, done }),
        Err(error) => tracing::error!(%device, %error, "compression has stopped: restart this data server"),
    }
}
