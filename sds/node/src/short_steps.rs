//! The short steps of steady replicas. Their events do not pass the queue of work, and are not copied.

use mdm_api::epoch::Nanos;
use mdm_api::ids::{DeviceId, PgId};
use sds_replica::{Action as ReplicaAction, Context, Replica};

use crate::action::Action;
use crate::node::{Node, Work};
use crate::stores::{Outcome, is_for_clients};

impl Node {
    /// Runs one of the short steps of a steady replica. False if the event needs [`Self::step_replica`] instead.
    #[inline(always)]
    pub(crate) fn short_step(
        &mut self,
        pg: PgId,
        device: DeviceId,
        out: &mut Vec<Action>,
        step: impl FnOnce(&mut Replica, Nanos, &mut Context, &mut Vec<ReplicaAction>) -> bool,
    ) -> bool {
        // It must not pass an earlier event of its replica.
        if self.has_work() {
            return false;
        }
        let (Some(group), Some(context)) = (self.groups.get_mut(pg, device), self.context.as_mut()) else {
            return false;
        };
        let had_writes = group.replica.has_open_writes();
        if !step(&mut group.replica, self.now, context, &mut self.replica_actions) {
            return false;
        }
        self.stepped.push((pg, device));
        if group.replica.has_open_writes() != had_writes {
            if !had_writes {
                for location in group.locations().iter().filter(|location| location.device != device) {
                    self.peers.want_lease(self.now, location.server, (pg, device), &mut context.leases, out);
                }
            }
            self.groups.writes_changed(self.now, pg, device, context);
        }
        if !self.replica_actions.is_empty() {
            self.carry_out_short_step(pg, device, out);
        }
        true
    }

    /// Carries out what has come out of a store.
    pub(crate) fn run_outcomes(&mut self, device: DeviceId, out: &mut Vec<Action>) {
        let mut outcomes = std::mem::take(&mut self.outcomes);
        for outcome in outcomes.drain(..) {
            match outcome {
                Outcome::Durable { pg, token }
                    if self.short_step(pg, device, out, |replica, now, context, actions| {
                        replica.step_durable(now, token, context, actions)
                    }) => {}
                outcome => self.work.push_back(Work::Store { device, outcome }),
            }
            self.run(out);
        }
        self.outcomes = outcomes;
        self.run(out);
    }

    /// The actions of a short step lead to no other step, so they can stay in their list.
    fn carry_out_short_step(&mut self, pg: PgId, device: DeviceId, out: &mut Vec<Action>) {
        for index in 0..self.replica_actions.len() {
            let is_done = match &mut self.replica_actions[index] {
                ReplicaAction::Store { token, request } => {
                    let store = self.devices.get_mut(&device).and_then(|slot| slot.stage.store_mut());
                    let is_for_clients = is_for_clients(request);
                    let is_taken = store.is_some_and(|store| store.try_submit(self.now, pg, *token, request));
                    if is_taken && is_for_clients {
                        self.throttles.served(self.now);
                    }
                    self.has_store_requests = true;
                    is_taken
                }
                _ => false,
            };
            if !is_done {
                match std::mem::replace(&mut self.replica_actions[index], ReplicaAction::Withdraw) {
                    ReplicaAction::Send(message) => self.send(message, false),
                    ReplicaAction::SendCommit(message) => self.send(message, true),
                    other => self.carry_out(pg, device, other, out),
                }
            }
        }
        self.replica_actions.clear();
    }
}
