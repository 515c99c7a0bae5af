//! The list of 4 GiB of a backup: its blocks, and the patches that lie over them. `docs/internals/backup-format.md` has the bytes.

use anyhow::Context;
use blake3::{Hash, OUT_LEN};

use crate::BLOCK_BYTES;
use crate::target::{Target, ZEROS, parse_names};

/// What a patch replaces.
pub const PAGE_BYTES: usize = 4096;
/// A patch has pages of only so many neighbouring blocks, so a restore needs few patches in memory.
pub(crate) const SEGMENT_BLOCKS: usize = u32::BITS as usize;
/// A page in a patch: its block in the segment, its number in the block, and its content.
const PAGE_RECORD_BYTES: usize = 2 + PAGE_BYTES;
const PATCH_RECORD_BYTES: usize = 8;
/// The last byte of a list with patches. It makes the length odd, which that of a plain list never is.
const VERSION: u8 = 2;

/// An object with newer pages of one segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Patch {
    pub(crate) name: Hash,
    pub(crate) segment: u16,
    pub(crate) pages: u16,
    /// A bit for each block of the segment that still needs it.
    pub(crate) mask: u32,
}

impl Patch {
    pub(crate) fn covers(&self, block: usize) -> bool {
        usize::from(self.segment) == block / SEGMENT_BLOCKS && self.mask & bit_of(block) != 0
    }
}

pub(crate) fn bit_of(block: usize) -> u32 {
    1 << (block % SEGMENT_BLOCKS)
}

/// Adds pages of a block, from the page `first` on, to the content of a patch.
pub(crate) fn push_pages(patch: &mut Vec<u8>, block: usize, first: u16, pages: &[u8]) {
    for (number, page) in (first..).zip(pages.chunks(PAGE_BYTES)) {
        patch.extend([(block % SEGMENT_BLOCKS) as u8, number as u8]);
        patch.extend_from_slice(page);
    }
}

