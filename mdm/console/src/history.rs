//! The history of I/O that one manager keeps: an hour, a day and a week, for each object.
//!
//! Always true: it holds at most [`OBJECTS_MAX`] objects, which take less than 40 MiB. Time in which the manager heard nothing from a leader
//! is a gap, not a time without I/O.

use std::collections::{BTreeMap, VecDeque};

use mdm_api::ids::MdmId;
use mdm_api::usage::{BUCKETS, IDLE_MS, SYSTEM, Totals, Usage, percentile_us};
use serde::{Deserialize, Serialize};

/// Objects with a history. A further one takes the place of one that has been idle for an hour, or gets none.
pub const OBJECTS_MAX: usize = 4096;
/// The format of the file.
const VERSION: u32 = 1;

/// How far a chart looks back.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Range {
    #[default]
    Hour,
    Day,
    Week,
}

impl Range {
    pub const ALL: [Self; 3] = [Self::Hour, Self::Day, Self::Week];

    pub fn word(self) -> &'static str {
        ["hour", "day", "week"][self as usize]
    }

    /// The seconds of one point.
    pub fn step_s(self) -> u64 {
        [60, 900, 7200][self as usize]
    }

    fn points(self) -> u64 {
        [60, 96, 84][self as usize]
    }
}

/// What was done within one step.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Point {
    /// Reads, bytes read, writes, bytes written. In a [`Series`], per second.
    pub counts: [f32; 4],
    /// The median and the 99th percentile in microseconds; 0: not known.
    pub latency_us: [f32; 2],
}

/// One object over one range, the oldest point first.
#[derive(Clone, Debug, PartialEq)]
pub struct Series {
    pub range: Range,
    /// When the first step began, by the wall clock.
    pub start_s: u64,
    /// None: a gap.
    pub points: Vec<Option<Point>>,
}

/// The steps of one range in which an object was active.
#[derive(Default, Serialize, Deserialize)]
struct Steps {
    closed: VecDeque<(u32, Point)>,
    /// The newest step, with its counts and latency buckets.
    open: (u32, [u64; 4], [u64; BUCKETS]),
}

impl Steps {
    fn newest(&self) -> (u32, Point) {
        let (step, counts, buckets) = &self.open;
        let latency_us = [0.5, 0.99].map(|share| percentile_us(buckets, share).unwrap_or_default() as f32);
        (*step, Point { counts: counts.map(|count| count as f32), latency_us })
    }

    fn add(&mut self, range: Range, now_s: u64, done: &Totals) {
        let step = (now_s / range.step_s()) as u32;
        if step != self.open.0 {
            self.closed.retain(|(old, _)| u64::from(*old) + range.points() > u64::from(step));
            self.closed.push_back(self.newest());
            self.open = (step, [0; 4], [0; BUCKETS]);
        }
        self.open.1.iter_mut().zip(done.counts).for_each(|(sum, more)| *sum = sum.saturating_add(more));
        self.open.2.iter_mut().zip(done.latency.0).for_each(|(sum, more)| *sum += u64::from(more));
    }

    fn all(&self) -> BTreeMap<u32, Point> {
        self.closed.iter().copied().chain([self.newest()]).collect()
    }
}

/// An object's steps in each range.
#[derive(Default, Serialize, Deserialize)]
struct Object([Steps; 3]);

impl Object {
    fn add(&mut self, now_s: u64, done: &Totals) {
        self.0.iter_mut().zip(Range::ALL).for_each(|(steps, range)| steps.add(range, now_s, done));
    }

    fn idle_s(&self, now_s: u64) -> u64 {
        now_s.saturating_sub(u64::from(self.0[0].open.0) * Range::Hour.step_s())
    }
}

/// The history of all objects.
#[derive(Default, Serialize, Deserialize)]
pub struct History {
    objects: BTreeMap<u64, Object>,
    /// Its first count is the milliseconds of each step that were observed.
    observed: Object,
    /// The last answer: its leader and time, and the totals by object and their beginning.
    #[serde(skip)]
    last: Option<(MdmId, u64, BTreeMap<(u64, u64), Totals>)>,
}

