//! Reads: for each block the newest committed place that has it (entries, then the data area, then older layers),
//! gathered into few disk reads, verified, handed out.
//!
//! A read holds nothing while it waits for the disk. If a block comes back wrong and its layer has moved meanwhile, the read is
//! planned anew; if nothing has moved the block is bad, alone (I21).

use bytes::Bytes;
use mdm_api::epoch::{Seq, Version};
use mdm_api::ids::PgId;
use sds_api::block::{AU_BLOCKS, BLOCK_BYTES, BlockRange, CHUNK_BLOCKS, LayerKey};
use sds_api::buf::AlignedBuf;
use sds_api::digest::LayerDigest;
use sds_api::entry::EntryBody;
use smallvec::SmallVec;

use crate::action::{Action, Answer, Piece, PieceContent};
use crate::append::Accepted;
use crate::cold_read::{self, SegmentRead, take_cached};
use crate::digest::digest;
use crate::error::{BlockError, StoreError};
use crate::fetch::Waiter;
use crate::io::{DiskError, DiskOp, IoClass};
use crate::journal::record::NO_AU;
use crate::layer::Layer;
use crate::layout::RECORDS_PER_PAGE;
use crate::operations::Operation;
use crate::pack::cache::SegmentKey;
use crate::parts::{Found, Part, Source, follows, verified};
use crate::pg::LogEntry;
use crate::store::Store;
use sds_api::blockmap::BlockMap;
use sds_api::store::{LayerContent, Token};

/// What the bytes are for.
#[derive(Clone)]
enum Purpose {
    Read,
    /// The cold blocks of a segment, for the scrub.
    Scrub,
    /// Without a token: for packing.
    Capture {
        version: Version,
        zeroed: BlockMap,
        /// Bad blocks are lost, and the rest is wanted all the same.
        salvages: bool,
    },
    /// The checksums alone.
    Digest {
        version: Version,
        zeroed: BlockMap,
    },
    /// An entry's payload, from the journal; without a token to be written again at the head.
    Entry {
        pg: PgId,
        version: Version,
    },
}

/// A request that waits for the disk.
pub(crate) struct ReadJob {
    token: Option<Token>,
    purpose: Purpose,
    layer: LayerKey,
    blocks: BlockRange,
    parts: Vec<Part>,
    segments: Vec<SegmentRead>,
    left: usize,
}

impl ReadJob {
    fn new(token: Option<Token>, purpose: Purpose, layer: LayerKey, blocks: BlockRange) -> Self {
        Self { token, purpose, layer, blocks, parts: Vec::new(), segments: Vec::new(), left: 0 }
    }

    pub(crate) fn token(&self) -> Option<Token> {
        self.token
    }

    /// The entry that is to be written again at the head, if it is for that.
    pub(crate) fn compacted_entry(&self) -> Option<(PgId, Seq)> {
        match &self.purpose {
            Purpose::Entry { pg, version } if self.token.is_none() => Some((*pg, version.seq)),
            _ => None,
        }
    }
}

impl Store {
    /// Where on the device a block of an entry's payload is.
    fn payload_offset(&self, log: &LogEntry, blocks: BlockRange, index: usize) -> u64 {
        let geometry = &self.super_block.geometry;
        match &log.direct {
            Some(direct) => {
                let block = blocks.first() + index as u16;
                geometry.au_block(direct.aus[usize::from(block / AU_BLOCKS)], block % AU_BLOCKS)
            }
            None => geometry.ring_pieces(log.payload_lsn + (index * BLOCK_BYTES) as u64, 0)[0].0,
        }
    }

    /// Where a present block is in the data area.
    fn stored_at(&self, layer: &Layer, block: u16) -> Source {
        let (slot, segment) = (layer.slot, usize::from(block / AU_BLOCKS));
        if layer.pack().is_some_and(|pack| pack.cold.contains(block)) {
            return Source::Packed { layer: layer.key, segment: SegmentKey { slot, base: layer.base, segment } };
        }
        assert!(layer.aus[segment] != NO_AU, "a plain block has a unit");
        let offset = self.super_block.geometry.au_block(layer.aus[segment], block % AU_BLOCKS);
        Source::DataArea { layer: layer.key, slot, offset }
    }

