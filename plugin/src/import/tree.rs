//! A survey of a tree of files: its size, its hard links, and a fingerprint that any change alters. No content is read.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::Metadata;
use std::io::{self, ErrorKind};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use anyhow::Context;

const BLOCK_BYTES: u64 = 4096;
/// ext4 has one inode for so many bytes.
const BYTES_PER_INODE: u64 = 16 << 10;
const GIB: u64 = 1 << 30;
/// A file above this length is long. Reading the holes of a shorter one costs about as much as opening it.
pub const SHORT_BYTES_MAX: u64 = 1 << 20;

#[derive(Default)]
pub struct Survey {
    /// Files, directories and all else below the root.
    pub entries: u64,
    /// The space that they take: without holes, and a file with several names once.
    pub bytes: u64,
    pub fingerprint: String,
    /// Each further name of a file, with its first one.
    links: BTreeMap<PathBuf, PathBuf>,
    /// The first name of each long file.
    long: BTreeSet<PathBuf>,
}

/// None for what was deleted while the tree was read.
pub fn unless_vanished<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => Ok(None),
        result => result.map(Some),
    }
}

/// The entries of a directory, sorted by name.
fn entries(folder: &Path) -> io::Result<BTreeMap<PathBuf, Metadata>> {
    let mut all = BTreeMap::new();
    for entry in unless_vanished(std::fs::read_dir(folder))?.into_iter().flatten() {
        let Some(entry) = unless_vanished(entry)? else { break };
        all.extend(unless_vanished(entry.metadata())?.map(|about| (entry.file_name().into(), about)));
    }
    Ok(all)
}

fn unreadable(path: &Path) -> String {
    format!("cannot read {}", path.display())
}

/// Calls `found` with the relative path of each entry below the root, always in the same order.
pub fn visit(root: &Path, mut found: impl FnMut(&Path, &Metadata) -> anyhow::Result<()>) -> anyhow::Result<()> {
    let mut folders = vec![PathBuf::new()];
    while let Some(folder) = folders.pop() {
        let whole = root.join(&folder);
        for (name, about) in entries(&whole).with_context(|| unreadable(&whole))? {
            let path = folder.join(name);
            found(&path, &about)?;
            folders.extend(about.is_dir().then_some(path));
        }
    }
    Ok(())
}

impl Survey {
    pub async fn of(root: &Path) -> anyhow::Result<Self> {
        let root = root.to_owned();
        tokio::task::spawn_blocking(move || Self::walk(&root)).await?
    }

    pub fn walk(root: &Path) -> anyhow::Result<Self> {
        let (mut survey, mut hasher, mut first_names) = (Self::default(), blake3::Hasher::new(), BTreeMap::new());
        let top = std::fs::metadata(root).with_context(|| unreadable(root))?;
        // Without its time of change, which moves when the tree is set aside.
        hasher.update(format!("{:?}", (top.mode(), top.uid(), top.gid(), top.mtime(), top.mtime_nsec())).as_bytes());
        visit(root, |path, about| {
            let times = (about.mtime(), about.mtime_nsec(), about.ctime(), about.ctime_nsec());
            hasher.update(path.as_os_str().as_bytes()).update(format!("\0{}{times:?}", about.len()).as_bytes());
            survey.entries += 1;
            if !about.is_dir() && about.nlink() > 1 {
                let first = first_names.entry((about.dev(), about.ino())).or_insert_with(|| path.to_owned());
                if first != path {
                    survey.links.insert(path.to_owned(), first.clone());
                    return Ok(());
                }
            }
            survey.bytes += (about.blocks() * 512).next_multiple_of(BLOCK_BYTES);
            if about.is_file() && about.len() > SHORT_BYTES_MAX {
                survey.long.insert(path.to_owned());
            }
            Ok(())
        })?;
        survey.fingerprint = hasher.finalize().to_hex().to_string();
        Ok(survey)
    }

    /// The first name of each long file.
    pub fn long_files(&self) -> impl Iterator<Item = &PathBuf> {
        self.long.iter()
    }

    /// True for any name of a long file.
    pub fn is_long_file(&self, path: &PathBuf) -> bool {
        self.long.contains(self.links.get(path).unwrap_or(path))
    }

    /// Each further name of a long file, with its first one.
    pub fn links_to_long_files(&self) -> impl Iterator<Item = (&PathBuf, &PathBuf)> {
        self.links.iter().filter(|(_, first)| self.long.contains(*first))
    }

    /// The hard links of this copy that its source no longer has. rsync would keep them, and write two files into one.
    pub fn stale_links<'a>(&'a self, source: &'a Self) -> impl Iterator<Item = &'a PathBuf> {
        let first = |path: &'a PathBuf| source.links.get(path).unwrap_or(path);
        self.links.iter().filter(move |(one, other)| first(one) != first(other)).map(|(one, _)| one)
    }

    /// A size for a volume in which the tree can double: the configured default if that is enough, else whole GiB.
    pub fn volume_bytes(&self, default_bytes: u64) -> u64 {
        let wanted = 2 * self.bytes.max(self.entries * BYTES_PER_INODE);
        if wanted <= default_bytes { default_bytes } else { wanted.next_multiple_of(GIB) }
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn a_volume_has_space_and_inodes_for_twice_the_tree() {
        let size = |entries, bytes| Survey { entries, bytes, ..Survey::default() }.volume_bytes(16 * GIB);
        assert_eq!((size(10, GIB), size(10, 10 * GIB + 1), size(1 << 20, GIB)), (16 * GIB, 21 * GIB, 32 * GIB));
    }

    #[test]
    fn the_fingerprint_follows_the_files_and_not_the_place_of_the_tree() {
        let folder = tempfile::tempdir().unwrap();
        let (here, there) = (folder.path().join("here"), folder.path().join("there"));
        fs::create_dir_all(here.join("inner")).unwrap();
        fs::write(here.join("inner/file"), "one").unwrap();
        let before = Survey::walk(&here).unwrap().fingerprint;
        fs::rename(&here, &there).unwrap();
        assert!(Survey::walk(&here).is_err(), "a missing tree is not an empty one");
        assert_eq!(Survey::walk(&there).unwrap().fingerprint, before);
        fs::write(there.join("inner/file"), "other").unwrap();
        assert_ne!(Survey::walk(&there).unwrap().fingerprint, before);
    }

    #[test]
    fn a_link_that_the_source_has_broken_is_found() {
        let folder = tempfile::tempdir().unwrap();
        let path = |name: &str| folder.path().join(name);
        fs::write(path("a"), "one").unwrap();
        ["b", "c"].iter().for_each(|name| fs::hard_link(path("a"), path(name)).unwrap());
        let copy = Survey::walk(folder.path()).unwrap();
        fs::remove_file(path("c")).unwrap();
        fs::write(path("c"), "one").unwrap();
        let source = Survey::walk(folder.path()).unwrap();
        assert_eq!(Vec::from_iter(copy.stale_links(&source)), [Path::new("c")]);
    }
}
