//! One end of an NVMe/TCP connection. Frames carry its bytes unchecked, so that only NVMe's digests find a flipped bit.

use std::net::{IpAddr, Ipv4Addr};

use bytes::{Buf, BytesMut};
use mdm_api::frame::FrameKind;
use sdc_nvme::wire::{Decoder, Fatal, Outbox, Pdu};

use crate::core::Core;
use crate::net::{ConnId, Frame, NodeId};

pub fn ip_of(node: NodeId) -> IpAddr {
    Ipv4Addr::new(10, 0, 0, node as u8).into()
}

pub struct Queue {
    pub conn: ConnId,
    decoder: Decoder,
    input: BytesMut,
    outbox: Outbox,
}

impl Queue {
    pub fn new(conn: ConnId, decoder: Decoder) -> Self {
        Self { conn, decoder, input: BytesMut::new(), outbox: Outbox::default() }
    }

    pub fn send(&mut self, core: &mut Core, from: NodeId, pdus: impl IntoIterator<Item = Pdu>) {
        pdus.into_iter().for_each(|pdu| self.outbox.push(pdu));
        let bytes = self.outbox.copy_to_bytes(self.outbox.remaining());
        core.send(self.conn, from, Frame::new(FrameKind::ClientRequest, vec![0], bytes));
    }

    /// The PDUs that the frame completes. An error is the last item.
    pub fn receive(&mut self, frame: Frame) -> impl Iterator<Item = Result<Pdu, Fatal>> + use<> {
        let Some((.., bytes)) = frame.open() else { return vec![Err(Fatal::HeaderDigest)].into_iter() };
        self.input.extend_from_slice(&bytes);
        let mut all = Vec::new();
        while all.last().is_none_or(Result::is_ok)
            && let Some(next) = self.decoder.decode(&mut self.input).transpose()
        {
            all.push(next);
        }
        all.into_iter()
    }
}
