//! Puts the pieces of a whole layer together, as it travels to another copy.

use bytes::Bytes;
use mdm_api::epoch::Version;
use sds_api::answer::{Answer, Piece, PieceContent};
use sds_api::blockmap::BlockMap;
use sds_api::store::LayerContent;
use sds_api::stripe::{CodedLayer, Stripe};

/// A bad block gets the mark of a lost one. So do those of a second stripe, which only a copy that differs from its primary can have.
pub(super) fn captured(version: Version, zeroed: BlockMap, is_packed: bool, pieces: Vec<Piece>) -> Answer {
    let mut plain = LayerContent { version, zeroed, ..LayerContent::default() };
    let mut coded: Option<(Box<Stripe>, Vec<u32>)> = None;
    for Piece { blocks, content } in pieces {
        let (data, checksums) = match (content, &mut coded) {
            (PieceContent::Zeros, _) => continue,
            (PieceContent::Data { bytes, checksums }, _) => (vec![bytes], checksums),
            (PieceContent::Coded { stripe, checksums, .. }, None) => {
                coded = Some((stripe, checksums));
                continue;
            }
            (PieceContent::Coded { stripe, checksums, .. }, Some((first, all))) if first.id() == stripe.id() => {
                first.cold.insert_range(blocks);
                all.extend(checksums);
                continue;
            }
            (PieceContent::Bad { checksums, .. } | PieceContent::Coded { checksums, .. }, _) => {
                (blocks.iter().map(|_| Bytes::from_static(&sds_api::lost::MARK)).collect(), checksums)
            }
        };
        plain.present.insert_range(blocks);
        plain.checksums.extend(checksums);
        plain.data.extend(data);
    }
    match coded {
        Some((stripe, checksums)) => Answer::Coded(Box::new(CodedLayer::new(plain, *stripe, checksums))),
        None => Answer::Captured(LayerContent { is_packed, ..plain }),
    }
}
