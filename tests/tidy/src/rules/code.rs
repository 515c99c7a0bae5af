//! Rules of the code that clippy does not have: names are those of the field, and each file has a purpose and belongs to a module.

use crate::modules::Source;
use crate::names::tokens;
use crate::violation::Violation;

/// Words that this code once had for things that the field has names for, and these.
const PRIVATE_WORDS: &[(&str, &str)] = &[
    ("patience", "timeout"),
    ("errand", "job"),
    ("heir", "transfer target"),
    ("ripe", "due"),
    ("nudge", "wake"),
    ("squeeze", "compaction"),
    ("crowd", "load"),
    ("obey", "handle"),
    ("keeper", "task"),
    ("greet", "handshake"),
];

/// Names that only this project understands.
pub fn private_words<'a>(sources: impl Iterator<Item = &'a Source<'a>>) -> Vec<Violation> {
    let mut violations = Vec::new();
    for source in sources {
        let tokens = tokens(&source.code);
        for (token, part) in tokens.iter().flat_map(|token| words(token.text).map(move |part| (token, part))) {
            for (word, known) in PRIVATE_WORDS.iter().filter(|(word, _)| part == *word) {
                let (what, line) = (format!("`{}` speaks of a {word}", token.text), source.line(token.offset));
                violations.push(Violation::new(source.path, line, what, format!("the field says {known}")));
            }
        }
    }
    violations
}

/// The words of a name, in small letters.
fn words(name: &str) -> impl Iterator<Item = String> {
    let mut words = vec![String::new()];
    let mut was_small = false;
    for letter in name.chars() {
        if letter == '_' || letter.is_uppercase() && was_small {
            words.push(String::new());
        }
        was_small = letter.is_lowercase();
        words.last_mut().expect("there is one").extend(letter.to_lowercase().filter(|letter| *letter != '_'));
    }
    words.into_iter()
}

/// Imports with `*` outside tests. CI lints optimised crates only with their tests, where clippy does not look for these.
pub fn glob_imports<'a>(sources: impl Iterator<Item = &'a Source<'a>>) -> Vec<Violation> {
    let mut violations = Vec::new();
    for source in sources {
        let is_allowed = |offset| {
            let mut attributes = source.attributes.iter().filter(|attribute| attribute.reach.contains(&offset));
            attributes.any(|attribute| attribute.text.contains("clippy::enum_glob_use"))
        };
        let globs = source.code.match_indices("::*").map(|(offset, _)| offset);
        for offset in globs.filter(|offset| !source.in_test(*offset) && !is_allowed(*offset)) {
            violations.push(Violation::new(source.path, source.line(offset), "imports with `*`", "name what it uses"));
        }
    }
    violations
}

/// Files that do not say why they exist.
pub fn introductions<'a>(sources: impl Iterator<Item = &'a Source<'a>>) -> Vec<Violation> {
    let remedy = "begin with `//!`: why the module exists, what it owns, what is always true";
    let silent = sources.filter(|source| !source.text.starts_with("//!"));
    silent.map(|source| Violation::new(source.path, 1, "does not say what it is for", remedy)).collect()
}

/// Files that no build reaches.
pub fn dead_files<'a>(sources: impl Iterator<Item = &'a Source<'a>>) -> Vec<Violation> {
    let remedy = "declare it with `mod` where it belongs, or remove it";
    let dead = sources.filter(|source| !source.reached);
    dead.map(|source| Violation::new(source.path, 0, "belongs to no module of its crate", remedy)).collect()
}
