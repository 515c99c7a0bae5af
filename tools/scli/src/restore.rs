//! `scli backup restore`: a backup becomes a file, or a volume through this host's data client.
//!
//! Always true: an incomplete restore never has the requested name. An interrupted restore resumes when it is run again.

use std::fs::{File, TryLockError};
use std::io::{Error, ErrorKind};
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use ::backup::BLOCK_BYTES;
use ::backup::catalogue::Backup;
use ::backup::progress::Progress;
use ::backup::restore::{Sink, restore};
use ::backup::save::Source;
use ::backup::target::Target;
use ::backup::volume::Volume;
use anyhow::{Context, bail, ensure};
use mdm_api::command::{AdminCommand, CommandAnswer, ObjectRef, SystemView};
use mdm_api::ids::VolumeId;
use mdm_api::limits::LABELS_MAX;
use mdm_api::model::{AccessMode, CSI_IDENTITY_LABELS, DOCKER_NAME_LABEL, KEY_LABEL, Volume as Record};
use rustix::fs::{CWD, OFlags, RenameFlags, SeekFrom, renameat_with, seek};
use rustix::io::Errno;
use tokio::time::Instant;

use crate::ask;
use crate::backup::{SHOWN_EVERY, logged_in, shown};
use crate::host::{Claim, Host, Served, claim};
use crate::session::Session;
use crate::signals::unless_interrupted;

/// On a volume whose content is incomplete: which backup it is to become.
const LABEL: &str = "backup.restoring";
/// How the name of such a volume begins.
const UNFINISHED: &str = "restoring-";
/// How long an interrupted restore can be continued. After that the next restore removes what is left of it.
const CONTINUES_S: u64 = 24 * 3600;
/// How long this host may take to see that a volume has grown.
const GROWS_WITHIN: Duration = Duration::from_secs(30);

/// A file as large as the volume, with holes where the volume has zeros.
struct Image(File);

impl Sink for Image {
    fn write(&self, offset: u64, bytes: &[u8]) -> anyhow::Result<()> {
        Ok(self.0.write_all_at(bytes, offset)?)
    }

    fn finish(&self) -> anyhow::Result<()> {
        Ok(self.0.sync_all()?)
    }

    fn holds(&self, first: usize, count: usize) -> anyhow::Result<Vec<bool>> {
        let mut held = vec![false; count];
        let mut block = 0;
        while block < count {
            let at = match seek(&self.0, SeekFrom::Data((first + block) as u64 * BLOCK_BYTES)) {
                Ok(at) => (at / BLOCK_BYTES) as usize - first,
                Err(Errno::NXIO) => break, // nothing but a hole from there on
                Err(error) => return Err(error.into()),
            };
            held[at.min(count)..].first_mut().into_iter().for_each(|held| *held = true);
            block = at + 1;
        }
        Ok(held)
    }

    fn read_back(&self, offset: u64, into: &mut [u8]) -> anyhow::Result<()> {
        Ok(self.0.read_exact_at(into, offset)?)
    }
}

/// Restores into a new file, which has its name once it is complete.
pub async fn to_file(target: &Target, backup: &Backup, path: &Path) -> anyhow::Result<()> {
    let exists = || Error::new(ErrorKind::AlreadyExists, "the file already exists");
    let context = || format!("cannot write {}", path.display());
    if path.symlink_metadata().is_ok() {
        return Err(exists()).with_context(context);
    }
    let mut unfinished = path.as_os_str().to_owned();
    unfinished.push(".restoring");
    let unfinished = PathBuf::from(unfinished);
    let (file, is_new) =
        open_unfinished(&unfinished).with_context(|| format!("cannot write {}", unfinished.display()))?;
    file.set_len(backup.size_bytes).with_context(context)?;
    // The lock holds until the file has its name.
    let _locked = file.try_clone().with_context(context)?;
    let (image, progress) = (Arc::new(Image(file)), Arc::<Progress>::default());
    let copying = shown(&progress, restore(target, backup, image, &progress));
    if let Err(error) = unless_interrupted(copying).await {
        if progress.moved_bytes.load(Ordering::Relaxed) == 0 && is_new {
            std::fs::remove_file(&unfinished).with_context(|| format!("cannot remove {}", unfinished.display()))?;
            return Err(error);
        }
        let left = format!("{} is incomplete: run the same command again to continue", unfinished.display());
        return Err(error.context(left));
    }
    match renameat_with(CWD, &unfinished, CWD, path, RenameFlags::NOREPLACE) {
        // Not every file system knows how not to replace a file.
        Err(Errno::INVAL | Errno::NOSYS) if path.symlink_metadata().is_err() => std::fs::rename(&unfinished, path),
        Err(Errno::INVAL | Errno::NOSYS) => Err(exists()),
        renamed => renamed.map_err(Error::from),
    }
    .with_context(|| format!("the backup is complete in {}, which cannot be renamed", unfinished.display()))?;
    let folder = path.parent().filter(|folder| !folder.as_os_str().is_empty()).unwrap_or(Path::new("."));
    File::open(folder).and_then(|folder| folder.sync_all()).with_context(context)
}

