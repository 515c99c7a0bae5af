//! The Debian packages.

use harness::script::run;

#[test]
fn packages_are_complete_and_keep_data_through_upgrades_and_purges() {
    run("tests/packages/run", &[]);
}
