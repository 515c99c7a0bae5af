//! Peer frames as bytes: little-endian, fixed by [`PEER_VERSION`], every length checked before allocation.

mod coded;

use bytes::{Buf, BufMut, Bytes};
use mdm_api::epoch::{Epoch, Nanos, Revision, Seq, Term};
use mdm_api::ids::{DeviceId, PgId, ProcessIncarnation, SdsId};

use super::{
    BATCH_MESSAGES_MAX, BlocksData, CreditGrant, EncodedPeer, HISTORY_TERMS_MAX, LAYERS_PER_MESSAGE_MAX,
    LEASE_GROUPS_MAX, LeaseMessage, PEER_PAYLOAD_BYTES_MAX, PEER_VERSION, PeerBatch, PeerBody, PeerFrame, PeerMessage,
    REPLICATE_ENTRIES_MAX, ReadGrantKind, ReadGrantMessage, Tail, TermStart,
};
use crate::block::{BLOCK_BYTES, CHUNK_BLOCKS, LayerKey};
use crate::blockmap::BlockMap;
use crate::buf::AlignedBuf;
use crate::digest::{Digest, LayerDigest};
use crate::entry::{
    Entry, EntryDecodeError, get_layer, get_pg, get_range, get_u8, get_u32, get_u64, get_version, get_words, put_layer,
    put_pg, put_range, put_version, put_words,
};
use crate::merge::MergeRoom;
use crate::store::LayerContent;

/// Why bytes are not a frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PeerDecodeError {
    /// A version that this software does not know.
    #[error("peer message of version {0}; this release supports up to {PEER_VERSION}: upgrade it")]
    UnknownVersion(u8),
    /// A kind that this software does not know.
    #[error("peer message of unknown kind {0}")]
    UnknownKind(u8),
    /// A field is cut short or impossible.
    #[error(transparent)]
    Field(#[from] EntryDecodeError),
    /// A count beyond its limit.
    #[error("peer message has {0} items, more than the limit")]
    TooMany(u32),
    /// Bytes are left over after the header.
    #[error("peer message has trailing bytes")]
    Trailing,
    /// The payload is longer or shorter than the header says.
    #[error("peer message does not match its payload")]
    PayloadMismatch,
}

mod kind {
    pub(super) const ACTIVATE: u8 = 1;
    pub(super) const TAIL: u8 = 2;
    pub(super) const REFUSED: u8 = 3;
    pub(super) const ASK_STREAM: u8 = 4;
    pub(super) const FOLLOW: u8 = 5;
    pub(super) const RESET: u8 = 6;
    pub(super) const REPLICATE: u8 = 7;
    pub(super) const COPY: u8 = 8;
    pub(super) const REMOVE_LAYERS: u8 = 9;
    pub(super) const COMPLETE: u8 = 10;
    pub(super) const DURABLE: u8 = 11;
    pub(super) const LIST_CHUNKS: u8 = 12;
    pub(super) const CHUNK_VERSIONS: u8 = 13;
    pub(super) const FETCH_BLOCKS: u8 = 14;
    pub(super) const BLOCKS: u8 = 15;
    pub(super) const RELEASE: u8 = 16;
    pub(super) const PATCH: u8 = 17;
    /// As `COPY` and `PATCH`, of layers with blocks that hide older ones.
    pub(super) const COPY_OF_SNAPSHOT: u8 = 18;
    pub(super) const PATCH_OF_SNAPSHOT: u8 = 19;
    // Kind 20 is no longer used.
    pub(super) const DIGESTS: u8 = 21;
    pub(super) const ASK_KEPT: u8 = 22;
    pub(super) const FETCH_STALE: u8 = 23;
    pub(super) const REPAIRED: u8 = 24;
    pub(super) const ASK_DIGESTS: u8 = 25;
    pub(super) const ASK_ROOM: u8 = 26;
    pub(super) const ROOM: u8 = 27;
    pub(super) const CODED_COPY: u8 = 28;
    pub(super) const SHARDS: u8 = 29;
    /// Added to the kind of a `TAIL` or `DURABLE` whose grant has its own share for thick volumes, and to that of a copy or patch of a
    /// compressed layer.
    pub(super) const EXTENDED: u8 = 32;
    pub(super) const LEASE_ASK: u8 = 64;
    pub(super) const LEASE_GRANT: u8 = 65;
    pub(super) const READ_ASK: u8 = 66;
    pub(super) const READ_GRANT: u8 = 67;
    pub(super) const BATCH: u8 = 128;
}

