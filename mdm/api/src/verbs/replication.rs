//! The table of verbs: replication groups and peers.

use super::arguments::{Argument, Kind, Values};
use super::entry::{ADMINISTRATOR, MONITOR, Made, NEW_NAME, change, list, optional, required, show, target, verb};
use super::quantities::{parse_rate, parse_span};
use super::{Call, Verb};
use crate::command::{AdminCommand, ObjectRef};
use crate::error::{CommandError, ErrorCode as E};
use crate::replication::{GroupChange as Change, KEEP_MAX, ReplicationCommand as Command, SettingsChange};

const GROUP: Argument = target("group", "The replication group");
const PEER: Argument = target("peer", "The peer");
const VOLUMES: Argument = Argument { repeated: true, ..target("volume", "The volumes") };
const PERIOD: Argument = optional("period", Kind::Span, "Time between two cuts, from 10s to 1d; default 60s");
const RPO: Argument =
    optional("rpo", Kind::Span, "Age of the target's data at which an alert begins; default five periods");
const KEEP: Argument =
    optional("keep", Kind::Number { min: 1, max: KEEP_MAX as u64 }, "Cuts that the target keeps and locks; default 1");
const BANDWIDTH: Argument = optional("bandwidth", Kind::Rate, "Limit for the line per second, such as 10MiB; 0: none");
const GUARD: Argument = optional(
    "guard",
    Kind::Choice(&["on", "off"]),
    "After all managers were down, keep the volumes closed until the peer answers; default on",
);
const CUT: Argument = optional(
    "cut",
    Kind::Number { min: 1, max: u64::MAX },
    "Use this cut instead of the newest: see `replication show`",
);
const YES: Argument = optional("yes", Kind::Flag, "Do it; without this, the command only says what would happen");
const FORCE: Argument = optional("force", Kind::Flag, "Unmap the volumes first; their hosts lose cached writes");
const ADDRESS: Argument =
    Argument { repeated: true, ..required("address", Kind::Address, "host:port of one of its replicators") };
const AUTHORITY: Argument =
    required("authority", Kind::Text(4096), "File with the output of `scli peer authority` in that system");
const POOL: Argument = optional("storage-pool", Kind::Object, "The pool for the volumes that it sends");

const ERRORS: &[E] = &[E::NotFound, E::WrongState];

fn ask(command: Command) -> Made {
    change(AdminCommand::Replication(command))
}

fn of_group(v: &Values, change: Change) -> Made {
    ask(Command::ChangeGroup { group: v.object(GROUP.name), change })
}

const fn group_verb(
    name: &'static str,
    about: &'static str,
    arguments: &'static [Argument],
    make: fn(&Values) -> Made,
) -> Verb {
    verb("replication", name, about, arguments, ADMINISTRATOR, ERRORS, make)
}

fn volumes(v: &Values) -> Vec<ObjectRef> {
    v.texts(VOLUMES.name).into_iter().map(ObjectRef).collect()
}

fn number(v: &Values, argument: Argument) -> Result<Option<u64>, CommandError> {
    v.text_opt(argument.name).map(|_| v.number(argument.name)).transpose()
}

fn settings(v: &Values) -> Result<SettingsChange, CommandError> {
    let span = |argument: Argument| v.text_opt(argument.name).map(|text| parse_span(&text)).transpose();
    // A bare size is GiB, which nobody means here.
    if v.text_opt(BANDWIDTH.name).is_some_and(|text| text.parse::<u64>().is_ok_and(|number| number > 0)) {
        return invalid("--bandwidth needs a unit", "write it like 10MiB");
    }
    Ok(SettingsChange {
        period_s: span(PERIOD)?,
        rpo_s: span(RPO)?,
        keep: number(v, KEEP)?.map(|keep| keep as u32),
        bandwidth_bytes_per_s: v.text_opt(BANDWIDTH.name).map(|text| parse_rate(&text)).transpose()?,
        has_guard: v.text_opt(GUARD.name).map(|word| word == "on"),
    })
}

fn invalid<T>(message: &str, remedy: &str) -> Result<T, CommandError> {
    Err(CommandError::new(E::InvalidArgument, message, remedy))
}

