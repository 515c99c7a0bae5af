//! Reads: the blocks that `resolve` has found are gathered into few disk reads, verified, and handed out.
//!
//! A read holds nothing while it waits for the disk. If a block comes back wrong and its layer has moved meanwhile, the read is
//! planned anew; if nothing has moved the block is bad, alone (I21).

mod capture;
mod cold;
mod digest;
mod parts;
mod plan;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use mdm_api::epoch::{Seq, Version};
use mdm_api::ids::PgId;
use sds_api::answer::{Answer, Piece, PieceContent, StoreError};
use sds_api::block::{BlockRange, CHUNK_BLOCKS, LayerKey};
use sds_api::blockmap::BlockMap;
use sds_api::buf::AlignedBuf;
use sds_api::digest::LayerDigest;
use sds_api::entry::EntryBody;
use sds_api::store::Token;
use smallvec::SmallVec;

use self::capture::captured;
use crate::action::{Accepted, Action};
use crate::io::{DiskError, DiskOp, IoClass};
use crate::layer::Layer;
use crate::pack::cache::SegmentCache;
use crate::pack::record::Pack;
use crate::state::State;
use crate::state::bad_blocks::is_out_of_reach;
use crate::state::due::{Due, OwnRead};
use crate::state::operations::Operation;
use crate::state::resolve::Source;
use crate::state::work::IsBeingWritten;
use crate::table::page_of;
use crate::table::pages::Waiter;
use crate::tasks::read::cold::{SegmentRead, include, take_cached};
use crate::tasks::read::digest::digest;
use crate::tasks::read::parts::{Found, Part, RangeRead, Ranges, fill_from_repairs, join_ranges, verified};
use crate::tasks::read::plan::{add_parts, fill_in, parts_of, plan_parts};

/// What the bytes are for.
#[derive(Clone)]
enum Purpose {
    Read,
    /// The cold or loose blocks of a segment, for the scrub.
    Scrub,
    /// A whole layer, to report its bad blocks.
    Check,
    Relocation(u64),
    /// The blocks that the journal is to be searched for.
    Sought,
    /// These two are for kept sources. Old places may be in a pack that no layer has any more.
    MergedLayer,
    OldPlaces(Option<Box<Pack>>),
    /// Without a token: for packing.
    Capture {
        version: Version,
        zeroed: BlockMap,
        /// Bad blocks are lost, and the rest is wanted all the same.
        salvages: bool,
    },
    /// The checksums alone.
    Checksums,
    /// Their digest.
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
struct ReadJob {
    token: Option<Token>,
    purpose: Purpose,
    layer: LayerKey,
    blocks: BlockRange,
    parts: Vec<Part>,
    ranges: SmallVec<RangeRead, 1>,
    segments: Vec<SegmentRead>,
    left: usize,
}

impl ReadJob {
    fn new(token: Option<Token>, purpose: Purpose, layer: LayerKey, blocks: BlockRange) -> Self {
        Self {
            token,
            purpose,
            layer,
            blocks,
            parts: Vec::new(),
            ranges: SmallVec::new(),
            segments: Vec::new(),
            left: 0,
        }
    }

    /// The entry that is to be written again at the head, if it is for that.
    fn compacted_entry(&self) -> Option<(PgId, Seq)> {
        match &self.purpose {
            Purpose::Entry { pg, version } if self.token.is_none() => Some((*pg, version.seq)),
            _ => None,
        }
    }
}

/// The reads that wait for the disk.
#[derive(Default)]
pub(crate) struct Reads {
    reads: BTreeMap<u64, ReadJob>,
    cache: SegmentCache,
}

impl Reads {
    /// True if the operation is of a capture that fails at a bad block. A salvage reads that block again before it is given up.
    pub(crate) fn is_before_salvage(&self, operation: &Operation) -> bool {
        let (Operation::Read(id, _) | Operation::PackRead(id, _)) = operation else { return false };
        self.reads.get(id).is_some_and(|job| matches!(job.purpose, Purpose::Capture { salvages: false, .. }))
    }

