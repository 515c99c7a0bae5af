//! The effects of all commands on the state.
//!
//! Each function checks everything first and then changes: a refused command leaves the state as it was, byte for byte,
//! but for the line that says who asked for it.
//! Equal states and equal entries give equal states and equal answers on every member.

mod access_limit;
mod addresses;
mod authority;
mod capacity;
mod coding;
mod comparison;
pub(crate) mod copies;
mod device;
mod docker_accounts;
mod domain;
mod erasing;
mod erasure;
mod fault_sets;
mod growing;
mod inheritance;
mod jobs;
mod leader;
pub(crate) mod local;
pub(crate) mod lock;
mod loss;
pub(crate) mod maintenance;
mod mapping;
mod max_size;
mod mdm;
mod moving;
mod name;
mod nvme;
mod pg;
mod policy;
mod pool;
mod project;
mod rebuild;
mod recovery;
mod rehearsal;
mod replacing;
pub(crate) mod replication;
mod rescue_notes;
mod returning;
mod rollbacks;
pub(crate) mod rows;
mod sdc;
mod sds;
mod session;
pub(crate) mod shares;
mod slow;
mod snapshot;
mod system;
mod token;
mod trash;
mod undecided;
mod user;
mod uses;
mod volume;
mod volume_coding;
mod zones;

#[cfg(test)]
mod tests;

use mdm_api::coding::CodingCommand;
use mdm_api::command::{AdminCommand, CommandAnswer, CommandResult, DaemonCommand, ObjectRef};
use mdm_api::error::{CommandError, ErrorCode};
use mdm_api::model::Transport;
use mdm_api::roles::Actor;

use self::local::LocalOrder;
use self::volume::NewVolume;
use crate::replicated::command::{Applied, Command, Effect, LogEntry};
use crate::replicated::limits::{RECENT_ADMIN_MAX, RECENT_DAEMON_MAX};
use crate::replicated::rules::{AUDIT, EVENTS, LARGE_SYSTEMS, TIME};
use crate::replicated::state::State;
use crate::replicated::{audit, projects};

/// What a command may use besides the state.
struct Context<'a> {
    at_s: u64,
    /// Who asked; empty for the leader.
    account: &'a str,
    /// The project that this account is limited to.
    project: Option<&'a str>,
    random: &'a [u8; 32],
    effects: Vec<Effect>,
}

/// Carries out one entry of the log.
pub fn apply(state: &mut State, entry: &LogEntry) -> Applied {
    // Commands of the leader are compare-and-set, and 0 means that nobody will ask again.
    let remembered = |state: &State| match &entry.command {
        _ if entry.request_id == 0 => None,
        Command::Admin(_) | Command::CreateSystem(_) => state.recent_admin.get(entry.request_id).cloned(),
        Command::Daemon(_) => state.recent_daemon.get(entry.request_id).cloned(),
        Command::Leader(_) => None,
    };
    if let Some(answer) = remembered(state) {
        return Applied { result: Ok(answer), effects: Vec::new() };
    }
    let line = audit::line(state, entry);
    let next = state.next_revision();
    let account = entry.by.as_ref().map_or("", |by| &by.account);
    let project = entry.project.as_deref();
    let mut context = Context { at_s: entry.at_s, account, project, random: &entry.random, effects: Vec::new() };
    state.thick_room.clone_from(&entry.thick_room);
    let result = dispatch(state, &entry.command, &mut context);
    state.thick_room.clear();
    state.volumes.update_index();
    if result.is_ok() {
        state.add_groups_of_changed_volumes();
        state.follow_zones();
        state.update_rescue_notes(&entry.command);
        state.note_secrets(&entry.command);
    }
    let changed = state.changes.has(next);
    if let Ok(answer) = &result {
        if changed {
            state.revision = next;
            if state.log_rules >= TIME {
                state.changed_s = entry.at_s;
            }
            context.effects.push(Effect::MapChanged(next));
        }
        if entry.request_id != 0 {
            match entry.command {
                Command::Admin(_) | Command::CreateSystem(_) => {
                    state.recent_admin.put(entry.request_id, answer.clone(), RECENT_ADMIN_MAX);
                }
                Command::Daemon(_) => state.recent_daemon.put(entry.request_id, answer.clone(), RECENT_DAEMON_MAX),
                Command::Leader(_) => {}
            }
        }
    } else {
        assert!(!changed, "a refused command has changed the map: {:?}", entry.command);
        context.effects.clear();
    }
    if let Some(mut line) = line {
        audit::complete(&mut line, &result);
        if state.log_rules >= EVENTS {
            line.number = state.events.next_number();
        }
        if state.log_rules >= AUDIT {
            state.audit.push(line.clone());
        }
        context.effects.push(Effect::Audited(Box::new(line)));
    }
    Applied { result, effects: context.effects }
}

