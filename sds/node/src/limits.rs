//! Bounds of everything that a server keeps, each with its reason.

use sds_api::recoding::SAVED_BLOCKS_MIN;
use sds_replica::limits::PAGE_LAYERS;
use sds_store::limits::{DIRTY_PAGES_MAX, SLICE_LAYERS};

/// Connections of clients: a large host has four for each pool that it uses. A thousand such hosts with two pools are a large system.
pub const CLIENTS_MAX: usize = 8192;
/// Volumes open on one connection. ScaleIO's limit of mappings of one client is 8,192.
pub const HANDLES_MAX: usize = 8192;
/// Requests under way on one connection; more are a client that does not keep its own bound.
pub const REQUESTS_PER_CLIENT_MAX: usize = 4096;
/// Openings that wait for the map, over all connections.
pub const WAITING_OPENS_MAX: usize = 1024;
/// How long an opening waits for the map before the client is told to try again.
pub const OPEN_TIMEOUT_MS: u64 = 2000;
/// How far the metadata managers' clocks may be apart, for the times in tickets.
pub const TICKET_SKEW_S: u64 = 300;
/// How long after a warning of a refused ticket the next one is given.
pub const TICKET_WARNING_MS: u64 = 10_000;
/// Removed volumes that groups are asked to drop in one go, over all groups: each is an entry in the log, and a heartbeat waits for
/// no more of them than this.
pub const DROPS_AT_ONCE: usize = 512;
/// Of these, waiting in one group.
pub const DROPS_PER_GROUP_MAX: usize = 64;
/// Trees without a volume that a heartbeat names.
pub const ORPHANS_REPORTED_MAX: usize = 64;
/// Proposals under way to the metadata manager; the others wait, one for each group.
pub const PROPOSALS_MAX: usize = 192;
/// Commands with proposals under way to managers that take batches.
const PROPOSAL_BATCHES_MAX: usize = 32;
/// Replicas that get a tick within [`sds_replica::limits::RECHECK_MS`]. After a failure, thousands want one as often as that.
pub const TICKS_AT_ONCE: usize = 1024;
/// How long one of those that wait counts: its replica repeats it five times a second while it wants it.
pub const PROPOSAL_KEPT_MS: u64 = 500;
/// How long after a failure a command about a device or the registration is tried again.
pub const COMMAND_AGAIN_MS: u64 = 250;
/// How often open stores get the time while there is something to do.
pub const STORE_TICK_MS: u64 = 20;
/// The same while there is nothing. Idle replicas look again at the same moments.
pub const STORE_TICK_IDLE_MS: u64 = sds_replica::limits::RECHECK_IDLE_MS;
/// How often an idle device is probed. A silent disk counts as stalled 3 s later, so it is noticed within 10 s.
pub const PROBE_MS: u64 = 5000;
/// How often the slow upkeep runs: credit, budgets, drops, what has expired.
pub const UPKEEP_MS: u64 = 50;
/// After so long without an event from outside everything has run out that upkeep ends after a time ([`OPEN_TIMEOUT_MS`],
/// [`FULL_AFTER_MS`]). It runs with the heartbeats then, which report what it finds.
pub const UPKEEP_REST_MS: u64 = 3000;
/// Entries read back from one journal at once while a device is being opened.
pub const LOADS_IN_FLIGHT: usize = 32;
/// Times that an entry is read back before it counts as lost.
pub const LOAD_TRIES: u32 = 5;
/// Memory for committed entries that are kept for replicas that come back soon, over all groups.
pub const RETAINED_BYTES: usize = 64 << 20;
/// Batches of copies under way for each open device of a pool while no client is served (ScaleIO's default is one or
/// two).
pub const RESYNC_SLOTS_IDLE: u32 = 2;
/// Time for copies that is saved up at most.
pub const RESYNC_BURST_MS: u64 = 20;
/// Time for copies that is overdrawn at most, by one that took long.
pub const RESYNC_DEBT_MS: u64 = 1000;
/// How long after a request clients count as being served.
pub const SERVED_SPAN_MS: u64 = 1000;
/// How long after a group whose members did not answer the next one is compared.
pub const COMPARE_AGAIN_MS: u64 = 1000;
/// How long after layers could not be merged for want of room, or of a good copy, this is tried again.
pub const TIDY_AGAIN_MS: u64 = 60_000;
/// The time between two passes over a tree whose writes wait for space.
pub const TIDY_WHEN_FULL_MS: u64 = 5000;
/// How often layers are looked at where nothing is known to be left: writes begin new ones.
pub const TIDY_EVERY_MS: u64 = 600_000;
/// How often groups are searched for layers that trims have emptied.
pub const EMPTY_LAYERS_AGAIN_MS: u64 = 5000;
/// From the start of one slice of work to the next: at once, and while clients leave no time unused.
pub const SLICE_EVERY_NS: u64 = 100_000;
pub const SLICE_EVERY_BUSY_NS: u64 = 4_000_000;
/// Slices of an opening that another thread runs before the next device has its turn.
pub const OPENING_TASK_SLICES: usize = 16;
/// Layers that one step visits at most (I45), unless single chunks have hundreds of them.
pub const STEP_LAYERS_MAX: u64 = 8192;
/// How long there must be no room for whole writes before a device counts as full, and room before it does no longer.
pub const FULL_AFTER_MS: u64 = 2000;
/// The least credit of journal bytes while there is room: one whole chunk and its headers.
pub const CREDIT_JOURNAL_MIN: u64 = (1 << 20) + (64 << 10);
const _: () = assert!(sds_replica::limits::STATE_BYTES_MAX <= sds_store::limits::STATE_BYTES_MAX);
/// A peer that has not been reached this long after it was wanted is reported as unreachable.
pub const UNREACHABLE_MS: u64 = 300;
/// How long a peer is asked for leases at the full rate after a group that is led here has last needed it.
pub const LEASES_WANTED_MS: u64 = 3000;
/// How often the other peers are asked, so that idle groups also drop a member that has stopped answering.
pub const QUIET_ASK_MS: u64 = 3000;
/// A secondary renews its read grants for this long after a client's last read.
pub const READ_GRANTS_WANTED_MS: u64 = 10_000;
/// Fast reads that one device has in hand. More go to the replicas, which have limits of their own.
pub const FAST_READS_MAX: usize = 1024;

/// How much is done at once. Tests make these tiny, so that little data takes the paths of much data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WorkLimits {
    /// See [`sds_store::store::Options::slice_layers`].
    pub slice_layers: u64,
    /// See [`sds_store::store::Options::dirty_pages_max`].
    pub dirty_pages_max: usize,
    /// See [`sds_replica::Background::page_layers`].
    pub page_layers: usize,
    /// The blocks that the encoding of a layer must save, over all its copies.
    pub saved_blocks_min: usize,
    /// Commands with proposals that may be under way. Further proposals wait, and then share a command.
    pub proposal_batches_max: usize,
}

impl Default for WorkLimits {
    fn default() -> Self {
        Self {
            slice_layers: SLICE_LAYERS,
            dirty_pages_max: DIRTY_PAGES_MAX,
            page_layers: PAGE_LAYERS,
            saved_blocks_min: SAVED_BLOCKS_MIN,
            proposal_batches_max: PROPOSAL_BATCHES_MAX,
        }
    }
}
