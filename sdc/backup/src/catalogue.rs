//! Which backups there are, and in what order they were made.
//!
//! The backups of one system are ordered as their snapshots were taken, by the system's sequence numbers. Timestamps are not used:
//! a clock that was once wrong would make old content look like the newest from then on.

use std::collections::BTreeMap;
use std::time::SystemTime;

use anyhow::{Context, bail, ensure};
use blake3::Hash;
use futures_util::{StreamExt, TryStreamExt, stream};
use mdm_api::backup_set::BackupSet;
use mdm_api::calendar::Calendar;
use mdm_api::catalogue::{ListedBackup, Verification};
use mdm_api::job::BACKUP_UNSYNCED_LABEL;
use mdm_api::limits::VOLUME_BYTES_MAX;
use mdm_api::model::{CSI_CLAIM_LABEL, CSI_NAME_LABEL, DOCKER_NAME_LABEL};
use mdm_api::protection::{ERA_LABEL, IDENTITY_LABEL};
use mdm_api::text::moment;
use mdm_net::clock::random_id;
use object_store::path::Path;
use serde::{Deserialize, Serialize};

use crate::evidence::Listing;
use crate::failure::Cause;
use crate::list::List;
use crate::target::Target;
use crate::{BLOCK_BYTES, BLOCKS_PER_LIST};
use crate::{claim, expiry, names};

/// See [`Backup::is_verified`].
pub const VERIFIED_LABEL: &str = "backup.verified";
/// A backup that is saved with this label is not read back.
pub const UNVERIFIED_LABEL: &str = "backup.unverified";
/// See [`Backup::read_through`].
const READ_THROUGH_LABEL: &str = "backup.read-through";
/// See [`Backup::data_bytes`].
const DATA_BYTES_LABEL: &str = "backup.data-bytes";
/// See [`spare`].
pub(crate) const SPARED_LABEL: &str = "backup.spared";
pub(crate) const FOLDER: &str = "backups";
/// A file for each removal after which there was no whole cleaning.
pub(crate) const REMOVED: &str = "removed";
/// No entry is larger.
pub(crate) const ENTRY_BYTES_MAX: u64 = 64 << 10;
/// Entries that are read at once.
pub(crate) const AT_ONCE: usize = 32;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Backup {
    /// The volume's name.
    pub volume: String,
    /// Its system, and the snapshot that was read, by id.
    pub system: String,
    /// See `system`.
    pub snapshot: String,
    /// When the snapshot was taken, seconds since 1970.
    pub taken_s: u64,
    /// The size of its content.
    pub size_bytes: u64,
    /// The volume's own: an encrypted one is larger than its content.
    pub volume_bytes: u64,
    /// What was noted of the volume, such as by Docker's plugin: a restored one gets it too.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub labels: BTreeMap<String, String>,
    /// What had to be written for it.
    pub written_bytes: u64,
    /// The list of its lists of blocks.
    pub lists: String,
}

impl Backup {
    /// What people call it: the volume and the moment, as in `db/20260301T140509Z`.
    pub fn id(&self) -> String {
        format!("{}/{}", self.volume, moment(self.taken_s).replace(['-', ':'], ""))
    }

    /// The Kubernetes claim of its volume, as `namespace/name`.
    pub fn claim(&self) -> Option<&str> {
        self.labels.get(CSI_CLAIM_LABEL).map(String::as_str)
    }

    /// The name of its volume in Docker, or the name that the CSI driver was given.
    pub fn container_name(&self) -> Option<&str> {
        self.labels.get(DOCKER_NAME_LABEL).or_else(|| self.labels.get(CSI_NAME_LABEL)).map(String::as_str)
    }

    /// The identity of its volume. Releases before 0.4.0 recorded none.
    pub fn identity(&self) -> Option<&str> {
        self.labels.get(IDENTITY_LABEL).map(String::as_str)
    }

    /// Without identities, only the name and the system can tell.
    pub(crate) fn is_of_same_volume(&self, other: &Self) -> bool {
        match self.identity().zip(other.identity()) {
            Some((own, theirs)) => own == theirs,
            None => (&self.system, &self.volume) == (&other.system, &other.volume),
        }
    }

    /// The system in which its volume was created.
    pub(crate) fn origin(&self) -> &str {
        self.identity().and_then(|identity| identity.split_once('-')).map_or(&self.system, |(origin, _)| origin)
    }

    /// True if that is another system.
    pub(crate) fn is_of_replica(&self) -> bool {
        self.origin() != self.system
    }

