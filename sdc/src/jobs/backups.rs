//! The tasks of backups and restores. The crate `backup` owns the store.

use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use anyhow::{Context, ensure};
use backup::catalogue::{self, Backup, UNVERIFIED_LABEL, VERIFIED_LABEL};
use backup::restore::Sink;
use backup::save::{Changes, Source, State};
use backup::target::Target;
use backup::{BLOCK_BYTES, retention};
use bytes::Bytes;
use mdm_api::backup_set::SET_VOLUMES_LABEL;
use mdm_api::ids::VolumeId;
use mdm_api::job::{BACKUP_UNSYNCED_LABEL, is_url};
use mdm_api::limits::HANDSHAKE_BYTES_MAX;
use mdm_api::model::KEY_LABEL;
use mdm_api::msgpack;
use mdm_api::task::{BackupTask, NOTES_MAX, TaskEvent, TaskVolume};
use sdc_client::runtime::Cluster;
use sdc_volume::mapping::OpenFailure;
use sdc_volume::volume::OpenVolume;
use tokio::runtime::Handle;

use super::checks::News;
use super::stores;
use super::survey::Survey;
use super::task::{Stopped, Task, clip};

const VOLUME_BLOCK_BYTES: u64 = sds_api::block::BLOCK_BYTES as u64;
/// The labels of a backup must fit in a message.
const LABELS_BYTES_MAX: usize = HANDSHAKE_BYTES_MAX - 1024;
/// How long a stopped task may take to give back its claim in the store.
const STOP_GRACE: Duration = Duration::from_secs(10);

pub(super) async fn back_up(task: &Arc<Task>, order: BackupTask) -> anyhow::Result<TaskEvent> {
    let store = order.store.clone();
    let news = if order.extra.leaves_cleanup { News::Changing } else { News::Changed };
    let saved = save(task, order).await;
    task.manager.stores().note(Some(&store), if saved.is_ok() { news } else { News::BackupFailed });
    saved
}

/// What to say of a store that is empty, although this system has backups there.
pub(super) fn lost_store(target: &Target) -> String {
    format!(
        "{} is empty, but this system has made backups there: check that it is {}. If the backups are gone for good, \
         back up one volume with --new-store",
        target.url(),
        if target.url().starts_with("file:") { "mounted" } else { "on the right server" }
    )
}

