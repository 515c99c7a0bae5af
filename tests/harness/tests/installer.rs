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
#[ignore = "long: seven hosts"]
fn the_guide_for_two_rooms_leads_to_a_system_that_outlives_either() {
    run("tests/installer/rooms", &[]);
}

#[test]
#[ignore = "long: four hosts with Docker"]
fn a_stack_keeps_its_rows_through_restarts_a_lost_host_and_an_upgrade() {
    run("tests/installer/swarm", &[]);
}

#[test]
#[ignore = "long: waits minutes for the data of a container"]
fn a_container_reads_without_the_network_also_after_it_has_moved() {
    run("tests/installer/local-reads", &[]);
}

#[test]
#[ignore = "long: two systems with Docker"]
fn fresh_hosts_of_debian_12_and_13_install_a_release_and_upgrade_all_at_once() {
    run("tests/installer/debians", &["trixie", "bookworm"]);
    run("tests/installer/debians", &["bookworm", "trixie"]);
}

#[test]
#[ignore = "long: three hosts and an upgrade"]
fn hosts_with_rpm_a_rejecting_firewall_and_no_io_uring_are_installed_and_upgraded() {
    run("tests/installer/rpm-hosts", &[]);
}

#[test]
#[ignore = "long: installs Docker twice"]
fn three_commands_give_a_container_a_volume_on_a_fresh_debian() {
    run("tests/installer/trial", &["trixie"]);
    run("tests/installer/trial", &["bookworm"]);
}

#[test]
#[ignore = "long: three hosts and an upgrade"]
fn a_proxmox_cluster_gets_its_storage_and_is_upgraded_under_writes() {
    run("tests/installer/proxmox", &[]);
}
