//! Backups of volumes in another place: a directory, or an S3 bucket.
//!
//! A volume is cut into blocks of 1 MiB. Each is kept once, under the hash of its content, however many backups have it. Lists
//! of hashes stand under their hashes too, so a backup of which little changed shares nearly all of them with the one before,
//! and each is whole by itself: any may be removed. `docs/internals/backup-format.md` has the layout.
//!
//! ```text
//!   Source ─▶ save ─▶ ┌────────┐ ─▶ restore ─▶ Sink
//!   a snapshot        │ Target │               a new volume, a file, or nothing at all (to verify)
//!                     └────────┘ ◀─ clean: what no backup has any more
//! ```
//!
//! | module | owns |
//! |---|---|
//! | [`target`] | the place, and what stands where in it; `s3`, `bucket`, `lifecycle` and `failure` know buckets |
//! | [`private`], [`directory`] | who can read a store that is a directory, and its files |
//! | [`codec`] | one object: its name, compression, encryption |
//! | [`catalogue`] | which backups there are; `names` finds the one that a name means |
//! | [`save`], [`restore`], [`verify`], [`clean`] | what is done |
//! | [`reader`], [`cache`] | single ranges of a backup, for a mount |
//! | [`list`], [`plan`] | the blocks and patches of a backup, and when a change becomes a patch |
//! | [`copier`], [`objects`] | what a backup writes, and what it shares after a check |
//! | [`checkpoint`] | where an interrupted backup continues |
//! | [`read_back`] | what a new backup reads before it counts |
//! | [`retention`], [`expiry`] | the removal of old backups after a new one, and which these are |
//! | [`needs`], [`used`], [`staged`] | what a cleaning leaves, and what it takes away beside objects |
//! | [`evidence`] | which answers of a store a deletion may rest on |
//! | [`check`], [`summary`], [`inventory`] | the state of a store, and its backups as the managers learn of them |
//! | [`claim`], [`owner`], [`clock`] | why they do not get in each other's way |
//! | [`damage`] | how damaged objects become whole again |
//! | [`pace`] | how many requests there are at once |
//! | [`volume`] | a volume of this host, read and written |
//!
//! Always true: a backup is in the catalogue only when everything that it names is there; nothing is handed out that does not
//! match its hash.

mod bucket;
mod cache;
pub mod catalogue;
pub mod check;
mod checkpoint;
pub mod claim;
pub mod clean;
pub mod clock;
pub mod codec;
mod copier;
mod damage;
mod directory;
mod evidence;
mod expiry;
mod failure;
pub mod inventory;
mod lifecycle;
mod list;
mod names;
mod needs;
mod objects;
mod owner;
mod pace;
mod plan;
mod private;
pub mod progress;
mod read_back;
pub mod reader;
pub mod restore;
pub mod retention;
pub mod s3;
pub mod save;
mod staged;
mod summary;
pub mod target;
mod used;
pub mod verify;
pub mod volume;

/// What a volume is cut into, bytes.
pub const BLOCK_BYTES: u64 = 1 << 20;
/// Blocks of one list: 4 GiB of a volume.
pub const BLOCKS_PER_LIST: usize = 4096;
