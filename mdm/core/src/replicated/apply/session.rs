//! Sessions that were ended early, and sessions of long tasks. All other session state is in the tokens.

use mdm_api::command::CommandResult;
use mdm_api::error::ErrorCode;

use super::{Context, done, refuse};
use crate::replicated::command::TaskSession;
use crate::replicated::limits::{ENDED_SESSIONS_MAX, TASK_SESSIONS_EACH_MAX, TASK_SESSIONS_MAX};
use crate::replicated::state::State;

impl State {
    /// `until_s`: when none of its tokens is valid any more, and it can be forgotten.
    pub(super) fn end_session(&mut self, session: u64, until_s: u64, context: &Context<'_>) -> CommandResult {
        if self.task_sessions.remove(&session).is_some() {
            return done(); // It was valid only while it was there.
        }
        let remembered = self.ended_sessions.values().filter(|until_s| **until_s > context.at_s).count();
        if remembered >= ENDED_SESSIONS_MAX && !self.ended_sessions.contains_key(&session) {
            return refuse(
                ErrorCode::TooMany,
                "Too many recent logouts",
                "this session expires after 30 minutes without use; changing the password ends it at once",
            );
        }
        self.task_sessions.retain(|_, task| task.login != session);
        self.ended_sessions.retain(|_, until_s| *until_s > context.at_s);
        self.ended_sessions.insert(session, until_s);
        done()
    }

    pub(super) fn keep_task_session(
        &mut self,
        session: u64,
        kept: &TaskSession,
        is_new: bool,
        context: &Context<'_>,
    ) -> CommandResult {
        if self.is_session_ended(kept.login) || (!is_new && !self.task_sessions.contains_key(&session)) {
            return refuse(ErrorCode::InvalidSession, "The session was ended", "log in again");
        }
        let alive = |task: &TaskSession| task.until_s > context.at_s;
        if is_new && self.task_sessions.values().filter(|task| alive(task)).count() >= TASK_SESSIONS_MAX {
            return refuse(ErrorCode::TooMany, "Too many long tasks are in progress", "wait until one has finished");
        }
        self.task_sessions.retain(|_, task| alive(task));
        let own = self.task_sessions.iter().filter(|(_, task)| is_new && task.account == kept.account);
        let own: Vec<(u64, u64)> = own.map(|(id, task)| (task.until_s, *id)).collect();
        if own.len() >= TASK_SESSIONS_EACH_MAX
            && let Some((_, silent)) = own.iter().min()
        {
            self.task_sessions.remove(silent);
        }
        self.task_sessions.insert(session, kept.clone());
        done()
    }

    /// What is kept of the session of a long task, if it is one that has not ended.
    pub fn task_session(&self, session: u64) -> Option<&TaskSession> {
        self.task_sessions.get(&session)
    }

    /// True if somebody has logged out of the session.
    pub fn is_session_ended(&self, session: u64) -> bool {
        self.ended_sessions.contains_key(&session)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::replicated::command::LeaderCommand;
    use crate::testing::World;

    #[test]
    fn an_ended_session_is_remembered_until_its_tokens_are_void_and_never_pushed_out() {
        let mut world = World::empty();
        let now_s = 1_700_000_000;
        let end = |world: &mut World, session, until_s| world.leader(LeaderCommand::EndSession { session, until_s });
        end(&mut world, 1, now_s + 100_000).unwrap();
        world.state.ended_sessions.extend((2..=ENDED_SESSIONS_MAX as u64).map(|session| (session, now_s + 10_000)));
        assert!(end(&mut world, 0, now_s + 10_000).is_err());
        assert!(end(&mut world, 1, now_s + 100_000).is_ok(), "said again");
        assert!(world.state.is_session_ended(1) && !world.state.is_session_ended(0));
        world.skip_s(20_000);
        end(&mut world, 0, now_s + 50_000).unwrap();
        assert!(world.state.is_session_ended(1) && !world.state.is_session_ended(2));
    }

    #[test]
    fn a_task_keeps_its_session_until_it_ends_or_somebody_logs_out() {
        let mut world = World::empty();
        let now_s = 1_700_000_000;
        let keep = |world: &mut World, session, login, is_new| {
            let kept = TaskSession { login, account: "eve".to_owned(), until_s: now_s + 1000 + session };
            world.leader(LeaderCommand::KeepTaskSession { session, kept, is_new })
        };
        let end = |world: &mut World, session| {
            world.leader(LeaderCommand::EndSession { session, until_s: now_s + 5000 }).unwrap();
        };
        for (session, login) in [(10, 1), (11, 1), (12, 2)] {
            keep(&mut world, session, login, true).unwrap();
        }
        end(&mut world, 12);
        assert!(!world.state.is_session_ended(12), "nothing has to be remembered of it");
        assert!(keep(&mut world, 12, 2, false).is_err(), "it does not come back");
        keep(&mut world, 10, 1, false).unwrap();
        end(&mut world, 1);
        assert!(world.state.task_sessions.is_empty(), "{:?}", world.state.task_sessions);
        assert!(keep(&mut world, 13, 1, true).is_err(), "its login was ended");
        // Of one account the longest silent one gives way.
        for session in 100..=100 + TASK_SESSIONS_EACH_MAX as u64 {
            keep(&mut world, session, 2, true).unwrap();
        }
        assert!(world.state.task_session(100).is_none() && world.state.task_session(101).is_some());
        world.skip_s(2000);
        keep(&mut world, 5000, 2, true).unwrap();
        assert_eq!(world.state.task_sessions.len(), 1, "the others have expired");
    }
}
