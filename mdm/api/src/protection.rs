//! What protects a volume: its identity across systems, its backups, and the list of its newest copies.

use std::collections::BTreeMap;
use std::fmt;

use serde::{Deserialize, Serialize};

use crate::capacity::is_default;
use crate::epoch::Revision;
use crate::ids::{SystemId, VolumeId};
use crate::job::BACKUP_STORE_LABEL;
use crate::model::Volume;
use crate::replication::Part;

/// In a backup: the [`Identity`] of its volume.
pub const IDENTITY_LABEL: &str = "backup.identity";
/// In a backup of a replicated volume: `GROUP/ERA`. A higher era has newer data, whatever the clocks say.
pub const ERA_LABEL: &str = "backup.era";
/// In a backup: how often its volume may have lost data before.
pub const LOSSES_LABEL: &str = "backup.losses";

/// Names a volume in all systems and backup stores: where it was created, and its id there.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Identity(pub SystemId, pub VolumeId);

impl fmt::Display for Identity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.0, self.1)
    }
}

/// When the snapshots of a volume's newest backups were taken: seconds since 1970.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct BackupTimes {
    /// The newest backup.
    pub newest_s: u64,
    /// The newest one that was compared with its snapshot.
    pub verified_s: Option<u64>,
    /// The revision of the map in which the newest one was recorded.
    #[serde(skip_serializing_if = "is_default")]
    pub recorded: Revision,
    /// Set while the store lacks one of the two.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub left: Option<BackupsLeft>,
}

/// What a store still has of a volume, after its newest or its newest verified backup was removed or damaged.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct BackupsLeft {
    /// The newest backup that can be restored. 0 if there is none.
    pub newest_s: u64,
    /// The newest one of those that was compared with its snapshot.
    pub verified_s: Option<u64>,
    /// The newest backup is still there, but damaged.
    pub is_damaged: bool,
}

impl BackupTimes {
    /// The newest backup that can be restored, as far as is known. 0 if there is none.
    pub fn usable_s(&self) -> u64 {
        self.left.map_or(self.newest_s, |left| left.newest_s)
    }

    /// The same of those that were compared with their snapshots.
    pub fn usable_verified_s(&self) -> Option<u64> {
        self.left.map_or(self.verified_s, |left| left.verified_s)
    }
}

/// Why a volume lacks the protection that it should have.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Gap {
    /// One of its backup policies has no recent backup of it.
    BackupOverdue,
    /// It needs a policy that this system lacks.
    PolicyMissing,
}

impl Gap {
    /// As lists show it.
    pub fn words(self) -> &'static str {
        match self {
            Self::BackupOverdue => "backup overdue",
            Self::PolicyMissing => "policy missing",
        }
    }
}

/// The newest copies of a volume, each as seconds since 1970.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[allow(missing_docs)]
pub struct Protection {
    pub volume: VolumeId,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub snapshot_s: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub backup_s: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub verified_s: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub recovery_point_s: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub gap: Option<Gap>,
}

/// The times of backups, by store.
pub type Backups = BTreeMap<String, BackupTimes>;

impl Volume {
    /// Its identity, if it is in this system.
    pub fn identity(&self, system: SystemId) -> Identity {
        self.extra.identity.unwrap_or(Identity(system, self.id))
    }

    /// True if it is a volume or clone of users, which the list of protection shows.
    pub fn needs_protection(&self) -> bool {
        self.snapshot_origin().is_none() && !self.is_removed() && self.job.is_none() && !self.is_replica(Part::Test)
    }

    /// True if it is a complete snapshot that users can rely on: no job, backup or group will remove it.
    pub fn is_lasting_snapshot(&self) -> bool {
        let is_owned = self.job.is_some() || self.replica.is_some() || self.labels.contains_key(BACKUP_STORE_LABEL);
        self.snapshot_origin().is_some() && !self.is_removed() && !self.is_incomplete() && !is_owned
    }
}
