//! What an import remembers between its runs, and the lock that keeps two runs apart.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use anyhow::{Context, bail};
use daemon::files;
use mdm_api::ids::VolumeId;
use rustix::fs::{FlockOperation, flock};
use rustix::io::Errno;
use serde::{Deserialize, Serialize};

use super::source::Origin;

#[derive(Serialize, Deserialize)]
pub struct Record {
    pub origin: Origin,
    /// The options of the new volume, as they were given.
    pub options: BTreeMap<String, String>,
    /// The copy, once it exists.
    pub volume: Option<VolumeId>,
    /// The fingerprint that the source had when the copy was found equal to it.
    pub compared: Option<String>,
    pub was_removal_requested: bool,
}

/// The right to import under one name. The kernel takes it back from a process that ends.
pub struct Store {
    path: PathBuf,
    _lock: File,
}

impl Store {
    pub fn open(folder: &Path, name: &str) -> anyhow::Result<Self> {
        let lock = files::make_private(folder).and_then(|()| File::create(folder.join(format!("{name}.lock"))));
        let lock = lock.with_context(|| format!("cannot write to {}", folder.display()))?;
        match flock(&lock, FlockOperation::NonBlockingLockExclusive) {
            Err(Errno::WOULDBLOCK) => bail!("another import of '{name}' is running on this host"),
            locked => locked.with_context(|| format!("cannot lock a file in {}", folder.display()))?,
        }
        Ok(Self { path: folder.join(format!("{name}.json")), _lock: lock })
    }

    pub fn load(&self) -> anyhow::Result<Option<Record>> {
        let record = match std::fs::read(&self.path) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
            text => text.and_then(|text| Ok(serde_json::from_slice(&text)?)),
        };
        record.with_context(|| format!("cannot read {}", self.path.display()))
    }

    pub fn save(&self, record: &Record) -> anyhow::Result<()> {
        files::write_private(&self.path, &serde_json::to_vec(record)?)
    }

    pub fn remove(&self) -> anyhow::Result<()> {
        std::fs::remove_file(&self.path).with_context(|| format!("cannot remove {}", self.path.display()))
    }
}
