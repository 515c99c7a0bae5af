//! The table of verbs: the system, its parts, and its volumes.

use std::collections::BTreeMap;

use super::arguments::{Argument, Kind, Values};
use super::entry::{
    ADMINISTRATOR, CONFIGURE, MONITOR, NAME, NEW_NAME, SINCE, change, list, list_by, optional, required, show, since,
    target, verb,
};
use super::quantities::{parse_rate, parse_span};
use super::{Call, HostMaintenance, Verb, lists, pool_coding};
use crate::address::{AddressChange, AddressRole};
use crate::advice::{Plan, Question};
use crate::capacity::Compress;
use crate::command::{AdminCommand as Admin, NewSnapshot, ObjectRef};
use crate::error::{CommandError, ErrorCode as E};
use crate::event::EventFilter;
use crate::health::Media;
use crate::layout::LayoutKind;
use crate::limits::{LABEL_KEY_BYTES_MAX, LABEL_VALUE_BYTES_MAX, MAINTENANCE_S, PG_COUNT_MAX};
use crate::model::{
    AccessMode, LIMIT_AS_IT_IS, LOCK_LABEL, Limits, RebuildSpeed, SERIES_KEEP_LABEL, SERIES_LABEL, Transport,
};
use crate::places::PlacesOf;
use crate::trash::TrashCommand;

const DOMAIN: Argument =
    optional("protection-domain", Kind::Object, "Protection domain; optional if there is only one");
const POOL: Argument = optional("storage-pool", Kind::Object, "Storage pool; optional if there is only one");
const TRANSPORTS: Kind = Kind::Choice(Transport::WORDS);
const ERASE: Argument =
    optional("erase", Kind::Flag, "Format the new disk even if it holds data; that data is lost for good");
const KEEP_DATA: Argument = optional(
    "keep-data",
    Kind::Flag,
    "Do not erase a disk that leaves the system; the data of volumes stays readable on it",
);
const FORCE: Argument = optional(
    "force",
    Kind::Flag,
    "Remove at once, without moving data off or erasing it. If this would lose data, --accept-loss is also required",
);
const ACCEPT_LOSS: Argument = Argument {
    repeated: true,
    ..optional(
        "accept-loss",
        Kind::Object,
        "With --force: a volume whose data may be lost for good, or a storage pool for all its volumes; may be repeated",
    )
};
const ACCESS: Kind = Kind::Choice(&["read-write", "read-only"]);
const IOPS: Argument = optional("iops", Kind::Number { min: 0, max: u64::MAX }, "Maximum IOPS; 0: no limit");
const BANDWIDTH: Argument =
    optional("bandwidth", Kind::Rate, "Maximum bandwidth per second, such as 100MiB; 0: no limit");

const HOST: Argument = target("host", "The host: its address, or the name of any of its data servers");
pub(super) const FOR: Argument = optional("for", Kind::Span, "Maximum duration, such as 30min or 12h; default 1h");
const PROTECTED: Argument = optional(
    "protected",
    Kind::Flag,
    "Create a full extra copy of its data on other servers first; takes as long as a rebuild",
);
const END: Argument = optional("end", Kind::Flag, "End maintenance mode after the server has started again");

const ADDRESS: Argument = target("address", "The address: host:port, or only the host");
const ROLES: Kind = Kind::Choice(AddressRole::WORDS);

const MEDIA: Argument = optional("media", Kind::Choice(Media::WORDS), "The kind of its disks: ssd (default) or hdd");

const ALERT_CODE: Argument = target("code", "The alert's code, such as sds_away");
const ALERT_OBJECT: Argument = Argument {
    required: false,
    ..target("object", "The alert's object or its name, such as sds2; default: all with this code")
};

fn change_address(v: &Values, with_role: fn(AddressRole) -> AddressChange) -> Result<Call, CommandError> {
    let role = AddressRole::from_word(&v.text("role")).unwrap_or_default();
    change(Admin::ChangeSdsAddress { sds: v.object("sds"), address: v.text(ADDRESS.name), change: with_role(role) })
}

pub(super) fn maintenance_s(v: &Values) -> Result<u64, CommandError> {
    v.text_opt(FOR.name).map_or(Ok(MAINTENANCE_S), |text| parse_span(&text))
}

/// The limits that are given; `absent` for each other one.
fn limits(v: &Values, absent: u64) -> Result<Limits, CommandError> {
    let iops = if v.text_opt("iops").is_some() { v.number("iops")? } else { absent };
    let bandwidth_bytes_per_s = v.text_opt("bandwidth").map_or(Ok(absent), |text| parse_rate(&text))?;
    Ok(Limits { iops, bandwidth_bytes_per_s })
}

/// Some objects, one after the other.
const fn targets(name: &'static str, help: &'static str) -> Argument {
    Argument { repeated: true, ..target(name, help) }
}

fn may(plan: Plan, v: &Values) -> Result<Call, CommandError> {
    Ok(Call::May(Question { plan, objects: v.texts("objects").into_iter().map(ObjectRef).collect() }))
}

fn access(v: &Values) -> AccessMode {
    if v.text("access") == "read-only" { AccessMode::ReadOnly } else { AccessMode::ReadWrite }
}

fn new_snapshot(volume: ObjectRef, name: String) -> NewSnapshot {
    NewSnapshot { volume, name, labels: BTreeMap::new() }
}

