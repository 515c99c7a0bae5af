//! Checks and additions of the leader, before a request is logged.
//!
//! An entry of the log means the same for ever, on every member and at every replay, so [`crate::apply()`] never becomes
//! stricter. Rules that came later stand here, and so does what only a leader can fill in or decide.

use std::collections::BTreeSet;

use mdm_api::address::{AddressChange, host_of};
use mdm_api::command::{AdminCommand as Admin, DaemonCommand as Daemon, ObjectRef};
use mdm_api::control::{JoinRole, PeerRole};
use mdm_api::disk::DeviceGrowth;
use mdm_api::error::{CommandError, ErrorCode};
use mdm_api::ids::{MdmId, VtreeId};
use mdm_api::invite::{Invited, TOKEN_S, TOKEN_S_MAX, TOKEN_USES_MAX, TokenOrder};
use mdm_api::job::JobOrder;
use mdm_api::model::{AccessMode, Device, DeviceState, LIMIT_AS_IT_IS, Limits, MOVE_LABEL, Mdm, Volume};
use mdm_api::nvme::{NvmeCommand, TargetChange, check_nqn};
use mdm_api::policy::PolicyChange;
use mdm_api::task::TaskEvent;
use mdm_api::text::steers;

use crate::apply::lock;
use crate::command::NewToken;
use crate::limits::STATE_BYTES_FULL;
use crate::{Observed, State};

mod jobs;
mod removal;

pub use jobs::meets_policy;
pub(crate) use removal::devices_removed;

/// A person's command as it is logged, or why it is not. `connected`: the members that are heard, the leader included; `now_s`: what
/// time it is.
pub fn person(state: &State, connected: &BTreeSet<MdmId>, now_s: u64, command: Admin) -> Result<Admin, CommandError> {
    check_texts(&command)?;
    lock::check_span(&command, now_s)?;
    check_unmoved(state, &command)?;
    jobs::check_policy_names(state, &command)?;
    let client = |sdc: ObjectRef| match state.find_sdc(&sdc) {
        Ok(_) => sdc,
        Err(_) => state.sdc_by_ip(&sdc.0).map_or(sdc, |found| ObjectRef(found.to_string())),
    };
    Ok(match command {
        Admin::RemoveMdm { mdm } => {
            if let Ok(member) = state.find_mdm(&mdm) {
                leave_majority(state, connected, member)?;
            }
            Admin::RemoveMdm { mdm }
        }
        Admin::RemoveDevice { .. } | Admin::RemoveSds { .. } => removal::accepted(state, command)?,
        Admin::RemoveVolume { volume, only_snapshot } => {
            let is_other = |found: &&Volume| only_snapshot && found.snapshot_origin().is_none();
            if let Some(found) = state.find_volume(&volume).ok().filter(is_other) {
                let kind = if found.origin.is_some() { "clone" } else { "volume" };
                return refuse(
                    ErrorCode::WrongState,
                    format!("'{}' is a {kind}, not a snapshot", found.name),
                    "`scli volume remove` deletes it with all its data",
                );
            }
            Admin::RemoveVolume { volume, only_snapshot: false }
        }
        Admin::SetMappingLimits { volume, sdc, limits } => {
            let sdc = client(sdc);
            let now = state.find_volume(&volume).ok().zip(state.find_sdc(&sdc).ok());
            let now = now.and_then(|(volume, sdc)| state.mappings().get(&(volume.id, sdc.id)));
            let now = now.map(|mapping| mapping.limits).unwrap_or_default();
            let limit = |asked, now| if asked == LIMIT_AS_IT_IS { now } else { asked };
            let limits = Limits {
                iops: limit(limits.iops, now.iops),
                bandwidth_bytes_per_s: limit(limits.bandwidth_bytes_per_s, now.bandwidth_bytes_per_s),
            };
            Admin::SetMappingLimits { volume, sdc, limits }
        }
        Admin::MapVolume { volume, sdc, access, limits, allow_multiple } => {
            Admin::MapVolume { volume, sdc: client(sdc), access, limits, allow_multiple }
        }
        Admin::UnmapVolume { volume, sdc } => Admin::UnmapVolume { volume, sdc: sdc.map(client) },
        Admin::RenameSdc { sdc, name } => Admin::RenameSdc { sdc: client(sdc), name },
        Admin::RemoveSdc { sdc } => Admin::RemoveSdc { sdc: client(sdc) },
        Admin::ResetSdc { sdc } => Admin::ResetSdc { sdc: client(sdc) },
        Admin::AllowJobs { sdc, is_allowed } => Admin::AllowJobs { sdc: client(sdc), is_allowed },
        command => command,
    })
}

