//! A model of the store of one device: journal with a durable prefix, content by committed entries, crash.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;
use mdm_api::command::StoreVerdict;
use mdm_api::epoch::{Seq, Term, Version};
use sds_api::answer::{Answer, BlockError, Piece, PieceContent, StoreError, StoreResult};
use sds_api::block::{BLOCK_BYTES, BlockRange, LayerKey};
use sds_api::blockmap::BlockMap;
use sds_api::checksum::crc32c;
use sds_api::digest::{Digest, LayerDigest};
use sds_api::entry::{Entry, EntryBody};
use sds_api::listing::{ListedFamily, ListedLayer, Page, Query};
use sds_api::store::{LayerContent, Request, Token};
use sds_replica::Recovered;

#[derive(Clone, Default, Debug)]
pub struct Layer {
    pub version: Version,
    pub blocks: BTreeMap<u16, Bytes>,
}

/// What the store has, as a function of the records so far.
#[derive(Clone, Default)]
struct Image {
    promised: Term,
    state: Option<(Seq, Bytes)>,
    entries: BTreeMap<Seq, Entry>,
    layers: BTreeMap<LayerKey, Layer>,
    /// Entries through here are in the layers already: what came after them must not meet them again.
    applied: Seq,
}

#[derive(Clone)]
enum Record {
    Append(Vec<Entry>),
    Promise(Term),
    State(Seq, Bytes),
    Truncate(Seq),
    Install(LayerKey, LayerContent),
    Remove(Vec<LayerKey>),
    Forget,
}

pub struct Store {
    /// As of the start of `journal`.
    saved: Image,
    journal: VecDeque<(Token, Record)>,
    /// Records of `journal` that a power cut leaves.
    durable: usize,
    /// What this process sees.
    live: Image,
    committed: Seq,
    pub bad: BTreeSet<(LayerKey, u16)>,
    /// Blocks that came as lost with a copy: there is no content under them.
    pub lost: BTreeSet<(LayerKey, u16)>,
    /// Acts of commit, for the checker: entries in the order in which they were committed here.
    pub newly_committed: Vec<Entry>,
    /// There is no room for copies until layers are removed.
    pub is_full: bool,
    /// What waits for it, and all records behind.
    pub waiting: VecDeque<(Token, Request)>,
    pub withdrawn: Vec<Token>,
}

fn apply(layers: &mut BTreeMap<LayerKey, Layer>, entry: &Entry) {
    match &entry.body {
        EntryBody::Write { layer, blocks, data, .. } => {
            let layer = layers.entry(*layer).or_default();
            if layer.version < entry.version {
                layer.version = entry.version;
                for (block, content) in blocks.iter().zip(data.chunks(BLOCK_BYTES)) {
                    layer.blocks.insert(block, data.slice_ref(content));
                }
            }
        }
        EntryBody::Zero { layer, blocks } => {
            let layer = layers.entry(*layer).or_default();
            if layer.version < entry.version {
                layer.version = entry.version;
                blocks.iter().for_each(|block| drop(layer.blocks.remove(&block)));
            }
        }
        EntryBody::Drop { layers: set } => {
            layers.retain(|key, layer| !set.contains(*key) || layer.version > entry.version)
        }
        EntryBody::EpochStart { .. } | EntryBody::Elsewhere { .. } => {}
        EntryBody::Merge { source, target, .. } => {
            let [older, newer] =
                [source.min(target), source.max(target)].map(|key| layers.remove(key).unwrap_or_default());
            let merged = layers.entry(*target).or_default();
            merged.version = entry.version;
            merged.blocks.extend(older.blocks.into_iter().chain(newer.blocks));
        }
        other => panic!("{other:?} is not modelled"),
    }
}

impl Image {
    fn take(&mut self, record: &Record) {
        match record {
            Record::Append(entries) => {
                for entry in entries {
                    let last = self.entries.keys().next_back().copied().unwrap_or_default();
                    let last = last.max(self.state.as_ref().map_or(Seq(0), |(through, _)| *through));
                    assert_eq!(entry.version.seq, last.next(), "appends are dense");
                    self.entries.insert(entry.version.seq, entry.clone());
                }
            }
            Record::Promise(term) => {
                assert!(*term >= self.promised, "promises grow");
                self.promised = *term;
            }
            Record::State(through, state) => {
                let rest = self.entries.split_off(&through.next());
                for (_, entry) in self.entries.iter().filter(|(seq, _)| **seq > self.applied) {
                    apply(&mut self.layers, entry);
                }
                self.entries = rest;
                self.state = Some((*through, state.clone()));
            }
            Record::Truncate(after) => drop(self.entries.split_off(&after.next())),
            Record::Install(key, copy) => {
                let data = copy.data.concat();
                let contents = data.chunks(BLOCK_BYTES).map(Bytes::copy_from_slice);
                let layer = Layer { version: copy.version, blocks: copy.present.iter().zip(contents).collect() };
                self.layers.insert(*key, layer);
            }
            Record::Remove(keys) => keys.iter().for_each(|key| drop(self.layers.remove(key))),
            Record::Forget => *self = Self::default(),
        }
    }
}

