//! The backups in a store, as data clients report them to the leader and as lists show them.
//!
//! ```text
//! data client                               leader
//!  | BackupStore(check with a head) ------> |   every few seconds
//!  | <----------------- CatalogueFrom(0)    |   if it differs from the catalogue that the leader has, and is newer
//!  | Catalogue(page) ---------------------> |
//!  | <--------- CatalogueFrom(n), or Noted  |
//! ```

use serde::{Deserialize, Serialize};

use crate::epoch::Revision;
use crate::limits::HANDSHAKE_BYTES_MAX;
use crate::msgpack;

/// The most backups of one store that the leader is told of. Each volume's newest ones come first.
pub const LISTED_MAX: usize = 100_000;
/// No backup that Ashlar has written takes more in a message, in bytes.
const ENTRY_BYTES_MAX: usize = 1024;

/// How much of a backup was read back before it entered the catalogue.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Verification {
    /// Nothing.
    #[default]
    Off,
    /// Its new objects, and some of those that it shares with the backup before.
    Partial,
    /// All of it, and it was compared with its snapshot.
    Full,
}

impl Verification {
    /// Its value of `--verify`.
    pub fn word(self) -> &'static str {
        match self {
            Self::Off => "off",
            Self::Partial => "partial",
            Self::Full => "on",
        }
    }
}

/// One backup.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ListedBackup {
    /// Such as `db/20260301T140509Z`.
    pub id: String,
    /// The id of the system that has made it.
    pub system: String,
    /// The [identity](crate::protection::Identity) of its volume.
    pub identity: Option<String>,
    /// The Kubernetes claim of its volume.
    pub claim: Option<String>,
    /// The name of its volume in Docker, or for the CSI driver.
    pub container_name: Option<String>,
    /// When its snapshot was taken: seconds since 1970.
    pub taken_s: u64,
    /// The size of its content.
    pub size_bytes: u64,
    /// The size of its volume, which is larger if that is encrypted.
    pub volume_bytes: u64,
    /// What a restore writes. Releases before 0.6.0 did not record it.
    pub data_bytes: Option<u64>,
    /// What had to be stored for it.
    pub written_bytes: u64,
    /// The id of its [set](crate::backup_set), and the number of volumes in that.
    pub set: Option<(String, u32)>,
    /// How much of it was read back.
    pub verification: Verification,
    /// A host could not sync its file systems before the snapshot.
    pub is_unsynced: bool,
    /// It cannot be restored completely.
    pub is_damaged: bool,
}

impl ListedBackup {
    /// The name that its volume had.
    pub fn volume(&self) -> &str {
        self.id.rsplit_once('/').map_or(&self.id, |(volume, _)| volume)
    }

    /// What it has in common with the other backups of its set, and with no others.
    pub fn set_key(&self) -> Option<(&str, &str)> {
        self.set.as_ref().map(|(id, _)| (self.system.as_str(), id.as_str()))
    }

    /// False for an entry whose texts somebody has made too long.
    pub fn fits(&self) -> bool {
        msgpack::to_vec(self).len() <= ENTRY_BYTES_MAX
    }
}

/// What tells one reading of a catalogue from another.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct CatalogueHead {
    /// Equal for equal backups.
    pub digest: u64,
    /// The number of its backups.
    pub count: u32,
    /// The reader had this revision of the map before it began. So it has seen every backup that was recorded until then.
    pub revision: Revision,
    /// How long ago it began, in milliseconds.
    pub age_ms: u64,
}

/// A part of a catalogue.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct CataloguePage {
    /// The name of the store, or its URL.
    pub store: String,
    /// The same in all pages, but for its age.
    pub head: CatalogueHead,
    /// The position of the first of its backups in the catalogue.
    pub first: u32,
    /// Some backups.
    pub backups: Vec<ListedBackup>,
}

impl CataloguePage {
    /// As many of `all`, from `first` on, as fit in one message.
    pub fn of(store: &str, head: CatalogueHead, all: &[ListedBackup], first: u32) -> Self {
        let mut room = HANDSHAKE_BYTES_MAX - 2 * ENTRY_BYTES_MAX;
        let fits = |backup: &&ListedBackup| {
            room = room.saturating_sub(msgpack::to_vec(*backup).len());
            room > 0
        };
        let backups = all.iter().skip(first as usize).take_while(fits).cloned().collect();
        Self { store: store.to_owned(), head, first, backups }
    }
}

/// The backups of one named store, the oldest first.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[allow(missing_docs)]
pub struct StoreCatalogue {
    pub store: String,
    pub backups: Vec<ListedBackup>,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::Query;
    use crate::control::{ControlMessage, Request, encode};
    use crate::limits::LABEL_VALUE_BYTES_MAX;

    #[test]
    fn the_pages_of_the_largest_backups_fit_in_messages_and_leave_none_out() {
        let (long, id) = (Some("x".repeat(LABEL_VALUE_BYTES_MAX)), "f".repeat(16));
        let backup = ListedBackup {
            id: format!("{}/20260301T140509Z", "v".repeat(31)),
            identity: Some(format!("{id}-{id}")),
            set: Some((id.clone(), 64)),
            system: id,
            claim: long.clone(),
            container_name: long,
            taken_s: u64::MAX,
            size_bytes: u64::MAX,
            volume_bytes: u64::MAX,
            data_bytes: Some(u64::MAX),
            written_bytes: u64::MAX,
            verification: Verification::Partial,
            ..ListedBackup::default()
        };
        assert!(backup.fits());
        let (all, mut first) = (vec![backup; 100], 0);
        while first < 100 {
            let page = CataloguePage::of(&"u".repeat(LABEL_VALUE_BYTES_MAX), CatalogueHead::default(), &all, first);
            assert!(!page.backups.is_empty());
            first += page.backups.len() as u32;
            let request = Request::Query(Query::Catalogue(page)).into();
            assert!(encode(&ControlMessage::Request { id: u64::MAX, request }).len() <= HANDSHAKE_BYTES_MAX);
        }
        assert_eq!(first, 100);
    }
}
