//! The times that a run has measured, summed up by the entries of the table.
//!
//! Each line has seconds on the clock, in user mode and in the kernel. Then follows the name of a step, or a test's
//! package, program and name. `tests/run`, `tests/isolate` and `tests/rustc` write them.

use std::collections::BTreeMap;

use crate::table::{Costs, Table};

/// The compiler's time for other people's crates. It is a part of `build`, and shows the speed of the machine.
const LIBRARIES: &str = "libraries";
/// That time on the machine of `docs/internals/testing.md`, in CPU seconds.
const LIBRARIES_COST: f64 = 536.0;
/// A build from nothing compiles more libraries than this.
const FRESH_LIBRARIES_MIN: u64 = 350;
/// These steps take less time after an earlier run.
const CACHED_STEPS: [&str; 2] = ["build", "downloads"];
/// A cost is reported if it is this much above its record, and by more than [`NOISE`] seconds.
const TOLERANCE: f64 = 1.15;
const NOISE: f64 = 10.0;
const SLOWEST_SHOWN: usize = 10;

/// Runs, and what they took together.
#[derive(Clone, Copy, Debug, Default)]
struct Sum {
    runs: u64,
    wall: f64,
    cpu: f64,
}

/// What a run has measured.
#[derive(Debug, Default)]
pub struct Times {
    sums: BTreeMap<String, Sum>,
    libraries: Sum,
    /// Seconds on the clock, CPU seconds, and the program with the test's name.
    tests: Vec<(f64, f64, String)>,
}

/// The suite or the part that a test counts for.
fn owner<'a>(table: &'a Table, package: &'a str, program: &'a str, test: &str) -> &'a str {
    let function = test.rsplit_once("::").map_or(test, |(_, function)| function);
    let suite = table.pool().find(|suite| suite.tests.iter().any(|name| name == program || name == function));
    match (suite, package, program) {
        (Some(suite), ..) => &suite.name,
        (_, "cluster" | "sim", _) => package,
        (_, _, "more_seeds") => "sim",
        (_, _, "crash") => "store",
        (_, "harness", _) if !matches!(program, "harness" | "selection") => program,
        _ => "unit",
    }
}

impl Times {
    pub fn parse(table: &Table, text: &str) -> Result<Self, String> {
        let mut times = Self::default();
        for (index, line) in text.lines().enumerate() {
            times
                .take_line(table, line)
                .ok_or_else(|| format!("line {} does not begin with three times", index + 1))?;
        }
        times.tests.sort_by(|one, other| other.0.total_cmp(&one.0));
        Ok(times)
    }

    fn take_line(&mut self, table: &Table, line: &str) -> Option<()> {
        let mut words = line.split_whitespace();
        let mut seconds = || words.next()?.parse::<f64>().ok().filter(|time| (0.0..f64::MAX).contains(time));
        let (wall, cpu) = (seconds()?, seconds()? + seconds()?);
        let sum = match (words.next()?, words.next()) {
            (LIBRARIES, None) => &mut self.libraries,
            (step, None) => self.sums.entry(step.to_owned()).or_default(),
            (package, Some(file)) => {
                let program = file.rsplit_once('-').map_or(file, |(program, _hash)| program);
                let test = words.next().unwrap_or_default();
                self.tests.push((wall, cpu, format!("{program} {test}")));
                self.sums.entry(owner(table, package, program, test).to_owned()).or_default()
            }
        };
        *sum = Sum { runs: sum.runs + 1, wall: sum.wall + wall, cpu: sum.cpu + cpu };
        Some(())
    }

    /// Turns this machine's seconds into those of the table. Only a build from nothing shows it.
    fn scale(&self) -> Option<f64> {
        (self.libraries.runs > FRESH_LIBRARIES_MIN).then(|| LIBRARIES_COST / self.libraries.cpu)
    }

    /// The costs of all that ran, for the table. Without a build from nothing, they are this machine's seconds.
    pub fn costs(&self) -> Costs {
        let scale = self.scale();
        let is_whole = |name: &str| scale.is_some() || !CACHED_STEPS.contains(&name);
        let sums = self.sums.iter().filter(|(name, _)| is_whole(name));
        sums.map(|(name, sum)| (name.clone(), (sum.cpu * scale.unwrap_or(1.0)).ceil() as u64)).collect()
    }

