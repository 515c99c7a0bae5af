//! Which requests a trim and a list of changes send. One server leads all groups of a volume of 1 TiB, and the test says when it answers.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;

use bytes::Bytes;
use mdm_api::config::PgConfig;
use mdm_api::epoch::{Nanos, SnapSeq};
use mdm_api::ids::SdsId;
use mdm_api::layout::{LOCAL_INDEXES, TREE_GROUPS};
use mdm_api::map::{ClusterMap, MapDelta, MapObject};
use mdm_api::model::{AccessMode, LocalTrees, StoragePool, Volume};
use random::Random;
use sds_api::block::BlockRange;
use sds_api::blockmap::BlockMap;
use sds_api::client::{CHANGED_CHUNKS_MAX, ClientAnswer, ClientError, ClientOperation, ClientReply, ClientRequest};

use super::quiet;
use super::world::{CHUNK, config, first_map, mapping, volume};
use crate::io::{IoError, IoId, IoOutput, IoRequest};
use crate::limits::{NO_SPACE_BACKOFF_MS, PIECES_PER_OPERATION_MAX, RESEND_MS};
use crate::session::{Action, Event, Session, TrimMethod};

const SERVER: SdsId = SdsId(1);
const GROUPS: u32 = 8;
const BLOCK: u64 = 4096;
const TIB: u64 = 1 << 40;

struct Host {
    session: Session,
    map: ClusterMap,
    now: Nanos,
    /// The blocks with data, by chunk.
    data: BTreeMap<u64, BlockMap>,
    unanswered: VecDeque<ClientRequest>,
    /// The bytes of each `Zero` that was carried out.
    zeroed: Vec<Range<u64>>,
    results: BTreeMap<IoId, Result<IoOutput, IoError>>,
}

impl Host {
    fn new() -> Self {
        let mut host = Self {
            session: quiet().session,
            map: first_map(),
            now: Nanos(0),
            data: BTreeMap::new(),
            unanswered: VecDeque::new(),
            zeroed: Vec::new(),
            results: BTreeMap::new(),
        };
        let pool = host.map.storage_pool(host.session.pool()).unwrap().clone();
        let mut objects =
            vec![volume(TIB, SnapSeq(0)), MapObject::StoragePool(StoragePool { pg_count: GROUPS, ..pool })];
        objects.extend((0..GROUPS).map(|pg| MapObject::Pg(config(pg, 1, 1))));
        host.change_map(objects);
        host.step(Event::Opened(SERVER, 1));
        host
    }

    /// The volume is local, with bands of so many chunks.
    fn with_bands(chunks: u64) -> Self {
        let mut host = Self::new();
        let pool = host.map.storage_pool(host.session.pool()).unwrap().clone();
        let first = LOCAL_INDEXES.start;
        let local = Some(LocalTrees { band_bytes: chunks * CHUNK, next_first: first + TREE_GROUPS });
        let MapObject::Volume(striped) = volume(TIB, SnapSeq(0)) else { panic!("no volume") };
        let mut objects = vec![
            MapObject::Volume(Volume { first_group: Some(first), ..striped }),
            MapObject::StoragePool(StoragePool { local, ..pool }),
        ];
        objects.extend((first..first + TREE_GROUPS).map(|pg| MapObject::Pg(config(pg, 1, 1))));
        host.change_map(objects);
        assert!(host.session.geometry.pg(0).is_local());
        host
    }

    /// Half of the seeds have a local volume.
    fn of_seed(rng: &mut Random) -> Self {
        if rng.chance(50) { Self::new() } else { Self::with_bands(4 << rng.below(10)) }
    }

    fn change_map(&mut self, changed: Vec<MapObject>) {
        let from = self.map.revision();
        self.map.apply(&MapDelta { from, to: from.next(), changed, removed: Vec::new() }).unwrap();
        self.step(Event::Map);
    }

    fn step(&mut self, event: Event) {
        let mut out = Vec::new();
        self.session.step(self.now, &self.map, event, &mut out);
        for action in out {
            match action {
                Action::Send(_, request) => self.unanswered.push_back(request),
                Action::Complete(id, result) => assert!(self.results.insert(id, result).is_none()),
                _ => {}
            }
        }
    }

    fn pass_ms(&mut self, ms: u64) {
        self.now = self.now.plus_ms(ms);
        self.step(Event::Tick);
    }

    fn submit(&mut self, request: IoRequest) -> IoId {
        let id = IoId(self.session.last_id.0 + 1);
        self.step(Event::Submit(id, request));
        id
    }

    fn trim(&mut self, bytes: Range<u64>) -> IoId {
        self.submit(IoRequest::Zero { offset: bytes.start, length: bytes.end - bytes.start })
    }

    fn write(&mut self, offset: u64) -> IoId {
        self.submit(IoRequest::Write { offset, data: Bytes::from(vec![1; BLOCK as usize]) })
    }

