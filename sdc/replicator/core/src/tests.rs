//! Senders and receivers over volumes in memory.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};

use futures_util::FutureExt;
use mdm_api::epoch::{AttachGeneration, Nanos};
use mdm_api::ids::VolumeId;
use mdm_api::placement::CHUNK_BYTES;
use mdm_api::replication::{
    Briefing, Checkpoint, CutId, MemberKey, Method, OfferedVolume, PeerBriefing, ReceivedVolume, ReplicatorCommand,
    SentVolume, Summary, TransferEvent, VolumePlan,
};
use mdm_api::task::TaskVolume;
use random::Random;
use sdc_client::io::{IoError, IoOutput, IoRequest};
use sds_api::blockmap::BlockMap;

use crate::pace::Pace;
use crate::protocol::{Answer, ChunkBlocks, Message, News, Question, VERSION};
use crate::receiver::{Line, Receiver};
use crate::relay::Relay;
use crate::{BLOCK, Volumes, sender};

const CHUNKS: u64 = 40;
const BLOCKS: u64 = CHUNKS * 256;
const KEY: MemberKey = MemberKey(7);
const BASE: CutId = CutId { era: 0, number: 1 };
const MAPPED: TaskVolume = TaskVolume { id: VolumeId(1), mapped: AttachGeneration(1) };

/// The byte that fills each block, unless it is zero.
type Image = BTreeMap<u64, u8>;

#[derive(Default)]
struct Memory {
    image: RefCell<Image>,
    base: Image,
    unreadable: BTreeSet<u64>,
    /// The session ends after so many changes.
    changes_left: Cell<Option<u64>>,
}

impl Volumes for Memory {
    async fn submit(&self, _: usize, request: IoRequest) -> Result<IoOutput, IoError> {
        let (offset, length) = request.range();
        let (blocks, mut image) = (offset / BLOCK..(offset + length) / BLOCK, self.image.borrow_mut());
        if let Some(left) = self.changes_left.get().filter(|_| request.changes()) {
            self.changes_left.set(Some(left.checked_sub(1).ok_or(IoError::Revoked)?));
        }
        match request {
            IoRequest::Read { .. } if blocks.clone().any(|block| self.unreadable.contains(&block)) => {
                return Err(IoError::Medium);
            }
            IoRequest::Read { .. } => {
                let block = |block| vec![image.get(&block).copied().unwrap_or(0); BLOCK as usize].into();
                return Ok(IoOutput::Data(blocks.map(block).collect()));
            }
            IoRequest::Status { .. } => {
                return Ok(IoOutput::Status(blocks.map(|block| image.contains_key(&block)).collect()));
            }
            IoRequest::Changed { chunk, since } => {
                let differs = |block: u64| image.get(&block) != since.and_then(|_| self.base.get(&block));
                let changed =
                    |chunk| (chunk, BlockMap::from_iter((0..256).filter(|at| differs(chunk * 256 + u64::from(*at)))));
                let end = CHUNKS.min(chunk + 15);
                return Ok(IoOutput::Changed {
                    chunks: (chunk..end).map(changed).filter(|own| !own.1.is_empty()).collect(),
                    end,
                });
            }
            IoRequest::Write { data, .. } => image.extend(blocks.zip(data.iter().copied().step_by(BLOCK as usize))),
            _ => image.retain(|block, _| !blocks.contains(block)),
        }
        Ok(IoOutput::Done)
    }
}

struct Source {
    cut: Memory,
    has_base: bool,
    /// So many answers with data are damaged.
    damaged: Cell<u32>,
}

impl Source {
    fn new(base: &Image, cut: &Image) -> Self {
        let cut = Memory { image: cut.clone().into(), base: base.clone(), ..Memory::default() };
        Self { cut, has_base: true, damaged: 0.into() }
    }
}

impl Line for Source {
    async fn ask(&self, question: Question) -> Answer {
        let bases = Vec::from_iter(self.has_base.then_some((BASE, VolumeId(2))));
        let sent = [SentVolume { key: KEY, snapshot: MAPPED, size_bytes: CHUNKS * CHUNK_BYTES, bases }];
        let mut answer = sender::answer(&sent, &self.cut, question).await.unwrap();
        if let (Answer::Blocks(blocks), Some(left)) = (&mut answer, self.damaged.get().checked_sub(1)) {
            blocks.damage();
            self.damaged.set(left);
        }
        let bytes = Message::Answer(answer).encode();

        let Ok(Message::Answer(answer)) = Message::decode(&bytes[4..]) else { panic!("an answer is one") };
        answer
    }
}

fn plan(method: Method) -> ReceivedVolume {
    let size_bytes = CHUNKS * CHUNK_BYTES;
    let offered =
        OfferedVolume { key: KEY, size_bytes, labels: BTreeMap::new(), project: None, extra: Default::default() };
    ReceivedVolume {
        volume: MAPPED,
        name: "db".to_owned(),
        size_bytes,
        plan: VolumePlan { offered, method, checked: 0..0, lost: Vec::new() },
    }
}

