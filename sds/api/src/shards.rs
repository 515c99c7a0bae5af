//! Messages about shards: from the copies of a group to its holders, and from a primary to the other copies.
//!
//! Each question is answered once, unless the connection ends.

use mdm_api::coding::{PositionId, Scheme};
use mdm_api::epoch::{Epoch, Seq, Term, Version};
use mdm_api::space::Use;
use serde::{Deserialize, Serialize};

use crate::block::LayerKey;
use crate::blockmap::BlockMap;
use crate::peer::BlocksData;
use crate::stripe::BatchId;

/// A question or its answer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ShardMessage {
    /// The number of the question.
    pub ask: u64,
    /// What it says.
    pub body: ShardBody,
    /// The pages of [`HolderRequest::Put`] and [`ShardBody::Pages`].
    pub content: BlocksData,
}

impl ShardMessage {
    /// A message without pages.
    pub fn new(ask: u64, body: ShardBody) -> Self {
        Self { ask, body, content: BlocksData { checksums: Vec::new(), data: Vec::new() } }
    }
}

/// What a message says. Ranges of batch numbers include both ends, and `next` is where a list goes on that was cut short.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[allow(missing_docs)] // fields are named by their meaning
pub enum ShardBody {
    /// To any device that may have these pages of a shard layer.
    Read { position: PositionId, batch: BatchId, pages: BlockMap },
    /// The answer: those of them that are good.
    Pages(BlockMap),
    /// From the primary, to a holder that must know this configuration or a newer one.
    Order { position: PositionId, epoch: Epoch, request: HolderRequest },
    /// The answer to [`HolderRequest::List`].
    Listed { batches: Vec<HeldBatch>, next: Option<u32> },
    /// To an in-sync copy: "Which pages of these batches do you name?" It answers after its next checkpoint (I60), unless
    /// it lacks committed entries.
    AskNames { from: u32, through: u32, committed: Seq },
    /// The answer.
    Names { batches: Vec<(BatchId, BlockMap)>, next: Option<u32> },
    /// To an in-sync copy: "What do you have in these layers?"
    AskDigests(Vec<LayerKey>),
    /// The answer, in the same order.
    Digests(Vec<(Version, [u8; 16])>),
    /// From a holder to the primary, without an answer: these batches have bad pages.
    Damaged(Vec<u32>),
    /// The change is durable.
    Done,
    /// It cannot be done or answered now.
    Refused,
    /// To an in-sync copy: "May a layer be mirrored again without taking the space that clients need?" It answers `Done` if so.
    AskRoom,
}

impl ShardBody {
    /// Like [`Self::AskRoom`], with the limit [`Use::Remnant`]. It has the form of an empty order, which servers
    /// of 0.5.0 can read and refuse.
    pub fn ask_room_for_remnant(epoch: Epoch) -> Self {
        let position = Scheme::ALL[0].positions().next().expect("a scheme has positions");
        let request = HolderRequest::Put {
            batch: BatchId::new(0, Term::default()),
            pages: BlockMap::EMPTY,
            limit: SpaceLimit::OwnCopy,
        };
        Self::Order { position, epoch, request }
    }

    /// True if its sender waits for an answer.
    pub fn is_question(&self) -> bool {
        matches!(
            self,
            Self::Read { .. } | Self::Order { .. } | Self::AskNames { .. } | Self::AskDigests(_) | Self::AskRoom
        )
    }
}

/// How full a holder may be when it takes shards.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SpaceLimit {
    /// A little beyond the limit for writes, unless the holder has lost space to erasure coding. The shards free more than they take.
    NewStripes,
    /// The limit for rebuilt copies, which leaves room for clients.
    Copies,
    /// Further than [`Self::NewStripes`], for a holder that frees its own copy or larger shards. So holders that are beyond that limit
    /// get back under it.
    OwnCopy,
}

impl From<SpaceLimit> for Use {
    fn from(limit: SpaceLimit) -> Self {
        match limit {
            SpaceLimit::Copies => Self::Copy,
            SpaceLimit::NewStripes => Self::NewShards,
            SpaceLimit::OwnCopy => Self::OwnShards,
        }
    }
}

/// What a primary wants of a holder.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[allow(missing_docs)] // fields are named by their meaning
pub enum HolderRequest {
    /// Add these pages to a shard layer. Without pages, it asks a copy whether it has room for the remnant of a stripe.
    Put { batch: BatchId, pages: BlockMap, limit: SpaceLimit },
    /// Delete these pages.
    Delete(Vec<(BatchId, BlockMap)>),
    /// List the shard layers. `reads`: read their pages too.
    List { from: u32, through: u32, reads: bool },
}

/// A shard layer in a list.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HeldBatch {
    /// Its batch.
    pub batch: BatchId,
    /// The pages that it has.
    pub pages: BlockMap,
    /// Those among them that are known to be bad.
    pub bad: BlockMap,
}

impl HeldBatch {
    /// See the fields.
    pub fn new(batch: BatchId, pages: BlockMap, bad: BlockMap) -> Self {
        Self { batch, pages, bad }
    }
}
