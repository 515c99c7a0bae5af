//! The version in `Cargo.toml` is the newest release of both changelogs.

use crate::tree::Tree;
use crate::violation::Violation;

/// Each changelog, with the text before and after the version in the line that begins a release.
const CHANGELOGS: [(&str, &str, &str); 2] =
    [("docs/changelog.md", "## ", ""), ("tools/packages/changelog", "ashlar (", "-")];

/// Changelogs whose first release is not the version of the workspace.
pub fn versions(tree: &Tree) -> Vec<Violation> {
    let manifest: Option<toml::Table> = tree.text("Cargo.toml").and_then(|text| text.parse().ok());
    let version = manifest.as_ref().and_then(|all| all.get("workspace")?.get("package")?.get("version")?.as_str());
    let Some(version) = version else {
        return vec![Violation::new("Cargo.toml", 0, "has no version", "set workspace.package.version")];
    };
    let is_behind = |(path, before, after): &(&str, &str, &str)| {
        let first = tree.text(path).and_then(|text| text.lines().find_map(|line| line.strip_prefix(before)));
        let rest = first.and_then(|first| first.strip_prefix(version));
        !rest.is_some_and(|rest| rest.is_empty() || !after.is_empty() && rest.starts_with(after))
    };
    let report = |(path, ..): (&str, &str, &str)| {
        Violation::new(path, 0, format!("does not begin with release {version}"), "see docs/internals/releases.md")
    };
    CHANGELOGS.into_iter().filter(is_behind).map(report).collect()
}
