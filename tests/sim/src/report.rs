//! What many seeds came to.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::check::{NOT_LINEARIZABLE, WRONG_BYTES};
use crate::clock::SECOND;
use crate::marks::{ELSEWHERE, INVARIANTS, Marks, ROWS};
use crate::plan::Fault;
use crate::run::Outcome;

/// Why a seed has failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Failure {
    LostOrStale,
    CorruptServed,
    Liveness,
    FalseStatement,
    /// Any other check, or an assertion of the code. No client has seen wrong data.
    Invariant,
}

impl Failure {
    fn of(text: &str) -> Self {
        if text.contains(NOT_LINEARIZABLE) {
            Self::LostOrStale
        } else if text.contains(WRONG_BYTES) {
            Self::CorruptServed
        } else if text.contains("liveness: ") {
            Self::Liveness
        } else if (1..=9).any(|number| text.contains(&format!(": S{number}: "))) {
            Self::FalseStatement
        } else {
            Self::Invariant
        }
    }
}

/// The sums of many seeds.
#[derive(Debug, Default)]
pub struct Report {
    seeds: u64,
    failures: BTreeMap<Failure, u64>,
    events: u64,
    simulated_s: u64,
    answered: u64,
    unanswered: u64,
    medium_errors: u64,
    bad_blocks: u64,
    repaired_blocks: u64,
    copied_bytes: u64,
    lost_groups: u64,
    configs: u64,
    frames: u64,
    registers: u64,
    steps: u64,
    undecided: u64,
    copies: u64,
    lost_sectors: u64,
    torn: u64,
    rotten: u64,
    disk_errors: u64,
    faults: BTreeMap<Fault, u64>,
    marks: Marks,
}

impl Report {
    /// Takes a seed in.
    pub fn add(&mut self, outcome: &Outcome) {
        self.seeds += 1;
        if let Some(failure) = &outcome.failure {
            *self.failures.entry(Failure::of(failure)).or_default() += 1;
        }
        self.events += outcome.events;
        self.simulated_s += outcome.simulated / SECOND;
        self.answered += outcome.answered;
        self.unanswered += outcome.unanswered;
        self.medium_errors += outcome.medium_errors;
        self.bad_blocks += outcome.bad_blocks;
        self.repaired_blocks += outcome.repaired_blocks;
        self.copied_bytes += outcome.copied_bytes;
        self.lost_groups += outcome.lost_groups;
        self.configs += outcome.configs;
        self.frames += outcome.frames;
        self.registers += outcome.checked.registers;
        self.steps += outcome.checked.steps;
        self.undecided += outcome.checked.undecided;
        self.copies += outcome.copies;
        self.lost_sectors += outcome.damage.lost_sectors;
        self.torn += outcome.damage.torn;
        self.rotten += outcome.damage.rotten + outcome.damage.misdirected;
        self.disk_errors += outcome.damage.read_errors + outcome.damage.write_errors;
        outcome.faults.iter().for_each(|(fault, count)| *self.faults.entry(*fault).or_default() += count);
        self.marks.add(&outcome.marks);
    }

    /// How many seeds.
    pub fn seeds(&self) -> u64 {
        self.seeds
    }

    /// True if anything was tested at all.
    pub fn is_worth_something(&self) -> bool {
        self.seeds > 0 && self.answered > 0 && self.faults.values().sum::<u64>() > 0
    }

