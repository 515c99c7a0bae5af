//! The seeds of the simulator that every run repeats.

use std::process::Command;

#[test]
fn the_first_seeds_keep_all_promises() {
    let count = random::cases(100).to_string();
    let status = Command::new(env!("CARGO_BIN_EXE_sim")).args(["--seed", "1", "--seeds", &count]).status();
    assert!(status.expect("sim runs").success());
}
