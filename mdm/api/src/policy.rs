//! Policies: snapshots or backups on a schedule, and how many of them are kept.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::calendar::{Calendar, Weekdays};
use crate::capacity::is_default;
use crate::catalogue::Verification;
use crate::command::ObjectRef;
use crate::ids::{PolicyId, VolumeId};
use crate::model::Volume;
use crate::replication::Part;

/// The labels in which the Docker plugin and the CSI driver keep their option `policy`: names of policies, with commas between them.
pub const CONTAINER_POLICY_LABELS: [&str; 2] = ["docker.policy", "csi.policy"];
/// On a snapshot of a policy: `POLICY/NUMBER`, the policy's id and the snapshot's number among those of its volume.
pub const POLICY_SNAPSHOT_LABEL: &str = "snapshot.policy";
/// On a snapshot of a policy: a host could not sync its file systems before.
pub const SNAPSHOT_UNSYNCED_LABEL: &str = "snapshot.unsynced";
/// In a backup of a policy: `POLICY/VOLUME`, the ids of both. Retention counts only backups with the same value.
pub const POLICY_BACKUP_LABEL: &str = "backup.policy";
/// In a backup: the policies that had its volume by name, with commas between them. On a restored volume: those that it still lacks.
pub const ATTACHED_POLICIES_LABEL: &str = "backup.policies";
/// On such a restored volume: the name of its original. It gets the policies when it has this name.
pub const ORIGINAL_NAME_LABEL: &str = "backup.original-name";
/// On a restored volume that has another name than its original: the name of that in Docker, which it also gets then.
pub const ORIGINAL_DOCKER_NAME_LABEL: &str = "backup.original-docker-name";

/// The shortest interval, in seconds.
pub const EVERY_S_MIN: u64 = 60;
/// The longest interval, in seconds.
pub const EVERY_S_MAX: u64 = 366 * 24 * 3600;
/// The most levels of retention.
pub const LEVELS_MAX: usize = 6;
/// The most snapshots or backups that a policy keeps of one volume.
pub const KEEP_MAX: u32 = 1000;

/// What a policy does, and when.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct PolicySettings {
    /// Seconds between two runs.
    pub every_s: u64,
    /// Runs are aligned to this second after midnight of a Sunday.
    pub at_s: u64,
    /// How many are kept at each level. A level takes one snapshot for each full turn of the level before it.
    pub keep: Vec<u32>,
    /// The name of a backup store. Without one, the policy takes snapshots.
    pub store: Option<String>,
    /// It covers the volumes with this label: `KEY=VALUE`, or `KEY` for any value.
    pub label: Option<String>,
    /// Its snapshots can be written to.
    pub is_writable: bool,
    /// Its snapshots are locked until they expire.
    pub is_locked: bool,
    /// Its weekdays, its time zone, and what it keeps beside `keep`.
    #[serde(skip_serializing_if = "is_default")]
    pub calendar: Calendar,
    /// Each backup is read back, and compared with its snapshot.
    #[serde(skip_serializing_if = "is_default")]
    pub verifies: bool,
    /// Nothing of a backup is read back.
    #[serde(skip_serializing_if = "is_default")]
    pub skips_verification: bool,
}

impl PolicySettings {
    /// How much of each backup is read back.
    pub fn verification(&self) -> Verification {
        match (self.verifies, self.skips_verification) {
            (true, _) => Verification::Full,
            (false, false) => Verification::Partial,
            (false, true) => Verification::Off,
        }
    }
}

/// New [settings](PolicySettings). What is `None` or empty stays as it is. The label `""` selects no volumes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[allow(missing_docs)] // fields are named as in the settings
pub struct PolicyUpdate {
    pub every_s: Option<u64>,
    pub at_s: Option<u64>,
    pub keep: Vec<u32>,
    pub label: Option<String>,
    pub weekdays: Option<Weekdays>,
    pub time_zone: Option<String>,
    pub keep_by_date: [Option<u32>; 3],
    pub verifies: Option<bool>,
    /// Counts only if `verifies` is set.
    #[serde(skip_serializing_if = "is_default")]
    pub skips_verification: bool,
    /// Only for a policy that has a store.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub store: Option<String>,
}

impl PolicyUpdate {
    /// What [`PolicyChange::Set`] can change.
    pub fn basic(every_s: Option<u64>, at_s: Option<u64>, keep: Vec<u32>, label: Option<String>) -> Self {
        Self { every_s, at_s, keep, label, ..Self::default() }
    }

    /// True if the next run must be planned again.
    pub fn changes_schedule(&self) -> bool {
        self.every_s.or(self.at_s).is_some() || self.weekdays.is_some() || self.time_zone.is_some()
    }

