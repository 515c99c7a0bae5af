//! The first phases of an opening: finding the super blocks, and choosing the one that counts.

use bytes::Bytes;

use crate::error::OpenError;
use crate::io::DiskError;
use crate::layout::{Geometry, PAGE, SUPER_AREA_BYTES, default_journal_bytes};
use crate::limits::{JOURNAL_BYTES_MAX, JOURNAL_BYTES_MIN};
use crate::mutants::StoreMutant;
use crate::open::reader::Parts;
use crate::open::{Opener, Phase};
use crate::store::Store;
use crate::superblock::{Copy, SUPER_MAGIC, SuperBlock, quorum};

/// The bytes of a read of one page. They are empty if it failed.
pub(super) fn first_page(parts: &Parts) -> Bytes {
    parts.first().and_then(|(_, bytes)| bytes.clone()).unwrap_or_default()
}

impl Opener {
    pub(super) fn take_super(&mut self, index: usize, offset: u64, parts: &Parts) {
        let page = first_page(parts);
        // The last one's place is known for certain only the second time: the device may have grown.
        let is_certain = index == 0 || matches!(self.phase, Phase::InnerSupers(_));
        self.blank_copies += u64::from(is_certain && !page.is_empty() && page.iter().all(|byte| *byte == 0));
        let resembles_one = page.starts_with(&SUPER_MAGIC) || page.is_empty();
        self.is_damaged |= resembles_one;
        self.copies[index] = SuperBlock::decode(&page);
        if matches!(self.copies[index], Copy::Good(_)) {
            self.good_supers.insert(offset);
        }
    }

    /// Neither super block whose place is known is good. The second stands behind the journal: looked for where it would be
    /// by default, and, if there was something, wherever it could be.
    pub(super) fn search(&mut self) {
        let size = self.parameters.size_bytes;
        let default = Geometry::new(size, default_journal_bytes(size)).map(|geometry| geometry.super_offsets);
        default.iter().flat_map(|offsets| &offsets[1..3]).for_each(|offset| self.reader.want(*offset, PAGE));
        if self.is_damaged {
            let first = (SUPER_AREA_BYTES + JOURNAL_BYTES_MIN).next_multiple_of(SUPER_AREA_BYTES);
            let last = (SUPER_AREA_BYTES + JOURNAL_BYTES_MAX).min(size.saturating_sub(PAGE));
            (first..=last).step_by(SUPER_AREA_BYTES as usize).for_each(|offset| self.reader.want(offset, PAGE));
        }
    }

    /// A super block is known, and with it the places of the others.
    pub(super) fn read_inner_supers(&mut self) -> Result<(), OpenError> {
        let good = |copy: &Copy| if let Copy::Good(block) = copy { Some(block.geometry) } else { None };
        let Some(geometry) = self.copies.iter().find_map(good) else {
            // What could not be read is not known to be blank.
            return Err(if self.reader.unreadable.is_some() { DiskError::Io.into() } else { OpenError::NotFormatted });
        };
        let found = self.parameters.size_bytes;
        if geometry.size_bytes > found {
            return Err(OpenError::Truncated { found, expected: geometry.size_bytes });
        }
        self.read_supers_of(geometry);
        Ok(())
    }

    pub(super) fn read_supers_of(&mut self, geometry: Geometry) {
        self.phase = Phase::InnerSupers(geometry);
        geometry.super_offsets[1..].iter().for_each(|offset| self.reader.want(*offset, PAGE));
    }

    /// If a growth was interrupted, the two copies that agree may be 2 and the former 3.
    pub(super) fn geometry_before_growth(&self, tried: Geometry) -> Option<Geometry> {
        let good = self
            .copies
            .iter()
            .filter_map(|copy| if let Copy::Good(block) = copy { Some(block.geometry) } else { None });
        let mut smaller = good.filter(|geometry| geometry.size_bytes < tried.size_bytes);
        smaller.next().filter(|_| quorum(&self.copies).chosen.is_none())
    }

    /// Finds the super block that counts and compares it with what the caller expects.
    pub(super) fn choose(&mut self) -> Result<Store, OpenError> {
        let mut quorum = quorum(&self.copies);
        if self.parameters.options.has(StoreMutant::TrustLoneSuper) {
            let newest = self.copies.iter().filter_map(|copy| if let Copy::Good(b) = copy { Some(*b) } else { None });
            quorum.chosen = newest.max_by_key(|block| block.sequence);
        }
        self.newest = quorum.newest;
        let Some(block) = quorum.chosen else {
            return Err(OpenError::TooFewSuperBlocks { valid: quorum.valid, newest: quorum.newest });
        };
        let expected = self.parameters;
        if let Some(system) = expected.system.filter(|system| *system != block.system) {
            return Err(OpenError::OtherSystem { found: block.system, expected: system });
        }
        if let Some(device) = expected.device.filter(|device| *device != block.device) {
            return Err(OpenError::OtherDevice { found: block.device, expected: device });
        }
        if let Some(incarnation) = expected.incarnation.filter(|incarnation| *incarnation != block.incarnation) {
            return Err(OpenError::OtherIncarnation { found: block.incarnation, expected: incarnation });
        }
        Ok(Store::blank(block, self.parameters.options))
    }
}
