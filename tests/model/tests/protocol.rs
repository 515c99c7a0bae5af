//! The model holds in every state that it reaches, and does not without any one of its rules.

use model::{Bounds, PROMISES, Protocol, Rule, STORIES};
use stateright::{Checker, HasDiscoveries, Model};

const THREADS: usize = 2;
/// Two changes of roles or members, without a restart.
const TWO_CHANGES: Bounds =
    Bounds { configs: 3, writes: 1, restarts: 0, recovers: false, copies: 2, local_reads: false };
/// One, with a restart.
const A_RESTART: Bounds = Bounds { configs: 2, restarts: 1, ..TWO_CHANGES };
/// Both, which takes minutes and gigabytes.
const ALL: Bounds = Bounds { restarts: 1, ..TWO_CHANGES };

/// One and a restart, and the managers that know of them are lost.
const A_LOSS: Bounds = Bounds { recovers: true, ..ALL };

/// The same with a secondary that answers reads.
const fn with_local_reads(bounds: Bounds, copies: usize) -> Bounds {
    Bounds { local_reads: true, copies, ..bounds }
}

fn check(bounds: Bounds) -> Vec<&'static str> {
    let checker = Protocol { bounds, without: None }.checker().threads(THREADS).spawn_bfs().join();
    println!("{bounds:?}: {} states, at most {} steps deep", checker.unique_state_count(), checker.max_depth());
    for promise in PROMISES {
        checker.assert_no_discovery(promise);
    }
    STORIES.into_iter().filter(|story| checker.discovery(story).is_some()).collect()
}

#[test]
fn no_order_of_events_breaks_a_promise() {
    let told = [with_local_reads(A_RESTART, 2), TWO_CHANGES].map(check).concat();
    let untold: Vec<&str> = STORIES.into_iter().filter(|story| !told.contains(story)).collect();
    assert!(untold.is_empty(), "the model never comes to: {untold:?}");
}

#[test]
#[ignore = "long: takes minutes and gigabytes of memory"]
fn no_decision_that_is_lost_with_the_managers_breaks_a_promise() {
    check(A_LOSS);
}

/// As far as a machine of today goes.
#[test]
#[ignore = "long: takes minutes and gigabytes of memory"]
fn no_order_of_more_events_breaks_a_promise() {
    check(ALL);
}

#[test]
#[ignore = "long: takes minutes and gigabytes of memory"]
fn no_order_of_more_events_makes_a_local_read_stale() {
    check(with_local_reads(TWO_CHANGES, 2));
    check(with_local_reads(A_RESTART, 3));
    check(with_local_reads(Bounds { writes: 0, ..ALL }, 2));
    check(with_local_reads(Bounds { writes: 0, ..TWO_CHANGES }, 3));
    check(with_local_reads(Bounds { configs: 4, writes: 0, ..TWO_CHANGES }, 2));
}

#[test]
#[ignore = "long: takes minutes and gigabytes of memory"]
fn no_order_of_events_breaks_a_promise_with_four_copies() {
    check(Bounds { configs: 2, copies: 4, ..TWO_CHANGES });
    check(Bounds { writes: 0, copies: 4, ..A_RESTART });
    check(with_local_reads(Bounds { configs: 2, writes: 0, ..TWO_CHANGES }, 4));
}

/// Where what goes wrong is within reach.
fn bounds_for(rule: Rule) -> Bounds {
    match rule {
        Rule::WaitAfterRestart => ALL,
        Rule::StopAfterRelease | Rule::AskLearnersAnew => Bounds { configs: 4, ..TWO_CHANGES },
        Rule::CompareLogs => A_LOSS,
        // The first entry of a term is enough of a write.
        Rule::ReadGrantsFromAll => with_local_reads(Bounds { writes: 0, ..TWO_CHANGES }, 3),
        Rule::CommitAfterReadGrants => with_local_reads(TWO_CHANGES, 2),
        Rule::AddAfterReadGrants | Rule::NoReadGrantsWhileAdding => {
            with_local_reads(Bounds { configs: 4, writes: 0, ..TWO_CHANGES }, 2)
        }
        Rule::ReadAfterRegistration => with_local_reads(Bounds { writes: 0, ..ALL }, 2),
        _ => TWO_CHANGES,
    }
}

/// Their counterexamples lie behind millions of states.
const DEEP_RULES: [Rule; 4] =
    [Rule::ReadGrantsFromAll, Rule::AddAfterReadGrants, Rule::NoReadGrantsWhileAdding, Rule::ReadAfterRegistration];

#[test]
fn without_any_rule_something_goes_wrong() {
    assert_needed(Rule::ALL.into_iter().filter(|rule| !DEEP_RULES.contains(rule)));
}

#[test]
#[ignore = "long: takes minutes and gigabytes of memory"]
fn without_any_rule_of_read_grants_a_local_read_is_stale() {
    assert_needed(DEEP_RULES);
}

fn assert_needed(rules: impl IntoIterator<Item = Rule>) {
    let mut missed = Vec::new();
    for rule in rules {
        let checker = Protocol { bounds: bounds_for(rule), without: Some(rule) }.checker().threads(THREADS);
        let checker = checker.finish_when(HasDiscoveries::AnyFailures).spawn_bfs().join();
        let broken = PROMISES.into_iter().find_map(|promise| Some((promise, checker.discovery(promise)?)));
        let states = checker.unique_state_count();
        match broken {
            Some((promise, path)) => {
                println!("{rule:?}: after {states} states not \"{promise}\": {:?}", path.into_actions());
            }
            None => missed.push(rule),
        }
    }
    assert!(missed.is_empty(), "nothing goes wrong without {missed:?}");
}