/// New rules come in force by themselves after that time.
const AFTER_THE_UPGRADE: &str = "upgrade all metadata managers, and try again after an hour";

impl State {
    /// Refuses one more object if there are `max` already, or `first_max` under the first rules of the log.
    fn check_count(&self, kind: &str, count: usize, first_max: usize, max: usize) -> Result<(), CommandError> {
        if count >= first_max && self.log_rules < LARGE_SYSTEMS {
            let text = format!("A system cannot have more than {first_max} {kind} during an upgrade");
            return refuse(ErrorCode::TooMany, text, AFTER_THE_UPGRADE);
        }
        if count >= max {
            return refuse(
                ErrorCode::TooMany,
                format!("There are too many {kind}: the limit is {max}"),
                "remove one first",
            );
        }
        Ok(())
    }
}

fn dispatch(state: &mut State, command: &Command, context: &mut Context<'_>) -> CommandResult {
    if let Command::CreateSystem(create) = command {
        return state.create_system(create, context);
    }
    if state.system.is_none() {
        return Err(CommandError::new(
            ErrorCode::Unavailable,
            "There is no system yet",
            "create one with `mdm create-system`",
        ));
    }
    match command {
        Command::CreateSystem(_) => unreachable!("handled above"),
        Command::Admin(command) => admin(state, command, context),
        Command::Daemon(command) => daemon(state, command, context),
        Command::Leader(command) => state.leader_command(command, context),
    }
}