    /// The replication group of its volume, and the era of its data.
    pub(crate) fn era(&self) -> Option<(&str, u64)> {
        let (group, era) = self.labels.get(ERA_LABEL)?.split_once('/')?;
        Some((group, era.parse().ok()?))
    }

    /// True if it was read back, and compared with its snapshot.
    pub fn is_verified(&self) -> bool {
        self.labels.contains_key(VERIFIED_LABEL)
    }

    /// Set if it was read back: the name of objects at which the next backup goes on with that.
    pub(crate) fn read_through(&self) -> Option<u64> {
        self.labels.get(READ_THROUGH_LABEL)?.parse().ok()
    }

    pub(crate) fn set_read_through(&mut self, name: u64) {
        self.labels.insert(READ_THROUGH_LABEL.to_owned(), name.to_string());
    }

    /// What a restore writes. Releases before 0.6.0 did not record it.
    pub(crate) fn data_bytes(&self) -> Option<u64> {
        self.labels.get(DATA_BYTES_LABEL)?.parse().ok()
    }

    pub(crate) fn set_data_bytes(&mut self, bytes: u64) {
        self.labels.insert(DATA_BYTES_LABEL.to_owned(), bytes.to_string());
    }

    /// What a restore writes. If that was not recorded, its lists are read.
    pub async fn count_data_bytes(&self, target: &Target) -> anyhow::Result<u64> {
        if let Some(bytes) = self.data_bytes() {
            return Ok(bytes);
        }
        let mut bytes = 0;
        for list in self.lists(target).await? {
            bytes += List::read(target, &list).await?.data_bytes();
        }
        Ok(bytes)
    }

    /// `None` if its volume was backed up alone.
    pub fn set(&self) -> Option<BackupSet> {
        BackupSet::of(&self.labels)
    }

    /// As lists show it, if it is not damaged.
    pub fn listed(&self) -> ListedBackup {
        let partial = self.read_through().map_or(Verification::Off, |_| Verification::Partial);
        ListedBackup {
            id: self.id(),
            system: self.system.clone(),
            identity: self.identity().map(str::to_owned),
            claim: self.claim().map(str::to_owned),
            container_name: self.container_name().map(str::to_owned),
            taken_s: self.taken_s,
            size_bytes: self.size_bytes,
            volume_bytes: self.volume_bytes,
            data_bytes: self.data_bytes(),
            written_bytes: self.written_bytes,
            set: self.set().map(|set| (set.id, set.volumes.len() as u32)),
            verification: if self.is_verified() { Verification::Full } else { partial },
            is_unsynced: self.labels.contains_key(BACKUP_UNSYNCED_LABEL),
            is_damaged: false,
        }
    }

    /// The place of its snapshot among all things of its system.
    pub fn number(&self) -> u64 {
        number_of(&self.snapshot)
    }

    /// Blocks of the volume.
    pub fn blocks(&self) -> usize {
        self.size_bytes.div_ceil(BLOCK_BYTES) as usize
    }

    /// The names of its lists of blocks.
    pub async fn lists(&self, target: &Target) -> anyhow::Result<Vec<Hash>> {
        let list = Hash::from_hex(&self.lists).with_context(|| format!("{} is damaged", self.id()))?;
        target.names(&list, self.blocks().div_ceil(BLOCKS_PER_LIST)).await
    }
}

/// What stands in a catalogue.
#[derive(Debug, Default)]
pub struct Catalogue {
    /// The oldest first.
    pub backups: Vec<Backup>,
    /// Ids of those of which nothing more is known.
    pub damaged: Vec<String>,
}

/// Where a backup stands. A volume's name is one part of the path, whatever it holds.
pub(crate) fn place(id: &str) -> String {
    let (volume, moment) = id.rsplit_once('/').unwrap_or((id, ""));
    Path::from_iter([FOLDER, volume, moment]).to_string()
}

/// Adds a backup, and says whether it is new. Everything that it names must be there. Of two within a second the later one gets the next
/// second that is free.
pub async fn add(target: &Target, mut backup: Backup) -> anyhow::Result<(Backup, bool)> {
    loop {
        let place = place(&backup.id());
        match read(target, &place).await? {
            // An earlier run added it, but ended before it saw the confirmation.
            Some(Ok(other)) if (&other.system, &other.snapshot) == (&backup.system, &backup.snapshot) => {
                return Ok((other, false));
            }
            Some(_) => backup.taken_s += 1,
            None => {
                if target.create(&place, target.encode_json(&backup)?).await? {
                    target.witnesses().places().insert(place);
                    return Ok((backup, true));
                }
            }
        }
    }
}

