//! The pods that use our volumes, in all namespaces.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{Node, PersistentVolume, Pod, Volume};
use kube::api::{DeleteParams, ListParams, Patch, PatchParams, Preconditions};
use kube::{Api, ResourceExt};
use serde_json::json;

use super::cluster::Cluster;
use crate::core::facts::{Facts, Workload};

pub(super) const DRIVER: &str = "ashlar.csi";
/// The status of a node names a volume by this and its id.
pub(super) const VOLUME_PREFIX: &str = "kubernetes.io/csi/ashlar.csi^";

/// The ids of our volumes, by the namespace and name of their claims.
type Claims = BTreeMap<(String, String), String>;

impl Cluster {
    pub(super) async fn workloads(&self, facts: &Facts) -> anyhow::Result<BTreeMap<String, Vec<Workload>>> {
        let nodes = Vec::from_iter(facts.nodes.iter().filter(|node| facts.may_fail_over(node)));
        let mut workloads = BTreeMap::new();
        if nodes.is_empty() {
            return Ok(workloads);
        }
        let claims =
            Api::all(self.client.clone()).list(&ListParams::default()).await?.into_iter().filter_map(claim).collect();
        for node in nodes {
            let running = format!("spec.nodeName={},status.phase!=Succeeded,status.phase!=Failed", node.name);
            let pods = Api::all(self.client.clone()).list(&ListParams::default().fields(&running)).await?;
            workloads.insert(node.name.clone(), pods.iter().filter_map(|pod| workload(pod, &claims)).collect());
        }
        Ok(workloads)
    }

    pub(super) async fn delete_workload(&self, pod: Workload) -> anyhow::Result<()> {
        let only = DeleteParams::default().preconditions(Preconditions { uid: Some(pod.uid), resource_version: None });
        let pods = Api::<Pod>::namespaced(self.client.clone(), &pod.namespace);
        Ok(pods.delete(&pod.name, &only.grace_period(0)).await.map(drop)?)
    }

    pub(super) async fn release_volume(&self, node: &str, volume: &str) -> anyhow::Result<()> {
        let nodes = Api::<Node>::all(self.client.clone());
        let Node { metadata, status, .. } = nodes.get_status(node).await?;
        let mut in_use = status.and_then(|status| status.volumes_in_use).unwrap_or_default();
        in_use.retain(|name| name.strip_prefix(VOLUME_PREFIX) != Some(volume));
        let patch = json!({
            "metadata": { "resourceVersion": metadata.resource_version },
            "status": { "volumesInUse": in_use },
        });
        Ok(nodes.patch_status(node, &PatchParams::default(), &Patch::Merge(patch)).await.map(drop)?)
    }
}

fn claim(volume: PersistentVolume) -> Option<((String, String), String)> {
    // A released volume still names its claim, and a new claim may have that name.
    let is_bound = volume.status?.phase? == "Bound";
    let spec = volume.spec.filter(|_| is_bound)?;
    let claim = spec.claim_ref?;
    Some(((claim.namespace?, claim.name?), spec.csi.filter(|csi| csi.driver == DRIVER)?.volume_handle))
}

/// True if no pod on another node could write to the same data.
fn is_local(volume: &Volume) -> bool {
    let is_from_api = volume.config_map.is_some()
        || volume.secret.is_some()
        || volume.projected.is_some()
        || volume.downward_api.is_some();
    is_from_api || volume.empty_dir.is_some() || volume.host_path.is_some() || volume.image.is_some()
}

fn workload(pod: &Pod, claims: &Claims) -> Option<Workload> {
    // It is deleted, and only a finalizer keeps its record.
    if pod.metadata.deletion_grace_period_seconds == Some(0) {
        return None;
    }
    let mut found =
        Workload { namespace: pod.namespace()?, name: pod.name_any(), uid: pod.uid()?, ..Workload::default() };
    let controller = pod.owner_references().iter().find(|owner| owner.controller == Some(true));
    let is_replaced = controller.is_some_and(|owner| owner.kind != "DaemonSet");
    if !is_replaced && pod.metadata.deletion_timestamp.is_none() {
        found.obstacle = Some("no controller would start it on another node");
    }
    for volume in pod.spec.as_ref()?.volumes.iter().flatten().filter(|volume| !is_local(volume)) {
        let generated = volume.ephemeral.as_ref().map(|_| format!("{}-{}", found.name, volume.name));
        let name = volume.persistent_volume_claim.as_ref().map(|claim| claim.claim_name.clone()).or(generated);
        match name.and_then(|name| claims.get(&(found.namespace.clone(), name))) {
            Some(id) => found.volumes.extend([id.clone()]),
            None => found.obstacle = Some("it also has a volume of another driver"),
        }
    }
    (!found.volumes.is_empty()).then_some(found)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_volumes_that_other_nodes_can_write_keep_a_pod_on_a_lost_node() {
        let is_local = |source: &str| {
            let volume = json!({ "name": "v", source: { "path": "/", "server": "nas" } });
            is_local(&serde_json::from_value(volume).unwrap())
        };
        assert!(["image", "emptyDir", "hostPath", "configMap"].into_iter().all(is_local));
        assert!(!is_local("nfs"));
    }
}
