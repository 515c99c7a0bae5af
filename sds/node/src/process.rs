//! This process in its system: the time, its registration, and the cluster map that it follows. All other parts read it.

use std::collections::{BTreeMap, BTreeSet};

use mdm_api::address::AddressRole;
use mdm_api::config::PgConfig;
use mdm_api::epoch::{Nanos, Revision, Term};
use mdm_api::ids::{DeviceId, PgId, ProcessIncarnation, SdsId};
use mdm_api::map::{ClusterMap, MapDelta, MapKey, MapObject, OutOfStep};
use mdm_api::model::{DeviceState, StoragePool};
use mdm_api::timing::Timing;
use sds_api::id_table::IdTable;

use crate::event::Settings;
use crate::limits::WorkLimits;

/// Where the process is in its life.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    /// Devices are being opened.
    Opening,
    /// The registration is asked for.
    Registering,
    /// It has an incarnation, which counts from that revision on.
    Registered { incarnation: ProcessIncarnation, revision: Revision },
}

pub(crate) struct Process {
    settings: Settings,
    limits: WorkLimits,
    now: Nanos,
    stage: Stage,
    /// Its replicas may act.
    has_begun: bool,
    /// [`crate::Event::Drain`] has come.
    is_stopping: bool,
    /// What the clock that dates tickets showed, and when that came.
    manager_time: Option<(u64, Nanos)>,
    map: ClusterMap,
    /// The servers of the devices that were looked up since the map last changed.
    device_servers: IdTable<SdsId>,
    /// The groups of the map that name a device of this server, each with the last revision in which it did not.
    own_groups: BTreeMap<PgId, Revision>,
    /// The groups with shard sets of which this server has a copy or shards.
    coded_groups: BTreeSet<PgId>,
    /// What the map last said of rehearsed failures.
    rehearsal: Option<u64>,
}

impl Process {
    pub(crate) fn new(settings: Settings) -> Self {
        Self {
            settings,
            limits: WorkLimits::default(),
            now: Nanos(0),
            stage: Stage::Opening,
            has_begun: false,
            is_stopping: false,
            manager_time: None,
            map: ClusterMap::default(),
            device_servers: IdTable::default(),
            own_groups: BTreeMap::new(),
            coded_groups: BTreeSet::new(),
            rehearsal: None,
        }
    }

    pub(crate) fn settings(&self) -> &Settings {
        &self.settings
    }

    pub(crate) fn sds(&self) -> SdsId {
        self.settings.sds
    }

    pub(crate) fn timing(&self) -> Timing {
        self.settings.timing
    }

    pub(crate) fn limits(&self) -> WorkLimits {
        self.limits
    }

    pub(crate) fn set_limits(&mut self, limits: WorkLimits) {
        self.limits = limits;
    }

    /// The time of the last step.
    pub(crate) fn now(&self) -> Nanos {
        self.now
    }

    pub(crate) fn advance_to(&mut self, now: Nanos) {
        self.now = self.now.max(now);
    }

    /// What the clock of the leading manager shows, in seconds since 1970.
    pub(crate) fn manager_time_s(&self) -> Option<u64> {
        self.manager_time.map(|(wall_s, at)| wall_s + self.now.ms_since(at) / 1000)
    }

    pub(crate) fn set_manager_time(&mut self, wall_s: u64) {
        self.manager_time = Some((wall_s, self.now));
    }

    /// False if the registration was asked for before.
    pub(crate) fn begin_to_register(&mut self) -> bool {
        let is_first = self.stage == Stage::Opening;
        if is_first {
            self.stage = Stage::Registering;
        }
        is_first
    }

    pub(crate) fn registered(&mut self, incarnation: ProcessIncarnation, revision: Revision) {
        self.stage = Stage::Registered { incarnation, revision };
    }

    /// This process, once it has registered.
    pub(crate) fn incarnation(&self) -> Option<ProcessIncarnation> {
        match self.stage {
            Stage::Registered { incarnation, .. } => Some(incarnation),
            Stage::Opening | Stage::Registering => None,
        }
    }

    /// True once this process has registered and holds a map that knows of it.
    pub(crate) fn is_current(&self) -> bool {
        matches!(self.stage, Stage::Registered { revision, .. } if self.map.revision() >= revision)
    }

    /// Replicas may act from here on.
    pub(crate) fn begin(&mut self) {
        self.has_begun = true;
        // What an earlier process was told is over.
        self.must_rehearse();
    }

    pub(crate) fn has_begun(&self) -> bool {
        self.has_begun
    }

    pub(crate) fn is_in_service(&self) -> bool {
        self.has_begun && self.is_current()
    }

    pub(crate) fn begin_to_stop(&mut self) {
        self.is_stopping = true;
    }

    pub(crate) fn is_stopping(&self) -> bool {
        self.is_stopping
    }

