//! The format of the file in which a data server stores its cluster map.
//!
//! ```text
//! "ASHLARMAP", version (1 byte), then records: length (4 bytes), CRC32C (4 bytes), a map delta in MessagePack
//! ```
//!
//! Numbers are little-endian. The first record is the whole map, and each later one follows on the one before. A crash can tear only
//! the last record, because each process begins a new file and appends nothing after a failed write.

use std::fmt;

use mdm_api::epoch::Revision;
use mdm_api::map::{ClusterMap, MapDelta};
use mdm_api::msgpack;
use sds_api::checksum::crc32c;

const MAGIC: &[u8] = b"ASHLARMAP";
const VERSION: u8 = 1;

/// A change of the file. It must be durable before it is reported as done.
#[derive(Clone, Debug)]
pub struct MapWrite(pub(crate) MapDelta);

impl MapWrite {
    /// True if the bytes replace the file, in one atomic step. Otherwise they are appended.
    pub fn replaces(&self) -> bool {
        self.0.from == Revision(0)
    }

    /// The bytes to write. Encoding a large map takes time, so do not call this on the event loop.
    pub fn to_bytes(&self) -> Vec<u8> {
        let record = msgpack::to_vec(&self.0);
        let header = if self.replaces() { [MAGIC, &[VERSION]].concat() } else { Vec::new() };
        [&header[..], &(record.len() as u32).to_le_bytes(), &crc32c(&record).to_le_bytes(), &record].concat()
    }
}

/// Why a file holds no map.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Unreadable {
    Damaged,
    Version(u8),
}

impl fmt::Display for Unreadable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Damaged => write!(f, "it is damaged"),
            Self::Version(version) => {
                write!(f, "it has version {version}, but this release supports version {VERSION}")
            }
        }
    }
}

/// The map after the last intact record.
pub(crate) fn read(file: &[u8]) -> Result<ClusterMap, Unreadable> {
    let (version, mut rest) = file.strip_prefix(MAGIC).and_then(<[u8]>::split_first).ok_or(Unreadable::Damaged)?;
    if *version != VERSION {
        return Err(Unreadable::Version(*version));
    }
    let mut map = ClusterMap::default();
    while let Some((delta, after)) = read_record(rest)
        && map.apply(&delta) == Ok(true)
    {
        rest = after;
    }
    if map.revision() == Revision(0) { Err(Unreadable::Damaged) } else { Ok(map) }
}

fn read_record(bytes: &[u8]) -> Option<(MapDelta, &[u8])> {
    let (length, rest) = bytes.split_first_chunk()?;
    let (checksum, rest) = rest.split_first_chunk()?;
    let (record, rest) = rest.split_at_checked(u32::from_le_bytes(*length) as usize)?;
    if crc32c(record) != u32::from_le_bytes(*checksum) {
        return None;
    }
    Some((msgpack::from_slice(record).ok()?, rest))
}
