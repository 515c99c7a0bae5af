//! PDUs survive their encoding, and malformed ones are refused early.

use bytes::{Buf, BytesMut};

use super::*;
use crate::command::Status;
use crate::host;

fn encoded(pdus: &[Pdu]) -> Vec<u8> {
    let mut outbox = Outbox::default();
    pdus.iter().for_each(|pdu| outbox.push(pdu.clone()));
    outbox.copy_to_bytes(outbox.remaining()).to_vec()
}

/// Feeds the bytes in pieces of this size.
fn decoded(mut decoder: Decoder, bytes: &[u8], step: usize) -> Result<Vec<Pdu>, Fatal> {
    let (mut input, mut pdus) = (BytesMut::new(), Vec::new());
    for piece in bytes.chunks(step) {
        input.extend_from_slice(piece);
        while let Some(pdu) = decoder.decode(&mut input)? {
            pdus.push(pdu);
        }
    }
    Ok(pdus)
}

fn small_write() -> Pdu {
    host::write(1, 4096, Bytes::from(vec![7; 512])).capsule(9)
}

#[test]
fn pdus_survive_their_encoding_with_any_digests_and_any_cuts() {
    for (header, data) in [(false, false), (true, false), (false, true), (true, true)] {
        let (digests, large) = (Digests { header, data }, Bytes::from(vec![5; 9000]));
        let more = Pdu::HostData { id: 1, tag: 2, offset: 512, data: large.clone(), is_damaged: false };
        let of_host =
            [Pdu::InitRequest(digests), small_write(), host::read(1, 0, 512).capsule(3), more, Pdu::HostTermination(3)];
        let of_target = [
            Pdu::InitResponse(digests),
            Pdu::ReadyToTransfer { id: 1, tag: 2, length: 3 },
            Pdu::TargetData { id: 4, data: vec![large] },
            Pdu::Response(Completion { result: 1 << 40, head: 2, queue: 3, id: 4, status: Status::OUT_OF_RANGE }),
            Pdu::TargetTermination(5),
        ];
        for step in [1, 7, 100_000] {
            assert_eq!(decoded(Decoder::of_host(), &encoded(&of_host), step).unwrap(), of_host);
            assert_eq!(decoded(Decoder::of_target(), &encoded(&of_target), step).unwrap(), of_target);
        }
    }
}

#[test]
fn an_oversized_pdu_is_refused_by_its_first_eight_bytes() {
    for length in [u32::MAX, 72 + (1 << 20), 72 + (16 << 10) + 1] {
        let mut bytes = encoded(&[Pdu::InitRequest(Digests::default())]);
        bytes.extend([kind::COMMAND, 0, 72, 72].into_iter().chain(length.to_le_bytes()));
        assert_eq!(decoded(Decoder::of_host(), &bytes, 4096), Err(Fatal::TooLong));
    }
}

#[test]
fn the_first_pdu_and_only_the_first_is_the_initialisation() {
    let init = Pdu::InitRequest(Digests::default());
    assert_eq!(decoded(Decoder::of_host(), &encoded(&[small_write()]), 4096), Err(Fatal::OutOfSequence));
    assert_eq!(decoded(Decoder::of_host(), &encoded(&[init.clone(), init]), 4096), Err(Fatal::OutOfSequence));
}

#[test]
fn digests_catch_every_flipped_byte() {
    let good = [Pdu::InitRequest(Digests { header: true, data: true }), small_write()];
    for at in 128..encoded(&good).len() {
        let mut bytes = encoded(&good);
        bytes[at] ^= 0x10;
        let found = decoded(Decoder::of_host(), &bytes, 4096);
        assert!(matches!(found.as_deref(), Err(_) | Ok([_, Pdu::Command { is_damaged: true, .. }])), "byte {at}");
    }
}
