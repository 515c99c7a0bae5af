//! Requests: the check of rights, the answer of any member or the leader, and the command that is proposed.
//!
//! Logging in and the question about the group are answered by any member, from its own state. Everything else is the
//! leader's business, and only once it knows that its state is current; others name the leader.

use mdm_api::catalogue::CataloguePage;
use mdm_api::command::{AdminCommand, DaemonCommand, ObjectRef, Query, QueryAnswer, TRIED_MAX};
use mdm_api::control::{PeerRole, Request, Response};
use mdm_api::error::{CommandError, ErrorCode};
use mdm_api::ids::UserId;
use mdm_api::invite::TokenOrder;
use mdm_api::model::UserRole;
use mdm_core::command::LeaderCommand;
use mdm_core::file_systems::{self, Reporter};
use mdm_core::places::places;
use mdm_core::reconcile::{appoint, split};
use mdm_core::replication::Replicators;
use mdm_core::view::volumes_since;
use mdm_core::{Command, LogEntry, admit, jobs, mutes, projects, shares};
use mdm_raft::DropReason;

use crate::action::Action;
use crate::authorise::{demand, demand_for, demand_own, denied, invalid_session, not_yours, role_of};
use crate::commit::encode;
use crate::connections::Connection;
use crate::deferred::Until;
use crate::event::{Clock, RequestKey};
use crate::listings::ListQuery;
use crate::node::{Node, Read};
use crate::proposals::Purpose;
use crate::session::Who;

impl Node {
    pub(crate) fn request(&mut self, clock: Clock, key: RequestKey, request: Request, out: &mut Vec<Action>) {
        let Some(connection) = self.connections.get(key.connection) else { return };
        let peer = connection.peer;
        // A member that has just joined knows nobody yet.
        if self.state.system().is_none() {
            return self.redirect(key, out);
        }
        if let Err(error) = self.demand_valid(connection, clock.wall_s, Some(&request)) {
            self.answer(key, Err(error), out);
            return;
        }
        match request {
            Request::Login { user, password } => self.login(clock, key, peer, user, password, out),
            Request::Resume { token } => self.resume(clock, key, peer, token, out),
            Request::Query(Query::Cluster) => match self.may_see_cluster(connection, clock.wall_s) {
                Ok(()) => {
                    let answer = QueryAnswer::Cluster(self.cluster_view(clock.now));
                    self.answer_ok(key, Response::Query(answer), out);
                }
                Err(error) => self.deny(clock, key, &Request::Query(Query::Cluster), error, out),
            },
            Request::Query(Query::Scope) => match demand(&self.state, connection, clock.wall_s, UserRole::Monitor) {
                Ok(()) => {
                    let answer = QueryAnswer::Scope(self.present_scope(connection).map(str::to_owned));
                    self.answer_ok(key, Response::Query(answer), out);
                }
                Err(error) => self.deny(clock, key, &Request::Query(Query::Scope), error, out),
            },
            // A caller that was not let in learns nothing but who leads, which the handshake says to all.
            request => match self.may_ask(connection, clock.wall_s, &request) {
                Err(error) => self.deny(clock, key, &request, error, out),
                Ok(()) => {
                    self.note_scope(key);
                    if let (PeerRole::Mdm(mdm), Request::MemberMoved { peer_address, .. }) = (peer, &request) {
                        self.member_moved(mdm, peer_address, out);
                    }
                    if self.leads_current() {
                        self.lead_request(clock, key, peer, request, out);
                    } else {
                        if let (PeerRole::Sdc(sdc), Request::Io(report)) = (peer, request) {
                            self.relay_waiting(sdc, report.waiting, out);
                        }
                        self.redirect(key, out);
                    }
                }
            },
        }
    }

