//! Credit for space, given out before it is used (I24).
//!
//! A device lets each primary that writes to it have so much under way. A primary gets new credit only with an
//! acknowledgement, so an idle one may hold old credit for long. Therefore no credit is ever larger than a fixed part of
//! the device, and as much as all of them together is kept free: while old credits may still be used, that reserve covers
//! them; once free space is down to the reserve, new credits are empty. Credit is a bound on what is under way, not an
//! amount to be used up: what an acknowledgement sets free may be used again at once, so each must carry credit that
//! knows of what it acknowledges.
//!
//! Space that thick volumes have reserved does not count as free. Their writes have credit of their own (I44).

use std::collections::BTreeMap;

use mdm_api::epoch::Nanos;
use mdm_api::ids::{DeviceId, PgId};
use mdm_api::space::{self, CREDIT_UNITS_MIN, Use, allowance};
use sds_api::peer::CreditGrant;
use sds_replica::Event as ReplicaEvent;
use sds_store::counters::Space;
use sds_store::limits::STATES_SHARE;
use smallvec::SmallVec;

use crate::action::{Action, Severity};
use crate::limits::{CREDIT_JOURNAL_MIN, FULL_AFTER_MS};
use crate::state::State;
use crate::work::WorkQueue;

/// How the devices of this server are divided among primaries.
#[derive(Default)]
pub(crate) struct CreditTask {
    /// The primaries that write to each device, each with one of its groups there.
    primaries: BTreeMap<DeviceId, BTreeMap<DeviceId, PgId>>,
    /// False at the start, and after groups or their primaries have changed.
    is_current: bool,
    /// The credit that each device last gave its primaries.
    given: BTreeMap<DeviceId, CreditGrant>,
    fullness: BTreeMap<DeviceId, Fullness>,
    /// The same for copies.
    copies_wait: BTreeMap<DeviceId, Fullness>,
}

impl CreditTask {
    /// Groups or their primaries have changed.
    pub(crate) fn outdate(&mut self) {
        self.is_current = false;
    }

    /// Recomputes the credits from the free space and the current primaries.
    pub(crate) fn renew(&mut self, state: &mut State, work: &mut WorkQueue) {
        if !self.is_current {
            renew_reservations(state);
            self.find_primaries(state);
        }
        let devices: SmallVec<DeviceId, 32> = self.primaries.keys().copied().collect();
        devices.into_iter().for_each(|device| self.give_out(state, device, work));
    }

    /// Finds the primaries that write to each device of this server, from the configurations.
    fn find_primaries(&mut self, state: &mut State) {
        let mut primaries: BTreeMap<DeviceId, BTreeMap<DeviceId, PgId>> = BTreeMap::new();
        let mut groups: BTreeMap<DeviceId, u64> = BTreeMap::new();
        for (pg, device, group) in state.groups.iter() {
            *groups.entry(device).or_default() += 1;
            if let Some(primary) = group.config().and_then(|config| config.primary) {
                primaries.entry(device).or_default().insert(primary, pg);
            }
        }
        for (device, store) in state.devices.open_stores_mut() {
            if let Some(primaries) = primaries.get(&device) {
                store.set_primaries(primaries.len() as u64);
            }
        }
        self.primaries = primaries;
        self.is_current = true;
        self.given.clear();
        for (device, groups) in groups {
            let open = state.devices.open(device);
            if let (Some(open), Some(credits)) = (open, state.groups.credits_mut()) {
                credits.set_state_bytes(device, state_bytes(&open.store().space(), groups));
            }
        }
    }

    /// Redistributes a device's remaining space after each upkeep of its store. An upkeep lies between each request and
    /// its acknowledgement, so no primary counts on space that is already taken (I24).
    pub(crate) fn give_out(&mut self, state: &mut State, device: DeviceId, work: &mut WorkQueue) {
        let (Some(primaries), Some(credits)) = (self.primaries.get(&device), state.groups.credits_mut()) else {
            return;
        };
        let Some(open) = state.devices.open(device) else { return };
        let credit = credit_of(&open.store().space(), primaries.len() as u64);
        let before = self.given.insert(device, credit);
        if before == Some(credit) {
            return; // as long as there is plenty
        }
        let has_grown = before.is_some_and(|before| ends_shortage(before, credit));
        for (primary, pg) in primaries {
            credits.set_credit(device, *primary, credit);
            if has_grown && *primary != device {
                work.for_replica(*pg, device, ReplicaEvent::GrantGrown);
            }
        }
    }

