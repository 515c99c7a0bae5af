//! Copies long files, and compares the content of all files. rsync reads holes like data, and this skips them.

use std::collections::BTreeSet;
use std::fs::{File, FileTimes, Metadata, Permissions};
use std::io::{self, ErrorKind};
use std::ops::Range;
use std::os::unix::fs::{FileExt, MetadataExt, PermissionsExt, fchown};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::Context;
use mdm_api::text::size;
use mdm_api::zeros::{Difference, differences, is_zeros};
use rustix::fs::{FallocateFlags, Mode, OFlags, ResolveFlags, SeekFrom, XattrFlags};
use rustix::io::Errno;

use super::rsync::{ATTRIBUTE_PREFIXES, PROGRESS_PERIOD, XFS_PREFIX};
use super::say;
use super::tree::{Survey, unless_vanished, visit};

const BLOCK_BYTES: usize = 4096;
const STEP_BYTES: u64 = 1 << 20;
/// Linux's limit for the value of an attribute, and for the list of their names.
const ATTRIBUTE_BYTES_MAX: usize = 64 << 10;
const ACL: &str = "system.posix_acl_access";

/// Shows from time to time how much of the source has been read.
struct Progress {
    read_bytes: u64,
    source_bytes: u64,
    shown: Instant,
}

impl Progress {
    fn new(source_bytes: u64) -> Self {
        Self { read_bytes: 0, source_bytes, shown: Instant::now() }
    }

    fn add(&mut self, bytes: u64) -> anyhow::Result<()> {
        self.read_bytes += bytes;
        if self.shown.elapsed() >= PROGRESS_PERIOD {
            say(&format!("  {} read; the source holds {}", size(self.read_bytes), size(self.source_bytes)))?;
            self.shown = Instant::now();
        }
        Ok(())
    }
}

/// Brings the long files of `to` up to date, and returns the bytes written. Their directories get their attributes from rsync afterwards.
pub fn copy_long_files(from: &Path, to: &Path, source: &Survey, copy: &Survey) -> anyhow::Result<u64> {
    // Their space may be needed first.
    for path in copy.long_files().filter(|path| !source.is_long_file(path)) {
        remove(&to.join(path)).with_context(|| format!("cannot remove {}", path.display()))?;
    }
    let (root, mut progress, mut written) = (File::open(from)?, Progress::new(source.bytes), 0);
    for path in source.long_files() {
        let failed = || format!("cannot copy {}", path.display());
        let Some(original) = open_file(&root, path).with_context(failed)? else { continue };
        written +=
            copy_file(&original, &make_room(to, path).with_context(failed)?, &mut progress).with_context(failed)?;
    }
    for (path, first) in source.links_to_long_files() {
        link(to, first, path).with_context(|| format!("cannot link {}", path.display()))?;
    }
    Ok(written)
}

/// Reads the data of both trees, which have the same files, and returns one that differs. The next pass copies all that differ.
pub fn difference(from: &Path, to: &Path, source_bytes: u64) -> anyhow::Result<Option<PathBuf>> {
    let (roots, mut progress, mut first) = ([File::open(from)?, File::open(to)?], Progress::new(source_bytes), None);
    let mut compared_links = BTreeSet::new();
    visit(from, |path, about| {
        if !about.is_file() {
            return Ok(());
        }
        let failed = || format!("cannot compare {}", path.display());
        let [original, copy] = roots.each_ref().map(|root| open_file(root, path).with_context(failed));
        let (Some(original), Some(copy)) = (original?, copy?) else {
            first.get_or_insert_with(|| path.to_owned());
            return Ok(());
        };
        let copied = copy.metadata()?;
        if about.nlink() > 1 && !compared_links.insert((about.dev(), about.ino(), copied.ino())) {
            return Ok(());
        }
        let mut is_equal = copied.len() == about.len();
        let note = |_, _: &[u8]| {
            is_equal = false;
            Ok(())
        };
        each_difference(&original, &copy, about.len(), &mut progress, note).with_context(failed)?;
        if !is_equal {
            // A pass skips files with the size and the time of their source.
            copy.set_modified(about.modified()? + Duration::from_secs(1)).with_context(failed)?;
            first.get_or_insert_with(|| path.to_owned());
        }
        Ok(())
    })?;
    Ok(first)
}

