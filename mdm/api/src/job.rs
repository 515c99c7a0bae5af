//! Jobs: moves, backups and restores, as users order and see them.
//!
//! The metadata manager keeps each job and takes all its steps, except copying. That is a [task](crate::task) of a data client, the
//! job's *runner*.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::command::ObjectRef;
use crate::ids::{JobId, SdcId, VolumeId, VtreeId};
use crate::layout::LayoutKind;
use crate::restore::RestoreOrder;

/// On the snapshot of a volume's newest backup: its store. The next backup reads only what differs from this snapshot.
pub const BACKUP_STORE_LABEL: &str = "backup.target";
/// On that snapshot, until its backup is complete.
pub const BACKUP_UNFINISHED_LABEL: &str = "backup.unfinished";
/// On a volume that is being restored: the id of the backup.
pub const RESTORING_LABEL: &str = "backup.restoring";
/// In a backup: a host could not sync its file systems before the snapshot.
pub const BACKUP_UNSYNCED_LABEL: &str = "backup.unsynced";
/// On what `scli` 0.2.0 created for a move: the volume that it was to move.
pub const OLD_MOVE_LABEL: &str = "move.for";

/// True if a backup store is given by its URL. Otherwise it is a name in the configuration of data clients.
pub fn is_url(store: &str) -> bool {
    store.contains("://")
}

/// What a new job is to do.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[allow(missing_docs)]
pub enum JobOrder {
    /// Moves a volume with all its snapshots and clones.
    Move { volume: ObjectRef, storage_pool: ObjectRef },
    /// As `Move`, into this layout. Without a pool, the volume stays in its own.
    Convert { volume: ObjectRef, storage_pool: Option<ObjectRef>, layout: LayoutKind },
    /// Gives a clone and its descendants a V-Tree of their own.
    Flatten { volume: ObjectRef },
    /// `keep`: how many backups of the volume stay. `is_new_store`: the store may be empty although it was used before.
    Backup { volume: ObjectRef, store: String, keep: Option<u32>, is_new_store: bool },
    /// Creates the volume `name` from a backup, with the size and labels that the backup records.
    Restore {
        name: String,
        storage_pool: Option<ObjectRef>,
        store: String,
        backup: String,
        volume_bytes: u64,
        labels: BTreeMap<String, String>,
    },
    /// As `Backup`, for the volumes of a [set](crate::backup_set). Each gets a job, and the answer names the first.
    BackupSet { volumes: Vec<ObjectRef>, store: String, keep: Option<u32>, is_new_store: bool },
    /// Each of its volumes gets a job, and the answer names the first.
    RestoreSet(Box<RestoreOrder>),
}

/// The kind of a job.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[allow(missing_docs)]
pub enum JobKind {
    #[default]
    Move,
    Flatten,
    Backup,
    Restore,
}

impl JobKind {
    /// As lists show it.
    pub fn word(self) -> &'static str {
        match self {
            Self::Move => "move",
            Self::Flatten => "flatten",
            Self::Backup => "backup",
            Self::Restore => "restore",
        }
    }
}

/// The state of a job.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[allow(missing_docs)]
pub enum JobState {
    /// It has no runner, or something else prevents its next step.
    #[default]
    Waiting,
    Running,
    Done,
    Failed,
    Cancelled,
}

impl JobState {
    /// As lists show it.
    pub fn word(self) -> &'static str {
        match self {
            Self::Waiting => "waiting",
            Self::Running => "running",
            Self::Done => "done",
            Self::Failed => "failed",
            Self::Cancelled => "cancelled",
        }
    }

    /// True until its outcome is known.
    pub fn is_active(self) -> bool {
        matches!(self, Self::Waiting | Self::Running)
    }
}

/// A job, as the leader sees it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[allow(missing_docs)]
pub struct JobView {
    pub id: JobId,
    pub kind: JobKind,
    pub volume: VolumeId,
    /// The volume's name when the job started. For a restore, the name that it gets.
    pub volume_name: String,
    /// The storage pool of a move, or the backup store.
    pub target: String,
    /// The layout that a move was asked for.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub layout: Option<LayoutKind>,
    /// An account, or `policy NAME`.
    pub requester: String,
    pub state: JobState,
    /// What it is doing, what it waits for, or why it failed.
    pub detail: String,
    pub runner: Option<SdcId>,
    /// How much of `all_bytes` is finished, including ranges without data.
    pub done_bytes: u64,
    pub all_bytes: u64,
    /// The data that its current task has copied.
    pub copied_bytes: u64,
    /// Seconds since 1970.
    pub created_s: u64,
    /// When its temporary volumes and mappings were gone.
    pub ended_s: Option<u64>,
    /// The volumes, snapshots and clones of a move.
    pub volume_count: u64,
    /// The V-Tree that the volumes of a move had when it started.
    pub vtree: Option<VtreeId>,
    /// The id of the backup that it restores or has created.
    pub backup: Option<String>,
    /// What a backup has written to its store.
    pub written_bytes: u64,
    /// Remarks of the runner, such as the number of old backups that it removed.
    pub notes: Vec<String>,
    /// The same in all jobs that back up or restore one set.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub set: Option<String>,
}

impl JobView {
    /// `move of volume db`.
    pub fn title(&self) -> String {
        format!("{} of volume {}", self.kind.word(), self.volume_name)
    }

    /// How much of it is finished. `None` if it has failed or was cancelled.
    pub fn done_percent(&self) -> Option<u64> {
        let share = || (u128::from(self.done_bytes) * 100 / u128::from(self.all_bytes.max(1))).min(99) as u64;
        if self.state == JobState::Done { Some(100) } else { self.state.is_active().then(share) }
    }
}
