//! Connections to the metadata manager: certificates, TLS, finding the leader, following the map. Every daemon and tool
//! speaks to the metadata manager through this crate.
//!
//! Always true: a connection that is handed out has been verified (the certificate is of this system's authority and of an
//! MDM) and has passed the handshake; a request is retried on another member until its own deadline and never answered
//! twice; the deltas that a follower delivers follow on each other.

pub mod admission;
mod broadcast;
pub mod clock;
mod connection;
mod follow;
pub mod gate;
pub mod join;
mod leader;
pub mod local;
mod lock;
pub mod managers;
pub mod mtu;
pub mod outage;
pub mod pki;
mod renew;
pub mod resolve;
pub mod same_host;
pub mod search;
pub mod socket;
pub mod token;
pub mod trust;
pub mod tunnel;
mod verify;
mod view;

pub use broadcast::broadcast;
pub use connection::{ConnectError, Connection, Connector, FramedReader, FramedWriter, serve_here, tune};
pub use follow::{Members, follow};
pub use leader::{ClientError, MdmClient};
pub use lock::{LOCK_TIMEOUT, lock_within};
pub use renew::keep_certificate;
pub use view::SystemCache;