/// Refuses what would make a state larger that hardly fits in a snapshot any more. `saved_bytes`: its size when it was last saved.
/// Everything else has bounds of its own that are far below.
pub fn growth(state: &State, saved_bytes: usize, command: Admin) -> Result<Admin, CommandError> {
    let grows = match &command {
        Admin::AddStoragePool { .. }
        | Admin::AddStoragePoolOfMedia { .. }
        | Admin::AddVolume { .. }
        | Admin::AddThickVolume { .. }
        | Admin::AddSnapshots { .. }
        | Admin::MapVolume { .. }
        | Admin::AddPolicy { .. }
        | Admin::StartJob { order: JobOrder::Restore { .. }, .. }
        | Admin::RestoreVolume { keep: Some(_), .. } => true,
        Admin::LabelVolume { volume, key, value } => {
            !value.is_empty() && state.find_volume(volume).is_ok_and(|volume| !volume.labels.contains_key(key))
        }
        _ => false,
    };
    if !grows || saved_bytes < STATE_BYTES_FULL {
        return Ok(command);
    }
    let message = format!("The metadata has reached its maximum size ({} MiB)", saved_bytes >> 20);
    refuse(
        ErrorCode::TooMany,
        message,
        "remove volumes, snapshots, labels, mappings or storage pools that are no longer needed",
    )
}

/// Refuses what a data server of an earlier release could not keep (F33), and what their devices have no room for.
pub fn by_servers(state: &State, observed: &Observed, command: Admin) -> Result<Admin, CommandError> {
    if let Admin::GrowDevice { device, .. } = command {
        // The log refuses an unknown device, and the audit list then has the attempt.
        let to = state.find_device(&device).ok().map(|found| possible_growth(state, observed, found)).transpose()?;
        return Ok(Admin::GrowDevice { device, to });
    }
    crate::capacity::check_servers(state, observed, &command)?;
    jobs::check_move(state, observed, &command)?;
    removal::check_room(state, observed, &command)?;
    removal::check_leftovers(state, observed, &command)?;
    removal::check_copies(state, observed, &command)?;
    removal::check_fault_set(state, observed, &command)?;
    if matches!(
        command,
        Admin::AddSnapshots { .. } | Admin::RestoreVolume { .. } | Admin::StartJob { .. } | Admin::AddPolicy { .. }
    ) {
        let old = state.sds().values().filter(|sds| observed.lacks_snapshots(sds.id));
        let old: Vec<&str> = old.map(|sds| sds.name.as_str()).collect();
        if !old.is_empty() {
            let message = format!("These data servers run a release without snapshots: {}", old.join(", "));
            return refuse(ErrorCode::Unavailable, message, "upgrade them to this release");
        }
    }
    if let Admin::ClearDeviceError { device } = &command
        && let Some(sds) = state.find_device(device).ok().and_then(|device| state.sds().get(&device.sds))
        && observed.versions.is_before_0_3(PeerRole::Sds(sds.id))
    {
        let message = format!("SDS '{}' runs a release without `clear-error`", sds.name);
        return refuse(ErrorCode::Unavailable, message, "upgrade it, then try again");
    }
    if let Admin::ClearDeviceError { device } = &command
        && let Ok(device) = state.find_device(device)
        && device.slow.is_set()
        && device.state != DeviceState::Failed
        && !observed.responds(state, device.id)
    {
        let message = format!("Device '{}' is offline or does not respond, so it stays marked as slow", device.name);
        return refuse(ErrorCode::WrongState, message, "see `scli alert list`, and try again when the device works");
    }
    if let Admin::AcceptLoss { device } = &command
        && let Some(sds) = state.find_device(device).ok().and_then(|device| state.sds().get(&device.sds))
        && sds.connected
        && observed.refuses_doubt(sds.id)
    {
        let message = format!("SDS '{}' runs a release without `accept-loss`", sds.name);
        return refuse(ErrorCode::Unavailable, message, "upgrade it, then try again");
    }
    Ok(command)
}

