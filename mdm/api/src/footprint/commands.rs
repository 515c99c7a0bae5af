//! The footprint of every command. No match here has a `_` arm, so a new command does not compile without one.

#![deny(clippy::wildcard_enum_match_arm)]
#![allow(clippy::enum_glob_use)] // these matches are tables

use super::{Footprint, Subject, Use};
use crate::address::AddressChange;
use crate::capacity::Compress;
use crate::coding::CodingCommand;
use crate::command::AdminCommand;
use crate::copies::DECIDE_LATER;
use crate::feature::Feature;
use crate::job::JobOrder;
use crate::labels::Label;
use crate::layout::LayoutKind;
use crate::model::AccessMode;
use crate::nvme::{NvmeCommand, TargetChange};
use crate::policy::PolicyChange;
use crate::recovery::RecoveryCommand;
use crate::replication::{GroupChange, ReplicationCommand};
use crate::share::ShareCommand;
use crate::trash::TrashCommand;
use crate::zone::ZoneCommand;

impl AdminCommand {
    /// What it does to volumes, what it creates and stores, and which feature it needs.
    pub fn footprint(&self) -> Footprint<'_> {
        use Feature::*;
        let of = Footprint::of;
        let on_volume = |feature, usage, volume| of(feature).uses(usage, [volume]).for_projects();
        match self {
            // Volumes.
            Self::AddVolume { name, storage_pool, size_bytes, labels }
            | Self::AddThickVolume { name, storage_pool, size_bytes, labels }
            | Self::AddStripedVolume { name, storage_pool, size_bytes, labels }
            | Self::AddLocalVolume { name, storage_pool, size_bytes, labels, .. } => {
                let kind = if matches!(self, Self::AddThickVolume { .. }) {
                    thick()
                } else if matches!(self, Self::AddLocalVolume { .. }) {
                    local()
                } else {
                    of(First)
                };
                let added = kind.new_volume(storage_pool.as_ref(), *size_bytes).adds_metadata();
                added.names([name]).labels(labels).for_projects()
            }
            Self::SetThick { volume, is_thick: true } => thick().uses(Use::MakeThick, [volume]).for_projects(),
            Self::SetThick { volume, is_thick: false } => on_volume(ThickVolumes, Use::MakeThin, volume),
            Self::LabelVolume { volume, key, value } => {
                Footprint { labels: vec![(key, value)], ..on_volume(First, Label::of(key).change, volume) }
            }
            Self::RenameVolume { volume, name } => on_volume(First, Use::Rename, volume).names([name]),
            Self::ResizeVolume { volume, size_bytes } => {
                Footprint { size_bytes: *size_bytes, grows_reservations: true, ..on_volume(First, Use::Resize, volume) }
            }
            Self::RemoveVolume { volume, .. } => on_volume(First, Use::Remove, volume),
            Self::SetAccessLimit { volume, access } => match access {
                AccessMode::ReadWrite => on_volume(AccessLimits, Use::AllowWrites, volume),
                AccessMode::ReadOnly => on_volume(AccessLimits, Use::ForbidWrites, volume),
            },
            Self::SetVolumeProject { volume, .. } => of(Projects).uses(Use::SetProject, [volume]),

            // Mappings.
            Self::MapVolume { volume, sdc, access, .. } => {
                on_volume(First, Use::Map(*access), volume).client(sdc).adds_metadata()
            }
            Self::SetMappingAccess { volume, sdc, access } => {
                on_volume(MappingAccess, Use::SetAccess(*access), volume).client(sdc)
            }
            Self::SetMappingLimits { volume, .. } => on_volume(First, Use::Limit, volume),
            Self::UnmapVolume { volume, .. } => on_volume(First, Use::Unmap, volume),

            // Snapshots, jobs and policies.
            Self::AddSnapshots { snapshots, .. } => {
                let none = of(Snapshots).takes_snapshots().adds_metadata().for_projects();
                snapshots.iter().fold(none, |all, one| {
                    all.uses(Use::Snapshot, [&one.volume]).names([&one.name]).labels(&one.labels)
                })
            }
            Self::RestoreVolume { volume, snapshot, keep } => {
                let mut restore = on_volume(Snapshots, Use::RestoreFrom, snapshot).takes_snapshots().names(keep);
                let reference = volume.as_ref().unwrap_or(snapshot);
                restore.volumes.push(Subject { reference, is_origin: volume.is_none(), usage: Use::Overwrite });
                Footprint { keeps_content: keep.is_some(), adds_metadata: keep.is_some(), ..restore }
            }
            Self::StartJob { order, .. } => of_job(order),
            Self::CancelJob { .. } => of(Jobs).for_projects(),
            Self::AllowJobs { sdc, .. } => of(Jobs).client(sdc),
            Self::AddPolicy { name, settings, volumes, .. } => {
                let is_basic = !settings.verifies && settings.calendar == Default::default();
                let feature = if is_basic { Jobs } else { Calendars };
                let policy = of(if settings.skips_verification { BackupSets } else { feature });
                let policy = policy.texts("time zone", &settings.calendar.time_zone);
                let policy = policy.names([name]).uses(Use::AttachPolicy, volumes).texts("label", &settings.label);
                policy.adds_metadata()
            }
            Self::ChangePolicy { change, .. } => of_policy(change),

            // Storage pools.
            Self::AddStoragePool { name, copies: 4, .. } | Self::AddStoragePoolOfMedia { name, copies: 4, .. } => {
                four_copies().names([name]).adds_metadata()
            }
            Self::SetStoragePool { copies: 4, .. } | Self::ConfigureStoragePool { copies: 4, .. } => four_copies(),
            Self::AddStoragePoolOfMedia { name, layout: LayoutKind::Local, .. } => {
                local().names([name]).adds_metadata()
            }
            Self::AddStoragePool { name, copies: DECIDE_LATER, .. }
            | Self::AddStoragePoolOfMedia { name, copies: DECIDE_LATER, .. } => {
                of(UndecidedCopies).names([name]).adds_metadata()
            }
            Self::AddStoragePool { name, .. } => of(First).names([name]).adds_metadata(),
            Self::AddStoragePoolOfMedia { name, .. } => of(Hardware).names([name]).adds_metadata(),
            Self::SetStoragePool { .. } => of(PoolCopies),
            Self::ConfigureStoragePool { layout: Some(LayoutKind::Local), .. } => local(),
            Self::ConfigureStoragePool { compress: Some(Compress::Cold), .. } | Self::EstimateCompression { .. } => {
                of(Compression)
            }
            Self::ConfigureStoragePool { .. } | Self::GrowDevice { .. } | Self::SetFaultSet { .. } => of(Hardware),
            Self::VerifyStoragePool { .. } | Self::RecopyDevice { .. } => of(ComparedCopies),

            // Daemons and devices.
            Self::AddMdm { name, address, peer_address, .. } => {
                of(First).names([name]).texts("address", [address, peer_address])
            }
            Self::AddSds { name, addresses, .. } => of(First).names([name]).texts("address", addresses),
            Self::AddSdsWithRoles { name, addresses, .. } => {
                of(AddressRoles).names([name]).texts("address", addresses.iter().map(|(address, _)| address))
            }
            Self::ChangeSdsAddress { address, change, .. } => {
                let public_address = matches!(change, AddressChange::Add(_)).then_some(address.as_str());
                Footprint { public_address, ..of(AddressRoles).texts("address", [address]) }
            }
            Self::MaintainSds { sds, protected: false, .. } => {
                Footprint { stopped_server: Some(sds), ..of(Maintenance) }
            }
            Self::MaintainSds { protected: true, .. } | Self::EndMaintenance { .. } => of(Maintenance),
            Self::RehearseFailure { sds } => Footprint { stopped_server: Some(sds), ..of(Rehearsals) },
            Self::AddSdc { name, .. } => of(First).names(name),
            Self::AddDevice { name, path, .. } => of(First).names(name).texts("path", [path]),
            Self::EraseAndAddDevice { name, path, .. } => of(DiskIdentity).names(name).texts("path", [path]),
            Self::ReplaceDevice { path, erase_old: true, .. }
            | Self::EraseAndReplaceDevice { path, erase_old: true, .. } => of(ErasedDisks).texts("path", [path]),
            Self::RemoveSds { erase: true, .. } | Self::RemoveDevice { erase: true, .. } => of(ErasedDisks),
            Self::ReplaceDevice { path, .. } => of(ReplacedDevices).texts("path", [path]),
            Self::EraseAndReplaceDevice { path, .. } => of(DiskIdentity).texts("path", [path]),
            Self::KeepDevice { .. } => of(ReplacedDevices),
            Self::ClearDeviceError { .. } => of(ClearedErrors),
            Self::AcceptLoss { .. } => of(AcceptedLoss),

            // Access.
            Self::AddUser { name, password_hash, .. } => of(First).names([name]).password(password_hash),
            Self::AddProjectUser { name, password_hash, .. } => of(Projects).names([name]).password(password_hash),
            // The role of an account in a project allows only its own password.
            Self::SetPassword { password_hash, .. } => of(First).password(password_hash).for_projects(),
            Self::AddProject { name, .. } => of(Projects).names([name]),
            Self::SetProjectQuota { .. } | Self::RemoveProject { .. } | Self::SetUserProject { .. } => of(Projects),
            Self::RemoveJoinToken { .. } | Self::ResetSds { .. } | Self::ResetSdc { .. } => of(JoinTokens),
            Self::RotateDomainKey { .. } | Self::RotateAuthority { .. } | Self::DropFormerAuthority => {
                of(NumberedCertificates)
            }

            // The rest.
            Self::AddProtectionDomainWith { name, .. } => of(Transports).names([name]),
            Self::SetTransport { .. } => of(Transports),
            Self::KeepSettings { .. } => of(KeptSettings),
            Self::MuteAlert { code, object, .. } | Self::UnmuteAlert { code, object } => {
                of(Mutes).texts("code", [code]).texts("object", object)
            }
            Self::AddProtectionDomain { name }
            | Self::AddFaultSet { name, .. }
            | Self::RenameSystem { name }
            | Self::RenameMdm { name, .. }
            | Self::RenameProtectionDomain { name, .. }
            | Self::RenameFaultSet { name, .. }
            | Self::RenameStoragePool { name, .. }
            | Self::RenameSds { name, .. }
            | Self::RenameDevice { name, .. }
            | Self::RenameSdc { name, .. } => of(First).names([name]),
            Self::RemoveMdm { .. }
            | Self::RemoveProtectionDomain { .. }
            | Self::RemoveFaultSet { .. }
            | Self::RemoveStoragePool { .. }
            | Self::RemoveSds { .. }
            | Self::RemoveDevice { .. }
            | Self::RemoveSdc { .. }
            | Self::RemoveUser { .. } => of(First),
            Self::Nvme(command) => of_nvme(command),
            Self::Replication(command) => of_replication(command),
            Self::Recovery(command) => of_recovery(command),
            Self::Coding(CodingCommand::Set { .. } | CodingCommand::Estimate { .. }) => {
                of(ErasureCoding).servers(ErasureCoding, "erasure coding")
            }
            Self::Coding(CodingCommand::SetVolume { volume, .. }) => {
                on_volume(ErasureCoding, Use::SetCoding, volume).servers(ErasureCoding, "erasure coding")
            }
            Self::Trash(command) => of_trash(command),
            Self::Zone(command) => of_zone(command),
            Self::Share(ShareCommand::AddUser { volume, sdc, .. }) => {
                on_volume(Shares, Use::Share, volume).client(sdc).adds_metadata()
            }
            Self::Share(ShareCommand::HandOver { volume, .. }) => on_volume(Shares, Use::Share, volume),
        }
    }
}

