//! More seeds of the simulator.

use std::hash::{BuildHasher, RandomState};
use std::process::Command;

use harness::script::run;
use random::cases;

/// A seed that no run had before. A failure prints how to repeat it.
fn random_seed() -> String {
    (RandomState::new().hash_one(()) >> 16).to_string()
}

/// A seed that no other commit has. A developer and CI get the same one. `None` outside a repository.
fn seed_of_commit() -> Option<String> {
    let output = Command::new("git").args(["rev-parse", "--verify", "--quiet", "HEAD^{tree}"]).output().ok()?;
    let hash = String::from_utf8(output.stdout).ok()?;
    Some(u64::from_str_radix(hash.get(..12)?, 16).ok()?.to_string())
}

#[test]
fn seeds_from_101_keep_all_promises() {
    run("tests/sim/run", &["--seed", "101", "--seeds", &cases(100).to_string()]);
}

#[test]
fn fresh_seeds_keep_all_promises() {
    run(
        "tests/sim/run",
        &["--seed", &seed_of_commit().unwrap_or_else(random_seed), "--seeds", &cases(200).to_string()],
    );
}

#[test]
fn nvme_hosts_keep_all_promises_through_failovers() {
    run("tests/sim/run", &["--with", "NvmeHost", "--seed", "1", "--seeds", &cases(30).to_string()]);
}

#[test]
#[ignore = "long: a quarter of an hour"]
fn nvme_hosts_keep_all_promises_in_2000_seeds() {
    run("tests/sim/run", &["--with", "NvmeHost", "--seed", "1", "--seeds", "2000"]);
}

#[test]
fn two_sites_keep_all_promises_whatever_fails_or_is_ordered() {
    run("tests/sim/run", &["--replication", "--seed", "1", "--seeds", &cases(40).to_string()]);
}

#[test]
#[ignore = "long: a quarter of an hour"]
fn two_sites_keep_all_promises_in_2000_seeds() {
    run("tests/sim/run", &["--replication", "--seed", "1", "--seeds", "2000"]);
}

#[test]
fn a_share_has_one_owner_and_loses_no_synced_write() {
    run("tests/sim/run", &["--shares", "--seed", "1", "--seeds", &cases(40).to_string()]);
}

#[test]
#[ignore = "long: some minutes"]
fn shares_keep_all_promises_in_2000_seeds() {
    run("tests/sim/run", &["--shares", "--seed", "1", "--seeds", "2000"]);
}

#[test]
fn jobs_leave_nothing_wrong_whatever_is_killed() {
    run("tests/sim/run", &["--jobs", "--seed", "1", "--seeds", &cases(40).to_string()]);
}

#[test]
#[ignore = "long: a quarter of an hour"]
fn runners_and_leaders_are_killed_at_every_stage_of_every_job_in_3000_fresh_seeds() {
    run("tests/sim/run", &["--jobs", "--seed", &random_seed(), "--seeds", "3000"]);
}

#[test]
#[ignore = "long: a quarter of an hour"]
fn five_thousand_fresh_seeds_keep_all_promises() {
    run("tests/sim/run", &["--seed", &random_seed(), "--seeds", "5000"]);
}

#[test]
#[ignore = "long: takes minutes and 6 GB of memory"]
fn a_pool_grows_evenly_to_300_devices() {
    run("tests/sim/run", &["--grow", "300"]);
}
