//! Finds zeros in data, so that they need not be stored or sent.

use std::ops::Range;

/// True if all bytes are zero. Other data is usually told apart by its first byte.
#[inline]
pub fn is_zeros(bytes: &[u8]) -> bool {
    static ZEROS: [u8; 4096] = [0; 4096];
    bytes.first().is_none_or(|first| *first == 0) && bytes.chunks(ZEROS.len()).all(|part| *part == ZEROS[..part.len()])
}

/// Neighbouring blocks that have to be written, or to be zeroed.
#[derive(Debug, PartialEq, Eq)]
pub struct Difference {
    /// Their bytes.
    pub range: Range<usize>,
    /// If false, none of the blocks has only zeros.
    pub is_zeros: bool,
}

/// The blocks in which `found` differs from `wanted`, which has the same length.
pub fn differences(wanted: &[u8], found: &[u8], block_bytes: usize) -> Vec<Difference> {
    let mut all = Vec::new();
    let blocks = wanted.chunks(block_bytes).zip(found.chunks(block_bytes));
    for (start, (wanted, found)) in (0..).step_by(block_bytes).zip(blocks) {
        if wanted == found {
            continue;
        }
        let (end, is_zeros) = (start + wanted.len(), is_zeros(wanted));
        match all.last_mut() {
            Some(Difference { range, is_zeros: was_zeros }) if range.end == start && *was_zeros == is_zeros => {
                range.end = end;
            }
            _ => all.push(Difference { range: start..end, is_zeros }),
        }
    }
    all
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn equal_blocks_are_left_out_and_zeros_are_never_written_as_data() {
        const BLOCK: usize = 8192;
        let blocks = |values: [u8; 8]| values.map(|value| [vec![0; BLOCK - 1], vec![value]].concat()).concat();
        let found = differences(&blocks([1, 2, 0, 0, 5, 6, 0, 8]), &blocks([0, 9, 9, 9, 5, 0, 0, 0]), BLOCK);
        let difference =
            |blocks: Range<usize>, is_zeros| Difference { range: blocks.start * BLOCK..blocks.end * BLOCK, is_zeros };
        assert_eq!(
            found,
            [difference(0..2, false), difference(2..4, true), difference(5..6, false), difference(7..8, false)]
        );
    }
}
