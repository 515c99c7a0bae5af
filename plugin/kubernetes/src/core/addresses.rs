//! Replaces the pods that have started with what is no longer true: addresses, or the id of the data client.

use std::collections::BTreeSet;

use super::facts::{Link, Node, Pod, PodKind};
use super::plan::{Planner, delete};
use super::role::Role;

/// A daemon usually learns of a change from the managers, within this time.
const LEARNS_WITHIN_S: u64 = 10;
const REGISTERS_WITHIN_S: u64 = 60;

impl Planner<'_> {
    pub(super) fn follow_addresses(&mut self) {
        self.record_addresses();
        for pod in self.facts.pods.iter().chain(&self.facts.drivers).filter(|pod| !pod.is_terminating) {
            let Some(node) = self.node(&pod.node).filter(|node| node.is_ready) else { continue };
            let is_stale = match pod.kind {
                PodKind::Daemon(role) => self.has_lost_managers(pod, role) || self.has_old_address(pod, role, node),
                PodKind::Driver => self.has_old_client(pod, node),
                PodKind::Guard | PodKind::Task => false,
            };
            if is_stale {
                self.step([delete(pod)]);
            }
        }
    }

    fn record_addresses(&mut self) {
        let facts = self.facts;
        let published = facts.published.iter().flat_map(|published| published.managers.split(','));
        let managers = BTreeSet::from_iter(published.map(str::to_owned));
        if !managers.is_subset(&facts.state.managers) {
            self.save(|state| {
                state.managers = managers;
                state.managers_since_s = facts.now_s;
            });
        }
        for node in facts.nodes.iter().filter(|node| node.is_ready) {
            if facts.state.nodes.get(&node.name).is_some_and(|known| known.ip != node.ip) {
                self.save(|state| {
                    let known = state.node(&node.name);
                    known.ip_since_s = if known.ip.is_empty() { 0 } else { facts.now_s };
                    known.ip.clone_from(&node.ip);
                });
            }
        }
    }

    fn has_missed(&self, pod: &Pod, change_s: u64) -> bool {
        let is_older = pod.started_s.is_some_and(|started_s| started_s.max(pod.created_s) <= change_s);
        is_older && self.facts.now_s >= change_s + LEARNS_WITHIN_S
    }

    /// While the managers are away, servers and clients may still carry I/O. So only managers are replaced then.
    fn has_lost_managers(&self, pod: &Pod, role: Role) -> bool {
        let is_cut_off = match self.daemon(&pod.node, role) {
            Some(client) if role == Role::Client => !client.is_connected && client.silent_s >= LEARNS_WITHIN_S,
            Some(daemon) => !daemon.is_connected,
            None => role == Role::Manager && matches!(self.facts.link, Link::Down(_)),
        };
        is_cut_off && !pod.is_ready && self.has_missed(pod, self.facts.state.managers_since_s)
    }

    fn has_old_address(&self, pod: &Pod, role: Role, node: &Node) -> bool {
        let daemon = self.daemon(&node.name, role).filter(|_| role != Role::Client);
        let is_elsewhere = daemon.is_some_and(|daemon| !daemon.addresses.contains(&node.address_of(role)));
        is_elsewhere && self.has_missed(pod, self.known(&node.name).ip_since_s)
    }

    /// Kubelet asks the driver for the id only when its pod starts.
    fn has_old_client(&self, pod: &Pod, node: &Node) -> bool {
        let client = self.daemon(&node.name, Role::Client).filter(|client| client.is_connected);
        let differs = client.zip(node.registered_client.as_ref()).is_some_and(|(client, id)| client.id != *id);
        differs && self.facts.now_s >= pod.created_s + REGISTERS_WITHIN_S
    }
}