fn possible_growth(state: &State, observed: &Observed, device: &Device) -> Result<DeviceGrowth, CommandError> {
    let report = observed.report(state, device.id).filter(|_| observed.is_said_well(state, device.id));
    let (problem, remedy) = match report.map(|report| report.can_grow) {
        Some(Some(growth)) => return Ok(growth),
        Some(None) => (
            "has no unused space that it can take",
            "enlarge its disk, and wait 2 s for its SDS to notice. A device grows to at most four times its first size; for more, use `scli device replace`",
        ),
        None => ("is not in use", "see `scli status`"),
    };
    refuse(ErrorCode::WrongState, format!("Device '{}' {problem}", device.name), remedy)
}

/// A daemon's command as it is logged. `ip`: where it calls from.
pub fn daemon(state: &State, command: Daemon, ip: Option<&str>) -> Daemon {
    // Members of the first release do not know these fields, and would be at another revision for it.
    let is_first = state.log_rules() == 0;
    match command {
        Daemon::RegisterSdc { guid, name, address, .. } => {
            let ip = ip.filter(|_| !is_first).map(str::to_owned);
            Daemon::RegisterSdc { guid, name, address: printable(address), ip }
        }
        Daemon::RegisterSds { sds, nonce, addresses, mut devices } => {
            devices.iter_mut().filter(|_| is_first).for_each(|device| device.path = None);
            Daemon::RegisterSds { sds, nonce, addresses, devices }
        }
        Daemon::PresentDevice { sds, incarnation, mut device } => {
            device.path = device.path.filter(|_| !is_first);
            Daemon::PresentDevice { sds, incarnation, device }
        }
        Daemon::DeviceRefused { sds, incarnation, device, reason } => {
            Daemon::DeviceRefused { sds, incarnation, device, reason: printable(reason) }
        }
        Daemon::DeviceFailed { sds, incarnation, device, reason, open_count } => {
            Daemon::DeviceFailed { sds, incarnation, device, reason: printable(reason), open_count }
        }
        Daemon::ReportTask { sdc, task, mut event } => {
            let texts = match &mut event {
                TaskEvent::Interrupted { reason } | TaskEvent::Failed { reason, .. } => vec![reason],
                TaskEvent::BackedUp { backup, notes, .. } => notes.iter_mut().chain([backup]).collect(),
                _ => Vec::new(),
            };
            texts.into_iter().for_each(|text| *text = printable(std::mem::take(text)));
            Daemon::ReportTask { sdc, task, event }
        }
        command => command,
    }
}

/// Whether a daemon may be recorded as it calls itself where it joins.
pub fn joining(role: &JoinRole) -> Result<(), CommandError> {
    match role {
        JoinRole::Mdm { name, address, peer_address, .. } => {
            check_name(name)?;
            check_text("address", address)?;
            check_text("address", peer_address)
        }
        JoinRole::Sds { name }
        | JoinRole::Sdt { name }
        | JoinRole::Sdc { name: Some(name), .. }
        | JoinRole::Replicator { name: Some(name), .. } => check_name(name),
        JoinRole::Sdc { name: None, .. } | JoinRole::Replicator { name: None, .. } => Ok(()),
    }
}

