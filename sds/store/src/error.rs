//! Errors, grouped by what the caller can do about them.

use mdm_api::ids::{DeviceId, DeviceIncarnation, SystemId};

use crate::io::DiskError;

/// Why a device was not opened.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum OpenError {
    /// No super block anywhere.
    #[error("no Ashlar data found: the disk was erased, or another disk is at this path")]
    NotFormatted,
    /// It belongs to another system.
    #[error("the device belongs to system {found}, not to {expected}: it is refused, so that no data is mixed up")]
    OtherSystem {
        found: SystemId,
        /// Whose it should be.
        expected: SystemId,
    },
    /// It is another device of this system.
    #[error("wrong disk at this path: found device {found}, expected {expected}")]
    OtherDevice {
        found: DeviceId,
        /// Which it should be.
        expected: DeviceId,
    },
    /// The device was wiped or replaced since this incarnation was made (I4).
    #[error("the device was erased or replaced: it has incarnation {found}, the system expects {expected}")]
    OtherIncarnation {
        found: DeviceIncarnation,
        /// What it should be.
        expected: DeviceIncarnation,
    },
    /// Written by newer software.
    #[error("store format {found} is newer than this release supports ({known}): upgrade it")]
    NewerVersion {
        /// Version on the device.
        found: u16,
        /// The newest version known.
        known: u16,
    },
    /// No two super blocks agree.
    #[error(
        "{valid} of 4 super blocks are readable and no two agree (newest sequence {newest}): the device cannot be trusted"
    )]
    TooFewSuperBlocks {
        /// How many have a good checksum.
        valid: usize,
        /// The newest sequence seen.
        newest: u64,
    },
    /// The device is smaller than it was.
    #[error("the device has {found} bytes, it was formatted with {expected}: it was truncated")]
    Truncated {
        /// Bytes now.
        found: u64,
        /// Bytes at format.
        expected: u64,
    },
    /// The super blocks describe an impossible device.
    #[error("the super block describes an invalid layout")]
    BadGeometry,
    /// An operation failed.
    #[error("cannot open the device: {0}")]
    Disk(#[from] DiskError),
}

/// Why a device was not formatted.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FormatError {
    /// Too small for a journal and some data.
    #[error("the device is too small: it has {} MiB, and at least {} MiB are needed", found >> 20, needed.div_ceil(1 << 20))]
    TooSmall {
        /// Bytes it has.
        found: u64,
        /// Bytes needed.
        needed: u64,
    },
    /// Larger than the format can address.
    #[error("the device is larger than {limit} bytes, the maximum of this store format")]
    TooLarge {
        /// The most.
        limit: u64,
    },
    /// The journal size asked for is impossible.
    #[error("a journal of {asked} bytes does not fit: it must be a multiple of 4096 from {least} to {most}")]
    BadJournalSize {
        /// What was asked for.
        asked: u64,
        least: u64,
        most: u64,
    },
    /// It is an Ashlar device already.
    #[error(
        "the disk belongs to system {system}, device {device}: to use it, remove it there and add it with --erase, which destroys its data"
    )]
    AshlarDevice { system: SystemId, device: DeviceId },
    /// It is being formatted, or its format was interrupted.
    #[error(
        "system {system} has begun to format the disk as device {device}: if that was interrupted, add it with --erase, which destroys its data"
    )]
    Marked {
        system: SystemId,
        device: DeviceId,
        /// Its ends hold more than the mark.
        holds_data: bool,
    },
    /// Its mark changed while it was being formatted.
    #[error(
        "another server or program wrote to the disk while it was being formatted: check whether another path leads to it"
    )]
    Overwritten,
    /// Something else is on it.
    #[error("the device is not empty, it contains {what}: to use it, add it with --erase, which destroys its data")]
    NotBlank {
        /// What was recognised.
        what: &'static str,
    },
    /// An operation failed.
    #[error("formatting failed: {0}")]
    Disk(#[from] DiskError),
}