fn local<'a>() -> Footprint<'a> {
    Footprint::of(Feature::LocalVolumes).servers(Feature::LocalVolumes, "local volumes")
}

fn thick<'a>() -> Footprint<'a> {
    let thick = Footprint::of(Feature::ThickVolumes);
    Footprint { adds_reservation: true, ..thick }
}

fn of_job(order: &JobOrder) -> Footprint<'_> {
    let job = Footprint::of(Feature::Jobs).takes_snapshots();
    match order {
        JobOrder::Move { volume, storage_pool } => {
            job.uses(Use::Move, [volume]).new_volume(Some(storage_pool), 0).adds_metadata()
        }
        JobOrder::Convert { volume, storage_pool, layout } => Footprint {
            feature: Feature::LocalVolumes,
            server_feature: (*layout == LayoutKind::Local).then_some((Feature::LocalVolumes, "local volumes")),
            new_volume: storage_pool.as_ref().map(Some),
            is_for_projects: storage_pool.is_none(),
            ..job.uses(Use::Move, [volume]).adds_metadata()
        },
        JobOrder::Flatten { volume } => job.uses(Use::Flatten, [volume]).adds_metadata().for_projects(),
        // A backup must stay possible when the metadata is full. Its snapshot replaces that of the last one.
        JobOrder::Backup { volume, store, .. } => job.uses(Use::Backup, [volume]).texts("store", [store]),
        // Its labels were stored before, so any value is allowed.
        JobOrder::Restore { name, storage_pool, store, backup, volume_bytes, labels } => job
            .new_volume(storage_pool.as_ref(), *volume_bytes)
            .adds_metadata()
            .names([name])
            .texts("store", [store])
            .texts("backup", [backup])
            .texts("label", labels.values()),
        JobOrder::BackupSet { volumes, store, .. } => {
            Footprint { feature: Feature::BackupSets, ..job.uses(Use::Backup, volumes).texts("store", [store]) }
        }
        // The effect asks the roles of the volumes that are replaced, because these need not exist.
        JobOrder::RestoreSet(order) => Footprint { feature: Feature::BackupSets, ..job }
            .adds_metadata()
            .names(order.volumes.iter().map(|volume| &volume.name))
            .texts("store", [&order.store])
            .texts("backup", order.volumes.iter().map(|volume| &volume.backup).chain([&order.backup]))
            .texts("volume", &order.only),
    }
}

