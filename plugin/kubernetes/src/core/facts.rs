//! What the operator sees of Kubernetes and of the system in one pass.

use std::collections::{BTreeMap, BTreeSet};

use mdm_api::advice::{Advice, Question};
use mdm_api::coding::Scheme;
use mdm_api::policy::PolicySettings;

use super::role::{EXIT_NO_IDENTITY, Label, Role, address};
use super::settings::{Disks, Settings};
use super::state::State;

#[derive(Clone, Debug, Default)]
pub struct Facts {
    /// Seconds since 1970.
    pub now_s: u64,
    pub settings: Settings,
    pub state: State,
    /// In the order of their names.
    pub nodes: Vec<Node>,
    /// Our pods, without the operator's and the driver's.
    pub pods: Vec<Pod>,
    /// The pods of the CSI driver's node service.
    pub drivers: Vec<Pod>,
    /// For the nodes of [`Facts::may_fail_over`], their pods with our volumes. A node is missing if they are not known.
    pub workloads: BTreeMap<String, Vec<Workload>>,
    /// What each DaemonSet would start now. One that its controller has not processed is missing.
    pub templates: BTreeMap<Role, Template>,
    /// The nodes whose guard has a disruption budget.
    pub budgets: BTreeSet<String>,
    /// A digest of the stored passwords, if all are there.
    pub passwords: Option<String>,
    /// When each stored join token was issued, by its key.
    pub tokens: BTreeMap<String, u64>,
    /// The driver's Secret, if it has the current password.
    pub published: Option<Published>,
    pub link: Link,
    /// The managers' answers to the questions of this pass.
    pub answers: Vec<(Question, Advice)>,
}

impl Facts {
    /// The addresses at which managers should be.
    pub fn manager_addresses(&self) -> Vec<String> {
        let nodes = self.nodes.iter().filter(|node| node.runs(Role::Manager));
        nodes.map(|node| node.address_of(Role::Manager)).collect()
    }

    /// True if the decisions need to know the node's workloads.
    pub fn may_fail_over(&self, node: &Node) -> bool {
        let has_begun = self.state.nodes.get(&node.name).is_some_and(|known| !known.evicting.is_empty());
        has_begun || self.settings.failover.enabled && !node.is_ready
    }

    /// True if the accounts of the operator and the driver have the stored passwords.
    pub fn has_accounts(&self) -> bool {
        self.passwords.is_some() && self.state.accounts == self.passwords
    }
}

#[derive(Clone, Debug, Default)]
pub struct Node {
    pub name: String,
    /// Changes when the node boots or registers anew.
    pub boot: String,
    pub ip: String,
    pub labels: BTreeMap<String, String>,
    /// From its annotation.
    pub disks: Option<Disks>,
    pub is_ready: bool,
    pub is_cordoned: bool,
    /// An administrator keeps pods off it. The taints that Kubernetes sets for failures do not count.
    pub is_tainted: bool,
    /// The id of the data client that the CSI driver has reported to kubelet.
    pub registered_client: Option<String>,
    /// The ids of our volumes that kubelet has reported as mounted.
    pub volumes_in_use: BTreeSet<String>,
    /// Volumes of other drivers are attached to it.
    pub has_other_volumes: bool,
}

impl Node {
    pub fn label(&self, role: Role) -> Option<Label> {
        self.labels.get(&role.label()).map(|word| Label::of(word))
    }

    /// True if the role's DaemonSet selects it.
    pub fn runs(&self, role: Role) -> bool {
        matches!(self.label(role), Some(Label::Yes | Label::Remove))
    }

    pub fn address_of(&self, role: Role) -> String {
        address(&self.ip, role.ports()[0])
    }

