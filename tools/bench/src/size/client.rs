//! A client that puts a load on one volume.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use anyhow::{Context, bail};
use mdm_api::epoch::{Nanos, RequestNumber};
use mdm_api::ids::{PgId, SdsId, VolumeId};
use mdm_api::model::Volume;
use mdm_api::placement::pg_index;
use mdm_core::State;
use random::mix;
use sds_api::block::{CHUNK_BYTES, ChunkId};
use sds_api::buf::AlignedBuf;
use sds_api::client::{ClientError, ClientOperation, ClientReply, ClientRequest, RequestIdentity};
use sds_api::client_codec::piece_checksums;

/// About as many as a disk of the reference system has. Fewer make the tests quick.
pub const GROUPS: u32 = if cfg!(test) { 4 } else { 32 };
const SMALL_BYTES: u32 = 8 << 10;
const RETRY_MS: u64 = 10;

pub fn group_of(volume: &Volume, chunk: u64) -> PgId {
    PgId { pool: volume.pool, index: pg_index(volume.vtree, chunk, GROUPS) }
}

#[derive(Clone, Copy, Default)]
pub enum Kind {
    /// The first 8 KiB of a chunk.
    #[default]
    Read,
    /// 8 KiB anywhere in a chunk.
    SmallWrite,
    LargeWrite,
    Trim,
}

#[derive(Clone, Copy, Default)]
pub struct Load {
    pub kind: Kind,
    /// It goes to so many chunks at the start of the volume.
    pub chunks: u64,
    pub is_random: bool,
    /// Requests that are still to begin.
    pub left: u64,
    pub depth: usize,
    /// From one request to the next.
    pub every_ns: u64,
}

impl Load {
    /// One request for each chunk.
    pub fn each(kind: Kind, chunks: u64) -> Self {
        Self { kind, chunks, is_random: false, left: chunks, depth: 32, every_ns: 0 }
    }

    /// Small writes without an end.
    pub fn random_writes(chunks: u64, per_second: f64) -> Self {
        let every_ns = (1e9 / per_second) as u64;
        Self { is_random: true, left: u64::MAX, every_ns, ..Self::each(Kind::SmallWrite, chunks) }
    }
}

#[derive(Clone, Copy)]
struct Pending {
    kind: Kind,
    chunk: u64,
    pg: PgId,
    number: u64,
}

/// The numbers of the requests to one group.
#[derive(Default)]
struct Numbers {
    last: u64,
    open: BTreeSet<u64>,
}

#[derive(Default)]
pub struct Client {
    volume: VolumeId,
    pub handles: BTreeMap<SdsId, u32>,
    pub answered: u64,
    load: Load,
    next_at: Nanos,
    last_tag: u64,
    numbers: [Numbers; GROUPS as usize],
    /// By tag.
    pending: BTreeMap<u64, Pending>,
    retries: VecDeque<(Nanos, u64)>,
}

impl Client {
    pub fn new(volume: VolumeId) -> Self {
        Self { volume, ..Self::default() }
    }

    pub fn begin(&mut self, now: Nanos, load: Load) {
        self.load = load;
        self.next_at = now;
    }

    pub fn is_done(&self) -> bool {
        self.load.left == 0 && self.pending.is_empty()
    }

    /// When [`Self::next_request`] is due.
    pub fn deadline(&self) -> Nanos {
        let may_begin = self.load.left > 0 && self.pending.len() < self.load.depth;
        let retry = self.retries.front().map_or(Nanos::NEVER, |(at, _)| *at);
        if may_begin { retry.min(self.next_at) } else { retry }
    }

    fn new_tag(&mut self, volume: &Volume) -> u64 {
        let Load { kind, chunks, is_random, left, every_ns, .. } = self.load;
        self.load.left -= 1;
        self.next_at.0 += every_ns;
        self.last_tag += 1;
        let chunk = if is_random { mix(self.last_tag) % chunks } else { chunks - left };
        let pg = group_of(volume, chunk);
        let numbers = &mut self.numbers[pg.index as usize];
        numbers.last += 1;
        numbers.open.insert(numbers.last);
        self.pending.insert(self.last_tag, Pending { kind, chunk, pg, number: numbers.last });
        self.last_tag
    }

    pub fn next_request(&mut self, now: Nanos, state: &State) -> anyhow::Result<(SdsId, ClientRequest)> {
        let volume = state.volumes().get(&self.volume).context("the volume is gone")?;
        let is_retry_due = self.retries.front().is_some_and(|(at, _)| *at <= now);
        let retry = if is_retry_due { self.retries.pop_front() } else { None };
        let tag = retry.map_or_else(|| self.new_tag(volume), |(_, tag)| tag);
        let Pending { kind, chunk, pg, number } = self.pending[&tag];
        let oldest = self.numbers[pg.index as usize].open.first().unwrap_or(&number);
        let identity = RequestIdentity { request: RequestNumber(number), oldest_unacked: RequestNumber(*oldest) };
        let write = |length: u32| {
            let offset = mix(!tag) as u32 % CHUNK_BYTES as u32 / length * length;
            let data = AlignedBuf::zeroed(length as usize).freeze();
            ClientOperation::Write { identity, offset, checksums: piece_checksums(offset, [&data]), data }
        };
        let operation = match kind {
            Kind::Read => ClientOperation::Read { offset: 0, length: SMALL_BYTES },
            Kind::SmallWrite => write(SMALL_BYTES),
            Kind::LargeWrite => write(CHUNK_BYTES as u32),
            Kind::Trim => ClientOperation::Zero { identity, offset: 0, length: CHUNK_BYTES as u32 },
        };
        let config = state.pg(pg).context("a group is gone")?;
        let sds = config.primary.and_then(|device| state.sds_of(device)).context("a group has no primary")?.id;
        let handle = *self.handles.get(&sds).context("the volume is not open at a primary")?;
        let chunk = ChunkId { vtree: volume.vtree, index: chunk };
        Ok((sds, ClientRequest { tag, handle, pg, epoch: config.epoch, chunk, snap_seq: volume.snap_seq, operation }))
    }

    pub fn take_reply(&mut self, now: Nanos, reply: ClientReply) -> anyhow::Result<()> {
        match reply.result {
            Ok(_) => {
                let done = self.pending.remove(&reply.tag).context("a request was answered twice")?;
                self.numbers[done.pg.index as usize].open.remove(&done.number);
                self.answered += 1;
            }
            Err(ClientError::Retry | ClientError::WrongPrimary(_) | ClientError::StaleSnap(_)) => {
                self.retries.push_back((now.plus_ms(RETRY_MS), reply.tag));
            }
            Err(error) => bail!("a request has failed: {error}"),
        }
        Ok(())
    }
}
