//! Messages between servers survive their encoding, and nothing else decodes.

mod coded;

use mdm_api::epoch::{AttachGeneration, RequestNumber, SnapSeq};
use mdm_api::ids::{SdcId, StoragePoolId, VolumeId, VtreeId};
use proptest::prelude::*;

use super::*;
use crate::block::{ChunkId, LayerSet};
use crate::checksum::block_checksums;
use crate::digest::{Digest, LayerDigest};
use crate::entry::{EntryBody, WriteIdentity};

fn joined(encoded: &EncodedPeer) -> Bytes {
    Bytes::from(encoded.payload.concat())
}

/// The frame with data cut as a decoder returns it: in one piece.
fn normal(mut frame: PeerFrame) -> PeerFrame {
    let one_piece = |data: &mut Vec<Bytes>| {
        let all = data.concat();
        *data = if all.is_empty() { vec![] } else { vec![Bytes::from(all)] };
    };
    if let PeerFrame::Replica(message) = &mut frame {
        match &mut message.body {
            PeerBody::Copy { copy, .. } | PeerBody::Patch { copy, .. } => one_piece(&mut copy.data),
            PeerBody::Blocks { content: Some(content), .. } => one_piece(&mut content.data),
            PeerBody::CodedCopy { copy, .. } => one_piece(&mut copy.plain.data),
            PeerBody::Shards(message) => one_piece(&mut message.content.data),
            _ => {}
        }
    }
    frame
}

fn layer() -> impl Strategy<Value = LayerKey> {
    any::<(u64, u64, u64)>().prop_map(|(vtree, index, snap)| LayerKey {
        chunk: ChunkId { vtree: VtreeId(vtree), index },
        snap_seq: SnapSeq(snap),
    })
}

fn range() -> impl Strategy<Value = BlockRange> {
    (0..250_u16, 1..4_u16).prop_map(|(first, count)| BlockRange::new(first, count).unwrap())
}

fn blocks(count: usize) -> impl Strategy<Value = BlocksData> {
    any::<u8>().prop_map(move |seed| {
        let data: Vec<Bytes> = (0..count).map(|i| Bytes::from(vec![seed ^ i as u8; BLOCK_BYTES])).collect();
        BlocksData { checksums: block_checksums(&data.concat()), data }
    })
}

fn entry() -> impl Strategy<Value = Entry> {
    let body = prop_oneof![
        (layer(), range()).prop_map(|(layer, blocks)| {
            let data = Bytes::from(vec![7; blocks.bytes()]);
            EntryBody::Write { layer, blocks, checksums: block_checksums(&data), data }
        }),
        (layer(), range()).prop_map(|(layer, blocks)| EntryBody::Zero { layer, blocks }),
        any::<u64>().prop_map(|epoch| EntryBody::EpochStart { epoch: Epoch(epoch) }),
        any::<u64>().prop_map(|vtree| EntryBody::Drop { layers: LayerSet::Tree(VtreeId(vtree)) }),
        layer().prop_map(|layer| EntryBody::Drop { layers: LayerSet::Snapshot(layer.chunk.vtree, layer.snap_seq) }),
        layer().prop_map(|layer| EntryBody::Drop { layers: LayerSet::One(layer) }),
        (layer(), any::<u8>()).prop_map(|(source, units)| EntryBody::Merge {
            source,
            target: LayerKey { snap_seq: SnapSeq(!source.snap_seq.0), ..source },
            units
        }),
        layer().prop_map(|layer| EntryBody::Elsewhere { layer }),
        (layer(), coded::stripe()).prop_map(|(layer, stripe)| EntryBody::Encode { layer, stripe: Box::new(stripe) }),
    ];
    (any::<[u64; 8]>(), any::<bool>(), body).prop_map(|(n, identified, body)| Entry {
        pg: PgId { pool: StoragePoolId(n[0]), index: n[1] as u32 },
        version: Version { term: Term(n[1]), seq: Seq(n[2]) },
        identity: identified.then_some(WriteIdentity {
            volume: VolumeId(n[3]),
            sdc: SdcId(n[4]),
            session: AttachGeneration(n[5]),
            request: RequestNumber(n[6]),
            oldest_unacked: RequestNumber(n[7]),
        }),
        body,
    })
}

