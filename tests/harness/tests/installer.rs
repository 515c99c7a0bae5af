//! The installer, on hosts with systemd and sshd.

use harness::script::run;

#[test]
fn three_hosts_are_installed_upgraded_and_uninstalled() {
    run("tests/installer/run", &[]);
}

#[test]
fn two_servers_and_a_tie_breaker_survive_the_loss_of_any_host() {
    run("tests/installer/tie-breaker", &[]);
}

#[test]
#[ignore = "long: nine faults"]
fn two_servers_and_a_tie_breaker_survive_every_fault_on_every_host() {
    run("tests/installer/tie-breaker", &["9"]);
}

#[test]
#[ignore = "long: four hosts with Docker"]
fn a_stack_keeps_its_rows_through_restarts_a_lost_host_and_an_upgrade() {
    run("tests/installer/swarm", &[]);
}
