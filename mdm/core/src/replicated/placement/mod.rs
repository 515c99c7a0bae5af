//! The choice of devices for groups.
//!
//! First the constraint: two copies of a group never lie in one fault unit (a fault set, or a server that is in none).
//! Next the [rule for zones](zones).
//! Then balance: each device's share of replicas follows its size, as far as these allow. Then mesh: every device
//! shares groups with as many others as possible, so that a rebuild reads from all of them. Then the fewest moves: a
//! table that is good enough is left alone. Integers only, and ties are broken by a fixed mix, so that every member of the
//! metadata manager's group comes to the same table.

mod balance;
mod initial;
mod share;
#[cfg(test)]
mod tests;
mod zones;

use std::collections::BTreeMap;

use mdm_api::ids::{DeviceId, StoragePoolId};
use mdm_api::model::StoragePool;
use mdm_api::model::{DeviceState, Sds};

use crate::replicated::state::{Brief, FaultUnit, State};

pub use balance::Move;
pub(crate) use initial::Planner;
pub use initial::initial_table;
pub(crate) use mdm_api::placement::mix;
pub use share::usable_bytes;
pub(crate) use share::{ONE, Units, targets};
pub(crate) use zones::zone_copies_max;
pub use zones::{Taken, ZoneLimit};

/// A device as placement sees it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Slot {
    /// What it fails with.
    pub unit: FaultUnit,
    /// `None` if its pool does not follow the rule for zones.
    pub zone: Option<ZoneLimit>,
    /// Its size: what its share follows. Never 0.
    pub weight: u64,
}

/// The replicas of the striped groups of one pool, as they lie and as they should.
#[derive(Clone, Debug)]
pub struct PoolTable {
    /// Devices that are in use and to stay.
    pub slots: BTreeMap<DeviceId, Slot>,
    /// Those devices, and all others that have replicas.
    shares: BTreeMap<DeviceId, Share>,
}

#[derive(Clone, Copy, Debug, Default)]
struct Share {
    /// `None`: placement may not use the device.
    slot: Option<Slot>,
    /// Replicas that it should have, in 2^-20ths.
    target: u64,
    /// Replicas that it has, the ones on their way included.
    load: u64,
}

impl Share {
    fn deficit(&self) -> i64 {
        i64::try_from(self.target).unwrap_or(i64::MAX) - i64::try_from(self.load * ONE).unwrap_or(i64::MAX)
    }
}

/// The devices of a pool that placement may use: in use and to stay. Their server may be away for the moment.
pub fn slots(state: &State, pool: StoragePoolId) -> BTreeMap<DeviceId, Slot> {
    slots_in(state, pool).collect()
}

/// The same, in order.
pub(crate) fn slots_in(state: &State, pool: StoragePoolId) -> impl Iterator<Item = (DeviceId, Slot)> {
    slots_under(state, pool, state.zone_copies_max(pool))
}

/// The same, if a zone could hold so many of a group's copies.
pub(crate) fn slots_under(
    state: &State,
    pool: StoragePoolId,
    zone_copies_max: Option<u8>,
) -> impl Iterator<Item = (DeviceId, Slot)> {
    let own = state.devices_with_servers().filter(move |(device, _)| device.pool == pool);
    own.filter_map(move |(device, sds)| Some((device.id, Slot::of(device, sds, zone_copies_max)?)))
}

impl Slot {
    /// `None`: placement may not use the device.
    pub(crate) fn of(device: &Brief, sds: Option<&Sds>, zone_copies_max: Option<u8>) -> Option<Self> {
        (device.state == DeviceState::Normal).then_some(Self::on(sds?, device.size_bytes, zone_copies_max))
    }

    /// A device of this size on a server, in a pool with that limit.
    pub(crate) fn on(sds: &Sds, size_bytes: u64, zone_copies_max: Option<u8>) -> Self {
        let zone = sds.zone.zip(zone_copies_max).map(|(zone, copies_max)| ZoneLimit { zone, copies_max });
        Self { unit: FaultUnit::of(sds), zone, weight: size_bytes.max(1) }
    }
}