    /// For people; the last line names the rate.
    pub fn print(&self, took: Duration) {
        let faults: Vec<String> = self.faults.iter().map(|(fault, count)| format!("{fault:?} {count}")).collect();
        println!("faults: {}", faults.join(", "));
        println!("rows of the failure matrix and invariants, and how often each was hit:");
        for (row, what) in ROWS.iter().chain(&INVARIANTS) {
            println!("  {row:<4} {:>9}  {what}", self.marks.count(row));
        }
        for (row, why) in ELSEWHERE.into_iter().filter(|(row, _)| self.marks.count(row) == 0) {
            println!("  {row:<4} elsewhere: {why}");
        }
        let missing = self.marks.missing();
        let missing = if missing.is_empty() { "none".to_owned() } else { missing.join(" ") };
        println!("  rows and invariants that were not reached: {missing}");
        for other in [
            "shrunk",
            "grown",
            "appointed",
            "handed over",
            "moved in vain",
            "dark",
            "stale",
            "merged",
            "merged locally",
        ] {
            println!("  {other:<13} {:>4}", self.marks.count(other));
        }
        println!("{} seeds with passing disk errors", self.marks.count("passing errors"));
        println!(
            "{} seeds had a rescue: {} after all data servers were restarted, {} without any manager, {} with doubts",
            self.marks.count("F34"),
            self.marks.count("rescue after restart"),
            self.marks.count("all managers lost"),
            self.marks.count("rescue with doubts")
        );
        println!(
            "{} requests answered, {} unanswered, {} registers with {} steps checked ({} undecided), {} copies of chunks compared",
            self.answered, self.unanswered, self.registers, self.steps, self.undecided, self.copies
        );
        println!(
            "{} sectors lost in power cuts, {} pages torn, {} disk errors, {} pages damaged, {} reads without a good copy, {} groups lost with a failed device",
            self.lost_sectors, self.torn, self.disk_errors, self.rotten, self.medium_errors, self.lost_groups
        );
        println!(
            "{} configurations looked at, {} frames delivered, {} KiB copied to learners",
            self.configs,
            self.frames,
            self.copied_bytes >> 10
        );
        println!("{}", self.last_line(took));
    }

    fn last_line(&self, took: Duration) -> String {
        let seconds = took.as_secs_f64().max(0.001);
        let rate = (self.seeds as f64 / seconds * 3600.0) as u64;
        // No failure in n seeds bounds the chance of one at 3/n (95 %).
        let bound = if self.failures.is_empty() { format!("bound 3/{}", self.seeds) } else { "no bound".to_owned() };
        let failed = |failure| self.failures.get(&failure).copied().unwrap_or(0);
        let faults: u64 = self.faults.values().sum();
        format!(
            "{} seeds, {} simulated hours, {} operations checked, {faults} faults of {} kinds, {} black-outs, acknowledged \
             lost or stale {}, corrupt injected/detected/repaired/served {}/{}/{}/{}, liveness failures {}, \
             false statements {}, other broken invariants {}, {bound}, {} events/s, {rate} seeds/h",
            self.seeds,
            self.simulated_s / 3600,
            self.steps,
            self.faults.len(),
            self.faults.get(&Fault::PowerAll).copied().unwrap_or(0),
            failed(Failure::LostOrStale),
            self.rotten,
            self.bad_blocks,
            self.repaired_blocks,
            failed(Failure::CorruptServed),
            failed(Failure::Liveness),
            failed(Failure::FalseStatement),
            failed(Failure::Invariant),
            (self.events as f64 / seconds) as u64,
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn last_line(failures: &[&str]) -> String {
        let mut report = Report::default();
        for text in failures {
            report.add(&Outcome { failure: Some(format!("at 1.000: {text}")), ..Outcome::default() });
        }
        report.last_line(Duration::from_secs(1))
    }

    #[test]
    fn a_broken_invariant_is_not_counted_as_lost_or_wrong_data() {
        let line = last_line(&["I1: epochs and terms grow"]);
        let counts = "stale 0, corrupt injected/detected/repaired/served 0/0/0/0, liveness failures 0, \
                      false statements 0, other broken invariants 1, no bound";
        assert!(line.contains(counts), "{line}");
    }

    #[test]
    fn each_failure_is_counted_once_under_its_own_name() {
        let line = last_line(&[NOT_LINEARIZABLE, NOT_LINEARIZABLE, WRONG_BYTES, "liveness: no answer", "S2: no alert"]);
        let counts = "stale 2, corrupt injected/detected/repaired/served 0/0/0/1, liveness failures 1, \
                      false statements 1, other broken invariants 0, no bound";
        assert!(line.contains(counts), "{line}");
    }
}
