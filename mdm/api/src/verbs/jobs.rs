//! The table of verbs: jobs and policies.

use super::arguments::{Argument, Kind, Values};
use super::entry::{
    ADMINISTRATOR, CONFIGURE, Made, NAME, NEW_NAME, change, list, list_by, optional, required, show, target, verb,
};
use super::quantities::{parse_span, parse_time_of_day};
use super::{Verb, lists};
use crate::calendar::{Weekdays, Zone};
use crate::command::{AdminCommand as Admin, ObjectRef};
use crate::error::{CommandError, ErrorCode as E};
use crate::job::JobOrder;
use crate::layout::LayoutKind;
use crate::limits::{LABEL_KEY_BYTES_MAX, LABEL_VALUE_BYTES_MAX, OBJECT_BYTES_MAX};
use crate::policy::{KEEP_MAX, PolicyChange, PolicySettings, PolicyUpdate};
use crate::restore::RestoreOrder;

const POLICY: Argument = target("policy", "The policy");
const CLIENT: Argument = target("sdc", "The data client");
const VOLUME: Argument = required("volume", Kind::Object, "The volume");
const EVERY: Argument = required("every", Kind::Span, "Time between two runs, such as 15min, 1h or 7d");
const AT: Argument =
    optional("at", Kind::TimeOfDay, "Runs are aligned to this time of day, such as 02:30; default 00:00");
const COUNT: Kind = Kind::Number { min: 1, max: KEEP_MAX as u64 };
const KEEP: Argument = Argument {
    repeated: true,
    ..required(
        "keep",
        COUNT,
        "How many to keep of each volume. Repeat it to keep older snapshots too: 24 and 7 keep 24 hourly and 7 daily ones",
    )
};
const LABEL: Argument = optional(
    "label",
    Kind::Text(LABEL_KEY_BYTES_MAX + 1 + LABEL_VALUE_BYTES_MAX),
    "Include all volumes with this label: KEY=VALUE, or KEY for any value",
);

const ON: Argument =
    optional("on", Kind::Weekdays, "Run only on these weekdays, such as mon-fri or sat,sun; default all");
const ZONE: Argument =
    optional("time-zone", Kind::TimeZone, "The zone of its times and days, such as Europe/Berlin; default UTC");
const PERIODS: Kind = Kind::Number { min: 0, max: KEEP_MAX as u64 };
const DAILY: Argument = optional("keep-daily", PERIODS, "Also keep the last one of so many days");
const WEEKLY: Argument = optional("keep-weekly", PERIODS, "Also keep the last one of so many weeks");
const MONTHLY: Argument = optional("keep-monthly", PERIODS, "Also keep the last one of so many months");
const VERIFY: Argument = optional(
    "verify",
    Kind::Choice(&["partial", "on", "off"]),
    "Read backups back; partial, the default: new data and some old data; on: all data, compared with the snapshot",
);

fn start(order: JobOrder) -> Made {
    change(Admin::StartJob { order, sdc: None })
}

fn change_policy(v: &Values, policy_change: PolicyChange) -> Made {
    change(Admin::ChangePolicy { policy: v.object("policy"), change: policy_change })
}

/// The values have been checked.
fn counts(v: &Values) -> Vec<u32> {
    v.texts("keep").iter().filter_map(|text| text.parse().ok()).collect()
}

fn update(v: &Values) -> Result<PolicyUpdate, CommandError> {
    let zone = v.text_opt(ZONE.name).map(|name| Zone::find(Some(name.trim()))).transpose()?;
    let (at_s, zone_of_time) = v.text_opt("at").map(|text| parse_time_of_day(&text)).transpose()?.unzip();
    let zone_of_time = zone_of_time.flatten();
    if zone.as_ref().zip(zone_of_time.as_ref()).is_some_and(|(one, other)| one.name() != other.name()) {
        return Err(CommandError::new(
            E::InvalidArgument,
            "--at and --time-zone name different zones",
            "name the zone once",
        ));
    }
    Ok(PolicyUpdate {
        every_s: v.text_opt("every").map(|text| parse_span(&text)).transpose()?,
        at_s,
        keep: counts(v),
        label: v.text_opt("label"),
        weekdays: v.text_opt(ON.name).map(|text| Weekdays::parse(&text)).transpose()?,
        time_zone: zone.or(zone_of_time).map(|zone| zone.name().to_owned()),
        keep_by_date: [DAILY, WEEKLY, MONTHLY].map(|count| v.text_opt(count.name)?.parse().ok()),
        verifies: v.text_opt(VERIFY.name).map(|word| word == "on"),
        skips_verification: v.text_opt(VERIFY.name).is_some_and(|word| word == "off"),
        store: v.text_opt("store"),
    })
}

