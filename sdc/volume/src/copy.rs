//! The one loop that copies blocks: for moves, backups and restores.

use std::collections::BTreeSet;
use std::iter::Peekable;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, PoisonError};

use tokio::task::JoinSet;

/// Runs the pieces of a copy, several at a time, and knows up to which byte all are finished.
///
/// Each piece comes with its first byte, in ascending order. Dropping the loop cancels the pieces that run.
pub struct CopyLoop<P: Iterator, T, E> {
    waiting: Peekable<P>,
    running: JoinSet<(u64, Result<T, E>)>,
    /// The first bytes of the pieces that run or have failed.
    unfinished: BTreeSet<u64>,
    running_max: usize,
}

impl<P, F, T, E> CopyLoop<P, T, E>
where
    P: Iterator<Item = (u64, F)>,
    F: Future<Output = Result<T, E>> + Send + 'static,
    T: Send + 'static,
    E: Send + 'static,
{
    pub fn new(pieces: P, running_max: usize) -> Self {
        Self { waiting: pieces.peekable(), running: JoinSet::new(), unfinished: BTreeSet::new(), running_max }
    }

    /// The result of the next piece that finishes, or `None` after the last one. An error is returned only when no piece runs any more.
    pub async fn next(&mut self) -> Result<Option<T>, E> {
        for (start, piece) in self.waiting.by_ref().take(self.running_max - self.running.len()) {
            self.unfinished.insert(start);
            self.running.spawn(async move { (start, piece.await) });
        }
        match self.join_next().await {
            None => Ok(None),
            Some((start, Ok(result))) => {
                self.unfinished.remove(&start);
                Ok(Some(result))
            }
            Some((_, Err(error))) => {
                while self.join_next().await.is_some() {}
                Err(error)
            }
        }
    }

    /// The first byte of the first piece that is not finished. `None` if all are.
    pub fn position(&mut self) -> Option<u64> {
        self.unfinished.first().copied().or_else(|| self.waiting.peek().map(|(start, _)| *start))
    }

    /// Runs all pieces, and keeps `done_bytes` at the position.
    pub async fn finish(mut self, done_bytes: &AtomicU64) -> Result<(), E> {
        while self.next().await?.is_some() {
            done_bytes.fetch_max(self.position().unwrap_or(0), Ordering::Relaxed);
        }
        Ok(())
    }

    async fn join_next(&mut self) -> Option<(u64, Result<T, E>)> {
        match self.running.join_next().await? {
            Ok(finished) => Some(finished),
            Err(error) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
            // The runtime is shutting down.
            Err(_) => std::future::pending().await,
        }
    }
}

/// Counters that a copy updates, and its caller reads.
#[derive(Debug, Default)]
pub struct Progress {
    /// The volume's size.
    pub all_bytes: AtomicU64,
    /// Everything below this byte is finished.
    pub done_bytes: AtomicU64,
    /// What was read of the volume, or written to it.
    pub moved_bytes: AtomicU64,
    /// What was written to a backup store, or read from it.
    pub stored_bytes: AtomicU64,
    /// What a new backup has read of its store, to see that it is there.
    pub read_back_bytes: AtomicU64,
    notes: Mutex<Vec<String>>,
}

impl Progress {
    /// Adds to one of the counters.
    pub fn add(counter: &AtomicU64, bytes: usize) {
        counter.fetch_add(bytes as u64, Ordering::Relaxed);
    }

    /// Keeps a remark for the user.
    pub fn note(&self, text: String) {
        self.notes.lock().unwrap_or_else(PoisonError::into_inner).push(text);
    }

    /// The remarks since the last call.
    pub fn notes(&self) -> Vec<String> {
        std::mem::take(&mut *self.notes.lock().unwrap_or_else(PoisonError::into_inner))
    }
}

#[cfg(test)]
mod tests {
    use tokio::sync::oneshot;

    use super::*;

    #[tokio::test]
    async fn the_position_never_passes_a_piece_that_has_not_finished() {
        let (senders, receivers): (Vec<_>, Vec<_>) = (0..4).map(|_| oneshot::channel::<u64>()).unzip();
        let [first, second, third, fourth] = senders.try_into().unwrap();
        let mut copy = CopyLoop::new((0..).step_by(10).zip(receivers), 2);
        second.send(1).unwrap();
        assert_eq!((copy.next().await, copy.position()), (Ok(Some(1)), Some(0)));
        first.send(0).unwrap();
        assert_eq!((copy.next().await, copy.position()), (Ok(Some(0)), Some(20)));
        drop(third);
        let mut failing = Box::pin(copy.next());
        tokio::select! {
            biased;
            _ = &mut failing => panic!("the fourth piece still runs"),
            () = tokio::task::yield_now() => {}
        }
        fourth.send(3).unwrap();
        assert!(failing.await.is_err());
        assert_eq!(copy.position(), Some(20));
    }
}
