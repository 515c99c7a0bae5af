//! `tests/changed` chooses the tests that a change can affect, and no others.

use std::process::Command;

const SLOW_PARTS: [&str; 10] =
    ["all", "clients", "console", "csi", "docker", "guest", "installer", "kubernetes", "packages", "pve"];

#[track_caller]
fn check(file: &str, chosen: &[&str], left_out: &[&str]) {
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/../changed");
    check_command(Command::new(script).arg(file), chosen, left_out);
}

#[track_caller]
fn check_command(command: &mut Command, chosen: &[&str], left_out: &[&str]) {
    let output = command.output().expect("the script runs");
    assert!(output.status.success(), "{output:?}");
    let text = String::from_utf8_lossy(&output.stdout);
    let names: Vec<&str> = text.lines().collect();
    for name in chosen.iter().chain(left_out).chain(&SLOW_PARTS) {
        assert_eq!(names.contains(name), chosen.contains(name), "{name} for {command:?}, among {names:?}");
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
    check("docs/reference/glossary.md", &["tests/tidy"], &["cluster"]);
    check("docs/guides/replace-a-disk.md", &["tests/tidy", "cluster"], &["guest"]);
    check("README.md", &["tests/tidy", "docker"], &["cluster"]);
    check("docs/internals/store-format.md", &["tests/tidy", "sds/store"], &["cluster"]);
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

/// Runs `tests/changed` in a copy of the tree, whose last commit had the file as this script of `sed` makes it.
fn changed_since(file: &str, edit: &str) -> Command {
    let script = r#"
        copy=$(mktemp -d)
        trap 'rm -rf "$copy"' EXIT
        cp -r .cargo .gitignore Cargo.* mdm plugin sdc sds tests tools "$copy"
        cd "$copy"
        git init --quiet
        sed -i.now "$2" "$1"
        git add -- . ":!$1.now"
        git -c user.name=test -c user.email=test@ashlar.example commit --quiet --message before
        mv "$1.now" "$1"
        CARGO_TARGET_DIR=$copy/target tests/changed"#;
    let mut command = Command::new("bash");
    command.args(["-ec", script, "bash", file, edit]).current_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/../.."));
    command
}

#[test]
fn another_version_of_a_library_chooses_only_its_users() {
    let mut command = changed_since("Cargo.lock", r#"/^name = "csv"$/{n;s/".*"/"0.0.1"/}"#);
    check_command(&mut command, &["tools/installer", "installer", "packages"], &["sds/store", "sim"]);
}

#[test]
fn the_root_manifest_chooses_everything_unless_it_only_names_a_new_library() {
    check_command(&mut changed_since("Cargo.toml", "/^csv = /d"), &["lint"], &["cluster"]);
    check_command(&mut changed_since("Cargo.toml", "/^overflow-checks = /d"), &["all"], &[]);
}
