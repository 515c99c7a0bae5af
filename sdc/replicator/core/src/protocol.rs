//! The messages between the replicators of two systems.
//!
//! ```text
//! caller                              called
//!   | Hello{versions, cut: None} ----> |   Welcome, or Refused
//!   | News --------------------------> |   Noted, or Refused; again at each change, and every second
//!
//!   | Hello{versions, cut: Some} ----> |   Welcome, or Refused if this replicator does not send that cut
//!   | Question ----------------------> |   many at once
//!   | <------------------------ Answer |   in the same order; Alive while it takes long
//! ```
//!
//! Each is MessagePack with named fields, after its length in 4 bytes, little-endian.

use std::ops::Range;

use mdm_api::ids::{GroupId, SystemId};
use mdm_api::msgpack;
use mdm_api::placement::CHUNK_BYTES;
use mdm_api::replication::{CutId, MemberKey, Summary};
use sds_api::blockmap::{BLOCK_MAP_BYTES, BlockMap};
use serde::{Deserialize, Serialize};
use serde_bytes::{ByteArray, ByteBuf};

use crate::BLOCK;

/// The newest version of this conversation.
pub const VERSION: u16 = 1;
/// The oldest that is still spoken.
pub const VERSION_MIN: u16 = 1;
/// The longest message: a list of changes for the largest window, or the news of all groups.
pub const MESSAGE_BYTES_MAX: usize = 32 << 20;
/// The questions that a receiver has under way. With answers of 1 MiB, this fills 1 Gbit/s at a round trip of 130 ms.
pub const QUESTIONS_MAX: usize = 16;
/// The blocks that one question asks for.
pub const READ_BLOCKS_MAX: usize = (CHUNK_BYTES / BLOCK) as usize;
/// The chunks whose digests one question asks for.
pub const DIGESTS_MAX: u64 = 16;

/// See the module.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Message {
    Hello { version_min: u16, version_max: u16, cut: Option<(GroupId, CutId)> },
    Welcome,
    Refused(String),
    News(News),
    Noted,
    Question(Question),
    Answer(Answer),
    Alive,
}

impl Message {
    /// The first message of a caller.
    pub fn hello(cut: Option<(GroupId, CutId)>) -> Self {
        Self::Hello { version_min: VERSION_MIN, version_max: VERSION, cut }
    }

    /// The cut that a caller's first message asks for, or why it is refused.
    pub fn accept_hello(self) -> Result<Option<(GroupId, CutId)>, String> {
        match self {
            Self::Hello { version_min, version_max, cut } if version_min <= VERSION && version_max >= VERSION_MIN => {
                Ok(cut)
            }
            Self::Hello { version_min, version_max, .. } => Err(format!(
                "it speaks versions {VERSION_MIN} to {VERSION} of replication, and this system {version_min} to {version_max}: upgrade the older one"
            )),
            _ => Err("the first message was no greeting".to_owned()),
        }
    }

    /// With its length.
    pub fn encode(&self) -> Vec<u8> {
        let mut bytes = vec![0; 4];
        msgpack::append(&mut bytes, self);
        let length = bytes.len() as u32 - 4;
        bytes[..4].copy_from_slice(&length.to_le_bytes());
        bytes
    }

    /// Without its length.
    pub fn decode(bytes: &[u8]) -> Result<Self, msgpack::Error> {
        msgpack::from_slice(bytes)
    }
}

/// What a system tells its peer.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct News {
    pub system: SystemId,
    /// So the peer learns of a new authority while it still trusts the former one.
    pub authority_pem: String,
    /// Seconds since 1970.
    pub time_s: u64,
    /// A group that is missing here has no news.
    pub summaries: Vec<Summary>,
    /// All groups that it has with this peer.
    pub groups: Vec<GroupId>,
    pub removed: Vec<GroupId>,
}

/// Some blocks of a chunk.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChunkBlocks(pub u64, ByteArray<BLOCK_MAP_BYTES>);

impl ChunkBlocks {
    pub fn new(chunk: u64, blocks: BlockMap) -> Self {
        Self(chunk, ByteArray::new(blocks.to_bytes()))
    }

    pub fn blocks(&self) -> BlockMap {
        BlockMap::from_bytes(*self.1)
    }

    /// The bytes of each run of blocks in the volume.
    pub(crate) fn runs(&self) -> impl Iterator<Item = Range<u64>> + use<> {
        let offset = |chunk: u64, block: u16| chunk * CHUNK_BYTES + u64::from(block) * BLOCK;
        let chunk = self.0;
        self.blocks().runs().into_iter().map(move |run| offset(chunk, run.first())..offset(chunk, run.end()))
    }
}

/// What a receiver asks about one volume of the cut.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Question {
    /// Which blocks differ from the base, from this chunk on? Without a base: which hold data?
    List {
        key: MemberKey,
        base: Option<CutId>,
        chunk: u64,
    },
    Read {
        key: MemberKey,
        chunks: Vec<ChunkBlocks>,
    },
    Digests {
        key: MemberKey,
        chunks: Range<u64>,
    },
}

/// The sender's answer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Answer {
    /// `end`: the first chunk that the list does not cover.
    List {
        chunks: Vec<ChunkBlocks>,
        end: u64,
    },
    /// The sender cannot compare this volume with that base.
    NoBase,
    Blocks(Blocks),
    Digests(Vec<Digest>),
    /// Asking again does not help.
    Failed(String),
}

/// What a chunk holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Digest {
    Zeros,
    Blake3(ByteArray<32>),
    /// One of its blocks has no good copy.
    Unreadable,
}

/// What a block holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum BlockKind {
    Data,
    Zeros,
    /// It has no good copy.
    Lost,
}

/// The blocks that were asked for.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Blocks {
    /// Their kinds in order, each with how often it repeats.
    kinds: Vec<(BlockKind, u16)>,
    /// The blocks of the kind `Data`.
    data: ByteBuf,
    /// `data` is compressed with LZ4.
    is_packed: bool,
    /// The CRC32C of the data as it was read, which also covers the memory of both replicators.
    checksum: u32,
}

impl Blocks {
    pub(crate) fn pack(kinds: &[BlockKind], data: Vec<u8>, checksum: u32) -> Self {
        let kinds = kinds.chunk_by(|one, next| one == next).map(|run| (run[0], run.len() as u16)).collect();
        let packed = lz4_flex::block::compress(&data);
        let is_packed = packed.len() < data.len() - data.len() / 16;
        Self { kinds, data: ByteBuf::from(if is_packed { packed } else { data }), is_packed, checksum }
    }

    /// The kinds and the data. `None` unless these are `count` intact blocks.
    pub(crate) fn unpack(self, count: usize) -> Option<(Vec<BlockKind>, Vec<u8>)> {
        let kinds = self.kinds.iter().flat_map(|(kind, times)| std::iter::repeat_n(*kind, usize::from(*times)));
        let kinds = Vec::from_iter(kinds.take(count + 1));
        let length = kinds.iter().filter(|kind| **kind == BlockKind::Data).count() * BLOCK as usize;
        let data =
            if self.is_packed { lz4_flex::block::decompress(&self.data, length).ok()? } else { self.data.into_vec() };
        (kinds.len() == count && data.len() == length && crc32c::crc32c(&data) == self.checksum)
            .then_some((kinds, data))
    }

    /// Flips a bit, as bad memory would.
    #[cfg(test)]
    pub(crate) fn damage(&mut self) {
        self.data.iter_mut().last().into_iter().for_each(|byte| *byte ^= 1);
    }
}
