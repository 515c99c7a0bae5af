//! Which reads go to a secondary on the client's host. Server 1 leads all groups, and server 2 is on this host.

use bytes::Bytes;
use mdm_api::config::PgConfig;
use mdm_api::epoch::{Epoch, Nanos};
use mdm_api::ids::{DeviceId, SdsId};
use mdm_api::map::{ClusterMap, MapDelta, MapObject};
use sds_api::client::{ClientAnswer, ClientError, ClientReply};
use sds_api::client_codec::piece_checksums;

use super::quiet;
use super::world::{PG_COUNT, config, first_map};
use crate::io::{IoId, IoRequest};
use crate::limits::{LOCAL_AGAIN_MS, LOCAL_LOAD_MIN, REMOTE_PROBE_MS, SILENCE_CHECK_MS};
use crate::session::{Action, Event, Session};

const PRIMARY: SdsId = SdsId(1);
const LOCAL: SdsId = SdsId(2);

struct Host {
    session: Session,
    map: ClusterMap,
    now: Nanos,
    last_id: u64,
}

impl Host {
    /// With all paths open.
    fn new(is_local: impl Fn(SdsId) -> bool) -> Self {
        let mut host = Self { session: quiet().session, map: first_map(), now: Nanos(0), last_id: 0 };
        for sds in [PRIMARY, LOCAL, SdsId(3)] {
            host.step(if is_local(sds) { Event::OpenedLocally(sds, 1) } else { Event::Opened(sds, 1) });
        }
        host
    }

    /// The servers that get a request, and its tag.
    fn step(&mut self, event: Event) -> Vec<(SdsId, u64)> {
        let mut out = Vec::new();
        self.session.step(self.now, &self.map, event, &mut out);
        assert!(!out.iter().any(|action| matches!(action, Action::Complete(_, Err(_)))), "{out:?}");
        let sent = |action| if let Action::Send(sds, request) = action { Some((sds, request.tag)) } else { None };
        out.into_iter().filter_map(sent).collect()
    }

    fn submit(&mut self, request: IoRequest) -> (SdsId, u64) {
        self.last_id += 1;
        self.step(Event::Submit(IoId(self.last_id), request))[0]
    }

    fn read(&mut self) -> (SdsId, u64) {
        self.submit(IoRequest::Read { offset: 0, length: 4096 })
    }

    fn add_learner(&mut self) -> Event {
        let with_learner = |pg| PgConfig { epoch: Epoch(2), learners: vec![DeviceId(9)], ..config(pg, 1, 1) };
        let changed = (0..PG_COUNT).map(|pg| MapObject::Pg(with_learner(pg))).collect();
        let from = self.map.revision();
        self.map.apply(&MapDelta { from, to: from.next(), changed, removed: Vec::new() }).unwrap();
        Event::Map
    }
}

fn data(tag: u64, is_intact: bool) -> Event {
    data_from(LOCAL, tag, is_intact)
}

fn data_from(sds: SdsId, tag: u64, is_intact: bool) -> Event {
    let data = vec![Bytes::from(vec![7; 4096])];
    let checksums = piece_checksums(0, &data).into_iter().map(|sum| sum ^ u32::from(!is_intact)).collect();
    Event::Reply(sds, ClientReply { tag, result: Ok(ClientAnswer::Data { checksums, data }) })
}

fn refusal(tag: u64, error: ClientError) -> Event {
    Event::Reply(LOCAL, ClientReply { tag, result: Err(error) })
}

#[test]
fn only_reads_whose_primary_is_elsewhere_go_to_the_secondary_on_this_host() {
    let mut host = Host::new(|sds| sds == LOCAL);
    let (sds, tag) = host.read();
    assert_eq!(sds, LOCAL);
    assert_eq!(host.step(data(tag, true)), []);
    assert_eq!((host.session.stats().reads, host.session.stats().secondary_reads), (1, 1));
    assert_eq!(host.submit(IoRequest::Zero { offset: 0, length: 4096 }).0, PRIMARY);
    assert_eq!(host.submit(IoRequest::Status { offset: 0, length: 4096, since: None }).0, PRIMARY);
    assert_eq!(Host::new(|_| true).read().0, PRIMARY);
    assert_eq!(Host::new(|_| false).read().0, PRIMARY);
}

#[test]
fn whatever_goes_wrong_at_the_secondary_sends_the_read_to_the_primary() {
    let troubles: [fn(&mut Host, u64) -> Event; 7] = [
        |_, tag| refusal(tag, ClientError::WrongPrimary(None)),
        |_, tag| refusal(tag, ClientError::Fenced),
        |_, tag| refusal(tag, ClientError::Medium),
        |_, tag| data(tag, false),
        |_, _| Event::Down(LOCAL),
        |host, _| host.add_learner(),
        |host, _| {
            host.now = host.now.plus_ms(SILENCE_CHECK_MS);
            Event::Tick
        },
    ];
    for (number, trouble) in troubles.into_iter().enumerate() {
        let mut host = Host::new(|sds| sds == LOCAL);
        let (_, tag) = host.read();
        let event = trouble(&mut host, tag);
        assert!(matches!(host.step(event)[..], [(PRIMARY, _)]), "trouble {number}");
        assert_eq!(host.read().0, PRIMARY, "the next read after trouble {number}");
    }
}

#[test]
fn a_secondary_that_has_refused_is_asked_again_soon() {
    let mut host = Host::new(|sds| sds == LOCAL);
    for _ in 0..2 * LOCAL_LOAD_MIN {
        let (sds, tag) = host.read();
        assert_eq!(sds, LOCAL);
        host.step(refusal(tag, ClientError::WrongPrimary(None)));
        host.now = host.now.plus_ms(LOCAL_AGAIN_MS);
    }
}

#[test]
fn a_deep_queue_overflows_to_the_primaries_while_nothing_is_known_of_their_speed() {
    let mut host = Host::new(|sds| sds == LOCAL);
    let sent: Vec<(SdsId, u64)> = (0..3 * LOCAL_LOAD_MIN).map(|_| host.read()).collect();
    assert_eq!(sent.iter().filter(|(sds, _)| *sds == LOCAL).count(), LOCAL_LOAD_MIN as usize);
    host.step(data(sent[0].1, true));
    assert_eq!([host.read().0, host.read().0], [LOCAL, PRIMARY]);
}

#[test]
fn a_deep_queue_stays_on_this_host_for_as_long_as_that_answers_sooner() {
    const DEPTH: u32 = 3 * LOCAL_LOAD_MIN;
    let mut host = Host::new(|sds| sds == LOCAL);
    // Returns how many reads have left the host.
    let round = |host: &mut Host, local_ms: u64, remote_ms: u64| {
        let took_ms = |sds| if sds == LOCAL { local_ms } else { remote_ms };
        let (began, mut sent) = (host.now, Vec::from_iter((0..DEPTH).map(|_| host.read())));
        sent.sort_by_key(|(sds, _)| took_ms(*sds));
        for (sds, tag) in &sent {
            host.now = began.plus_ms(took_ms(*sds));
            host.step(data_from(*sds, *tag, true));
        }
        sent.iter().filter(|(sds, _)| *sds == PRIMARY).count() as u32
    };
    let overflow = DEPTH - LOCAL_LOAD_MIN;
    assert_eq!([round(&mut host, 1, 5), round(&mut host, 1, 5)], [overflow, 0]);
    host.now = host.now.plus_ms(REMOTE_PROBE_MS);
    assert_eq!(round(&mut host, 1, 5), 1);
    assert_eq!([round(&mut host, 9, 5), round(&mut host, 9, 5)], [0, overflow]);
}