/// None if that is no file any more. A container may have put a link in its place, which must not lead out of the tree.
fn open_file(root: &File, path: &Path) -> io::Result<Option<File>> {
    let flags = OFlags::RDONLY | OFlags::NONBLOCK | OFlags::NOCTTY | OFlags::CLOEXEC;
    match rustix::fs::openat2(root, path, flags, Mode::empty(), ResolveFlags::NO_SYMLINKS).map(File::from) {
        Ok(file) => Ok(file.metadata()?.is_file().then_some(file)),
        Err(Errno::NOENT | Errno::NOTDIR | Errno::LOOP | Errno::NXIO) => Ok(None),
        Err(error) => Err(error.into()),
    }
}

fn about(path: &Path) -> io::Result<Option<Metadata>> {
    unless_vanished(std::fs::symlink_metadata(path))
}

fn remove(path: &Path) -> io::Result<()> {
    match about(path)? {
        Some(found) if found.is_dir() => std::fs::remove_dir_all(path),
        Some(_) => std::fs::remove_file(path),
        None => Ok(()),
    }
}

/// Returns the place of a file in the copy, after it has removed all else that an earlier pass has put there or on the way to it.
fn make_room(to: &Path, path: &Path) -> io::Result<PathBuf> {
    let mut place = to.to_owned();
    for name in path.parent().into_iter().flatten() {
        place.push(name);
        if !about(&place)?.is_some_and(|found| found.is_dir()) {
            remove(&place)?;
            rustix::fs::mkdir(&place, Mode::RWXU)?;
        }
    }
    let place = to.join(path);
    if !about(&place)?.is_some_and(|found| found.is_file()) {
        remove(&place)?;
    }
    Ok(place)
}

fn link(to: &Path, first: &Path, further: &Path) -> io::Result<()> {
    let (first, further) = (make_room(to, first)?, make_room(to, further)?);
    let Some(file) = about(&first)? else { return Ok(()) };
    if about(&further)?.is_none_or(|found| found.ino() != file.ino()) {
        remove(&further)?;
        std::fs::hard_link(first, further)?;
    }
    Ok(())
}

fn copy_file(original: &File, place: &Path, progress: &mut Progress) -> anyhow::Result<u64> {
    // The copy gets the time from before the reading. So the next pass sees what has changed meanwhile.
    let before = original.metadata()?;
    let flags = OFlags::RDWR | OFlags::CREATE | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    let copy = File::from(rustix::fs::open(place, flags, Mode::RUSR | Mode::WUSR)?);
    let (present, mut written) = (copy.metadata()?, 0);
    if (present.len(), present.modified()?) != (before.len(), before.modified()?) {
        copy.set_len(before.len())?;
        each_difference(original, &copy, before.len(), progress, |offset, data| {
            if is_zeros(data) {
                let flags = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
                return Ok(rustix::fs::fallocate(&copy, flags, offset, data.len() as u64)?);
            }
            written += data.len() as u64;
            copy.write_all_at(data, offset)
        })?;
    }
    // In this order, because a new owner clears capabilities and the set-user-ID bit.
    fchown(&copy, Some(before.uid()), Some(before.gid()))?;
    copy_attributes(original, &copy)?;
    copy.set_permissions(Permissions::from_mode(before.mode()))?;
    copy.set_times(FileTimes::new().set_modified(before.modified()?))?;
    Ok(written)
}

fn attribute_names(file: &File) -> io::Result<Vec<Vec<u8>>> {
    let mut list = vec![0; ATTRIBUTE_BYTES_MAX];
    let length = match rustix::fs::flistxattr(file, &mut list) {
        Err(Errno::NOTSUP) => 0,
        listed => listed?,
    };
    let is_kept = |name: &&[u8]| {
        let has = |prefix: &str| name.starts_with(prefix.as_bytes());
        has(ACL) || ATTRIBUTE_PREFIXES.into_iter().any(has) && !has(XFS_PREFIX)
    };
    Ok(list[..length].split(|byte| *byte == 0).filter(is_kept).map(<[u8]>::to_vec).collect())
}

