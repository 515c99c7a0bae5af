//! The budgets of resync, one for each storage pool: nearly everything while no client is served, a part of the time while one is.
//!
//! How much that is depends on the speed that was chosen for the pool. It counts time, not bytes: with the usual speed a fifth of it
//! goes to copies, so that most requests of clients meet none, whatever the devices are capable of; a faster device is rebuilt faster
//! by itself. A rate in bytes would be too much for one device and a waste of another. Where devices are so busy that a copy takes
//! long, a floor in bytes sees to it that redundancy comes back all the same.
//!
//! Copies also get the time that clients leave unused. Merges have a second budget of the same kind.
//!
//! Always true: while clients leave no time, copies are under way for no more than their part and what the floor
//! adds; a copy that began is never stopped.

use std::collections::BTreeMap;

use mdm_api::epoch::Nanos;
use mdm_api::ids::{PgId, StoragePoolId};
use mdm_api::model::RebuildSpeed;
use sds_replica::{ResyncBudget, Urgency};

use crate::counters::Counters;
use crate::limits::{RESYNC_BURST_MS, RESYNC_DEBT_MS, RESYNC_SLOTS_IDLE, SERVED_SPAN_MS};
use crate::state::State;

const NS_PER_MS: i64 = 1_000_000;
/// The load of clients is measured over this time.
const LOAD_PERIOD_MS: u64 = 250;
/// The time that a request is taken to keep the processor busy.
const REQUEST_NS: u64 = 100_000;
/// Merges that each new layer earns, and how many can be saved up.
const MERGES_PER_LAYER: u64 = 2;
const MERGES_EARNED_MAX: u64 = 4096;

/// Clients have created so many layers in the budget's pool.
fn earn_merges(budget: &mut ResyncBudget, layers: u64) {
    budget.merges.earned = (budget.merges.earned + MERGES_PER_LAYER * layers).min(MERGES_EARNED_MAX);
}

/// How busy clients keep the processor or the devices, whichever is more.
#[derive(Debug, Default)]
struct ClientLoad {
    since: Nanos,
    requests: u64,
    /// The sum of their waits for devices at the start of the period.
    waited_ns: u64,
    /// Of the last period.
    spare_percent: u64,
}

/// What a speed means while clients are served.
#[derive(Debug)]
struct Pace {
    /// Of the time, in percent, copies may be under way.
    time_percent: i64,
    /// Copies under way for each open device.
    slots: u32,
    /// Bytes per second and device that there are in any case.
    floor_bytes: i64,
    /// Less urgent copies are not made, whether clients are served or not.
    least: Urgency,
}

impl Pace {
    fn of(speed: RebuildSpeed) -> &'static Self {
        match speed {
            // Two servers that copy from and to each other are busy with it for 36 percent of the time then: the median of what
            // clients wait for is not touched. The floor is a TiB in a day and a half.
            RebuildSpeed::Gentle => &Self { time_percent: 20, slots: 1, floor_bytes: 8 << 20, least: Urgency::Balance },
            RebuildSpeed::Fast => &Self { time_percent: 100, slots: 2, floor_bytes: 0, least: Urgency::Balance },
            RebuildSpeed::Paused => &Self { time_percent: 0, slots: 1, floor_bytes: 8 << 20, least: Urgency::LastCopy },
        }
    }
}

/// The budgets of one server.
#[derive(Debug, Default)]
pub(crate) struct Throttles {
    served_at: Option<Nanos>,
    load: ClientLoad,
    /// For copies, and for merges.
    pools: BTreeMap<StoragePoolId, [Throttle; 2]>,
}

impl Throttles {
    /// A client is served, here or by a primary that this server writes a copy for.
    pub(crate) fn served(&mut self, now: Nanos) {
        self.served_at = Some(now);
        self.load.requests += 1;
    }

    /// `waited_ns`: how long the requests of clients have waited since the start, for so many independent devices.
    fn measure(&mut self, now: Nanos, waited_ns: u64, devices: u64) {
        if now.ms_since(self.load.since) < LOAD_PERIOD_MS {
            return;
        }
        let of_devices = waited_ns.saturating_sub(self.load.waited_ns) / devices.max(1);
        let busy_percent = 100 * of_devices.max(self.load.requests * REQUEST_NS) / (now.0 - self.load.since.0);
        // Clients keep as much again, so that they can speed up.
        let spare_percent = 100_u64.saturating_sub(2 * busy_percent);
        self.load = ClientLoad { since: now, requests: 0, waited_ns, spare_percent };
    }

    /// The part of the time that clients leave unused.
    fn spare_percent(&self, now: Nanos) -> u64 {
        if self.is_busy(now) { self.load.spare_percent } else { 100 }
    }

    /// True if that is most of it.
    pub(crate) fn has_spare_time(&self, now: Nanos) -> bool {
        self.spare_percent(now) >= 50
    }

