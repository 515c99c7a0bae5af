//! What this host does with its volumes, and the answers to tools that ask about them.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use mdm_api::epoch::AttachGeneration;
use mdm_api::ids::{Guid, SdcId, SystemId, VolumeId};
use mdm_api::map::ClusterMap;
use mdm_api::model::AccessMode;
use sdc_api::share::{OWNER_MECHANISM, REQUEST_PREFIX};
use sdc_api::{LocalAnswer, LocalError, LocalErrorCode, LocalRequest, LocalStatus, LocalSystem, LocalVolume};
use sdc_client::runtime::{Cluster, Volume};
use sdc_nbd::attach::{AttachConfig, AttachError, Attached, Attacher, WriteCache, probe};
use sdc_nbd::export::Export;
use sdc_nbd::serve::Server;
use sdc_volume::host::Host;
use sdc_volume::volume::OpenVolume;
use tokio::sync::Notify;
use tokio::time::Instant;

use crate::adopted::{Adopted, Left};
use crate::config::Config;
use crate::export::VolumeExport;
use crate::jobs::checks::News;
use crate::jobs::stores::Stores;
use crate::shares::Shares;
use crate::table::{Refusal, Slot, Table};
use crate::volume_task;
use sdc_volume::data_thread::DataThreads;
use sdc_volume::keys::Encryption;
use sdc_volume::link::{Reasons, SystemLink};
use sdc_volume::metrics::Metrics;
use sdc_volume::volume::is_copy;

/// How long a tool's request to attach may take.
const ATTACH_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a request to detach waits for the devices of the previous run to be taken over.
const ADOPTION_TIMEOUT: Duration = Duration::from_secs(5);
/// How often devices are checked, which somebody else may have taken down.
const CHECK_INTERVAL: Duration = Duration::from_secs(10);
/// Delay before renaming devices is retried, when one of them was busy.
const RENAME_PAUSE: Duration = Duration::from_millis(500);

/// Everything that the daemon's tasks share.
pub struct Manager {
    config: Config,
    guid: Guid,
    system: SystemId,
    host: Arc<Host>,
    table: Table,
    server: Arc<Server<Table>>,
    attach_config: AttachConfig,
    attacher: Arc<OnceLock<Attacher>>,
    adopted: Adopted,
    stores: Stores,
    shares: Shares,
}

impl Manager {
    /// Wires the parts together.
    pub fn new(
        config: Config,
        guid: Guid,
        system: SystemId,
        link: Arc<SystemLink>,
        threads: DataThreads,
        metrics: Metrics,
        attach_config: AttachConfig,
    ) -> Self {
        let table = Table::default();
        let server = Arc::new(Server::new(table.clone(), sdc_nbd::limits::Limits::default()));
        Self {
            host: Host::new(link, threads, metrics, config.encryption.clone()),
            shares: Shares::new(&config),
            stores: Stores::new(config.backup_stores.clone(), config.control_socket.with_extension("stores")),
            config,
            guid,
            system,
            table,
            server,
            attach_config,
            attacher: Arc::default(),
            adopted: Adopted::default(),
        }
    }

    /// The NBD server.
    pub fn server(&self) -> &Arc<Server<Table>> {
        &self.server
    }

    /// What all volumes share.
    pub(crate) fn host(&self) -> &Arc<Host> {
        &self.host
    }

    pub(crate) fn shares(&self) -> &Shares {
        &self.shares
    }

    pub(crate) fn stores(&self) -> &Stores {
        &self.stores
    }

    /// The metadata manager.
    pub fn link(&self) -> &Arc<SystemLink> {
        &self.host.link
    }

    /// Where I/O is done.
    pub fn data_threads(&self) -> &DataThreads {
        &self.host.threads
    }

    pub fn metrics(&self) -> &Metrics {
        &self.host.metrics
    }

    /// This client's id.
    pub fn sdc(&self) -> SdcId {
        self.host.link.sdc
    }

