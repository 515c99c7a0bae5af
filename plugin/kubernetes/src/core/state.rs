//! What the operator must remember. It is stored in the ConfigMap `ashlar-state` before the operator acts on it.
//!
//! Nothing in it is precious: from an empty state, the operator surveys the nodes and adopts the system that it finds.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::role::Role;
use super::settings::Disks;
use super::task::Survey;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct State {
    /// The only node that may create the system.
    pub founder: Option<String>,
    pub system: Option<KnownSystem>,
    /// A digest of the passwords that the accounts were given.
    pub accounts: Option<String>,
    /// The installation has been completed once.
    pub is_installed: bool,
    pub nodes: BTreeMap<String, NodeState>,
    /// The daemon that is being upgraded.
    pub restart: Option<Restart>,
    /// The revision of the release that is being uninstalled.
    pub uninstalling: Option<u64>,
    /// The published addresses of the managers, and when the newest was first seen.
    pub managers: BTreeSet<String>,
    pub managers_since_s: u64,
    /// The policies that come from the chart.
    pub policies: BTreeSet<String>,
}

impl State {
    /// The record of a node; an empty one is added if need be.
    pub fn node(&mut self, name: &str) -> &mut NodeState {
        self.nodes.entry(name.to_owned()).or_default()
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KnownSystem {
    pub id: String,
    pub authority_pem: String,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct NodeState {
    pub survey: Option<Survey>,
    /// A digest of the image, the settings and the boot that the survey was made with.
    pub survey_key: String,
    pub surveyed_s: u64,
    /// The disks of the survey that have become devices.
    pub added: BTreeSet<String>,
    /// The ids of the daemons that have joined.
    pub daemons: BTreeMap<Role, String>,
    /// The daemons whose removal has been approved.
    pub leaving: BTreeSet<Role>,
    pub drain: Option<DrainStage>,
    /// Since when the Node object is missing.
    pub deleted_since_s: Option<u64>,
    pub ip: String,
    /// 0 if the address has never changed.
    pub ip_since_s: u64,
    /// The setting of the last survey.
    pub disks: Option<Disks>,
    /// With [`Disks::Blank`]: the disks of the first survey that are not devices yet.
    pub first_disks: BTreeSet<String>,
    /// The uids of the pods whose volumes are being fenced. They go even if the node returns.
    pub evicting: BTreeSet<String>,
    /// The id of its client, once that may run all backups.
    pub runner: Option<String>,
}

/// After the first stage, the node's daemons count as stopped when another node is drained.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum DrainStage {
    /// Its guard may be evicted.
    Released,
    /// Its drain may end. The operator has started maintenance mode, if that is possible.
    Maintenance,
    /// It is back, and its copies may be incomplete.
    Returning,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Restart {
    pub node: String,
    pub role: Role,
    /// The pod that is being replaced.
    pub pod_uid: String,
    pub since_s: u64,
}