fn copy_attributes(original: &File, copy: &File) -> anyhow::Result<()> {
    let failed = |name: &[u8]| format!("cannot change its attribute {}", String::from_utf8_lossy(name));
    let (names, mut value) = (attribute_names(original)?, vec![0; ATTRIBUTE_BYTES_MAX]);
    for name in attribute_names(copy)?.iter().filter(|name| !names.contains(name)) {
        rustix::fs::fremovexattr(copy, name.as_slice()).with_context(|| failed(name))?;
    }
    for name in &names {
        match rustix::fs::fgetxattr(original, name.as_slice(), &mut value) {
            Ok(length) => rustix::fs::fsetxattr(copy, name.as_slice(), &value[..length], XattrFlags::empty()),
            // It was removed meanwhile.
            Err(Errno::NODATA) => Ok(()),
            Err(error) => Err(error),
        }
        .with_context(|| failed(name))?;
    }
    Ok(())
}

/// The first range with data at or after an offset.
fn next_data(file: &File, offset: u64) -> io::Result<Option<Range<u64>>> {
    let seek = |to| rustix::fs::seek(file, to);
    match seek(SeekFrom::Data(offset)).and_then(|start| Ok(start..seek(SeekFrom::Hole(start))?)) {
        Err(Errno::NXIO) => Ok(None),
        found => Ok(Some(found?)),
    }
}

