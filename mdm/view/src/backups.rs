//! Backups as rows.

use std::collections::{BTreeMap, BTreeSet};

use mdm_api::catalogue::{ListedBackup, StoreCatalogue, Verification};
use serde_json::json;

use crate::rows::Row;

/// The backups of all these stores.
pub fn of_stores(catalogues: &[StoreCatalogue]) -> Vec<Row> {
    catalogues.iter().flat_map(|catalogue| rows(&catalogue.store, &catalogue.backups)).collect()
}

/// The backups of one store.
pub fn rows(store: &str, backups: &[ListedBackup]) -> Vec<Row> {
    let mut usable: BTreeMap<_, BTreeSet<&str>> = BTreeMap::new();
    for backup in backups.iter().filter(|backup| !backup.is_damaged) {
        usable.entry(backup.set_key()).or_default().insert(backup.volume());
    }
    let row = |backup: &ListedBackup| {
        let found = usable.get(&backup.set_key()).map_or(0, BTreeSet::len);
        let state = match &backup.set {
            _ if backup.is_damaged => "damaged",
            Some((_, count)) if found < *count as usize => "set incomplete",
            _ if backup.is_unsynced => "not synced",
            _ => "complete",
        };
        Row(vec![
            ("id", json!(backup.id)),
            ("volume", json!(backup.volume())),
            ("created_s", json!(backup.taken_s)),
            ("size_bytes", json!(backup.size_bytes)),
            ("written_bytes", json!(backup.written_bytes)),
            ("system", json!(backup.system)),
            ("claim", json!(backup.claim)),
            ("container_name", json!(backup.container_name.as_ref().filter(|name| *name != backup.volume()))),
            ("verified", json!(backup.verification == Verification::Full)),
            ("identity", json!(backup.identity)),
            ("store", json!(store)),
            ("state", json!(state)),
            ("set", json!(backup.set.as_ref().map(|(id, _)| id))),
            ("set_volumes", json!(backup.set.as_ref().map(|(_, count)| count))),
            ("synced", json!(!backup.is_unsynced)),
            ("verification", json!(backup.verification.word())),
        ])
    };
    backups.iter().map(row).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_set_with_a_missing_or_damaged_backup_is_shown_as_incomplete() {
        let backup = |(id, is_damaged): (&str, bool)| {
            let set = id.rsplit_once('/').map(|(_, set)| (set.to_owned(), 2));
            ListedBackup { id: id.to_owned(), set, is_damaged, ..ListedBackup::default() }
        };
        let all = [("db/1", false), ("wal/1", false), ("db/2", false), ("wal/2", true), ("db/3", false)].map(backup);
        let rows = rows("nas", &all);
        let states = Vec::from_iter(rows.iter().filter_map(|row| row.text("state")));
        assert_eq!(states, ["complete", "complete", "set incomplete", "damaged", "set incomplete"]);
    }
}
