//! The Lease that says which replica decides. The chart creates it.

use std::time::Duration;

use anyhow::Context;
use k8s_openapi::api::coordination::v1::Lease;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::MicroTime;
use k8s_openapi::jiff::Timestamp;
use serde_json::json;
use tokio::time::Instant;

use super::cluster::{Cluster, merge};
use crate::core::lease::{DURATION_S, SAFE_S, Watcher};

const NAME: &str = "ashlar-operator";
const RENEWAL: Duration = Duration::from_secs(4);

pub(super) struct Election {
    pod: String,
    started: Instant,
    watcher: Watcher,
    /// When the last successful renewal began, and the version that it gave the Lease.
    held: Option<(Instant, Option<String>)>,
}

impl Election {
    pub fn new(pod: String) -> Self {
        Self { pod, started: Instant::now(), watcher: Watcher::default(), held: None }
    }

    /// True if this replica holds the Lease.
    pub async fn renew(&mut self, cluster: &Cluster) -> anyhow::Result<bool> {
        if self.held.as_ref().is_some_and(|(at, _)| at.elapsed() < RENEWAL) {
            return Ok(true);
        }
        let (leases, begun, was_held) = (cluster.own::<Lease>(), Instant::now(), self.held.take().is_some());
        let lease = leases.get(NAME).await.context("cannot read the Lease")?;
        let holder = lease.spec.and_then(|spec| spec.holder_identity).unwrap_or_default();
        let version = lease.metadata.resource_version.unwrap_or_default();
        if self.watcher.may_take(&self.pod, &holder, &version, self.started.elapsed().as_secs()) {
            let now = MicroTime(Timestamp::try_from(std::time::SystemTime::now())?);
            let spec = json!({ "holderIdentity": self.pod, "leaseDurationSeconds": DURATION_S, "renewTime": now });
            let renewed =
                merge(&leases, NAME, json!({ "metadata": { "resourceVersion": version }, "spec": spec })).await?;
            self.held = Some((begun, renewed.metadata.resource_version));
            if !was_held {
                tracing::info!("this replica decides");
            }
        }
        Ok(self.held.is_some())
    }

    /// True if an action may begin now.
    pub fn is_safe(&self) -> bool {
        self.held.as_ref().is_some_and(|(at, _)| at.elapsed().as_secs() < SAFE_S)
    }

    /// Lets another replica take over at once.
    pub async fn resign(self, cluster: &Cluster) -> anyhow::Result<()> {
        let Some((_, version)) = self.held else { return Ok(()) };
        let patch = json!({ "metadata": { "resourceVersion": version }, "spec": { "holderIdentity": null } });
        merge(&cluster.own::<Lease>(), NAME, patch).await.map(drop)
    }
}
