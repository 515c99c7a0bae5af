//! The goals, one for each call of Proxmox. Those without a state are functions of the facts.

mod activation;
mod boot;
mod creation;
mod queries;
mod removal;
mod renaming;
mod snapshots;
mod templates;

pub use activation::{Activate, Deactivate, resize, undo_activation};
pub use boot::{await_system, disks_to_keep, leftovers};
pub use creation::{Allocate, MakeClone, begin_import, finish_import};
pub use queries::{Size, check_storage, list, path, status};
pub use removal::{Sweep, free};
pub use renaming::rename;
pub use snapshots::{TakeSnapshot, check_rollback, delete_snapshot, rollback};
pub use templates::{Need, stripe};
