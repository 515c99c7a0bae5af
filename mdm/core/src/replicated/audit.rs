//! The audit: one line for each change that somebody asked for, kept in the replicated state, the oldest forgotten first.
//!
//! A line names objects as they were called before the change, so that a removed volume can still be found by its name.
//! What daemons do all the time (configurations of groups, registrations) makes no line.

use std::collections::{BTreeSet, VecDeque};

use mdm_api::address::AddressChange;
use mdm_api::audit::{AuditFilter, AuditLine, AuditObject, By, clip};
use mdm_api::coding::CodingCommand;
use mdm_api::command::{AdminCommand as Admin, CommandAnswer, CommandResult, ObjectRef};
use mdm_api::control::JoinRole;
use mdm_api::copies::DECIDE_LATER;
use mdm_api::ids::VolumeId;
use mdm_api::invite::Invited;
use mdm_api::job::JobOrder;
use mdm_api::model::{LIMIT_AS_IT_IS, LOCK_LABEL};
use mdm_api::nvme::{NvmeCommand, TargetChange};
use mdm_api::policy::{PolicyChange, PolicyUpdate};
use mdm_api::project::NO_PROJECT;
use mdm_api::recovery::RecoveryCommand;
use mdm_api::replication::{GroupChange, ReplicationCommand};
use mdm_api::share::ShareCommand;
use mdm_api::trash::TrashCommand;
use mdm_api::zone::ZoneCommand;
use serde::{Deserialize, Serialize};

use crate::replicated::command::{Command, LeaderCommand, LogEntry, NewToken};
use crate::replicated::events::older;
use crate::replicated::limits::AUDIT_LINES_MAX;
use crate::replicated::names::named;
use crate::replicated::rules::SHORTER_LOCKS;
use crate::replicated::state::{JoinToken, State};

/// The lines, the oldest first.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub(crate) struct Audit(VecDeque<AuditLine>);

impl Audit {
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &AuditLine> {
        self.0.iter()
    }

    /// Marks a change that was recorded as done as refused after all.
    pub(crate) fn refuse(&mut self, action: &str, id: u64, why: &str) {
        let is_it = |line: &&mut AuditLine| line.action == action && line.objects.first().is_some_and(|of| of.id == id);
        if let Some(line) = self.0.iter_mut().rev().find(is_it) {
            line.refusal = clip(why);
        }
    }

    pub(crate) fn forget_project(&mut self, name: &str) {
        self.0.iter_mut().filter(|line| line.project.as_deref() == Some(name)).for_each(|line| line.project = None);
    }

    pub(crate) fn push(&mut self, line: AuditLine) {
        self.0.push_back(line);
        while self.0.len() > AUDIT_LINES_MAX {
            self.0.pop_front();
        }
    }
}

impl State {
    /// Changes requested by users and by joining daemons: the newest few thousand, oldest first.
    pub fn audit(&self, filter: &AuditFilter, now_s: u64) -> Vec<AuditLine> {
        let (lines, wanted) = (&self.audit.0, AuditFilter { within_s: None, ..filter.clone() });
        let older = older(lines.iter().map(|line| line.at_s), now_s, filter.within_s);
        lines.iter().skip(older).filter(|line| wanted.wants(line, now_s)).cloned().collect()
    }

    /// The newest line.
    pub fn last_audited(&self) -> Option<&AuditLine> {
        self.audit.0.back()
    }
}

/// The line of an entry that is about to be carried out; `None` for what nobody is asked about.
pub(crate) fn line(state: &State, entry: &LogEntry) -> Option<AuditLine> {
    let (by, name) = (entry.by.clone()?, entry.command.name());
    match &entry.command {
        Command::Admin(command) => {
            let mut line = AuditLine { project: entry.project.clone(), ..of_command(state, by, entry.at_s, command) };
            // The project reads its lines, and a volume may have left it while the command was under way.
            if let Some(project) = &entry.project {
                line.objects.retain(|one| {
                    one.kind != "volume" || one.id == 0 || state.is_in_project(VolumeId(one.id), project)
                });
            }
            Some(line)
        }
        Command::Leader(LeaderCommand::SetJoinToken { .. }) => {
            let objects = vec![Subject { state }.system()];
            Some(AuditLine { objects, ..AuditLine::new(by, entry.at_s, name) })
        }
        Command::Leader(LeaderCommand::SetMdmAddresses { mdm, address, .. }) => {
            let (objects, detail) = (vec![Subject { state }.mdm(&ObjectRef(mdm.to_string()))], clip(address));
            Some(AuditLine { objects, detail, ..AuditLine::new(by, entry.at_s, name) })
        }
        Command::Leader(LeaderCommand::AddJoinToken(made)) => {
            let (objects, detail) = (vec![Subject { state }.token(made)], format!("{} may join", made.uses));
            Some(AuditLine { objects, detail, ..AuditLine::new(by, entry.at_s, name) })
        }
        Command::Leader(LeaderCommand::Join { token, role }) => {
            let (objects, detail) =
                (vec![Subject { state }.joiner(role)], format!("token {:016x}", JoinToken::id_of(token)));
            Some(AuditLine { objects, detail, ..AuditLine::new(by, entry.at_s, name) })
        }
        Command::Leader(_) | Command::Daemon(_) | Command::CreateSystem(_) => None,
    }
}