/// The file of an interrupted restore, or a new one, for this process alone.
fn open_unfinished(path: &Path) -> std::io::Result<(File, bool)> {
    let is_new = path.symlink_metadata().is_err();
    let mut options = File::options();
    options.read(true).write(true).create(true).truncate(false);
    let file = options.custom_flags(OFlags::NOFOLLOW.bits().cast_signed()).open(path)?;
    let found = file.metadata()?;
    // Another user may have planted it, to get a file of their choice written with this process's privileges.
    if !found.is_file() || found.uid() != rustix::process::geteuid().as_raw() || found.nlink() != 1 {
        return Err(Error::new(
            ErrorKind::AlreadyExists,
            "the file was not created by a restore of this user: remove it, or use another name",
        ));
    }
    match file.try_lock() {
        Ok(()) => Ok((file, is_new)),
        Err(TryLockError::WouldBlock) => Err(Error::new(ErrorKind::ResourceBusy, "another restore is writing it")),
        Err(TryLockError::Error(error)) => Err(error),
    }
}

/// Restores into a new volume, which has its name once it is complete.
pub async fn to_volume(
    session: &Session,
    target: &Target,
    backup: &Backup,
    name: &str,
    pool: Option<&str>,
) -> anyhow::Result<()> {
    mdm_api::name::check(name)?;
    ensure!(!matches!(name, "." | ".."), "'{name}' is not a valid name");
    let view = ask::system_view(session).await?;
    if let Some(there) = view.volumes.iter().find(|volume| volume.name == name) {
        // It was complete when it was renamed; that run was interrupted before it set the labels.
        ensure!(is_of(there, backup), "there is a volume {name} already: choose another --name");
        return put_labels(session, there.id, backup, name).await;
    }
    let pools: Vec<&str> = view.storage_pools.iter().map(|known| known.pool.name.as_str()).collect();
    ensure!(
        pool.is_some() || pools.len() < 2,
        "there are several storage pools: choose one with --storage-pool ({})",
        pools.join(", ")
    );
    let host = Host::find(&view)?;
    let found = interrupted(session, &host, &view, backup, pool).await?;
    let is_new = found.is_none();
    let (volume, _claimed) = match found {
        Some(found) => found,
        None => add(session, backup, pool).await?,
    };
    if let Err((error, is_begun)) = fill(session, &host, volume, target, backup).await {
        if is_new && !is_begun {
            remove(session, volume).await?;
            return Err(error);
        }
        return Err(error.context("the restore is incomplete: run the same command again within a day to continue"));
    }
    let rename = AdminCommand::RenameVolume { volume: ObjectRef(volume.to_string()), name: name.to_owned() };
    let renamed = ask::command(session, rename).await;
    renamed.with_context(|| format!("the backup is complete in volume {volume}, which cannot be named {name}"))?;
    put_labels(session, volume, backup, name).await
}

/// True if an interrupted restore of this backup has made the volume.
fn is_of(volume: &Record, backup: &Backup) -> bool {
    !volume.removing && volume.labels.get(LABEL) == Some(&backup.id())
}

