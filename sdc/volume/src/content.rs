//! A volume's content as its users see it: as it is stored, or decrypted here.
//!
//! An encrypted volume is read and written in whole blocks. A partial write is a read-modify-write, so it waits for earlier
//! changes to these blocks, and later ones wait for it. A cancelled change may still take effect, so a read-modify-write waits
//! for that too before it reads.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::{Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use sdc_client::cipher::{HEADER_BYTES, HeaderError, VolumeCipher};
use sdc_client::io::IoError;
use sdc_client::limits::{IO_BYTES_MAX, STATUS_BYTES_MAX};
use sdc_client::runtime::Volume;
use sds_api::buf::AlignedBuf;
use tokio::sync::Notify;

use crate::BLOCK;

/// Bytes that are encrypted before others have their turn on the thread.
const STEP: usize = 1 << 20;
/// What a part of a block is zeroed with.
static ZEROS: [u8; BLOCK as usize] = [0; BLOCK as usize];

/// Why an encrypted volume cannot be used here.
#[derive(Debug, thiserror::Error)]
pub enum UnlockError {
    /// Not with this key, or not at all.
    #[error(transparent)]
    Header(#[from] HeaderError),
    /// Nobody has encrypted it, and this client may not write.
    #[error("the encrypted volume is new: map it read-write once to initialise it")]
    Blank,
    /// Without room for anything.
    #[error("the volume is too small to be encrypted")]
    TooSmall,
    /// It cannot be read.
    #[error(transparent)]
    Io(#[from] IoError),
}

/// See the module.
pub struct Content {
    volume: Volume,
    sealed: Option<Sealed>,
}

struct Sealed {
    cipher: VolumeCipher,
    changes: Changes,
}

impl Content {
    /// A volume that is stored as its users write it.
    pub fn plain(volume: Volume) -> Self {
        Self { volume, sealed: None }
    }

    /// A volume that is encrypted under these keys. A blank one becomes such here.
    pub async fn encrypted(volume: Volume, cipher: VolumeCipher) -> Result<Self, UnlockError> {
        if volume.size_bytes() <= HEADER_BYTES {
            return Err(UnlockError::TooSmall);
        }
        match cipher.recognise(&volume.read(0, BLOCK).await?.concat()) {
            Err(HeaderError::Blank) => begin(&volume, &cipher).await?,
            recognised => recognised?,
        }
        Ok(Self { volume, sealed: Some(Sealed { cipher, changes: Changes::default() }) })
    }

    /// The volume behind it.
    pub fn volume(&self) -> &Volume {
        &self.volume
    }

    /// Bytes that users have.
    pub fn size_bytes(&self) -> u64 {
        self.volume.size_bytes() - self.hidden_bytes()
    }

    pub(crate) fn is_encrypted(&self) -> bool {
        self.sealed.is_some()
    }

    fn hidden_bytes(&self) -> u64 {
        if self.sealed.is_some() { HEADER_BYTES } else { 0 }
    }

    /// Reads; pieces that follow each other.
    pub async fn read(&self, offset: u64, length: u64) -> Result<Vec<Bytes>, IoError> {
        let Some(sealed) = &self.sealed else { return self.volume.read(offset, length).await };
        let whole = whole(offset, length);
        let mut data = self.decrypted(sealed, &whole).await?.freeze();
        let first = (offset - whole.start) as usize;
        data = data.slice(first..first + length as usize);
        Ok(vec![data])
    }

    /// Writes; durable when it returns.
    pub async fn write(&self, offset: u64, data: Bytes) -> Result<(), IoError> {
        let Some(sealed) = &self.sealed else { return self.volume.write(offset, data).await };
        let (length, whole) = (data.len() as u64, whole(offset, data.len() as u64));
        let change = sealed.changes.begin(whole.clone(), whole != (offset..offset + length)).await;
        // A request of the greatest length that is not aligned touches a block more than fits.
        let first = data.len().min(IO_BYTES_MAX - (offset % BLOCK) as usize);
        self.store(sealed, offset, &data[..first]).await?;
        if first < data.len() {
            self.store(sealed, offset + first as u64, &data[first..]).await?;
        }
        change.end();
        Ok(())
    }

    /// Makes bytes read as zeros, and gives back the space of whole blocks.
    pub async fn zero(&self, offset: u64, length: u64) -> Result<(), IoError> {
        let Some(sealed) = &self.sealed else { return self.volume.zero(offset, length).await };
        let (end, whole) = (offset + length, whole(offset, length));
        let inner = offset.next_multiple_of(BLOCK)..end / BLOCK * BLOCK;
        let change = sealed.changes.begin(whole.clone(), whole != (offset..end)).await;
        if inner.start > inner.end {
            self.store(sealed, offset, &ZEROS[..length as usize]).await?;
        } else {
            if offset < inner.start {
                self.store(sealed, offset, &ZEROS[..(inner.start - offset) as usize]).await?;
            }
            if inner.end < end {
                self.store(sealed, inner.end, &ZEROS[..(end - inner.end) as usize]).await?;
            }
            if !inner.is_empty() {
                self.volume.zero(inner.start + HEADER_BYTES, inner.end - inner.start).await?;
            }
        }
        change.end();
        Ok(())
    }

    /// Encrypts and writes, within a change that has begun. What is beside it in its blocks is read first.
    async fn store(&self, sealed: &Sealed, offset: u64, data: &[u8]) -> Result<(), IoError> {
        let whole = whole(offset, data.len() as u64);
        let mut blocks = if whole == (offset..offset + data.len() as u64) {
            AlignedBuf::to_fill(data.len())
        } else {
            if sealed.changes.takes_doubt() {
                self.volume.flush().await?;
            }
            self.decrypted(sealed, &whole).await?
        };
        let first = (offset - whole.start) as usize;
        blocks[first..first + data.len()].copy_from_slice(data);
        for (number, step) in (whole.start / BLOCK..).step_by(STEP / BLOCK as usize).zip(blocks.chunks_mut(STEP)) {
            sealed.cipher.encrypt(number, step);
            if step.len() == STEP {
                tokio::task::yield_now().await;
            }
        }
        self.volume.write(whole.start + HEADER_BYTES, blocks.freeze()).await
    }

    /// For each block that the range touches: does it hold data?
    pub async fn status(&self, offset: u64, length: u64) -> Result<Vec<bool>, IoError> {
        self.volume.status(offset + self.hidden_bytes(), length).await
    }

    /// For each block that the range touches: may it differ from that of the other volume?
    pub async fn differences(&self, other: &Self, offset: u64, length: u64) -> Result<Vec<bool>, IoError> {
        self.volume.differences(other.volume.id(), offset + self.hidden_bytes(), length).await
    }

    /// Returns when every change that was submitted before has been answered.
    pub async fn flush(&self) -> Result<(), IoError> {
        self.volume.flush().await
    }

    async fn decrypted(&self, sealed: &Sealed, whole: &Range<u64>) -> Result<AlignedBuf, IoError> {
        let length = whole.end - whole.start;
        // Aligning a read of the maximum size can push it over the limit, so it may take two reads.
        let (first, rest) = (length.min(IO_BYTES_MAX as u64), length.saturating_sub(IO_BYTES_MAX as u64));
        let mut pieces = self.volume.read(whole.start + HEADER_BYTES, first).await?;
        if rest > 0 {
            pieces.extend(self.volume.read(whole.start + first + HEADER_BYTES, rest).await?);
        }
        let mut blocks = AlignedBuf::zeroed(length as usize);
        let mut at = 0;
        for piece in pieces {
            blocks[at..at + piece.len()].copy_from_slice(&piece);
            at += piece.len();
        }
        for (number, step) in (whole.start / BLOCK..).step_by(STEP / BLOCK as usize).zip(blocks.chunks_mut(STEP)) {
            sealed.cipher.decrypt(number, step);
            if step.len() == STEP {
                tokio::task::yield_now().await;
            }
        }
        Ok(blocks)
    }
}

/// Makes a blank volume an encrypted one. Two clients with one key that do so at once write the same.
async fn begin(volume: &Volume, cipher: &VolumeCipher) -> Result<(), UnlockError> {
    let holds_data = volume.status(0, volume.size_bytes().min(STATUS_BYTES_MAX)).await?.contains(&true);
    if holds_data {
        return Err(HeaderError::Plain.into());
    }
    match volume.write(0, Bytes::copy_from_slice(&cipher.header())).await {
        Err(IoError::ReadOnly) => return Err(UnlockError::Blank),
        written => written?,
    }
    Ok(cipher.recognise(&volume.read(0, BLOCK).await?.concat())?)
}

/// The blocks that a range touches, as bytes.
fn whole(offset: u64, length: u64) -> Range<u64> {
    offset / BLOCK * BLOCK..(offset + length).next_multiple_of(BLOCK)
}

/// Changes under way, in the order of their calls.
#[derive(Debug, Default)]
struct Changes {
    state: Mutex<Underway>,
    ended: Notify,
}

#[derive(Debug, Default)]
struct Underway {
    next: u64,
    /// Their blocks, and whether later changes wait for them here.
    all: BTreeMap<u64, (Range<u64>, bool)>,
    /// Somebody gave up waiting for a change.
    doubt: bool,
}

/// A change; dropped before its end, it may still land.
struct Change<'a> {
    changes: &'a Changes,
    number: u64,
    is_done: bool,
}

impl Changes {
    fn lock(&self) -> MutexGuard<'_, Underway> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Waits for earlier changes of these blocks if one of the two reads them first, or has waited itself: so those that
    /// waited go on in their order. The others are kept in order by the volume's session.
    async fn begin(&self, blocks: Range<u64>, reads: bool) -> Change<'_> {
        let number = {
            let mut state = self.lock();
            state.next += 1;
            let number = state.next;
            state.all.insert(number, (blocks.clone(), reads));
            number
        };
        let change = Change { changes: self, number, is_done: false };
        let is_blocked = || {
            let mut state = self.lock();
            let meets = |(other, is_waited_for): &(Range<u64>, bool)| {
                (reads || *is_waited_for) && other.start < blocks.end && blocks.start < other.end
            };
            let is_blocked = state.all.range(..number).any(|(_, other)| meets(other));
            if let Some(own) = state.all.get_mut(&number).filter(|_| is_blocked) {
                own.1 = true;
            }
            is_blocked
        };
        loop {
            let ended = self.ended.notified();
            if !is_blocked() {
                return change;
            }
            ended.await;
        }
    }

