//! Events of the state machine: requests, and the outcomes of its steps.

use mdm_api::epoch::Nanos;
pub use sdc_filesystem::failure::Failure;

use crate::core::content::Content;
use crate::core::facts::{Device, Facts};
use crate::core::record::Purpose;

/// When a volume is taken away from another host.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Preempt {
    /// Never: a person does it.
    Never,
    /// When the system has not heard of that host for the grace time.
    WhenUnreachable,
    /// At once.
    Always,
}

/// What the configuration says.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Policy {
    /// When a volume is taken away from another host.
    pub preempt: Preempt,
    /// For how long the system must not have heard of it.
    pub grace_ms: u64,
    /// How long a container may take to begin after its volume was mounted; none: what Docker counts is never forgotten.
    pub release_unused_ms: Option<u64>,
}

/// What happens.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {
    /// Docker mounts for a container.
    Mount {
        /// Identifies the request.
        token: u64,
        /// Docker's id of the mount.
        id: String,
        /// When the request times out.
        deadline: Nanos,
    },
    /// An orchestrator stages the volume. The work continues after the deadline, and a repeated request joins it.
    Stage {
        /// Identifies the request.
        token: u64,
        /// The staging path.
        path: String,
        purpose: Purpose,
        /// When the request times out.
        deadline: Nanos,
    },
    /// An orchestrator is about to use a volume that it has staged: make sure that it still is.
    Confirm {
        /// Identifies the request.
        token: u64,
        /// Its device and its file system must have grown to this size; 0: any size.
        size_bytes: u64,
        /// When the request times out.
        deadline: Nanos,
    },
    /// Docker unmounts.
    Unmount {
        /// Identifies the request.
        token: u64,
        /// Docker's id of the mount.
        id: String,
        /// When the request is answered at the latest; the work continues afterwards.
        deadline: Nanos,
    },
    /// A request to remove or unstage the volume waits until nothing of it is left on this host.
    Clear {
        /// Identifies the request.
        token: u64,
        /// When the request times out.
        deadline: Nanos,
    },
    /// The caller of a waiting request has disconnected.
    Abandon {
        /// Identifies the request.
        token: u64,
    },
    /// A person says that mounts are to be forgotten.
    Release {
        /// Identifies the request.
        token: u64,
        /// One of them; none: all.
        id: Option<String>,
        /// When the request is answered at the latest; the work continues afterwards.
        deadline: Nanos,
    },
    /// All mount namespaces of this host were scanned.
    Watched {
        /// A container has the volume.
        in_container: bool,
    },
    /// An engine says that it has just started.
    EngineStarted,
    /// The data client's side has changed: look at it.
    Inspect,
    /// The step under way has ended.
    Done(Outcome),
    /// Time has passed.
    Tick,
}

/// What came of a step.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// Done, nothing to tell.
    Done,
    /// To `GatherFacts`.
    Facts(Box<Facts>),
    /// To `Map`: what a client must have heard to know of it.
    Mapped {
        /// Revision of the map.
        revision: u64,
    },
    /// To `Attach`.
    Attached(Device),
    /// To `Probe`.
    Probed(Content),
    /// To `Journal(Test)`.
    Journal {
        /// The file system needs no replay.
        is_clean: bool,
    },
    /// It did not work.
    Failed(Failure),
}
