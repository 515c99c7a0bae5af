//! A data client's host: sessions are the production core; around them credentials, connections and workers.
//!
//! An NVMe target has the sessions without the workers, and an NVMe host has the workers without the sessions.

pub mod mailbox;
mod runner;
mod target;
pub mod task;

use std::collections::{BTreeMap, VecDeque};

use mdm_api::command::{CommandAnswer, DaemonCommand};
use mdm_api::control::{PeerRole, Request, Response};
use mdm_api::epoch::{AttachGeneration, Nanos};
use mdm_api::error::{CommandError, ErrorCode};
use mdm_api::frame::FrameKind;
use mdm_api::ids::{Guid, SdcId, SdsId, SdtId, SystemId, VolumeId};
use mdm_api::io::{IoReport, REPORT_MS};
use mdm_api::location::Location;
use mdm_api::map::{ClusterMap, MapView};
use mdm_api::model::Transport;
use mdm_api::ticket::{Credential, Nonce, bind_proof, bound_proof, client_proof, equal, server_proof};
use sdc_client::io::IoId;
use sdc_client::limits::SILENCE_MS;
use sdc_client::session::{Action, Event, Identity, Policy, Session, WaitingReports};
use sdc_nvme::target::Event as TargetEvent;
use sds_api::client::{ClientReply, ClientRequest};
use sds_api::open::{OPEN_VERSION, OpenMessage, OpenRefusal};
use sds_api::seal::SealKeys;

use self::mailbox::{KEY_MAILBOX, Mailbox};
use self::runner::{JobRunner, KEY_TASKS};
use self::target::{KEY_TARGET, TargetProcess};
use crate::core::{Core, Input};
use crate::host::control::{Control, Received};
use crate::host::initiator::{Ghost, Initiator};
use crate::host::links::opening;
use crate::host::volume::{Stage, Volume};
use crate::net::{ConnId, Frame, NodeId, Port, Signal};
use crate::rng::Rng;

const OPENING_MS: u64 = 3000;
const QUESTION_MS: u64 = 40_000;
/// As in the daemon: the pause between two signs of life, and how long a report may take.
const PRESENT_PAUSE_MS: u64 = 1000;
const REPORT_TIMEOUT_MS: u64 = 3000;
const KEY_REGISTER: u64 = 1 << 40;
const KEY_PRESENT: u64 = KEY_REGISTER + 1;
const KEY_REPORT: u64 = KEY_REGISTER + 2;
const KEY_TIMES: u64 = KEY_REGISTER + 3;
const KEY_CREDENTIAL: u64 = 1 << 41;

struct Link {
    conn: ConnId,
    /// What protects it.
    transport: Transport,
    /// Once it is greeted, and sealed if it is to be.
    nonces: Option<(Nonce, Nonce)>,
    /// A ticket was shown for the seals; what the server must say, and the keys.
    binding: Option<(Nonce, Nonce, [u8; 32], SealKeys)>,
    wanted: Vec<u16>,
    openings: BTreeMap<u32, (u16, Nanos)>,
    next_request: u32,
    last_received: Nanos,
}

/// See the module.
pub struct SdcHost {
    node: NodeId,
    system: SystemId,
    /// Who it is, once recorded.
    pub id: Option<SdcId>,
    /// The host's lasting identity.
    pub guid: Guid,
    /// The volumes that it uses; the index of a session is its place in this list, from 1.
    pub volumes: Vec<Volume>,
    /// The data server that it would reach by a unix socket.
    pub local_server: Option<NodeId>,
    /// Its process asks the leader for tasks.
    pub runs_jobs: bool,
    /// It is this NVMe target.
    pub sdt: Option<SdtId>,
    /// What a scenario asks of its process.
    pub mailbox: Mailbox,
    target: Option<TargetProcess>,
    initiator: Option<Initiator>,
    runner: Option<JobRunner>,
    map: ClusterMap,
    control: Option<Control>,
    links: BTreeMap<SdsId, Link>,
    tag_floor: u64,
    /// [`Nanos::NEVER`] while one is on its way.
    next_present: Nanos,
    next_report: Nanos,
    reports: WaitingReports,
    /// All members get them if the leader does not answer.
    last_reports: Vec<IoReport>,
    rng: Rng,
}

