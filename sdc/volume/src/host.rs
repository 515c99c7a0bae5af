//! What all volumes of a process share: the link to the system, the data threads, metrics and keys.

use std::sync::Arc;

use anyhow::Context;
use mdm_api::map::ClusterMap;
use sdc_client::runtime::Cluster;

use crate::data_thread::DataThreads;
use crate::identity::Membership;
use crate::keys::Encryption;
use crate::link::{Reasons, SystemLink};
use crate::mapping::{MappedVolume, mapping_of};
use crate::metrics::Metrics;

/// One data client of a system. No other process may act as that client: opening a volume fences whoever opened it before.
pub struct Host {
    pub link: Arc<SystemLink>,
    pub threads: DataThreads,
    pub metrics: Metrics,
    pub encryption: Encryption,
}

impl Host {
    pub fn new(link: Arc<SystemLink>, threads: DataThreads, metrics: Metrics, encryption: Encryption) -> Arc<Self> {
        Arc::new(Self { link, threads, metrics, encryption })
    }

    /// Connects with the default settings. Must run inside a tokio runtime.
    pub fn connect(membership: &Membership, encryption: Encryption) -> anyhow::Result<Arc<Self>> {
        encryption.check()?;
        let link = Arc::new(SystemLink::connect(membership)?);
        let cluster: Arc<dyn Cluster> = link.clone();
        let threads = DataThreads::start(None, std::time::Duration::ZERO, &cluster, membership.system, membership.sdc)?;
        Ok(Self::new(link, threads, Metrics::new()?, encryption))
    }

    /// Sends heartbeats, I/O figures and hanging requests to the managers, and never returns. Without it, the client shows as
    /// disconnected. `unserved` says which volumes cannot be used here, and why.
    pub async fn report(&self, unserved: impl Fn() -> Reasons) {
        let (link, clients) = (&self.link, self.threads.clients());
        tokio::join!(
            link.keep_present(),
            link.report(self.metrics.clone(), unserved),
            link.report_times(&clients, &self.metrics),
            link.report_waiting(&clients),
            link.report_location(&clients),
        );
    }

    /// Waits until a volume of this name is mapped to this client.
    pub async fn wait_for_volume(self: &Arc<Self>, name: &str) -> anyhow::Result<MappedVolume> {
        let find = |map: &ClusterMap| {
            let id = map.volumes().find(|volume| volume.name == name)?.id;
            Some((id, mapping_of(map, id, self.link.sdc)?.0.mapped))
        };
        let mut map = self.link.map();
        loop {
            if let Some((id, generation)) = find(&map.borrow_and_update()) {
                return Ok(MappedVolume::new(self.clone(), id, generation));
            }
            map.changed().await.context("the cluster map is no longer followed")?;
        }
    }
}
