//! What the console calls kinds of objects, fields and actions.

pub use mdm_api::text::{capitalized as capital, sentence};
use mdm_api::verbs::Verb;
use mdm_view::cells::heading;

use crate::form::Typed;

/// The nouns of `scli`, with the console's words for one and for several.
const NOUNS: [(&str, &str, &str); 28] = [
    ("volume", "volume", "Volumes"),
    ("snapshot", "snapshot", "Snapshots"),
    ("policy", "policy", "Policies"),
    ("protection", "volume", "Protection"),
    ("backup", "backup", "Backups"),
    ("backup-store", "backup store", "Backup stores"),
    ("share", "share", "Shares"),
    ("trash", "removed volume", "Trash"),
    ("job", "job", "Jobs"),
    ("replication", "replication group", "Replication groups"),
    ("peer", "peer", "Peers"),
    ("sdc", "client", "Clients"),
    ("nvme-host", "NVMe host", "NVMe hosts"),
    ("sdt", "NVMe target", "NVMe targets"),
    ("sds", "server", "Servers"),
    ("host", "server", "Servers"),
    ("device", "disk", "Disks"),
    ("storage-pool", "pool", "Pools"),
    ("protection-domain", "protection domain", "Protection domains"),
    ("fault-set", "fault set", "Fault sets"),
    ("zone", "zone", "Zones"),
    ("mdm", "manager", "Managers"),
    ("alert", "alert", "Alerts"),
    ("event", "event", "Events"),
    ("audit", "change", "Changes"),
    ("project", "project", "Projects"),
    ("user", "account", "Accounts"),
    ("join-token", "join token", "Join tokens"),
];

pub fn one(noun: &str) -> &str {
    NOUNS.iter().find(|(name, ..)| *name == noun).map_or(noun, |(_, one, _)| one)
}

pub fn several(noun: &str) -> &str {
    NOUNS.iter().find(|(name, ..)| *name == noun).map_or("System", |(.., several)| several)
}

/// `12,345`.
pub fn number(number: u64) -> String {
    let digits = number.to_string();
    let groups: Vec<_> = digits.as_bytes().rchunks(3).rev().map(String::from_utf8_lossy).collect();
    groups.join(",")
}

/// `1 volume`, `2 volumes`.
pub fn count(count: usize, noun: &str) -> String {
    format!("{} {}{}", number(count as u64), one(noun), if count == 1 { "" } else { "s" })
}

/// The title of a column, or of a field of a form.
pub fn field(key: &str) -> String {
    match key.replace('-', "_").as_str() {
        "sds" => "Server",
        "sdc" => "Client",
        "sdt" => "NVMe target",
        "nvme_host" => "NVMe host",
        "subsystem_nqn" => "Subsystem NQN",
        "ips" => "IP addresses",
        "storage_pool" => "Pool",
        "devices" => "Disks",
        "mapped_to" => "Used by",
        "iops" => "Requests per second",
        "read_iops" => "Reads/s",
        "write_iops" => "Writes/s",
        "requests" => "Requests/s",
        "used_percent" => "Full",
        "full_percent" => "File system",
        "data_servers" => "Servers",
        "store" | "from" => "Store",
        "on" => "Weekdays",
        "min_in_sync" => "Copies in sync",
        "pack_after" => "Compress after",
        "code_after" => "Encode after",
        "data_free_bytes" => "Free",
        "vm" => "VM",
        "data_capacity_bytes" => "Space for data",
        "own_bytes" => "Own space",
        "frees_bytes" => "Removal frees",
        "saved_bytes" => "Saved",
        "coded_bytes" => "Coded data",
        "saved_by_coding_bytes" => "Saved by erasure coding",
        "packed_bytes" => "Compressed data",
        "unpacked_bytes" => "The same uncompressed",
        "thick_bytes" => "Thick volumes",
        "reserved_bytes" => "Reserved and not written",
        "at_s" => "Time",
        "for" => "For",
        "volume_count" => "Volumes",
        "at" => "Time of day",
        "rpo_s" => "RPO",
        "objects" => "Objects",
        key @ ("id" | "ip" | "guid" | "nqn" | "rpo") => return key.to_uppercase(),
        key => return capital(&heading(key).to_lowercase()),
    }
    .to_owned()
}

