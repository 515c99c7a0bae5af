//! The classic commands: which there are, what they take, what they do.

use daemon::printing::printable;
use mdm_api::command::{AdminCommand as Admin, CommandAnswer, ObjectRef, StoragePoolView, SystemView};
use mdm_api::error::ErrorCode;
use mdm_api::limits::{CLASSIC_GRANULE_BYTES, MAINTENANCE_S_MAX};
use mdm_api::model::{AccessMode, Limits, ProtectionDomain, Sds, UserRole};
use mdm_client::ClientError;

use super::flags::Flags;
use super::{Failure, print, snapshots};
use crate::session::{NotLoggedIn, Place, Session};
use crate::{ask, managers};

/// A classic command.
pub struct Classic {
    /// Its name, without the dashes.
    pub name: &'static str,
    flags: &'static [&'static str],
    switches: &'static [&'static str],
}

const fn classic(name: &'static str, flags: &'static [&'static str], switches: &'static [&'static str]) -> Classic {
    Classic { name, flags, switches }
}

pub(super) const VOLUME: [&str; 2] = ["volume_id", "volume_name"];
const SDC: [&str; 4] = ["sdc_id", "sdc_name", "sdc_guid", "sdc_ip"];
const DOMAIN: [&str; 2] = ["protection_domain_id", "protection_domain_name"];
const POOL: [&str; 2] = ["storage_pool_id", "storage_pool_name"];
const SDS: [&str; 3] = ["sds_id", "sds_name", "sds_ip"];
const DEVICE: [&str; 6] = ["device_id", "device_name", "device_path", "sds_id", "sds_name", "sds_ip"];

/// What every command takes and none needs: scripts put them everywhere.
const ACCEPTED: [&str; 2] = ["--approve_certificate", "--accept_license"];

/// ScaleIO's message when a login is needed; scripts match this exact line and then log in.
const LOG_IN: &str = "Invalid session. Please login and try again.";

/// Every classic command that is understood.
pub static COMMANDS: &[Classic] = &[
    classic("login", &["username", "password"], &[]),
    classic("logout", &[], &[]),
    classic("query_all", &[], &[]),
    classic("query_cluster", &[], &[]),
    classic("query_all_volumes", &[], &[]),
    classic("query_all_sds", &[], &[]),
    classic("query_all_sdc", &[], &[]),
    classic("query_volume", &["volume_id", "volume_name"], &[]),
    classic("query_sds", &["sds_id", "sds_name", "sds_ip"], &[]),
    classic(
        "add_volume",
        &[
            "protection_domain_id",
            "protection_domain_name",
            "storage_pool_id",
            "storage_pool_name",
            "size_gb",
            "volume_name",
        ],
        &["thin_provisioned", "thick_provisioned"],
    ),
    classic("remove_volume", &["volume_id", "volume_name"], &["i_am_sure"]),
    classic("rename_volume", &["volume_id", "volume_name", "new_name"], &[]),
    classic("modify_volume_capacity", &["volume_id", "volume_name", "size_gb"], &[]),
    classic(
        "map_volume_to_sdc",
        &["volume_id", "volume_name", "sdc_id", "sdc_name", "sdc_guid", "sdc_ip"],
        &["allow_multi_map"],
    ),
    classic(
        "unmap_volume_from_sdc",
        &["volume_id", "volume_name", "sdc_id", "sdc_name", "sdc_guid", "sdc_ip"],
        &["all_sdcs", "i_am_sure"],
    ),
    classic("snapshot_volume", &["volume_id", "volume_name", "snapshot_name"], &[]),
    classic("remove_consistency_group_snapshots", &["consistency_group_id"], &["i_am_sure"]),
    classic("rename_system", &["new_name"], &[]),
    classic("add_protection_domain", &["protection_domain_name"], &[]),
    classic("add_storage_pool", &["protection_domain_id", "protection_domain_name", "storage_pool_name"], &[]),
    classic("rename_sdc", &["sdc_id", "sdc_name", "sdc_guid", "sdc_ip", "new_name"], &[]),
    classic("enter_maintenance_mode", &SDS, &["protected"]),
    classic("exit_maintenance_mode", &SDS, &[]),
    classic("clear_device_error", &DEVICE, &[]),
    classic("clear_sds_device_error", &DEVICE, &[]),
    classic("version", &[], &[]),
];

/// The command and its flags, and the managers that the line names.
fn parse(words: &[String]) -> Result<(&'static Classic, Flags, Vec<String>), Failure> {
    let mut words = words.to_vec();
    let mut mdms = Vec::new();
    if let Some(at) = words.iter().position(|word| word == "--mdm_ip") {
        let list = words.get(at + 1).cloned().ok_or_else(|| Failure::Usage("--mdm_ip needs a value".to_owned()))?;
        mdms = list.split(',').map(with_port).collect();
        words.drain(at..at + 2);
    }
    words.retain(|word| !ACCEPTED.contains(&word.as_str()));
    let command = COMMANDS
        .iter()
        .find(|command| words.iter().any(|word| word.strip_prefix("--") == Some(command.name)))
        .ok_or_else(|| Failure::Usage("no command: see docs/reference/scli.md for the classic spellings".to_owned()))?;
    let flags = Flags::parse(command.name, &words, command.flags, command.switches)?;
    Ok((command, flags, mdms))
}

/// Runs a classic line.
pub async fn run(words: &[String]) -> Result<(), Failure> {
    let (command, flags, mdms) = parse(words)?;
    let place = Place::of_environment(mdms);
    match command.name {
        "login" => return login(&place, &flags).await,
        "logout" => {
            place.logout().await.map_err(unreachable)?;
            return print_line("Logged out.");
        }
        "version" => return print_line(&format!("Ashlar scli Version: {}", print::VERSION)),
        _ => {}
    }
    let session = place.open().map_err(failure)?;
    let view = ask::system_view(&session).await.and_then(print::plain).map_err(failure)?;
    let text = perform(&session, &view, command.name, &flags).await?;
    print_line(&text)
}

fn print_line(text: &str) -> Result<(), Failure> {
    crate::output::print_line(text).map_err(|error| Failure::Usage(error.to_string()))
}

async fn login(place: &Place, flags: &Flags) -> Result<(), Failure> {
    let user = flags.need(&["username"])?;
    let password = flags.need(&["password"])?;
    let (role, system) = place.login(user, password).await.map_err(failure)?;
    let role = if role == UserRole::SuperUser { "SuperUser".to_owned() } else { format!("{role:?}") };
    print_line(&format!("Logged in. User role is {role}. System ID is {system}"))
}

/// ScaleIO's `--mdm_ip` has no ports.
fn with_port(address: &str) -> String {
    if address.contains(':') { address.to_owned() } else { format!("{address}:6611") }
}

pub(super) fn failure(error: anyhow::Error) -> Failure {
    if let Some(NotLoggedIn) = error.downcast_ref() {
        return log_in(
            "set ASHLAR_CA to the system's authority.pem, then --login --username U --password P --mdm_ip A",
        );
    }
    if managers::are_unavailable(&error) {
        return Failure::Unreachable(format!("{error:#}"));
    }
    match error.downcast_ref::<ClientError>() {
        Some(ClientError::Refused(refused)) if refused.code == ErrorCode::InvalidSession => log_in(&refused.remedy),
        Some(ClientError::Refused(refused)) => Failure::Refused(printable(&refused.to_string()).into_owned()),
        _ => Failure::Refused(format!("{error:#}")),
    }
}

fn log_in(remedy: &str) -> Failure {
    Failure::Refused(format!("{LOG_IN}\n{remedy}"))
}

fn unreachable(error: anyhow::Error) -> Failure {
    Failure::Unreachable(format!("{error:#}"))
}

async fn perform(session: &Session, view: &SystemView, name: &str, flags: &Flags) -> Result<String, Failure> {
    Ok(match name {
        "query_all" => print::query_all(view),
        "query_cluster" => print::query_cluster(&view.cluster),
        "query_all_volumes" => print::query_all_volumes(view),
        "query_all_sds" => print::query_all_sds(view),
        "query_all_sdc" => print::query_all_sdc(view),
        "query_volume" => {
            let wanted = flags.need(&VOLUME)?;
            let volume = view.volumes.iter().find(|v| ask::means(wanted, &v.name, v.id));
            print::query_volume(view, volume.ok_or_else(|| Failure::Refused("Could not find the volume".to_owned()))?)
        }
        "query_sds" => print::query_sds(view, server(view, flags)?),
        "add_volume" => add_volume(session, view, flags).await?,
        "modify_volume_capacity" => modify_capacity(session, flags).await?,
        "snapshot_volume" => snapshots::take(session, view, flags).await?,
        "remove_consistency_group_snapshots" => snapshots::remove(session, view, flags).await?,
        _ => change(session, view, name, flags).await?,
    })
}

/// Rounds up to 8 GiB, and the line that says so.
fn classic_size(flags: &Flags) -> Result<(u64, u64, String), Failure> {
    let text = flags.need(&["size_gb"])?;
    let gib: u64 = text.parse().map_err(|_| Failure::Usage(format!("--size_gb {text}: give a whole number of GB")))?;
    let bytes = gib.checked_mul(1 << 30).and_then(|bytes| bytes.checked_next_multiple_of(CLASSIC_GRANULE_BYTES));
    let bytes = bytes.ok_or_else(|| Failure::Usage(format!("--size_gb {text} is too large")))?;
    let rounded = bytes >> 30;
    let notice = if rounded == gib { String::new() } else { format!("Rounding up volume size to {rounded} GB\n") };
    Ok((bytes, rounded, notice))
}

/// The pool for a new volume. Names of pools are unique within a protection domain only.
fn pool(
    domains: &[ProtectionDomain],
    pools: &[StoragePoolView],
    domain: Option<&str>,
    pool: Option<&str>,
) -> Result<Option<ObjectRef>, Failure> {
    let Some(domain) = domain else { return Ok(pool.map(ObjectRef::from)) };
    let found = domains.iter().find(|known| ask::means(domain, &known.name, known.id));
    let found = found.ok_or_else(|| Failure::Refused("Could not find Protection Domain".to_owned()))?;
    let pools = pools.iter().map(|view| &view.pool).filter(|own| own.protection_domain == found.id);
    let mut pools = pools.filter(|own| pool.is_none_or(|wanted| ask::means(wanted, &own.name, own.id)));
    match (pools.next(), pools.next()) {
        (Some(only), None) => Ok(Some(ObjectRef(only.id.to_string()))),
        (Some(_), Some(_)) => Err(Failure::Usage("the protection domain has several pools: name one".to_owned())),
        (None, _) => Err(Failure::Refused("Could not find Storage Pool".to_owned())),
    }
}

async fn add_volume(session: &Session, view: &SystemView, flags: &Flags) -> Result<String, Failure> {
    let is_thick = flags.has("thick_provisioned");
    if is_thick && flags.has("thin_provisioned") {
        return Err(Failure::Usage("give --thin_provisioned or --thick_provisioned, not both".to_owned()));
    }
    let (size_bytes, gib, notice) = classic_size(flags)?;
    let command = Admin::AddVolume {
        name: flags.need(&["volume_name"])?.to_owned(),
        storage_pool: pool(&view.protection_domains, &view.storage_pools, flags.any(&DOMAIN), flags.any(&POOL))?,
        size_bytes,
        labels: Default::default(),
    };
    match ask::command(session, command.thick_if(is_thick)).await.map_err(failure)? {
        CommandAnswer::Volume { id, .. } => {
            Ok(format!("{notice}Successfully created volume of size {gib} GB. Object ID {id}\n"))
        }
        other => Err(Failure::Refused(format!("unexpected answer {other:?}"))),
    }
}

async fn modify_capacity(session: &Session, flags: &Flags) -> Result<String, Failure> {
    let (size_bytes, gib, notice) = classic_size(flags)?;
    let volume = ObjectRef::from(flags.need(&VOLUME)?);
    ask::command(session, Admin::ResizeVolume { volume, size_bytes }).await.map_err(failure)?;
    Ok(format!("{notice}Successfully modified volume size to {gib} GB\n"))
}

/// A server, which the classic spelling may also name by address.
fn server<'a>(view: &'a SystemView, flags: &Flags) -> Result<&'a Sds, Failure> {
    let wanted = flags.need(&SDS)?;
    let at = |address: &String| address.rsplit_once(':').is_some_and(|(host, _)| host == wanted);
    let found = view.sds.iter().find(|s| ask::means(wanted, &s.name, s.id) || s.addresses.iter().any(at));
    found.ok_or_else(|| Failure::Refused("Could not find SDS".to_owned()))
}

