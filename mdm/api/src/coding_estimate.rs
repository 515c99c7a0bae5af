//! What erasure coding would make of a pool's data, as its data servers estimate it from their chunk tables.
//!
//! The servers answer each request for an estimate ([`crate::capacity::Compression::estimate_s`]) for all schemes that fit the pool's
//! copies. So the managers store nothing about it.

use serde::{Deserialize, Serialize};

use crate::coding::Scheme;
use crate::error::CommandError;

/// What some data takes on all devices together.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Usage {
    /// Bytes of disk.
    pub bytes: u64,
    /// Records of the chunk tables.
    pub records: u64,
    /// Memory for the indexes of the data servers.
    pub memory_bytes: u64,
}

impl Usage {
    /// These amounts.
    pub fn new(bytes: u64, records: u64, memory_bytes: u64) -> Self {
        Self { bytes, records, memory_bytes }
    }

    /// Adds `other` so many times.
    pub fn add(&mut self, other: Self, times: u64) {
        self.combine(other, &|own, other| own + other * times);
    }

    fn combine(&mut self, other: Self, with: &dyn Fn(u64, u64) -> u64) {
        self.bytes = with(self.bytes, other.bytes);
        self.records = with(self.records, other.records);
        self.memory_bytes = with(self.memory_bytes, other.memory_bytes);
    }
}

/// The data with one scheme, once all of it is cold.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WithScheme {
    /// The scheme.
    pub scheme: Scheme,
    /// What all data takes, coded or not.
    pub usage: Usage,
    /// The disk space of the layers that stay mirrored because they are too small to gain.
    pub small_bytes: u64,
}

/// The figures of some groups.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Figures {
    /// What their data takes without erasure coding. If the pool compresses, that is after compression.
    pub mirrored: Usage,
    /// The part of these bytes that thick volumes write to, or whose volumes have coding switched off.
    pub excluded_bytes: u64,
    /// One for each scheme that fits the pool's copies.
    pub schemes: Vec<WithScheme>,
}

impl Figures {
    /// No data, in a pool with so many copies.
    pub fn new(copies: u8) -> Self {
        let fitting = Scheme::ALL.into_iter().filter(|scheme| scheme.parity() + 1 == usize::from(copies));
        let schemes = fitting.map(|scheme| WithScheme { scheme, usage: Usage::default(), small_bytes: 0 }).collect();
        Self { schemes, ..Self::default() }
    }

    /// True if both are for the same schemes.
    pub fn is_like(&self, other: &Self) -> bool {
        self.schemes.iter().map(|own| own.scheme).eq(other.schemes.iter().map(|other| other.scheme))
    }

    /// Adds figures for the same schemes.
    pub fn add(&mut self, other: &Self) {
        self.combine(other, &u64::saturating_add);
    }

    /// Multiplies all figures by a fraction.
    pub fn scale(&mut self, times: u64, divisor: u64) {
        let scaled = |own: u64, _| u128::from(own) * u128::from(times) / u128::from(divisor.max(1));
        self.combine(&self.clone(), &|own, other| u64::try_from(scaled(own, other)).unwrap_or(u64::MAX));
    }

    fn combine(&mut self, other: &Self, with: &dyn Fn(u64, u64) -> u64) {
        self.mirrored.combine(other.mirrored, with);
        self.excluded_bytes = with(self.excluded_bytes, other.excluded_bytes);
        for (own, other) in self.schemes.iter_mut().zip(&other.schemes) {
            own.usage.combine(other.usage, with);
            own.small_bytes = with(own.small_bytes, other.small_bytes);
        }
    }
}

/// What a data server reports of one device.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct DeviceEstimate {
    /// The [`crate::capacity::Compression::estimate_s`] that it answers.
    pub asked_s: u64,
    /// The groups of which the device has an in-sync copy.
    pub groups: u64,
    /// The figures of these groups, with all their copies and shards.
    pub figures: Figures,
    /// The layers from which they were computed.
    pub sampled_layers: u64,
    /// The size of the device's chunk table.
    pub table_records: u64,
}

/// The estimate of a pool, once all its working devices have reported.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PoolEstimate {
    /// The figures of all its groups.
    pub figures: Figures,
    /// The copies of layers from which they were computed.
    pub sampled_layers: u64,
    /// The space of its devices.
    pub disk_bytes: u64,
    /// The size of their chunk tables.
    pub table_records: u64,
    /// What thick volumes have reserved and not written, with all copies.
    pub reserved_bytes: u64,
    /// The data servers that have devices in it.
    pub servers: u64,
    /// The names of those among them with a device that could not take part.
    pub absent_servers: Vec<String>,
    /// The scheme that `auto` means.
    pub auto: Scheme,
    /// Its fault sets, and its data servers that are in none.
    pub fault_units: u64,
    /// The schemes that would be refused without `--accept-no-spare`, and why.
    pub refusals: Vec<(Scheme, CommandError)>,
    /// The scheme that the pool has now.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub present: Option<Scheme>,
    /// The space that copies or shards cannot use because the fault units differ in size, by how many units they are spread over.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unusable_bytes: Vec<(u8, u64)>,
}

impl PoolEstimate {
    /// An estimate to which no device has contributed yet.
    pub fn new(figures: Figures, auto: Scheme) -> Self {
        Self {
            figures,
            sampled_layers: 0,
            disk_bytes: 0,
            table_records: 0,
            reserved_bytes: 0,
            servers: 0,
            absent_servers: Vec::new(),
            auto,
            fault_units: 0,
            refusals: Vec::new(),
            present: None,
            unusable_bytes: Vec::new(),
        }
    }
}
