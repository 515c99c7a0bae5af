//! The table of verbs: NVMe targets and hosts.

use core::net::IpAddr;

use super::arguments::{Argument, Kind, Values};
use super::entry::{ADMINISTRATOR, CONFIGURE, NAME, NEW_NAME, change, list, optional, required, show, target, verb};
use super::{Call, Verb};
use crate::command::AdminCommand as Admin;
use crate::error::{CommandError, ErrorCode as E};
use crate::limits::{OBJECT_BYTES_MAX, TEXT_BYTES_MAX};
use crate::nvme::{DISCOVERY_PORT, IpRole, NVME_PORT, NvmeCommand, TargetChange};

const SDT: Argument = target("sdt", "The NVMe target");
const HOST: Argument = target("nvme-host", "The NVMe host, by name or NQN");
const IP: Argument = required("ip", Kind::Ip, "An IP address on which the target listens");
const PORT: Argument = optional("port", Kind::Number { min: 1, max: 65_535 }, "The port for I/O; the default is 4420");
const SECOND_PORT: Argument = optional(
    "discovery-port",
    Kind::Number { min: 0, max: 65_535 },
    "A second port, for discovery; the default is 8009, and 0 means none",
);
const LAST_PATH: Argument =
    optional("force", Kind::Flag, "Also if it is the last path of a host, whose I/O then hangs");
const MAX_TARGETS: Argument =
    optional("max-targets", Kind::Number { min: 0, max: 31 }, "Discovery shows it at most this many targets; 0: all");
const MAX_ADDRESSES: Argument = optional(
    "max-addresses",
    Kind::Number { min: 0, max: 255 },
    "Discovery shows it at most this many addresses; 0: all",
);
const NO_SECRET: Argument = optional(
    "no-secret",
    Kind::Flag,
    "For a host whose kernel cannot use a secret, such as Debian 12; only its addresses then identify it",
);

fn nvme(command: NvmeCommand) -> Result<Call, CommandError> {
    change(Admin::Nvme(command))
}

fn change_target(v: &Values, change: TargetChange) -> Result<Call, CommandError> {
    nvme(NvmeCommand::ChangeTarget { sdt: v.object(SDT.name), change })
}

fn number<T: TryFrom<u64>>(v: &Values, argument: &Argument) -> Result<Option<T>, CommandError> {
    let too_large = |_| CommandError::new(E::InvalidArgument, format!("--{} is too large", argument.name), "");
    v.text_opt(argument.name).map(|_| T::try_from(v.number(argument.name)?).map_err(too_large)).transpose()
}

fn ip(text: &str) -> Result<IpAddr, CommandError> {
    text.parse().map_err(|_| CommandError::new(E::InvalidArgument, format!("'{text}' is not an IP address"), ""))
}

fn nothing_to_set(first: &Argument, second: &Argument) -> Result<Call, CommandError> {
    let remedy = format!("specify --{} or --{}", first.name, second.name);
    Err(CommandError::new(E::InvalidArgument, "No setting was specified", remedy))
}