/// What stands on a button beside an object.
pub fn button(verb: &Verb) -> String {
    match (verb.noun, verb.verb) {
        ("snapshot", "add") => "Take snapshot",
        ("volume", "resize") => "Grow",
        ("volume", "map") => "Map to client",
        ("volume", "move") => "Move",
        ("zone", "set") => "Add hosts",
        ("zone", "leave") => "Take hosts out",
        ("zone", "prefer-none") => "Prefer no zone",
        ("volume", "set-access") => "Change access",
        ("volume", "set-access-limit") => "Limit access",
        ("volume", "backup") => "Back up",
        ("share", "hand-over") => "Hand over",
        ("trash", "empty") => "Delete for good",
        ("storage-pool", "set-trash") => "Set trash time",
        ("job", "cancel") => "Cancel job",
        ("replication", "failover") => "Fail over",
        ("replication", "switchover") => "Switch over",
        ("replication", "sync") => "Take a cut now",
        ("policy", "attach") => "Add volume",
        ("policy", "detach") => "Remove volume",
        ("policy", "run") => "Run now",
        ("storage-pool" | "policy" | "replication", "set") => "Change",
        ("sdt", "add-ip") => "Add address",
        ("sdt", "remove-ip") => "Remove address",
        ("sdt", "set") => "Change ports",
        ("nvme-host", "set") => "Limit paths",
        ("nvme-host", "set-ips") => "Change addresses",
        ("project", "set") => "Change quota",
        (_, "set-project") => "Change project",
        ("storage-pool", "verify") => "Compare copies",
        ("storage-pool", "estimate") => "Estimate savings",
        ("volume", "set-coding") => "Change coding",
        ("volume", "set-provisioning") => "Change provisioning",
        ("device", "keep") => "Cancel removal",
        ("system", "join-token") => "Create join token",
        ("system", "rotate-authority") => "Replace authority",
        ("system", "drop-former-authority") => "Stop trusting",
        ("join-token", "remove") => "Revoke",
        ("user", "set-password") => "Change password",
        ("can", _) | ("host", "can-stop") => "Check",
        (noun @ ("volume" | "storage-pool" | "policy" | "project"), "add") => return format!("Create {}", one(noun)),
        (noun, "add") => return format!("Add {}", one(noun)),
        (_, verb) => return capital(&verb.replace('-', " ")),
    }
    .to_owned()
}

fn ends_maintenance(verb: &Verb, given: &Typed) -> bool {
    verb.verb == "maintenance" && given.is_set("end")
}

/// What stands on the button that sends these values.
pub fn button_with(verb: &Verb, given: &Typed) -> String {
    match verb.verb {
        _ if ends_maintenance(verb, given) => "End maintenance".to_owned(),
        "maintenance" => "Start maintenance".to_owned(),
        _ => button(verb),
    }
}

/// [`summary`] for a form with these values.
pub fn summary_with(verb: &Verb, given: &Typed) -> (String, Option<String>) {
    if ends_maintenance(verb, given) {
        return (
            "End maintenance".to_owned(),
            Some("Do this when it runs again. Missing copies are then rebuilt as usual.".to_owned()),
        );
    }
    summary(verb)
}

/// What a verb does, for a title; and what else there is to say of it.
pub fn summary(verb: &Verb) -> (String, Option<String>) {
    let about = match (verb.noun, verb.verb) {
        ("volume", "remove") => "Remove a volume; its snapshots and clones stay",
        ("snapshot", "restore") => "Restore a volume from a snapshot; unmap it first",
        ("device", "replace") => "Replace a disk; its data moves to the new disk and to others",
        ("storage-pool", "set") => {
            "Change a pool; it stays in use. Change erasure coding apart from the other settings"
        }
        ("sds" | "host" | "zone", "maintenance") => "Start maintenance; stop nothing before the next page says so",
        ("volume", "limit") => "Limit a client's requests and bandwidth on a volume",
        ("user", "add") => "Create an account",
        _ => verb.about,
    };
    let about = about.replace("data server", "server");
    // Elsewhere a device is a block device on a client.
    let about =
        if matches!(verb.noun, "volume" | "snapshot" | "sdc") { about } else { about.replace("device", "disk") };
    match about.split_once("; ") {
        Some((what, more)) => (what.to_owned(), Some(sentence(more))),
        None => (about, None),
    }
}

