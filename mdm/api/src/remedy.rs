//! What an operator can do about a problem. Texts, buttons and JSON are made from these values.

use serde::{Deserialize, Serialize};

use crate::command::{AdminCommand, ObjectRef};
use crate::control::PeerRole;
use crate::ids::{DeviceId, MdmId, SdsId, SdtId, StoragePoolId, VtreeId, ZoneId};
use crate::model::RebuildSpeed;
use crate::nvme::{NvmeCommand, TargetChange};
use crate::recovery::RecoveryCommand;
use crate::zone::ZoneCommand;

/// One step. Of several that could help, the least in this order is advised first, so those that lose data come last.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(tag = "action", rename_all = "snake_case")]
#[allow(missing_docs)] // fields are named by their meaning
pub enum Remedy {
    /// Bring back a zone of which no data server is connected.
    StartZone { zone: ZoneId },
    /// Start a daemon. The managers cannot tell a stopped daemon from one that nobody reaches.
    Start { daemon: PeerRole },
    /// Join a daemon again whose certificate was revoked.
    Rejoin { daemon: PeerRole },
    /// Repair the network between two daemons that both run.
    FixLink { from: PeerRole, to: PeerRole },
    /// Repair the network between the data servers of two zones.
    FixZoneLink { from: ZoneId, to: ZoneId },
    /// Find out why a data server loses its connections again and again.
    FixFlapping { sds: SdsId },
    /// Make the disk of a manager respond again.
    RepairManagerDisk { mdm: MdmId },
    /// Free space in the file system that holds a device.
    FreeFileSystem { device: DeviceId },
    /// Make a disk work again whose data is needed.
    RepairDisk { device: DeviceId },
    /// `scli sds maintenance --end`.
    EndMaintenance { sds: SdsId },
    /// `scli zone maintenance --end`.
    EndZoneMaintenance { zone: ZoneId },
    /// `scli sdt maintenance --end`.
    EndTargetMaintenance { sdt: SdtId },
    /// `scli storage-pool set --rebuild gentle`.
    ResumeRebuild { pool: StoragePoolId },
    /// `scli device keep`.
    CancelReplacement { device: DeviceId },
    /// Put in a new disk, and run `scli device replace`.
    ReplaceDisk { device: DeviceId },
    /// `scli device clear-error`.
    ClearError { device: DeviceId },
    /// Find out why a data server answers slowly.
    CheckServer { sds: SdsId },
    /// Add devices of this total size, or delete data.
    AddSpace { pool: StoragePoolId, bytes: u64 },
    /// Add a device on a server that has no working one in the pool.
    AddServer { pool: StoragePoolId },
    /// The system resolves the problem automatically.
    Wait { until: Condition },
    /// `scli system acknowledge-rescue`.
    AcknowledgeRescue,
    /// `scli storage-pool resume`.
    ResumePool { pool: StoragePoolId },
    /// Write lost data again.
    RestoreBackup,
    /// `scli device accept-loss`.
    AcceptLoss { device: DeviceId },
    /// `scli device drop-kept-copies`.
    DropKeptCopies { device: DeviceId },
    /// `scli system free-orphan`.
    FreeOrphan { vtree: VtreeId },
    /// Only the text of the alert says what to do. Remedies of later releases are read as this.
    #[serde(other)]
    Manual,
}

/// What the system reaches without an operator.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Condition {
    /// Other copies have taken over.
    FailedOver,
    /// A device is in use.
    DeviceInUse,
    /// The missing copies are made.
    Copied,
    /// Data has moved to the devices that have space.
    Rebalanced,
    /// It is known whether a device is still slow.
    Measured,
    /// A data server has stayed connected for long enough.
    Steady,
    /// The leading manager has a report of each device.
    Reported,
    /// A disk that needed repairs has been read completely.
    Scrubbed,
    /// Removed volumes and snapshots have freed their space.
    Deleted,
    /// A condition of a later release.
    #[serde(other)]
    Other,
}

impl Remedy {
    /// The command that carries it out, if nothing else is needed.
    pub fn command(self) -> Option<AdminCommand> {
        let id = |id: &dyn ToString| ObjectRef(id.to_string());
        Some(match self {
            Self::EndMaintenance { sds } => AdminCommand::EndMaintenance { sds: id(&sds) },
            Self::EndZoneMaintenance { zone } => AdminCommand::Zone(ZoneCommand::EndMaintenance { zone: id(&zone) }),
            Self::EndTargetMaintenance { sdt } => {
                AdminCommand::Nvme(NvmeCommand::ChangeTarget { sdt: id(&sdt), change: TargetChange::EndMaintenance })
            }
            Self::ResumeRebuild { pool } => {
                let rebuild = Some(RebuildSpeed::Gentle);
                AdminCommand::SetStoragePool { storage_pool: id(&pool), copies: 0, min_isr: 0, rebuild }
            }
            Self::CancelReplacement { device } => AdminCommand::KeepDevice { device: id(&device) },
            Self::ClearError { device } => AdminCommand::ClearDeviceError { device: id(&device) },
            Self::AcceptLoss { device } => AdminCommand::AcceptLoss { device: id(&device), newer: Vec::new() },
            Self::AcknowledgeRescue => AdminCommand::Recovery(RecoveryCommand::AcknowledgeRescue),
            Self::ResumePool { pool } => {
                AdminCommand::Recovery(RecoveryCommand::ResumePool { storage_pool: id(&pool) })
            }
            Self::DropKeptCopies { device } => {
                AdminCommand::Recovery(RecoveryCommand::DropKeptCopies { device: id(&device) })
            }
            Self::FreeOrphan { vtree } => AdminCommand::Recovery(RecoveryCommand::FreeOrphan { tree: id(&vtree) }),
            _ => return None,
        })
    }

