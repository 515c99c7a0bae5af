//! Coded layers and messages about shards survive their encoding, and impossible ones are refused.

use mdm_api::coding::{PositionId, Scheme};
use mdm_api::epoch::Seq;
use proptest::collection::vec;
use proptest::test_runner::RngSeed;

use super::*;
use crate::shards::{HeldBatch, HolderRequest, ShardBody, ShardMessage, SpaceLimit};
use crate::stripe::{BatchId, CodedLayer, ImageLayout, Stripe};

fn map() -> impl Strategy<Value = BlockMap> {
    any::<[u8; 32]>().prop_map(BlockMap::from_bytes)
}

fn batch() -> impl Strategy<Value = BatchId> {
    any::<(u32, u64)>().prop_map(|(number, term)| BatchId::new(number, Term(term)))
}

fn position() -> impl Strategy<Value = PositionId> {
    proptest::sample::select(Vec::from_iter(Scheme::ALL.into_iter().flat_map(Scheme::positions)))
}

pub(super) fn stripe() -> impl Strategy<Value = Stripe> {
    let parts = (map(), map(), 0..3, batch(), position(), 0..128_u16, any::<[u32; 6]>());
    parts.prop_map(|(mut cold, other, kind, batch, position, first_page, checksums)| {
        cold.insert(first_page);
        let layout = match kind {
            0 => ImageLayout::Plain(BlockMap::ALL),
            1 => ImageLayout::Plain(cold.union(other)),
            _ => ImageLayout::Packed(other.to_bytes()),
        };
        let pages = BlockRange::new(first_page, 256_u16.div_ceil(position.scheme().data() as u16)).unwrap();
        Stripe::new(cold, layout, (batch, pages), position.scheme(), checksums)
    })
}

fn coded_layer() -> impl Strategy<Value = CodedLayer> {
    (copy(), stripe()).prop_filter_map("no block is left for the stripe", |(plain, stripe)| {
        let stripe = stripe.restricted_to(BlockMap::ALL.difference(plain.present.union(plain.zeroed)))?;
        let checksums = stripe.cold.iter().map(u32::from).collect();
        Some(CodedLayer::new(LayerContent { is_packed: false, ..plain }, stripe, checksums))
    })
}

fn shard_body() -> impl Strategy<Value = ShardBody> {
    let limit = proptest::sample::select(&[SpaceLimit::NewStripes, SpaceLimit::Copies, SpaceLimit::OwnCopy][..]);
    let request = prop_oneof![
        (batch(), map(), limit).prop_map(|(batch, pages, limit)| HolderRequest::Put { batch, pages, limit }),
        vec((batch(), map()), 0..3).prop_map(HolderRequest::Delete),
        any::<(u32, u32, bool)>().prop_map(|(from, through, reads)| HolderRequest::List { from, through, reads }),
    ];
    let held = (batch(), map(), map()).prop_map(|(batch, pages, bad)| HeldBatch::new(batch, pages, bad));
    let digest = any::<(u64, u64, [u8; 16])>()
        .prop_map(|(term, seq, digest)| (Version { term: Term(term), seq: Seq(seq) }, digest));
    prop_oneof![
        (position(), batch(), map()).prop_map(|(position, batch, pages)| ShardBody::Read { position, batch, pages }),
        map().prop_map(ShardBody::Pages),
        (position(), any::<u64>(), request).prop_map(|(position, epoch, request)| ShardBody::Order {
            position,
            epoch: Epoch(epoch),
            request
        }),
        (vec(held, 0..3), any::<Option<u32>>()).prop_map(|(batches, next)| ShardBody::Listed { batches, next }),
        any::<(u32, u32, u64)>().prop_map(|(from, through, seq)| ShardBody::AskNames {
            from,
            through,
            committed: Seq(seq)
        }),
        (vec((batch(), map()), 0..3), any::<Option<u32>>())
            .prop_map(|(batches, next)| ShardBody::Names { batches, next }),
        vec(layer(), 0..5).prop_map(ShardBody::AskDigests),
        Just(ShardBody::AskRoom),
        vec(digest, 0..5).prop_map(ShardBody::Digests),
        vec(any::<u32>(), 0..5).prop_map(ShardBody::Damaged),
        Just(ShardBody::Done),
        Just(ShardBody::Refused),
    ]
}

pub(super) fn body() -> impl Strategy<Value = PeerBody> {
    prop_oneof![
        1 => (any::<(u64, u64)>(), layer(), coded_layer())
            .prop_map(|((stream, number), layer, copy)| PeerBody::CodedCopy { stream, number, layer, copy: Box::new(copy) }),
        4 => (any::<u64>(), shard_body(), (0..3_usize).prop_flat_map(blocks))
            .prop_map(|(ask, body, content)| PeerBody::Shards(Box::new(ShardMessage { ask, body, content }))),
    ]
}

fn frame_of(body: PeerBody) -> PeerFrame {
    PeerFrame::Replica(PeerMessage { body, ..write_of(1) })
}

fn decoded(frame: &PeerFrame) -> Result<PeerFrame, PeerDecodeError> {
    let encoded = frame.encode();
    PeerFrame::decode(&encoded.header, joined(&encoded))
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

    #[test]
    fn every_message_of_erasure_coding_survives_its_encoding(frame in body().prop_map(frame_of)) {
        prop_assert_eq!(decoded(&frame), Ok(normal(frame)));
    }

    #[test]
    fn a_changed_message_is_refused_or_means_something_that_can_be_sent(body in body(), at: usize, bits in 1..=255_u8) {
        let mut encoded = frame_of(body).encode();
        let at = at % encoded.header.len();
        encoded.header[at] ^= bits;
        if let Ok(frame) = PeerFrame::decode(&encoded.header, joined(&encoded)) {
            prop_assert_eq!(decoded(&frame), Ok(frame));
        }
    }

    #[test]
    fn a_copy_with_a_block_that_is_both_cold_and_zeroed_is_refused(layer in layer(), mut copy in coded_layer()) {
        copy.plain.zeroed = copy.stripe.cold;
        let frame = frame_of(PeerBody::CodedCopy { stream: 1, number: 1, layer, copy: Box::new(copy) });
        prop_assert_eq!(decoded(&frame), Err(crate::entry::EntryDecodeError::BadRange.into()));
    }
}

#[test]
fn a_position_that_its_scheme_does_not_have_is_refused() {
    let read = |position| {
        let body = ShardBody::Read { position, batch: BatchId::new(1, Term(1)), pages: BlockMap::ALL };
        frame_of(PeerBody::Shards(Box::new(ShardMessage::new(1, body)))).encode().header
    };
    let headers = Vec::from_iter(Scheme::ALL[0].positions().map(read));
    let at = headers[0].iter().zip(&headers[1]).position(|(one, other)| one != other).unwrap();
    let mut beyond = headers[2].clone();
    beyond[at] += 1;
    assert!(PeerFrame::decode(&headers[2], Bytes::new()).is_ok() && PeerFrame::decode(&beyond, Bytes::new()).is_err());
}
