//! Ashlar inside Kubernetes: the operator, and what runs in its pods. See docs/reference/kubernetes.md.
//!
//! | module | owns |
//! |---|---|
//! | [`core`] | the operator's decisions |
//! | [`node`] | what runs on a node: the start of a daemon, and the tasks |
//! | [`managers`] | the operator's session with the metadata managers |
//! | `operator` | the loop around the decisions, with the Kubernetes API; only with the feature `api` |
//!
//! Always true: running volumes need neither the operator nor the API server.

pub mod core;
pub mod managers;
pub mod node;
#[cfg(feature = "api")]
pub mod operator;
