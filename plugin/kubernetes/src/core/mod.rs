//! The operator's decisions: a pure function from the facts of one pass to the next step.
//!
//! | module | owns |
//! |---|---|
//! | [`settings`], [`facts`], [`state`] | what a decision is made from |
//! | [`plan`], [`task`] | what it results in |
//! | [`role`] | the daemons of a node, their labels and ports |
//! | `surveys` | what each node has, and which roles it can take |
//! | `creation` | creating or adopting the system, and its accounts |
//! | `joining` | the roles of nodes, and the joining of their daemons |
//! | `devices` | the pool, its fault sets and its devices |
//! | `drains` | guards and budgets |
//! | `upgrades` | replacing the daemons' pods |
//! | `removal` | daemons and nodes that leave |
//! | [`uninstall`] | the end of the release |
//! | [`lease`] | which replica decides |
//!
//! Always true:
//! - A system is created only if every selected node has reported that it has no identity, and only on the recorded founder.
//! - A connected manager or data server is stopped only after a yes of the managers in the same pass, unless the settings allow a pause.
//! - No command erases a disk, forces a removal or accepts a loss.
//! - The operator may be killed after any action.

mod creation;
mod devices;
mod drains;
pub mod facts;
mod joining;
pub mod lease;
pub mod plan;
mod removal;
pub mod role;
pub mod settings;
pub mod state;
mod surveys;
pub mod task;
pub mod uninstall;
mod upgrades;

use facts::{Facts, PodKind};
use plan::{Plan, Planner};

/// What the operator should do next.
pub fn decide(facts: &Facts) -> Plan {
    if facts.state.uninstalling == Some(facts.settings.revision) {
        return Plan::default();
    }
    Planner::run(facts, |planner| {
        planner.guard_nodes();
        planner.survey_nodes();
        planner.establish_system();
        planner.watch_pods();
        let Some(system) = planner.system().filter(|_| facts.has_accounts()) else { return };
        planner.release_nodes(system);
        planner.remove_daemons(system);
        planner.join_daemons(system);
        planner.provide_devices(system);
        planner.upgrade(system);
        let is_done = planner.plan.steps.is_empty() && !planner.plan.is_waiting;
        if is_done && system.is_serving && !facts.state.is_installed {
            planner.save(|state| state.is_installed = true);
        }
    })
}

impl Planner<'_> {
    /// Reports daemons that do not run. Such a pod is replaced at once if its template has changed.
    fn watch_pods(&mut self) {
        for pod in &self.facts.pods {
            let (PodKind::Daemon(role), Some(why)) = (pod.kind, pod.failure()) else { continue };
            if self.facts.templates.get(&role).is_some_and(|template| template.revision != pod.revision) {
                self.step([plan::delete(pod)]);
            }
            self.notice(Some(&pod.node), "DaemonFails", format!("The pod {} does not run: {why}", pod.name));
        }
    }
}
