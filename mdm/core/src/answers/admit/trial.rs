//! Commands that are only tried, on a copy of the state.

use mdm_api::command::AdminCommand as Admin;
use mdm_api::error::CommandError;

use super::{Circumstances, Leader, admit, meets_policy};
use crate::observed::capacity::thick_room;
use crate::{Command, LogEntry, State, apply};

/// Why the first of the commands would be refused if all were given now, one after the other.
pub fn try_all(
    state: &State,
    leader: &dyn Leader,
    circumstances: Circumstances<'_>,
    commands: Vec<Admin>,
) -> Result<(), CommandError> {
    let mut trial = state.clone();
    // A command that needs newer rules brings them in force.
    trial.log_rules = trial.log_rules.max(circumstances.common_rules);
    for command in commands {
        let command = admit(&trial, leader, circumstances, command)?;
        // It would wait until it can be carried out.
        if meets_policy(&trial, &command, false) {
            continue;
        }
        let command = Command::Admin(command);
        let thick_room = thick_room(&trial, leader.observed(), &command);
        let (at_s, project) = (circumstances.now_s, circumstances.project.map(str::to_owned));
        apply(&mut trial, &LogEntry { request_id: 0, at_s, random: [0; 32], command, by: None, project, thick_room })
            .result?;
    }
    Ok(())
}
