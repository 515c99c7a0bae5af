//! The bytes of the change log, and its place on the device.

use bytes::{Buf, BufMut, Bytes};
use mdm_api::epoch::Version;
use sds_api::buf::AlignedBuf;
use sds_api::checksum::crc32c;
use sds_api::entry::{get_version, put_version};

use crate::layout::{Geometry, PAGE};
use crate::limits::PAGE_BYTES;
use crate::sparse::loose::Address;

const MAGIC: [u8; 4] = *b"ASCL";
const HEAD_BYTES: usize = 42;
const CHANGE_BYTES: usize = 30;
const CRC_AT: usize = PAGE_BYTES - 4;
/// Added to the index of a loose block.
const LOOSE: u8 = 16;
pub(crate) const CHANGES_PER_BLOCK: usize = (CRC_AT - HEAD_BYTES) / CHANGE_BYTES;

/// What a super block says of the log. Positions count its blocks since it was created.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LogRoot {
    /// The size of the ring. It takes as many pages from the end of their area. 0: the device has no log.
    pub blocks: u64,
    /// The first block that is needed.
    pub tail: u64,
    /// The next block to write.
    pub head: u64,
    /// The CRC of the block before that.
    pub last_crc: u32,
}

impl LogRoot {
    /// Where copy 0 or 1 of a block lies.
    pub fn offset(&self, geometry: &Geometry, position: u64, copy: u8) -> u64 {
        let start = geometry.page_location(geometry.page_count - self.blocks, 0);
        start + (u64::from(copy) * self.blocks + position % self.blocks) * PAGE
    }

    pub(crate) fn is_sound(&self, geometry: &Geometry) -> bool {
        let has_valid_span = self.head.checked_sub(self.tail).is_some_and(|used| used <= self.blocks);
        has_valid_span && self.blocks <= geometry.page_count / 2 && self.head < u64::MAX / 2
    }
}

/// One block of a layer has new data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Change {
    pub(crate) slot: u32,
    pub(crate) block: u8,
    pub(crate) address: Address,
    pub(crate) is_loose: bool,
    pub(crate) checksum: u32,
    pub(crate) version: Version,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct LogBlock {
    /// Of the super block that its checkpoint wrote.
    pub(crate) sequence: u64,
    /// Pages of a higher generation have its changes.
    pub(crate) generation: u64,
    pub(crate) previous_crc: u32,
    pub(crate) changes: Vec<Change>,
}

impl LogBlock {
    /// With its CRC.
    pub(crate) fn encode(&self, salt: u64, position: u64) -> (Bytes, u32) {
        let mut out = Vec::with_capacity(PAGE_BYTES);
        out.put_slice(&MAGIC);
        [salt, position, self.sequence, self.generation].into_iter().for_each(|word| out.put_u64_le(word));
        out.put_u32_le(self.previous_crc);
        out.put_u16_le(self.changes.len() as u16);
        for change in &self.changes {
            out.put_u32_le(change.slot);
            out.put_slice(&[change.block, change.address.index + LOOSE * u8::from(change.is_loose)]);
            out.put_u32_le(change.address.unit);
            out.put_u32_le(change.checksum);
            put_version(&mut out, change.version);
        }
        out.resize(CRC_AT, 0);
        let crc = crc32c(&out);
        out.put_u32_le(crc);
        (AlignedBuf::copy_of(&out).freeze(), crc)
    }

    /// With its CRC. `None` unless the bytes are a whole block of this device and position.
    pub(crate) fn decode(bytes: &[u8], salt: u64, position: u64) -> Option<(Self, u32)> {
        let (body, stored_crc) = bytes.split_at_checked(CRC_AT)?;
        let crc = crc32c(body);
        let mut input = body.strip_prefix(&MAGIC).filter(|_| stored_crc == crc.to_le_bytes())?;
        if (input.get_u64_le(), input.get_u64_le()) != (salt, position) {
            return None;
        }
        let sequence = input.get_u64_le();
        let generation = input.get_u64_le();
        let previous_crc = input.get_u32_le();
        let count = usize::from(input.get_u16_le());
        let changes =
            input.get(..count * CHANGE_BYTES)?.chunks(CHANGE_BYTES).map(decode_change).collect::<Option<_>>()?;
        Some((Self { sequence, generation, previous_crc, changes }, crc))
    }
}

fn decode_change(mut input: &[u8]) -> Option<Change> {
    let slot = input.get_u32_le();
    let block = input.get_u8();
    let place = input.get_u8();
    let address = Address { unit: input.get_u32_le(), index: place % LOOSE };
    let checksum = input.get_u32_le();
    Some(Change { slot, block, address, is_loose: place >= LOOSE, checksum, version: get_version(&mut input).ok()? })
}

#[cfg(test)]
mod tests {
    use random::Random;

    use super::*;

    #[test]
    fn a_block_is_read_only_whole_and_at_its_position_and_nonsense_does_no_harm() {
        let address = Address { unit: 70_000, index: 15 };
        let change = Change { slot: 9, block: 255, address, is_loose: true, checksum: 5, version: Version::default() };
        let block = LogBlock { sequence: 1, generation: 2, previous_crc: 3, changes: vec![change; CHANGES_PER_BLOCK] };
        let (bytes, crc) = block.encode(7, 8);
        assert_eq!(LogBlock::decode(&bytes, 7, 8), Some((block, crc)));
        assert_eq!((LogBlock::decode(&bytes, 7, 9), LogBlock::decode(&bytes, 6, 8)), (None, None));
        let mut random = Random(1);
        for _ in 0..random::cases(1000) {
            let mut bytes = bytes.to_vec();
            bytes[random.index(2 * HEAD_BYTES)] ^= 1 << random.index(8);
            assert_eq!(LogBlock::decode(&bytes, 7, 8), None);
            let crc = crc32c(&bytes[..CRC_AT]);
            bytes[CRC_AT..].copy_from_slice(&crc.to_le_bytes());
            let changes = LogBlock::decode(&bytes, 7, 8).into_iter().flat_map(|(block, _)| block.changes);
            assert!(changes.into_iter().all(|change| change.address.index < LOOSE));
        }
    }
}
