//! The result of a pass, and the tools that all decisions share.

use std::collections::BTreeSet;

use mdm_api::advice::{Advice, Plan as Intent, Question};
use mdm_api::command::{AdminCommand, ObjectRef};
use mdm_api::invite::Invited;

use super::facts::{Daemon, Facts, Link, Node, Pod, PodKind, Published, Run, System, Workload};
use super::role::{Label, Role, digest};
use super::state::{NodeState, State};
use super::task::Task;

/// When a failed task is started again.
const TASK_RETRY_S: u64 = 30;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// Fails if the stored state has changed since it was read.
    Save(Box<State>),
    /// Generates the passwords that the Secret lacks.
    StorePasswords,
    /// Gives the accounts of the operator and the driver their stored passwords.
    SetAccounts,
    Publish(Published),
    Command(AdminCommand),
    IssueToken {
        node: String,
        role: Role,
        invited: Invited,
    },
    DropToken {
        key: String,
    },
    Label {
        node: String,
        role: Role,
        label: Label,
    },
    /// Removes these labels.
    Unlabel {
        node: String,
        keys: Vec<String>,
    },
    StartTask {
        name: String,
        node: String,
        task: Task,
    },
    DeletePod {
        name: String,
        uid: String,
    },
    CreateGuard {
        node: String,
    },
    /// Removes the guard's finalizer, which lets a drain end.
    ReleaseGuard {
        name: String,
    },
    CreateBudget {
        node: String,
    },
    DeleteBudget {
        node: String,
    },
    /// Succeeds once the client can no longer use the volume.
    Fence {
        volume: String,
        client: String,
    },
    /// Does not wait for its kubelet.
    DeleteWorkload(Workload),
    /// Tells Kubernetes that the node no longer uses the volume. It would otherwise wait six minutes.
    ReleaseVolume {
        node: String,
        volume: String,
    },
}

/// Actions that are carried out in order, until one fails.
pub type Step = Vec<Action>;

/// The text of an Event.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Notice {
    pub node: Option<String>,
    pub reason: &'static str,
    pub message: String,
}

#[derive(Debug, Default)]
pub struct Plan {
    /// Alternatives, the most urgent first. After any one of them the facts must be gathered again.
    pub steps: Vec<Step>,
    /// What the decisions need to know. Add the answers to the facts, and decide again.
    pub questions: Vec<Question>,
    pub notices: Vec<Notice>,
    /// Something is under way that needs no step.
    pub is_waiting: bool,
}

/// A plan in the making.
pub(super) struct Planner<'a> {
    pub facts: &'a Facts,
    pub plan: Plan,
    /// The names of the task pods that are still needed.
    tasks: BTreeSet<String>,
    unknown_node: &'a NodeState,
}

impl<'a> Planner<'a> {
    /// Runs decisions, and removes the task pods that none of them has asked for.
    pub fn run(facts: &Facts, decide: impl FnOnce(&mut Planner<'_>)) -> Plan {
        let unknown_node = &NodeState::default();
        let mut planner = Planner { facts, plan: Plan::default(), tasks: BTreeSet::new(), unknown_node };
        decide(&mut planner);
        let Planner { mut plan, tasks, .. } = planner;
        let is_spent = |pod: &&Pod| {
            pod.kind == PodKind::Task && !tasks.contains(&pod.name) && !pod.is_terminating && pod.run != Run::Running
        };
        // First, or an old result could pass for that of a new task.
        plan.steps.splice(..0, facts.pods.iter().filter(is_spent).map(|pod| vec![delete(pod)]));
        plan
    }

    pub fn step(&mut self, actions: impl IntoIterator<Item = Action>) {
        self.plan.steps.push(actions.into_iter().collect());
    }

    pub fn command(&mut self, command: AdminCommand) {
        self.step([Action::Command(command)]);
    }

    /// The action that stores the state with this change.
    pub fn saving(&self, change: impl FnOnce(&mut State)) -> Action {
        let mut state = self.facts.state.clone();
        change(&mut state);
        Action::Save(Box::new(state))
    }

    pub fn save(&mut self, change: impl FnOnce(&mut State)) {
        self.step([self.saving(change)]);
    }

    pub fn label(&mut self, node: &Node, role: Role, label: Label) {
        self.step([Action::Label { node: node.name.clone(), role, label }]);
    }

    pub fn notice(&mut self, node: Option<&str>, reason: &'static str, message: impl Into<String>) {
        self.plan.notices.push(Notice { node: node.map(str::to_owned), reason, message: message.into() });
    }

    pub fn system(&self) -> Option<&'a System> {
        if let Link::Up(system) = &self.facts.link { Some(system) } else { None }
    }

