//! Ashlar volumes through the Container Storage Interface (CSI), for Kubernetes, Nomad and Swarm.
//!
//! ```text
//!   orchestrator ──gRPC──▶ server ─┬─▶ controller ──▶ metadata managers: volumes, snapshots, mappings
//!                                  └─▶ node ──▶ plugin_volumes: attach, format, mount; then a bind mount for each container
//! ```
//!
//! Always true:
//! - `ControllerUnpublishVolume` succeeds only when every data server refuses the node's writes (I17).
//! - Any call may be repeated or interrupted. The controller keeps no state, and the node decides from what it sees.
//! - Calls for one volume run one after the other, and a call that has begun runs to its end even if its caller hangs up.

pub mod config;
pub mod controller;
pub mod core;
pub mod identity;
pub mod node;
pub mod proto;
pub mod run;
pub mod server;
pub mod turns;
