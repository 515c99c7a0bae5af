//! The Kubernetes API, and the names of our objects in it.

use std::fmt::Debug;
use std::time::Duration;

use anyhow::Context;
use k8s_openapi::NamespaceResourceScope;
use k8s_openapi::api::core::v1::{ConfigMap, Namespace};
use kube::api::{Patch, PatchParams};
use kube::{Api, Client, Config, Resource};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use crate::core::role::{Role, digest};
use crate::core::state::State;

pub const SETTINGS: &str = "ashlar-settings";
pub const STATE: &str = "ashlar-state";
/// The key of both ConfigMaps.
pub const JSON: &str = "json";
pub const ADMIN_SECRET: &str = "ashlar-admin";
/// Its keys, each with its account.
pub const PASSWORDS: [(&str, &str); 3] =
    [("password", "admin"), ("operator-password", "operator"), ("csi-password", "csi")];
pub const DRIVER_SECRET: &str = "ashlar-csi";
/// The label that says what a pod or a budget of ours is: a role, `guard` or `task`.
pub const KIND_LABEL: &str = "ashlar.csi/pod";
/// The annotation of a budget that names its node.
pub const NODE_ANNOTATION: &str = "ashlar.csi/node";
pub const FINALIZER: &str = "ashlar.csi/maintenance";

/// Shorter than the part of the Lease that is left for an action.
const TIMEOUT: Duration = Duration::from_secs(10);

/// Only managers mount the Secret with their tokens, because such a token gives control of the system.
pub fn token_secret(role: Role) -> &'static str {
    if role == Role::Manager { "ashlar-manager-join" } else { "ashlar-join" }
}

/// The name of a node's guard and of its budget. It is also the value of a label, which has 63 bytes at most.
pub fn guard_name(node: &str) -> String {
    format!("ashlar-guard-{}", if node.len() <= 50 { node.to_owned() } else { digest(node) })
}

pub struct Cluster {
    pub client: Client,
    is_labelled: bool,
}

impl Cluster {
    /// With the service account of this pod.
    pub fn connect() -> anyhow::Result<Self> {
        let mut config = Config::incluster().context("this command runs only in a pod of the chart")?;
        (config.connect_timeout, config.read_timeout, config.write_timeout) =
            (Some(TIMEOUT), Some(TIMEOUT), Some(TIMEOUT));
        Ok(Self { client: Client::try_from(config)?, is_labelled: false })
    }

    /// The objects of one kind in our namespace.
    pub fn own<K: Resource<Scope = NamespaceResourceScope, DynamicType = ()>>(&self) -> Api<K> {
        Api::default_namespaced(self.client.clone())
    }

    /// The stored state, and its version.
    pub async fn state(&self) -> anyhow::Result<(State, String)> {
        let map = self.own::<ConfigMap>().get(STATE).await.with_context(|| format!("cannot read {STATE}"))?;
        let state =
            map.data.as_ref().and_then(|data| data.get(JSON)).map(|text| serde_json::from_str(text)).transpose();
        let state = state.with_context(|| format!("the ConfigMap {STATE} is damaged: delete its key {JSON}"))?;
        Ok((state.unwrap_or_default(), map.metadata.resource_version.unwrap_or_default()))
    }

    /// Labels our namespace for Pod Security, once. The daemons use the host's network and disks.
    pub async fn allow_privileged_pods(&mut self) -> anyhow::Result<()> {
        if !self.is_labelled {
            let patch = json!({ "metadata": { "labels": { "pod-security.kubernetes.io/enforce": "privileged" } } });
            merge(&Api::<Namespace>::all(self.client.clone()), self.client.default_namespace(), patch).await?;
            self.is_labelled = true;
        }
        Ok(())
    }
}

/// Changes the fields that the patch has, and removes those that are null in it.
pub async fn merge<K: Clone + DeserializeOwned + Debug>(api: &Api<K>, name: &str, patch: Value) -> anyhow::Result<K> {
    api.patch(name, &PatchParams::default(), &Patch::Merge(patch))
        .await
        .with_context(|| format!("cannot change {name}"))
}