    /// The attacher shared by all volumes. Detection is repeated until it succeeds, since a module may be loaded or a package
    /// installed meanwhile.
    pub fn attacher(&self) -> Result<Attacher, AttachError> {
        if let Some(attacher) = self.attacher.get() {
            return Ok(attacher.clone());
        }
        let made = Attacher::with_cache(self.attach_config.clone(), probe()?, WriteCache::None)?;
        Ok(self.attacher.get_or_init(|| made).clone())
    }

    pub(crate) fn export(&self, volume: Arc<OpenVolume>) -> VolumeExport {
        VolumeExport::with_devices(volume, self.attacher.clone())
    }

    /// Follows the map: starts a task for each mapping that appears. `left`: all devices of earlier starts.
    pub async fn follow(self: Arc<Self>, left: Vec<Attached>) {
        self.adopted.found(left);
        self.table.announce();
        tokio::spawn(self.clone().check_devices());
        let mut map = self.host.link.map();
        let mut names = BTreeMap::new();
        loop {
            let now = map.borrow_and_update().clone();
            self.host.metrics.map_revision.set(i64::try_from(now.revision().0).unwrap_or(i64::MAX));
            let mut named = true;
            if now.system().is_some() {
                // Before a volume is attached that has the former name of another.
                named = self.name_devices(&now, &mut names).await;
                self.start_volume_tasks(&now);
                self.table.has_map();
                // What nobody has mapped to this host any more.
                let strays = self.adopted.strays(now.revision());
                if !strays.is_empty() {
                    self.table.announce();
                }
                strays.into_iter().for_each(|device| self.clone().discard(device));
            }
            tokio::select! {
                changed = map.changed() => if changed.is_err() { return; },
                () = tokio::time::sleep(RENAME_PAUSE), if !named => {}
            }
        }
    }

    /// Lets links follow the names that volumes have in the map; `names` are those told before. False: to be done again.
    async fn name_devices(&self, map: &ClusterMap, names: &mut BTreeMap<u64, String>) -> bool {
        let own = map.mappings().filter(|mapping| mapping.sdc == self.sdc()).map(|mapping| mapping.volume);
        let now: BTreeMap<u64, String> =
            own.filter_map(|volume| Some((volume.0, map.volume(volume)?.name.clone()))).collect();
        if now == *names {
            return true;
        }
        // Where no device can be made there is none to be named, and one that is made later asks for the name of its day.
        let Ok(attacher) = self.attacher() else { return true };
        match attacher.rename(now.clone()).await {
            Ok(()) => {
                *names = now;
                true
            }
            Err(AttachError::InProgress(_)) => false,
            Err(error) => {
                tracing::warn!(%error, "cannot update the device links to the current volume names");
                false
            }
        }
    }

    /// Replaces devices that somebody else took down; for ever.
    async fn check_devices(self: Arc<Self>) {
        loop {
            self.replace_lost().await;
            tokio::time::sleep(CHECK_INTERVAL).await;
        }
    }

    /// Has the volume tasks recreate devices that have failed, or have disappeared without this daemon detaching them.
    async fn replace_lost(&self) {
        let Ok(attacher) = self.attacher() else { return };
        let lost = match attacher.lost().await {
            Ok(lost) => lost,
            Err(error) => return tracing::warn!(%error, "cannot check for missing devices"),
        };
        for (lost, cleaned) in lost {
            let (volume, device) = (&lost.volume.name, lost.device.display());
            if let Err(error) = cleaned {
                tracing::warn!(%volume, %device, %error, "a device has stopped working; cannot replace it yet");
                let has_failed = attacher.has_failed_write(lost.volume.id);
                let cause = if has_failed { "a write has failed, so the device must be replaced. " } else { "" };
                self.set_problem(VolumeId(lost.volume.id), Some(format!("{cause}{error}")));
                continue;
            }
            tracing::warn!(%volume, %device, "the device has failed or was disconnected; attaching it again if it is still needed");
            self.table.change(VolumeId(lost.volume.id), |slot| {
                if slot.device.as_ref().is_some_and(|device| device.device == lost.device) {
                    slot.device = None;
                    slot.asked.notify_one();
                }
            });
        }
        self.count();
    }