/// The line of a person's command.
pub fn of_command(state: &State, by: By, at_s: u64, command: &Admin) -> AuditLine {
    let (objects, detail) = Subject { state }.of(command);
    AuditLine { objects, detail: clip(&detail), ..AuditLine::new(by, at_s, command.name()) }
}

/// What came of it: a new object has its id only now.
pub(crate) fn complete(line: &mut AuditLine, result: &CommandResult) {
    let made = match result {
        Ok(CommandAnswer::Object { id }) => *id,
        Ok(CommandAnswer::Volume { id, .. }) => id.0,
        Ok(CommandAnswer::DeviceRecorded { id, .. }) => id.0,
        Ok(_) => 0,
        Err(error) => {
            line.refusal = clip(&error.message);
            return;
        }
    };
    if let Some(object) = line.objects.first_mut().filter(|object| object.id == 0) {
        object.id = made;
    }
}

/// Finds what a command is about.
struct Subject<'a> {
    state: &'a State,
}

/// A way to an object: its kind in words, then how it is found.
macro_rules! existing {
    ($($name:ident, $find:ident, $kind:literal, $called:expr;)*) => {
        $(fn $name(&self, reference: &ObjectRef) -> AuditObject {
            let found = self.state.$find(reference).ok();
            object($kind, found.map_or(0, |found| found.id.0), &found.map_or_else(|| reference.0.clone(), $called))
        })*
    };
}