fn copy() -> impl Strategy<Value = LayerContent> {
    let set = || proptest::collection::btree_set(0..256_u16, 0..4);
    (set(), set(), any::<(u64, u64)>()).prop_flat_map(|(set, zeros, (term, seq))| {
        blocks(set.len()).prop_map(move |content| {
            let present: BlockMap = set.iter().copied().collect();
            let version = Version { term: Term(term), seq: Seq(seq) };
            let zeroed = zeros.iter().copied().collect::<BlockMap>().difference(present);
            LayerContent {
                version,
                present,
                zeroed,
                checksums: content.checksums,
                data: content.data,
                is_packed: seq % 2 == 0,
            }
        })
    })
}

fn tail() -> impl Strategy<Value = Tail> {
    let history = proptest::collection::vec(any::<(u64, u64)>(), 0..5);
    (any::<[u64; 4]>(), any::<(bool, bool)>(), history).prop_map(|(n, (complete, suspect), history)| Tail {
        last: Seq(n[0]),
        committed: Seq(n[1]),
        history: history.into_iter().map(|(term, first)| TermStart { term: Term(term), first: Seq(first) }).collect(),
        complete,
        suspect,
        grant: CreditGrant { aus: n[2], journal_bytes: n[3], thick_aus: n[2] ^ (n[0] % 2) },
    })
}

fn body() -> impl Strategy<Value = PeerBody> {
    let n = any::<[u64; 4]>;
    let layers = proptest::collection::vec(layer(), 0..5);
    let versions = proptest::collection::vec((layer(), any::<(u64, u64)>()), 0..5);
    prop_oneof![
        n().prop_map(|n| PeerBody::Activate { ask: n[0], epoch: Epoch(n[1]) }),
        (any::<u64>(), tail()).prop_map(|(ask, tail)| PeerBody::Tail { ask, tail }),
        n().prop_map(|n| PeerBody::Refused { promised: Term(n[0]), epoch: Epoch(n[1]) }),
        n().prop_map(|n| PeerBody::AskStream { stream: n[0] }),
        n().prop_map(|n| PeerBody::Follow { stream: n[0], after: Seq(n[1]), commit: Seq(n[2]) }),
        (n(), proptest::collection::vec(any::<u8>(), 0..99)).prop_map(|(n, state)| PeerBody::Reset {
            stream: n[0],
            through: Version { term: Term(n[1]), seq: Seq(n[2]) },
            state: Bytes::from(state),
        }),
        (n(), proptest::collection::vec(entry(), 0..4)).prop_map(|(n, entries)| PeerBody::Replicate {
            stream: n[0],
            number: n[1],
            commit: Seq(n[2]),
            entries,
        }),
        (n(), layer(), copy()).prop_map(|(n, layer, copy)| PeerBody::Copy { stream: n[0], number: n[1], layer, copy }),
        (n(), any::<[u8; 32]>(), layer(), copy()).prop_map(|(n, blocks, layer, copy)| PeerBody::Patch {
            stream: n[0],
            number: n[1],
            layer,
            base: Version { term: Term(n[2]), seq: Seq(n[3]) },
            blocks: BlockMap::from_bytes(blocks),
            copy,
        }),
        (n(), layers).prop_map(|(n, layers)| PeerBody::RemoveLayers { stream: n[0], number: n[1], layers }),
        n().prop_map(|n| PeerBody::Complete { stream: n[0], number: n[1] }),
        n().prop_map(|n| PeerBody::Durable {
            stream: n[0],
            through: Seq(n[1]),
            operations: n[2],
            grant: CreditGrant { aus: n[3], journal_bytes: n[0], thick_aus: n[3] ^ (n[1] % 2) },
        }),
        (n(), proptest::option::of(layer())).prop_map(|(n, after)| PeerBody::ListChunks { stream: n[0], after }),
        (n(), proptest::option::of(layer()), versions, any::<bool>()).prop_map(|(n, after, versions, last)| {
            let layers = versions.into_iter().map(|(l, (t, s))| (l, Version { term: Term(t), seq: Seq(s) })).collect();
            PeerBody::ChunkVersions { stream: n[0], after, layers, last }
        }),
        (n(), layer(), range()).prop_map(|(n, layer, blocks)| PeerBody::FetchBlocks {
            request: n[0],
            layer,
            blocks,
            commit: Seq(n[1]),
        }),
        (n(), proptest::option::of(blocks(2))).prop_map(|(n, content)| PeerBody::Blocks { request: n[0], content }),
        Just(PeerBody::Release),
        coded::body(),
        any::<u64>().prop_map(|ask| PeerBody::AskRoom { ask }),
        any::<([u64; 4], [bool; 2])>().prop_map(|(numbers, [lacks_units, lacks_records])| {
            let [ask, growth_units, urgent_growth_units, loan_units] = numbers;
            let room =
                crate::merge::MergeRoom { growth_units, urgent_growth_units, loan_units, lacks_units, lacks_records };
            PeerBody::Room { ask, room }
        }),
        (any::<u64>(), layer(), layer()).prop_map(|(ask, from, through)| PeerBody::AskDigests { ask, from, through }),
        any::<[u64; 3]>().prop_map(|[commit, term, first]| PeerBody::AskKept {
            commit: Seq(commit),
            history: vec![TermStart { term: Term(term), first: Seq(first) }],
        }),
        (any::<u64>(), layer()).prop_map(|(request, layer)| PeerBody::FetchStale {
            request,
            layer,
            blocks: BlockRange::WHOLE
        }),
        layer().prop_map(|layer| PeerBody::Repaired { layer, blocks: BlockRange::WHOLE }),
        (n(), layer(), any::<[u8; 16]>()).prop_map(|(n, layer, digest)| {
            let version = Version { term: Term(n[1]), seq: Seq(n[2]) };
            PeerBody::Digests { ask: n[0], layers: vec![LayerDigest { layer, version, digest: Digest(digest) }; 3] }
        }),
    ]
}