    fn start_volume_tasks(self: &Arc<Self>, map: &Arc<ClusterMap>) {
        let volumes: Vec<VolumeId> = map.mappings().filter(|m| m.sdc == self.sdc()).map(|m| m.volume).collect();
        for volume in volumes {
            let Some((mapping, record)) = volume_task::mapped(map, volume, self) else { continue };
            let mut slots = self.table.lock();
            if slots.contains_key(&volume) {
                continue; // its task handles changes; a new mapping gets its own task once the old task has ended
            }
            let device = match self.adopted.take(volume, mapping.mapped, map.revision()) {
                Left::Unknown => continue,
                Left::Nothing => None,
                Left::Device(device) => Some(device),
                Left::Stray(device) => {
                    self.clone().discard(device);
                    None
                }
            };
            let wants_device = device.is_some() || self.config.attaches(&record.name) && !is_copy(&record);
            let (name, under) = (record.name.clone(), mapping.mapped);
            let asked = Arc::new(Notify::new());
            let slot = Slot {
                name,
                under,
                export: None,
                device,
                is_leaving: false,
                wants_device,
                problem: None,
                refusal: None,
                asked,
                fence: false,
            };
            slots.insert(volume, slot);
            drop(slots);
            self.table.announce();
            tokio::spawn(volume_task::run(self.clone(), volume, under));
        }
        self.count();
    }

    /// Takes a device away that belongs to no mapping of today.
    fn discard(self: Arc<Self>, device: Attached) {
        tokio::spawn(async move {
            let name = device.volume.name.clone();
            let detached = match self.attacher() {
                Ok(attacher) => attacher.take_away(&device, true).await,
                Err(error) => Err(error),
            };
            match detached {
                Ok(()) => {
                    tracing::info!(volume = %name, "detached a block device that was left from an earlier mapping of the volume")
                }
                Err(error) => {
                    tracing::error!(volume = %name, %error, "cannot detach a block device that was left from an earlier mapping of the volume")
                }
            }
        });
    }

    fn count(&self) {
        let slots = self.table.lock();
        self.host.metrics.volumes.set(i64::try_from(slots.len()).unwrap_or(i64::MAX));
        let attached = slots.values().filter(|slot| slot.device.is_some()).count();
        self.host.metrics.attached.set(i64::try_from(attached).unwrap_or(i64::MAX));
    }

    /// The volume is open: the NBD server may serve it.
    pub fn serve(&self, volume: VolumeId, name: &str, export: &Arc<VolumeExport>) {
        self.table.change(volume, |slot| {
            slot.export = Some(export.clone());
            (slot.problem, slot.refusal) = (None, None);
            name.clone_into(&mut slot.name);
        });
    }

    /// Waits until a volume is open under this mapping, and returns it as it is stored.
    pub(crate) async fn served_volume(
        &self,
        id: VolumeId,
        mapped: AttachGeneration,
        within: Duration,
    ) -> Option<Volume> {
        Some(self.served_export(id, mapped, within).await?.volume().stored().clone())
    }

    pub(crate) async fn served_export(
        &self,
        id: VolumeId,
        mapped: AttachGeneration,
        within: Duration,
    ) -> Option<Arc<VolumeExport>> {
        let open = |slot: &Slot| slot.export.clone().filter(|_| slot.under == mapped);
        self.until(Instant::now() + within, || self.table.look(id, open).flatten()).await
    }

    /// The volume is not served any more.
    pub fn unserve(&self, volume: VolumeId) {
        self.table.change(volume, |slot| slot.export = None);
    }

    /// The volume has a new name.
    pub fn rename(&self, volume: VolumeId, name: &str) {
        self.table.change(volume, |slot| name.clone_into(&mut slot.name));
    }

    /// Why the volume is not as it should be.
    pub fn set_problem(&self, volume: VolumeId, problem: Option<String>) {
        self.table.change(volume, |slot| slot.problem = problem);
    }

    /// Volumes that cannot be used on this host as they should be, and why.
    pub fn unserved(&self) -> Reasons {
        let slots = self.table.lock();
        slots.iter().filter_map(|(volume, slot)| Some((*volume, slot.problem.clone()?))).collect()
    }

