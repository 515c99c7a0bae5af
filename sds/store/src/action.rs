//! Actions of a store.

use mdm_api::ids::PgId;
use sds_api::answer::{Answer, StoreError};
use sds_api::block::LayerKey;
use sds_api::store::Token;

use crate::io::{DiskError, DiskRequest};
use crate::pack::PackTask;

/// What comes of a request at first: `None` if it is answered later.
pub(crate) type Accepted = Result<Option<Answer>, StoreError>;

/// What a store wants done or known.
#[derive(Clone, Debug)]
pub enum Action {
    /// Carry this out and report with [`crate::event::Event::Disk`].
    Disk(DiskRequest),
    /// Run this, on any thread, and report with [`crate::event::Event::Packed`].
    Pack(Box<PackTask>),
    /// A request is answered.
    Done {
        token: Token,
        /// With what.
        result: Result<Answer, StoreError>,
    },
    /// Entries of this group, committed and applied, hold up the journal: a [`sds_api::store::Request::SaveState`] with a newer `through` is
    /// wanted. Not repeated until one arrives.
    WantState { pg: PgId },
    /// A scrub found a block of this layer bad: a [`sds_api::store::Request::Repair`] is wanted. Said again by each pass.
    BadBlock {
        pg: PgId,
        /// The layer that holds the block.
        layer: LayerKey,
        block: u16,
    },
    /// The store has repaired a bad block from its journal, or from the block's old place.
    Restored { pg: PgId, layer: LayerKey, block: u16 },
    /// A scrub found something else damaged, and it is being put right from what is in memory.
    Damaged { damage: Damage },
    /// The store has failed; said once (I22). All requests that are open have been answered with the failure.
    Failed {
        /// The first cause.
        cause: DiskError,
    },
}

/// What was found damaged, apart from data.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Damage {
    /// A copy of the super block: all are written again.
    #[error("a copy of the super block is damaged: rewriting all copies")]
    SuperBlock,
    /// A location of a metadata page or of what refers to it: it is written again.
    #[error("metadata is damaged: rewriting it")]
    Metadata,
    /// A frame of the journal that is still needed: what it holds is applied or written again.
    #[error("the journal is damaged: rewriting its contents")]
    Journal,
    /// Data that was compressed did not decompress to the original. It stays as it is.
    #[error("compressed data failed its check and was not stored: test the memory of this host")]
    Codec,
}
