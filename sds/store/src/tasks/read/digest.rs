//! Digests of layers, from what entries and metadata pages say of their blocks.
//!
//! Copies that have the same blocks with the same checksums, in the same stripe, have the same digest, whether these are applied or not.

use sds_api::blockmap::BlockMap;
use sds_api::digest::Digest;

use super::parts::Found;
use crate::tasks::read::parts::Part;

/// The digest of a layer that consists of these parts, and that hides these blocks of older layers with zeros.
pub(crate) fn digest(parts: &[Part], hides: BlockMap) -> Digest {
    let (mut present, mut hasher) = (BlockMap::EMPTY, blake3::Hasher::new());
    for part in parts.iter().filter(|part| part.first.data_layer().is_some()) {
        let Some(checksums) = part.checksums.as_ref().filter(|_| !part.blocks.iter().any(|b| part.lost.contains(b)))
        else {
            return Digest::UNKNOWN;
        };
        present.insert_range(part.blocks);
        checksums.iter().for_each(|sum| _ = hasher.update(&sum.to_le_bytes()));
    }
    let coded = parts.iter().filter_map(|part| match &part.found {
        Found::Coded(stripe, _) => Some((part.blocks, stripe.id())),
        _ => None,
    });
    for (block, (batch, first_page)) in coded.flat_map(|(blocks, id)| blocks.iter().map(move |block| (block, id))) {
        hasher.update(
            [batch.term.0, batch.number.into(), first_page.into(), block.into()].map(u64::to_le_bytes).as_flattened(),
        );
    }
    if present.is_empty() && hides.is_empty() {
        return Digest::NOTHING;
    }
    hasher.update(&present.to_bytes());
    hasher.update(&hides.to_bytes());
    let (digest, _) =
        hasher.finalize().as_bytes().split_first_chunk().map(|(first, rest)| (*first, rest)).expect("32 bytes");
    Digest(digest)
}