async fn save(task: &Arc<Task>, order: BackupTask) -> anyhow::Result<TaskEvent> {
    let BackupTask { store, snapshot, name, mut labels, earlier, unfinished, keep, is_used_store, extra } = order;
    labels.extend(extra.verifies.then(|| (VERIFIED_LABEL.to_owned(), "yes".to_owned())));
    labels.extend(extra.skips_verification.then(|| (UNVERIFIED_LABEL.to_owned(), "yes".to_owned())));
    if labels.contains_key(BACKUP_UNSYNCED_LABEL) {
        task.progress
            .note("a host could not sync its file systems, so its last writes to files may be missing".to_owned());
    }
    let (keep, calendar) = extra.retention.map_or((keep, Default::default()), |(keep, own)| (Some(keep), own));
    let (target, is_begun) = task.unless_stopped(open_store(task, &store)).await?;
    ensure!(is_begun || !is_used_store, lost_store(&target));
    let (_, record) = task.mapping(snapshot).current().ok_or(OpenFailure::Unmapped)?;
    let system = task.manager.link().map().borrow().system().context("the map has no system")?.to_string();
    let mut source = TaskIo::open(task, snapshot).await?;
    ensure!(
        !source.is_ciphertext().await?,
        "volume {name} is encrypted, and this host finds no key for its snapshots: scli volume label {name} --key {KEY_LABEL} --value KEY"
    );
    let key_file = if is_url(&store) { "--key-file" } else { "key_file to the store in sdc.toml" };
    let place = if is_begun { ", and use an empty store: this one was begun without a key" } else { "" };
    ensure!(
        target.codec().encrypts() || source.hidden_bytes() == 0,
        "volume {name} is encrypted but its backup would not be: add {key_file}{place}"
    );
    let saving = async {
        if !is_begun {
            target.begin().await?;
        }
        let is_of = |backup: &Backup, id: &VolumeId| backup.system == system && backup.snapshot == id.to_string();
        let mut known = catalogue::list(&target, Some(&name)).await?;
        let may_be_renamed = !earlier.iter().all(|id| known.iter().any(|own| is_of(own, id)));
        if may_be_renamed {
            known = catalogue::list(&target, None).await?;
        }
        let backup_of = |id: &VolumeId| known.iter().find(|own| is_of(own, id));
        let former = earlier.iter().filter_map(|id| Some((*id, backup_of(id)?))).max_by_key(|(_, own)| own.number());
        source.data = Survey::new(None).into();
        source.changes = Survey::new(former.map(|(id, _)| id)).into();
        if former.is_some() && !target.takes_patches() {
            let advice = "this store takes whole blocks of 1 MiB: `scli backup upgrade` lets it take only the changes";
            task.progress.note(advice.to_owned());
        }
        let backup = Backup {
            volume: name.clone(),
            system: system.clone(),
            snapshot: snapshot.id.to_string(),
            taken_s: record.created_s,
            size_bytes: source.volume.size_bytes(),
            volume_bytes: record.size_bytes,
            labels,
            written_bytes: 0,
            lists: String::new(),
        };
        retention::give_up_unfinished(&target, &backup, &Vec::from_iter(unfinished.iter().map(VolumeId::to_string)))
            .await?;
        // An earlier attempt may have completed it.
        let saved = match backup_of(&snapshot.id) {
            Some(saved) => saved.clone(),
            None => {
                retention::save_making_room(
                    &target,
                    Arc::new(source),
                    backup,
                    former.map(|(_, own)| own),
                    &task.progress,
                )
                .await?
            }
        };
        task.is_cleaning.store(true, Ordering::Relaxed);
        let kept = (keep.map(|keep| keep as usize), &calendar);
        let retired = retention::apply_and_clean(&target, &saved, kept, !extra.leaves_cleanup, &task.progress).await;
        retired.with_context(|| format!("backup {} is complete, but older ones were not removed", saved.id()))?;
        Ok(saved)
    };
    let saved = with_grace(task, saving).await?;
    if saved.is_verified() {
        task.report(TaskEvent::Verified).await;
    }
    let notes = task.progress.notes().into_iter().take(NOTES_MAX).map(clip).collect();
    Ok(TaskEvent::BackedUp { backup: saved.id(), written_bytes: saved.written_bytes, notes })
}

pub(super) async fn read_labels(task: &Task, store: &str, id: &str) -> anyhow::Result<TaskEvent> {
    let (target, _) = open_store(task, store).await?;
    let mut labels = catalogue::find(&target, id, None).await?.labels;
    labels.remove(SET_VOLUMES_LABEL);
    ensure!(msgpack::to_vec(&labels).len() <= LABELS_BYTES_MAX, "backup {id} has more labels than a volume can have");
    Ok(TaskEvent::Labels(labels))
}

pub(super) async fn restore(
    task: &Arc<Task>,
    store: &str,
    id: &str,
    volume: TaskVolume,
    position: u64,
) -> anyhow::Result<TaskEvent> {
    task.progress.done_bytes.store(position, Ordering::Relaxed);
    let (target, _) = task.unless_stopped(open_store(task, store)).await?;
    let backup = task.unless_stopped(catalogue::find(&target, id, None)).await?;
    let mut sink = TaskIo::open(task, volume).await?;
    ensure!(
        !sink.is_ciphertext().await?,
        "another host began to encrypt the new volume, and this one has no key for it"
    );
    if sink.volume.size_bytes() < backup.size_bytes {
        return Ok(TaskEvent::Grow { size_bytes: backup.size_bytes + sink.hidden_bytes() });
    }
    sink.restored_bytes = position;
    let restored = with_grace(task, backup::restore::restore(&target, &backup, Arc::new(sink), &task.progress)).await;
    // It may have recorded damage.
    restored.inspect_err(|_| task.manager.stores().note(Some(store), News::Changed)).map(|()| TaskEvent::Copied)
}

async fn open_store(task: &Task, name: &str) -> anyhow::Result<(Target, bool)> {
    stores::open(task.manager.stores().get(name)?).await
}

