//! What an NVMe host sends, through the decoder into the whole core of a target.
//!
//! A case is a list of records: a byte that names one of three connections, two bytes of length, and bytes for that connection. The
//! first byte also lets time pass, or fails the session.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, VecDeque};
use std::net::Ipv4Addr;
use std::sync::LazyLock;

use bytes::{Buf, BytesMut};
use mdm_api::epoch::{AttachGeneration, Nanos};
use mdm_api::map::ClusterMap;
use mdm_api::nvme::{DISCOVERY_NQN, Registrant, ReservationAction, ReservationType, Secret};
use nvme_host::sample::{self, SDT};
use sdc_client::io::{IoOutput, IoRequest};
use sdc_nvme::auth;
use sdc_nvme::command::log;
use sdc_nvme::host::{self, Identity, NEW_CONTROLLER, Request};
use sdc_nvme::limits::SHARED_BYTES_MAX;
use sdc_nvme::target::{Action, ConnectionId, Event, Target, Work};
use sdc_nvme::wire::{Decoder, Digests, Outbox, Pdu};

const CONNECTIONS: u8 = 3;
const TIME_PASSES: u8 = 0x80;
const SESSION_FAILS: u8 = 0x40;

static MAP: LazyLock<ClusterMap> = LazyLock::new(sample::map);

struct Run {
    target: Target,
    now: Nanos,
    inputs: BTreeMap<ConnectionId, (Decoder, BytesMut)>,
    session: u64,
    /// What the target has sent last.
    last_data: Vec<u8>,
    last_result: u64,
    last_tag: u16,
    submitted: usize,
}

impl Run {
    fn new() -> Self {
        let (target, inputs) = (Target::new(SDT, &[1; 32]), BTreeMap::new());
        Self {
            target,
            now: Nanos(0),
            inputs,
            session: 0,
            last_data: Vec::new(),
            last_result: 0,
            last_tag: 0,
            submitted: 0,
        }
    }

    fn feed(&mut self, flags: u8, bytes: &[u8]) {
        let connection = ConnectionId((flags & 0x3f).rem_euclid(CONNECTIONS).into());
        if flags & TIME_PASSES != 0 {
            self.now = self.now.plus_ms(11_000);
            self.step(Event::Tick);
        }
        if flags & SESSION_FAILS != 0 {
            self.step(Event::Ended(self.session, None));
        }
        if let Entry::Vacant(new) = self.inputs.entry(connection) {
            new.insert((Decoder::of_host(), BytesMut::new()));
            self.step(Event::Accepted {
                connection,
                from: Ipv4Addr::LOCALHOST.into(),
                to: (Ipv4Addr::LOCALHOST, 4420).into(),
            });
        }
        self.inputs.entry(connection).and_modify(|(_, input)| input.extend_from_slice(bytes));
        while let Some(next) =
            self.inputs.get_mut(&connection).and_then(|(decoder, input)| decoder.decode(input).transpose())
        {
            self.step(
                next.map_or_else(|fatal| Event::Malformed(connection, fatal), |pdu| Event::Received(connection, pdu)),
            );
        }
    }

    fn step(&mut self, event: Event) {
        let mut events = VecDeque::from([event]);
        while let Some(event) = events.pop_front() {
            let mut actions = Vec::new();
            self.target.step(self.now, &MAP, event, &mut actions);
            assert!(self.target.load().1 <= SHARED_BYTES_MAX);
            events.extend(actions.into_iter().filter_map(|action| self.execute(action)));
        }
    }

    fn execute(&mut self, action: Action) -> Option<Event> {
        match action {
            Action::Send(_, Pdu::TargetData { data, .. }) => {
                self.last_data = data[0][..data[0].len().min(4096)].to_vec()
            }
            Action::Send(_, Pdu::Response(done)) => self.last_result = done.result,
            Action::Send(_, Pdu::ReadyToTransfer { tag, .. }) => self.last_tag = tag,
            Action::Close(connection) => drop(self.inputs.remove(&connection)),
            Action::Open(opening) => {
                self.session = opening.opener;
                return Some(Event::Opened(opening.opener, AttachGeneration(1)));
            }
            Action::Submit(_, id, work) => {
                self.submitted += 1;
                let ranges = match &work {
                    Work::Io(request) => vec![request.range()],
                    Work::Discard(ranges) => ranges.clone(),
                };
                assert!(
                    ranges.iter().all(|(offset, length)| offset + length <= sample::VOLUME_BYTES),
                    "{ranges:?} is outside the volume"
                );
                return Some(Event::Done(
                    id,
                    Ok(match work {
                        Work::Io(IoRequest::Read { length, .. }) => {
                            IoOutput::Data(vec![vec![0; length as usize].into()])
                        }
                        _ => IoOutput::Done,
                    }),
                ));
            }
            Action::Reserve(id, _) => return Some(Event::Reserved(id, Ok(()))),
            Action::Sync => return Some(Event::Synced(Some(MAP.revision()))),
            _ => {}
        }
        None
    }
}

