//! The time at which a replica wants to be stepped though nothing happens, and whether it needs leases meanwhile.

use mdm_api::epoch::Nanos;

use crate::Context;
use crate::leader::{Leader, Stage, TransferState};
use crate::limits::{RECHECK_IDLE_MS, RECHECK_MS};
use crate::replica::Replica;
use crate::role::{ActivationStep, Role};

impl Replica {
    /// Step it with a `Tick` at this time at the latest; never, if nothing waits for time. To be asked after each step.
    pub fn deadline(&self, context: &Context) -> Nanos {
        let Some(leader) = &self.leader else {
            return if !self.bad.has_found() { Nanos::NEVER } else { self.now.plus_ms(RECHECK_IDLE_MS) };
        };
        if self.is_at(ActivationStep::WaitGrants) {
            return self.lead_from(context).max(self.now);
        }
        if leader.transfer == TransferState::Released {
            return leader.advanced_at.plus_ms(RECHECK_MS); // To ask for the target again.
        }
        if self.is_idle(leader) {
            let commits_due = leader.members.values().map(|member| member.commit_due(self.log.committed()));
            return commits_due.fold(leader.advanced_at.next_of_every(RECHECK_IDLE_MS), Nanos::min);
        }
        leader.advanced_at.plus_ms(RECHECK_MS)
    }

    /// True if it leads and has work in progress: its server must then ask the members' servers for leases. To be asked after
    /// each step.
    #[inline]
    pub fn needs_leases(&self) -> bool {
        self.leader.as_ref().is_some_and(|leader| !self.is_idle(leader))
    }

    /// True if it leads, and has entries that are not committed. After a short step, [`Self::deadline`] can only be
    /// earlier if this has changed.
    #[inline]
    pub fn has_open_writes(&self) -> bool {
        self.leader.is_some() && self.log.committed() < self.log.last().seq
    }

    /// True if it serves, all members are in sync, and nothing is in progress.
    #[inline]
    fn is_idle(&self, leader: &Leader) -> bool {
        self.log.committed() == self.log.last().seq && (self.is_steady || self.has_only_writes(leader))
    }

    fn has_only_writes(&self, leader: &Leader) -> bool {
        self.role == Role::Primary
            && leader.requests.is_empty()
            && leader.tidying.is_none()
            && leader.comparison.is_none()
            && leader.release.as_ref().is_none_or(|release| !release.is_busy())
            && leader.members.values().all(|member| member.stage == Stage::Streaming)
            && self.is_in_sync(leader)
    }

    /// True if all members are in the ISR, and no change of that is proposed.
    pub(crate) fn is_in_sync(&self, leader: &Leader) -> bool {
        leader.proposed.is_none()
            && leader.adding.is_none()
            && leader.members.values().all(|member| member.resync.is_none())
            && leader
                .members
                .keys()
                .all(|device| self.config.as_ref().is_some_and(|config| config.isr.contains(device)))
    }
}
