//! The answers of a store. Replicas, stripes and tools all read these types.

use std::sync::LazyLock;

use bytes::Bytes;
use mdm_api::epoch::{SnapSeq, Version};

use crate::block::{BLOCK_BYTES, BlockRange, CHUNK_BYTES, LayerKey};
use crate::blockmap::BlockMap;
use crate::checksum::crc32c;
use crate::digest::LayerDigest;
use crate::entry::Entry;
use crate::listing::Page;
use crate::peer::BlocksData;
use crate::store::LayerContent;
use crate::stripe::{CodedLayer, Stripe};

/// What has come of a [`crate::store::Request`].
pub type StoreResult = Result<Answer, StoreError>;

/// A run of blocks of a read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Piece {
    /// Which blocks of the chunk.
    pub blocks: BlockRange,
    /// What they hold.
    pub content: PieceContent,
}

/// What the blocks of a piece hold.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PieceContent {
    /// Zeros: never written, or zeroed.
    Zeros,
    /// Data, verified.
    Data {
        /// `blocks.bytes()` bytes.
        bytes: Bytes,
        /// One CRC32C for each block.
        checksums: Vec<u32>,
    },
    /// They are the cold blocks of this stripe, and must be read from its shards.
    Coded {
        /// Where they are.
        stripe: Box<Stripe>,
        /// The layer that holds the blocks.
        layer: LayerKey,
        /// One recorded CRC32C for each block.
        checksums: Vec<u32>,
    },
    /// The blocks cannot be served from here. For [`crate::store::Request::Repair`] the layer and the checksum to restore are given.
    Bad {
        /// Why not.
        error: BlockError,
        /// The layer that holds the blocks.
        layer: LayerKey,
        /// One recorded CRC32C for each block.
        checksums: Vec<u32>,
    },
}

/// What a request was answered with.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Answer {
    /// To all other requests. What they change is durable.
    Done,
    /// To `Read`: pieces in ascending order that cover exactly the blocks asked for.
    Read(Vec<Piece>),
    /// To `Status`: blocks of the range that hold data, or may differ.
    Status(BlockMap),
    /// To `Maps`.
    Maps {
        /// Blocks with data.
        present: BlockMap,
        /// Blocks that hide older layers.
        zeroed: BlockMap,
        /// The layer is compressed or coded, or may be soon.
        has_packs: bool,
        /// Some of its blocks are in a stripe.
        is_coded: bool,
    },
    /// To `ListChunks`, in ascending order.
    Chunks(Vec<(LayerKey, Version)>),
    /// To `List`.
    Page(Page),
    /// To `Digest`.
    Digest(LayerDigest),
    /// To `Checksums`: each block with its checksum, unless that is lost.
    Checksums(Vec<(u16, u32)>),
    /// To `Capture` and `Salvage`: the content; a layer without anything has the version (0, 0). If a block of it is bad the request
    /// fails as [`StoreError::BadBlocks`]: a copy is whole or not made.
    Captured(LayerContent),
    /// The same for a coded layer.
    Coded(Box<CodedLayer>),
    /// To `ReadEntry`.
    Entry(Entry),
    /// To `Changed`: the chunks that have such blocks, in order.
    Changed(Vec<(u64, BlockMap)>),
}

/// Why a request was not done.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum StoreError {
    /// The store has failed (I22). It acknowledges nothing after the first error. The device must be opened again.
    #[error("the device has failed: {0}")]
    Failed(DiskError),
    /// The journal has no room for it; nothing happened. Room comes back as entries are committed, applied and
    /// checkpointed, or when a state is saved.
    #[error("the journal is full")]
    NoJournalSpace,
    /// No allocation units or chunk records are left for it; nothing happened.
    #[error("the device is full")]
    NoSpace,
    /// `Install`: the copy is being compressed; nothing happened. The same request succeeds later.
    #[error("the copy is being compressed")]
    Compressing,
    /// An entry does not come after the last of its placement group, or not in the journal's terms; nothing happened.
    #[error("an entry is out of order")]
    OutOfOrder,
    /// It would take back what is committed; nothing happened.
    #[error("committed entries cannot be rolled back")]
    Committed,
    /// Sizes that do not fit together, or beyond the limits; nothing happened.
    #[error("malformed request")]
    Malformed,
    /// The entry, layer or block is not here (any more).
    #[error("entry, layer or block not found")]
    NotFound,
    /// `Repair`: the block's recorded checksum is another one: it was written since.
    #[error("the block has been overwritten in the meantime")]
    Changed,
    /// `Repair`: the block is in a stripe. All copies must have the same cold blocks, so only an entry can make it plain (I23).
    #[error("the block is in a stripe")]
    Coded,
    /// `ReadEntry`: its bytes on the medium are unreadable, or not what their checksums say.
    #[error("the entry on the medium is bad")]
    BadEntry,
    /// These blocks have no good copy on this device.
    #[error("{} blocks on the medium are bad", blocks.count())]
    BadBlocks {
        /// The layer that holds them. For a `Read` it may be an older one than was asked for.
        layer: LayerKey,
        /// Not empty. A `Read` may have met more of them in other layers.
        blocks: BlockMap,
    },
    /// From the server: the shards of a layer's stripe do not give these blocks. All copies of the group read the same shards.
    #[error("{} blocks of a stripe are lost", blocks.count())]
    LostStripe {
        /// The layer that has the stripe.
        layer: LayerKey,
        /// Not empty.
        blocks: BlockMap,
    },
    /// From the server: too many holders of a stripe are away (F36). They may return.
    #[error("too many shards are out of reach")]
    Unavailable,
    /// From the server: an append or a copy waited for room, and its replica has taken it back. Nothing happened.
    #[error("the request was withdrawn")]
    Withdrawn,
}