    /// Whether the caller may ask this at all, as far as its role says.
    fn may_ask(&self, connection: &Connection, wall_s: u64, request: &Request) -> Result<(), CommandError> {
        let person = |needed| match connection.peer {
            PeerRole::Tool => demand(&self.state, connection, wall_s, needed),
            _ => Err(not_yours("a daemon may not send management requests")),
        };
        match request {
            Request::Admin { command, request_id } => {
                if *request_id == 0 {
                    let text = "The request id is missing";
                    return Err(CommandError::new(ErrorCode::InvalidArgument, text, "use a random id other than 0"));
                }
                match connection.peer {
                    // The holder of a member's certificate is root on its host, and can read the whole state there anyway.
                    PeerRole::Mdm(_) if matches!(command, AdminCommand::SetPassword { .. }) => return Ok(()),
                    PeerRole::Tool if self.is_own_password(connection, command) => return person(UserRole::Monitor),
                    _ => {}
                }
                person(command.role())?;
                // The leader refuses the volumes of other projects, and tells nothing of their locks.
                let is_own = |project| projects::check_command(&self.state, project, command).is_ok();
                if self.state.shortens_lock(command, wall_s) && self.present_scope(connection).is_none_or(is_own) {
                    person(UserRole::SuperUser)?;
                }
                self.demand_managed(connection, wall_s, command)
            }
            Request::Query(Query::Trial(commands)) => {
                person(UserRole::Monitor)?;
                if commands.len() > TRIED_MAX {
                    let text = format!("At most {TRIED_MAX} commands can be tried together");
                    return Err(CommandError::new(ErrorCode::TooMany, text, "choose fewer objects"));
                }
                let as_request = |command: &AdminCommand| Request::Admin { request_id: 1, command: command.clone() };
                commands.iter().try_for_each(|command| self.may_ask(connection, wall_s, &as_request(command)))
            }
            Request::Query(Query::Shares(_) | Query::BackupStore(..)) => match connection.peer {
                PeerRole::Sdc(_) => Ok(()),
                _ => Err(not_yours("only a data client may send this request")),
            },
            Request::Query(Query::FileSystems(_) | Query::Catalogue(_))
                if matches!(connection.peer, PeerRole::Sdc(_)) =>
            {
                Ok(())
            }
            Request::Query(Query::Audit(_)) if self.present_scope(connection).is_some() => person(UserRole::Monitor),
            Request::JoinToken
            | Request::NewJoinToken(_)
            | Request::Query(_)
            | Request::Logout
            | Request::TestReceivers
            | Request::BeginTask => match connection.peer {
                PeerRole::Tool => demand_for(&self.state, connection, wall_s, request),
                _ => Err(not_yours("a daemon may not send management requests")),
            },
            Request::MemberMoved { .. } => match connection.peer {
                PeerRole::Mdm(_) => Ok(()),
                _ => Err(not_yours("only a metadata manager may announce its address")),
            },
            Request::Usage { .. } => match connection.peer {
                PeerRole::Mdm(_) => Ok(()),
                _ => Err(not_yours("only a metadata manager may ask for the totals of I/O")),
            },
            Request::Daemon { .. } => match connection.peer {
                PeerRole::Sds(_) | PeerRole::Sdc(_) | PeerRole::Sdt(_) => Ok(()),
                _ => Err(not_yours("only a data server or data client may send this request")),
            },
            Request::Credential { .. } | Request::Target(_) if matches!(connection.peer, PeerRole::Sdt(_)) => Ok(()),
            Request::Target(_) => Err(not_yours("only an NVMe target may send this request")),
            Request::Replicator(_) => match connection.peer {
                PeerRole::Sdc(sdc) if self.state.is_replicator(sdc) => Ok(()),
                _ => Err(not_yours("only a replicator may send this request")),
            },
            Request::Credential { .. } | Request::Present | Request::Io(_) | Request::Tasks(_) => match connection.peer
            {
                PeerRole::Sdc(_) => Ok(()),
                _ => Err(not_yours("only a data client may send this request")),
            },
            Request::Join { .. } => match connection.peer {
                PeerRole::Joiner => Ok(()),
                _ => Err(not_yours("only a host without a certificate may join")),
            },
            Request::CertificateHeld | Request::RenewCertificate { .. } => match connection.peer {
                PeerRole::Mdm(_) | PeerRole::Sds(_) | PeerRole::Sdc(_) | PeerRole::Sdt(_) => Ok(()),
                _ => Err(not_yours("only a daemon may confirm or renew a certificate")),
            },
            Request::OnBehalf { .. } => match connection.peer {
                PeerRole::Mdm(_) => Ok(()),
                _ => Err(not_yours("only a metadata manager may forward a user's request")),
            },
            Request::Login { .. } | Request::Resume { .. } => Ok(()),
        }
    }