impl PoolTable {
    /// The table of a pool.
    pub fn of(state: &State, pool: StoragePoolId) -> Self {
        Self::of_devices(state, pool, |_| true)
    }

    /// The table of a pool whose groups are to be spread over only these devices.
    pub(crate) fn of_devices(state: &State, pool: StoragePoolId, is_used: impl Fn(DeviceId) -> bool) -> Self {
        let slots = slots_in(state, pool).filter(|(device, _)| is_used(*device)).collect();
        let (copies, pg_count) =
            state.storage_pools().get(&pool).map_or((1, 0), |pool| (usize::from(pool.copies), pool.pg_count));
        // A replacement counts where it goes, not where it comes from.
        let loads = state.pgs.holdings_in(pool).map(|(device, holding)| (device, holding.load()));
        Self::new(slots, copies, pg_count, loads)
    }

    /// The table of `pg_count` groups on these devices. `loads` gives the replicas that devices have; a device may occur more than once.
    pub fn new(
        slots: BTreeMap<DeviceId, Slot>,
        copies: usize,
        pg_count: u32,
        loads: impl Iterator<Item = (DeviceId, u64)>,
    ) -> Self {
        let targets = slots.iter().zip(targets(&slots, copies, pg_count).into_values());
        let mut shares: BTreeMap<DeviceId, Share> =
            targets.map(|((device, slot), target)| (*device, Share { slot: Some(*slot), target, load: 0 })).collect();
        loads.for_each(|(device, load)| shares.entry(device).or_default().load += load);
        Self { slots, shares }
    }

    /// How many replicas, in 2^-20ths, the device has too few (negative: too many).
    pub(crate) fn deficit(&self, device: DeviceId) -> i64 {
        self.shares.get(&device).map_or(0, Share::deficit)
    }

    /// The devices that placement may use, each with its deficit.
    fn usable(&self) -> impl Iterator<Item = (DeviceId, Slot, i64)> + Clone {
        self.shares.iter().filter_map(|(device, share)| Some((*device, share.slot?, share.deficit())))
    }

    /// The best device for one more copy beside the ones that stay: of those that `may`, one that has the
    /// most too few; among equals, one that `seed` picks. Counts it in.
    pub fn choose(&mut self, taken: &Taken, seed: u64, may: impl Fn(DeviceId) -> bool) -> Option<DeviceId> {
        let candidates = self.usable().filter(|(_, slot, _)| taken.is_free(slot.unit, slot.zone));
        let (best, _) = greatest(candidates.clone().map(|(device, _, deficit)| (deficit, device)), &may)?;
        // Within one replica of the best, the seed decides: neighbours in the table do not all go to one device.
        let one = i64::try_from(ONE).unwrap_or(i64::MAX);
        let near = candidates.filter(|(.., deficit)| *deficit > best - one);
        let (_, chosen) = greatest(near.map(|(device, ..)| (mix(seed ^ device.0), device)), &may)?;
        self.place(chosen);
        Some(chosen)
    }

    pub(crate) fn place(&mut self, device: DeviceId) {
        self.shares.entry(device).or_default().load += 1;
    }

    pub(crate) fn unplace(&mut self, device: DeviceId) {
        if let Some(share) = self.shares.get_mut(&device) {
            share.load = share.load.saturating_sub(1);
        }
    }
}

/// The first device with the greatest rank, of those that `may`. That question is costly, so only a device that would win is asked.
pub(crate) fn greatest<R: Ord + Copy>(
    ranked: impl Iterator<Item = (R, DeviceId)>,
    may: impl Fn(DeviceId) -> bool,
) -> Option<(R, DeviceId)> {
    ranked.fold(
        None,
        |best, (rank, device)| {
            if best.is_none_or(|(most, _)| rank > most) && may(device) { Some((rank, device)) } else { best }
        },
    )
}

/// Bytes of data that the pool's devices could hold without any reserve. It bounds the sizes of thin volumes, by a rule of the log.
pub(crate) fn raw_capacity(state: &State, pool: &StoragePool) -> u64 {
    Units::of(slots_in(state, pool.id).map(|(_, slot)| Slot { zone: None, ..slot })).usable_bytes(pool.copies)
}
