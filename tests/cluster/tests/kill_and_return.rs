//! Servers and metadata managers are killed and return while a tree is copied: no I/O error, nothing lost.

use cluster::runs::{chaos, kills, pause};
use harness::time_limit;
use std::time::Duration;

#[test]
fn a_tree_is_copied_intact_while_servers_and_managers_are_killed() {
    if harness::skip_without_root() {
        return;
    }
    let outcome = kills::run(&kills::SHORT).unwrap();
    assert!(outcome.compared >= 1 && outcome.faults.len() == 4, "{outcome:?}");
}

#[test]
#[ignore = "long: the program `soak` runs it and writes down what it measured"]
fn a_large_tree_is_copied_intact_while_servers_and_managers_are_killed() {
    if harness::skip_without_root() {
        return;
    }
    let outcome = kills::run(&kills::FULL).unwrap();
    assert!(outcome.compared >= 1 && outcome.faults.len() == 8, "{outcome:?}");
}

#[test]
fn a_killed_server_and_absent_managers_are_a_pause_and_no_error() {
    let outcome = pause::run(&pause::SHORT).unwrap();
    assert!(outcome.median() < time_limit(Duration::from_secs(2)), "{outcome:?}");
    assert!(outcome.without_mdms < time_limit(Duration::from_secs(1)), "{outcome:?}");
}

#[test]
fn what_clients_on_two_hosts_share_stays_one_copy_under_kills_pauses_and_cuts() {
    if harness::skip_without_root() {
        return;
    }
    let outcome = chaos::run(&chaos::SHORT).unwrap();
    assert!(outcome.checked.steps > chaos::STEPS_MIN && outcome.fio.rounds >= 1, "{outcome:?}");
}
