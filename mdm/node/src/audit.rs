//! Names of callers, for entries of the log and for lines that people read.

use mdm_api::audit::{AuditLine, By};
use mdm_api::command::Query;
use mdm_api::control::{PeerRole, Request};
use mdm_api::epoch::Nanos;
use mdm_api::error::CommandError;
use mdm_core::audit;

use crate::action::{Action, Notice};
use crate::connections::Connection;
use crate::event::{Clock, ConnectionId, RequestKey};
use crate::node::Node;

/// What a login is called.
pub(crate) const LOGIN: &str = "login";
/// The audit name of a joining host, which has no name of its own.
pub(crate) const JOINER: &str = "join token";
/// The audit name of a caller that gave an unknown account name.
pub(crate) const UNKNOWN: &str = "an unknown name";
/// Nobody has logged in there.
const NOBODY: &str = "nobody";

/// Lines about refusals within [`SPAN_MS`]; of more only the number is logged. Strangers must not fill the disk with a log.
const REFUSALS_MAX: u32 = 50;
const SPAN_MS: u64 = 10_000;

/// The refusals of late.
#[derive(Default)]
pub(crate) struct Refusals {
    since: Nanos,
    logged: u32,
    suppressed: u64,
}

impl Refusals {
    /// Counts one; true if it gets a line.
    fn may_log(&mut self) -> bool {
        let may_log = self.logged < REFUSALS_MAX;
        if may_log {
            self.logged += 1;
        } else {
            self.suppressed += 1;
        }
        may_log
    }

    /// A new span begins if the last one is over: how many got no line.
    fn next_span(&mut self, now: Nanos) -> u64 {
        if now.ms_since(self.since) < SPAN_MS {
            return 0;
        }
        std::mem::replace(self, Self { since: now, logged: 0, suppressed: 0 }).suppressed
    }
}

impl Node {
    /// The caller on this connection; `None` if it is unidentified or the connection has ended.
    pub(crate) fn by(&self, connection: ConnectionId) -> Option<By> {
        let caller = self.connections.get(connection)?;
        let account = match caller.peer {
            PeerRole::Tool => caller.session.as_ref()?.name(&self.state)?,
            PeerRole::Joiner => JOINER.to_owned(),
            PeerRole::Mdm(mdm) => {
                let name = self.state.mdms().get(&mdm).map(|mdm| mdm.name.clone());
                format!("MDM {}", name.unwrap_or_else(|| mdm.to_string()))
            }
            PeerRole::Sds(sds) => self.server_name(sds),
            PeerRole::Sdc(sdc) => self.client_name(sdc),
            PeerRole::Sdt(sdt) => {
                format!(
                    "SDT {}",
                    self.state.targets().get(&sdt).map_or_else(|| sdt.to_string(), |sdt| sdt.name.clone())
                )
            }
        };
        Some(By { account, address: caller.ip().unwrap_or_default().to_owned() })
    }

    /// Refuses a request, with a line about who asked for what.
    pub(crate) fn deny(
        &mut self,
        clock: Clock,
        key: RequestKey,
        request: &Request,
        error: CommandError,
        out: &mut Vec<Action>,
    ) {
        if let Request::Admin { command, .. } = request {
            let by = self.by(key.connection).unwrap_or_else(|| self.nobody(key));
            let line = audit::of_command(&self.state, by, clock.wall_s, command).refused(&error);
            self.notify_line(line, out);
        } else {
            self.notify(clock, key, None, name_of(request), Some(&error), out);
        }
        self.answer(key, Err(error), out);
    }

    /// Emits an audit line for what the caller did, or why it was refused. `account`: the name given by a caller that is not logged in.
    pub(crate) fn notify(
        &mut self,
        clock: Clock,
        key: RequestKey,
        account: Option<&str>,
        action: &str,
        refused: Option<&CommandError>,
        out: &mut Vec<Action>,
    ) {
        let mut by = self.by(key.connection).unwrap_or_else(|| self.nobody(key));
        if let Some(account) = account {
            by.account = account.to_owned();
        }
        let line = AuditLine::new(by, clock.wall_s, action);
        self.notify_line(
            match refused {
                Some(error) => line.refused(error),
                None => line,
            },
            out,
        );
    }

    fn nobody(&self, key: RequestKey) -> By {
        let address = self.connections.get(key.connection).and_then(Connection::ip).unwrap_or_default();
        By { account: NOBODY.to_owned(), address: address.to_owned() }
    }

    fn notify_line(&mut self, line: AuditLine, out: &mut Vec<Action>) {
        if line.refusal.is_empty() || self.refusals.may_log() {
            out.push(Action::Notice(Notice::Audit(Box::new(line))));
        }
    }

    /// Gives a line about how many refusals got none.
    pub(crate) fn notify_suppressed(&mut self, now: Nanos, out: &mut Vec<Action>) {
        let suppressed = self.refusals.next_span(now);
        if suppressed > 0 {
            Self::warn(format!("{suppressed} more requests were refused in the last {} s", SPAN_MS / 1000), out);
        }
    }
}

fn name_of(request: &Request) -> &'static str {
    match request {
        Request::Login { .. } => LOGIN,
        Request::Resume { .. } => "resume_session",
        Request::Logout => "logout",
        Request::BeginTask => "begin_task",
        Request::TestReceivers => "test_receivers",
        Request::Admin { command, .. } => command.name(),
        Request::Daemon { .. } => "daemon_request",
        Request::Query(Query::Users) => "query_users",
        Request::Query(Query::Audit(_)) => "query_audit",
        Request::Query(Query::Events(_)) => "query_events",
        Request::Query(_) => "query",
        Request::Present => "present",
        Request::Credential { .. } => "credential",
        Request::Join { .. } => "join",
        Request::JoinToken | Request::NewJoinToken(_) => "add_join_token",
        Request::MemberMoved { .. } => "set_mdm_addresses",
        Request::CertificateHeld => "certificate_held",
        Request::RenewCertificate { .. } => "renew_certificate",
        Request::Io(_) => "io",
        Request::Tasks(_) => "tasks",
        Request::Replicator(_) => "replicator_report",
        Request::Target(_) => "target_report",
        Request::Usage { .. } => "usage",
        Request::OnBehalf { .. } => "on_behalf",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn of_many_refusals_only_the_number_is_told() {
        let (mut refusals, begun) = (Refusals::default(), Nanos(0).plus_ms(SPAN_MS));
        assert_eq!(refusals.next_span(begun), 0);
        let logged = (0..1000).filter(|_| refusals.may_log()).count();
        assert_eq!(logged, REFUSALS_MAX as usize);
        assert_eq!(refusals.next_span(begun.plus_ms(SPAN_MS - 1)), 0);
        assert_eq!(refusals.next_span(begun.plus_ms(SPAN_MS)), 1000 - u64::from(REFUSALS_MAX));
        assert!(refusals.may_log());
    }
}