impl History {
    /// Adds what was done since the last answer of the same leader. `now_s` never goes back.
    pub fn record(&mut self, usage: &Usage, now_s: u64) {
        let totals = usage.objects.iter().map(|one| ((one.object, one.since_ns), one.totals)).collect();
        let Some((leader, before_ns, before)) = self.last.replace((usage.leader, usage.now_ns, totals)) else { return };
        let span_ms = usage.now_ns.wrapping_sub(before_ns) / 1_000_000;
        if leader != usage.leader || span_ms >= IDLE_MS {
            return;
        }
        self.observed.add(now_s, &Totals { counts: [span_ms, 0, 0, 0], ..Totals::default() });
        let is_crowded = self.objects.len() == OBJECTS_MAX;
        let longest_s = if is_crowded { Range::Hour } else { Range::Week };
        let longest_s = longest_s.step_s() * longest_s.points();
        let mut idle: Vec<(u64, u64)> = self.objects.iter().map(|(id, object)| (object.idle_s(now_s), *id)).collect();
        idle.retain(|(idle_s, id)| *idle_s > longest_s && *id != SYSTEM);
        idle.sort_unstable();
        for one in &usage.objects {
            let done = one.totals.since(&before.get(&(one.object, one.since_ns)).copied().unwrap_or_default());
            if done == Totals::default() {
                continue;
            }
            if !self.objects.contains_key(&one.object) {
                let still_idle =
                    |(_, id): &(u64, u64)| self.objects.get(id).is_some_and(|object| object.idle_s(now_s) > longest_s);
                if let Some((_, id)) = std::iter::from_fn(|| idle.pop()).find(still_idle) {
                    self.objects.remove(&id);
                } else if self.objects.len() == OBJECTS_MAX {
                    continue;
                }
            }
            self.objects.entry(one.object).or_default().add(now_s, &done);
        }
    }

    /// The rates and latencies of an object. `wall_s` is the wall clock at `now_s`.
    pub fn series(&self, object: u64, range: Range, now_s: u64, wall_s: u64) -> Series {
        let observed = self.observed.0[range as usize].all();
        let done = self.objects.get(&object).map(|object| object.0[range as usize].all());
        // In a full history, nothing is known of the objects that it lacks.
        let done = done.or_else(|| (self.objects.len() < OBJECTS_MAX).then(BTreeMap::new));
        let first = (now_s / range.step_s() + 1).saturating_sub(range.points());
        let point = |step: u64| {
            let seconds =
                observed.get(&(step as u32)).map(|point| point.counts[0] / 1000.0).filter(|seconds| *seconds > 0.0)?;
            let point = done.as_ref()?.get(&(step as u32)).copied().unwrap_or_default();
            Some(Point { counts: point.counts.map(|count| count / seconds), ..point })
        };
        // Both clocks are read in whole seconds, so they differ by one now and then.
        let start_s = (first * range.step_s() + wall_s + 30).saturating_sub(now_s) / 60 * 60;
        Series { range, start_s, points: (first..first + range.points()).map(point).collect() }
    }

    /// As it is stored.
    pub fn write(&self, now_s: u64, wall_s: u64) -> Result<Vec<u8>, String> {
        rmp_serde::to_vec(&(VERSION, now_s, wall_s, self)).map_err(|error| error.to_string())
    }

    /// What was stored, and the time at which it continues.
    pub fn read(bytes: &[u8], wall_s: u64) -> Result<(Self, u64), String> {
        let stored: (u32, u64, u64, Self) = rmp_serde::from_slice(bytes).map_err(|error| error.to_string())?;
        match stored {
            (VERSION, then_s, wall_then_s, history) if then_s < 1 << 36 && history.objects.len() <= OBJECTS_MAX => {
                Ok((history, then_s + wall_s.saturating_sub(wall_then_s)))
            }
            (version, ..) => Err(format!("it has format {version}, or is damaged")),
        }
    }
}

