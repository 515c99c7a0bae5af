//! The verbs: everything that people can ask, one entry of one table each.
//!
//! From this table come the command line, its help, completion and man pages. An entry names its
//! arguments, the role it needs and the refusals that it may meet, and makes the command from the values. Nothing else in the
//! product lists verbs.

mod access;
mod arguments;
mod coding;
mod entry;
mod jobs;
mod lists;
mod nvme;
mod pool_coding;
mod projects;
mod quantities;
mod recovery;
mod replication;
mod shares;
mod table;
mod trash;
mod zones;

pub use arguments::{Argument, Kind, Values};
pub use quantities::{parse_rate, parse_size, parse_span};

use crate::advice::Question;
use crate::audit::AuditFilter;
use crate::command::{AdminCommand, ObjectRef};
use crate::error::{CommandError, ErrorCode};
use crate::event::EventFilter;
use crate::invite::TokenOrder;
use crate::model::UserRole;
use crate::nvme::NvmeCommand;
use crate::places::PlacesOf;
use crate::replication::ReplicationCommand;

/// Every verb.
pub static VERBS: &[Verb] = &joined::<
    {
        table::VERBS.len()
            + zones::VERBS.len()
            + coding::VERBS.len()
            + trash::VERBS.len()
            + shares::VERBS.len()
            + recovery::VERBS.len()
            + jobs::VERBS.len()
            + nvme::VERBS.len()
            + replication::VERBS.len()
            + projects::VERBS.len()
            + access::VERBS.len()
    },
>([
    table::VERBS,
    zones::VERBS,
    coding::VERBS,
    trash::VERBS,
    shares::VERBS,
    recovery::VERBS,
    nvme::VERBS,
    jobs::VERBS,
    replication::VERBS,
    projects::VERBS,
    access::VERBS,
]);

const fn joined<const COUNT: usize>(tables: [&[Verb]; 11]) -> [Verb; COUNT] {
    let mut all = [tables[0][0]; COUNT];
    let (mut next, mut table, mut row) = (0, 0, 0);
    while next < COUNT {
        all[next] = tables[table][row];
        (next, row) = (next + 1, row + 1);
        if row == tables[table].len() {
            (table, row) = (table + 1, 0);
        }
    }
    all
}

/// One thing that can be asked.
#[derive(Clone, Copy)]
pub struct Verb {
    /// The kind of object, such as `volume`.
    pub noun: &'static str,
    /// What is done, such as `add`.
    pub verb: &'static str,
    /// Other spellings of the verb.
    pub aliases: &'static [&'static str],
    /// One line of help.
    pub about: &'static str,
    /// What it takes.
    pub arguments: &'static [Argument],
    /// The role it needs.
    pub role: UserRole,
    /// The refusals that are its own; every verb may also meet `Unavailable`, `PermissionDenied` and `InvalidSession`.
    pub errors: &'static [ErrorCode],
    /// Makes the request.
    pub make: fn(&Values) -> Result<Call, CommandError>,
}

/// What a verb comes down to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Call {
    /// A change.
    Change(AdminCommand),
    /// A change of an account, whose password the caller still has to ask for and hash.
    Account(AccountChange),
    /// A new NVMe host. The caller then draws a secret, sets it by [`NvmeCommand::first_secret`], and shows it.
    AddHostWithSecret(NvmeCommand),
    /// New secrets for an NVMe host. The caller still has to read them.
    SetHostSecrets {
        /// The host.
        host: ObjectRef,
        /// The file with the host's secret.
        file: String,
        /// The file with the secret that targets show to this host.
        target_file: Option<String>,
        /// Also if the host is connected.
        force: bool,
    },
    /// The same change of maintenance mode for all data servers of a host.
    MaintainHost(ObjectRef, HostMaintenance),
    /// May a host be stopped?
    MayStopHost(ObjectRef),
    /// All objects of the verb's noun.
    List,
    /// One object of the verb's noun.
    Show(ObjectRef),
    /// A new join token.
    JoinToken(TokenOrder),
    /// Who did what.
    Audit(AuditFilter),
    /// May people do what they have in mind?
    May(Question),
    /// Where the data of a volume is, or what a device holds.
    Places(PlacesOf),
    /// Where the time of a volume's requests goes.
    WhySlow(ObjectRef),
    /// The state of the system on one screen.
    Status,
    /// What was wrong, from when until when.
    Events {
        /// Which.
        filter: EventFilter,
        /// And those that are still to come.
        follow: bool,
    },
    /// A test message to every receiver of events.
    TestReceivers,
    /// A command about a peer. The caller still has to read the peer's certificate.
    WithAuthority {
        /// The command, without the certificate.
        command: ReplicationCommand,
        /// The file with the certificate.
        file: String,
    },
    /// The certificate that peers need of this system.
    PrintAuthority,
}

/// A change of a host's maintenance mode.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HostMaintenance {
    /// Enters it, or renews it.
    Start {
        /// For how many seconds.
        for_s: u64,
        /// Create extra copies first.
        protected: bool,
    },
    /// Leaves it.
    End,
}