/// Why one block could not be read. Only that block is concerned.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BlockError {
    /// The device did not deliver it.
    #[error("unreadable: {0}")]
    Unreadable(DiskError),
    /// It is not what its checksum says (I21).
    #[error("checksum mismatch")]
    Checksum,
}

/// Why an operation failed, as far as a store must tell apart.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DiskError {
    /// The medium could not deliver or take the data (EIO and kin).
    #[error("input/output error")]
    Io,
    /// The file system under a file-backed device is full.
    #[error("no space left on the backing file system")]
    NoSpace,
    /// Longer than the watchdog allows; the operation may still land.
    #[error("operation hung")]
    Hung,
    /// The device went away.
    #[error("device is gone")]
    Gone,
}

static ZEROS: [u8; CHUNK_BYTES] = [0; CHUNK_BYTES];
static ZERO_CHECKSUM: LazyLock<u32> = LazyLock::new(|| crc32c(&ZEROS[..BLOCK_BYTES]));

/// The blocks that a `Read` has given, with zeros where nothing was written. Fails with [`StoreError::BadBlocks`] if some are bad.
pub fn blocks_of(read: StoreResult) -> Result<BlocksData, StoreError> {
    let Answer::Read(pieces) = read? else { return Err(StoreError::Malformed) };
    let mut bad: Option<(LayerKey, BlockMap)> = None;
    let mut blocks = BlocksData { checksums: Vec::new(), data: Vec::with_capacity(pieces.len()) };
    for piece in pieces {
        match piece.content {
            PieceContent::Zeros => {
                blocks.checksums.extend(piece.blocks.iter().map(|_| *ZERO_CHECKSUM));
                blocks.data.push(Bytes::from_static(&ZEROS[..piece.blocks.bytes()]));
            }
            PieceContent::Data { bytes, checksums } => {
                blocks.checksums.extend(checksums);
                blocks.data.push(bytes);
            }
            // Those of one layer at a time: what lies in another is found when they are repaired.
            PieceContent::Bad { layer, .. } | PieceContent::Coded { layer, .. } => {
                let (of, blocks) = bad.get_or_insert((layer, BlockMap::EMPTY));
                if *of == layer {
                    blocks.insert_range(piece.blocks);
                }
            }
        }
    }
    bad.map_or(Ok(blocks), |(layer, blocks)| Err(StoreError::BadBlocks { layer, blocks }))
}

/// The answer to a `Capture` or `Salvage` of this layer, as it travels to another copy. The first layer of a tree hides nothing.
/// Fails with [`StoreError::NotFound`] if there is no such layer.
pub fn copy_of(layer: LayerKey, capture: StoreResult) -> StoreResult {
    let mut answer = capture?;
    let plain = match &mut answer {
        Answer::Captured(plain) => plain,
        Answer::Coded(coded) => &mut coded.plain,
        _ => return Err(StoreError::Malformed),
    };
    if layer.snap_seq == SnapSeq(0) {
        plain.zeroed = BlockMap::EMPTY;
    }
    if plain.version == Version::default() { Err(StoreError::NotFound) } else { Ok(answer) }
}

#[cfg(test)]
mod tests {
    use mdm_api::epoch::{Seq, Term};

    use super::*;

    #[test]
    fn the_first_layer_of_a_tree_hides_nothing_and_a_blank_one_is_not_found() {
        let version = Version { term: Term(1), seq: Seq(1) };
        let plain = LayerContent { version, ..LayerContent::default() };
        let zeroed = Ok(Answer::Captured(LayerContent { zeroed: [1, 64, 254].into_iter().collect(), ..plain.clone() }));
        let later = LayerKey { snap_seq: SnapSeq(1), ..LayerKey::default() };
        assert_eq!(copy_of(later, zeroed.clone()), zeroed);
        assert_eq!(copy_of(LayerKey::default(), zeroed), Ok(Answer::Captured(plain)));
        assert_eq!(copy_of(later, Ok(Answer::Captured(LayerContent::default()))), Err(StoreError::NotFound));
    }

    #[test]
    fn what_was_never_written_reads_as_verified_zeros() {
        let blocks = BlockRange::new(3, 2).unwrap();
        let read = Ok(Answer::Read(vec![Piece { blocks, content: PieceContent::Zeros }]));
        assert!(blocks_of(read).unwrap().verify(2));
    }
}
