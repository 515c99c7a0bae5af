//! The metrics of a server.

use mdm_api::backlog::Backlog;
use mdm_api::memory::MemoryReport;
use sds_replica::Role;

use crate::counters::{Counters, OperationStats};
use crate::devices::reports::DeviceStats;
use crate::state::State;

/// Everything that metrics show.
#[derive(Clone, Debug)]
pub struct Stats {
    /// By kind, in the order of [`OperationKind::ALL`].
    pub operations: [OperationStats; 4],
    /// Reads among them that a secondary served.
    pub secondary_reads: u64,
    /// Reads among them that needed no step of a replica.
    pub fast_reads: u64,
    /// Requests answered with "try again".
    pub retries: u64,
    /// Requests sent to the wrong server.
    pub wrong_primary: u64,
    /// Requests refused for other reasons.
    pub errors: u64,
    /// Requests under way.
    pub requests: usize,
    /// Clients with open volumes.
    pub clients: usize,
    /// Volumes open on connections.
    pub handles: usize,
    /// Connections to other servers that are up.
    pub peers: usize,
    /// Of these, servers that are not being asked for leases.
    pub quiet_peers: usize,
    /// Frames sent to replicas elsewhere; one may serve many groups.
    pub peer_messages: u64,
    /// Writes that had to wait for credit.
    pub credit_waits: sds_replica::CreditWaits,
    /// Messages of replicas that are not where they should be.
    pub strange_messages: u64,
    /// Times a replica heard of a configuration that the map did not have yet.
    pub map_wanted: u64,
    /// Blocks without a good copy on the device that was read.
    pub bad_blocks: u64,
    /// Of these, those that a peer's copy took the place of.
    pub repaired_blocks: u64,
    /// Devices that failed.
    pub device_failures: u64,
    /// Replicas by role: idle, learner, secondary, activating, primary, failed.
    pub roles: [usize; 6],
    /// Layers still to copy to learners of groups led here.
    pub resync_layers_left: u64,
    /// Bytes copied to them.
    pub resync_bytes: u64,
    /// Bytes copied to learners since the start.
    pub resync_bytes_total: u64,
    pub backlog: Backlog,
    pub memory: MemoryReport,
    /// The most layers that one step has visited (I45).
    pub step_layers_max: u64,
    pub devices: Vec<DeviceStats>,
    /// The map's revision.
    pub map_revision: u64,
    /// True once this process has registered and follows a current map.
    pub in_service: bool,
}

impl Stats {
    /// The metrics of this moment.
    pub(crate) fn of(state: &State, counters: &Counters, backlog: Backlog) -> Self {
        let mut roles = [0; 6];
        let (mut resync_layers_left, mut resync_bytes) = (0, 0);
        for (_, _, group) in state.groups.iter() {
            let status = group.replica().status();
            roles[role_index(status.role)] += 1;
            resync_layers_left += status.resync.iter().map(|learner| learner.layers_left).sum::<u64>();
            resync_bytes += status.resync.iter().map(|learner| learner.bytes_copied).sum::<u64>();
        }
        Self {
            operations: counters.operations,
            secondary_reads: counters.secondary_reads,
            fast_reads: counters.fast_reads,
            retries: counters.retries,
            wrong_primary: counters.wrong_primary,
            errors: counters.errors,
            requests: state.clients.requests(),
            clients: state.clients.count(),
            handles: state.clients.handles(),
            peers: state.peers.up_count(),
            quiet_peers: state.groups.context().map_or(0, |context| state.peers.quiet_count(&context.leases)),
            peer_messages: counters.peer_messages,
            credit_waits: state.groups.context().map(|context| context.credits.waits).unwrap_or_default(),
            strange_messages: counters.strange_messages,
            map_wanted: counters.map_wanted,
            bad_blocks: counters.bad_blocks,
            repaired_blocks: counters.repaired_blocks,
            device_failures: counters.device_failures,
            roles,
            resync_layers_left,
            resync_bytes,
            resync_bytes_total: state
                .groups
                .context()
                .map_or(0, |context| context.resync.values().map(|budget| budget.copied).sum()),
            devices: state.devices.stats(state.now()),
            backlog,
            memory: state.devices.memory(),
            step_layers_max: state.devices.step_layers_max(),
            map_revision: state.map().revision().0,
            in_service: state.process.is_in_service(),
        }
    }
}

fn role_index(role: Role) -> usize {
    match role {
        Role::Idle => 0,
        Role::Learner => 1,
        Role::Secondary => 2,
        Role::Activating(_) => 3,
        Role::Primary => 4,
        Role::Failed => 5,
    }
}