    /// Decides those blocks that this layer has something for and that are undecided.
    fn resolve_layer(&self, layer: &Layer, blocks: BlockRange, sources: &mut [Source], open: &mut usize) {
        let (key, pg_id) = (layer.key, layer.pg());
        let Some(pg) = self.pgs.get(&pg_id) else { return };
        let dropped_at = pg.dropped_at(key);
        let is_dropped = |seq: Seq| dropped_at.is_some_and(|drop| seq <= drop);
        let has_repairs = !layer.repairs().is_empty();
        let at = |block: u16| usize::from(block - blocks.first());
        let mut decide = |block: u16, source: Source| {
            if sources[at(block)] == Source::Absent {
                sources[at(block)] = source;
                *open -= 1;
            }
            *open == 0
        };
        let pending = layer.pending().rev().filter(|pending| pending.blocks.overlaps(blocks));
        for pending in pending.filter(|pending| pg.is_visible(pending.seq) && !is_dropped(pending.seq)) {
            let range = pending.blocks;
            let Some(log) = pg.log.get(&pending.seq) else { continue };
            for block in range.first().max(blocks.first())..range.end().min(blocks.end()) {
                let index = usize::from(block - range.first());
                let over = Some(pending.seq);
                let source = if pending.is_zero {
                    Source::Zero(key)
                } else if has_repairs && self.repaired(layer.slot, block, over).is_some() {
                    Source::Repaired { layer: key, slot: layer.slot, over }
                } else {
                    let offset = self.payload_offset(log, range, index);
                    Source::Log { layer: key, pg: pg_id, seq: pending.seq, index, offset }
                };
                if decide(block, source) {
                    return;
                }
            }
        }
        if is_dropped(layer.version.seq) {
            return;
        }
        let zeroed = layer.zeroed();
        for block in blocks.iter() {
            let decided = if layer.present.contains(block) {
                let is_repaired = has_repairs && self.repaired(layer.slot, block, None).is_some();
                let repaired = Source::Repaired { layer: key, slot: layer.slot, over: None };
                decide(block, if is_repaired { repaired } else { self.stored_at(layer, block) })
            } else if zeroed.contains(block) {
                decide(block, Source::Zero(key))
            } else {
                false
            };
            if decided {
                return;
            }
        }
    }

    /// Where each of the blocks is; `through` older layers, or in this one alone.
    fn resolve(&self, layer: LayerKey, blocks: BlockRange, through: bool) -> Vec<Source> {
        let mut sources = vec![Source::Absent; usize::from(blocks.count())];
        let mut open = sources.len();
        let is_seen = self.branches.seen_from(layer);
        let most = if through { usize::MAX } else { 1 };
        let found = self.layers.through(layer).take(most).filter(|found| through || found.key == layer);
        for layer in found.filter(|found| is_seen(found.key.snap_seq)) {
            self.resolve_layer(layer, blocks, &mut sources, &mut open);
            if open == 0 {
                break;
            }
        }
        sources
    }

    fn plan(&self, layer: LayerKey, blocks: BlockRange, through: bool) -> Vec<Part> {
        self.parts(blocks, &self.resolve(layer, blocks, through))
    }

    /// Runs of blocks that lie together.
    fn parts(&self, blocks: BlockRange, sources: &[Source]) -> Vec<Part> {
        let mut parts = Vec::new();
        let mut start = 0;
        while start < sources.len() {
            let mut end = start + 1;
            while end < sources.len() && follows(sources[start], sources[end], end - start) {
                end += 1;
            }
            let first = blocks.first() + start as u16;
            let range = BlockRange::new(first, (end - start) as u16).expect("a part of the blocks asked for");
            parts.push(self.part(range, &sources[start..end]));
            start = end;
        }
        parts
    }

