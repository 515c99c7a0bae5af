//! An NVMe target: the production core, on top of the sessions and connections that a data client has.

use std::collections::{BTreeMap, VecDeque};

use mdm_api::command::{CommandAnswer, DaemonCommand};
use mdm_api::control::{PeerRole, Request, Response};
use mdm_api::epoch::Nanos;
use mdm_api::error::{CommandError, ErrorCode};
use mdm_api::ids::{SdcId, SdtId};
use mdm_api::map::MapView;
use mdm_api::nvme::{NVME_PORT, Opening, TargetCommand};
use sdc_client::io::{IoId, IoRequest};
use sdc_client::session;
use sdc_nvme::limits::{REPORT_MS, TICK_MS};
use sdc_nvme::target::{Action, ConnectionId, Event, SessionId, Target, Work};
use sdc_nvme::wire::Decoder;

use super::{QUESTION_MS, REPORT_TIMEOUT_MS, SdcHost};
use crate::core::Core;
use crate::host::control::Control;
use crate::host::queue::{Queue, ip_of};
use crate::host::volume::{Load, Stage, Volume};
use crate::net::{ConnId, Port, Signal};

/// The keys of this module's questions begin here.
pub(super) const KEY_TARGET: u64 = 1 << 60;

enum Question {
    Register,
    Report,
    Open(Opening),
    Credential(Opening),
    Reserve(IoId),
    Sync,
}

/// What the process of a target holds.
pub(super) struct TargetProcess {
    core: Target,
    /// For the core, before the present input ends.
    pub(super) events: VecDeque<Event>,
    queues: BTreeMap<ConnId, Queue>,
    /// The host of each session, and its index once it has a credential. An index is used once.
    sessions: BTreeMap<SessionId, (SdcId, Option<u16>)>,
    questions: BTreeMap<u64, Question>,
    last_key: u64,
    is_registered: bool,
    next_tick: Nanos,
}

impl TargetProcess {
    pub(super) fn host_of(&self, session: SessionId) -> Option<SdcId> {
        self.sessions.get(&session).map(|(host, _)| *host)
    }
}

impl SdcHost {
    pub(super) fn start_target(&mut self, core: &mut Core, sdt: SdtId) {
        let now = core.local(self.node);
        self.control =
            Some(Control::new(self.node, PeerRole::Sdt(sdt), Some(MapView::Sdt(sdt)), false, self.rng.index(8)));
        self.next_report = now;
        self.target = Some(TargetProcess {
            core: Target::new(sdt, &self.rng.bytes32()),
            events: VecDeque::new(),
            queues: BTreeMap::new(),
            sessions: BTreeMap::new(),
            questions: BTreeMap::new(),
            last_key: KEY_TARGET,
            is_registered: false,
            next_tick: now,
        });
    }

    /// The process gets SIGTERM.
    pub fn drain_target(&mut self) {
        self.tell_target(Event::Stop);
    }

    pub(super) fn tell_target(&mut self, event: Event) {
        if let Some(target) = &mut self.target {
            target.events.push_back(event);
        }
    }

    /// Lets the core take all events. Returns when it wants to be woken.
    pub(super) fn run_target(&mut self, core: &mut Core, now: Nanos) -> Nanos {
        let Some(target) = &mut self.target else { return Nanos::NEVER };
        if target.next_tick <= now {
            target.next_tick = now.plus_ms(TICK_MS);
            target.events.push_back(Event::Tick);
        }
        let next_tick = target.next_tick;
        while let Some(target) = &mut self.target
            && let Some(event) = target.events.pop_front()
        {
            let mut actions = Vec::new();
            target.core.step(now, &self.map, event, &mut actions);
            actions.into_iter().for_each(|action| self.execute(core, action));
        }
        next_tick
    }

