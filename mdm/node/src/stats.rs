//! Counts of a member, for its metrics.

use mdm_core::view::PgCounts;

use crate::node::Node;
use crate::people::LoginCounts;

/// What a member counts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Stats {
    /// True if it leads.
    pub leads: bool,
    /// Raft's term.
    pub term: u64,
    /// Last committed entry that it knows of.
    pub committed: u64,
    /// Last entry that it has applied.
    pub applied: u64,
    /// Revision of its map.
    pub revision: u64,
    /// Members of the group.
    pub members: usize,
    /// Placement groups with all copies in sync.
    pub healthy_pgs: usize,
    /// Placement groups that serve with fewer copies.
    pub degraded_pgs: usize,
    /// Placement groups that nobody serves.
    pub unavailable_pgs: usize,
    /// Data servers that are taken to be alive.
    pub connected_sds: usize,
    pub volumes: usize,
    pub mappings: usize,
    pub shares: usize,
    /// Control connections.
    pub connections: usize,
    /// Followers of the map.
    pub followers: usize,
    /// Proposals that are undecided.
    pub proposals: usize,
    /// Answers that wait for more than a commit.
    pub deferred: usize,
    /// Messages of other members that were not understood or not wanted.
    pub dropped_messages: u64,
    /// Logins decided here since the start.
    pub logins: LoginCounts,
}

impl Node {
    /// What is counted now. Looks at every device: for once a second, not for every event.
    pub fn stats(&self) -> Stats {
        let raft = self.raft.status();
        let groups = PgCounts::of_all(&self.state);
        Stats {
            leads: self.leads_current(),
            term: raft.term,
            committed: raft.committed,
            applied: raft.applied,
            revision: self.state.revision().0,
            members: self.state.mdms().len(),
            connected_sds: self.state.sds().values().filter(|sds| sds.connected).count(),
            volumes: self.state.volume_count(),
            mappings: self.state.mappings().len(),
            shares: self.state.share_count(),
            connections: self.connections.len(),
            followers: self.followers.len(),
            proposals: self.proposals.len(),
            deferred: self.deferred.len(),
            dropped_messages: raft.dropped_messages,
            logins: self.login_counts,
            healthy_pgs: groups.healthy,
            degraded_pgs: groups.degraded,
            unavailable_pgs: groups.unavailable,
        }
    }
}
