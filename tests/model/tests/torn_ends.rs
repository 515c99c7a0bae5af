//! Every order of writes, damage and reports around a power cut.

use model::torn_ends::{GOES_ON, NOTHING_LOST, TornEnds};
use stateright::{Checker, Model};

fn finds(model: TornEnds, property: &'static str) -> bool {
    model.checker().spawn_bfs().join().discovery(property).is_some()
}

#[test]
fn two_torn_copies_of_three_go_on_and_lose_nothing() {
    TornEnds { copies: 3, witnesses: 2, rotting_disks: 1 }.checker().spawn_bfs().join().assert_properties();
}

#[test]
fn one_torn_copy_of_two_waits_for_the_other() {
    let model = TornEnds { copies: 2, witnesses: 2, rotting_disks: 1 };
    assert!(!finds(model, NOTHING_LOST) && !finds(model, GOES_ON));
}

#[test]
fn a_resumed_pool_loses_a_write_only_if_the_last_frame_has_rotted() {
    assert!(!finds(TornEnds { copies: 2, witnesses: 1, rotting_disks: 0 }, NOTHING_LOST));
    assert!(finds(TornEnds { copies: 2, witnesses: 1, rotting_disks: 1 }, NOTHING_LOST));
}

#[test]
fn two_copies_that_rot_in_the_same_write_are_beyond_the_rule() {
    assert!(finds(TornEnds { copies: 3, witnesses: 2, rotting_disks: 2 }, NOTHING_LOST));
}
