//! A lock among the calls on one node. The kernel releases it when its process is killed.

use std::fs::{self, File, TryLockError};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;

pub struct Lock {
    path: PathBuf,
    _file: File,
}

impl Lock {
    /// `None` while another call has it.
    pub fn try_take(path: PathBuf) -> io::Result<Option<Self>> {
        let file = File::options().create(true).append(true).open(&path)?;
        match file.try_lock() {
            Ok(()) => {}
            Err(TryLockError::WouldBlock) => return Ok(None),
            Err(TryLockError::Error(error)) => return Err(error),
        }
        // The previous owner may have removed the file after it was opened here.
        Ok((file.metadata()?.nlink() > 0).then(|| Self { path, _file: file }))
    }
}

impl Drop for Lock {
    /// Each backup has a new snapshot, so the files would pile up.
    fn drop(&mut self) {
        if let Err(error) = fs::remove_file(&self.path) {
            crate::warn(&format!("cannot remove {}: {error}", self.path.display()));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_call_has_the_lock_at_a_time_and_leaves_no_file() {
        let folder = tempfile::tempdir().unwrap();
        let take = || Lock::try_take(folder.path().join("volume.lock")).unwrap();
        let first = take();
        assert!(first.is_some() && take().is_none());
        drop(first);
        assert_eq!(fs::read_dir(folder.path()).unwrap().count(), 0);
        assert!(take().is_some());
    }
}