impl SdcHost {
    /// A host without a client.
    pub fn new(node: NodeId, system: SystemId, mut rng: Rng) -> Self {
        let mut guid = [0; 16];
        guid.copy_from_slice(&rng.bytes32()[..16]);
        Self {
            node,
            system,
            id: None,
            guid: Guid(guid),
            volumes: Vec::new(),
            local_server: None,
            runs_jobs: false,
            sdt: None,
            mailbox: Mailbox::default(),
            target: None,
            initiator: None,
            runner: None,
            map: ClusterMap::default(),
            control: None,
            links: BTreeMap::new(),
            tag_floor: 0,
            next_present: Nanos::NEVER,
            next_report: Nanos::NEVER,
            reports: WaitingReports::default(),
            last_reports: Vec::new(),
            rng,
        }
    }

    /// The cluster map, as far as it has arrived here.
    pub fn map(&self) -> &ClusterMap {
        &self.map
    }

    /// The size of a volume, as far as it is known here.
    pub fn size_of(&self, volume: VolumeId) -> Option<u64> {
        let of_map = || self.map.volume(volume).map(|record| record.size_bytes);
        self.initiator.as_ref().and_then(|initiator| initiator.size_of(volume)).or_else(of_map)
    }

    /// An NVMe host gives its controller at a target up.
    pub fn reset_controller(&mut self, core: &mut Core, target: NodeId) {
        if let Some(initiator) = &mut self.initiator {
            initiator.reset(core, &mut self.volumes, target);
        }
    }

    /// An NVMe host leaves its next write behind on a path.
    pub fn leave_ghost(&mut self, ghost: Ghost) {
        if let Some(initiator) = &mut self.initiator {
            initiator.ghost = Some(ghost);
        }
    }

    /// The process has ended.
    pub fn ended(&mut self, core: &mut Core) {
        if self.initiator.take().is_some() {
            self.volumes.iter_mut().for_each(|volume| volume.abandon_all(&mut core.history));
        }
        if self.target.take().is_some() {
            self.volumes.clear();
        }
        self.control = None;
        self.links.clear();
        self.map = ClusterMap::default();
        self.tag_floor = 0;
        self.runner = None;
        self.mailbox.fail_all();
        self.volumes.iter_mut().for_each(|volume| volume.is_retired = volume.of_task.is_some());
        self.volumes.iter_mut().for_each(|volume| volume.close(Nanos(0)));
    }

    /// Something happened.
    pub fn input(&mut self, core: &mut Core, input: Input) {
        match input {
            Input::Start => self.start(core),
            Input::Wake => self.wake(core),
            Input::Net(conn, signal) => self.signal(core, conn, signal),
            Input::Disk(..)
            | Input::Packed(_)
            | Input::Encoded(_)
            | Input::Erase(_)
            | Input::OpeningTask(_)
            | Input::DisksChanged
            | Input::EndOfTurn
            | Input::Files
            | Input::Saved(_) => {}
        }
        self.work(core);
    }

    fn start(&mut self, core: &mut Core) {
        let Some(id) = self.id else { return };
        if let Some(sdt) = self.sdt {
            return self.start_target(core, sdt);
        }
        if core.directory.nvme_host == Some(self.node) {
            self.initiator = Some(Initiator::new(self.node, id, &core.directory.sdt_nodes(), self.rng.fork()));
            return;
        }
        let turn = self.rng.index(8);
        let mut control = Control::new(self.node, PeerRole::Sdc(id), Some(MapView::Sdc(id)), false, turn);
        let command =
            DaemonCommand::RegisterSdc { guid: self.guid, name: None, address: format!("h{}", self.node), ip: None };
        let request_id = u128::from(self.rng.word()) | 1;
        control.ask(core, KEY_REGISTER, Request::Daemon { request_id, command }, QUESTION_MS);
        self.control = Some(control);
        let now = core.local(self.node);
        (self.next_present, self.next_report) = (now, now.plus_ms(REPORT_MS));
        self.reports = WaitingReports::default();
        self.runner = self.runs_jobs.then(|| JobRunner::new(self.rng.word(), now));
    }