    fn part(&self, blocks: BlockRange, sources: &[Source]) -> Part {
        let first = sources[0];
        let (checksums, lost, found) = (None, BlockMap::EMPTY, Found::Zeros);
        let mut part = Part { blocks, first, checksums, lost, found, is_right: false, changes: 0 };
        match first {
            Source::Absent | Source::Zero(_) => {}
            Source::DataArea { slot, .. } | Source::Packed { segment: SegmentKey { slot, .. }, .. } => {
                part.found = Found::Waiting;
                part.changes = self.layers.at(slot).map_or(0, |layer| layer.changes);
                self.fill_in(&mut part);
            }
            Source::Repaired { slot, over, .. } => {
                let repair = self.repaired(slot, blocks.first(), over).expect("it was just found there");
                part.checksums = Some(vec![repair.checksum]);
                part.found = Found::Memory(repair.data.clone());
            }
            Source::Log { pg, seq, index, .. } => {
                let log = self.pgs.get(&pg).and_then(|pg| pg.log.get(&seq)).expect("it was just found there");
                let EntryBody::Write { checksums, data, .. } = &log.entry.body else {
                    unreachable!("only writes have content")
                };
                part.checksums = Some(checksums[index..index + sources.len()].to_vec());
                part.found = if data.is_empty() {
                    Found::Waiting
                } else {
                    Found::Memory(data.slice(index * BLOCK_BYTES..(index + sources.len()) * BLOCK_BYTES))
                };
            }
        }
        part
    }

    /// Notes what blocks in the data area must be, if that is in memory.
    fn fill_in(&self, part: &mut Part) {
        let (None, Some((_, slot))) = (&part.checksums, part.first.record()) else { return };
        if let Some(checksums) = self.checksum_cache.get(slot) {
            part.checksums = Some(checksums[usize::from(part.blocks.first())..usize::from(part.blocks.end())].to_vec());
            part.lost = self.checksum_cache.lost(slot);
        }
    }

    pub(crate) fn read(&mut self, token: Token, layer: LayerKey, blocks: BlockRange, out: &mut Vec<Action>) {
        self.start_read(ReadJob::new(Some(token), Purpose::Read, layer, blocks), out);
    }

    /// Checks the cold blocks among these, and reports the bad ones.
    pub(crate) fn read_cold_for_scrub(&mut self, layer: LayerKey, blocks: BlockRange, out: &mut Vec<Action>) {
        self.start_read(ReadJob::new(None, Purpose::Scrub, layer, blocks), out);
    }

    pub(crate) fn capture(&mut self, token: Option<Token>, layer: LayerKey, salvages: bool, out: &mut Vec<Action>) {
        let purpose = Purpose::Capture { version: Version::default(), zeroed: BlockMap::EMPTY, salvages };
        self.start_read(ReadJob::new(token, purpose, layer, BlockRange::WHOLE), out);
    }

    pub(crate) fn read_digest(&mut self, token: Token, layer: LayerKey, out: &mut Vec<Action>) {
        let purpose = Purpose::Digest { version: Version::default(), zeroed: BlockMap::EMPTY };
        self.start_read(ReadJob::new(Some(token), purpose, layer, BlockRange::WHOLE), out);
    }

    /// Plans a read, sends what it needs to the disk, or finishes it at once.
    fn start_read(&mut self, mut job: ReadJob, out: &mut Vec<Action>) {
        let through = matches!(job.purpose, Purpose::Read);
        job.parts = self.plan(job.layer, job.blocks, through);
        if matches!(job.purpose, Purpose::Scrub) {
            job.parts.retain(|part| matches!(part.first, Source::Packed { .. }));
        }
        if let Purpose::Capture { version, zeroed, .. } | Purpose::Digest { version, zeroed } = &mut job.purpose {
            *version = self.layers.get(&job.layer).map(|layer| self.version_of(layer)).unwrap_or_default();
            let sources = self.resolve(job.layer, BlockRange::WHOLE, false);
            let zeros = (0..CHUNK_BLOCKS).zip(sources).filter(|(_, source)| matches!(source, Source::Zero(_)));
            *zeroed = zeros.map(|(block, _)| block).collect();
        }
        self.send_read(job, out);
    }