impl PeerBody {
    /// True if it is sent with [`kind::EXTENDED`].
    #[inline]
    fn is_extended(&self) -> bool {
        match self {
            Self::Tail { tail: Tail { grant, .. }, .. } | Self::Durable { grant, .. } => grant.thick_aus != grant.aus,
            Self::Copy { copy, .. } | Self::Patch { copy, .. } => copy.is_packed,
            _ => false,
        }
    }

    fn kind(&self) -> u8 {
        match self {
            Self::Activate { .. } => kind::ACTIVATE,
            Self::Tail { .. } => kind::TAIL,
            Self::Refused { .. } => kind::REFUSED,
            Self::AskStream { .. } => kind::ASK_STREAM,
            Self::Follow { .. } => kind::FOLLOW,
            Self::Reset { .. } => kind::RESET,
            Self::Replicate { .. } => kind::REPLICATE,
            Self::Copy { copy, .. } if !copy.zeroed.is_empty() => kind::COPY_OF_SNAPSHOT,
            Self::Patch { copy, .. } if !copy.zeroed.is_empty() => kind::PATCH_OF_SNAPSHOT,
            Self::Copy { .. } => kind::COPY,
            Self::Patch { .. } => kind::PATCH,
            Self::RemoveLayers { .. } => kind::REMOVE_LAYERS,
            Self::Complete { .. } => kind::COMPLETE,
            Self::Durable { .. } => kind::DURABLE,
            Self::ListChunks { .. } => kind::LIST_CHUNKS,
            Self::ChunkVersions { .. } => kind::CHUNK_VERSIONS,
            Self::FetchBlocks { .. } => kind::FETCH_BLOCKS,
            Self::Blocks { .. } => kind::BLOCKS,
            Self::Release => kind::RELEASE,
            Self::AskDigests { .. } => kind::ASK_DIGESTS,
            Self::Digests { .. } => kind::DIGESTS,
            Self::AskKept { .. } => kind::ASK_KEPT,
            Self::FetchStale { .. } => kind::FETCH_STALE,
            Self::Repaired { .. } => kind::REPAIRED,
            Self::AskRoom { .. } => kind::ASK_ROOM,
            Self::Room { .. } => kind::ROOM,
            Self::CodedCopy { .. } => kind::CODED_COPY,
            Self::Shards(_) => kind::SHARDS,
        }
    }
}

impl PeerFrame {
    /// As bytes.
    ///
    /// # Panics
    /// If a list is beyond its limit or a write's data does not fit its blocks: whoever builds messages keeps the limits.
    pub fn encode(&self) -> EncodedPeer {
        let mut out = EncodedPeer::default();
        self.encode_into(&mut out);
        out
    }

    /// The same into an empty buffer that is used again.
    pub fn encode_into(&self, out: &mut EncodedPeer) {
        out.header.put_u8(PEER_VERSION);
        match self {
            Self::Replica(message) => encode_message(message, out),
            Self::Lease(message) => encode_lease(message, &mut out.header),
            Self::ReadGrant(message) => encode_read_grant(message, &mut out.header),
        }
    }

    /// From bytes. All lengths are checked before anything is allocated.
    pub fn decode(header: &[u8], payload: Bytes) -> Result<Self, PeerDecodeError> {
        let mut reader = Reader::new(header, payload)?;
        let frame = match reader.u8()? {
            kind @ (kind::LEASE_ASK | kind::LEASE_GRANT) => Self::Lease(decode_lease(&mut reader, kind)?),
            kind @ (kind::READ_ASK | kind::READ_GRANT) => Self::ReadGrant(decode_read_grant(&mut reader, kind)?),
            kind => Self::Replica(decode_message(&mut reader, kind, decode_body)?),
        };
        reader.finish()?;
        Ok(frame)
    }
}

impl PeerBatch {
    /// True if this is the header of a batch, not of a [`PeerFrame`].
    pub fn has_header(header: &[u8]) -> bool {
        header.get(1) == Some(&kind::BATCH)
    }