    /// Tells the leader that this client runs, and which of its volumes hang.
    fn report(&mut self, core: &mut Core, now: Nanos) {
        if self.target.is_some() {
            return self.report_as_target(core, now);
        }
        let Some(control) = &mut self.control else { return };
        if self.next_present <= now {
            self.next_present = Nanos::NEVER;
            // It has the time to try every member, so reports find the leader too.
            control.ask(core, KEY_PRESENT, Request::Present, QUESTION_MS);
        }
        if self.next_report <= now {
            self.next_report = now.plus_ms(REPORT_MS);
            let waiting = self.volumes.iter_mut().filter_map(|volume| volume.session()?.waiting(now)).collect();
            self.last_reports = self.reports.reports(REPORT_MS, waiting);
            for report in self.last_reports.clone() {
                core.trace.line(core.now, || format!("sdc@{}: reports {:?}", self.node, report.waiting));
                control.ask(core, KEY_REPORT, Request::Io(report), REPORT_TIMEOUT_MS);
            }
            let times: Vec<_> = self.volumes.iter_mut().filter_map(|volume| volume.session()?.take_times()).collect();
            let location = locate(core, &self.map, self.id, self.local_server);
            self.volumes.iter_mut().filter_map(|volume| volume.session()).for_each(|own| own.set_location(&location));
            let location = Location::is_needed(&self.map).then_some(location);
            if !times.is_empty() || location.is_some() {
                let report = IoReport { span_ms: REPORT_MS, times, location, ..IoReport::default() };
                control.ask(core, KEY_TIMES, Request::Io(report), REPORT_TIMEOUT_MS);
            }
        }
    }

    fn wake(&mut self, core: &mut Core) {
        let now = core.local(self.node);
        self.with_control(core, |control, core, received| control.wake(core, received));
        for session_index in 1..=self.volumes.len() as u16 {
            if self.volumes[usize::from(session_index) - 1]
                .session()
                .is_some_and(|session| session.next_deadline() <= now)
            {
                self.step(core, session_index, Event::Tick);
            }
        }
        let is_late = |link: &Link| link.openings.values().any(|(_, at)| now.ms_since(*at) > OPENING_MS);
        let late: Vec<SdsId> = self.links.iter().filter(|(_, link)| is_late(link)).map(|(sds, _)| *sds).collect();
        late.into_iter().for_each(|sds| self.drop_link(core, sds));
    }

    /// Opens what is closed, submits what is due, and asks to be woken.
    fn work(&mut self, core: &mut Core) {
        if let Some(initiator) = &mut self.initiator {
            let deadline = initiator.work(core, &mut self.volumes);
            core.arm(self.node, deadline);
        }
        if self.control.is_none() {
            return;
        }
        let now = core.local(self.node);
        let tasks = self.run_tasks(core, now);
        self.run_mailbox(core);
        for session_index in 1..=self.volumes.len() as u16 {
            let at = usize::from(session_index) - 1;
            self.open_volume(core, now, session_index);
            let due = self.volumes[at].due(core, now);
            for (id, request) in due {
                self.step(core, session_index, Event::Submit(id, request));
            }
        }
        self.report(core, now);
        let tasks = tasks.min(self.run_target(core, now));
        let opening = |link: &Link| link.openings.values().map(|(_, at)| at.plus_ms(OPENING_MS + 1)).min();
        let openings = self.links.values().filter_map(opening).min().unwrap_or(Nanos::NEVER);
        let volumes =
            self.volumes.iter().map(|volume| volume.deadline(core.directory.load)).min().unwrap_or(Nanos::NEVER);
        let control = self.control.as_ref().map_or(Nanos::NEVER, |control| control.deadline(now));
        core.arm(self.node, openings.min(volumes).min(control).min(self.next_present).min(self.next_report).min(tasks));
    }