/// What a file has lost since its length was taken reads as zeros.
fn read(file: &File, range: &Range<u64>) -> io::Result<Vec<u8>> {
    let (mut data, mut filled) = (vec![0; (range.end - range.start) as usize], 0);
    while filled < data.len() {
        match file.read_at(&mut data[filled..], range.start + filled as u64) {
            Ok(0) => break,
            Ok(count) => filled += count,
            Err(error) if error.kind() == ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
    Ok(data)
}

/// Calls `found` with the offset and the original's content of each run of blocks that differ. A run is all zeros, or has no block of zeros.
fn each_difference(
    original: &File,
    copy: &File,
    length: u64,
    progress: &mut Progress,
    mut found: impl FnMut(u64, &[u8]) -> io::Result<()>,
) -> anyhow::Result<()> {
    let mut at = 0;
    // The search for a hole may take as long as the data before it, so each is searched only once.
    let mut ahead = [Some(0..0), Some(0..0)];
    while at < length {
        for (data, file) in ahead.iter_mut().zip([original, copy]) {
            if data.as_ref().is_some_and(|data| data.end <= at) {
                *data = next_data(file, at)?;
            }
        }
        let Some(data) = ahead.iter().flatten().min_by_key(|data| data.start) else { break };
        let start = data.start.clamp(at, length);
        let step = start..data.end.min(start + STEP_BYTES).clamp(start, length);
        let (wanted, present) = (read(original, &step)?, read(copy, &step)?);
        for Difference { range, .. } in differences(&wanted, &present, BLOCK_BYTES) {
            found(step.start + range.start as u64, &wanted[range])?;
        }
        progress.add(step.end - step.start)?;
        at = step.end;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    const MIB: u64 = 1 << 20;

    struct Trees {
        from: PathBuf,
        to: PathBuf,
        folder: tempfile::TempDir,
    }

    impl Trees {
        fn new() -> Self {
            let folder = tempfile::tempdir().unwrap();
            let [from, to] = ["from", "to"].map(|name| folder.path().join(name));
            [&from, &to].into_iter().try_for_each(std::fs::create_dir).unwrap();
            Self { from, to, folder }
        }

        fn file(&self, path: &str, length: u64) -> File {
            let path = self.from.join(path);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            let file = File::create_new(path).unwrap();
            file.set_len(length).unwrap();
            file
        }

        fn pass(&self) -> u64 {
            let [source, copy] = [&self.from, &self.to].map(|root| Survey::walk(root).unwrap());
            copy_long_files(&self.from, &self.to, &source, &copy).unwrap()
        }

        fn difference(&self) -> Option<PathBuf> {
            difference(&self.from, &self.to, 0).unwrap()
        }

        fn copied(&self, path: &str) -> Metadata {
            std::fs::symlink_metadata(self.to.join(path)).unwrap()
        }
    }

    #[test]
    fn only_the_data_of_a_sparse_file_is_read_and_only_changed_blocks_are_written() {
        let trees = Trees::new();
        let (file, length) = (trees.file("log/last", (1 << 40) + 3), (1 << 40) + 3);
        file.write_all_at(&[1; 8192], 5 * MIB).unwrap();
        file.write_all_at(b"end", 1 << 40).unwrap();
        assert_eq!((trees.pass(), trees.difference()), (8195, None));

        file.write_all_at(b"new", 5 * MIB + 4096).unwrap();
        rustix::fs::fallocate(&file, FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE, 5 * MIB, 4096).unwrap();
        assert_eq!(trees.difference(), Some("log/last".into()));
        assert_eq!((trees.pass(), trees.difference()), (4096, None));

        let (copy, mut progress) = (File::open(trees.to.join("log/last")).unwrap(), Progress::new(0));
        each_difference(&file, &copy, length, &mut progress, |offset, _| panic!("differs at {offset}")).unwrap();
        assert!(progress.read_bytes < 8 * MIB && trees.copied("log/last").blocks() * 512 < 8 * MIB);
    }

    #[test]
    fn a_change_that_keeps_size_and_time_is_found_and_then_copied() {
        let trees = Trees::new();
        let file = trees.file("db", 2 * MIB);
        trees.pass();
        let time = file.metadata().unwrap().modified().unwrap();
        file.write_all_at(b"x", MIB).unwrap();
        file.set_modified(time).unwrap();
        assert_eq!((trees.pass(), trees.difference()), (0, Some("db".into())));
        assert_eq!((trees.pass(), trees.difference()), (4096, None));
    }

    #[test]
    fn each_name_of_a_file_is_compared_if_the_copy_has_separate_files_for_them() {
        let trees = Trees::new();
        trees.file("one", 2 * MIB);
        std::fs::hard_link(trees.from.join("one"), trees.from.join("two")).unwrap();
        trees.pass();
        assert_eq!(trees.difference(), None);
        std::fs::remove_file(trees.to.join("two")).unwrap();
        std::fs::write(trees.to.join("two"), vec![1; 2 * MIB as usize]).unwrap();
        assert_eq!(trees.difference(), Some("two".into()));
    }

    #[test]
    fn a_long_file_keeps_its_names_mode_time_and_attributes() {
        let trees = Trees::new();
        let file = trees.file("a/one", 2 * MIB);
        std::fs::hard_link(trees.from.join("a/one"), trees.from.join("two")).unwrap();
        file.set_permissions(Permissions::from_mode(0o4750)).unwrap();
        rustix::fs::fsetxattr(&file, "user.old", b"1", XattrFlags::empty()).unwrap();
        trees.pass();
        rustix::fs::fremovexattr(&file, "user.old").unwrap();
        rustix::fs::fsetxattr(&file, "user.new", b"2", XattrFlags::empty()).unwrap();
        trees.pass();

        let (original, copy) = (file.metadata().unwrap(), trees.copied("a/one"));
        assert_eq!((copy.mode(), copy.modified().unwrap()), (original.mode(), original.modified().unwrap()));
        assert_eq!(copy.ino(), trees.copied("two").ino());
        let names = attribute_names(&File::open(trees.to.join("two")).unwrap()).unwrap();
        assert_eq!(names, attribute_names(&file).unwrap());
    }

    #[test]
    fn no_link_of_either_tree_is_followed_and_files_that_have_gone_free_their_space() {
        let trees = Trees::new();
        let outside = trees.folder.path().join("outside");
        std::fs::create_dir(&outside).unwrap();
        symlink(&outside, trees.to.join("a")).unwrap();
        std::fs::create_dir_all(trees.to.join("b/was-a-directory")).unwrap();
        trees.file("a/file", 2 * MIB);
        trees.file("b", 2 * MIB);
        trees.pass();
        assert!(trees.copied("a").is_dir() && trees.copied("b").is_file() && !outside.join("file").exists());

        std::fs::rename(trees.from.join("a/file"), outside.join("file")).unwrap();
        std::fs::remove_dir(trees.from.join("a")).unwrap();
        symlink(&outside, trees.from.join("a")).unwrap();
        assert!(open_file(&File::open(&trees.from).unwrap(), Path::new("a/file")).unwrap().is_none());
        trees.pass();
        assert!(!trees.to.join("a/file").exists());
    }
}