/// The volume of an interrupted restore of the same backup, to continue with. Removes what is left of older ones.
async fn interrupted(
    session: &Session,
    host: &Host,
    view: &SystemView,
    backup: &Backup,
    pool: Option<&str>,
) -> anyhow::Result<Option<(VolumeId, Claim)>> {
    let now_s = SystemTime::now().duration_since(UNIX_EPOCH)?.as_secs();
    let is_in_pool = |volume: &Record| {
        let mut pools = view.storage_pools.iter().map(|known| &known.pool);
        pool.is_none_or(|wanted| {
            pools.any(|known| known.id == volume.pool && ask::means(wanted, &known.name, known.id))
        })
    };
    let mut found = None;
    let unfinished = |volume: &&Record| volume.labels.contains_key(LABEL) && volume.name.starts_with(UNFINISHED);
    for volume in view.volumes.iter().filter(|volume| !volume.removing).filter(unfinished) {
        // Another host has it: nobody here can tell whether it still works there.
        if view.mappings.iter().any(|mapping| mapping.volume == volume.id && mapping.sdc != host.sdc) {
            continue;
        }
        let Some(claimed) = claim(volume.id)? else { continue };
        if found.is_none() && is_of(volume, backup) && is_in_pool(volume) {
            eprintln!("scli: continuing the interrupted restore in volume {}", volume.name);
            found = Some((volume.id, claimed));
        } else if volume.created_s + CONTINUES_S < now_s {
            eprintln!("scli: removing volume {}, left over from an interrupted restore", volume.name);
            if view.mappings.iter().any(|mapping| mapping.volume == volume.id) {
                host.unmap(session, volume.id).await?;
            }
            remove(session, volume.id).await?;
        }
    }
    Ok(found)
}

async fn add(session: &Session, backup: &Backup, pool: Option<&str>) -> anyhow::Result<(VolumeId, Claim)> {
    let mut number = [0; 8];
    getrandom::fill(&mut number).context("cannot get random numbers from the kernel")?;
    // The data client needs the encryption label before the first write. The other labels are set when the volume is complete.
    let key = backup.labels.get(KEY_LABEL).map(|key| (KEY_LABEL.to_owned(), key.clone()));
    let add = AdminCommand::AddVolume {
        name: format!("{UNFINISHED}{:016x}", u64::from_le_bytes(number)),
        storage_pool: pool.map(ObjectRef::from),
        size_bytes: backup.volume_bytes,
        labels: key.into_iter().chain([(LABEL.to_owned(), backup.id())]).collect(),
    };
    let CommandAnswer::Volume { id, .. } = ask::command(session, add).await? else { bail!("unexpected answer") };
    Ok((id, claim(id)?.context("another restore is writing the new volume")?))
}

async fn remove(session: &Session, volume: VolumeId) -> anyhow::Result<()> {
    let volume = ObjectRef(volume.to_string());
    ask::command(session, AdminCommand::RemoveVolume { volume, only_snapshot: false }).await.map(drop)
}

/// Gives a complete volume the labels that the backed up one had, and takes ours away.
async fn put_labels(session: &Session, volume: VolumeId, backup: &Backup, name: &str) -> anyhow::Result<()> {
    let others = backup.labels.iter().filter(|(key, _)| !matches!(key.as_str(), KEY_LABEL | DOCKER_NAME_LABEL));
    let others = others.filter(|(key, _)| !CSI_IDENTITY_LABELS.contains(&key.as_str()));
    let mut labels: Vec<(&str, &str)> = others.map(|(key, value)| (key.as_str(), value.as_str())).collect();
    // By this one Docker finds it.
    labels.extend(backup.labels.get(DOCKER_NAME_LABEL).map(|_| (DOCKER_NAME_LABEL, name)));
    // Ours last, by which this can be continued; sooner where there is no room for one more.
    let key = usize::from(backup.labels.contains_key(KEY_LABEL));
    labels.insert(labels.len().min(LABELS_MAX - 1 - key), (LABEL, ""));
    for (key, value) in labels {
        let (volume, key, value) = (ObjectRef(volume.to_string()), key.to_owned(), value.to_owned());
        ask::command(session, AdminCommand::LabelVolume { volume, key, value }).await?;
    }
    Ok(())
}

/// Restores into a volume through this host. An error comes with whether anything was written.
async fn fill(
    session: &Session,
    host: &Host,
    volume: VolumeId,
    target: &Target,
    backup: &Backup,
) -> Result<(), (anyhow::Error, bool)> {
    // An interrupted restore may have left it mapped.
    let served = host.serve(session, volume, AccessMode::ReadWrite).await.map_err(|error| (error, false))?.ours();
    let progress = Arc::<Progress>::default();
    let copied = async {
        let sink = Arc::new(with_room(session, volume, &served, backup).await?);
        shown(&progress, restore(target, backup, sink, &progress)).await
    };
    let filled = logged_in(session, copied).await;
    let released = host.release(session, served).await;
    filled.and(released).map_err(|error| (error, progress.moved_bytes.load(Ordering::Relaxed) > 0))
}