    /// The volume cannot be used on this host, and nobody should wait for it.
    pub fn refuse(&self, volume: VolumeId, problem: String, refusal: Refusal) {
        self.table.change(volume, |slot| (slot.problem, slot.refusal) = (Some(problem), Some(refusal)));
    }

    /// The keys of encrypted volumes.
    pub fn encryption(&self) -> &Encryption {
        &self.host.encryption
    }

    /// The volume's device.
    pub fn device(&self, volume: VolumeId) -> Option<Attached> {
        self.table.look(volume, |slot| slot.device.clone()).flatten()
    }

    /// The block device of each volume that has one here, and the mount point of each share.
    pub(crate) fn devices(&self) -> BTreeMap<VolumeId, PathBuf> {
        self.status().volumes.into_iter().filter_map(|local| Some((local.volume, local.device?.into()))).collect()
    }

    /// The volume's device, if there should be none and nobody is taking it away: the caller does.
    pub fn take_unwanted(&self, volume: VolumeId) -> Option<Attached> {
        let take = |slot: &mut Slot| {
            let device = slot.device.clone().filter(|_| !slot.wants_device && !slot.is_leaving);
            slot.is_leaving |= device.is_some();
            device
        };
        self.table.change(volume, take).flatten()
    }

    /// Records that a detach has finished; `is_gone` is true if it succeeded.
    pub fn has_left(&self, volume: VolumeId, is_gone: bool) {
        self.table.change(volume, |slot| {
            slot.is_leaving = false;
            if is_gone {
                slot.device = None;
            }
            // Somebody may have asked for it meanwhile.
            if slot.wants_device {
                slot.asked.notify_one();
            }
        });
        self.count();
    }

    /// The volume's device has changed.
    pub fn set_device(&self, volume: VolumeId, device: Option<Attached>) {
        self.table.change(volume, |slot| slot.device = device);
        self.count();
    }

    /// True if the volume should be a device.
    pub fn wants_device(&self, volume: VolumeId) -> bool {
        self.table.look(volume, |slot| slot.wants_device).unwrap_or(false)
    }

    /// Ends when a tool has asked for something of this volume.
    pub async fn asked(&self, volume: VolumeId) {
        match self.table.look(volume, |slot| slot.asked.clone()) {
            Some(asked) => asked.notified().await,
            None => std::future::pending().await,
        }
    }

    /// The volume's task is done. A mapping that was made anew meanwhile gets a task of its own.
    pub fn forget(self: &Arc<Self>, volume: VolumeId) {
        self.table.lock().remove(&volume);
        self.table.announce();
        self.host.metrics.of_volume(volume).forget();
        let map = self.host.link.map().borrow().clone();
        self.start_volume_tasks(&map);
    }

    /// Answers a tool.
    pub async fn answer(self: Arc<Self>, request: LocalRequest) -> LocalAnswer {
        match request {
            LocalRequest::Status => LocalAnswer::Status(Box::new(self.status())),
            LocalRequest::Attach { volume, revision } => match volume.strip_prefix(REQUEST_PREFIX) {
                Some(id) => self.shares.attach(self.system, id, revision).await.unwrap_or_else(LocalAnswer::Refused),
                None => self.attach(&volume, revision).await,
            },
            LocalRequest::Detach { volume, force } => match volume.strip_prefix(REQUEST_PREFIX) {
                Some(id) => self.shares.detach(id, force).await.unwrap_or_else(LocalAnswer::Refused),
                None => self.detach(&volume, force).await,
            },
            LocalRequest::AddBackupStore(store) => self.stores.add(store).map_or_else(failed, |()| LocalAnswer::Done),
            LocalRequest::BackupStore { name } => self.stores.get(&name).map_or_else(failed, LocalAnswer::BackupStore),
            // The map is pushed as it changes, so a rescan only makes sure that all of it has been acted on.
            LocalRequest::Rescan => {
                self.stores.note(None, News::Changed);
                self.replace_lost().await;
                let map = self.host.link.map().borrow().clone();
                self.start_volume_tasks(&map);
                self.table.lock().values().for_each(|slot| slot.asked.notify_one());
                LocalAnswer::Done
            }
        }
    }

