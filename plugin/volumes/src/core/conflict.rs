//! What to do when a host wants a volume that another host has mapped.
//!
//! Always true: a mapping is taken away only by the policy.

use mdm_api::ids::SdcId;
use mdm_api::model::AccessMode::ReadOnly;

use super::facts::InSystem;
use super::machine::{Policy, Preempt};

/// A host of which the system has heard so lately is alive.
const ALIVE_MS: u64 = 3000;
/// One of which it has heard so lately is so for certain. A new leader counts silence from its own beginning, so a host that was cut off
/// together with the leader before seems to be alive for [`ALIVE_MS`] more.
const HEARD_MS: u64 = 1000;

/// Another host has the volume.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Conflict {
    /// Unmap it from that host, which fences the host's writes.
    TakeFrom(SdcId),
    /// It may be free soon.
    Wait(String),
    /// That host keeps it.
    Taken {
        why: String,
        /// The host is certainly alive.
        is_heard: bool,
    },
}

/// What keeps the volume from being mapped as its `spec` asks, if anything.
pub fn conflict(policy: &Policy, system: &InSystem) -> Option<Conflict> {
    let reads_only = system.spec.read_only && system.holders.iter().all(|holder| holder.access == ReadOnly);
    if system.spec.shared || reads_only {
        return None;
    }
    let holder = system.holders.first()?;
    let wait = |why| Some(Conflict::Wait(why));
    if holder.is_going {
        return wait(format!("it is still being unmapped from host {}", holder.name));
    }
    let is_lost = holder.silent_ms >= policy.grace_ms;
    match policy.preempt {
        Preempt::Always => Some(Conflict::TakeFrom(holder.sdc)),
        Preempt::WhenUnreachable if is_lost => Some(Conflict::TakeFrom(holder.sdc)),
        Preempt::WhenUnreachable if holder.silent_ms < ALIVE_MS => {
            let why =
                format!("it is mapped to host {}: stop the containers or programs that use it there", holder.name);
            Some(Conflict::Taken { why, is_heard: holder.silent_ms < HEARD_MS })
        }
        Preempt::WhenUnreachable => wait(format!(
            "it is mapped to host {}, last seen {} ms ago; it moves here once that host has been unreachable for {} ms",
            holder.name, holder.silent_ms, policy.grace_ms
        )),
        Preempt::Never => {
            let why = format!(
                "it is mapped to host {} and preempt = never: stop its containers there, or run `scli volume unmap`",
                holder.name
            );
            Some(Conflict::Taken { why, is_heard: true })
        }
    }
}