impl Store {
    pub fn new() -> Self {
        Self {
            saved: Image::default(),
            journal: VecDeque::new(),
            durable: 0,
            live: Image::default(),
            committed: Seq(0),
            bad: BTreeSet::new(),
            lost: BTreeSet::new(),
            newly_committed: Vec::new(),
            is_full: false,
            waiting: VecDeque::new(),
            withdrawn: Vec::new(),
        }
    }

    /// Appends and copies that wait are not wanted any more.
    pub fn withdraw(&mut self) {
        for (token, request) in std::mem::take(&mut self.waiting) {
            if matches!(request, Request::Append { .. } | Request::Install { .. }) {
                self.withdrawn.push(token);
            } else {
                assert_eq!(self.request(token, request), None, "only records wait");
            }
        }
    }

    /// Takes a request; an answer that needs no disk comes at once, the others when [`Store::write`] makes them durable.
    pub fn request(&mut self, token: Token, request: Request) -> Option<StoreResult> {
        let is_copy = matches!(request, Request::Install { .. });
        let is_record = is_copy
            || matches!(
                request,
                Request::Append { .. }
                    | Request::Promise { .. }
                    | Request::Truncate { .. }
                    | Request::RemoveLayers { .. }
            );
        if self.is_full && is_copy || !self.waiting.is_empty() && is_record {
            self.waiting.push_back((token, request));
            return None;
        }
        self.is_full &= !matches!(request, Request::RemoveLayers { .. });
        let record = match request {
            Request::Append { entries } => Record::Append(entries),
            Request::Promise { term, .. } => Record::Promise(term),
            Request::SaveState { through, state, .. } => {
                assert!(through >= self.committed, "a state is not older than what is committed");
                self.committed = through;
                Record::State(through, state)
            }
            Request::Truncate { after, .. } => {
                assert!(after >= self.committed, "a committed entry is voided");
                Record::Truncate(after)
            }
            Request::Install { layer, content: copy, .. } => {
                self.bad.retain(|(key, _)| *key != layer);
                self.lost.retain(|(key, _)| *key != layer);
                self.lost.extend(copy.lost().map(|block| (layer, block)));
                Record::Install(layer, copy)
            }
            Request::RemoveLayers { layers, .. } => Record::Remove(layers),
            Request::ForgetPg { .. } => {
                self.committed = Seq(0);
                Record::Forget
            }
            Request::Commit { through, .. } => {
                self.commit(through);
                return None;
            }
            Request::Repair { layer, block, checksum, data, .. } => {
                assert_eq!(crc32c(&data), checksum);
                let held = self.live.layers.get(&layer).and_then(|layer| layer.blocks.get(&block));
                // Another content is refused: a secondary may not know yet of the write that its primary's copy has.
                let is_lost = self.lost.remove(&(layer, block));
                if is_lost {
                    self.live.layers.entry(layer).or_default().blocks.insert(block, data.clone());
                    self.saved.layers.entry(layer).or_default().blocks.insert(block, data);
                } else if held.map_or(&[0; BLOCK_BYTES][..], |held| &held[..]) == &data[..] {
                    self.bad.remove(&(layer, block));
                }
                return Some(Ok(Answer::Done));
            }
            Request::Read { layer, blocks } => return Some(Ok(self.read(layer, blocks))),
            Request::Status { layer, blocks, .. } => {
                let held = self.live.layers.get(&layer);
                let is_held = |block: &u16| held.is_some_and(|layer| layer.blocks.contains_key(block));
                return Some(Ok(Answer::Status(blocks.iter().filter(is_held).collect())));
            }
            Request::Changed { .. } => panic!("only a replicator asks for changes"),
            Request::Maps { layer } => {
                let blocks = self.live.layers.get(&layer).into_iter().flat_map(|layer| layer.blocks.keys());
                return Some(Ok(Answer::Maps {
                    present: blocks.copied().collect(),
                    zeroed: BlockMap::EMPTY,
                    has_packs: false,
                    is_coded: false,
                }));
            }
            Request::Digest { layer } => {
                let held = self.live.layers.get(&layer);
                let blocks = held.into_iter().flat_map(|layer| &layer.blocks);
                let sums: Vec<u8> =
                    blocks.flat_map(|(at, block)| [u32::from(*at), crc32c(block)]).flat_map(u32::to_le_bytes).collect();
                let digest = if sums.is_empty() { 0 } else { u128::from(crc32c(&sums)) + 1 };
                let version = held.map_or_else(Version::default, |layer| layer.version);
                return Some(Ok(Answer::Digest(LayerDigest { layer, version, digest: Digest(digest.to_le_bytes()) })));
            }
            Request::List { query, .. } => return Some(Ok(Answer::Page(self.list(query)))),
            Request::Capture { layer } => return Some(self.capture(layer, false)),
            Request::Checksums { layer } => {
                let Ok(Answer::Captured(content)) = self.capture(layer, true) else { panic!("a salvage never fails") };
                return Some(Ok(Answer::Checksums(content.present.iter().zip(content.checksums).collect())));
            }
            Request::Salvage { layer } => return Some(self.capture(layer, true)),
            Request::ListChunks { .. }
            | Request::ReadEntry { .. }
            | Request::ClearVerdict
            | Request::DoubtsSaved
            | Request::Checkpoint => {
                panic!("no replica asks this")
            }
            Request::InstallCoded { .. } | Request::AwaitCheckpoint => panic!("this store has no coded layers"),
        };
        self.live.take(&record);
        self.journal.push_back((token, record));
        None
    }

