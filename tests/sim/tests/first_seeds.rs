//! The seeds of the simulator that every run repeats.

use std::process::Command;

#[test]
fn the_first_seeds_keep_all_promises() {
    let status = Command::new(env!("CARGO_BIN_EXE_sim")).args(["--seed", "1", "--seeds", "10"]).status();
    assert!(status.expect("sim runs").success());
}
