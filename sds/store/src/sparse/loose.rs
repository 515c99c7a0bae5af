//! The addresses of a layer's loose blocks, in memory and on the device.

use bytes::BufMut;
use sds_api::block::{AU_BLOCKS, CHUNK_AUS};
use sds_api::blockmap::BlockMap;
use sds_api::merge::SPARSE_BLOCKS_MAX;

use crate::journal::record::NO_AU;
use crate::layer::{BlockChecksums, bits};
use crate::layout::Geometry;

/// Bytes of an address in the journal.
pub(crate) const ADDRESS_BYTES: usize = 5;

/// A block of the data area.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(C, packed)]
pub(crate) struct Address {
    pub(crate) unit: u32,
    pub(crate) index: u8,
}

impl Address {
    /// The place of a chunk's block in the unit of its segment.
    pub(crate) fn in_own_unit(unit: u32, block: u16) -> Self {
        Self { unit, index: (block % AU_BLOCKS) as u8 }
    }

    pub(crate) fn offset(self, geometry: &Geometry) -> u64 {
        geometry.au_block(self.unit, self.index.into())
    }
}

pub(crate) fn segment_of(block: u16) -> usize {
    usize::from(block / AU_BLOCKS)
}

/// True if the segment of a layer with these blocks needs no unit of its own.
pub(crate) fn may_be_loose(present: &BlockMap, cold: &BlockMap, segment: usize) -> bool {
    present.in_segment(segment).count() <= SPARSE_BLOCKS_MAX && !cold.touches_au(segment)
}

/// The loose blocks of a layer, in ascending order.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LooseBlocks(Vec<(u8, Address)>);

impl LooseBlocks {
    pub(crate) const NONE: &Self = &Self(Vec::new());

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn len(&self) -> usize {
        self.0.len()
    }

    pub(crate) fn memory_bytes(&self) -> usize {
        self.0.capacity() * size_of::<(u8, Address)>()
    }

    fn position(&self, block: u16) -> Result<usize, usize> {
        self.0.binary_search_by_key(&block, |(own, _)| u16::from(*own))
    }

    pub(crate) fn get(&self, block: u16) -> Option<Address> {
        self.position(block).ok().map(|at| self.0[at].1)
    }

    /// The address of any plain block of a layer with these units.
    pub(crate) fn address(&self, aus: &[u32; CHUNK_AUS], block: u16) -> Option<Address> {
        match aus[segment_of(block)] {
            NO_AU => self.get(block),
            unit => Some(Address::in_own_unit(unit, block)),
        }
    }

    pub(crate) fn insert(&mut self, block: u16, address: Address) {
        match self.position(block) {
            Ok(at) => self.0[at].1 = address,
            Err(at) => self.0.insert(at, (block as u8, address)),
        }
    }

    /// Removes the blocks that are gone, and returns their addresses.
    pub(crate) fn remove_if(&mut self, is_gone: impl Fn(u16) -> bool) -> impl Iterator<Item = Address> {
        self.0.extract_if(.., move |(block, _)| is_gone((*block).into())).map(|(_, address)| address)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (u16, Address)> {
        self.0.iter().map(|(block, address)| ((*block).into(), *address))
    }

    pub(crate) fn addresses(&self) -> impl Iterator<Item = Address> {
        self.0.iter().map(|(_, address)| *address)
    }

    /// A record has no field for addresses. Their units take the checksum fields of the segment's absent blocks, and
    /// their indexes take the field of its unit. Returns the loose segments, one bit each.
    pub(crate) fn write_to_record(
        &self,
        present: &BlockMap,
        aus: &mut [u32; CHUNK_AUS],
        sums: &mut BlockChecksums,
    ) -> u16 {
        let absent = BlockMap::ALL.difference(*present);
        let mut segments = 0;
        for blocks in self.by_segment() {
            assert!(blocks.len() <= SPARSE_BLOCKS_MAX.into(), "a denser segment has a unit");
            let segment = segment_of(blocks[0].0.into());
            segments |= 1 << segment;
            aus[segment] = blocks.iter().rev().fold(0, |indexes, (_, address)| indexes << 4 | u32::from(address.index));
            for (field, (_, address)) in absent.in_segment(segment).iter().zip(blocks) {
                sums[usize::from(field)] = address.unit;
            }
        }
        segments
    }

    /// The reverse. `field` reads the checksum field of a block.
    pub(crate) fn take_from_record(
        segments: u16,
        present: &BlockMap,
        aus: &mut [u32; CHUNK_AUS],
        field: impl Fn(u16) -> u32,
    ) -> Self {
        let absent = BlockMap::ALL.difference(*present);
        let count = bits(segments).map(|segment| usize::from(present.in_segment(segment).count())).sum();
        let mut loose = Self(Vec::with_capacity(count));
        for segment in bits(segments) {
            let mut indexes = std::mem::replace(&mut aus[segment], NO_AU);
            for (block, absent) in present.in_segment(segment).iter().zip(absent.in_segment(segment).iter()) {
                loose.0.push((block as u8, Address { unit: field(absent), index: indexes as u8 & 15 }));
                indexes >>= 4;
            }
        }
        loose
    }

    /// Clears the checksum fields that hold its units.
    pub(crate) fn clear_fields(&self, present: &BlockMap, sums: &mut BlockChecksums) {
        let absent = BlockMap::ALL.difference(*present);
        for blocks in self.by_segment() {
            let fields = absent.in_segment(segment_of(blocks[0].0.into()));
            fields.iter().take(blocks.len()).for_each(|field| sums[usize::from(field)] = 0);
        }
    }

    fn by_segment(&self) -> impl Iterator<Item = &[(u8, Address)]> {
        self.0.chunk_by(|one, next| segment_of(one.0.into()) == segment_of(next.0.into()))
    }

    /// For the journal.
    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        for address in self.addresses() {
            out.put_u32_le(address.unit);
            out.put_u8(address.index);
        }
    }

