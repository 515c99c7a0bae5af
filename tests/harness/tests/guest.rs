//! Real kernels in QEMU.

use harness::script::run;

#[test]
fn volumes_are_block_devices_of_the_oldest_kernel() {
    run("tests/guest/run", &["devices", "--side", "oldest"]);
}

#[test]
fn volumes_are_block_devices_of_the_newest_kernel() {
    run("tests/guest/run", &["devices", "--side", "newest"]);
}

#[test]
fn hosts_with_systemd_keep_their_volumes_on_the_oldest_kernel() {
    run("tests/guest/run", &["hosts", "--side", "oldest"]);
}

#[test]
fn hosts_with_systemd_keep_their_volumes_on_the_newest_kernel() {
    run("tests/guest/run", &["hosts", "--side", "newest"]);
}

#[test]
#[ignore = "long: emulates each step twice"]
fn every_step_holds_on_every_kernel() {
    // Every name contains the empty text.
    run("tests/guest/run", &["devices", "--only", ""]);
    run("tests/guest/run", &["hosts", "--only", ""]);
}

#[test]
#[ignore = "long: 30 fences on each kernel"]
fn synced_records_survive_thirty_fences() {
    run("tests/guest/run", &["devices", "--only", "survives a fence", "--fences", "30"]);
}

#[test]
#[ignore = "long: emulates a data server on each kernel"]
fn nvme_disks_show_their_health_and_survive_their_removal() {
    run("tests/guest/run", &["disks"]);
}

#[test]
#[ignore = "long: emulates 50 starts of a container on each kernel"]
fn a_data_client_in_a_pod_keeps_volumes_through_its_restarts_and_a_reboot() {
    run("tests/guest/run", &["pods"]);
}

#[test]
#[ignore = "long: boots a host with systemd twice on each kernel"]
fn an_nvme_host_mounts_its_volume_again_after_a_reboot() {
    run("tests/guest/run", &["initiator"]);
}

#[test]
#[ignore = "long: two emulated hosts with Docker, and 20 failovers"]
fn a_share_keeps_synced_lines_and_locks_when_its_owners_die() {
    run("tests/guest/run", &["shares"]);
}

#[test]
#[ignore = "long: two emulated hosts with Docker"]
fn a_share_keeps_synced_lines_and_locks_on_debian_13() {
    run("/usr/bin/env", &["ASHLAR_GUEST_DEBIAN=trixie", "tests/guest/run", "shares", "--kills", "2"]);
}

#[test]
fn linux_uses_volumes_over_nvme_and_fails_over_between_targets() {
    run("tests/guest/run", &["nvme"]);
}

#[test]
#[ignore = "long: has both targets down for a quarter of an hour"]
fn nvme_hosts_outlast_many_failovers_and_a_long_outage_on_every_kernel() {
    let sizes = ["--kills=20", "--ghosts=20", "--load-seconds=600", "--outage-seconds=900", "--volumes=1000"];
    run("tests/guest/run", &[&["nvme", "--every-kernel", "--second-guest"], &sizes[..]].concat());
}