    /// Entries that are being read to be written again at the head.
    pub(crate) fn entries_on_their_way(&self) -> BTreeSet<(PgId, Seq)> {
        self.reads.values().filter_map(ReadJob::compacted_entry).collect()
    }

    /// The device has failed. Returns the tokens of the requests that wait.
    pub(crate) fn abandon(&mut self) -> impl Iterator<Item = Token> {
        std::mem::take(&mut self.reads).into_values().filter_map(|job| job.token)
    }

    pub(crate) fn read_own(&mut self, state: &mut State, read: OwnRead, out: &mut Vec<Action>) {
        match read {
            OwnRead::Scrub { layer, blocks } => {
                self.start_read(state, ReadJob::new(None, Purpose::Scrub, layer, blocks), out)
            }
            OwnRead::Check(layer) => {
                self.start_read(state, ReadJob::new(None, Purpose::Check, layer, BlockRange::WHOLE), out)
            }
            OwnRead::Sought { layer, blocks } => {
                self.start_read(state, ReadJob::new(None, Purpose::Sought, layer, blocks), out)
            }
            OwnRead::Capture(layer) => self.capture(state, None, layer, false, out),
            OwnRead::Relocation { id, layer, blocks, sources } => {
                self.read_for_relocation(state, id, layer, blocks, &sources, out)
            }
            OwnRead::MergedLayer { layer, blocks } => {
                self.start_read(state, ReadJob::new(None, Purpose::MergedLayer, layer, blocks), out)
            }
            OwnRead::OldPlaces { layer, places, pack } => {
                let parts = places.into_iter().filter_map(|(block, source, checksum)| {
                    Some(Part::waiting(BlockRange::new(block, 1)?, source, vec![checksum]))
                });
                let job = ReadJob::new(None, Purpose::OldPlaces(pack), layer, BlockRange::WHOLE);
                self.send_read(state, ReadJob { parts: parts.collect(), ..job }, out);
            }
            OwnRead::Entry(pg, seq) => self.fetch_entry(state, pg, seq, None, out),
        }
    }

    pub(crate) fn read(
        &mut self,
        state: &mut State,
        token: Token,
        layer: LayerKey,
        blocks: BlockRange,
        out: &mut Vec<Action>,
    ) {
        self.start_read(state, ReadJob::new(Some(token), Purpose::Read, layer, blocks), out);
    }

    /// `sources`: one for each of the blocks.
    fn read_for_relocation(
        &mut self,
        state: &mut State,
        id: u64,
        layer: LayerKey,
        blocks: BlockMap,
        mut sources: &[Source],
        out: &mut Vec<Action>,
    ) {
        let mut job = ReadJob::new(None, Purpose::Relocation(id), layer, BlockRange::WHOLE);
        job.parts.reserve(sources.len());
        for run in blocks.runs() {
            let of_run = sources.split_off(..usize::from(run.count())).expect("each block has a source");
            add_parts(state, run.first(), of_run, &mut job.parts);
        }
        self.send_read(state, job, out);
    }

    pub(crate) fn capture(
        &mut self,
        state: &mut State,
        token: Option<Token>,
        layer: LayerKey,
        salvages: bool,
        out: &mut Vec<Action>,
    ) {
        let purpose = Purpose::Capture { version: Version::default(), zeroed: BlockMap::EMPTY, salvages };
        self.start_read(state, ReadJob::new(token, purpose, layer, BlockRange::WHOLE), out);
    }

    pub(crate) fn read_checksums(&mut self, state: &mut State, token: Token, layer: LayerKey, out: &mut Vec<Action>) {
        self.start_read(state, ReadJob::new(Some(token), Purpose::Checksums, layer, BlockRange::WHOLE), out);
    }

    pub(crate) fn read_digest(&mut self, state: &mut State, token: Token, layer: LayerKey, out: &mut Vec<Action>) {
        let purpose = Purpose::Digest { version: Version::default(), zeroed: BlockMap::EMPTY };
        self.start_read(state, ReadJob::new(Some(token), purpose, layer, BlockRange::WHOLE), out);
    }

