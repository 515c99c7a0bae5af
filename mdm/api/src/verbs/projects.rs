//! The table of verbs: projects, and what belongs to them.

use super::Verb;
use super::arguments::{Argument, Kind, Values};
use super::entry::{ADMINISTRATOR, NAME, SECURITY, change, list, optional, show, target, verb};
use crate::command::{AdminCommand as Admin, ObjectRef};
use crate::error::{CommandError, ErrorCode as E};
use crate::model::UserRole;
use crate::project::{Amount, NO_PROJECT};

const PROJECT: Argument = target("project", "The project");
const MAX_SIZE: Argument =
    optional("max-size", Kind::Size, "Quota for the sizes of its volumes and snapshots together; 0: no limit");
const MAX_VOLUMES: Argument = optional(
    "max-volumes",
    Kind::Number { min: 0, max: u32::MAX as u64 },
    "Quota for the number of its volumes and snapshots; 0: no limit",
);
const NEW_PROJECT: Argument = Argument { positional: false, ..target("project", "The project, or 'none'") };

fn limits(v: &Values) -> Result<(Option<u64>, Option<u64>), CommandError> {
    let bytes = v.text_opt(MAX_SIZE.name).map(|_| v.size(MAX_SIZE.name)).transpose()?;
    Ok((bytes, v.text_opt(MAX_VOLUMES.name).map(|_| v.number(MAX_VOLUMES.name)).transpose()?))
}

fn new_project(v: &Values) -> Option<ObjectRef> {
    Some(v.object(NEW_PROJECT.name)).filter(|project| !project.0.eq_ignore_ascii_case(NO_PROJECT))
}

impl Verb {
    /// True if an account of this role may use the verb. `is_limited`: the account has a project.
    pub fn is_for(&self, role: UserRole, is_limited: bool) -> bool {
        match (self.noun, self.verb) {
            ("audit" | "user", "list") if !is_limited && role.includes(ADMINISTRATOR) => true,
            _ if !is_limited => role.includes(self.role),
            ("audit", "list") => true,
            ("volume", "where" | "backup") => false,
            ("volume" | "snapshot" | "share" | "trash" | "protection" | "status", _)
            | (
                "system" | "mdm" | "protection-domain" | "storage-pool" | "sdc" | "nvme-host" | "job" | "policy"
                | "project",
                "list" | "show",
            ) => role.includes(self.role),
            _ => false,
        }
    }
}

pub(super) const VERBS: &[Verb] = &[
    Verb {
        aliases: &["create"],
        ..verb(
            "project",
            "add",
            "Create a project",
            &[NAME, MAX_SIZE, MAX_VOLUMES],
            ADMINISTRATOR,
            &[E::NameInUse],
            |v| {
                let (bytes, volumes) = limits(v)?;
                let quota = Amount { bytes: bytes.unwrap_or(0), volumes: volumes.unwrap_or(0) };
                change(Admin::AddProject { name: v.text("name"), quota })
            },
        )
    },
    list("project", "List the projects, with their quotas and how much of them is used"),
    show("project", "Show a project", &[target("object", "The project")], &[E::NotFound]),
    verb(
        "project",
        "set",
        "Change the quota of a project; a lower quota removes nothing",
        &[PROJECT, MAX_SIZE, MAX_VOLUMES],
        ADMINISTRATOR,
        &[E::NotFound],
        |v| match limits(v)? {
            (None, None) => Err(CommandError::new(
                E::InvalidArgument,
                "No quota was specified",
                "specify --max-size or --max-volumes",
            )),
            (bytes, volumes) => change(Admin::SetProjectQuota { project: v.object("project"), bytes, volumes }),
        },
    ),
    verb(
        "project",
        "remove",
        "Remove a project that has no volumes and no accounts",
        &[PROJECT],
        ADMINISTRATOR,
        &[E::NotFound, E::WrongState],
        |v| change(Admin::RemoveProject { project: v.object("project") }),
    ),
    verb(
        "volume",
        "set-project",
        "Move a volume into a project, with all volumes and snapshots that share its data",
        &[target("volume", "The volume"), NEW_PROJECT],
        ADMINISTRATOR,
        &[E::VolumeNotFound, E::NotFound],
        |v| change(Admin::SetVolumeProject { volume: v.object("volume"), project: new_project(v) }),
    ),
    verb(
        "user",
        "set-project",
        "Limit a user to the volumes of a project; this takes effect at once",
        &[target("user", "The user"), NEW_PROJECT],
        SECURITY,
        &[E::UserNotFound, E::NotFound],
        |v| change(Admin::SetUserProject { user: v.object("user"), project: new_project(v) }),
    ),
];
