//! The data wire protocol, and the types that replication and the store share: blocks, entries, checksums, buffers.
//!
//! Who speaks what: clients speak `client` to primaries; primaries speak `peer` to secondaries and learners. Both ride on
//! the product's frames (`mdm_api::frame`), header and payload apart, so that a payload is read once from the socket into
//! aligned memory and never copied again.

#![warn(missing_docs)]

pub mod answer;
pub mod block;
pub mod blockmap;
pub mod branches;
pub mod buf;
pub mod checksum;
pub mod client;
pub mod client_codec;
pub mod digest;
pub mod entry;
pub mod id_table;
pub mod listing;
pub mod lost;
pub mod merge;
pub mod open;
pub mod peer;
pub mod pg_table;
pub mod queue;
pub mod recoding;
pub mod seal;
pub mod shards;
pub mod store;
pub mod stripe;
