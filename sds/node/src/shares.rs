//! Shares of space, given out before it is used (I24), and the budget of resync.
//!
//! A device lets each primary that writes to it have so much under way. A primary gets a new share only with an
//! acknowledgement, so an idle one may hold an old share for long. Therefore no share is ever larger than a fixed part of
//! the device, and as much as all of them together is kept free: while old shares may still be used, that reserve covers
//! them; once free space is down to the reserve, new shares are empty. A share is a bound on what is under way, not an
//! amount to be used up: what an acknowledgement sets free may be used again at once, so each must carry a share that
//! knows of what it acknowledges.
//!
//! Space that thick volumes have reserved does not count as free. Their writes have a share of their own (I44).

use std::collections::BTreeMap;

use mdm_api::epoch::Nanos;
use mdm_api::ids::{DeviceId, PgId};
use mdm_api::space::{self, CREDIT_UNITS_MIN, UNIT_BYTES, Use, allowance};
use sds_api::block::AU_BYTES;
use sds_api::peer::CreditGrant;
use sds_store::counters::Space;
use sds_store::limits::STATES_SHARE;
use smallvec::SmallVec;

use crate::action::{Action, Severity};
use crate::devices::Stage;
use crate::limits::{FULL_AFTER_MS, SHARE_JOURNAL_MIN};
use crate::node::{Node, Work};
use crate::throttle::earn_merges;

const _: () = assert!(UNIT_BYTES == AU_BYTES as u64);

/// How the devices of this server are shared among primaries.
#[derive(Default)]
pub(crate) struct Shares {
    /// The primaries that write to each device, each with one of its groups there.
    primaries: BTreeMap<DeviceId, BTreeMap<DeviceId, PgId>>,
    /// False at the start, and after groups or their primaries have changed.
    is_current: bool,
    /// The share that each device last gave its primaries.
    given: BTreeMap<DeviceId, CreditGrant>,
    fullness: BTreeMap<DeviceId, Fullness>,
    /// The same for copies.
    copies_wait: BTreeMap<DeviceId, Fullness>,
}

impl Shares {
    /// Groups or their primaries have changed.
    pub(crate) fn outdate(&mut self) {
        self.is_current = false;
    }
}

impl Node {
    /// Recomputes the shares from the free space and the current primaries.
    pub(crate) fn renew_shares(&mut self) {
        if !self.shares.is_current {
            self.renew_reservations();
            self.find_primaries();
        }
        let devices: SmallVec<DeviceId, 32> = self.shares.primaries.keys().copied().collect();
        devices.into_iter().for_each(|device| self.share_out(device));
    }

    /// Finds the primaries that write to each device of this server, from the configurations.
    fn find_primaries(&mut self) {
        let mut primaries: BTreeMap<DeviceId, BTreeMap<DeviceId, PgId>> = BTreeMap::new();
        let mut groups: BTreeMap<DeviceId, u64> = BTreeMap::new();
        for (pg, device, group) in self.groups.iter() {
            *groups.entry(device).or_default() += 1;
            if let Some(primary) = group.last_sent.as_ref().and_then(|sent| sent.config.primary) {
                primaries.entry(device).or_default().insert(primary, pg);
            }
        }
        for (device, primaries) in &primaries {
            if let Some(Stage::Open(open)) = self.devices.get_mut(device).map(|slot| &mut slot.stage) {
                open.store.primaries = primaries.len() as u64;
            }
        }
        self.shares.primaries = primaries;
        self.shares.is_current = true;
        self.shares.given.clear();
        for (device, groups) in groups {
            let open = self.devices.get(&device).and_then(|slot| slot.open());
            if let (Some(open), Some(context)) = (open, self.context.as_mut()) {
                context.credits.set_state_bytes(device, state_bytes(&open.store.space(), groups));
            }
        }
    }

