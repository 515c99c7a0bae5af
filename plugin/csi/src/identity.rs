//! The identity service, and what each service can do.

use std::sync::Arc;

use plugin_volumes::system::System;
use tokio::time::Instant;
use tonic::Status;

use crate::controller::Controller;
use crate::node::Node;
use crate::proto::{Capabilities, Capability, Empty, GetPluginInfoResponse, Kind, ProbeResponse};

/// Controller service, topology, group controller service.
const SERVICES: [i32; 3] = [1, 2, 3];
/// Volumes grow while they are in use.
const ONLINE: i32 = 1;
/// All that CSI 1.12 names, from `CREATE_DELETE_VOLUME` to `GET_SNAPSHOT`.
pub const OF_CONTROLLER: std::ops::RangeInclusive<i32> = 1..=15;
/// Group snapshots.
pub const OF_GROUP_CONTROLLER: [i32; 1] = [1];
/// Staging, statistics, expansion, condition, several writers on one node. Not `VOLUME_MOUNT_GROUP`: ext4 and xfs have no such option.
pub const OF_NODE: [i32; 5] = [1, 2, 3, 4, 5];

/// The services of this process.
pub struct Driver {
    pub name: String,
    pub system: Arc<System>,
    pub controller: Option<Arc<Controller>>,
    pub node: Option<Arc<Node>>,
}

/// A list of capabilities, from their numbers.
pub fn capabilities(kinds: impl IntoIterator<Item = i32>) -> Capabilities {
    let each = kinds.into_iter().map(|kind| Capability { offers: Some(Kind { kind }), volume_expansion: None });
    Capabilities { capabilities: each.collect() }
}

impl Driver {
    pub async fn info(self: Arc<Self>, _: Empty, _: Instant) -> Result<GetPluginInfoResponse, Status> {
        Ok(GetPluginInfoResponse { name: self.name.clone(), vendor_version: env!("CARGO_PKG_VERSION").to_owned() })
    }

    /// The same on controllers and nodes, as the specification demands.
    pub async fn capabilities(self: Arc<Self>, _: Empty, _: Instant) -> Result<Capabilities, Status> {
        let mut all = capabilities(SERVICES);
        all.capabilities.push(Capability { offers: None, volume_expansion: Some(Kind { kind: ONLINE }) });
        Ok(all)
    }

    /// Fails after a refused login, but not while the metadata managers are away: restarting the driver would not bring them back.
    pub async fn probe(self: Arc<Self>, _: Empty, _: Instant) -> Result<ProbeResponse, Status> {
        if let Some(node) = &self.node {
            node.client_status().await.map_err(|error| Status::failed_precondition(error.message()))?;
        }
        if let Some(refusal) = self.system.login_refusal() {
            return Err(Status::failed_precondition(refusal));
        }
        Ok(ProbeResponse { ready: Some(true) })
    }
}
