//! Jobs: moves, backups and restores, as the state keeps them.
//!
//! ```text
//! StartJob ─▶ a runner, snapshots, mappings ─▶ a task copies ─▶ outcome ─▶ cleanup ─▶ ended
//!                        ▲      next step, or another runner │
//!                        └───────────────────────────────────┘
//! ```
//!
//! `planning::jobs` gives the next step of a job from the state alone, so any leader continues it. Always true: every
//! temporary volume and mapping names its job, and is removed once that job does not need it. An event of an earlier
//! task changes nothing (I29).

#[cfg(test)]
mod replace_tests;
#[cfg(test)]
pub(crate) mod site;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use mdm_api::backup_set::BackupSet;
use mdm_api::ids::{JobId, PolicyId, SdcId, VolumeId, VtreeId};
use mdm_api::job::{JobKind, OLD_MOVE_LABEL};
use mdm_api::model::{AccessMode, Volume};
use mdm_api::task::TaskId;
use serde::{Deserialize, Serialize};

use crate::State;

/// How long a failed job raises an alert, and keeps what it has copied. In seconds.
pub(crate) const FAILED_KEPT_S: u64 = 24 * 3600;

/// One process of a data client.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Runner {
    pub sdc: SdcId,
    pub process: u64,
}

/// A step that the leader takes for a job.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum JobAction {
    /// Starts a new generation.
    Assign(Option<Runner>),
    /// Maps a volume to the runner.
    Map {
        volume: VolumeId,
        access: AccessMode,
    },
    Snapshot(SnapshotUse),
    Fail(String),
    /// Its cleanup is complete.
    End,
}

/// What a job takes a snapshot for. The numbers are places among the parts of a move.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SnapshotUse {
    /// See [`Part::source`].
    Source(u64),
    /// See [`Part::copy`].
    Copy(u64),
    /// See [`Part::target`].
    Target(u64),
    Backup,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Job {
    pub(crate) id: JobId,
    pub(crate) volume: VolumeId,
    pub(crate) volume_name: String,
    pub(crate) requester: String,
    pub(crate) policy: Option<PolicyId>,
    /// A client that the requester has allowed to run it.
    pub(crate) sdc: Option<SdcId>,
    pub(crate) details: Details,
    pub(crate) runner: Option<Runner>,
    /// Grows with each change, except of `position`. The leader's steps are compare-and-set on it.
    pub(crate) version: u64,
    pub(crate) generation: u64,
    pub(crate) step: u64,
    /// The byte up to which the step is finished.
    pub(crate) position: u64,
    /// Generations since it last made progress.
    pub(crate) attempts: u32,
    /// Snapshots of this step that were abandoned.
    pub(crate) lost_snapshots: u32,
    pub(crate) created_s: u64,
    pub(crate) outcome: Option<Outcome>,
    pub(crate) ended_s: Option<u64>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Details {
    Move(Move),
    Backup(Backup),
    Restore(Restore),
}

/// The volumes of a V-Tree share data, and must still share it afterwards. So one work volume receives the content of each part in
/// turn, with a snapshot after each. Step `n` copies part `n`. The last step copies new writes, and switches all parts at once.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Move {
    pub(crate) is_flatten: bool,
    pub(crate) pool_name: String,
    /// The layout that was asked for.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) layout: Option<mdm_api::layout::LayoutKind>,
    /// The V-Tree that the parts leave.
    pub(crate) vtree: VtreeId,
    pub(crate) work: VolumeId,
    /// Emptied when the job has ended.
    pub(crate) parts: Vec<Part>,
    pub(crate) part_count: u64,
}