    /// Plans a read, sends what it needs to the disk, or finishes it at once.
    fn start_read(&mut self, state: &mut State, mut job: ReadJob, out: &mut Vec<Action>) {
        let through = matches!(job.purpose, Purpose::Read);
        job.parts = plan_parts(state, job.layer, job.blocks, through);
        if matches!(job.purpose, Purpose::Scrub) {
            let is_loose = |slot, part: &Part| {
                state.table.at(slot).is_some_and(|layer| layer.loose().get(part.blocks.first()).is_some())
            };
            job.parts.retain(|part| match part.first {
                Source::DataArea { slot, .. } => is_loose(slot, part),
                other => matches!(other, Source::Packed { .. }),
            });
        }
        if let Purpose::Capture { version, zeroed, .. } | Purpose::Digest { version, zeroed, .. } = &mut job.purpose {
            *version = state.table.get(&job.layer).map(|layer| state.version_of(layer)).unwrap_or_default();
            let sources = state.resolve(job.layer, BlockRange::WHOLE, false);
            let zeros = (0..CHUNK_BLOCKS).zip(sources).filter(|(_, source)| matches!(source, Source::Zero(_)));
            *zeroed = zeros.map(|(block, _)| block).collect();
        }
        if let Purpose::Digest { zeroed, .. } = &mut job.purpose
            && !zeroed.is_empty()
            && !state.has_older_data(job.layer)
        {
            *zeroed = BlockMap::EMPTY;
        }
        self.send_read(state, job, out);
    }

    fn send_read(&mut self, state: &mut State, mut job: ReadJob, out: &mut Vec<Action>) {
        let class = match job.purpose {
            Purpose::Read => IoClass::Foreground,
            Purpose::Relocation(_) => IoClass::Apply,
            _ => IoClass::Background,
        };
        let mut ranges = Ranges::new();
        let (id, mut reads, mut pages) = (state.operations.fresh_id(), SmallVec::<_, 2>::new(), Vec::new());
        let pack_at = |slot| match &job.purpose {
            Purpose::OldPlaces(Some(pack)) => &**pack,
            _ => state.table.at(slot).and_then(Layer::pack).expect("it was just found there"),
        };
        for part in job.parts.iter_mut().filter(|part| matches!(part.found, Found::Waiting | Found::Coded(..))) {
            if let (None, Some((_, slot))) = (&part.checksums, part.first.record()) {
                pages.push(page_of(slot));
            }
            match part.first {
                _ if matches!(job.purpose, Purpose::Checksums | Purpose::Digest { .. }) => {}
                Source::DataArea { offset, .. } | Source::Log { offset, .. } => {
                    ranges.push((offset, part.blocks.bytes() as u32))
                }
                Source::Packed { segment, .. } => {
                    let is_cached = class == IoClass::Foreground && take_cached(&self.cache, segment, part);
                    if !is_cached {
                        include(&mut job.segments, segment, pack_at(segment.slot), part);
                    }
                }
                Source::Absent | Source::Zero(_) | Source::Coded { .. } | Source::Repaired { .. } => {}
            }
        }
        reads
            .extend(join_ranges(ranges).into_iter().map(|(start, length)| (Operation::Read(id, start), start, length)));
        for (index, read) in job.segments.iter_mut().enumerate() {
            let extents = read.begin(pack_at(read.slot()), &state.super_block.geometry).into_iter().enumerate();
            reads.extend(
                extents.map(|(extent, (offset, length))| (Operation::PackRead(id, (index, extent)), offset, length)),
            );
        }
        pages.sort_unstable();
        pages.dedup();
        state.counters.checksum_misses += u64::from(class == IoClass::Foreground && !pages.is_empty());
        job.left = reads.len() + pages.len();
        if job.left == 0 && job.segments.is_empty() {
            return finish_read(state, job, out);
        }
        if job.left == 0 {
            // No part is in a plain unit, which alone can be written in place.
            return self.check_read(state, job, &|_, _, _| false, out);
        }
        self.reads.insert(id, job);
        for page in pages {
            state.fetch_page(page, Waiter::Read(id), class, out);
        }
        for (operation, offset, length) in reads {
            state.operations.submit(operation, class, DiskOp::Read { offset, length }, out);
        }
    }