/// All backups, or those of one volume.
pub async fn all(target: &Target, volume: Option<&str>) -> anyhow::Result<Catalogue> {
    let folder = volume.map_or_else(|| FOLDER.to_owned(), |volume| Path::from_iter([FOLDER, volume]).to_string());
    let found = target.list_surely(&folder).await?;
    read_all(target, found.into_iter().map(|(rest, file)| (format!("{folder}/{rest}"), file.size)).collect()).await
}

/// The entries in these files, which come with their sizes. Files that other programs have left are ignored.
pub(crate) async fn read_all(target: &Target, mut files: BTreeMap<String, u64>) -> anyhow::Result<Catalogue> {
    // An entry that somebody has renamed still counts.
    files.retain(|place, bytes| has_name_of_entry(place) || *bytes <= ENTRY_BYTES_MAX);
    let read = |place: String| async move { anyhow::Ok((read(target, &place).await?, place)) };
    let mut read = stream::iter(files.into_keys()).map(read).buffered(AT_ONCE);
    let mut catalogue = Catalogue::default();
    while let Some((backup, place)) = read.try_next().await? {
        match backup {
            Some(Ok(backup)) => catalogue.backups.push(backup),
            Some(Err(_)) if has_name_of_entry(&place) => {
                let id = Path::from_url_path(&place).map_or_else(|_| place.clone(), |id| id.to_string());
                catalogue.damaged.push(id.trim_start_matches(FOLDER).trim_start_matches('/').to_owned());
            }
            // It is not ours, or was removed meanwhile.
            Some(Err(_)) | None => {}
        }
    }
    catalogue.backups = in_order(catalogue.backups, |backup| (&backup.system, backup.number(), backup.taken_s));
    Ok(catalogue)
}

/// True for `backups/VOLUME/20260301T140509Z`.
fn has_name_of_entry(place: &str) -> bool {
    let [_, _, moment] = Vec::from_iter(place.split('/'))[..] else { return false };
    moment.replace(|letter: char| letter.is_ascii_digit(), "0") == "00000000T000000Z"
}

/// All backups that can be read, or those of one volume; the oldest first.
pub async fn list(target: &Target, volume: Option<&str>) -> anyhow::Result<Vec<Backup>> {
    Ok(all(target, volume).await?.backups)
}

/// The oldest first. Among those of several systems there are only their clocks to go by: what came before another one of its system
/// is no newer than that. `key` gives the system, the number and the time of a backup.
pub(crate) fn in_order<T>(mut backups: Vec<T>, key: impl Fn(&T) -> (&String, u64, u64)) -> Vec<T> {
    backups.sort_by(|one, other| key(one).cmp(&key(other)));
    let mut moments: Vec<u64> = backups.iter().map(|backup| key(backup).2).collect();
    for at in (1..backups.len()).rev() {
        if key(&backups[at - 1]).0 == key(&backups[at]).0 {
            moments[at - 1] = moments[at - 1].min(moments[at]);
        }
    }
    let mut dated: Vec<(u64, T)> = moments.into_iter().zip(backups).collect();
    dated.sort_by_key(|(moment, _)| *moment);
    dated.into_iter().map(|(_, backup)| backup).collect()
}

/// The backup of this id, or the newest one of the volume that has this name, claim or name in Docker. If several systems have such a
/// volume, the name means that of `system`.
pub async fn find(target: &Target, id: &str, system: Option<&str>) -> anyhow::Result<Backup> {
    if id.contains('/')
        && let Some(found) = read(target, &place(id)).await?
    {
        return found;
    }
    let Catalogue { backups: named, damaged } = all(target, Some(id)).await?;
    let last = named.iter().rfind(|backup| system.is_none_or(|own| own == backup.system));
    let is_one_history = last.is_some_and(|last| last.era().is_none() && !last.is_of_replica());
    // Otherwise the volume may have another name, here or at the other site.
    let known = if is_one_history { named } else { list(target, None).await? };
    let found = names::newest_for(known, id, system);
    // Nobody can tell whose a damaged entry is.
    let is_superseded = |entry: &String| {
        found.as_ref().is_ok_and(|own| {
            system.is_none_or(|system| system == own.system) && time_part(&own.id()) > time_part(entry)
        })
    };
    if let Some(entry) = damaged.iter().rfind(|entry| !is_superseded(entry)) {
        bail!(
            "the catalogue entry of backup {entry} is damaged, and that may be the newest backup of {id}: name a backup \
             by its id. `scli backup list` shows them"
        );
    }
    found
}

