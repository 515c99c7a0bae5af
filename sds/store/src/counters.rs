//! Room and counters of a store.

use mdm_api::space::Fill;

/// Room on a device. Credits are made of this (I24).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub struct Space {
    /// Allocation units of the data area.
    pub aus_total: u64,
    /// Units that can be given to new writes now: neither used, nor promised to entries in the journal, nor quarantined.
    pub aus_free: u64,
    /// Units freed but still unusable: they become free with a later checkpoint (I19).
    pub aus_quarantined: u64,
    /// Free units that are unusable until their discard has ended.
    pub aus_discarding: u64,
    /// Units promised to entries in the journal that are not applied yet.
    pub aus_reserved: u64,
    /// Units that hold packs.
    pub aus_packed: u64,
    /// Units that the data in them would take uncompressed.
    pub aus_unpacked: u64,
    /// Units that sparse layers share, and the blocks in them.
    pub aus_shared: u64,
    pub loose_blocks: u64,
    /// Units that thick volumes have written of their reservations.
    pub aus_thick: u64,
    /// The rest of their reservations. These units are among the free ones.
    pub aus_owed: u64,
    /// The same for records.
    pub records_owed: u64,
    /// Chunk records (one for each layer of each chunk).
    pub records_total: u64,
    /// Records without a layer.
    pub records_free: u64,
    /// Bytes of the journal ring.
    pub journal_total: u64,
    /// Bytes of it that appends can use now; what is kept for promises, states and deletes is taken off.
    pub journal_free: u64,
    /// How much of their memory the entries in the journal take. From 100 on, writes must wait.
    pub log_percent: u64,
}

impl Space {
    /// Units that hold nothing, as users count them.
    pub fn aus_unused(&self) -> u64 {
        self.aus_free + self.aus_discarding
    }

    /// True if thick volumes can write all that they have reserved (I44).
    pub fn covers_reservations(&self) -> bool {
        self.aus_unused() + self.aus_quarantined >= self.aus_owed && self.records_free >= self.records_owed
    }

    /// For [`mdm_api::space::allowance`]. Reserved space counts as free here.
    pub fn fill(&self) -> Fill {
        Fill {
            units: self.aus_total,
            free_units: self.aus_free,
            freed_units: self.aus_discarding + self.aus_quarantined,
            records: self.records_total,
            free_records: self.records_free,
            ..Fill::default()
        }
    }

    /// What is left for thin volumes and for copies.
    #[must_use]
    pub fn without_reservations(&self) -> Self {
        let beyond_free = self.aus_owed.saturating_sub(self.aus_free);
        Self {
            aus_free: self.aus_free.saturating_sub(self.aus_owed),
            aus_quarantined: self.aus_quarantined.saturating_sub(beyond_free),
            records_free: self.records_free.saturating_sub(self.records_owed),
            aus_owed: 0,
            records_owed: 0,
            ..*self
        }
    }
}

/// Counters since open, for metrics.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub struct Counters {
    /// The version of the format that all super blocks have.
    pub format: u16,
    /// Reads asked of the disk.
    pub disk_reads: u64,
    pub disk_read_bytes: u64,
    /// Writes asked of the disk.
    pub disk_writes: u64,
    pub disk_written_bytes: u64,
    /// Frames written.
    pub frames: u64,
    /// Bytes of frames.
    pub journal_bytes: u64,
    /// Entries journaled for the first time.
    pub entries: u64,
    /// Bytes of payload in them.
    pub payload_bytes: u64,
    /// Entries, states and promises written again at the head.
    pub reappended: u64,
    /// Bytes of large writes that went to units of their own.
    pub direct_bytes: u64,
    /// Metadata pages read again for the checksums in them.
    pub pages_read: u64,
    /// Metadata pages that were bad when they were read again.
    pub pages_lost: u64,
    /// Writes of blocks in place.
    pub in_place_writes: u64,
    pub in_place_bytes: u64,
    /// Checkpoints finished.
    pub checkpoints: u64,
    /// Metadata pages written (of all levels).
    pub pages: u64,
    /// The most chunks that lists and removals have walked in one slice.
    pub slice_chunks_max: u64,
    /// The most pages of records in one checkpoint.
    pub checkpoint_pages_max: u64,
    /// Reads of clients whose checksums were not in memory.
    pub checksum_misses: u64,
    /// Reads answered.
    pub reads: u64,
    /// Blocks that were unreadable or had a wrong checksum.
    pub bad_blocks: u64,
    /// Blocks repaired.
    pub repairs: u64,
    /// Layers that were compressed in memory, whatever came of it.
    pub compressed_layers: u64,
    /// Packs that were installed.
    pub packs: u64,
    /// Merge entries that were carried out.
    pub merges: u64,
    /// Bytes that merges and repacking have moved.
    pub relocated_bytes: u64,
    /// Bytes of free space that were discarded.
    pub discarded_bytes: u64,
    /// Bytes that scrubs have read.
    pub scrubbed_bytes: u64,
    /// Scrubs of the whole device that have ended.
    pub scrubs: u64,
    /// Super blocks, locations of metadata and frames that a scrub found damaged.
    pub damages: u64,
}