    /// As bytes, into an empty buffer.
    ///
    /// # Panics
    /// As [`PeerFrame::encode`].
    pub fn encode_into(&self, out: &mut EncodedPeer) {
        out.header.put_slice(&[PEER_VERSION, kind::BATCH]);
        put_count(&mut out.header, self.messages.len(), BATCH_MESSAGES_MAX);
        self.messages.iter().for_each(|message| encode_message(message, out));
    }

    /// From bytes. All lengths are checked before anything is allocated.
    pub fn decode(header: &[u8], payload: Bytes) -> Result<Self, PeerDecodeError> {
        let mut reader = Reader::new(header, payload)?;
        match reader.u8()? {
            kind::BATCH => {}
            other => return Err(PeerDecodeError::UnknownKind(other)),
        }
        let count = reader.count(BATCH_MESSAGES_MAX, 64)?;
        let mut messages = Vec::with_capacity(count);
        for _ in 0..count {
            let kind = reader.u8()?;
            match kind & !kind::EXTENDED {
                kind::REPLICATE => {
                    messages.push(decode_message(&mut reader, kind, |reader, _| decode_replicate(reader))?)
                }
                kind::DURABLE => messages.push(decode_message(&mut reader, kind, |reader, _| decode_durable(reader))?),
                _ => return Err(PeerDecodeError::UnknownKind(kind)),
            }
        }
        reader.finish()?;
        Ok(Self { messages })
    }
}

fn put_count(out: &mut Vec<u8>, count: usize, limit: usize) {
    assert!(count <= limit, "a message of {count} things, more than {limit}");
    out.put_u32_le(count as u32);
}

fn put_optional_layer(out: &mut Vec<u8>, layer: Option<LayerKey>) {
    out.put_u8(u8::from(layer.is_some()));
    if let Some(layer) = layer {
        put_layer(out, layer);
    }
}

#[inline]
fn put_grant(out: &mut Vec<u8>, grant: CreditGrant) {
    put_words(out, [grant.aus, grant.journal_bytes]);
    if grant.thick_aus != grant.aus {
        out.put_u64_le(grant.thick_aus);
    }
}

fn put_room(out: &mut Vec<u8>, room: &MergeRoom) {
    out.put_u64_le(room.growth_units);
    out.put_u64_le(room.urgent_growth_units);
    out.put_u64_le(room.loan_units);
    out.put_u8(room.lacks_units.into());
    out.put_u8(room.lacks_records.into());
}

fn put_groups<T>(out: &mut Vec<u8>, groups: &[(PgId, T)], number: impl Fn(&T) -> u64) {
    put_count(out, groups.len(), LEASE_GROUPS_MAX);
    for (pg, version) in groups {
        put_pg(out, *pg);
        out.put_u64_le(number(version));
    }
}