/// The new volume, as large for its users as the old one was: where this host encrypts it, a part of it is not for them.
async fn with_room(session: &Session, volume: VolumeId, served: &Served, backup: &Backup) -> anyhow::Result<Volume> {
    let connect = || Volume::connect(served.socket.clone(), served.export.clone(), None);
    let missing = backup.size_bytes.saturating_sub(connect()?.size_bytes());
    if missing > 0 {
        let (volume, size_bytes) = (ObjectRef(volume.to_string()), backup.volume_bytes + missing);
        ask::command(session, AdminCommand::ResizeVolume { volume, size_bytes }).await?;
    }
    let deadline = Instant::now() + GROWS_WITHIN;
    loop {
        let sink = connect()?;
        if sink.size_bytes() >= backup.size_bytes {
            return Ok(sink);
        }
        ensure!(
            Instant::now() < deadline,
            "the new volume was enlarged, but this host did not see the new size in time"
        );
        tokio::time::sleep(SHOWN_EVERY).await;
    }
}

#[cfg(test)]
mod tests {
    use ::backup::codec::Codec;
    use ::backup::save::{State, save};

    use super::*;

    /// Blocks that have some bytes at their beginning.
    struct Blocks(&'static [u8]);

    impl Source for Blocks {
        fn size_bytes(&self) -> u64 {
            self.0.len() as u64 * BLOCK_BYTES
        }

        fn look(&self, _: usize, count: usize) -> anyhow::Result<Vec<State>> {
            Ok(vec![State::Unknown; count])
        }

        fn read(&self, offset: u64, into: &mut [u8]) -> anyhow::Result<()> {
            into[..9].fill(self.0[(offset / BLOCK_BYTES) as usize]);
            Ok(())
        }
    }

    /// A backup of such blocks, and the paths of their objects.
    async fn backed_up(target: &Target, blocks: Blocks) -> (Backup, Vec<String>) {
        let backup = Backup {
            volume: "db".to_owned(),
            system: "1".to_owned(),
            snapshot: "2".to_owned(),
            taken_s: 0,
            size_bytes: blocks.size_bytes(),
            volume_bytes: blocks.size_bytes(),
            labels: Default::default(),
            written_bytes: 0,
            lists: String::new(),
        };
        let count = blocks.0.len();
        let backup = save(target, Arc::new(blocks), backup, None, &Arc::default()).await.unwrap();
        let names = target.names(&backup.lists(target).await.unwrap()[0], count).await.unwrap();
        (backup, names.iter().map(Target::object).collect())
    }

    #[tokio::test]
    async fn a_file_has_its_name_when_it_is_complete_however_often_its_restore_ends_early() {
        let folder = std::env::temp_dir().join(format!("scli-restore-{}", std::process::id()));
        std::fs::create_dir(&folder).unwrap();
        let url = format!("file://{}", folder.display());
        let target = Target::open(&url, [], Codec::new(None).unwrap(), true).await.unwrap();
        let (backup, places) = backed_up(&target, Blocks(&[1, 2, 3, 4])).await;
        let (image, unfinished) = (folder.join("image"), folder.join("image.restoring"));
        // Each time one block more can be read.
        for readable in 0..places.len() {
            let missing: Vec<_> = places[readable..].iter().map(|place| folder.join(place)).collect();
            let aside = |place: &Path| place.with_extension("aside");
            missing.iter().for_each(|place| std::fs::rename(place, aside(place)).unwrap());
            let refused = format!("{:#}", to_file(&target, &backup, &image).await.unwrap_err());
            assert!(refused.contains("is missing") && !image.exists(), "{refused}");
            missing.iter().for_each(|place| std::fs::rename(aside(place), place).unwrap());
        }
        to_file(&target, &backup, &image).await.unwrap();
        let content = std::fs::read(&image).unwrap();
        let values: Vec<u8> = content.chunks(BLOCK_BYTES as usize).map(|block| block[8]).collect();
        assert_eq!((values, content.len() as u64, unfinished.exists()), (vec![1, 2, 3, 4], backup.size_bytes, false));
        let refused = format!("{:#}", to_file(&target, &backup, &image).await.unwrap_err());
        assert!(refused.contains("the file already exists"), "{refused}");
        // What somebody else has put there is not written to.
        let (other, link) = (folder.join("other"), folder.join("other.restoring"));
        std::os::unix::fs::symlink(&image, &link).unwrap();
        assert!(to_file(&target, &backup, &other).await.is_err());
        std::fs::remove_file(&link).unwrap();
        std::fs::hard_link(&image, &link).unwrap();
        let refused = format!("{:#}", to_file(&target, &backup, &other).await.unwrap_err());
        assert!(refused.contains("not created by a restore") && std::fs::read(&image).unwrap() == content, "{refused}");
        std::fs::remove_dir_all(&folder).unwrap();
    }
}