    /// True if clients were served a moment ago.
    pub(crate) fn is_busy(&self, now: Nanos) -> bool {
        self.served_at.is_some_and(|at| now.ms_since(at) < SERVED_SPAN_MS)
    }

    /// These pools have so many open devices here, and copy so fast.
    fn set_pools(&mut self, pools: &BTreeMap<StoragePoolId, (u32, RebuildSpeed)>) {
        self.pools.retain(|pool, _| pools.contains_key(pool));
        for (pool, (devices, speed)) in pools {
            for throttle in self.pools.entry(*pool).or_default() {
                (throttle.devices, throttle.speed) = (*devices, *speed);
            }
        }
    }

    /// Resync by the speeds of the pools that have open devices here, and by how many these are.
    pub(crate) fn count_devices(&mut self, state: &State) {
        let mut counts = BTreeMap::new();
        for (device, open) in state.devices.all_open() {
            let Some(pool) = state.process.pool_of(device) else { continue };
            let (count, speed) = counts.entry(pool.id).or_insert((0, pool.rebuild_speed()));
            *count += 1;
            // Local copies must leave a device faster than a writer fills it.
            let is_filling = || {
                let room = open.store().merge_room();
                let mut local = state.groups.local_from(pool.id, PgId::default());
                (room.lacks_units || room.lacks_records) && local.any(|(_, on, _)| on == device)
            };
            if *speed == RebuildSpeed::Gentle && pool.local.is_some() && is_filling() {
                *speed = RebuildSpeed::Fast;
            }
        }
        self.set_pools(&counts);
    }

    /// Tells all background work how much time clients leave unused, and how many layers they have created.
    pub(crate) fn measure_clients(&mut self, state: &mut State, counters: &Counters) {
        let waited_ns =
            counters.reads().total_ns + state.devices.all_open().map(|(_, open)| open.store().append_ns()).sum::<u64>();
        // Hard disks work side by side. With faster ones, a copy delays clients in the one event loop.
        let hard_disks = state.devices.slow_count();
        self.measure(state.now(), waited_ns, hard_disks as u64);
        let spare_percent = self.spare_percent(state.now());
        let Some(background) = state.groups.background_mut() else { return };
        background.spare_percent = spare_percent;
        let Some(budgets) = state.groups.budgets_mut() else { return };
        for (device, store) in state.devices.stores_mut() {
            let Some(record) = state.process.map().device(device) else { continue };
            store.set_spare_percent(spare_percent);
            earn_merges(budgets.entry(record.pool).or_default(), store.take_new_layers());
        }
    }

    /// Fills the budgets for this moment.
    pub(crate) fn fill(&mut self, now: Nanos, budgets: &mut BTreeMap<StoragePoolId, ResyncBudget>) {
        let is_busy = self.is_busy(now);
        let spare_percent = self.spare_percent(now);
        let has_spare_time = self.has_spare_time(now);
        for (pool, [copies, merges]) in &mut self.pools {
            let budget = budgets.entry(*pool).or_default();
            copies.advance(now, spare_percent, budget.in_use() > 0, budget.charged);
            merges.advance(now, spare_percent, budget.merges.running > 0, budget.merges.charged);
            let pace = Pace::of(copies.speed);
            budget.slots = copies.devices * if has_spare_time { RESYNC_SLOTS_IDLE } else { pace.slots };
            budget.is_open = !is_busy || copies.has_credit();
            budget.merges.is_open = !is_busy || merges.has_credit();
            budget.least = pace.least;
        }
    }
}

/// The budget of one pool.
#[derive(Debug, Default)]
struct Throttle {
    speed: RebuildSpeed,
    at: Nanos,
    /// Time that copies may take; overdrawn by those that took longer.
    credit_ns: i64,
    /// Bytes that the floor allows, in billionths: nanoseconds times bytes per second.
    floor: i128,
    copied: u64,
    /// Open devices that copies are made from and on.
    devices: u32,
}

impl Throttle {
    /// Time has passed; `copying`: with copies under way. `copied`: bytes in all.
    fn advance(&mut self, now: Nanos, spare_percent: u64, copying: bool, copied: u64) {
        let span = now.0.saturating_sub(self.at.0).min(i64::MAX as u64) as i64;
        self.at = self.at.max(now);
        let spent = if copying { span } else { 0 };
        let (least, most) = (-(RESYNC_DEBT_MS as i64) * NS_PER_MS, RESYNC_BURST_MS as i64 * NS_PER_MS);
        let pace = Pace::of(self.speed);
        let spare_percent = if self.speed == RebuildSpeed::Paused { 0 } else { spare_percent as i64 };
        let earned = span / 100 * pace.time_percent.max(spare_percent);
        self.credit_ns = (self.credit_ns + earned - spent).clamp(least, most);
        let rate = i128::from(pace.floor_bytes) * i128::from(self.devices);
        let taken = i128::from(copied.saturating_sub(self.copied)) * 1_000_000_000;
        // A quarter of a second's worth either way: no burst after a pause, no long wait after a fast copy.
        let bound = rate * 250_000_000;
        self.floor = (self.floor + rate * i128::from(span) - taken).clamp(-bound, bound);
        self.copied = copied;
    }