fn encode_message(message: &PeerMessage, encoded: &mut EncodedPeer) {
    let out = &mut encoded.header;
    out.put_u8(message.body.kind() | if message.body.is_extended() { kind::EXTENDED } else { 0 });
    put_pg(out, message.pg);
    put_words(out, [message.term.0, message.from.0, message.to.0, message.incarnation.0, message.to_incarnation.0]);
    match &message.body {
        PeerBody::Activate { ask, epoch } => {
            put_words(out, [*ask, epoch.0]);
        }
        PeerBody::Tail { ask, tail } => {
            out.put_u64_le(*ask);
            encode_tail(tail, out);
        }
        PeerBody::Refused { promised, epoch } => {
            put_words(out, [promised.0, epoch.0]);
        }
        PeerBody::AskStream { stream } => out.put_u64_le(*stream),
        PeerBody::Follow { stream, after, commit } => {
            put_words(out, [*stream, after.0, commit.0]);
        }
        PeerBody::Reset { stream, through, state } => {
            out.put_u64_le(*stream);
            put_version(out, *through);
            put_count(out, state.len(), PEER_PAYLOAD_BYTES_MAX);
            encoded.payload.push(state.clone());
        }
        PeerBody::Replicate { stream, number, commit, entries } => {
            put_words(out, [*stream, *number, commit.0]);
            put_count(out, entries.len(), REPLICATE_ENTRIES_MAX);
            for entry in entries {
                entry.encode_header(out);
                if !entry.payload().is_empty() {
                    encoded.payload.push(entry.payload().clone());
                }
            }
        }
        PeerBody::Copy { stream, number, layer, copy } => {
            put_words(out, [*stream, *number]);
            put_layer(out, *layer);
            encode_copy(copy, encoded);
        }
        PeerBody::Patch { stream, number, layer, base, blocks, copy } => {
            put_words(out, [*stream, *number]);
            put_layer(out, *layer);
            put_version(out, *base);
            out.put_slice(&blocks.to_bytes());
            encode_copy(copy, encoded);
        }
        PeerBody::RemoveLayers { stream, number, layers } => {
            put_words(out, [*stream, *number]);
            put_count(out, layers.len(), LAYERS_PER_MESSAGE_MAX);
            layers.iter().for_each(|layer| put_layer(out, *layer));
        }
        PeerBody::Complete { stream, number } => {
            put_words(out, [*stream, *number]);
        }
        PeerBody::Durable { stream, through, operations, grant } => {
            put_words(out, [*stream, through.0, *operations]);
            put_grant(out, *grant);
        }
        PeerBody::ListChunks { stream, after } => {
            out.put_u64_le(*stream);
            put_optional_layer(out, *after);
        }
        PeerBody::ChunkVersions { stream, after, layers, last } => {
            out.put_u64_le(*stream);
            put_optional_layer(out, *after);
            out.put_u8(u8::from(*last));
            put_count(out, layers.len(), LAYERS_PER_MESSAGE_MAX);
            for (layer, version) in layers {
                put_layer(out, *layer);
                put_version(out, *version);
            }
        }
        PeerBody::FetchBlocks { request, layer, blocks, commit } => {
            out.put_u64_le(*request);
            put_layer(out, *layer);
            put_range(out, *blocks);
            out.put_u64_le(commit.0);
        }
        PeerBody::Blocks { request, content } => {
            out.put_u64_le(*request);
            out.put_u8(u8::from(content.is_some()));
            if let Some(content) = content {
                put_count(out, content.checksums.len(), usize::from(CHUNK_BLOCKS));
                encode_blocks(&content.checksums, &content.data, encoded);
            }
        }
        PeerBody::Release => {}
        PeerBody::CodedCopy { stream, number, layer, copy } => {
            put_words(out, [*stream, *number]);
            put_layer(out, *layer);
            coded::encode_layer(copy, encoded);
        }
        PeerBody::Shards(message) => coded::encode_message(message, encoded),
        PeerBody::AskRoom { ask } => out.put_u64_le(*ask),
        PeerBody::Room { ask, room } => {
            out.put_u64_le(*ask);
            put_room(out, room);
        }
        PeerBody::AskKept { commit, history } => {
            out.put_u64_le(commit.0);
            put_history(out, history);
        }
        PeerBody::FetchStale { request, layer, blocks } => {
            out.put_u64_le(*request);
            put_layer(out, *layer);
            put_range(out, *blocks);
        }
        PeerBody::Repaired { layer, blocks } => {
            put_layer(out, *layer);
            put_range(out, *blocks);
        }
        PeerBody::AskDigests { ask, from, through } => {
            out.put_u64_le(*ask);
            put_layer(out, *from);
            put_layer(out, *through);
        }
        PeerBody::Digests { ask, layers } => {
            out.put_u64_le(*ask);
            put_count(out, layers.len(), LAYERS_PER_MESSAGE_MAX);
            for LayerDigest { layer, version, digest } in layers {
                put_layer(out, *layer);
                put_version(out, *version);
                out.put_slice(&digest.0);
            }
        }
    }
}

fn encode_tail(tail: &Tail, out: &mut Vec<u8>) {
    put_words(out, [tail.last.0, tail.committed.0]);
    out.put_u8(u8::from(tail.complete));
    out.put_u8(u8::from(tail.suspect));
    put_grant(out, tail.grant);
    put_history(out, &tail.history);
}

fn put_history(out: &mut Vec<u8>, history: &[TermStart]) {
    put_count(out, history.len(), HISTORY_TERMS_MAX);
    for start in history {
        put_words(out, [start.term.0, start.first.0]);
    }
}

fn encode_copy(copy: &LayerContent, encoded: &mut EncodedPeer) {
    let out = &mut encoded.header;
    put_version(out, copy.version);
    out.put_slice(&copy.present.to_bytes());
    if !copy.zeroed.is_empty() {
        out.put_slice(&copy.zeroed.to_bytes());
    }
    assert_eq!(copy.checksums.len(), copy.block_count(), "one checksum for each block of a copy");
    encode_blocks(&copy.checksums, &copy.data, encoded);
}

