//! Are all in-sync copies the same? The devices are opened as after a restart and every chunk layer is compared.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;
use mdm_api::epoch::{JournalPosition, Nanos, Version};
use mdm_api::ids::{DeviceId, PgId};
use rig::Medium;
use sds_api::answer::{Answer, Piece, PieceContent};
use sds_api::block::{BLOCK_BYTES, BlockRange, LayerKey};
use sds_api::blockmap::BlockMap;
use sds_api::checksum::crc32c;
use sds_api::entry::Entry;
use sds_api::store::{LayerContent, Request, Token};
use sds_api::stripe::{CodedLayer, Stripe};
use sds_store::action::Action;
use sds_store::event::Event;
use sds_store::io::{DiskOp, DiskRequest, IoClass, OpId};
use sds_store::open::{OpenParameters, Opened};
use sds_store::recovered::{RecoveredPg, Verdict};
use sds_store::store::{Options, Store};

use crate::disk::{Disk, Image, PAGE};
use crate::rng::Rng;

/// A device, read back.
pub struct Copy<'a> {
    disk: &'a mut Disk,
    store: Store,
    groups: Vec<RecoveredPg>,
    /// How far it can be believed.
    pub verdict: Verdict,
    /// Where its journal ended.
    pub opened_at: JournalPosition,
}

/// What a group holds on a device.
pub type Content = BTreeMap<LayerKey, Held>;

/// A block of a layer, and the checksum that it should have.
pub type Block = (LayerKey, u16, u32);

/// The blocks of a group on a device.
#[derive(Default)]
pub struct Blocks {
    pub good: BTreeSet<Block>,
    pub bad: BTreeSet<Block>,
    /// The layers that have more blocks in a stripe.
    pub coded: Vec<(LayerKey, CodedLayer)>,
}

/// One layer of a chunk, as far as it can be read.
pub struct Held {
    version: Version,
    present: BlockMap,
    /// Nothing if one of its blocks is bad: what metadata says is compared all the same.
    content: Option<LayerContent>,
    /// Its stripe, and the checksums of its cold blocks.
    pub(crate) cold: Option<(Stripe, Vec<u32>)>,
}

impl<'a> Copy<'a> {
    /// Opens the device as its server would.
    pub fn open(disk: &'a mut Disk) -> Result<Self, String> {
        Self::open_without(disk, |_| false)
    }

    /// The same, but its log ends before the first entry that is void.
    pub fn open_without(disk: &'a mut Disk, is_void: impl Fn(&Entry) -> bool) -> Result<Self, String> {
        let parameters =
            OpenParameters { size_bytes: disk.size(), options: Options::default(), ..OpenParameters::default() };
        let Opened { store, recovered } = disk.open(parameters).map_err(|error| error.to_string())?;
        let opened_at = store.journal_position();
        let mut copy = Self { disk, opened_at, store, groups: recovered.pgs, verdict: recovered.verdict };
        copy.commit_all(is_void);
        Ok(copy)
    }

    /// Nothing is under way any more: all that is there was committed.
    fn commit_all(&mut self, is_void: impl Fn(&Entry) -> bool) {
        for group in self.groups.clone() {
            let valid = group.entries.iter().take_while(|recovered| !is_void(&recovered.entry));
            let through = valid.last().map(|recovered| recovered.entry.version.seq);
            let saved = group.state.as_ref().map(|(seq, _)| *seq);
            let Some(through) = through.max(saved) else { continue };
            let mut outputs = Vec::new();
            let request = Request::Commit { pg: group.pg, through };
            self.store.step(Nanos(0), Event::Request { token: Token(0), request }, &mut outputs);
            self.run(outputs);
        }
    }

    /// What it holds of a group. Blocks may be bad only if `may_be_bad`.
    pub fn content(&mut self, pg: PgId, may_be_bad: bool) -> Result<Content, String> {
        let Answer::Chunks(layers) = self.ask(Request::ListChunks { pg })? else { return Err("no list".to_owned()) };
        let mut content = Content::new();
        for (layer, version) in layers {
            let Answer::Status(present) =
                self.ask(Request::Status { layer, blocks: BlockRange::WHOLE, since: None })?
            else {
                return Err("no status".to_owned());
            };
            let (captured, cold) = match self.ask(Request::Capture { layer }) {
                Ok(Answer::Captured(captured)) => (Some(captured), None),
                Ok(Answer::Coded(coded)) => (Some(coded.plain), Some((coded.stripe, coded.checksums))),
                Ok(_) => return Err("no copy".to_owned()),
                // Nobody has read it yet.
                Err(_) if may_be_bad => (None, None),
                Err(text) => return Err(text),
            };
            let whole = captured.map(|captured| {
                // A chunk has one layer as long as there are no snapshots: what was zeroed in it and what was never written
                // are the same to everybody.
                LayerContent {
                    data: vec![captured.data.concat().into()],
                    zeroed: BlockMap::EMPTY,
                    is_packed: false,
                    ..captured
                }
            });
            content.insert(layer, Held { version, present, content: whole, cold });
        }
        Ok(content)
    }

