//! Counts what steps of a state machine cost.

use std::time::{Duration, Instant};

use rustix::time::{ClockId, clock_gettime};

/// What was spent.
#[derive(Clone, Copy, Debug, Default)]
pub struct Cost {
    pub cpu: Duration,
    pub longest_step: Duration,
    /// Sent to followers and tools.
    pub bytes: u64,
}

fn thread_cpu() -> Duration {
    Duration::try_from(clock_gettime(ClockId::ThreadCPUTime)).unwrap_or_default()
}

impl Cost {
    /// Takes one step for each input. The CPU clock is a system call, so it is read only around the whole batch.
    pub fn steps<T>(&mut self, inputs: impl IntoIterator<Item = T>, mut step: impl FnMut(T)) {
        let (before, mut at, mut longest) = (thread_cpu(), Instant::now(), Duration::ZERO);
        for input in inputs {
            step(input);
            let began = std::mem::replace(&mut at, Instant::now());
            longest = longest.max(at - began);
        }
        let cpu = thread_cpu() - before;
        self.cpu += cpu;
        // Time in which another process had the core does not count.
        self.longest_step = self.longest_step.max(longest.min(cpu));
    }

    /// Encodes messages, which returns their size. Daemons do that outside their steps.
    pub fn encoding(&mut self, encode: impl FnOnce() -> usize) {
        let before = thread_cpu();
        self.bytes += encode() as u64;
        self.cpu += thread_cpu() - before;
    }
}