    pub(crate) fn extent_done(
        &mut self,
        state: &mut State,
        id: u64,
        (segment, extent): (usize, usize),
        result: Result<Bytes, DiskError>,
        is_being_written: IsBeingWritten<'_>,
        out: &mut Vec<Action>,
    ) {
        let job = self.reads.get_mut(&id).expect("a read waits for its operations");
        job.segments[segment].extents[extent] = result;
        self.read_proceeds(state, id, is_being_written, out);
    }

    pub(crate) fn read_done(
        &mut self,
        state: &mut State,
        id: u64,
        start: u64,
        result: Result<Bytes, DiskError>,
        is_being_written: IsBeingWritten<'_>,
        out: &mut Vec<Action>,
    ) {
        let job = self.reads.get_mut(&id).expect("a read waits for its operations");
        job.ranges.push(RangeRead { start, result });
        self.read_proceeds(state, id, is_being_written, out);
    }

    /// A metadata page that the read needs is in memory.
    pub(crate) fn read_page_here(
        &mut self,
        state: &mut State,
        id: u64,
        is_being_written: IsBeingWritten<'_>,
        out: &mut Vec<Action>,
    ) {
        let job = self.reads.get_mut(&id).expect("a read waits for its pages");
        for part in &mut job.parts {
            let Some((_, slot)) = part.first.record() else { continue };
            // Changed meanwhile, the checksums are those of something else: it will be planned anew.
            if state.table.at(slot).is_some_and(|layer| layer.changes == part.changes) {
                fill_in(state, part);
            }
        }
        self.read_proceeds(state, id, is_being_written, out);
    }

    fn read_proceeds(
        &mut self,
        state: &mut State,
        id: u64,
        is_being_written: IsBeingWritten<'_>,
        out: &mut Vec<Action>,
    ) {
        let job = self.reads.get_mut(&id).expect("a read waits for its operations");
        job.left -= 1;
        if job.left > 0 {
            return;
        }
        let job = self.reads.remove(&id).expect("it was just there");
        self.check_read(state, job, is_being_written, out);
    }

    /// Everything has come: verifies it, and answers or starts again.
    fn check_read(
        &mut self,
        state: &mut State,
        mut job: ReadJob,
        is_being_written: IsBeingWritten<'_>,
        out: &mut Vec<Action>,
    ) {
        let mut ranges = std::mem::take(&mut job.ranges);
        ranges.sort_unstable_by_key(|read| read.start);
        job.parts.iter_mut().for_each(|part| part.take_from(&ranges));
        for segment in std::mem::take(&mut job.segments) {
            segment.deliver(&mut job.parts, matches!(job.purpose, Purpose::Read).then_some(&mut self.cache));
        }
        job.parts.iter_mut().for_each(Part::verify);
        job.parts.iter_mut().for_each(|part| fill_from_repairs(state, part));
        // The layers of a relocation cannot change.
        if !matches!(job.purpose, Purpose::Relocation(_) | Purpose::OldPlaces(_))
            && has_moved(state, &job, is_being_written)
        {
            match job.purpose {
                Purpose::Entry { pg, version } => self.fetch_entry(state, pg, version.seq, job.token, out),
                _ => self.start_read(state, job, out),
            }
        } else {
            finish_read(state, job, out);
        }
    }

    pub(crate) fn read_entry(
        &mut self,
        state: &mut State,
        token: Token,
        pg: PgId,
        seq: Seq,
        out: &mut Vec<Action>,
    ) -> Accepted {
        let known = state.log.groups().get(&pg).and_then(|pg| pg.log.get(&seq)).ok_or(StoreError::NotFound)?;
        if known.entry.payload().len() == known.entry.payload_bytes() {
            return Ok(Some(Answer::Entry(known.entry.clone())));
        }
        self.fetch_entry(state, pg, seq, Some(token), out);
        Ok(None)
    }

