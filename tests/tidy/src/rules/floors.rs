//! The floors of `mdm/core`: every file is on one, and no import runs upwards. Tests may use all floors.

use crate::modules::Source;
use crate::names::names;
use crate::violation::Violation;

const ROOT: &str = "mdm/core/src/";
/// From the bottom.
const FLOORS: [&str; 4] = ["replicated", "observed", "planning", "answers"];

/// The floor of a name at the crate's root. Modules that the root exports again have none, because they hide theirs.
fn floor_of(name: &str) -> Option<usize> {
    match name {
        "State" | "Command" | "LeaderCommand" | "LogEntry" | "apply" => Some(0),
        "Observed" => Some(1),
        _ => FLOORS.iter().position(|floor| *floor == name),
    }
}

/// Files beside the floors, and paths that lead upwards.
pub fn imports<'a>(sources: impl Iterator<Item = &'a Source<'a>>) -> Vec<Violation> {
    let mut violations = Vec::new();
    for source in sources.filter(|source| !source.test_only) {
        let Some(file) = source.path.strip_prefix(ROOT).filter(|file| *file != "lib.rs") else { continue };
        let Some(own) = FLOORS.iter().position(|floor| file.split('/').next() == Some(floor)) else {
            violations.push(Violation::new(source.path, 1, "it is on no floor".to_owned(), "move it to one"));
            continue;
        };
        let depth = file.trim_end_matches("/mod.rs").split('/').count();
        for name in names(&source.code).into_iter().filter(|name| !source.in_test(name.offset)) {
            let reaches_root = name.segments.iter().take_while(|segment| *segment == "super").count() == depth;
            let first = match &name.segments[..] {
                [root, first, ..] if root == "crate" => Some(first),
                segments => segments.get(depth).filter(|_| reaches_root),
            };
            if first.is_some_and(|first| floor_of(first).is_none_or(|floor| floor > own)) {
                let what = format!("the floor `{}` names `{}`", FLOORS[own], name.path());
                let remedy = "name the item by its floor, and move it down if that is a higher one";
                violations.push(Violation::new(source.path, source.line(name.offset), what, remedy));
            }
        }
    }
    violations
}
