//! Checks and additions of the leader, before a request is logged.
//!
//! An entry of the log means the same for ever, on every member and at every replay, so [`crate::apply()`] never becomes
//! stricter. Rules that came later stand here, and so does what only a leader can fill in or decide.

use std::collections::BTreeSet;

use mdm_api::command::{AdminCommand as Admin, DaemonCommand as Daemon, ObjectRef};
use mdm_api::control::{JoinRole, PeerRole};
use mdm_api::disk::DeviceGrowth;
use mdm_api::epoch::Nanos;
use mdm_api::error::{CommandError, ErrorCode};
use mdm_api::feature::Feature;
use mdm_api::footprint::{Footprint, Use};
use mdm_api::ids::MdmId;
use mdm_api::invite::{Invited, TOKEN_S, TOKEN_S_MAX, TOKEN_USES_MAX, TokenOrder};
use mdm_api::model::{Device, DeviceState, LIMIT_AS_IT_IS, Limits, Mdm, Volume};
use mdm_api::share::ShareCommand;
use mdm_api::task::TaskEvent;

use crate::planning::reconcile::appoint;
use crate::replicated::command::NewToken;
use crate::replicated::limits::STATE_BYTES_FULL;
use crate::replicated::names::named;
use crate::replicated::state::FaultUnit;
use crate::{Observed, State};

mod full_form;
mod jobs;
mod journals;
mod layouts;
mod removal;
pub(crate) mod restores;
mod texts;
mod trial;
mod volume_coding;
mod zones;

pub use jobs::meets_policy;
pub use journals::check_new_device;
pub(crate) use removal::check_dispensable;
pub use texts::is_password_hash;
use texts::{check_name, check_text, printable};
pub use trial::try_all;

/// What the leader knows besides the state.
pub trait Leader {
    /// What it has heard of the daemons.
    fn observed(&self) -> &Observed;
    /// The members that it hears, itself included.
    fn connected(&self, now: Nanos) -> BTreeSet<MdmId>;
    /// Refuses to take a server out of service that the others cannot do without.
    fn check_stop(&self, now: Nanos, sds: &ObjectRef) -> Result<(), CommandError>;
    /// The same for a zone.
    fn check_zone_stop(&self, now: Nanos, zone: &ObjectRef) -> Result<(), CommandError>;
}

/// The circumstances of a request.
#[derive(Clone, Copy, Debug, Default)]
pub struct Circumstances<'a> {
    pub request_id: u128,
    /// The project that the caller is limited to.
    pub project: Option<&'a str>,
    pub now: Nanos,
    /// Seconds since 1970.
    pub now_s: u64,
    /// The size of the state when it was last saved.
    pub saved_bytes: usize,
    /// The newest rules of the log that all members know.
    pub common_rules: u16,
}

/// All checks of an administrator's command: the command as it is logged, or why it is not.
pub fn admit(
    state: &State,
    leader: &dyn Leader,
    circumstances: Circumstances<'_>,
    command: Admin,
) -> Result<Admin, CommandError> {
    let mut command = full_form::of(command);
    let Circumstances { request_id, project, now, now_s, saved_bytes, common_rules } = circumstances;
    if common_rules.max(state.log_rules()) < Feature::UndecidedCopies.log_rules() {
        command.decide_copies(|domain| fault_units_in(state, domain));
    }
    if common_rules.max(state.log_rules()) < Feature::ErasedDisks.log_rules() {
        command.keep_data_on_disks();
    }
    let observed = leader.observed();
    // The volume of a repeated command may have been renamed or removed by it.
    if !state.remembers(request_id) {
        // This comes first. The other checks could name the volumes of other projects.
        project.map_or(Ok(()), |project| crate::replicated::projects::check_command(state, project, &command))?;
        crate::observed::replicators::admit(state, observed, now, &command)?;
    }
    let command = if state.remembers(request_id) { command } else { restores::admit(state, observed, command)? };
    let command = person(state, &leader.connected(now), now_s, command)?;
    let command = growth(state, saved_bytes, command)?;
    command.footprint().stopped_server.map_or(Ok(()), |sds| leader.check_stop(now, sds))?;
    let command = if state.remembers(request_id) { command } else { zones::admit(state, leader, now, command)? };
    let command = crate::observed::nvme::admit(state, observed, now, command)?;
    let command =
        if state.remembers(request_id) { command } else { super::shares::admit(state, observed, command, now)? };
    by_servers(state, observed, command)
}

fn fault_units_in(state: &State, domain: Option<&ObjectRef>) -> usize {
    // The command itself refuses an unknown domain.
    let Ok(domain) = state.find_domain_or_only(domain) else { return 0 };
    let servers = state.sds().values().filter(|sds| sds.protection_domain == domain.id);
    servers.map(FaultUnit::of).collect::<BTreeSet<_>>().len()
}