    fn status(&self) -> LocalStatus {
        let map = self.host.link.map().borrow().clone();
        let system = LocalSystem {
            system: self.system,
            sdc: self.sdc(),
            mdms: self.host.link.members.addresses(),
            connected: map.system().is_some(),
        };
        // Before the table is read: a device that is taken over in between is then in the table.
        let is_starting = self.adopted.is_pending();
        let revision = system.connected.then(|| map.revision().0);
        let shares = self.shares.attached(self.system);
        let slots = self.table.lock();
        let others = slots.iter().filter(|(volume, _)| shares.iter().all(|share| share.volume != **volume));
        let mut volumes = Vec::from_iter(others.map(|(volume, slot)| self.local_volume(&map, *volume, slot)));
        volumes.extend(shares);
        let version = env!("CARGO_PKG_VERSION").to_owned();
        LocalStatus { guid: self.guid, systems: vec![system], volumes, version, is_starting, revision }
    }

    fn local_volume(&self, map: &ClusterMap, volume: VolumeId, slot: &Slot) -> LocalVolume {
        let size = slot.export.as_ref().map(|export| export.size_bytes());
        let problem = match (&slot.problem, &slot.export) {
            (Some(problem), _) => Some(problem.clone()),
            (None, None) => Some("the volume is being opened".to_owned()),
            (None, Some(_)) => None,
        };
        let is_share = map.volume(volume).is_some_and(|record| record.share().is_some());
        let mechanism =
            slot.device.as_ref().map(|device| if is_share { OWNER_MECHANISM } else { device.mechanism.name() });
        LocalVolume {
            system: self.system,
            volume,
            name: slot.name.clone(),
            size_bytes: size.or_else(|| map.volume(volume).map(|v| v.size_bytes)).unwrap_or(0),
            access: map.mapping(volume, self.sdc()).map_or(AccessMode::ReadWrite, |mapping| mapping.access),
            nbd_uri: sdc_api::uri::nbd_unix(&slot.name, &self.config.nbd_socket),
            device: slot.device.as_ref().map(|device| device.device.display().to_string()),
            mechanism: mechanism.map(str::to_owned),
            problem,
        }
    }

    fn find(&self, name: &str) -> Result<VolumeId, LocalError> {
        let slots = self.table.lock();
        let by_id = name.parse().ok().filter(|id: &VolumeId| slots.contains_key(id));
        by_id.or_else(|| slots.iter().find(|(_, slot)| slot.name == name).map(|(id, _)| *id)).ok_or_else(|| {
            LocalError {
                code: LocalErrorCode::NotMapped,
                message: format!("volume '{name}' is not mapped to this host"),
                remedy: format!("map it with 'scli volume map {name} --sdc {}'", self.sdc()),
            }
        })
    }

    /// The volume, once the map is at `revision` and what belonged to an earlier mapping of the volume has gone.
    async fn find_current(&self, name: &str, revision: u64, deadline: Instant) -> Result<VolumeId, LocalError> {
        let mut map = self.host.link.map();
        let is_up_to_date =
            tokio::time::timeout_at(deadline, map.wait_for(|map| map.revision().0 >= revision)).await.is_ok();
        tracing::debug!(wanted = %name, revision, heard = is_up_to_date, "attach requested");
        // The device of an earlier mapping must not be given out: it is dead, and the page cache holds old data for it.
        let behind = |remedy: &str| LocalError {
            code: LocalErrorCode::Unavailable,
            message: format!("the current mapping of volume '{name}' is not served on this host"),
            remedy: remedy.to_owned(),
        };
        if !is_up_to_date {
            return Err(behind("check the data client's connection to the metadata managers"));
        }
        let current = self.until(deadline, || {
            let now = self.host.link.map().borrow().clone();
            let is_mapped = |volume| volume_task::mapped(&now, volume, self).map(|(mapping, _)| mapping.mapped);
            let found = self.find(name);
            let is_current = match &found {
                Ok(volume) => self.table.look(*volume, |slot| slot.under) == is_mapped(*volume),
                // The task of a mapping that the map holds is about to start.
                Err(_) => !self.is_in(&now, name),
            };
            is_current.then_some(found)
        });
        current.await.unwrap_or_else(|| Err(behind("stop the programs that still have its earlier device open")))
    }

