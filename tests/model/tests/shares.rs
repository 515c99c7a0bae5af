//! Every order of the steps by which a share moves between its owners.

use model::shares::{ONLY_NEWEST_ANSWERS, Rule, SYNCED_IS_STORED, Share};
use stateright::{Checker, HasDiscoveries, Model};

#[test]
fn only_the_newest_owner_answers_and_no_synced_write_is_lost() {
    Share { without: None }.checker().spawn_bfs().join().assert_properties();
}

#[test]
fn without_any_rule_of_shares_a_promise_is_broken() {
    for rule in Rule::ALL {
        let checker = Share { without: Some(rule) }.checker();
        let checker = checker.finish_when(HasDiscoveries::AnyFailures).spawn_bfs().join();
        let promise = if rule == Rule::NewEpoch { SYNCED_IS_STORED } else { ONLY_NEWEST_ANSWERS };
        assert!(checker.discovery(promise).is_some(), "nothing goes wrong without {rule:?}");
    }
}