    /// A block changes with its checksum, as nothing does that the system knows of.
    pub fn falsify(&mut self, layer: LayerKey) {
        let block = self.live.layers.get_mut(&layer).and_then(|layer| layer.blocks.values_mut().next());
        *block.expect("it was written") = Bytes::from(vec![0xee; BLOCK_BYTES]);
    }

    fn commit(&mut self, through: Seq) {
        assert!(through > self.committed, "commits grow");
        for (_, entry) in self.live.entries.range(self.committed.next()..=through) {
            apply(&mut self.live.layers, entry);
            self.newly_committed.push(entry.clone());
            if let EntryBody::Write { layer, blocks, .. } | EntryBody::Zero { layer, blocks } = &entry.body {
                let stays = |(key, block): &(LayerKey, u16)| key != layer || !blocks.iter().any(|at| at == *block);
                self.bad.retain(stays);
                self.lost.retain(stays);
            }
        }
        let last = self.live.entries.keys().next_back().copied().unwrap_or_default();
        assert!(last >= through, "commit {through:?} beyond {last:?}");
        (self.committed, self.live.applied) = (through, through);
    }

    fn bad_in(&self, key: LayerKey, blocks: impl Iterator<Item = u16>) -> BlockMap {
        blocks.filter(|block| self.bad.contains(&(key, *block)) || self.lost.contains(&(key, *block))).collect()
    }

    fn read(&self, key: LayerKey, blocks: BlockRange) -> Answer {
        let bad = self.bad_in(key, blocks.iter());
        let layer = self.live.layers.get(&key);
        let piece = |block| {
            let content = match layer.and_then(|layer| layer.blocks.get(&block)) {
                _ if bad.contains(block) => {
                    PieceContent::Bad { error: BlockError::Checksum, layer: key, checksums: vec![0] }
                }
                Some(bytes) => PieceContent::Data { bytes: bytes.clone(), checksums: vec![crc32c(bytes)] },
                None => PieceContent::Zeros,
            };
            Piece { blocks: BlockRange::new(block, 1).unwrap(), content }
        };
        Answer::Read(blocks.iter().map(piece).collect())
    }

    fn capture(&self, key: LayerKey, salvages: bool) -> StoreResult {
        let bad = self.bad_in(key, 0..256);
        if !bad.is_empty() && !salvages {
            return Err(StoreError::BadBlocks { layer: key, blocks: bad });
        }
        Ok(Answer::Captured(self.live.layers.get(&key).map_or_default(|layer| {
            let content = |(block, held): (&u16, &Bytes)| match bad.contains(*block) {
                true => Bytes::from_static(&sds_api::lost::MARK),
                false => held.clone(),
            };
            // Of a block that came as lost the model knows no checksum.
            let sum = |(block, held): (&u16, &Bytes)| if self.lost.contains(&(key, *block)) { 0 } else { crc32c(held) };
            LayerContent {
                version: layer.version,
                present: layer.blocks.keys().copied().collect(),
                zeroed: BlockMap::EMPTY,
                checksums: layer.blocks.iter().map(sum).collect(),
                data: layer.blocks.iter().map(content).collect(),
                is_packed: false,
            }
        })))
    }