    /// True if the operator may give it roles.
    pub fn is_selected(&self, settings: &Settings) -> bool {
        let has = |key: &str, value: &str| self.labels.get(key).is_some_and(|own| own == value);
        let selector = &settings.nodes.selector;
        let matches =
            if selector.is_empty() { !self.is_tainted } else { selector.iter().all(|(key, value)| has(key, value)) };
        matches && has("kubernetes.io/os", "linux")
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PodKind {
    Daemon(Role),
    Guard,
    Task,
    Driver,
}

/// A pod that uses our volumes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Workload {
    pub namespace: String,
    pub name: String,
    pub uid: String,
    /// Their ids.
    pub volumes: BTreeSet<String>,
    /// Why it must stay on a lost node, if it must.
    pub obstacle: Option<&'static str>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Run {
    Starting,
    /// Its container cannot start, for example without its image.
    Stuck(String),
    Running,
    /// Its container has ended, and may be waiting for its restart.
    Ended {
        code: i32,
        message: String,
    },
}

#[derive(Clone, Debug)]
pub struct Pod {
    pub name: String,
    pub uid: String,
    pub node: String,
    pub kind: PodKind,
    /// Of the template that it was made from.
    pub revision: String,
    pub created_s: u64,
    /// Since when its container has been running.
    pub started_s: Option<u64>,
    pub run: Run,
    pub is_ready: bool,
    /// Kubelet has failed to start it, or delays its restarts. A single crash or a reboot does not count.
    pub keeps_failing: bool,
    /// It will never run again.
    pub is_finished: bool,
    pub is_terminating: bool,
    pub has_finalizer: bool,
}

impl Pod {
    /// Why it does not run, if that is a failure.
    pub fn failure(&self) -> Option<String> {
        match &self.run {
            _ if self.is_terminating => None,
            Run::Stuck(why) => Some(why.clone()),
            Run::Ended { code, message } if *code != 0 => {
                // Without a report, the message is the end of its log.
                Some(format!("exit code {code}: {}", message.trim().lines().last().unwrap_or("no message")))
            }
            Run::Starting | Run::Running | Run::Ended { .. } => None,
        }
    }

    pub fn lacks_identity(&self) -> bool {
        !self.is_terminating && matches!(self.run, Run::Ended { code, .. } if code == i32::from(EXIT_NO_IDENTITY))
    }
}

#[derive(Clone, Debug, Default)]
pub struct Template {
    pub image: String,
    pub revision: String,
}

/// What the CSI driver needs to find the system.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Published {
    pub managers: String,
    pub authority_pem: String,
}

/// The operator's connection to the managers.
#[derive(Clone, Debug, Default)]
pub enum Link {
    /// No system is known, or no manager runs.
    #[default]
    None,
    Down(String),
    /// The password was refused.
    Refused,
    Up(System),
}

#[derive(Clone, Debug, Default)]
pub struct System {
    /// The CA certificates, after a rotation.
    pub authority_pem: Option<String>,
    /// The id of the first protection domain.
    pub domain: Option<String>,
    /// The id of its first storage pool.
    pub pool: Option<String>,
    /// The scheme of that pool, and the seconds after which its data is encoded.
    pub scheme: Option<Scheme>,
    pub code_after_s: u64,
    pub fault_sets: BTreeSet<String>,
    pub daemons: Vec<Daemon>,
    /// All data of the pool can be read and written.
    pub is_serving: bool,
    /// The copies or daemons that are missing, if any are.
    pub unfinished: Option<String>,
    /// The names of the volumes that are mapped.
    pub mapped: BTreeSet<String>,
    pub policies: BTreeMap<String, PolicySettings>,
    /// The shares whose owners have no pod that uses them.
    pub hosted_shares: Vec<HostedShare>,
}

/// The ids of a share, of its owner, and of the clients that could take it over, the best first.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct HostedShare {
    pub volume: String,
    pub owner: String,
    pub standbys: Vec<String>,
}

impl System {
    pub fn managers(&self) -> impl Iterator<Item = &Daemon> {
        self.daemons.iter().filter(|daemon| daemon.program == Role::Manager.program())
    }
}

#[derive(Clone, Debug, Default)]
pub struct Daemon {
    /// As [`Role::program`].
    pub program: &'static str,
    pub id: String,
    pub name: String,
    pub version: Option<String>,
    pub is_connected: bool,
    /// A manager that does not vote.
    pub is_learner: bool,
    pub is_leader: bool,
    pub is_in_maintenance: bool,
    pub fault_set: Option<String>,
    pub zone: Option<String>,
    pub devices: Vec<Device>,
    pub addresses: Vec<String>,
    pub has_mappings: bool,
    /// For how long a client has been silent.
    pub silent_s: u64,
}

#[derive(Clone, Debug, Default)]
pub struct Device {
    pub id: String,
    pub path: String,
    /// Its server has it open, or is formatting it.
    pub is_working: bool,
    pub is_leaving: bool,
}
