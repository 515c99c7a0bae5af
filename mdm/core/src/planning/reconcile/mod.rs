//! Reconcilers: each compares the state with what was observed, and proposes at most one batch of commands that brings the
//! system nearer to what it should be.
//!
//! Multi-step work is never held in memory: what has begun stands in the state, so whoever leads next goes on with it.
//! Everything proposed is compare-and-set; a batch that is late, or doubled, is skipped where things have moved on.

pub mod active;
pub mod appoint;
pub mod balance;
mod batches;
pub mod branches;
mod catalogues;
pub mod comparison;
pub mod copies;
pub mod drop;
mod erasure;
pub mod fence;
pub mod garbage;
pub mod growth;
pub mod jobs;
pub mod journals;
pub(crate) mod local;
pub mod maintenance;
pub mod pause;
mod policies;
pub mod repair;
pub mod roles;
mod rows;
pub mod shares;
pub mod slow;
pub mod snapshot;
pub mod split;
pub mod stalled;
#[cfg(test)]
mod tests;
pub mod trash;
pub mod trust;

use std::collections::BTreeSet;

use mdm_api::epoch::Nanos;
use mdm_api::ids::DeviceId;
use mdm_api::model::DeviceState;
use mdm_api::timing::Timing;

use crate::observed::Observed;
use crate::planning::detector;
use crate::replicated::command::{Command, LeaderCommand, PgUpdate};
use crate::replicated::limits::{EVEN_REST_MS, PG_STARTS_MAX, PG_UPDATES_MAX, REPAIR_REST_MS, ROLE_PERIOD_MS};
use crate::replicated::state::{PgRecord, State};

/// Time between two searches for emptied branches.
const BRANCHES_REST_MS: u64 = 500;

/// All reconcilers, and the pace of those that have one.
#[derive(Clone, Debug, Default)]
pub struct Reconcilers {
    roles_moved_at: Option<Nanos>,
    /// The end of the last window of measurements that it has acted on.
    slowness_at: Nanos,
    /// When it last looked for emptied branches.
    branches_at: Option<Nanos>,
    /// When it last looked for groups that are led across a broken link.
    split_at: Option<Nanos>,
    /// When there was nothing to even out: what stands there for long need not be looked at all the time.
    even_at: Option<Nanos>,
    /// What a look at the whole state has found, if the state has not changed since.
    seen: Option<Seen>,
    rows: rows::Rows,
    local: local::LocalMoves,
    erasures: erasure::Erasures,
    /// The next call leaves out what can wait for a tick.
    is_short_of_time: bool,
}

/// What is true of a state for as long as it does not change, whatever is observed.
#[derive(Clone, Debug)]
struct Seen {
    /// Nothing in it waits for a reconciler, unless a device is stalled.
    is_settled: bool,
    /// Nor is there anything to even out.
    is_even: bool,
    /// A fence, a snapshot or the removal of a volume is under way.
    volumes_wait: bool,
    /// A group has a primary that is not known to be active.
    primaries_wait: bool,
    /// When there was last nothing to repair.
    repaired_at: Option<Nanos>,
    /// The devices that are marked as slow.
    slow: BTreeSet<DeviceId>,
}

impl Seen {
    fn of(state: &State) -> Self {
        let volumes_wait = volumes_wait(state);
        let primaries_wait =
            state.pgs.busy().any(|record| record.config.primary.is_some() && active::is_awaited(record));
        let is_settled = !volumes_wait && are_devices_settled(state);
        let slow = state.devices.briefs().iter().filter(|device| device.is_slow).map(|device| device.id).collect();
        Self { is_settled, is_even: false, volumes_wait, primaries_wait, repaired_at: None, slow }
    }
}

impl Reconcilers {
    /// The state has changed, or is another one: to be called before the next [`Reconcilers::propose`].
    pub fn state_changed(&mut self) {
        self.seen = None;
        self.rows.state_changed();
    }

    /// The next [`Reconcilers::propose`] shares its step with other long work. It leaves the rows and all balancing to the one after it.
    pub fn shorten_next_step(&mut self) {
        self.is_short_of_time = true;
    }

