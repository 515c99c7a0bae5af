//! Replaces the outdated pods of daemons, one at a time: managers with the leader last, then servers, then clients.

use mdm_api::advice::Plan as Intent;

use super::facts::{Pod, PodKind, System};
use super::plan::{Planner, delete, end_maintenance, start_maintenance};
use super::role::Role;
use super::state::Restart;

const WAITS: &str = "UpgradeWaits";
const MAINTENANCE_S: u64 = 900;
/// When a new pod that is not ready counts as failed.
const READY_WITHIN_S: u64 = 600;

fn numbers(version: &str) -> Vec<u64> {
    version.split('.').map_while(|part| part.parse().ok()).collect()
}

impl Planner<'_> {
    fn is_outdated(&self, pod: &Pod, role: Role) -> bool {
        self.facts.templates.get(&role).is_some_and(|template| template.revision != pod.revision)
    }

    pub(super) fn upgrade(&mut self, system: &System) {
        let facts = self.facts;
        if let Some(restart) = &facts.state.restart {
            return self.continue_restart(restart);
        }
        // Helm changes the settings and the DaemonSets one after the other.
        if facts.templates.len() < Role::ALL.len()
            || facts.templates.values().any(|one| one.image != facts.settings.image)
        {
            return;
        }
        let outdated = facts.pods.iter().filter_map(|pod| match (pod.kind, self.node(&pod.node)) {
            (PodKind::Daemon(role), Some(node))
                if node.is_ready && !pod.is_terminating && self.is_outdated(pod, role) =>
            {
                Some((pod, role, node))
            }
            _ => None,
        });
        let outdated: Vec<_> = outdated.collect();
        // The survey brings the image to the node, and shows that it starts.
        let Some(version) = outdated.iter().find_map(|(.., node)| Some(&self.current_survey(node)?.version)) else {
            return;
        };
        let is_downgrade =
            system.daemons.iter().flat_map(|daemon| &daemon.version).any(|own| numbers(own) > numbers(version));
        let next = outdated.into_iter().min_by_key(|(pod, role, _)| {
            let rank = if is_downgrade { Role::Client as usize - *role as usize } else { *role as usize };
            (rank, self.daemon(&pod.node, *role).is_some_and(|daemon| daemon.is_leader), &pod.node)
        });
        let Some((pod, role, _)) = next.filter(|(.., node)| self.current_survey(node).is_some()) else { return };
        let drained = facts.state.nodes.iter().find(|(name, _)| self.is_drained(name));
        match drained
            .map(|(name, _)| format!("The node {name} is drained, or has not caught up"))
            .or(system.unfinished.clone())
        {
            Some(why) => self.notice(None, WAITS, why),
            None => self.replace(pod, role),
        }
    }

    fn replace(&mut self, pod: &Pod, role: Role) {
        let mut maintenance = None;
        if let Some(daemon) = self.daemon(&pod.node, role).filter(|_| role != Role::Client) {
            let Some(advice) = self.ask(Intent::Stop, &[daemon]) else { return };
            if !self.facts.settings.upgrade.allow_pause && !self.may(Intent::Stop, &[daemon], &pod.node, WAITS) {
                return;
            }
            maintenance = (advice.may && role.is_server()).then(|| start_maintenance(daemon, MAINTENANCE_S));
        }
        let restart = Restart { node: pod.node.clone(), role, pod_uid: pod.uid.clone(), since_s: self.facts.now_s };
        let record = self.facts.state.restart.is_none().then(|| self.saving(|state| state.restart = Some(restart)));
        self.step(record.into_iter().chain(maintenance).chain([delete(pod)]));
    }

    fn continue_restart(&mut self, restart: &Restart) {
        let (name, role) = (&restart.node, restart.role);
        let (pod, daemon) = (self.pod(name, PodKind::Daemon(role)), self.daemon(name, role));
        let pod = pod.filter(|pod| !pod.is_terminating);
        let is_back = pod.is_some_and(|pod| pod.is_ready) && daemon.is_none_or(|daemon| daemon.is_connected);
        match pod.filter(|pod| self.is_outdated(pod, role)) {
            // The operator was interrupted.
            Some(old) if old.uid == restart.pod_uid => self.replace(old, role),
            // The upgrade was taken back, and this pod has never worked.
            Some(new) if !new.is_ready && daemon.is_none_or(|daemon| !daemon.is_connected) => self.step([delete(new)]),
            _ if is_back || !self.node(name).is_some_and(|node| node.runs(role)) => {
                self.step(
                    daemon.and_then(end_maintenance).into_iter().chain([self.saving(|state| state.restart = None)]),
                );
            }
            _ if self.facts.now_s >= restart.since_s + READY_WITHIN_S
                || pod.is_some_and(|pod| pod.failure().is_some()) =>
            {
                let why = pod.and_then(Pod::failure).unwrap_or_else(|| "see its log".to_owned());
                let text = format!(
                    "The upgrade has stopped, and `helm rollback` undoes it. The new {} is not ready",
                    role.word()
                );
                self.notice(Some(name), "UpgradeStopped", format!("{text}: {why}"));
            }
            _ => {}
        }
    }
}