    /// What `look` finds as soon as it finds something: it looks again whenever a volume or the map has changed. `None`: nothing by
    /// the deadline.
    async fn until<T>(&self, deadline: Instant, mut look: impl FnMut() -> Option<T>) -> Option<T> {
        let (mut volumes, mut map) = (self.table.changes(), self.host.link.map());
        loop {
            if let Some(found) = look() {
                return Some(found);
            }
            tokio::select! {
                Ok(()) = volumes.changed() => {}
                Ok(()) = map.changed() => {}
                () = tokio::time::sleep_until(deadline) => return None,
            }
        }
    }

    /// True if the map has a mapping of the volume to this client.
    fn is_in(&self, map: &ClusterMap, name: &str) -> bool {
        let mut own = map.mappings().filter(|mapping| mapping.sdc == self.sdc()).map(|mapping| mapping.volume);
        own.any(|volume| {
            volume_task::mapped(map, volume, self)
                .is_some_and(|(_, record)| record.name == name || volume.to_string() == name)
        })
    }

    pub(crate) async fn attach(self: &Arc<Self>, name: &str, revision: u64) -> LocalAnswer {
        let deadline = Instant::now() + ATTACH_TIMEOUT;
        let volume = match self.find_current(name, revision, deadline).await {
            Ok(volume) => volume,
            Err(refused) => return LocalAnswer::Refused(refused),
        };
        self.table.change(volume, |slot| {
            slot.wants_device = true;
            (slot.problem, slot.refusal) = (None, None);
            slot.asked.notify_one();
        });
        let look = || {
            let map = self.host.link.map().borrow().clone();
            self.table.look(volume, |slot| (self.local_volume(&map, volume, slot), slot.refusal, slot.is_leaving))
        };
        let attached = self.until(deadline, || {
            let Some((slot, refusal, is_leaving)) = look() else {
                return Some(self.find(name).err().map_or(LocalAnswer::Done, LocalAnswer::Refused));
            };
            if slot.device.is_some() && !is_leaving {
                return Some(LocalAnswer::Attached(slot));
            }
            // If waiting cannot help, refuse at once.
            if let Some(refusal) = refusal {
                return Some(LocalAnswer::Refused(LocalError {
                    code: match refusal {
                        Refusal::Passing => LocalErrorCode::Failed,
                        Refusal::Lasting => LocalErrorCode::NoMechanism,
                    },
                    message: format!("volume '{}' cannot be used on this host", slot.name),
                    remedy: slot.problem.unwrap_or_default(),
                }));
            }
            let Err(error @ AttachError::NoMechanism { .. }) = self.attacher() else { return None };
            Some(LocalAnswer::Refused(LocalError {
                code: LocalErrorCode::NoMechanism,
                message: error.to_string(),
                remedy: format!("or use {} directly", slot.nbd_uri),
            }))
        });
        attached.await.unwrap_or_else(|| {
            let slot = look().map(|(slot, ..)| slot);
            let name = slot.as_ref().map_or(name, |slot| slot.name.as_str());
            LocalAnswer::Refused(LocalError {
                code: LocalErrorCode::Failed,
                message: format!("volume '{name}' is not attached after {} s", ATTACH_TIMEOUT.as_secs()),
                remedy: slot
                    .as_ref()
                    .and_then(|slot| slot.problem.clone())
                    .unwrap_or_else(|| "see the data client's log".to_owned()),
            })
        })
    }

