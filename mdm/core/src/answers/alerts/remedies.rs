//! Remedies in words. Each text names its objects, so that it can be followed without the alert.

use std::collections::BTreeSet;

use mdm_api::address::{AddressRole, host_of};
use mdm_api::control::PeerRole;
use mdm_api::ids::{DeviceId, StoragePoolId};
use mdm_api::launcher::Launcher;
use mdm_api::model::DeviceState;
use mdm_api::nvme::Target;
use mdm_api::remedy::{Condition, Remedy};
use mdm_api::text::{capitalized, size};

use crate::observed::Observed;
use crate::replicated::names::{NAMED_MAX, client_name, named};
use crate::replicated::state::State;

/// It runs no program of ours.
const NVME_HOST: &str = "NVMe host";
/// The last sentence of [`Remedy::AddSpace`].
pub(super) const FREE_SPACE: &str = "Or free unused blocks (`fstrim`), or remove volumes or their oldest snapshots";

/// The best of several remedies. Daemons are started together.
pub(crate) fn best(remedies: &BTreeSet<Remedy>) -> Vec<Remedy> {
    let starts = remedies.iter().take_while(|remedy| matches!(remedy, Remedy::Start { .. })).count();
    remedies.iter().copied().take(starts.clamp(1, NAMED_MAX)).collect()
}

/// One or more sentences, without a capital letter at the start or a full stop at the end.
pub(crate) fn text(state: &State, observed: &Observed, remedies: &[Remedy]) -> String {
    let daemon = |remedy: &Remedy| match remedy {
        Remedy::Start { daemon } => Some(Daemon::of(state, *daemon)),
        _ => None,
    };
    let stopped: Vec<Daemon> = remedies.iter().filter_map(daemon).collect();
    let sentences =
        start(&observed.launcher, &stopped).into_iter().chain(remedies.iter().filter_map(|remedy| one(state, *remedy)));
    sentences.reduce(|all, next| format!("{all}. {}", capitalized(&next))).unwrap_or_default()
}

fn start(launcher: &Launcher, daemons: &[Daemon]) -> Option<String> {
    let program = daemons.first()?.program;
    let hosts = named(daemons.iter().map(|daemon| daemon.host.as_str()).collect::<BTreeSet<_>>());
    let (names, it) = (named(daemons.iter().map(Daemon::title)), if daemons.len() == 1 { "it" } else { "one" });
    let how = launcher.start(program, (daemons.len() == 1).then_some(&daemons[0].name));
    let place = if matches!(launcher, Launcher::Trial(_)) { String::new() } else { format!(" on {hosts}") };
    Some(format!("start {names}: {how}{place}. If {it} is running, check its log and network"))
}

fn disk_title(state: &State, device: DeviceId) -> String {
    let label = state.disks().get(&device).map(|disk| format!(" ({disk})"));
    format!("the disk of {}{}", device_title(state, device), label.unwrap_or_default())
}

/// The text of [`Remedy::ReplaceDisk`]. It begins with `verb`.
pub(super) fn replace_disk(state: &State, device: DeviceId, verb: &str) -> String {
    format!("{verb} {}: `scli device replace {} --path PATH`", disk_title(state, device), argument(state, device))
}

/// How a command names a pool: by its id if another one has the same name.
pub(super) fn pool_argument(state: &State, pool: StoragePoolId) -> String {
    let name = state.storage_pools().get(&pool).map(|pool| &pool.name);
    let namesakes = state.storage_pools().values().filter(|other| Some(&other.name) == name);
    name.filter(|_| namesakes.count() == 1).map_or_else(|| pool.to_string(), String::clone)
}

