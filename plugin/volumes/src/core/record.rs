//! The record on disk of a volume that this host uses: Docker's mounts that hold it.
//!
//! Always true: the record is on disk before a mount is answered and before anything is mapped; it goes when nothing of the
//! volume is left on this host.
//!
//! Docker gives each mount an id, and reuses it for `docker cp` while the container runs, so mounts are counted per id. The counts
//! are only a hint. An engine that was killed never unmounts, and mounts again with the same ids. An engine that restarted with its
//! containers running counts from zero, so `docker cp` unmounts a volume that is still in use. So after a restart of the engine or
//! the plugin the ids stay, their counts are reset, and the volume stays mounted as long as a container uses it.
//!
//! For CSI the only id is the staging path. Its count is 0 while the volume is being staged, and 1 afterwards.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::labels::FileSystem;

/// The form in which records are written.
pub const VERSION: u32 = 1;
/// Mounts of one volume on one host at a time; a container is one.
pub const IDS_MAX: usize = 4096;

/// What an orchestrator staged a volume as.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Purpose {
    /// A raw block device.
    Block,
    FileSystem {
        /// None: whichever it has, or was created for.
        kind: Option<FileSystem>,
        /// Options of `mount`, beside those of its labels.
        options: String,
    },
}

impl Purpose {
    /// True if a volume that was staged for this can be used for `other`. Changed mount options wait for the next staging.
    pub fn serves(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::FileSystem { kind, .. }, Self::FileSystem { kind: wanted, .. }) => kind == wanted,
            _ => self == other,
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Record {
    /// [`VERSION`].
    pub version: u32,
    /// Docker's name of the volume; for CSI its id.
    pub name: String,
    /// The mounts that hold it, and how often; 0: no engine counts it any more, but a container may have it.
    pub ids: BTreeMap<String, u32>,
    /// Which start of the host it was written under: after another start nothing is mounted any more.
    pub boot: String,
    /// Only for CSI.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub purpose: Option<Purpose>,
}

impl Record {
    /// Of a volume that nobody uses yet.
    pub fn new(name: &str, boot: &str) -> Self {
        Self { version: VERSION, name: name.to_owned(), ids: BTreeMap::new(), boot: boot.to_owned(), purpose: None }
    }

    /// One more mount under this name.
    pub fn add(&mut self, id: &str) {
        let count = self.ids.entry(id.to_owned()).or_insert(0);
        *count = count.saturating_add(1);
    }

    /// One mount less under this name; false if there was none.
    pub fn take(&mut self, id: &str) -> bool {
        let Some(count) = self.ids.get_mut(id) else { return false };
        *count = count.saturating_sub(1);
        if *count == 0 {
            self.ids.remove(id);
        }
        true
    }

    /// What was counted is over; the names stay.
    pub fn begin_anew(&mut self) {
        self.ids.values_mut().for_each(|count| *count = 0);
    }

    /// True if an engine that runs counts a mount.
    pub fn is_counted(&self) -> bool {
        self.ids.values().any(|count| *count > 0)
    }

    /// As it is to be taken after a start of the plugin: mounts of an earlier start of the host are gone.
    #[must_use]
    pub fn after_start(mut self, boot: &str) -> Self {
        if self.boot != boot {
            self.ids.clear();
            boot.clone_into(&mut self.boot);
        }
        self
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_holds_as_often_as_it_was_mounted() {
        let mut record = Record::new("db", "boot");
        record.add("a");
        record.add("a");
        assert!(record.take("a") && !record.ids.is_empty(), "a copy out of a running container is no end of it");
        assert!(record.take("a") && record.ids.is_empty());
        assert!(!record.take("a"));
    }

    #[test]
    fn mounts_do_not_outlive_the_host_but_outlive_the_plugin() {
        let mut record = Record::new("db", "boot 1");
        record.add("a");
        assert_eq!(record.clone().after_start("boot 1"), record);
        record.begin_anew();
        assert!(record.ids.contains_key("a") && !record.is_counted());
        assert!(record.after_start("boot 2").ids.is_empty());
    }
}
