//! Sessions of long tasks: a restore or a move may take days, and its final commands still need authorisation.
//!
//! Always true: such a session ends when the login that began it logs out, the account is removed, or its password or role changes.
//! Directory users are looked up again periodically.

use mdm_api::control::Response;
use mdm_core::Command;
use mdm_core::command::{LeaderCommand, TaskSession};

use crate::action::Action;
use crate::authorise::invalid_session;
use crate::event::{Clock, DirectoryAnswer, Person, RequestKey};
use crate::node::Node;
use crate::proposals::Purpose;
use crate::session::{Session, TASK_S, Who};

/// How often it is written down that a task goes on.
const KEPT_EVERY_S: u64 = 3600;

impl Node {
    pub(crate) fn begin_task(&mut self, clock: Clock, key: RequestKey, out: &mut Vec<Action>) {
        let login = self.connections.get(key.connection).and_then(|caller| caller.session.clone());
        let begun = login.as_ref().and_then(|login| login.of_task(&self.state, clock.wall_s, &clock.seed));
        let (Some(login), Some(session)) = (login, begun) else {
            self.answer(key, Err(invalid_session()), out);
            return;
        };
        let login = self.state.task_session(login.id).map_or(login.id, |task| task.login);
        let account = session.name(&self.state).unwrap_or_default();
        let kept = TaskSession { login, account, until_s: clock.wall_s + TASK_S };
        let command = LeaderCommand::KeepTaskSession { session: session.id, kept, is_new: true };
        self.propose(clock, 0, Command::Leader(command), Purpose::Task { key, session });
    }

    pub(crate) fn task_begun(&self, clock: Clock, key: RequestKey, session: &Session, out: &mut Vec<Action>) {
        match (session.token(&self.state), session.role(&self.state, clock.wall_s)) {
            (Some(token), Some(role)) => {
                self.answer_ok(key, Response::LoggedIn { token, role, system: self.system, account: None }, out);
            }
            _ => self.answer(key, Err(invalid_session()), out),
        }
    }

    /// Called when a session token is presented. Extends the session if it belongs to a task.
    pub(crate) fn keep_task(&mut self, clock: Clock, session: &Session, out: &mut Vec<Action>) {
        let Some(task) = self.state.task_session(session.id) else { return };
        if !self.leads_current() || clock.wall_s + TASK_S < task.until_s + KEPT_EVERY_S {
            return;
        }
        match &session.who {
            Who::Account(_) => self.prolong_task(clock, session.id),
            Who::Person(person) => out.push(Action::LookUp { task: session.id, person: person.clone() }),
        }
    }

    fn prolong_task(&mut self, clock: Clock, session: u64) {
        let Some(task) = self.state.task_session(session) else { return };
        let kept = TaskSession { until_s: clock.wall_s + TASK_S, ..task.clone() };
        let command = LeaderCommand::KeepTaskSession { session, kept, is_new: false };
        self.propose(clock, 0, Command::Leader(command), Purpose::Unasked);
    }

    /// Handles the directory's response about the user of a running task.
    pub(crate) fn looked_up(&mut self, clock: Clock, task: u64, then: &Person, answer: &DirectoryAnswer) {
        match answer {
            DirectoryAnswer::Person(now) if now.role.includes(then.role) => self.prolong_task(clock, task),
            // It is asked again when the token is shown next time.
            DirectoryAnswer::Silent => {}
            _ => {
                let command = LeaderCommand::EndSession { session: task, until_s: clock.wall_s };
                self.propose(clock, 0, Command::Leader(command), Purpose::Unasked);
            }
        }
    }
}