impl Subject<'_> {
    existing! {
        mdm, find_mdm, "mdm", |found| found.name.clone();
        domain, find_domain, "protection-domain", |found| found.name.clone();
        fault_set, find_fault_set, "fault-set", |found| found.name.clone();
        pool, find_pool, "storage-pool", |found| found.name.clone();
        sds, find_sds, "sds", |found| found.name.clone();
        device, find_device, "device", |found| found.name.clone();
        sdc, find_sdc, "sdc", |found| found.name.clone().unwrap_or_else(|| found.host().to_owned());
        sdt, find_target, "sdt", |found| found.name.clone();
        nvme_host, find_nvme_host, "nvme-host", crate::replicated::names::client_name;
        volume, find_volume, "volume", |found| found.name.clone();
        user, find_user, "user", |found| found.name.clone();
        policy, find_policy, "policy", |found| found.name.clone();
        peer, find_peer, "peer", |found| found.name.clone();
        group, find_group, "replication", |found| found.name.clone();
    }

    /// What a command is about, and what else is worth knowing of it. Every new command has to say it here.
    fn of(&self, command: &Admin) -> (Vec<AuditObject>, String) {
        let to = |name: &str| format!("new name {name}");
        let (objects, detail) = match command {
            Admin::RenameSystem { name } => (vec![self.system()], to(name)),
            Admin::AddMdm { name, role, address, .. } => {
                (vec![object("mdm", 0, name)], format!("{role:?} at {address}"))
            }
            Admin::RemoveMdm { mdm } => (vec![self.mdm(mdm)], String::new()),
            Admin::RenameMdm { mdm, name } => (vec![self.mdm(mdm)], to(name)),
            Admin::AddProtectionDomain { name } => (vec![object("protection-domain", 0, name)], String::new()),
            Admin::RenameProtectionDomain { protection_domain, name } => {
                (vec![self.domain(protection_domain)], to(name))
            }
            Admin::RemoveProtectionDomain { protection_domain } => {
                (vec![self.domain(protection_domain)], String::new())
            }
            Admin::AddFaultSet { name, .. } => (vec![object("fault-set", 0, name)], String::new()),
            Admin::RenameFaultSet { fault_set, name } => (vec![self.fault_set(fault_set)], to(name)),
            Admin::RemoveFaultSet { fault_set } => (vec![self.fault_set(fault_set)], String::new()),
            Admin::AddStoragePoolOfMedia { name, copies, .. } | Admin::AddStoragePool { name, copies, .. } => {
                let details = if *copies == DECIDE_LATER { String::new() } else { format!("{copies} copies") };
                (vec![object("storage-pool", 0, name)], details)
            }
            Admin::RenameStoragePool { storage_pool, name } => (vec![self.pool(storage_pool)], to(name)),
            Admin::SetStoragePool { storage_pool, copies, min_isr, rebuild } => {
                let said = [(*copies, "copies"), (*min_isr, "in sync")].into_iter().filter(|(number, _)| *number > 0);
                let said = said.map(|(number, what)| format!("{number} {what}"));
                let said: Vec<String> = said.chain(rebuild.map(|speed| format!("rebuild {}", speed.word()))).collect();
                (vec![self.pool(storage_pool)], said.join(", "))
            }
            Admin::ConfigureStoragePool {
                storage_pool,
                copies,
                min_isr,
                rebuild,
                media,
                discard,
                compress,
                pack_after_s,
                layout,
                ..
            } => {
                let changes = [
                    (*copies > 0).then(|| format!("{copies} copies")),
                    (*min_isr > 0).then(|| format!("{min_isr} in sync")),
                    rebuild.map(|speed| format!("rebuild {}", speed.word())),
                    layout.map(|layout| format!("layout {}", layout.word())),
                    media.map(|media| format!("media {}", media.word())),
                    discard.map(|is_on| format!("discard {}", if is_on { "on" } else { "off" })),
                    compress.map(|compress| format!("compress {}", compress.word())),
                    pack_after_s.map(|seconds| format!("pack after {seconds} s")),
                ];
                (vec![self.pool(storage_pool)], changes.into_iter().flatten().collect::<Vec<_>>().join(", "))
            }
            Admin::VerifyStoragePool { storage_pool } | Admin::EstimateCompression { storage_pool } => {
                (vec![self.pool(storage_pool)], String::new())
            }
            Admin::RemoveStoragePool { storage_pool } => (vec![self.pool(storage_pool)], String::new()),
            Admin::AddSds { name, .. } | Admin::AddSdsWithRoles { name, .. } => {
                (vec![object("sds", 0, name)], String::new())
            }
            Admin::ChangeSdsAddress { sds, address, change } => {
                let detail = match change {
                    AddressChange::Add(role) => format!("add {address} for {}", role.word()),
                    AddressChange::SetRole(role) => format!("use {address} for {}", role.word()),
                    AddressChange::Remove => format!("remove {address}"),
                };
                (vec![self.sds(sds)], detail)
            }
            Admin::SetFaultSet { sds, fault_set } => {
                (vec![self.sds(sds)], fault_set.as_ref().map_or_else(|| "none".to_owned(), |set| to(&set.0)))
            }
            Admin::RenameSds { sds, name } => (vec![self.sds(sds)], to(name)),
            Admin::RemoveSds { sds, force, erase, .. } => (vec![self.sds(sds)], of_removal(*force, *erase)),
            Admin::AddDevice { name, sds, path, .. } => {
                let name = name.as_deref().unwrap_or(path);
                (vec![object("device", 0, name), self.sds(sds)], format!("path {path}"))
            }
            Admin::EraseAndAddDevice { name, sds, path, .. } => {
                let name = name.as_deref().unwrap_or(path);
                (vec![object("device", 0, name), self.sds(sds)], format!("path {path}, erase"))
            }
            Admin::EraseAndReplaceDevice { device, path, erase_old } => {
                (vec![self.device(device)], format!("path {path}, erase{}", of_old_disk(*erase_old)))
            }
            Admin::RenameDevice { device, name } => (vec![self.device(device)], to(name)),
            Admin::RemoveDevice { device, force, erase, .. } => (vec![self.device(device)], of_removal(*force, *erase)),
            Admin::ReplaceDevice { device, path, erase_old } => {
                (vec![self.device(device)], format!("path {path}{}", of_old_disk(*erase_old)))
            }
            Admin::KeepDevice { device } | Admin::GrowDevice { device, .. } | Admin::ClearDeviceError { device } => {
                (vec![self.device(device)], String::new())
            }
            Admin::RecopyDevice { device } => (vec![self.device(device)], String::new()),
            Admin::AcceptLoss { device, .. } => (vec![self.device(device)], String::new()),
            Admin::AddSdc { guid, name } => {
                let name = name.clone().unwrap_or_else(|| guid.to_string());
                (vec![object("sdc", 0, &name)], format!("GUID {guid}"))
            }
            Admin::RenameSdc { sdc, name } => (vec![self.sdc(sdc)], to(name)),
            Admin::RemoveSdc { sdc } => (vec![self.sdc(sdc)], String::new()),
            Admin::AddThickVolume { name, size_bytes, .. } => {
                (vec![object("volume", 0, name)], format!("{size_bytes} bytes, thick"))
            }
            Admin::AddLocalVolume { name, size_bytes, or_striped: false, .. } => {
                (vec![object("volume", 0, name)], format!("{size_bytes} bytes, local"))
            }
            Admin::SetThick { volume, is_thick } => {
                (vec![self.volume(volume)], if *is_thick { "thick" } else { "thin" }.to_owned())
            }
            Admin::AddVolume { name, size_bytes, .. }
            | Admin::AddStripedVolume { name, size_bytes, .. }
            | Admin::AddLocalVolume { name, size_bytes, .. } => {
                (vec![object("volume", 0, name)], format!("{size_bytes} bytes"))
            }
            Admin::LabelVolume { volume, key, value }
                if key == LOCK_LABEL && self.state.log_rules() >= SHORTER_LOCKS =>
            {
                (vec![self.volume(volume)], format!("label {key}, {value}"))
            }
            // The value is anybody's text.
            Admin::LabelVolume { volume, key, .. } => (vec![self.volume(volume)], format!("label {key}")),
            Admin::RenameVolume { volume, name } => (vec![self.volume(volume)], to(name)),
            Admin::ResizeVolume { volume, size_bytes } => (vec![self.volume(volume)], format!("to {size_bytes} bytes")),
            Admin::RemoveVolume { volume, .. } => (vec![self.volume(volume)], String::new()),
            Admin::MapVolume { volume, sdc, access, .. } => {
                (vec![self.volume(volume), self.sdc(sdc)], format!("{access:?}"))
            }
            Admin::UnmapVolume { volume, sdc } => match sdc {
                Some(sdc) => (vec![self.volume(volume), self.sdc(sdc)], String::new()),
                None => (vec![self.volume(volume)], "from all".to_owned()),
            },
            Admin::SetMappingLimits { volume, sdc, limits } => {
                let limit = |value| if value == LIMIT_AS_IT_IS { "as before".to_owned() } else { format!("{value}") };
                let (iops, bandwidth) = (limit(limits.iops), limit(limits.bandwidth_bytes_per_s));
                (vec![self.volume(volume), self.sdc(sdc)], format!("iops {iops}, bytes per second {bandwidth}"))
            }
            Admin::AddUser { name, role, .. } => (vec![object("user", 0, name)], format!("role {role:?}")),
            Admin::RemoveUser { user } | Admin::SetPassword { user, .. } => (vec![self.user(user)], String::new()),
            Admin::RotateDomainKey { protection_domain, at_once } => {
                let detail = if *at_once { "old key revoked immediately" } else { "" };
                (vec![self.domain(protection_domain)], detail.to_owned())
            }
            Admin::RotateAuthority { .. } | Admin::DropFormerAuthority => (vec![self.system()], String::new()),
            Admin::RemoveJoinToken { token } => {
                let found = u64::from_str_radix(&token.0, 16).ok().and_then(|id| self.state.tokens.get(&id));
                let named = found.map(|token| self.token(&token.made));
                (vec![named.unwrap_or_else(|| object("join-token", 0, &token.0))], String::new())
            }
            Admin::ResetSds { sds } => (vec![self.sds(sds)], String::new()),
            Admin::ResetSdc { sdc } => (vec![self.sdc(sdc)], String::new()),
            Admin::AddProtectionDomainWith { name, transport } => {
                (vec![object("protection-domain", 0, name)], format!("transport {transport}"))
            }
            Admin::SetTransport { protection_domain, transport } => {
                (vec![self.domain(protection_domain)], format!("transport {transport}"))
            }
            Admin::MaintainSds { sds, for_s, protected } => {
                let kind = if *protected { "protected, " } else { "" };
                (vec![self.sds(sds)], format!("{kind}for {for_s} s"))
            }
            Admin::EndMaintenance { sds } | Admin::RehearseFailure { sds } => (vec![self.sds(sds)], String::new()),
            Admin::SetMappingAccess { volume, sdc, access } => {
                (vec![self.volume(volume), self.sdc(sdc)], format!("{access:?}"))
            }
            Admin::AddSnapshots { snapshots, is_clone, .. } => {
                let of = snapshots.iter().map(|snapshot| self.volume(&snapshot.volume));
                let names: Vec<&str> = snapshots.iter().map(|snapshot| snapshot.name.as_str()).collect();
                (of.collect(), format!("{} {}", if *is_clone { "clone" } else { "snapshot" }, names.join(", ")))
            }
            Admin::RestoreVolume { volume, snapshot, .. } => {
                let volume = volume.iter().map(|volume| self.volume(volume));
                (volume.chain([self.volume(snapshot)]).collect(), "restore".to_owned())
            }
            Admin::SetAccessLimit { volume, access } => (vec![self.volume(volume)], format!("{access:?}")),
            Admin::MuteAlert { code, object: of, for_s, .. } => {
                (vec![object("alert", 0, code)], format!("{}, for {for_s} s", of.as_deref().unwrap_or("all objects")))
            }
            Admin::UnmuteAlert { code, object: of } => {
                (vec![object("alert", 0, code)], of.as_deref().unwrap_or("all objects").to_owned())
            }
            Admin::KeepSettings { protection_domain, settings } => {
                let settings: Vec<String> = settings.iter().map(|(name, value)| format!("{name} {value}")).collect();
                (vec![self.domain(protection_domain)], settings.join(", "))
            }
            Admin::StartJob { order, .. } => {
                let (volume, detail) = self.job(order);
                (vec![object("job", 0, ""), volume], detail)
            }
            Admin::CancelJob { job } => (vec![object("job", 0, &job.0)], String::new()),
            Admin::AllowJobs { sdc, is_allowed } => {
                (vec![self.sdc(sdc)], if *is_allowed { "allowed" } else { "denied" }.to_owned())
            }
            Admin::AddPolicy { name, settings, .. } => {
                (vec![object("policy", 0, name)], format!("every {} s, keep {:?}", settings.every_s, settings.keep))
            }
            Admin::ChangePolicy { policy, change } => {
                let (volume, detail) = policy_change(change);
                ([self.policy(policy)].into_iter().chain(volume.map(|volume| self.volume(volume))).collect(), detail)
            }
            Admin::AddProject { name, quota } => {
                (vec![object("project", 0, name)], quota_change(Some(quota.bytes), Some(quota.volumes)))
            }
            Admin::SetProjectQuota { project, bytes, volumes } => {
                (vec![self.project(project)], quota_change(*bytes, *volumes))
            }
            Admin::RemoveProject { project } => (vec![self.project(project)], String::new()),
            Admin::SetVolumeProject { volume, project } => {
                (vec![self.volume(volume)], self.new_project(project.as_ref()))
            }
            Admin::AddProjectUser { name, role, project, .. } => {
                (vec![object("user", 0, name)], format!("role {role:?}, {}", self.new_project(Some(project))))
            }
            Admin::SetUserProject { user, project } => (vec![self.user(user)], self.new_project(project.as_ref())),
            Admin::Recovery(command) => match command {
                RecoveryCommand::DropKeptCopies { device } => (vec![self.device(device)], String::new()),
                RecoveryCommand::ResumePool { storage_pool } => (vec![self.pool(storage_pool)], String::new()),
                RecoveryCommand::FreeOrphan { tree } => (vec![object("tree", 0, &tree.0)], String::new()),
                RecoveryCommand::AcknowledgeRescue => (vec![self.system()], String::new()),
            },
            Admin::Share(ShareCommand::AddUser { volume, sdc, access, .. }) => {
                (vec![self.volume(volume), self.sdc(sdc)], format!("{access:?}"))
            }
            Admin::Share(ShareCommand::HandOver { volume, sdc }) => {
                let successor = sdc.iter().map(|sdc| self.sdc(sdc));
                ([self.volume(volume)].into_iter().chain(successor).collect(), String::new())
            }
            Admin::Zone(command) => self.zone_change(command),
            Admin::Trash(command) => match command {
                TrashCommand::Put { volume } => (vec![self.volume(volume)], String::new()),
                TrashCommand::Restore { volume, name, .. } => {
                    (vec![object("volume", 0, &volume.0)], name.as_deref().map(to).unwrap_or_default())
                }
                TrashCommand::Empty { volume } => (
                    vec![volume.as_ref().map_or_else(|| self.system(), |own| object("volume", 0, &own.0))],
                    String::new(),
                ),
                TrashCommand::KeepFor { storage_pool, keep_s } => {
                    (vec![self.pool(storage_pool)], format!("{keep_s} s"))
                }
            },
            Admin::Coding(CodingCommand::Set { storage_pool, choice, code_after_s, .. }) => {
                let changes = [
                    choice.map(|choice| format!("erasure coding {choice}")),
                    code_after_s.map(|seconds| format!("after {seconds} s")),
                ];
                (vec![self.pool(storage_pool)], Vec::from_iter(changes.into_iter().flatten()).join(", "))
            }
            Admin::Coding(CodingCommand::SetVolume { volume, stays_mirrored }) => {
                (vec![self.volume(volume)], if *stays_mirrored { "off" } else { "on" }.to_owned())
            }
            Admin::Coding(CodingCommand::Estimate { storage_pool, scheme }) => {
                (vec![self.pool(storage_pool)], scheme.map_or("auto".to_owned(), |scheme| scheme.to_string()))
            }
            Admin::Nvme(command) => self.nvme(command),
            Admin::Replication(command) => self.replication(command),
        };
        (objects, detail)
    }

    fn nvme(&self, command: &NvmeCommand) -> (Vec<AuditObject>, String) {
        let limit = |value: Option<u16>| value.map_or_else(|| "as before".to_owned(), |value| value.to_string());
        let (about, detail) = match command {
            NvmeCommand::AddTarget { name, nvme_port, .. } => (object("sdt", 0, name), format!("port {nvme_port}")),
            NvmeCommand::ChangeTarget { sdt, change } => {
                let detail = match change {
                    TargetChange::Rename(name) => format!("new name {name}"),
                    TargetChange::SetPorts { nvme_port, discovery_port } => {
                        format!("port {}, discovery port {}", limit(*nvme_port), limit(*discovery_port))
                    }
                    TargetChange::SetIp(ip, role) => format!("use {ip} as {role:?}"),
                    TargetChange::RemoveIp(ip) => format!("remove {ip}"),
                    TargetChange::StartMaintenance { force } | TargetChange::Remove { force } => forced(*force),
                    TargetChange::EndMaintenance | TargetChange::Reset => String::new(),
                };
                (self.sdt(sdt), detail)
            }
            NvmeCommand::Balance { .. } => (self.system(), String::new()),
            NvmeCommand::AddHost { name, nqn, .. } => {
                (object("nvme-host", 0, name.as_ref().unwrap_or(nqn)), nqn.clone())
            }
            NvmeCommand::LimitHostPaths { host, targets_max, addresses_max } => {
                let (targets, addresses) = (limit(targets_max.map(u16::from)), limit(addresses_max.map(u16::from)));
                (self.nvme_host(host), format!("targets {targets}, addresses {addresses}"))
            }
            NvmeCommand::SetHostSecrets { host, of_host, .. } => {
                (self.nvme_host(host), if of_host.is_some() { "set" } else { "removed" }.to_owned())
            }
            NvmeCommand::SetHostIps { host, ips } => {
                (self.nvme_host(host), Vec::from_iter(ips.iter().map(ToString::to_string)).join(", "))
            }
        };
        (vec![about], detail)
    }

    fn project(&self, reference: &ObjectRef) -> AuditObject {
        let found = self.state.find_project(reference);
        found.map_or_else(|_| object("project", 0, &reference.0), |(name, found)| object("project", found.id.0, name))
    }

    fn new_project(&self, project: Option<&ObjectRef>) -> String {
        format!("project {}", project.map_or_else(|| NO_PROJECT.to_owned(), |project| self.project(project).name))
    }

    /// The volume of a new job, and what the job does.
    fn job(&self, order: &JobOrder) -> (AuditObject, String) {
        match order {
            JobOrder::Move { volume, storage_pool } => {
                (self.volume(volume), format!("move to {}", self.pool(storage_pool).name))
            }
            JobOrder::Convert { volume, storage_pool, layout } => {
                let pool = storage_pool.as_ref().map(|pool| format!(" in {}", self.pool(pool).name));
                (self.volume(volume), format!("move to the {} layout{}", layout.word(), pool.unwrap_or_default()))
            }
            JobOrder::Flatten { volume } => (self.volume(volume), "flatten".to_owned()),
            JobOrder::Backup { volume, store, .. } => (self.volume(volume), format!("backup to {store}")),
            JobOrder::Restore { name, backup, .. } => (object("volume", 0, name), format!("restore of {backup}")),
            JobOrder::BackupSet { volumes, store, .. } => {
                let names = Vec::from_iter(volumes.iter().map(|volume| self.volume(volume).name));
                let first = volumes.first().map_or_else(|| object("volume", 0, ""), |volume| self.volume(volume));
                (first, format!("backup of {} to {store}", named(names)))
            }
            JobOrder::RestoreSet(order) => {
                let first = order.volumes.first().map_or(&order.backup, |volume| &volume.name);
                let names = named(order.volumes.iter().map(|volume| &volume.name));
                let replaced = if order.replaces() { format!(", replacing {names}") } else { String::new() };
                (object("volume", 0, first), format!("restore of {}{replaced}", order.backup))
            }
        }
    }

    /// A token is called by whom it is for.
    fn token(&self, made: &NewToken) -> AuditObject {
        let invited = match &made.invited {
            Invited::Sds(sds) => format!("sds:{}", self.sds(sds).name),
            Invited::Sdc(Some(sdc)) => format!("sdc:{}", self.sdc(sdc).name),
            Invited::Sdt(sdt) => format!("sdt:{}", self.sdt(sdt).name),
            Invited::DockerHost(user) => format!("docker:{}", self.user(user).name),
            invited => invited.to_string(),
        };
        object("join-token", JoinToken::id_of(&made.digest), &invited)
    }

    fn zone_change(&self, command: &ZoneCommand) -> (Vec<AuditObject>, String) {
        let zones = self.state.zones();
        let zone = |text: &str| {
            zones.find(text).map_or_else(|| object("zone", 0, text), |id| object("zone", id.0, zones.name(id)))
        };
        let names = |daemons: &[ObjectRef]| {
            let name = |own| {
                [self.sds(own), self.mdm(own)].into_iter().find(|found| found.id != 0).unwrap_or_else(|| self.sdc(own))
            };
            named(BTreeSet::from_iter(daemons.iter().map(|own| name(own).name)))
        };
        match command {
            ZoneCommand::Set { zone: name, hosts } => (vec![zone(name)], names(hosts)),
            ZoneCommand::Leave { hosts } => (vec![self.system()], names(hosts)),
            ZoneCommand::Rename { zone: own, name } => (vec![zone(&own.0)], format!("new name {name}")),
            ZoneCommand::Prefer { zone: None } => (vec![self.system()], "none".to_owned()),
            ZoneCommand::Maintain { zone: own, for_s } => (vec![zone(&own.0)], format!("for {for_s} s")),
            ZoneCommand::Prefer { zone: Some(own) }
            | ZoneCommand::EndMaintenance { zone: own }
            | ZoneCommand::Rehearse { zone: own } => (vec![zone(&own.0)], String::new()),
        }
    }

    fn replication(&self, command: &ReplicationCommand) -> (Vec<AuditObject>, String) {
        let with = |first: AuditObject, volumes: &[ObjectRef]| {
            [first].into_iter().chain(volumes.iter().map(|own| self.volume(own))).collect()
        };
        match command {
            ReplicationCommand::AddPeer { name, addresses, .. } => {
                (vec![object("peer", 0, name)], addresses.join(", "))
            }
            ReplicationCommand::SetPeer { peer, addresses, authority_pem, .. } => {
                let changes =
                    addresses.iter().map(String::as_str).chain(authority_pem.as_ref().map(|_| "new authority"));
                (vec![self.peer(peer)], Vec::from_iter(changes).join(", "))
            }
            ReplicationCommand::RemovePeer { peer } => (vec![self.peer(peer)], String::new()),
            ReplicationCommand::AddGroup { name, volumes, .. } => {
                (with(object("replication", 0, name), volumes), String::new())
            }
            ReplicationCommand::ChangeGroup { group, change } => {
                let (volumes, detail) = match change {
                    GroupChange::AddVolumes(volumes) => (&volumes[..], String::new()),
                    GroupChange::RemoveVolume(volume) => (std::slice::from_ref(volume), String::new()),
                    GroupChange::Rename(name) => (&[][..], format!("new name {name}")),
                    GroupChange::Pause { drops_cuts: true } => (&[][..], "cuts dropped".to_owned()),
                    GroupChange::Failover { cut: Some(cut), .. }
                    | GroupChange::Test { cut: Some(cut), .. }
                    | GroupChange::RemoveCut(cut) => (&[][..], format!("cut {cut}")),
                    GroupChange::Switchover { force }
                    | GroupChange::Follow { force, .. }
                    | GroupChange::GiveBack { force, .. } => (&[][..], forced(*force)),
                    _ => (&[][..], String::new()),
                };
                (with(self.group(group), volumes), detail)
            }
        }
    }

    fn joiner(&self, role: &JoinRole) -> AuditObject {
        match role {
            JoinRole::Sds { name } => self.sds(&ObjectRef(name.clone())),
            JoinRole::Sdc { guid, name } | JoinRole::Replicator { guid, name } => match self.state.sdc_by_guid(*guid) {
                Some(sdc) => self.sdc(&ObjectRef(sdc.id.to_string())),
                None => object("sdc", 0, &name.clone().unwrap_or_else(|| guid.to_string())),
            },
            JoinRole::Sdt { name } => self.sdt(&ObjectRef(name.clone())),
            JoinRole::Mdm { name, .. } => object("mdm", 0, name),
        }
    }

    fn system(&self) -> AuditObject {
        let system = self.state.system().map(|record| &record.system);
        object("system", system.map_or(0, |system| system.id.0), system.map_or("", |system| &system.name))
    }
}

