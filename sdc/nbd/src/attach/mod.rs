//! Volumes as block devices of this host.
//!
//! Two mechanisms, chosen once at start:
//!
//! - **kernel nbd** (`nbd`), where the kernel has it: the sockets belong to the kernel, nobody of us has to stay. After
//!   a restart the daemon offers new sockets and the kernel sends its requests again.
//! - **FUSE and loop** (`fuse_loop`) elsewhere: a loop device on a file that a holder process serves ([`crate::hold`]).
//!   The holder outlives the daemon and does the same.
//!
//! Each device has a record ([`state`]) in the run directory, written before the device is announced and removed after it is
//! gone. It is named after the volume's id, because names change. After a start, [`Attacher::adopt`] compares the records with
//! the real devices: it adopts live ones, cleans up dead ones, and reports dead ones that are still in use.
//!
//! Always true: one operation on a volume at a time; a device in use is never taken away unless forced; links exist
//! only for devices that were ready and are removed before the device; the number of a removed device stays reserved while its
//! file is mounted somewhere; a file system is shut down before it sees a write fail, or its device go.

pub(crate) mod device_setup;
mod error;
mod failures;
pub mod fuse_loop;
mod helper;
pub mod links;
pub(crate) mod loop_device;
mod motion;
pub mod nbd;
pub mod netlink;
mod pace;
mod resends;
pub(crate) mod reservation;
pub(crate) mod shutdown;
pub mod state;
#[cfg(test)]
mod tests;
pub mod users;
pub mod writers;

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Condvar, Mutex, PoisonError};
use std::time::{Duration, Instant};

pub use error::AttachError;
pub(crate) use error::failed;
use failures::Failures;
use links::{Links, Named};
use motion::Motion;
pub use pace::Pace;
use resends::{Late, Resends};
pub use state::Mechanism;
use state::{Record, Records};

/// What is to be attached.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct VolumeSpec {
    /// For links and messages; see [`links::file_name`].
    pub name: String,
    /// Never changes.
    pub id: u64,
    /// Attach generation of the mapping: a device of another generation is not the same device.
    pub generation: u64,
    /// Name by which the NBD server knows it. Choose one that outlives a rename of the volume: the holder asks for it
    /// for as long as the device exists.
    pub export: String,
    /// Bytes, a multiple of 4096.
    pub size_bytes: u64,
    /// The device refuses writes.
    pub read_only: bool,
}

/// Where things are and how to do them.
#[derive(Debug, Clone)]
pub struct AttachConfig {
    /// Private directory, must survive a restart of the daemon but not of the host: under `/run`.
    pub run_dir: PathBuf,
    /// The NBD server's socket, an absolute path.
    pub socket: PathBuf,
    /// Program and first arguments of the holder, for instance `sdc-hold`.
    pub holder: Vec<OsString>,
    /// Requests in flight of one FUSE device, 1 to 64.
    pub holder_threads: usize,
    /// Connections of one kernel nbd device, 1 to 16.
    pub nbd_connections: usize,
    /// Links to keep.
    pub links: Links,
}

/// When the NBD server's writes are durable.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WriteCache {
    /// After a flush.
    Volatile,
    /// When they are acknowledged. A flush then only reports whether an earlier write has failed.
    None,
}

/// A device that exists.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Attached {
    /// As attached.
    pub volume: VolumeSpec,
    /// For instance `/dev/nbd0`.
    pub device: PathBuf,
    /// By what.
    pub mechanism: Mechanism,
}

/// What a start found.
#[derive(Debug, Default)]
pub struct Adopted {
    /// Alive and taken over.
    pub attached: Vec<Attached>,
    /// Dead and cleaned away: what it was.
    pub cleaned: Vec<String>,
    /// Dead but still held, or not to be cleaned: why. They are tried again at the next adoption.
    pub broken: Vec<(String, AttachError)>,
}

