//! Carries out the actions of a plan.

use anyhow::Context;
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use k8s_openapi::api::core::v1::{ConfigMap, Node, Pod, Secret};
use k8s_openapi::api::policy::v1::PodDisruptionBudget;
use kube::Api;
use kube::api::{DeleteParams, Patch, PatchParams, PostParams, Preconditions};
use mdm_api::model::UserRole;
use serde_json::{Map, Value, json};

use super::cluster::{ADMIN_SECRET, DRIVER_SECRET, FINALIZER, JSON, PASSWORDS, STATE, guard_name, merge, token_secret};
use super::observe::{Observed, password};
use super::{Operator, pods};
use crate::core::plan::Action;
use crate::core::role::Role;
use crate::node::StoredToken;

impl Operator {
    pub(super) async fn act(&self, action: Action, observed: &mut Observed) -> anyhow::Result<()> {
        let (cluster, create) = (&self.cluster, &PostParams::default());
        let (secrets, own_pods, budgets) =
            (cluster.own::<Secret>(), cluster.own::<Pod>(), cluster.own::<PodDisruptionBudget>());
        match action {
            Action::Save(state) => {
                let patch = json!({ "metadata": { "resourceVersion": observed.state_version }, "data": { JSON: serde_json::to_string(&state)? } });
                let saved = merge(&cluster.own::<ConfigMap>(), STATE, patch).await?;
                observed.state_version = saved.metadata.resource_version.unwrap_or_default();
            }
            Action::StorePasswords => self.store_passwords(observed).await?,
            Action::SetAccounts => {
                for ((key, name), role) in PASSWORDS[1..].iter().zip([UserRole::SuperUser, UserRole::Configure]) {
                    let password = password(&observed.passwords, key)
                        .with_context(|| format!("{key} in {ADMIN_SECRET} is invalid"))?;
                    self.managers.set_account(name, role, &password).await?;
                }
            }
            Action::Publish(published) => {
                let password = observed.passwords.get(PASSWORDS[2].0);
                let data = json!({ "managers": published.managers, "authority.pem": published.authority_pem, "password": password });
                merge(&secrets, DRIVER_SECRET, json!({ "stringData": data })).await?;
            }
            Action::Command(command) => self.managers.command(command).await?,
            Action::IssueToken { node, role, invited } => {
                let token =
                    StoredToken { token: self.managers.token(invited).await?, issued_s: mdm_net::clock::wall_s() };
                let patch = json!({ "stringData": { role.token_key(&node): serde_json::to_string(&token)? } });
                merge(&secrets, token_secret(role), patch).await?;
            }
            Action::DropToken { key } => {
                let role = if key.ends_with(Role::Manager.word()) { Role::Manager } else { Role::Client };
                merge(&secrets, token_secret(role), json!({ "data": { key: null } })).await?;
            }
            Action::Label { node, role, label } => {
                self.set_labels(&node, json!({ role.label(): label.word() })).await?
            }
            Action::Unlabel { node, keys } => {
                self.set_labels(&node, keys.into_iter().map(|key| (key, Value::Null)).collect()).await?
            }
            Action::StartTask { name, node, task } => {
                drop(own_pods.create(create, &pods::task(observed, &name, &node, &task)?).await?)
            }
            Action::DeletePod { name, uid } => {
                let only =
                    DeleteParams::default().preconditions(Preconditions { uid: Some(uid), resource_version: None });
                own_pods.delete(&name, &only).await?;
            }
            Action::CreateGuard { node } => drop(own_pods.create(create, &pods::guard(observed, &node)?).await?),
            Action::ReleaseGuard { name } => {
                let patch =
                    Patch::Strategic(json!({ "metadata": { "$deleteFromPrimitiveList/finalizers": [FINALIZER] } }));
                own_pods.patch(&name, &PatchParams::default(), &patch).await?;
            }
            Action::Fence { volume, client } => self.managers.fence(volume, client).await?,
            Action::DeleteWorkload(pod) => cluster.delete_workload(pod).await?,
            Action::ReleaseVolume { node, volume } => cluster.release_volume(&node, &volume).await?,
            Action::CreateBudget { node } => drop(budgets.create(create, &pods::budget(observed, &node)?).await?),
            Action::DeleteBudget { node } => drop(budgets.delete(&guard_name(&node), &DeleteParams::default()).await?),
        }
        Ok(())
    }

    async fn set_labels(&self, node: &str, labels: Value) -> anyhow::Result<()> {
        merge(&Api::<Node>::all(self.cluster.client.clone()), node, json!({ "metadata": { "labels": labels } }))
            .await
            .map(drop)
    }

    /// The Secret has no owner, so it outlives the release.
    async fn store_passwords(&self, observed: &Observed) -> anyhow::Result<()> {
        let mut missing = Map::new();
        for (key, _) in PASSWORDS.into_iter().filter(|(key, _)| !observed.passwords.contains_key(*key)) {
            missing.insert(key.to_owned(), URL_SAFE_NO_PAD.encode(mdm_net::clock::random::<18>()?).into());
        }
        let (secrets, secret) =
            (self.cluster.own::<Secret>(), json!({ "metadata": { "name": ADMIN_SECRET }, "stringData": missing }));
        if secrets.get_opt(ADMIN_SECRET).await?.is_some() {
            merge(&secrets, ADMIN_SECRET, secret).await.map(drop)
        } else {
            Ok(secrets.create(&PostParams::default(), &serde_json::from_value(secret)?).await.map(drop)?)
        }
    }
}