pub(super) const VERBS: &[Verb] = &[
    verb(
        "sdt",
        "add",
        "Add an NVMe target; it listens on these addresses once it has joined",
        &[
            NAME,
            Argument { repeated: true, ..IP },
            PORT,
            SECOND_PORT,
            optional("protection-domain", Kind::Object, "The protection domain that lists it, if there are several"),
        ],
        ADMINISTRATOR,
        &[E::NameInUse, E::TooMany],
        |v| {
            let ips = v.texts(IP.name).into_iter().map(|text| Ok((ip(&text)?, IpRole::default())));
            nvme(NvmeCommand::AddTarget {
                name: v.text(NAME.name),
                protection_domain: v.object_opt("protection-domain"),
                ips: ips.collect::<Result<_, CommandError>>()?,
                nvme_port: number(v, &PORT)?.unwrap_or(NVME_PORT),
                discovery_port: number(v, &SECOND_PORT)?.unwrap_or(DISCOVERY_PORT),
            })
        },
    ),
    list("sdt", "List the NVMe targets"),
    show("sdt", "Show an NVMe target", &[target("object", "The NVMe target")], &[E::NotFound]),
    verb(
        "sdt",
        "rename",
        "Rename an NVMe target",
        &[SDT, NEW_NAME],
        ADMINISTRATOR,
        &[E::NotFound, E::NameInUse],
        |v| change_target(v, TargetChange::Rename(v.text(NEW_NAME.name))),
    ),
    verb(
        "sdt",
        "set",
        "Change the ports of an NVMe target; hosts must discover it again",
        &[SDT, PORT, SECOND_PORT],
        ADMINISTRATOR,
        &[E::NotFound],
        |v| match (number(v, &PORT)?, number(v, &SECOND_PORT)?) {
            (None, None) => nothing_to_set(&PORT, &SECOND_PORT),
            (nvme_port, discovery_port) => change_target(v, TargetChange::SetPorts { nvme_port, discovery_port }),
        },
    ),
    verb("sdt", "add-ip", "Give an NVMe target another address", &[SDT, IP], ADMINISTRATOR, &[E::NotFound], |v| {
        change_target(v, TargetChange::SetIp(ip(&v.text(IP.name))?, IpRole::default()))
    }),
    verb("sdt", "remove-ip", "Remove an address of an NVMe target", &[SDT, IP], ADMINISTRATOR, &[E::NotFound], |v| {
        change_target(v, TargetChange::RemoveIp(ip(&v.text(IP.name))?))
    }),
    verb(
        "sdt",
        "maintenance",
        "Put an NVMe target into maintenance mode; its hosts are sent to other targets",
        &[SDT, optional("end", Kind::Flag, "End the maintenance"), LAST_PATH],
        ADMINISTRATOR,
        &[E::NotFound, E::WrongState],
        |v| {
            let start = TargetChange::StartMaintenance { force: v.flag(LAST_PATH.name) };
            change_target(v, if v.flag("end") { TargetChange::EndMaintenance } else { start })
        },
    ),
    verb("sdt", "balance", "Spread the volumes of each NVMe host over its targets", &[], ADMINISTRATOR, &[], |_| {
        nvme(NvmeCommand::Balance { paths: Vec::new() })
    }),
    verb(
        "sdt",
        "reset",
        "Revoke the certificate of an NVMe target, so that it can join again",
        &[SDT],
        ADMINISTRATOR,
        &[E::NotFound],
        |v| change_target(v, TargetChange::Reset),
    ),
    verb(
        "sdt",
        "remove",
        "Remove an NVMe target",
        &[SDT, LAST_PATH],
        ADMINISTRATOR,
        &[E::NotFound, E::WrongState],
        |v| change_target(v, TargetChange::Remove { force: v.flag(LAST_PATH.name) }),
    ),
    verb(
        "nvme-host",
        "add",
        "Add an NVMe host, so that volumes can be mapped to it; its secret is shown only once",
        &[
            NAME,
            required("nqn", Kind::Text(OBJECT_BYTES_MAX), "Its NQN, from /etc/nvme/hostnqn"),
            MAX_TARGETS,
            MAX_ADDRESSES,
            NO_SECRET,
        ],
        ADMINISTRATOR,
        &[E::NameInUse],
        |v| {
            let add = NvmeCommand::AddHost {
                name: Some(v.text(NAME.name)),
                nqn: v.text("nqn").trim().to_owned(),
                targets_max: number(v, &MAX_TARGETS)?.unwrap_or(0),
                addresses_max: number(v, &MAX_ADDRESSES)?.unwrap_or(0),
            };
            if v.flag(NO_SECRET.name) { nvme(add) } else { Ok(Call::AddHostWithSecret(add)) }
        },
    ),
    list("nvme-host", "List the NVMe hosts and their paths"),
    show("nvme-host", "Show an NVMe host", &[target("object", "The NVMe host")], &[E::NotFound]),
    verb(
        "nvme-host",
        "rename",
        "Rename an NVMe host",
        &[HOST, NEW_NAME],
        CONFIGURE,
        &[E::SdcNotFound, E::NameInUse],
        |v| change(Admin::RenameSdc { sdc: v.object(HOST.name), name: v.text(NEW_NAME.name) }),
    ),
    verb(
        "nvme-host",
        "set",
        "Limit the paths that discovery shows to an NVMe host",
        &[HOST, MAX_TARGETS, MAX_ADDRESSES],
        ADMINISTRATOR,
        &[E::SdcNotFound],
        |v| match (number(v, &MAX_TARGETS)?, number(v, &MAX_ADDRESSES)?) {
            (None, None) => nothing_to_set(&MAX_TARGETS, &MAX_ADDRESSES),
            (targets_max, addresses_max) => {
                nvme(NvmeCommand::LimitHostPaths { host: v.object(HOST.name), targets_max, addresses_max })
            }
        },
    ),
    verb(
        "nvme-host",
        "set-ips",
        "Replace the addresses from which an NVMe host connects",
        &[HOST, Argument { repeated: true, help: "An IP address of the host", ..IP }],
        ADMINISTRATOR,
        &[E::SdcNotFound, E::TooMany],
        |v| {
            let ips = v.texts(IP.name).iter().map(|text| ip(text)).collect::<Result<_, _>>()?;
            nvme(NvmeCommand::SetHostIps { host: v.object(HOST.name), ips })
        },
    ),
    verb(
        "nvme-host",
        "set-secret",
        "Require a secret (DH-HMAC-CHAP) when an NVMe host connects",
        &[
            HOST,
            required("secret-file", Kind::Text(TEXT_BYTES_MAX), "File with its secret, from `nvme gen-dhchap-key`"),
            optional(
                "target-secret-file",
                Kind::Text(TEXT_BYTES_MAX),
                "File with a second secret, by which the targets authenticate to this host",
            ),
            optional("force", Kind::Flag, "Also if it is connected; it must already have the new secret"),
        ],
        ADMINISTRATOR,
        &[E::SdcNotFound, E::WrongState],
        |v| {
            let (file, target_file) = (v.text("secret-file"), v.text_opt("target-secret-file"));
            Ok(Call::SetHostSecrets { host: v.object(HOST.name), file, target_file, force: v.flag("force") })
        },
    ),
    verb(
        "nvme-host",
        "remove-secret",
        "Let an NVMe host connect without a secret",
        &[HOST],
        ADMINISTRATOR,
        &[E::SdcNotFound],
        |v| {
            nvme(NvmeCommand::SetHostSecrets {
                host: v.object(HOST.name),
                of_host: None,
                of_targets: None,
                force: true,
            })
        },
    ),
    verb(
        "nvme-host",
        "remove",
        "Remove an NVMe host that has no mapped volumes",
        &[HOST],
        ADMINISTRATOR,
        &[E::SdcNotFound, E::SdcHasMappings],
        |v| change(Admin::RemoveSdc { sdc: v.object(HOST.name) }),
    ),
];
