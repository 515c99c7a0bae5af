//! A log entry of every command.

use std::collections::BTreeMap;

use mdm_api::address::{AddressChange, AddressRole};
use mdm_api::audit::By;
use mdm_api::command::{
    AdminCommand as Admin, DaemonCommand as Daemon, NewAuthority, NewSnapshot, ObjectRef, PresentedDevice,
    StoreVerdict, VolumeMove,
};
use mdm_api::config::{PgChange, PgChangeKind};
use mdm_api::control::JoinRole;
use mdm_api::disk::DeviceGrowth;
use mdm_api::epoch::{AttachGeneration, Epoch, Revision};
use mdm_api::health::Media;
use mdm_api::ids::{
    DeviceId, DeviceIncarnation, Guid, KeyId, MdmId, ProcessIncarnation, SdcId, SdsId, StoragePoolId, VolumeId,
};
use mdm_api::invite::Invited;
use mdm_api::model::{AccessMode, MdmRole, Transport, UserRole};
use mdm_api::slow::SlowStage;

use super::records::{PG, limits, system, text};
use crate::replicated::command::{
    Command, CreateSystem, FenceDone, LeaderCommand as Leader, LogEntry, NewToken, PgUpdate, PgUpdateKind, SlowChange,
    TaskSession,
};
use crate::replicated::events::Receiver;

const GROWTH: DeviceGrowth = DeviceGrowth { disk_bytes: 1 << 41, size_bytes: 1 << 40 };

const PROCESS: ProcessIncarnation = ProcessIncarnation(60);

pub(super) fn entries() -> Vec<LogEntry> {
    let create = Command::CreateSystem(Box::new(CreateSystem {
        system: system().id,
        name: text("system"),
        authority_certificate_pem: text("certificate"),
        authority_key_pem: text("authority's key"),
        mdm_name: text("mdm1"),
        mdm_address: text("10.0.0.1:6611"),
        mdm_peer_address: text("10.0.0.1:9011"),
        mdm_store_id: 77,
        admin_password_hash: text("$argon2id$"),
        join_token_hash: [6; 32],
        log_rules: 0,
    }));
    let admin = admin().into_iter().map(Command::Admin);
    let daemon = daemon().into_iter().map(Command::Daemon);
    let leader = leader().into_iter().map(Command::Leader);
    let commands = std::iter::once(create).chain(admin).chain(daemon).chain(leader);
    let entry = |command| LogEntry {
        request_id: u128::MAX - 1,
        at_s: 1_700_000_000,
        random: [7; 32],
        command,
        by: None,
        project: None,
        thick_room: Vec::new(),
    };
    commands.map(entry).collect()
}

/// An entry that says who asked for it.
pub(super) fn asked() -> LogEntry {
    let command = Command::Admin(Admin::RemoveVolume { volume: name("volume"), only_snapshot: false });
    let by = Some(By { account: text("admin"), address: text("10.0.0.9") });
    LogEntry {
        request_id: u128::MAX - 1,
        at_s: 1_700_000_000,
        random: [7; 32],
        command,
        by,
        project: None,
        thick_room: Vec::new(),
    }
}

fn name(name: &str) -> ObjectRef {
    ObjectRef::from(name)
}

