//! Every order of the steps by which a layer is encoded, and its shards are rebuilt and deleted.

use model::stripes::{Bounds, DELETED_STAYS_DEAD, DELETES, HOLDER_IS_WHOLE, KEEPS_CONTENT, MOVES, Rule, Stripes};
use stateright::{Checker, HasDiscoveries, Model};

const ONE_STRIPE: Bounds = Bounds { stripes: 1, writes: 0, row_changes: 0, fails_over: false, tears: false };
const TORN_MOVE: Bounds = Bounds { writes: 1, row_changes: 1, tears: true, ..ONE_STRIPE };
const TWO_CHANGES: Bounds = Bounds { row_changes: 2, ..ONE_STRIPE };
const TORN_FAILOVER: Bounds = Bounds { writes: 1, fails_over: true, tears: true, ..ONE_STRIPE };

/// Visits all states. The story shows that the promises are not kept by doing nothing.
fn assert_holds(bounds: Bounds, story: &'static str) {
    let checker = Stripes { bounds, without: None }.checker().spawn_bfs().join();
    println!("{bounds:?}: {} states", checker.unique_state_count());
    for promise in [KEEPS_CONTENT, HOLDER_IS_WHOLE, DELETED_STAYS_DEAD] {
        checker.assert_no_discovery(promise);
    }
    checker.assert_any_discovery(story);
}

#[test]
fn a_complete_holder_has_every_stripe_whatever_becomes_of_its_row() {
    for bounds in [TORN_MOVE, TWO_CHANGES, Bounds { row_changes: 1, fails_over: true, ..ONE_STRIPE }] {
        assert_holds(bounds, MOVES);
    }
}

#[test]
fn only_dead_stripes_are_deleted_although_a_deposed_primary_goes_on() {
    for bounds in [TORN_FAILOVER, Bounds { stripes: 2, tears: false, ..TORN_FAILOVER }] {
        assert_holds(bounds, DELETES);
    }
}

#[test]
#[ignore = "long: visits millions of states"]
fn the_promises_of_stripes_hold_within_larger_bounds() {
    assert_holds(Bounds { stripes: 2, ..TORN_FAILOVER }, DELETES);
    assert_holds(Bounds { row_changes: 2, ..TORN_MOVE }, MOVES);
}

#[test]
fn without_any_rule_of_stripes_a_promise_is_broken() {
    for rule in Rule::ALL {
        let (bounds, promise) = match rule {
            Rule::VersionUnchanged => (TORN_FAILOVER, KEEPS_CONTENT),
            Rule::ShardsDurable
            | Rule::RowUnchanged
            | Rule::FillWaitsForEntries
            | Rule::CompareSince
            | Rule::PutKeepsPages => (TWO_CHANGES, HOLDER_IS_WHOLE),
            Rule::FillWaitsForCheckpoints | Rule::AnswerWithAllCommitted => (TORN_MOVE, HOLDER_IS_WHOLE),
            Rule::DeleteAfterEpochStart
            | Rule::SpareRunningBatch
            | Rule::EntriesAreNames
            | Rule::AnswerAfterCheckpoint => (TORN_FAILOVER, DELETED_STAYS_DEAD),
        };
        let checker = Stripes { bounds, without: Some(rule) }.checker();
        let checker = checker.finish_when(HasDiscoveries::AnyOf([promise].into())).spawn_bfs().join();
        assert!(checker.discovery(promise).is_some(), "nothing goes wrong without {rule:?}");
    }
}