    fn may_see_cluster(&self, connection: &Connection, wall_s: u64) -> Result<(), CommandError> {
        match connection.peer {
            PeerRole::Tool => demand(&self.state, connection, wall_s, UserRole::Monitor),
            PeerRole::Joiner => Err(not_yours("a joining host may send only a join request")),
            PeerRole::Mdm(_) | PeerRole::Sds(_) | PeerRole::Sdc(_) | PeerRole::Sdt(_) => Ok(()),
        }
    }

    fn is_own_password(&self, connection: &Connection, command: &AdminCommand) -> bool {
        let AdminCommand::SetPassword { user, .. } = command else { return false };
        connection
            .session
            .as_ref()
            .is_some_and(|session| self.account(user).map(Who::Account) == Some(session.who.clone()))
    }

    /// The account that is meant: by id first, then by name.
    fn account(&self, reference: &ObjectRef) -> Option<UserId> {
        let by_id = reference.0.parse::<UserId>().ok().filter(|user| self.state.role_of(*user).is_some());
        by_id.or_else(|| self.state.user(&reference.0).map(|record| record.user.id))
    }

    /// Refuses to make, unmake or take over an account that is more than the caller may make of itself.
    fn demand_managed(&self, connection: &Connection, wall_s: u64, command: &AdminCommand) -> Result<(), CommandError> {
        let account = match command {
            AdminCommand::AddUser { role, .. } | AdminCommand::AddProjectUser { role, .. } => Some(*role),
            AdminCommand::RemoveUser { user }
            | AdminCommand::SetPassword { user, .. }
            | AdminCommand::SetUserProject { user, .. } => self.account(user).and_then(|user| self.state.role_of(user)),
            _ => None,
        };
        let has = role_of(&self.state, connection, wall_s)?;
        match account {
            Some(account) if !has.manages(account) => Err(denied(has, UserRole::SuperUser)),
            _ => Ok(()),
        }
    }

