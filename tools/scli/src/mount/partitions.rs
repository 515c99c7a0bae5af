//! Reads the partition table of a disk: GPT, or MBR with its logical partitions. Pure, over a function that reads.
//!
//! The kernel is not asked, because it would announce the partitions, and the host might activate the LVM or RAID in them.

use std::ops::Range;

const SECTOR_BYTES: u64 = 512;
/// More entries of a table are not looked at.
const ENTRIES_MAX: u64 = 256;
const GPT_ENTRY_BYTES: u64 = 128;
/// Types in an MBR.
const PROTECTIVE: u8 = 0xee;
const EXTENDED: [u8; 3] = [0x05, 0x0f, 0x85];

/// Reads so many bytes at an offset. It returns fewer at the end of the disk.
pub type Read<'a> = &'a dyn Fn(u64, usize) -> std::io::Result<Vec<u8>>;

/// A partition, with the number that Linux gives it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Partition {
    pub number: u32,
    pub range: Range<u64>,
}

/// The partitions that lie within the disk. None if it has no table.
pub fn partitions(read: Read<'_>, size_bytes: u64) -> std::io::Result<Vec<Partition>> {
    let mut found = table(read)?.partitions;
    found.retain(|Partition { range, .. }| 0 < range.start && range.start < range.end && range.end <= size_bytes);
    Ok(found)
}

/// Why a volume with the bytes of this disk would not show its partitions as they were.
pub fn defect(read: Read<'_>, size_bytes: u64) -> std::io::Result<Option<String>> {
    let Table { partitions, sector_bytes } = table(read)?;
    if sector_bytes != SECTOR_BYTES {
        return Ok(Some(format!(
            "its partition table is for sectors of {sector_bytes} bytes, and a volume has sectors of {SECTOR_BYTES}: import its \
             partitions one by one"
        )));
    }
    let last = partitions.iter().filter(|own| own.range.end > size_bytes).max_by_key(|own| own.range.end);
    Ok(last.map(|Partition { number, range }| {
        format!(
            "it ends at byte {size_bytes}, but its partition {number} at byte {}: copy the whole disk again",
            range.end
        )
    }))
}

struct Table {
    partitions: Vec<Partition>,
    sector_bytes: u64,
}

fn table(read: Read<'_>) -> std::io::Result<Table> {
    let primary = mbr_entries(&read(0, SECTOR_BYTES as usize)?);
    if primary.iter().any(|entry| entry.kind == PROTECTIVE) {
        return gpt(read);
    }
    Ok(Table { partitions: mbr(read, &primary)?, sector_bytes: SECTOR_BYTES })
}

fn little(bytes: &[u8], at: usize, width: usize) -> u64 {
    bytes.iter().skip(at).take(width).rev().fold(0, |sum, byte| sum << 8 | u64::from(*byte))
}

fn gpt(read: Read<'_>) -> std::io::Result<Table> {
    // A disk that was imported may have had large sectors.
    for sector_bytes in [SECTOR_BYTES, 4096] {
        let header = read(sector_bytes, SECTOR_BYTES as usize)?;
        if !header.starts_with(b"EFI PART") || little(&header, 84, 4) != GPT_ENTRY_BYTES {
            continue;
        }
        let count = little(&header, 80, 4).min(ENTRIES_MAX);
        let table = read(little(&header, 72, 8).saturating_mul(sector_bytes), (count * GPT_ENTRY_BYTES) as usize)?;
        let used =
            (1..).zip(table.as_chunks::<{ GPT_ENTRY_BYTES as usize }>().0).filter(|(_, entry)| entry[..16] != [0; 16]);
        let partition = |(number, entry): (_, &[u8; _])| {
            let (first, end) = (little(entry, 32, 8), little(entry, 40, 8).saturating_add(1));
            Partition { number, range: first.saturating_mul(sector_bytes)..end.saturating_mul(sector_bytes) }
        };
        return Ok(Table { partitions: used.map(partition).collect(), sector_bytes });
    }
    Ok(Table { partitions: Vec::new(), sector_bytes: SECTOR_BYTES })
}

/// A used entry of an MBR, or of a table in an extended partition.
struct Entry {
    slot: u32,
    kind: u8,
    start: u64,
    length: u64,
}

impl Entry {
    fn is_extended(&self) -> bool {
        EXTENDED.contains(&self.kind)
    }

    fn partition(&self, number: u32, base: u64) -> Partition {
        Partition { number, range: base + self.start..base + self.start + self.length }
    }
}

