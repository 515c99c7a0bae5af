//! The kernel's counters of a process, under `/proc`.

use std::collections::BTreeMap;

use anyhow::Context;

/// Clock ticks a second of all times in `/proc/PID/stat`.
const TICKS: u64 = 100;

/// `/proc/PID/stat`.
#[derive(Debug, PartialEq, Eq)]
pub struct Stat {
    /// Name of the program, at most 15 bytes of it.
    pub program: String,
    /// The process that started it.
    pub parent: u32,
    /// Its process group.
    pub group: u32,
    /// CPU time of all threads, ended ones too, in clock ticks.
    pub ticks: u64,
}

/// Reads `/proc/PID/stat`.
pub fn stat(text: &str) -> Option<Stat> {
    // The name may hold anything, parentheses too; fields count from behind the last one.
    let (head, tail) = text.rsplit_once(')')?;
    let program = head.split_once('(')?.1.to_owned();
    let fields: Vec<&str> = tail.split_whitespace().collect();
    let number = |at: usize| fields.get(at)?.parse::<u64>().ok();
    let small = |at: usize| number(at)?.try_into().ok();
    Some(Stat { program, parent: small(1)?, group: small(2)?, ticks: number(11)? + number(12)? })
}

/// Nanoseconds on a processor, of `/proc/PID/task/TID/schedstat`.
pub fn run_ns(text: &str) -> Option<u64> {
    text.split_whitespace().next()?.parse().ok()
}

/// Context switches of both kinds, of `/proc/PID/task/TID/status`.
pub fn switches(text: &str) -> u64 {
    let lines = text.lines().filter_map(|line| line.split_once("ctxt_switches:"));
    lines.filter_map(|(_, count)| count.trim().parse::<u64>().ok()).sum()
}

/// Bytes that it had written to devices, of `/proc/PID/io`.
pub fn written(text: &str) -> Option<u64> {
    text.lines().find_map(|line| line.strip_prefix("write_bytes:"))?.trim().parse().ok()
}

/// Clock ticks for which the host of this virtual machine ran others on its processors, of `/proc/stat`.
fn steal_ticks(text: &str) -> Option<u64> {
    text.strip_prefix("cpu ")?.split_whitespace().nth(7)?.parse().ok()
}

/// The same in seconds since the boot.
pub fn steal_seconds() -> anyhow::Result<f64> {
    let ticks = steal_ticks(&std::fs::read_to_string("/proc/stat")?).context("/proc/stat has no steal time")?;
    Ok(ticks as f64 / TICKS as f64)
}

/// What a thread has used.
#[derive(Clone, Copy, Debug, Default)]
pub struct Thread {
    /// Nanoseconds on a processor.
    pub cpu_ns: u64,
    /// Context switches.
    pub switches: u64,
}

/// What a process has used since it began.
#[derive(Clone, Debug, Default)]
pub struct Counters {
    /// Its threads, by number.
    pub threads: BTreeMap<u32, Thread>,
    /// CPU time with that of ended threads, in clock ticks.
    pub ticks: u64,
    /// Bytes written to devices, where the kernel tells.
    pub written: Option<u64>,
}

/// What a process used between two snapshots.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Used {
    /// Nanoseconds on a processor.
    pub cpu_ns: u64,
    /// Context switches.
    pub switches: u64,
    /// Bytes written to devices.
    pub written: Option<u64>,
}

impl Counters {
    /// What was used since an earlier snapshot.
    pub fn since(&self, before: &Self) -> Used {
        let mut used =
            Used { written: self.written.map(|now| now - before.written.unwrap_or(0).min(now)), ..Used::default() };
        for (id, now) in &self.threads {
            let then = before.threads.get(id).copied().unwrap_or_default();
            used.cpu_ns += now.cpu_ns.saturating_sub(then.cpu_ns);
            used.switches += now.switches.saturating_sub(then.switches);
        }
        // Threads that ended in between are in the ticks alone, which may be two too many.
        let ticks = self.ticks.saturating_sub(before.ticks).saturating_sub(2);
        used.cpu_ns = used.cpu_ns.max(ticks * (1_000_000_000 / TICKS));
        used
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_process_is_read_whatever_its_name_is() {
        let text = "71 (a) b (c) S 7 70 70 0 -1 4194560 5 0 0 0 40 2 0 0 20 0 4 0 881 1 2 3";
        let expected = Stat { program: "a) b (c".to_owned(), parent: 7, group: 70, ticks: 42 };
        assert_eq!(stat(text), Some(expected));
        assert_eq!(stat("71 (short) S 7"), None);
    }

    #[test]
    fn counters_are_found_among_others() {
        let status = "Name:\tsds\nvoluntary_ctxt_switches:\t150\nnonvoluntary_ctxt_switches:\t545\n";
        assert_eq!(switches(status), 695);
        assert_eq!(steal_ticks("cpu  1 2 3 4 5 6 7 8 9 10\ncpu0 1 1 1 1 1 1 1 1 1 1\n"), Some(8));
        assert_eq!(run_ns("226955 592552 2\n"), Some(226_955));
        assert_eq!(written("write_bytes: 4096\ncancelled_write_bytes: 7\n"), Some(4096));
        assert_eq!(written("rchar: 1\n"), None);
    }

    fn counters(threads: &[(u32, u64)], ticks: u64) -> Counters {
        let threads = threads.iter().map(|(id, cpu_ns)| (*id, Thread { cpu_ns: *cpu_ns, switches: *cpu_ns / 10 }));
        Counters { threads: threads.collect(), ticks, written: Some(ticks) }
    }

    #[test]
    fn threads_that_begin_and_end_between_two_looks_are_counted() {
        let before = counters(&[(1, 100), (2, 9_000)], 10);
        let after = counters(&[(1, 150), (3, 30)], 12);
        assert_eq!(after.since(&before), Used { cpu_ns: 80, switches: 8, written: Some(2) });
        let long = Counters { ticks: 112, ..after };
        assert_eq!(long.since(&before).cpu_ns, 1_000_000_000);
    }
}