fn frame() -> impl Strategy<Value = PeerFrame> {
    let groups = || {
        proptest::collection::vec(any::<(u64, u32, u64)>(), 0..5).prop_map(|list| {
            let group = |(pool, index, term)| (PgId { pool: StoragePoolId(pool), index }, Term(term));
            list.into_iter().map(group).collect::<Vec<_>>()
        })
    };
    prop_oneof![
        8 => (any::<[u64; 7]>(), body()).prop_map(|(n, body)| PeerFrame::Replica(PeerMessage {
            pg: PgId { pool: StoragePoolId(n[0]), index: n[1] as u32 },
            term: Term(n[2]),
            from: DeviceId(n[3]),
            to: DeviceId(n[4]),
            incarnation: ProcessIncarnation(n[5]),
            to_incarnation: ProcessIncarnation(n[6]),
            body,
        })),
        1 => (any::<[u64; 3]>(), groups()).prop_map(|(n, confirmed)| PeerFrame::Lease(LeaseMessage::Ask {
            from: SdsId(n[0]),
            incarnation: ProcessIncarnation(n[1]),
            sent_at: Nanos(n[2]),
            confirmed,
        })),
        1 => (any::<[u64; 5]>(), groups()).prop_map(|(n, exclude)| PeerFrame::Lease(LeaseMessage::Grant {
            from: SdsId(n[0]),
            incarnation: ProcessIncarnation(n[1]),
            to_incarnation: ProcessIncarnation(n[2]),
            sent_at: Nanos(n[3]),
            lease_ms: n[4],
            exclude,
        })),
        1 => (any::<[u64; 3]>(), any::<Option<u64>>(), groups()).prop_map(|(n, span, groups)| PeerFrame::ReadGrant(ReadGrantMessage {
            kind: span.map_or(ReadGrantKind::Ask, |span_ms| ReadGrantKind::Grant { span_ms }),
            holder: ProcessIncarnation(n[0]),
            sent_at: Nanos(n[1]),
            revision: Revision(n[2]),
            groups: groups.into_iter().map(|(pg, term)| (pg, Epoch(term.0))).collect(),
        })),
    ]
}

proptest! {
    #[test]
    fn every_frame_survives_its_encoding(frame in frame()) {
        let encoded = frame.encode();
        prop_assert_eq!(PeerFrame::decode(&encoded.header, joined(&encoded)), Ok(normal(frame)));
    }

    #[test]
    fn no_truncation_and_no_extension_decodes(frame in frame()) {
        let encoded = frame.encode();
        let payload = joined(&encoded);
        for cut in 0..encoded.header.len() {
            prop_assert!(PeerFrame::decode(&encoded.header[..cut], payload.clone()).is_err());
        }
        if !payload.is_empty() {
            prop_assert!(PeerFrame::decode(&encoded.header, payload.slice(1..)).is_err());
        }
        let longer = [encoded.header.as_slice(), &[0]].concat();
        prop_assert_eq!(PeerFrame::decode(&longer, payload.clone()), Err(PeerDecodeError::Trailing));
        let more = Bytes::from([&payload[..], &[0]].concat());
        prop_assert_eq!(PeerFrame::decode(&encoded.header, more), Err(PeerDecodeError::PayloadMismatch));
    }

    #[test]
    fn random_bytes_never_panic(mut bytes in proptest::collection::vec(any::<u8>(), 0..200), kind in 0..70_u8) {
        let _ = PeerFrame::decode(&bytes, Bytes::new());
        if bytes.len() > 2 {
            (bytes[0], bytes[1]) = (PEER_VERSION, kind);
            let _ = PeerFrame::decode(&bytes, Bytes::from(vec![0; 8192]));
        }
    }
}