/// The backups of this one's set, itself included, and the other backups of their volumes.
pub async fn with_set(target: &Target, backup: &Backup) -> anyhow::Result<Vec<Backup>> {
    let mut all = vec![backup.clone()];
    for volume in backup.set().into_iter().flat_map(|set| set.volumes) {
        all.extend(list(target, Some(&volume)).await?.into_iter().filter(|other| other != backup));
    }
    Ok(in_order(all, |backup| (&backup.system, backup.number(), backup.taken_s)))
}

/// The part of an id that tells its time.
fn time_part(id: &str) -> &str {
    id.rsplit_once('/').map_or(id, |(_, moment)| moment)
}

/// True if the backup is there, and not another one of its second.
pub(crate) async fn has(target: &Target, backup: &Backup) -> anyhow::Result<bool> {
    let found = read(target, &place(&backup.id())).await?;
    Ok(found.is_some_and(|found| found.is_ok_and(|found| found.lists == backup.lists)))
}

/// Exempts a backup from retention. It differs from its snapshot, so it may have data that the volume has lost (I46).
pub(crate) async fn spare(target: &Target, backup: &Backup) -> anyhow::Result<()> {
    if !has(target, backup).await? {
        return Ok(());
    }
    let mut spared = backup.clone();
    spared.labels.insert(SPARED_LABEL.to_owned(), "yes".to_owned());
    target.store(&place(&backup.id()), target.encode_json(&spared)?).await
}

/// Removes a backup from the catalogue, unless somebody reads it. What only it had is there until the next cleaning.
pub async fn remove(target: &Target, backup: &Backup) -> anyhow::Result<()> {
    // The entry is a witness for the last time.
    Listing::take(target).await?;
    withdraw(target, backup).await
}

/// The same without a look at the catalogue.
pub(crate) async fn withdraw(target: &Target, backup: &Backup) -> anyhow::Result<()> {
    let removal = Removal::begin(target).await?;
    if removal.is_read(backup) {
        target.remove(&removal.place).await?;
        bail!("backup {} is being restored or verified, or is mounted: remove it afterwards", backup.id());
    }
    removal.remove(target, &backup.id()).await
}

/// Removes a backup of which only the id can be read; false if there is none.
pub async fn remove_damaged(target: &Target, id: &str) -> anyhow::Result<bool> {
    let is_damaged = id.contains('/') && read(target, &place(id)).await?.is_some_and(|found| found.is_err());
    if is_damaged {
        Listing::take(target).await?;
        Removal::begin(target).await?.remove(target, id).await?;
    }
    Ok(is_damaged)
}

/// What became of old backups.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Retired {
    pub removed: usize,
    /// Somebody reads them: they are left to the next time.
    pub read: usize,
}

/// Ids are a counter, printed with its low half first.
pub(crate) fn number_of(id: &str) -> u64 {
    u64::from_str_radix(id, 16).map_or(0, |id| id.rotate_right(32))
}

/// Makes a cleanup due.
pub(crate) async fn note_removal(target: &Target) -> anyhow::Result<()> {
    Removal::begin(target).await.map(drop)
}

/// Removes the oldest backups of a volume, but for so many. The one that was just made stays, and what came after it. So do those of
/// another system's volume of that name. Each policy counts its own backups, and commands count theirs. A set goes as a whole.
pub async fn retire(target: &Target, made: &Backup, keep: usize) -> anyhow::Result<Retired> {
    retire_by_date(target, made, keep, &Calendar::default()).await
}

/// The same, but those that the calendar keeps stay too. So does the last backup before each loss of data (I46).
pub async fn retire_by_date(
    target: &Target,
    made: &Backup,
    keep: usize,
    calendar: &Calendar,
) -> anyhow::Result<Retired> {
    let (sets, mut retired) = (expiry::expired_sets(target, made, keep, calendar).await?, Retired::default());
    if sets.is_empty() {
        return Ok(retired);
    }
    let removal = Removal::begin(target).await?;
    for set in sets {
        if set.iter().any(|old| removal.is_read(old)) {
            retired.read += set.len();
            continue;
        }
        for old in &set {
            removal.remove(target, &old.id()).await?;
            retired.removed += 1;
        }
    }
    if retired.removed == 0 {
        target.remove(&removal.place).await?;
    }
    Ok(retired)
}

