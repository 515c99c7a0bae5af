//! The crash-consistent store of one device: a pure planner over disk operations.
//!
//! It takes what happens ([`event::Event`]) and returns what is to be done ([`action::Action`]); an engine of
//! `sds-disk`, or a simulator, carries out. It owns the layout of the device, the journal, the chunk records and all
//! space, and knows nothing of networks, terms in force, or clocks.
//!
//! The life of a small write: `append` puts the entry into the frame being filled; the frame is cut when fewer than
//! four are in flight, and its write is one vectored operation of header and payload. When it and all frames before are
//! durable the request is done. `Commit` makes the entry visible; a commit mark travels in a later frame; then `apply`
//! writes the folded content of the layer in place, and a `checkpoint` makes that durable, notes it in the metadata
//! pages and moves the journal's tail.
//!
//! The life of a copied chunk: `install` writes the data to fresh units, then one record in the journal claims them.
//!
//! Where to look: [`layout`] for places, [`superblock`], [`journal`] for frames and their recovery table, [`meta`] for pages
//! and their directory, [`open`] and [`format`] for beginnings, [`limits`] for bounds. `docs/store-format.md` has the bytes.
//!
//! The life of a large write: its data goes to fresh units, durable, then one record in the journal links them.
//!
//! A layer that has not changed for long is compressed: [`pack`].
//!
//! With format 3, a snapshot costs what changed: [`sparse`], `merge` and [`change_log`].
//!
//! All of it is read again from time to time, slowly: `scrub`.
//!
//! Lists and removals follow the amount of stored data, so they are done in slices: `slice`, `backpressure`.
//!
//! Memory: about 240 bytes for each chunk layer with data, a cache of their checksums, 48 bytes for each frame in the
//! ring, the headers of the entries in it, and the payload of those that wait to be applied up to a cap.

pub mod action;
mod alloc;
mod append;
mod apply;
mod apply_queue;
mod backpressure;
mod bit_set;
pub mod change_log;
mod changed;
mod checkpoint;
mod checksum_cache;
mod cold_read;
mod compaction;
pub mod content;
mod control;
pub mod counters;
mod digest;
mod direct;
mod discard;
mod entry_log;
pub mod error;
pub mod event;
pub mod fast_read;
mod fetch;
pub mod format;
mod frames;
mod gains;
mod group_index;
mod index;
mod install;
pub mod io;
pub mod journal;
mod kept_sources;
mod layer;
mod layers;
pub mod layout;
pub mod limits;
mod listing;
mod merge;
pub mod meta;
pub mod mutants;
pub mod open;
mod operations;
pub mod pack;
mod packing;
mod parts;
mod pg;
mod placement;
mod read;
mod read_retry;
pub mod recovered;
mod relocation;
mod removal;
mod repair;
mod replay;
mod reservations;
mod resolve;
mod scrub;
mod slice;
mod slot_table;
pub mod sparse;
pub mod store;
pub mod superblock;
mod upgrade;
