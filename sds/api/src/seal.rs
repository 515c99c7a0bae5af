//! Seals: authenticators of the frames of one connection, for protection domains whose transport is `signed`.
//!
//! ```text
//! | front | header ... | authenticator (16) | payload ... |
//!           \____ the front's header length ____/
//! ```
//!
//! After the handshake every frame of both sides carries one, at the end of its header. It covers kind, lengths, header
//! and payload, under a key of its own for each direction, which both sides derive from the secret that they have
//! proved to each other and from both nonces; and the number of the frame within its direction, which is not sent. So
//! nobody on the way can change, forge, repeat, reorder, reflect or leave out a frame unnoticed; the reader ends the
//! connection, and what was asked on it is asked again. Nothing is hidden: `tls` is for that.
//!
//! The authenticator is AEGIS-128L as a MAC, with the frame's number as nonce; docs/internals/decisions/0003-wire-formats.md
//! says why.

use aegis::aegis128l::Aegis128LMac;
use bytes::Bytes;
use mdm_api::frame::FrameKind;
use mdm_api::ids::{ProcessIncarnation, SdcId, SdsId};
use mdm_api::model::DomainKey;
use mdm_api::ticket::{Nonce, equal, keyed};

use crate::open::PeerLink;

/// Bytes of an authenticator.
pub const SEAL_BYTES: usize = 16;

/// A frame that is not what the other side sent next: changed, forged, repeated, out of order, or after a gap.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("a frame was altered in transit, or an earlier frame is missing")]
pub struct Broken;

/// The keys of a connection.
pub struct SealKeys {
    to_called: [u8; 16],
    to_caller: [u8; 16],
}

impl SealKeys {
    /// Between a client and a data server: `secret` is that of the ticket shown in the handshake.
    pub fn of_client(
        secret: &[u8; 32],
        version: u16,
        (sdc, sds): (SdcId, SdsId),
        server_nonce: &Nonce,
        client_nonce: &Nonce,
    ) -> Self {
        let ids = [sdc.0, sds.0].map(u64::to_le_bytes).concat();
        Self::derive(secret, b"seal client", &[&version.to_le_bytes(), &ids, server_nonce, client_nonce])
    }

    /// Between two data servers.
    pub fn of_peers(
        key: &DomainKey,
        version: u16,
        link: PeerLink,
        caller: (SdsId, ProcessIncarnation),
        called: (SdsId, ProcessIncarnation),
        called_nonce: &Nonce,
        caller_nonce: &Nonce,
    ) -> Self {
        let ids = [caller.0.0, caller.1.0, called.0.0, called.1.0].map(u64::to_le_bytes).concat();
        let parts: [&[u8]; 5] = [&version.to_le_bytes(), &[link.number()], &ids, called_nonce, caller_nonce];
        Self::derive(&key.secret, b"seal peer", &parts)
    }

    fn derive(secret: &[u8; 32], context: &[u8], parts: &[&[u8]]) -> Self {
        let both = keyed(secret, context, parts);
        let (mut to_called, mut to_caller) = ([0; 16], [0; 16]);
        to_called.copy_from_slice(&both[..16]);
        to_caller.copy_from_slice(&both[16..]);
        Self { to_called, to_caller }
    }

    /// For the side that connected.
    pub fn caller(&self) -> (Sealer, Unsealer) {
        (Sealer(Direction::new(self.to_called)), Unsealer(Direction::new(self.to_caller)))
    }

    /// For the side that was connected to.
    pub fn called(&self) -> (Sealer, Unsealer) {
        (Sealer(Direction::new(self.to_caller)), Unsealer(Direction::new(self.to_called)))
    }
}

struct Direction {
    key: [u8; 16],
    frames: u64,
}

impl Direction {
    fn new(key: [u8; 16]) -> Self {
        Self { key, frames: 0 }
    }

    fn next<'a>(
        &mut self,
        kind: FrameKind,
        header: &[u8],
        payload: impl Iterator<Item = &'a [u8]> + Clone,
    ) -> [u8; SEAL_BYTES] {
        let payload_bytes: usize = payload.clone().map(<[u8]>::len).sum();
        let mut nonce = [0; 16];
        nonce[..8].copy_from_slice(&self.frames.to_le_bytes());
        self.frames += 1;
        let mut front = [0; 16];
        front[..2].copy_from_slice(&(kind as u16).to_le_bytes());
        front[4..8].copy_from_slice(&(header.len() as u32).to_le_bytes());
        front[8..].copy_from_slice(&(payload_bytes as u64).to_le_bytes());
        let mut mac = Aegis128LMac::<SEAL_BYTES>::new_with_nonce(&self.key, &nonce);
        mac.update(&front);
        mac.update(header);
        payload.for_each(|piece| mac.update(piece));
        mac.finalize()
    }
}

/// Seals what one side sends, in order.
pub struct Sealer(Direction);

/// Checks what the other side has sealed, in order.
pub struct Unsealer(Direction);

impl Sealer {
    /// The authenticator of the next frame, to be put behind its header.
    pub fn seal<'a>(
        &mut self,
        kind: FrameKind,
        header: &[u8],
        payload: impl IntoIterator<Item = &'a Bytes, IntoIter: Clone>,
    ) -> [u8; SEAL_BYTES] {
        self.0.next(kind, header, payload.into_iter().map(|piece| &piece[..]))
    }
}

