//! A script of the tree as a test.

use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Command, Stdio};

/// Runs a script from the root of the tree, and shows its output. A line `skipped: REASON` counts as a [skip](crate::skip).
///
/// # Panics
///
/// If the script fails.
#[track_caller]
pub fn run(script: &str, arguments: &[&str]) {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
    let mut command = Command::new(root.join(script));
    command.args(arguments).current_dir(root).stdin(Stdio::null()).stdout(Stdio::piped());
    remove_package_variables(&mut command);
    let mut child = command.spawn().unwrap_or_else(|error| panic!("cannot run {script}: {error}"));
    let mut skips = Vec::new();
    for line in BufReader::new(child.stdout.take().expect("its output is a pipe")).split(b'\n') {
        let line = String::from_utf8_lossy(&line.expect("its output can be read")).into_owned();
        match line.strip_prefix("skipped: ") {
            Some(reason) => skips.push(reason.to_owned()),
            None => println!("{line}"),
        }
    }
    let status = child.wait().expect("it is our child");
    assert!(status.success(), "{script} {}: {status}", arguments.join(" "));
    skips.into_iter().for_each(crate::skip);
}

/// Removes what cargo has told this test about its package. With it, `dev` would build the programs again, and so would cargo: a
/// build script that reads these variables (ring's does) finds them changed.
pub fn remove_package_variables(command: &mut Command) {
    let is_of_package = |name: &str| ["CARGO_PKG_", "CARGO_MANIFEST_"].iter().any(|prefix| name.starts_with(prefix));
    for (name, _) in std::env::vars_os().filter(|(name, _)| name.to_str().is_some_and(is_of_package)) {
        command.env_remove(name);
    }
}