/// A volume, snapshot or clone that is moved.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Part {
    pub(crate) volume: VolumeId,
    /// It may be mapped and written to during the move. The other parts cannot be mapped.
    pub(crate) is_live: bool,
    /// The snapshot of a live part that is copied first.
    pub(crate) source: Option<VolumeId>,
    /// The snapshot of the work volume that has its content.
    pub(crate) copy: Option<VolumeId>,
    /// A snapshot of `copy` that receives the new writes of a live part. Each generation takes a fresh one: an interrupted task leaves
    /// blocks that the next one cannot find.
    pub(crate) target: Option<VolumeId>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Backup {
    pub(crate) store: String,
    pub(crate) keep: Option<u32>,
    pub(crate) is_used_store: bool,
    pub(crate) snapshot: VolumeId,
    /// The volume's other snapshots for this store. They are removed when the backup is complete.
    pub(crate) earlier: Vec<VolumeId>,
    /// The id of the complete backup.
    pub(crate) id: Option<String>,
    pub(crate) written_bytes: u64,
    pub(crate) notes: Vec<String>,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_verified: bool,
    /// The snapshots of all jobs with this set are taken at one moment (I64).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) set: Option<BackupSet>,
    /// A host could not sync its file systems before the snapshot.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_unsynced: bool,
}

/// The job's volume is the new one, which has a temporary name.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Restore {
    pub(crate) store: String,
    pub(crate) backup: String,
    /// The volume gets them when it is complete.
    pub(crate) labels: BTreeMap<String, String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) member: Option<RestoreMember>,
}

