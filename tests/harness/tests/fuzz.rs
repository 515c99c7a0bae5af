//! Malformed input for every decoder.

use harness::script::run;

#[test]
fn no_decoder_panics_or_runs_out_of_memory() {
    run("tests/fuzz/run", &[]);
}

#[test]
#[ignore = "long: five minutes"]
fn no_decoder_fails_in_five_minutes() {
    run("tests/fuzz/run", &["300"]);
}
