//! One message of each kind that erasure coding adds to the data protocol.

use mdm_api::epoch::{Epoch, Seq};
use sds_api::block::LayerKey;
use sds_api::peer::{BlocksData, PeerBody};
use sds_api::shards::{HeldBatch, HolderRequest, ShardBody, ShardMessage, SpaceLimit};
use sds_api::store::LayerContent;
use sds_api::stripe::CodedLayer;

use crate::targets::stripe;

/// `plain` has none of the cold blocks of [`stripe`].
pub fn bodies(layer: LayerKey, plain: &LayerContent) -> Vec<PeerBody> {
    let (batch, pages, next) = (stripe().batch(), plain.present, Some(15));
    let position = stripe().scheme().positions().last().expect("a scheme has positions");
    let order = |request| ShardBody::Order { position, epoch: Epoch(2), request };
    let with_pages = [ShardBody::Pages(pages), order(HolderRequest::Put { batch, pages, limit: SpaceLimit::Copies })]
        .map(|body| {
            let mut message = ShardMessage::new(1, body);
            message.content = BlocksData { checksums: plain.checksums.clone(), data: plain.data.clone() };
            message
        });
    let others = [
        ShardBody::Read { position, batch, pages },
        order(HolderRequest::Delete(vec![(batch, pages); 2])),
        order(HolderRequest::List { from: 3, through: 20, reads: true }),
        ShardBody::Listed { batches: vec![HeldBatch::new(batch, pages, pages); 2], next },
        ShardBody::AskNames { from: 3, through: 20, committed: Seq(7) },
        ShardBody::Names { batches: vec![(batch, pages); 2], next },
        ShardBody::AskDigests(vec![layer; 2]),
        ShardBody::Digests(vec![(plain.version, [7; 16]); 2]),
        ShardBody::Damaged(vec![3, 14]),
        ShardBody::Done,
        ShardBody::Refused,
    ];
    let messages = with_pages.into_iter().chain(others.map(|body| ShardMessage::new(1, body)));
    let copy = Box::new(CodedLayer::new(plain.clone(), stripe(), vec![4, 5]));
    let copy = PeerBody::CodedCopy { stream: 40, number: 41, layer, copy };
    messages.map(|message| PeerBody::Shards(Box::new(message))).chain([copy]).collect()
}
