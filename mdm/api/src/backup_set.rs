//! Backup sets: the backups of one application's volumes, whose snapshots were taken at one moment.
//!
//! Always true: retention removes a set as a whole, and never the newest complete set of a volume (I64). Data clients and the
//! simulator share this decision.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::mutants::{self, Mutant};

/// In a backup: the id of its set.
pub const SET_LABEL: &str = "backup.set";
/// In a backup: the volumes of its set, with commas between them.
pub const SET_VOLUMES_LABEL: &str = "backup.set-volumes";
/// The most volumes of a set.
pub const SET_VOLUMES_MAX: usize = 64;

/// A backup set.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupSet {
    /// Unique in its system.
    pub id: String,
    /// The names of its volumes. It is complete when each of them has a backup in it.
    pub volumes: Vec<String>,
}

impl BackupSet {
    /// The set of a backup with these labels.
    pub fn of(labels: &BTreeMap<String, String>) -> Option<Self> {
        let volumes = labels.get(SET_VOLUMES_LABEL)?.split(',').take(SET_VOLUMES_MAX).map(str::to_owned);
        Some(Self { id: labels.get(SET_LABEL)?.clone(), volumes: volumes.collect() })
    }

    /// The labels of its backups.
    pub fn labels(&self) -> [(String, String); 2] {
        [(SET_LABEL.to_owned(), self.id.clone()), (SET_VOLUMES_LABEL.to_owned(), self.volumes.join(","))]
    }
}

/// A backup, as retention sees it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Retained {
    /// `None` if its volume was backed up alone.
    pub set: Option<BackupSet>,
    /// Its own volume no longer needs it.
    pub has_expired: bool,
}

impl Retained {
    /// True if it belongs to this set.
    pub fn is_in(&self, set: &BackupSet) -> bool {
        self.set.as_ref().is_some_and(|own| own.id == set.id)
    }
}

/// The other volumes that have a say about the backups `own` of a volume, after one was made in `set`.
///
/// A volume that has left a policy's set has none, or its last sets would stay for ever.
pub fn partners(volume: &str, set: Option<BackupSet>, own: &[Retained], is_of_policy: bool) -> Vec<String> {
    let earlier = own.iter().filter_map(|old| old.set.clone()).filter(|_| !is_of_policy);
    let mut seen = BTreeSet::from([volume.to_owned()]);
    earlier.chain(set).flat_map(|set| set.volumes).filter(|other| seen.insert(other.clone())).collect()
}

/// The positions of those backups of a volume that may be removed, each with the rest of its set.
///
/// `own` begins with the newest. `others` has the backups of the volumes that share its sets, by their names. A volume that is
/// missing there has left the application, and keeps no set.
pub fn removable(own: &[Retained], others: &BTreeMap<String, Vec<Retained>>) -> Vec<usize> {
    let is_complete = |set: &BackupSet| {
        let mut members = set.volumes.iter().filter_map(|volume| others.get(volume));
        members.all(|backups| backups.iter().any(|backup| backup.is_in(set)))
    };
    let is_needed = |set: &BackupSet| others.values().flatten().any(|other| other.is_in(set) && !other.has_expired);
    let newest_complete = own.iter().position(|backup| backup.set.as_ref().is_none_or(is_complete));
    let stays = |at: usize| Some(at) == newest_complete || own[at].set.as_ref().is_some_and(is_needed);
    let may_go = |at: &usize| own[*at].has_expired && (!stays(*at) || mutants::is_on(Mutant::ExpireEachVolumeAlone));
    (0..own.len()).filter(may_go).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The backups of a volume in these sets of `db` and `wal`, of which it keeps the first.
    fn keeping_one(sets: &[u32]) -> Vec<Retained> {
        let set = |id: &u32| Some(BackupSet { id: id.to_string(), volumes: vec!["db".to_owned(), "wal".to_owned()] });
        sets.iter().enumerate().map(|(at, id)| Retained { set: set(id), has_expired: at > 0 }).collect()
    }

    fn removed_sets(db: &[u32], wal: Option<&[u32]>) -> Vec<u32> {
        let others = wal.map(|sets| ("wal".to_owned(), keeping_one(sets))).into_iter().collect();
        removable(&keeping_one(db), &others).into_iter().map(|at| db[at]).collect()
    }

    #[test]
    fn an_old_set_goes_only_when_the_new_one_is_complete() {
        assert_eq!(removed_sets(&[2, 1], Some(&[1])), [0; 0]);
        assert_eq!(removed_sets(&[2, 1], Some(&[2, 1])), [1]);
    }

    #[test]
    fn the_last_complete_set_stays_when_its_volumes_fail_in_turn() {
        assert_eq!(removed_sets(&[3, 1], Some(&[2, 1])), [0; 0]);
    }

    #[test]
    fn a_volume_that_always_fails_does_not_let_the_backups_of_others_pile_up() {
        assert_eq!(removed_sets(&[4, 3, 2, 1], Some(&[1])), [3, 2]);
    }

    #[test]
    fn a_volume_that_has_left_keeps_no_set() {
        assert_eq!(removed_sets(&[2, 1], None), [1]);
    }

    #[test]
    fn the_volumes_of_earlier_sets_have_a_say_unless_a_policy_has_made_them() {
        let own = keeping_one(&[1]);
        assert_eq!(partners("db", None, &own, false), ["wal"]);
        assert_eq!(partners("db", None, &own, true), [""; 0]);
        assert_eq!(partners("db", own[0].set.clone(), &own, true), ["wal"]);
    }

    #[test]
    fn a_set_is_read_from_the_labels_that_it_has_written() {
        let set = keeping_one(&[7]).remove(0).set.unwrap();
        assert_eq!(BackupSet::of(&set.labels().into()), Some(set));
    }
}