/// Which mechanism this host has.
pub fn probe() -> Result<Mechanism, AttachError> {
    let release = rustix::system::uname().release().to_string_lossy().into_owned();
    let too_old = mdm_net::version::refusal("Linux", &release, mdm_net::version::LINUX_MIN);
    match &too_old {
        None if netlink::Nbd::open().is_ok() => return Ok(Mechanism::Nbd),
        None => {}
        Some(reason) => tracing::warn!(reason, "the kernel's nbd is not used"),
    }
    let missing = match () {
        () if !Path::new("/dev/fuse").exists() => "/dev/fuse (`modprobe fuse`)",
        () if !Path::new("/dev/loop-control").exists() => "/dev/loop-control (`modprobe loop`)",
        () => return Ok(Mechanism::FuseLoop),
    };
    match too_old {
        Some(reason) => Err(failed("this host cannot attach block devices")(std::io::Error::other(reason))),
        None => Err(AttachError::NoMechanism { release, missing }),
    }
}

/// How long an operation on a volume waits for the one before it.
const CLAIM_TIMEOUT: Duration = Duration::from_secs(30);
/// Between two attempts to give new sockets to devices whose volumes are not served yet.
const RECONNECT_PAUSE: Duration = Duration::from_millis(100);
/// Between two checks of devices without an event: not every death of a socket is reported, and no standstill is.
const CHECK_INTERVAL: Duration = Duration::from_secs(netlink::TIMEOUT_S);

/// Makes and removes devices. Clones share their book-keeping.
#[derive(Debug, Clone)]
pub struct Attacher {
    inner: Arc<Inner>,
}

#[derive(Debug)]
struct Inner {
    config: AttachConfig,
    mechanism: Mechanism,
    cache: WriteCache,
    records: Records,
    failures: Failures,
    /// Ids of volumes with an operation in progress.
    working: Mutex<BTreeSet<u64>>,
    /// Told when one is not worked on any more.
    released: Condvar,
    /// Names that volumes have now, as far as they were told. Held while names of devices are changed.
    names: Mutex<BTreeMap<u64, String>>,
}

impl Attacher {
    /// Finds out what this host can do and makes the run directory (mode 0700).
    pub fn new(config: AttachConfig) -> Result<Self, AttachError> {
        let mechanism = probe()?;
        Self::with_mechanism(config, mechanism)
    }

    /// As [`Attacher::new`], with the mechanism given.
    pub fn with_mechanism(config: AttachConfig, mechanism: Mechanism) -> Result<Self, AttachError> {
        Self::with_cache(config, mechanism, WriteCache::Volatile)
    }

    /// As [`Attacher::with_mechanism`]. `cache` applies to devices that are attached from now on.
    pub fn with_cache(config: AttachConfig, mechanism: Mechanism, cache: WriteCache) -> Result<Self, AttachError> {
        let records = Records::open(&config.run_dir)?;
        let failures = Failures::open(&config.run_dir)?;
        let (working, released, names) = (Mutex::default(), Condvar::new(), Mutex::default());
        Ok(Self { inner: Arc::new(Inner { config, mechanism, cache, records, failures, working, released, names }) })
    }

    /// What devices are made of here.
    pub fn mechanism(&self) -> Mechanism {
        self.inner.mechanism
    }

    /// Takes over what an earlier process left, and cleans away what is dead. Kernel nbd devices get their sockets from
    /// [`Attacher::keep_connected`], as soon as their volumes are served.
    pub async fn adopt(&self) -> Result<Adopted, AttachError> {
        self.blocking(Inner::adopt).await
    }

    /// Makes the device, or finds it made. The server must be serving `volume.export`.
    pub async fn attach(&self, volume: VolumeSpec) -> Result<Attached, AttachError> {
        self.blocking(move |inner| inner.attach(&volume)).await
    }

    /// Removes the device. In use, it is refused, with the names of the users; `force` makes their I/O fail instead
    /// (fence the volume first).
    pub async fn detach(&self, name: &str, force: bool) -> Result<(), AttachError> {
        let name = name.to_owned();
        self.blocking(move |inner| inner.detach(&inner.named(&name)?, force)).await
    }

