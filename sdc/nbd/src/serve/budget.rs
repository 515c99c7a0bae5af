//! The memory that requests in flight take, of one export and of all together.
//!
//! Always true: an export whose requests do not end keeps no more than its own part, and whatever the others keep, each
//! export has a spare share. So a pool that does not answer slows nobody but its own volumes.

use std::sync::Arc;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::limits::Limits;

/// A larger request takes all of it.
const SPARE_BYTES: u32 = 4 << 20;

/// What the connections of one export share.
#[derive(Debug)]
pub(super) struct Budget {
    /// Bytes of all exports.
    all: Arc<Semaphore>,
    /// Bytes of this one.
    own: Arc<Semaphore>,
    /// Bytes for the requests for which the others have left no room.
    spare: Arc<Semaphore>,
}

/// What a request holds until its reply is written.
#[derive(Debug)]
pub(super) struct Held {
    _own: OwnedSemaphorePermit,
    _all_or_spare: OwnedSemaphorePermit,
}

impl Budget {
    pub(super) fn new(all: Arc<Semaphore>, limits: &Limits) -> Self {
        let own = Arc::new(Semaphore::new(limits.bytes_per_export as usize));
        Self { all, own, spare: Arc::new(Semaphore::new(SPARE_BYTES as usize)) }
    }

    /// Waits until a request of so many bytes has room.
    pub(super) async fn take(&self, bytes: u32) -> Held {
        const OPEN: &str = "the semaphore is never closed";
        let own = Arc::clone(&self.own).acquire_many_owned(bytes).await.expect(OPEN);
        let all_or_spare = tokio::select! {
            biased;
            all = Arc::clone(&self.all).acquire_many_owned(bytes) => all,
            spare = Arc::clone(&self.spare).acquire_many_owned(bytes.min(SPARE_BYTES)) => spare,
        };
        Held { _own: own, _all_or_spare: all_or_spare.expect(OPEN) }
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;
    use std::task::{Context, Poll, Waker};

    use super::*;

    #[test]
    fn an_export_keeps_a_deep_queue_while_others_hold_all_memory() {
        let budget = Budget::new(Arc::new(Semaphore::new(0)), &Limits::default());
        let take = |bytes| match pin!(budget.take(bytes)).poll(&mut Context::from_waker(Waker::noop())) {
            Poll::Ready(held) => Some(held),
            Poll::Pending => None,
        };
        let depth = |bytes| Vec::from_iter(std::iter::from_fn(|| take(bytes))).len();
        assert_eq!([8 << 10, 32 << 20].map(depth), [512, 1]);
    }
}
