//! The state of named backup stores. Each data client checks the stores in its configuration, and tells the leader what it finds.

use serde::{Deserialize, Serialize};

use crate::catalogue::CatalogueHead;
use crate::ids::SdcId;

/// A data client repeats its reports this often, in milliseconds.
pub const REPORT_MS: u64 = 5000;
/// The most damaged backups that are named.
pub const DAMAGED_NAMED_MAX: usize = 8;
/// A directory is short of space with less than this, or with less than a tenth of the store's size.
const FREE_BYTES_MIN: u64 = 64 << 20;

/// What a count of a store has found.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct StoreContents {
    /// When it was counted: seconds since 1970.
    pub counted_s: u64,
    /// The backups of all systems.
    pub backups: u64,
    /// What their objects take, with those that no backup needs any more.
    pub size_bytes: u64,
    /// The backups that cannot be restored completely.
    pub damaged_count: u64,
    /// The ids of some of them.
    pub damaged: Vec<String>,
    /// Why the space of removed backups is not freed.
    pub cleanup_problem: Option<String>,
}

/// What one check of a store has found.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct StoreCheck {
    /// When it ended: seconds since 1970.
    pub checked_s: u64,
    /// Why the store cannot be used.
    pub problem: Option<String>,
    /// No backup was ever begun there.
    pub is_empty: bool,
    /// It has refused a write for lack of space.
    pub is_full: bool,
    /// Buckets do not tell it.
    pub free_bytes: Option<u64>,
    /// `None` until it was counted.
    pub contents: Option<StoreContents>,
    /// Set in a client's report if it has read the store's backups.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub catalogue: Option<CatalogueHead>,
}

impl StoreCheck {
    /// True if it is full, or will be soon.
    pub fn lacks_space(&self) -> bool {
        let size_bytes = self.contents.as_ref().map_or(0, |contents| contents.size_bytes);
        self.is_full || self.free_bytes.is_some_and(|free_bytes| free_bytes < FREE_BYTES_MIN.max(size_bytes / 10))
    }

    /// The worst that it has found.
    pub fn state(&self) -> StoreState {
        match &self.contents {
            _ if self.problem.is_some() => StoreState::Unreachable,
            Some(StoreContents { damaged_count: 1.., .. }) => StoreState::Damaged,
            _ if self.lacks_space() => StoreState::Full,
            Some(StoreContents { cleanup_problem: Some(_), .. }) => StoreState::CleanupBlocked,
            _ if self.checked_s == 0 => StoreState::Unknown,
            _ => StoreState::Ok,
        }
    }
}

/// A store in one word.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs)]
pub enum StoreState {
    Ok,
    /// No data client has checked it.
    Unknown,
    CleanupBlocked,
    Full,
    Damaged,
    Unreachable,
}

impl StoreState {
    /// As lists show it.
    pub fn word(self) -> &'static str {
        match self {
            Self::Ok => "ok",
            Self::Unknown => "not checked",
            Self::CleanupBlocked => "cleanup blocked",
            Self::Full => "short of space",
            Self::Damaged => "damaged",
            Self::Unreachable => "unreachable",
        }
    }
}

/// A store, as the leader sees it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct StoreView {
    /// Its name in the configuration of data clients, or in a policy.
    pub name: String,
    /// The connected clients that have it.
    pub clients: Vec<SdcId>,
    /// Those of them that cannot use it. `check.problem` is that of the first.
    pub cut_off: Vec<SdcId>,
    /// The newest of what they have found.
    pub check: StoreCheck,
}