pub(super) fn admin() -> Vec<Admin> {
    let [new, address] = ["new", "10.0.0.2:6611"].map(text);
    let (domain, set) = (name("domain"), name("set"));
    vec![
        Admin::RenameSystem { name: new.clone() },
        Admin::AddMdm {
            name: text("mdm2"),
            role: MdmRole::TieBreaker,
            address,
            peer_address: text("10.0.0.2:9011"),
            store_id: 78,
        },
        Admin::RemoveMdm { mdm: name("mdm2") },
        Admin::RenameMdm { mdm: name("mdm2"), name: new.clone() },
        Admin::AddProtectionDomain { name: new.clone() },
        Admin::RenameProtectionDomain { protection_domain: domain.clone(), name: new.clone() },
        Admin::RemoveProtectionDomain { protection_domain: domain.clone() },
        Admin::AddFaultSet { name: new.clone(), protection_domain: Some(domain.clone()) },
        Admin::RenameFaultSet { fault_set: set.clone(), name: new.clone() },
        Admin::RemoveFaultSet { fault_set: set.clone() },
        Admin::AddStoragePool {
            name: new.clone(),
            protection_domain: Some(domain.clone()),
            copies: 3,
            min_isr: 2,
            pg_count: 512,
        },
        Admin::RenameStoragePool { storage_pool: name("pool"), name: new.clone() },
        Admin::RemoveStoragePool { storage_pool: name("pool") },
        Admin::AddSds {
            name: new.clone(),
            protection_domain: Some(domain),
            fault_set: Some(set),
            addresses: vec![text("10.0.0.2:7072")],
        },
        Admin::AddStoragePoolOfMedia {
            name: text("slow"),
            protection_domain: None,
            copies: 2,
            min_isr: 1,
            pg_count: 64,
            media: Media::Hdd,
            layout: Default::default(),
        },
        Admin::ConfigureStoragePool {
            storage_pool: name("slow"),
            copies: 3,
            min_isr: 2,
            rebuild: None,
            media: Some(Media::Ssd),
            discard: Some(false),
            compress: None,
            pack_after_s: None,
            layout: None,
            accepts_no_spare: false,
        },
        Admin::AddSdsWithRoles {
            name: text("sds2"),
            protection_domain: None,
            fault_set: None,
            addresses: vec![(text("10.0.0.2:7072"), AddressRole::All), (text("10.0.1.2:7072"), AddressRole::Servers)],
        },
        Admin::ChangeSdsAddress {
            sds: name("sds1"),
            address: text("10.0.1.1"),
            change: AddressChange::Add(AddressRole::Clients),
        },
        Admin::SetFaultSet { sds: name("sds1"), fault_set: Some(name("rack")) },
        Admin::RenameSds { sds: name("sds1"), name: new.clone() },
        Admin::RemoveSds { sds: name("sds1"), force: true, accept_loss: vec![], erase: false },
        Admin::AddDevice {
            name: Some(new.clone()),
            sds: name("sds1"),
            storage_pool: Some(name("pool")),
            path: text("/dev/sdb"),
        },
        Admin::RenameDevice { device: name("disk1"), name: new.clone() },
        Admin::RemoveDevice { device: name("disk1"), force: true, accept_loss: vec![], erase: false },
        Admin::AcceptLoss { device: name("disk1"), newer: Vec::new() },
        Admin::AddSdc { guid: Guid([9; 16]), name: Some(new.clone()) },
        Admin::RenameSdc { sdc: name("host1"), name: new.clone() },
        Admin::RemoveSdc { sdc: name("host1") },
        Admin::AddVolume {
            name: new.clone(),
            storage_pool: Some(name("pool")),
            size_bytes: 1 << 30,
            labels: BTreeMap::from([(text("key"), text("value"))]),
        },
        Admin::LabelVolume { volume: name("volume"), key: text("key"), value: text("value") },
        Admin::RenameVolume { volume: name("volume"), name: new.clone() },
        Admin::ResizeVolume { volume: name("volume"), size_bytes: 2 << 30 },
        Admin::RemoveVolume { volume: name("volume"), only_snapshot: false },
        Admin::MapVolume {
            volume: name("volume"),
            sdc: name("host1"),
            access: AccessMode::ReadOnly,
            limits: limits(),
            allow_multiple: true,
        },
        Admin::UnmapVolume { volume: name("volume"), sdc: Some(name("host1")) },
        Admin::SetMappingLimits { volume: name("volume"), sdc: name("host1"), limits: limits() },
        Admin::AddUser { name: new, role: UserRole::Configure, password_hash: text("$argon2id$") },
        Admin::RemoveUser { user: name("somebody") },
        Admin::SetPassword { user: name("somebody"), password_hash: text("$argon2id$") },
        Admin::RemoveJoinToken { token: name("0505050505050505") },
        Admin::ResetSds { sds: name("sds1") },
        Admin::ResetSdc { sdc: name("host1") },
        Admin::RotateDomainKey { protection_domain: name("domain"), at_once: true },
        Admin::RotateAuthority {
            authority: Some(Box::new(NewAuthority {
                number: 2,
                certificate_pem: text("certificate"),
                key_pem: text("authority's key"),
                cross_pem: text("by the one before"),
            })),
        },
        Admin::DropFormerAuthority,
        Admin::AddProtectionDomainWith { name: text("new"), transport: Transport::Signed },
        Admin::SetTransport { protection_domain: name("domain"), transport: Transport::Tls },
        Admin::MaintainSds { sds: name("sds1"), for_s: 3600, protected: true },
        Admin::EndMaintenance { sds: name("sds1") },
        Admin::RehearseFailure { sds: name("sds1") },
        Admin::SetStoragePool { storage_pool: name("pool"), copies: 3, min_isr: 2, rebuild: None },
        Admin::ReplaceDevice { device: name("disk1"), path: text("/dev/sdd"), erase_old: false },
        Admin::EraseAndAddDevice {
            name: Some(text("disk2")),
            sds: name("sds1"),
            storage_pool: Some(name("pool")),
            path: text("/dev/sdc"),
        },
        Admin::EraseAndReplaceDevice { device: name("disk1"), path: text("/dev/sdd"), erase_old: false },
        Admin::KeepDevice { device: name("disk1") },
        Admin::GrowDevice { device: name("disk1"), to: Some(GROWTH) },
        Admin::ClearDeviceError { device: name("disk1") },
        Admin::VerifyStoragePool { storage_pool: name("pool") },
        Admin::RecopyDevice { device: name("disk1") },
        Admin::SetMappingAccess { volume: name("volume"), sdc: name("host1"), access: AccessMode::ReadOnly },
        Admin::AddSnapshots {
            snapshots: vec![NewSnapshot {
                volume: name("volume"),
                name: text("snapshot"),
                labels: BTreeMap::from([(text("key"), text("value"))]),
            }],
            is_clone: true,
            is_read_only: true,
        },
        Admin::RestoreVolume { volume: Some(name("volume")), snapshot: name("snapshot"), keep: Some(text("old")) },
        Admin::SetAccessLimit { volume: name("volume"), access: AccessMode::ReadOnly },
        Admin::MuteAlert {
            code: text("sds_away"),
            object: Some(text("sds1")),
            for_s: 3600,
            found: BTreeMap::from([(text("SDS sds1"), mdm_api::command::Severity::Warning)]),
        },
        Admin::UnmuteAlert { code: text("sds_away"), object: Some(text("sds1")) },
        Admin::KeepSettings {
            protection_domain: name("domain"),
            settings: BTreeMap::from([(text("rfcacheEnabled"), text("true"))]),
        },
    ]
}

