//! Lets the pods of a lost node start elsewhere: fence their volumes, delete the pods, and release the volumes.
//!
//! The taint `out-of-service` would do the last two steps, but also for the volumes of drivers that have no fence.

use std::collections::BTreeSet;

use super::facts::{Daemon, Node, Workload};
use super::plan::{Action, Planner};
use super::role::Role;

const WAITS: &str = "FailoverWaits";
/// Longer than a restart of the data client, or an election of the managers.
const SILENT_S_MIN: u64 = 20;

fn fence(volume: &str, client: &Daemon) -> Action {
    Action::Fence { volume: volume.to_owned(), client: client.id.clone() }
}

/// The volumes of the pods that must stay, and of the pods that share a volume with those.
fn held_volumes(workloads: &[Workload]) -> BTreeSet<String> {
    let mut held = BTreeSet::new();
    loop {
        let stays = |pod: &&Workload| pod.obstacle.is_some() || !pod.volumes.is_disjoint(&held);
        let Some(next) = workloads.iter().filter(stays).find(|pod| !pod.volumes.is_subset(&held)) else { return held };
        held.extend(next.volumes.iter().cloned());
    }
}

impl<'a> Planner<'a> {
    pub(super) fn fail_over(&mut self) {
        for (name, workloads) in &self.facts.workloads {
            let Some(node) = self.node(name) else { continue };
            let Some(client) = self.client_of(node) else { continue };
            let is_silent = !client.is_connected && client.silent_s >= SILENT_S_MIN;
            let is_lost = self.facts.settings.failover.enabled && !node.is_ready && is_silent;
            if !self.known(name).evicting.is_empty() {
                self.evict(node, client, workloads);
            } else if is_lost && self.are_most_nodes_lost() {
                self.notice(None, WAITS, "Most nodes seem lost, so no pod is moved: check the network");
            } else if is_lost {
                self.release_volumes(node, client, workloads);
                self.choose_workloads(node, workloads);
            }
        }
    }

    /// It may come from a package.
    fn client_of(&self, node: &Node) -> Option<&'a Daemon> {
        let id = node.registered_client.as_ref()?;
        self.system()?.daemons.iter().find(|daemon| daemon.id == *id && daemon.program == Role::Client.program())
    }

    fn are_most_nodes_lost(&self) -> bool {
        let nodes = self.own_nodes();
        let seems_lost = |node: &&&Node| !node.is_ready || self.client_of(node).is_some_and(|own| !own.is_connected);
        2 * nodes.iter().filter(seems_lost).count() > nodes.len()
    }

    fn choose_workloads(&mut self, node: &Node, workloads: &[Workload]) {
        let named = |pod: &Workload| Some(format!("{}/{} ({})", pod.namespace, pod.name, pod.obstacle?));
        let staying = Vec::from_iter(workloads.iter().filter_map(named));
        if !staying.is_empty() {
            let text =
                "These pods stay, with those that share their volumes; see docs/guides/move-pods-off-a-lost-node.md";
            self.notice(Some(&node.name), WAITS, format!("{text}: {}", staying.join(", ")));
        }
        let held = held_volumes(workloads);
        let leaving = workloads.iter().filter(|pod| pod.volumes.is_disjoint(&held));
        let uids = BTreeSet::from_iter(leaving.map(|pod| pod.uid.clone()));
        if !uids.is_empty() {
            self.notice(
                Some(&node.name),
                "NodeFenced",
                "The node is lost. Its volumes are fenced, and their pods deleted",
            );
            self.save(|state| state.node(&node.name).evicting = uids);
        }
    }

    fn evict(&mut self, node: &Node, client: &Daemon, workloads: &[Workload]) {
        let evicting = &self.known(&node.name).evicting;
        let leaving = Vec::from_iter(workloads.iter().filter(|pod| evicting.contains(&pod.uid)));
        if leaving.is_empty() {
            return self.save(|state| state.node(&node.name).evicting.clear());
        }
        // A volume whose fence takes long holds up no other.
        if !node.is_ready && !client.is_connected {
            self.release_volumes(node, client, workloads);
        }
        for pod in leaving {
            let fences = pod.volumes.iter().map(|volume| fence(volume, client));
            self.step(fences.chain([Action::DeleteWorkload(pod.clone())]));
        }
    }

    fn release_volumes(&mut self, node: &Node, client: &Daemon, workloads: &[Workload]) {
        for volume in &node.volumes_in_use {
            if workloads.iter().all(|pod| !pod.volumes.contains(volume)) {
                let release = Action::ReleaseVolume { node: node.name.clone(), volume: volume.clone() };
                self.step([fence(volume, client), release]);
            }
        }
    }
}
