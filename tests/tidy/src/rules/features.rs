//! Builds with and without tests, and of one crate or all, use the same libraries.
//!
//! Cargo chooses the features of a library for all that it builds at once, and dependencies of tests count only where tests are
//! built. One more feature of a small library far below is enough to have everything above it built a second time.

use std::collections::BTreeSet;

use crate::violation::Violation;

/// What `cargo tree` is to say of each library, in a line: its name and version, and its features.
pub const FORMAT: &str = "{p} {f}";

/// Libraries that are built again for tests, from what `cargo tree` says without and with the dependencies of tests.
pub fn built_twice(without_tests: &str, with_tests: &str) -> Vec<Violation> {
    let with_tests: BTreeSet<&str> = with_tests.lines().collect();
    let without_tests: BTreeSet<&str> = without_tests.lines().collect();
    let violation = |library: &&str| {
        let what = format!("tests need other features of a library than `{}`", library.trim_end());
        let remedy =
            "name them in tests/features/Cargo.toml too: `cargo tree -e features -i LIBRARY` shows who asks for which";
        Violation::new("Cargo.toml", 0, what, remedy)
    };
    without_tests.difference(&with_tests).map(violation).collect()
}

/// Libraries that are built again for the crate of a manifest, from what `cargo tree` says of it and of the workspace.
pub fn built_for_one_crate(manifest: &str, of_crate: &str, of_workspace: &str) -> Vec<Violation> {
    let libraries = |tree| BTreeSet::from_iter(str::lines(tree).map(str::trim_end));
    let violation = |library: &&str| {
        let what = format!("by itself, this crate builds `{library}`, but the workspace has more features");
        let remedy = "add the dev-dependency `features`. Name a missing feature in tests/features/Cargo.toml, \
                      or in a dev-dependency here if the library is ours";
        Violation::new(manifest, 0, what, remedy)
    };
    libraries(of_crate).difference(&libraries(of_workspace)).map(violation).collect()
}
