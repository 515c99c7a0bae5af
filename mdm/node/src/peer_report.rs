//! Reports that members send each other beside the messages of Raft: a head that names the kind, then the report.

use bytes::Bytes;
use mdm_api::msgpack;
use serde::Serialize;
use serde::de::DeserializeOwned;

pub(crate) trait PeerReport: Serialize + DeserializeOwned {
    /// No message of Raft begins like this.
    const HEAD: &'static [u8];

    fn encode(&self) -> Bytes {
        let mut bytes = Self::HEAD.to_vec();
        msgpack::append(&mut bytes, self);
        Bytes::from(bytes)
    }

    /// `None` for a message of another kind.
    fn decode(bytes: &[u8]) -> Option<Self> {
        msgpack::from_slice(bytes.strip_prefix(Self::HEAD)?).ok()
    }
}