    /// A request to the leader by somebody who may ask it.
    fn lead_request(&mut self, clock: Clock, key: RequestKey, peer: PeerRole, request: Request, out: &mut Vec<Action>) {
        if let Err(error) = self.end_probation(clock, key, &request) {
            return self.deny(clock, key, &request, error, out);
        }
        match request {
            Request::Admin { request_id, command: AdminCommand::RotateAuthority { .. } } => {
                self.make_authority(key, request_id, out);
            }
            Request::OnBehalf { token, address, request } => {
                out.push(Action::Introduce { key, token, address, request });
            }
            Request::CertificateHeld => self.certificate_held(clock, key, peer, out),
            Request::RenewCertificate { csr_pem } => self.renew_certificate(clock, key, peer, csr_pem),
            Request::Admin { request_id, command } => {
                let circumstances = self.circumstances(clock, key, request_id);
                match admit::admit(&self.state, self, circumstances, command.clone()) {
                    Ok(command) => {
                        for step in appoint::before_removal(&self.state, &self.observed, &command) {
                            self.propose(clock, 0, step, Purpose::Unasked);
                        }
                        let command = mutes::resolve(command, || self.current_alerts(clock.now));
                        self.propose_admitted(clock, key, request_id, command);
                    }
                    Err(error) => self.deny(clock, key, &Request::Admin { request_id, command }, error, out),
                }
            }
            Request::Daemon { request_id, command } => {
                let allowed = demand_own(&self.state, peer, &command).and_then(|()| match command {
                    DaemonCommand::RegisterSds { nonce, .. } => {
                        self.observed.versions.admit_server(&self.state, peer)?;
                        self.demand_free_server(clock.now, key, peer, nonce)
                    }
                    DaemonCommand::RegisterSdc { .. }
                    | DaemonCommand::OpenMapping { .. }
                    | DaemonCommand::MoveVolumes { .. }
                    | DaemonCommand::Replicator { .. }
                    | DaemonCommand::ReportTask { .. } => self.demand_one_client(clock.now, key, peer),
                    DaemonCommand::DeviceReady { .. } => admit::check_new_device(&self.state, &self.observed, &command),
                    _ => Ok(()),
                });
                match allowed {
                    Ok(()) => {
                        let (state, changes) = (&self.state, command.pg_changes());
                        let mut steps = split::before_changes(state, &self.observed, &self.timing, clock.now, changes);
                        steps.extend(changes.iter().filter_map(|change| appoint::before_change(state, change)));
                        for step in steps {
                            self.propose(clock, 0, step, Purpose::Unasked);
                        }
                        let ip = self.connections.get(key.connection).and_then(Connection::ip);
                        let command = Command::Daemon(admit::daemon(command, ip));
                        self.propose(clock, request_id, command, Purpose::Request(key));
                    }
                    Err(error) => self.answer(key, Err(error), out),
                }
            }
            Request::MemberMoved { address, peer_address } => match peer {
                PeerRole::Mdm(mdm) => match admit::moved(&self.state, mdm, &address, &peer_address, |m| {
                    self.has_left(m)
                }) {
                    Ok(()) => {
                        let command = Command::Leader(LeaderCommand::SetMdmAddresses { mdm, address, peer_address });
                        self.propose(clock, 0, command, Purpose::Request(key));
                    }
                    Err(error) => self.answer(key, Err(error), out),
                },
                _ => self.answer(key, Err(not_yours("only a metadata manager may announce its address")), out),
            },
            Request::Query(Query::Shares(report)) => match (peer, self.demand_one_client(clock.now, key, peer)) {
                (PeerRole::Sdc(sdc), Ok(())) => {
                    let assignments = shares::report(&self.state, &mut self.observed, sdc, report, clock.now);
                    self.answer_ok(key, Response::Query(QueryAnswer::Shares(assignments)), out);
                }
                (_, Ok(())) => self.answer(key, Err(not_yours("only a data client may serve shares")), out),
                (_, Err(error)) => self.answer(key, Err(error), out),
            },
            Request::Query(Query::BackupStore(store, check)) => {
                match (peer, self.demand_one_client(clock.now, key, peer)) {
                    (PeerRole::Sdc(sdc), Ok(())) => {
                        let page = check.catalogue.map(|head| CataloguePage::of(&store, head, &[], 0));
                        let observed = &mut self.observed;
                        let is_lost = jobs::report_store(&self.state, observed, sdc, (store, *check), clock.now);
                        let wanted = page.and_then(|page| jobs::report_catalogue(observed, Some(sdc), page, clock.now));
                        let answer = wanted.map_or(QueryAnswer::BackupStore(is_lost), QueryAnswer::CatalogueFrom);
                        self.answer_ok(key, Response::Query(answer), out);
                    }
                    (_, Ok(())) => self.answer(key, Err(not_yours("only a data client may check backup stores")), out),
                    (_, Err(error)) => self.answer(key, Err(error), out),
                }
            }
            // The read refuses an account that is limited to a project.
            Request::Query(Query::Catalogue(page)) if self.scope(key).is_none() => {
                let client = if let PeerRole::Sdc(sdc) = peer { Some(sdc) } else { None };
                let wanted = jobs::report_catalogue(&mut self.observed, client, page, clock.now);
                let answer = wanted.map_or(Response::Noted, |first| Response::Query(QueryAnswer::CatalogueFrom(first)));
                self.answer_ok(key, answer, out);
            }
            Request::Query(Query::FileSystems(report)) => {
                let project = self.scope(key).map(str::to_owned);
                let reporter = match peer {
                    PeerRole::Sdc(sdc) => Reporter::Client(sdc),
                    _ => Reporter::Account(project.as_deref()),
                };
                file_systems::report(&self.state, &mut self.observed, reporter, report, clock.now);
                self.answer_ok(key, Response::Noted, out);
            }
            Request::Query(query) => self.read(clock, Read::Query(key, query)),
            Request::Credential { volume, .. }
                if let Err(error) = self.observed.versions.admit_user(&self.state, peer, volume) =>
            {
                self.answer(key, Err(error), out);
            }
            Request::Credential { volume, opener } => match peer {
                PeerRole::Sdc(sdc) => match self.demand_one_client(clock.now, key, peer) {
                    Ok(()) => self.read(clock, Read::Credential { key, volume, sdc, opener }),
                    Err(error) => self.answer(key, Err(error), out),
                },
                PeerRole::Sdt(sdt) => self.target_credential(clock.now, key, sdt, (volume, opener), out),
                _ => self.answer(key, Err(not_yours("only a data client may request credentials")), out),
            },
            Request::Target(report) => match peer {
                PeerRole::Sdt(sdt) => self.target_report(clock, key, sdt, report, out),
                _ => self.answer(key, Err(not_yours("only an NVMe target may send this request")), out),
            },
            Request::Present => match self.demand_one_client(clock.now, key, peer) {
                Ok(()) => {
                    if let PeerRole::Sdc(sdc) = peer {
                        self.clients_seen.insert(sdc, clock.now);
                        self.note_client_ip(clock, key, sdc);
                    }
                    self.answer_ok(key, Response::Noted, out);
                }
                Err(error) => self.answer(key, Err(error), out),
            },
            Request::Io(mut report) => match self.demand_one_client(clock.now, key, peer) {
                Ok(()) => {
                    if let PeerRole::Sdc(sdc) = peer {
                        let unserved = std::mem::take(&mut report.unserved);
                        self.unserved.note(&self.state, sdc, unserved, clock.now);
                        self.observed.waits.note(&self.state, sdc, std::mem::take(&mut report.waiting), clock.now);
                        self.observed.latencies.note_client(&self.state, sdc, &report.times, clock.now);
                        self.observed.homes.note(&self.state, sdc, &report, clock.now);
                        self.recent_io.note(&self.state, sdc, report, clock.now);
                    }
                    self.answer_ok(key, Response::Noted, out);
                }
                Err(error) => self.answer(key, Err(error), out),
            },
            Request::Tasks(report) => match (peer, self.demand_one_client(clock.now, key, peer)) {
                (PeerRole::Sdc(sdc), Ok(())) => {
                    let tasks = self.observed.runners.report(&self.state, sdc, report, clock.now);
                    self.answer_ok(key, Response::Tasks(tasks), out);
                }
                (_, Ok(())) => self.answer(key, Err(not_yours("only a data client may run jobs")), out),
                (_, Err(error)) => self.answer(key, Err(error), out),
            },
            Request::Replicator(report) => match (peer, self.demand_one_client(clock.now, key, peer)) {
                (PeerRole::Sdc(sdc), Ok(())) => {
                    let runner = (sdc, report.process);
                    self.observed.replicators.note(&self.state, sdc, report, clock.now);
                    let briefing = Replicators::briefing(&self.state, &self.observed, runner, clock.wall_s);
                    self.answer_ok(key, Response::Briefing(briefing), out);
                }
                (_, Ok(())) => self.answer(key, Err(not_yours("only a replicator may send this request")), out),
                (_, Err(error)) => self.answer(key, Err(error), out),
            },
            Request::Usage { console_port } => match peer {
                PeerRole::Mdm(asker) => {
                    let usage = self.recent_io.usages.tell(self.id(), asker, console_port, clock.now);
                    self.answer_ok(key, Response::Usage(usage), out);
                }
                _ => self.answer(key, Err(not_yours("only a metadata manager may ask for the totals of I/O")), out),
            },
            Request::Join { role, secret, csr_pem } => self.join_request(clock, key, role, &secret, csr_pem, out),
            Request::Logout => match self.connections.get(key.connection).and_then(|caller| caller.session.clone()) {
                Some(session) => {
                    // The end of a task is none of its owner's.
                    if self.state.task_session(session.id).is_none() {
                        self.notify(clock, key, None, "logout", None, out);
                    }
                    let (session, until_s) = (session.id, session.last_s(clock.wall_s));
                    let command = Command::Leader(LeaderCommand::EndSession { session, until_s });
                    self.propose(clock, 0, command, Purpose::Request(key));
                }
                None => self.answer(key, Err(invalid_session()), out),
            },
            Request::TestReceivers => {
                self.notify(clock, key, None, "test_receivers", None, out);
                out.push(Action::TestReceivers { key });
            }
            Request::BeginTask => self.begin_task(clock, key, out),
            Request::JoinToken => self.new_join_token(clock, key, TokenOrder::default(), out),
            Request::NewJoinToken(order) => self.new_join_token(clock, key, order, out),
            Request::Login { .. } | Request::Resume { .. } => {
                self.answer(key, Err(invalid_session()), out);
            }
        }
    }

