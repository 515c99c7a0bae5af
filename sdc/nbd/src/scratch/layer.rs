//! The sectors that were written over a disk, in memory. Pure.

use std::collections::BTreeMap;

/// What a loop device reads and writes at least.
pub(super) const SECTOR_BYTES: usize = 512;

/// Why a write was refused.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Refusal {
    Unaligned,
    Full,
}

pub(super) struct Layer {
    /// By their first bytes.
    sectors: BTreeMap<u64, Box<[u8; SECTOR_BYTES]>>,
    sectors_max: usize,
}

impl Layer {
    pub(super) fn new(bytes_max: u64) -> Self {
        Self { sectors: BTreeMap::new(), sectors_max: (bytes_max / SECTOR_BYTES as u64) as usize }
    }

    pub(super) fn write(&mut self, offset: u64, data: &[u8]) -> Result<(), Refusal> {
        let sectors = whole_sectors(offset, data.len()).ok_or(Refusal::Unaligned)?;
        let added = sectors - self.sectors.range(offset..offset + data.len() as u64).count();
        if self.sectors.len() + added > self.sectors_max {
            return Err(Refusal::Full);
        }
        let places = (offset..).step_by(SECTOR_BYTES);
        self.sectors.extend(places.zip(data.as_chunks().0.iter().copied().map(Box::new)));
        Ok(())
    }

    /// True if nothing of this range has to be read from the disk.
    pub(super) fn covers(&self, offset: u64, length: usize) -> bool {
        whole_sectors(offset, length) == Some(self.sectors.range(offset..offset + length as u64).count())
    }

    /// Copies what was written over what was read from the disk. The range has whole sectors.
    pub(super) fn apply(&self, offset: u64, into: &mut [u8]) {
        for (at, sector) in self.sectors.range(offset..offset + into.len() as u64) {
            into[(at - offset) as usize..][..SECTOR_BYTES].copy_from_slice(&sector[..]);
        }
    }
}

/// The number of sectors in a range, unless it begins or ends inside of one.
pub(super) fn whole_sectors(offset: u64, length: usize) -> Option<usize> {
    (offset.is_multiple_of(SECTOR_BYTES as u64) && length.is_multiple_of(SECTOR_BYTES)).then_some(length / SECTOR_BYTES)
}

#[cfg(test)]
mod tests {
    use random::Random;

    use super::*;

    #[test]
    fn reads_show_the_newest_write_of_each_sector_and_else_the_disk() {
        let (mut random, mut layer, mut model) = (Random(1), Layer::new(1 << 20), vec![0; 256 * SECTOR_BYTES]);
        for value in 1..60 {
            let mut range = || (random.index(248) * SECTOR_BYTES, (1 + random.index(8)) * SECTOR_BYTES);
            let ((at, length), (read_at, read_length)) = (range(), range());
            layer.write(at as u64, &vec![value; length]).unwrap();
            model[at..][..length].fill(value);
            let mut found = vec![0; read_length];
            layer.apply(read_at as u64, &mut found);
            assert_eq!(found, model[read_at..][..read_length]);
            assert_eq!(layer.covers(read_at as u64, read_length), !found.contains(&0));
        }
    }

    #[test]
    fn a_full_layer_takes_only_sectors_that_it_has() {
        let mut layer = Layer::new(1024);
        assert_eq!(layer.write(0, &[1; 1024]), Ok(()));
        assert_eq!(layer.write(512, &[2; 1024]), Err(Refusal::Full));
        assert_eq!(layer.write(512, &[2; 512]), Ok(()));
        assert_eq!(layer.write(1, &[2; 512]), Err(Refusal::Unaligned));
    }
}