    /// Changes the settings.
    pub fn apply(&self, settings: &mut PolicySettings) {
        settings.every_s = self.every_s.unwrap_or(settings.every_s);
        settings.at_s = self.at_s.unwrap_or(settings.at_s);
        if let Some(verifies) = self.verifies {
            (settings.verifies, settings.skips_verification) = (verifies, self.skips_verification);
        }
        if !self.keep.is_empty() {
            settings.keep.clone_from(&self.keep);
        }
        settings.store = self.store.clone().or(settings.store.take());
        if let Some(label) = &self.label {
            settings.label = Some(label.clone()).filter(|label| !label.is_empty());
        }
        let calendar = &mut settings.calendar;
        calendar.weekdays = self.weekdays.unwrap_or(calendar.weekdays);
        calendar.keep = std::array::from_fn(|at| self.keep_by_date[at].unwrap_or(calendar.keep[at]));
        if let Some(zone) = &self.time_zone {
            calendar.time_zone = Some(zone.clone()).filter(|zone| zone != "UTC");
        }
    }
}

/// A change of a policy.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[allow(missing_docs)]
pub enum PolicyChange {
    /// What is `None` or empty stays as it is. The label `""` selects no volumes.
    Set {
        every_s: Option<u64>,
        at_s: Option<u64>,
        keep: Vec<u32>,
        label: Option<String>,
    },
    Rename {
        name: String,
    },
    Pause,
    Resume,
    Attach {
        volume: ObjectRef,
    },
    /// The volume's snapshots are removed, or else become ordinary ones.
    Detach {
        volume: ObjectRef,
        remove_snapshots: bool,
    },
    /// An extra run starts now.
    Run,
    /// Its snapshots become ordinary ones, and its backups stay.
    Remove,
    /// As `Set`, for all settings.
    Update(Box<PolicyUpdate>),
}

/// A policy.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[allow(missing_docs)]
pub struct Policy {
    pub id: PolicyId,
    pub name: String,
    pub settings: PolicySettings,
    /// The volumes that were chosen by name.
    pub attached: BTreeSet<VolumeId>,
    pub is_paused: bool,
    /// When the next run is due: seconds since 1970. 0 until the leader has planned it.
    pub next_run_s: u64,
    pub last_run_s: Option<u64>,
    /// How often a snapshot or backup has failed.
    pub failure_count: u64,
    pub last_failure_s: Option<u64>,
    /// 0 if a release before 0.4.0 has added it.
    #[serde(skip_serializing_if = "is_default")]
    pub created_s: u64,
}

impl Policy {
    /// True if its runs include the volume. Snapshots inherit labels, so labels select none of them.
    pub fn covers(&self, volume: &Volume) -> bool {
        let is_selected =
            || self.settings.label.as_ref().is_some_and(|own| volume.has_label(own)) || self.is_named_by(volume);
        !volume.is_removed()
            && volume.job.is_none()
            && !volume.is_replica(Part::Landing)
            && !volume.is_replica(Part::Cut)
            && (self.attached.contains(&volume.id) || volume.snapshot_origin().is_none() && is_selected())
    }

    /// True if the volume's option `policy` names it.
    pub fn is_named_by(&self, volume: &Volume) -> bool {
        named_policies(&volume.labels).any(|name| name == self.name)
    }
}

/// The policies in the option `policy` of a volume with these labels.
pub fn named_policies(labels: &BTreeMap<String, String>) -> impl Iterator<Item = &str> {
    let options = CONTAINER_POLICY_LABELS.iter().filter_map(|key| labels.get(*key));
    options.flat_map(|names| names.split(',')).filter(|name| !name.is_empty())
}

/// The policies of its original that a restored volume is entitled to, and still lacks.
pub fn awaited_policies(volume: &Volume) -> impl Iterator<Item = &str> {
    let has_name = volume.labels.get(ORIGINAL_NAME_LABEL) == Some(&volume.name) && volume.needs_protection();
    volume.labels.get(ATTACHED_POLICIES_LABEL).filter(|_| has_name).into_iter().flat_map(|names| names.split(','))
}

/// The policy that has taken a snapshot, and the snapshot's number.
pub fn policy_of_snapshot(snapshot: &Volume) -> Option<(PolicyId, u64)> {
    let (policy, number) = snapshot.labels.get(POLICY_SNAPSHOT_LABEL)?.split_once('/')?;
    Some((policy.parse().ok()?, number.parse().ok()?))
}

/// A policy, and how its last run went.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct PolicyView {
    /// The record.
    pub policy: Policy,
    /// Volumes whose snapshot or backup is due or in progress.
    pub pending: u64,
    /// Volumes whose last snapshot or backup has failed.
    pub failed: u64,
    /// Why it failed for one of them.
    pub error: Option<String>,
}
