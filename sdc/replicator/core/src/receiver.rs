//! Makes the landing volumes equal to a cut (I36).
//!
//! Always true: everything before the checkpoint is durable. Doing anything after it again does no harm, because a cut never changes.

use std::cell::{Cell, RefCell};
use std::ops::Range;

use bytes::Bytes;
use futures_util::{FutureExt, StreamExt, TryStreamExt, stream};
use mdm_api::model::KEY_LABEL;
use mdm_api::mutants::{self, Mutant};
use mdm_api::placement::CHUNK_BYTES;
use mdm_api::replication::{
    Checkpoint, CutId, LOST_BLOCKS_MAX, MemberKey, Method, Position, Progress, ReceivedVolume, TransferEvent,
};
use sdc_client::io::{IoError, IoOutput, IoRequest};
use sds_api::blockmap::BlockMap;

use crate::digests::digests;
use crate::protocol::{Answer, BlockKind, ChunkBlocks, DIGESTS_MAX, Digest, QUESTIONS_MAX, Question, READ_BLOCKS_MAX};
use crate::{BLOCK, Volumes, event_after, read};

/// The writes of one answer that run at once.
const WRITES_MAX: usize = 2;

/// The comparisons that run at once. Each reads up to 16 MiB at both sides.
const COMPARISONS_MAX: usize = 4;

/// How often damaged blocks are asked for.
const ATTEMPTS_MAX: usize = 3;

/// The way to the sender.
pub trait Line {
    /// It asks again over other connections until it has an answer.
    fn ask(&self, question: Question) -> impl Future<Output = Answer>;
}

#[derive(Debug, thiserror::Error)]
enum Failure {
    #[error(transparent)]
    Io(#[from] IoError),
    #[error("{0}")]
    Source(String),
    #[error("the source's answer does not fit the question")]
    Protocol,
    #[error("data is damaged again and again between the two systems: check the memory of their replicators")]
    Damaged,
    #[error("the source cannot read more than {LOST_BLOCKS_MAX} blocks: write them again there")]
    TooManyLost,
    #[error(
        "volume {0} is encrypted, and no label names its key: at the source, run `scli volume label VOLUME --key {KEY_LABEL} --value KEY`"
    )]
    NoKeyLabel(String),
}

/// One attempt to land a cut. Its owner reads the checkpoint and the progress while it runs.
#[derive(Debug)]
pub struct Receiver {
    volumes: Vec<ReceivedVolume>,
    checkpoint: RefCell<Checkpoint>,
    bytes: Cell<u64>,
}

impl Receiver {
    pub fn new(volumes: Vec<ReceivedVolume>, checkpoint: Checkpoint) -> Self {
        Self { volumes, checkpoint: checkpoint.into(), bytes: Cell::new(0) }
    }

    pub fn checkpoint(&self) -> Checkpoint {
        self.checkpoint.borrow().clone()
    }

    pub fn progress(&self) -> Progress {
        let Position { volume, is_checking, chunk } = self.checkpoint.borrow().position;
        let chunks = |own: &ReceivedVolume| own.plan.offered.size_bytes / CHUNK_BYTES;
        let work = |own: &ReceivedVolume| chunks(own) + own.plan.checked.end - own.plan.checked.start;
        let checked = self.volumes.get(volume).filter(|_| is_checking);
        let done = checked.map_or(chunk, |own| chunks(own) + chunk.saturating_sub(own.plan.checked.start));
        let done = done + self.volumes.iter().take(volume).map(work).sum::<u64>();
        Progress {
            percent: (done * 100 / self.volumes.iter().map(work).sum::<u64>().max(1)).min(99),
            bytes: self.bytes.get(),
        }
    }

    /// Returns the transfer's last event.
    pub async fn run(&self, volumes: &impl Volumes, line: &impl Line) -> TransferEvent {
        let first = self.checkpoint.borrow().position.volume;
        for (place, volume) in self.volumes.iter().enumerate().skip(first) {
            let pass = Pass { receiver: self, volumes, line, place, volume, key: volume.plan.offered.key };
            match pass.land().await {
                Ok(()) => self.checkpoint.borrow_mut().position = Position { volume: place + 1, ..Position::default() },
                Err(Failure::Io(error)) => return event_after(&error),
                Err(failure) => return TransferEvent::Failed(failure.to_string()),
            }
        }
        TransferEvent::Landed(self.checkpoint())
    }
}

/// The work for one volume.
struct Pass<'a, V, L> {
    receiver: &'a Receiver,
    volumes: &'a V,
    line: &'a L,
    place: usize,
    volume: &'a ReceivedVolume,
    key: MemberKey,
}