    /// What should be done now, in order of urgency. To be asked at every tick while leading, when everything proposed
    /// before has been applied; observes the state first. All groups are looked at only while something waits in them: a
    /// system at rest has one question at each tick, who is silent.
    pub fn propose(&mut self, state: &State, observed: &mut Observed, timing: &Timing, now: Nanos) -> Vec<Command> {
        let is_short_of_time = std::mem::take(&mut self.is_short_of_time);
        observed.observe_servers(state, now);
        if self.seen.is_none() {
            observed.observe_objects(state, now);
        }
        let mut commands = detector::propose(state, observed, timing, now);
        let appointments = appoint::propose(state, observed, timing, now);
        let is_flooded = appointments.len() * PG_UPDATES_MAX >= PG_STARTS_MAX;
        commands.extend(appointments);
        if is_flooded {
            // Thousands of groups wait for a primary. The rest can wait for the second or two that this takes.
            return commands;
        }
        let seen = self.seen.get_or_insert_with(|| Seen::of(state));
        commands.extend(stalled::propose(state, observed, now));
        if self.split_at.is_none_or(|at| now.ms_since(at) >= REPAIR_REST_MS) {
            self.split_at = Some(now);
            commands.extend(split::propose(state, observed, timing, now));
        }
        if std::mem::replace(&mut self.slowness_at, observed.slowness.measured_at) != observed.slowness.measured_at {
            commands.extend(slow::marks(state, observed));
        }
        commands.extend(slow::roles(state, observed, &seen.slow));
        if seen.volumes_wait {
            commands.extend(fence::propose(state, observed));
            commands.extend(snapshot::propose(state, observed, now));
        }
        if !seen.is_settled {
            if seen.primaries_wait {
                commands.extend(active::propose(state, observed));
            }
            commands.extend(maintenance::propose(state));
            if seen.repaired_at.is_none_or(|at| now.ms_since(at) >= REPAIR_REST_MS) {
                let repairs = repair::propose(state, observed, timing, now);
                seen.repaired_at = repairs.is_empty().then_some(now);
                commands.extend(repairs);
            }
            if seen.volumes_wait {
                commands.extend(drop::propose(state, observed));
            }
            commands.extend(garbage::propose(state, observed));
            commands.extend(self.erasures.propose(state, observed, now));
            commands.extend(garbage::replaced(state, observed));
            commands.extend(copies::propose(state));
        }
        if is_short_of_time {
            return commands;
        }
        commands.extend(self.rows.propose(state, observed, timing, now));
        commands.extend(self.local.propose(state, observed, timing, now));
        if self.branches_at.is_none_or(|at| now.ms_since(at) >= BRANCHES_REST_MS) {
            self.branches_at = Some(now);
            commands.extend(branches::propose(state, observed));
        }
        let rests = self.even_at.is_some_and(|at| now.ms_since(at) < EVEN_REST_MS);
        if rests || seen.is_even && observed.stalled().is_empty() {
            return commands;
        }
        let before = commands.len();
        commands.extend(balance::propose(state, observed, timing));
        if self.roles_moved_at.is_none_or(|at| now.ms_since(at) >= ROLE_PERIOD_MS) {
            let moves = roles::propose(state, observed, now);
            if !moves.is_empty() {
                self.roles_moved_at = Some(now);
                commands.extend(moves);
            }
        }
        self.even_at = (commands.len() == before).then_some(now);
        seen.is_even = seen.is_settled
            && self.even_at.is_some()
            && observed.stalled().is_empty()
            && roles::is_even(state)
            && balance::is_even(state);
        commands
    }
}

/// At most one command, of as many updates as fit in it; the rest follows at the next tick.
fn batch(mut updates: Vec<PgUpdate>) -> Vec<Command> {
    updates.truncate(PG_UPDATES_MAX);
    if updates.is_empty() { Vec::new() } else { vec![Command::Leader(LeaderCommand::UpdatePgs(updates))] }
}

/// True if no reconciler but those for stalled devices and for evenness has anything to do, whatever is observed.
#[cfg(test)]
pub(crate) fn is_settled(state: &State) -> bool {
    Seen::of(state).is_settled
}

fn volumes_wait(state: &State) -> bool {
    state.mappings().values().any(|mapping| !mapping.fenced)
        || state.volumes.transient().any(|volume| volume.removing || volume.cut.is_some())
}

fn are_devices_settled(state: &State) -> bool {
    state.sds().values().all(|sds| sds.maintenance.is_none())
        && state.devices.briefs().iter().all(|device| device.state != DeviceState::Removing)
        && state.growing.is_empty()
        && state.replaced.is_empty()
        && state.unsettled_pgs().into_iter().all(|record| {
            record.earlier_leases_over
                && record.uncertain.is_empty()
                && !record.is_crowded
                && record.config.transfer_target.is_none()
                && is_whole(state, record)
        })
}

/// True if the group has all its copies in sync on devices that are there and to stay, and nothing is being moved.
pub(crate) fn is_whole(state: &State, record: &PgRecord) -> bool {
    let copies = state.storage_pools().get(&record.config.pg.pool).map_or(0, |pool| usize::from(pool.copies));
    record.config.primary.is_some()
        && record.replacing.is_none()
        && !record.is_doubled
        && record.config.learners.is_empty()
        && record.config.isr.len() == copies
        && record.config.isr.iter().all(|device| state.is_fit(*device) && state.is_counted(*device))
}
