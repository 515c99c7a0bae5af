//! Objects of the system as people see them: rows of named fields, of which tables, pages and JSON are made.

pub mod backup_stores;
pub mod backups;
pub mod cells;
pub mod coding;
pub mod coding_estimate;
pub mod file_systems;
pub mod hosts;
pub mod jobs;
pub mod latency;
pub mod managers;
pub mod nvme;
pub mod opening;
pub mod remedy;
pub mod replication;
pub mod rows;
pub mod selection;
mod shares;
pub mod space;
pub mod status;
pub mod unfinished;
pub mod zones;
