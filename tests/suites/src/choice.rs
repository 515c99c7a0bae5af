//! Which suites of the pool a commit gets. The same commit always gets the same ones.

use crate::table::{Entry, Kind, Table};

/// The CPU seconds of a run. They take 55 minutes on two slow cores, with a small reserve.
pub const BUDGET: u64 = 6100;
/// The fixed part may take so much of the budget.
pub const FIXED_COST_MAX: u64 = 5300;

/// Takes each suite that still fits the budget, in this order:
///
/// 1. one suite with a kernel's nbd, which nothing else tests;
/// 2. the suite whose turn it is, so that changes can never keep a suite out for good;
/// 3. the suites with a changed input, the cheapest first;
/// 4. the others, in the order of their next turns.
pub fn choose<'a>(table: &'a Table, turn: usize, changed_files: &[&str]) -> Vec<&'a Entry> {
    let ring = rotated(table.pool().collect(), turn);
    let kernels = rotated(table.pool().filter(|suite| suite.kind == Kind::Kernel).collect(), turn);
    let has_changed = |suite: &&Entry| changed_files.iter().any(|path| suite.has_input(path));
    let mut changed = Vec::from_iter(ring.iter().copied().filter(has_changed));
    changed.sort_by_key(|suite| suite.cost);

    let mut left = BUDGET.saturating_sub(table.fixed_cost());
    let mut chosen = Vec::new();
    for suite in kernels.first().into_iter().chain(ring.first()).chain(&changed).chain(&ring) {
        if suite.cost <= left && !chosen.contains(suite) {
            left -= suite.cost;
            chosen.push(*suite);
        }
    }
    chosen
}

/// The suites in a ring, from the one whose turn it is.
fn rotated(mut suites: Vec<&Entry>, turn: usize) -> Vec<&Entry> {
    let first = turn.checked_rem(suites.len()).unwrap_or(0);
    suites.rotate_left(first);
    suites
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Its pool has room for 800 s.
    fn table() -> Table {
        let suite =
            |(kind, name, cost)| format!("{kind} {name}\n cost {cost}\n part unit\n tests {name}\n inputs {name}/\n");
        let suites = [("kernel", "old", 300), ("kernel", "new", 300), ("pool", "a", 300), ("pool", "b", 200)];
        let suites = suites.into_iter().chain([("pool", "c", 150), ("pool", "d", 50)]).map(suite);
        Table::parse(&format!("fixed build\n cost {FIXED_COST_MAX}\n{}", String::from_iter(suites))).unwrap()
    }

    fn names(turn: usize, changed_files: &[&str]) -> Vec<String> {
        choose(&table(), turn, changed_files).iter().map(|suite| suite.name.clone()).collect()
    }

    #[test]
    fn without_changes_the_ring_fills_the_budget_after_a_kernel() {
        assert_eq!(names(0, &[]), ["old", "new", "b"]);
        assert_eq!(names(2, &[]), ["old", "a", "b"]);
        assert_eq!(names(3, &[]), ["new", "b", "c", "d"]);
    }

    #[test]
    fn changed_suites_come_before_the_rest_of_the_ring_and_the_cheapest_first() {
        assert_eq!(names(2, &["b/file", "c/file", "d/file"]), ["old", "a", "d", "c"]);
    }
}
