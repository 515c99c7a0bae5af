//! The file `table.txt`: the parts that CI always runs, the pool of slow suites, and their costs.

use std::collections::BTreeMap;

/// Costs in CPU seconds, by the names of entries.
pub type Costs = BTreeMap<String, u64>;

/// When CI runs an entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// Always.
    Fixed,
    /// In the pool. One suite of this kind is in every run.
    Kernel,
    /// In the pool.
    Pool,
}

/// A step of the run, a part of the tests, or a suite.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    pub name: String,
    pub kind: Kind,
    /// CPU seconds on the machine of `docs/internals/testing.md`.
    pub cost: u64,
    /// The part or crate that has its tests, as `tests/run` names it.
    pub part: String,
    /// The test programs of a suite, or the names of its tests.
    pub tests: Vec<String>,
    /// Beginnings of the paths that it is sensitive to. After a `*`, the text may stand anywhere in the path.
    pub inputs: Vec<String>,
}

impl Entry {
    /// True if a change of this file calls for the entry. The tests of a crate count only where an input names them.
    pub fn has_input(&self, path: &str) -> bool {
        self.inputs.iter().any(|input| {
            let matches = input.strip_prefix('*').map_or(path.starts_with(input), |inner| path.contains(inner));
            matches && (input.contains("/tests/") || !path.contains("/tests/"))
        })
    }

    /// Takes one of its indented lines.
    fn set(&mut self, key: &str, values: &[&str]) -> Result<(), String> {
        let words = values.iter().map(|word| (*word).to_owned());
        match (key, values) {
            ("cost", _) if self.cost != 0 => return Err(format!("'{}' has a cost already", self.name)),
            ("cost", [cost]) => self.cost = cost.parse().map_err(|_| format!("'{cost}' is not a whole number"))?,
            ("part", [part]) => (*part).clone_into(&mut self.part),
            ("tests", _) => self.tests.extend(words),
            ("inputs", _) => self.inputs.extend(words),
            _ => return Err("expected `cost NUMBER`, `part NAME`, `tests NAME...` or `inputs PATH...`".to_owned()),
        }
        Ok(())
    }
}

/// All entries, in the order of the file.
#[derive(Clone, Debug)]
pub struct Table {
    entries: Vec<Entry>,
}

impl Table {
    /// Reads the text of the file. An error names the line or the entry.
    pub fn parse(text: &str) -> Result<Self, String> {
        let mut table = Self { entries: Vec::new() };
        for (index, line) in text.trim_start_matches('\u{feff}').lines().enumerate() {
            table.take_line(line).map_err(|error| format!("line {}: {error}", index + 1))?;
        }
        if let Some(entry) = table.entries.iter().find(|entry| entry.cost == 0) {
            return Err(format!("'{}' lacks its cost", entry.name));
        }
        if let Some(suite) = table.pool().find(|suite| suite.tests.is_empty() || suite.part == suite.name) {
            return Err(format!("'{}' lacks its tests, or a part with another name", suite.name));
        }
        Ok(table)
    }

    fn take_line(&mut self, line: &str) -> Result<(), String> {
        let words = Vec::from_iter(line.split_whitespace().take_while(|word| !word.starts_with('#')));
        let (kind, name) = match (&words[..], self.entries.last_mut()) {
            ([], _) => return Ok(()),
            ([key, values @ ..], Some(entry)) if line.starts_with(char::is_whitespace) => {
                return entry.set(key, values);
            }
            (["fixed", name], _) => (Kind::Fixed, (*name).to_owned()),
            (["kernel", name], _) => (Kind::Kernel, (*name).to_owned()),
            (["pool", name], _) => (Kind::Pool, (*name).to_owned()),
            _ => {
                return Err(
                    "expected `fixed NAME`, `kernel NAME`, `pool NAME`, or an indented line below one".to_owned()
                );
            }
        };
        if self.entry(&name).is_some() {
            return Err(format!("'{name}' is there twice"));
        }
        self.entries.push(Entry { part: name.clone(), name, kind, cost: 0, tests: Vec::new(), inputs: Vec::new() });
        Ok(())
    }

    pub fn entries(&self) -> &[Entry] {
        &self.entries
    }

    pub fn entry(&self, name: &str) -> Option<&Entry> {
        self.entries.iter().find(|entry| entry.name == name)
    }

    /// The suites that take turns.
    pub fn pool(&self) -> impl Iterator<Item = &Entry> {
        self.entries.iter().filter(|entry| entry.kind != Kind::Fixed)
    }

    /// What every run costs before it takes any suite.
    pub fn fixed_cost(&self) -> u64 {
        self.entries.iter().filter(|entry| entry.kind == Kind::Fixed).map(|entry| entry.cost).sum()
    }
}

/// The text of the file with other costs. Everything else stays as it is written.
pub fn with_costs(text: &str, costs: &Costs) -> String {
    let mut new_cost = None;
    let rewrite = |line: &str| {
        match line.split_whitespace().collect::<Vec<_>>()[..] {
            ["fixed" | "kernel" | "pool", name, ..] => new_cost = costs.get(name),
            ["cost", ..] if let Some(cost) = new_cost => return format!("    cost {cost}\n"),
            _ => {}
        }
        format!("{line}\n")
    };
    text.lines().map(rewrite).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const TEXT: &str = "# A comment.\nfixed build\n    cost 10\n\npool guest-nvme\n    cost 5\n    part guest\n    \
                        tests one two\n    inputs sdc/sdt/ */udev/\n    inputs sds/store/tests/crash.rs\n";

    #[test]
    fn inputs_are_beginnings_of_paths_and_leave_out_the_tests_of_crates() {
        let table = Table::parse(TEXT).unwrap();
        let suite = table.entry("guest-nvme").unwrap();
        for path in ["sdc/sdt/src/main.rs", "sdc/udev/60-ashlar.rules", "sds/store/tests/crash.rs"] {
            assert!(suite.has_input(path), "{path}");
        }
        for path in ["sdc/src/main.rs", "docs/sdc/sdt/page.md", "sdc/sdt/tests/paths.rs"] {
            assert!(!suite.has_input(path), "{path}");
        }
    }

    #[test]
    fn a_mistake_is_refused_with_its_place() {
        for (text, expected) in [
            ("fixed build\n    cost ten\n", "line 2: 'ten' is not"),
            ("fixed build\n    costs 10\n", "line 2: expected `cost"),
            ("    cost 10\n", "line 1: expected `fixed"),
            ("fixed build\npool build\n", "line 2: 'build' is there twice"),
            ("fixed build\n    cost 1\n    cost 2\n", "line 3: 'build' has a cost already"),
            ("fixed build\n", "'build' lacks"),
            ("pool model\n    cost 10\n    tests eras\n", "'model' lacks"),
            ("pool model\n    cost 10\n", "'model' lacks"),
        ] {
            let error = Table::parse(text).unwrap_err();
            assert!(error.starts_with(expected), "{error}");
        }
    }

    #[test]
    fn recording_changes_only_the_costs_that_were_measured() {
        let costs = Costs::from([("guest-nvme".to_owned(), 7)]);
        assert_eq!(with_costs(TEXT, &costs), TEXT.replace("cost 5", "cost 7"));
    }
}
