//! Decides, from the devices alone, which copy of a placement group has every acknowledged write.
//!
//! A write is acknowledged when it is durable on the whole ISR (I9), and a new primary brings its whole ISR to its own log before
//! it serves (I11). So of two copies to which nothing was lost, the one whose log ends later has all that the other one has. Its
//! last entries count too: a new primary would commit them.
//!
//! That copy may still lack writes, because a copy that dropped out of the ISR looks intact too. Known members of the ISR are
//! current; without the managers' state, any copy whose log ends before another's may be stale.

use std::collections::BTreeMap;

use mdm_api::config::PgConfig;
use mdm_api::epoch::{Nanos, Version};
use mdm_api::ids::{DeviceId, PgId, ProcessIncarnation, SdsId};
use mdm_api::timing::Timing;
use sds_replica::{Context, Credits, FastWrites, Identity, Leases, Replica, RetainedBudget};
use sds_store::recovered::Recovered;

/// A copy of a placement group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct GroupCopy {
    pub device: DeviceId,
    /// The last entry of its log.
    pub tail: Version,
    /// It has all that its log says. Else it was being made, or lost something.
    pub is_whole: bool,
}

/// The copy that is to be read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Choice {
    pub copy: GroupCopy,
    /// It has every acknowledged write. Else that is not certain.
    pub is_current: bool,
}

/// The copies on a device, as a data server would find them.
pub fn of_device(device: DeviceId, recovered: Recovered) -> Vec<(PgId, GroupCopy)> {
    let (server, incarnation) = (SdsId::default(), ProcessIncarnation::default());
    let mut context = Context {
        background: Default::default(),
        leases: Leases::new(server, incarnation, Timing::DEFAULT, Nanos(0)),
        credits: Credits::default(),
        resync: BTreeMap::new(),
        retained: RetainedBudget { limit: usize::MAX, used: 0 },
        fast_writes: FastWrites::default(),
    };
    let verdict = recovered.verdict;
    let copies = recovered.pgs.into_iter().map(|group| {
        let pg = group.pg;
        let identity = Identity { pg, device, server, incarnation };
        let mut replica = Replica::new(identity, Some(sds_node::recovered(group, verdict)), &mut context);
        let status = replica.status();
        replica.close(&mut context);
        (pg, GroupCopy { device, tail: status.last, is_whole: status.complete && !status.suspect })
    });
    copies.collect()
}

/// Chooses among all copies that there are. `config`: the group's, if the managers' state is known.
pub fn choose(config: Option<&PgConfig>, copies: &[GroupCopy]) -> Option<Choice> {
    let newest = copies.iter().map(|copy| copy.tail).max()?;
    // A state that is older than the copies does not know who was in the last ISR.
    let config = config.filter(|config| newest.term <= config.term);
    let may_count = |copy: &&GroupCopy| match config {
        Some(config) => config.isr.contains(&copy.device),
        None => copy.tail == newest,
    };
    let current = copies.iter().filter(|copy| copy.is_whole).filter(may_count).max_by_key(|copy| copy.tail);
    let best = || copies.iter().max_by_key(|copy| (copy.is_whole, copy.tail));
    current.or_else(best).map(|copy| Choice { copy: *copy, is_current: current.is_some() })
}

#[cfg(test)]
mod tests {
    use mdm_api::epoch::{Epoch, Seq, Term};

    use super::*;

    fn copy(device: u64, term: u64, seq: u64) -> GroupCopy {
        let tail = Version { term: Term(term), seq: Seq(seq) };
        GroupCopy { device: DeviceId(device), tail, is_whole: true }
    }

    fn broken(copy: GroupCopy) -> GroupCopy {
        GroupCopy { is_whole: false, ..copy }
    }

    fn config(term: u64, isr: &[u64]) -> PgConfig {
        PgConfig {
            pg: PgId::default(),
            epoch: Epoch(term),
            term: Term(term),
            primary: None,
            primary_incarnation: ProcessIncarnation::default(),
            isr: isr.iter().copied().map(DeviceId).collect(),
            learners: Vec::new(),
            previous_certified_dead: false,
            transfer_target: None,
            rest_given_up: false,
            extra: Default::default(),
        }
    }

    /// The device that is chosen, and whether it is certain that it has everything.
    fn chosen(config: Option<&PgConfig>, copies: &[GroupCopy]) -> Option<(u64, bool)> {
        choose(config, copies).map(|choice| (choice.copy.device.0, choice.is_current))
    }

    #[test]
    fn of_whole_copies_the_longest_log_counts_by_term_before_number() {
        assert_eq!(chosen(None, &[copy(1, 3, 90), copy(2, 4, 80), copy(3, 4, 79)]), Some((2, true)));
        assert_eq!(chosen(None, &[]), None);
    }

    #[test]
    fn a_copy_that_was_left_behind_is_not_taken_for_a_current_one() {
        let isr_of_another = config(4, &[2]);
        assert_eq!(chosen(Some(&isr_of_another), &[copy(1, 4, 90)]), Some((1, false)));
        assert_eq!(chosen(None, &[copy(1, 4, 90), broken(copy(2, 4, 91))]), Some((1, false)));
    }

    #[test]
    fn a_member_of_the_isr_has_everything_whatever_else_was_on_its_way() {
        let members = config(4, &[1, 2]);
        assert_eq!(chosen(Some(&members), &[copy(1, 4, 90), broken(copy(2, 4, 91))]), Some((1, true)));
        assert_eq!(chosen(Some(&members), &[copy(1, 4, 90), copy(2, 4, 91), copy(3, 4, 95)]), Some((2, true)));
    }

    #[test]
    fn an_old_state_does_not_decide() {
        assert_eq!(chosen(Some(&config(4, &[1])), &[copy(1, 4, 90), copy(2, 6, 99)]), Some((2, true)));
    }

    #[test]
    fn a_whole_copy_goes_before_one_with_a_hole() {
        assert_eq!(chosen(Some(&config(4, &[7])), &[broken(copy(1, 4, 90)), copy(2, 4, 9)]), Some((2, false)));
    }
}
