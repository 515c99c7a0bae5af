//! Ganesha's records of who may reclaim locks: a directory for each client.

use std::collections::BTreeSet;
use std::fs;
use std::io::{self, ErrorKind};
use std::path::{Component, Path};

/// Those of the last server, during the grace period, and those of this one. A client moves from the first to the second.
pub(crate) const FOLDERS: [&str; 2] = ["v4old", "v4recov"];
/// The longest record, in bytes. Those of Linux have about 70.
pub(super) const RECORD_BYTES_MAX: usize = 512;

/// Paths within a folder. That of a directory ends with a slash. Later versions of Ganesha put a file into it.
pub(super) type Records = BTreeSet<String>;

/// Whoever had the volume before could have left paths that lead elsewhere.
pub(super) fn is_valid(record: &str) -> bool {
    let is_plain = Path::new(record).components().all(|part| matches!(part, Component::Normal(_)));
    is_plain && (1..=RECORD_BYTES_MAX).contains(&record.len()) && !record.contains('\0')
}

/// The records in both folders below `root`. Ganesha may change them meanwhile.
pub(super) fn read(root: &Path) -> io::Result<Records> {
    let mut all = Records::new();
    FOLDERS.iter().try_for_each(|folder| collect(&root.join(folder), "", &mut all))?;
    let has_more = |record: &String| all.iter().any(|other| other != record && other.starts_with(record));
    Ok(all.iter().filter(|record| !(record.ends_with('/') && has_more(record))).cloned().collect())
}

fn collect(folder: &Path, prefix: &str, all: &mut Records) -> io::Result<()> {
    let entries = match fs::read_dir(folder.join(prefix)) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
        entries => entries?,
    };
    for entry in entries {
        let entry = entry?;
        let end = if entry.file_type()?.is_dir() { "/" } else { "" };
        let record = format!("{prefix}{}{end}", entry.file_name().to_string_lossy());
        if is_valid(&record) {
            if record.ends_with('/') {
                collect(folder, &record, all)?;
            }
            all.insert(record);
        }
    }
    Ok(())
}

/// Makes these the records below `root`, for a Ganesha that has not started yet.
pub(super) fn write(root: &Path, records: &Records) -> io::Result<()> {
    let [old, current] = FOLDERS.map(|folder| root.join(folder));
    for (folder, kept) in [(&old, &Records::new()), (&current, records)] {
        fs::create_dir_all(folder)?;
        for entry in fs::read_dir(folder)? {
            let path = entry?.path();
            if !kept.iter().any(|record| folder.join(record).starts_with(&path)) {
                if path.is_dir() { fs::remove_dir_all(path) } else { fs::remove_file(path) }?;
            }
        }
    }
    for record in records {
        let (directory, file) = record.rsplit_once('/').unwrap_or(("", record));
        fs::create_dir_all(current.join(directory))?;
        if !file.is_empty() && !current.join(record).try_exists()? {
            fs::File::create(current.join(record))?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_client_counts_once_although_it_is_in_both_folders() {
        let root = tempfile::tempdir().unwrap();
        let set = |all: &[&str]| Records::from_iter(all.iter().map(|record| (*record).to_owned()));
        write(root.path(), &set(&["gone/", "long/name/", "new/marker"])).unwrap();
        for path in ["v4old/new", "v4old/late"] {
            fs::create_dir(root.path().join(path)).unwrap();
        }
        assert_eq!(read(root.path()).unwrap(), set(&["gone/", "late/", "long/name/", "new/marker"]));
        write(root.path(), &set(&["late/", "long/name/"])).unwrap();
        assert_eq!(read(root.path()).unwrap(), set(&["late/", "long/name/"]));
    }

    #[test]
    fn no_record_leads_out_of_its_folder() {
        for record in ["", "/etc/x", "../x/", "a/../../x", "a\0b"] {
            assert!(!is_valid(record), "{record}");
        }
    }
}
