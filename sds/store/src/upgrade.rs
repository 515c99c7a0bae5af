//! Gives a device in use format 3: shared units, merge entries and the change log. No data moves.
//!
//! Always true: all four super blocks have the version before anything of it is written, so that an earlier release
//! refuses the device instead of taking it for damaged.

use crate::layout::RECORDS_PER_PAGE;
use crate::store::Store;
use crate::superblock::{FORMAT_VERSION, PACK_FORMAT_VERSION, PLAIN_FORMAT_VERSION};

/// The change log takes this part of the metadata pages, and at least so many.
const LOG_PART: u64 = 32;
const LOG_BLOCKS_MIN: u64 = 4;
/// It takes them only if this part of the records stays free.
const FREE_RECORDS_PART: u64 = 8;

impl Store {
    /// The next checkpoint changes the format. A device that is short of records gets its change log at a later call.
    pub fn upgrade_format(&mut self) {
        self.super_block.has_packs = true;
        let log = self.super_block.change_log.get_or_insert_default();
        if log.blocks > 0 {
            return;
        }
        let pages = self.super_block.geometry.page_count;
        let blocks = (pages / LOG_PART).max(LOG_BLOCKS_MIN).min(pages / 2);
        let records = (pages - blocks) * RECORDS_PER_PAGE;
        let is_unused =
            self.meta.page_count() as u64 <= pages - blocks && u64::from(self.layers.used_slots()) <= records;
        let wanted = self.layers.count() + self.reservations.owed_records() + records / FREE_RECORDS_PART;
        if is_unused && wanted <= records {
            log.blocks = blocks;
            self.layers.limit_records(records);
        }
    }

    pub(crate) fn durable_format(&self) -> u16 {
        match (self.has_format_3, self.packer.is_format_durable) {
            (true, _) => FORMAT_VERSION,
            (false, true) => PACK_FORMAT_VERSION,
            (false, false) => PLAIN_FORMAT_VERSION,
        }
    }

    pub(crate) fn is_upgrading(&self) -> bool {
        self.super_block
            .change_log
            .is_some_and(|log| !self.has_format_3 || log.blocks != self.change_log.durable().blocks)
    }
}