fn daemon() -> Vec<Daemon> {
    let presented = |verdict| PresentedDevice {
        device: DeviceId(8),
        incarnation: DeviceIncarnation(80),
        open_count: 81,
        size_bytes: 1 << 40,
        verdict,
        path: None,
        disk: None,
        journal: None,
        is_rolled_back: false,
    };
    let verdicts = [StoreVerdict::Clean, StoreVerdict::TailUncertain, StoreVerdict::Suspect];
    let (sds, incarnation, device) = (SdsId(6), PROCESS, DeviceId(8));
    vec![
        Daemon::RegisterSds {
            sds,
            nonce: 61,
            addresses: vec![text("10.0.0.1:7072")],
            devices: verdicts.map(presented).into(),
        },
        Daemon::PresentDevice { sds, incarnation, device: presented(StoreVerdict::Clean) },
        Daemon::DeviceReady { sds, incarnation, device: presented(StoreVerdict::Clean) },
        Daemon::DeviceGrown { sds, incarnation, device, to: GROWTH },
        Daemon::DeviceRefused { sds, incarnation, device, reason: text("why") },
        Daemon::DeviceFailed { sds, incarnation, device, reason: text("why"), open_count: None },
        Daemon::ChangePg(PgChange {
            pg: PG,
            epoch: Epoch(31),
            proposer: device,
            incarnation,
            kind: PgChangeKind::RemoveIsr(DeviceId(13)),
        }),
        Daemon::RegisterSdc { guid: Guid([9; 16]), name: Some(text("host1")), address: text("10.0.0.9:0"), ip: None },
        Daemon::OpenMapping { volume: VolumeId(10), sdc: SdcId(9), opener: 22 },
        Daemon::MoveVolumes {
            sdc: SdcId(9),
            moves: vec![VolumeMove { volume: VolumeId(10), to: VolumeId(11), generation: Some(AttachGeneration(23)) }],
        },
    ]
}

