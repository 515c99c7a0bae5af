//! What a goal decides by, and how it finds its volumes there.

use std::collections::BTreeSet;
use std::fmt;

use mdm_api::command::{ObjectRef, StoragePoolView, SystemView};
use mdm_api::control::LOG_RULES;
use mdm_api::footprint::Use;
use mdm_api::ids::{SdcId, VolumeId};
use mdm_api::limits::VOLUME_GRANULE_BYTES;
use mdm_api::model::{KEY_LABEL, Mapping, Volume};
use mdm_api::roles::{self, Actor, Attempt, VolumeRole};

use crate::cluster::Cluster;
use crate::names::{Name, Prefix};

/// The header of an encrypted volume. No size that Proxmox sees includes it.
pub(crate) const KEY_HEADER_BYTES: u64 = VOLUME_GRANULE_BYTES;

/// A section of Proxmox's `storage.cfg`.
#[derive(Clone, Debug)]
pub struct Storage {
    /// The name or id of the pool for new volumes.
    pub pool: String,
    pub prefix: Prefix,
    /// The key that encrypts new volumes.
    pub key: Option<String>,
    /// Disks stay attached on the node that has their guest.
    pub keeps_attached: bool,
}

impl Storage {
    /// True if `ashlar-keep-attached` applies to this volume.
    pub fn keeps(&self, name: &Name) -> bool {
        self.keeps_attached && !name.is_scratch()
    }
}

/// A volume that is attached on this node.
#[derive(Clone, Debug)]
pub struct Device {
    pub volume: VolumeId,
    /// The volume's name, if the link with that name leads to the device.
    pub link: Option<String>,
    /// The size that the kernel reports.
    pub size_bytes: u64,
}

/// Which volume a call means.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Target {
    Disk(Name),
    Snapshot(Name, String),
    /// Any volume, by its name in Ashlar.
    Volume(String),
}

impl Target {
    pub fn new(name: Name, snapshot: Option<String>) -> Self {
        match snapshot {
            Some(snapshot) => Self::Snapshot(name, snapshot),
            None => Self::Disk(name),
        }
    }
}

impl fmt::Display for Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Disk(name) => write!(f, "volume '{name}'"),
            Self::Snapshot(name, snapshot) => write!(f, "snapshot '{snapshot}' of volume '{name}'"),
            Self::Volume(name) => write!(f, "volume '{name}'"),
        }
    }
}

/// The state of the system, the cluster and this node.
#[derive(Clone, Copy)]
pub struct Facts<'a> {
    pub view: &'a SystemView,
    pub storage: &'a Storage,
    pub cluster: &'a Cluster,
    /// This node's data client.
    pub sdc: SdcId,
    pub devices: &'a [Device],
    /// The volumes whose locks this call had before the other facts were read.
    pub locked: &'a BTreeSet<VolumeId>,
    /// Seconds since 1970.
    pub now_s: u64,
}

impl<'a> Facts<'a> {
    pub(crate) fn volumes(&self) -> impl Iterator<Item = &'a Volume> + use<'a> {
        self.view.volumes.iter().filter(|volume| !volume.is_removed())
    }

