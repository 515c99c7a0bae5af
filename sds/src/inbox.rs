//! Completions from other threads for the event loop: one queue, one wake-up however much is in it.
//!
//! Completions cannot be refused and are bounded by the operations that the node has handed out; everything else comes
//! through bounded channels.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Waker};

use mdm_api::ids::DeviceId;
use sds_store::io::DiskDone;

/// Completions of one opening of one device.
pub(crate) struct Completions {
    pub(crate) device: DeviceId,
    /// Which opening: what comes late from an earlier one is passed over.
    pub(crate) opening: u64,
    pub(crate) done: Vec<DiskDone>,
}

/// The queue; cheap to clone.
#[derive(Clone, Default)]
pub(crate) struct Inbox(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    queue: Vec<Completions>,
    event_loop: Option<Waker>,
}

impl Inbox {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// From any thread; never blocks for long.
    pub(crate) fn push(&self, completions: Completions) {
        let waiting = {
            let mut state = self.lock();
            state.queue.push(completions);
            state.event_loop.take()
        };
        if let Some(event_loop) = waiting {
            event_loop.wake();
        }
    }

    /// Wakes the event loop if it waits.
    pub(crate) fn wake(&self) {
        let waiting = self.lock().event_loop.take();
        if let Some(event_loop) = waiting {
            event_loop.wake();
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.lock().queue.is_empty()
    }

    /// Moves everything to `out`, which is empty: its memory serves for what comes next.
    pub(crate) fn take(&self, out: &mut Vec<Completions>) {
        std::mem::swap(&mut self.lock().queue, out);
    }

    /// Ready if there is something.
    pub(crate) fn poll_filled(&self, cx: &Context<'_>) -> Poll<()> {
        let mut state = self.lock();
        if !state.queue.is_empty() {
            return Poll::Ready(());
        }
        state.event_loop.get_or_insert_with(|| cx.waker().clone());
        Poll::Pending
    }
}