    fn send_read(&mut self, mut job: ReadJob, out: &mut Vec<Action>) {
        let class = if matches!(job.purpose, Purpose::Read) { IoClass::Foreground } else { IoClass::Background };
        let (id, mut reads, mut pages) = (self.operations.fresh_id(), SmallVec::<[_; 2]>::new(), Vec::new());
        let pack_at = |slot| self.layers.at(slot).and_then(Layer::pack).expect("it was just found there");
        for (index, part) in job.parts.iter_mut().enumerate().filter(|(_, part)| matches!(part.found, Found::Waiting)) {
            if let (None, Some((_, slot))) = (&part.checksums, part.first.record()) {
                pages.push(slot / RECORDS_PER_PAGE as u32);
            }
            match part.first {
                _ if matches!(job.purpose, Purpose::Digest { .. }) => {}
                Source::DataArea { offset, .. } | Source::Log { offset, .. } => {
                    reads.push((Operation::Read(id, index), offset, part.blocks.bytes() as u32))
                }
                Source::Packed { segment, .. } => {
                    let is_cached = class == IoClass::Foreground && take_cached(&self.packer.cache, segment, part);
                    if !is_cached {
                        cold_read::include(&mut job.segments, segment, pack_at(segment.slot), part);
                    }
                }
                Source::Absent | Source::Zero(_) | Source::Repaired { .. } => {}
            }
        }
        for (index, read) in job.segments.iter_mut().enumerate() {
            let extents = read.begin(pack_at(read.slot()), &self.super_block.geometry).into_iter().enumerate();
            reads.extend(
                extents.map(|(extent, (offset, length))| (Operation::PackRead(id, (index, extent)), offset, length)),
            );
        }
        pages.sort_unstable();
        pages.dedup();
        self.counters.checksum_misses += u64::from(class == IoClass::Foreground && !pages.is_empty());
        job.left = reads.len() + pages.len();
        if job.left == 0 && job.segments.is_empty() {
            return self.finish_read(job, out);
        }
        if job.left == 0 {
            return self.check_read(job, out);
        }
        self.reads.insert(id, job);
        for page in pages {
            self.fetch_page(page, Waiter::Read(id), class, out);
        }
        for (operation, offset, length) in reads {
            self.operations.submit(operation, class, DiskOp::Read { offset, length }, out);
        }
    }

    pub(crate) fn extent_done(
        &mut self,
        id: u64,
        (segment, extent): (usize, usize),
        result: Result<Bytes, DiskError>,
        out: &mut Vec<Action>,
    ) {
        let Some(job) = self.reads.get_mut(&id) else { return };
        job.segments[segment].extents[extent] = result;
        self.read_proceeds(id, out);
    }

    pub(crate) fn read_done(&mut self, id: u64, part: usize, result: Result<Bytes, DiskError>, out: &mut Vec<Action>) {
        let Some(job) = self.reads.get_mut(&id) else { return };
        job.parts[part].found = Found::Disk(result);
        self.read_proceeds(id, out);
    }

    /// A metadata page that the read needs is in memory.
    pub(crate) fn read_page_here(&mut self, id: u64, out: &mut Vec<Action>) {
        let Some(mut job) = self.reads.remove(&id) else { return };
        for part in &mut job.parts {
            let Some((_, slot)) = part.first.record() else { continue };
            // Changed meanwhile, the checksums are those of something else: it will be planned anew.
            if self.layers.at(slot).is_some_and(|layer| layer.changes == part.changes) {
                self.fill_in(part);
            }
        }
        self.reads.insert(id, job);
        self.read_proceeds(id, out);
    }

    fn read_proceeds(&mut self, id: u64, out: &mut Vec<Action>) {
        let Some(job) = self.reads.get_mut(&id) else { return };
        job.left -= 1;
        if job.left > 0 {
            return;
        }
        let job = self.reads.remove(&id).expect("it was just there");
        self.check_read(job, out);
    }