fn object(kind: &str, id: u64, name: &str) -> AuditObject {
    AuditObject { kind: kind.to_owned(), id, name: clip(name) }
}

/// The volume that a change of a policy names, and the change in words.
fn policy_change(change: &PolicyChange) -> (Option<&ObjectRef>, String) {
    let (volume, word) = match change {
        PolicyChange::Set { every_s, at_s, keep, label } => {
            return (None, policy_update(&PolicyUpdate::basic(*every_s, *at_s, keep.clone(), label.clone())));
        }
        PolicyChange::Update(update) => return (None, policy_update(update)),
        PolicyChange::Rename { name } => return (None, format!("new name {name}")),
        PolicyChange::Pause => (None, "pause"),
        PolicyChange::Resume => (None, "resume"),
        PolicyChange::Attach { volume } => (Some(volume), "attach"),
        PolicyChange::Detach { volume, remove_snapshots } => {
            (Some(volume), if *remove_snapshots { "detach, remove snapshots" } else { "detach" })
        }
        PolicyChange::Run => (None, "run"),
        PolicyChange::Remove => (None, "remove"),
    };
    (volume, word.to_owned())
}

fn policy_update(update: &PolicyUpdate) -> String {
    let [daily, weekly, monthly] = update.keep_by_date;
    let changes = [
        update.every_s.map(|every_s| format!("every {every_s} s")),
        update.at_s.map(|at_s| format!("at {at_s} s")),
        (!update.keep.is_empty()).then(|| format!("keep {:?}", update.keep)),
        update.label.as_ref().map(|label| format!("label '{label}'")),
        update.weekdays.map(|days| format!("on {}", days.names().join(","))),
        update.time_zone.as_ref().map(|zone| format!("time zone {zone}")),
        daily.map(|count| format!("keep {count} daily")),
        weekly.map(|count| format!("keep {count} weekly")),
        monthly.map(|count| format!("keep {count} monthly")),
        update.verifies.map(|verifies| format!("verify {verifies}")),
    ];
    changes.into_iter().flatten().collect::<Vec<_>>().join(", ")
}

