//! A periodic scan of the whole host: its devices, and the mounts of all processes. Each volume's task decides how to react.

use std::sync::Arc;
use std::time::Duration;

use sdc_api::LocalVolume;
pub use sdc_filesystem::mounts::all_mounts;

use crate::core::labels::Owner;
use crate::tools::own_mounts;
use crate::volume_task::FrontEnd;
use crate::volumes::Volumes;

/// How often.
const PERIOD: Duration = Duration::from_secs(2);

/// What a scan found.
pub struct HostSnapshot {
    /// What the data client serves; nothing where it does not answer, or does not know the map yet.
    pub volumes: Option<Vec<LocalVolume>>,
    /// The mount table of this process.
    pub own_mounts: String,
    /// The mount tables of all mount namespaces; only Docker's volumes need them.
    pub all_mounts: Vec<String>,
}

/// Scans for ever, while there is any volume.
pub async fn run<C: FrontEnd>(volumes: Arc<Volumes<C>>) {
    loop {
        tokio::time::sleep(PERIOD).await;
        if volumes.is_empty() {
            continue;
        }
        match scan(&volumes).await {
            Ok(snapshot) => volumes.share_snapshot(&Arc::new(snapshot)),
            Err(error) => tracing::warn!(%error, "cannot read the mount tables"),
        }
    }
}

async fn scan<C: FrontEnd>(volumes: &Volumes<C>) -> std::io::Result<HostSnapshot> {
    let status = volumes.context().host().status().await.ok();
    let connected = status.filter(|status| status.systems.iter().any(|system| system.connected));
    let others = || if C::OWNER == Owner::Docker { all_mounts() } else { Ok(Vec::new()) };
    let tables = tokio::task::spawn_blocking(move || Ok::<_, std::io::Error>((own_mounts()?, others()?)));
    let (own_mounts, all_mounts) = tables.await.map_err(std::io::Error::other)??;
    Ok(HostSnapshot { volumes: connected.map(|status| status.volumes), own_mounts, all_mounts })
}