fn target(image: &Image) -> Memory {
    Memory { image: image.clone().into(), ..Memory::default() }
}

fn land(volume: ReceivedVolume, source: &Source, target: &Memory) -> TransferEvent {
    Receiver::new(vec![volume], Checkpoint::default()).run(target, source).now_or_never().unwrap()
}

/// Some runs of blocks are written, and some are zeroed.
fn changed(image: &Image, random: &mut Random) -> Image {
    let mut image = image.clone();
    for _ in 0..30 {
        let (first, byte) = (random.below(BLOCKS), random.below(4) as u8);
        let longest = if random.below(8) == 0 { 400 } else { 3 };
        image.extend((first..BLOCKS.min(first + 1 + random.below(longest))).map(|block| (block, byte)));
    }
    image.retain(|_, byte| *byte != 0);
    image
}

#[test]
fn every_method_gives_the_cut_however_often_it_is_interrupted() {
    for seed in 0..8 {
        let random = &mut Random(seed);
        let base = changed(&Image::new(), random);
        let (cut, other) = (changed(&base, random), changed(&base, random));
        let empty = Image::new();
        let (method, before) = [
            (Method::Differences(BASE), &base),
            (Method::Everything, &empty),
            (Method::Digests, &other),
            (Method::Differences(BASE), &other),
        ][seed as usize % 4];
        let (source, target) = (Source { has_base: seed % 4 != 3, ..Source::new(&base, &cut) }, target(before));
        let mut checkpoint = Checkpoint::default();
        for allowed in 1.. {
            target.changes_left.set(Some(allowed * 4));
            let receiver = Receiver::new(vec![plan(method)], checkpoint);
            match receiver.run(&target, &source).now_or_never().unwrap() {
                TransferEvent::Interrupted => checkpoint = receiver.checkpoint(),
                TransferEvent::Landed(_) if allowed > 1 => break,
                other => panic!("seed {seed}: {other:?}"),
            }
        }
        assert_eq!(*target.image.borrow(), cut, "seed {seed}");
    }
}

#[test]
fn a_comparison_repairs_what_differences_do_not_show() {
    let base = changed(&Image::new(), &mut Random(1));
    let (source, target) = (Source::new(&base, &base), target(&base));
    target.image.borrow_mut().insert(3000, 9);
    let mut volume = plan(Method::Differences(BASE));
    volume.plan.checked = 0..CHUNKS;
    let TransferEvent::Landed(checkpoint) = land(volume, &source, &target) else { panic!("it lands") };
    assert_eq!((checkpoint.repaired_chunks, &*target.image.borrow()), (1, &base));
}

#[test]
fn a_lost_block_keeps_its_old_data_and_is_named_until_it_can_be_read() {
    let (base, cut) = (Image::from([(5, 1), (6, 1)]), Image::from([(5, 2), (6, 2)]));
    let (mut source, target) = (Source::new(&base, &cut), target(&base));
    source.cut.unreadable.insert(6);
    let lost = |volume, source: &Source| match land(volume, source, &target) {
        TransferEvent::Landed(checkpoint) => Vec::from_iter(checkpoint.lost),
        other => panic!("{other:?}"),
    };
    assert_eq!(lost(plan(Method::Differences(BASE)), &source), [(KEY, 6)]);
    assert_eq!(*target.image.borrow(), Image::from([(5, 2), (6, 1)]));
    let mut next = plan(Method::Differences(BASE));
    (next.plan.lost, source.cut.base) = (vec![6], cut.clone());
    assert_eq!(lost(next.clone(), &source), [(KEY, 6)]);
    source.cut.unreadable.clear();
    assert_eq!((lost(next, &source), &*target.image.borrow()), (Vec::new(), &cut));
}

#[test]
fn damaged_data_is_asked_for_again_and_never_written() {
    let cut = Image::from([(5, 2)]);
    let (source, target) = (Source::new(&Image::new(), &cut), target(&Image::new()));
    source.damaged.set(3);
    assert!(
        matches!(land(plan(Method::Everything), &source, &target), TransferEvent::Failed(text) if text.contains("damaged"))
    );
    assert!(target.image.borrow().is_empty());
    source.damaged.set(2);
    assert!(matches!(land(plan(Method::Everything), &source, &target), TransferEvent::Landed(_)));
    assert_eq!(*target.image.borrow(), cut);
}

#[test]
fn what_lies_beyond_a_smaller_cut_is_zeroed() {
    let (before, cut) = (Image::from([(1, 1), (BLOCKS - 1, 1)]), Image::from([(1, 1)]));
    let (source, target) = (Source::new(&cut, &cut), target(&before));
    let mut volume = plan(Method::Differences(BASE));
    volume.plan.offered.size_bytes = 15 * CHUNK_BYTES;
    assert!(matches!(land(volume, &source, &target), TransferEvent::Landed(_)));
    assert_eq!(*target.image.borrow(), cut);
}