fn of_replica(frame: PeerFrame) -> Option<PeerMessage> {
    if let PeerFrame::Replica(message) = frame { Some(message) } else { None }
}

fn encoded(batch: &PeerBatch) -> EncodedPeer {
    let mut encoded = EncodedPeer::default();
    batch.encode_into(&mut encoded);
    encoded
}

/// A `Replicate` with one write of so many blocks.
fn write_of(blocks: u16) -> PeerMessage {
    let (blocks, pg) = (BlockRange::new(0, blocks).unwrap(), PgId::default());
    let data = Bytes::from(vec![7; blocks.bytes()]);
    let body = EntryBody::Write { layer: LayerKey::default(), blocks, checksums: block_checksums(&data), data };
    let entries = vec![Entry { pg, version: Version::default(), identity: None, body }];
    let (incarnation, body) =
        (ProcessIncarnation(3), PeerBody::Replicate { stream: 1, number: 1, commit: Seq(0), entries });
    PeerMessage {
        pg,
        term: Term(1),
        from: DeviceId(1),
        to: DeviceId(2),
        incarnation,
        to_incarnation: incarnation,
        body,
    }
}

proptest! {
    #[test]
    fn a_batch_survives_its_encoding_and_no_part_of_it_decodes(frames in proptest::collection::vec(frame(), 0..24)) {
        let messages = frames.into_iter().filter_map(of_replica).filter(|message| PeerBatch::fitting([message]) == 1);
        let batch = PeerBatch { messages: messages.collect() };
        let encoded = encoded(&batch);
        prop_assert!(PeerBatch::has_header(&encoded.header));
        prop_assert_eq!(PeerBatch::decode(&encoded.header, joined(&encoded)), Ok(batch));
        let cut = &encoded.header[..encoded.header.len() - 1];
        prop_assert!(PeerBatch::decode(cut, joined(&encoded)).is_err());
    }
}

#[test]
fn a_batch_takes_small_writes_up_to_a_limit_and_a_large_one_only_without_other_data() {
    let fitting = |blocks: &[u16]| PeerBatch::fitting(&blocks.iter().copied().map(write_of).collect::<Vec<_>>());
    assert_eq!([fitting(&[1; 40]), fitting(&[256, 1]), fitting(&[1, 256])], [32, 1, 1]);
    let release = PeerMessage { body: PeerBody::Release, ..write_of(1) };
    assert_eq!(
        PeerBatch::fitting([&write_of(1), &release, &write_of(1)]),
        1,
        "nothing passes a message that goes alone"
    );
    let encoded = encoded(&PeerBatch { messages: vec![write_of(1), release] });
    assert_eq!(PeerBatch::decode(&encoded.header, joined(&encoded)), Err(PeerDecodeError::UnknownKind(16)));
}

#[test]
fn an_entry_of_a_batch_does_not_keep_the_data_of_other_groups_in_memory() {
    for (count, is_shared) in [(1, true), (2, false)] {
        let encoded = encoded(&PeerBatch { messages: vec![write_of(1); count] });
        let payload = joined(&encoded);
        let _batch = PeerBatch::decode(&encoded.header, payload.clone()).unwrap();
        assert_eq!(!payload.is_unique(), is_shared, "{count} messages");
    }
}

#[test]
fn a_count_beyond_its_limit_is_refused_before_anything_is_allocated() {
    let frame = PeerFrame::Replica(PeerMessage {
        pg: PgId::default(),
        term: Term(1),
        from: DeviceId(1),
        to: DeviceId(2),
        incarnation: ProcessIncarnation(3),
        to_incarnation: ProcessIncarnation(4),
        body: PeerBody::RemoveLayers { stream: 1, number: 1, layers: vec![] },
    });
    let mut header = frame.encode().header;
    let at = header.len() - 4;
    header[at..].copy_from_slice(&u32::MAX.to_le_bytes());
    assert_eq!(PeerFrame::decode(&header, Bytes::new()), Err(PeerDecodeError::TooMany(u32::MAX)));
}

#[test]
fn a_newer_version_is_refused_by_name() {
    assert_eq!(PeerFrame::decode(&[2, 1], Bytes::new()), Err(PeerDecodeError::UnknownVersion(2)));
}