/// Nothing panics, no request leaves its volume, and all memory is free when the connections have ended.
pub fn check(mut case: &[u8]) {
    let mut run = Run::new();
    while let Some((&[flags, low, high], rest)) = case.split_first_chunk() {
        let bytes;
        (bytes, case) = rest.split_at(rest.len().min(u16::from_le_bytes([low, high]).into()));
        run.feed(flags, bytes);
    }
    run.target.report(run.now, &MAP);
    (0..CONNECTIONS).for_each(|number| run.step(Event::Closed(ConnectionId(number.into()))));
    assert_eq!((run.target.load(), run.target.controller_count()), ((0, 0), 0));
}

/// Builds a case against a target with the same seed, so that ids and challenges fit.
struct Recorder {
    run: Run,
    outboxes: [Outbox; CONNECTIONS as usize],
    case: Vec<u8>,
    last_id: u16,
}

impl Recorder {
    fn new() -> Self {
        Self { run: Run::new(), outboxes: Default::default(), case: Vec::new(), last_id: 0 }
    }

    fn send(&mut self, connection: u8, pdu: Pdu) {
        let outbox = &mut self.outboxes[usize::from(connection)];
        outbox.push(pdu);
        let bytes = outbox.copy_to_bytes(outbox.remaining());
        self.case.extend([&[connection][..], &(bytes.len() as u16).to_le_bytes(), &bytes].concat());
        self.run.feed(connection, &bytes);
    }

    fn ask(&mut self, connection: u8, requests: impl IntoIterator<Item = Request>) {
        for request in requests {
            self.last_id += 1;
            self.send(connection, request.capsule(self.last_id));
        }
    }

    /// Returns the controller's id.
    fn connect(&mut self, queue: u8, identity: &Identity, controller: u16, digests: Digests) -> u16 {
        self.send(queue, Pdu::InitRequest(digests));
        self.ask(queue, [host::connect(identity, controller, queue.into())]);
        self.run.last_result as u16
    }
}

fn io_session(digests: Digests) -> Vec<u8> {
    let (mut case, identity) = (Recorder::new(), sample::identity(sample::HOST_NQN));
    let id = case.connect(0, &identity, NEW_CONTROLLER, digests);
    case.ask(0, host::set_up());
    case.ask(0, [0, 1, 2, 3].map(|structure| host::identify(structure, 1)));
    case.ask(0, [host::get_ana_log(), host::get_log(log::HEALTH, 512), host::keep_alive(), host::event_request()]);
    case.connect(1, &identity, id, digests);
    case.ask(1, [host::read(1, 0, 4096)]);
    case.ask(
        0,
        [host::event_request(), host::get_ana_log(), host::event_request(), host::get_ana_log(), host::event_request()],
    );
    let sector = || vec![7; 512].into();
    case.ask(
        1,
        [
            host::write(1, 512, sector()),
            host::compare(1, 0, sector()),
            host::write_zeroes(1, 0, 8192),
            host::discard(1, 0, 8192),
        ],
    );
    case.ask(1, host::compare_and_write(1, 0, sector(), sector()));
    let actions = [
        ReservationAction::Register(Registrant { key: 1, host_id: [0; 16] }),
        ReservationAction::Acquire { key: 1, kind: ReservationType::WriteExclusive },
    ];
    case.ask(1, actions.map(|action| host::reserve(1, action)));
    case.ask(1, [host::reservation_report(1)]);
    let mut asked_for = host::write(1, 0, sector());
    asked_for.command.0[39] = sdc_nvme::command::DATA_IN_TRANSPORT;
    case.ask(1, [asked_for.clone()]);
    asked_for.transfer(case.last_id, case.run.last_tag).for_each(|pdu| case.send(1, pdu));
    assert_eq!(case.run.submitted, 7, "the sample does not reach the session");
    case.case
}

fn discovery() -> Vec<u8> {
    let mut case = Recorder::new();
    case.connect(
        0,
        &Identity { subsystem_nqn: DISCOVERY_NQN.to_owned(), ..sample::identity(sample::HOST_NQN) },
        NEW_CONTROLLER,
        Digests::default(),
    );
    case.ask(0, [host::enable(), host::identify(1, 0), host::get_log(log::DISCOVERY, 4096), host::event_request()]);
    case.case
}

fn authentication(secret: &Secret) -> Vec<u8> {
    let (mut case, identity) = (Recorder::new(), sample::identity(sample::HOST_WITH_SECRET_NQN));
    case.connect(0, &identity, NEW_CONTROLLER, Digests::default());
    case.ask(0, [host::auth_send(auth::negotiation()), host::auth_receive()]);
    let reply =
        auth::reply(secret, &identity.host_nqn, &identity.subsystem_nqn, &case.run.last_data).expect("a challenge");
    case.ask(0, [host::auth_send(reply), host::auth_receive(), host::enable()]);
    assert_eq!(case.run.target.controller_count(), 1, "the sample is not admitted");
    case.case
}

pub fn samples() -> Vec<Vec<u8>> {
    vec![
        io_session(Digests::default()),
        io_session(Digests { header: true, data: true }),
        discovery(),
        authentication(&sample::secret()),
    ]
}
