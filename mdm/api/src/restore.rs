//! The order to restore a backup with its set, and the choice of the backups that it needs.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::catalogue::ListedBackup;
use crate::command::ObjectRef;
use crate::error::{CommandError, ErrorCode};
use crate::ids::SystemId;
use crate::model::Volume;

/// Restores one backup as a new volume, or puts the volumes of its set back under their names: all of them, or none.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct RestoreOrder {
    /// If it is empty, the leader looks in all named stores.
    pub store: String,
    /// The backup that the user has named.
    pub backup: String,
    /// The name of the new volume. Without one, the present volumes are replaced.
    pub name: Option<String>,
    /// The volumes of the set that are replaced. If it is empty, all are.
    pub only: Vec<String>,
    /// By default, a volume stays in its pool.
    pub storage_pool: Option<ObjectRef>,
    /// What [`Self::choose`] has found. If it is empty, the leader chooses from the catalogues that it has.
    pub volumes: Vec<RestoredVolume>,
}

/// One volume of a [`RestoreOrder`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[allow(missing_docs)] // the others are named as in a listed backup
pub struct RestoredVolume {
    /// The id of its backup.
    pub backup: String,
    /// The name that it gets.
    pub name: String,
    pub volume_bytes: u64,
    pub data_bytes: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub identity: Option<String>,
}

impl RestoreOrder {
    /// True if the restored volumes take the places of present ones.
    pub fn replaces(&self) -> bool {
        self.name.is_none()
    }

    /// Sets its volumes, given the named backup and a catalogue with the rest of its set, the oldest backup first.
    pub fn choose(&mut self, named: &ListedBackup, all: &[ListedBackup]) -> Result<(), CommandError> {
        let chosen = if self.replaces() { self.chosen_of_set(named, all)? } else { vec![named] };
        let volume = |backup: &ListedBackup| RestoredVolume {
            backup: backup.id.clone(),
            name: self.name.clone().unwrap_or_else(|| backup.volume().to_owned()),
            volume_bytes: backup.volume_bytes,
            data_bytes: backup.data_bytes,
            identity: backup.identity.clone(),
        };
        self.volumes = chosen.into_iter().map(volume).collect();
        self.backup.clone_from(&named.id);
        Ok(())
    }

    /// A volume that was renamed since its backup is replaced under its present name. If another one has its old name, the user must choose.
    pub fn follow_renames<'a>(
        &mut self,
        system: SystemId,
        volumes: impl Iterator<Item = &'a Volume> + Clone,
    ) -> Result<(), CommandError> {
        let names = BTreeSet::from_iter(volumes.clone().filter(|own| !own.is_removed()).map(|own| &own.name));
        let present = volumes.filter(|own| own.needs_protection());
        let by_identity = BTreeMap::from_iter(present.map(|own| (own.identity(system).to_string(), &own.name)));
        for volume in &mut self.volumes {
            let renamed = volume.identity.as_ref().and_then(|identity| by_identity.get(identity));
            let Some(new_name) = renamed.filter(|name| ***name != volume.name) else { continue };
            if !names.contains(&volume.name) {
                volume.name.clone_from(new_name);
            } else if self.only.is_empty() {
                let name = &volume.name;
                let message = format!(
                    "Backup {} is of the volume that is now called {new_name}, and {name} is another one",
                    volume.backup
                );
                let remedy = format!(
                    "to replace {new_name}, rename {name} first; to replace {name}, name the volumes with --only"
                );
                return Err(CommandError::new(ErrorCode::VolumeNameInUse, message, remedy));
            }
        }
        Ok(())
    }

    fn chosen_of_set<'a>(
        &self,
        named: &'a ListedBackup,
        all: &'a [ListedBackup],
    ) -> Result<Vec<&'a ListedBackup>, CommandError> {
        let (mut members, id) = (members_of(named, all), &named.id);
        let names = Vec::from_iter(members.iter().map(|backup| backup.volume())).join(", ");
        if let Some(unknown) = self.only.iter().find(|name| !members.iter().any(|backup| has_name(backup, name))) {
            let message = format!("The set of backup {id} has no backup of '{unknown}'");
            return Err(CommandError::new(ErrorCode::NotFound, message, format!("it has {names}")));
        }
        if !self.only.is_empty() {
            members.retain(|backup| self.only.iter().any(|name| has_name(backup, name)));
        } else if !is_complete(named, &members) {
            let is_other_choice = |other: &&ListedBackup| {
                (&other.system, other.volume()) == (&named.system, named.volume())
                    && is_complete(other, &members_of(other, all))
            };
            let other = all.iter().rfind(is_other_choice).map(|other| format!("restore {}, or ", other.id));
            let message = format!("The set of backup {id} is incomplete: it has only {names}");
            let remedy = format!("{}name the volumes to replace with --only", other.unwrap_or_default());
            return Err(CommandError::new(ErrorCode::WrongState, message, remedy));
        }
        Ok(members)
    }
}

/// The backups of the set of this one, itself included.
pub fn members_of<'a>(backup: &'a ListedBackup, all: &'a [ListedBackup]) -> Vec<&'a ListedBackup> {
    let Some(key) = backup.set_key() else { return vec![backup] };
    let mut members = Vec::from_iter(all.iter().filter(|other| other.set_key() == Some(key)));
    members.sort_by_key(|member| member.volume());
    // Somebody may have copied an entry.
    members.dedup_by_key(|member| member.volume());
    members
}

fn is_complete(backup: &ListedBackup, members: &[&ListedBackup]) -> bool {
    backup.set.as_ref().is_none_or(|(_, count)| members.len() >= *count as usize)
}

/// True if the volume of the backup had this name in the system, in Docker or in Kubernetes.
pub fn has_name(backup: &ListedBackup, name: &str) -> bool {
    [Some(backup.volume()), backup.container_name.as_deref(), backup.claim.as_deref()].contains(&Some(name))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The first set has `db` and `wal`, and the second lacks `wal`.
    fn catalogue() -> Vec<ListedBackup> {
        let backup = |id: &str| {
            let set = Some((id.rsplit('/').next().unwrap().to_owned(), 2));
            ListedBackup { id: id.to_owned(), set, ..ListedBackup::default() }
        };
        ["wal/1", "db/1", "db/2"].map(backup).into()
    }

    fn chosen(at: usize, name: Option<&str>, only: &[&str]) -> Result<Vec<String>, String> {
        let only = only.iter().map(|name| (*name).to_owned()).collect();
        let (mut order, all) =
            (RestoreOrder { name: name.map(str::to_owned), only, ..Default::default() }, catalogue());
        order.choose(&all[at], &all).map_err(|error| error.to_string())?;
        Ok(order.volumes.iter().map(|volume| format!("{} as {}", volume.backup, volume.name)).collect())
    }

    #[test]
    fn a_replacement_takes_the_whole_set_and_a_new_name_only_one_backup() {
        assert_eq!(chosen(1, None, &[]).unwrap(), ["db/1 as db", "wal/1 as wal"]);
        assert_eq!(chosen(1, None, &["wal"]).unwrap(), ["wal/1 as wal"]);
        assert_eq!(chosen(2, Some("copy"), &[]).unwrap(), ["db/2 as copy"]);
    }

    #[test]
    fn an_incomplete_set_is_refused_with_the_newest_complete_one() {
        assert!(chosen(2, None, &[]).unwrap_err().contains("restore db/1, or name the volumes"));
        assert_eq!(chosen(2, None, &["db"]).unwrap(), ["db/2 as db"]);
        assert!(chosen(2, None, &["wal"]).unwrap_err().contains("has no backup of 'wal'"));
    }
}
