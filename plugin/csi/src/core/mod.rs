//! The decisions: what a request means, whether it is valid, and how the system's objects look in CSI. No clock, no files, no
//! sockets.

pub mod capability;
pub mod names;
pub mod parameters;
pub mod plan;
pub mod show;
pub mod size;
pub mod status;