    fn open_volume(&mut self, core: &mut Core, now: Nanos, session_index: u16) {
        let (Some(sdc), Some(control)) = (self.id, &mut self.control) else { return };
        let volume = &mut self.volumes[usize::from(session_index) - 1];
        if !matches!(volume.stage, Stage::Closed(again) if again <= now) {
            return;
        }
        let mapping = self.map.mapping(volume.id, sdc).filter(|mapping| !mapping.revoked);
        let is_mapped = mapping
            .is_some_and(|mapping| volume.of_task.map_or(mapping.job.is_none(), |mapped| mapped == mapping.mapped));
        if !is_mapped || self.map.volume(volume.id).is_none_or(|volume| volume.removing) {
            volume.stage = Stage::Closed(now.plus_ms(100));
            return;
        }
        volume.opener = self.rng.word() | 1;
        volume.stage = Stage::Opening;
        let command = DaemonCommand::OpenMapping { volume: volume.id, sdc, opener: volume.opener };
        let request_id = u128::from(self.rng.word()) | 1 << 64;
        control.ask(core, u64::from(session_index), Request::Daemon { request_id, command }, QUESTION_MS);
    }

    fn with_control(&mut self, core: &mut Core, work: impl FnOnce(&mut Control, &mut Core, &mut Vec<Received>)) {
        let Some(control) = &mut self.control else { return };
        let mut received = Vec::new();
        work(control, core, &mut received);
        for received in received {
            match received {
                Received::Delta(delta) => {
                    if self.map.apply(&delta).is_err() {
                        core.watch.fail(core.now, "a client's map is out of step".to_owned());
                    }
                    (1..=self.volumes.len() as u16)
                        .for_each(|session_index| self.step(core, session_index, Event::Map));
                    self.follow_transport(core);
                    self.tell_target(TargetEvent::Map);
                    self.start_sessions(core);
                }
                Received::Answer(KEY_PRESENT, _) => self.next_present = core.local(self.node).plus_ms(PRESENT_PAUSE_MS),
                Received::Answer(KEY_REPORT, None) => {
                    let Some(control) = &mut self.control else { continue };
                    self.last_reports.drain(..).for_each(|report| control.tell_all(core, &Request::Io(report)));
                }
                Received::Answer(KEY_REGISTER | KEY_REPORT | KEY_TIMES, _)
                | Received::Time(_)
                | Received::Probe(_)
                | Received::Connected
                | Received::Lost => {}
                Received::Answer(key, answer) if key >= KEY_TARGET => self.target_answered(core, key, answer),
                Received::Answer(key, answer) if key >= KEY_MAILBOX => drop(self.mailbox.answers.insert(key, answer)),
                Received::Answer(key, answer) if key >= KEY_TASKS => self.runner_answered(core, key, answer),
                Received::Answer(key, answer) if key > KEY_CREDENTIAL => {
                    self.credential(core, (key - KEY_CREDENTIAL) as u16, answer);
                }
                Received::Answer(session_index, answer) => self.opened_mapping(core, session_index as u16, answer),
            }
        }
    }

    fn opened_mapping(&mut self, core: &mut Core, session_index: u16, answer: Option<Result<Response, CommandError>>) {
        let now = core.local(self.node);
        let volume = &mut self.volumes[usize::from(session_index) - 1];
        if !matches!(volume.stage, Stage::Opening) {
            return;
        }
        match answer {
            Some(Ok(Response::Command(CommandAnswer::Opened { generation, .. }))) => {
                volume.stage = Stage::Waiting(generation);
                self.ask_credential(core, session_index);
            }
            _ => volume.stage = Stage::Closed(now.plus_ms(200)),
        }
    }

    fn ask_credential(&mut self, core: &mut Core, session_index: u16) {
        let volume = &self.volumes[usize::from(session_index) - 1];
        let request = Request::Credential { volume: volume.id, opener: volume.opener };
        if let Some(control) = &mut self.control {
            control.ask(core, KEY_CREDENTIAL + u64::from(session_index), request, QUESTION_MS);
        }
    }

    fn credential(&mut self, core: &mut Core, session_index: u16, answer: Option<Result<Response, CommandError>>) {
        let now = core.local(self.node);
        let volume = &mut self.volumes[usize::from(session_index) - 1];
        volume.renewing = false;
        let (waiting, is_open) = (matches!(volume.stage, Stage::Waiting(_)), volume.session().is_some());
        match answer {
            Some(Ok(Response::Credential(credential))) if waiting || is_open => volume.credential = Some(credential),
            Some(Err(error)) if waiting && error.code != ErrorCode::Stale && error.code != ErrorCode::NotMapped => {
                return self.ask_credential(core, session_index); // not fenced yet: it goes on
            }
            Some(Err(error)) if is_open && error.code == ErrorCode::Stale => {
                return self.step(core, session_index, Event::Revoked);
            }
            _ if waiting => return self.close_volume(session_index, now.plus_ms(200)),
            _ => return,
        }
        if let (&Stage::Waiting(generation), Some(sdc)) = (&volume.stage, self.id) {
            self.start_session(core, session_index, sdc, generation);
        }
    }