    /// Says once when writes begin to wait for room on a device, and when they do no longer.
    pub(crate) fn watch_room(&mut self, state: &State, out: &mut Vec<Action>) {
        for (device, credit) in &self.given {
            let is_short = credit.aus < CREDIT_UNITS_MIN;
            let fullness = self.fullness.entry(*device).or_default();
            if !fullness.has_changed(state.now(), is_short) {
                continue;
            }
            out.push(if is_short {
                let text = "is full: writes hang until space is free; add devices to its storage pool, or remove or trim volumes";
                Action::notice(Severity::Warning, format!("device {device} {text}"))
            } else {
                Action::notice(Severity::Warning, format!("device {device} has free space again: writes continue"))
            });
        }
        let given = &self.given;
        for device in given.keys() {
            let open = state.devices.open(*device);
            let waits = open.is_some_and(|open| open.store().copies_wait());
            self.copies_wait.entry(*device).or_default().has_changed(state.now(), waits);
        }
        self.copies_wait.retain(|device, _| given.contains_key(device));
        self.fullness.retain(|device, _| given.contains_key(device));
    }

    /// True while writes wait for room on the device.
    pub(crate) fn is_full(&self, device: DeviceId) -> bool {
        self.fullness.get(&device).is_some_and(|fullness| fullness.is_full)
    }

    /// True while copies wait for space on the device.
    pub(crate) fn copies_wait(&self, device: DeviceId) -> bool {
        self.copies_wait.get(&device).is_some_and(|fullness| fullness.is_full)
    }
}

/// Groups or thick volumes have changed.
fn renew_reservations(state: &mut State) {
    let (thick, mut chunks) = (state.volumes.thick(), BTreeMap::<DeviceId, u64>::new());
    for (pg, device, _) in state.groups.iter().take_while(|_| !thick.is_empty()) {
        *chunks.entry(device).or_default() += thick.chunks_in(pg);
    }
    for (device, store) in state.devices.open_stores_mut() {
        store.inner_mut().reserve(thick.layers(), chunks.get(&device).copied().unwrap_or(0));
    }
    if let Some(credits) = state.groups.credits_mut() {
        credits.set_thick(thick.layers().clone());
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

/// True if the old credit may have been too small for a write, and the new one is much larger. A primary that waits sends nothing that
/// would be acknowledged, so it would hear of the new credit only when it asks again.
fn ends_shortage(before: CreditGrant, now: CreditGrant) -> bool {
    let has_grown = |before: u64, now: u64, enough: u64| before < enough && (now >= enough || now > 2 * before);
    has_grown(before.journal_bytes, now.journal_bytes, CREDIT_JOURNAL_MIN)
        || has_grown(before.aus, now.aus, CREDIT_UNITS_MIN)
        || has_grown(before.thick_aus, now.thick_aus, CREDIT_UNITS_MIN)
}

/// What each of `primaries` may have under way.
fn credit_of(space: &Space, primaries: u64) -> CreditGrant {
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
    CreditGrant { aus, thick_aus, journal_bytes: journal_credit(space, primaries) }
}

/// While the journal has room for the largest write, every credit covers one. With very many primaries, the credits then
/// exceed the room. An append that finds none waits until the tail has moved ([`crate::devices::store`]).
fn journal_credit(space: &Space, primaries: u64) -> u64 {
    let room = space.journal_free.saturating_sub(space::reserve(space.journal_total, primaries, CREDIT_JOURNAL_MIN));
    let least = if room >= CREDIT_JOURNAL_MIN { CREDIT_JOURNAL_MIN } else { 0 };
    let credit = space::credit(space.journal_total, space.journal_free, primaries, CREDIT_JOURNAL_MIN).max(least);
    match space.log_percent {
        100.. => 0,
        75.. => credit.min(CREDIT_JOURNAL_MIN),
        _ => credit,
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
        let credit = credit_of(&space, 10);
        assert!(credit.aus >= 17 && credit.journal_bytes > (1 << 20) + 8192, "{credit:?}");
    }

    #[test]
    fn a_small_journal_takes_the_largest_write_from_any_number_of_primaries() {
        let space = Space { journal_total: 64 << 20, journal_free: 20 << 20, ..Space::default() };
        assert!([4, 50, 1000].into_iter().all(|primaries| journal_credit(&space, primaries) >= CREDIT_JOURNAL_MIN));
    }

    #[test]
    fn clients_wait_when_the_log_fills_its_memory_although_the_journal_has_room() {
        let space =
            |log_percent| Space { journal_total: 4 << 30, journal_free: 3 << 30, log_percent, ..Space::default() };
        assert_eq!([50, 80, 100].map(|percent| journal_credit(&space(percent), 2)), [128 << 20, CREDIT_JOURNAL_MIN, 0]);
    }

    /// How much of a device's data area is used, in percent, when writes of so many units begin to wait.
    fn fills(data_mib: u64, primaries: u64, units: u64) -> u64 {
        let (aus_total, records_total) = (16 * data_mib, (2 * data_mib).max(720));
        let mut space =
            Space { aus_total, records_total, journal_total: 64 << 20, journal_free: 60 << 20, ..Space::default() };
        let mut used = 0;
        loop {
            (space.aus_free, space.records_free) = (aus_total - used, records_total - used.div_ceil(16));
            if credit_of(&space, primaries).aus < units {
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
            let credit = credit_of(&space, primaries);
            assert!(credit.aus > 1 && credit.journal_bytes > 64 << 10, "{primaries}: {credit:?}");
        }
    }
}