/// A device, by its id, or by its name or path on a server.
fn device(view: &SystemView, flags: &Flags) -> Result<ObjectRef, Failure> {
    let wanted = flags.need(&DEVICE[..3])?;
    let sds = flags.any(&SDS).map(|_| server(view, flags)).transpose()?;
    let devices = view.devices.iter().map(|view| &view.device).filter(|own| sds.is_none_or(|sds| own.sds == sds.id));
    let mut found = devices.filter(|own| ask::means(wanted, &own.name, own.id) || own.path == wanted);
    match (found.next(), found.next()) {
        (Some(only), None) => Ok(ObjectRef(only.id.to_string())),
        (Some(_), Some(_)) => {
            Err(Failure::Usage(format!("several devices match {wanted}: give --sds_name or --device_id")))
        }
        (None, _) => Err(Failure::Refused("Could not find the device".to_owned())),
    }
}

/// A client, which the classic spelling may also name by address.
fn client(view: &SystemView, flags: &Flags) -> Result<ObjectRef, Failure> {
    let wanted = flags.need(&SDC)?;
    if flags.get("sdc_ip") != Some(wanted) {
        return Ok(ObjectRef::from(wanted));
    }
    let found: Vec<_> = view.sdcs.iter().filter(|c| c.sdc.is_at(wanted)).collect();
    match found.as_slice() {
        [one] => Ok(ObjectRef(one.sdc.id.to_string())),
        [] => Err(Failure::Refused("Could not find the SDC".to_owned())),
        _ => Err(Failure::Refused(format!("Several SDCs have the address {wanted}: name one by --sdc_guid"))),
    }
}

