//! The cluster's vocabulary, shared by every crate: ids, the objects of a system, configurations of placement groups, the
//! map and its deltas, the function from chunks to groups, the commands and their errors, the frames of every connection
//! and the tickets that open volumes.
//!
//! What belongs here: words that two or more crates must agree on, and pure functions over them. What does not: decisions
//! (they are in `mdm-core`, `sds-replica`, `sds-store`, `sdc-client`) and anything that touches a socket (`mdm-client`), a
//! clock or a terminal.

#![warn(missing_docs)]

pub mod address;
pub mod advice;
pub mod assessment;
pub mod audit;
pub mod backlog;
pub mod backup_set;
pub mod backup_store;
pub mod calendar;
pub mod capacity;
pub mod catalogue;
pub mod coding;
pub mod coding_estimate;
pub mod command;
pub mod comparison;
pub mod config;
pub mod control;
pub mod copies;
pub mod copy_state;
pub mod damage;
pub mod disk;
pub mod epoch;
pub mod erasure;
pub mod error;
pub mod event;
pub mod feature;
pub mod file_system;
pub mod footprint;
pub mod frame;
pub mod gain;
pub mod health;
pub mod ids;
pub mod invite;
pub mod io;
pub mod job;
pub mod journal;
pub mod labels;
pub mod latency;
pub mod launcher;
pub mod layout;
pub mod limits;
pub mod location;
pub mod map;
pub mod map_file;
pub mod map_parts;
pub mod memory;
pub mod model;
pub mod msgpack;
pub mod mutants;
pub mod mute;
pub mod name;
pub mod nvme;
pub mod opening;
pub mod password;
pub mod placement;
pub mod places;
pub mod policy;
pub mod project;
pub mod protection;
pub mod recollection;
pub mod recovery;
pub mod release;
pub mod remedy;
pub mod removal;
pub mod replication;
pub mod restore;
pub mod rights;
pub mod roles;
pub mod share;
pub mod slow;
pub mod space;
pub mod task;
pub mod text;
pub mod ticket;
pub mod timing;
pub mod trash;
pub mod usage;
pub mod verbs;
pub mod zeros;
pub mod zone;
