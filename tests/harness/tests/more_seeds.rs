//! More seeds of the simulator.

use std::process::Command;

use harness::script::run;
use random::cases;

/// The kinds of runs besides the common one, each with the number of its first seeds that are always the same.
const SCENARIOS: [(&[&str], u64); 5] = [
    (&["--with", "Code"], 40),
    (&["--with", "NvmeHost"], 30),
    (&["--replication"], 40),
    (&["--shares"], 40),
    (&["--jobs"], 40),
];

fn run_seeds(scenario: &[&str], first: &str, count: u64) {
    run("tests/sim/run", &[scenario, &["--seed", first, "--seeds", &count.to_string()]].concat());
}

/// A seed that no other commit has. A developer and CI get the same one. `None` outside a repository.
fn seed_of_commit() -> Option<String> {
    let output = Command::new("git").args(["rev-parse", "--verify", "--quiet", "HEAD^{tree}"]).output().ok()?;
    let hash = String::from_utf8(output.stdout).ok()?;
    Some(u64::from_str_radix(hash.get(..12)?, 16).ok()?.to_string())
}

fn run_fresh_seeds(scenario: &[&str], full_count: u64) {
    run_seeds(scenario, seed_of_commit().as_deref().unwrap_or("random"), cases(full_count));
}

#[test]
fn seeds_from_11_keep_all_promises() {
    run_seeds(&[], "11", cases(190));
}

#[test]
fn the_first_seeds_of_each_scenario_keep_all_promises() {
    SCENARIOS.into_iter().for_each(|(scenario, count)| run_seeds(scenario, "1", cases(count)));
}

#[test]
fn fresh_seeds_keep_all_promises() {
    run_fresh_seeds(&[], 160);
}

#[test]
fn nvme_hosts_keep_all_promises_through_failovers() {
    run_fresh_seeds(&["--with", "NvmeHost"], 20);
}

#[test]
#[ignore = "long: a quarter of an hour"]
fn nvme_hosts_keep_all_promises_in_2000_seeds() {
    run_seeds(&["--with", "NvmeHost"], "random", 2000);
}

#[test]
#[ignore = "long: half an hour"]
fn coded_pools_keep_all_promises_in_5000_seeds() {
    run_seeds(&["--with", "Code"], "random", 5000);
}

#[test]
fn two_sites_keep_all_promises_whatever_fails_or_is_ordered() {
    run_fresh_seeds(&["--replication"], 20);
}

#[test]
#[ignore = "long: a quarter of an hour"]
fn two_sites_keep_all_promises_in_2000_seeds() {
    run_seeds(&["--replication"], "random", 2000);
}

#[test]
fn a_share_has_one_owner_and_loses_no_synced_write() {
    run_fresh_seeds(&["--shares"], 30);
}

#[test]
#[ignore = "long: some minutes"]
fn shares_keep_all_promises_in_2000_seeds() {
    run_seeds(&["--shares"], "random", 2000);
}

#[test]
fn a_full_pool_has_a_way_out() {
    run_fresh_seeds(&["--full-pool"], 10);
}

#[test]
#[ignore = "long: a quarter of an hour"]
fn a_full_pool_has_a_way_out_in_1000_seeds() {
    run_seeds(&["--full-pool"], "random", 1000);
}

#[test]
fn a_coded_pool_has_a_way_out_and_tells_the_truth() {
    run_fresh_seeds(&["--coded-pool"], 10);
}

#[test]
#[ignore = "long: a quarter of an hour"]
fn a_coded_pool_has_a_way_out_in_1000_seeds() {
    run_seeds(&["--coded-pool"], "random", 1000);
}

#[test]
fn a_pool_with_local_volumes_fills_and_heals_like_others() {
    run_fresh_seeds(&["--local-pool"], 10);
}

#[test]
#[ignore = "long: a quarter of an hour"]
fn a_pool_with_local_volumes_fills_and_heals_in_1000_seeds() {
    run_seeds(&["--local-pool"], "random", 1000);
}

#[test]
fn jobs_leave_nothing_wrong_whatever_is_killed() {
    run_fresh_seeds(&["--jobs"], 20);
}

#[test]
#[ignore = "long: a quarter of an hour"]
fn runners_and_leaders_are_killed_at_every_stage_of_every_job_in_3000_fresh_seeds() {
    run_seeds(&["--jobs"], "random", 3000);
}

#[test]
#[ignore = "long: a quarter of an hour"]
fn five_thousand_fresh_seeds_keep_all_promises() {
    run_seeds(&[], "random", 5000);
}

#[test]
#[ignore = "long: takes minutes and 6 GB of memory"]
fn a_pool_grows_evenly_to_300_devices() {
    run("tests/sim/run", &["--grow", "300"]);
}
