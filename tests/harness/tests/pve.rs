//! The plugin for Proxmox VE, under a stand-in of Proxmox's storage layer.

use harness::script::run;

#[test]
fn proxmox_nodes_share_disks_and_never_take_one_from_a_running_guest() {
    run("tests/pve/run", &[]);
}

#[test]
#[ignore = "long: hundreds of kills"]
fn every_method_of_proxmox_can_be_repeated_after_a_kill() {
    run("tests/pve/run", &["kills"]);
}

#[test]
#[ignore = "long: creates 2,000 volumes"]
fn thirty_clones_at_once_succeed_and_the_status_of_2000_volumes_is_quick() {
    run("tests/pve/run", &["scale"]);
}

#[test]
#[ignore = "long: emulates a guest"]
fn a_guest_loses_no_block_in_live_migrations_and_sees_a_resize() {
    run("tests/pve/run", &["migration"]);
}

#[test]
#[ignore = "long: emulates a node"]
fn a_node_activates_neither_the_lvm_nor_the_raid_of_a_guest() {
    run("tests/pve/host", &[]);
}