    /// Everything has come: verifies it, and answers or starts again.
    fn check_read(&mut self, mut job: ReadJob, out: &mut Vec<Action>) {
        for segment in std::mem::take(&mut job.segments) {
            segment.deliver(&mut job.parts, matches!(job.purpose, Purpose::Read).then_some(&mut self.packer.cache));
        }
        job.parts.iter_mut().for_each(Part::verify);
        job.parts.iter_mut().for_each(|part| self.fill_from_repairs(part));
        if self.has_moved(&job) {
            match job.purpose {
                Purpose::Entry { pg, version } => self.fetch_entry(pg, version.seq, job.token, out),
                _ => self.start_read(job, out),
            }
        } else {
            self.finish_read(job, out);
        }
    }

    /// True if a part came back wrong, or from a unit that is no longer the layer's, and the plan is out of date.
    fn has_moved(&self, job: &ReadJob) -> bool {
        if matches!(job.purpose, Purpose::Digest { .. }) {
            return job.parts.iter().any(|part| {
                let Some((_, slot)) = part.first.record() else { return false };
                part.checksums.is_none() || self.layers.at(slot).is_none_or(|layer| layer.changes != part.changes)
            });
        }
        job.parts.iter().any(|part| {
            if !matches!(part.found, Found::Disk(_)) {
                return false;
            }
            match part.first {
                Source::DataArea { layer, offset, .. } => {
                    if part.checksums.is_none() {
                        return true;
                    }
                    let now = self.layers.get(&layer);
                    let au = now.map_or(NO_AU, |layer| layer.aus[usize::from(part.blocks.first() / AU_BLOCKS)]);
                    let place = self.super_block.geometry.au_block(au, part.blocks.first() % AU_BLOCKS);
                    let wrong = !part.is_right;
                    let changed = now.is_none_or(|layer| layer.changes != part.changes);
                    let is_being_written = || {
                        let mut blocks = BlockMap::EMPTY;
                        blocks.insert_range(part.blocks);
                        self.is_being_written(layer, &blocks)
                    };
                    (changed && (wrong || place != offset)) || (wrong && is_being_written())
                }
                Source::Packed { layer, segment } => {
                    let now = self
                        .layers
                        .get(&layer)
                        .filter(|layer| (layer.slot, layer.base) == (segment.slot, segment.base));
                    part.checksums.is_none() || now.is_none_or(|layer| layer.changes != part.changes && !part.is_right)
                }
                Source::Log { pg, seq, .. } => {
                    let log = self.pgs.get(&pg).and_then(|pg| pg.log.get(&seq));
                    let gone = match job.purpose {
                        Purpose::Entry { version, .. } => log.is_none_or(|log| log.entry.version != version),
                        _ => log.is_none_or(|log| log.applied),
                    };
                    !part.is_right && gone
                }
                Source::Absent | Source::Zero(_) | Source::Repaired { .. } => false,
            }
        })
    }

