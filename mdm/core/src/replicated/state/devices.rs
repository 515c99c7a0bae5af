//! All devices, with an index that spares commands a pass over them.
//!
//! The index is not stored. A device never changes its server.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Deref;
use std::sync::OnceLock;

use mdm_api::ids::{DeviceId, ProcessIncarnation, SdsId, StoragePoolId};
use mdm_api::model::{Device, DeviceState};
use serde::{Deserialize, Serialize, Serializer};

/// What the frequent passes over all devices read of one. A list of these fits in the processor's cache, and the records do not.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Brief {
    pub(crate) id: DeviceId,
    pub(crate) sds: SdsId,
    pub(crate) pool: StoragePoolId,
    pub(crate) opened_by: Option<ProcessIncarnation>,
    pub(crate) size_bytes: u64,
    pub(crate) state: DeviceState,
    pub(crate) stalled: bool,
    pub(crate) is_slow: bool,
}

impl Brief {
    pub(crate) fn of(device: &Device) -> Self {
        let Device { id, sds, pool, opened_by, size_bytes, state, stalled, .. } = *device;
        Self { id, sds, pool, opened_by, size_bytes, state, stalled, is_slow: device.slow.is_set() }
    }
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(from = "BTreeMap<DeviceId, Device>")]
pub(crate) struct Devices {
    records: BTreeMap<DeviceId, Device>,
    by_server: BTreeSet<(SdsId, DeviceId)>,
    /// All that are suspect, and those that may have changed since [`Devices::suspects`] was last called.
    maybe_suspect: BTreeSet<DeviceId>,
    /// Made when they are needed, and dropped whenever a record may change.
    briefs: OnceLock<Vec<Brief>>,
}

impl Devices {
    /// Adds a device, or replaces its record.
    pub(crate) fn put(&mut self, device: Device) {
        self.remove(device.id);
        self.by_server.insert((device.sds, device.id));
        self.maybe_suspect.insert(device.id);
        self.records.insert(device.id, device);
    }

    pub(crate) fn remove(&mut self, id: DeviceId) -> Option<Device> {
        self.briefs.take();
        let device = self.records.remove(&id)?;
        self.by_server.remove(&(device.sds, id));
        self.maybe_suspect.remove(&id);
        Some(device)
    }

    pub(crate) fn get_mut(&mut self, id: &DeviceId) -> Option<&mut Device> {
        self.briefs.take();
        self.records.get_mut(id).inspect(|_| _ = self.maybe_suspect.insert(*id))
    }

    /// In order.
    pub(crate) fn briefs(&self) -> &[Brief] {
        self.briefs.get_or_init(|| self.records.values().map(Brief::of).collect())
    }

    /// Those of a server, in order.
    pub(crate) fn of(&self, sds: SdsId) -> impl Iterator<Item = &Device> {
        self.by_server.range((sds, DeviceId(0))..=(sds, DeviceId(u64::MAX))).map(|(_, id)| &self.records[id])
    }

    /// Those that are marked as suspect, in order.
    pub(crate) fn suspects(&mut self) -> Vec<DeviceId> {
        self.maybe_suspect.retain(|id| self.records[id].suspect);
        self.maybe_suspect.iter().copied().collect()
    }
}

impl Deref for Devices {
    type Target = BTreeMap<DeviceId, Device>;

    fn deref(&self) -> &Self::Target {
        &self.records
    }
}

impl PartialEq for Devices {
    fn eq(&self, other: &Self) -> bool {
        self.records == other.records && self.by_server == other.by_server
    }
}

impl From<BTreeMap<DeviceId, Device>> for Devices {
    fn from(records: BTreeMap<DeviceId, Device>) -> Self {
        let by_server = records.values().map(|device| (device.sds, device.id)).collect();
        Self { by_server, maybe_suspect: records.keys().copied().collect(), records, briefs: OnceLock::new() }
    }
}

impl Serialize for Devices {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.records.serialize(serializer)
    }
}
