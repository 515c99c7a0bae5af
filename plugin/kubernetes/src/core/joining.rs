//! The roles of nodes, and the joining of their daemons.
//!
//! Each daemon gets a token for itself alone, and only then its label. It counts as joined once it has been seen connected.

use mdm_api::invite::Invited;

use super::facts::{Node, PodKind, System};
use super::plan::{Action, Planner, delete, reference};
use super::role::{Label, Role};

/// When an unused token is replaced. The system accepts it for longer.
const TOKEN_S: u64 = 600;

/// The largest odd number that is not above `count`, and at least 1.
pub(super) fn odd(count: usize) -> usize {
    count.saturating_sub(1) / 2 * 2 + 1
}

impl<'a> Planner<'a> {
    fn has_joined(&self, node: &Node, role: Role) -> bool {
        self.known(&node.name).daemons.contains_key(&role)
    }

    /// True if the node is a manager or about to become one. One that is down keeps its place.
    fn is_chosen(&self, node: &Node) -> bool {
        let is_unfit = self.known(&node.name).survey.is_some() && !self.can_take(node, Role::Manager);
        let has_token = self.facts.tokens.contains_key(&Role::Manager.token_key(&node.name));
        node.label(Role::Manager)
            .map_or(has_token || self.has_joined(node, Role::Manager), |label| label == Label::Yes && !is_unfit)
    }

    /// The node that should join as a manager next, if one should.
    pub(super) fn next_manager(&self) -> Option<&'a Node> {
        let (chosen, mut others): (Vec<&Node>, Vec<&Node>) =
            self.own_nodes().into_iter().partition(|node| self.is_chosen(node));
        let is_able = |node: &&Node| node.is_ready && self.can_take(node, Role::Manager);
        if let Some(next) = chosen.iter().copied().filter(is_able).find(|node| !self.has_joined(node, Role::Manager)) {
            return Some(next);
        }
        others.retain(|node| self.can_take(node, Role::Manager));
        // The manager of a deleted node is replaced only after it has been removed.
        let deleted = self.facts.state.nodes.keys().filter(|name| self.node(name).is_none());
        let count = chosen.len() + deleted.filter(|name| self.any_daemon(name, Role::Manager).is_some()).count();
        let is_needed = count < odd(self.facts.settings.managers.min(count + others.len()));
        let in_zone = |node: &&Node| chosen.iter().filter(|one| self.are_in_one_zone(one, node)).count();
        others.into_iter().filter(is_able).filter(|node| is_needed && !node.is_cordoned).min_by_key(in_zone)
    }

    pub(super) fn join_daemons(&mut self, system: &'a System) {
        let old = self.facts.tokens.iter().filter(|(_, issued_s)| self.facts.now_s >= *issued_s + TOKEN_S);
        self.plan.steps.extend(old.map(|(key, _)| vec![Action::DropToken { key: key.clone() }]));
        let (next_manager, needs_second) = (self.next_manager(), self.needs_second_server());
        for node in self.own_nodes() {
            for role in Role::ALL {
                let is_wanted = match role {
                    Role::Manager => next_manager.is_some_and(|next| next.name == node.name),
                    Role::SecondServer => needs_second && node.runs(Role::Server),
                    Role::Server | Role::Client => true,
                };
                let is_new = self.usable_survey(node).is_some_and(|survey| !survey.identities.contains_key(&role));
                if self.has_joined(node, role) {
                    self.watch_member(node, role);
                } else if is_wanted && is_new && node.is_ready && self.can_take(node, role) {
                    self.join(system, node, role);
                }
            }
        }
    }

    fn watch_member(&mut self, node: &Node, role: Role) {
        let name = node.name.clone();
        let has_lost_identity = self.pod(&name, PodKind::Daemon(role)).is_some_and(|pod| pod.lacks_identity());
        if self.facts.tokens.contains_key(&role.token_key(&name)) {
            self.step([Action::DropToken { key: role.token_key(&name) }]);
        } else if has_lost_identity
            && node.label(role) == Some(Label::Yes)
            && self.daemon(&name, role).is_none_or(|daemon| !daemon.is_connected)
        {
            self.save(|state| {
                let known = state.node(&name);
                known.daemons.remove(&role);
                // It may be a new machine, with new disks.
                known.disks.take_if(|_| role == Role::Server);
                known.survey = None;
            });
        } else if node.label(role).is_none() {
            // A node that registers anew has no labels.
            self.label(node, role, Label::Yes);
        }
    }

    fn join(&mut self, system: &System, node: &Node, role: Role) {
        let (daemon, pod) = (self.joining_daemon(&node.name, role), self.pod(&node.name, PodKind::Daemon(role)));
        let issued_s = self.facts.tokens.get(&role.token_key(&node.name));
        let unknown_pod = pod.filter(|pod| pod.lacks_identity());
        self.plan.is_waiting |= pod.is_none_or(|pod| pod.failure().is_none());
        let invited = match (role, daemon, issued_s) {
            (_, Some(daemon), _) if daemon.is_connected => {
                if !daemon.is_learner && pod.is_some_and(|pod| pod.is_ready) {
                    self.save(|state| drop(state.node(&node.name).daemons.insert(role, daemon.id.clone())));
                }
                return;
            }
            (_, _, Some(_)) if node.label(role).is_none() => return self.label(node, role, Label::Yes),
            // Kubelet would take a minute or more to show an older pod its token.
            (_, _, Some(issued_s)) => {
                return self
                    .plan
                    .steps
                    .extend(unknown_pod.filter(|pod| pod.created_s <= *issued_s).map(|pod| vec![delete(pod)]));
            }
            // A manager that has lost its log no longer knows how it voted, and a client that has lost its GUID is another client.
            (Role::Manager | Role::Client, Some(former), None) => {
                if pod.is_none() || unknown_pod.is_some() {
                    self.remove(&node.name, role, former);
                }
                return;
            }
            (Role::Manager, None, None) if system.managers().any(|other| other.is_learner) => return,
            (Role::Manager, None, None) => Invited::Mdm,
            (Role::Client, None, None) => Invited::Sdc(None),
            (Role::Server | Role::SecondServer, Some(daemon), None) => Invited::Sds(reference(&daemon.id)),
            (Role::Server | Role::SecondServer, None, None) => return self.add_server(system, node, role),
        };
        self.step([Action::IssueToken { node: node.name.clone(), role, invited }]);
    }
}
