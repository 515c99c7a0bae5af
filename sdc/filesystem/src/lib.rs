//! File systems on volumes: what the server of a share and the plugins for containers both need.
//!
//! [`options`] and [`labels`] say which file system a volume is to have, and [`content`] which one it has. [`tools`] create, check,
//! mount and grow it. [`gauge`] and [`reports`] tell the leader how full it is.

pub mod content;
pub mod device;
pub mod failure;
mod features;
pub mod gauge;
pub mod labels;
pub mod mounts;
pub mod options;
pub mod reports;
pub mod tools;