/// True if something is gone afterwards.
pub fn takes_away(verb: &Verb) -> bool {
    verb.noun != "can"
        && (verb.noun, verb.verb) != ("trash", "restore")
        && matches!(
            verb.verb,
            "remove"
                | "empty"
                | "remove-cut"
                | "unmap"
                | "reset"
                | "restore"
                | "accept-loss"
                | "recopy"
                | "drop-kept-copies"
                | "free-orphan"
                | "failover"
                | "follow"
                | "drop-former-authority"
        )
}

/// True if a verb is always confirmed, whatever its values are.
pub fn is_destructive(verb: &Verb) -> bool {
    // The restore of a backup loses something only with `replace`.
    takes_away(verb) && (verb.noun, verb.verb) != ("backup", "restore")
        || verb.noun == "device" && matches!(verb.verb, "replace" | "grow")
}

/// What the page after a form says. It stays there, so it tells what has happened, and not how things are. `query` has the form's flags.
pub fn done(verb: &Verb, query: &Typed) -> String {
    let (thing, with) = (one(verb.noun), |flag: &str| query.is_set(&format!("with-{flag}")));
    match (verb.noun, verb.verb) {
        (_, "maintenance") if with("end") => "Maintenance has ended.".to_owned(),
        (_, "maintenance") => format!("Maintenance has started. The {thing} can be stopped while it lasts."),
        ("volume", "remove") if with("trash") => "Moved to the trash. It stays there unless its pool is nearly full.".to_owned(),
        ("device" | "sds", "remove") if with("force") => format!("The {thing} was removed without moving or erasing its data."),
        ("snapshot", "add") => "The snapshot was taken.".to_owned(),
        ("zone", "set") => "The hosts were put into the zone.".to_owned(),
        ("alert", "mute") => "The alert was muted.".to_owned(),
        ("alert", "unmute") => "The mute was ended.".to_owned(),
        ("share", "hand-over") => "The handover was started.".to_owned(),
        ("trash", "empty") => "Deleted.".to_owned(),
        ("snapshot" | "trash", "restore") => "The volume was restored.".to_owned(),
        ("volume", "resize") => "The volume was enlarged. Now grow its file system on the client.".to_owned(),
        ("volume", "clone") => "The clone was created.".to_owned(),
        ("storage-pool", "estimate") => "The estimate was started.".to_owned(),
        ("volume", "move" | "flatten" | "backup") | ("backup", "restore") => {
            "The job has started. It continues if you leave this page.".to_owned()
        }
        ("job", "cancel") => "The job was cancelled.".to_owned(),
        ("replication", "sync") => "The target has the cut.".to_owned(),
        ("policy", "run") => "The run was started.".to_owned(),
        ("volume", "map") => "The volume was mapped.".to_owned(),
        ("volume", "unmap") => "The volume was unmapped.".to_owned(),
        ("device", "replace") => {
            "The new disk is in use. The old one leaves the list when its data is copied. The events then say whether it was erased.".to_owned()
        }
        ("device" | "sds", "remove") => format!("The {thing} leaves the list when its data is copied to others. A disk is erased only if the event disk_erased says so."),
        ("sds", "add") => "The server was added. Now run `sds join` on its host.".to_owned(),
        (_, "add") => format!("The {thing} was created."),
        (_, "remove") => "Removed.".to_owned(),
        (_, "rename") => format!("The {thing} was renamed."),
        _ => "The change was made.".to_owned(),
    }
}