    /// As [`Self::find`], but a volume counts as not mapped only once no device of the previous run can be its own.
    async fn find_adopted(&self, name: &str) -> Result<VolumeId, LocalError> {
        let found = self.until(Instant::now() + ADOPTION_TIMEOUT, || {
            let is_starting = self.adopted.is_pending();
            Some(self.find(name)).filter(|found| found.is_ok() || !is_starting)
        });
        found.await.unwrap_or_else(|| {
            Err(LocalError {
                code: LocalErrorCode::Unavailable,
                message: format!("the data client is still starting, and volume '{name}' may still be attached"),
                remedy: "check its connection to the metadata managers, and try again".to_owned(),
            })
        })
    }

    async fn detach(self: &Arc<Self>, name: &str, force: bool) -> LocalAnswer {
        let volume = match self.find_adopted(name).await {
            Ok(volume) => volume,
            Err(refused) => return LocalAnswer::Refused(refused),
        };
        if self.shares.resign(volume).await {
            return LocalAnswer::Done;
        }
        // From here on its task makes no new one, and takes away what it is just making.
        let leave = |slot: &mut Slot| {
            slot.is_leaving = slot.device.is_some();
            if slot.export.is_some() {
                // It was about the device.
                slot.problem = None;
            }
            (slot.device.clone(), std::mem::take(&mut slot.wants_device))
        };
        let Some((Some(attached), wants_device)) = self.table.change(volume, leave) else { return LocalAnswer::Done };
        let detached = match self.attacher() {
            Ok(attacher) => attacher.take_away(&attached, force).await,
            Err(error) => Err(error),
        };
        let is_gone = matches!(detached, Ok(()) | Err(AttachError::NotAttached(_)));
        if !is_gone {
            self.table.change(volume, |slot| slot.wants_device |= wants_device);
        }
        self.has_left(volume, is_gone);
        match detached {
            Ok(()) | Err(AttachError::NotAttached(_)) => {
                if force {
                    self.fence(volume).await
                } else {
                    LocalAnswer::Done
                }
            }
            Err(error @ AttachError::Busy { .. }) => LocalAnswer::Refused(LocalError {
                code: LocalErrorCode::InUse,
                message: error.to_string(),
                remedy: "unmount it first".to_owned(),
            }),
            Err(error) => LocalAnswer::Refused(LocalError {
                code: LocalErrorCode::Failed,
                message: error.to_string(),
                remedy: "see the data client's log".to_owned(),
            }),
        }
    }

    /// Opens the volume under a new generation, which fences the one before: what the users of a device that was taken
    /// away had under way cannot land any more (I17).
    async fn fence(self: &Arc<Self>, volume: VolumeId) -> LocalAnswer {
        let deadline = Instant::now() + ATTACH_TIMEOUT;
        let before = self.table.change(volume, |slot| {
            slot.fence = true;
            slot.asked.notify_one();
            slot.export.clone()
        });
        let Some(Some(before)) = before else { return LocalAnswer::Done };
        let is_open_anew = |slot: &Slot| slot.export.as_ref().is_some_and(|now| !Arc::ptr_eq(now, &before));
        // A volume that is gone has no users.
        let fenced = self.until(deadline, || self.table.look(volume, is_open_anew).unwrap_or(true).then_some(()));
        match fenced.await {
            Some(()) => LocalAnswer::Done,
            None => LocalAnswer::Refused(LocalError {
                code: LocalErrorCode::Unavailable,
                message: "the device is detached, but its last writes may still be applied".to_owned(),
                remedy: "these writes are blocked once the metadata managers respond: see 'scli system show'"
                    .to_owned(),
            }),
        }
    }

    /// True once after a device was taken away by force.
    pub fn takes_fence(&self, volume: VolumeId) -> bool {
        self.table.change(volume, |slot| std::mem::take(&mut slot.fence)).unwrap_or_default()
    }

    /// Where the NBD socket is.
    pub fn nbd_socket(&self) -> PathBuf {
        self.config.nbd_socket.clone()
    }
}

fn failed(error: anyhow::Error) -> LocalAnswer {
    let remedy = "see 'sdc check'".to_owned();
    LocalAnswer::Refused(LocalError { code: LocalErrorCode::Failed, message: format!("{error:#}"), remedy })
}