#[test]
fn a_sender_reads_nothing_outside_its_cut() {
    let source = Source::new(&Image::new(), &Image::new());
    let whole = |chunk| ChunkBlocks::new(chunk, BlockMap::ALL);
    for question in [
        Question::List { key: MemberKey(8), base: None, chunk: 0 },
        Question::List { key: KEY, base: None, chunk: u64::MAX },
        Question::Read { key: KEY, chunks: vec![whole(u64::MAX)] },
        Question::Read { key: KEY, chunks: vec![whole(0), whole(1)] },
        Question::Digests { key: KEY, chunks: 0..CHUNKS },
        Question::Digests { key: KEY, chunks: CHUNKS..CHUNKS + 1 },
    ] {
        assert!(matches!(source.ask(question.clone()).now_or_never(), Some(Answer::Failed(_))), "{question:?}");
    }
}

#[test]
fn a_damaged_message_never_panics() {
    let source = Source::new(&Image::new(), &Image::from([(1, 1), (2, 2)]));
    let question = Question::Read { key: KEY, chunks: vec![ChunkBlocks::new(0, [0, 1, 2].into_iter().collect())] };
    let answer = source.ask(question.clone()).now_or_never().unwrap();
    let (mut random, mut intact) = (Random(3), 0);
    for message in [Message::Question(question), Message::Answer(answer)].iter().cycle().take(4000) {
        let mut bytes = message.encode().split_off(4);
        let at = random.below(bytes.len() as u64) as usize;
        bytes[at] = random.below(256) as u8;
        match Message::decode(&bytes) {
            Ok(Message::Question(question)) => drop(source.ask(question).now_or_never()),
            Ok(Message::Answer(Answer::Blocks(blocks))) => {
                if let Some((_, data)) = blocks.unpack(3) {
                    assert_eq!(data, [[1; BLOCK as usize], [2; BLOCK as usize]].concat());
                    intact += 1;
                }
            }
            _ => {}
        }
    }
    assert!(intact > 0);
}

#[test]
fn a_peer_of_a_later_release_is_refused_in_words() {
    let refusal = Message::Hello { version_min: VERSION + 1, version_max: VERSION + 2, cut: None }.accept_hello();
    assert!(refusal.unwrap_err().contains("upgrade the older one"));
    assert_eq!(Message::hello(None).accept_hello(), Ok(None));
}

#[test]
fn a_pace_keeps_its_bandwidth_and_saves_little_up() {
    let (mut pace, mut now) = (Pace::new(10 << 20), Nanos(0).plus_ms(60_000));
    (0..100).for_each(|_| now = pace.book(now, 1 << 20));
    assert_eq!(now.ms_since(Nanos(0)), 60_000 + 10_000 - 100);
    assert_eq!(Pace::new(0).book(now, 1 << 20), now);
}

/// A peer may run another release.
#[test]
fn messages_are_written_as_they_were_released() {
    let source = Source::new(&Image::new(), &Image::from([(1, 1)]));
    let questions = [
        Question::List { key: KEY, base: Some(BASE), chunk: 0 },
        Question::Read { key: KEY, chunks: vec![ChunkBlocks::new(0, [0, 1].into_iter().collect())] },
        Question::Digests { key: KEY, chunks: 0..2 },
    ];
    let answers = questions.clone().map(|question| source.ask(question).now_or_never().unwrap());
    let answers = answers.into_iter().chain([Answer::NoBase, Answer::Failed("why".to_owned())]).map(Message::Answer);
    let (system, removed) = (mdm_api::ids::SystemId(2), vec![mdm_api::ids::GroupId(3)]);
    let news = News {
        system,
        authority_pem: "pem".to_owned(),
        time_s: 4,
        summaries: Vec::new(),
        groups: removed.clone(),
        removed,
    };
    let others = [
        Message::hello(Some((news.removed[0], BASE))),
        Message::Welcome,
        Message::Refused("why".to_owned()),
        Message::News(news),
        Message::Noted,
        Message::Alive,
    ];
    let all = others.into_iter().chain(questions.map(Message::Question)).chain(answers);
    assert_eq!(crc32c::crc32c(&Vec::from_iter(all.flat_map(|message| message.encode()))), 297_167_409);
}

#[test]
fn late_news_does_not_make_a_cut_seem_younger() {
    let (mut relay, now, peer) = (
        Relay::new(1),
        Nanos(0),
        PeerBriefing { peer: Default::default(), summaries: Vec::new(), heard: BTreeMap::new() },
    );
    let id = peer.peer.id;
    relay.brief(now, Briefing { time_s: 1000, peers: vec![peer], ..Briefing::default() });
    let mut hear = |time_s| {
        let news = News { time_s, summaries: vec![Summary::default()], ..relay.news(now, id).unwrap() };
        relay.hear(now, id, news).unwrap().into_iter().find_map(|command| match command {
            ReplicatorCommand::Hear { clock_ahead_s, .. } => Some(clock_ahead_s),
            _ => None,
        })
    };
    assert_eq!([1050, 1060, 1060, 1051].map(&mut hear), [None, None, Some(60), Some(60)]);
    // The peer's clock is corrected.
    assert_eq!([1000; 16].map(hear)[15], Some(0));
}
