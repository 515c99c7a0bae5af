//! The page of metrics has every metric of every daemon, and no other.
//!
//! The sources are read, because a scrape lacks some metrics: those of alerts, and of the health of real disks. In a
//! file with `use prometheus`, a metric is a string of one word before its help. The help is a string that begins with a
//! capital or a digit, or a variable `help` or `about`. The page has the name as code in the first column of a table.

use std::collections::BTreeSet;

use crate::tree::Tree;
use crate::violation::Violation;

const PAGE: &str = "docs/reference/metrics.md";

/// Metrics that the page forgets, and metrics that it invents.
pub fn names(tree: &Tree) -> Vec<Violation> {
    let defined: BTreeSet<String> = tree.rust().flat_map(|(path, text)| defined_in(path, text)).collect();
    let mut forgotten = defined.clone();
    let mut violations = Vec::new();
    for (index, line) in tree.text(PAGE).unwrap_or_default().lines().enumerate() {
        let Some((name, _)) = line.strip_prefix("| `").and_then(|row| row.split_once('`')) else { continue };
        forgotten.remove(name);
        if name.starts_with("ashlar_") && !defined.contains(name) {
            let what = format!("has `{name}`, which no daemon has");
            violations.push(Violation::new(PAGE, index + 1, what, "correct it, or remove it"));
        }
    }
    for name in forgotten {
        let what = format!("does not have `{name}`");
        violations.push(Violation::new(PAGE, 0, what, "give its type, its labels and its meaning"));
    }
    violations
}

/// The metrics of one source. A name without a prefix gets that of the daemon whose folder it is in.
fn defined_in(path: &str, text: &str) -> Vec<String> {
    if !text.lines().any(|line| line.starts_with("use prometheus")) {
        return Vec::new();
    }
    let daemon = path.split('/').next().unwrap_or_default();
    let parts: Vec<&str> = text.split('"').collect();
    let part = |index: usize| parts.get(index).copied().unwrap_or_default();
    let mut found = Vec::new();
    for (index, name) in parts.iter().enumerate() {
        let is_word = !name.is_empty() && name.bytes().all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'_'));
        let has_help = match part(index + 1).strip_prefix(',').map(str::trim_start) {
            Some("") => part(index + 2).starts_with(|first: char| first.is_ascii_uppercase() || first.is_ascii_digit()),
            Some(code) => code.starts_with("help") || code.starts_with("about"),
            None => false,
        };
        if is_word && has_help {
            let prefix = if name.starts_with("ashlar_") { String::new() } else { format!("ashlar_{daemon}_") };
            found.push(format!("{prefix}{name}"));
        }
    }
    found
}
