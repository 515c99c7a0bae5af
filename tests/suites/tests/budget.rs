//! The table of this tree fits the budget of CI, and names only what exists. No test here reads a clock.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use suites::choice::{BUDGET, FIXED_COST_MAX, choose};
use suites::table::{Kind, Table};

fn table() -> Table {
    Table::parse(include_str!("../table.txt")).expect("the table is well formed")
}

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../..")
}

/// No changes, a change of each single input, and changes of all inputs.
fn changes(table: &Table) -> Vec<Vec<&str>> {
    let inputs = table.pool().flat_map(|suite| &suite.inputs).map(|input| input.trim_start_matches('*'));
    let inputs = Vec::from_iter(inputs);
    inputs.iter().map(|input| vec![*input]).chain([Vec::new(), inputs.clone()]).collect()
}

#[test]
fn the_fixed_part_leaves_room_for_the_pool() {
    let cost = table().fixed_cost();
    assert!(
        cost <= FIXED_COST_MAX,
        "the fixed part costs {cost} s: move tests to the pool, see docs/internals/testing.md"
    );
}

#[test]
fn every_run_fits_the_budget_and_tests_a_kernel() {
    let table = table();
    for changed in changes(&table) {
        for turn in 0..2 * table.pool().count() {
            let chosen = choose(&table, turn, &changed);
            assert!(table.fixed_cost() + chosen.iter().map(|suite| suite.cost).sum::<u64>() <= BUDGET);
            assert!(chosen.iter().any(|suite| suite.kind == Kind::Kernel), "turn {turn} has no kernel");
        }
    }
}

#[test]
fn every_suite_gets_its_turn_whatever_has_changed() {
    let table = table();
    let count = table.pool().count();
    for changed in changes(&table) {
        // With two kernels, it matters whether a round begins at an even turn.
        for first in [0, count] {
            let runs = (first..first + count).flat_map(|turn| choose(&table, turn, &changed));
            let names = BTreeSet::from_iter(runs.map(|suite| &suite.name));
            let missed = Vec::from_iter(table.pool().map(|suite| &suite.name).filter(|name| !names.contains(name)));
            assert!(missed.is_empty(), "these suites are too large for the pool, split them: {missed:?}");
        }
    }
}

#[test]
fn every_input_exists() {
    for input in table().entries().iter().flat_map(|entry| &entry.inputs) {
        assert!(input.starts_with('*') || root().join(input).exists(), "there is no {input}");
    }
}

#[test]
fn every_suite_belongs_to_a_part_or_a_crate() {
    let table = table();
    for part in table.pool().map(|suite| &suite.part) {
        let has_folder = [root().join("tests").join(part), root().join(part)].iter().any(|folder| folder.is_dir());
        assert!(has_folder || table.entry(part).is_some(), "there is no part '{part}'");
    }
}

/// The integration tests of the tree.
#[derive(Default)]
struct Tests {
    programs: Vec<String>,
    /// Those in the main files of the programs.
    functions: Vec<String>,
}

impl Tests {
    fn find(&mut self, folder: &Path) {
        for entry in folder.read_dir().expect("the tree can be read") {
            let path = entry.expect("the tree can be read").path();
            let name = path.file_stem().unwrap_or_default().to_string_lossy().into_owned();
            let source = if path.is_dir() { path.join("main.rs") } else { path.clone() };
            let is_rust = |file: &Path| file.extension().is_some_and(|ending| ending == "rs") && file.exists();
            if is_rust(&path) {
                let text = std::fs::read_to_string(&path).expect("a test can be read");
                let function = |line: &str| Some(line.trim_start().strip_prefix("fn ")?.split_once('(')?.0.to_owned());
                self.functions.extend(text.lines().filter_map(function));
            } else if path.is_dir() && name != "target" && !name.starts_with('.') {
                self.find(&path);
            }
            if folder.ends_with("tests") && is_rust(&source) {
                self.programs.push(name);
            }
        }
    }
}

/// A run leaves out every test whose name contains that of a suite's test, so that name must be unique.
#[test]
fn a_suite_names_either_programs_or_single_tests_that_exist() {
    let mut tests = Tests::default();
    tests.find(&root());
    let is_program = |name: &String| tests.programs.contains(name);
    let is_one_test = |name: &String| tests.functions.iter().filter(|found| found.contains(name)).eq([name]);
    for suite in table().pool() {
        assert!(suite.tests.iter().all(is_program) || suite.tests.iter().all(is_one_test), "{suite:?}");
    }
}
