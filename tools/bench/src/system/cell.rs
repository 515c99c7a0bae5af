//! A cell of the measurement: one pattern of requests, for every target.

use anyhow::bail;
use sdc_filesystem::labels::FileSystem;

/// One pattern.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Cell {
    /// In results and for `--cell`.
    pub name: &'static str,
    /// What fio calls it, or [`DATABASE`], or the file system in which files are written.
    pub pattern: &'static str,
    /// Bytes of a request, or of a file.
    pub bytes: u64,
    /// Requests under way.
    pub depth: u32,
    /// Requests begin at multiples of so many bytes.
    pub stride: u64,
    /// And so many bytes later, as those of file systems do.
    pub shift: u64,
    /// Its files or tables are read from the volume, and not from a cache.
    pub is_cold: bool,
}

/// The pattern of cells that run `pgbench`. Their requests are transactions.
const DATABASE: &str = "pgbench";

pub const fn cell(name: &'static str, pattern: &'static str, bytes: u64, depth: u32) -> Cell {
    Cell { name, pattern, bytes, depth, stride: bytes, shift: 0, is_cold: false }
}

/// All of them, in the order of measuring.
const ALL: [Cell; 21] = [
    cell("4k-read-d1", "randread", 4 << 10, 1),
    cell("4k-read-d32", "randread", 4 << 10, 32),
    cell("4k-read-d64", "randread", 4 << 10, 64),
    cell("4k-write-d1", "randwrite", 4 << 10, 1),
    cell("4k-write-d32", "randwrite", 4 << 10, 32),
    cell("4k-mixed-d32", "randrw", 4 << 10, 32),
    cell("64k-sequential-d1", "write", 64 << 10, 1),
    cell("1m-read-d8", "read", 1 << 20, 8),
    cell("1m-write-d8", "write", 1 << 20, 8),
    Cell { shift: 4 << 10, ..cell("1m-shifted-d8", "write", 1 << 20, 8) },
    Cell { shift: 4 << 10, ..cell("128k-shifted-d32", "write", 128 << 10, 32) },
    cell("ext4-synced-4k", "ext4", 4 << 10, 1),
    cell("ext4-files-3mb", "ext4", 2932 << 10, 1),
    cell("ext4-files-100mb", "ext4", 96 << 20, 1),
    Cell { is_cold: true, ..cell("ext4-cold-read", "ext4", 16 << 10, 1) },
    cell("xfs-files-3mb", "xfs", 2932 << 10, 1),
    cell("xfs-files-100mb", "xfs", 96 << 20, 1),
    cell("pgbench-c1", DATABASE, 0, 1),
    cell("pgbench-c8", DATABASE, 0, 8),
    Cell { is_cold: true, ..cell("pgbench-cold-c1", DATABASE, 0, 1) },
    Cell { is_cold: true, ..cell("pgbench-cold-c8", DATABASE, 0, 8) },
];

/// Writes every volume through, before anything is measured on it.
pub const THROUGH: Cell = cell("through", "write", 1 << 20, 8);

impl Cell {
    /// The bytes of a volume of this size that its requests go over, after the shift.
    pub fn span(&self, size: u64) -> u64 {
        size - self.shift.next_multiple_of(self.stride)
    }

    /// True if it changes the volume.
    pub fn writes(&self) -> bool {
        self.write_percent() > 0
    }

    /// How many of a hundred requests are writes.
    pub fn write_percent(&self) -> u64 {
        match self.pattern {
            "read" | "randread" => 0,
            "ext4" if self.is_cold => 0,
            "randrw" => 30,
            _ => 100,
        }
    }

    /// True if a database makes its load.
    pub fn is_database(&self) -> bool {
        self.pattern == DATABASE
    }

    /// The file system in which it writes files, if it does.
    pub fn file_system(&self) -> Option<FileSystem> {
        match self.pattern {
            "ext4" => Some(FileSystem::Ext4),
            "xfs" => Some(FileSystem::Xfs),
            _ => None,
        }
    }

    /// True if its requests go anywhere, and not one behind the other.
    pub fn is_random(&self) -> bool {
        self.pattern.starts_with("rand")
    }

    /// True if its rate is told in bytes and not in requests.
    pub fn is_large(&self) -> bool {
        self.bytes >= 1 << 20
    }
}

/// The cells whose names contain one of the patterns; all without a pattern.
pub fn chosen(patterns: &[String]) -> anyhow::Result<Vec<Cell>> {
    let wanted = |cell: &Cell| patterns.is_empty() || patterns.iter().any(|part| cell.name.contains(part.as_str()));
    let cells: Vec<Cell> = ALL.into_iter().filter(wanted).collect();
    if cells.is_empty() {
        bail!(
            "no cell has '{}' in its name: there are {}",
            patterns.join("' or '"),
            ALL.map(|cell| cell.name).join(", ")
        );
    }
    Ok(cells)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names(patterns: &[&str]) -> Vec<&'static str> {
        let patterns: Vec<String> = patterns.iter().map(|part| (*part).to_owned()).collect();
        chosen(&patterns).unwrap().iter().map(|cell| cell.name).collect()
    }

    #[test]
    fn cells_are_chosen_by_any_part_of_their_names() {
        assert_eq!(names(&[]).len(), ALL.len());
        assert_eq!(names(&["1m-w", "read-d1"]), ["4k-read-d1", "1m-write-d8"]);
        let error = chosen(&["16k".to_owned()]).unwrap_err().to_string();
        assert!(error.contains("'16k'") && error.contains("4k-read-d1"), "{error}");
    }
}
