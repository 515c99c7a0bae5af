//! The table of verbs: decisions after a disaster.

use super::Verb;
use super::entry::{ADMINISTRATOR, change, target, verb};
use crate::command::AdminCommand::Recovery;
use crate::error::ErrorCode as E;
use crate::recovery::RecoveryCommand;

pub(super) const VERBS: &[Verb] = &[
    verb(
        "device",
        "drop-kept-copies",
        "Delete the copies that are set aside on a device; loses data that only they have",
        &[target("device", "The device")],
        ADMINISTRATOR,
        &[E::DeviceNotFound, E::WrongState],
        |v| change(Recovery(RecoveryCommand::DropKeptCopies { device: v.object("device") })),
    ),
    verb(
        "storage-pool",
        "resume",
        "Serve data again after a power cut; does not wait for offline servers, which can still return",
        &[target("storage-pool", "The storage pool")],
        ADMINISTRATOR,
        &[E::StoragePoolNotFound, E::WrongState],
        |v| change(Recovery(RecoveryCommand::ResumePool { storage_pool: v.object("storage-pool") })),
    ),
    verb(
        "system",
        "free-orphan",
        "Delete data that belongs to no volume",
        &[target("tree", "The id that the alert orphaned_data names")],
        ADMINISTRATOR,
        &[E::NotFound, E::WrongState],
        |v| change(Recovery(RecoveryCommand::FreeOrphan { tree: v.object("tree") })),
    ),
    verb(
        "system",
        "acknowledge-rescue",
        "End the alert that lists what a rescue has lost",
        &[],
        ADMINISTRATOR,
        &[E::WrongState],
        |_| change(Recovery(RecoveryCommand::AcknowledgeRescue)),
    ),
];
