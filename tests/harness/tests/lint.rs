//! The rules for sources, scripts and crates.

use harness::script::run;

#[test]
fn format_scripts_and_licences_follow_the_rules() {
    run("tests/lint/run", &[]);
}

#[test]
#[ignore = "long: describes the libraries of two releases"]
fn the_libraries_keep_the_promises_of_the_latest_release() {
    run("tests/lint/semver", &[]);
}