    /// Takes an address for each plain block whose segment has no unit.
    pub(crate) fn decode(input: &mut &[u8], plain: &BlockMap, aus: &[u32; CHUNK_AUS]) -> Option<Self> {
        let take = |block: u16| {
            let [unit @ .., index]: [u8; ADDRESS_BYTES] = input.split_off(..ADDRESS_BYTES)?.try_into().ok()?;
            (u16::from(index) < AU_BLOCKS).then_some((block as u8, Address { unit: u32::from_le_bytes(unit), index }))
        };
        plain.iter().filter(|block| aus[segment_of(*block)] == NO_AU).map(take).collect::<Option<_>>().map(Self)
    }

    /// True if each plain block of such a layer has exactly one place, and each unit has a block.
    pub(crate) fn fits(&self, present: &BlockMap, plain: &BlockMap, aus: &[u32; CHUNK_AUS]) -> bool {
        let loose: BlockMap = self.iter().map(|(block, _)| block).collect();
        let cold = present.difference(*plain);
        (0..CHUNK_AUS).all(|segment| {
            let has_unit = aus[segment] != NO_AU;
            if !loose.touches_au(segment) {
                return plain.touches_au(segment) == has_unit;
            }
            !has_unit && loose.in_segment(segment) == plain.in_segment(segment) && may_be_loose(present, &cold, segment)
        })
    }
}

#[cfg(test)]
mod tests {
    use random::Random;

    use super::*;
    use crate::placement::Placement;

    #[test]
    fn addresses_survive_a_record_and_the_journal_and_change_no_checksum() {
        let mut random = Random(1);
        for _ in 0..random::cases(500) {
            let layer = Placement::random(&mut random, 0);
            let present = layer.maps.present;
            let checksums = std::array::from_fn(|block| u32::from(present.contains(block as u16)) * 7);
            let mut aus = layer.aus;
            let mut sums = checksums;
            let segments = layer.loose.write_to_record(&present, &mut aus, &mut sums);
            assert_eq!(
                LooseBlocks::take_from_record(segments, &present, &mut aus, |block| sums[usize::from(block)]),
                layer.loose
            );
            layer.loose.clear_fields(&present, &mut sums);
            assert_eq!((aus, sums), (layer.aus, checksums));
            let mut bytes = Vec::new();
            layer.loose.encode(&mut bytes);
            assert_eq!(LooseBlocks::decode(&mut &bytes[..], &layer.plain(), &aus), Some(layer.loose));
        }
    }

    #[test]
    fn a_record_that_calls_a_dense_segment_loose_does_not_fit() {
        for count in 1..=AU_BLOCKS {
            let present: BlockMap = (0..count).collect();
            let mut aus = [NO_AU; CHUNK_AUS];
            let loose = LooseBlocks::take_from_record(1, &present, &mut aus, |_| 1);
            assert_eq!(loose.fits(&present, &present, &aus), count <= SPARSE_BLOCKS_MAX);
        }
    }
}
