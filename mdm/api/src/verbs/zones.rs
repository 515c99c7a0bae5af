//! The table of verbs: zones.

use super::entry::{ADMINISTRATOR, Made, NEW_NAME, change, list, optional, show, target, verb};
use super::table::{FOR, maintenance_s};
use super::{Argument, Kind, Values, Verb};
use crate::command::{AdminCommand, ObjectRef};
use crate::error::ErrorCode as E;
use crate::zone::ZoneCommand;

const ZONE: Argument = target("zone", "The zone");
const HOSTS: Argument = Argument {
    repeated: true,
    ..target("hosts", "Names or addresses of hosts, or fault sets; each stands for all daemons there")
};

fn hosts(v: &Values) -> Vec<ObjectRef> {
    v.texts(HOSTS.name).into_iter().map(ObjectRef).collect()
}

fn order(command: ZoneCommand) -> Made {
    change(AdminCommand::Zone(command))
}

pub(super) const VERBS: &[Verb] = &[
    list("zone", "List the zones, with their state and whether each can fail"),
    show("zone", "Show a zone and name its daemons", &[target("object", "The zone")], &[E::NotFound]),
    Verb {
        aliases: &["add"],
        ..verb(
            "zone",
            "set",
            "Put hosts into a zone, and create the zone if it is new; copies move as needed",
            &[Argument { kind: Kind::Name, ..target("name", "The name of the zone, such as room-a") }, HOSTS],
            ADMINISTRATOR,
            &[E::NotFound, E::WrongState, E::TooMany],
            |v| order(ZoneCommand::Set { zone: v.text("name"), hosts: hosts(v) }),
        )
    },
    verb(
        "zone",
        "leave",
        "Take hosts out of their zones; their storage pools stop spreading copies over zones",
        &[HOSTS],
        ADMINISTRATOR,
        &[E::NotFound, E::WrongState],
        |v| order(ZoneCommand::Leave { hosts: hosts(v) }),
    ),
    verb("zone", "rename", "Rename a zone", &[ZONE, NEW_NAME], ADMINISTRATOR, &[E::NotFound, E::NameInUse], |v| {
        order(ZoneCommand::Rename { zone: v.object(ZONE.name), name: v.text(NEW_NAME.name) })
    }),
    verb(
        "zone",
        "prefer",
        "Choose the zone that continues if the zones lose each other; the leading manager moves there",
        &[ZONE],
        ADMINISTRATOR,
        &[E::NotFound, E::WrongState],
        |v| order(ZoneCommand::Prefer { zone: Some(v.object(ZONE.name)) }),
    ),
    verb("zone", "prefer-none", "Let the leading manager run in any zone", &[], ADMINISTRATOR, &[], |_| {
        order(ZoneCommand::Prefer { zone: None })
    }),
    verb(
        "zone",
        "maintenance",
        "Put all data servers of a zone into maintenance mode; stop them only after this command has succeeded",
        &[ZONE, FOR, optional("end", Kind::Flag, "End maintenance mode after the servers have started again")],
        ADMINISTRATOR,
        &[E::NotFound, E::WrongState, E::TimedOut],
        |v| match v.object(ZONE.name) {
            zone if v.flag("end") => order(ZoneCommand::EndMaintenance { zone }),
            zone => order(ZoneCommand::Maintain { zone, for_s: maintenance_s(v)? }),
        },
    ),
];