fn quota_change(bytes: Option<u64>, volumes: Option<u64>) -> String {
    let limit = |limit: Option<u64>, unit: &str| {
        limit.map(|limit| if limit == 0 { format!("{unit} without limit") } else { format!("{limit} {unit}") })
    };
    [limit(bytes, "bytes"), limit(volumes, "volumes")].into_iter().flatten().collect::<Vec<_>>().join(", ")
}

fn of_removal(force: bool, erase: bool) -> String {
    if erase && !force { "erase".to_owned() } else { forced(force) }
}

fn of_old_disk(erase: bool) -> &'static str {
    if erase { ", erase the old disk" } else { "" }
}

fn forced(force: bool) -> String {
    if force { "forced".to_owned() } else { String::new() }
}

#[cfg(test)]
mod tests {
    use mdm_api::command::DaemonCommand;

    use super::*;
    use crate::testing::{GIB, World, id};

    fn asked(world: &mut World, account: &str, command: Admin) -> CommandResult {
        let by = Some(By { account: account.to_owned(), address: "10.0.0.9".to_owned() });
        world.run_by(Command::Admin(command), by)
    }

    fn lines(world: &World, account: Option<&str>, object: Option<&str>, within_s: Option<u64>) -> Vec<AuditLine> {
        let filter = AuditFilter { account: account.map(str::to_owned), object: object.map(str::to_owned), within_s };
        world.state.audit(&filter, world.state.last_audited().map_or(0, |line| line.at_s))
    }