    pub(crate) fn named(&self, name: &str) -> Option<&'a Volume> {
        self.volumes().find(|volume| volume.name == name)
    }

    /// Proxmox's name of a volume, if it is a disk of this storage. An operator's snapshot has a name like a disk's,
    /// and Proxmox destroys the disks that no guest refers to.
    pub(crate) fn disk_name(&self, volume: &Volume) -> Option<Name> {
        let name = self.storage.prefix.name_of(volume)?;
        let is_no_disk = |role: &VolumeRole<'_>| {
            matches!(role, VolumeRole::Snapshot | VolumeRole::Temporary { .. } | VolumeRole::Leftover(_))
        };
        (!roles::roles(self.view, volume, self.now_s).iter().any(is_no_disk)).then_some(name)
    }

    pub(crate) fn disks(&self) -> impl Iterator<Item = (Name, &'a Volume)> {
        self.volumes().filter_map(|volume| Some((self.disk_name(volume)?, volume)))
    }

    pub(crate) fn find_disk(&self, name: &Name) -> Option<&'a Volume> {
        self.named(&self.storage.prefix.volume(name)).filter(|volume| self.disk_name(volume).is_some())
    }

    pub(crate) fn find(&self, target: &Target) -> Option<&'a Volume> {
        match target {
            Target::Disk(name) => self.find_disk(name),
            Target::Snapshot(name, snapshot) => {
                let disk = self.find_disk(name)?.id;
                let found = self.named(&self.storage.prefix.snapshot(disk, snapshot))?;
                found.snapshot_origin().is_some_and(|origin| origin.volume == disk).then_some(found)
            }
            Target::Volume(name) => self.named(name),
        }
    }

    pub(crate) fn get(&self, target: &Target) -> Result<&'a Volume, String> {
        self.find(target).ok_or_else(|| format!("{target} does not exist"))
    }

    pub(crate) fn disk(&self, name: &Name) -> Result<&'a Volume, String> {
        self.get(&Target::Disk(name.clone()))
    }

    /// True if any volume that the account sees has this name.
    pub(crate) fn is_taken(&self, name: &Name) -> bool {
        self.named(&self.storage.prefix.volume(name)).is_some()
    }

    /// The first `vm-ID-disk-N` that is free, also as the name of a template's disk.
    pub(crate) fn free_name(&self, guest: u32) -> Name {
        let mut number = 0;
        loop {
            let name = Name::disk(guest, number);
            if !self.is_taken(&name) && !self.is_taken(&name.as_template()) {
                return name;
            }
            number += 1;
        }
    }

    pub(crate) fn pool(&self) -> Result<&'a StoragePoolView, String> {
        let wanted = &self.storage.pool;
        let pools = self.view.storage_pools.iter();
        let mut found = pools.filter(|own| own.pool.name == *wanted || own.pool.id.to_string() == *wanted);
        match (found.next(), found.next()) {
            (Some(pool), None) => Ok(pool),
            (None, _) => Err(format!("storage pool '{wanted}' does not exist: see `scli storage-pool list`")),
            (Some(_), Some(_)) => Err(format!("several storage pools are called '{wanted}': set ashlar-pool to an id")),
        }
    }

    pub(crate) fn mappings(&self, volume: VolumeId) -> impl Iterator<Item = &'a Mapping> + use<'a> {
        self.view.mappings.iter().filter(move |mapping| mapping.volume == volume)
    }

    /// The mapping to this node, unless it belongs to a job.
    pub(crate) fn own_mapping(&self, volume: VolumeId) -> Option<&'a Mapping> {
        self.mappings(volume).find(|mapping| mapping.sdc == self.sdc && mapping.job.is_none())
    }

    pub(crate) fn device(&self, volume: VolumeId) -> Option<&'a Device> {
        self.devices.iter().find(|device| device.volume == volume)
    }

    /// The bytes that a volume has written, as last reported.
    pub(crate) fn used_bytes(&self, volume: &Volume) -> u64 {
        let known = self.view.volume_use.iter().find(|used| used.volume == volume.id);
        known.map_or(0, |used| used.data_bytes(usable_bytes(volume)))
    }

    /// Refuses what a role of the volume refuses, in the managers' words.
    pub(crate) fn check(&self, volume: &Volume, usage: Use) -> Result<(), String> {
        let mut attempt = Attempt::new(Actor::User, usage, LOG_RULES);
        attempt.is_of_project = self.view.scope.is_some();
        roles::check(roles::roles(self.view, volume, self.now_s), volume, attempt).map_err(|error| error.to_string())
    }
}

/// The size of a volume's device.
pub(crate) fn usable_bytes(volume: &Volume) -> u64 {
    volume.size_bytes.saturating_sub(if volume.labels.contains_key(KEY_LABEL) { KEY_HEADER_BYTES } else { 0 })
}

/// The size of a volume whose device has at least this size. The move of a running disk fails if it has more than it must.
pub(crate) fn volume_bytes(usable_bytes: u64, is_encrypted: bool) -> Result<u64, String> {
    let rounded = usable_bytes.max(1).checked_next_multiple_of(VOLUME_GRANULE_BYTES);
    let size = rounded.and_then(|size| size.checked_add(if is_encrypted { KEY_HEADER_BYTES } else { 0 }));
    size.ok_or_else(|| format!("{usable_bytes} bytes are too many for a volume"))
}

pub(crate) fn reference(id: impl fmt::Display) -> ObjectRef {
    ObjectRef(id.to_string())
}
