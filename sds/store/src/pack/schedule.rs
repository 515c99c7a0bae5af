//! Which layers have not changed for long enough, and when the next one may be packed.
//!
//! A sweep passes over all slots and adds one to their ages. A change resets the age. Sweeps are a quarter of the pool's time apart.

use mdm_api::epoch::Nanos;
use mdm_api::model::RebuildSpeed;

/// Sweeps that must lie between a change and a pack.
const SWEEPS: u8 = 4;
/// In place of an age: the layer was packed, packing gains nothing, or it has a bad block.
const TRIED: u8 = u8::MAX;
/// Slots that one step visits: some microseconds.
const SLOTS_AT_ONCE: u32 = 1024;
/// Layers among them that it looks at. All devices of a server do so in the same step.
const LAYERS_AT_ONCE: u32 = 128;
/// While clients leave no time unused, packing takes at most this part of it.
const TIME_PART: u64 = 5;
/// A busy device packs one layer for so many requests, which cost about a hundred times more.
const REQUESTS_PER_PACK: u64 = 32_768;
/// It packs one in this time in any case.
const BUSY_PAUSE_MS: u64 = 3000;
/// A device is busy if its requests are less than this apart.
const BUSY_GAP_MS: u64 = 2;

/// How a store packs its layers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Packing {
    /// A layer must not have changed for so long.
    pub after_ms: u64,
    /// Packing is as urgent as the pool's copies.
    pub speed: RebuildSpeed,
}

/// A moment, and how many requests the store had served by then.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Load {
    pub(crate) now: Nanos,
    pub(crate) requests: u64,
}

#[derive(Default)]
pub(crate) struct Schedule {
    packing: Option<Packing>,
    /// By slot. After an opening, all layers count as just changed.
    ages: Vec<u8>,
    /// The next slot of the sweep, while one runs.
    cursor: Option<u32>,
    swept_at: Nanos,
    /// The start and the end of the last job.
    began: Load,
    ended: Nanos,
    is_running: bool,
    /// The part of the time that clients leave unused.
    pub(crate) spare_percent: u64,
}

impl Schedule {
    pub(crate) fn set(&mut self, packing: Option<Packing>) {
        // Ages were counted in shorter steps.
        if packing.map(|new| new.after_ms) > self.packing.map(|old| old.after_ms) {
            self.ages.iter_mut().filter(|age| **age != TRIED).for_each(|age| *age = 0);
        }
        self.cursor = self.cursor.filter(|_| packing.is_some());
        self.packing = packing;
    }

    pub(crate) fn is_on(&self) -> bool {
        self.packing.is_some()
    }

    /// True if the next tick may continue a sweep.
    pub(crate) fn is_sweeping(&self) -> bool {
        self.cursor.is_some() && self.packing.is_some_and(|packing| packing.speed != RebuildSpeed::Paused)
    }

    pub(crate) fn changed(&mut self, slot: u32) {
        self.ages.get_mut(slot as usize).into_iter().for_each(|age| *age = 0);
    }

    /// The layer is left alone until it changes.
    pub(crate) fn tried(&mut self, slot: u32) {
        self.ages.get_mut(slot as usize).into_iter().for_each(|age| *age = TRIED);
    }

    /// The jobs of an estimate do not count.
    pub(crate) fn job_ended(&mut self, now: Nanos) {
        if std::mem::take(&mut self.is_running) {
            self.ended = now;
        }
    }

    fn has_turn(&self, speed: RebuildSpeed, load: Load) -> bool {
        let served = load.requests.saturating_sub(self.began.requests);
        let span_ms = load.now.ms_since(self.began.now);
        let took_ns = self.ended.0.saturating_sub(self.began.now.0);
        let has_paused = load.now.0.saturating_sub(self.began.now.0) >= TIME_PART * took_ns;
        let is_cheap = served >= REQUESTS_PER_PACK || span_ms >= (served * BUSY_GAP_MS).min(BUSY_PAUSE_MS);
        let fits_spare_time = load.now.0.saturating_sub(self.began.now.0) / 100 * self.spare_percent > took_ns;
        match speed {
            RebuildSpeed::Paused => false,
            RebuildSpeed::Fast => true,
            RebuildSpeed::Gentle => served == 0 || fits_spare_time || has_paused && is_cheap,
        }
    }