fn of_policy(change: &PolicyChange) -> Footprint<'_> {
    let policy = Footprint::of(Feature::Jobs);
    match change {
        PolicyChange::Set { label, .. } => policy.texts("label", label),
        PolicyChange::Update(update) => {
            let feature = match (&update.store, update.skips_verification) {
                (Some(_), _) => Feature::PolicyStores,
                (None, true) => Feature::BackupSets,
                (None, false) => Feature::Calendars,
            };
            Footprint::of(feature)
                .texts("store", &update.store)
                .texts("label", &update.label)
                .texts("time zone", &update.time_zone)
        }
        PolicyChange::Rename { name } => policy.names([name]),
        PolicyChange::Attach { volume } => policy.uses(Use::AttachPolicy, [volume]),
        PolicyChange::Detach { volume, .. } => policy.uses(Use::DetachPolicy, [volume]),
        PolicyChange::Pause | PolicyChange::Resume | PolicyChange::Run | PolicyChange::Remove => policy,
    }
}

fn of_nvme(command: &NvmeCommand) -> Footprint<'_> {
    use TargetChange::*;
    let nvme = Footprint::of(Feature::Nvme);
    match command {
        NvmeCommand::AddTarget { name, .. } => nvme.names([name]),
        NvmeCommand::AddHost { name, nqn, .. } => Footprint { nqn: Some(nqn), ..nvme.names(name) },
        NvmeCommand::ChangeTarget { change, .. } => match change {
            Rename(name) => nvme.names([name]),
            SetPorts { .. } | SetIp(..) | RemoveIp(_) | Reset | Remove { .. } => nvme,
            StartMaintenance { .. } | EndMaintenance => nvme,
        },
        NvmeCommand::Balance { .. } | NvmeCommand::LimitHostPaths { .. } | NvmeCommand::SetHostSecrets { .. } => nvme,
        NvmeCommand::SetHostIps { .. } => Footprint::of(Feature::NvmeHostIps),
    }
}

