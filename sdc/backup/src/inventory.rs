//! The backups of a store as the managers learn of them. An entry of the catalogue is read only once while it stays the same.

use std::collections::{BTreeMap, BTreeSet};
use std::time::SystemTime;

use futures_util::{StreamExt, TryStreamExt, stream};
use mdm_api::catalogue::{CatalogueHead, LISTED_MAX, ListedBackup};
use mdm_api::epoch::Revision;
use mdm_api::msgpack;

use crate::catalogue::{self, AT_ONCE, FOLDER, in_order};
use crate::clean::count;
use crate::damage;
use crate::summary::{Summary, damage_fingerprint};
use crate::target::Target;
use crate::used::short;

/// A file of the catalogue: its place, its size, and when it was written.
type File = (String, u64, SystemTime);

/// Reads one store again and again.
#[derive(Default)]
pub struct Inventory {
    /// Each backup with its [number](catalogue::Backup::number).
    known: BTreeMap<File, (u64, ListedBackup)>,
}

impl Inventory {
    /// The backups whose entries can be read, the oldest first. `damaged`: the ids of those that lack objects.
    pub async fn read(&mut self, target: &Target, damaged: &[String]) -> anyhow::Result<Vec<ListedBackup>> {
        let files = target.list_surely(FOLDER).await?.into_iter();
        let files = BTreeSet::from_iter(
            files.map(|(name, file)| (format!("{FOLDER}/{name}"), file.size, file.last_modified.into())),
        );
        self.known.retain(|file, _| files.contains(file));
        let new = Vec::from_iter(files.into_iter().filter(|file| !self.known.contains_key(file)));
        let read = |file: File| async move { anyhow::Ok((catalogue::read(target, &file.0).await?, file)) };
        let mut read = stream::iter(new).map(read).buffer_unordered(AT_ONCE);
        while let Some((found, file)) = read.try_next().await? {
            if let Some(Ok(backup)) = found {
                self.known.insert(file, (backup.number(), backup.listed()));
            }
        }
        let damaged = BTreeSet::from_iter(damaged);
        let all = in_order(self.known.values().collect(), |(number, backup)| (&backup.system, *number, backup.taken_s));
        let marked =
            |backup: &ListedBackup| ListedBackup { is_damaged: damaged.contains(&backup.id), ..backup.clone() };
        Ok(newest_of_each(
            all.into_iter().map(|(_, backup)| backup).filter(|own| own.fits()).map(marked).collect(),
            LISTED_MAX,
        ))
    }
}

/// Leaves out the oldest backups of the volumes that have most, until only so many are left.
fn newest_of_each(all: Vec<ListedBackup>, count_max: usize) -> Vec<ListedBackup> {
    let mut newer: BTreeMap<_, usize> = BTreeMap::new();
    let rank = |(at, backup): (usize, &ListedBackup)| {
        let count =
            newer.entry((backup.system.clone(), backup.identity.clone(), backup.volume().to_owned())).or_default();
        *count += 1;
        (*count, at)
    };
    let ranked = BTreeSet::from_iter(all.iter().enumerate().rev().map(rank));
    let kept = BTreeSet::from_iter(ranked.into_iter().take(count_max).map(|(_, at)| at));
    all.into_iter().enumerate().filter_map(|(at, backup)| kept.contains(&at).then_some(backup)).collect()
}

/// The head of these backups, which were read after this revision of the map.
pub fn head_of(backups: &[ListedBackup], revision: Revision) -> CatalogueHead {
    let digest = short(&blake3::hash(&msgpack::to_vec(&backups)));
    CatalogueHead { digest, count: backups.len() as u32, revision, age_ms: 0 }
}

/// The ids of the backups that the last count has found damaged.
pub async fn counted_damage(target: &Target) -> anyhow::Result<Vec<String>> {
    Ok(Summary::read(target).await?.unwrap_or_default().contents.damaged)
}

/// The same, but the store is counted again if damage was recorded or repaired since. It changes nothing.
pub async fn present_damage(target: &Target) -> anyhow::Result<Vec<String>> {
    let summary = Summary::read(target).await?.unwrap_or_default();
    let is_current = summary.damage_fingerprint == damage_fingerprint(&damage::places(target).await?);
    Ok(if is_current { summary } else { count(target).await? }.contents.damaged)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_list_that_is_too_long_keeps_the_newest_backups_of_every_volume() {
        let all =
            ["old/1", "db/2", "db/3", "db/4"].map(|id| ListedBackup { id: id.to_owned(), ..ListedBackup::default() });
        let kept = newest_of_each(all.into(), 3);
        assert_eq!(Vec::from_iter(kept.iter().map(|backup| &backup.id)), ["old/1", "db/3", "db/4"]);
    }
}