    fn refuse(&mut self, error: ClientError) {
        let tag = self.unanswered.pop_front().unwrap().tag;
        self.step(Event::Reply(SERVER, ClientReply { tag, result: Err(error) }));
    }

    fn answer(&mut self) {
        let request = self.unanswered.pop_front().unwrap();
        let result = Ok(self.carry_out(&request));
        self.step(Event::Reply(SERVER, ClientReply { tag: request.tag, result }));
    }

    /// Answers all requests. The I/O must then have succeeded.
    fn finish(&mut self, id: IoId) {
        while !self.unanswered.is_empty() {
            self.answer();
        }
        assert_eq!(self.results.get(&id), Some(&Ok(IoOutput::Done)));
    }

    fn carry_out(&mut self, request: &ClientRequest) -> ClientAnswer {
        let chunk = request.chunk.index;
        let (offset, length) = request.operation.range();
        let blocks = BlockRange::touching(offset, length).unwrap();
        match request.operation {
            ClientOperation::Status { .. } => {
                let data = self.data.get(&chunk).copied().unwrap_or_default();
                return ClientAnswer::Status(blocks.iter().map(|block| data.contains(block)).collect());
            }
            ClientOperation::Changed { end, .. } => {
                assert!(end <= self.session.geometry.layout.window_end(chunk, CHANGED_CHUNKS_MAX));
                let all = self.data.range(chunk..end).map(|(chunk, data)| (*chunk, *data));
                let own = all.filter(|(chunk, _)| self.session.geometry.pg(*chunk) == request.pg);
                return ClientAnswer::Changed(own.collect());
            }
            ClientOperation::Zero { .. } => {
                let start = chunk * CHUNK + u64::from(offset);
                self.zeroed.push(start..start + u64::from(length));
                self.data.entry(chunk).or_default().remove_range(blocks);
            }
            _ => self.data.entry(chunk).or_default().insert_range(blocks),
        }
        ClientAnswer::Done
    }
}

#[test]
fn a_trim_of_a_tebibyte_that_was_never_written_sends_few_questions_and_no_zero() {
    let mut host = Host::new();
    let trim = host.trim(CHUNK + BLOCK..TIB - BLOCK);
    host.finish(trim);
    assert!(host.zeroed.is_empty());
    let stats = host.session.stats();
    assert!(stats.requests <= TIB / CHUNK / CHANGED_CHUNKS_MAX + 2 * u64::from(GROUPS), "{stats:?}");
    assert_eq!((stats.zeros, stats.statuses, stats.reads, stats.retries), (1, 0, 0, 0));
}

#[test]
fn a_trim_sends_one_zero_to_each_chunk_where_it_meets_data() {
    for seed in 0..random::cases(300) {
        let mut rng = Random(seed);
        let mut host = Host::of_seed(&mut rng);
        host.session.set_trim_method(if rng.chance(30) { TrimMethod::AskForLists } else { TrimMethod::Ask });
        let span = [16 * BLOCK, 3 * CHUNK, 40 * CHUNK, 5000 * CHUNK][seed as usize % 4];
        let start = rng.below(span);
        let end = start + 1 + rng.below(span);
        let mut expected = BTreeMap::new();
        for _ in 0..rng.below(40) {
            let at = rng.below(2 * span) / BLOCK * BLOCK;
            let chunk = at / CHUNK;
            host.data.entry(chunk).or_default().insert((at % CHUNK / BLOCK) as u16);
            if start < at + BLOCK && at < end {
                expected.insert(chunk, start.max(chunk * CHUNK)..end.min((chunk + 1) * CHUNK));
            }
        }
        let trim = host.trim(start..end);
        host.finish(trim);
        host.zeroed.sort_by_key(|bytes| bytes.start);
        assert_eq!(host.zeroed, Vec::from_iter(expected.into_values()), "seed {seed}");
    }
}

#[test]
fn the_lists_of_changes_name_each_chunk_with_data_once() {
    for seed in 0..random::cases(100) {
        let mut rng = Random(seed);
        let mut host = Host::of_seed(&mut rng);
        let span = [6, 40, 300, 5000][seed as usize % 4];
        host.data = (0..rng.below(40)).map(|_| (rng.below(span), BlockMap::ALL)).collect();
        let (first, mut listed) = (rng.below(span), Vec::new());
        let mut chunk = first;
        while chunk < span {
            let id = host.submit(IoRequest::Changed { chunk, since: None });
            while !host.unanswered.is_empty() {
                host.answer();
            }
            let Some(Ok(IoOutput::Changed { chunks, end })) = host.results.remove(&id) else { panic!("no list") };
            listed.extend(chunks.into_iter().map(|(found, _)| found).filter(|found| *found >= chunk));
            chunk = end;
        }
        assert_eq!(listed, Vec::from_iter(host.data.range(first..).map(|(chunk, _)| *chunk)), "seed {seed}");
    }
}