fn of_replication(command: &ReplicationCommand) -> Footprint<'_> {
    use GroupChange::*;
    let replication = Footprint { grows_reservations: true, ..Footprint::of(Feature::Replication) };
    match command {
        ReplicationCommand::AddPeer { name, addresses, .. } => replication.names([name]).texts("address", addresses),
        ReplicationCommand::SetPeer { addresses, .. } => replication.texts("address", addresses),
        ReplicationCommand::RemovePeer { .. } => replication,
        ReplicationCommand::AddGroup { name, volumes, .. } => {
            replication.names([name]).uses(Use::JoinGroup, volumes).adds_metadata()
        }
        ReplicationCommand::ChangeGroup { group, change } => match change {
            Rename(name) => replication.names([name]),
            AddVolumes(volumes) => replication.uses(Use::JoinGroup, volumes).adds_metadata(),
            RemoveVolume(volume) => replication.uses(Use::LeaveGroup, [volume]),
            Test { .. } => Footprint { cloned_group: Some(group), ..replication.adds_metadata() },
            RemoveCut(_) => Footprint::of(Feature::KeptCuts),
            // What these do to volumes are steps of the group.
            Set(_) | Pause { .. } | Resume | Freeze | Unfreeze | Sync | Verify | EndTest | Open | Remove => replication,
            Failover { .. } | GiveBack { .. } | Switchover { .. } | CancelSwitchover | Follow { .. } => replication,
        },
    }
}

