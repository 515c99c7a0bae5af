//! Decides whether a thread without work polls once more, or sleeps.
//!
//! It polls only while all of this holds:
//! - It has much to do. A lightly used thread always sleeps.
//! - Work has come soon enough lately. The span doubles when a longer one would have found it, and halves when none would have.
//! - Nobody else needs the processor, and no cgroup is short of CPU time.

use std::time::Duration;

use mdm_api::epoch::Nanos;

/// A thread has much to do if it found work after so many waits within one window.
const BUSY_WAITS: u32 = 16;
const WINDOW_MS: u64 = 10;
/// The span grows from zero to this, and falls to zero below it.
const SPAN_NS_MIN: u64 = 25_000;
/// If a poll takes so long, another program has had the processor for a whole time slice.
const DISPLACED_NS: u64 = 1_000_000;
/// The pause after that. It doubles for as long as the thread is displaced again within `CALM_MS` of the pause's end.
const PAUSE_MS_MIN: u64 = 4;
const PAUSE_MS_MAX: u64 = 2048;
const CALM_MS: u64 = 20;
/// How often a busy thread looks at its cgroups, and how long it pauses if one was throttled.
const QUOTA_CHECK_MS: u64 = 1000;
const THROTTLED_PAUSE_MS: u64 = 60_000;

#[derive(Debug, Default)]
pub(super) struct Policy {
    span_ns_max: u64,
    span_ns: u64,
    /// When the present wait for work began.
    idle_since: Option<Nanos>,
    /// When the poll began that is under way.
    polled_at: Option<Nanos>,
    window_began: Nanos,
    /// Waits that work has ended in this window, and in the one before.
    waits: [u32; 2],
    paused_until: Nanos,
    pause_ms: u64,
    /// The last count of throttled periods, and when it was read.
    throttled: Option<(u64, Nanos)>,
    throttled_until: Nanos,
}

impl Policy {
    pub(super) fn new(span_max: Duration) -> Self {
        Self { span_ns_max: u64::try_from(span_max.as_nanos()).unwrap_or(u64::MAX), ..Self::default() }
    }

    pub(super) fn note_work(&mut self, now: Nanos) {
        let Some(idle_since) = self.idle_since.take() else { return };
        self.end_poll(now);
        self.move_window(now);
        self.waits[0] += 1;
        let waited_ns = now.0.saturating_sub(idle_since.0);
        if waited_ns > self.span_ns_max {
            self.span_ns = Some(self.span_ns / 2).filter(|half| *half >= SPAN_NS_MIN).unwrap_or(0);
        } else if waited_ns > self.span_ns {
            self.span_ns = (2 * self.span_ns).max(SPAN_NS_MIN).min(self.span_ns_max);
        }
    }

    /// The thread has nothing to do. `times_throttled` is called at most once a second, and only by a busy thread.
    pub(super) fn polls_again(&mut self, now: Nanos, times_throttled: impl FnOnce() -> u64) -> bool {
        self.end_poll(now);
        self.move_window(now);
        let waited_ns = now.0.saturating_sub(self.idle_since.get_or_insert(now).0);
        let is_busy = self.waits.iter().any(|waits| *waits >= BUSY_WAITS);
        let polls =
            is_busy && waited_ns < self.span_ns && now >= self.paused_until && self.has_quota(now, times_throttled);
        self.polled_at = polls.then_some(now);
        polls
    }

    fn move_window(&mut self, now: Nanos) {
        let age_ms = now.ms_since(self.window_began);
        if age_ms >= WINDOW_MS {
            self.waits = [0, if age_ms < 2 * WINDOW_MS { self.waits[0] } else { 0 }];
            self.window_began = now;
        }
    }

    fn end_poll(&mut self, now: Nanos) {
        let Some(began) = self.polled_at.take().filter(|began| now.0.saturating_sub(began.0) >= DISPLACED_NS) else {
            return;
        };
        let is_again = began.ms_since(self.paused_until) < CALM_MS;
        self.pause_ms = if is_again { 2 * self.pause_ms } else { self.pause_ms / 2 }.clamp(PAUSE_MS_MIN, PAUSE_MS_MAX);
        self.paused_until = now.plus_ms(self.pause_ms);
    }