    fn finish_read(&mut self, job: ReadJob, out: &mut Vec<Action>) {
        if let Purpose::Digest { version, zeroed } = &job.purpose {
            let digest = digest(job.layer, &job.parts, zeroed);
            let found = LayerDigest { layer: job.layer, version: *version, digest };
            return self.answer_entry(job.token, Ok(Answer::Digest(found)), out);
        }
        // Requests count, and the store's own reads do not.
        let is_own = job.token.is_none() && !matches!(job.purpose, Purpose::Entry { .. });
        self.counters.reads += u64::from(!is_own);
        let is_packed = job.parts.iter().any(|part| matches!(part.first, Source::Packed { .. }));
        let mut of_parts = job.parts.into_iter().map(verified);
        // Most reads have one part, whose list is then not copied.
        let mut pieces = of_parts.next().unwrap_or_default();
        of_parts.for_each(|more| pieces.extend(more));
        let bad = pieces.iter().filter(|piece| matches!(piece.content, PieceContent::Bad { .. }));
        let bad: u64 = bad.map(|piece| u64::from(piece.blocks.count())).sum();
        self.counters.bad_blocks += bad;
        if is_own {
            self.report_bad_blocks(job.layer, &pieces, out);
        }
        let result = match job.purpose {
            Purpose::Scrub => return self.segment_scrubbed(),
            Purpose::Capture { version, zeroed, .. } if is_own => {
                return self.pack_captured((bad == 0).then(|| content(version, zeroed, pieces)), out);
            }
            Purpose::Read => Ok(Answer::Read(pieces)),
            Purpose::Capture { salvages: true, .. } if pieces.iter().any(is_out_of_reach) => Err(StoreError::BadBlock),
            Purpose::Capture { salvages: false, .. } | Purpose::Entry { .. } if bad > 0 => Err(StoreError::BadBlock),
            Purpose::Capture { version, zeroed, .. } => {
                Ok(Answer::Captured(LayerContent { is_packed, ..content(version, zeroed, pieces) }))
            }
            Purpose::Digest { .. } => unreachable!("answered above"),
            Purpose::Entry { pg, version } => {
                let log = self.pgs.get(&pg).and_then(|pg| pg.log.get(&version.seq));
                let mut entry = match log.filter(|log| log.entry.version == version) {
                    Some(log) => log.entry.clone(),
                    None => return self.answer_entry(job.token, Err(StoreError::NotFound), out),
                };
                entry.attach(join(pieces));
                if job.token.is_none() {
                    self.add_again(entry);
                    return;
                }
                Ok(Answer::Entry(entry))
            }
        };
        self.answer_entry(job.token, result, out);
    }

    /// Asks for the repair of the bad blocks that the store has found by itself.
    fn report_bad_blocks(&self, layer: LayerKey, pieces: &[Piece], out: &mut Vec<Action>) {
        let Some(pg) = self.layers.get(&layer).map(Layer::pg) else { return };
        let bad =
            pieces.iter().filter(|piece| matches!(piece.content, PieceContent::Bad { .. }) && !is_out_of_reach(piece));
        out.extend(bad.flat_map(|piece| piece.blocks.iter()).map(|block| Action::BadBlock { pg, layer, block }));
    }

    fn answer_entry(&mut self, token: Option<Token>, result: Result<Answer, StoreError>, out: &mut Vec<Action>) {
        if let Some(token) = token {
            out.push(Action::Done { token, result });
        }
    }

    /// The version of a layer's committed content.
    pub(crate) fn version_of(&self, layer: &Layer) -> Version {
        let Some(pg) = self.pgs.get(&layer.pg()) else { return Version::default() };
        let newest = layer.pending().rev().find(|pending| pg.is_visible(pending.seq));
        let newest = newest.and_then(|pending| pg.log.get(&pending.seq)).map(|log| log.entry.version);
        let version = newest.unwrap_or(layer.version);
        let is_dropped = pg.dropped_at(layer.key).is_some_and(|drop| version.seq <= drop);
        if is_dropped { Version::default() } else { version }
    }

    pub(crate) fn status(&self, layer: LayerKey, blocks: BlockRange) -> BlockMap {
        let sources = self.resolve(layer, blocks, true);
        let data = blocks.iter().zip(sources).filter(|(_, source)| source.data_layer().is_some());
        data.map(|(block, _)| block).collect()
    }

    /// Blocks that these two layers may show otherwise: each has it from another place. What one volume has written since it was
    /// copied from the other is in a layer of its own, and only layers that the same volumes show are merged.
    pub(crate) fn differences(&self, layer: LayerKey, other: LayerKey, blocks: BlockRange) -> BlockMap {
        let origins = |layer| self.resolve(layer, blocks, true).into_iter().map(|source| source.data_layer());
        let pairs = blocks.iter().zip(origins(layer).zip(origins(other)));
        pairs.filter(|(_, (one, other))| one != other).map(|(block, _)| block).collect()
    }