    fn start_session(&mut self, core: &mut Core, session_index: u16, sdc: SdcId, generation: AttachGeneration) {
        let location = locate(core, &self.map, self.id, self.local_server);
        let volume = &mut self.volumes[usize::from(session_index) - 1];
        let identity = Identity { volume: volume.id, sdc, generation, session_index, first_tag: self.tag_floor };
        let Ok(mut session) = Session::new(identity, Policy::default(), &self.map) else {
            return self.close_volume(session_index, core.local(self.node).plus_ms(100));
        };
        session.set_location(&location);
        (volume.generation, volume.stage) = (Some(generation), Stage::Open(Box::new(session)));
        if let Some(target) = &mut self.target {
            core.watch.target_opened(core.now, (volume.id, sdc), generation, volume.opener);
            return target.events.push_back(TargetEvent::Opened(volume.opener, generation));
        }
        // I17: nothing of an earlier session takes effect any more.
        core.watch.session_opened(&mut core.history, volume.id, sdc);
        volume.session = core.watch.session_of(volume.id, sdc);
    }

    /// Answers to openings of the session are nobody's from now on.
    fn close_volume(&mut self, session_index: u16, again: Nanos) {
        for link in self.links.values_mut() {
            link.wanted.retain(|wanted| *wanted != session_index);
            link.openings.retain(|_, (of, _)| *of != session_index);
        }
        let volume = &mut self.volumes[usize::from(session_index) - 1];
        volume.close(again);
        if let Some(target) = self.target.as_mut().filter(|target| target.host_of(volume.opener).is_some()) {
            target.events.push_back(TargetEvent::Ended(volume.opener, None));
        }
    }

    fn step(&mut self, core: &mut Core, session_index: u16, event: Event) {
        let now = core.local(self.node);
        let mut events = VecDeque::from([event]);
        while let Some(event) = events.pop_front() {
            let Some(session) = self.volumes[usize::from(session_index) - 1].session() else { return };
            let mut actions = Vec::new();
            let joined = session.joined_writes();
            session.step(now, &self.map, event, &mut actions);
            core.marks.hit_if("joined", session.joined_writes() > joined);
            self.tag_floor = self.tag_floor.max(session.last_tag());
            let is_over = session.failed().is_some();
            for action in actions {
                match action {
                    Action::Open(sds) => events.extend(self.open_path(core, now, session_index, sds)),
                    Action::Send(sds, request) => self.send(core, sds, &request),
                    Action::Complete(id, result) => {
                        let volume = &mut self.volumes[usize::from(session_index) - 1];
                        match volume.submitted.remove(&id) {
                            Some(IoId(key)) if self.target.is_none() => self.mailbox.complete(key, result),
                            Some(command) => self.tell_target(TargetEvent::Done(command, result)),
                            None => volume.complete(core, now, id, result),
                        }
                    }
                    Action::Released(_) => {}
                    Action::Suspect(sds) => {
                        if self.links.get(&sds).is_some_and(|link| now.ms_since(link.last_received) >= SILENCE_MS) {
                            self.drop_link(core, sds);
                        }
                    }
                    Action::RenewCredential => self.renew(core, session_index),
                }
            }
            if is_over {
                self.close_volume(session_index, now.plus_ms(50));
            }
        }
    }

    fn renew(&mut self, core: &mut Core, session_index: u16) {
        let volume = &mut self.volumes[usize::from(session_index) - 1];
        if !std::mem::replace(&mut volume.renewing, true) {
            self.ask_credential(core, session_index);
        }
    }

