//! The replication of a placement group, as a pure state machine.
//!
//! One [`Replica`] is one group on one device. It is told what happens ([`Event`]) together with the time, and says
//! what is to be done ([`Action`]): no clock, no randomness, no I/O. Sections 4 to 7 of docs/internals/architecture.md describe
//! the protocol; the invariants (I1 to I28) and failures (F1 to F34) that are cited by number are in its sections 9 and
//! 10.
//!
//! What the server around it does: carries messages and store requests, one `step` at a time; delivers the completions of
//! the store in any order; calls `step` with [`Event::Tick`] at [`Replica::deadline`]; keeps one [`Context`] for all
//! replicas of the process, in which it asks other servers for leases ([`Leases::ask`], [`Leases::receive`]) and sets
//! credit for space ([`Credits::set_credit`]); gives [`Event::Credit`] to the replicas that [`Credits::pop_woken`] names.
//!
//! ```text
//! Replica::new(identity: Identity, recovered: Option<Recovered>, context: &mut Context) -> Replica
//! replica.step(now: Nanos, event: Event, context: &mut Context, out: &mut Vec<Action>)
//! replica.deadline(&context) -> Nanos    // NEVER if nothing waits for time
//! replica.needs_leases() -> bool         // if false for all, the server may pause its questions
//! replica.status() -> Status
//! replica.close(context: &mut Context)   // before it is dropped: gives back what it holds of shared budgets
//! ```
//!
//! Where to read on: `role` has the picture of roles; `primary` orders, commits and reads; `secondary` follows; `activate`
//! leads from appointment to service; `isr` says who must acknowledge; `resync` feeds learners;
//! `bad_blocks` keeps what a read, a copy or a scrub found bad, `fetch` searches a good copy, and `repair` puts it in place; `trust` says what a
//! partial or damaged copy may do, and `doubt` saves that; `tidy` merges layers that removed snapshots have left; `comparison`
//! finds copies that differ; `local_reads` serves reads at a secondary, under the grants of `read_grants`; `fast_writes` is the short path
//! of a write; `kept` decides when the copy of a former member may go.

mod action;
mod activate;
mod bad_blocks;
mod budget;
mod comparison;
mod copies;
mod credit_queue;
mod credits;
mod deadline;
mod dedup;
mod digests;
mod doubt;
mod event;
mod fast_writes;
mod fence;
mod fetch;
mod inspect;
mod isr;
mod kept;
mod leader;
mod lease;
pub mod limits;
mod local_reads;
mod log;
mod lost;
mod overlap;
mod primary;
mod read_grants;
mod recode;
mod repair;
mod replica;
mod resync;
mod role;
mod secondary;
mod settled;
mod small_map;
mod state;
mod tidy;
mod tree;
mod trust;
mod write;

use std::collections::BTreeMap;

use mdm_api::ids::StoragePoolId;

pub use action::{Action, MergeBacklog, ResyncProgress, Status};
pub use budget::{Background, MergeBudget, ResyncBudget, Slot, Urgency};
pub use credits::{CreditCheck, CreditWaits, Credits, cost};
pub use event::{ClientRef, Event, Identity, LeftLayer, MemberLocation, Recovered};
pub use fast_writes::{Condition, FastWrites};
pub use lease::Leases;
pub use recode::Recoding;
pub use replica::Replica;
pub use role::{ActivationStep, Role};
pub use settled::Settled;
pub use tidy::written;
pub use tree::{Fold, Tree, Trees};

/// What all replicas of one server share.
#[derive(Clone, Debug)]
pub struct Context {
    /// Leases held and granted.
    pub leases: Leases,
    /// Space granted and under way.
    pub credits: Credits,
    /// What resync may take, by storage pool.
    pub resync: BTreeMap<StoragePoolId, ResyncBudget>,
    /// Memory for entries that are kept for replicas that come back soon.
    pub retained: RetainedBudget,
    /// Whether writes may take the short path.
    pub fast_writes: FastWrites,
    /// How background work is done.
    pub background: Background,
}

/// Memory for entries that are committed and kept for the catch-up of replicas that were away for a moment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RetainedBudget {
    /// Bytes that all replicas of the process may keep together.
    pub limit: usize,
    /// Bytes kept.
    pub used: usize,
}