fn one(state: &State, remedy: Remedy) -> Option<String> {
    let pool_name = |pool| Some(state.storage_pools().get(&pool)?.name.as_str());
    let scli = |verb: &str, device| format!("scli device {verb} {}", argument(state, device));
    let zones = state.zones();
    Some(match remedy {
        Remedy::StartZone { zone } => {
            format!("check the power and the network of zone {}, and start its hosts", zones.name(zone))
        }
        Remedy::FixZoneLink { from, to } => {
            format!(
                "check the data network and the firewalls between the zones {} and {}",
                zones.name(from),
                zones.name(to)
            )
        }
        Remedy::EndZoneMaintenance { zone } => {
            let name = zones.name(zone);
            format!("when the work in zone {name} is done, end its maintenance: `scli zone maintenance {name} --end`")
        }
        Remedy::Rejoin { daemon } => {
            let daemon = Daemon::of(state, daemon);
            let (title, Daemon { program, name, .. }) = (daemon.title(), daemon);
            format!(
                "{title} was reset and must join again: create a token with `scli system join-token --for {program}:{name}`. \
                 On its host, stop ashlar-{program}, run `{program} join` with the token, and start it"
            )
        }
        Remedy::FixLink { from: from @ PeerRole::Sdc(_), to: PeerRole::Sdt(sdt) } => {
            let (host, target) = (Daemon::of(state, from).title(), state.targets().get(&sdt)?);
            let (name, address) = (&target.name, target.addresses().next()?);
            format!(
                "if {host} is running, check its network to SDT {name}, then run `nvme connect-all -t tcp -a {} -s {} \
                 --ctrl-loss-tmo=-1` on it",
                address.ip(),
                address.port()
            )
        }
        Remedy::EndTargetMaintenance { sdt } => {
            format!("end its maintenance: `scli sdt maintenance {} --end`", state.targets().get(&sdt)?.name)
        }
        // It needs all of them, because any may lead next.
        Remedy::FixLink { from, to: PeerRole::Mdm(_) } => {
            let (from, managers) = (Daemon::of(state, from), named(state.mdms().values().map(|mdm| &mdm.address)));
            format!(
                "check the network and firewalls between {} ({}) and the metadata managers ({managers})",
                from.title(),
                from.host
            )
        }
        Remedy::FixLink { from, to } => {
            let (from, to) = (Daemon::as_seen_by(state, from, to), Daemon::as_seen_by(state, to, from));
            let (one, other) = (from.title(), to.title());
            format!("check the network and firewalls between {one} ({}) and {other} ({})", from.address, to.address)
        }
        Remedy::FixFlapping { sds } => {
            let server = Daemon::of(state, PeerRole::Sds(sds));
            format!(
                "check the cable, switch port and network card of {} on {}, and whether that host freezes or is overloaded",
                server.title(),
                server.host
            )
        }
        Remedy::RepairManagerDisk { mdm } => {
            let manager = Daemon::of(state, PeerRole::Mdm(mdm));
            format!(
                "check the disk under the data directory of {}, and the kernel log on {}: its writes hang",
                manager.title(),
                manager.host
            )
        }
        Remedy::FreeFileSystem { device } => {
            let (path, sds) = (&state.devices().get(&device)?.path, &state.sds_of(device)?.name);
            format!(
                "free space in the file system that holds {path} on SDS {sds}. If it has space, check the kernel log there"
            )
        }
        Remedy::RepairDisk { device } => format!(
            "keep {}: its data may be needed. Check its cable and the kernel log. If it is broken but readable, stop its SDS and \
             copy it to a new disk at the same path",
            disk_title(state, device)
        ),
        Remedy::EndMaintenance { sds } => {
            let name = &state.sds().get(&sds)?.name;
            format!("when the work on SDS {name} is done, end its maintenance: `scli sds maintenance {name} --end`")
        }
        Remedy::ResumeRebuild { pool } => {
            format!("resume the rebuild: `scli storage-pool set {} --rebuild gentle`", pool_argument(state, pool))
        }
        Remedy::CancelReplacement { device } => {
            format!("cancel the replacement of {}: `{}`", device_title(state, device), scli("keep", device))
        }
        Remedy::ReplaceDisk { device } => {
            let verb = match state.devices().get(&device)? {
                record if record.state == DeviceState::Failed => "replace",
                record if record.slow.is_set() && !record.stalled && state.is_fit(device) => {
                    "unless another program keeps it busy, replace"
                }
                _ => "reconnect or replace",
            };
            replace_disk(state, device, verb)
        }
        Remedy::ClearError { device } if state.devices().get(&device)?.state != DeviceState::Failed => {
            format!("if the cause has passed, return it to normal use now: `{}`", scli("clear-error", device))
        }
        Remedy::ClearError { device } => {
            format!(
                "if the disk is intact and the cause has passed, use it again instead: `{}`",
                scli("clear-error", device)
            )
        }
        Remedy::CheckServer { sds } => {
            let server = Daemon::of(state, PeerRole::Sds(sds));
            format!(
                "check the load of {} on {}, and the speed and errors of its network link",
                server.title(),
                server.host
            )
        }
        Remedy::AddSpace { pool, bytes } => format!(
            "add devices with a total size of {} to storage pool {}, spread over its servers{} (`scli device add`). \
             {FREE_SPACE}",
            size(bytes),
            pool_name(pool)?,
            if state.zone_copies_max(pool).is_some() { ", in the smaller zones first" } else { "" }
        ),
        Remedy::AddServer { pool } => {
            let mut devices = state.devices().values().filter(|device| device.pool == pool);
            let (place, units) =
                match devices.any(|one| state.sds_of(one.id).is_some_and(|sds| sds.fault_set.is_some())) {
                    true => ("in another fault set", "fault sets"),
                    false => ("on another server", "servers"),
                };
            format!(
                "add a device to storage pool {} {place} (`scli device add`): too few {units} have one for all copies{}",
                pool_name(pool)?,
                if state.pgs.shards().widest_row(pool) > 0 { " and shards" } else { "" }
            )
        }
        Remedy::Wait { until: Condition::Copied } => {
            let has_rows = state.storage_pools().keys().any(|pool| state.pgs.shards().widest_row(*pool) > 0);
            let shards = if has_rows { " and shards" } else { "" };
            format!("wait: the system makes the missing copies{shards} automatically")
        }
        Remedy::Wait { until: Condition::DeviceInUse } => {
            "wait: the SDS puts its device into use automatically".to_owned()
        }
        Remedy::Wait { until: Condition::Rebalanced } => "wait: data moves to the devices that have space".to_owned(),
        Remedy::Wait { until: Condition::Deleted } => {
            "wait: the data of removed volumes is still being deleted".to_owned()
        }
        Remedy::Wait { until: Condition::Measured } => "wait: the system measures it for half a minute".to_owned(),
        Remedy::Wait { until: Condition::Scrubbed } => {
            "wait: a scrub reads the whole disk, and repairs what it finds".to_owned()
        }
        Remedy::Wait { until: Condition::Steady } => "wait: the data server must stay connected for a while".to_owned(),
        Remedy::Wait { until: Condition::Reported } => {
            "wait a few seconds, until the data servers have reported their devices".to_owned()
        }
        Remedy::Wait { .. } => {
            "wait for the failover; if it takes a minute, check the logs of the data servers".to_owned()
        }
        Remedy::RestoreBackup => {
            // `verify` looks at one device, and no single device shows that a stripe is lost.
            let has_rows = state.storage_pools().keys().any(|pool| state.pgs.shards().widest_row(*pool) > 0);
            let tool = if has_rows {
                "with the data servers stopped, `inspect export` of the volume"
            } else {
                "`inspect verify`"
            };
            format!(
                "read the affected files again, and restore from a backup those that still fail; {tool} lists the blocks"
            )
        }
        Remedy::AcceptLoss { device } => format!(
            "the last copies, on {}, {}: restore from a backup, or accept data loss with `{}`",
            device_title(state, device),
            if state.journals.is_rolled_back(device) { "lack writes that were confirmed" } else { "are damaged" },
            scli("accept-loss", device)
        ),
        Remedy::ResumePool { pool } => format!(
            "or go on with the working copies: `scli storage-pool resume {}`. Offline servers can still return",
            pool_argument(state, pool)
        ),
        Remedy::DropKeptCopies { device } => format!(
            "to save what is set aside on {}, see \"Copies that are set aside\" in the manual. To delete it: `{}`",
            device_title(state, device),
            scli("drop-kept-copies", device)
        ),
        Remedy::FreeOrphan { vtree } => {
            format!("to save the data, use `inspect export`. To delete it: `scli system free-orphan {vtree}`")
        }
        Remedy::AcknowledgeRescue => {
            "set up again what is missing, then run `scli system acknowledge-rescue`".to_owned()
        }
        _ => return None,
    })
}

