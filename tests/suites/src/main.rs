//! Answers the questions of `tests/run` and `tests/changed` about `table.txt`.

use std::process::{Command, ExitCode};

use suites::choice::{FIXED_COST_MAX, choose};
use suites::table::{Entry, Kind, Table, with_costs};
use suites::times::Times;

/// Paths are relative to it, also those in arguments.
const ROOT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../..");
const TABLE: &str = "tests/suites/table.txt";
/// CI is not told where a submission begins, so the commits of this time before the newest one count as its changes.
const RECENT_SECONDS: usize = 12 * 3600;

const USAGE: &str = "usage: suites COMMAND

  list                    prints each entry: `fixed` or `pool`, its name, its part and its tests
  choose                  prints the names of the suites that CI runs for the newest commit
  parts                   prints the parts that are sensitive to the paths on standard input
  summary TIMES           sums up a file of times, such as target/test-times
  compare TIMES           does the same, beside the recorded costs
  record TIMES [NAME...]  writes the measured costs into the table: those of these entries, or of all that ran.
                          The build and the downloads count only after a build from nothing";

fn main() -> ExitCode {
    let arguments = Vec::from_iter(std::env::args().skip(1));
    match answer(&Vec::from_iter(arguments.iter().map(String::as_str))) {
        Ok(lines) => {
            lines.iter().for_each(|line| println!("{line}"));
            ExitCode::SUCCESS
        }
        Err(error) => {
            eprintln!("suites: {error}");
            ExitCode::FAILURE
        }
    }
}

fn answer(arguments: &[&str]) -> Result<Vec<String>, String> {
    std::env::set_current_dir(ROOT).map_err(|error| format!("cannot enter {ROOT}: {error}"))?;
    let text = read(TABLE)?;
    let table = Table::parse(&text).map_err(|error| format!("{TABLE}: {error}"))?;
    let times = |path| Times::parse(&table, &read(path)?).map_err(|error| format!("{path}: {error}"));
    Ok(match *arguments {
        ["list"] => table.entries().iter().map(describe).collect(),
        ["--help" | "-h"] => vec![USAGE.to_owned()],
        ["choose"] if table.fixed_cost() > FIXED_COST_MAX => {
            let cost = table.fixed_cost();
            return Err(format!("the fixed part costs {cost} s, more than {FIXED_COST_MAX} s: move tests to the pool"));
        }
        ["choose"] => {
            let (turn, changed_files) = history()?;
            let chosen = choose(&table, turn, &Vec::from_iter(changed_files.lines()));
            chosen.iter().map(|suite| suite.name.clone()).collect()
        }
        ["parts"] => {
            let paths = std::io::read_to_string(std::io::stdin()).map_err(|error| error.to_string())?;
            let is_sensitive = |entry: &&Entry| paths.lines().any(|path| entry.has_input(path));
            table.entries().iter().filter(is_sensitive).map(|entry| entry.part.clone()).collect()
        }
        ["summary", path] => times(path)?.summary(None),
        ["compare", path] => times(path)?.summary(Some(&table)),
        ["record", path, ref names @ ..] => {
            let mut costs = times(path)?.costs();
            costs.retain(|name, _| table.entry(name).is_some() && (names.is_empty() || names.contains(&name.as_str())));
            if costs.is_empty() || costs.len() < names.len() {
                let measured = Vec::from_iter(costs.into_keys());
                return Err(format!("nothing was written: of what was asked for, {path} has only {measured:?}"));
            }
            std::fs::write(TABLE, with_costs(&text, &costs))
                .map_err(|error| format!("cannot write {TABLE}: {error}"))?;
            costs.iter().map(|(name, cost)| format!("{name} now costs {cost}")).collect()
        }
        _ => return Err(USAGE.to_owned()),
    })
}

fn describe(entry: &Entry) -> String {
    let kind = if entry.kind == Kind::Fixed { "fixed" } else { "pool" };
    format!("{kind} {} {} {}", entry.name, entry.part, entry.tests.join(" "))
}

fn read(path: &str) -> Result<String, String> {
    std::fs::read_to_string(path).map_err(|error| format!("cannot read {path}: {error}"))
}

/// The turn of the newest commit, and the files that have changed lately, one in each line.
fn history() -> Result<(usize, String), String> {
    let number = |arguments: &[&str]| git(arguments)?.parse::<usize>().map_err(|error| error.to_string());
    let time = number(&["log", "-1", "--format=%ct"])?;
    // A shallow clone always has the same number of commits, and would always get the same turn.
    let is_shallow = git(&["rev-parse", "--is-shallow-repository"])? == "true";
    let turn = if is_shallow { time } else { number(&["rev-list", "--count", "HEAD"])? };
    let since = format!("--max-age={}", time.saturating_sub(RECENT_SECONDS));
    Ok((turn, git(&["log", &since, "--name-only", "--no-renames", "--format="])?))
}

fn git(arguments: &[&str]) -> Result<String, String> {
    let output = Command::new("git")
        .args(["-c", "core.quotePath=false"])
        .args(arguments)
        .output()
        .map_err(|error| format!("cannot run git: {error}"))?;
    if !output.status.success() {
        let reason = String::from_utf8_lossy(&output.stderr);
        return Err(format!("the choice of suites needs the history of a git checkout: {}", reason.trim()));
    }
    Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned())
}