    /// Reads an entry's payload from the journal, for a request or (without a token) to write it again at the head.
    fn fetch_entry(&mut self, state: &mut State, pg_id: PgId, seq: Seq, token: Option<Token>, out: &mut Vec<Action>) {
        let Some(log) = state.log.groups().get(&pg_id).and_then(|pg| pg.log.get(&seq)) else {
            return answer_entry(token, Err(StoreError::NotFound), out);
        };
        let EntryBody::Write { layer, blocks, .. } = &log.entry.body else {
            let entry = log.entry.clone();
            return answer_entry(token, Ok(Answer::Entry(entry)), out);
        };
        let (layer, blocks, version) = (*layer, *blocks, log.entry.version);
        let source = |index| {
            let offset = state.payload_offset(log, blocks, index);
            Source::Log { layer, pg: pg_id, seq, index, offset }
        };
        let sources: Vec<Source> = (0..usize::from(blocks.count())).map(source).collect();
        let parts = parts_of(state, blocks, &sources);
        let job = ReadJob { parts, ..ReadJob::new(token, Purpose::Entry { pg: pg_id, version }, layer, blocks) };
        self.send_read(state, job, out);
    }
}

/// True if a part came back wrong, or from a unit that is no longer the layer's, and the plan is out of date.
fn has_moved(state: &State, job: &ReadJob, is_being_written: IsBeingWritten<'_>) -> bool {
    if matches!(job.purpose, Purpose::Checksums | Purpose::Digest { .. }) {
        return job.parts.iter().any(|part| {
            let Some((_, slot)) = part.first.record() else { return false };
            part.checksums.is_none() || state.table.at(slot).is_none_or(|layer| layer.changes != part.changes)
        });
    }
    job.parts.iter().any(|part| {
        if !matches!(part.found, Found::Disk(_)) {
            return matches!(part.found, Found::Coded(..)) && part.checksums.is_none();
        }
        match part.first {
            Source::DataArea { layer, offset, .. } => {
                if part.checksums.is_none() {
                    return true;
                }
                let now = state.table.get(&layer);
                let address = now.and_then(|layer| layer.loose().address(&layer.aus, part.blocks.first()));
                let place = address.map(|address| address.offset(&state.super_block.geometry));
                let wrong = !part.is_right;
                let changed = now.is_none_or(|layer| layer.changes != part.changes);
                let is_being_written = || {
                    let mut blocks = BlockMap::EMPTY;
                    blocks.insert_range(part.blocks);
                    is_being_written(state, layer, &blocks)
                };
                (changed && (wrong || place != Some(offset))) || (wrong && is_being_written())
            }
            Source::Packed { layer, segment } => {
                let now =
                    state.table.get(&layer).filter(|layer| (layer.slot, layer.base) == (segment.slot, segment.base));
                part.checksums.is_none() || now.is_none_or(|layer| layer.changes != part.changes && !part.is_right)
            }
            Source::Log { pg, seq, .. } => {
                let log = state.log.groups().get(&pg).and_then(|pg| pg.log.get(&seq));
                let gone = match job.purpose {
                    Purpose::Entry { version, .. } => log.is_none_or(|log| log.entry.version != version),
                    _ => log.is_none_or(|log| log.applied),
                };
                !part.is_right && gone
            }
            Source::Absent | Source::Zero(_) | Source::Coded { .. } | Source::Repaired { .. } => false,
        }
    })
}

fn finish_read(state: &mut State, job: ReadJob, out: &mut Vec<Action>) {
    if matches!(job.purpose, Purpose::Checksums) {
        let known = job.parts.iter().flat_map(Part::known_checksums).collect();
        return answer_entry(job.token, Ok(Answer::Checksums(known)), out);
    }
    if let Purpose::Digest { version, zeroed, .. } = &job.purpose {
        let digest = digest(&job.parts, *zeroed);
        let found = LayerDigest { layer: job.layer, version: *version, digest };
        return answer_entry(job.token, Ok(Answer::Digest(found)), out);
    }
    // Requests count, and the store's own reads do not.
    let is_own = job.token.is_none() && !matches!(job.purpose, Purpose::Entry { .. });
    state.counters.reads += u64::from(!is_own);
    let is_packed = job.parts.iter().any(|part| matches!(part.first, Source::Packed { .. }));
    for part in job.parts.iter().filter(|part| !part.is_right) {
        let layer = state.owner(part.first).unwrap_or_default();
        part.marks().for_each(|block| _ = state.findings.account_for(layer, block));
    }
    let mut pieces = Vec::with_capacity(job.parts.len());
    let owner = |source| state.owner(source).unwrap_or_default();
    job.parts.into_iter().for_each(|part| verified(owner, part, &mut pieces));
    match job.purpose {
        Purpose::Relocation(id) => return state.hand_on(Due::RelocationRead(id, pieces)),
        Purpose::MergedLayer => return state.hand_on(Due::MergedLayerRead(job.layer, pieces)),
        Purpose::Sought => return state.hand_on(Due::SoughtRead(job.layer, pieces)),
        Purpose::OldPlaces(_) => return state.hand_on(Due::OldPlacesRead(pieces)),
        _ => {}
    }
    let bad_pieces = || pieces.iter().filter(|piece| matches!(piece.content, PieceContent::Bad { .. }));
    let bad: u64 = bad_pieces().map(|piece| u64::from(piece.blocks.count())).sum();
    let bad_blocks = || StoreError::BadBlocks {
        layer: job.layer,
        blocks: bad_pieces().flat_map(|piece| piece.blocks.iter()).collect(),
    };
    state.counters.bad_blocks += bad;
    if bad > 0 {
        state.note_bad_pieces(&pieces);
        if matches!(job.purpose, Purpose::Scrub | Purpose::Check) {
            state.await_repair();
        }
    }
    if is_own {
        state.report_bad_blocks(job.layer, &pieces, out);
    }
    let result = match job.purpose {
        Purpose::Scrub => return state.hand_on(Due::SegmentScrubbed),
        Purpose::Check => return,
        Purpose::Capture { .. } if is_own && bad > 0 && !pieces.iter().any(is_out_of_reach) => {
            return state.hand_on(Due::CapturedBadBlock);
        }
        Purpose::Capture { version, zeroed, .. } if is_own => {
            let content = match captured(version, zeroed, false, pieces) {
                Answer::Captured(content) if bad == 0 => Some(Box::new(content)),
                _ => None,
            };
            return state.hand_on(Due::Captured(content));
        }
        Purpose::Read => Ok(Answer::Read(pieces)),
        Purpose::Capture { salvages: true, .. } if pieces.iter().any(is_out_of_reach) => Err(bad_blocks()),
        Purpose::Capture { salvages: false, .. } if bad > 0 => Err(bad_blocks()),
        Purpose::Entry { .. } if bad > 0 => Err(StoreError::BadEntry),
        Purpose::Capture { version, zeroed, .. } => Ok(captured(version, zeroed, is_packed, pieces)),
        Purpose::Checksums
        | Purpose::Digest { .. }
        | Purpose::Relocation(_)
        | Purpose::Sought
        | Purpose::MergedLayer
        | Purpose::OldPlaces(_) => unreachable!("answered above"),
        Purpose::Entry { pg, version } => {
            let log = state.log.groups().get(&pg).and_then(|pg| pg.log.get(&version.seq));
            let mut entry = match log.filter(|log| log.entry.version == version) {
                Some(log) => log.entry.clone(),
                None => return answer_entry(job.token, Err(StoreError::NotFound), out),
            };
            entry.attach(join(pieces));
            if job.token.is_none() {
                state.log.add_again(entry);
                return;
            }
            Ok(Answer::Entry(entry))
        }
    };
    answer_entry(job.token, result, out);
}

fn answer_entry(token: Option<Token>, result: Result<Answer, StoreError>, out: &mut Vec<Action>) {
    if let Some(token) = token {
        out.push(Action::Done { token, result });
    }
}

/// The data of pieces in one buffer; without a copy if it is one piece.
fn join(pieces: Vec<Piece>) -> Bytes {
    let mut data = pieces.into_iter().filter_map(|piece| match piece.content {
        PieceContent::Data { bytes, .. } => Some(bytes),
        PieceContent::Zeros | PieceContent::Coded { .. } | PieceContent::Bad { .. } => None,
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