    /// As [`Attacher::detach`], for just this device, whatever its volume is called now: not for one that the volume got
    /// under a later mapping.
    pub async fn take_away(&self, device: &Attached, force: bool) -> Result<(), AttachError> {
        let volume = device.volume.clone();
        self.blocking(move |inner| inner.detach(&volume, force)).await
    }

    /// Tells the kernel of a new, larger size; the server must already say it.
    pub async fn resize(&self, name: &str, size_bytes: u64) -> Result<(), AttachError> {
        let name = name.to_owned();
        self.blocking(move |inner| inner.resize(&inner.named(&name)?, size_bytes)).await
    }

    /// As [`Attacher::resize`], for just this device.
    pub async fn grow(&self, device: &Attached, size_bytes: u64) -> Result<(), AttachError> {
        let volume = device.volume.clone();
        self.blocking(move |inner| inner.resize(&volume, size_bytes)).await
    }

    /// Lets a device have no more in flight than is answered in time under these limits. Refused if that is impossible;
    /// it then has as little as possible.
    pub async fn bound(&self, device: &Attached, pace: Pace) -> Result<(), AttachError> {
        let volume = device.volume.clone();
        self.blocking(move |inner| inner.bound(&volume, pace)).await
    }

    /// Sets the current names of all volumes at once, for existing links and for devices created later. Returns
    /// [`AttachError::InProgress`] if a renamed volume has an operation in progress: call again.
    pub async fn rename(&self, names: BTreeMap<u64, String>) -> Result<(), AttachError> {
        self.blocking(move |inner| inner.rename(names)).await
    }

    /// To be called before the users of a volume are told that a write has failed which began at this time. The file systems on its
    /// device are shut down, and the device is replaced when nobody uses it any more.
    pub async fn prepare_for_failed_write(&self, id: u64, begun: Instant) -> Result<(), AttachError> {
        self.blocking(move |inner| inner.prepare_for_failed_write(id, begun)).await
    }

    /// True if a write has failed since the volume got its device. No flush of that device may succeed.
    pub fn has_failed_write(&self, id: u64) -> bool {
        self.inner.failures.has(id)
    }

    /// Devices that somebody else took down, whose holder died, or on which a write failed, since they were last looked at. Nothing
    /// of them is left but where an error says so; these are tried again next time.
    pub async fn lost(&self) -> Result<Vec<(Attached, Result<(), AttachError>)>, AttachError> {
        self.blocking(Inner::lost).await
    }

    /// What is recorded as attached.
    pub async fn list(&self) -> Result<Vec<Attached>, AttachError> {
        let records = self.blocking(|inner| inner.records.all()).await?;
        Ok(records.into_iter().flatten().map(|record| record.attached()).collect())
    }

    /// Gives kernel devices new sockets for dead ones: at once to all of them, for those of an earlier process are dead,
    /// and then whenever one dies (time-outs, evictions), or has stood still without a word. A volume that is not served yet
    /// is asked for again and again. Runs until dropped; returns at once where the kernel has no nbd.
    pub async fn keep_connected(&self) -> Result<(), AttachError> {
        if self.inner.mechanism != Mechanism::Nbd {
            return Ok(());
        }
        let events = netlink::DeadLinks::open().map_err(failed("cannot listen to nbd events"))?;
        let mut dead = self.blocking(Inner::kernel_devices).await?;
        let mut resends = Resends::new(dead.clone());
        let mut next_check = Instant::now() + CHECK_INTERVAL;
        loop {
            if Instant::now() >= next_check {
                let orders = resends.check(self.blocking(Inner::motions).await?);
                dead.extend(orders.iter().filter(|(_, late)| **late == Late::Resent).map(|(index, _)| *index));
                if !orders.is_empty() {
                    let awaited = self.blocking(move |inner| inner.treat_late_requests(&orders)).await?;
                    awaited.into_iter().for_each(|index| resends.note_awaited(index));
                }
                next_check = Instant::now() + CHECK_INTERVAL;
            }
            if !dead.is_empty() {
                dead = self.blocking(move |inner| inner.revive(&dead)).await?;
            }
            let until_check = next_check.saturating_duration_since(Instant::now());
            let pause = if dead.is_empty() { until_check } else { RECONNECT_PAUSE.min(until_check) };
            let event = tokio::time::timeout(pause, events.next()).await.ok();
            match event.transpose().map_err(failed("cannot receive nbd events"))? {
                Some(netlink::DeadLink::Of(index)) => drop(dead.insert(index)),
                Some(netlink::DeadLink::Unknown) => dead.extend(self.blocking(Inner::kernel_devices).await?),
                None => {}
            }
        }
    }

