//! Real kernels in QEMU.

use harness::script::run;

#[test]
fn volumes_are_block_devices_of_real_kernels() {
    run("tests/guest/run", &["devices"]);
}

#[test]
fn hosts_with_systemd_keep_their_volumes_through_reboots() {
    run("tests/guest/run", &["hosts"]);
}

#[test]
#[ignore = "long: emulates each step twice"]
fn every_step_holds_on_every_kernel() {
    // Every name contains the empty text.
    run("tests/guest/run", &["devices", "--only", ""]);
    run("tests/guest/run", &["hosts", "--only", ""]);
}

#[test]
#[ignore = "long: emulates a data server on each kernel"]
fn nvme_disks_show_their_health_and_survive_their_removal() {
    run("tests/guest/run", &["disks"]);
}