    fn has_quota(&mut self, now: Nanos, times_throttled: impl FnOnce() -> u64) -> bool {
        if self.throttled.is_none_or(|(_, at)| now.ms_since(at) >= QUOTA_CHECK_MS) {
            let times = times_throttled();
            let is_recent = |at| now.ms_since(at) < THROTTLED_PAUSE_MS;
            if self.throttled.replace((times, now)).is_some_and(|(before, at)| times > before && is_recent(at)) {
                self.throttled_until = now.plus_ms(THROTTLED_PAUSE_MS);
            }
        }
        now >= self.throttled_until
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const US: u64 = 1000;
    const SECOND: u64 = 1_000_000 * US;

    /// A thread on virtual time. Its work takes no time.
    struct Thread {
        policy: Policy,
        now: u64,
        /// What a poll takes.
        poll_ns: u64,
        times_throttled: u64,
    }

    /// What happened in a run.
    #[derive(Default)]
    struct Run {
        polls: u64,
        waits: u64,
        sleeps: u64,
    }

    impl Thread {
        fn new(span_us_max: u64) -> Self {
            let policy = Policy::new(Duration::from_micros(span_us_max));
            Self { policy, now: 100 * SECOND, poll_ns: 2 * US, times_throttled: 0 }
        }

        /// For so many seconds, work comes after each of these gaps in turn.
        fn run(&mut self, seconds: u64, gaps_us: &[u64]) -> Run {
            let (end, mut run) = (self.now + seconds * SECOND, Run::default());
            for gap_us in gaps_us.iter().cycle() {
                let due = self.now + gap_us * US;
                while self.now < due && self.policy.polls_again(Nanos(self.now), || self.times_throttled) {
                    self.now += self.poll_ns;
                    run.polls += 1;
                }
                run.waits += 1;
                run.sleeps += u64::from(self.now < due);
                self.now = self.now.max(due);
                self.policy.note_work(Nanos(self.now));
                if self.now >= end {
                    break;
                }
            }
            run
        }
    }

    #[test]
    fn a_busy_thread_finds_its_work_without_sleeping() {
        let run = Thread::new(200).run(1, &[30, 150, 60]);
        assert!(run.sleeps <= u64::from(BUSY_WAITS) && run.waits > 10_000, "{} of {}", run.sleeps, run.waits);
    }

    #[test]
    fn a_lightly_used_thread_never_polls_though_the_steps_of_a_request_follow_each_other_quickly() {
        let mut thread = Thread::new(200);
        assert_eq!(thread.run(10, &[10_000, 40, 40, 40]).polls, 0, "100 requests a second");
        thread.run(1, &[50]);
        thread.run(1, &[1_000_000]);
        assert_eq!(thread.run(10, &[10_000, 40, 40, 40]).polls, 0, "also after a busy time");
    }

    #[test]
    fn polling_ends_if_work_comes_later_than_the_setting_allows_to_wait() {
        let mut thread = Thread::new(200);
        thread.run(1, &[150]);
        let run = thread.run(1, &[300]);
        assert!(run.polls * thread.poll_ns <= 400 * US, "{} polls", run.polls);
        let run = Thread::new(10).run(1, &[5, 5, 300]);
        assert!((1..=run.waits * 5).contains(&run.polls), "{} polls in {} waits", run.polls, run.waits);
    }

    #[test]
    fn a_thread_leaves_its_processor_to_a_busy_program_and_polls_again_when_that_has_ended() {
        let mut thread = Thread::new(200);
        thread.poll_ns = 3000 * US;
        thread.run(5, &[50]);
        assert!(thread.run(10, &[50]).polls <= 5);
        thread.poll_ns = 2 * US;
        thread.run(3, &[50]);
        assert_eq!(thread.run(1, &[50]).sleeps, 0);
    }

    #[test]
    fn polling_pauses_for_a_minute_after_a_cgroup_was_throttled() {
        let mut thread = Thread::new(200);
        thread.times_throttled = 9;
        thread.run(1, &[100]);
        assert_eq!(thread.run(2, &[100]).sleeps, 0, "what happened before the start does not count");
        thread.times_throttled += 1;
        thread.run(2, &[100]);
        assert_eq!(thread.run(55, &[100]).polls, 0);
        thread.run(6, &[100]);
        assert_eq!(thread.run(1, &[100]).sleeps, 0);
    }
}