#[cfg(test)]
mod tests {
    use mdm_api::usage::{Latency, ObjectUsage};

    use super::*;

    const START_S: u64 = 7200 * 250_000;

    /// A leader that has counted 100 reads a second of 300 microseconds for each object, for so many seconds.
    fn usage(leader: u64, seconds: u64, objects: std::ops::Range<u64>) -> Usage {
        let mut latency = Latency::default();
        latency.0[Latency::bucket(300)] = (100 * seconds) as u32;
        let totals = Totals { counts: [100 * seconds, 409_600 * seconds, 0, 0], latency };
        let objects = objects.map(|object| ObjectUsage { object, since_ns: 0, totals }).collect();
        Usage { leader: MdmId(leader), now_ns: seconds * 1_000_000_000, objects, consoles: Vec::new() }
    }

    fn reads(history: &History, object: u64, range: Range, after_s: u64) -> Vec<Option<f32>> {
        let points = history.series(object, range, START_S + after_s, START_S + after_s).points;
        points.into_iter().map(|point| Some(point?.counts[0])).skip_while(Option::is_none).collect()
    }

    #[test]
    fn rates_continue_through_a_change_of_the_leader_and_a_restart_and_an_outage_is_a_gap() {
        let mut history = History::default();
        (0..120).step_by(10).for_each(|at| history.record(&usage(1, 5000 + at, 0..1), START_S + at));
        (120..180).step_by(10).for_each(|at| history.record(&usage(2, at - 110, 0..1), START_S + at));
        // The host's clock is 100 days behind the history's.
        let behind_s = 100 * 86_400;
        let stored = history.write(START_S + 180, START_S + 180 - behind_s).unwrap();
        let (mut history, now_s) = History::read(&stored, START_S + 240 - behind_s).unwrap();
        assert_eq!(now_s, START_S + 240);
        (240..300).step_by(10).for_each(|at| history.record(&usage(2, at - 110, 0..1), START_S + at));
        assert_eq!(
            reads(&history, SYSTEM, Range::Hour, 299),
            [Some(100.0), Some(100.0), Some(100.0), None, Some(100.0)]
        );
        assert_eq!(reads(&history, SYSTEM, Range::Week, 299), [Some(100.0)]);
        assert_eq!(reads(&history, 77, Range::Day, 299), [Some(0.0)], "an object that did nothing");
        let last = history.series(SYSTEM, Range::Day, START_S + 299, 0).points.pop().flatten().unwrap();
        assert!(last.latency_us.iter().all(|us| (200.0..=350.0).contains(us)), "{last:?}");
        assert!(History::read(&stored[..stored.len() / 2], 0).is_err());
    }

    #[test]
    fn the_history_stays_within_its_limit() {
        let mut history = History::default();
        (0..8 * 86_400).step_by(50).for_each(|at| history.record(&usage(1, at, 0..1), START_S + at));
        let one = rmp_serde::to_vec(&history.objects[&SYSTEM]).unwrap().len();
        assert!(one * OBJECTS_MAX < 40 << 20, "{one} bytes for an object that is always active");

        let (mut history, many) = (History::default(), 0..2 * OBJECTS_MAX as u64);
        [0, 10].into_iter().for_each(|at| history.record(&usage(1, at, many.clone()), START_S + at));
        assert_eq!((history.objects.len(), reads(&history, 5000, Range::Hour, 10)), (OBJECTS_MAX, Vec::new()));
        [4000, 4010].into_iter().for_each(|at| history.record(&usage(1, at, 5000..5001), START_S + at));
        assert_eq!((history.objects.len(), reads(&history, 5000, Range::Hour, 4010)), (OBJECTS_MAX, vec![Some(100.0)]));
    }
}