fn admin(state: &mut State, command: &AdminCommand, context: &mut Context<'_>) -> CommandResult {
    use AdminCommand as A;
    let footprint = command.footprint();
    if let Some(project) = context.project {
        projects::check_command(state, project, command)?;
        projects::check_quota(state, project, &footprint)?;
    }
    state.check_footprint(&footprint, state.repeated_job(command).map_or(Actor::User, Actor::Job), context)?;
    match command {
        A::RenameSystem { name } => state.rename_system(name),
        A::AddMdm { name, role, address, peer_address, store_id } => {
            state.add_mdm(name, *role, address, peer_address, *store_id, context)
        }
        A::RemoveMdm { mdm } => state.remove_mdm(mdm, context),
        A::RenameMdm { mdm, name } => state.rename_mdm(mdm, name),
        A::AddProtectionDomain { name } => state.add_domain(name, Transport::Crc, context.random),
        A::RenameProtectionDomain { protection_domain, name } => state.rename_domain(protection_domain, name),
        A::RemoveProtectionDomain { protection_domain } => state.remove_domain(protection_domain),
        A::AddFaultSet { name, protection_domain } => state.add_fault_set(name, protection_domain.as_ref()),
        A::RenameFaultSet { fault_set, name } => state.rename_fault_set(fault_set, name),
        A::RemoveFaultSet { fault_set } => state.remove_fault_set(fault_set),
        A::AddStoragePool { name, protection_domain, copies, min_isr, pg_count } => {
            state.add_pool(name, protection_domain.as_ref(), *copies, *min_isr, *pg_count, Default::default())
        }
        A::AddStoragePoolOfMedia { name, protection_domain, copies, min_isr, pg_count, media, layout } => {
            state.add_pool(name, protection_domain.as_ref(), *copies, *min_isr, *pg_count, (*media, *layout))
        }
        A::ConfigureStoragePool {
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
            capacity::check_pack_after(*pack_after_s)?;
            state.set_copies(storage_pool, *copies, *min_isr)?;
            state.set_rebuild(storage_pool, *rebuild, context.at_s)?;
            state.set_compression(storage_pool, *compress, *pack_after_s)?;
            state.set_default_layout(storage_pool, *layout)?;
            state.set_disk_settings(storage_pool, *media, *discard)
        }
        A::EstimateCompression { storage_pool } => state.begin_estimate(storage_pool, context.at_s),
        A::RenameStoragePool { storage_pool, name } => state.rename_pool(storage_pool, name),
        A::SetStoragePool { storage_pool, copies, min_isr, rebuild } => {
            let done = state.set_copies(storage_pool, *copies, *min_isr)?;
            state.set_rebuild(storage_pool, *rebuild, context.at_s)?;
            Ok(done)
        }
        A::VerifyStoragePool { storage_pool } => state.verify_pool(storage_pool, context.at_s),
        A::RemoveStoragePool { storage_pool } => {
            state.check_no_landing(storage_pool)?;
            state.remove_pool(storage_pool, context.at_s)
        }
        A::AddSds { name, protection_domain, fault_set, addresses } => {
            state.add_sds(name, protection_domain.as_ref(), fault_set.as_ref(), (addresses, &[]))
        }
        A::AddSdsWithRoles { name, protection_domain, fault_set, addresses } => {
            let (addresses, roles): (Vec<_>, Vec<_>) = addresses.iter().cloned().unzip();
            state.add_sds(name, protection_domain.as_ref(), fault_set.as_ref(), (&addresses, &roles))
        }
        A::ChangeSdsAddress { sds, address, change } => state.change_sds_address(sds, address, *change),
        A::SetFaultSet { sds, fault_set } => state.set_fault_set(sds, fault_set.as_ref()),
        A::RenameSds { sds, name } => state.rename_sds(sds, name),
        A::RemoveSds { sds, force, erase, .. } => {
            state.noting_loss(context.at_s, |state| state.remove_sds(sds, *force, *erase, context.at_s))
        }
        A::AddDevice { name, sds, storage_pool, path } => {
            state.add_device(name.as_deref(), sds, storage_pool.as_ref(), path)
        }
        A::EraseAndAddDevice { name, sds, storage_pool, path } => {
            let add = |state: &mut State| state.add_device(name.as_deref(), sds, storage_pool.as_ref(), path);
            state.with_erasing(state.find_sds(sds)?.id, add)
        }
        A::EraseAndReplaceDevice { device, path, erase_old } => {
            state.with_erasing(state.find_device(device)?.sds, |state| state.replace_device(device, path, *erase_old))
        }
        A::RenameDevice { device, name } => state.rename_device(device, name),
        A::RemoveDevice { device, force, erase, .. } => {
            state.noting_loss(context.at_s, |state| state.remove_device(device, *force, *erase, context.at_s))
        }
        A::ReplaceDevice { device, path, erase_old } => state.replace_device(device, path, *erase_old),
        A::GrowDevice { device, to } => state.grow_device(device, *to),
        A::KeepDevice { device } => state.keep_device(device),
        A::ClearDeviceError { device } => state.clear_device_error(device),
        A::RecopyDevice { device } => {
            let pool = state.find_device(device)?.pool;
            let answer = state.recopy_device(device)?;
            state.note_replicated_loss(&[pool].into(), context.at_s);
            state.doubt_backup_bases(|other| other == pool);
            Ok(answer)
        }
        A::AcceptLoss { device, newer } => state.noting_loss(context.at_s, |state| state.accept_loss(device, newer)),
        A::AddSdc { guid, name } => state.add_sdc(*guid, name.as_deref()),
        A::RenameSdc { sdc, name } => state.rename_sdc(sdc, name),
        A::RemoveSdc { sdc } => state.remove_sdc(sdc),
        A::AddVolume { name, storage_pool, size_bytes, labels }
        | A::AddThickVolume { name, storage_pool, size_bytes, labels }
        | A::AddStripedVolume { name, storage_pool, size_bytes, labels }
        | A::AddLocalVolume { name, storage_pool, size_bytes, labels, .. } => {
            let kind = if let A::AddLocalVolume { near, band_bytes_max, or_striped, .. } = command {
                let near = near.as_ref().map(|sds| state.find_sds(sds)).transpose()?.map(|sds| sds.id);
                NewVolume::Local(LocalOrder { near, band_bytes_max: *band_bytes_max, or_striped: *or_striped })
            } else if matches!(command, A::AddThickVolume { .. }) {
                NewVolume::Thick
            } else {
                NewVolume::Thin
            };
            let added = state.add_volume(name, storage_pool.as_ref(), (*size_bytes, kind), labels, context.at_s)?;
            if let (CommandAnswer::Volume { id, .. }, Some(project)) = (&added, context.project) {
                state.put_in_project(*id, Some(project.to_owned()));
            }
            Ok(added)
        }
        A::LabelVolume { volume, key, value } => state.label_volume(volume, key, value, context.at_s),
        A::SetThick { volume, is_thick } => state.set_thick(volume, *is_thick),
        A::RenameVolume { volume, name } => state.rename_volume(Actor::User, volume, name, context.at_s),
        A::ResizeVolume { volume, size_bytes } => state.resize_volume(Actor::User, volume, *size_bytes, context.at_s),
        A::RemoveVolume { volume, .. } => state.remove_volume(Actor::User, volume, context.at_s),
        A::MapVolume { volume, sdc, access, limits, allow_multiple } => {
            state.map_volume(Actor::User, volume, sdc, (*access, *limits), *allow_multiple, context.at_s)
        }
        A::UnmapVolume { volume, sdc } => state.unmap_volume(volume, sdc.as_ref(), context.at_s),
        A::SetMappingLimits { volume, sdc, limits } => state.set_mapping_limits(volume, sdc, *limits),
        A::AddUser { name, role, password_hash } => state.add_user(name, *role, password_hash),
        A::RemoveUser { user } => state.remove_user(user, context),
        A::SetPassword { user, password_hash } => state.set_password(user, password_hash, context),
        A::RemoveJoinToken { token } => state.remove_join_token(token),
        A::ResetSds { sds } => state.reset_sds(sds),
        A::ResetSdc { sdc } => state.reset_sdc(sdc),
        A::RotateDomainKey { protection_domain, at_once } => state.rotate_key_of(protection_domain, *at_once, context),
        A::RotateAuthority { authority } => state.rotate_authority(authority.as_deref()),
        A::DropFormerAuthority => state.drop_former_authority(),
        A::AddProtectionDomainWith { name, transport } => state.add_domain(name, *transport, context.random),
        A::SetTransport { protection_domain, transport } => state.set_transport(protection_domain, *transport),
        A::MaintainSds { sds, for_s, protected } => state.maintain_sds(sds, *for_s, *protected, context.at_s),
        A::EndMaintenance { sds } => state.end_maintenance(sds),
        A::RehearseFailure { sds } => state.rehearse_failure(sds, context.at_s),
        A::SetMappingAccess { volume, sdc, access } => state.set_mapping_access(volume, sdc, *access),
        A::AddSnapshots { snapshots, is_clone, is_read_only } => {
            state.add_snapshots(Actor::User, snapshots, *is_clone, *is_read_only, context.at_s)
        }
        A::RestoreVolume { volume, snapshot, keep } => {
            state.restore_volume(volume.as_ref(), snapshot, keep.as_deref(), context.at_s)
        }
        A::SetAccessLimit { volume, access } => state.set_access_limit(volume, *access),
        A::MuteAlert { code, object, for_s, found } => {
            state.mute_alert(code, object.as_deref(), found, *for_s, context.at_s)
        }
        A::UnmuteAlert { code, object } => state.unmute_alert(code, object.as_deref()),
        A::KeepSettings { protection_domain, settings } => state.keep_settings(protection_domain, settings),
        A::StartJob { order, sdc } => state.start_job(order, sdc.as_ref(), context),
        A::CancelJob { job } => state.cancel_job(job, context.at_s),
        A::AllowJobs { sdc, is_allowed } => state.allow_jobs(sdc, *is_allowed),
        A::AddPolicy { name, settings, volumes, is_paused } => {
            state.add_policy(name, settings, volumes, *is_paused, context.at_s)
        }
        A::ChangePolicy { policy, change } => state.change_policy(policy, change, context.at_s),
        A::AddProject { name, quota } => state.add_project(name, *quota),
        A::SetProjectQuota { project, bytes, volumes } => state.set_quota(project, *bytes, *volumes),
        A::RemoveProject { project } => state.remove_project(project),
        A::SetVolumeProject { volume, project } => state.set_volume_project(volume, project.as_ref()),
        A::AddProjectUser { name, role, password_hash, project } => {
            state.add_project_user(name, *role, password_hash, project)
        }
        A::SetUserProject { user, project } => state.set_user_project(user, project.as_ref()),
        A::Zone(command) => state.zone_command(command, context.at_s),
        A::Share(command) => state.share_command(command),
        A::Trash(command) => state.trash_command(command, context),
        A::Coding(CodingCommand::SetVolume { volume, stays_mirrored }) => {
            state.set_volume_coding(volume, *stays_mirrored)
        }
        A::Coding(CodingCommand::Estimate { storage_pool, scheme }) => {
            state.begin_coding_estimate(storage_pool, *scheme, context.at_s)
        }
        A::Coding(command) => state.coding_command(command),
        A::Recovery(command) => state.recovery_command(command),
        A::Nvme(command) => state.nvme_command(command),
        A::Replication(command) => state.replication_command(command, context),
    }
}