    /// Why it must end, if another process has registered as this server, or the server is no longer part of the system.
    pub(crate) fn why_superseded(&self) -> Option<&'static str> {
        match self.map.sds(self.sds()) {
            _ if !self.is_current() => None,
            Some(record) if record.incarnation == self.incarnation() => None,
            Some(_) => {
                Some("another process has registered as this server: check that its data directory was not copied")
            }
            None => Some("this server is no longer part of the system"),
        }
    }

    /// True if an operator has asked it to rehearse a failure since the last call.
    pub(crate) fn must_rehearse(&mut self) -> bool {
        let requested = self.map.sds(self.sds()).and_then(|own| own.rehearsal_s);
        std::mem::replace(&mut self.rehearsal, requested) != requested && requested.is_some()
    }

    pub(crate) fn map(&self) -> &ClusterMap {
        &self.map
    }

    /// False if the map has the delta already.
    pub(crate) fn apply(&mut self, delta: &MapDelta) -> Result<bool, OutOfStep> {
        self.device_servers = IdTable::default();
        if !self.map.apply(delta)? {
            return Ok(false);
        }
        if delta.from == Revision(0) {
            self.own_groups.clear();
            self.coded_groups.clear();
        }
        for key in delta.changed.iter().map(MapObject::key).chain(delta.removed.iter().copied()) {
            let MapKey::Pg(pg) = key else { continue };
            let config = self.map.pg(pg);
            let has_copy = config.is_some_and(|config| config.holders().any(|device| self.is_own(device)));
            let is_coded = config
                .filter(|config| !config.extra.rows.is_empty())
                .is_some_and(|config| has_copy || config.shard_devices().any(|device| self.is_own(device)));
            if has_copy {
                self.own_groups.entry(pg).or_insert(delta.from);
            } else {
                self.own_groups.remove(&pg);
            }
            _ = if is_coded { self.coded_groups.insert(pg) } else { self.coded_groups.remove(&pg) };
        }
        Ok(true)
    }

    /// True if the managers take several changes of groups in one command.
    pub(crate) fn may_batch(&self) -> bool {
        matches!(self.map.object(MapKey::System), Some(MapObject::System(system)) if system.takes_batches)
    }

    /// True if the map says that the device is one of this server's.
    pub(crate) fn is_own(&self, device: DeviceId) -> bool {
        self.map.device(device).is_some_and(|own| own.sds == self.sds())
    }

    pub(crate) fn is_adding(&self, device: DeviceId) -> bool {
        self.map.device(device).is_some_and(|record| record.state == DeviceState::Adding)
    }

    pub(crate) fn pool_of(&self, device: DeviceId) -> Option<&StoragePool> {
        self.map.storage_pool(self.map.device(device)?.pool)
    }

    pub(crate) fn own_groups(&self) -> &BTreeMap<PgId, Revision> {
        &self.own_groups
    }

    pub(crate) fn coded_groups(&self) -> &BTreeSet<PgId> {
        &self.coded_groups
    }

    /// The server that has a device, by the map.
    #[inline(always)]
    pub(crate) fn server_of(&mut self, device: DeviceId) -> Option<SdsId> {
        // Ids count up in their upper half.
        let key = device.0 ^ device.0 >> 32;
        self.device_servers.get(key).copied().or_else(|| {
            let server = self.map.device(device)?.sds;
            self.device_servers.insert(key, server);
            Some(server)
        })
    }

    /// The configurations of the groups that name a device of this server.
    pub(crate) fn own_configs(&self) -> impl Iterator<Item = &PgConfig> {
        self.own_groups.keys().filter_map(|pg| self.map.pg(*pg))
    }

    /// A server with the addresses at which other servers reach it.
    pub(crate) fn with_addresses(&self, server: SdsId) -> Option<(SdsId, Vec<String>)> {
        Some((server, self.map.sds(server)?.addresses_for(AddressRole::Servers).cloned().collect()))
    }

    /// The groups whose appointed primary is in this process, whether it serves already or not.
    pub(crate) fn led_groups(&self) -> Vec<(PgId, DeviceId, Term)> {
        let me = self.incarnation();
        self.own_configs()
            .filter(|config| Some(config.primary_incarnation) == me)
            .filter_map(|config| {
                Some((config.pg, config.primary.filter(|primary| self.is_own(*primary))?, config.term))
            })
            .collect()
    }

    /// The servers that have the shards of this one's copies, or the copies of its shards.
    pub(crate) fn coding_servers(&self) -> BTreeSet<SdsId> {
        let server = |device: DeviceId| self.map.device(device).map(|device| device.sds);
        let is_own = |device: DeviceId| self.is_own(device);
        let mut devices = BTreeSet::new();
        for config in self.coded_groups.iter().filter_map(|pg| self.map.pg(*pg)) {
            if config.holders().any(is_own) {
                devices.extend(config.shard_devices());
            }
            if config.shard_devices().any(is_own) {
                devices.extend(config.holders());
            }
        }
        devices.into_iter().filter_map(server).filter(|server| *server != self.settings.sds).collect()
    }

    /// The number of fault units that these devices are in.
    pub(crate) fn spread(&self, devices: &[DeviceId]) -> usize {
        let unit = |device: &DeviceId| {
            let sds = self.map.sds(self.map.device(*device)?.sds)?;
            Some(sds.fault_set.ok_or(sds.id))
        };
        devices.iter().filter_map(unit).collect::<BTreeSet<_>>().len()
    }
}
