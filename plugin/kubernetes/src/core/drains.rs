//! Makes a drain wait until the node can be stopped.
//!
//! A drain ignores the pods of DaemonSets, so each node with a manager or a data server has a guard pod. Its disruption budget refuses the
//! eviction until the node is released. Its finalizer then holds the drain until maintenance mode has begun.

use mdm_api::advice::Plan as Intent;
use mdm_api::command::AdminCommand;
use mdm_api::share::ShareCommand;

use super::facts::{Daemon, Node, PodKind, System};
use super::plan::{Action, Planner, delete, end_maintenance, reference, start_maintenance};
use super::role::Role;
use super::state::DrainStage;

const WAITS: &str = "DrainWaits";

impl<'a> Planner<'a> {
    fn needs_guard(&self, node: &str) -> bool {
        self.node(node).is_some() && self.known(node).daemons.keys().any(|role| *role != Role::Client)
    }

    fn is_released(&self, node: &Node) -> bool {
        node.is_cordoned && matches!(self.known(&node.name).drain, Some(DrainStage::Released | DrainStage::Maintenance))
    }

    /// True from the end of its drain until it is back. Tools cordon many nodes at once, so a cordon does not count.
    pub(super) fn is_drained(&self, node: &str) -> bool {
        match self.known(node).drain {
            Some(DrainStage::Released) => self.pod(node, PodKind::Guard).is_none(),
            stage => stage.is_some(),
        }
    }

    /// Keeps guards and budgets in place. This works without the managers.
    pub(super) fn guard_nodes(&mut self) {
        let facts = self.facts;
        for node in facts.nodes.iter().filter(|node| self.needs_guard(&node.name)).collect::<Vec<_>>() {
            let (name, is_released) = (node.name.clone(), self.is_released(node));
            if is_released == facts.budgets.contains(&name) {
                let node = name.clone();
                self.step([if is_released { Action::DeleteBudget { node } } else { Action::CreateBudget { node } }]);
            }
            if !is_released && self.pod(&name, PodKind::Guard).is_none() {
                self.step([Action::CreateGuard { node: name.clone() }]);
            }
            if node.is_cordoned && !is_released && self.system().is_none() {
                self.notice(
                    Some(&name),
                    WAITS,
                    "The metadata managers do not answer, so nobody knows whether it can stop",
                );
            }
        }
        for node in facts.budgets.iter().filter(|node| !self.needs_guard(node)).collect::<Vec<_>>() {
            self.step([Action::DeleteBudget { node: node.clone() }]);
        }
        for guard in facts.pods.iter().filter(|pod| pod.kind == PodKind::Guard) {
            let is_needed = self.needs_guard(&guard.node);
            let is_draining = is_needed && self.node(&guard.node).is_some_and(|node| node.is_cordoned);
            if !guard.is_terminating && (!is_needed || guard.is_finished && !is_draining) {
                self.step([delete(guard)]);
            } else if guard.is_terminating && guard.has_finalizer && !is_draining {
                self.step([Action::ReleaseGuard { name: guard.name.clone() }]);
            }
        }
    }

    /// The manager and the data servers of a node.
    fn stoppable(&self, node: &str) -> Vec<&'a Daemon> {
        self.daemon(node, Role::Manager).into_iter().chain(self.servers(node)).collect()
    }

    /// True if the node can stop beside all that are drained.
    fn may_stop(&mut self, node: &Node) -> bool {
        let state = &self.facts.state;
        if let Some(restart) =
            state.restart.as_ref().filter(|restart| restart.role != Role::Client && restart.node != node.name)
        {
            self.notice(
                Some(&node.name),
                WAITS,
                format!("The {} of {} is being upgraded", restart.role.word(), restart.node),
            );
            return false;
        }
        let others = state.nodes.keys().map(String::as_str);
        let others: Vec<&str> = others.filter(|name| self.is_drained(name) && *name != node.name).collect();
        let own = self.stoppable(&node.name);
        if own.is_empty() || self.facts.settings.drain.allow_pause && others.is_empty() {
            return true;
        }
        let daemons: Vec<&Daemon> = others.iter().flat_map(|name| self.stoppable(name)).chain(own).collect();
        self.may(Intent::Stop, &daemons, &node.name, WAITS)
    }

    pub(super) fn release_nodes(&mut self, system: &System) {
        for node in &self.facts.nodes {
            let (name, stage) = (&node.name, self.known(&node.name).drain);
            let set = |planner: &Self, stage| planner.saving(|state| state.node(name).drain = stage);
            let guard = self.pod(name, PodKind::Guard);
            match stage {
                Some(DrainStage::Released) if guard.is_some_and(|guard| !guard.is_terminating) => {
                    if !node.is_cordoned || !self.may_stop(node) {
                        self.step([set(self, None)]);
                    }
                }
                _ if self.is_released(node) => {
                    // The cordon may be hours old.
                    let Some(guard) = guard.filter(|guard| guard.is_terminating && guard.has_finalizer) else {
                        continue;
                    };
                    if self.may_stop(node) {
                        let mut step = vec![set(self, Some(DrainStage::Maintenance))];
                        step.extend(self.maintenance_of(node));
                        step.push(Action::ReleaseGuard { name: guard.name.clone() });
                        self.step(step);
                    }
                }
                _ if node.is_cordoned && guard.is_some() => {
                    if self.may_stop(node) {
                        self.step([set(self, Some(DrainStage::Released))]);
                    }
                }
                Some(DrainStage::Released) => self.step([set(self, Some(DrainStage::Returning))]),
                Some(DrainStage::Maintenance) => {
                    let servers = self.servers(name);
                    // One that stays away is rebuilt when its maintenance mode expires.
                    if servers.iter().all(|server| server.is_connected || !server.is_in_maintenance) {
                        let ends = servers.into_iter().filter_map(end_maintenance);
                        self.step(ends.chain([set(self, Some(DrainStage::Returning))]));
                    }
                }
                Some(DrainStage::Returning) if system.unfinished.is_none() => self.step([set(self, None)]),
                Some(DrainStage::Returning) | None => {}
            }
        }
    }

    /// A cordoned node gives up a share once its own pods have left it.
    pub(super) fn move_shares(&mut self, system: &System) {
        let cordoned = self.facts.nodes.iter().filter(|node| node.is_cordoned);
        let clients = Vec::from_iter(cordoned.filter_map(|node| Some(&self.daemon(&node.name, Role::Client)?.id)));
        for share in system.hosted_shares.iter().filter(|share| clients.contains(&&share.owner)) {
            if let Some(next) = share.standbys.iter().find(|standby| !clients.contains(standby)) {
                let (volume, sdc) = (reference(&share.volume), Some(reference(next)));
                self.command(AdminCommand::Share(ShareCommand::HandOver { volume, sdc }));
            }
        }
    }

    /// A server that is down gets none: that would only delay its rebuild. With a pause, the system would refuse it.
    fn maintenance_of(&mut self, node: &Node) -> Vec<Action> {
        let (settings, mut servers) = (&self.facts.settings.drain, self.servers(&node.name));
        servers.retain(|server| server.is_connected);
        if settings.allow_pause
            && (servers.is_empty() || !self.ask(Intent::Stop, &servers).is_some_and(|advice| advice.may))
        {
            return Vec::new();
        }
        servers.into_iter().map(|server| start_maintenance(server, settings.maintenance)).collect()
    }
}