/// The restores of one order share their outcome, so all their volumes get their names in one step, or none does (I65).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RestoreMember {
    /// The same in all of them.
    pub(crate) set: String,
    pub(crate) stage: RestoreStage,
    /// The volume that had its name at the start, and is to get the restored data.
    pub(crate) replaced: Option<VolumeId>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum RestoreStage {
    /// Only a data client can read the backup's labels. The choice of the next runner depends on the key that they name.
    ReadsLabels,
    Copies,
    /// It waits for the others, without a runner.
    IsCopied,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Outcome {
    Done,
    Cancelled,
    Failed {
        reason: String,
        at_s: u64,
        /// Its volume or snapshot stays for a repeated command.
        is_resumable: bool,
        /// It was cancelled or repeated since.
        is_dismissed: bool,
    },
}

impl Job {
    pub(crate) fn is_active(&self) -> bool {
        self.outcome.is_none()
    }

    pub(crate) fn task(&self) -> TaskId {
        TaskId { job: self.id, generation: self.generation, step: self.step }
    }

    pub(crate) fn kind(&self) -> JobKind {
        match &self.details {
            Details::Move(Move { is_flatten: true, .. }) => JobKind::Flatten,
            Details::Move(_) => JobKind::Move,
            Details::Backup(_) => JobKind::Backup,
            Details::Restore(_) => JobKind::Restore,
        }
    }

    /// `move of volume db`.
    pub(crate) fn title(&self) -> String {
        format!("{} of volume {}", self.kind().word(), self.volume_name)
    }

    pub(crate) fn store(&self) -> Option<&str> {
        match &self.details {
            Details::Move(_) => None,
            Details::Backup(Backup { store, .. }) | Details::Restore(Restore { store, .. }) => Some(store),
        }
    }

    /// The id that it shares with the other jobs of its set.
    pub(crate) fn set(&self) -> Option<&str> {
        match &self.details {
            Details::Move(_) => None,
            Details::Backup(backup) => Some(&backup.set.as_ref()?.id),
            Details::Restore(restore) => Some(&restore.member.as_ref()?.set),
        }
    }

    /// How far it is, if it restores a volume of a set.
    pub(crate) fn restore_stage(&self) -> Option<RestoreStage> {
        let Details::Restore(restore) = &self.details else { return None };
        Some(restore.member.as_ref()?.stage)
    }

    /// The volume of which it takes a snapshot for this purpose.
    pub(crate) fn snapshot_source(&self, purpose: SnapshotUse) -> Option<VolumeId> {
        let part = |place: u64| self.parts().get(place as usize);
        match (purpose, &self.details) {
            (SnapshotUse::Source(place), _) => Some(part(place)?.volume),
            (SnapshotUse::Copy(_), Details::Move(moving)) => Some(moving.work),
            (SnapshotUse::Target(place), _) => part(place)?.copy,
            (SnapshotUse::Backup, Details::Backup(_)) => Some(self.volume),
            _ => None,
        }
    }

    /// The parts of a move.
    pub(crate) fn parts(&self) -> &[Part] {
        match &self.details {
            Details::Move(moving) => &moving.parts,
            Details::Backup(_) | Details::Restore(_) => &[],
        }
    }

    /// Why it failed, and whether it can be resumed; unless that is dismissed or old.
    pub(crate) fn open_failure(&self, now_s: u64) -> Option<(&str, bool)> {
        match &self.outcome {
            Some(Outcome::Failed { reason, at_s, is_resumable, is_dismissed: false })
                if at_s.abs_diff(now_s) < FAILED_KEPT_S =>
            {
                Some((reason, *is_resumable))
            }
            _ => None,
        }
    }

    /// The temporary volumes that must stay.
    pub(crate) fn needed_volumes(&self, now_s: u64) -> Vec<VolumeId> {
        if !self.is_active() && self.open_failure(now_s).is_none_or(|(_, is_resumable)| !is_resumable) {
            return Vec::new();
        }
        match &self.details {
            Details::Move(moving) => {
                let snapshots = moving.parts.iter().flat_map(|part| [part.source, part.copy, part.target]);
                snapshots.flatten().chain([moving.work]).collect()
            }
            Details::Backup(backup) => vec![backup.snapshot],
            Details::Restore(_) => vec![self.volume],
        }
    }
}

impl State {
    pub(crate) fn active_jobs(&self) -> impl Iterator<Item = &Job> {
        self.jobs.values().filter(|job| job.is_active())
    }

    /// The other jobs of this one's set.
    pub(crate) fn rest_of_set<'a>(&'a self, job: &'a Job) -> impl Iterator<Item = &'a Job> {
        let all = job.set().map(|_| self.jobs.values()).into_iter().flatten();
        all.filter(|other| other.id != job.id && other.set() == job.set())
    }

    /// The job that is moving the volume, and the volume's part in it.
    pub(crate) fn move_of(&self, volume: VolumeId) -> Option<(&Job, &Part)> {
        self.active_jobs().find_map(|job| Some((job, job.parts().iter().find(|part| part.volume == volume)?)))
    }

    /// The clients to which users have mapped the volume.
    pub(crate) fn users_of(&self, volume: VolumeId) -> impl Iterator<Item = SdcId> {
        let users = self.mappings_of(volume).filter(|mapping| mapping.job.is_none() && !mapping.revoked);
        // NVMe hosts run no jobs.
        users.map(|mapping| mapping.sdc).filter(|sdc| !self.is_nvme_host(*sdc))
    }

    /// The hosts that may have written to the volume's files: those of a share, or those to which users have mapped it.
    pub(crate) fn writers_of<'a>(&'a self, volume: &'a Volume) -> impl Iterator<Item = SdcId> {
        let mapped = self.mappings_of(volume.id).filter(|own| own.job.is_none() && !own.revoked);
        let mapped = mapped.filter(|own| own.access == AccessMode::ReadWrite && volume.share().is_none());
        let sharing = volume.share().into_iter().flat_map(|share| share.active_users());
        mapped.map(|own| own.sdc).chain(sharing.filter(|(_, user)| !user.is_read_only).map(|(sdc, _)| sdc))
    }

    /// What `scli` 0.2.0 has created for moves, each with the volume that was to be moved.
    pub(crate) fn old_move_volumes(&self) -> impl Iterator<Item = (&Volume, &Volume)> {
        let is_left = |volume: &&Volume| {
            !volume.is_removed() && volume.job.is_none() && volume.origin.is_none_or(|origin| !origin.is_clone)
        };
        let moved = |volume: &Volume| self.volumes.get(&volume.labels.get(OLD_MOVE_LABEL)?.parse().ok()?);
        self.volumes.transient().filter(is_left).filter_map(move |volume| Some((volume, moved(volume)?)))
    }
}
