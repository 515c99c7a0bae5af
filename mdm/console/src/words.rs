//! What the console calls kinds of objects, fields and actions.

pub use mdm_api::text::{capitalized as capital, sentence};
use mdm_api::verbs::Verb;
use mdm_view::cells::heading;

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
        "yes" => "Confirm (--yes)",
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
        ("volume", "set-access") => "Change access",
        ("volume", "set-access-limit") => "Read-only or writable",
        ("volume", "backup") => "Back up",
        ("share", "hand-over") => "Hand over",
        ("trash", "empty") => "Delete for good",
        ("storage-pool", "set-trash") => "Time in the trash",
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
        ("project", "set") => "Change quota",
        (_, "set-project") => "Change project",
        ("storage-pool", "verify") => "Compare copies",
        ("storage-pool", "estimate") => "Estimate compression",
        ("volume", "set-coding") => "Erasure coding",
        ("volume", "set-provisioning") => "Thick or thin",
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

/// What a verb does, for a title; and what else there is to say of it.
pub fn summary(verb: &Verb) -> (String, Option<String>) {
    let about = verb.about.replace("data server", "server");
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

/// What the page after a form says.
pub fn done(verb: &Verb) -> String {
    let thing = one(verb.noun);
    match (verb.noun, verb.verb) {
        ("snapshot", "add") => "The snapshot was taken.".to_owned(),
        ("alert", "mute") => "The alert is muted.".to_owned(),
        ("alert", "unmute") => "The alert is no longer muted.".to_owned(),
        ("share", "hand-over") => "The handover has started.".to_owned(),
        ("trash", "empty") => "Deleted.".to_owned(),
        ("snapshot" | "trash", "restore") => "The volume was restored.".to_owned(),
        ("volume", "resize") => "The volume has its new size. Now grow its file system on the client.".to_owned(),
        ("volume", "clone") => "The clone was created.".to_owned(),
        ("storage-pool", "estimate") => {
            "The estimate has started. The pool's details show it when it is complete.".to_owned()
        }
        ("volume", "move" | "flatten" | "backup") | ("backup", "restore") => {
            "The job has started. It continues if you leave this page.".to_owned()
        }
        ("job", "cancel") => "The job was cancelled.".to_owned(),
        ("replication", "sync") => "The target has the cut.".to_owned(),
        ("policy", "run") => "The run has started.".to_owned(),
        ("volume", "map") => "The volume is mapped.".to_owned(),
        ("volume", "unmap") => "The volume is unmapped.".to_owned(),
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
