//! The floors of `sds/store`: no import runs upwards or to a neighbour, and few files have methods of `Store`.

use crate::modules::Source;
use crate::names::names;
use crate::violation::Violation;

const ROOT: &str = "sds/store/src/";
/// From the bottom. All other modules are formats and plain values, and lie below these.
const FLOORS: [&[&str]; 5] = [&["table", "space", "log"], &["state"], &["tasks", "fast_read"], &["store"], &["open"]];
const STORE_FILES_MAX: usize = 4;

/// The floor of a module, and its room there. Each owner and each task is a room, and all formats are one.
fn room<'a>(path: &[&'a str]) -> (Option<usize>, Option<&'a str>) {
    let floor = FLOORS.iter().position(|floor| path.first().is_some_and(|first| floor.contains(first)));
    let room = match path {
        ["tasks", task, ..] => Some(*task),
        [first, ..] => floor.map(|_| *first),
        [] => None,
    };
    (floor, room)
}

/// Paths that lead upwards or to a neighbour, and files with `impl Store` beyond the limit.
pub fn imports<'a>(sources: impl Iterator<Item = &'a Source<'a>>) -> Vec<Violation> {
    let mut violations = Vec::new();
    let mut store_files = 0;
    for source in sources.filter(|source| !source.test_only) {
        let Some(file) = source.path.strip_prefix(ROOT).filter(|file| *file != "lib.rs") else { continue };
        let module = Vec::from_iter(file.trim_end_matches(".rs").trim_end_matches("/mod").split('/'));
        let own = room(&module);
        for name in names(&source.code).into_iter().filter(|name| !source.in_test(name.offset)) {
            let segments = Vec::from_iter(name.segments.iter().map(String::as_str));
            let ups = segments.iter().take_while(|segment| **segment == "super").count();
            let path = match segments[..] {
                ["crate", ref rest @ ..] => rest.to_vec(),
                _ if ups > 0 => [&module[..module.len().saturating_sub(ups)], &segments[ups..]].concat(),
                _ => continue,
            };
            let named = room(&path);
            if named.0 >= own.0 && named != own {
                let what = format!("`{}` names `{}`, which is not below it", module.join("::"), name.path());
                let remedy = "move the item down, or note the work as `Due` for the store to hand on";
                violations.push(Violation::new(source.path, source.line(name.offset), what, remedy));
            }
        }
        if let Some(offset) = source.code.find("impl Store {") {
            store_files += 1;
            if store_files > STORE_FILES_MAX {
                let what = format!("more than {STORE_FILES_MAX} files have `impl Store`");
                violations.push(Violation::new(source.path, source.line(offset), what, "make it a task of its own"));
            }
        }
    }
    violations
}