fn encode_blocks(checksums: &[u32], data: &[Bytes], encoded: &mut EncodedPeer) {
    let bytes: usize = data.iter().map(Bytes::len).sum();
    assert_eq!(bytes, checksums.len() * BLOCK_BYTES, "as many blocks as checksums");
    checksums.iter().for_each(|sum| encoded.header.put_u32_le(*sum));
    encoded.payload.extend(data.iter().filter(|piece| !piece.is_empty()).cloned());
}

fn encode_lease(message: &LeaseMessage, out: &mut Vec<u8>) {
    match message {
        LeaseMessage::Ask { from, incarnation, sent_at, confirmed } => {
            out.put_u8(kind::LEASE_ASK);
            put_words(out, [from.0, incarnation.0, sent_at.0]);
            put_groups(out, confirmed, |term| term.0);
        }
        LeaseMessage::Grant { from, incarnation, to_incarnation, sent_at, lease_ms, exclude } => {
            out.put_u8(kind::LEASE_GRANT);
            put_words(out, [from.0, incarnation.0, to_incarnation.0, sent_at.0, *lease_ms]);
            put_groups(out, exclude, |term| term.0);
        }
    }
}

fn encode_read_grant(message: &ReadGrantMessage, out: &mut Vec<u8>) {
    match message.kind {
        ReadGrantKind::Ask => out.put_u8(kind::READ_ASK),
        ReadGrantKind::Grant { span_ms } => {
            out.put_u8(kind::READ_GRANT);
            out.put_u64_le(span_ms);
        }
    }
    put_words(out, [message.holder.0, message.sent_at.0, message.revision.0]);
    put_groups(out, &message.groups, |epoch| epoch.0);
}

/// What is left of a header and of its payload.
struct Reader<'a> {
    input: &'a [u8],
    payload: Bytes,
    /// Its length at the start.
    payload_bytes: usize,
    /// The kind of the present message has [`kind::EXTENDED`].
    is_extended: bool,
}

impl<'a> Reader<'a> {
    /// Checks the version.
    fn new(header: &'a [u8], payload: Bytes) -> Result<Self, PeerDecodeError> {
        let mut reader = Self { input: header, payload_bytes: payload.len(), payload, is_extended: false };
        match reader.u8()? {
            PEER_VERSION => Ok(reader),
            other => Err(PeerDecodeError::UnknownVersion(other)),
        }
    }

    /// Checks that nothing is left.
    fn finish(self) -> Result<(), PeerDecodeError> {
        if !self.input.is_empty() {
            return Err(PeerDecodeError::Trailing);
        }
        if !self.payload.is_empty() {
            return Err(PeerDecodeError::PayloadMismatch);
        }
        Ok(())
    }

    fn u8(&mut self) -> Result<u8, PeerDecodeError> {
        Ok(get_u8(&mut self.input)?)
    }

    fn u64(&mut self) -> Result<u64, PeerDecodeError> {
        Ok(get_u64(&mut self.input)?)
    }

    fn seq(&mut self) -> Result<Seq, PeerDecodeError> {
        Ok(Seq(self.u64()?))
    }

    fn flag(&mut self) -> Result<bool, PeerDecodeError> {
        match self.u8()? {
            0 => Ok(false),
            1 => Ok(true),
            _ => Err(EntryDecodeError::BadFlag.into()),
        }
    }

    fn layer(&mut self) -> Result<LayerKey, PeerDecodeError> {
        Ok(get_layer(&mut self.input)?)
    }

    fn optional_layer(&mut self) -> Result<Option<LayerKey>, PeerDecodeError> {
        Ok(if self.flag()? { Some(self.layer()?) } else { None })
    }

    /// A count within its limit, of things of `each` bytes that are all there.
    fn count(&mut self, limit: usize, each: usize) -> Result<usize, PeerDecodeError> {
        let count = get_u32(&mut self.input)?;
        if count as usize > limit {
            return Err(PeerDecodeError::TooMany(count));
        }
        if self.input.len() < count as usize * each {
            return Err(EntryDecodeError::Short.into());
        }
        Ok(count as usize)
    }

    fn take_payload(&mut self, length: usize) -> Result<Bytes, PeerDecodeError> {
        if self.payload.len() < length {
            return Err(PeerDecodeError::PayloadMismatch);
        }
        Ok(self.payload.split_to(length))
    }

