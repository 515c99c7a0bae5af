//! Finds the file system that is to be mounted, or says what the disk holds instead. Pure, over a function that reads.

use std::ops::Range;

use anyhow::{Context, bail, ensure};
use mdm_view::rows::size;
use plugin_volumes::core::content::{Content, classify};
use serde::{Deserialize, Serialize};

use super::partitions::{Partition, Read, partitions};
use crate::signature::{self, PROBE_BYTES};

const ONLY: &str = "only ext4 and XFS can be mounted";

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Kind {
    /// Also ext2 and ext3.
    Ext4,
    Xfs,
}

impl Kind {
    /// Its name in the kernel.
    pub fn name(self) -> &'static str {
        match self {
            Self::Ext4 => "ext4",
            Self::Xfs => "xfs",
        }
    }
}

/// A file system and its place on the disk.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FileSystem {
    pub kind: Kind,
    pub range: Range<u64>,
    pub partition: Option<u32>,
    /// All partitions of the disk, if it was chosen among several without being named.
    pub among: Option<String>,
}

/// The file system in the wanted partition, or else the only one of the disk.
pub fn choose(read: Read<'_>, size_bytes: u64, wanted: Option<u32>) -> anyhow::Result<FileSystem> {
    let whole = look(read, 0..size_bytes, None)?;
    if let (Ok(found), None) = (&whole, wanted) {
        return Ok(found.clone());
    }
    let all = partitions(read, size_bytes)?;
    let look_into = |partition: &Partition| look(read, partition.range.clone(), Some(partition.number));
    if let Some(number) = wanted {
        ensure!(!all.is_empty(), "it has no partitions: omit --partition");
        let numbers = Vec::from_iter(all.iter().map(|partition| partition.number.to_string())).join(", ");
        let partition = all.iter().find(|partition| partition.number == number);
        let partition = partition.with_context(|| format!("it has no partition {number}, only {numbers}"))?;
        return look_into(partition)?.map_err(|other| anyhow::anyhow!("partition {number} holds {other}; {ONLY}"));
    }
    if let (Err(other), []) = (whole, &all[..]) {
        bail!("it holds {other}; {ONLY}");
    }
    let contents = all.iter().map(look_into).collect::<Result<Vec<_>, _>>()?;
    let describe = |(partition, content): (&Partition, &Result<FileSystem, &str>)| {
        let content = content.as_ref().map_or_else(|other| *other, |found| found.kind.name());
        format!("{} ({content}, {})", partition.number, size(partition.range.end - partition.range.start))
    };
    let listed = Vec::from_iter(all.iter().zip(&contents).map(describe)).join(", ");
    match Vec::from_iter(contents.iter().flatten())[..] {
        [only] => Ok(FileSystem { among: (all.len() > 1).then_some(listed), ..only.clone() }),
        [] => bail!("its partitions are {listed}; {ONLY}"),
        _ => bail!("it has several file systems: choose one with --partition; its partitions are {listed}"),
    }
}

/// The file system in a range, or the name of what is there instead.
fn look(
    read: Read<'_>,
    range: Range<u64>,
    partition: Option<u32>,
) -> std::io::Result<Result<FileSystem, &'static str>> {
    let first = read(range.start, (range.end - range.start).min(PROBE_BYTES as u64) as usize)?;
    Ok(match classify(&first, &[]) {
        // The kernel would look for that journal among the devices of this host, and write to it.
        Content::Ext4 { .. } if has_external_journal(&first) => Err("a file system whose journal is on another device"),
        Content::Ext4 { .. } => Ok(FileSystem { kind: Kind::Ext4, range, partition, among: None }),
        Content::Xfs { .. } => Ok(FileSystem { kind: Kind::Xfs, range, partition, among: None }),
        _ => Err(signature::content(&first).unwrap_or("no known file system")),
    })
}

/// The super block of ext4 is at 1024. It has the flag for a journal at 92, and the journal's inode at 224.
fn has_external_journal(first: &[u8]) -> bool {
    first[1024 + 92] & 4 != 0 && first[1024 + 224..][..4] == [0; 4]
}

#[cfg(test)]
mod tests {
    use super::super::partitions::tests::{put_mbr, reader};
    use super::*;

    fn chosen(disk: &[u8], wanted: Option<u32>) -> Result<(Kind, u64), String> {
        let found = choose(&reader(disk), disk.len() as u64, wanted);
        found.map(|found| (found.kind, found.range.start)).map_err(|error| error.to_string())
    }

    #[test]
    fn the_only_file_system_is_taken_and_of_several_the_named_one() {
        let mut disk = vec![0; 32 << 10];
        assert!(chosen(&disk, None).unwrap_err().starts_with("it holds no known file system"));
        assert!(chosen(&disk, Some(1)).unwrap_err().starts_with("it has no partitions"));
        put_mbr(&mut disk, 0, &[(0x83, 8, 8), (0x83, 16, 8), (0x83, 24, 8)]);
        disk[4096..][..6].copy_from_slice(b"LUKS\xba\xbe");
        assert!(chosen(&disk, None).unwrap_err().starts_with("its partitions are 1 (LUKS encryption, 4 KiB), 2 (no "));
        disk[8192..][..4].copy_from_slice(b"XFSB");
        assert_eq!(chosen(&disk, None), Ok((Kind::Xfs, 8192)));
        assert!(choose(&reader(&disk), 32 << 10, None).unwrap().among.unwrap().starts_with("1 (LUKS encryption"));
        disk[12_288 + 1080..][..2].copy_from_slice(&[0x53, 0xef]);
        assert!(chosen(&disk, None).unwrap_err().ends_with("2 (xfs, 4 KiB), 3 (ext4, 4 KiB)"));
        assert_eq!(chosen(&disk, Some(3)), Ok((Kind::Ext4, 12_288)));
        assert!(chosen(&disk, Some(1)).unwrap_err().starts_with("partition 1 holds LUKS"));
        assert_eq!(chosen(&disk, Some(4)).unwrap_err(), "it has no partition 4, only 1, 2, 3");
    }

    #[test]
    fn a_journal_on_another_device_is_never_replayed() {
        let mut disk = vec![0; 4096];
        disk[1080..][..2].copy_from_slice(&[0x53, 0xef]);
        disk[1024 + 92] = 4;
        assert!(chosen(&disk, None).unwrap_err().contains("journal is on another device"));
        disk[1024 + 224] = 8;
        assert_eq!(chosen(&disk, None), Ok((Kind::Ext4, 0)));
    }
}