    /// Which blocks of a group can be read.
    pub fn blocks(&mut self, pg: PgId) -> Result<Blocks, String> {
        let Answer::Chunks(layers) = self.ask(Request::ListChunks { pg })? else { return Err("no list".to_owned()) };
        let mut blocks = Blocks::default();
        for (layer, _) in layers {
            let content = match self.ask(Request::Salvage { layer })? {
                Answer::Captured(content) => content,
                Answer::Coded(coded) => {
                    blocks.coded.push((layer, (*coded).clone()));
                    coded.plain
                }
                _ => continue,
            };
            let lost = BlockMap::from_iter(content.lost());
            for (block, checksum) in content.present.iter().zip(content.checksums) {
                let set = if lost.contains(block) { &mut blocks.bad } else { &mut blocks.good };
                set.insert((layer, block, checksum));
            }
        }
        Ok(blocks)
    }

    /// The good pages of a shard layer.
    pub fn shard_pages(&mut self, layer: LayerKey) -> BTreeMap<u16, Bytes> {
        let Ok(Answer::Read(pieces)) = self.ask(Request::Read { layer, blocks: BlockRange::WHOLE }) else {
            return BTreeMap::new();
        };
        let mut pages = BTreeMap::new();
        for Piece { blocks, content } in pieces {
            if let PieceContent::Data { bytes, .. } = content {
                pages.extend(blocks.iter().zip(bytes.chunks(BLOCK_BYTES).map(|page| bytes.slice_ref(page))));
            }
        }
        pages
    }

    /// Changes a block together with its checksum, which no fault of a disk does. Which chunk it is of.
    pub fn falsify(&mut self) -> Result<u64, String> {
        for pg in self.groups.iter().map(|group| group.pg).collect::<Vec<_>>() {
            let Answer::Chunks(layers) = self.ask(Request::ListChunks { pg })? else { continue };
            for (layer, _) in layers {
                let Answer::Captured(mut content) = self.ask(Request::Capture { layer })? else { continue };
                let mut data = content.data.concat();
                let (Some(sum), Some(block)) = (content.checksums.first_mut(), data.get_mut(..BLOCK_BYTES)) else {
                    continue;
                };
                block[0] ^= 1;
                *sum = crc32c(block);
                (content.data, content.is_packed) = (vec![data.into()], false);
                self.ask(Request::Install { pg, layer, content })?;
                return Ok(layer.chunk.index);
            }
        }
        Err("it holds nothing".to_owned())
    }

    fn ask(&mut self, request: Request) -> Result<Answer, String> {
        let mut outputs = Vec::new();
        self.store.step(Nanos(0), Event::Request { token: Token(1), request }, &mut outputs);
        self.run(outputs).ok_or("no answer")?
    }

    fn run(&mut self, outputs: Vec<Action>) -> Option<Result<Answer, String>> {
        let mut queue = VecDeque::from(outputs);
        let mut answer = None;
        while let Some(output) = queue.pop_front() {
            match output {
                Action::Disk(request) => {
                    let done = self.disk.at_once(request);
                    let mut more = Vec::new();
                    self.store.step(Nanos(0), Event::Disk(done), &mut more);
                    queue.extend(more);
                }
                Action::Done { token: Token(1), result } => answer = Some(result.map_err(|error| error.to_string())),
                Action::Done { .. }
                | Action::WantState { .. }
                | Action::BadBlock { .. }
                | Action::Restored { .. }
                | Action::Damaged { .. }
                | Action::Pack(_) => {}
                Action::Failed { cause } => return Some(Err(format!("the store failed: {cause}"))),
            }
        }
        answer
    }
}

/// [`Copy::falsify`] for the content of a real device.
pub fn falsify(content: &mut [u8]) -> Result<u64, String> {
    let mut disk = Disk::new(content.len() as u64, Rng::new(0));
    disk.restore(Image::of(content));
    let chunk = Copy::open(&mut disk)?.falsify()?;
    let flush = DiskRequest { id: OpId(0), class: IoClass::Foreground, op: DiskOp::Flush };
    disk.at_once(flush).result.map_err(|error| error.to_string())?;
    for (page, bytes) in disk.held(0, disk.size()) {
        content[(page * PAGE) as usize..][..bytes.len()].copy_from_slice(bytes);
    }
    Ok(chunk)
}

impl Held {
    /// True if nothing speaks against both being copies of the same.
    fn agrees(&self, other: &Self) -> bool {
        let is_whole = self.content.is_some() && other.content.is_some();
        (self.version, self.present) == (other.version, other.present)
            && (!is_whole || (&self.content, &self.cold) == (&other.content, &other.cold))
    }
}

/// Compares what two members hold.
pub fn compare(pg: PgId, left: (DeviceId, &Content), right: (DeviceId, &Content)) -> Result<(), String> {
    let keys = left.1.keys().chain(right.1.keys());
    for key in keys {
        let (mine, theirs) = (left.1.get(key), right.1.get(key));
        if mine.zip(theirs).is_some_and(|(mine, theirs)| mine.agrees(theirs)) {
            continue;
        }
        let show = |held: Option<&Held>| {
            held.map_or("nothing".to_owned(), |held| {
                let blocks: Vec<u16> = held.present.iter().collect();
                format!("{:?}, blocks {blocks:?}", held.version)
            })
        };
        return Err(format!(
            "I23: {key:?} of {pg} differs: {} has {}, {} has {}",
            left.0,
            show(mine),
            right.0,
            show(theirs)
        ));
    }
    Ok(())
}