    async fn blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Inner) -> Result<T, AttachError> + Send + 'static,
    ) -> Result<T, AttachError> {
        let inner = Arc::clone(&self.inner);
        let task = tokio::task::spawn_blocking(move || work(&inner));
        task.await.map_err(|error| failed("an attach operation panicked")(io::Error::other(error)))?
    }
}

/// One operation on a volume at a time.
struct Claim<'a> {
    inner: &'a Inner,
    id: u64,
}

impl<'a> Claim<'a> {
    /// Waits for its turn, if that takes no longer than `timeout`.
    fn new(inner: &'a Inner, volume: &VolumeSpec, timeout: Duration) -> Result<Self, AttachError> {
        let id = volume.id;
        let working = inner.working.lock().unwrap_or_else(PoisonError::into_inner);
        let turn = inner.released.wait_timeout_while(working, timeout, |working| working.contains(&id));
        let (mut working, _) = turn.unwrap_or_else(PoisonError::into_inner);
        if !working.insert(id) {
            return Err(AttachError::InProgress(volume.name.clone()));
        }
        Ok(Self { inner, id })
    }
}

impl Drop for Claim<'_> {
    fn drop(&mut self) {
        self.inner.working.lock().unwrap_or_else(PoisonError::into_inner).remove(&self.id);
        self.inner.released.notify_all();
    }
}

impl Inner {
    fn attach(&self, volume: &VolumeSpec) -> Result<Attached, AttachError> {
        check_name(&volume.name)?;
        if volume.size_bytes == 0 || !volume.size_bytes.is_multiple_of(4096) {
            return Err(AttachError::InvalidSize(volume.size_bytes));
        }
        let _claim = Claim::new(self, volume, CLAIM_TIMEOUT)?;
        if let Some(record) = self.records.get(volume.id)? {
            if self.alive(&record)? {
                let same = VolumeSpec { name: volume.name.clone(), ..record.volume.clone() } == *volume;
                return if same {
                    self.link(record, &volume.name)
                } else {
                    Err(AttachError::Different(volume.name.clone()))
                };
            }
            self.clean(&record)?;
        }
        self.failures.renew(volume.id)?;
        let record = match self.mechanism {
            Mechanism::Nbd => nbd::attach(&self.config, &self.records, volume)?,
            Mechanism::FuseLoop => fuse_loop::attach(&self.config, &self.records, volume, self.cache)?,
        };
        self.link(record, &volume.name)
    }

    /// Links the device by the name that its volume has now, which is `name` unless something newer was told.
    fn link(&self, mut record: Record, name: &str) -> Result<Attached, AttachError> {
        let names = self.names.lock().unwrap_or_else(PoisonError::into_inner);
        let name = names.get(&record.volume.id).map_or(name, String::as_str);
        if record.volume.name != name {
            name.clone_into(&mut record.volume.name);
            self.records.put(&record)?;
        }
        self.config.links.create(name, record.volume.id, &record.device)?;
        announce(&record.device);
        Ok(record.attached())
    }