    fn open_path(&mut self, core: &mut Core, now: Nanos, session_index: u16, sds: SdsId) -> Option<Event> {
        let Some(id) = self.id else { return Some(Event::Down(sds)) };
        let called = self.map.sds(sds).and_then(|server| core.directory.called(&server.addresses));
        let Some(node) = called else { return Some(Event::Down(sds)) };
        if !self.links.contains_key(&sds) {
            let conn = core.dial(self.node, node, Port::Data, self.sdt.map_or(PeerRole::Sdc(id), PeerRole::Sdt));
            let link = Link {
                conn,
                transport: self.map.transport(sds).unwrap_or_default(),
                nonces: None,
                binding: None,
                wanted: Vec::new(),
                openings: BTreeMap::new(),
                next_request: 0,
                last_received: now,
            };
            self.links.insert(sds, link);
        }
        let link = self.links.get_mut(&sds)?;
        link.wanted.push(session_index);
        // The dialled end must greet in bounded time too.
        link.next_request += 1;
        if link.nonces.is_none() {
            link.openings.insert(u32::MAX - u32::from(session_index), (session_index, now));
        }
        self.flush_openings(core, sds);
        None
    }

    fn flush_openings(&mut self, core: &mut Core, sds: SdsId) {
        let now = core.local(self.node);
        let Some(link) = self.links.get_mut(&sds) else { return };
        let Some((server, client)) = link.nonces else { return };
        for session_index in std::mem::take(&mut link.wanted) {
            link.openings.remove(&(u32::MAX - u32::from(session_index)));
            let Some(credential) = &self.volumes[usize::from(session_index) - 1].credential else { continue };
            link.next_request += 1;
            link.openings.insert(link.next_request, (session_index, now));
            let proof = client_proof(&credential.secret, &credential.ticket, sds, &server, &client);
            let open = OpenMessage::Open { request: link.next_request, ticket: credential.ticket.clone(), proof };
            core.send(link.conn, self.node, opening(&open));
        }
    }

    fn send(&self, core: &mut Core, sds: SdsId, request: &ClientRequest) {
        let Some(link) = self.links.get(&sds) else { return };
        let mut header = Vec::new();
        request.encode_header(&mut header);
        let payload = sds_api::buf::aligned(request.payload().clone());
        core.send(link.conn, self.node, Frame::new(FrameKind::ClientRequest, header, payload));
    }

    fn signal(&mut self, core: &mut Core, conn: ConnId, signal: Signal) {
        if let Some(initiator) = &mut self.initiator {
            return initiator.signal(core, &mut self.volumes, conn, signal);
        }
        let Some(signal) = self.target_signal(core, conn, signal) else { return };
        if self.control.as_ref().is_some_and(|control| control.owns(conn)) {
            self.with_control(core, |control, core, received| control.signal(core, conn, signal, received));
            return;
        }
        let Some(sds) = self.links.iter().find(|(_, link)| link.conn == conn).map(|(sds, _)| *sds) else { return };
        match signal {
            Signal::Frame(frame) => {
                if self.frame(core, sds, frame).is_none() {
                    self.drop_link(core, sds);
                }
            }
            Signal::Lost { .. } => self.drop_link(core, sds),
            Signal::Accepted { .. } | Signal::Connected | Signal::Written => {}
        }
    }

    /// Links that protect their data otherwise than the map wants are made anew.
    fn follow_transport(&mut self, core: &mut Core) {
        let is_other = |(sds, link): &(&SdsId, &Link)| {
            self.map.transport(**sds).is_some_and(|transport| transport != link.transport)
        };
        let other: Vec<SdsId> = self.links.iter().filter(is_other).map(|(sds, _)| *sds).collect();
        other.into_iter().for_each(|sds| self.drop_link(core, sds));
    }

    fn drop_link(&mut self, core: &mut Core, sds: SdsId) {
        if let Some(link) = self.links.remove(&sds) {
            core.close(link.conn, self.node);
            (1..=self.volumes.len() as u16).for_each(|session_index| self.step(core, session_index, Event::Down(sds)));
        }
    }

