//! The facts about one volume: in the system, at this host's data client, and in the mount table.
//!
//! Facts are gathered together and discarded once acted on. Facts of an earlier round are used only for display, never for decisions.

use mdm_api::command::SystemView;
use mdm_api::ids::{SdcId, VolumeId};
use mdm_api::model::{AccessMode, Limits, Mapping, Volume};
use mdm_api::share::Share;
use sdc_api::share::mount_name;
pub use sdc_filesystem::device::{Device, DeviceNumber};

use super::labels::{MakeState, Owner, Spec};
use super::replay::Replays;

/// Another host that has the volume mapped.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Holder {
    pub sdc: SdcId,
    /// Its name, or its id.
    pub name: String,
    /// What it may do.
    pub access: AccessMode,
    /// For how long the system has not heard of it.
    pub silent_ms: u64,
    /// It is being unmapped.
    pub is_going: bool,
}

/// This host's mapping.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OwnMapping {
    /// What it allows.
    pub access: AccessMode,
    pub limits: Limits,
    /// It is being taken away.
    pub is_going: bool,
    /// The map's revision that a client must have to know of it.
    pub revision: u64,
}

/// The volume as the system has it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InSystem {
    pub volume: VolumeId,
    pub size_bytes: u64,
    /// What it is to be.
    pub spec: Spec,
    /// This host's mapping.
    pub own_mapping: Option<OwnMapping>,
    /// The mappings of others.
    pub holders: Vec<Holder>,
    /// The hosts that replay its journal. Their mappings appear as read-only above.
    pub replays: Replays,
}

impl Facts {
    /// True if this host has no mapping of the volume any more. What could not be asked is not gone.
    pub fn is_unmapped(&self) -> bool {
        match &self.system {
            Ok(None) => true,
            Ok(Some(system)) => system.own_mapping.is_none_or(|own_mapping| own_mapping.is_going),
            Err(_) => false,
        }
    }

    /// True if what is mounted belongs to no mapping of this host any more.
    pub fn is_lost(&self) -> bool {
        let Some(number) = self.mounted else { return false };
        self.is_unmapped() || matches!(&self.device, Ok(Some(device)) if device.number != number)
    }

    /// True if a container has the volume, and not merely what a mapping that was taken away has left it.
    pub fn is_in_container(&self) -> bool {
        self.used == Use::Container && !self.is_unmapped() && !self.is_lost()
    }
}

impl InSystem {
    /// Finds a volume by Docker's name.
    pub fn find(view: &SystemView, name: &str, own: SdcId) -> Option<Self> {
        Owner::Docker.find(view, name).map(|volume| Self::of(view, volume, own, Owner::Docker))
    }

    /// A volume as the host `own` has it.
    pub fn of(view: &SystemView, volume: &Volume, own: SdcId, owner: Owner) -> Self {
        let of_volume = || view.mappings.iter().filter(|mapping| mapping.volume == volume.id);
        let replays = Replays::of(view, volume, own);
        let own_mapping = of_volume().find(|mapping| mapping.sdc == own).map(|mapping| OwnMapping {
            access: if replays.is_announced { AccessMode::ReadOnly } else { mapping.access },
            limits: mapping.limits,
            is_going: mapping.revoked,
            revision: mapping.fence_revision.0.max(mapping.mapped.0),
        });
        let holders =
            of_volume().filter(|mapping| mapping.sdc != own).map(|mapping| holder(view, mapping, &replays)).collect();
        let mut spec = Spec::for_owner(owner, &volume.labels);
        // Nobody gets more of it than its limit allows.
        spec.read_only |= volume.is_read_only();
        // A changed label waits until the volume is no longer in use. With CSI, the controller decides.
        spec.is_share = volume.share().is_some() || (spec.is_share && own_mapping.is_none() && owner == Owner::Docker);
        let system = Self { volume: volume.id, size_bytes: volume.size_bytes, spec, own_mapping, holders, replays };
        if system.spec.is_share { system.for_share_user(volume.share(), own) } else { system }
    }

    /// To be a user stands for the mapping. The file system is the owner's business, and users get only its data.
    fn for_share_user(mut self, share: Option<&Share>, own: SdcId) -> Self {
        self.spec.state = MakeState::Given;
        if let Some(share) = share {
            self.holders.clear();
            self.own_mapping = share.users.get(&own).map(|user| OwnMapping {
                access: user.access(),
                limits: share.limits,
                is_going: user.is_leaving,
                revision: user.since.0,
            });
        }
        self
    }

    /// False for what an earlier use has left: a device of the other kind, or the mount of a removed user.
    pub fn may_have(&self, device: &Device) -> bool {
        let is_own_mount = |own: OwnMapping| device.path.ends_with(&mount_name(self.volume, own.revision));
        if self.spec.is_share { self.own_mapping.is_some_and(is_own_mount) } else { !device.is_share() }
    }
}

fn holder(view: &SystemView, mapping: &Mapping, replays: &Replays) -> Holder {
    let client = view.sdcs.iter().find(|client| client.sdc.id == mapping.sdc);
    Holder {
        sdc: mapping.sdc,
        name: client.and_then(|client| client.sdc.name.clone()).unwrap_or_else(|| mapping.sdc.to_string()),
        access: if replays.others.contains(&mapping.sdc) { AccessMode::ReadOnly } else { mapping.access },
        silent_ms: client.map_or(u64::MAX, |client| client.silent_ms),
        is_going: mapping.revoked,
    }
}

/// Who has a volume's device mounted on this host, in any mount namespace, beside the plugin.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Use {
    #[default]
    Nobody,
    /// A mount namespace that copied the plugin's own mount.
    Copy,
    Container,
}

/// All of it. What could not be asked is an error in words.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Facts {
    /// In the system; `None`: there is no such volume.
    pub system: Result<Option<InSystem>, String>,
    /// The block device that the data client has made of it.
    pub device: Result<Option<Device>, String>,
    /// What is mounted at its mount point.
    pub mounted: Option<DeviceNumber>,
    /// Who else has that device, or the one that the data client made, mounted.
    pub used: Use,
}
