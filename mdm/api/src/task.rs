//! Tasks: the steps of [jobs](crate::job) that copy data, as the leader and data clients exchange them.
//!
//! ```text
//! data client                           leader
//!  | RunnerReport{process, stores, ..} -> |   every few seconds; several times a second during a job
//!  | <- Assignments{tasks}                |
//!  | TaskEvent{task, ..} ---------------> |   logged; ignored unless the task is still the job's current one
//! ```
//!
//! A runner reads and writes only through mappings, so revoking them fences it (I17). No message has the credentials of a store.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::calendar::Calendar;
use crate::capacity::is_default;
use crate::epoch::{AttachGeneration, Revision};
use crate::ids::{JobId, VolumeId};

/// Backup stores of one data client: so many by name, and as many by URL.
pub const STORES_MAX: usize = 16;
/// A report has key names of at most so many bytes together, counting 4 more for each.
pub const KEY_BYTES_MAX: usize = 4096;
/// The longest reason or note of a task, in bytes.
pub const TEXT_BYTES_MAX: usize = 512;
/// The most notes of a task.
pub const NOTES_MAX: usize = 8;
/// The most syncs that a client is asked for at a time.
pub const SYNCS_MAX: usize = 128;

/// One attempt at one step of a job. The later tasks of a job have greater ids.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[allow(missing_docs)]
pub struct TaskId {
    pub job: JobId,
    /// Grows with each change of the runner, and each interruption.
    pub generation: u64,
    pub step: u64,
}

/// A volume, and the one mapping under which a task may use it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[allow(missing_docs)]
pub struct TaskVolume {
    pub id: VolumeId,
    /// [`crate::model::Mapping::mapped`].
    pub mapped: AttachGeneration,
}

/// A copy of one volume to another, as both are stored: encrypted data stays encrypted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[allow(missing_docs)]
pub struct VolumeCopy {
    pub from: TaskVolume,
    /// A relative of `from`, whose content `to` already has.
    pub since: Option<VolumeId>,
    pub to: TaskVolume,
}

/// A backup of a snapshot.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[allow(missing_docs)]
pub struct BackupTask {
    pub store: String,
    pub snapshot: TaskVolume,
    /// The name of the snapshot's volume.
    pub name: String,
    /// The labels that the backup records.
    pub labels: BTreeMap<String, String>,
    /// Snapshots that have been backed up to this store.
    pub earlier: Vec<VolumeId>,
    /// The snapshots of all backups that may still be completed. The data of other unfinished ones is not needed.
    pub unfinished: Vec<VolumeId>,
    pub keep: Option<u32>,
    /// The system has used the store before, so an empty store is an error: it may not be mounted.
    pub is_used_store: bool,
    /// Fields that are encoded as a nested map.
    #[serde(default, skip_serializing_if = "is_default")]
    pub extra: BackupTaskExtra,
}

/// The newer fields of a [`BackupTask`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct BackupTaskExtra {
    /// Always set. Without it, a runner of release 0.5.0 asks about each chunk.
    pub lists_changes: bool,
    /// The runner compares the backup with its snapshot, and then sends [`TaskEvent::Verified`].
    pub verifies: bool,
    /// How many of the newest backups stay, and which older ones. `keep` is then unset for older runners.
    pub retention: Option<(u32, Calendar)>,
    /// More backups of its policy follow at once, and each would stop a cleanup. So it frees no space.
    #[serde(skip_serializing_if = "is_default")]
    pub leaves_cleanup: bool,
    /// Nothing of the backup is read back.
    #[serde(skip_serializing_if = "is_default")]
    pub skips_verification: bool,
}

/// What a task does.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[allow(missing_docs)]
pub enum Work {
    /// Copies a volume that does not change, from the byte `position` on.
    Copy {
        copy: VolumeCopy,
        position: u64,
    },
    /// Copies what has changed in volumes that may be in use, pauses their I/O, and sends [`TaskEvent::Switch`].
    Switch(Vec<VolumeCopy>),
    Backup(BackupTask),
    /// Restores from the byte `position` on.
    Restore {
        store: String,
        backup: String,
        volume: TaskVolume,
        position: u64,
    },
    /// Reads the labels of a backup, and sends [`TaskEvent::Labels`].
    ReadLabels {
        store: String,
        backup: String,
    },
}

/// The current task of a job.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[allow(missing_docs)]
pub struct Task {
    pub id: TaskId,
    /// The runner waits for this revision of the map before it starts.
    pub revision: Revision,
    /// `None` while the leader prepares it.
    pub work: Option<Work>,
}

/// The progress of a task that runs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[allow(missing_docs)]
pub struct TaskProgress {
    /// Everything below this byte is finished.
    pub done_bytes: u64,
    pub all_bytes: u64,
    pub copied_bytes: u64,
    /// The backup is complete, and old backups are being removed.
    pub is_cleaning: bool,
}

/// What a data client tells the leader.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[allow(missing_docs)]
pub struct RunnerReport {
    /// Random for each start of the daemon.
    pub process: u64,
    /// The names and URLs of the backup stores for which it has credentials.
    pub stores: Vec<String>,
    /// The names of the keys that it has for encrypted volumes.
    pub keys: Vec<String>,
    pub tasks: Vec<(TaskId, TaskProgress)>,
    /// The numbers of the syncs that have ended, each with whether it has succeeded. Unset by clients of release 0.5.0.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub synced: Option<Vec<(u64, bool)>>,
}

/// Asks a client to sync the file systems that its host has mounted from a volume.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SyncRequest {
    /// Tells it from earlier requests.
    pub number: u64,
    /// The volume.
    pub volume: VolumeId,
}

/// The answer to a [`RunnerReport`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Assignments {
    /// One for each job of this process. It stops all other tasks.
    pub tasks: Vec<Task>,
    /// The URLs of the stores that the client's jobs still need. It forgets the credentials of the others.
    pub stores: Vec<String>,
    /// At most [`SYNCS_MAX`]. The client forgets all others.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub syncs: Vec<SyncRequest>,
}

/// What has happened to a task. All but `Progress` and `Verified` end it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[allow(missing_docs)]
pub enum TaskEvent {
    /// Another attempt can start at this byte.
    Progress {
        position: u64,
    },
    /// A copy or a restore is complete.
    Copied,
    /// The copies are complete, and I/O is paused in these generations of the volumes. The runner resumes it when it has the map of the
    /// answer's revision. The volumes have then been switched, or this task will never switch them.
    Switch(Vec<(VolumeId, AttachGeneration)>),
    BackedUp {
        backup: String,
        written_bytes: u64,
        notes: Vec<String>,
    },
    /// The runner encrypts the restored volume, which therefore needs this size.
    Grow {
        size_bytes: u64,
    },
    /// Another attempt may succeed.
    Interrupted {
        reason: String,
    },
    /// `is_resumable`: what was copied is worth keeping for a repeated command.
    Failed {
        reason: String,
        is_resumable: bool,
    },
    /// The backup has read back equal to its snapshot.
    Verified,
    /// The labels of the backup that is to be restored.
    Labels(BTreeMap<String, String>),
}