    /// True if another copy may begin while clients are served.
    fn has_credit(&self) -> bool {
        Pace::of(self.speed).time_percent >= 100 || self.credit_ns > 0 || self.floor > 0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: u64 = 1_000_000_000;
    const POOL: StoragePoolId = StoragePoolId(1);

    fn throttles(speed: RebuildSpeed) -> Throttles {
        let mut throttles = Throttles::default();
        throttles.set_pools(&BTreeMap::from([(POOL, (1, speed))]));
        throttles
    }

    /// Ten seconds of copies of a MiB that take `copy_ms` each; the part of the time that they took, and how many there were.
    fn run(speed: RebuildSpeed, copy_ms: u64, is_served: bool) -> (f64, u64) {
        let (mut throttles, mut budgets) = (throttles(speed), BTreeMap::new());
        let (mut now, mut spent, mut ends) = (0, 0, None);
        while now < 10 * SECOND {
            if is_served {
                throttles.served(Nanos(now));
            }
            now += 1_000_000;
            throttles.fill(Nanos(now), &mut budgets);
            let budget = budgets.get_mut(&POOL).unwrap();
            spent += u64::from(ends.is_some());
            if let Some((_, slot)) = ends.take_if(|(end, _)| *end <= now) {
                budget.give_back(slot);
                budget.charged += 1 << 20;
            }
            if ends.is_none() {
                ends = budget.take(Urgency::LastCopy, Nanos(now)).map(|slot| (now + copy_ms * 1_000_000, slot));
            }
        }
        (spent as f64 / 10_000.0, budgets[&POOL].charged >> 20)
    }

    #[test]
    fn gentle_copies_take_their_part_of_the_time_whatever_the_device() {
        for copy_ms in [2, 5, 10] {
            let (part, count) = run(RebuildSpeed::Gentle, copy_ms, true);
            assert!((0.15..0.27).contains(&part), "{copy_ms} ms: {part} of the time, {count} copies");
        }
    }

    #[test]
    fn a_busy_device_still_gets_its_redundancy_back() {
        for speed in [RebuildSpeed::Gentle, RebuildSpeed::Paused] {
            for copy_ms in [50, 100, 125] {
                let (part, count) = run(speed, copy_ms, true);
                let floor = 10 * (Pace::of(speed).floor_bytes as u64 >> 20);
                assert!(
                    count + 5 >= floor,
                    "{speed:?}, {copy_ms} ms: {count} copies in ten seconds, {part} of the time"
                );
            }
        }
    }

    #[test]
    fn nobody_waits_while_nobody_is_served_nor_where_copies_are_to_be_fast() {
        assert!(run(RebuildSpeed::Gentle, 5, false).0 > 0.95);
        assert!(run(RebuildSpeed::Fast, 5, true).0 > 0.95);
    }

    #[test]
    fn a_pause_holds_for_all_but_the_last_copies_also_while_nobody_is_served() {
        let (mut throttles, mut budgets) = (throttles(RebuildSpeed::Paused), BTreeMap::new());
        throttles.fill(Nanos(SECOND), &mut budgets);
        assert!(budgets[&POOL].is_open && budgets[&POOL].least == Urgency::LastCopy);
        throttles.set_pools(&BTreeMap::from([(POOL, (1, RebuildSpeed::Gentle))]));
        throttles.fill(Nanos(SECOND), &mut budgets);
        assert_eq!(budgets[&POOL].least, Urgency::Balance);
    }

    #[test]
    fn few_requests_leave_most_of_the_time_and_many_or_slow_ones_leave_none() {
        let spare = |requests: u64, each_ns: u64| {
            let mut throttles = Throttles::default();
            (0..requests).for_each(|_| throttles.served(Nanos(SECOND)));
            throttles.measure(Nanos(SECOND), requests * each_ns, 1);
            throttles.spare_percent(Nanos(SECOND))
        };
        assert_eq!([spare(30, 1_000_000), spare(5000, 0), spare(60, 10_000_000)], [94, 0, 0]);
    }

    #[test]
    fn a_rest_is_no_reason_for_a_burst() {
        let (mut throttles, mut budgets) = (throttles(RebuildSpeed::Gentle), BTreeMap::new());
        throttles.fill(Nanos(3600 * SECOND), &mut budgets);
        let (now, budget) = (Nanos(3601 * SECOND), budgets.get_mut(&POOL).unwrap());
        let _running = budget.take(Urgency::LastCopy, now).unwrap();
        budget.charged = 64 << 20;
        throttles.served(now);
        throttles.fill(now, &mut budgets);
        assert!(!budgets[&POOL].is_open, "{throttles:?}");
    }
}