fn of_recovery(command: &RecoveryCommand) -> Footprint<'_> {
    match command {
        RecoveryCommand::DropKeptCopies { .. }
        | RecoveryCommand::ResumePool { .. }
        | RecoveryCommand::FreeOrphan { .. }
        | RecoveryCommand::AcknowledgeRescue => Footprint::of(Feature::KeptCopies),
    }
}

fn four_copies() -> Footprint<'static> {
    Footprint::of(Feature::Zones).servers(Feature::Zones, "support for four copies")
}

fn of_zone(command: &ZoneCommand) -> Footprint<'_> {
    let zones = Footprint::of(Feature::Zones);
    match command {
        // A rescue reads the zones from the maps that data servers have stored.
        ZoneCommand::Set { zone, .. } => zones.servers(Feature::Zones, "zones").names([zone]),
        ZoneCommand::Rename { name, .. } => zones.names([name]),
        ZoneCommand::Leave { .. }
        | ZoneCommand::Prefer { .. }
        | ZoneCommand::Maintain { .. }
        | ZoneCommand::Rehearse { .. }
        | ZoneCommand::EndMaintenance { .. } => zones,
    }
}

fn of_trash(command: &TrashCommand) -> Footprint<'_> {
    let trash = Footprint::of(Feature::Trash);
    match command {
        TrashCommand::Put { volume } => trash.uses(Use::Remove, [volume]).for_projects(),
        TrashCommand::Restore { volume, name, as_thin } => {
            Footprint { trashed: Some(volume), adds_reservation: !as_thin, ..trash.names(name).for_projects() }
        }
        TrashCommand::Empty { volume } => Footprint { trashed: volume.as_ref(), ..trash.for_projects() },
        TrashCommand::KeepFor { .. } => trash,
    }
}