/// How texts name a daemon.
pub(crate) struct Daemon {
    pub(super) program: &'static str,
    name: String,
    host: String,
    /// With the port, if it listens on one.
    pub(super) address: String,
}

impl Daemon {
    pub(crate) fn of(state: &State, daemon: PeerRole) -> Self {
        let listening = |name: &String, address: &str| (name.clone(), host_of(address).to_owned(), address.to_owned());
        let (program, found) = match daemon {
            PeerRole::Mdm(id) => ("mdm", state.mdms().get(&id).map(|mdm| listening(&mdm.name, &mdm.address))),
            PeerRole::Sds(id) => {
                let sds = state.sds().get(&id);
                ("sds", sds.map(|sds| listening(&sds.name, sds.addresses.first().map_or("", String::as_str))))
            }
            PeerRole::Sdc(id) => {
                let sdc = state.sdcs().get(&id);
                let program = if state.is_nvme_host(id) { NVME_HOST } else { "sdc" };
                (program, sdc.map(|sdc| (client_name(sdc), sdc.host().to_owned(), sdc.host().to_owned())))
            }
            PeerRole::Sdt(id) => {
                let first =
                    |sdt: &Target| sdt.addresses().next().map(|address| address.to_string()).unwrap_or_default();
                ("sdt", state.targets().get(&id).map(|sdt| listening(&sdt.name, &first(sdt))))
            }
            PeerRole::Tool | PeerRole::Joiner => ("", None),
        };
        let (name, host, address) = found.unwrap_or_default();
        Self { program, name, host, address }
    }

