//! Notes whether users work with a share's files. Only then does its owner need to write for its lease.

use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize};

use tokio::sync::Notify;

/// That of all connections of an owner.
#[derive(Default)]
pub(super) struct Demand {
    /// The connections with a call about files whose reply has not been delivered.
    busy_connections: AtomicUsize,
    was_used: AtomicBool,
    /// A call or a reply waits for the lease.
    pub(super) waiting: Notify,
}

impl Demand {
    /// True if a call about files is in progress, or has come since the last question.
    pub(super) fn take(&self) -> bool {
        self.was_used.swap(false, SeqCst) || self.busy_connections.load(SeqCst) > 0
    }
}

/// That of one connection, whose two directions run in one task.
///
/// Replies come in any order. So from a call about files on, it is busy until all its calls are answered.
pub(super) struct ConnectionDemand<'a> {
    all: &'a Demand,
    calls: AtomicU64,
    is_busy: AtomicBool,
}

impl<'a> ConnectionDemand<'a> {
    pub(super) fn new(all: &'a Demand) -> Self {
        Self { all, calls: AtomicU64::new(0), is_busy: AtomicBool::new(false) }
    }

    pub(super) fn is_busy(&self) -> bool {
        self.is_busy.load(SeqCst)
    }

    /// Takes each call before the server gets its last byte.
    pub(super) fn note_call(&self, is_renewal: bool) {
        self.calls.fetch_add(1, SeqCst);
        if !is_renewal && !self.is_busy.swap(true, SeqCst) {
            self.all.busy_connections.fetch_add(1, SeqCst);
            self.all.was_used.store(true, SeqCst);
        }
    }

    /// Takes the number of all replies that have passed.
    pub(super) fn note_delivered(&self, replies: u64) {
        if replies >= self.calls.load(SeqCst) {
            self.end();
        }
    }

    fn end(&self) {
        if self.is_busy.swap(false, SeqCst) {
            self.all.busy_connections.fetch_sub(1, SeqCst);
        }
    }
}

impl Drop for ConnectionDemand<'_> {
    fn drop(&mut self) {
        self.end();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_reply_to_a_later_renewal_does_not_end_the_demand_of_a_call_about_files() {
        let all = Demand::default();
        let connection = ConnectionDemand::new(&all);
        connection.note_call(true);
        assert!(!connection.is_busy() && !all.take());
        connection.note_call(false);
        connection.note_call(true);
        connection.note_delivered(2);
        assert!(connection.is_busy() && all.take() && all.take());
        connection.note_delivered(3);
        assert!(!connection.is_busy() && !all.take());
    }

    #[test]
    fn a_call_whose_connection_has_ended_counts_once() {
        let all = Demand::default();
        ConnectionDemand::new(&all).note_call(false);
        assert_eq!([all.take(), all.take()], [true, false]);
    }
}
