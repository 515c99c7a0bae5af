//! The devices on which a write has failed. Their flushes fail until they are replaced, because ext4 learns only from a flush that
//! its journal has lost a transaction.
//!
//! Each has a file, so that a restart of the daemon forgets none.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Instant;

use super::{AttachError, failed, state};

#[derive(Debug)]
pub(super) struct Failures {
    directory: PathBuf,
    volumes: Mutex<Volumes>,
}

/// By the ids of volumes.
#[derive(Debug, Default)]
struct Volumes {
    failed: BTreeSet<u64>,
    /// When this process began to make the present device.
    attached_at: BTreeMap<u64, Instant>,
}

impl Failures {
    pub(super) fn open(run_dir: &Path) -> Result<Self, AttachError> {
        let directory = run_dir.join("failed");
        let files = fs::create_dir_all(&directory).and_then(|()| fs::read_dir(&directory));
        let files = files.map_err(failed(format!("cannot read {}", directory.display())))?;
        let ids = files.flatten().filter_map(|file| u64::from_str_radix(file.file_name().to_str()?, 16).ok());
        Ok(Self { directory, volumes: Mutex::new(Volumes { failed: ids.collect(), ..Volumes::default() }) })
    }

    fn volumes(&self) -> MutexGuard<'_, Volumes> {
        self.volumes.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn path(&self, id: u64) -> PathBuf {
        self.directory.join(format!("{id:016x}"))
    }

    pub(super) fn has(&self, id: u64) -> bool {
        self.volumes().failed.contains(&id)
    }

    /// True if the failure of a write that began at this time is news for the volume's present device.
    pub(super) fn is_news(&self, id: u64, begun: Instant) -> bool {
        self.volumes().is_news(id, begun)
    }

    /// Records such a failure.
    pub(super) fn add(&self, id: u64, begun: Instant) -> Result<(), AttachError> {
        let mut volumes = self.volumes();
        if !volumes.is_news(id, begun) {
            return Ok(());
        }
        volumes.failed.insert(id);
        fs::write(self.path(id), []).map_err(failed(format!("cannot write {}", self.path(id).display())))
    }

    /// The volume gets a new device.
    pub(super) fn renew(&self, id: u64) -> Result<(), AttachError> {
        self.forget(id)?;
        self.volumes().attached_at.insert(id, Instant::now());
        Ok(())
    }

    /// The volume's device is gone.
    pub(super) fn forget(&self, id: u64) -> Result<(), AttachError> {
        let mut volumes = self.volumes();
        volumes.failed.remove(&id);
        volumes.attached_at.remove(&id);
        state::remove(&self.path(id))
    }
}

impl Volumes {
    fn is_news(&self, id: u64, begun: Instant) -> bool {
        !self.failed.contains(&id) && self.attached_at.get(&id).is_none_or(|at| *at <= begun)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn a_failure_outlives_the_daemon_but_not_its_device() {
        let folder = tempfile::tempdir().unwrap();
        let earlier = Instant::now() - Duration::from_millis(1);
        Failures::open(folder.path()).unwrap().add(17, earlier).unwrap();
        let failures = Failures::open(folder.path()).unwrap();
        assert!(failures.has(17) && !failures.has(18));
        failures.renew(17).unwrap();
        failures.add(17, earlier).unwrap();
        assert!(!failures.has(17), "that write was one of the former device");
        assert!(!Failures::open(folder.path()).unwrap().has(17));
        failures.add(17, Instant::now()).unwrap();
        assert!(failures.has(17));
    }
}
