//! Logins of people, and the sessions that they go on with.

use mdm_api::command::AdminCommand;
use mdm_api::control::{Account, PeerRole, Request, Response};
use mdm_api::error::{CommandError, ErrorCode};
use mdm_api::ids::UserId;
use mdm_api::password;
use mdm_api::text::steers;
use mdm_core::state::UserRecord;
use mdm_core::{Command, LeaderCommand};

use crate::action::Action;
use crate::audit::{JOINER, LOGIN, UNKNOWN};
use crate::authorise::{invalid_session, not_yours};
use crate::connections::Connection;
use crate::event::{Clock, DirectoryAnswer, Person, RequestKey};
use crate::logins::{Attempt, place};
use crate::node::Node;
use crate::proposals::Purpose;
use crate::session::{Session, Who, record};

/// Longest user name, in bytes: what is longer is nobody's.
const NAME_BYTES_MAX: usize = 1024;
/// Longest name of somebody in the directory, in bytes: a session's token has room for it.
const PERSON_BYTES_MAX: usize = 200;
/// Prefixes of daemon names in the audit log, and its names for unidentified callers.
const DAEMONS: [&str; 3] = ["MDM ", "SDS ", "SDC "];
const NAMELESS: [&str; 2] = [JOINER, UNKNOWN];

/// Logins that were decided here, for stats.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LoginCounts {
    /// Let in.
    pub done: u64,
    /// A wrong name or password.
    pub wrong: u64,
    /// Not checked: too many at once, too many wrong ones before, or the directory is silent.
    pub postponed: u64,
}

impl Node {
    pub(crate) fn login(
        &mut self,
        clock: Clock,
        key: RequestKey,
        peer: PeerRole,
        name: String,
        password: String,
        out: &mut Vec<Action>,
    ) {
        if peer != PeerRole::Tool {
            self.answer(key, Err(not_yours("only users can log in, not daemons")), out);
        } else if self.state.system().is_none() {
            // A new member that has not received the state yet.
            self.redirect(key, out);
        } else if name.len() > NAME_BYTES_MAX || password.len() > password::BYTES_MAX {
            self.login_counts.wrong += 1;
            self.answer(key, Err(wrong_password()), out);
        } else {
            let place = place(key.connection, self.connections.get(key.connection).and_then(Connection::ip));
            // An account of this system never waits for the directory.
            let elsewhere = self.directory.as_mut().filter(|_| is_person(&name) && self.state.user(&name).is_none());
            let logins = elsewhere.unwrap_or(&mut self.logins);
            match logins.ask(clock.now, Attempt { key, place, name: name.clone(), password }) {
                Ok(()) => self.check_passwords(clock, out),
                Err(error) => self.postpone(clock, key, &name, error, out),
            }
        }
    }

    /// Hands on the passwords whose turn has come.
    pub(crate) fn check_passwords(&mut self, clock: Clock, out: &mut Vec<Action>) {
        let mut refused = Vec::new();
        while let Some(Attempt { key, name, password, .. }) = self.logins.next(clock.now, &mut refused) {
            let record = self.state.user(&name);
            let (user, hash) = (record.map(|record| record.user.id), record.map(|record| record.password_hash.clone()));
            out.push(Action::CheckPassword { key, user, hash, password });
        }
        if let Some(directory) = &mut self.directory {
            while let Some(Attempt { key, name, password, .. }) = directory.next(clock.now, &mut refused) {
                out.push(Action::AskDirectory { key, name, password });
            }
        }
        for (attempt, error) in refused {
            self.postpone(clock, attempt.key, &attempt.name, error, out);
        }
    }

    fn postpone(&mut self, clock: Clock, key: RequestKey, name: &str, error: CommandError, out: &mut Vec<Action>) {
        self.login_counts.postponed += 1;
        self.notify_login(clock, key, name, Some(&error), out);
        self.answer(key, Err(error), out);
    }

    pub(crate) fn password_checked(
        &mut self,
        clock: Clock,
        key: RequestKey,
        user: Option<UserId>,
        right: bool,
        out: &mut Vec<Action>,
    ) {
        let Some(name) = self.logins.checked(clock.now, key, Some(right)) else { return };
        self.let_in(clock, key, &name, user.filter(|_| right).map(Who::Account), out);
        self.check_passwords(clock, out);
    }

    pub(crate) fn directory_answered(
        &mut self,
        clock: Clock,
        key: RequestKey,
        answer: DirectoryAnswer,
        out: &mut Vec<Action>,
    ) {
        let (who, right) = match answer {
            DirectoryAnswer::Person(person) => (self.known(person), Some(true)),
            DirectoryAnswer::Wrong => (None, Some(false)),
            DirectoryAnswer::Silent => (None, None),
        };
        let Some(name) = self.directory.as_mut().and_then(|logins| logins.checked(clock.now, key, right)) else {
            return;
        };
        if right.is_some() {
            self.let_in(clock, key, &name, who, out);
        } else {
            let remedy = "try again in a moment, or log in as a local user";
            let error = CommandError::new(ErrorCode::Unavailable, "The LDAP directory does not respond", remedy);
            self.postpone(clock, key, &name, error, out);
        }
        self.check_passwords(clock, out);
    }