    fn rename(&self, new_names: BTreeMap<u64, String>) -> Result<(), AttachError> {
        let mut names = self.names.lock().unwrap_or_else(PoisonError::into_inner);
        *names = new_names;
        let (mut claims, mut renamed, mut in_progress) = (Vec::new(), Vec::new(), None);
        for record in self.records.all()?.into_iter().flatten() {
            let Some(name) = names.get(&record.volume.id).filter(|name| **name != record.volume.name) else { continue };
            // An operation in progress on the volume may be about to detach its device.
            match Claim::new(self, &record.volume, Duration::ZERO) {
                Ok(claim) => claims.push(claim),
                Err(error) => {
                    in_progress = Some(error);
                    continue;
                }
            }
            if let Some(mut record) = self.records.get(record.volume.id)?
                && self.alive(&record)?
            {
                name.clone_into(&mut record.volume.name);
                renamed.push(record);
            }
        }
        self.link_all(&renamed)?;
        renamed.iter().try_for_each(|record| self.records.put(record))?;
        drop(claims);
        in_progress.map_or(Ok(()), Err)
    }

    fn link_all(&self, records: &[Record]) -> Result<(), AttachError> {
        let devices: Vec<Named<'_>> = records
            .iter()
            .map(|record| Named { name: &record.volume.name, id: record.volume.id, device: &record.device })
            .collect();
        if !devices.is_empty() {
            self.config.links.replace_all(&devices)?;
            devices.iter().for_each(|named| announce(named.device));
        }
        Ok(())
    }

    /// The volume that had this name when it was last told.
    fn named(&self, name: &str) -> Result<VolumeSpec, AttachError> {
        let record = self.records.find(name)?.ok_or_else(|| AttachError::NotAttached(name.to_owned()))?;
        Ok(record.volume)
    }

    /// The record of the volume's device, if it is the one of that mapping.
    fn record_of(&self, volume: &VolumeSpec) -> Result<Record, AttachError> {
        let record = self.records.get(volume.id)?.filter(|record| record.volume.generation == volume.generation);
        record.ok_or_else(|| AttachError::NotAttached(volume.name.clone()))
    }

    fn detach(&self, volume: &VolumeSpec, force: bool) -> Result<(), AttachError> {
        let _claim = Claim::new(self, volume, CLAIM_TIMEOUT)?;
        self.remove_device(&self.record_of(volume)?, force)
    }

    /// The caller has claimed the volume.
    fn remove_device(&self, record: &Record, force: bool) -> Result<(), AttachError> {
        if !self.alive(record)? {
            return self.clean(record);
        }
        if force {
            self.shut_down_file_systems(record);
        }
        // Held exclusively from the question to the end, so that nobody mounts it in between.
        let exclusive = match record.mechanism {
            _ if !force => Some(users::claim(&record.device)?),
            // Opening it may read from it, and have to wait for just what is to be ended.
            Mechanism::Nbd => None,
            Mechanism::FuseLoop => users::claim(&record.device).ok(),
        };
        self.config.links.remove(&record.volume.name, record.volume.id)?;
        let is_reserved = reservation::reserve(&self.config.holder, &record.device);
        match record.mechanism {
            Mechanism::Nbd => nbd::detach(record, exclusive)?,
            // The loop device stays, so its I/O must be made to fail.
            Mechanism::FuseLoop if is_reserved => fuse_loop::detach(record, None, true)?,
            Mechanism::FuseLoop => fuse_loop::detach(record, exclusive, force)?,
        }
        self.forget(record)
    }

    fn forget(&self, record: &Record) -> Result<(), AttachError> {
        self.records.remove(record.volume.id)?;
        self.failures.forget(record.volume.id)
    }

    fn prepare_for_failed_write(&self, id: u64, begun: Instant) -> Result<(), AttachError> {
        let Some(record) = self.records.get(id)?.filter(|_| self.failures.is_news(id, begun)) else { return Ok(()) };
        self.shut_down_file_systems(&record);
        self.failures.add(id, begun)
    }