    /// Of one layer, not read through: blocks with data, and those that hide older layers.
    pub(crate) fn maps(&self, layer: LayerKey) -> Answer {
        let sources = || (0..CHUNK_BLOCKS).zip(self.resolve(layer, BlockRange::WHOLE, false));
        let zeroed: BlockMap =
            sources().filter(|(_, s)| matches!(s, Source::Zero(_))).map(|(block, _)| block).collect();
        let present = sources().filter(|(_, source)| source.data_layer().is_some()).map(|(block, _)| block);
        Answer::Maps { present: present.collect(), zeroed }
    }

    pub(crate) fn read_entry(&mut self, token: Token, pg: PgId, seq: Seq, out: &mut Vec<Action>) -> Accepted {
        let known = self.pgs.get(&pg).and_then(|pg| pg.log.get(&seq)).ok_or(StoreError::NotFound)?;
        if known.entry.payload().len() == known.entry.payload_bytes() {
            return Ok(Some(Answer::Entry(known.entry.clone())));
        }
        self.fetch_entry(pg, seq, Some(token), out);
        Ok(None)
    }

    /// Reads an entry's payload from the journal, for a request or (without a token) to write it again at the head.
    pub(crate) fn fetch_entry(&mut self, pg_id: PgId, seq: Seq, token: Option<Token>, out: &mut Vec<Action>) {
        let Some(log) = self.pgs.get(&pg_id).and_then(|pg| pg.log.get(&seq)) else {
            return self.answer_entry(token, Err(StoreError::NotFound), out);
        };
        let EntryBody::Write { layer, blocks, .. } = &log.entry.body else {
            let entry = log.entry.clone();
            return self.answer_entry(token, Ok(Answer::Entry(entry)), out);
        };
        let (layer, blocks, version) = (*layer, *blocks, log.entry.version);
        let source = |index| {
            let offset = self.payload_offset(log, blocks, index);
            Source::Log { layer, pg: pg_id, seq, index, offset }
        };
        let sources: Vec<Source> = (0..usize::from(blocks.count())).map(source).collect();
        let parts = self.parts(blocks, &sources);
        let job = ReadJob { parts, ..ReadJob::new(token, Purpose::Entry { pg: pg_id, version }, layer, blocks) };
        self.send_read(job, out);
    }
}

fn content(version: Version, zeroed: BlockMap, pieces: Vec<Piece>) -> LayerContent {
    let mut content = LayerContent { version, zeroed, ..LayerContent::default() };
    for piece in pieces {
        let (data, checksums) = match piece.content {
            PieceContent::Zeros => continue,
            PieceContent::Data { bytes, checksums } => (vec![bytes], checksums),
            PieceContent::Bad { checksums, .. } => {
                (piece.blocks.iter().map(|_| Bytes::from_static(&sds_api::lost::MARK)).collect(), checksums)
            }
        };
        content.present.insert_range(piece.blocks);
        content.checksums.extend(checksums);
        content.data.extend(data);
    }
    content
}

/// True if the device could not be asked: nothing is known of the blocks.
fn is_out_of_reach(piece: &Piece) -> bool {
    let PieceContent::Bad { error: BlockError::Unreadable(error), .. } = &piece.content else { return false };
    *error != DiskError::Io
}

/// The data of pieces in one buffer; without a copy if it is one piece.
fn join(pieces: Vec<Piece>) -> Bytes {
    let mut data = pieces.into_iter().filter_map(|piece| match piece.content {
        PieceContent::Data { bytes, .. } => Some(bytes),
        PieceContent::Zeros | PieceContent::Bad { .. } => None,
    });
    let first = data.next().unwrap_or_default();
    let rest: Vec<Bytes> = data.collect();
    if rest.is_empty() {
        return first;
    }
    let total = first.len() + rest.iter().map(Bytes::len).sum::<usize>();
    let mut joined = AlignedBuf::to_fill(total);
    let mut at = 0;
    for bytes in std::iter::once(first).chain(rest) {
        joined[at..at + bytes.len()].copy_from_slice(&bytes);
        at += bytes.len();
    }
    joined.freeze()
}