    /// The same, with the address of a data server that the other daemon uses.
    pub(super) fn as_seen_by(state: &State, daemon: PeerRole, other: PeerRole) -> Self {
        let callers = if matches!(other, PeerRole::Sdc(_) | PeerRole::Sdt(_)) {
            AddressRole::Clients
        } else {
            AddressRole::Servers
        };
        let used = match daemon {
            PeerRole::Sds(id) => state.sds().get(&id).and_then(|sds| sds.addresses_for(callers).next()),
            _ => None,
        };
        let own = Self::of(state, daemon);
        Self { address: used.cloned().unwrap_or(own.address), ..own }
    }

    /// `SDS sds2`.
    pub(crate) fn title(&self) -> String {
        let kind = if self.program == NVME_HOST { NVME_HOST.to_owned() } else { self.program.to_uppercase() };
        format!("{kind} {}", self.name)
    }
}

/// `device sdb of SDS sds2`.
pub(crate) fn device_title(state: &State, device: DeviceId) -> String {
    let both = state.devices().get(&device).zip(state.sds_of(device));
    both.map_or_else(|| device.to_string(), |(device, sds)| format!("device {} of SDS {}", device.name, sds.name))
}

/// The name of a device; its id where servers have devices of the same name.
pub(super) fn argument(state: &State, device: DeviceId) -> String {
    let name = state.devices().get(&device).map(|device| &device.name);
    let is_unique = |name: &&String| !state.devices().values().any(|other| other.id != device && other.name == **name);
    name.filter(is_unique).cloned().unwrap_or_else(|| device.to_string())
}