    /// A failure is only logged: the device's requests must fail in any case.
    fn shut_down_file_systems(&self, record: &Record) {
        let (volume, device) = (&record.volume.name, record.device.display());
        let shut_down = || {
            let mounted = shutdown::find(&record.device).map_err(failed("cannot read the mount tables"))?;
            // Otherwise the device's number may be another volume's by now.
            if !mounted.is_empty() && self.alive(record)? {
                tracing::warn!(%volume, %device, "shutting down the file system, because its writes fail");
                let results = Vec::from_iter(mounted.iter().map(|own| own.shut_down(&self.config.holder)));
                results.into_iter().collect::<io::Result<()>>().map_err(failed("cannot shut it down"))?;
            }
            Ok::<_, AttachError>(())
        };
        if let Err(error) = shut_down() {
            tracing::error!(%volume, %device, %error, "the file system may confirm changes of directories that are lost");
        }
    }

    fn resize(&self, volume: &VolumeSpec, size_bytes: u64) -> Result<(), AttachError> {
        let _claim = Claim::new(self, volume, CLAIM_TIMEOUT)?;
        let mut record = self.record_of(volume)?;
        if size_bytes < record.volume.size_bytes || !size_bytes.is_multiple_of(4096) {
            return Err(AttachError::InvalidSize(size_bytes));
        }
        match record.mechanism {
            Mechanism::Nbd => nbd::resize(&self.config, &record, size_bytes)?,
            Mechanism::FuseLoop => fuse_loop::resize(&record, size_bytes)?,
        }
        record.volume.size_bytes = size_bytes;
        self.records.put(&record)
    }

    fn bound(&self, volume: &VolumeSpec, pace: Pace) -> Result<(), AttachError> {
        let _claim = Claim::new(self, volume, CLAIM_TIMEOUT)?;
        let record = self.record_of(volume)?;
        match record.mechanism {
            Mechanism::Nbd => nbd::bound(&self.config, &record, pace),
            // The file under a loop device waits for as long as it takes.
            Mechanism::FuseLoop => Ok(()),
        }
    }

    fn alive(&self, record: &Record) -> Result<bool, AttachError> {
        let alive = match record.mechanism {
            Mechanism::Nbd => nbd::alive(self.config.links.system, record),
            Mechanism::FuseLoop => fuse_loop::alive(record),
        };
        alive.map_err(failed(format!("cannot access {}", record.device.display())))
    }

    /// Removes what is left of a dead device.
    fn clean(&self, record: &Record) -> Result<(), AttachError> {
        self.config.links.remove(&record.volume.name, record.volume.id)?;
        match record.mechanism {
            // A kernel device whose record does not match any more is somebody else's now.
            Mechanism::Nbd => {}
            Mechanism::FuseLoop => fuse_loop::clean(&self.config, record)?,
        }
        self.forget(record)
    }

    fn lost(&self) -> Result<Vec<(Attached, Result<(), AttachError>)>, AttachError> {
        let mut lost = Vec::new();
        let works = |record: &Record| Ok::<_, AttachError>(self.alive(record)? && !self.failures.has(record.volume.id));
        for record in self.records.all()?.into_iter().flatten() {
            if works(&record)? {
                continue;
            }
            // Leave a busy volume to the operation in progress. Read the record again, since it may have changed.
            let Ok(_claim) = Claim::new(self, &record.volume, Duration::ZERO) else { continue };
            if let Some(record) = self.records.get(record.volume.id)?
                && !works(&record)?
            {
                lost.push((record.attached(), self.remove_device(&record, false)));
            }
        }
        Ok(lost)
    }