fn failover(v: &Values) -> Made {
    let (is_confirmed, force) = (v.flag(YES.name), v.flag(FORCE.name));
    match (v.flag("back"), number(v, CUT)?) {
        (true, None) => of_group(v, Change::GiveBack { is_confirmed, force }),
        (true, Some(_)) => invalid("--back takes no cut", "leave --cut out"),
        (false, _) if force => invalid("Only --back unmaps volumes", "leave --force out, and use `scli volume unmap`"),
        (false, cut) => of_group(v, Change::Failover { cut, is_confirmed }),
    }
}

fn test(v: &Values) -> Made {
    match (v.flag("end"), v.text_opt("name"), number(v, CUT)?) {
        (true, None, None) => of_group(v, Change::EndTest),
        (true, ..) => invalid("--end removes all clones of the group's tests", "leave --name and --cut out"),
        (false, name, cut) => of_group(v, Change::Test { name: name.unwrap_or_else(|| "test".to_owned()), cut }),
    }
}

impl Verb {
    /// As many of its arguments as can be given together. For tests.
    pub fn compatible_arguments(&self) -> impl Iterator<Item = &'static Argument> {
        let excluded: &[&str] = match (self.noun, self.verb) {
            ("replication", _) => &["end", "back", "cancel", "force"],
            ("backup", "restore") => &["name"],
            ("storage-pool", "set") => &super::pool_coding::NAMES,
            _ => &[],
        };
        self.arguments.iter().filter(|argument| !excluded.contains(&argument.name))
    }
}

