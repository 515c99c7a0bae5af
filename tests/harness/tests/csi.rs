//! The CSI driver.

use harness::script::run;

#[test]
fn the_driver_serves_an_orchestrator_through_kills_and_cuts() {
    run("tests/csi/run", &[]);
}

#[test]
#[ignore = "long: 20 cuts and 100 volumes"]
fn the_driver_survives_many_kills_cuts_and_moves() {
    run("tests/csi/run", &["--long"]);
}
