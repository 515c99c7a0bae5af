//! The floors of the crates whose state has owners: no import runs upwards or to a neighbour, and few files have methods of the main type.

use crate::modules::Source;
use crate::names::names;
use crate::violation::Violation;

/// The layout of one crate.
pub struct Floors {
    root: &'static str,
    /// From the bottom. All other modules are formats and plain values, and lie below these.
    floors: &'static [&'static [&'static str]],
    /// The type that takes events, and how many files may have methods of it.
    main_type: &'static str,
    files_max: usize,
}

/// The floors of `sds/store`.
pub const STORE: Floors = Floors {
    root: "sds/store/src/",
    floors: &[&["table", "space", "log"], &["state"], &["tasks", "fast_read"], &["store"], &["open"]],
    main_type: "Store",
    files_max: 4,
};

/// The floors of `sds/node`.
pub const DATA_SERVER: Floors = Floors {
    root: "sds/node/src/",
    floors: &[
        &["process"],
        &["devices", "groups", "peers", "clients", "volumes"],
        &["state"],
        &["tasks"],
        &["reports"],
        &["node"],
    ],
    main_type: "Node",
    files_max: 8,
};

impl Floors {
    /// The floor of a module, and its room there. Each owner and each task is a room, and all formats are one.
    fn room<'a>(&self, path: &[&'a str]) -> (Option<usize>, Option<&'a str>) {
        let floor = self.floors.iter().position(|floor| path.first().is_some_and(|first| floor.contains(first)));
        let room = match path {
            ["tasks", task, ..] => Some(*task),
            [first, ..] => floor.map(|_| *first),
            [] => None,
        };
        (floor, room)
    }
}

/// Paths that lead upwards or to a neighbour, and files with methods of the main type beyond the limit.
pub fn imports<'a>(of: &Floors, sources: impl Iterator<Item = &'a Source<'a>>) -> Vec<Violation> {
    let mut violations = Vec::new();
    let (methods, mut files) = (format!("impl {} {{", of.main_type), 0);
    for source in sources.filter(|source| !source.test_only) {
        let Some(file) = source.path.strip_prefix(of.root).filter(|file| *file != "lib.rs") else { continue };
        let module = Vec::from_iter(file.trim_end_matches(".rs").trim_end_matches("/mod").split('/'));
        let own = of.room(&module);
        for name in names(&source.code).into_iter().filter(|name| !source.in_test(name.offset)) {
            let segments = Vec::from_iter(name.segments.iter().map(String::as_str));
            let ups = segments.iter().take_while(|segment| **segment == "super").count();
            let path = match segments[..] {
                ["crate", ref rest @ ..] => rest.to_vec(),
                _ if ups > 0 => [&module[..module.len().saturating_sub(ups)], &segments[ups..]].concat(),
                _ => continue,
            };
            let named = of.room(&path);
            if named.0 >= own.0 && named != own {
                let what = format!("`{}` names `{}`, which is not below it", module.join("::"), name.path());
                let remedy = "move the item down, or return the work for the top floor to hand on";
                violations.push(Violation::new(source.path, source.line(name.offset), what, remedy));
            }
        }
        if let Some(offset) = source.code.find(&methods) {
            files += 1;
            if files > of.files_max {
                let what = format!("more than {} files have `impl {}`", of.files_max, of.main_type);
                violations.push(Violation::new(source.path, source.line(offset), what, "make it a task of its own"));
            }
        }
    }
    violations
}
