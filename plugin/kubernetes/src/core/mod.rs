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
//! | `zones` | the zones that labels name |
//! | `drains` | guards and budgets |
//! | `upgrades` | replacing the daemons' pods |
//! | `addresses` | pods that have started with what is no longer true |
//! | `failover` | the pods of lost nodes |
//! | `policies` | the chart's policies, and the runners of their backups |
//! | `removal` | daemons and nodes that leave |
//! | [`uninstall`] | the end of the release |
//! | [`lease`] | which replica decides |
//!
//! Always true:
//! - A system is created only if every selected node has reported that it has no identity, and only on the recorded founder.
//! - A connected manager or data server is stopped only after a yes of the managers in the same pass, unless the
//!   settings allow a pause or its node has another address.
//! - A pod of a lost node is deleted only after the managers have confirmed the fence of all its volumes.
//! - No command erases a disk that holds a copy or foreign data, forces a removal or accepts a loss.
//! - The operator may be killed after any action.

mod addresses;
mod creation;
mod devices;
mod drains;
pub mod facts;
mod failover;
mod joining;
pub mod lease;
pub mod plan;
mod policies;
mod removal;
pub mod role;
pub mod settings;
pub mod state;
mod surveys;
pub mod task;
pub mod uninstall;
mod upgrades;
mod zones;

use facts::{Facts, PodKind};
use plan::{Plan, Planner};

/// When a daemon that runs and is not connected is reported.
const CONNECTED_WITHIN_S: u64 = 60;

/// What the operator should do next.
pub fn decide(facts: &Facts) -> Plan {
    if facts.state.uninstalling == Some(facts.settings.revision) {
        return Plan::default();
    }
    Planner::run(facts, |planner| {
        if facts.state.uninstalling.is_some() {
            planner.save(|state| state.uninstalling = None);
        }
        planner.fail_over();
        planner.guard_nodes();
        planner.survey_nodes();
        planner.establish_system();
        planner.watch_pods();
        planner.follow_addresses();
        let Some(system) = planner.system().filter(|_| facts.has_accounts()) else { return };
        planner.move_shares(system);
        planner.release_nodes(system);
        planner.remove_daemons(system);
        planner.join_daemons(system);
        planner.provide_zones();
        planner.provide_devices(system);
        planner.provide_policies(system);
        planner.allow_backups();
        planner.upgrade(system);
        // The managers may refuse a policy for ever. Its step comes first, so a good one is there in time.
        let has_work = planner.plan.steps.iter().flatten().any(|action| action.policy().is_none());
        let is_done = !has_work && !planner.plan.is_waiting;
        if is_done && system.is_serving && !facts.state.is_installed {
            planner.save(|state| state.is_installed = true);
        }
        // `auto` must see all nodes, and a scheme that the managers refuse must hold up nothing else.
        if is_done && facts.state.is_installed && system.unfinished.is_none() {
            planner.provide_coding(system);
        }
    })
}

impl Planner<'_> {
    /// Reports daemons that do not work. One that keeps failing gets a changed template at once, unless that is being tried elsewhere.
    fn watch_pods(&mut self) {
        let facts = self.facts;
        for pod in facts.pods.iter().filter(|pod| !pod.is_terminating && !pod.is_ready) {
            let (PodKind::Daemon(role), name) = (pod.kind, &pod.name) else { continue };
            let is_outdated = facts.templates.get(&role).is_some_and(|template| template.revision != pod.revision);
            if is_outdated && pod.keeps_failing && pod.failure().is_some() && facts.state.restart.is_none() {
                self.step([plan::delete(pod)]);
            }
            let had_token =
                facts.tokens.get(&role.token_key(&pod.node)).is_some_and(|issued_s| *issued_s < pod.created_s);
            let is_expected = self.known(&pod.node).leaving.contains(&role) || pod.lacks_identity() && !had_token;
            let is_disconnected = self.daemon(&pod.node, role).is_some_and(|daemon| !daemon.is_connected);
            if let Some(why) = pod.failure().filter(|_| pod.keeps_failing && !is_expected) {
                self.notice(Some(&pod.node), "DaemonFails", format!("The pod {name} does not run: {why}"));
            } else if is_disconnected
                && pod.started_s.is_some_and(|started_s| facts.now_s >= started_s + CONNECTED_WITHIN_S)
            {
                let remedy = "Its log says why. If its certificate is rejected, see docs/guides/join-a-daemon-again-on-kubernetes.md";
                self.notice(
                    Some(&pod.node),
                    "DaemonDisconnected",
                    format!("The pod {name} runs, but is not connected. {remedy}"),
                );
            }
        }
    }
}
