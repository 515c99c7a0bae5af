//! What a checkpoint writes of the table. Pages are encoded as they are written, or before one of their records changes.

use std::collections::{BTreeSet, VecDeque};

use crate::meta::page::RecordParts;
use crate::meta::{MetaImage, MetaWrite};
use crate::superblock::SuperBlock;
use crate::table::ChunkTable;

pub(super) struct CheckpointImage {
    /// As it was when the checkpoint began.
    super_block: SuperBlock,
    /// `None` once all of it is encoded.
    unencoded: Option<MetaImage>,
    writes: VecDeque<MetaWrite>,
    /// Pages that stay in memory until they are durable.
    pages: BTreeSet<u32>,
}

impl CheckpointImage {
    pub(super) fn pages(&self) -> impl Iterator<Item = u32> {
        self.pages.iter().copied()
    }

    pub(super) fn has_page(&self, page: u32) -> bool {
        self.pages.contains(&page)
    }
}

impl ChunkTable {
    pub(crate) fn is_checkpointing(&self) -> bool {
        self.image.is_some()
    }

    /// Takes the dirty pages and the changes, and names the changes in the super block. Returns the number of pages.
    pub(crate) fn begin_checkpoint(&mut self, super_block: &mut SuperBlock) -> usize {
        assert!(self.image.is_none(), "one checkpoint runs at a time");
        assert!(self.unread_pages.is_empty(), "a page is written only with all its checksums");
        let unencoded = (self.meta.dirty_pages() > 0).then(|| self.meta.begin_image());
        let pages = unencoded.as_ref().map(|image| image.pages.clone()).unwrap_or_default();
        let generation = self.meta.generation();
        let writes = self.change_log.begin_checkpoint(super_block, generation, |page| pages.contains(&page)).into();
        self.merges.begin_checkpoint();
        self.image.insert(CheckpointImage { super_block: *super_block, unencoded, writes, pages }).pages.len()
    }

    /// Pages that the running checkpoint has not begun to write.
    pub(crate) fn pages_left(&self) -> usize {
        let Some(image) = &self.image else { return 0 };
        image.writes.len() + image.unencoded.as_ref().map_or(0, |unencoded| unencoded.pages.len())
    }

    /// True if encoded blocks wait for [`ChunkTable::next_write`].
    pub(crate) fn has_writes(&self) -> bool {
        self.image.as_ref().is_some_and(|image| !image.writes.is_empty())
    }

    pub(crate) fn next_write(&mut self) -> Option<MetaWrite> {
        self.image.as_mut()?.writes.pop_front()
    }

    /// Encodes the page now if the running checkpoint has still to do so.
    pub(super) fn encode_before_change(&mut self, page: u32) {
        let Some(image) = &mut self.image else { return };
        if !image.unencoded.as_mut().is_some_and(|unencoded| unencoded.pages.remove(&page)) {
            return;
        }
        let record = |slot| {
            let Some(layer) = self.layers.at(slot).filter(|layer| layer.recorded) else {
                return self.kept_sources.record(slot);
            };
            let checksums = self.checksum_cache.get(slot).expect("the pages were read before");
            Some(RecordParts { layer, checksums, lost: self.checksum_cache.lost(slot), is_kept_source: false })
        };
        image.writes.push_back(self.meta.encode_page(&image.super_block, page, record));
        self.change_log.page_encoded(page);
    }

    /// Encodes blocks until so many writes are ready, or all are. The super block then names the new root.
    pub(crate) fn encode_image(&mut self, writes: usize, super_block: &mut SuperBlock) {
        while let Some(image) = self.image.as_mut().filter(|image| image.writes.len() < writes)
            && let Some(unencoded) = &mut image.unencoded
        {
            if let Some(page) = unencoded.pages.first().copied() {
                self.encode_before_change(page);
            } else if let Some(index) = unencoded.directory.pop_first() {
                image.writes.push_back(self.meta.encode_directory(super_block, index));
            } else {
                image.writes.extend(self.meta.encode_root(super_block));
                image.unencoded = None;
            }
        }
    }

    /// All copies of the checkpoint's super block are durable.
    pub(crate) fn end_checkpoint(&mut self, super_block: &SuperBlock) {
        let image = self.image.take().expect("a checkpoint ends once");
        assert!(image.unencoded.is_none() && image.writes.is_empty(), "I20: a checkpoint writes all of its image");
        self.change_log.end_checkpoint(super_block);
        self.layers.withheld -= self.merges.end_checkpoint();
        image.pages.into_iter().for_each(|page| self.checksum_cache.unpin(page));
    }
}
