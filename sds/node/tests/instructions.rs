//! The instructions that all data servers spend on a small write, counted by callgrind. A busy machine does not
//! change that count. With `CACHE_MISSES=1`, the profile also has the misses in a cache of 2 MiB. It covers the cores and the messages between servers, but not sockets and disks.

#![allow(clippy::unwrap_used)]

#[allow(unused_imports)]
#[path = "server/world/mod.rs"]
mod world;

use std::path::Path;
use std::process::Command;

use random::Random;
use world::World;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// To be lowered with what makes them fewer.
const INSTRUCTIONS_MAX: u64 = 27_000;
/// Enough for two laps of each journal. So many also run before the count, and fill the memory for kept entries.
const WRITES: u64 = 32_000;
/// Parts of the names of functions whose work follows the bytes.
const COPYING_AND_CRC: [&str; 4] = ["memcpy", "memmove", "memset", "crc32c"];
const UNDER_CALLGRIND: &str = "TEST_UNDER_CALLGRIND";

#[test]
#[ignore = "speed: needs optimised code and valgrind"]
fn a_small_write_takes_no_more_instructions_than_recorded() {
    if std::env::var_os(UNDER_CALLGRIND).is_some() {
        let mut world = World::for_load();
        world.write_randomly(&mut Random(1), WRITES);
        start_counting();
        return world.write_randomly(&mut Random(2), WRITES);
    }
    let profile = Path::new(env!("CARGO_TARGET_TMPDIR")).join("write.callgrind");
    let output = Command::new("valgrind")
        .args(["--tool=callgrind", "--compress-strings=no", "--toggle-collect=*::load::counted*"])
        .arg("--instr-atstart=no")
        .args(std::env::var_os("CACHE_MISSES").iter().flat_map(|_| ["--cache-sim=yes", "--LL=2097152,16,64"]))
        .arg(format!("--callgrind-out-file={}", profile.display()))
        .arg(std::env::current_exe().unwrap())
        .arg("--ignored")
        .env(UNDER_CALLGRIND, "1")
        .output()
        .expect("valgrind is installed");
    assert!(output.status.success(), "{output:?}");
    let count = instructions(&std::fs::read_to_string(&profile).unwrap()) / WRITES;
    println!("{count} instructions for each write; the profile is {}", profile.display());
    assert!(count <= INSTRUCTIONS_MAX, "{count} instructions for each write");
    assert!(count > INSTRUCTIONS_MAX / 2, "only {count}: lower the limit, or see what callgrind has missed");
}

fn start_counting() {
    let pid = format!("--pid={}", std::process::id());
    let mut request = Command::new("vgdb").args([&pid, "--max-invoke-ms=0", "instrumentation", "on"]).spawn().unwrap();
    // Valgrind looks for requests only while its program runs.
    while request.try_wait().unwrap().is_none() {}
}

/// The sum of a profile, without copying and CRC.
fn instructions(profile: &str) -> u64 {
    let mut lines = profile.lines();
    let mut is_counted = false;
    let mut sum = 0;
    while let Some(line) = lines.next() {
        if let Some(function) = line.strip_prefix("fn=") {
            is_counted = !COPYING_AND_CRC.iter().any(|part| function.contains(part));
        } else if line.starts_with("calls=") {
            lines.next(); // The cost of the callee, which has its own lines.
        } else if is_counted && !line.starts_with(char::is_alphabetic) {
            sum += line.split(' ').nth(1).map_or(0, |cost| cost.parse::<u64>().unwrap());
        }
    }
    sum
}