    /// The name of its kind, and the noun of `scli` and the id of each object that it names.
    pub fn parts(self) -> (&'static str, Vec<(&'static str, u64)>) {
        let of_daemons = |daemons: &[PeerRole]| {
            let one = |daemon: &PeerRole| match daemon {
                PeerRole::Mdm(id) => Some(("mdm", id.0)),
                PeerRole::Sds(id) => Some(("sds", id.0)),
                PeerRole::Sdc(id) => Some(("sdc", id.0)),
                PeerRole::Sdt(id) => Some(("sdt", id.0)),
                PeerRole::Tool | PeerRole::Joiner => None,
            };
            daemons.iter().filter_map(one).collect()
        };
        match self {
            Self::Start { daemon } => ("start", of_daemons(&[daemon])),
            Self::StartZone { zone } => ("start", vec![("zone", zone.0)]),
            Self::FixZoneLink { from, to } => ("fix_link", vec![("zone", from.0), ("zone", to.0)]),
            Self::EndZoneMaintenance { zone } => ("end_maintenance", vec![("zone", zone.0)]),
            Self::Rejoin { daemon } => ("rejoin", of_daemons(&[daemon])),
            Self::FixLink { from, to } => ("fix_link", of_daemons(&[from, to])),
            Self::FixFlapping { sds } => ("fix_flapping", vec![("sds", sds.0)]),
            Self::RepairManagerDisk { mdm } => ("repair_manager_disk", vec![("mdm", mdm.0)]),
            Self::FreeFileSystem { device } => ("free_file_system", vec![("device", device.0)]),
            Self::RepairDisk { device } => ("repair_disk", vec![("device", device.0)]),
            Self::EndMaintenance { sds } => ("end_maintenance", vec![("sds", sds.0)]),
            Self::EndTargetMaintenance { sdt } => ("end_maintenance", vec![("sdt", sdt.0)]),
            Self::ResumeRebuild { pool } => ("resume_rebuild", vec![("storage-pool", pool.0)]),
            Self::CancelReplacement { device } => ("cancel_replacement", vec![("device", device.0)]),
            Self::ReplaceDisk { device } => ("replace_disk", vec![("device", device.0)]),
            Self::ClearError { device } => ("clear_error", vec![("device", device.0)]),
            Self::CheckServer { sds } => ("check_server", vec![("sds", sds.0)]),
            Self::AddSpace { pool, .. } => ("add_space", vec![("storage-pool", pool.0)]),
            Self::AddServer { pool } => ("add_server", vec![("storage-pool", pool.0)]),
            Self::Wait { .. } => ("wait", Vec::new()),
            Self::RestoreBackup => ("restore_backup", Vec::new()),
            Self::AcceptLoss { device } => ("accept_loss", vec![("device", device.0)]),
            Self::AcknowledgeRescue => ("acknowledge_rescue", Vec::new()),
            Self::ResumePool { pool } => ("resume_pool", vec![("storage-pool", pool.0)]),
            Self::DropKeptCopies { device } => ("drop_kept_copies", vec![("device", device.0)]),
            Self::FreeOrphan { vtree } => ("free_orphan", vec![("tree", vtree.0)]),
            Self::Manual => ("manual", Vec::new()),
        }
    }

    /// As `scli` and the REST API show it to programs.
    pub fn shown(self) -> impl Serialize {
        #[derive(Serialize)]
        struct Object {
            kind: &'static str,
            id: String,
        }
        #[derive(Serialize)]
        struct Shown {
            action: &'static str,
            objects: Vec<Object>,
            loses_data: bool,
            #[serde(skip_serializing_if = "Option::is_none")]
            bytes: Option<u64>,
            #[serde(skip_serializing_if = "Option::is_none")]
            until: Option<Condition>,
        }
        let (action, objects) = self.parts();
        Shown {
            action,
            objects: objects.into_iter().map(|(kind, id)| Object { kind, id: format!("{id:016x}") }).collect(),
            loses_data: self.loses_data(),
            bytes: if let Self::AddSpace { bytes, .. } = self { Some(bytes) } else { None },
            until: if let Self::Wait { until } = self { Some(until) } else { None },
        }
    }

    /// True if it gives up writes that were acknowledged.
    pub fn loses_data(self) -> bool {
        matches!(
            self,
            Self::RestoreBackup | Self::AcceptLoss { .. } | Self::DropKeptCopies { .. } | Self::FreeOrphan { .. }
        )
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::msgpack::{from_slice, to_vec};

    #[test]
    fn a_remedy_of_a_later_release_does_not_break_a_list() {
        let read = |fields: [(&str, &str); 2]| from_slice::<Remedy>(&to_vec(&BTreeMap::from(fields))).unwrap();
        assert_eq!(read([("action", "cool_disk"), ("device", "sdb")]), Remedy::Manual);
        assert_eq!(read([("action", "wait"), ("until", "cooled")]), Remedy::Wait { until: Condition::Other });
        let known = [Remedy::Start { daemon: PeerRole::Sds(SdsId(u64::MAX)) }, Remedy::RestoreBackup, Remedy::Manual];
        assert_eq!(from_slice::<Vec<Remedy>>(&to_vec(&known)).unwrap(), known);
    }
}