/// A join token as it is logged. `digest`: of the secret that was drawn for it; `made_by`: the account that asks.
pub fn join_token(
    state: &State,
    order: TokenOrder,
    digest: [u8; 32],
    made_by: String,
    made_s: u64,
) -> Result<NewToken, CommandError> {
    // A name may be given to another one later.
    let invited = match order.invited {
        Invited::Sds(sds) => Invited::Sds(ObjectRef(state.find_sds(&sds)?.id.to_string())),
        Invited::Sdc(Some(sdc)) => Invited::Sdc(Some(ObjectRef(state.find_data_client(&sdc)?.id.to_string()))),
        Invited::Sdt(sdt) => Invited::Sdt(ObjectRef(state.find_target(&sdt)?.id.to_string())),
        invited => invited,
    };
    let uses = if order.uses == 0 { invited.uses() } else { order.uses.min(TOKEN_USES_MAX) };
    let valid_s = if order.valid_s == 0 { TOKEN_S } else { order.valid_s.min(TOKEN_S_MAX) };
    Ok(NewToken { digest, invited, uses, made_by, made_s, expires_s: made_s.saturating_add(valid_s) })
}

/// Whether a member may be recorded at these addresses. `has_left`: another one has said that it is not where its record says,
/// so members may change places.
pub fn moved(
    state: &State,
    mdm: MdmId,
    address: &str,
    peer_address: &str,
    has_left: impl Fn(&Mdm) -> bool,
) -> Result<(), CommandError> {
    let is_there = |other: &Mdm| other.address == address || other.peer_address == peer_address;
    let clash = |other: &&Mdm| other.id != mdm && is_there(other) && !has_left(other);
    match state.mdms().values().find(clash) {
        Some(other) => {
            let message = format!("MDM '{}' is already at '{address}' or '{peer_address}'", other.name);
            refuse(ErrorCode::InvalidArgument, message, "use another address in the configuration")
        }
        None => [address, peer_address].into_iter().try_for_each(|text| check_text("address", text)),
    }
}

/// Without a majority nothing can be changed any more, not even the group: members that are away are removed first.
fn leave_majority(state: &State, connected: &BTreeSet<MdmId>, member: &Mdm) -> Result<(), CommandError> {
    let left = || state.mdms().values().filter(|other| other.id != member.id && other.voter);
    let there = left().filter(|other| connected.contains(&other.id)).count();
    if !member.voter || 2 * there > left().count() {
        return Ok(());
    }
    let away: Vec<&str> = left().filter(|other| !connected.contains(&other.id)).map(|mdm| mdm.name.as_str()).collect();
    let message = format!(
        "Without MDM '{}' only {there} of {} MDMs would be connected, which is not a majority",
        member.name,
        left().count()
    );
    refuse(ErrorCode::WrongState, message, format!("first start or remove {}", away.join(", ")))
}

/// While `scli` 0.2.0 moves the volumes of a tree, only the writes of their client change them.
fn check_unmoved(state: &State, command: &Admin) -> Result<(), CommandError> {
    let changed = match command {
        Admin::AddSnapshots { snapshots, .. } => snapshots.iter().map(|snapshot| &snapshot.volume).collect(),
        Admin::RestoreVolume { snapshot: volume, .. }
        | Admin::ResizeVolume { volume, .. }
        | Admin::RemoveVolume { volume, .. }
        | Admin::SetAccessLimit { volume, .. }
        | Admin::MapVolume { volume, access: AccessMode::ReadWrite, .. }
        | Admin::StartJob { order: JobOrder::Backup { volume, .. }, .. }
        | Admin::SetMappingAccess { volume, access: AccessMode::ReadWrite, .. } => vec![volume],
        _ => return Ok(()),
    };
    let is_for = |copy: &&Volume, tree: VtreeId| {
        copy.job.is_none() && copy.labels.get(MOVE_LABEL).is_some_and(|of| *of == tree.to_string())
    };
    for volume in changed.into_iter().filter_map(|volume| state.find_volume(volume).ok()) {
        if let Some(copy) = state.volumes().values().find(|copy| !copy.removing && is_for(copy, volume.vtree)) {
            let message = format!("Volume '{}' is being moved", volume.name);
            let remedy = format!(
                "wait for it to finish; if it was interrupted, run `scli volume move` with --cancel (it removes '{}')",
                copy.name
            );
            return refuse(ErrorCode::Busy, message, remedy);
        }
    }
    Ok(())
}

