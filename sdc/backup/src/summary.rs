//! What the last count of a store has found. It is kept in the store, so that one host counts for all.

use mdm_api::backup_store::StoreContents;
use serde::{Deserialize, Serialize};

use crate::target::Target;

/// Holds nothing that a backup needs.
pub(crate) const FOLDER: &str = "state";
const PLACE: &str = "state/summary";
/// See [`Summary::witnesses`].
pub(crate) const WITNESSES_MAX: usize = 16;

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Summary {
    pub(crate) contents: StoreContents,
    pub(crate) objects: u64,
    /// The [`fingerprint`] of what was counted.
    pub(crate) fingerprint: String,
    /// The [`damage_fingerprint`] of what was counted.
    pub(crate) damage_fingerprint: String,
    /// A cleanup has done what it can.
    pub(crate) is_cleaned: bool,
    /// The entries of the newest backups. The next cleanup expects them in its listing.
    pub(crate) witnesses: Vec<String>,
}

impl Summary {
    pub(crate) fn add_object(&mut self, bytes: u64) {
        self.objects += 1;
        self.contents.size_bytes += bytes;
    }

    /// A damaged file counts as none.
    pub(crate) async fn read(target: &Target) -> anyhow::Result<Option<Self>> {
        let stored = target.fetch(PLACE).await?;
        Ok(stored.and_then(|stored| target.decode_json(&stored).ok()))
    }

    pub(crate) async fn write(&self, target: &Target) -> anyhow::Result<()> {
        target.store(PLACE, target.encode_json(self)?).await
    }
}

/// Changes whenever a backup comes or goes, damage is recorded or repaired, or a cleanup becomes due.
pub(crate) fn fingerprint<'a>(places: impl IntoIterator<Item = &'a String>) -> String {
    let mut places = Vec::from_iter(places.into_iter().map(String::as_str));
    places.sort_unstable();
    blake3::hash(places.join("\n").as_bytes()).to_string()
}

/// The same of the files in which damage is recorded. Empty if there are none.
pub(crate) fn damage_fingerprint(places: &[String]) -> String {
    if places.is_empty() { String::new() } else { fingerprint(places) }
}
