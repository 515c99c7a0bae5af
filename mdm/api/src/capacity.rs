//! Compression and thick volumes: the settings of a pool, and the figures that devices and pools report.

use std::ops::Not;

use serde::{Deserialize, Serialize};

/// Data is compressed when it has not changed for so long, unless the pool has another setting.
pub const PACK_AFTER_S: u64 = 24 * 3600;
/// The longest such time.
pub const PACK_AFTER_S_MAX: u64 = 365 * 24 * 3600;
/// Layers of a pool that an estimate compresses.
pub const ESTIMATE_LAYERS: u64 = 1000;
/// Data servers start no estimate that was asked for longer ago.
pub const ESTIMATE_S: u64 = 600;

/// Which data of a pool is compressed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Compress {
    /// No more data is. What is compressed stays so until it is overwritten.
    #[default]
    Off,
    /// Data of thin volumes that has not changed for some time.
    Cold,
}

impl Compress {
    /// All of them, as users write them.
    pub const WORDS: &[&str] = &["off", "cold"];

    /// The word for it.
    pub fn word(self) -> &'static str {
        Self::WORDS[self as usize]
    }

    /// What a word means.
    pub fn from_word(word: &str) -> Option<Self> {
        [Self::Off, Self::Cold].into_iter().find(|compress| compress.word() == word)
    }
}

/// The settings of a pool for compression.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Compression {
    /// Which data is compressed.
    pub compress: Compress,
    /// For how many seconds it must not have changed.
    pub pack_after_s: u64,
    /// When an estimate was last asked for: seconds since 1970.
    pub estimate_s: Option<u64>,
}

impl Default for Compression {
    fn default() -> Self {
        Self { compress: Compress::Off, pack_after_s: PACK_AFTER_S, estimate_s: None }
    }
}

/// For fields that are left out while they are unset.
pub(crate) fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

/// Compressed data, in bytes of disk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Packed {
    /// What it takes.
    pub bytes: u64,
    /// What it would take uncompressed. Overwriting it needs up to so much.
    pub unpacked_bytes: u64,
}

impl Packed {
    /// What compression saves.
    pub fn saved_bytes(&self) -> u64 {
        self.unpacked_bytes.saturating_sub(self.bytes)
    }
}

/// What compressing all data would save, in bytes of disk, as estimated from a sample.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Estimate {
    /// The [`Compression::estimate_s`] that it answers.
    pub asked_s: u64,
    /// Layers in the sample.
    pub layers: u64,
    /// What the data takes now.
    pub used_bytes: u64,
    /// What would come free.
    pub saving_bytes: u64,
}

impl Estimate {
    /// What the data takes now, divided by what it would take.
    pub fn ratio(&self) -> f64 {
        self.used_bytes.max(1) as f64 / self.used_bytes.saturating_sub(self.saving_bytes).max(1) as f64
    }
}

/// What a data server reports of a device, in bytes of disk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct DeviceCapacity {
    /// Its compressed data.
    #[serde(skip_serializing_if = "is_default")]
    pub packed: Packed,
    /// The part of their reservations that thick volumes have written.
    #[serde(skip_serializing_if = "is_default")]
    pub thick_bytes: u64,
    /// The rest of their reservations. It counts as free in [`crate::control::DeviceReport::free_bytes`].
    #[serde(skip_serializing_if = "is_default")]
    pub reserved_bytes: u64,
    /// The device has less free space than that.
    #[serde(skip_serializing_if = "Not::not")]
    pub is_overcommitted: bool,
    /// Its last estimate, once that is complete.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub estimate: Option<Estimate>,
}

/// The same figures for a pool.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct PoolCapacity {
    /// Its compressed data, with all copies or shards.
    pub packed: Packed,
    /// The sizes of its thick volumes.
    pub thick_bytes: u64,
    /// The part of these that is not written yet, counted once.
    pub reserved_bytes: u64,
    /// The last estimate, once all working devices have completed it.
    pub estimate: Option<Estimate>,
}
