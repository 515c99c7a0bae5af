//! `tests/changed` chooses the tests that a change can affect, and no others.

use std::process::Command;

const SLOW_PARTS: [&str; 9] =
    ["all", "clients", "console", "csi", "docker", "guest", "installer", "kubernetes", "packages"];

#[track_caller]
fn check(file: &str, chosen: &[&str], left_out: &[&str]) {
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/../changed");
    let output = Command::new(script).arg(file).output().expect("the script runs");
    assert!(output.status.success(), "{output:?}");
    let text = String::from_utf8_lossy(&output.stdout);
    let names: Vec<&str> = text.lines().collect();
    for name in chosen.iter().chain(left_out).chain(&SLOW_PARTS) {
        assert_eq!(names.contains(name), chosen.contains(name), "{name} for {file}, among {names:?}");
    }
}

#[test]
fn a_pure_crate_chooses_its_users_and_no_slow_part() {
    check("mdm/core/src/lib.rs", &["lint", "mdm/core", "mdm/node", "mdm", "sim", "cluster"], &["store", "sds", "fuzz"]);
    check("sds/store/src/lib.rs", &["store", "sds/node", "sim", "cluster", "fuzz"], &["mdm/core", "sds/replica"]);
}

#[test]
fn a_shell_chooses_the_slow_parts_that_use_it() {
    check("plugin/src/api.rs", &["plugin", "docker"], &["sim", "plugin/csi"]);
    check("sds/systemd/ashlar-sds.service", &["packages", "installer", "guest"], &["sim"]);
    check("tests/console/story.py", &["console"], &["cluster"]);
}

#[test]
fn a_test_chooses_only_its_own_crate() {
    check("mdm/core/tests/growth.rs", &["mdm/core"], &["mdm/node", "sim", "cluster"]);
}

#[test]
fn a_page_chooses_the_tests_that_read_it() {
    check("docs/glossary.md", &["tests/tidy"], &["cluster"]);
    check("docs/store-format.md", &["tests/tidy", "sds/store"], &["cluster"]);
}

#[test]
fn a_folder_stands_for_its_files_and_paths_may_be_relative_to_the_caller() {
    check("../../sds/replica", &["sds/replica", "sim"], &["sds/store"]);
}

#[test]
fn an_unknown_file_chooses_everything() {
    check("Cargo.lock", &["all"], &[]);
    check("tools/new/script", &["all"], &[]);
}
