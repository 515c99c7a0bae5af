//! The little of ONC RPC over TCP (RFC 5531) that a relay needs: where messages end, how they begin, and two fixed messages.

const LAST_FRAGMENT: u32 = 1 << 31;
pub(super) const CALL: u32 = 0;
pub(super) const REPLY: u32 = 1;
/// Enough for the longest credentials, and the first operations of a call.
const HEAD_BYTES: usize = 768;
/// The program, its version, and the procedure.
const COMPOUND_OF_NFS_4: [u32; 3] = [100_003, 4, 1];
const GETATTR: u32 = 9;
const PUTFH: u32 = 22;
const SEQUENCE: u32 = 53;
/// The words of a SEQUENCE, with its arguments.
const SEQUENCE_WORDS: usize = 9;
/// The attributes that `statfs` asks for: the available, free and total numbers of files (21 to 23) and of bytes (42 to 44).
const SPACE_ATTRIBUTES: [u32; 2] = [0b111 << 21, 0b111 << (42 - 32)];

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
        let mut at = self.operations_at()? + 1;
        loop {
            match word(self.bytes, at)? {
                SEQUENCE | PUTFH | GETATTR => at = self.after_operation(at)?,
                other => return Some(other),
            }
        }
    }

    /// True for a call that only renews its client's lease, or asks how full the share is. An idle kernel sends no others.
    pub(super) fn is_renewal(&self) -> bool {
        let asks_for_space = |at: usize| {
            let allowed = |index: usize| SPACE_ATTRIBUTES.get(index).copied().unwrap_or(0);
            let is_allowed = |index| word(self.bytes, at + 2 + index).is_some_and(|bits| bits & !allowed(index) == 0);
            self.count_at(at + 1).is_some_and(|count| (0..count).all(is_allowed))
        };
        let after_harmless = |at: usize, _| {
            self.after_operation(at).filter(|_| word(self.bytes, at) != Some(GETATTR) || asks_for_space(at))
        };
        let end = || {
            let at = self.operations_at()?;
            (0..self.count_at(at)?).try_fold(at + 1, after_harmless)
        };
        (3..).zip(COMPOUND_OF_NFS_4).all(|(index, own)| word(self.bytes, index) == Some(own)) && end().is_some()
    }

    fn count_at(&self, index: usize) -> Option<usize> {
        Some(word(self.bytes, index)? as usize).filter(|count| *count < HEAD_BYTES)
    }

    fn after_opaque(&self, index: usize) -> Option<usize> {
        Some(index + 1 + self.count_at(index)?.div_ceil(4))
    }

    /// Where the number of operations is: after the credentials, the verifier, the tag and the minor version.
    fn operations_at(&self) -> Option<usize> {
        Some(self.after_opaque(self.after_opaque(self.after_opaque(7)? + 1)?)? + 1)
    }

    /// `None` for an operation that does more than prepare another one.
    fn after_operation(&self, at: usize) -> Option<usize> {
        match word(self.bytes, at)? {
            SEQUENCE => Some(at + SEQUENCE_WORDS),
            PUTFH => self.after_opaque(at + 1),
            GETATTR => Some(at + 2 + self.count_at(at + 1)?),
            _ => None,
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
    let as_root = [1, 20, 0, 0, 0, 0, 0, 0, 0];
    let operations = [0, 0, 2, PUTROOTFH, LOOKUP, 4, u32::from_be_bytes(*b"data")];
    message(&[&[1, CALL, 2][..], &COMPOUND_OF_NFS_4, &as_root, &operations].concat())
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

    fn is_renewal(operations: &[&[u32]]) -> bool {
        let head = [1, CALL, 2, 100_003, 4, 1, 1, 22, 0, 0, 0, 0, 0, 0, 0, 0, 0, 1, operations.len() as u32];
        let mut found = None;
        let call = message(&[&head[..], &operations.concat()].concat());
        Scanner::new(CALL).scan(&call, |call| found = Some(call.is_renewal()));
        found.unwrap()
    }

    #[test]
    fn only_a_sequence_and_a_statfs_are_renewals() {
        let (sequence, file): (&[u32], &[u32]) = (&[53, 1, 2, 3, 4, 7, 0, 0, 0], &[22, 5, 9, 9]);
        let statfs: &[u32] = &[9, 2, 0x00e0_0000, 0x1c00];
        assert!(is_renewal(&[sequence]) && is_renewal(&[sequence, file, statfs]));
        let (size, mode, third_word) = ([9, 1, 1 << 4], [9, 2, 0x00e0_0000, 0x1c02], [9, 3, 0, 0, 1]);
        let (read, cut_short) = ([25, 0, 0, 0, 0, 0, 0, 4096], [9, 2, 0]);
        for other in [&size[..], &mode, &third_word, &read, &cut_short, &[]] {
            assert!(
                !is_renewal(&[sequence, file, other]) && !is_renewal(&[sequence, file, statfs, other]),
                "{other:?}"
            );
        }
        let beyond_the_head = [vec![sequence; HEAD_BYTES / 36], vec![file, &read]].concat();
        assert!(!is_renewal(&beyond_the_head));
    }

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
            scanner.scan(&Vec::from_iter(bytes.iter().map(|index| [0, 3, 128][*index])), |call| _ = (call.main_operation(), call.is_renewal()));
            assert!(scanner.head.len() <= HEAD_BYTES && scanner.mark.len() <= 4);
        }
    }
}