    /// Redistributes a device's remaining space after each upkeep of its store. An upkeep lies between each request and
    /// its acknowledgement, so no primary counts on space that is already taken (I24).
    pub(crate) fn share_out(&mut self, device: DeviceId) {
        let (Some(primaries), Some(context)) = (self.shares.primaries.get(&device), self.context.as_mut()) else {
            return;
        };
        let Some(open) = self.devices.get(&device).and_then(|slot| slot.open()) else { return };
        let share = share(&open.store.space(), primaries.len() as u64);
        let before = self.shares.given.insert(device, share);
        if before == Some(share) {
            return; // as long as there is plenty
        }
        let has_grown = before.is_some_and(|before| ends_shortage(before, share));
        for (primary, pg) in primaries {
            context.credits.set_share(device, *primary, share);
            if has_grown && *primary != device {
                self.work.push_back(Work::Replica { pg: *pg, device, event: sds_replica::Event::GrantGrown });
            }
        }
    }

    /// For observers: true if a write waits for credit.
    pub fn waits_for_credit(&self) -> bool {
        self.context.as_ref().is_some_and(|context| context.credits.has_waiters())
    }

    /// For observers: a replica whose write waits for credit that is there. Between events there is none.
    pub fn missed_credit(&self) -> Option<(PgId, DeviceId)> {
        let context = self.context.as_ref().filter(|context| context.credits.has_waiters())?;
        let missed = self.groups.iter().find(|(_, _, group)| group.replica.has_missed_credit(context));
        missed.map(|(pg, device, _)| (pg, device))
    }

    /// Says once when writes begin to wait for room on a device, and when they do no longer.
    pub(crate) fn watch_room(&mut self, out: &mut Vec<Action>) {
        for (device, share) in &self.shares.given {
            let is_short = share.aus < CREDIT_UNITS_MIN;
            let fullness = self.shares.fullness.entry(*device).or_default();
            if !fullness.has_changed(self.now, is_short) {
                continue;
            }
            out.push(if is_short {
                let text = "is full: writes hang until space is free; add devices to its storage pool, or remove or trim volumes";
                Action::notice(Severity::Warning, format!("device {device} {text}"))
            } else {
                Action::notice(Severity::Warning, format!("device {device} has free space again: writes continue"))
            });
        }
        let shared = &self.shares.given;
        for device in shared.keys() {
            let open = self.devices.get(device).and_then(|slot| slot.open());
            let waits = open.is_some_and(|open| open.store.copies_wait());
            self.shares.copies_wait.entry(*device).or_default().has_changed(self.now, waits);
        }
        self.shares.copies_wait.retain(|device, _| shared.contains_key(device));
        self.shares.fullness.retain(|device, _| shared.contains_key(device));
    }

    /// True while writes wait for room on the device.
    pub(crate) fn is_full(&self, device: DeviceId) -> bool {
        self.shares.fullness.get(&device).is_some_and(|fullness| fullness.is_full)
    }

    /// True while copies wait for space on the device.
    pub(crate) fn copies_wait(&self, device: DeviceId) -> bool {
        self.shares.copies_wait.get(&device).is_some_and(|fullness| fullness.is_full)
    }

    /// Resync by the speeds of the pools that have open devices here, and by how many these are.
    pub(crate) fn count_devices(&mut self) {
        let open = self.devices.iter().filter(|(_, slot)| slot.open().is_some());
        let pools = open.filter_map(|(device, _)| self.map.storage_pool(self.map.device(*device)?.pool));
        let mut counts = BTreeMap::new();
        for pool in pools {
            counts.entry(pool.id).or_insert((0, pool.rebuild_speed())).0 += 1;
        }
        self.throttles.set_pools(&counts);
    }

