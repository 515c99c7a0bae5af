//! What one task leaves to another. The store hands each on as soon as the task that noted it has returned.

use bytes::Bytes;
use mdm_api::epoch::Seq;
use mdm_api::ids::PgId;
use sds_api::answer::Piece;
use sds_api::block::{BlockRange, LayerKey, LayerSet};
use sds_api::blockmap::BlockMap;
use sds_api::store::{LayerContent, Token};

use crate::entries::MergeId;
use crate::pack::record::Pack;
use crate::placement::Placement;
use crate::state::resolve::Source;

/// Work for a task.
pub(crate) enum Due {
    /// The layer has committed entries or repairs. Its flag `queued` is set already.
    Apply(LayerKey),
    /// The group's layers that waited for a state may be applied.
    Unpark(PgId),
    Remove(PgId, Cause),
    /// A merge entry is committed.
    Merge(MergeId),
    MergeClosed(MergeId),
    /// Something has ended that merges may have waited for.
    WakeMerges,
    /// A repacking has moved blocks.
    Repacked,
    /// The group is being forgotten, so its copies come to nothing.
    CancelCopies(PgId),
    Read(Box<OwnRead>),
    /// The blocks of this relocation have been read.
    RelocationRead(u64, Vec<Piece>),
    /// The results of [`OwnRead::MergedLayer`] and [`OwnRead::OldPlaces`].
    MergedLayerRead(LayerKey, Vec<Piece>),
    OldPlacesRead(Vec<Piece>),
    /// The result of [`OwnRead::Sought`].
    SoughtRead(LayerKey, Vec<Piece>),
    /// The journal has the data of a bad block.
    FoundInJournal(Box<GoodBlock>),
    /// The old place of a bad block has its data.
    Repair(Box<GoodBlock>),
    /// The layer to pack has been read. `None`: the device could not be asked.
    Captured(Option<Box<LayerContent>>),
    /// The layer to pack has a bad block, which is repaired first.
    CapturedBadBlock,
    /// The layer in this slot has got a good copy of a bad block.
    Repaired(u32),
    /// The layer in this slot was replaced by one with a pack.
    Packed(u32),
    /// The store's own pack is installed, or has come to nothing.
    PackEnded,
    SegmentScrubbed,
    /// The scrub wants to know whether the device responds at all.
    Probe,
    ProbePassed,
}

/// A read that no request waits for.
pub(crate) enum OwnRead {
    /// The cold and loose blocks among these, to report the bad ones.
    Scrub { layer: LayerKey, blocks: BlockRange },
    /// A whole layer, to report its bad blocks.
    Check(LayerKey),
    /// Blocks that may be lost, to learn which of them are bad, and their checksums.
    Sought { layer: LayerKey, blocks: BlockRange },
    /// A whole layer, to pack it.
    Capture(LayerKey),
    /// `sources`: one for each of the blocks.
    Relocation { id: u64, layer: LayerKey, blocks: BlockMap, sources: Vec<Source> },
    /// Blocks that a kept source has the old places of.
    MergedLayer { layer: LayerKey, blocks: BlockRange },
    /// Those places, each with its block and checksum. They may be in a pack that no layer has any more.
    OldPlaces { layer: LayerKey, places: Vec<(u16, Source, u32)>, pack: Option<Box<Pack>> },
    /// The payload of an entry, to write it again at the head.
    Entry(PgId, Seq),
}

impl From<OwnRead> for Due {
    fn from(read: OwnRead) -> Self {
        Self::Read(Box::new(read))
    }
}

/// The right content of a block that is bad.
pub(crate) struct GoodBlock {
    pub(crate) layer: LayerKey,
    pub(crate) block: u16,
    pub(crate) checksum: u32,
    pub(crate) data: Bytes,
}

/// Blocks that a merge or a repacking wants moved.
pub(crate) struct Move {
    pub(crate) pg: PgId,
    pub(crate) target: LayerKey,
    /// The entry, if this is a merge.
    pub(crate) merge: Option<Seq>,
    /// The layers as they are, the oldest first.
    pub(crate) old: Vec<(LayerKey, Placement)>,
    pub(crate) new: Placement,
    pub(crate) moved: BlockMap,
}

/// The end of a group.
pub(crate) struct Forgetting {
    /// `None` after an opening, until somebody asks again.
    pub(crate) token: Option<Token>,
    /// The frame with its newest durable record.
    pub(crate) lsn: u64,
    /// A job may have ended after that record. A replay would take its layer for one of the group's next life.
    pub(crate) blocks_checkpoints: bool,
}

/// Why layers are removed.
pub(crate) enum Cause {
    Drop { layers: LayerSet, seq: Seq },
    Forget(Forgetting),
}
