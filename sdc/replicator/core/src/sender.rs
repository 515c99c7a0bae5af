//! Answers a receiver's questions from the snapshots of a cut. It reads nothing else, whatever it is asked.

use std::ops::Range;

use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};
use mdm_api::placement::CHUNK_BYTES;
use mdm_api::replication::SentVolume;
use mdm_api::zeros::is_zeros;
use sdc_client::io::{IoError, IoOutput, IoRequest};

use crate::digests::digests;
use crate::protocol::{Answer, BlockKind, Blocks, ChunkBlocks, DIGESTS_MAX, Question, READ_BLOCKS_MAX};
use crate::{BLOCK, Volumes, read};

/// The reads of one question that run at once.
const READS_MAX: usize = 2;

/// An error ends the transfer: see [`crate::event_after`].
pub async fn answer(sent: &[SentVolume], volumes: &impl Volumes, question: Question) -> Result<Answer, IoError> {
    let (Question::List { key, .. } | Question::Read { key, .. } | Question::Digests { key, .. }) = &question;
    let Some(volume) = sent.iter().position(|own| own.key == *key) else {
        return Ok(Answer::Failed("the source's cut lacks a volume".to_owned()));
    };
    let count = sent[volume].size_bytes / CHUNK_BYTES;
    let is_readable = |chunks: &[ChunkBlocks]| {
        let blocks: usize = chunks.iter().map(|own| usize::from(own.blocks().count())).sum();
        blocks <= READ_BLOCKS_MAX && chunks.iter().all(|own| own.0 < count)
    };
    match question {
        Question::List { base, chunk, .. } if chunk < count => {
            let since = sent[volume].bases.iter().find(|(cut, _)| Some(*cut) == base).map(|(_, snapshot)| *snapshot);
            if since.is_some() != base.is_some() {
                return Ok(Answer::NoBase);
            }
            let IoOutput::Changed { chunks, end } = volumes.submit(volume, IoRequest::Changed { chunk, since }).await?
            else {
                return Err(IoError::Protocol("a request for changes gave none"));
            };
            Ok(Answer::List {
                chunks: chunks.into_iter().map(|(chunk, blocks)| ChunkBlocks::new(chunk, blocks)).collect(),
                end,
            })
        }
        Question::Read { chunks, .. } if is_readable(&chunks) => {
            blocks(volumes, volume, &chunks).await.map(Answer::Blocks)
        }
        Question::Digests { chunks, .. }
            if chunks.start < chunks.end && chunks.end <= count && chunks.end - chunks.start <= DIGESTS_MAX =>
        {
            digests(volumes, volume, chunks).await.map(Answer::Digests)
        }
        _ => Ok(Answer::Failed("the source was asked for data outside its cut".to_owned())),
    }
}

async fn blocks(volumes: &impl Volumes, volume: usize, chunks: &[ChunkBlocks]) -> Result<Blocks, IoError> {
    let runs = stream::iter(chunks.iter().flat_map(ChunkBlocks::runs));
    let mut runs = runs.map(|run| read_run(volumes, volume, run)).buffered(READS_MAX);
    let (mut kinds, mut data, mut checksum) = (Vec::new(), Vec::new(), 0);
    while let Some(blocks) = runs.try_next().await? {
        for block in blocks {
            kinds.push(match block {
                None => BlockKind::Lost,
                Some(block) if is_zeros(&block) => BlockKind::Zeros,
                Some(block) => {
                    checksum = crc32c::crc32c_append(checksum, &block);
                    data.extend_from_slice(&block);
                    BlockKind::Data
                }
            });
        }
    }
    Ok(Blocks::pack(&kinds, data, checksum))
}

/// Each block of a run; `None` if it has no good copy.
async fn read_run(volumes: &impl Volumes, volume: usize, run: Range<u64>) -> Result<Vec<Option<Bytes>>, IoError> {
    let size = BLOCK as usize;
    match read(volumes, volume, run.start, run.end - run.start).await {
        Ok(data) => return Ok((0..data.len()).step_by(size).map(|at| Some(data.slice(at..at + size))).collect()),
        Err(IoError::Medium) => {}
        Err(error) => return Err(error),
    }
    let mut blocks = Vec::new();
    for offset in run.step_by(size) {
        blocks.push(match read(volumes, volume, offset, BLOCK).await {
            Err(IoError::Medium) => None,
            other => Some(other?),
        });
    }
    Ok(blocks)
}
