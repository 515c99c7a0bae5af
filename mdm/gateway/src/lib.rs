//! The REST API of ScaleIO's gateway, as pure functions.
//!
//! ```text
//! method, path ──▶ Route ─┬─ reads ────▶ Site (the system as it is) ──▶ JSON
//! body ─────────▶ Fields ─┴─ changes ──▶ a verb of `scli` ──▶ AdminCommand ──▶ JSON, or a Refusal
//! ```
//!
//! What a command takes, needs and refuses stands in the table of verbs (`mdm_api::verbs`). Here is only how ScaleIO's
//! clients say it, and what they expect to read. Sockets, sessions and the way to the leader are in the daemon `mdm`.

mod actions;
mod cluster;
mod credentials;
mod family;
mod fields;
mod fixed;
mod kept;
mod kind;
mod look;
mod nvme;
mod objects;
mod openapi;
mod policies;
mod refusal;
mod replication;
mod route;
mod show;
mod statistics;

pub use actions::{Change, Plan, made, note, plan};
pub use credentials::Credentials;
pub use family::Family;
pub use fields::Fields;
pub use kind::Kind;
pub use look::{is_question, look};
pub use objects::Site;
pub use refusal::Refusal;
pub use route::{Method, Route};
pub use show::events;

/// The version of the API. Clients from 3.0 on understand it; from 4.0 on they would expect services that there are not.
pub const API_VERSION: &str = "3.6";
/// The version of the parts of a system, in the form that clients look for in texts.
const RELEASE: &str = "R3_6.0.0";
