//! What a test may ask about the run that it belongs to: whether speed counts, and whether it may skip itself.
//!
//! The tests of this package run the suites that are scripts, so that one scheduler runs everything.

pub mod script;

use std::fs::File;
use std::io::Write;
use std::time::Duration;

/// The shortest deadline outside `tests/run speed`.
pub const DEADLINE_MIN: Duration = Duration::from_secs(60);

/// The option of `dev up` for a system that shares the machine: a healthy server can then be silent for longer than the
/// default of 1.2 s allows. A killed process still fails over at once.
pub const PATIENT: &str = "--dead-after-ms=10000";

/// The skips that CI accepts, each with the reason why it does.
const ALLOWED_SKIPS: [(&str, &str); 1] =
    [("csi-sanity is not installed", "no registry that the tests may use has a build of it")];

/// True in `tests/run speed`, where each test has the machine for itself and the programs are optimised.
pub fn checks_speed() -> bool {
    std::env::var_os("TEST_SPEED").is_some()
}

/// A limit on the wall clock: `strict` in `tests/run speed`, else a deadline that only a hang misses.
pub fn time_limit(strict: Duration) -> Duration {
    if checks_speed() { strict } else { DEADLINE_MIN.max(10 * strict) }
}

/// Options of `dev up` for a system that shares the machine with those of other tests.
///
/// `tests/run` gives such a system fewer placement groups, except in `speed` and `long`: see `docs/internals/testing.md`.
pub fn pool_options() -> Vec<String> {
    let count = std::env::var("TEST_PLACEMENT_GROUPS");
    count.map_or_else(|_| Vec::new(), |count| vec![format!("--placement-groups={count}")])
}

/// Reports that a test, or a part of it, cannot run on this machine.
///
/// # Panics
///
/// With `CI=true`, unless the skip is allowed.
#[track_caller]
pub fn skip(reason: impl std::fmt::Display) {
    let is_ci = std::env::var_os("CI").is_some_and(|value| value == "true");
    let message = skip_message(&reason.to_string(), is_ci).unwrap_or_else(|message| panic!("{message}"));
    println!("{message}");
    // Nobody sees the output of a test that passes. `tests/run` shows this file.
    if let Some(path) = std::env::var_os("TEST_SKIPS") {
        let line = format!("{message}\n");
        let file = File::options().create(true).append(true).open(path);
        file.and_then(|mut file| file.write_all(line.as_bytes())).expect("the list of skips can be written");
    }
}

/// True if the test must end because it needs root. That counts as a [`skip`].
#[track_caller]
pub fn skip_without_root() -> bool {
    let is_root = rustix::process::geteuid().is_root();
    if !is_root {
        skip("mounts and namespaces need root");
    }
    !is_root
}

fn skip_message(reason: &str, is_ci: bool) -> Result<String, String> {
    match ALLOWED_SKIPS.iter().find(|(allowed, _)| *allowed == reason) {
        Some((_, why)) => Ok(format!("skipped: {reason} ({why})")),
        None if is_ci => Err(format!("CI does not allow this skip: {reason}")),
        None => Ok(format!("skipped: {reason}")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ci_fails_on_a_skip_unless_the_list_names_it() {
        assert!(skip_message("nbdsh is not installed", false).is_ok());
        assert!(skip_message("nbdsh is not installed", true).is_err());
        assert!(skip_message("csi-sanity is not installed", true).is_ok());
    }
}
