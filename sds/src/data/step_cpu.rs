//! Logs the CPU time of the event loop's steps, with `ASHLAR_LOG=info,sds::steps=trace`.
//!
//! `ashlar_sds_step_seconds` measures elapsed time, which on a busy host includes waiting for a core. Reading a thread's CPU time
//! takes a system call, so it is done only on request.

use std::time::Duration;

use rustix::time::{ClockId, clock_gettime};
use sds_node::Event;
use tracing::Level;

const TARGET: &str = "sds::steps";
/// Shorter steps are not logged.
const LOGGED_FROM: Duration = Duration::from_micros(100);

/// A step that is being measured.
pub(super) struct StepCpu {
    kind: &'static str,
    began: Duration,
}

impl StepCpu {
    /// `None` unless the log filter asks for steps.
    pub(super) fn begin(event: &Event) -> Option<Self> {
        Self::of_kind(kind(event))
    }

    pub(super) fn of_kind(kind: &'static str) -> Option<Self> {
        tracing::enabled!(target: TARGET, Level::TRACE).then(|| Self { kind, began: thread_cpu() })
    }

    pub(super) fn end(self) {
        let took = thread_cpu().saturating_sub(self.began);
        if took >= LOGGED_FROM {
            tracing::trace!(target: TARGET, kind = self.kind, cpu_us = took.as_micros(), "step");
        }
    }
}

fn thread_cpu() -> Duration {
    let time = clock_gettime(ClockId::ThreadCPUTime);
    // It counts from 0: neither part is negative.
    Duration::new(time.tv_sec as u64, time.tv_nsec as u32)
}

/// Events hold keys and data, so only their kind is logged.
fn kind(event: &Event) -> &'static str {
    match event {
        Event::Delta(_) => "map",
        Event::PeerUp { .. } => "peer_up",
        Event::PeerDown { .. } => "peer_down",
        Event::PeerFrame { .. } | Event::PeerBatch { .. } => "peer_frame",
        Event::ClientRequest { .. } => "request",
        Event::Disk { .. } => "disk",
        Event::Tick => "tick",
        _ => "other",
    }
}