    fn list(&self, query: Query) -> Page {
        let all = self
            .live
            .layers
            .iter()
            .map(|(key, layer)| ListedLayer::new(*key, layer.version, layer.blocks.len() as u16));
        match query {
            Query::Layers { from, through, most } => {
                let mut wanted = all.filter(|layer| (from..=through).contains(&layer.key));
                Page::Layers {
                    layers: wanted.by_ref().take(most).collect(),
                    next: wanted.next().map(|layer| layer.key),
                }
            }
            Query::Chunks { from } => {
                let is_wanted =
                    |layer: &ListedLayer| self.live.layers.contains_key(&LayerKey { chunk: layer.key.chunk, ..from });
                Page::Layers { layers: all.filter(is_wanted).collect(), next: None }
            }
            Query::Families { .. } => {
                let keys = BTreeSet::from_iter(all.map(|layer| (layer.key.chunk.vtree, layer.key.snap_seq)));
                let families = keys.into_iter().map(|key| ListedFamily::new(key, 1, Seq(0), Seq(0))).collect();
                Page::Families { families, next: None }
            }
            _ => Page::Layers { layers: all.filter(|layer| layer.blocks == 0).collect(), next: None },
        }
    }

    /// Records that are on their way.
    pub fn undurable(&self) -> usize {
        self.journal.len() - self.durable
    }

    /// Makes the next `count` records durable; whose they are.
    pub fn write(&mut self, count: usize) -> Vec<Token> {
        let count = count.min(self.undurable());
        let done = self.journal.iter().skip(self.durable).take(count).map(|(token, _)| *token).collect();
        self.durable += count;
        done
    }

    /// Takes durable records out of the journal. `apply_through`: of the committed entries, content through here is
    /// applied.
    pub fn checkpoint(&mut self, apply_through: Option<Seq>) {
        for (_, record) in self.journal.drain(..self.durable) {
            self.saved.take(&record);
        }
        self.durable = 0;
        if let Some(through) = apply_through {
            for (seq, entry) in &self.saved.entries {
                if *seq <= through.min(self.committed) {
                    apply(&mut self.saved.layers, entry);
                }
            }
        }
    }

    /// The process dies; of what was on its way, the first `kept` records survive.
    pub fn crash(&mut self, kept: usize) {
        let kept = (self.durable + kept).min(self.journal.len());
        for (_, record) in self.journal.drain(..).take(kept) {
            self.saved.take(&record);
        }
        self.durable = 0;
        let base = self.saved.state.as_ref().map_or(Seq(0), |(through, _)| *through);
        let last = self.saved.entries.keys().next_back().copied().unwrap_or_default().max(base);
        // A mark of what was committed may have reached the disk, or not; what it covers is content from then on.
        let is_marked = (self.committed.0 + kept as u64).is_multiple_of(2);
        self.committed = if is_marked { self.committed.min(last).max(base) } else { base };
        for entry in self.saved.entries.range(..=self.committed).map(|(_, entry)| entry.clone()).collect::<Vec<_>>() {
            apply(&mut self.saved.layers, &entry);
        }
        self.live = Image { applied: self.committed, ..self.saved.clone() };
        self.newly_committed.clear();
    }

    /// The disk lied: the last `count` entries are gone.
    pub fn lose_tail(&mut self, count: usize) {
        for _ in 0..count {
            self.saved.entries.pop_last();
        }
        self.live = self.saved.clone();
    }

    /// A metadata page is lost: of every layer a block is gone, and the journal has given it the newest version again.
    pub fn lose_page(&mut self) {
        let entries: Vec<Entry> = self.saved.entries.values().cloned().collect();
        entries.iter().for_each(|entry| apply(&mut self.saved.layers, entry));
        self.committed = entries.last().map_or(self.committed, |entry| entry.version.seq);
        self.saved.layers.values_mut().for_each(|layer| drop(layer.blocks.pop_first()));
        self.live = self.saved.clone();
    }

    /// What a new process finds.
    pub fn recovered(&self, verdict: StoreVerdict) -> Option<Recovered> {
        let fresh = self.live.promised == Term(0) && self.live.state.is_none() && self.live.entries.is_empty();
        (!fresh).then(|| Recovered {
            promised: self.live.promised,
            state: self.live.state.clone(),
            committed: self.committed,
            entries: self.live.entries.values().cloned().collect(),
            verdict,
        })
    }

    pub fn layers(&self) -> &BTreeMap<LayerKey, Layer> {
        &self.live.layers
    }
}
