//! The manual stays readable and whole: its size, its table of contents, and the places in it that other files name.

use std::collections::BTreeSet;

use crate::modules::Source;
use crate::rules::links::{anchors, links, slug};
use crate::tree::{Tree, resolve};
use crate::violation::Violation;

const FOLDER: &str = "docs/";
const CONTENTS: &str = "docs/SUMMARY.md";
const ALERTS: &str = "docs/reference/alerts.md";
/// The sources that raise alerts.
const ALERT_SOURCES: &str = "mdm/core/src/answers/alerts/";

/// The most words of a page, as `wc -w` counts them. The first entry with which its path begins holds.
const WORDS_MAX: [(&str, usize); 5] = [
    ("docs/start/", 700),
    ("docs/concepts/", 700),
    ("docs/guides/", 700),
    ("docs/internals/architecture.md", 5_000),
    (FOLDER, 4_000),
];

/// Their examples name pages that do not exist.
const EXAMPLES: [&str; 2] = ["tests/tidy/", "tests/suites/src/"];

fn pages(tree: &Tree) -> impl Iterator<Item = (&str, &str)> {
    tree.texts().filter(|(path, _)| path.starts_with(FOLDER) && path.ends_with(".md"))
}

/// Pages that have grown beyond their limit.
pub fn words(tree: &Tree) -> Vec<Violation> {
    let check = |(path, text): (&str, &str)| {
        let &(_, most) = WORDS_MAX.iter().find(|(start, _)| path.starts_with(start))?;
        let count = text.split_whitespace().count();
        let what = format!("the page has {count} words, and may have {most}");
        let remedy = "split it by topic, or leave out what restates the code; do not squeeze sentences";
        (count > most).then(|| Violation::new(path, 0, what, remedy))
    };
    pages(tree).filter_map(check).collect()
}

/// Pages that the table of contents lacks. The book would leave them out.
pub fn contents(tree: &Tree) -> Vec<Violation> {
    let entries = links(tree.text(CONTENTS).unwrap_or_default());
    let listed: BTreeSet<String> = entries.iter().filter_map(|(_, target)| resolve(FOLDER, target)).collect();
    pages(tree)
        .filter(|(path, _)| *path != CONTENTS && !listed.contains(*path))
        .map(|(path, _)| Violation::new(path, 0, "is not in the table of contents", format!("add it to {CONTENTS}")))
        .collect()
}

/// Pages and headings that code, scripts, charts and packages name, and that do not exist.
///
/// A heading is named as `docs/page.md#anchor`, as `docs/page.md, "Title"`, or as `"Title" in docs/page.md`.
pub fn mentions(tree: &Tree) -> Vec<Violation> {
    let is_checked = |path: &str| !path.ends_with(".md") && !EXAMPLES.iter().any(|folder| path.starts_with(folder));
    let mut violations = Vec::new();
    for (path, text) in tree.texts().filter(|(path, _)| is_checked(path)) {
        for (index, line) in text.lines().enumerate().filter(|(_, line)| line.contains(FOLDER)) {
            let line = line.replace("\\\"", "\"");
            for (page, anchor) in mentioned_in(&line) {
                let what = match (tree.text(page), anchor) {
                    (None, _) => format!("names {page}, which does not exist"),
                    (Some(text), Some(anchor)) if !anchors(text).contains(&anchor) => {
                        format!("names the heading `{anchor}`, which {page} does not have")
                    }
                    _ => continue,
                };
                violations.push(Violation::new(path, index + 1, what, "name the place that has the subject"));
            }
        }
    }
    violations
}

/// The pages that a line names, each with the anchor of its heading if it names one.
fn mentioned_in(line: &str) -> Vec<(&str, Option<String>)> {
    let is_name = |character: char| character.is_ascii_alphanumeric() || "-_".contains(character);
    let mention = |(offset, _)| {
        let (before, rest) = line.split_at(offset);
        let (stem, after) = rest.split_once(".md")?;
        if !stem.chars().all(|character| is_name(character) || character == '/') {
            return None;
        }
        let written = after.strip_prefix('#').and_then(|anchor| anchor.split(|character| !is_name(character)).next());
        let behind = || Some(after.strip_prefix(", \"")?.split_once('"')?.0);
        let ahead = || Some(before.strip_suffix("\" in ")?.rsplit_once('"')?.1);
        Some((&rest[..stem.len() + ".md".len()], written.or_else(behind).or_else(ahead).map(slug)))
    };
    line.match_indices(FOLDER).filter_map(mention).collect()
}

/// Alerts without a heading of their code, which the console links to.
///
/// In the sources of alerts, a code is a string of lower-case words with underscores between them.
pub fn alerts<'a>(tree: &Tree, sources: impl Iterator<Item = &'a Source<'a>>) -> Vec<Violation> {
    let headings = anchors(tree.text(ALERTS).unwrap_or_default());
    let is_word = |word: &str| !word.is_empty() && word.bytes().all(|byte| byte.is_ascii_lowercase());
    let mut violations = Vec::new();
    for source in sources.filter(|source| source.path.starts_with(ALERT_SOURCES)) {
        for (offset, _) in source.text.match_indices('"').filter(|(offset, _)| !source.in_test(*offset)) {
            let Some((code, _)) = source.text[offset + 1..].split_once('"') else { continue };
            if code.contains('_') && code.split('_').all(is_word) && !headings.contains(code) {
                let what = format!("raises the alert `{code}`, which has no heading in {ALERTS}");
                violations.push(Violation::new(source.path, source.line(offset), what, "say there what it means"));
            }
        }
    }
    violations
}
