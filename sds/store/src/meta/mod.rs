//! Metadata pages: three chunk records in each, two locations for each, and a directory that says which one is the
//! newest.
//!
//! The other location has an older version, not a copy, and what the journal had to say since may be overwritten. So
//! the directory names for every page the location, the checkpoint that wrote it and its CRC; the root does the same
//! for the blocks of the directory; the super block for the root. What does not match is *lost*, never used.

pub mod page;
mod root;

use std::collections::BTreeSet;

use bytes::Bytes;

use crate::layout::{Geometry, PAGES_PER_DIRECTORY, RECORDS_PER_PAGE};
use crate::limits::PAGE_BYTES;
use crate::meta::page::{Kind, LocationRef, RecordParts, encode_page, encode_refs};
use crate::meta::root::Root;
use crate::superblock::SuperBlock;

/// Pages and directory as they are in memory.
pub struct Meta {
    dirty: BTreeSet<u32>,
    pages: Vec<LocationRef>,
    directory: Vec<LocationRef>,
    root_location: u8,
    root: Root,
    generation: u64,
}

/// The blocks that a checkpoint has still to encode. It does so as it writes them, so that no step takes long (I45).
pub(crate) struct MetaImage {
    pub(crate) pages: BTreeSet<u32>,
    /// Directory blocks. They follow the last page, and the root follows them.
    pub(crate) directory: BTreeSet<u64>,
}

/// An offset and its bytes, at a location that nothing refers to yet.
pub(crate) type MetaWrite = (u64, Bytes);

impl Meta {
    /// Nothing written. `root_home` is the one that the super block names.
    pub fn new(geometry: &Geometry, generation: u64, root_location: u8) -> Self {
        Self {
            dirty: BTreeSet::new(),
            pages: Vec::new(),
            directory: vec![LocationRef::default(); geometry.directory_count as usize],
            root_location,
            root: Root::default(),
            generation,
        }
    }

    /// Notes at open where the newest version of a directory block is.
    pub fn load_directory(&mut self, block: usize, reference: LocationRef) {
        self.directory[block] = reference;
    }

    /// Notes at open where the newest version of a page is.
    pub fn load_page(&mut self, page: usize, reference: LocationRef) {
        if self.pages.len() <= page {
            self.pages.resize(page + 1, LocationRef::default());
        }
        self.pages[page] = reference;
    }

    /// Where the newest version of a page is; generation 0 if it was never written.
    pub fn page(&self, page: u32) -> LocationRef {
        self.pages.get(page as usize).copied().unwrap_or_default()
    }

    /// Where the newest version of a directory block is; generation 0 if it was never written.
    pub fn directory(&self, block: usize) -> LocationRef {
        self.directory.get(block).copied().unwrap_or_default()
    }

    /// Pages up to the last that was ever written.
    pub fn page_count(&self) -> usize {
        self.pages.len()
    }

    /// A page must be written anew. True if it was not known to differ from the medium before.
    pub fn touch_page(&mut self, page: u32) -> bool {
        self.dirty.insert(page)
    }

    pub(crate) fn is_dirty(&self, page: u32) -> bool {
        self.dirty.contains(&page)
    }

    pub(crate) fn dirty(&self) -> impl Iterator<Item = u32> {
        self.dirty.iter().copied()
    }

    /// Pages that differ from the medium.
    pub fn dirty_pages(&self) -> usize {
        self.dirty.len()
    }

    /// The number of the last checkpoint begun.
    pub fn generation(&self) -> u64 {
        self.generation
    }

    /// The roots on the medium may not be what was written.
    pub(crate) fn distrust_roots(&mut self) {
        self.root.forget_locations();
    }

    /// Takes all dirty pages for a checkpoint. Each counts as the newest version once it is encoded: the next image is
    /// begun only after these are durable and the super block names them.
    pub(crate) fn begin_image(&mut self) -> MetaImage {
        self.generation += 1;
        let pages = std::mem::take(&mut self.dirty);
        let end = pages.last().map_or(0, |last| *last as usize + 1);
        self.pages.resize(self.pages.len().max(end), LocationRef::default());
        MetaImage { directory: pages.iter().map(|page| u64::from(*page) / PAGES_PER_DIRECTORY).collect(), pages }
    }

    pub(crate) fn encode_page<'a>(
        &mut self,
        block: &SuperBlock,
        page: u32,
        record: impl Fn(u32) -> Option<RecordParts<'a>>,
    ) -> MetaWrite {
        let slots = (0..RECORDS_PER_PAGE as u32).map(|at| record(page * RECORDS_PER_PAGE as u32 + at));
        let (bytes, crc) = encode_page(block.salt, u64::from(page), self.generation, slots);
        let reference = &mut self.pages[page as usize];
        *reference = LocationRef { generation: self.generation, crc, location: 1 - reference.location };
        (block.geometry.page_location(u64::from(page), reference.location), bytes.freeze())
    }

    pub(crate) fn encode_directory(&mut self, block: &SuperBlock, index: u64) -> MetaWrite {
        let first = (index * PAGES_PER_DIRECTORY) as usize;
        let refs = &self.pages[first..(first + PAGES_PER_DIRECTORY as usize).min(self.pages.len())];
        let (bytes, crc) = encode_refs(Kind::Directory, block.salt, index, self.generation, PAGE_BYTES, refs);
        self.root.touch(index as usize);
        let reference = &mut self.directory[index as usize];
        *reference = LocationRef { generation: self.generation, crc, location: 1 - reference.location };
        (block.geometry.directory_location(index, reference.location), bytes.freeze())
    }

    /// Encodes the root, and names it in the super block.
    pub(crate) fn encode_root(&mut self, block: &mut SuperBlock) -> Vec<MetaWrite> {
        let length = block.geometry.root_bytes as usize;
        let crc = self.root.encode(block.salt, self.generation, length, &self.directory);
        self.root_location = 1 - self.root_location;
        block.checkpoint.generation = self.generation;
        block.checkpoint.root_location = self.root_location;
        block.checkpoint.root_crc = crc;
        let offset = block.geometry.root_location(self.root_location);
        self.root.take_writes(self.root_location).into_iter().map(|(within, bytes)| (offset + within, bytes)).collect()
    }
}