    /// Tells all background work how much time clients leave unused, and how many layers they have created.
    pub(crate) fn measure_clients(&mut self) {
        let open = || self.devices.values().filter_map(|slot| slot.open());
        let waited_ns = self.counters.reads().total_ns + open().map(|open| open.store.append_ns).sum::<u64>();
        // Hard disks work side by side. With faster ones, a copy delays clients in the one event loop.
        let hard_disks = self.devices.values().filter(|slot| slot.queue.is_limited()).count();
        self.throttles.measure(self.now, waited_ns, hard_disks as u64);
        let spare_percent = self.throttles.spare_percent(self.now);
        let Some(context) = self.context.as_mut() else { return };
        context.background.spare_percent = spare_percent;
        for (device, slot) in &mut self.devices {
            let (Some(store), Some(record)) = (slot.store_mut(), self.map.device(*device)) else { continue };
            store.set_spare_percent(spare_percent);
            earn_merges(context.resync.entry(record.pool).or_default(), store.take_new_layers());
        }
    }

    /// What resync may take at this moment: computed in each step.
    pub(crate) fn pace_resync(&mut self) {
        if let Some(context) = self.context.as_mut() {
            self.throttles.fill(self.now, &mut context.resync);
        }
    }
}

/// Whether writes wait for room on a device, and since when it seems otherwise than was last reported.
#[derive(Default)]
struct Fullness {
    is_full: bool,
    differs_since: Option<Nanos>,
}

impl Fullness {
    /// True if it has become full, or has room again. Units that wait for a checkpoint make it seem full for moments.
    fn has_changed(&mut self, now: Nanos, seems_full: bool) -> bool {
        if seems_full == self.is_full {
            self.differs_since = None;
            return false;
        }
        let since = *self.differs_since.get_or_insert(now);
        let is_certain = now.ms_since(since) >= FULL_AFTER_MS;
        if is_certain {
            *self = Self { is_full: seems_full, differs_since: None };
        }
        is_certain
    }
}

/// True if a device has room for this use, beside what thick volumes have reserved.
pub(crate) fn allows(of: Use, space: &Space, primaries: u64) -> bool {
    allowance(of, &space.without_reservations().fill(), primaries).is_ok()
}

/// True if the old share may have been too small for a write, and the new one is much larger. A primary that waits sends nothing that
/// would be acknowledged, so it would hear of the new share only when it asks again.
fn ends_shortage(before: CreditGrant, now: CreditGrant) -> bool {
    let has_grown = |before: u64, now: u64, enough: u64| before < enough && (now >= enough || now > 2 * before);
    has_grown(before.journal_bytes, now.journal_bytes, SHARE_JOURNAL_MIN)
        || has_grown(before.aus, now.aus, CREDIT_UNITS_MIN)
        || has_grown(before.thick_aus, now.thick_aus, CREDIT_UNITS_MIN)
}

/// What each of `primaries` may have under way.
fn share(space: &Space, primaries: u64) -> CreditGrant {
    let aus = units(&space.without_reservations(), primaries);
    let thick_aus = if space.aus_thick + space.aus_owed == 0 {
        aus
    } else if space.covers_reservations() {
        // Never empty. Freed units may be unusable until a checkpoint, and only a little is under way meanwhile.
        (space.aus_free / primaries)
            .clamp(CREDIT_UNITS_MIN, space::largest_credit(space.aus_total, primaries, CREDIT_UNITS_MIN))
    } else {
        units(space, primaries)
    };
    CreditGrant { aus, thick_aus, journal_bytes: journal_share(space, primaries) }
}

/// While the journal has room for the largest write, every share covers one. With very many primaries, the shares then
/// exceed the room. An append that finds none waits until the tail has moved ([`crate::stores`]).
fn journal_share(space: &Space, primaries: u64) -> u64 {
    let room = space.journal_free.saturating_sub(space::reserve(space.journal_total, primaries, SHARE_JOURNAL_MIN));
    let least = if room >= SHARE_JOURNAL_MIN { SHARE_JOURNAL_MIN } else { 0 };
    let share = space::credit(space.journal_total, space.journal_free, primaries, SHARE_JOURNAL_MIN).max(least);
    match space.log_percent {
        100.. => 0,
        75.. => share.min(SHARE_JOURNAL_MIN),
        _ => share,
    }
}

fn units(space: &Space, primaries: u64) -> u64 {
    allowance(Use::Write, &space.fill(), primaries).unwrap_or(0)
}