/// Changes that need a password.
#[derive(Clone, Debug, PartialEq, Eq)]
#[allow(missing_docs)]
pub enum AccountChange {
    Add { name: String, role: UserRole },
    SetPassword { user: ObjectRef },
    AddToProject { name: String, role: UserRole, project: ObjectRef },
}

impl AccountChange {
    /// The command, once the password is hashed.
    pub fn command(self, password_hash: String) -> AdminCommand {
        match self {
            Self::Add { name, role } => AdminCommand::AddUser { name, role, password_hash },
            Self::SetPassword { user } => AdminCommand::SetPassword { user, password_hash },
            Self::AddToProject { name, role, project } => {
                AdminCommand::AddProjectUser { name, role, password_hash, project }
            }
        }
    }
}

/// The verb of a noun, by its name or an alias.
pub fn find(noun: &str, verb: &str) -> Option<&'static Verb> {
    VERBS.iter().find(|v| v.noun == noun && (v.verb == verb || v.aliases.contains(&verb)))
}

/// The nouns, in the order of the table, each with what it is.
pub fn nouns() -> Vec<(&'static str, &'static str)> {
    let mut nouns: Vec<(&str, &str)> = Vec::new();
    for verb in VERBS {
        if !nouns.iter().any(|(noun, _)| *noun == verb.noun) {
            nouns.push((verb.noun, about_noun(verb.noun)));
        }
    }
    nouns
}

fn about_noun(noun: &str) -> &'static str {
    match noun {
        "system" => "The system as a whole",
        "status" => {
            "Show data safety, free space, failure tolerance and what to do; exit code 0: safe, 3: at risk, 4: unavailable"
        }
        "can" => "Check whether an action is safe, without doing it; exit code 0: yes, 3: no",
        "alert" => "Current alerts",
        "event" => "History of alerts, and their delivery",
        "mdm" => "Metadata managers (MDM)",
        "protection-domain" => "Protection domains: data servers that mirror data among themselves",
        "fault-set" => "Fault sets: data servers that can fail together, such as a rack",
        "zone" => "Zones: rooms or sites, over which storage pools spread their copies",
        "storage-pool" => "Storage pools: devices that share the same settings",
        "sds" => "Data servers",
        "host" => "Hosts with data servers: all data servers of a host as one server",
        "device" => "Devices: the disks of the data servers",
        "sdc" => "Data clients",
        "sdt" => "NVMe targets (SDT): they serve volumes to NVMe hosts",
        "nvme-host" => "NVMe hosts: hosts that use volumes over NVMe/TCP, without a data client",
        "volume" => "Volumes and their mappings to data clients and NVMe hosts",
        "snapshot" => "Snapshots and clones",
        "share" => "Volumes that containers on several hosts use at once",
        "trash" => "Removed volumes that can still be restored",
        "job" => "Jobs: moves, backups and restores that the system carries out",
        "policy" => "Policies: snapshots and backups on a schedule",
        "protection" => "How well each volume is protected",
        "backup" => "Backups of volumes in a directory or an S3 bucket",
        "backup-store" => "The state of the backup stores that data clients have in sdc.toml",
        "peer" => "Peers: other systems with which volumes are replicated",
        "replication" => "Replication groups: volumes with a copy in another system",
        "project" => "Projects: sets of volumes with a quota, to which accounts can be limited",
        "user" => "Accounts",
        "audit" => "Audit log: who changed what",
        "join-token" => "Join tokens for new daemons; `system join-token` creates one",
        _ => "",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_unique_and_every_noun_is_explained() {
        for (index, verb) in VERBS.iter().enumerate() {
            let names = |v: &Verb| std::iter::once(v.verb).chain(v.aliases.iter().copied()).collect::<Vec<_>>();
            for other in &VERBS[index + 1..] {
                let clash = verb.noun == other.noun && names(verb).iter().any(|name| names(other).contains(name));
                assert!(!clash, "{} {} and {}", verb.noun, verb.verb, other.verb);
            }
            assert!(!about_noun(verb.noun).is_empty(), "{}", verb.noun);
            assert!(!verb.about.is_empty());
        }
    }

    #[test]
    fn a_bandwidth_that_makes_no_sense_in_gib_is_meant_in_bytes() {
        let verb = find("volume", "limit").unwrap();
        for (text, bytes) in [("100MiB", 100 << 20), ("1", 1 << 30), ("104857600", 100 << 20), ("0", 0)] {
            let mut values = Values::default();
            for (name, value) in [("volume", "v"), ("sdc", "host1"), ("bandwidth", text)] {
                values.set(name, value.to_owned());
            }
            let Ok(Call::Change(AdminCommand::SetMappingLimits { limits, .. })) = (verb.make)(&values) else {
                panic!()
            };
            assert_eq!(limits.bandwidth_bytes_per_s, bytes, "{text}");
        }
    }

    #[test]
    fn every_verb_makes_its_call_from_samples_of_its_arguments() {
        for verb in VERBS {
            let mut values = Values::default();
            for argument in verb.compatible_arguments() {
                values.set(argument.name, argument.kind.sample().to_owned());
            }
            values.check(verb).unwrap();
            if let Err(error) = (verb.make)(&values) {
                panic!("{} {}: {error}", verb.noun, verb.verb);
            }
        }
    }
}