    pub(super) fn report_as_target(&mut self, core: &mut Core, now: Nanos) {
        let Some(target) = self.target.as_mut().filter(|_| self.next_report <= now) else { return };
        self.next_report = Nanos::NEVER;
        if !target.is_registered {
            return self.command(core, Question::Register, TargetCommand::Register);
        }
        for volume in &mut self.volumes {
            let opener = volume.opener;
            target.events.extend(volume.session().map(|session| Event::Waiting(opener, session.waiting(now))));
        }
        let report = target.core.report(now, &self.map);
        core.trace.line(core.now, || format!("sdt@{}: reports {:?}", self.node, report.hosts));
        self.ask_as_target(core, Question::Report, Request::Target(report));
    }

    fn command(&mut self, core: &mut Core, question: Question, command: TargetCommand) {
        let Some(sdt) = self.sdt else { return };
        let request_id = if matches!(question, Question::Reserve(_)) { u128::from(self.rng.word()) | 1 } else { 0 };
        self.ask_as_target(
            core,
            question,
            Request::Daemon { request_id, command: DaemonCommand::Target { sdt, command } },
        );
    }

    fn ask_as_target(&mut self, core: &mut Core, question: Question, request: Request) {
        let (Some(target), Some(control)) = (&mut self.target, &mut self.control) else { return };
        let is_patient = matches!(question, Question::Credential(_) | Question::Reserve(_));
        target.last_key += 1;
        target.questions.insert(target.last_key, question);
        control.ask(core, target.last_key, request, if is_patient { QUESTION_MS } else { 2 * REPORT_TIMEOUT_MS });
    }

    pub(super) fn target_answered(
        &mut self,
        core: &mut Core,
        key: u64,
        answer: Option<Result<Response, CommandError>>,
    ) {
        let Some(target) = &mut self.target else { return };
        let Some(question) = target.questions.remove(&key) else { return };
        let answer = answer.unwrap_or_else(|| Err(CommandError::new(ErrorCode::Unavailable, "", "")));
        let event = match (question, answer) {
            (Question::Register | Question::Report, answer) => {
                target.is_registered = answer.is_ok();
                self.next_report = core.local(self.node).plus_ms(REPORT_MS);
                Event::Contact(answer.is_ok())
            }
            (Question::Open(opening) | Question::Credential(opening), _)
                if !target.sessions.contains_key(&opening.opener) =>
            {
                return;
            }
            (Question::Credential(opening), Ok(Response::Credential(credential))) => {
                let mut volume = Volume::new(opening.volume, 0, 0, self.rng.fork()).with_load(Load::None);
                let stage = Stage::Waiting(credential.generation().expect("a manager has issued it"));
                (volume.is_retired, volume.opener, volume.stage, volume.credential) =
                    (true, opening.opener, stage, Some(credential));
                self.volumes.push(volume);
                target.sessions.insert(opening.opener, (opening.host, Some(self.volumes.len() as u16)));
                return self.start_sessions(core);
            }
            (Question::Open(opening), Ok(_))
            | (Question::Credential(opening), Err(CommandError { code: ErrorCode::Unavailable, .. })) => {
                let request = Request::Credential { volume: opening.volume, opener: opening.opener };
                return self.ask_as_target(core, Question::Credential(opening), request);
            }
            (Question::Open(opening) | Question::Credential(opening), _) => Event::Ended(opening.opener, None),
            (Question::Reserve(id), answer) => Event::Reserved(id, answer.map(drop).map_err(|error| error.code)),
            (Question::Sync, Ok(Response::Command(CommandAnswer::Applied { revision }))) => {
                Event::Synced(Some(revision))
            }
            (Question::Sync, _) => Event::Synced(None),
        };
        self.tell_target(event);
    }

    /// A session starts once the map shows its generation.
    pub(super) fn start_sessions(&mut self, core: &mut Core) {
        let sessions = self.target.iter().flat_map(|target| target.sessions.values());
        for (host, index) in sessions.filter_map(|(host, index)| Some((*host, (*index)?))).collect::<Vec<_>>() {
            let volume = &self.volumes[usize::from(index) - 1];
            if let Stage::Waiting(generation) = volume.stage
                && self.map.mapping(volume.id, host).is_some_and(|mapping| mapping.generation >= generation)
            {
                self.start_session(core, index, host, generation);
            }
        }
    }

