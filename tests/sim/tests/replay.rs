//! A seed is all there is to know of a run.

use std::process::Command;

use sim::plan::Fault;
use sim::run::{Options, run};

/// Seeds of several kinds of clusters.
const SEEDS: [u64; 4] = [1, 2, 3, 4];

fn striped(with: &[Fault]) -> Options {
    Options { with: with.to_vec(), is_mixed: Some(false), ..Options::default() }
}

fn in_another_process(seed: u64) -> String {
    let output =
        Command::new(env!("CARGO_BIN_EXE_sim")).args(["--seed", &seed.to_string()]).output().expect("sim runs");
    let text = String::from_utf8(output.stdout).expect("sim prints text");
    let line = text.lines().find(|line| line.contains("trace")).expect("sim tells the trace");
    line.rsplit(' ').next().expect("a line has words").to_owned()
}

#[test]
fn the_same_seed_is_the_same_run_in_one_process_and_in_two() {
    for seed in SEEDS {
        let (first, second) = (run(seed, &Options::default()), run(seed, &Options::default()));
        assert_eq!(first.hash, second.hash, "seed {seed}");
        assert_eq!(first.events, second.events);
        let elsewhere = in_another_process(seed);
        assert_eq!(format!("{:016x}", first.hash), elsewhere, "seed {seed}");
        assert_eq!(elsewhere, in_another_process(seed), "seed {seed}");
    }
}

#[test]
fn different_seeds_are_different_runs() {
    assert_ne!(run(1, &Options::default()).hash, run(2, &Options::default()).hash);
}

#[test]
fn a_run_without_seeds_fails() {
    let status = Command::new(env!("CARGO_BIN_EXE_sim")).args(["--seeds", "0"]).status().expect("sim runs");
    assert!(!status.success());
}

/// In these seeds the client never gets through between two outages. Stories do not reach that timing.
#[test]
fn a_hang_at_a_flapping_server_with_the_last_copies_is_explained() {
    for seed in [1668, 3450] {
        assert_eq!(run(seed, &Options::default()).failure, None, "seed {seed}");
    }
}

/// In this seed every check of the statements falls into an outage of the server.
#[test]
fn a_dead_disk_in_a_flapping_server_needs_a_repair() {
    assert_eq!(run(143_611_770_203_316, &striped(&[])).failure, None);
}

/// Two servers flap in this seed, and the managers notice only one of them.
#[test]
fn writes_that_hang_beside_a_flapping_server_do_not_advise_to_wait() {
    assert_eq!(run(250_982_021_442_297, &striped(&[])).failure, None);
}

/// In this seed the only manager starts while a server of a full pool is cut off from it.
#[test]
fn a_manager_that_has_started_names_a_cut_link_before_disks_are_added() {
    assert_eq!(run(250_982_021_441_947, &striped(&[])).failure, None);
}

/// In this seed a copy with a bad block is the only one in sync for 20 ms, and the next copy is made from it.
#[test]
fn a_block_may_be_lost_if_its_only_copy_in_sync_was_damaged_for_a_moment() {
    assert_eq!(run(2806, &Options::default()).failure, None);
}

/// In this seed each write takes half a second, and a probe has ten of them.
#[test]
fn a_volume_on_a_slow_disk_does_not_count_as_hanging() {
    assert_eq!(run(4849, &Options::default()).failure, None);
}

/// In this seed the operator adds a disk to a server four seconds after it was cut off from the managers.
#[test]
fn the_remedies_heal_a_full_pool_although_a_new_disk_has_to_wait_for_its_server() {
    assert_eq!(run(7437, &Options::default()).failure, None);
}

/// In this seed most answers of a server come only when its link is up again.
#[test]
fn the_disks_of_a_server_that_flaps_are_not_marked_as_slow() {
    assert_eq!(run(147_067_582_996_313, &striped(&[])).failure, None);
}

/// In this seed only one holder is short of space after the discards, and no write waits any more.
#[test]
fn stripes_shrink_for_a_small_holder_although_their_primaries_have_space() {
    assert_eq!(sim::full_pool::coded::run(93_654_559_396_537, false).failure, None);
}

/// In this seed a holder loses a page of its chunk table, and then replays the deletion of some pages of a shard layer.
#[test]
fn a_shard_layer_without_pages_is_deleted() {
    assert_eq!(run(75_562_819_020_957, &striped(&[Fault::Code])).failure, None);
}

/// In this seed a fill needs a holder whose server has lost both the managers and its disk.
#[test]
fn nobody_is_told_to_wait_for_a_fill_that_depends_on_a_server_without_managers() {
    assert_eq!(run(5_048_905_557_439, &striped(&[Fault::Code])).failure, None);
}

/// In this seed a disk with hundreds of groups restarts, and remembers lost blocks in many of them.
#[test]
fn a_start_looks_up_the_lost_blocks_once_for_all_groups() {
    assert_eq!(run(81_000_001_214, &Options { is_mixed: Some(true), ..Options::default() }).failure, None);
}

/// In this seed a volume is limited to reading while a client that was cut off is being unmapped from it.
#[test]
fn no_write_follows_a_limit_to_reading_that_was_set_during_an_unmap() {
    assert_eq!(run(81_000_001_606, &Options { is_mixed: Some(true), ..Options::default() }).failure, None);
}

/// In this seed a stalled device is still deleting a released copy when it becomes a learner of that group again.
#[test]
fn a_copy_that_is_being_deleted_does_not_count_as_the_last_good_one() {
    assert_eq!(run(91_000_000_415, &Options { is_mixed: Some(true), ..Options::default() }).failure, None);
}

/// In both seeds a device is over 90 % full. Only in the second one do local volumes have a tenth of it.
#[test]
fn local_volumes_are_blamed_only_for_a_device_that_they_have_helped_to_fill() {
    for seed in [91_000_000_880, 91_000_001_043] {
        assert_eq!(run(seed, &Options { is_mixed: Some(true), ..Options::default() }).failure, None);
    }
}

/// In this seed the last good copy of a chunk is the newest entry in a damaged journal.
#[test]
fn a_suspect_copy_is_kept_for_a_write_that_it_cannot_supply() {
    assert_eq!(run(92_000_002_318, &Options { is_mixed: Some(true), ..Options::default() }).failure, None);
}

fn failure_with_capacity(seed: u64) -> Option<String> {
    run(seed, &Options { with: vec![Fault::Pack, Fault::Thick], ..Options::default() }).failure
}

/// In these seeds a stalled disk is opened again with a torn log. It leads, gets a second copy, and that copy's disk fails.
#[test]
fn a_copy_that_was_torn_and_has_led_outlives_the_other_copy() {
    assert_eq!([3571, 5532].map(failure_with_capacity), [None, None]);
}

/// In these seeds jumbo frames are lost, and a stop brings two more paths into use.
#[test]
fn no_request_hangs_after_a_stop_although_several_paths_lose_jumbo_frames() {
    assert_eq!([1600, 9235].map(failure_with_capacity), [None, None]);
}

/// In this seed one of two servers loses its only device just before the question.
#[test]
fn a_failed_device_can_be_removed_although_its_copies_have_no_place() {
    assert_eq!(failure_with_capacity(7975), None);
}