fn daemon(state: &mut State, command: &DaemonCommand, context: &mut Context<'_>) -> CommandResult {
    use DaemonCommand as D;
    match command {
        D::RegisterSds { sds, nonce, addresses, devices } => {
            state.register_sds(*sds, *nonce, addresses, devices, context.at_s)
        }
        D::PresentDevice { sds, incarnation, device } | D::DeviceReady { sds, incarnation, device } => {
            state.present_device(*sds, *incarnation, device, context.at_s)
        }
        D::DeviceRefused { sds, incarnation, device, reason } => {
            state.device_refused(*sds, *incarnation, *device, reason, context)
        }
        D::DeviceFailed { sds, incarnation, device, reason, open_count } => {
            state.device_failed(*sds, *incarnation, *device, reason, *open_count)
        }
        D::DeviceGrown { sds, incarnation, device, to } => state.device_grown(*sds, *incarnation, *device, *to),
        D::ChangePg(change) => state.change_pg(change),
        D::ChangePgs(changes) => state.change_pgs(changes),
        D::RegisterSdc { guid, name, address, ip } => {
            state.register_sdc(*guid, name.as_deref(), address, ip.as_deref())
        }
        D::OpenMapping { volume, sdc, opener } => state.open_mapping(*volume, *sdc, *opener),
        D::MoveVolumes { sdc, moves } => state.move_volumes(*sdc, moves),
        D::ReportTask { sdc, task, event } => state.report_task(*sdc, *task, event, context.at_s),
        D::Target { sdt, command } => state.target_command(*sdt, command),
        D::Replicator { sdc, command } => state.replicator_command(*sdc, command, context.at_s),
    }
}

fn id_ref(id: impl ToString) -> ObjectRef {
    ObjectRef(id.to_string())
}

/// Done, and nothing to tell.
fn done() -> CommandResult {
    Ok(CommandAnswer::Done)
}

/// Made or changed.
fn object(id: u64) -> CommandResult {
    Ok(CommandAnswer::Object { id })
}

fn refuse<T>(code: ErrorCode, message: impl Into<String>, remedy: impl Into<String>) -> Result<T, CommandError> {
    Err(CommandError::new(code, message, remedy))
}