    fn execute(&mut self, core: &mut Core, action: Action) {
        let (node, Some(target)) = (self.node, &mut self.target) else { return };
        if !matches!(action, Action::Send(..) | Action::Submit(..)) {
            core.trace.line(core.now, || format!("sdt@{node}: {action:?}"));
        }
        let index_of = |session| target.sessions.get(&session).and_then(|(_, index)| *index);
        match action {
            Action::Send(id, pdu) => {
                if let Some(queue) = target.queues.get_mut(&ConnId(id.0)) {
                    queue.send(core, node, [pdu]);
                    target.events.push_back(Event::Flushed(id));
                }
            }
            Action::Close(id) => {
                target.queues.remove(&ConnId(id.0));
                core.close(ConnId(id.0), node);
            }
            Action::Open(opening) => {
                target.sessions.insert(opening.opener, (opening.host, None));
                self.command(core, Question::Open(opening), TargetCommand::Open(vec![opening]));
            }
            Action::EndSession(session) => {
                if let Some((_, Some(index))) = target.sessions.remove(&session) {
                    self.close_volume(index, Nanos::NEVER);
                }
            }
            Action::Submit(session, id, work) => {
                let request = match work {
                    Work::Io(request) => request,
                    Work::Discard(ranges) => IoRequest::Zero { offset: ranges[0].0, length: ranges[0].1 },
                };
                let index = index_of(session).expect("only an open session gets work");
                self.submit_for_target(core, index, id, request);
            }
            Action::Cancel(session, id) => {
                let Some(index) = index_of(session) else { return };
                let submitted = &mut self.volumes[usize::from(index) - 1].submitted;
                if let Some((own, _)) = submitted.extract_if(.., |_, command| *command == id).next() {
                    self.step(core, index, session::Event::Cancel(own));
                }
            }
            Action::Reserve(id, command) => self.command(core, Question::Reserve(id), command),
            Action::Sync => self.command(core, Question::Sync, TargetCommand::Sync),
            Action::Probe(sds) => {
                let server = core.directory.sds_ids[&sds];
                let is_reached =
                    core.reach[server].running && !core.net.is_cut(node, server) && !core.net.is_cut(server, node);
                target.events.extend(is_reached.then_some(Event::Reached(sds)));
            }
            Action::Admit(_) | Action::Info(_) | Action::Warning(_) => {}
        }
    }

    /// A session wants ids that grow, and commands do not start in the order of theirs.
    fn submit_for_target(&mut self, core: &mut Core, index: u16, command: IoId, request: IoRequest) {
        let volume = &mut self.volumes[usize::from(index) - 1];
        core.watch.target_submits(core.now, volume.id, volume.opener, &request);
        let id = volume.next_id();
        volume.submitted.insert(id, command);
        self.step(core, index, session::Event::Submit(id, request));
    }

    /// Gives the signal back if it is not of a host's connection.
    pub(super) fn target_signal(&mut self, core: &mut Core, conn: ConnId, signal: Signal) -> Option<Signal> {
        let Some(target) = &mut self.target else { return Some(signal) };
        let connection = ConnectionId(conn.0);
        match (signal, target.queues.get_mut(&conn)) {
            (Signal::Accepted { port: Port::Nvme, .. }, _) => {
                let (from, to) = (ip_of(core.net.other_end(conn, self.node)?), (ip_of(self.node), NVME_PORT).into());
                target.queues.insert(conn, Queue::new(conn, Decoder::of_host()));
                target.events.push_back(Event::Accepted { connection, from, to });
            }
            (Signal::Frame(frame), Some(queue)) => target.events.extend(queue.receive(frame).map(|pdu| match pdu {
                Ok(pdu) => Event::Received(connection, pdu),
                Err(fatal) => Event::Malformed(connection, fatal),
            })),
            (Signal::Lost { .. }, Some(_)) => {
                target.queues.remove(&conn);
                target.events.push_back(Event::Closed(connection));
            }
            (signal, _) => return Some(signal),
        }
        None
    }
}