fn check_texts(command: &Admin) -> Result<(), CommandError> {
    match command {
        Admin::RenameSystem { name }
        | Admin::RenameMdm { name, .. }
        | Admin::AddProtectionDomain { name }
        | Admin::AddProtectionDomainWith { name, .. }
        | Admin::RenameProtectionDomain { name, .. }
        | Admin::AddFaultSet { name, .. }
        | Admin::RenameFaultSet { name, .. }
        | Admin::AddStoragePool { name, .. }
        | Admin::AddStoragePoolOfMedia { name, .. }
        | Admin::RenameStoragePool { name, .. }
        | Admin::RenameSds { name, .. }
        | Admin::RenameDevice { name, .. }
        | Admin::RenameSdc { name, .. }
        | Admin::AddProject { name, .. }
        | Admin::Nvme(
            NvmeCommand::AddTarget { name, .. } | NvmeCommand::ChangeTarget { change: TargetChange::Rename(name), .. },
        )
        | Admin::RenameVolume { name, .. } => check_name(name),
        Admin::AddUser { name, password_hash, .. } | Admin::AddProjectUser { name, password_hash, .. } => {
            check_name(name)?;
            check_hash(password_hash)
        }
        Admin::Nvme(NvmeCommand::AddHost { name, nqn, .. }) => {
            check_nqn(nqn).and(name.as_deref().map_or(Ok(()), check_name))
        }
        Admin::SetPassword { password_hash, .. } => check_hash(password_hash),
        Admin::AddMdm { name, address, peer_address, .. } => {
            check_name(name)?;
            check_text("address", address)?;
            check_text("address", peer_address)
        }
        Admin::AddSds { name, addresses, .. } => {
            check_name(name)?;
            addresses.iter().try_for_each(|address| check_text("address", address))
        }
        Admin::AddSdsWithRoles { name, addresses, .. } => {
            check_name(name)?;
            addresses.iter().try_for_each(|(address, _)| check_text("address", address))
        }
        Admin::ChangeSdsAddress { address, change: AddressChange::Add(_), .. } if is_wildcard(address) => {
            let message = format!("Other hosts cannot connect to {address}");
            refuse(ErrorCode::InvalidArgument, message, "give one of the addresses that `ip address` shows on its host")
        }
        Admin::ChangeSdsAddress { address, .. } => check_text("address", address),
        Admin::ReplaceDevice { path, .. } | Admin::EraseAndReplaceDevice { path, .. } => check_text("path", path),
        Admin::AddDevice { name, path, .. } | Admin::EraseAndAddDevice { name, path, .. } => {
            name.as_deref().map_or(Ok(()), check_name)?;
            check_text("path", path)
        }
        Admin::AddSdc { name, .. } => name.as_deref().map_or(Ok(()), check_name),
        Admin::AddVolume { name, labels, .. } | Admin::AddThickVolume { name, labels, .. } => {
            check_name(name)?;
            labels.values().try_for_each(|value| check_text("label", value))
        }
        Admin::MuteAlert { code, object, .. } | Admin::UnmuteAlert { code, object } => {
            check_text("code", code)?;
            object.as_deref().map_or(Ok(()), |object| check_text("object", object))
        }
        Admin::LabelVolume { value, .. } => check_text("label", value),
        Admin::AddSnapshots { snapshots, .. } => snapshots.iter().try_for_each(|snapshot| {
            check_name(&snapshot.name)?;
            snapshot.labels.values().try_for_each(|value| check_text("label", value))
        }),
        Admin::RestoreVolume { keep, .. } => keep.as_deref().map_or(Ok(()), check_name),
        Admin::StartJob { order: JobOrder::Backup { store, .. }, .. } => check_text("store", store),
        Admin::StartJob { order: JobOrder::Restore { name, store, backup, labels, .. }, .. } => {
            check_name(name)?;
            check_text("store", store)?;
            check_text("backup", backup)?;
            labels.values().try_for_each(|value| check_text("label", value))
        }
        Admin::AddPolicy { settings, .. } => settings.label.iter().try_for_each(|label| check_text("label", label)),
        Admin::ChangePolicy { change: PolicyChange::Set { label: Some(label), .. }, .. } => check_text("label", label),
        _ => Ok(()),
    }
}

