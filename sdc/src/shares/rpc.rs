//! The little of ONC RPC over TCP (RFC 5531) that a relay needs: where messages end, how they begin, and two fixed messages.

const LAST_FRAGMENT: u32 = 1 << 31;
pub(super) const CALL: u32 = 0;
pub(super) const REPLY: u32 = 1;
/// Enough for the longest credentials, and the first operations of a call.
const HEAD_BYTES: usize = 768;

/// The beginning of a message.
pub(super) struct Head<'a> {
    bytes: &'a [u8],
    /// How many bytes follow the message in the piece in which it ends.
    pub(super) bytes_after: usize,
}

impl Head<'_> {
    pub(super) fn id(&self) -> u32 {
        word(self.bytes, 0).unwrap_or_default()
    }

    /// The first operation of a COMPOUND that does more than prepare another one.
    pub(super) fn main_operation(&self) -> Option<u32> {
        const GETATTR: u32 = 9;
        const PUTFH: u32 = 22;
        const SEQUENCE: u32 = 53;
        let count_at = |index: usize| Some(word(self.bytes, index)? as usize).filter(|count| *count < HEAD_BYTES);
        let after_opaque = |index: usize| Some(index + 1 + count_at(index)?.div_ceil(4));
        // The credentials, the verifier, the tag, the minor version, and the number of operations.
        let mut at = after_opaque(after_opaque(after_opaque(7)? + 1)?)? + 2;
        loop {
            at = match word(self.bytes, at)? {
                SEQUENCE => at + 9,
                PUTFH => after_opaque(at + 1)?,
                GETATTR => at + 2 + count_at(at + 1)?,
                other => return Some(other),
            };
        }
    }

    /// True for a reply which says that the client's open files and locks are gone (RFC 8881, 8.4.2 and 8.4.3).
    pub(super) fn reports_lost_locks(&self) -> bool {
        const EXPIRED: u32 = 10_011;
        const NO_GRACE: u32 = 10_033;
        const RECLAIM_BAD: u32 = 10_034;
        const RECLAIM_CONFLICT: u32 = 10_035;
        // Four words are 0 if the call was accepted. The status of NFS follows.
        (2..6).all(|index| word(self.bytes, index) == Some(0))
            && matches!(word(self.bytes, 6), Some(EXPIRED | NO_GRACE | RECLAIM_BAD | RECLAIM_CONFLICT))
    }
}

/// Finds the messages of one kind in a stream, wherever that is cut into pieces. It keeps no data.
pub(super) struct Scanner {
    kind: u32,
    /// The header of the fragment, as far as it has come.
    mark: Vec<u8>,
    fragment_left: usize,
    /// The beginning of the message, as far as it has come.
    head: Vec<u8>,
    /// The complete messages so far.
    pub(super) count: u64,
}

impl Scanner {
    pub(super) fn new(kind: u32) -> Self {
        Self { kind, mark: Vec::new(), fragment_left: 0, head: Vec::new(), count: 0 }
    }

    /// Calls `found` for each message that ends in this piece.
    pub(super) fn scan(&mut self, mut bytes: &[u8], mut found: impl FnMut(Head<'_>)) {
        while let Some(first) = bytes.first() {
            if self.mark.len() < 4 {
                self.mark.push(*first);
                self.fragment_left = word(&self.mark, 0).map_or(0, |mark| (mark & !LAST_FRAGMENT) as usize);
                bytes = &bytes[1..];
            } else {
                let length = self.fragment_left.min(bytes.len());
                self.head.extend(&bytes[..length.min(HEAD_BYTES - self.head.len())]);
                self.fragment_left -= length;
                bytes = &bytes[length..];
            }
            if self.end_fragment().is_some_and(|mark| mark & LAST_FRAGMENT != 0) {
                if word(&self.head, 1) == Some(self.kind) {
                    self.count += 1;
                    found(Head { bytes: &self.head, bytes_after: bytes.len() });
                }
                self.head.clear();
            }
        }
    }

    /// Only counts them.
    pub(super) fn count_in(&mut self, bytes: &[u8]) {
        self.scan(bytes, |_| {});
    }

    /// The header of a fragment that has just become complete.
    fn end_fragment(&mut self) -> Option<u32> {
        word(&self.mark, 0).filter(|_| self.fragment_left == 0).inspect(|_| self.mark.clear())
    }
}

fn word(bytes: &[u8], index: usize) -> Option<u32> {
    bytes.as_chunks().0.get(index).copied().map(u32::from_be_bytes)
}

pub(super) fn message(words: &[u32]) -> Vec<u8> {
    [LAST_FRAGMENT | (4 * words.len() as u32)].iter().chain(words).flat_map(|word| word.to_be_bytes()).collect()
}

/// The reply `SYSTEM_ERR`, which even a hard mount gives to its program as an I/O error.
pub(super) fn failure(id: u32) -> Vec<u8> {
    const SYSTEM_ERR: u32 = 5;
    message(&[id, REPLY, 0, 0, 0, SYSTEM_ERR])
}

/// A call of NFS 4.0, which needs no session, that looks up the export.
pub(super) fn look_up_export() -> Vec<u8> {
    const PUTROOTFH: u32 = 24;
    const LOOKUP: u32 = 15;
    let compound_of_nfs_4 = [1, CALL, 2, 100_003, 4, 1];
    let as_root = [1, 20, 0, 0, 0, 0, 0, 0, 0];
    let operations = [0, 0, 2, PUTROOTFH, LOOKUP, 4, u32::from_be_bytes(*b"data")];
    message(&[&compound_of_nfs_4[..], &as_root, &operations].concat())
}

/// True if this reply, with its header, was accepted and has the status `NFS4_OK`.
pub(super) fn is_success(reply: &[u8]) -> bool {
    (3..8).all(|index| word(reply, index) == Some(0))
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::{any, proptest};
    use proptest::test_runner::{Config, RngSeed};

    use super::*;

    proptest! {
        #![proptest_config(Config { rng_seed: RngSeed::Fixed(1), ..Config::default() })]

        #[test]
        fn calls_are_found_however_the_stream_is_cut(
            messages in vec((any::<u32>(), CALL..=REPLY, vec(any::<u8>(), 0..40), 1..60_usize), 0..8),
            piece in 1..80_usize,
        ) {
            let mut stream = Vec::new();
            for (id, kind, body, fragment) in &messages {
                let whole = [&id.to_be_bytes()[..], &kind.to_be_bytes(), body].concat();
                for start in (0..=whole.len()).step_by(*fragment) {
                    let part = &whole[start..whole.len().min(start + fragment)];
                    let last = if part.len() < *fragment { LAST_FRAGMENT } else { 0 };
                    stream.extend((last | part.len() as u32).to_be_bytes());
                    stream.extend(part);
                }
            }
            // The server never sees a call that is not complete.
            stream.extend(&look_up_export()[..20]);
            let mut scanner = Scanner::new(CALL);
            let mut found = Vec::new();
            stream.chunks(piece).for_each(|piece| scanner.scan(piece, |head| found.push(head.id())));
            assert_eq!(found, Vec::from_iter(messages.iter().filter(|one| one.1 == CALL).map(|one| one.0)));
        }

        #[test]
        fn any_bytes_take_bounded_memory(bytes in vec(0..3_usize, 0..200)) {
            let mut scanner = Scanner::new(CALL);
            scanner.scan(&Vec::from_iter(bytes.iter().map(|index| [0, 3, 128][*index])), |call| _ = call.main_operation());
            assert!(scanner.head.len() <= HEAD_BYTES && scanner.mark.len() <= 4);
        }
    }
}
