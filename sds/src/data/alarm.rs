//! Wakes the event loop when it is time.

use std::io;
use std::task::{Context, Poll, ready};

use daemon::timer::Timer;
use mdm_api::epoch::Nanos;

/// One timer for all deadlines. It is reset only for an earlier deadline: most deadlines are postponed before they are reached,
/// and one spurious wake-up costs less than setting a timer for every request.
pub(crate) struct Alarm {
    timer: Timer,
    /// What it is set for, until it has rung.
    at: Nanos,
}

impl Alarm {
    pub(crate) fn new() -> io::Result<Self> {
        Ok(Self { timer: Timer::new()?, at: Nanos::NEVER })
    }

    /// It rings at the deadline at the latest.
    pub(crate) fn set(&mut self, deadline: Nanos) -> io::Result<()> {
        if deadline < self.at {
            self.timer.set(deadline)?;
            self.at = deadline;
        }
        Ok(())
    }

    /// Ready when it is time.
    pub(crate) fn poll_rung(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.timer.poll_due(cx))?;
        self.at = Nanos::NEVER;
        Poll::Ready(Ok(()))
    }
}
