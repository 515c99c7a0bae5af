//! How many placement groups fit in the journal of a device. With more, their saved states have no room for a writer.

/// What a group needs so that one volume can be written.
pub const GROUP_BYTES: u64 = 9064;

/// The most groups that a device with this journal can serve.
pub const fn groups_max(journal_bytes: u64) -> u64 {
    journal_bytes / GROUP_BYTES
}

/// The journal of a new device with so many bytes for data. The estimate is up to 2 % too high, and never too low.
pub fn estimated_bytes(data_bytes: u64) -> u64 {
    (data_bytes / 30).clamp(64 << 20, 4 << 30)
}