    /// Rejects a directory user whose name is invalid or belongs to a local account.
    fn known(&self, person: Person) -> Option<Who> {
        let is_taken = self.state.users().any(|record| record.user.name.eq_ignore_ascii_case(&person.name));
        (is_person(&person.name) && !is_taken).then_some(Who::Person(person))
    }

    fn let_in(&mut self, clock: Clock, key: RequestKey, name: &str, who: Option<Who>, out: &mut Vec<Action>) {
        // Only a caller who knows the password learns of the lock.
        let is_locked = who.is_some() && self.state.user(name).is_some_and(|record| record.is_locked(clock.wall_s));
        let session = who.and_then(|who| Session::new(&self.state, who, clock.wall_s, &clock.seed));
        let entered = session.and_then(|session| {
            let (token, role) = (session.token(&self.state)?, session.role(&self.state, clock.wall_s)?);
            Some((token, role, session))
        });
        let Some((token, role, session)) = entered else {
            let error = if is_locked { expired_token() } else { wrong_password() };
            self.login_counts.wrong += 1;
            self.notify_login(clock, key, name, Some(&error), out);
            self.answer(key, Err(error), out);
            return;
        };
        self.login_counts.done += 1;
        let account = session.name(&self.state);
        if let Some(connection) = self.connections.get_mut(key.connection) {
            connection.session = Some(session);
        }
        self.notify(clock, key, account.as_deref(), LOGIN, None, out);
        self.answer_ok(key, Response::LoggedIn { token, role, system: self.system, account: None }, out);
    }

    /// At the leader: a request shows that an account on probation is in use. But a host that joins begins with a new password,
    /// and then it has a token from before the upgrade.
    pub(crate) fn end_probation(
        &mut self,
        clock: Clock,
        key: RequestKey,
        request: &Request,
    ) -> Result<(), CommandError> {
        let session = self.connections.get(key.connection).and_then(|connection| connection.session.as_ref());
        let Some(&Who::Account(user)) = session.map(|session| &session.who) else { return Ok(()) };
        if !record(&self.state, user).is_some_and(UserRecord::is_on_probation) {
            return Ok(());
        }
        if matches!(request, Request::Admin { command: AdminCommand::SetPassword { .. }, .. }) {
            return Err(expired_token());
        }
        self.propose(clock, 0, Command::Leader(LeaderCommand::AccountInUse(user)), Purpose::Unasked);
        Ok(())
    }

    /// Gives a line about a login that failed. What is no account's name may be a password that was typed in its place.
    fn notify_login(
        &mut self,
        clock: Clock,
        key: RequestKey,
        name: &str,
        refused: Option<&CommandError>,
        out: &mut Vec<Action>,
    ) {
        let account = if self.state.user(name).is_some() { name } else { UNKNOWN };
        self.notify(clock, key, Some(account), LOGIN, refused, out);
    }

    pub(crate) fn resume(
        &mut self,
        clock: Clock,
        key: RequestKey,
        peer: PeerRole,
        token: String,
        out: &mut Vec<Action>,
    ) {
        if peer == PeerRole::Tool && self.state.system().is_none() {
            self.redirect(key, out);
            return;
        }
        let session = Session::check(&self.state, &token, clock.wall_s).filter(|_| peer == PeerRole::Tool);
        let role = session.as_ref().and_then(|session| session.role(&self.state, clock.wall_s));
        let (Some(mut session), Some(role)) = (session, role) else {
            self.deny(clock, key, &Request::Resume { token }, invalid_session(), out);
            return;
        };
        let token = session.renew(&self.state, clock.wall_s).unwrap_or(token);
        self.keep_task(clock, &session, out);
        let id = if let Who::Account(user) = session.who { Some(user) } else { None };
        let account = session.name(&self.state).map(|name| Account { name, id });
        if let Some(connection) = self.connections.get_mut(key.connection) {
            connection.session = Some(session);
        }
        self.answer_ok(key, Response::LoggedIn { token, role, system: self.system, account }, out);
    }
}

/// True if the name is allowed for a directory user. Names of daemons are not, in any letter case.
fn is_person(name: &str) -> bool {
    let begins_with = |start: &&str| name.get(..start.len()).is_some_and(|begin| begin.eq_ignore_ascii_case(start));
    (1..=PERSON_BYTES_MAX).contains(&name.len())
        && name.trim() == name
        && !name.chars().any(steers)
        && !DAEMONS.iter().chain(&NAMELESS).any(begins_with)
}

fn wrong_password() -> CommandError {
    CommandError::new(ErrorCode::WrongPassword, "Wrong username or password", "check both and log in again")
}

fn expired_token() -> CommandError {
    CommandError::new(
        ErrorCode::WrongPassword,
        "The token of this Docker host has expired or was revoked",
        "create another with `scli system docker-token HOST --renew`, and run `ashlar-docker join` with it",
    )
}
