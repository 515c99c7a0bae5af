//! NVMe targets, hosts and namespaces: their part of the state.

#[cfg(test)]
mod access_tests;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use mdm_api::command::ObjectRef;
use mdm_api::error::{CommandError, ErrorCode};
use mdm_api::ids::{SdcId, SdtId, VolumeId};
use mdm_api::map::{MapKey, MapObject};
use mdm_api::model::{Mapping, Sdc, SdcKind};
use mdm_api::nvme::{HostSecrets, Namespace, Target};
use serde::{Deserialize, Serialize};

use crate::State;
use crate::replicated::names::client_name;

/// A rescue skips this many namespace ids, which the lost managers may have given.
const NSIDS_SKIPPED: u32 = 64;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct NvmeState {
    pub(crate) targets: BTreeMap<SdtId, Target>,
    pub(crate) namespaces: BTreeMap<VolumeId, Namespace>,
    pub(crate) secrets: BTreeMap<SdcId, HostSecrets>,
    /// Namespace ids up to this one are given only if no higher one is free.
    pub(crate) nsid_floor: u32,
}

impl NvmeState {
    pub(crate) fn is_unset(&self) -> bool {
        *self == Self::default()
    }

    pub(crate) fn object(&self, key: MapKey) -> Option<MapObject> {
        match key {
            MapKey::Sdt(id) => self.targets.get(&id).cloned().map(MapObject::Sdt),
            MapKey::Namespace(id) => self.namespaces.get(&id).cloned().map(MapObject::Namespace),
            MapKey::HostSecrets(id) => self.secrets.get(&id).cloned().map(MapObject::HostSecrets),
            _ => None,
        }
    }

    pub(crate) fn keys(&self) -> impl Iterator<Item = MapKey> {
        let namespaces = self.namespaces.keys().copied().map(MapKey::Namespace);
        let secrets = self.secrets.keys().copied().map(MapKey::HostSecrets);
        self.targets.keys().copied().map(MapKey::Sdt).chain(namespaces).chain(secrets)
    }

    /// I32 after a rescue.
    pub(crate) fn skip_lost_nsids(&mut self) {
        if !self.targets.is_empty() {
            self.nsid_floor =
                self.namespaces.values().map(|one| one.nsid).fold(self.nsid_floor, u32::max) + NSIDS_SKIPPED;
        }
    }
}

impl State {
    /// The NVMe targets.
    pub fn targets(&self) -> &BTreeMap<SdtId, Target> {
        &self.nvme.targets
    }

    /// The target that was added under this name.
    pub fn target_by_name(&self, name: &str) -> Option<&Target> {
        self.nvme.targets.values().find(|target| target.name == name)
    }

    /// True if the client is an NVMe host.
    pub fn is_nvme_host(&self, sdc: SdcId) -> bool {
        self.sdcs.get(&sdc).is_some_and(|sdc| sdc.kind() == SdcKind::NvmeHost)
    }

    /// How a refusal names a client.
    pub(crate) fn client_title(&self, id: SdcId) -> String {
        match self.sdcs.get(&id) {
            Some(host) if host.kind() == SdcKind::NvmeHost => format!("NVMe host '{}'", client_name(host)),
            Some(sdc) => format!("SDC {}", client_name(sdc)),
            None => format!("SDC {id}"),
        }
    }

    /// The target that has opened a host's mapping last.
    pub fn holder(&self, volume: VolumeId, host: SdcId) -> Option<SdtId> {
        self.nvme.namespaces.get(&volume)?.holders.get(&host).copied()
    }

    /// The host for which a target has opened the volume with this opener, unless it was opened again since.
    pub fn host_of_opening(&self, sdt: SdtId, volume: VolumeId, opener: u64) -> Option<SdcId> {
        let is_meant =
            |mapping: &&Mapping| mapping.opened_by == opener && self.holder(volume, mapping.sdc) == Some(sdt);
        self.mappings_of(volume).find(is_meant).map(|mapping| mapping.sdc)
    }

    /// The NVMe hosts to which a volume is mapped.
    pub(crate) fn nvme_hosts_of(&self, volume: VolumeId) -> impl Iterator<Item = &Sdc> {
        self.mappings_of(volume)
            .filter_map(|mapping| self.sdcs.get(&mapping.sdc))
            .filter(|sdc| sdc.kind() == SdcKind::NvmeHost)
    }

    /// The mappings of NVMe hosts that are not being taken away.
    pub(crate) fn nvme_mappings(&self) -> impl Iterator<Item = &Mapping> {
        let all = self.nvme.namespaces.keys().flat_map(|volume| self.mappings_of(*volume));
        all.filter(|mapping| !mapping.revoked && self.is_nvme_host(mapping.sdc))
    }

    /// The mappings that hosts have used, each with its holder.
    pub(crate) fn held_mappings(&self) -> impl Iterator<Item = (VolumeId, SdcId, SdtId)> {
        let all = self.nvme.namespaces.values();
        all.flat_map(|one| one.holders.iter().map(|(host, holder)| (one.volume, *host, *holder)))
    }

    pub(crate) fn find_target(&self, reference: &ObjectRef) -> Result<&Target, CommandError> {
        let by_id = reference.0.parse().ok().and_then(|id| self.nvme.targets.get(&id));
        by_id.or_else(|| self.target_by_name(&reference.0)).ok_or_else(|| {
            let message = format!("Could not find the NVMe target '{}'", reference.0);
            CommandError::new(ErrorCode::NotFound, message, "`scli sdt list` shows all, and `scli sdt add` adds one")
        })
    }

    pub(crate) fn find_nvme_host(&self, reference: &ObjectRef) -> Result<&Sdc, CommandError> {
        self.find_sdc(reference).ok().filter(|sdc| sdc.kind() == SdcKind::NvmeHost).ok_or_else(|| {
            let message = format!("Could not find the NVMe host '{}'", reference.0);
            CommandError::new(ErrorCode::SdcNotFound, message, "`scli nvme-host list` shows all")
        })
    }
}