pub(super) fn new_token() -> NewToken {
    NewToken {
        digest: [5; 32],
        invited: Invited::Sdc(Some(name("0000000000000009"))),
        uses: 3,
        made_by: text("admin"),
        made_s: 1_700_000_000,
        expires_s: 1_700_003_600,
    }
}

pub(super) fn task_session() -> TaskSession {
    TaskSession { login: 50, account: text("admin"), until_s: 1_700_086_400 }
}

fn leader() -> Vec<Leader> {
    let (device, sds, incarnation) = (DeviceId(8), SdsId(6), PROCESS);
    let kinds = [
        PgUpdateKind::AppointPrimary { device, incarnation },
        PgUpdateKind::MovePrimary { device },
        PgUpdateKind::AddLearner { device, replaces: Some(DeviceId(13)) },
        PgUpdateKind::DropLearner { device },
        PgUpdateKind::RemoveSurplus { device },
    ];
    vec![
        Leader::SdsDown { sds, incarnation },
        Leader::SdsUp { sds, incarnation },
        Leader::UpdatePgs(kinds.map(|kind| PgUpdate { pg: PG, epoch: Epoch(31), kind }).into()),
        Leader::PgsActive(vec![(PG, Epoch(31))]),
        Leader::FencesDone(vec![FenceDone { volume: VolumeId(10), sdc: SdcId(9), fence_revision: Revision(23) }]),
        Leader::VolumesDropped(vec![VolumeId(10)]),
        Leader::BranchesEmptied { vtree: mdm_api::ids::VtreeId(11), branches: [768, 1024].into() },
        Leader::DevicesDrained(vec![device]),
        Leader::EraseDevices(vec![device]),
        Leader::DevicesErased(vec![device]),
        Leader::SetMdmVoter { mdm: MdmId(2), voter: true },
        Leader::SetMdmAddresses { mdm: MdmId(2), address: text("10.0.0.3:6611"), peer_address: text("10.0.0.3:9011") },
        Leader::SetJoinToken { hash: [6; 32] },
        Leader::RaiseLogRules { rules: 3 },
        Leader::EndSession { session: 50, until_s: 1_700_001_800 },
        Leader::KeepTaskSession { session: 51, kept: task_session(), is_new: true },
        Leader::AddJoinToken(new_token()),
        Leader::Join { token: [5; 32], role: JoinRole::Sds { name: text("sds1") } },
        Leader::GiveCertificate { daemon: 6, is_renewal: true },
        Leader::CertificateHeld { daemon: 6, serial: 90 },
        Leader::RotateDomainKey { key: KeyId(15) },
        Leader::DropDomainKeys(vec![KeyId(15)]),
        Leader::AuthorityRotated,
        Leader::MaintenanceOver(vec![sds]),
        Leader::NoteAlerts {
            begun: vec![super::records::event().alert],
            over: vec![(text("device_failed"), text("device disk1"))],
        },
        Leader::EntriesSent { to: Receiver::Syslog, through: 7 },
        Leader::SnapshotsComplete { taken: Revision(24) },
        Leader::SnapshotsAbandoned { taken: Revision(24) },
        Leader::DevicesStalled { stalled: vec![device], well: vec![DeviceId(13)] },
        Leader::MarkSlowDevices(vec![SlowChange {
            device,
            from: super::records::SLOW,
            to: Some(SlowStage::Evacuated),
        }]),
        Leader::DevicesReplaced(vec![device]),
        Leader::CopiesComplete(StoragePoolId(5)),
        Leader::PausesOver(vec![(StoragePoolId(5), 1_700_086_400)]),
        Leader::AddGroups { pool: StoragePoolId(5), first: 2048, members: vec![vec![DeviceId(7), DeviceId(8)]] },
        Leader::CompareCopies(vec![StoragePoolId(5)]),
        Leader::CopiesCompared { pool: StoragePoolId(5), comparison: super::records::comparison() },
    ]
}
