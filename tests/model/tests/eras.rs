//! Every order of the steps by which two sites replicate and change their roles.

use model::eras::{Eras, Rule};
use stateright::{Checker, HasDiscoveries, Model};

fn model(without: Option<Rule>) -> Eras {
    Eras { without, writes: 2, cuts: 2, commands: 3 }
}

#[test]
fn no_change_of_roles_loses_a_write_or_the_common_cut() {
    let checker = model(None).checker().spawn_bfs().join();
    println!("{} states", checker.unique_state_count());
    checker.assert_properties();
}

#[test]
#[ignore = "long: visits millions of states"]
fn the_same_holds_for_more_cuts() {
    let checker = Eras { cuts: 3, ..model(None) }.checker().spawn_dfs().join();
    println!("{} states", checker.unique_state_count());
    checker.assert_properties();
}

#[test]
fn without_any_rule_of_replication_a_promise_is_broken() {
    let is_needed = |rule: &Rule| {
        let model = model(Some(*rule));
        let promises =
            Vec::from_iter(model.properties().into_iter().filter(|one| one.expectation.discovery_is_failure()));
        let checker = model.checker().finish_when(HasDiscoveries::AnyFailures).spawn_bfs().join();
        let broken = promises.iter().find(|promise| checker.discovery(promise.name).is_some());
        broken.inspect(|promise| println!("without {rule:?}, this is false: {}", promise.name)).is_some()
    };
    assert_eq!(Vec::from_iter(Rule::ALL.into_iter().filter(|rule| !is_needed(rule))), []);
}