    #[test]
    fn a_removed_volume_is_found_by_its_name_with_who_removed_it() {
        let mut world = World::new(2, 1, 2, 4);
        let volume = world.add_volume("v", GIB);
        assert!(lines(&world, None, None, None).is_empty(), "what nobody asked for makes no line");
        asked(&mut world, "alice", Admin::RenameVolume { volume: id(volume.0), name: "data".to_owned() }).unwrap();
        asked(&mut world, "bob", Admin::RemoveVolume { volume: id(volume.0), only_snapshot: false }).unwrap();
        let found = lines(&world, None, Some("data"), None);
        assert_eq!(found.len(), 1);
        assert_eq!((found[0].account.as_str(), found[0].action.as_str()), ("bob", "remove_volume"));
        assert_eq!((found[0].address.as_str(), found[0].refusal.as_str()), ("10.0.0.9", ""));
        assert_eq!(lines(&world, None, Some(&volume.to_string()), None).len(), 2, "by its id all that was done to it");
        assert_eq!(lines(&world, Some("alice"), None, None)[0].detail, "new name data");
        assert_eq!(lines(&world, None, None, Some(0)).len(), 1, "the newest second");
    }

    #[test]
    fn a_refused_change_is_a_line_and_changes_nothing_else() {
        let mut world = World::new(2, 1, 2, 4);
        let before = world.state.clone();
        asked(
            &mut world,
            "bob",
            Admin::RemoveVolume { volume: ObjectRef::from("gone\u{1b}[2J"), only_snapshot: false },
        )
        .unwrap_err();
        let line = world.state.last_audited().unwrap().clone();
        assert!(line.refusal.contains("Could not find") && !line.objects[0].name.contains('\u{1b}'), "{line:?}");
        (world.state.audit, world.state.events) = (Audit::default(), Default::default());
        assert_eq!(world.state, before);
    }