/// What the saved state of each of `groups` may take, so that there is always room for all of them. A store takes none that is longer
/// than a 32nd of its journal.
fn state_bytes(space: &Space, groups: u64) -> usize {
    (space.journal_total / (STATES_SHARE * groups).max(32)) as usize
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_fresh_device_gives_everybody_room_for_a_whole_chunk() {
        let space = Space {
            aus_total: 60_000,
            aus_free: 60_000,
            records_total: 7500,
            records_free: 7500,
            journal_total: 64 << 20,
            journal_free: 60 << 20,
            ..Space::default()
        };
        let share = share(&space, 10);
        assert!(share.aus >= 17 && share.journal_bytes > (1 << 20) + 8192, "{share:?}");
    }

    #[test]
    fn a_small_journal_takes_the_largest_write_from_any_number_of_primaries() {
        let space = Space { journal_total: 64 << 20, journal_free: 20 << 20, ..Space::default() };
        assert!([4, 50, 1000].into_iter().all(|primaries| journal_share(&space, primaries) >= SHARE_JOURNAL_MIN));
    }

    #[test]
    fn clients_wait_when_the_log_fills_its_memory_although_the_journal_has_room() {
        let space =
            |log_percent| Space { journal_total: 4 << 30, journal_free: 3 << 30, log_percent, ..Space::default() };
        assert_eq!([50, 80, 100].map(|percent| journal_share(&space(percent), 2)), [128 << 20, SHARE_JOURNAL_MIN, 0]);
    }

    /// How much of a device's data area is used, in percent, when writes of so many units begin to wait.
    fn fills(data_mib: u64, primaries: u64, units: u64) -> u64 {
        let (aus_total, records_total) = (16 * data_mib, (2 * data_mib).max(720));
        let mut space =
            Space { aus_total, records_total, journal_total: 64 << 20, journal_free: 60 << 20, ..Space::default() };
        let mut used = 0;
        loop {
            (space.aus_free, space.records_free) = (aus_total - used, records_total - used.div_ceil(16));
            if share(&space, primaries).aus < units {
                return used * 100 / aus_total;
            }
            used += units;
        }
    }

    #[test]
    fn small_devices_fill_as_far_as_large_ones() {
        for data_mib in [95, 400, 1900, 100_000] {
            for units in [1, 16] {
                assert!(fills(data_mib, 3, units) >= 90, "{data_mib} MiB, {units}: {}", fills(data_mib, 3, units));
            }
        }
        for (data_mib, primaries) in [(95, 6), (400, 12), (1900, 40)] {
            assert!(fills(data_mib, primaries, 16) > 50, "{data_mib}, {primaries}: {}", fills(data_mib, primaries, 16));
        }
    }

    #[test]
    fn a_device_is_full_when_it_stays_so() {
        let mut fullness = Fullness::default();
        let at = |ms| Nanos(0).plus_ms(ms);
        assert!(!fullness.has_changed(at(0), true));
        assert!(!fullness.has_changed(at(FULL_AFTER_MS - 1), false), "a checkpoint brought room");
        assert!(!fullness.has_changed(at(FULL_AFTER_MS), true));
        assert!(fullness.has_changed(at(2 * FULL_AFTER_MS), true) && fullness.is_full);
        assert!(!fullness.has_changed(at(9 * FULL_AFTER_MS), true), "said once");
    }

    // Found by simulation: what was kept free was counted in units, of which a device has many more than records.
    #[test]
    fn a_small_empty_device_gives_everybody_something() {
        let space = Space {
            aus_total: 1269,
            aus_free: 1269,
            records_total: 162,
            records_free: 160,
            journal_total: 16 << 20,
            journal_free: 15 << 20,
            ..Space::default()
        };
        for primaries in 1..=8 {
            let share = share(&space, primaries);
            assert!(share.aus > 1 && share.journal_bytes > 64 << 10, "{primaries}: {share:?}");
        }
    }
}
