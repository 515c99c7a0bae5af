//! The packages, the release folder, and their programs on other systems.

use harness::script::run;

#[test]
fn packages_are_complete_and_keep_data_through_upgrades_and_purges() {
    run("tests/packages/run", &[]);
}

#[test]
fn apt_and_dnf_install_a_signed_release_and_refuse_a_changed_one() {
    run("tests/packages/site", &[]);
}

#[test]
#[ignore = "long: packs everything twice"]
fn the_same_programs_give_the_same_packages() {
    run("tests/packages/repeat", &[]);
}

#[test]
#[ignore = "long: needs a download from conda-forge"]
fn a_system_runs_on_the_c_library_of_almalinux_9() {
    run("tests/packages/almalinux", &[]);
}

#[test]
#[ignore = "long: builds for arm64"]
fn data_servers_of_both_architectures_work_together_and_open_each_others_devices() {
    run("tests/arm64/mixed", &[]);
}

#[test]
#[ignore = "long: builds for arm64, and emulates a whole system"]
fn an_arm64_system_with_large_pages_keeps_its_files_through_kills() {
    run("tests/arm64/kernel", &[]);
}