    /// The lines of the summary. With a table, each entry's cost stands beside its record.
    pub fn summary(&self, records: Option<&Table>) -> Vec<String> {
        let row = |name: &str, sum: &Sum| format!("{name:<24} {:>6} {:>8.0} {:>8.0}", sum.runs, sum.wall, sum.cpu);
        let heading = format!("{:<24} {:>6} {:>8} {:>8}", "part", "runs", "wall s", "CPU s");
        let mut lines = vec![heading + if records.is_some() { "   scaled recorded" } else { "" }];
        let mut sums = Vec::from_iter(&self.sums);
        sums.sort_by(|one, other| other.1.cpu.total_cmp(&one.1.cpu));
        let scale = self.scale().unwrap_or(1.0);
        let (mut total, mut recorded_total) = (0.0, 0);
        for (name, sum) in sums {
            let recorded = records.and_then(|table| table.entry(name)).map(|entry| entry.cost);
            total += sum.cpu;
            recorded_total += recorded.unwrap_or(0);
            lines.push(row(name, sum) + &recorded.map(|cost| beside(sum.cpu * scale, cost)).unwrap_or_default());
        }
        let comparison = records.map(|_| beside(total * scale, recorded_total)).unwrap_or_default();
        lines.push(format!("{:<40} {total:>8.0}{comparison}", "total"));
        lines.extend(records.map(|_| self.explain_scale()));
        lines.push("\nThe slowest:".to_owned());
        let slowest = self.tests.iter().take(SLOWEST_SHOWN);
        lines.extend(slowest.map(|(wall, cpu, name)| format!("{wall:>5.0} s, {cpu:>4.0} CPU s  {name}")));
        lines
    }

    fn explain_scale(&self) -> String {
        match self.scale() {
            Some(scale) => format!(
                "The libraries took {:.0} CPU s to compile, and {LIBRARIES_COST} on the machine of the records. The scale is {scale:.2}.",
                self.libraries.cpu
            ),
            None => "The costs are not scaled: only a build from nothing shows the speed of this machine.".to_owned(),
        }
    }
}

/// A cost beside its record.
fn beside(cost: f64, recorded: u64) -> String {
    let is_above = cost > (recorded as f64 * TOLERANCE).max(recorded as f64 + NOISE);
    format!(" {cost:>8.0} {recorded:>8}{}", if is_above { "  warning: above its record" } else { "" })
}

#[cfg(test)]
mod tests {
    use super::*;

    const TABLE: &str = "fixed build\n cost 100\nfixed cluster\n cost 100\npool slow\n cost 100\n part cluster\n tests moves a_long_test\n";
    const TIMES: &str = "9 40 10 build\n\
                         9 1 1 cluster moves-01ab any_test\n\
                         9 2 2 cluster jobs-01ab a_long_test\n\
                         9 60 4 cluster jobs-01ab a_long_test_of_another_thing\n\
                         9 8 0 harness docker-01ab stories\n\
                         9 16 0 mdm-core mdm_core-01ab tests::one\n";

    fn times(text: &str) -> Times {
        Times::parse(&Table::parse(TABLE).unwrap(), text).unwrap()
    }

    /// On a machine that is twice as fast.
    fn fresh_times() -> Times {
        times(&format!("{TIMES}{}", format!("1 {} 0 libraries\n", LIBRARIES_COST / 1024.0).repeat(512)))
    }

    #[test]
    fn a_test_counts_for_its_suite_or_else_for_its_part() {
        let expected = [("cluster", 64), ("docker", 8), ("slow", 6), ("unit", 16)];
        assert_eq!(times(TIMES).costs(), expected.map(|(name, cost)| (name.to_owned(), cost)).into());
    }

    #[test]
    fn only_a_build_from_nothing_scales_the_costs_and_records_the_build() {
        let costs = fresh_times().costs();
        assert_eq!((costs["build"], costs["cluster"]), (100, 128));
    }

    #[test]
    fn only_a_cost_well_above_its_record_gets_a_warning() {
        let lines = fresh_times().summary(Some(&Table::parse(TABLE).unwrap()));
        let warned = Vec::from_iter(lines.iter().filter(|line| line.contains("warning")));
        assert!(matches!(warned[..], [line] if line.starts_with("cluster")), "{lines:#?}");
    }
}
