//! Makes this driver known to each engine that starts. Swarm gives no task to a node whose engine has not loaded it.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Context;

use crate::engine::{Engine, Process};

const PAUSE: Duration = Duration::from_secs(2);
/// The longest pause after failures. An engine may never load a driver whose socket is in another place.
const PAUSE_MAX: Duration = Duration::from_secs(30);

/// Has this engine load the driver at this socket.
pub(crate) async fn announce(engine: Process, socket: &Path) -> anyhow::Result<()> {
    let driver = socket.file_stem().unwrap_or_default().to_string_lossy();
    let engine = Engine::find(engine).await?.context("the Docker Engine has no unix socket")?;
    engine.load_driver(&driver).await
}

/// Watches the engines of this host, for ever.
pub(crate) async fn run(socket: PathBuf) {
    let mut pause = PAUSE;
    loop {
        let engines = Process::all_at(&socket);
        let mut has_failed = false;
        for engine in &engines {
            if let Err(error) = announce(*engine, &socket).await {
                tracing::debug!(%error, "the Docker Engine has not loaded the driver; trying again");
                has_failed = true;
            }
        }
        pause = if has_failed { PAUSE_MAX.min(pause + PAUSE) } else { PAUSE };
        tokio::time::sleep(pause).await;
        // A search reads all processes, so it waits until an engine has ended.
        while !has_failed && !engines.is_empty() && engines.iter().all(|engine| engine.is_alive()) {
            tokio::time::sleep(PAUSE).await;
        }
    }
}