    #[test]
    fn the_lines_are_bounded_in_number_and_length_and_a_full_audit_is_small() {
        let mut world = World::new(2, 1, 2, 4);
        let empty = world.state.to_bytes().len();
        for number in 0..AUDIT_LINES_MAX + 10 {
            let volume = ObjectRef(format!("{number}-{}", "x".repeat(if number == 9 { 100_000 } else { 20 })));
            let by = Some(By { account: "administrator".to_owned(), address: "10.0.0.9".to_owned() });
            let command = Command::Admin(Admin::RemoveVolume { volume, only_snapshot: false });
            let entry = LogEntry {
                request_id: 0,
                at_s: 1_700_000_000,
                random: [0; 32],
                command,
                by,
                project: None,
                thick_room: Vec::new(),
            };
            crate::apply(&mut world.state, &entry).result.unwrap_err();
        }
        assert_eq!(lines(&world, None, None, None).len(), AUDIT_LINES_MAX);
        let full = world.state.to_bytes().len() - empty;
        assert!(full < 200 * AUDIT_LINES_MAX, "{full} bytes");
    }

    #[test]
    fn a_new_object_has_its_id_and_a_repeated_request_makes_one_line() {
        let mut world = World::empty();
        asked(&mut world, "alice", Admin::AddProtectionDomain { name: "mine".to_owned() }).unwrap();
        let entry = world.log.last().unwrap().clone();
        crate::apply(&mut world.state, &entry).result.unwrap();
        let lines = lines(&world, None, Some("mine"), None);
        assert_eq!(lines.len(), 1);
        assert_eq!(lines[0].objects[0].id, world.state.protection_domains().keys().next_back().unwrap().0);
    }

    #[test]
    fn a_device_that_its_server_could_not_use_was_not_added() {
        let mut world = World::new(2, 1, 2, 4);
        let sds = *world.state.sds().keys().next().unwrap();
        let add = Admin::AddDevice { name: None, sds: id(sds.0), storage_pool: None, path: "/dev/new".to_owned() };
        let Ok(CommandAnswer::DeviceRecorded { id: device, .. }) = asked(&mut world, "bob", add) else { panic!() };
        assert_eq!(lines(&world, Some("bob"), None, None)[0].refusal, "");
        let (incarnation, reason) = (world.process(sds), "no such device".to_owned());
        world.daemon(DaemonCommand::DeviceRefused { sds, incarnation, device, reason }).unwrap();
        assert_eq!(lines(&world, Some("bob"), None, None)[0].refusal, "/dev/new: no such device");
    }
}
