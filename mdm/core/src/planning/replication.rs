//! What the leader proposes for replication groups.

use mdm_api::epoch::Nanos;
use mdm_api::replication::Group;

use crate::observed::replicators::{Replicators, fullest_percent};
use crate::replicated::command::{Command, LeaderCommand};
use crate::replicated::replication::plan::{Step, next_step};
use crate::{Observed, State};

/// From this fill level on, a source gives up the cut that waits for a broken line.
const FULL_PERCENT: u64 = 95;

impl Replicators {
    /// At most one command for each group. `ahead_s`: see [`LeaderCommand::StepReplication`]. `checks_space` is true now and then.
    pub fn propose(
        state: &State,
        observed: &Observed,
        now: Nanos,
        (now_s, ahead_s): (u64, u64),
        checks_space: bool,
    ) -> Vec<Command> {
        let own = &observed.replicators;
        let command = |group: &Group| {
            let (id, generation) = (group.id, group.generation);
            if let Some(runner) = own.successor(state, group, now) {
                return Some(LeaderCommand::AssignReplicator { group: id, generation, runner });
            }
            if let Some(cut) = group.pending.filter(|_| checks_space && own.lasting_problem(group.peer, now).is_some())
                && fullest_percent(state, observed, group) >= FULL_PERCENT
            {
                return Some(LeaderCommand::GiveUpCut { group: id, cut });
            }
            // A cut that waited for the line would only take space, and be old when it is shipped.
            let step = next_step(state, group, now_s)
                .filter(|step| *step != Step::TakeCut || own.is_connected(group.peer, now));
            Some(LeaderCommand::StepReplication { group: id, step: step?, ahead_s })
        };
        state.groups().values().filter_map(command).map(Command::Leader).collect()
    }
}