impl Unsealer {
    /// The length of the header without its authenticator, if this is the frame that the other side sealed next. After an
    /// error nothing of the connection counts any more.
    pub fn check(&mut self, kind: FrameKind, header: &[u8], payload: &[u8]) -> Result<usize, Broken> {
        let length = header.len().checked_sub(SEAL_BYTES).ok_or(Broken)?;
        let (plain, seal) = header.split_at(length);
        let expected = self.0.next(kind, plain, std::iter::once(payload));
        if equal(&expected, seal) { Ok(length) } else { Err(Broken) }
    }
}

#[cfg(test)]
mod tests {
    use mdm_api::ids::{KeyId, ProtectionDomainId};
    use proptest::prelude::*;

    use super::*;

    const KIND: FrameKind = FrameKind::ClientRequest;

    fn keys(secret: u8, nonce: u8) -> SealKeys {
        SealKeys::of_client(&[secret; 32], 2, (SdcId(1), SdsId(2)), &[nonce; 32], &[4; 32])
    }

    /// A sealed frame: header with its authenticator, and payload.
    fn frame(sealer: &mut Sealer, header: &[u8], payload: &[u8]) -> (Vec<u8>, Vec<u8>) {
        // In pieces, as data leaves a server.
        let pieces: Vec<Bytes> = payload.chunks(7).map(Bytes::copy_from_slice).collect();
        let seal = sealer.seal(KIND, header, &pieces);
        ([header, &seal].concat(), payload.to_vec())
    }

    #[test]
    fn every_flipped_bit_of_a_sealed_frame_is_refused() {
        let keys = keys(1, 2);
        let (header, payload) = frame(&mut keys.caller().0, b"a header", &[7; 100]);
        assert_eq!(keys.called().1.check(KIND, &header, &payload), Ok(8));
        for bit in 0..(header.len() + payload.len()) * 8 {
            let mut bytes = [&header[..], &payload].concat();
            bytes[bit / 8] ^= 1 << (bit % 8);
            let (header, payload) = bytes.split_at(header.len());
            assert_eq!(keys.called().1.check(KIND, header, payload), Err(Broken), "bit {bit}");
        }
        assert_eq!(keys.called().1.check(FrameKind::DataOpen, &header, &payload), Err(Broken), "another kind");
        assert_eq!(keys.called().1.check(KIND, &header[..SEAL_BYTES - 1], &payload), Err(Broken), "no room for a seal");
    }

    #[test]
    fn a_frame_is_good_for_one_connection_direction_and_pair_of_sides() {
        let sealed = frame(&mut keys(1, 2).caller().0, b"header", b"payload");
        let check = |mut unsealer: Unsealer| unsealer.check(KIND, &sealed.0, &sealed.1);
        assert_eq!(check(keys(1, 2).called().1), Ok(6));
        assert_eq!(check(keys(1, 2).caller().1), Err(Broken), "sent back to its sender");
        assert_eq!(check(keys(1, 3).called().1), Err(Broken), "on another connection");
        assert_eq!(check(keys(3, 2).called().1), Err(Broken), "under another secret");
        let key = DomainKey { id: KeyId(1), protection_domain: ProtectionDomainId(2), secret: [1; 32] };
        let process = |sds, process| (SdsId(sds), ProcessIncarnation(process));
        let peers = |version, link, called| {
            SealKeys::of_peers(&key, version, link, process(1, 5), process(2, called), &[2; 32], &[4; 32])
        };
        let sealed = frame(&mut peers(2, PeerLink::Bulk, 6).caller().0, b"header", b"payload");
        let check = |keys: SealKeys| keys.called().1.check(KIND, &sealed.0, &sealed.1);
        assert_eq!(check(peers(2, PeerLink::Bulk, 6)), Ok(6));
        assert_eq!(check(peers(2, PeerLink::Control, 6)), Err(Broken), "on the other link");
        assert_eq!(check(peers(2, PeerLink::Bulk, 7)), Err(Broken), "to another process");
        assert_eq!(check(peers(3, PeerLink::Bulk, 6)), Err(Broken), "of another version");
    }

    proptest! {
        /// Whoever sits in between delivers the frames of a conversation as he likes: some twice, some late, some never.
        #[test]
        fn frames_are_taken_in_their_order_and_not_one_after_the_first_that_is_not_next(
            sent in proptest::collection::vec((proptest::collection::vec(any::<u8>(), 0..40), proptest::collection::vec(any::<u8>(), 0..200)), 1..8),
            delivered in proptest::collection::vec(0_usize..8, 0..10),
        ) {
            let keys = keys(1, 2);
            let (mut sealer, mut unsealer) = (keys.caller().0, keys.called().1);
            let frames: Vec<_> = sent.iter().map(|(header, payload)| frame(&mut sealer, header, payload)).collect();
            for (next, index) in delivered.into_iter().enumerate() {
                let Some((header, payload)) = frames.get(index) else { break };
                let taken = unsealer.check(KIND, header, payload);
                prop_assert_eq!(taken.is_ok(), index == next);
                if taken.is_err() {
                    break; // the reader ends the connection
                }
            }
        }
    }
}
