//! The top level is the product: its parts, its companions, and nothing else.

use std::collections::BTreeMap;

use crate::tree::Tree;
use crate::violation::Violation;

/// What the top level holds. Files and folders that begin with a dot may stand beside it.
const TOP_LEVEL: &[&str] =
    &["Cargo.lock", "Cargo.toml", "LICENSE", "README.md", "docs", "mdm", "plugin", "sdc", "sds", "tests", "tools"];

/// Entries that do not belong to the top level.
pub fn top_level(tree: &Tree) -> Vec<Violation> {
    let strangers = tree.top_level().into_iter().filter(|name| !name.starts_with('.') && !TOP_LEVEL.contains(name));
    let remedy = format!("move it into the part that it serves; the top level holds {}", TOP_LEVEL.join(", "));
    strangers.map(|name| Violation::new(name, 0, "stands at the top level", remedy.clone())).collect()
}

/// Files in a folder called `target`. Many tools take it for build output, and skip it.
pub fn target_folders(tree: &Tree) -> Vec<Violation> {
    let hidden = tree.files.keys().filter(|path| path.contains("/target/"));
    let remedy = "rename the folder; `#[path]` keeps the name of a module";
    hidden.map(|path| Violation::new(path, 0, "is in a folder that tools skip as build output", remedy)).collect()
}

/// Integration tests that share a name with one of another package: `tests/run` names them without their packages.
pub fn test_names(tree: &Tree) -> Vec<Violation> {
    let mut first: BTreeMap<&str, &str> = BTreeMap::new();
    let mut violations = Vec::new();
    for (path, _) in tree.rust() {
        let Some((_, file)) = path.rsplit_once("/tests/") else { continue };
        // `x.rs` and `x/main.rs` are tests; other files below are modules of theirs.
        let name = file.strip_suffix("/main.rs").or_else(|| file.strip_suffix(".rs"));
        let Some(name) = name.filter(|name| !name.contains('/')) else { continue };
        if path.contains("/src/") {
            continue;
        }
        match first.get(name) {
            Some(other) => violations.push(Violation::new(
                path,
                0,
                format!("has the name of {other}"),
                "give each integration test of the tree a name of its own",
            )),
            None => {
                first.insert(name, path);
            }
        }
    }
    violations
}

/// Ignored tests that neither `tests/run long` nor `tests/run speed` would run.
pub fn ignored_tests(tree: &Tree) -> Vec<Violation> {
    let mut violations = Vec::new();
    for (path, text) in tree.rust() {
        let lines: Vec<&str> = text.lines().map(str::trim).collect();
        for (index, line) in lines.iter().enumerate() {
            let Some(reason) = line.strip_prefix("#[ignore") else { continue };
            // `long` builds only integration tests.
            let is_long = reason.starts_with(" = \"long: ") && path.contains("/tests/") && !path.contains("/src/");
            let has_run = is_long || reason.starts_with(" = \"speed: ");
            // `tests/run` takes the name from the next line.
            if !has_run || !lines.get(index + 1).is_some_and(|next| next.contains("fn ")) {
                let remedy = "begin the reason with `speed: `, or in an integration test with `long: `, right before the function";
                violations.push(Violation::new(path, index + 1, "no run includes this ignored test", remedy));
            }
        }
    }
    violations
}