/// After a stop, the work's next request to its volume fails, and it ends by itself. It is cancelled if the store hangs.
async fn with_grace<T>(task: &Task, work: impl Future<Output = anyhow::Result<T>>) -> anyhow::Result<T> {
    let expired = async {
        task.stopped().await;
        tokio::time::sleep(STOP_GRACE).await;
    };
    tokio::select! {
        done = work => done,
        () = expired => Err(Stopped.into()),
    }
}

/// A decrypted volume, for the blocking calls of the crate `backup`.
struct TaskIo {
    task: Arc<Task>,
    volume: OpenVolume,
    runtime: Handle,
    data: Mutex<Survey>,
    /// Since the snapshot of the previous backup.
    changes: Mutex<Survey>,
    restored_bytes: u64,
}

impl TaskIo {
    async fn open(task: &Arc<Task>, volume: TaskVolume) -> anyhow::Result<Self> {
        let volume = task.unless_stopped(task.mapping(volume).open()).await?;
        Ok(Self {
            task: task.clone(),
            volume,
            runtime: Handle::current(),
            data: Mutex::default(),
            changes: Mutex::default(),
            restored_bytes: 0,
        })
    }

    /// The size of the encryption header.
    fn hidden_bytes(&self) -> u64 {
        self.volume.stored().size_bytes() - self.volume.size_bytes()
    }

    /// True if the volume is encrypted, although it was opened without a key.
    async fn is_ciphertext(&self) -> anyhow::Result<bool> {
        let first = self.task.unless_stopped(self.volume.read(0, VOLUME_BLOCK_BYTES)).await?;
        Ok(first.concat().starts_with(sdc_api::ENCRYPTED))
    }

    fn pages(&self, survey: &Mutex<Survey>, first: usize, count: usize) -> anyhow::Result<Changes> {
        let mut survey = survey.lock().unwrap_or_else(PoisonError::into_inner);
        let start = first as u64 * BLOCK_BYTES + self.hidden_bytes();
        self.runtime.block_on(self.task.unless_stopped(survey.pages(self.volume.stored(), start, count)))
    }

    /// Which of these blocks have such pages.
    fn blocks(&self, survey: &Mutex<Survey>, first: usize, count: usize) -> anyhow::Result<Vec<bool>> {
        let pages = self.pages(survey, first, count)?;
        Ok((0..count).map(|block| pages.contains_key(&block)).collect())
    }
}

impl Drop for TaskIo {
    fn drop(&mut self) {
        self.task.forget_metrics(self.volume.stored().id());
    }
}

impl Source for TaskIo {
    fn size_bytes(&self) -> u64 {
        self.volume.size_bytes()
    }

    fn look(&self, first: usize, count: usize) -> anyhow::Result<Vec<State>> {
        State::of_blocks(self.blocks(&self.changes, first, count)?, || self.has_data(first, count))
    }

    fn changed_pages(&self, first: usize, count: usize) -> anyhow::Result<Changes> {
        self.pages(&self.changes, first, count)
    }

    fn has_data(&self, first: usize, count: usize) -> anyhow::Result<Vec<bool>> {
        self.blocks(&self.data, first, count)
    }

    fn read(&self, offset: u64, into: &mut [u8]) -> anyhow::Result<()> {
        let mut at = 0;
        for piece in self.runtime.block_on(self.task.unless_stopped(self.volume.read(offset, into.len() as u64)))? {
            into[at..at + piece.len()].copy_from_slice(&piece);
            at += piece.len();
        }
        Ok(())
    }
}

impl Sink for TaskIo {
    fn write(&self, offset: u64, bytes: &[u8]) -> anyhow::Result<()> {
        self.runtime.block_on(self.task.unless_stopped(self.volume.write(offset, Bytes::copy_from_slice(bytes))))
    }

    fn finish(&self) -> anyhow::Result<()> {
        self.runtime.block_on(self.task.unless_stopped(self.volume.flush()))
    }

    fn restored_bytes(&self) -> u64 {
        self.restored_bytes
    }

    fn holds(&self, first: usize, count: usize) -> anyhow::Result<Vec<bool>> {
        self.has_data(first, count)
    }

    fn read_back(&self, offset: u64, into: &mut [u8]) -> anyhow::Result<()> {
        self.read(offset, into)
    }
}