fn set_policy(v: &Values) -> Made {
    let mut update = update(v)?;
    update.label = update.label.or_else(|| v.flag("no-label").then(String::new));
    if update == PolicyUpdate::default() {
        let remedy = "give a schedule, a retention, a label or a store";
        return Err(CommandError::new(E::InvalidArgument, "No setting was given", remedy));
    }
    change_policy(v, PolicyChange::Update(Box::new(update)))
}

fn restore(v: &Values) -> Made {
    let (name, only) = (v.text_opt("name"), v.texts("only"));
    if name.is_some() == v.flag("replace") || name.is_some() && !only.is_empty() {
        let remedy = "either give the name of a new volume, or choose to replace the present ones";
        return Err(CommandError::new(E::InvalidArgument, "It is not clear which volumes to restore to", remedy));
    }
    let (store, storage_pool) = (v.text_opt("from").unwrap_or_default(), v.text_opt("storage-pool").map(ObjectRef));
    let order = RestoreOrder { store, backup: v.text("backup"), name, only, storage_pool, volumes: Vec::new() };
    start(JobOrder::RestoreSet(Box::new(order)))
}

fn move_volume(v: &Values) -> Made {
    let volume = v.object("volume");
    match (v.object_opt("storage-pool"), LayoutKind::from_word(&v.text("layout"))) {
        (storage_pool, Some(layout)) => start(JobOrder::Convert { volume, storage_pool, layout }),
        (Some(storage_pool), None) => start(JobOrder::Move { volume, storage_pool }),
        (None, None) => {
            Err(CommandError::new(E::InvalidArgument, "The move has no target", "give --storage-pool or --layout"))
        }
    }
}