/// The labels of a snapshot that is one of a series, or locked.
fn snapshot_labels(v: &Values) -> Result<BTreeMap<String, String>, CommandError> {
    if v.text_opt("keep").is_some() && v.text_opt("series").is_none() {
        return Err(CommandError::new(
            E::InvalidArgument,
            "--keep requires --series",
            "name the series, such as daily",
        ));
    }
    let locked = v.text_opt("locked-for").map(|span| parse_span(&span)).transpose()?.map(|span| format!("+{span}"));
    let labels = [(SERIES_LABEL, v.text_opt("series")), (SERIES_KEEP_LABEL, v.text_opt("keep")), (LOCK_LABEL, locked)];
    Ok(labels.into_iter().filter_map(|(key, value)| Some((key.to_owned(), value?))).collect())
}

fn narrow<T: TryFrom<u64>>(v: &Values, name: &str) -> Result<T, CommandError> {
    let number = v.number(name)?;
    let error = || CommandError::new(E::InvalidArgument, format!("--{name} {number}"), "give a smaller number");
    T::try_from(number).map_err(|_| error())
}

/// Verbs of all that stores data.
pub(super) const VERBS: &[Verb] = &[
    // The system.
    verb("system", "show", "Show the system: capacity, health, rebuild", &[], MONITOR, &[], |_| Ok(Call::List)),
    verb("system", "rename", "Rename the system", &[NEW_NAME], ADMINISTRATOR, &[E::NameTooLong, E::NameInvalid], |v| {
        change(Admin::RenameSystem { name: v.text("new-name") })
    }),
    super::access::JOIN_TOKEN,
    // The only verb of its noun, and called by it.
    verb("status", "", "Show the state of the system on one screen", &[], MONITOR, &[], |_| Ok(Call::Status)),
    verb(
        "can",
        "stop",
        "Check whether data servers, managers, clients, hosts or zones can be stopped safely",
        &[targets("objects", "Names or addresses; the check assumes that all stop at the same time")],
        MONITOR,
        &[E::NotFound],
        |v| may(Plan::Stop, v),
    ),
    verb(
        "can",
        "remove",
        "Check whether devices, data servers, managers, clients or snapshots can be removed",
        &[targets("objects", "Names; the check assumes that all are removed together")],
        MONITOR,
        &[E::DeviceNotFound],
        |v| may(Plan::Remove, v),
    ),
    verb(
        "can",
        "lose",
        "Check whether data would be lost if devices, data servers, hosts or zones failed permanently",
        &[targets("objects", "Names or addresses; the check assumes that all fail at the same time")],
        MONITOR,
        &[E::DeviceNotFound],
        |v| may(Plan::Lose, v),
    ),
    list("alert", "List current alerts, most severe first, with what to do"),
    verb(
        "alert",
        "mute",
        "Mute a current alert; it sends no webhook or mail until the time is over or it gets worse",
        &[ALERT_CODE, ALERT_OBJECT, required("for", Kind::Span, "Duration, such as 30min or 12h; at most 30d")],
        ADMINISTRATOR,
        &[E::NotFound, E::InvalidArgument, E::TooMany],
        |v| {
            let (code, object, for_s) =
                (v.text("code").to_lowercase(), v.text_opt("object"), parse_span(&v.text("for"))?);
            change(Admin::MuteAlert { code, object, for_s, found: BTreeMap::new() })
        },
    ),
    verb(
        "alert",
        "unmute",
        "End the mute of an alert",
        &[ALERT_CODE, ALERT_OBJECT],
        ADMINISTRATOR,
        &[E::NotFound, E::InvalidArgument, E::WrongState],
        |v| change(Admin::UnmuteAlert { code: v.text("code").to_lowercase(), object: v.text_opt("object") }),
    ),
    verb(
        "event",
        "list",
        "List when alerts started and ended, oldest first",
        &[SINCE, optional("follow", Kind::Flag, "Keep running and print new events as they occur")],
        MONITOR,
        &[],
        |v| {
            let within_s = since(v)?;
            Ok(Call::Events { filter: EventFilter { after: 0, within_s }, follow: v.flag("follow") })
        },
    ),
    verb(
        "event",
        "test",
        "Send a test message to every receiver of events: syslog, webhook and mail",
        &[],
        ADMINISTRATOR,
        &[],
        |_| Ok(Call::TestReceivers),
    ),
    // Metadata managers. They are added by joining: see `mdm join`.
    list("mdm", "List metadata managers and the leader"),
    show("mdm", "Show a metadata manager", &[target("object", "The metadata manager")], &[E::MdmNotFound]),
    verb(
        "mdm",
        "rename",
        "Rename a metadata manager",
        &[target("mdm", "The metadata manager"), NEW_NAME],
        ADMINISTRATOR,
        &[E::MdmNotFound],
        |v| change(Admin::RenameMdm { mdm: v.object("mdm"), name: v.text("new-name") }),
    ),
    verb(
        "mdm",
        "remove",
        "Remove a metadata manager; it can rejoin only with an empty data directory",
        &[target("mdm", "The metadata manager")],
        ADMINISTRATOR,
        &[E::MdmNotFound, E::WrongState],
        |v| change(Admin::RemoveMdm { mdm: v.object("mdm") }),
    ),
    // Protection domains.
    verb(
        "protection-domain",
        "add",
        "Create a protection domain",
        &[NAME, optional("transport", TRANSPORTS, "Protection of data in transit; default tls")],
        ADMINISTRATOR,
        &[E::NameInUse],
        |v| {
            let name = v.text("name");
            let transport = Transport::from_word(&v.text("transport")).unwrap_or(Transport::OF_NEW_DOMAINS);
            change(Admin::AddProtectionDomainWith { name, transport })
        },
    ),
    list("protection-domain", "List the protection domains"),
    show(
        "protection-domain",
        "Show a protection domain",
        &[target("object", "The domain")],
        &[E::ProtectionDomainNotFound],
    ),
    verb(
        "protection-domain",
        "rename",
        "Rename a protection domain",
        &[target("protection-domain", "The domain"), NEW_NAME],
        ADMINISTRATOR,
        &[E::ProtectionDomainNotFound, E::NameInUse],
        |v| {
            let protection_domain = v.object("protection-domain");
            change(Admin::RenameProtectionDomain { protection_domain, name: v.text("new-name") })
        },
    ),
    verb(
        "protection-domain",
        "remove",
        "Remove an empty protection domain",
        &[target("protection-domain", "The domain")],
        ADMINISTRATOR,
        &[E::ProtectionDomainNotFound, E::ProtectionDomainNotEmpty],
        |v| change(Admin::RemoveProtectionDomain { protection_domain: v.object("protection-domain") }),
    ),
    verb(
        "protection-domain",
        "set-transport",
        "Set how data is protected in transit; can be changed while volumes are in use",
        &[
            target("protection-domain", "The domain"),
            required("transport", TRANSPORTS, "crc: checksums only; signed: cannot be altered; tls: encrypted"),
        ],
        ADMINISTRATOR,
        &[E::ProtectionDomainNotFound],
        |v| {
            let transport = Transport::from_word(&v.text("transport")).unwrap_or_default();
            change(Admin::SetTransport { protection_domain: v.object("protection-domain"), transport })
        },
    ),
    // Fault sets.
    verb(
        "fault-set",
        "add",
        "Create a fault set",
        &[NAME, DOMAIN],
        ADMINISTRATOR,
        &[E::NameInUse, E::ProtectionDomainNotFound],
        |v| change(Admin::AddFaultSet { name: v.text("name"), protection_domain: v.object_opt("protection-domain") }),
    ),
    list("fault-set", "List the fault sets"),
    show("fault-set", "Show a fault set", &[target("object", "The fault set")], &[E::FaultSetNotFound]),
    verb(
        "fault-set",
        "rename",
        "Rename a fault set",
        &[target("fault-set", "The fault set"), NEW_NAME],
        ADMINISTRATOR,
        &[E::FaultSetNotFound, E::NameInUse],
        |v| change(Admin::RenameFaultSet { fault_set: v.object("fault-set"), name: v.text("new-name") }),
    ),
    verb(
        "fault-set",
        "remove",
        "Remove an empty fault set",
        &[target("fault-set", "The fault set")],
        ADMINISTRATOR,
        &[E::FaultSetNotFound, E::FaultSetNotEmpty],
        |v| change(Admin::RemoveFaultSet { fault_set: v.object("fault-set") }),
    ),
    // Storage pools.
    verb(
        "storage-pool",
        "add",
        "Create a storage pool",
        &[
            NAME,
            DOMAIN,
            optional(
                "copies",
                Kind::Number { min: 2, max: 4 },
                "Copies of every block: 2 to 4. Default 3, or 2 if the pool has only two servers or fault sets when it gets its first volume",
            ),
            optional(
                "min-in-sync",
                Kind::Number { min: 1, max: 4 },
                "Copies that must be in sync before a write is accepted; default 1 of 2, or else 2",
            ),
            optional(
                "placement-groups",
                Kind::Number { min: 1, max: PG_COUNT_MAX as u64 },
                "Number of placement groups, a power of two; cannot be changed later. Default 1024",
            ),
            MEDIA,
            optional("layout", Kind::Choice(LayoutKind::WORDS), "The default layout of its volumes; default striped"),
        ],
        ADMINISTRATOR,
        &[E::NameInUse, E::ProtectionDomainNotFound, E::InvalidArgument],
        |v| {
            // Without the option it is 0: the pool decides later.
            let copies: u8 = narrow(v, "copies")?;
            let (name, protection_domain) = (v.text("name"), v.object_opt("protection-domain"));
            let (min_isr, pg_count) = (narrow(v, "min-in-sync")?, narrow(v, "placement-groups")?);
            let media = Media::from_word(&v.text(MEDIA.name)).unwrap_or_default();
            let layout = LayoutKind::from_word(&v.text("layout")).unwrap_or_default();
            change(Admin::AddStoragePoolOfMedia { name, protection_domain, copies, min_isr, pg_count, media, layout })
        },
    ),
    list("storage-pool", "List the storage pools"),
    show("storage-pool", "Show a storage pool", &[target("object", "The pool")], &[E::StoragePoolNotFound]),
    verb(
        "storage-pool",
        "rename",
        "Rename a storage pool",
        &[target("storage-pool", "The pool"), NEW_NAME],
        ADMINISTRATOR,
        &[E::StoragePoolNotFound, E::NameInUse],
        |v| change(Admin::RenameStoragePool { storage_pool: v.object("storage-pool"), name: v.text("new-name") }),
    ),
    verb(
        "storage-pool",
        "set",
        "Change the copies, the rebuild speed, the default layout, compression, erasure coding or the settings for disks; the pool can stay in use",
        &[
            target("storage-pool", "The pool"),
            optional("copies", Kind::Number { min: 2, max: 4 }, "Copies of every block: 2 to 4"),
            optional(
                "min-in-sync",
                Kind::Number { min: 1, max: 4 },
                "Copies that must be in sync before a write is accepted; takes effect when all copies are complete",
            ),
            optional(
                "rebuild",
                Kind::Choice(RebuildSpeed::WORDS),
                "Rebuild speed. gentle: client I/O has priority; fast: it does not; paused: for 24 hours, rebuild only data that has a single copy",
            ),
            optional(
                "layout",
                Kind::Choice(LayoutKind::WORDS),
                "The default layout of new volumes; existing ones keep theirs",
            ),
            optional("media", Kind::Choice(Media::WORDS), "The kind of its disks"),
            optional(
                "discard",
                Kind::Choice(&["on", "off"]),
                "Tell the disks of freed space; off is for disks that stall on it",
            ),
            optional(
                "compress",
                Kind::Choice(Compress::WORDS),
                "cold: compress data that has not changed for some time. off: compress no more",
            ),
            optional(
                "pack-after",
                Kind::Span,
                "For how long data must not change before it is compressed, such as 12h; default 24h",
            ),
            pool_coding::ERASURE_CODING,
            pool_coding::CODE_AFTER,
            pool_coding::ACCEPT_NO_SPARE,
        ],
        ADMINISTRATOR,
        &[E::StoragePoolNotFound, E::InvalidArgument, E::TooFewFaultUnits, E::WrongState],
        |v| {
            let (copies, min_isr) = (narrow(v, "copies")?, narrow(v, "min-in-sync")?);
            let rebuild = RebuildSpeed::from_word(&v.text("rebuild"));
            let media = Media::from_word(&v.text("media"));
            let discard = v.text_opt("discard").map(|word| word == "on");
            let compress = Compress::from_word(&v.text("compress"));
            let pack_after_s = v.text_opt("pack-after").map(|text| parse_span(&text)).transpose()?;
            let is_configured = media.is_some() || discard.is_some() || compress.is_some() || pack_after_s.is_some();
            let layout = LayoutKind::from_word(&v.text("layout"));
            let is_set = is_configured || copies > 0 || min_isr > 0 || rebuild.is_some() || layout.is_some();
            if let Some(command) = pool_coding::command(v, is_set)? {
                return change(command);
            }
            if !is_set {
                return Err(CommandError::new(
                    E::InvalidArgument,
                    "Nothing to change",
                    "give --copies, --min-in-sync, --rebuild, --layout, --media, --discard, --compress, --pack-after, --erasure-coding or --code-after",
                ));
            }
            let storage_pool = v.object("storage-pool");
            change(Admin::ConfigureStoragePool {
                storage_pool,
                copies,
                min_isr,
                rebuild,
                media,
                discard,
                compress,
                pack_after_s,
                layout,
                accepts_no_spare: v.flag(pool_coding::ACCEPT_NO_SPARE.name),
            })
        },
    ),
    verb(
        "storage-pool",
        "estimate",
        "Estimate what compression or erasure coding would save; reads a sample, and changes no data",
        &[target("storage-pool", "The pool"), super::coding::ESTIMATED_SCHEME],
        ADMINISTRATOR,
        &[E::StoragePoolNotFound, E::TimedOut, E::InvalidArgument, E::WrongState],
        super::coding::estimate,
    ),
    verb(
        "storage-pool",
        "verify",
        "Compare all copies with each other now; this also happens once a day",
        &[target("storage-pool", "The pool")],
        ADMINISTRATOR,
        &[E::StoragePoolNotFound],
        |v| change(Admin::VerifyStoragePool { storage_pool: v.object("storage-pool") }),
    ),
    verb(
        "storage-pool",
        "remove",
        "Remove an empty storage pool",
        &[target("storage-pool", "The pool")],
        ADMINISTRATOR,
        &[E::StoragePoolNotFound, E::StoragePoolNotEmpty],
        |v| change(Admin::RemoveStoragePool { storage_pool: v.object("storage-pool") }),
    ),
    // Data servers.
    verb(
        "sds",
        "add",
        "Add a data server; then run `sds join` on its host",
        &[
            NAME,
            DOMAIN,
            optional("fault-set", Kind::Object, "Fault set; default: the server is a fault unit of its own"),
            Argument {
                name: "address",
                kind: Kind::Address,
                required: true,
                positional: false,
                repeated: true,
                help: "Address for data traffic, host:port; repeat for several",
            },
        ],
        ADMINISTRATOR,
        &[E::NameInUse, E::ProtectionDomainNotFound, E::FaultSetNotFound],
        |v| {
            change(Admin::AddSds {
                name: v.text("name"),
                protection_domain: v.object_opt("protection-domain"),
                fault_set: v.object_opt("fault-set"),
                addresses: v.texts("address"),
            })
        },
    ),
    list_by("sds", "List the data servers", lists::OF_HARDWARE),
    show("sds", "Show a data server", &[target("object", "The server")], &[E::SdsNotFound]),
    verb(
        "sds",
        "rename",
        "Rename a data server",
        &[target("sds", "The server"), NEW_NAME],
        ADMINISTRATOR,
        &[E::SdsNotFound, E::NameInUse],
        |v| change(Admin::RenameSds { sds: v.object("sds"), name: v.text("new-name") }),
    ),
    verb(
        "sds",
        "set-fault-set",
        "Move a data server into a fault set; copies move as needed",
        &[target("sds", "The server"), required("fault-set", Kind::Object, "Its new fault set")],
        ADMINISTRATOR,
        &[E::SdsNotFound, E::FaultSetNotFound, E::TooFewFaultUnits, E::WrongState],
        |v| change(Admin::SetFaultSet { sds: v.object("sds"), fault_set: Some(v.object("fault-set")) }),
    ),
    verb(
        "sds",
        "leave-fault-set",
        "Take a data server out of its fault set",
        &[target("sds", "The server")],
        ADMINISTRATOR,
        &[E::SdsNotFound],
        |v| change(Admin::SetFaultSet { sds: v.object("sds"), fault_set: None }),
    ),
    verb(
        "sds",
        "add-address",
        "Add an address to a data server; it must listen there",
        &[target("sds", "The server"), ADDRESS, optional("role", ROLES, "Who connects to it; default: all")],
        ADMINISTRATOR,
        &[E::SdsNotFound],
        |v| change_address(v, AddressChange::Add),
    ),
    verb(
        "sds",
        "set-address",
        "Reserve an address of a data server for other servers or for clients",
        &[target("sds", "The server"), ADDRESS, required("role", ROLES, "Who connects to it")],
        ADMINISTRATOR,
        &[E::SdsNotFound],
        |v| change_address(v, AddressChange::SetRole),
    ),
    verb(
        "sds",
        "remove-address",
        "Remove an address from a data server",
        &[target("sds", "The server"), ADDRESS],
        ADMINISTRATOR,
        &[E::SdsNotFound],
        |v| change_address(v, |_| AddressChange::Remove),
    ),
    verb(
        "sds",
        "reset",
        "Let a host join again as this data server; revokes its old certificate",
        &[target("sds", "The server")],
        ADMINISTRATOR,
        &[E::SdsNotFound],
        |v| change(Admin::ResetSds { sds: v.object("sds") }),
    ),
    verb(
        "sds",
        "maintenance",
        "Put a data server into maintenance mode; stop it only after this command has succeeded",
        &[target("sds", "The server"), FOR, PROTECTED, END],
        ADMINISTRATOR,
        &[E::SdsNotFound, E::WrongState, E::TooFewFaultUnits, E::TimedOut],
        |v| {
            let (sds, protected) = (v.object("sds"), v.flag("protected"));
            if v.flag("end") {
                return change(Admin::EndMaintenance { sds });
            }
            change(Admin::MaintainSds { sds, for_s: maintenance_s(v)?, protected })
        },
    ),
    verb(
        "sds",
        "remove",
        "Remove a data server and all its devices; their data is moved to other servers first, and their disks are erased",
        &[target("sds", "The server"), FORCE, ACCEPT_LOSS, KEEP_DATA],
        ADMINISTRATOR,
        &[E::SdsNotFound, E::WrongState],
        |v| {
            let (force, accept_loss) = (v.flag("force"), v.texts("accept-loss"));
            change(Admin::RemoveSds {
                sds: v.object("sds"),
                force,
                accept_loss,
                erase: !force && !v.flag(KEEP_DATA.name),
            })
        },
    ),
    // Hosts.
    list_by("host", "List the hosts, each with the sums of its data servers", lists::OF_HARDWARE),
    show("host", "Show a host and name its data servers", &[Argument { name: "object", ..HOST }], &[E::SdsNotFound]),
    verb("host", "can-stop", "Check whether a host can be stopped safely", &[HOST], MONITOR, &[E::SdsNotFound], |v| {
        Ok(Call::MayStopHost(v.object("host")))
    }),
    verb(
        "host",
        "maintenance",
        "Put all data servers of a host into maintenance mode; stop them only after this command has succeeded",
        &[HOST, FOR, PROTECTED, END],
        ADMINISTRATOR,
        &[E::SdsNotFound, E::WrongState, E::TooFewFaultUnits, E::TimedOut],
        |v| {
            let start = HostMaintenance::Start { for_s: maintenance_s(v)?, protected: v.flag("protected") };
            Ok(Call::MaintainHost(v.object("host"), if v.flag("end") { HostMaintenance::End } else { start }))
        },
    ),
    // Devices.
    verb(
        "device",
        "add",
        "Add a device to a storage pool; it is formatted, and must be blank unless it may be erased",
        &[
            required("sds", Kind::Object, "The data server that has the disk"),
            required("path", Kind::Path, "Path on the data server: disk, partition or preallocated file"),
            POOL,
            optional("name", Kind::Name, "Name; default: derived from the path"),
            ERASE,
        ],
        ADMINISTRATOR,
        &[E::SdsNotFound, E::StoragePoolNotFound, E::NameInUse, E::DeviceUnusable, E::WrongState, E::TimedOut],
        |v| {
            let (name, sds) = (v.text_opt("name"), v.object("sds"));
            let (storage_pool, path) = (v.object_opt("storage-pool"), v.text("path"));
            change(match v.flag(ERASE.name) {
                true => Admin::EraseAndAddDevice { name, sds, storage_pool, path },
                false => Admin::AddDevice { name, sds, storage_pool, path },
            })
        },
    ),
    verb(
        "device",
        "replace",
        "Replace a device with a new disk; its data is moved to the new disk and to other devices, and the old disk is erased. Repeat the command to resume",
        &[
            target("device", "The old device; when resuming, the device that now has its name"),
            required("path", Kind::Path, "The new disk's path on the same server"),
            ERASE,
            KEEP_DATA,
        ],
        ADMINISTRATOR,
        &[E::DeviceNotFound, E::DeviceUnusable, E::WrongState, E::TimedOut],
        |v| {
            let (device, path, erase_old) = (v.object("device"), v.text("path"), !v.flag(KEEP_DATA.name));
            change(match v.flag(ERASE.name) {
                true => Admin::EraseAndReplaceDevice { device, path, erase_old },
                false => Admin::ReplaceDevice { device, path, erase_old },
            })
        },
    ),
    verb(
        "device",
        "clear-error",
        "Use a failed or slow device again; for causes that have passed, such as a loose cable",
        &[target("device", "The device")],
        ADMINISTRATOR,
        &[E::DeviceNotFound, E::WrongState, E::DeviceUnusable, E::TimedOut],
        |v| change(Admin::ClearDeviceError { device: v.object("device") }),
    ),
    verb(
        "device",
        "grow",
        "Use the space that the disk of a device has gained; overwrites what is there",
        &[target("device", "The device")],
        ADMINISTRATOR,
        &[E::DeviceNotFound, E::WrongState, E::DeviceUnusable, E::TimedOut],
        |v| change(Admin::GrowDevice { device: v.object("device"), to: None }),
    ),
    verb(
        "device",
        "recopy",
        "Rebuild the mismatched copies of a device; discards its copies that differ and rebuilds them from other devices",
        &[target("device", "The device whose copies are wrong")],
        ADMINISTRATOR,
        &[E::DeviceNotFound, E::WrongState],
        |v| change(Admin::RecopyDevice { device: v.object("device") }),
    ),
    verb(
        "device",
        "keep",
        "Cancel the removal or replacement of a device; data is rebalanced onto it automatically",
        &[target("device", "The device")],
        ADMINISTRATOR,
        &[E::DeviceNotFound, E::WrongState],
        |v| change(Admin::KeepDevice { device: v.object("device") }),
    ),
    verb(
        "device",
        "volumes",
        "List the volumes that have copies on a device; also shows how much data has its last copy there",
        &[target("device", "The device")],
        MONITOR,
        &[E::DeviceNotFound],
        |v| Ok(Call::Places(PlacesOf::Device(v.object("device")))),
    ),
    list_by("device", "List the devices", lists::OF_HARDWARE),
    show("device", "Show a device", &[target("object", "The device")], &[E::DeviceNotFound]),
    verb(
        "device",
        "rename",
        "Rename a device",
        &[target("device", "The device"), NEW_NAME],
        ADMINISTRATOR,
        &[E::DeviceNotFound, E::NameInUse],
        |v| change(Admin::RenameDevice { device: v.object("device"), name: v.text("new-name") }),
    ),
    verb(
        "device",
        "remove",
        "Remove a device; its data is moved to other devices first, and its disk is erased",
        &[target("device", "The device"), FORCE, ACCEPT_LOSS, KEEP_DATA],
        ADMINISTRATOR,
        &[E::DeviceNotFound, E::TooFewFaultUnits, E::WrongState],
        |v| {
            let (force, accept_loss) = (v.flag("force"), v.texts("accept-loss"));
            change(Admin::RemoveDevice {
                device: v.object("device"),
                force,
                accept_loss,
                erase: !force && !v.flag(KEEP_DATA.name),
            })
        },
    ),
    verb(
        "device",
        "accept-loss",
        "Accept data loss on a damaged device; serves what it still has and gives up the rest",
        &[target("device", "The device")],
        ADMINISTRATOR,
        &[E::DeviceNotFound, E::WrongState],
        |v| change(Admin::AcceptLoss { device: v.object("device"), newer: Vec::new() }),
    ),
    // Data clients.
    verb(
        "sdc",
        "add",
        "Add a data client by its GUID before it joins",
        &[
            required("guid", Kind::Guid, "The host's GUID: see `drv_cfg --query_guid` there"),
            optional("name", Kind::Name, "Name of the client"),
        ],
        ADMINISTRATOR,
        &[E::NameInUse],
        |v| change(Admin::AddSdc { guid: v.guid("guid")?, name: v.text_opt("name") }),
    ),
    list("sdc", "List the data clients"),
    show("sdc", "Show a data client", &[target("object", "The client, by id, name or GUID")], &[E::SdcNotFound]),
    verb(
        "sdc",
        "rename",
        "Rename a data client",
        &[target("sdc", "The client"), NEW_NAME],
        CONFIGURE,
        &[E::SdcNotFound, E::NameInUse],
        |v| change(Admin::RenameSdc { sdc: v.object("sdc"), name: v.text("new-name") }),
    ),
    verb(
        "sdc",
        "reset",
        "Let a host join again as this data client; revokes its old certificate",
        &[target("sdc", "The client")],
        ADMINISTRATOR,
        &[E::SdcNotFound],
        |v| change(Admin::ResetSdc { sdc: v.object("sdc") }),
    ),
    verb(
        "sdc",
        "remove",
        "Remove a data client; unmap its volumes first. To come back, the host must join again",
        &[target("sdc", "The client")],
        ADMINISTRATOR,
        &[E::SdcNotFound, E::SdcHasMappings],
        |v| change(Admin::RemoveSdc { sdc: v.object("sdc") }),
    ),
    // Volumes.
    Verb {
        aliases: &["create"],
        ..verb(
            "volume",
            "add",
            "Create a volume; space is allocated as data is written, unless it is thick",
            &[
                NAME,
                required("size", Kind::Size, "Size, such as 100GiB; rounded up to a multiple of 1 MiB"),
                POOL,
                optional("thick", Kind::Flag, "Reserve its whole size now, so that its writes never wait for space"),
                optional(
                    "layout",
                    Kind::Choice(LayoutKind::WORDS),
                    "striped: spread over all disks; local: kept on the host that uses it. Default: that of the pool",
                ),
            ],
            CONFIGURE,
            &[E::VolumeNameInUse, E::StoragePoolNotFound, E::SizeIllegal, E::VolumeTooLarge, E::TooFewFaultUnits],
            |v| {
                let (size_bytes, layout) = (v.size("size")?, LayoutKind::from_word(&v.text("layout")));
                if v.flag("thick") && layout == Some(LayoutKind::Local) {
                    let message = "Only striped volumes can be thick";
                    return Err(CommandError::new(E::InvalidArgument, message, "leave out --thick or --layout"));
                }
                change(
                    Admin::AddVolume {
                        name: v.text("name"),
                        storage_pool: v.object_opt("storage-pool"),
                        size_bytes,
                        labels: BTreeMap::new(),
                    }
                    .thick_if(v.flag("thick"))
                    .with_layout(layout),
                )
            },
        )
    },
    verb(
        "volume",
        "where",
        "List the devices that have copies of a volume, and say how much of a local one is on its user's host",
        &[target("volume", "The volume")],
        MONITOR,
        &[E::VolumeNotFound],
        |v| Ok(Call::Places(PlacesOf::Volume(v.object("volume")))),
    ),
    verb(
        "volume",
        "why-slow",
        "Split the latency of a volume into its parts, and name the slowest",
        &[target("volume", "The volume")],
        MONITOR,
        &[E::VolumeNotFound],
        |v| Ok(Call::WhySlow(v.object("volume"))),
    ),
    list_by("volume", "List the volumes", lists::OF_VOLUMES),
    show("volume", "Show a volume", &[target("object", "The volume")], &[E::VolumeNotFound]),
    verb(
        "volume",
        "rename",
        "Rename a volume",
        &[target("volume", "The volume"), NEW_NAME],
        CONFIGURE,
        &[E::VolumeNotFound, E::VolumeNameInUse],
        |v| change(Admin::RenameVolume { volume: v.object("volume"), name: v.text("new-name") }),
    ),
    verb(
        "volume",
        "resize",
        "Enlarge a volume, also while it is in use; then grow its file system",
        &[target("volume", "The volume"), required("size", Kind::Size, "New size; a volume cannot shrink")],
        CONFIGURE,
        &[E::VolumeNotFound, E::SizeCanOnlyGrow, E::VolumeTooLarge],
        |v| change(Admin::ResizeVolume { volume: v.object("volume"), size_bytes: v.size("size")? }),
    ),
    verb(
        "volume",
        "set-provisioning",
        "Make a volume thick or thin; it can stay in use",
        &[
            target("volume", "The volume"),
            required(
                "provisioning",
                Kind::Choice(&["thick", "thin"]),
                "thick: reserve its whole size; thin: allocate space as data is written",
            ),
        ],
        CONFIGURE,
        &[E::VolumeNotFound, E::VolumeTooLarge, E::WrongState],
        |v| change(Admin::SetThick { volume: v.object("volume"), is_thick: v.text("provisioning") == "thick" }),
    ),
    verb(
        "volume",
        "label",
        "Set or remove a label on a volume; `docker.` labels belong to the Docker plugin",
        &[
            target("volume", "The volume"),
            required("key", Kind::Text(LABEL_KEY_BYTES_MAX), "Label key: letters, digits and . _ -, at most 63"),
            optional("value", Kind::Text(LABEL_VALUE_BYTES_MAX), "The value; omit it to remove the label"),
        ],
        CONFIGURE,
        &[E::VolumeNotFound, E::TooMany],
        |v| change(Admin::LabelVolume { volume: v.object("volume"), key: v.text("key"), value: v.text("value") }),
    ),
    Verb {
        aliases: &["delete"],
        ..verb(
            "volume",
            "remove",
            "Remove a volume and delete its data; cannot be undone without --trash. Its snapshots and clones stay",
            &[
                target("volume", "The volume"),
                optional("trash", Kind::Flag, "Keep it in the trash, from where it can be restored"),
            ],
            CONFIGURE,
            &[E::VolumeNotFound, E::VolumeMapped],
            |v| {
                let volume = v.object("volume");
                change(if v.flag("trash") {
                    Admin::Trash(TrashCommand::Put { volume })
                } else {
                    Admin::RemoveVolume { volume, only_snapshot: false }
                })
            },
        )
    },
    verb(
        "volume",
        "clone",
        "Clone a volume or snapshot; takes no extra space until data changes",
        &[target("volume", "The volume or snapshot"), NAME],
        CONFIGURE,
        &[E::VolumeNotFound, E::VolumeNameInUse, E::TimedOut],
        |v| {
            change(Admin::AddSnapshots {
                snapshots: vec![new_snapshot(v.object("volume"), v.text("name"))],
                is_clone: true,
                is_read_only: false,
            })
        },
    ),
    verb(
        "volume",
        "map",
        "Map a volume to a data client",
        &[
            target("volume", "The volume"),
            required("sdc", Kind::Object, "The client, by id, name or GUID"),
            optional("access", ACCESS, "Access; default read-write"),
            IOPS,
            BANDWIDTH,
            optional(
                "allow-multiple",
                Kind::Flag,
                "Map it even if another client has it; safe only with a cluster file system or read-only",
            ),
        ],
        CONFIGURE,
        &[E::VolumeNotFound, E::SdcNotFound, E::AlreadyMapped, E::MappedElsewhere],
        |v| {
            change(Admin::MapVolume {
                volume: v.object("volume"),
                sdc: v.object("sdc"),
                access: access(v),
                limits: limits(v, 0)?,
                allow_multiple: v.flag("allow-multiple"),
            })
        },
    ),
    verb(
        "volume",
        "unmap",
        "Unmap a volume from one client or from all; unmount it there first, or unwritten data is lost",
        &[target("volume", "The volume"), optional("sdc", Kind::Object, "The client; if omitted, ALL clients")],
        CONFIGURE,
        &[E::VolumeNotFound, E::SdcNotFound, E::NotMapped, E::NotFenced],
        |v| change(Admin::UnmapVolume { volume: v.object("volume"), sdc: v.object_opt("sdc") }),
    ),
    verb(
        "volume",
        "set-access",
        "Change a client's access to a volume; unmount it there first",
        &[
            target("volume", "The volume"),
            required("sdc", Kind::Object, "The client"),
            required("access", ACCESS, "New access"),
        ],
        CONFIGURE,
        &[E::VolumeNotFound, E::SdcNotFound, E::NotMapped, E::NotFenced],
        |v| change(Admin::SetMappingAccess { volume: v.object("volume"), sdc: v.object("sdc"), access: access(v) }),
    ),
    verb(
        "volume",
        "set-access-limit",
        "Make a volume or snapshot read-only for all clients, or writable again; unmount it on all hosts first",
        &[
            target("volume", "The volume or snapshot"),
            required("access", ACCESS, "Maximum access for all clients; read-only rejects all writes"),
        ],
        CONFIGURE,
        &[E::VolumeNotFound, E::PermissionDenied, E::NotFenced],
        |v| change(Admin::SetAccessLimit { volume: v.object("volume"), access: access(v) }),
    ),
    verb(
        "volume",
        "limit",
        "Limit a client's IOPS and bandwidth on a volume; omitted limits stay as they are",
        &[target("volume", "The volume"), required("sdc", Kind::Object, "The client"), IOPS, BANDWIDTH],
        CONFIGURE,
        &[E::VolumeNotFound, E::SdcNotFound, E::NotMapped],
        |v| {
            let limits = limits(v, LIMIT_AS_IT_IS)?;
            if limits == (Limits { iops: LIMIT_AS_IT_IS, bandwidth_bytes_per_s: LIMIT_AS_IT_IS }) {
                return Err(CommandError::new(
                    E::InvalidArgument,
                    "No limit was specified",
                    "specify --iops or --bandwidth",
                ));
            }
            change(Admin::SetMappingLimits { volume: v.object("volume"), sdc: v.object("sdc"), limits })
        },
    ),
    // Snapshots. They are volumes too: mapped, labelled and so on by the verbs above.
    Verb {
        aliases: &["create"],
        ..verb(
            "snapshot",
            "add",
            "Create a snapshot of one or more volumes; all from the same point in time",
            &[
                Argument { repeated: true, ..target("volume", "The volume; may be repeated") },
                optional(
                    "name",
                    Kind::Name,
                    "Name; for several volumes, the prefix of their names. Default: volume name and a number",
                ),
                optional("read-only", Kind::Flag, "Create it read-only; `volume set-access-limit` makes it writable"),
                optional(
                    "locked-for",
                    Kind::Span,
                    "Lock it for this time, such as 30d, 3650d at most: until then nobody can remove it. It stays read-only",
                ),
                optional(
                    "series",
                    Kind::Text(LABEL_VALUE_BYTES_MAX),
                    "Name of the series it belongs to, such as 'daily'",
                ),
                optional(
                    "keep",
                    Kind::Number { min: 1, max: 100_000 },
                    "Keep only this many snapshots of the series; older ones are removed unless mapped or locked",
                ),
            ],
            CONFIGURE,
            &[E::VolumeNotFound, E::VolumeNameInUse, E::TimedOut],
            |v| {
                let (volumes, name) = (v.texts("volume"), v.text("name"));
                let is_one = volumes.len() == 1;
                let named =
                    |volume: &String| if is_one || name.is_empty() { name.clone() } else { format!("{name}-{volume}") };
                let labels = snapshot_labels(v)?;
                let snapshots = volumes.iter().map(|volume| NewSnapshot {
                    labels: labels.clone(),
                    ..new_snapshot(ObjectRef(volume.clone()), named(volume))
                });
                change(Admin::AddSnapshots {
                    snapshots: snapshots.collect(),
                    is_clone: false,
                    is_read_only: v.flag("read-only") || v.text_opt("locked-for").is_some(),
                })
            },
        )
    },
    list_by("snapshot", "List snapshots with their source volumes", lists::OF_VOLUME_PARTS),
    show("snapshot", "Show a snapshot", &[target("object", "The snapshot")], &[E::VolumeNotFound]),
    verb(
        "snapshot",
        "restore",
        "Restore a volume from a snapshot; unmap it first. Its present data is kept as a new snapshot",
        &[
            target("snapshot", "The snapshot"),
            optional("volume", Kind::Object, "The volume to restore; default: the snapshot's source volume"),
            optional("keep-as", Kind::Name, "Name of the snapshot that keeps the present data"),
            optional("discard", Kind::Flag, "Delete the present data instead of keeping it; cannot be undone"),
        ],
        CONFIGURE,
        &[E::VolumeNotFound, E::VolumeMapped],
        |v| {
            // A name in `--keep-as` overrides `--discard`.
            let keep = (!v.flag("discard") || v.text_opt("keep-as").is_some()).then(|| v.text("keep-as"));
            change(Admin::RestoreVolume { volume: v.object_opt("volume"), snapshot: v.object("snapshot"), keep })
        },
    ),
    Verb {
        aliases: &["delete"],
        ..verb(
            "snapshot",
            "remove",
            "Remove a snapshot; other snapshots of the volume stay intact",
            &[target("snapshot", "The snapshot")],
            CONFIGURE,
            &[E::VolumeNotFound, E::VolumeMapped, E::WrongState],
            |v| change(Admin::RemoveVolume { volume: v.object("snapshot"), only_snapshot: true }),
        )
    },
];
