//! The bytes of coded layers and of messages about shards. The latter are MessagePack, with their pages as the payload.

use bytes::BufMut;
use mdm_api::msgpack;

use super::{PeerDecodeError, Reader, encode_blocks, encode_copy, put_count};
use crate::block::CHUNK_BLOCKS;
use crate::entry::{EntryDecodeError, get_u32};
use crate::peer::{EncodedPeer, PEER_HEADER_BYTES_MAX};
use crate::shards::{ShardBody, ShardMessage};
use crate::stripe::{CodedLayer, Stripe};

pub(super) fn encode_layer(layer: &CodedLayer, encoded: &mut EncodedPeer) {
    let out = &mut encoded.header;
    layer.stripe.encode(out);
    layer.checksums.iter().for_each(|sum| out.put_u32_le(*sum));
    out.put_u8(u8::from(!layer.plain.zeroed.is_empty()));
    encode_copy(&layer.plain, encoded);
}

pub(super) fn decode_layer(reader: &mut Reader<'_>) -> Result<CodedLayer, PeerDecodeError> {
    let stripe = Stripe::decode(&mut reader.input)?;
    let checksums = stripe.cold.iter().map(|_| get_u32(&mut reader.input)).collect::<Result<_, _>>()?;
    let hides = reader.flag()?;
    let layer = CodedLayer::new(reader.copy(hides)?, stripe, checksums);
    if layer.is_well_formed() { Ok(layer) } else { Err(EntryDecodeError::BadRange.into()) }
}

pub(super) fn encode_message(message: &ShardMessage, encoded: &mut EncodedPeer) {
    let (out, mut body) = (&mut encoded.header, Vec::new());
    msgpack::append(&mut body, &message.body);
    out.put_u64_le(message.ask);
    put_count(out, body.len(), PEER_HEADER_BYTES_MAX);
    out.put_slice(&body);
    put_count(out, message.content.checksums.len(), CHUNK_BLOCKS.into());
    encode_blocks(&message.content.checksums, &message.content.data, encoded);
}

pub(super) fn decode_message(reader: &mut Reader<'_>) -> Result<ShardMessage, PeerDecodeError> {
    let (ask, length) = (reader.u64()?, reader.count(PEER_HEADER_BYTES_MAX, 1)?);
    let bytes = reader.input.split_off(..length).ok_or(EntryDecodeError::Short)?;
    let body = msgpack::from_slice(bytes).map_err(|_| EntryDecodeError::BadRange)?;
    // A position beyond its row would name the shard layers of another row.
    if let ShardBody::Read { position, .. } | ShardBody::Order { position, .. } = body
        && position.index() >= position.scheme().width()
    {
        return Err(EntryDecodeError::BadRange.into());
    }
    let pages = reader.count(CHUNK_BLOCKS.into(), 4)?;
    Ok(ShardMessage { ask, body, content: reader.blocks(pages)? })
}