fn mbr_entries(sector: &[u8]) -> Vec<Entry> {
    let Some(table) = sector.get(446..512).and_then(|table| table.strip_suffix(&[0x55, 0xaa])) else {
        return Vec::new();
    };
    // The boot sector of NTFS or FAT ends in the same way, and has code or text here. An entry begins with its boot flag.
    if table.chunks(16).any(|entry| entry[0] & 0x7f != 0) {
        return Vec::new();
    }
    let entry = |(slot, bytes): (u32, &[u8])| {
        let [start, length] = [8, 12].map(|at| little(bytes, at, 4) * SECTOR_BYTES);
        Entry { slot, kind: bytes[4], start, length }
    };
    (1..).zip(table.chunks(16)).map(entry).filter(|entry| entry.length > 0).collect()
}

fn mbr(read: Read<'_>, primary: &[Entry]) -> std::io::Result<Vec<Partition>> {
    let plain = primary.iter().filter(|entry| !entry.is_extended());
    let mut found = Vec::from_iter(plain.map(|entry| entry.partition(entry.slot, 0)));
    let Some(extended) = primary.iter().find(|entry| entry.is_extended()) else { return Ok(found) };
    let (mut at, mut number, mut seen) = (extended.start, 5, Vec::new());
    while !seen.contains(&at) && (seen.len() as u64) < ENTRIES_MAX {
        seen.push(at);
        let entries = mbr_entries(&read(at, SECTOR_BYTES as usize)?);
        if let Some(logical) = entries.iter().find(|entry| !entry.is_extended()) {
            found.push(logical.partition(number, at));
            number += 1;
        }
        at = entries.iter().find(|entry| entry.is_extended()).map_or(at, |next| extended.start + next.start);
    }
    Ok(found)
}

#[cfg(test)]
pub mod tests {
    use super::*;

    /// Writes a table of `(type, first sector, sectors)` into a sector.
    pub fn put_mbr(disk: &mut [u8], sector: usize, entries: &[(u8, u32, u32)]) {
        let table = &mut disk[sector * 512 + 446..][..66];
        for (slot, (kind, start, length)) in table.chunks_mut(16).zip(entries) {
            slot[4] = *kind;
            slot[8..].copy_from_slice([*start, *length].map(u32::to_le_bytes).as_flattened());
        }
        table[64..].copy_from_slice(&[0x55, 0xaa]);
    }

    pub fn reader(disk: &[u8]) -> impl Fn(u64, usize) -> std::io::Result<Vec<u8>> {
        |offset, length| Ok(disk.iter().skip(offset as usize).take(length).copied().collect())
    }

    fn sectors(disk: &[u8]) -> Vec<(u32, u64, u64)> {
        let found = partitions(&reader(disk), disk.len() as u64).unwrap();
        found.iter().map(|found| (found.number, found.range.start / 512, found.range.end / 512)).collect()
    }

    #[test]
    fn logical_partitions_count_from_five_and_a_circle_of_them_ends() {
        let mut disk = vec![0; 100 * 512];
        assert_eq!(sectors(&disk), []);
        put_mbr(&mut disk, 0, &[(0, 0, 0), (0x83, 2, 8), (5, 20, 80), (0x83, 90, 11)]);
        put_mbr(&mut disk, 20, &[(0x83, 1, 9), (5, 10, 10)]);
        put_mbr(&mut disk, 30, &[(0x83, 2, 8), (5, 0, 10)]);
        assert_eq!(sectors(&disk), [(2, 2, 10), (5, 21, 30), (6, 32, 40)]);
    }

    #[test]
    fn a_gpt_is_read_with_both_sizes_of_sectors() {
        for size in [512, 4096] {
            let mut disk = vec![0; 20 * size];
            put_mbr(&mut disk, 0, &[(PROTECTIVE, 1, u32::MAX)]);
            disk[size..][..8].copy_from_slice(b"EFI PART");
            (disk[size + 72], disk[size + 80], disk[size + 84]) = (2, 4, 128);
            let second = 2 * size + 128;
            (disk[second], disk[second + 32], disk[second + 40]) = (1, 8, 15);
            disk[second + 128..][..128].fill(0xff);
            let scale = size as u64 / 512;
            assert_eq!(sectors(&disk), [(2, 8 * scale, 16 * scale)]);
            let defect = defect(&reader(&disk), disk.len() as u64).unwrap();
            assert_eq!(defect.is_some_and(|text| text.contains("sectors of 4096 bytes")), size == 4096);
        }
    }

    #[test]
    fn a_disk_that_ends_before_its_last_partition_has_a_defect() {
        let mut disk = vec![0; 100 * 512];
        put_mbr(&mut disk, 0, &[(0x83, 2, 8), (0x83, 10, 90)]);
        let defect = |disk: &[u8]| defect(&reader(disk), disk.len() as u64).unwrap();
        assert_eq!(defect(&disk), None);
        assert!(
            defect(&disk[..50_000]).unwrap().starts_with("it ends at byte 50000, but its partition 2 at byte 51200")
        );
        disk[446..510].fill(b'x');
        assert_eq!(defect(&disk), None, "text in a boot sector is no table");
    }
}