    pub fn node(&self, name: &str) -> Option<&'a Node> {
        let nodes = &self.facts.nodes;
        nodes.binary_search_by(|node| node.name.as_str().cmp(name)).ok().map(|at| &nodes[at])
    }

    pub fn known(&self, node: &str) -> &'a NodeState {
        self.facts.state.nodes.get(node).unwrap_or(self.unknown_node)
    }

    pub fn pod(&self, node: &str, kind: PodKind) -> Option<&'a Pod> {
        self.facts.pods.iter().find(|pod| pod.kind == kind && pod.node == node)
    }

    /// The daemon that has joined from this node, if the system still has it.
    pub fn daemon(&self, node: &str, role: Role) -> Option<&'a Daemon> {
        let id = self.known(node).daemons.get(&role)?;
        self.system()?.daemons.iter().find(|daemon| daemon.id == *id && daemon.program == role.program())
    }

    /// The daemon that has the name of the node, for a role in which the node is still joining.
    pub fn joining_daemon(&self, node: &str, role: Role) -> Option<&'a Daemon> {
        let (known, name) = (self.known(node), role.daemon_name(node));
        let is_packaged = known.survey.as_ref().is_some_and(|survey| survey.packaged.contains(&role));
        // A second server and the first one of a node called `NODE-2` would have the same name.
        let is_of_another = role == Role::SecondServer && self.facts.state.nodes.contains_key(&format!("{node}-2"));
        let mut daemons = self
            .system()
            .filter(|_| !is_packaged && !is_of_another && !known.daemons.contains_key(&role))?
            .daemons
            .iter();
        daemons.find(|daemon| daemon.program == role.program() && daemon.name == name)
    }

    /// The node's daemon, whether or not it has finished joining.
    pub fn any_daemon(&self, node: &str, role: Role) -> Option<&'a Daemon> {
        self.daemon(node, role).or_else(|| self.joining_daemon(node, role))
    }

    /// The data servers of a node.
    pub fn servers(&self, node: &str) -> Vec<&'a Daemon> {
        Role::SERVERS.into_iter().filter_map(|role| self.daemon(node, role)).collect()
    }

    /// The managers' answer about these daemons. None: it has been asked for.
    pub fn ask(&mut self, plan: Intent, daemons: &[&Daemon]) -> Option<&'a Advice> {
        let ids: BTreeSet<&str> = daemons.iter().map(|daemon| daemon.id.as_str()).collect();
        let question = Question { plan, objects: ids.into_iter().map(ObjectRef::from).collect() };
        let answer = self.facts.answers.iter().find(|(asked, _)| *asked == question);
        if answer.is_none() && !self.plan.questions.contains(&question) {
            self.plan.questions.push(question);
        }
        answer.map(|(_, advice)| advice)
    }

    /// True if the managers say yes. A no becomes a notice with their reasons.
    pub fn may(&mut self, plan: Intent, daemons: &[&Daemon], node: &str, reason: &'static str) -> bool {
        let Some(advice) = self.ask(plan, daemons) else { return false };
        if !advice.may {
            let texts = std::iter::once(&advice.message).chain(advice.findings.iter().map(|finding| &finding.text));
            let text = texts.map(String::as_str).collect::<Vec<_>>().join(" ");
            // The question has ids, because a name means all daemons of a node.
            let named = |text: String, daemon: &&Daemon| {
                text.replace(&daemon.id, &format!("{} {}", daemon.program, daemon.name))
            };
            self.notice(Some(node), reason, daemons.iter().fold(text, named));
        }
        advice.may
    }

    /// Has a task run on a node. Returns its report once it has succeeded.
    pub fn task(&mut self, node: &Node, task: Task) -> Option<&'a str> {
        let (facts, word) = (self.facts, task.word());
        let name = format!(
            "ashlar-{word}-{}",
            digest(&format!("{} {} {} {task:?}", node.name, node.boot, facts.settings.image))
        );
        self.tasks.insert(name.clone());
        let pod = facts.pods.iter().find(|pod| pod.name == name);
        match pod.map(|pod| (pod, &pod.run)) {
            Some((pod, _)) if pod.is_terminating => {}
            Some((_, Run::Ended { code: 0, message })) => return Some(message),
            Some((pod, _)) => {
                if let Some(why) = pod.failure() {
                    self.notice(Some(&node.name), "TaskFailed", format!("The task {word} fails: {why}"));
                    if pod.is_finished && facts.now_s >= pod.created_s + TASK_RETRY_S {
                        self.step([delete(pod)]);
                    }
                    return None;
                }
            }
            None if node.is_ready => self.step([Action::StartTask { name, node: node.name.clone(), task }]),
            None => {}
        }
        self.plan.is_waiting |= node.is_ready;
        None
    }
}

pub(super) fn delete(pod: &Pod) -> Action {
    Action::DeletePod { name: pod.name.clone(), uid: pod.uid.clone() }
}

pub(super) fn reference(id: &str) -> ObjectRef {
    ObjectRef::from(id)
}

pub(super) fn start_maintenance(server: &Daemon, for_s: u64) -> Action {
    Action::Command(AdminCommand::MaintainSds { sds: reference(&server.id), for_s, protected: false })
}

pub(super) fn end_maintenance(server: &Daemon) -> Option<Action> {
    server.is_in_maintenance.then(|| Action::Command(AdminCommand::EndMaintenance { sds: reference(&server.id) }))
}