    /// A group may keep an entry for hours. A slice of a batch would keep the payload of other groups in memory too.
    #[inline(always)]
    fn attach_payloads(&mut self, entries: &mut [Entry]) -> Result<(), PeerDecodeError> {
        let is_shared = entries.iter().map(Entry::payload_bytes).sum::<usize>() < self.payload_bytes;
        for entry in entries.iter_mut().filter(|entry| entry.payload_bytes() > 0) {
            let length = entry.payload_bytes();
            entry.attach(if is_shared { self.copy_payload(length)? } else { self.take_payload(length)? });
        }
        Ok(())
    }

    fn copy_payload(&mut self, length: usize) -> Result<Bytes, PeerDecodeError> {
        let copy = AlignedBuf::copy_of(self.payload.get(..length).ok_or(PeerDecodeError::PayloadMismatch)?);
        self.payload.advance(length);
        Ok(copy.freeze())
    }

    fn block_map(&mut self) -> Result<BlockMap, PeerDecodeError> {
        let bytes = self.input.split_first_chunk().ok_or(EntryDecodeError::Short)?;
        self.input = bytes.1;
        Ok(BlockMap::from_bytes(*bytes.0))
    }

    fn layer_digest(&mut self) -> Result<LayerDigest, PeerDecodeError> {
        let (layer, version) = (self.layer()?, get_version(&mut self.input)?);
        let (digest, rest) = self.input.split_first_chunk().ok_or(EntryDecodeError::Short)?;
        self.input = rest;
        Ok(LayerDigest { layer, version, digest: Digest(*digest) })
    }

    fn copy(&mut self, hides: bool) -> Result<LayerContent, PeerDecodeError> {
        let (version, present) = (get_version(&mut self.input)?, self.block_map()?);
        let zeroed = if hides { self.block_map()? } else { BlockMap::EMPTY };
        if present.intersects(&zeroed) || hides && zeroed.is_empty() {
            return Err(EntryDecodeError::BadRange.into());
        }
        let mut copy =
            LayerContent { version, present, zeroed, is_packed: self.is_extended, ..LayerContent::default() };
        let blocks = self.blocks(copy.block_count())?;
        (copy.checksums, copy.data) = (blocks.checksums, blocks.data);
        Ok(copy)
    }

    /// Checksums and data of `count` blocks.
    fn blocks(&mut self, count: usize) -> Result<BlocksData, PeerDecodeError> {
        if self.input.len() < 4 * count {
            return Err(EntryDecodeError::Short.into());
        }
        let mut checksums = Vec::with_capacity(count);
        for _ in 0..count {
            checksums.push(get_u32(&mut self.input)?);
        }
        let bytes = self.take_payload(count * BLOCK_BYTES)?;
        Ok(BlocksData { checksums, data: if bytes.is_empty() { vec![] } else { vec![bytes] } })
    }

    #[inline]
    fn grant(&mut self) -> Result<CreditGrant, PeerDecodeError> {
        let (aus, journal_bytes) = (self.u64()?, self.u64()?);
        Ok(CreditGrant { aus, journal_bytes, thick_aus: if self.is_extended { self.u64()? } else { aus } })
    }

    fn groups<T>(&mut self, version: impl Fn(u64) -> T) -> Result<Vec<(PgId, T)>, PeerDecodeError> {
        let count = self.count(LEASE_GROUPS_MAX, 20)?;
        (0..count).map(|_| Ok((get_pg(&mut self.input)?, version(self.u64()?)))).collect()
    }
}

/// Inlined, so that a batch decodes only its own two kinds, and in their place.
#[inline(always)]
fn decode_message<'a>(
    reader: &mut Reader<'a>,
    kind: u8,
    decode_body: impl FnOnce(&mut Reader<'a>, u8) -> Result<PeerBody, PeerDecodeError>,
) -> Result<PeerMessage, PeerDecodeError> {
    let pg = get_pg(&mut reader.input)?;
    let [term, from, to, incarnation, to_incarnation] = get_words(&mut reader.input)?;
    reader.is_extended = kind & kind::EXTENDED != 0;
    let body = match decode_body(reader, kind & !kind::EXTENDED) {
        Ok(body) if body.is_extended() == reader.is_extended => body,
        Ok(_) | Err(PeerDecodeError::UnknownKind(_)) => return Err(PeerDecodeError::UnknownKind(kind)),
        Err(error) => return Err(error),
    };
    Ok(PeerMessage {
        pg,
        term: Term(term),
        from: DeviceId(from),
        to: DeviceId(to),
        incarnation: ProcessIncarnation(incarnation),
        to_incarnation: ProcessIncarnation(to_incarnation),
        body,
    })
}