pub(super) const VERBS: &[Verb] = &[
    verb("peer", "authority", "Print the certificate that a peer needs of this system", &[], MONITOR, &[], |_| {
        Ok(Call::PrintAuthority)
    }),
    verb(
        "peer",
        "add",
        "Allow replication with another system; add this system there too",
        &[Argument { kind: Kind::Name, ..target("name", "A name for it") }, ADDRESS, AUTHORITY, POOL],
        ADMINISTRATOR,
        &[E::NameInUse, E::StoragePoolNotFound],
        |v| {
            let (addresses, storage_pool) = (v.texts(ADDRESS.name), v.object_opt(POOL.name));
            let command =
                Command::AddPeer { name: v.text("name"), addresses, authority_pem: String::new(), storage_pool };
            Ok(Call::WithAuthority { command, file: v.text(AUTHORITY.name) })
        },
    ),
    list("peer", "List the peers, and whether their lines work"),
    show("peer", "Show a peer", &[target("object", "The peer")], &[E::NotFound]),
    verb(
        "peer",
        "set",
        "Change the addresses, the certificate or the pool of a peer",
        &[PEER, Argument { required: false, ..ADDRESS }, Argument { required: false, ..AUTHORITY }, POOL],
        ADMINISTRATOR,
        &[E::NotFound, E::StoragePoolNotFound],
        |v| {
            let (addresses, storage_pool) = (v.texts(ADDRESS.name), v.object_opt(POOL.name));
            let is_empty = addresses.is_empty() && storage_pool.is_none();
            let command = Command::SetPeer { peer: v.object(PEER.name), addresses, authority_pem: None, storage_pool };
            match v.text_opt(AUTHORITY.name) {
                Some(file) => Ok(Call::WithAuthority { command, file }),
                None if is_empty => {
                    invalid("No change was specified", "specify --address, --authority or --storage-pool")
                }
                None => ask(command),
            }
        },
    ),
    verb("peer", "remove", "Remove a peer that has no groups", &[PEER], ADMINISTRATOR, ERRORS, |v| {
        ask(Command::RemovePeer { peer: v.object(PEER.name) })
    }),
    Verb {
        aliases: &["create"],
        errors: &[E::NameInUse, E::NotFound, E::VolumeNotFound, E::WrongState],
        ..group_verb(
            "add",
            "Replicate volumes to a peer, all as of the same moments",
            &[
                Argument { kind: Kind::Name, ..target("name", "A name for the group") },
                Argument { required: false, ..VOLUMES },
                optional("peer", Kind::Object, "The peer, if there are several"),
                PERIOD,
                RPO,
                KEEP,
                BANDWIDTH,
                GUARD,
            ],
            |v| {
                let (name, peer) = (v.text("name"), v.object_opt("peer"));
                let mut settings = settings(v)?;
                settings.has_guard.get_or_insert(true);
                ask(Command::AddGroup { name, peer, volumes: volumes(v), settings })
            },
        )
    },
    list("replication", "List the replication groups, with their recovery points"),
    show("replication", "Show a group with its volumes and cuts", &[target("object", "The group")], &[E::NotFound]),
    group_verb(
        "set",
        "Change the settings of a group, at its source",
        &[GROUP, PERIOD, RPO, KEEP, BANDWIDTH, GUARD],
        |v| match settings(v)? {
            none if none == SettingsChange::default() => {
                invalid("No setting was specified", "specify --period, --rpo, --keep, --bandwidth or --guard")
            }
            settings => of_group(v, Change::Set(settings)),
        },
    ),
    group_verb("rename", "Rename a group in this system", &[GROUP, NEW_NAME], |v| {
        of_group(v, Change::Rename(v.text(NEW_NAME.name)))
    }),
    group_verb("add-volume", "Add volumes to a group, at its source", &[GROUP, VOLUMES], |v| {
        of_group(v, Change::AddVolumes(volumes(v)))
    }),
    group_verb(
        "remove-volume",
        "Take a volume out of a group, at its source; both systems keep it",
        &[GROUP, target("volume", "The volume")],
        |v| of_group(v, Change::RemoveVolume(v.object("volume"))),
    ),
    group_verb("sync", "Take a cut now, and wait until the target has it", &[GROUP], |v| of_group(v, Change::Sync)),
    group_verb("verify", "Compare all data with the next cut, and repair the target", &[GROUP], |v| {
        of_group(v, Change::Verify)
    }),
    group_verb(
        "pause",
        "Ship no data until `resume`",
        &[
            GROUP,
            optional("drop-cuts", Kind::Flag, "Free the space of the source's cuts; `resume` then compares all data"),
        ],
        |v| of_group(v, Change::Pause { drops_cuts: v.flag("drop-cuts") }),
    ),
    group_verb("resume", "Ship data again", &[GROUP], |v| of_group(v, Change::Resume)),
    group_verb(
        "freeze",
        "At the target: keep the present cut for a failover, while later ones arrive",
        &[GROUP],
        |v| of_group(v, Change::Freeze),
    ),
    group_verb("unfreeze", "At the target: use the newest cut for a failover again", &[GROUP], |v| {
        of_group(v, Change::Unfreeze)
    }),
    group_verb(
        "test",
        "At the target: clone the volumes for a test, while replication goes on",
        &[
            GROUP,
            optional("name", Kind::Name, "The end of the clones' names; default test"),
            CUT,
            optional("end", Kind::Flag, "Remove the clones"),
        ],
        test,
    ),
    group_verb(
        "failover",
        "At the target: use the volumes here, because the source is lost",
        &[
            GROUP,
            CUT,
            YES,
            optional("back", Kind::Flag, "Undo a failover: the former source goes on with its own data"),
            FORCE,
        ],
        failover,
    ),
    group_verb("follow", "At a former source: become the target of the new source", &[GROUP, YES, FORCE], |v| {
        of_group(v, Change::Follow { is_confirmed: v.flag(YES.name), force: v.flag(FORCE.name) })
    }),
    group_verb(
        "switchover",
        "Exchange the roles without losing a write",
        &[GROUP, FORCE, optional("cancel", Kind::Flag, "Call off a switchover that has not ended")],
        |v| match (v.flag("cancel"), v.flag(FORCE.name)) {
            (true, true) => invalid("--cancel unmaps nothing", "leave --force out"),
            (true, false) => of_group(v, Change::CancelSwitchover),
            (false, force) => of_group(v, Change::Switchover { force }),
        },
    ),
    group_verb(
        "remove-cut",
        "Delete an older cut in this system, to free its space",
        &[GROUP, required("cut", CUT.kind, "Its number: see `replication show`")],
        |v| of_group(v, Change::RemoveCut(v.number(CUT.name)?)),
    ),
    group_verb("open", "Open a group's volumes, although its peer may have taken over", &[GROUP], |v| {
        of_group(v, Change::Open)
    }),
    group_verb("remove", "End the replication of a group; both systems keep their volumes", &[GROUP], |v| {
        of_group(v, Change::Remove)
    }),
];
