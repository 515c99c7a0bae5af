//! Translation between the types of replicas and those of stores.

use std::sync::LazyLock;

use bytes::Bytes;
use mdm_api::epoch::{SnapSeq, Version};
use sds_api::block::{BLOCK_BYTES, CHUNK_BYTES, LayerKey};
use sds_api::blockmap::BlockMap;
use sds_api::checksum::crc32c;
use sds_api::peer::BlocksData;
use sds_api::store::LayerContent;
use sds_api::stripe::CodedLayer;
use sds_replica as replica;
use sds_store::action::{Piece, PieceContent};
use sds_store::recovered::{RecoveredPg, Verdict};

static ZEROS: [u8; CHUNK_BYTES] = [0; CHUNK_BYTES];
static ZERO_CHECKSUM: LazyLock<u32> = LazyLock::new(|| crc32c(&ZEROS[..BLOCK_BYTES]));

/// The blocks of a read, or those that are bad.
pub(crate) fn read_done(pieces: Vec<Piece>) -> replica::StoreDone {
    let mut bad: Option<(LayerKey, Vec<u16>)> = None;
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
                let (of, blocks) = bad.get_or_insert_with(|| (layer, Vec::new()));
                if *of == layer {
                    blocks.extend(piece.blocks.iter());
                }
            }
        }
    }
    match bad {
        None => replica::StoreDone::Blocks(blocks),
        Some((layer, bad)) => replica::StoreDone::BadBlocks(layer, bad),
    }
}

/// The content of a layer as it travels; none if there is no such layer. The first one of a tree hides nothing.
pub(crate) fn captured(layer: LayerKey, mut content: LayerContent) -> Option<LayerContent> {
    if layer.snap_seq == SnapSeq(0) {
        content.zeroed = BlockMap::EMPTY;
    }
    (content.version != Version::default()).then_some(content)
}

/// The same for a coded layer.
pub(crate) fn captured_coded(layer: LayerKey, mut content: Box<CodedLayer>) -> replica::StoreDone {
    let Some(plain) = captured(layer, std::mem::take(&mut content.plain)) else {
        return replica::StoreDone::Layer(None);
    };
    content.plain = plain;
    replica::StoreDone::Coded(content)
}

/// What the store has kept of a group, whose entries are all in memory.
pub fn recovered(group: RecoveredPg, found: Verdict) -> replica::Recovered {
    replica::Recovered {
        promised: group.promise.unwrap_or_default(),
        state: group.state,
        committed: group.committed,
        entries: group.entries.into_iter().map(|found| found.entry).collect(),
        verdict: found.summary(),
    }
}

#[cfg(test)]
mod tests {
    use mdm_api::epoch::{Seq, Term};
    use sds_api::block::BlockRange;

    use super::*;

    #[test]
    fn the_first_layer_of_a_tree_hides_nothing_and_a_blank_one_is_none() {
        let version = Version { term: Term(1), seq: Seq(1) };
        let content = LayerContent { version, zeroed: [1, 64, 254].into_iter().collect(), ..LayerContent::default() };
        let later = LayerKey { snap_seq: SnapSeq(1), ..LayerKey::default() };
        assert_eq!(captured(later, content.clone()), Some(content.clone()));
        let first = captured(LayerKey::default(), content).unwrap();
        assert!(first.zeroed.is_empty());
        assert_eq!(captured(later, LayerContent::default()), None);
    }

    #[test]
    fn what_was_never_written_reads_as_verified_zeros() {
        let blocks = BlockRange::new(3, 2).unwrap();
        let done = read_done(vec![Piece { blocks, content: PieceContent::Zeros }]);
        let replica::StoreDone::Blocks(data) = done else { panic!("not blocks") };
        assert!(data.verify(2));
    }
}
