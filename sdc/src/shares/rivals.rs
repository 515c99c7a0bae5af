//! Keeps two kinds of calls from being in progress at once, because NFS-Ganesha 4 can crash then.
//!
//! Linux sends FREE_STATEID and CLOSE together when a program closes a locked file. If CLOSE deletes the state of the lock
//! while the other call looks at it, that one frees it without an export (`dec_nfs4_state_ref`).

use std::collections::BTreeMap;

use tokio::sync::watch;

use super::rpc::{CALL, Head, Scanner};

/// More than a session has slots.
const IN_PROGRESS_MAX: usize = 1024;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Side {
    Closes,
    /// It names a state, and no file.
    HasNoFile,
}

/// A call that may have to wait. The server does nothing with it before it has its last byte.
pub(super) struct Rival {
    /// Where that byte is in the piece.
    pub(super) last_byte: usize,
    id: u32,
    side: Side,
}

/// Finds them in the calls of a connection.
pub(super) struct Finder(Scanner);

impl Finder {
    pub(super) fn new() -> Self {
        Self(Scanner::new(CALL))
    }

    /// Those that end in this piece. `note` gets every call that does.
    pub(super) fn find(&mut self, piece: &[u8], mut note: impl FnMut(&Head<'_>)) -> Vec<Rival> {
        const CLOSE: u32 = 4;
        const FREE_STATEID: u32 = 45;
        const TEST_STATEID: u32 = 55;
        let mut found = Vec::new();
        self.0.scan(piece, |call| {
            note(&call);
            let side = match call.main_operation() {
                Some(CLOSE) => Side::Closes,
                Some(FREE_STATEID | TEST_STATEID) => Side::HasNoFile,
                _ => return,
            };
            found.push(Rival { last_byte: piece.len() - call.bytes_after - 1, id: call.id(), side });
        });
        found
    }
}

/// Those of a connection that the server has not answered yet. They are all of one side.
#[derive(Default)]
pub(super) struct InProgress(watch::Sender<BTreeMap<u32, Side>>);

impl InProgress {
    /// Waits until the call may go to the server.
    pub(super) async fn admit(&self, call: &Rival) {
        let may_begin = |all: &BTreeMap<u32, Side>| {
            all.len() < IN_PROGRESS_MAX && all.values().next().is_none_or(|side| *side == call.side)
        };
        // The sender is in `self`, so this cannot fail.
        drop(self.0.subscribe().wait_for(may_begin).await);
        self.0.send_modify(|all| _ = all.insert(call.id, call.side));
    }

    pub(super) fn note_reply(&self, reply: &Head<'_>) {
        self.0.send_if_modified(|all| all.remove(&reply.id()).is_some());
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::super::rpc::{REPLY, failure, message};
    use super::*;

    /// As Linux sends it: with credentials, and after a SEQUENCE.
    fn call(id: u32, operations: &[u32]) -> Vec<u8> {
        let head = [id, CALL, 2, 100_003, 4, 1, 1, 22, 0, 0, 0, 0, 0, 0, 0, 0, 0, 1, 4, 53, 4, 4, 4, 4, 45, 45, 4, 4];
        message(&[&head, operations].concat())
    }

    #[test]
    fn a_close_waits_for_the_reply_to_a_free_stateid_and_other_calls_do_not() {
        let calls = [call(1, &[45, 0]), call(2, &[22, 5, 4, 4, 25, 0]), call(3, &[22, 5, 45, 45, 9, 2, 45, 45, 4, 0])];
        let stream = calls.concat();
        let [free, close] = &Finder::new().find(&stream, |_| {})[..] else { panic!("there are two rivals") };
        assert_eq!([free.last_byte, close.last_byte], [calls[0].len() - 1, stream.len() - 1]);
        let in_progress = InProgress::default();
        let may_pass = |call| in_progress.admit(call).now_or_never().is_some();
        assert!(may_pass(free) && !may_pass(close));
        Scanner::new(REPLY).scan(&failure(1), |reply| in_progress.note_reply(&reply));
        assert!(may_pass(close) && !may_pass(free));
    }
}