/// Beyond [`crate::apply()`]'s rules: names become names of files and links.
fn check_name(name: &str) -> Result<(), CommandError> {
    match name {
        "." | ".." => {
            refuse(ErrorCode::NameInvalid, format!("'{name}' is not a valid name"), "include a letter or a digit")
        }
        _ => Ok(()),
    }
}

/// How every password is hashed: argon2id with 19 MiB and 2 rounds. A check obeys the costs that a hash names, so one with
/// others could take all memory of every manager.
const PASSWORD_HASH: &str = "$argon2id$v=19$m=19456,t=2,p=1$";

/// True for a password's hash that costs what it should.
pub fn is_password_hash(hash: &str) -> bool {
    let parts = hash.strip_prefix(PASSWORD_HASH).and_then(|rest| rest.split_once('$'));
    let is_base64 = |text: &str| text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"+/".contains(&byte));
    parts.is_some_and(|(salt, hash)| {
        (11..=64).contains(&salt.len()) && hash.len() == 43 && is_base64(salt) && is_base64(hash)
    })
}

fn check_hash(hash: &str) -> Result<(), CommandError> {
    if is_password_hash(hash) {
        return Ok(());
    }
    let message = "Unsupported password hash".to_owned();
    refuse(ErrorCode::InvalidArgument, message, "set the password with `scli` from this release")
}

/// What is shown on terminals moves no cursor there.
fn is_wildcard(address: &str) -> bool {
    [address, host_of(address)].iter().any(|host| ["0.0.0.0", "[::]"].contains(host)) || address == "::"
}

fn check_text(what: &str, text: &str) -> Result<(), CommandError> {
    if text.chars().any(steers) {
        let message = format!("The {what} {text:?} contains control characters");
        return refuse(ErrorCode::InvalidArgument, message, "remove them");
    }
    Ok(())
}

fn printable(text: String) -> String {
    text.chars().map(|c| if steers(c) { ' ' } else { c }).collect()
}