    fn circumstances(&self, clock: Clock, key: RequestKey, request_id: u128) -> admit::Circumstances<'_> {
        admit::Circumstances {
            saved_bytes: self.saved_bytes,
            request_id,
            project: self.scope(key),
            now: clock.now,
            now_s: clock.wall_s,
            common_rules: self.rules.common(&self.state, self.id).0,
        }
    }

    /// Proposes a command to the group, if all of its members can read it.
    pub(crate) fn propose(&mut self, clock: Clock, request_id: u128, command: Command, purpose: Purpose) {
        match self.demand_rules(clock, &command) {
            Ok(()) => self.log(clock, request_id, command, purpose),
            Err(error) => self.rules.refuse(purpose, error),
        }
    }

    pub(crate) fn log(&mut self, clock: Clock, request_id: u128, command: Command, purpose: Purpose) {
        // The secrets that a command may need do not follow from what else was derived from this event's seed.
        let random = blake3::derive_key("ashlar 2026 mdm entry random", &clock.seed);
        let by = purpose.key().and_then(|key| self.by(key.connection));
        let project = purpose.key().and_then(|key| self.scope(key)).map(str::to_owned);
        let thick_room = mdm_core::capacity::thick_room(&self.state, &self.observed, &command);
        let entry = LogEntry { request_id, at_s: clock.wall_s, random, command, by, project, thick_room };
        let token = self.proposals.asked(purpose);
        self.raft_event(clock, mdm_raft::Event::Propose { token, command: encode(&entry) });
    }

    /// Asks for a linearizable read.
    pub(crate) fn read(&mut self, clock: Clock, read: Read) {
        let token = self.proposals.token();
        self.reads.insert(token, read);
        self.raft_event(clock, mdm_raft::Event::ReadIndex { token });
    }

    pub(crate) fn read_ready(&mut self, clock: Clock, token: u64, out: &mut Vec<Action>) {
        match self.reads.remove(&token) {
            None => {}
            Some(Read::Current) => {
                if let Some(leadership) = &mut self.leadership {
                    leadership.is_current = true;
                }
                // This comes before any host can open a volume.
                if std::mem::take(&mut self.is_first_leader)
                    && self.state.groups().values().any(|group| group.settings.has_guard)
                {
                    self.propose(clock, 0, Command::Leader(LeaderCommand::GuardGroups), Purpose::Unasked);
                }
            }
            Some(Read::Query(key, query)) => {
                let scope = self.scope(key);
                if let Some(Err(error)) = scope.map(|project| projects::check_query(&self.state, project, &query)) {
                    return self.deny(clock, key, &Request::Query(query), error, out);
                }
                let answer = match query {
                    Query::System => return self.list_volumes(clock.now, key, ListQuery::System, out),
                    _ if query == Query::WITHOUT_VOLUMES => {
                        self.view_for(clock.now, key, None).map(|view| QueryAnswer::System(Box::new(view)))
                    }
                    Query::Trial(commands) => {
                        let circumstances = self.circumstances(clock, key, 0);
                        let tried = admit::try_all(&self.state, self, circumstances, commands);
                        return self.answer(key, tried.map(|()| Box::new(Response::Noted)), out);
                    }
                    Query::SystemSince(from) => {
                        let since = match scope {
                            Some(project) => projects::volumes_since(&self.state, project, from),
                            None => volumes_since(&self.state, from),
                        };
                        let Some((changed, removed)) = since else {
                            return self.list_volumes(clock.now, key, ListQuery::SystemSince, out);
                        };
                        let view = self.view_for(clock.now, key, Some(changed));
                        view.map(|view| QueryAnswer::SystemSince { view: Box::new(view), from, removed })
                    }
                    Query::Cluster => Ok(QueryAnswer::Cluster(self.cluster_view(clock.now))),
                    Query::JoinTokens => Ok(QueryAnswer::JoinTokens(self.state.join_tokens(clock.wall_s))),
                    Query::Users => {
                        Ok(QueryAnswer::Users(self.state.users().map(|record| record.user.clone()).collect()))
                    }
                    Query::May(question) => self.advise(clock.now, clock.wall_s, &question).map(QueryAnswer::May),
                    Query::Places(of) => places(&self.state, &of).map(QueryAnswer::Places),
                    Query::WhySlow(volume) => self.why_slow(clock.now, &volume).map(QueryAnswer::WhySlow),
                    Query::Job(job) => jobs::find_view(&self.state, &self.observed.runners, job)
                        .map(|view| QueryAnswer::Job(Box::new(view))),
                    Query::Events(filter) => Ok(QueryAnswer::Events(self.state.events(&filter, clock.wall_s))),
                    Query::Audit(filter) => {
                        let mut lines = self.state.audit(&filter, clock.wall_s);
                        lines.retain(|line| scope.is_none() || line.project.as_deref() == scope);
                        Ok(QueryAnswer::Audit(lines))
                    }
                    Query::Scope => Ok(QueryAnswer::Scope(scope.map(str::to_owned))),
                    Query::RoleChange(group, change) => {
                        mdm_core::replication::preview(&self.state, &self.observed, &group, &change, clock.wall_s)
                            .map(QueryAnswer::May)
                    }
                    Query::Shares(_) | Query::BackupStore(..) | Query::FileSystems(_) => {
                        unreachable!("it is answered without a read")
                    }
                    Query::Catalogue(_) => Err(not_yours("this account may not report the backups of a store")),
                    Query::Backups => Ok(QueryAnswer::Backups(jobs::catalogues(&self.observed))),
                    Query::Protection => {
                        Ok(QueryAnswer::Protection(jobs::protection(&self.state, scope, clock.wall_s)))
                    }
                };
                self.answer(key, answer.map(|answer| Box::new(Response::Query(answer))), out);
            }
            Some(Read::Credential { key, volume, sdc, opener }) => {
                let until = Until::Usable { volume, sdc, opener };
                match self.deferred.wait(key, until, None, clock.now) {
                    Ok(()) => self.has_applied = true, // decided at the end of this step, if it can be
                    Err(error) => self.answer(key, Err(error), out),
                }
            }
        }
    }

    pub(crate) fn read_dropped(&self, read: Read, reason: DropReason, out: &mut Vec<Action>) {
        match read {
            Read::Current => {}
            Read::Query(key, _) | Read::Credential { key, .. } => match reason {
                DropReason::Busy => self.refuse_dropped(key, reason, out),
                _ => self.redirect(key, out),
            },
        }
    }

    /// True if this member leads and knows that it has all that was committed before, and what time it is.
    pub(crate) fn leads_current(&self) -> bool {
        self.leadership.as_ref().is_some_and(|leadership| leadership.is_current) && self.knows_time()
    }

    /// Asks whether this leader's state is current.
    pub(crate) fn ask_current(&mut self, clock: Clock) {
        if !self.reads.values().any(|read| *read == Read::Current) {
            self.read(clock, Read::Current);
        }
    }
}