/// A person's command as it is logged, or why it is not. `connected`: the members that are heard, the leader included; `now_s`: what
/// time it is.
pub fn person(state: &State, connected: &BTreeSet<MdmId>, now_s: u64, command: Admin) -> Result<Admin, CommandError> {
    let footprint = command.footprint();
    texts::check(state, &footprint, now_s)?;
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
            let of_share = state.find_share(&volume).ok().map(|(_, share)| share.limits);
            let now = of_share.or(now.map(|mapping| mapping.limits)).unwrap_or_default();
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
        Admin::Share(ShareCommand::HandOver { volume, sdc }) => {
            Admin::Share(ShareCommand::HandOver { volume, sdc: sdc.map(client) })
        }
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
    let footprint = command.footprint();
    let gets_label = |volume: &Volume| {
        footprint.labels.iter().any(|(key, value)| !value.is_empty() && !volume.labels.contains_key(*key))
    };
    let grows = || footprint.adds_metadata || state.used_volumes(&footprint).iter().any(|(own, _)| gets_label(own));
    if saved_bytes < STATE_BYTES_FULL || !grows() {
        return Ok(command);
    }
    let message = format!("The metadata has reached its maximum size ({} MiB)", saved_bytes >> 20);
    refuse(
        ErrorCode::TooMany,
        message,
        "remove volumes, snapshots, labels, mappings or storage pools that are no longer needed",
    )
}

/// Refuses what a data server is too old for (F33), and what the devices have no room for.
pub fn by_servers(state: &State, observed: &Observed, command: Admin) -> Result<Admin, CommandError> {
    if let Admin::GrowDevice { device, .. } = command {
        // The log refuses an unknown device, and the audit list then has the attempt.
        let to = state.find_device(&device).ok().map(|found| possible_growth(state, observed, found)).transpose()?;
        return Ok(Admin::GrowDevice { device, to });
    }
    let command = layouts::decide(state, observed, removal::keep_spare(state, command)?)?;
    let footprint = command.footprint();
    check_server_feature(state, observed, &footprint)?;
    if let Some(Ok(sdc)) = footprint.client.map(|sdc| state.find_sdc(sdc)) {
        let mut mapped =
            state.used_volumes(&footprint).into_iter().filter(|(_, usage)| matches!(usage, Use::Map(_) | Use::Share));
        mapped.try_for_each(|(volume, _)| observed.versions.admit_user(state, PeerRole::Sdc(sdc.id), volume.id))?;
    }
    jobs::check_move(state, observed, &command, &footprint)?;
    jobs::check_key(state, observed, &footprint)?;
    removal::check_room(state, observed, &command)?;
    removal::check_leftovers(state, observed, &command)?;
    removal::check_copies(state, observed, &command)?;
    removal::check_coding(state, observed, &command)?;
    removal::check_fault_set(state, observed, &command)?;
    volume_coding::check_room(state, observed, &command)?;
    journals::check_command(state, observed, &command, &footprint)?;
    if let Admin::ClearDeviceError { device } = &command
        && let Ok(device) = state.find_device(device)
        && device.slow.is_set()
        && device.state != DeviceState::Failed
        && !observed.responds(state, device.id)
    {
        let message = format!("Device '{}' is offline or does not respond, so it stays marked as slow", device.name);
        return refuse(ErrorCode::WrongState, message, "see `scli alert list`, and try again when the device works");
    }
    if let Admin::AcceptLoss { device, .. } = command {
        let found = state.find_device(&device).ok();
        let newer = found.map(|found| appoint::newer_copies(state, observed, found.id)).unwrap_or_default();
        return Ok(Admin::AcceptLoss { device, newer });
    }
    Ok(command)
}

fn check_server_feature(state: &State, observed: &Observed, footprint: &Footprint<'_>) -> Result<(), CommandError> {
    let Some((feature, name)) = footprint.server_feature else { return Ok(()) };
    let old = state.sds().values().filter(|sds| observed.versions.lacks(PeerRole::Sds(sds.id), feature));
    let old = named(old.map(|sds| &sds.name));
    if old.is_empty() {
        return Ok(());
    }
    let message = format!("These data servers run a release without {name}: {old}");
    refuse(ErrorCode::WrongState, message, "upgrade them, then try again")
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
pub fn daemon(command: Daemon, ip: Option<&str>) -> Daemon {
    match command {
        Daemon::RegisterSdc { guid, name, address, .. } => {
            let ip = ip.map(str::to_owned);
            Daemon::RegisterSdc { guid, name, address: printable(address), ip }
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
        Invited::DockerHost(user) => Invited::DockerHost(ObjectRef(state.find_user(&user)?.id.to_string())),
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

fn refuse<T>(code: ErrorCode, message: String, remedy: impl Into<String>) -> Result<T, CommandError> {
    Err(CommandError::new(code, message, remedy))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use mdm_api::command::NewSnapshot;
    use mdm_api::limits::LOCK_S_MAX;
    use mdm_api::model::{LOCK_LABEL, MdmRole};
    use mdm_api::text::steers;

    use super::texts::PASSWORD_HASH;
    use super::*;
    use crate::replicated::command::LeaderCommand;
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
            let Daemon::RegisterSdc { address, ip, .. } = daemon(register, Some("10.0.0.5")) else { panic!() };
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
        let register = daemon(register, Some("10.0.0.5"));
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