    fn frame(&mut self, core: &mut Core, sds: SdsId, frame: Frame) -> Option<()> {
        let now = core.local(self.node);
        let link = self.links.get_mut(&sds)?;
        let (kind, header, payload) = core.open(link.conn, self.node, frame)?;
        link.last_received = now;
        match kind {
            FrameKind::ClientReply => {
                let reply = ClientReply::decode(&header, payload).ok()?;
                if let Err(error) = &reply.result {
                    let node = self.node;
                    core.trace.line(core.now, || format!("sdc@{node}: {sds} refuses: {error}"));
                }
                let session_index = Session::index_of(reply.tag);
                if usize::from(session_index) <= self.volumes.len() && session_index > 0 {
                    self.step(core, session_index, Event::Reply(sds, reply));
                }
                Some(())
            }
            FrameKind::DataOpen => self.handshake(core, sds, OpenMessage::decode(&header).ok()?),
            _ => None,
        }
    }

    fn handshake(&mut self, core: &mut Core, sds: SdsId, message: OpenMessage) -> Option<()> {
        let link = self.links.get_mut(&sds)?;
        match message {
            OpenMessage::Challenge { sds: there, nonce, .. } if there == sds && link.nonces.is_none() => {
                let (client, sdc, transport) = (self.rng.bytes32(), self.id?, link.transport);
                let (version, system) = (OPEN_VERSION, self.system);
                let hello = OpenMessage::ClientHello { version, system, sdc, nonce: client, transport };
                core.send(link.conn, self.node, opening(&hello));
                if transport == Transport::Crc {
                    link.nonces = Some((nonce, client));
                    self.flush_openings(core, sds);
                    return Some(());
                }
                let session_index = usize::from(*link.wanted.first()?);
                let Credential { ticket, secret } = self.volumes[session_index - 1].credential.as_ref()?;
                let proof = bind_proof(secret, ticket, sds, &nonce, &client);
                let expected = bound_proof(secret, ticket, sds, &nonce, &client);
                let keys = SealKeys::of_client(secret, version, (sdc, sds), &nonce, &client);
                link.binding = Some((nonce, client, expected, keys));
                core.send(link.conn, self.node, opening(&OpenMessage::Bind { ticket: ticket.clone(), proof }));
                Some(())
            }
            OpenMessage::Bound { proof } => {
                let (server, client, expected, keys) = link.binding.take()?;
                if !equal(&expected, &proof) {
                    return None;
                }
                core.seal(link.conn, self.node, keys.caller());
                link.nonces = Some((server, client));
                self.flush_openings(core, sds);
                Some(())
            }
            OpenMessage::OpenRefused { request: 0, code, .. } if link.binding.is_some() => {
                if code == OpenRefusal::Ticket {
                    link.wanted.clone().into_iter().for_each(|session_index| self.renew(core, session_index));
                }
                None
            }
            OpenMessage::Opened { request, handle, proof } => {
                let Some((session_index, _)) = link.openings.remove(&request) else { return Some(()) };
                let (server, client) = link.nonces?;
                if let Some(credential) = &self.volumes[usize::from(session_index) - 1].credential {
                    let expected = server_proof(&credential.secret, &credential.ticket, sds, &server, &client);
                    if !equal(&expected, &proof) {
                        return None;
                    }
                }
                let is_local =
                    self.local_server.is_some() && core.net.other_end(link.conn, self.node) == self.local_server;
                let event = if is_local { Event::OpenedLocally } else { Event::Opened };
                self.step(core, session_index, event(sds, handle));
                Some(())
            }
            OpenMessage::OpenRefused { request, code, text } => {
                let Some((session_index, _)) = link.openings.remove(&request) else { return Some(()) };
                let node = self.node;
                core.trace.line(core.now, || format!("sdc@{node}: {sds} refuses to open: {text}"));
                self.step(core, session_index, Event::OpenRefused(sds, code));
                Some(())
            }
            _ => None,
        }
    }
}

/// Where a client runs that is on the host of this server.
fn locate(core: &Core, map: &ClusterMap, sdc: Option<SdcId>, server: Option<NodeId>) -> Location {
    let machine = server.map(|node| core.plan.machine_of(node));
    let is_here = |node: &NodeId| Some(core.plan.machine_of(*node)) == machine;
    let running = map.all_sds().filter(|sds| sds.connected).map(|sds| sds.id);
    Location {
        servers: running.filter(|sds| core.directory.sds_ids.get(sds).is_some_and(is_here)).collect(),
        zone: sdc.and_then(|id| map.sdc(id)?.zone),
    }
}