    /// The next slot to pack, among the first `slots`. Its job begins now.
    pub(crate) fn next(&mut self, load: Load, slots: u32, is_wanted: impl Fn(u32) -> bool) -> Option<u32> {
        let packing = self.packing?;
        let is_due =
            self.cursor.is_some() || load.now.ms_since(self.swept_at) >= packing.after_ms.div_ceil(SWEEPS.into());
        if !is_due || !self.has_turn(packing.speed, load) {
            return None;
        }
        self.ages.resize(self.ages.len().max(slots as usize), 0);
        let first = self.cursor.unwrap_or(0);
        let end = slots.min(first.saturating_add(SLOTS_AT_ONCE));
        let mut visited = 0;
        for slot in first..end {
            if visited == LAYERS_AT_ONCE {
                self.cursor = Some(slot);
                return None;
            }
            let age = &mut self.ages[slot as usize];
            visited += u32::from((SWEEPS..TRIED).contains(age));
            if *age < SWEEPS {
                *age += 1;
            } else if *age != TRIED && is_wanted(slot) {
                (self.cursor, self.began, self.ended, self.is_running) = (Some(slot + 1), load, load.now, true);
                return Some(slot);
            }
        }
        (self.cursor, self.swept_at) = ((end < slots).then_some(end), load.now);
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn schedule(after_ms: u64, speed: RebuildSpeed) -> Schedule {
        let mut schedule = Schedule::default();
        schedule.set(Some(Packing { after_ms, speed }));
        schedule
    }

    /// The moments of this range at which a layer is chosen, if each job takes 5 ms. Requests come at a rate per second.
    fn chosen(schedule: &mut Schedule, times: std::ops::Range<u64>, slots: u32, rate: u64) -> Vec<u64> {
        let (mut found, mut busy_until) = (Vec::new(), 0);
        for ms in times {
            let load = Load { now: Nanos(0).plus_ms(ms), requests: ms * rate / 1000 };
            if let Some(slot) = (ms >= busy_until).then(|| schedule.next(load, slots, |_| true)).flatten() {
                busy_until = ms + 5;
                schedule.job_ended(load.now.plus_ms(5));
                schedule.tried(slot);
                found.push(ms);
            }
        }
        found
    }

    #[test]
    fn a_layer_is_chosen_once_after_each_change_and_never_early() {
        for changed_at in [2000, 2001, 2249, 2250, 2251] {
            let mut schedule = schedule(1000, RebuildSpeed::Gentle);
            assert_eq!(chosen(&mut schedule, 0..changed_at, 1, 0), [1250]);
            schedule.changed(0);
            let again = chosen(&mut schedule, changed_at..9000, 1, 0);
            assert!(matches!(again[..], [at] if (1000..=1250).contains(&(at - changed_at))), "{again:?}");
        }
    }

    #[test]
    fn a_longer_time_counts_from_when_it_is_set() {
        let mut schedule = schedule(100, RebuildSpeed::Gentle);
        assert_eq!(chosen(&mut schedule, 0..110, 1, 0), []);
        schedule.set(Some(Packing { after_ms: 4000, speed: RebuildSpeed::Gentle }));
        assert_eq!(chosen(&mut schedule, 110..4110, 1, 0), []);
    }

    #[test]
    fn packing_takes_the_time_that_clients_leave() {
        let mut schedule = schedule(0, RebuildSpeed::Gentle);
        schedule.spare_percent = 60;
        assert!(chosen(&mut schedule, 0..30_000, 100_000, 2000).len() > 3000);
    }

    #[test]
    fn packing_gives_way_to_clients_and_never_stops_for_them() {
        let count = |speed, rate| chosen(&mut schedule(0, speed), 0..30_000, 100_000, rate).len();
        assert!(count(RebuildSpeed::Gentle, 0) > 5800, "an idle device packs all the time");
        assert!((1000..=1500).contains(&count(RebuildSpeed::Gentle, 400)), "a light load leaves a fifth");
        assert!((9..=11).contains(&count(RebuildSpeed::Gentle, 5000)));
        assert!((85..=92).contains(&count(RebuildSpeed::Gentle, 100_000)));
        assert!(count(RebuildSpeed::Fast, 100_000) > 5800);
        assert_eq!(count(RebuildSpeed::Paused, 0), 0);
    }
    #[test]
    fn an_estimate_does_not_delay_packing() {
        let mut schedule = Schedule::default();
        schedule.job_ended(Nanos(0).plus_ms(1_000_000));
        schedule.set(Some(Packing { after_ms: 1000, speed: RebuildSpeed::Gentle }));
        let load = |second: u64| Load { now: Nanos(0).plus_ms(1_000_000 + 1000 * second), requests: 7 };
        assert!((0..6).any(|second| schedule.next(load(second), 1, |_| true).is_some()));
    }
}