fn refuse<T>(code: ErrorCode, message: String, remedy: impl Into<String>) -> Result<T, CommandError> {
    Err(CommandError::new(code, message, remedy))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use mdm_api::command::NewSnapshot;
    use mdm_api::limits::LOCK_S_MAX;
    use mdm_api::model::{LOCK_LABEL, MdmRole};

    use super::*;
    use crate::command::LeaderCommand;
    use crate::testing::{GIB, World, code, id};

    const NOW_S: u64 = 1_700_000_000;

    fn ask(world: &World, command: Admin) -> Result<Admin, CommandError> {
        person(&world.state, &world.state.mdms().keys().copied().collect(), NOW_S, command)
    }

    #[test]
    fn a_name_that_means_a_folder_is_refused_and_one_that_is_stored_stays() {
        let mut world = World::new(2, 1, 2, 4);
        for name in [".", ".."].map(str::to_owned) {
            let add = Admin::AddVolume { name, storage_pool: None, size_bytes: GIB, labels: Default::default() };
            assert_eq!(ask(&world, add.clone()).unwrap_err().code, ErrorCode::NameInvalid);
            assert!(world.admin(add).is_ok(), "an entry that is in the log means what it meant");
        }
        let name = "a=b/c".to_owned();
        let add = Admin::AddVolume { name, storage_pool: None, size_bytes: GIB, labels: Default::default() };
        assert_eq!(ask(&world, add.clone()), Ok(add), "as ScaleIO's clients name volumes");
    }

    #[test]
    fn text_that_would_move_a_terminals_cursor_is_refused_or_cleaned() {
        let world = World::empty();
        for value in ["a\u{1b}[2J", "a\rb", "a\nb", "a\u{85}", "a\u{202e}b", "a\u{2028}b"].map(str::to_owned) {
            let label = Admin::LabelVolume { volume: id(1), key: "k".to_owned(), value: value.clone() };
            assert_eq!(ask(&world, label).unwrap_err().code, ErrorCode::InvalidArgument);
            let guid = Default::default();
            let register = Daemon::RegisterSdc { guid, name: None, address: value, ip: Some("forged".to_owned()) };
            let Daemon::RegisterSdc { address, ip, .. } = daemon(&world.state, register, Some("10.0.0.5")) else {
                panic!()
            };
            assert!(!address.chars().any(steers), "{address:?}");
            assert_eq!(ip.as_deref(), Some("10.0.0.5"), "the leader sees it itself");
        }
    }

    #[test]
    fn a_state_that_hardly_fits_in_a_snapshot_takes_nothing_more_and_lets_everything_go() {
        let mut world = World::new(2, 1, 2, 4);
        let volume = id(world.add_volume("v", GIB).0);
        let label = |key: &str, value: &str| Admin::LabelVolume {
            volume: volume.clone(),
            key: key.to_owned(),
            value: value.to_owned(),
        };
        world.admin(label("known", "old")).unwrap();
        let at = |saved_bytes, command| growth(&world.state, saved_bytes, command);
        assert!(at(STATE_BYTES_FULL - 1, label("k", "v")).is_ok());
        let error = at(STATE_BYTES_FULL, label("k", "v")).unwrap_err();
        assert!(error.message.contains("192 MiB") && error.remedy.contains("labels"), "{error}");
        assert!(at(STATE_BYTES_FULL, label("known", "new")).is_ok());
        assert!(at(STATE_BYTES_FULL, label("known", "")).is_ok());
        assert!(at(STATE_BYTES_FULL, Admin::RemoveVolume { volume: volume.clone(), only_snapshot: false }).is_ok());
    }

    #[test]
    fn a_lock_has_a_longest_time_and_the_refusal_names_it() {
        let world = World::empty();
        let lock = |value: String| {
            let labels = BTreeMap::from([(LOCK_LABEL.to_owned(), value.clone())]);
            let snapshot = NewSnapshot { volume: id(1), name: String::new(), labels };
            let take = Admin::AddSnapshots { snapshots: vec![snapshot], is_clone: false, is_read_only: true };
            let label = Admin::LabelVolume { volume: id(1), key: LOCK_LABEL.to_owned(), value };
            [take, label].map(|command| ask(&world, command))
        };
        for value in [format!("+{LOCK_S_MAX}"), (NOW_S + LOCK_S_MAX).to_string()] {
            assert!(lock(value.clone()).iter().all(Result::is_ok), "{value}");
        }
        for value in [format!("+{}", LOCK_S_MAX + 1), (NOW_S + LOCK_S_MAX + 1).to_string()] {
            for refused in lock(value) {
                assert!(refused.unwrap_err().message.contains("3650 days"));
            }
        }
    }

    #[test]
    fn only_a_snapshot_is_removed_as_one() {
        let mut world = World::new(2, 1, 2, 4);
        let volume = world.add_volume("v", GIB);
        let mut copy = |name: &str, is_clone| {
            let snapshot = NewSnapshot { volume: id(volume.0), name: name.to_owned(), labels: BTreeMap::new() };
            world.admin(Admin::AddSnapshots { snapshots: vec![snapshot], is_clone, is_read_only: false }).unwrap();
            world.leader(LeaderCommand::SnapshotsComplete { taken: world.state.revision() }).unwrap();
        };
        copy("monday", false);
        copy("shop", true);
        let remove = |name: &str| ask(&world, Admin::RemoveVolume { volume: name.into(), only_snapshot: true });
        assert!(remove("monday").is_ok());
        for (name, kind) in [("v", "a volume"), ("shop", "a clone")] {
            let error = remove(name).unwrap_err();
            assert!(error.code == ErrorCode::WrongState && error.message.contains(kind), "{error}");
        }
    }

    #[test]
    fn a_limit_that_is_not_given_stays_as_it_was() {
        let mut world = World::new(2, 1, 2, 4);
        let (volume, sdc) = (world.add_volume("v", GIB), world.add_sdc(1));
        world.map(volume, sdc).unwrap();
        let mut limit = |iops, bandwidth_bytes_per_s| {
            let limits = Limits { iops, bandwidth_bytes_per_s };
            let asked = Admin::SetMappingLimits { volume: id(volume.0), sdc: id(sdc.0), limits };
            let logged = ask(&world, asked).unwrap();
            world.admin(logged).unwrap();
            let limits = world.state.mappings()[&(volume, sdc)].limits;
            (limits.iops, limits.bandwidth_bytes_per_s)
        };
        assert_eq!(limit(LIMIT_AS_IT_IS, 10), (0, 10));
        assert_eq!(limit(100, LIMIT_AS_IT_IS), (100, 10));
        assert_eq!(limit(LIMIT_AS_IT_IS, 0), (100, 0), "0 lifts it");
    }

    #[test]
    fn a_password_hash_names_no_costs_of_its_own() {
        let world = World::empty();
        let hash = |head: &str| format!("{head}{}${}", "a".repeat(22), "b".repeat(43));
        let set = |password_hash| ask(&world, Admin::SetPassword { user: ObjectRef::from("admin"), password_hash });
        assert!(set(hash(PASSWORD_HASH)).is_ok());
        for head in [
            "$argon2id$v=19$m=4194304,t=2,p=1$",
            "$argon2id$v=19$m=19456,t=4000000000,p=1$",
            "$argon2id$v=19$m=19456,t=2,p=16$",
            "$argon2id$v=16$m=19456,t=2,p=1$",
            "$argon2i$v=19$m=19456,t=2,p=1$",
            "$argon2id$m=19456,t=2,p=1$",
        ] {
            assert_eq!(set(hash(head)).unwrap_err().code, ErrorCode::InvalidArgument, "{head}");
        }
        assert!(set(format!("{PASSWORD_HASH}aaaaaaaaaaaaaaaaaaaaaa$short")).is_err());
    }

    #[test]
    fn a_client_is_found_by_the_address_that_it_calls_from() {
        let mut world = World::new(2, 1, 2, 4);
        let (volume, sdc) = (world.add_volume("v", GIB), world.add_sdc(1));
        let guid = world.state.sdcs()[&sdc].guid;
        let register = Daemon::RegisterSdc { guid, name: None, address: "host".to_owned(), ip: None };
        let register = daemon(&world.state, register, Some("10.0.0.5"));
        world.daemon(register).unwrap();
        assert_eq!(world.state.sdcs()[&sdc].address, "host");
        let unmap = Admin::UnmapVolume { volume: id(volume.0), sdc: Some(ObjectRef::from("10.0.0.5")) };
        let Ok(Admin::UnmapVolume { sdc: Some(found), .. }) = ask(&world, unmap) else { panic!("refused") };
        assert_eq!(found, id(sdc.0));
    }

    #[test]
    fn a_member_is_not_removed_where_the_others_would_have_no_majority() {
        let mut world = World::empty();
        for number in 2..=3 {
            let (name, address) = (format!("mdm{number}"), format!("127.0.0.{number}:6611"));
            let (peer_address, store_id) = (format!("127.0.0.{number}:9011"), 77 + number);
            let add = Admin::AddMdm { name, role: MdmRole::Manager, address, peer_address, store_id };
            let mdm = MdmId(world.object(add));
            world.leader(LeaderCommand::SetMdmVoter { mdm, voter: true }).unwrap();
        }
        let [first, second, third] = world.state.mdms().keys().copied().collect::<Vec<_>>().try_into().unwrap();
        let remove = |mdm: MdmId| Admin::RemoveMdm { mdm: id(mdm.0) };
        let connected = BTreeSet::from([first, second]);
        let error = person(&world.state, &connected, NOW_S, remove(second)).unwrap_err();
        assert_eq!(error.code, ErrorCode::WrongState);
        assert!(error.remedy.contains("mdm3"), "{error}");
        assert!(person(&world.state, &connected, NOW_S, remove(third)).is_ok(), "the dead one goes first");
        world.admin(remove(third)).unwrap();
        assert!(person(&world.state, &connected, NOW_S, remove(second)).is_ok());
        assert_eq!(code(world.admin(remove(third))), ErrorCode::MdmNotFound);
        let taken = &world.state.mdms()[&first];
        let to = |address: &str, has_left| moved(&world.state, second, address, "127.0.0.9:9011", |_| has_left);
        assert!(to(&taken.address, false).is_err());
        assert!(to(&taken.address, true).is_ok(), "two may change places");
        assert!(to("127.0.0.9:6611", false).is_ok());
    }
}