#[test]
fn the_memory_of_a_trim_does_not_grow_with_the_data_that_it_meets() {
    let due_max = u64::from(PIECES_PER_OPERATION_MAX) * CHANGED_CHUNKS_MAX;
    let mut host = Host::new();
    host.data = (0..3 * due_max).map(|chunk| (chunk, BlockMap::ALL)).collect();
    let trim = host.trim(0..TIB);
    while let Some(operation) = host.session.operations.get(trim) {
        assert!(operation.trim.as_ref().unwrap().due_count() as u64 <= due_max);
        assert!(host.unanswered.len() <= PIECES_PER_OPERATION_MAX as usize);
        host.answer();
    }
    assert_eq!(host.zeroed.len(), host.data.len());
}

#[test]
fn a_trim_asks_after_an_earlier_write_even_a_cancelled_one_and_holds_a_later_one_back() {
    let mut host = Host::new();
    let earlier = host.write(0);
    host.step(Event::Cancel(earlier));
    host.trim(0..CHUNK);
    let later = host.write(BLOCK);
    for _ in ["write", "question", "zero"] {
        assert_eq!(host.unanswered.len(), 1);
        host.answer();
    }
    host.finish(later);
    assert_eq!(host.data[&0], BlockMap::from_iter([1]));
}

#[test]
fn a_trim_shuts_out_a_lost_write_although_it_finds_no_data() {
    for is_cancelled in [false, true] {
        let mut host = Host::new();
        let write = host.write(0);
        let ClientOperation::Write { identity: lost, .. } = host.unanswered.pop_front().unwrap().operation else {
            panic!("no write");
        };
        host.pass_ms(RESEND_MS);
        if is_cancelled {
            host.step(Event::Cancel(write));
        }
        let trim = host.trim(0..100 * CHUNK);
        host.refuse(ClientError::NoSpace);
        let ClientOperation::Zero { identity, .. } = host.unanswered[0].operation else { panic!("no zero") };
        assert!(identity.oldest_unacked > lost.request, "F24");
        host.finish(trim);
        host.pass_ms(NO_SPACE_BACKOFF_MS);
        let again = host.trim(0..100 * CHUNK);
        host.finish(again);
        assert_eq!(host.zeroed.len(), 1, "only that chunk, and only once");
    }
}

#[test]
fn a_zero_that_finds_no_space_waits_and_goes_again() {
    let mut host = Host::new();
    host.data.insert(0, BlockMap::ALL);
    let trim = host.trim(0..CHUNK);
    host.answer();
    host.refuse(ClientError::NoSpace);
    assert!(host.unanswered.is_empty() && host.results.is_empty());
    host.pass_ms(NO_SPACE_BACKOFF_MS);
    host.finish(trim);
    assert!(host.data[&0].is_empty());
}

#[test]
fn a_zero_carries_the_sequence_of_a_snapshot_that_was_taken_during_the_question() {
    let mut host = Host::new();
    host.data.insert(0, BlockMap::ALL);
    host.trim(0..CHUNK);
    host.change_map(vec![volume(TIB, SnapSeq(1))]);
    host.answer();
    assert_eq!(host.unanswered[0].snap_seq, SnapSeq(1));
}

#[test]
fn a_trim_of_nothing_fails_on_a_mapping_that_is_read_only_or_fenced() {
    let mut host = Host::new();
    let during = host.trim(0..CHUNK);
    let fenced = host.trim(CHUNK..2 * CHUNK);
    host.change_map(vec![mapping(3, false, AccessMode::ReadOnly)]);
    let after = host.trim(0..CHUNK);
    host.answer();
    host.refuse(ClientError::Fenced);
    assert_eq!(host.results[&during], Err(IoError::ReadOnly));
    assert_eq!(host.results[&after], Err(IoError::ReadOnly));
    assert_eq!(host.results[&fenced], Err(IoError::Revoked));
}

#[test]
fn an_unavailable_group_delays_only_trims_that_touch_it_and_they_show_as_writes() {
    let mut host = Host::new();
    let group = host.session.geometry.pg(0).index;
    host.change_map(vec![MapObject::Pg(PgConfig { primary: None, ..config(group, 1, 2) })]);
    let touching = host.trim(0..CHUNK);
    let beside = host.trim(CHUNK..u64::from(GROUPS) * CHUNK);
    host.finish(beside);
    let waiting = host.session.waiting(host.now.plus_ms(60_000)).unwrap();
    assert_eq!((waiting.read_ms, waiting.write_ms), (0, 60_000));
    host.change_map(vec![MapObject::Pg(config(group, 1, 3))]);
    host.finish(touching);
}
