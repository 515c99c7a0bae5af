//! One member of the metadata manager: consensus, the replicated state, and everything a leader does, as one pure machine.
//!
//! Why it exists: the daemon and the simulator must run the same decisions. [`Node::step`] takes an [`Event`] (a message, a
//! request, a heartbeat, a tick) with the [`Clock`] it happens at, and appends [`Action`]s (send, make durable, answer).
//!
//! ```text
//!            Request            Propose              Persist
//!  caller ------------> Node -----------> Raft ------------------> disk
//!    ^     Respond, Push  |  <-----------  |  <-----------------
//!    '--------------------'     Apply      '--- SendPeer --> other members
//! ```
//!
//! It owns the Raft member, the state, and what is volatile: connections, sessions, observations, answers that wait.
//!
//! What is always true:
//!
//! * A command is answered "done" only when it is committed, and what it promises beyond that holds: a device is in use, a
//!   client is fenced at every server (I17, P8), a credential opens nothing while an older generation could write.
//! * Only a leader whose state is current answers for the system; everybody else names the leader (F21).
//! * A caller gets what its role allows: people by their account, daemons only for themselves (P9).
//! * A member whose log must not be trusted stops, with words that say what to do.

mod action;
mod advice;
mod audit;
mod authorise;
mod certify;
mod commit;
mod connections;
mod deferred;
mod digests;
mod event;
mod events;
mod followers;
mod group;
mod held;
mod hosts;
mod identities;
mod join;
mod leadership;
mod listings;
mod logins;
mod node;
mod nvme;
pub mod own_log;
mod peer_report;
mod people;
mod proposals;
mod recent_io;
mod relay;
mod requests;
mod rules;
mod saving;
mod scope;
mod session;
mod stalls;
mod stats;
mod task;
mod time;
mod unserved;
mod usage;

pub use action::{Action, Notice, SignOrder};
pub use event::{Certificate, Clock, ConnectionId, DirectoryAnswer, Event, Person, RequestKey};
pub use logins::PASSWORD_CHECKS_MAX;
pub use node::{Node, StartError};
pub use people::LoginCounts;
pub use saving::SaveOrder;
pub use session::{SESSION_IDLE_S, SESSION_S, join_secret_hash, new_join_secret};
pub use stats::Stats;

pub use mdm_core::command::CreateSystem;
pub use mdm_core::state::first_mdm_id;
