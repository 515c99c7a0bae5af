//! The table of verbs: the trash.

use super::entry::{ADMINISTRATOR, CONFIGURE, change, list_by, optional, required, target, verb};
use super::{Argument, Kind, Verb, lists, parse_span};
use crate::command::AdminCommand::Trash;
use crate::error::ErrorCode as E;
use crate::trash::TrashCommand;

pub(super) const VERBS: &[Verb] = &[
    list_by("trash", "List the removed volumes that can be restored", lists::OF_TRASH),
    verb(
        "trash",
        "restore",
        "Restore a removed volume with its data and labels",
        &[
            target("volume", "Its id, its name, or its name in Docker"),
            optional("name", Kind::Name, "Another name for it, also in Docker"),
            optional("thin", Kind::Flag, "Restore a thick volume as a thin one"),
        ],
        CONFIGURE,
        &[E::VolumeNotFound, E::VolumeNameInUse, E::VolumeTooLarge, E::TooMany],
        |v| {
            let volume = v.object("volume");
            change(Trash(TrashCommand::Restore { volume, name: v.text_opt("name"), as_thin: v.flag("thin") }))
        },
    ),
    verb(
        "trash",
        "empty",
        "Delete the data of removed volumes; cannot be undone",
        &[Argument { required: false, ..target("volume", "Only this volume; default: all") }],
        CONFIGURE,
        &[E::VolumeNotFound],
        |v| change(Trash(TrashCommand::Empty { volume: v.object_opt("volume") })),
    ),
    verb(
        "storage-pool",
        "set-trash",
        "Set how long a pool keeps removed volumes; also applies to those that are in the trash now",
        &[
            target("storage-pool", "The pool"),
            required("keep-for", Kind::Span, "Such as 7d; 24h in a new pool. 0s switches the trash off"),
        ],
        ADMINISTRATOR,
        &[E::StoragePoolNotFound, E::InvalidArgument],
        |v| {
            let keep_s = parse_span(&v.text("keep-for"))?;
            change(Trash(TrashCommand::KeepFor { storage_pool: v.object("storage-pool"), keep_s }))
        },
    ),
];