pub(super) const VERBS: &[Verb] = &[
    verb(
        "volume",
        "move",
        "Move a volume with its snapshots and clones to another storage pool or layout; it stays in use",
        &[
            target("volume", "The volume"),
            optional("storage-pool", Kind::Object, "Target storage pool, in the same protection domain"),
            optional("layout", Kind::Choice(LayoutKind::WORDS), "The new layout; default: the present one"),
        ],
        CONFIGURE,
        &[E::VolumeNotFound, E::StoragePoolNotFound, E::Busy, E::VolumeMapped, E::VolumeTooLarge, E::WrongState],
        move_volume,
    ),
    verb(
        "volume",
        "flatten",
        "Make a clone independent; copies all data that it shares with other volumes",
        &[target("volume", "The clone")],
        CONFIGURE,
        &[E::VolumeNotFound, E::Busy, E::VolumeMapped, E::WrongState],
        |v| start(JobOrder::Flatten { volume: v.object("volume") }),
    ),
    verb(
        "volume",
        "backup",
        "Back up a volume to a store that is configured on data clients",
        &[
            target("volume", "The volume"),
            required("store", Kind::Name, "Name of the backup store in sdc.toml"),
            optional("keep", COUNT, "Keep only this many backups of the volume; those of policies do not count"),
            optional("new-store", Kind::Flag, "Start again in a store whose earlier backups are gone"),
        ],
        CONFIGURE,
        &[E::VolumeNotFound, E::Busy, E::WrongState],
        |v| {
            let (volume, store, keep) = (v.object("volume"), v.text("store"), counts(v).pop());
            start(JobOrder::Backup { volume, store, keep, is_new_store: v.flag("new-store") })
        },
    ),
    list_by("job", "List the jobs that run, and the latest ones that have ended", lists::OF_VOLUME_PARTS),
    show("job", "Show a job", &[target("object", "The job's id")], &[E::NotFound]),
    verb(
        "job",
        "cancel",
        "Cancel a job, and remove what it has created; for a failed job, this also ends its alert",
        &[target("job", "The job's id, or the name of its volume")],
        CONFIGURE,
        &[E::NotFound, E::WrongState],
        |v| change(Admin::CancelJob { job: v.object("job") }),
    ),
    verb(
        "sdc",
        "allow-jobs",
        "Let a data client run jobs for all volumes; it can then read any volume that is moved or backed up",
        &[CLIENT],
        ADMINISTRATOR,
        &[E::SdcNotFound],
        |v| change(Admin::AllowJobs { sdc: v.object("sdc"), is_allowed: true }),
    ),
    verb(
        "sdc",
        "deny-jobs",
        "Let a data client run jobs only for its own volumes, and for commands on its host",
        &[CLIENT],
        ADMINISTRATOR,
        &[E::SdcNotFound],
        |v| change(Admin::AllowJobs { sdc: v.object("sdc"), is_allowed: false }),
    ),
    list_by(
        "protection",
        "List each volume's newest snapshot, backup, verified backup and recovery point",
        lists::OF_VOLUMES,
    ),
    list_by("backup", "List the backups in the named stores", lists::BY_VOLUME),
    verb(
        "backup",
        "restore",
        "Restore a backup to a new volume, or replace the volumes of its application",
        &[
            Argument { kind: Kind::Text(OBJECT_BYTES_MAX), ..target("backup", "The backup's id") },
            optional("name", Kind::Name, "Name of the new volume"),
            optional(
                "replace",
                Kind::Flag,
                "Put all volumes of the backup's set back under their names; their present data goes to the trash",
            ),
            Argument {
                repeated: true,
                ..optional("only", Kind::Text(OBJECT_BYTES_MAX), "Replace only this volume of the set")
            },
            optional("from", Kind::Name, "The backup's store; needed only if several have it"),
            optional("storage-pool", Kind::Object, "Storage pool; a replaced volume stays in its pool by default"),
        ],
        CONFIGURE,
        &[E::NotFound, E::VolumeNameInUse, E::VolumeMapped, E::VolumeTooLarge, E::Busy, E::WrongState],
        restore,
    ),
    list("backup-store", "List the named backup stores, with what their last checks have found"),
    show("backup-store", "Show a backup store", &[target("object", "The store's name")], &[E::NotFound]),
    list_by("policy", "List the policies", lists::BY_VOLUME),
    show("policy", "Show a policy", &[target("object", "The policy")], &[E::NotFound]),
    verb(
        "policy",
        "add",
        "Take snapshots or backups on a schedule",
        &[
            NAME,
            EVERY,
            KEEP,
            AT,
            optional(
                "store",
                Kind::Name,
                "Make backups in the store of this name in sdc.toml; default: take snapshots",
            ),
            LABEL,
            Argument { repeated: true, ..optional("volume", Kind::Object, "Include this volume") },
            optional("locked", Kind::Flag, "Lock each snapshot until it expires"),
            optional("writable", Kind::Flag, "Take writable snapshots; default: read-only"),
            ON,
            ZONE,
            DAILY,
            WEEKLY,
            MONTHLY,
            VERIFY,
        ],
        CONFIGURE,
        &[E::NameInUse, E::VolumeNotFound, E::TooMany],
        |v| {
            let mut settings = PolicySettings {
                is_writable: v.flag("writable"),
                is_locked: v.flag("locked"),
                ..PolicySettings::default()
            };
            update(v)?.apply(&mut settings);
            let volumes = v.texts("volume").into_iter().map(ObjectRef).collect();
            change(Admin::AddPolicy { name: v.text("name"), settings, volumes, is_paused: false })
        },
    ),
    verb(
        "policy",
        "set",
        "Change the schedule, retention, label or store of a policy",
        &[
            POLICY,
            Argument { required: false, ..EVERY },
            Argument { required: false, ..KEEP },
            AT,
            optional(
                "store",
                Kind::Name,
                "Make its backups in this store from now on; earlier ones stay where they are",
            ),
            LABEL,
            optional("no-label", Kind::Flag, "Select no volumes by label"),
            ON,
            ZONE,
            DAILY,
            WEEKLY,
            MONTHLY,
            VERIFY,
        ],
        CONFIGURE,
        &[E::NotFound],
        set_policy,
    ),
    verb(
        "policy",
        "attach",
        "Add a volume to a policy",
        &[POLICY, VOLUME],
        CONFIGURE,
        &[E::NotFound, E::VolumeNotFound],
        |v| change_policy(v, PolicyChange::Attach { volume: v.object("volume") }),
    ),
    verb(
        "policy",
        "detach",
        "Remove a volume from a policy; its snapshots and backups stay",
        &[
            POLICY,
            VOLUME,
            optional("remove-snapshots", Kind::Flag, "Remove the snapshots that the policy has taken of it"),
        ],
        CONFIGURE,
        &[E::NotFound, E::VolumeNotFound, E::WrongState],
        |v| {
            let (volume, remove_snapshots) = (v.object("volume"), v.flag("remove-snapshots"));
            change_policy(v, PolicyChange::Detach { volume, remove_snapshots })
        },
    ),
    verb("policy", "run", "Start an extra run of a policy now", &[POLICY], CONFIGURE, &[E::NotFound], |v| {
        change_policy(v, PolicyChange::Run)
    }),
    verb("policy", "pause", "Start no more runs of a policy", &[POLICY], CONFIGURE, &[E::NotFound], |v| {
        change_policy(v, PolicyChange::Pause)
    }),
    verb("policy", "resume", "Resume a paused policy", &[POLICY], CONFIGURE, &[E::NotFound], |v| {
        change_policy(v, PolicyChange::Resume)
    }),
    verb("policy", "rename", "Rename a policy", &[POLICY, NEW_NAME], CONFIGURE, &[E::NotFound, E::NameInUse], |v| {
        change_policy(v, PolicyChange::Rename { name: v.text("new-name") })
    }),
    verb(
        "policy",
        "remove",
        "Remove a policy; its snapshots and backups stay",
        &[POLICY],
        CONFIGURE,
        &[E::NotFound],
        |v| change_policy(v, PolicyChange::Remove),
    ),
];