/// Copies the pages that a patch has of a block into the block's content.
pub(crate) fn apply_pages(patch: &[u8], block: usize, content: &mut [u8]) -> anyhow::Result<()> {
    for [own, number, page @ ..] in patch.as_chunks::<PAGE_RECORD_BYTES>().0 {
        if usize::from(*own) == block % SEGMENT_BLOCKS {
            let place = content.as_chunks_mut::<PAGE_BYTES>().0.get_mut(usize::from(*number));
            *place.context("a patch has a page beyond the end of the volume")? = *page;
        }
    }
    Ok(())
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct List {
    pub(crate) blocks: Vec<Hash>,
    /// The oldest first.
    pub(crate) patches: Vec<Patch>,
    /// The pages that the next backup may spend on storing patched blocks whole.
    pub(crate) credit: u16,
    /// The block at which it goes on with that.
    pub(crate) cursor: u16,
}

impl List {
    /// With as many blocks as were stored.
    pub(crate) async fn read(target: &Target, name: &Hash) -> anyhow::Result<Self> {
        if *name == ZEROS {
            return Ok(Self::default());
        }
        let unknown = || format!("{} is a list of an unknown kind: upgrade this host", Target::object(name));
        Self::parse(&target.content(name).await?).with_context(unknown)
    }

    /// The volume may have had another size. Added blocks are zeros.
    pub(crate) fn with_length(mut self, count: usize) -> Self {
        self.clear(count..self.blocks.len());
        self.blocks.resize(count, ZEROS);
        self
    }

    /// Makes these blocks zeros, and drops the patches that no other block needs.
    pub(crate) fn clear(&mut self, blocks: impl IntoIterator<Item = usize>) {
        let mut masks = vec![0; self.blocks.len().div_ceil(SEGMENT_BLOCKS)];
        for block in blocks {
            self.blocks[block] = ZEROS;
            masks[block / SEGMENT_BLOCKS] |= bit_of(block);
        }
        self.patches.iter_mut().for_each(|patch| patch.mask &= !masks[usize::from(patch.segment)]);
        self.patches.retain(|patch| patch.mask != 0);
    }

    pub(crate) fn patches_of(&self, segment: usize) -> impl Iterator<Item = &Patch> {
        self.patches.iter().filter(move |patch| usize::from(patch.segment) == segment)
    }

    /// What a restore of it writes.
    pub(crate) fn data_bytes(&self) -> u64 {
        self.blocks.iter().filter(|name| **name != ZEROS).count() as u64 * BLOCK_BYTES
    }

    /// The objects that it needs. Some may repeat.
    pub(crate) fn objects(&self) -> impl Iterator<Item = Hash> {
        let patches = self.patches.iter().map(|patch| patch.name);
        self.blocks.iter().copied().chain(patches).filter(|name| *name != ZEROS)
    }

    pub(crate) fn to_bytes(&self) -> Vec<u8> {
        let mut bytes = Vec::new();
        for name in self.blocks.iter().chain(self.patches.iter().map(|patch| &patch.name)) {
            bytes.extend_from_slice(name.as_bytes());
        }
        if self.patches.is_empty() {
            return bytes;
        }
        for patch in &self.patches {
            bytes.extend([patch.segment, patch.pages].map(u16::to_le_bytes).as_flattened());
            bytes.extend(patch.mask.to_le_bytes());
        }
        bytes.extend([self.blocks.len() as u16, self.credit, self.cursor].map(u16::to_le_bytes).as_flattened());
        bytes.push(VERSION);
        bytes
    }

    fn parse(bytes: &[u8]) -> Option<Self> {
        if bytes.len().is_multiple_of(OUT_LEN) {
            return Some(Self { blocks: parse_names(bytes), ..Self::default() });
        }
        let word = |bytes: &[u8], at: usize| u16::from_le_bytes([bytes[2 * at], bytes[2 * at + 1]]);
        let (body, trailer) = bytes.strip_suffix(&[VERSION])?.split_last_chunk::<6>()?;
        let count = usize::from(word(trailer, 0));
        let (blocks, rest) = body.split_at_checked(count * OUT_LEN)?;
        let (names, records) = rest.split_at(rest.len() / (OUT_LEN + PATCH_RECORD_BYTES) * OUT_LEN);
        let patch = |(name, record): (Hash, &[u8; PATCH_RECORD_BYTES])| {
            let mask = u32::from_le_bytes(*record.last_chunk()?);
            let patch = Patch { name, segment: word(record, 0), pages: word(record, 1), mask };
            let last = usize::from(patch.segment) * SEGMENT_BLOCKS + mask.checked_ilog2()? as usize;
            (last < count).then_some(patch)
        };
        let patches = parse_names(names).into_iter().zip(records.as_chunks().0).map(patch).collect::<Option<_>>()?;
        let list = Self { blocks: parse_names(blocks), patches, credit: word(trailer, 1), cursor: word(trailer, 2) };
        rest.len().is_multiple_of(OUT_LEN + PATCH_RECORD_BYTES).then_some(list)
    }
}

#[cfg(test)]
mod tests {
    use random::Random;

    use super::*;

    fn sample() -> List {
        let patch = Patch { name: Hash::from_bytes([2; 32]), segment: 1, pages: 3, mask: 0b101 };
        List { blocks: vec![Hash::from_bytes([1; 32]); 40], patches: vec![patch], credit: 7, cursor: 9 }
    }

    #[test]
    fn a_list_has_the_bytes_that_the_manual_describes() {
        let bytes = [&[1; 40 * 32][..], &[2; 32], &[1, 0, 3, 0, 5, 0, 0, 0], &[40, 0, 7, 0, 9, 0, 2]].concat();
        assert_eq!(sample().to_bytes(), bytes);
        assert_eq!(List::parse(&bytes), Some(sample()));
        assert_eq!(sample().with_length(32).to_bytes(), [1; 32 * 32], "without patches, it has format 1");
    }

    #[test]
    fn a_malformed_list_is_refused_or_names_only_its_own_blocks() {
        let mut random = Random(1);
        for _ in 0..random::cases(2000) {
            let mut bytes = sample().to_bytes();
            let at = bytes.len() - 1 - random.index(16);
            bytes[at] = random.below(256) as u8;
            bytes.drain(..random.index(3) * 20);
            if let Some(list) = List::parse(&bytes) {
                assert_eq!(list.with_length(0).patches, []);
            }
        }
    }
}