async fn change(session: &Session, view: &SystemView, name: &str, flags: &Flags) -> Result<String, Failure> {
    let volume = || Ok::<_, Failure>(ObjectRef::from(flags.need(&VOLUME)?));
    let new_name = || Ok::<_, Failure>(flags.need(&["new_name"])?.to_owned());
    let domain = || flags.any(&DOMAIN).map(ObjectRef::from);
    let command = match name {
        "remove_volume" => Admin::RemoveVolume { volume: volume()?, only_snapshot: false },
        "rename_volume" => Admin::RenameVolume { volume: volume()?, name: new_name()? },
        "map_volume_to_sdc" => Admin::MapVolume {
            volume: volume()?,
            sdc: client(view, flags)?,
            access: AccessMode::ReadWrite,
            limits: Limits::default(),
            allow_multiple: flags.has("allow_multi_map"),
        },
        "unmap_volume_from_sdc" => {
            let sdc = if flags.has("all_sdcs") { None } else { Some(client(view, flags)?) };
            Admin::UnmapVolume { volume: volume()?, sdc }
        }
        "rename_system" => Admin::RenameSystem { name: new_name()? },
        "add_protection_domain" => {
            Admin::AddProtectionDomain { name: flags.need(&["protection_domain_name"])?.to_owned() }
        }
        "add_storage_pool" => Admin::AddStoragePool {
            name: flags.need(&["storage_pool_name"])?.to_owned(),
            protection_domain: domain(),
            copies: mdm_api::copies::DECIDE_LATER,
            min_isr: 0,
            pg_count: 0,
        },
        "enter_maintenance_mode" => {
            let sds = ObjectRef(server(view, flags)?.id.to_string());
            // There it has no end but the command for it.
            Admin::MaintainSds { sds, for_s: MAINTENANCE_S_MAX, protected: flags.has("protected") }
        }
        "exit_maintenance_mode" => Admin::EndMaintenance { sds: ObjectRef(server(view, flags)?.id.to_string()) },
        "clear_device_error" | "clear_sds_device_error" => Admin::ClearDeviceError { device: device(view, flags)? },
        "rename_sdc" => Admin::RenameSdc { sdc: client(view, flags)?, name: new_name()? },
        other => return Err(Failure::Usage(format!("--{other} cannot be used here"))),
    };
    let removed = volume()
        .ok()
        .and_then(|wanted| view.volumes.iter().find(|v| ask::means(&wanted.0, &v.name, v.id)).map(|v| v.id));
    let answer = ask::command(session, command).await.map_err(failure)?;
    Ok(match (name, answer) {
        (_, CommandAnswer::Mapping { volume, sdc, .. }) => {
            format!("Successfully mapped volume with ID {volume} to SDC with ID {sdc}.\n")
        }
        (_, CommandAnswer::Unmapping { volume, sdcs, .. }) => sdcs
            .iter()
            .map(|sdc| format!("Successfully un-mapped volume with ID {volume} from SDC with ID {sdc}.\n"))
            .collect(),
        ("remove_volume", _) => match removed {
            Some(id) => format!("Successfully removed volume ID {id}\n"),
            None => "Successfully removed volume\n".to_owned(),
        },
        ("rename_system", _) => {
            format!("Successfully renamed system to {}\n", flags.get("new_name").unwrap_or_default())
        }
        ("add_protection_domain", CommandAnswer::Object { id }) => {
            format!("Successfully created protection domain. Object ID {id:016x}\n")
        }
        ("add_storage_pool", CommandAnswer::Object { id }) => {
            format!("Successfully created a storage pool. Object ID {id:016x}\n")
        }
        (_, CommandAnswer::InMaintenance { sds, .. }) => {
            format!("Successfully completed {name}{}\n", crate::copies::maintenance_warning(session, &[sds]).await)
        }
        (_, _) => format!("Successfully completed {name}\n"),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use mdm_api::error::CommandError;
    use mdm_api::ids::{ProtectionDomainId, StoragePoolId};
    use mdm_api::model::{StoragePool, Transport};

    #[test]
    fn every_command_takes_what_scripts_put_everywhere() {
        for command in COMMANDS {
            let line = format!("--{} --mdm_ip 10.0.0.1,10.0.0.2 --approve_certificate --accept_license", command.name);
            let words: Vec<String> = line.split(' ').map(str::to_owned).collect();
            let Ok((found, _, mdms)) = parse(&words) else { panic!("{line}") };
            assert_eq!((found.name, mdms.len()), (command.name, 2));
        }
    }

    #[test]
    fn who_has_to_log_in_is_told_so_in_a_line_that_scripts_know() {
        let refused = CommandError::new(ErrorCode::InvalidSession, "expired", "log in again");
        for error in [ClientError::Refused(refused).into(), NotLoggedIn.into()] {
            let Failure::Refused(text) = failure(error) else { panic!("not refused") };
            assert_eq!(text.lines().next(), Some(LOG_IN));
            assert_eq!(text.lines().count(), 2);
        }
    }

    #[test]
    fn a_volume_is_made_in_the_protection_domain_that_was_named() {
        let domain = |id, name: &str| ProtectionDomain {
            id: ProtectionDomainId(id),
            name: name.to_owned(),
            transport: Transport::Crc,
            settings: Default::default(),
        };
        let own = |id, domain, name: &str| StoragePoolView {
            pool: StoragePool {
                id: StoragePoolId(id),
                name: name.to_owned(),
                protection_domain: ProtectionDomainId(domain),
                copies: 2,
                min_isr: 1,
                pg_count: 64,
                placement_version: 1,
                speed: Default::default(),
                paused_until_s: None,
                comparing: None,
                media: Default::default(),
                discard_off: false,
                compression: Default::default(),
                undecided: None,
                layout: Default::default(),
                local: None,
                extra: Default::default(),
            },
            capacity_bytes: 0,
            used_bytes: 0,
            healthy_pgs: 64,
            degraded_pgs: 0,
            unavailable_pgs: 0,
            rebuild_chunks_left: 0,
            rebuild_remaining_s: None,
            full_in_s: None,
            awaited: vec![],
            room: None,
            healing: None,
            server_healing: None,
            healable_bytes: None,
            comparison: None,
            capacity: Default::default(),
        };
        let domains = [domain(1, "pd1"), domain(2, "pd2"), domain(3, "empty")];
        let pools = [own(4, 1, "default"), own(5, 2, "default"), own(6, 2, "fast")];
        let found = |domain, name| match pool(&domains, &pools, domain, name) {
            Ok(found) => Ok(found.map(|found| found.0)),
            Err(Failure::Refused(text) | Failure::Usage(text) | Failure::Unreachable(text)) => Err(text),
        };
        let id = |id| Ok(Some(StoragePoolId(id).to_string()));
        assert_eq!(found(Some("pd1"), Some("default")), id(4));
        assert_eq!(found(Some("pd2"), Some("default")), id(5));
        assert_eq!(found(Some("pd1"), None), id(4));
        assert_eq!(found(None, Some("fast")), Ok(Some("fast".to_owned())));
        assert!(found(Some("pd2"), None).unwrap_err().contains("name one"));
        assert!(found(Some("pd3"), None).unwrap_err().contains("Protection Domain"));
        assert!(found(Some("empty"), None).unwrap_err().contains("Storage Pool"));
    }

    #[test]
    fn sizes_round_up_to_8_gib_and_say_so() {
        let size = |gb: &str| {
            let words = ["--add_volume", "--size_gb", gb].map(str::to_owned);
            classic_size(&Flags::parse("add_volume", &words, &["size_gb"], &[]).ok()?).ok()
        };
        assert_eq!(size("8"), Some((8 << 30, 8, String::new())));
        assert_eq!(size("49"), Some((56 << 30, 56, "Rounding up volume size to 56 GB\n".to_owned())));
        assert_eq!(size("x"), None);
        assert_eq!(size("99999999999999"), None);
    }
}