impl<V: Volumes, L: Line> Pass<'_, V, L> {
    fn position(&self) -> Position {
        self.receiver.checkpoint.borrow().position
    }

    fn advance_to(&self, chunk: u64) {
        self.receiver.checkpoint.borrow_mut().position.chunk = chunk;
    }

    fn chunks(&self) -> u64 {
        self.volume.plan.offered.size_bytes / CHUNK_BYTES
    }

    async fn land(&self) -> Result<(), Failure> {
        let plan = &self.volume.plan;
        if !self.position().is_checking {
            match plan.method {
                Method::Differences(base) => self.copy(Some(base)).await?,
                Method::Everything => self.copy(None).await?,
                Method::Digests => {}
            }
            self.compare(self.position().chunk..self.chunks()).await?;
            self.fetch_lost().await?;
            self.zero_rest().await?;
            let position = Position { volume: self.place, is_checking: true, chunk: plan.checked.start };
            self.receiver.checkpoint.borrow_mut().position = position;
        }
        self.compare(self.position().chunk..plan.checked.end).await?;
        self.check_key_label().await
    }

    async fn ask(&self, question: Question) -> Result<Answer, Failure> {
        match self.line.ask(question).await {
            Answer::Failed(reason) => Err(Failure::Source(reason)),
            answer => Ok(answer),
        }
    }

    /// Stops early if the source has lost the base. The rest is then compared.
    async fn copy(&self, base: Option<CutId>) -> Result<(), Failure> {
        while self.position().chunk < self.chunks() {
            let first = self.position().chunk;
            let (chunks, end) = match self.ask(Question::List { key: self.key, base, chunk: first }).await? {
                Answer::List { chunks, end } => (chunks, end),
                Answer::NoBase => return Ok(()),
                _ => return Err(Failure::Protocol),
            };
            let is_ordered = chunks.is_sorted_by(|one, next| one.0 < next.0)
                && chunks.iter().all(|own| (first..end).contains(&own.0));
            if !is_ordered || !(first + 1..=self.chunks()).contains(&end) {
                return Err(Failure::Protocol);
            }
            let fetch = |piece| async move { self.fetch(piece).await.map(|()| piece) };
            let mut fetched = stream::iter(pieces(&chunks)).map(fetch).buffered(QUESTIONS_MAX);
            while let Some(piece) = fetched.try_next().await? {
                piece.last().into_iter().for_each(|last| self.advance_to(last.0 + 1));
            }
            self.advance_to(end);
        }
        Ok(())
    }

    async fn compare(&self, chunks: Range<u64>) -> Result<(), Failure> {
        let end = chunks.end;
        let compare = |first: u64| async move {
            let chunks = first..end.min(first + DIGESTS_MAX);
            let theirs = self.ask(Question::Digests { key: self.key, chunks: chunks.clone() });
            let ours = digests(self.volumes, self.place, chunks.clone()).map(|ours| ours.map_err(Failure::Io));
            let (Answer::Digests(theirs), ours) = futures_util::future::try_join(theirs, ours).await? else {
                return Err(Failure::Protocol);
            };
            if theirs.len() != ours.len() {
                return Err(Failure::Protocol);
            }
            let pairs = chunks.clone().zip(theirs.into_iter().zip(ours));
            let differing =
                Vec::from_iter(pairs.filter(|(_, (theirs, ours))| theirs != ours || *theirs == Digest::Unreadable));
            let wrong = differing.iter().filter(|(_, (theirs, _))| *theirs != Digest::Unreadable).count() as u64;
            let fetch = |(chunk, _)| async move { self.fetch(&[ChunkBlocks::new(chunk, BlockMap::ALL)]).await };
            stream::iter(differing).map(fetch).buffered(QUESTIONS_MAX / COMPARISONS_MAX).try_collect::<()>().await?;
            Ok((chunks.end, wrong))
        };
        let mut compared = stream::iter(chunks.step_by(DIGESTS_MAX as usize)).map(compare).buffered(COMPARISONS_MAX);
        while let Some((end, wrong)) = compared.try_next().await? {
            let mut checkpoint = self.receiver.checkpoint.borrow_mut();
            checkpoint.repaired_chunks += if checkpoint.position.is_checking { wrong } else { 0 };
            checkpoint.position.chunk = end;
        }
        Ok(())
    }

    /// The blocks that the base lacks stay lost until the source can read them.
    async fn fetch_lost(&self) -> Result<(), Failure> {
        let per_chunk = CHUNK_BYTES / BLOCK;
        for blocks in self.volume.plan.lost.chunk_by(|one, next| one / per_chunk == next / per_chunk) {
            let (chunk, blocks) = (blocks[0] / per_chunk, blocks.iter().map(|block| (block % per_chunk) as u16));
            if chunk < self.chunks() {
                self.fetch(&[ChunkBlocks::new(chunk, blocks.collect())]).await?;
            }
        }
        Ok(())
    }

    /// The source may have shrunk, by a restore. What lay beyond must not return when it grows again.
    async fn zero_rest(&self) -> Result<(), Failure> {
        let mut chunk = self.chunks();
        while chunk < self.volume.size_bytes / CHUNK_BYTES {
            let listed = self.volumes.submit(self.place, IoRequest::Changed { chunk, since: None }).await?;
            let IoOutput::Changed { chunks, end } = listed else { return Err(Failure::Protocol) };
            let zero = |(chunk, _): (u64, _)| IoRequest::Zero { offset: chunk * CHUNK_BYTES, length: CHUNK_BYTES };
            self.write(chunks.into_iter().map(zero).collect()).await?;
            chunk = end;
        }
        Ok(())
    }

    /// Without the label, this system would serve ciphertext.
    async fn check_key_label(&self) -> Result<(), Failure> {
        if self.volume.plan.offered.labels.contains_key(KEY_LABEL) {
            return Ok(());
        }
        match read(self.volumes, self.place, 0, BLOCK).await {
            Ok(first) if first.starts_with(sdc_api::ENCRYPTED) => Err(Failure::NoKeyLabel(self.volume.name.clone())),
            Ok(_) | Err(IoError::Medium) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }

    /// Returns when these blocks are durable here, or are noted as lost.
    async fn fetch(&self, chunks: &[ChunkBlocks]) -> Result<(), Failure> {
        let (kinds, mut data) = self.receive(chunks).await?;
        let (mut kinds, mut requests) = (&kinds[..], Vec::new());
        for run in chunks.iter().flat_map(ChunkBlocks::runs) {
            let (own, mut offset) = (kinds.split_off(..((run.end - run.start) / BLOCK) as usize), run.start);
            for alike in own.ok_or(Failure::Protocol)?.chunk_by(|one, next| one == next) {
                let length = alike.len() as u64 * BLOCK;
                match alike[0] {
                    BlockKind::Data => requests.push(IoRequest::Write { offset, data: data.split_to(length as usize) }),
                    BlockKind::Zeros => requests.push(IoRequest::Zero { offset, length }),
                    BlockKind::Lost => self.note_lost(offset / BLOCK..(offset + length) / BLOCK)?,
                }
                offset += length;
            }
        }
        if mutants::is_on(Mutant::WholeBeforeDurable) {
            self.write(requests).now_or_never();
            return Ok(());
        }
        self.write(requests).await
    }

    async fn receive(&self, chunks: &[ChunkBlocks]) -> Result<(Vec<BlockKind>, Bytes), Failure> {
        let count = chunks.iter().map(|own| usize::from(own.blocks().count())).sum();
        for _ in 0..ATTEMPTS_MAX {
            let Answer::Blocks(blocks) = self.ask(Question::Read { key: self.key, chunks: chunks.to_vec() }).await?
            else {
                return Err(Failure::Protocol);
            };
            if let Some((kinds, data)) = blocks.unpack(count) {
                self.receiver.bytes.set(self.receiver.bytes.get() + data.len() as u64);
                return Ok((kinds, data.into()));
            }
        }
        Err(Failure::Damaged)
    }

    fn note_lost(&self, blocks: Range<u64>) -> Result<(), Failure> {
        let lost = &mut self.receiver.checkpoint.borrow_mut().lost;
        for block in blocks {
            if lost.len() == LOST_BLOCKS_MAX && !lost.contains(&(self.key, block)) {
                return Err(Failure::TooManyLost);
            }
            lost.insert((self.key, block));
        }
        Ok(())
    }

    async fn write(&self, requests: Vec<IoRequest>) -> Result<(), Failure> {
        let submit = |request| self.volumes.submit(self.place, request).map(|done| done.map(drop));
        Ok(stream::iter(requests).map(submit).buffer_unordered(WRITES_MAX).try_collect().await?)
    }
}

/// Cuts a list into questions.
fn pieces(mut chunks: &[ChunkBlocks]) -> impl Iterator<Item = &[ChunkBlocks]> {
    std::iter::from_fn(move || {
        let mut blocks = 0;
        let fits = |own: &&ChunkBlocks| {
            blocks += usize::from(own.blocks().count()).max(1);
            blocks <= READ_BLOCKS_MAX
        };
        let count = chunks.iter().take_while(fits).count();
        chunks.split_off(..count).filter(|piece| !piece.is_empty())
    })
}
