//! Snapshots: the state after an entry, and the members at that moment, so that the log before it is not needed.
//!
//! The same body is kept in a file and sent to a follower that is behind the compacted log. The state is opaque here.

use bytes::Bytes;

use crate::codec::{DecodeError, Put, Reader, unseal};
use crate::identity::StoreId;
use crate::limits::MAX_STATE_BYTES;
use crate::members::Members;

const MAGIC: u32 = 0x534e_5341;
/// Version 1: the first.
const VERSION: u8 = 1;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Snapshot {
    /// The last entry in it.
    pub index: u64,
    /// The term of that entry.
    pub term: u64,
    /// Position of the last durable record of this log when it was written. Not sent.
    pub position: u64,
    /// The members after that entry.
    pub members: Members,
    /// The state after that entry.
    pub state: Bytes,
}

impl Snapshot {
    /// As the content of the snapshot file of the log `store`.
    pub fn encode_file(&self, store: StoreId) -> Bytes {
        Bytes::from(self.file_parts(store).concat())
    }

    /// The same in pieces. The state is one of them, and is not copied.
    pub fn file_parts(&self, store: StoreId) -> Vec<Bytes> {
        let mut head = Vec::new();
        head.put_u32(MAGIC);
        head.put_u8(VERSION);
        for field in [store.0, self.index, self.term, self.position] {
            head.put_u64(field);
        }
        self.members.encode(&mut head);
        head.put_count(self.state.len());
        let mut sum = Vec::new();
        sum.put_u32(crc32c::crc32c_append(crc32c::crc32c(&head), &self.state));
        vec![head.into(), self.state.clone(), sum.into()]
    }

    /// Reads a snapshot file: the log that it belongs to, and the snapshot.
    pub fn decode_file(bytes: &[u8]) -> Result<(StoreId, Self), DecodeError> {
        let mut reader = Reader::new(unseal(bytes)?);
        if reader.u32()? != MAGIC {
            return Err(DecodeError::Magic);
        }
        match reader.u8()? {
            VERSION => {}
            version => return Err(DecodeError::Version(version)),
        }
        let store = StoreId(reader.u64()?);
        let (index, term) = (reader.number("index")?, reader.number("term")?);
        let position = reader.number("position")?;
        let (members, state) = Self::decode_body(&mut reader)?;
        Ok((store, Self { index, term, position, members, state }))
    }

    /// Members and state, as they travel to a follower.
    pub fn encode_body(&self, out: &mut Vec<u8>) {
        self.members.encode(out);
        out.put_bytes(&self.state);
    }

    /// Reads what [`Snapshot::encode_body`] wrote; nothing may follow it.
    pub fn decode_body(reader: &mut Reader<'_>) -> Result<(Members, Bytes), DecodeError> {
        let members = Members::decode(reader)?;
        let state = Bytes::copy_from_slice(reader.bytes("state", MAX_STATE_BYTES)?);
        reader.end()?;
        Ok((members, state))
    }
}