    fn takes_doubt(&self) -> bool {
        std::mem::take(&mut self.lock().doubt)
    }
}

impl Change<'_> {
    fn end(mut self) {
        self.is_done = true;
    }
}

impl Drop for Change<'_> {
    fn drop(&mut self) {
        let mut state = self.changes.lock();
        state.all.remove(&self.number);
        state.doubt |= !self.is_done;
        drop(state);
        self.changes.ended.notify_waiters();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn changes_of_parts_of_blocks_wait_for_earlier_ones_and_others_do_not() {
        let changes = Changes::default();
        let first = changes.begin(0..8192, false).await;
        let beside = changes.begin(8192..12_288, true).await;
        let same = changes.begin(4096..8192, false).await; // the session keeps whole blocks in order
        let mut part = std::pin::pin!(changes.begin(0..4096, true));
        assert!(futures_poll(part.as_mut()).await.is_none());
        let mut later = std::pin::pin!(changes.begin(0..4096, false));
        first.end();
        let Some(part) = futures_poll(part.as_mut()).await else { panic!("nothing to wait for") };
        assert!(futures_poll(later.as_mut()).await.is_none(), "it would be read over");
        assert!(!changes.takes_doubt());
        drop(part);
        assert!(changes.takes_doubt() && !changes.takes_doubt());
        assert!(futures_poll(later.as_mut()).await.is_some());
        beside.end();
        same.end();
    }

    /// One look at a future.
    async fn futures_poll<F: Future>(mut future: std::pin::Pin<&mut F>) -> Option<F::Output> {
        std::future::poll_fn(|cx| {
            std::task::Poll::Ready(match future.as_mut().poll(cx) {
                std::task::Poll::Ready(value) => Some(value),
                std::task::Poll::Pending => None,
            })
        })
        .await
    }

    #[test]
    fn the_whole_blocks_of_a_range_cover_it() {
        assert_eq!(whole(0, 4096), 0..4096);
        assert_eq!(whole(4095, 2), 0..8192);
        assert_eq!(whole(5000, 100), 4096..8192);
    }
}
