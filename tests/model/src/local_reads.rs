//! Reads at a secondary (I25 to I27). Only one replica asks for grants, which keeps the model small: grants to different
//! replicas do not affect each other.

use crate::state::{Phase, State};
use crate::{Protocol, Rule, Step};

/// The replica that asks for read grants.
pub(crate) const READER: usize = 1;

impl Protocol {
    /// Grants are given, and run out.
    pub(crate) fn of_read_grants(&self, state: &State, steps: &mut Vec<Step>) {
        for (at, grant) in state.read_grants.iter().enumerate().filter(|_| self.bounds.local_reads) {
            if grant.got {
                steps.push(Step::ReadsEndAtHolder(at));
                continue;
            }
            // The drift margin: the holder stops first.
            if grant.owed {
                steps.push(Step::ReadsEndAtGranter(at));
            }
            if self.may_grant_reads(state, at) {
                steps.push(Step::GrantReads(at));
            }
        }
    }

    /// Both know the same configuration, and the granter plays the part that it has there.
    fn may_grant_reads(&self, state: &State, at: usize) -> bool {
        let (granter, Some(config)) = (&state.replicas[at], state.known(at)) else { return false };
        let plays_its_part = match &granter.leader {
            Some(leader) => {
                let is_adding = leader.adding.is_some() && self.keeps(Rule::NoReadGrantsWhileAdding);
                leader.phase == Phase::Serving && !is_adding
            }
            None => config.primary != at && granter.promised == config.term,
        };
        let are_in_sync = config.isr.contains(at) && config.isr.contains(READER);
        at != READER && granter.knows == state.replicas[READER].knows && are_in_sync && plays_its_part
    }

    /// True if the second replica would answer a read of blocks that no uncommitted entry touches.
    pub(crate) fn may_read_locally(&self, state: &State) -> bool {
        let Some(config) = state.known(READER) else { return false };
        let is_needed = |member: &usize| *member == config.primary || self.keeps(Rule::ReadGrantsFromAll);
        let mut granters = config.isr.without(READER).iter().filter(is_needed);
        let is_in_service = state.replicas[READER].knows >= state.reader_registered;
        is_in_service && config.primary != READER && granters.all(|member| state.read_grants[member].got)
    }

    /// A new process registers with the manager. Only local reads rely on that: the other promises must hold under any old map.
    pub(crate) fn register(&self, state: &mut State, at: usize) {
        if at == READER && self.bounds.local_reads && self.keeps(Rule::ReadAfterRegistration) {
            state.reader_registered = state.configs.len();
        }
    }

    /// True if a primary would commit without the second replica, but its own read grant still holds.
    pub(crate) fn waits_for_reader(&self, state: &State, at: usize) -> bool {
        let is_left_out = !self.required(state, at).contains(READER);
        state.read_grants[at].owed && is_left_out && self.keeps(Rule::CommitAfterReadGrants)
    }
}

impl State {
    /// Grants count under one configuration and for one process.
    pub(crate) fn forget_read_grants(&mut self, at: usize) {
        if at == READER {
            self.read_grants.iter_mut().for_each(|grant| grant.got = false);
        }
    }
}