#[inline(always)]
fn decode_replicate(reader: &mut Reader<'_>) -> Result<PeerBody, PeerDecodeError> {
    let [stream, number, commit] = get_words(&mut reader.input)?;
    let count = reader.count(REPLICATE_ENTRIES_MAX, 1)?;
    let mut entries = Vec::with_capacity(count);
    for _ in 0..count {
        entries.push(Entry::decode_header(&mut reader.input)?);
    }
    reader.attach_payloads(&mut entries)?;
    Ok(PeerBody::Replicate { stream, number, commit: Seq(commit), entries })
}

#[inline(always)]
fn decode_durable(reader: &mut Reader<'_>) -> Result<PeerBody, PeerDecodeError> {
    let [stream, through, operations] = get_words(&mut reader.input)?;
    Ok(PeerBody::Durable { stream, through: Seq(through), operations, grant: reader.grant()? })
}

fn decode_body(reader: &mut Reader<'_>, kind: u8) -> Result<PeerBody, PeerDecodeError> {
    Ok(match kind {
        kind::ACTIVATE => PeerBody::Activate { ask: reader.u64()?, epoch: Epoch(reader.u64()?) },
        kind::TAIL => PeerBody::Tail { ask: reader.u64()?, tail: decode_tail(reader)? },
        kind::REFUSED => PeerBody::Refused { promised: Term(reader.u64()?), epoch: Epoch(reader.u64()?) },
        kind::ASK_STREAM => PeerBody::AskStream { stream: reader.u64()? },
        kind::FOLLOW => PeerBody::Follow { stream: reader.u64()?, after: reader.seq()?, commit: reader.seq()? },
        kind::RESET => {
            let stream = reader.u64()?;
            let through = get_version(&mut reader.input)?;
            let length = reader.count(PEER_PAYLOAD_BYTES_MAX, 0)?;
            PeerBody::Reset { stream, through, state: reader.take_payload(length)? }
        }
        kind::REPLICATE => decode_replicate(reader)?,
        kind::COPY | kind::COPY_OF_SNAPSHOT => {
            let (stream, number, layer) = (reader.u64()?, reader.u64()?, reader.layer()?);
            PeerBody::Copy { stream, number, layer, copy: reader.copy(kind == kind::COPY_OF_SNAPSHOT)? }
        }
        kind::PATCH | kind::PATCH_OF_SNAPSHOT => {
            let (stream, number, layer) = (reader.u64()?, reader.u64()?, reader.layer()?);
            let (base, blocks) = (get_version(&mut reader.input)?, reader.block_map()?);
            let copy = reader.copy(kind == kind::PATCH_OF_SNAPSHOT)?;
            PeerBody::Patch { stream, number, layer, base, blocks, copy }
        }
        kind::REMOVE_LAYERS => {
            let (stream, number) = (reader.u64()?, reader.u64()?);
            let count = reader.count(LAYERS_PER_MESSAGE_MAX, 24)?;
            let layers = (0..count).map(|_| reader.layer()).collect::<Result<_, _>>()?;
            PeerBody::RemoveLayers { stream, number, layers }
        }
        kind::COMPLETE => PeerBody::Complete { stream: reader.u64()?, number: reader.u64()? },
        kind::DURABLE => decode_durable(reader)?,
        kind::LIST_CHUNKS => PeerBody::ListChunks { stream: reader.u64()?, after: reader.optional_layer()? },
        kind::CHUNK_VERSIONS => {
            let (stream, after, last) = (reader.u64()?, reader.optional_layer()?, reader.flag()?);
            let count = reader.count(LAYERS_PER_MESSAGE_MAX, 40)?;
            let mut layers = Vec::with_capacity(count);
            for _ in 0..count {
                layers.push((reader.layer()?, get_version(&mut reader.input)?));
            }
            PeerBody::ChunkVersions { stream, after, layers, last }
        }
        kind::FETCH_BLOCKS => PeerBody::FetchBlocks {
            request: reader.u64()?,
            layer: reader.layer()?,
            blocks: get_range(&mut reader.input)?,
            commit: reader.seq()?,
        },
        kind::BLOCKS => {
            let request = reader.u64()?;
            let content = if reader.flag()? {
                let count = reader.count(usize::from(CHUNK_BLOCKS), 4)?;
                Some(reader.blocks(count)?)
            } else {
                None
            };
            PeerBody::Blocks { request, content }
        }
        kind::RELEASE => PeerBody::Release,
        kind::CODED_COPY => {
            let (stream, number, layer) = (reader.u64()?, reader.u64()?, reader.layer()?);
            PeerBody::CodedCopy { stream, number, layer, copy: Box::new(coded::decode_layer(reader)?) }
        }
        kind::SHARDS => PeerBody::Shards(Box::new(coded::decode_message(reader)?)),
        kind::ASK_ROOM => PeerBody::AskRoom { ask: reader.u64()? },
        kind::ROOM => PeerBody::Room { ask: reader.u64()?, room: decode_room(reader)? },
        kind::ASK_KEPT => PeerBody::AskKept { commit: reader.seq()?, history: decode_history(reader)? },
        kind::FETCH_STALE => PeerBody::FetchStale {
            request: reader.u64()?,
            layer: reader.layer()?,
            blocks: get_range(&mut reader.input)?,
        },
        kind::REPAIRED => PeerBody::Repaired { layer: reader.layer()?, blocks: get_range(&mut reader.input)? },
        kind::ASK_DIGESTS => {
            PeerBody::AskDigests { ask: reader.u64()?, from: reader.layer()?, through: reader.layer()? }
        }
        kind::DIGESTS => {
            let ask = reader.u64()?;
            let count = reader.count(LAYERS_PER_MESSAGE_MAX, 56)?;
            let layers = (0..count).map(|_| reader.layer_digest()).collect::<Result<_, _>>()?;
            PeerBody::Digests { ask, layers }
        }
        other => return Err(PeerDecodeError::UnknownKind(other)),
    })
}

