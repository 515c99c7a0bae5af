//! Storage pools that are getting more copies: done when every group has all of them.

use crate::replicated::command::{Command, LeaderCommand};
use crate::replicated::state::State;

/// Pools whose writes may demand the new number of copies.
pub fn propose(state: &State) -> Vec<Command> {
    let complete = state.growing.keys().filter(|pool| state.has_all_copies_of(**pool));
    complete.map(|pool| Command::Leader(LeaderCommand::CopiesComplete(*pool))).collect()
}

#[cfg(test)]
mod tests;
