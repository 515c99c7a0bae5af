//! Digests of chunks, by which two systems compare a volume without shipping it.

use std::ops::Range;

use mdm_api::placement::CHUNK_BYTES;
use mdm_api::zeros::is_zeros;
use sdc_client::io::{IoError, IoOutput, IoRequest};

use crate::protocol::Digest;
use crate::{BLOCK, Volumes, read};

/// It reads only the chunks that hold data.
pub(crate) async fn digests(volumes: &impl Volumes, volume: usize, chunks: Range<u64>) -> Result<Vec<Digest>, IoError> {
    let (offset, length) = (chunks.start * CHUNK_BYTES, (chunks.end - chunks.start) * CHUNK_BYTES);
    let IoOutput::Status(blocks) = volumes.submit(volume, IoRequest::Status { offset, length, since: None }).await?
    else {
        return Err(IoError::Protocol("a status request gave no status"));
    };
    let mut digests = Vec::new();
    for (chunk, blocks) in chunks.zip(blocks.chunks((CHUNK_BYTES / BLOCK) as usize)) {
        if !blocks.contains(&true) {
            digests.push(Digest::Zeros);
            continue;
        }
        digests.push(match read(volumes, volume, chunk * CHUNK_BYTES, CHUNK_BYTES).await {
            Ok(data) if is_zeros(&data) => Digest::Zeros,
            Ok(data) => Digest::Blake3((*blake3::hash(&data).as_bytes()).into()),
            Err(IoError::Medium) => Digest::Unreadable,
            Err(error) => return Err(error),
        });
    }
    Ok(digests)
}