fn decode_tail(reader: &mut Reader<'_>) -> Result<Tail, PeerDecodeError> {
    let (last, committed) = (reader.seq()?, reader.seq()?);
    let (complete, suspect) = (reader.flag()?, reader.flag()?);
    let grant = reader.grant()?;
    Ok(Tail { last, committed, history: decode_history(reader)?, complete, suspect, grant })
}

fn decode_room(reader: &mut Reader<'_>) -> Result<MergeRoom, PeerDecodeError> {
    Ok(MergeRoom {
        growth_units: reader.u64()?,
        urgent_growth_units: reader.u64()?,
        loan_units: reader.u64()?,
        lacks_units: reader.flag()?,
        lacks_records: reader.flag()?,
    })
}

fn decode_history(reader: &mut Reader<'_>) -> Result<Vec<TermStart>, PeerDecodeError> {
    let count = reader.count(HISTORY_TERMS_MAX, 16)?;
    (0..count).map(|_| Ok(TermStart { term: Term(reader.u64()?), first: reader.seq()? })).collect()
}

fn decode_lease(reader: &mut Reader<'_>, kind: u8) -> Result<LeaseMessage, PeerDecodeError> {
    let from = SdsId(reader.u64()?);
    let incarnation = ProcessIncarnation(reader.u64()?);
    Ok(if kind == kind::LEASE_ASK {
        LeaseMessage::Ask { from, incarnation, sent_at: Nanos(reader.u64()?), confirmed: reader.groups(Term)? }
    } else {
        LeaseMessage::Grant {
            from,
            incarnation,
            to_incarnation: ProcessIncarnation(reader.u64()?),
            sent_at: Nanos(reader.u64()?),
            lease_ms: reader.u64()?,
            exclude: reader.groups(Term)?,
        }
    })
}

fn decode_read_grant(reader: &mut Reader<'_>, kind: u8) -> Result<ReadGrantMessage, PeerDecodeError> {
    Ok(ReadGrantMessage {
        kind: if kind == kind::READ_ASK { ReadGrantKind::Ask } else { ReadGrantKind::Grant { span_ms: reader.u64()? } },
        holder: ProcessIncarnation(reader.u64()?),
        sent_at: Nanos(reader.u64()?),
        revision: Revision(reader.u64()?),
        groups: reader.groups(Epoch)?,
    })
}
