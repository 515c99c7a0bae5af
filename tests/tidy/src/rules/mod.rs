//! The rules, one kind to a module. Each takes the tree (or what was read from it) and gives its violations.

pub mod code;
pub mod configuration;
pub mod features;
pub mod floors;
pub mod layers;
pub mod layout;
pub mod links;
pub mod manual;
pub mod members;
pub mod metrics;
pub mod owners;
pub mod purity;
pub mod readme;
pub mod release;
pub mod table;
pub mod text;
pub mod unsafety;