/// A note that a cleaning is due. It stands there before something is removed, and until a whole cleaning has begun after it.
/// A full store gets it after the removal, if it has room then.
struct Removal {
    place: String,
    is_noted: bool,
    /// What must not be removed.
    reads: Vec<claim::Read>,
}

impl Removal {
    async fn begin(target: &Target) -> anyhow::Result<Self> {
        let name = format!("{:016x}", random_id()?);
        let place = format!("{REMOVED}/{name}");
        let is_noted = Self::note(target, &place).await?;
        let now = if is_noted {
            let shown = target.list(REMOVED).await?.into_iter().find(|(other, _)| *other == name);
            let (_, file) = shown.context("the backup location does not list a file that was just written to it")?;
            file.last_modified.into()
        } else {
            SystemTime::now()
        };
        Ok(Self { place, is_noted, reads: claim::reads(target, now).await? })
    }

    /// False if the store is full.
    async fn note(target: &Target, place: &str) -> anyhow::Result<bool> {
        match target.store(place, Vec::new()).await {
            Err(error) if Cause::of(&error) == Cause::Full => Ok(false),
            stored => stored.map(|()| true),
        }
    }

    async fn remove(&self, target: &Target, id: &str) -> anyhow::Result<()> {
        target.remove(&place(id)).await?;
        target.witnesses().places().remove(&place(id));
        if !self.is_noted {
            Self::note(target, &self.place).await?;
        }
        Ok(())
    }

    fn is_read(&self, backup: &Backup) -> bool {
        self.reads.iter().any(|read| (&read.id, &read.lists) == (&backup.id(), &backup.lists))
    }
}

/// The notes of removals after which there was no whole cleaning.
pub(crate) async fn removals(target: &Target) -> anyhow::Result<Vec<String>> {
    Ok(target.list(REMOVED).await?.into_iter().map(|(name, _)| format!("{REMOVED}/{name}")).collect())
}

/// What stands there, if something does: a backup, or why it cannot be read. Either bad news takes two answers.
pub(crate) async fn read(target: &Target, place: &str) -> anyhow::Result<Option<anyhow::Result<Backup>>> {
    let decode = |stored: &[u8]| {
        let backup: Backup = target.decode_json(stored)?;
        ensure!(backup.size_bytes.max(backup.volume_bytes) <= VOLUME_BYTES_MAX, "no volume has such a size");
        Ok(backup)
    };
    let once = async || anyhow::Ok(target.fetch(place).await?.map(|stored| decode(&stored)));
    let found = match once().await? {
        Some(Ok(backup)) => Some(Ok(backup)),
        first => once().await?.or(first),
    };
    if found.is_some() {
        target.witnesses().places().insert(place.to_owned());
    }
    Ok(found.map(|found| found.with_context(|| format!("catalogue entry {place} is damaged: remove this backup"))))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec::Codec;

    #[tokio::test]
    async fn a_backup_is_found_by_its_claim_or_docker_name_unless_several_volumes_had_it() {
        let folder = tempfile::tempdir().unwrap();
        let url = format!("file://{}", folder.path().display());
        let target = Target::open(&url, [], Codec::new(None).unwrap(), true).await.unwrap();
        let store = async |taken_s: u64, volume: &str, key: &str, value: &str| {
            let backup = Backup {
                volume: volume.to_owned(),
                system: "a".to_owned(),
                snapshot: taken_s.to_string(),
                taken_s,
                size_bytes: 0,
                volume_bytes: 0,
                labels: [(key.to_owned(), value.to_owned())].into(),
                written_bytes: 0,
                lists: "0".repeat(64),
            };
            add(&target, backup).await.unwrap().0
        };
        store(1, "pvc-1", CSI_CLAIM_LABEL, "shop/db").await;
        let newest = store(2, "pvc-1", CSI_CLAIM_LABEL, "shop/db").await;
        let of_docker = store(3, "docker-1", DOCKER_NAME_LABEL, "shop_uploads").await;
        assert_eq!(find(&target, "shop/db", None).await.unwrap(), newest);
        assert_eq!(find(&target, "shop_uploads", None).await.unwrap(), of_docker);
        assert!(
            find(&target, "shop/web", None).await.unwrap_err().to_string().starts_with("there is no backup shop/web")
        );

        let of_new_claim = store(4, "pvc-2", CSI_CLAIM_LABEL, "shop/db").await;
        let refusal = find(&target, "shop/db", None).await.unwrap_err().to_string();
        assert!(refusal.ends_with(&format!("{}, {}", newest.id(), of_new_claim.id())), "{refusal}");
    }
}
