//! The hook of `helm uninstall`. It stops the operator's decisions, and removes what Helm does not know of.

use super::facts::{Facts, Link, PodKind};
use super::plan::{Action, Plan, Planner, delete};
use super::role::PREFIX;
use super::task::Task;

/// The next steps, or why the release must stay. It is done when there is no step and nothing to wait for.
pub fn decide(facts: &Facts) -> Result<Plan, String> {
    if facts.state.uninstalling != Some(facts.settings.revision) {
        check(facts)?;
        return Ok(Planner::run(facts, |planner| {
            planner.save(|state| state.uninstalling = Some(facts.settings.revision))
        }));
    }
    Ok(Planner::run(facts, |planner| {
        planner.remove_objects();
        if planner.plan.steps.is_empty() && !planner.plan.is_waiting && !facts.settings.delete_data.is_empty() {
            planner.erase();
        }
    }))
}

fn check(facts: &Facts) -> Result<(), String> {
    let (settings, known) = (&facts.settings, facts.state.system.as_ref());
    if !settings.delete_data.is_empty() && known.is_none_or(|known| known.id != settings.delete_data) {
        return Err(format!("The value deleteData is {}, which is not the id of this system", settings.delete_data));
    }
    match &facts.link {
        _ if settings.force_uninstall || facts.state.accounts.is_none() && !facts.state.is_installed => Ok(()),
        Link::Up(system) if system.mapped.is_empty() => Ok(()),
        Link::Up(system) => {
            let some: Vec<&str> = system.mapped.iter().take(5).map(String::as_str).collect();
            Err(format!("Volumes are in use, among them {}: stop their pods first", some.join(", ")))
        }
        _ => Err("The managers do not answer, so volumes may be in use: start them, or set the value forceUninstall"
            .to_owned()),
    }
}

impl Planner<'_> {
    fn remove_objects(&mut self) {
        let facts = self.facts;
        for node in &facts.nodes {
            let keys: Vec<String> = node.labels.keys().filter(|key| key.starts_with(PREFIX)).cloned().collect();
            if !keys.is_empty() {
                self.step([Action::Unlabel { node: node.name.clone(), keys }]);
            }
        }
        for node in &facts.budgets {
            self.step([Action::DeleteBudget { node: node.clone() }]);
        }
        for pod in &facts.pods {
            match pod.kind {
                PodKind::Guard if pod.has_finalizer => self.step([Action::ReleaseGuard { name: pod.name.clone() }]),
                PodKind::Guard if !pod.is_terminating => self.step([delete(pod)]),
                PodKind::Daemon(_) => self.plan.is_waiting |= self.node(&pod.node).is_some_and(|node| node.is_ready),
                PodKind::Guard | PodKind::Task | PodKind::Driver => {}
            }
        }
    }

    fn erase(&mut self) {
        let (facts, system) = (self.facts, &self.facts.settings.delete_data);
        for node in facts.nodes.iter().filter(|node| facts.state.nodes.contains_key(&node.name)) {
            if !node.is_ready {
                self.notice(Some(&node.name), "NodeNotReady", "The node is not ready, so its data is not deleted");
            } else if self.task(node, Task::Erase { system: system.clone() }).is_some() {
                self.save(|state| drop(state.nodes.remove(&node.name)));
            } else {
                self.plan.is_waiting = true;
            }
        }
    }
}
