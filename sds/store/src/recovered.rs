//! What an opened store has found: how far it can be believed, and what it keeps of each placement group.

use bytes::Bytes;
use mdm_api::command::StoreVerdict;
use mdm_api::epoch::{Seq, Term, Version};
use mdm_api::ids::PgId;
use sds_api::entry::Entry;

/// How far the journal can be believed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// All that was ever acknowledged is here.
    Clean,
    /// The journal ends in a frame that is not whole: most likely one that was being written. After a total outage the
    /// replicas here should not be activated before all of their ISR has reported.
    TailUncertain,
    /// An earlier opening found it suspect. Which copies still are says the saved state of each.
    CopiesInDoubt {
        /// The others are as with [`Verdict::TailUncertain`].
        tail_uncertain: bool,
    },
    /// Acknowledged data may be missing (I12): the replicas here must leave their ISR.
    Suspect {
        /// What was found.
        why: Suspicion,
    },
}

impl Verdict {
    /// As the system has it.
    pub fn summary(self) -> StoreVerdict {
        match self {
            Self::Clean | Self::CopiesInDoubt { tail_uncertain: false } => StoreVerdict::Clean,
            Self::TailUncertain | Self::CopiesInDoubt { tail_uncertain: true } => StoreVerdict::TailUncertain,
            Self::Suspect { .. } => StoreVerdict::Suspect,
        }
    }
}

/// Why a device is suspect.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Suspicion {
    /// A journal frame that had been acknowledged is bad.
    #[error("the journal is corrupt at position {lsn}, before its end")]
    JournalCorrupt {
        /// The position.
        lsn: u64,
    },
    /// The journal ends before a position that a checkpoint knew as durable.
    #[error("the journal ends at position {lsn}, but had been written up to {known}")]
    JournalShort {
        /// Where it ends.
        lsn: u64,
        /// What was known to be durable.
        known: u64,
    },
    /// Frames are whole but what they say is impossible.
    #[error("the journal is inconsistent at position {lsn}")]
    JournalContradiction {
        /// The position.
        lsn: u64,
    },
    /// The page directory, or pages of it, cannot be read in their newest version: some chunks are unknown.
    #[error("{pages} metadata pages are lost: the chunks in them are unknown")]
    PagesLost {
        /// How many.
        pages: u64,
    },
    /// One allocation unit belongs to two chunk layers (I19).
    #[error("{units} allocation units are allocated twice")]
    ClaimedTwice {
        /// How many.
        units: u64,
    },
    /// Super blocks are blank that were written: part of the device was wiped, perhaps with the journal.
    #[error("{copies} super blocks are blank: the device was partly erased")]
    Wiped {
        /// How many.
        copies: u64,
    },
    /// An earlier open found it suspect, and nobody has cleared it since.
    #[error("the device was marked suspect at an earlier start and has not been repaired since")]
    FoundEarlier,
}

/// What an opened store knows.
#[derive(Clone, Debug)]
pub struct Recovered {
    /// How far it can be believed.
    pub verdict: Verdict,
    /// How often the device has been opened, this time included. The metadata manager compares it (clones, roll-backs).
    pub open_count: u64,
    /// The groups that have anything here, ascending.
    pub pgs: Vec<RecoveredPg>,
}

/// What an opened store knows of one placement group.
#[derive(Clone, Debug, Default)]
pub struct RecoveredPg {
    pub pg: PgId,
    /// The highest term promised.
    pub promise: Option<Term>,
    /// The saved state and the last entry that it covers.
    pub state: Option<(Seq, Bytes)>,
    /// Entries up to here are known to be committed; at least the state's.
    pub committed: Seq,
    /// The highest version in any layer here; (0, 0) without layers.
    pub highest_applied: Version,
    /// The entries beyond the state, ascending.
    pub entries: Vec<RecoveredEntry>,
    /// Layers of chunks.
    pub layer_count: u64,
}

/// An entry found in the journal.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RecoveredEntry {
    /// The entry. Its data is here only if `resident`; else [`sds_api::store::Request::ReadEntry`] fetches it.
    pub entry: Entry,
    /// True if the payload is in `entry`.
    pub resident: bool,
}