    fn adopt(&self) -> Result<Adopted, AttachError> {
        let mut adopted = Adopted::default();
        let mut living = Vec::new();
        // A device that lives keeps its links, whatever else is wrong with it.
        let mut keep = Vec::new();
        for record in self.records.all()? {
            let record = match record {
                Ok(record) => record,
                Err(error) => {
                    adopted.broken.push(("a record".to_owned(), error));
                    continue;
                }
            };
            let name = record.volume.name.clone();
            match self.alive(&record) {
                Ok(true) => {
                    keep.push(record.volume.id);
                    living.push(record);
                }
                Ok(false) => match self.clean(&record) {
                    Ok(()) => adopted.cleaned.push(format!("{name} at {}", record.device.display())),
                    Err(error) => adopted.broken.push((name, error)),
                },
                Err(error) => {
                    keep.push(record.volume.id);
                    adopted.broken.push((name, error));
                }
            }
        }
        if let Err(error) = self.link_all(&living) {
            adopted.broken.push(("links".to_owned(), error));
        }
        adopted.attached = living.iter().map(Record::attached).collect();
        if self.mechanism == Mechanism::Nbd {
            adopted.cleaned.extend(nbd::remove_stale(self.config.links.system, &self.records)?);
        }
        for outcome in fuse_loop::remove_stale(&self.config.run_dir, &self.records)? {
            match outcome {
                Ok(what) => adopted.cleaned.push(what),
                Err((what, error)) => adopted.broken.push((what, error)),
            }
        }
        adopted.cleaned.extend(self.config.links.remove_stale(&keep)?);
        Ok(adopted)
    }

    /// Numbers of the kernel devices that are recorded.
    fn kernel_devices(&self) -> Result<BTreeSet<u32>, AttachError> {
        let records = self.records.all()?.into_iter().flatten();
        Ok(records.filter(|record| record.mechanism == Mechanism::Nbd).map(|record| record.index).collect())
    }

    /// Counters of the kernel devices that are recorded; those that are just going have none.
    fn motions(&self) -> Result<BTreeMap<u32, Motion>, AttachError> {
        let devices = self.kernel_devices()?.into_iter();
        Ok(devices.filter_map(|index| Some((index, Motion::of(index).ok()?))).collect())
    }

    /// Returns the devices that the kernel now waits for. What is left undone is ordered again at the next check.
    fn treat_late_requests(&self, orders: &BTreeMap<u32, Late>) -> Result<Vec<u32>, AttachError> {
        let mut awaited = Vec::new();
        for record in self.records.all()?.into_iter().flatten().filter(|record| record.mechanism == Mechanism::Nbd) {
            let Some(late) = orders.get(&record.index).copied() else { continue };
            let Ok(_claim) = Claim::new(self, &record.volume, Duration::ZERO) else { continue };
            match nbd::treat_late_requests(&self.config, &record, late) {
                Ok(()) => awaited.extend((late == Late::Awaited).then_some(record.index)),
                Err(error) => {
                    tracing::warn!(volume = record.volume.name, %error, "cannot change the time-out of the device")
                }
            }
        }
        Ok(awaited)
    }

    /// Offers new sockets to kernel devices. Those that could not be helped yet.
    fn revive(&self, dead: &BTreeSet<u32>) -> Result<BTreeSet<u32>, AttachError> {
        let mut left = BTreeSet::new();
        for record in self.records.all()?.into_iter().flatten() {
            if record.mechanism != Mechanism::Nbd || !dead.contains(&record.index) {
                continue;
            }
            // An operation in progress on the volume may be about to detach its device.
            let Ok(_claim) = Claim::new(self, &record.volume, Duration::ZERO) else {
                left.insert(record.index);
                continue;
            };
            if !self.alive(&record)? {
                continue;
            }
            match nbd::reconnect(&self.config, &record) {
                Ok(()) => tracing::info!(volume = record.volume.name, device = %record.device.display(), "reconnected"),
                Err(error) => {
                    tracing::debug!(volume = record.volume.name, %error, "cannot reconnect yet");
                    left.insert(record.index);
                }
            }
        }
        Ok(left)
    }
}

/// Has the kernel say that the device has changed, for device managers that look at its links (`sdc/udev`).
fn announce(device: &Path) {
    let name = device.file_name().unwrap_or_default();
    if let Err(error) = std::fs::write(Path::new("/sys/class/block").join(name).join("uevent"), "change") {
        tracing::debug!(device = %device.display(), %error, "cannot notify udev of the device's links");
    }
}

/// Names stand in records, of one line each, and in links.
fn check_name(name: &str) -> Result<(), AttachError> {
    if name.is_empty() || name.chars().any(char::is_control) || links::file_name(name).len() > 255 {
        return Err(AttachError::InvalidName(name.to_owned()));
    }
    Ok(())
}
