//! The format of the file in which a data server stores its cluster map.
//!
//! ```text
//! "ASHLARMAP", version (1 byte), then records: length (4 bytes), CRC32C (4 bytes), a map delta in MessagePack
//! ```
//!
//! Numbers are little-endian. The first record is the whole map, and each later one follows on the one before. A crash can tear only
//! the last record, because each process begins a new file and appends nothing after a failed write.

use crc32c::crc32c;

use crate::epoch::Revision;
use crate::map::{ClusterMap, MapDelta};
use crate::msgpack;

const MAGIC: &[u8] = b"ASHLARMAP";
const VERSION: u8 = 1;

/// A change of the file. It must be durable before it is reported as done.
#[derive(Clone, Debug)]
pub struct MapWrite(pub MapDelta);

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
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Unreadable {
    /// It has no intact first record.
    #[error("it is damaged, or it is not a cluster map")]
    Damaged,
    /// A later release wrote it.
    #[error("it has version {0}, but this release supports version {VERSION}")]
    Version(u8),
}

/// False if a file that begins with these bytes is no map. It then need not be read to its end.
pub fn may_be_map(head: &[u8]) -> bool {
    head.starts_with(MAGIC)
}

/// The map after the last intact record.
pub fn read(file: &[u8]) -> Result<ClusterMap, Unreadable> {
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::SystemId;
    use crate::map::MapObject;
    use crate::model::System;

    fn write(from: u64, to: u64) -> Vec<u8> {
        let changed = vec![MapObject::System(System {
            id: SystemId(7),
            name: format!("n{to}"),
            rescue_notes: None,
            takes_batches: false,
            zones: Default::default(),
        })];
        MapWrite(MapDelta { from: Revision(from), to: Revision(to), changed, removed: Vec::new() }).to_bytes()
    }

    #[test]
    fn a_cut_or_damaged_file_gives_the_last_intact_map_or_an_error() {
        let (whole, file) = (write(0, 3).len(), [write(0, 3), write(3, 5)].concat());
        assert_eq!(read(&file).map(|map| map.revision()), Ok(Revision(5)));
        for at in 0..file.len() {
            let mut flipped = file.clone();
            flipped[at] ^= 0x40;
            for bytes in [&file[..at], &flipped] {
                assert_eq!(read(bytes).ok().map(|map| map.revision()), (at >= whole).then_some(Revision(3)), "{at}");
            }
        }
    }

    #[test]
    fn version_1_stays_readable_and_later_versions_are_named() {
        let record =
            b"\x84\xa4from\x00\xa2to\x03\xa7changed\x91\x81\xa6System\x82\xa2id\x07\xa4name\xa2n3\xa7removed\x90";
        let file = [b"ASHLARMAP\x01\x32\0\0\0", &crc32c(record).to_le_bytes()[..], record].concat();
        assert_eq!(file, write(0, 3));
        assert_eq!(read(&file).map(|map| map.system()), Ok(Some(SystemId(7))));
        assert_eq!(read(b"ASHLARMAP\x02"), Err(Unreadable::Version(2)));
    }
}
