//! The seeds of the simulator that every run repeats.

use harness::script::run;

#[test]
fn seeds_1_to_100_keep_all_promises() {
    run("tests/sim/run", &["--seed", "1", "--seeds", "100"]);
}
