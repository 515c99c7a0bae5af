//! Every order of the steps by which the paths of an NVMe host take a volume over.

use model::take_over::{NO_GHOST, Rule, TakeOver};
use stateright::{Checker, HasDiscoveries, Model};

const GENERATIONS: u8 = 4;

#[test]
fn no_write_that_a_host_has_given_up_lands_over_a_later_one() {
    TakeOver { without: None, generations: GENERATIONS }.checker().spawn_bfs().join().assert_properties();
}

#[test]
fn without_any_rule_of_the_take_over_an_old_write_lands() {
    for rule in Rule::ALL {
        let checker = TakeOver { without: Some(rule), generations: GENERATIONS }.checker();
        let checker = checker.finish_when(HasDiscoveries::AnyFailures).spawn_bfs().join();
        assert!(checker.discovery(NO_GHOST).is_some(), "nothing goes wrong without {rule:?}");
    }
}
