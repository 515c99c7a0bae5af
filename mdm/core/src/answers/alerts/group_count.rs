//! Pools with too few placement groups for their devices.
//!
//! A device holds whole copies of groups, and all groups of a pool are about equal in size. If a device's share is only a few copies,
//! rounding leaves some devices much fuller than others, and the pool is full when they are.
//!
//! While data is being rebalanced, the best possible placement counts. Afterwards the actual one counts: with devices of different
//! sizes, the balancer can stop well short of the best.

use mdm_api::command::{Alert, Severity};
use mdm_api::ids::DeviceId;
use mdm_api::limits::PG_COUNT_MAX;
use mdm_api::model::StoragePool;
use mdm_api::text::size;

use super::alert;
use crate::observed::survey::Survey;
use crate::replicated::placement::{Slot, ZoneLimit, usable_bytes};
use crate::replicated::state::{FaultUnit, State};

/// The fullest device may be this many percent above the mean.
const EXCESS_PERCENT_MAX: u128 = 15;
/// A smaller loss of capacity is not worth moving all volumes.
const LOST_BYTES_MIN: u64 = 1 << 30;
/// The advised number of groups gives the smallest device this many copies. The balancer may leave a device up to two copies above
/// its share, and that is then less than [`EXCESS_PERCENT_MAX`].
const COPIES_ADVISED: u128 = 14;
/// The search for the capacity ends when its error is below one part in so many.
const PRECISION: u64 = 4096;

pub(super) fn check(state: &State, survey: &Survey<'_>) -> Vec<Alert> {
    let of = |pool: &StoragePool| {
        let mut devices = Devices::default();
        for (row, slot) in survey.in_pool(pool.id).filter_map(|row| Some((row, row.slot?))) {
            devices.add(row.id, slot, row.load);
        }
        too_few(state, pool, devices)
    };
    state.storage_pools().values().filter_map(of).collect()
}

fn too_few(state: &State, pool: &StoragePool, mut devices: Devices) -> Option<Alert> {
    devices.0.sort_by_key(|batch| (batch.zone, batch.unit));
    let even = devices.even_bytes(pool.copies);
    if even < LOST_BYTES_MIN {
        return None;
    }
    let is_enough = |groups: u32| devices.hold(pool.copies, groups, tolerable_group_bytes(even, groups));
    let tolerable = tolerable_group_bytes(even, pool.pg_count);
    let group_bytes = match devices.largest_group_at_rest(pool, even) {
        Some(bytes) if bytes < tolerable => bytes,
        None if !is_enough(pool.pg_count) => devices.largest_group(pool.copies, pool.pg_count, tolerable),
        Some(_) | None => return None,
    };
    let capacity = group_bytes.saturating_mul(u64::from(pool.pg_count));
    let lost = Some(even.saturating_sub(capacity)).filter(|lost| *lost >= LOST_BYTES_MIN)?;
    let message = format!(
        "{} placement groups are too few for its {} devices: the fullest device is at least {} % above the mean, so {} of {} \
         cannot be used",
        pool.pg_count,
        devices.0.iter().map(|batch| batch.count).sum::<u64>(),
        u128::from(lost) * 100 / u128::from(capacity.max(1)),
        size(lost),
        size(even),
    );
    let advised = devices.advised_groups(even);
    let remedy = if advised > pool.pg_count && is_enough(advised) {
        let domain = &state.protection_domains().get(&pool.protection_domain)?.name;
        format!(
            "move the volumes to a pool with {advised} groups; they can stay in use. Create it with `scli storage-pool add --name NEW \
             --protection-domain {domain} --copies {} --min-in-sync {} --placement-groups {advised}`. Give it devices with `scli device \
             add --sds SDS --path PATH --storage-pool NEW`. Run `scli volume move VOLUME --storage-pool NEW` for each volume, on the \
             host that uses it. Then free each remaining device with `scli device remove DEVICE` and add it to the new pool",
            pool.copies, pool.min_isr
        )
    } else {
        format!(
            "divide the devices among several pools, each with devices of one size: even {PG_COUNT_MAX} groups are too few"
        )
    };
    Some(alert(Severity::Warning, "pool_too_few_groups", format!("storage pool {}", pool.name), message, remedy))
}

/// The size that groups must be able to reach if the fullest device is to stay within the limit.
fn tolerable_group_bytes(even_bytes: u64, groups: u32) -> u64 {
    let bytes = u128::from(even_bytes) * 100 / ((100 + EXCESS_PERCENT_MAX) * u128::from(groups.max(1)));
    u64::try_from(bytes).unwrap_or(u64::MAX).max(1)
}

/// Devices of one size in one fault unit.
struct Batch {
    first: DeviceId,
    unit: FaultUnit,
    zone: Option<ZoneLimit>,
    device_bytes: u64,
    count: u64,
    /// The copies of groups that these devices hold together, and the fewest and the most on one of them.
    load: u64,
    least_load: u64,
    most_load: u64,
}

/// The devices of a pool. The disks of a server are mostly alike, so there is about one batch for each server.
#[derive(Default)]
struct Devices(Vec<Batch>);

impl Devices {
    fn add(&mut self, first: DeviceId, Slot { unit, zone, weight: device_bytes }: Slot, load: u64) {
        match self.0.last_mut() {
            Some(last) if (last.unit, last.device_bytes) == (unit, device_bytes) => {
                (last.count, last.load) = (last.count + 1, last.load + load);
                (last.least_load, last.most_load) = (last.least_load.min(load), last.most_load.max(load));
            }
            _ => self.0.push(Batch {
                first,
                unit,
                zone,
                device_bytes,
                count: 1,
                load,
                least_load: load,
                most_load: load,
            }),
        }
    }

    /// The size of a group at which the first device is full. `None`: the table is incomplete, or the balancer may still change it.
    fn largest_group_at_rest(&self, pool: &StoragePool, even_bytes: u64) -> Option<u64> {
        // Copies above the device's share, times `even_bytes`.
        let surplus = |batch: &Batch, load: u64| {
            i128::from(load) * i128::from(even_bytes) - i128::from(batch.device_bytes) * i128::from(pool.pg_count)
        };
        let most = self.0.iter().map(|batch| surplus(batch, batch.most_load)).max()?;
        let least = self.0.iter().map(|batch| surplus(batch, batch.least_load)).min()?;
        let load: u64 = self.0.iter().map(|batch| batch.load).sum();
        // The balancer moves a copy only between devices that are two copies apart.
        if load != u64::from(pool.copies) * u64::from(pool.pg_count) || most - least >= 2 * i128::from(even_bytes) {
            return None;
        }
        self.0.iter().filter_map(|batch| batch.device_bytes.checked_div(batch.most_load)).min()
    }

    /// The capacity if data could be spread in arbitrarily small pieces.
    fn even_bytes(&self, copies: u8) -> u64 {
        let slot = |batch: &Batch| Slot {
            unit: batch.unit,
            zone: batch.zone,
            weight: batch.device_bytes.saturating_mul(batch.count),
        };
        usable_bytes(&self.0.iter().map(|batch| (batch.first, slot(batch))).collect(), copies)
    }

    /// True if some placement has room for all copies of groups of this size. The batches must be sorted by zone and fault unit.
    fn hold(&self, copies: u8, groups: u32, group_bytes: u64) -> bool {
        let room = |batch: &Batch| u128::from(batch.device_bytes / group_bytes) * u128::from(batch.count);
        // A fault unit holds at most one copy of each group.
        let of_unit = |unit: &[Batch]| unit.iter().map(room).sum::<u128>().min(u128::from(groups));
        let of_zone = |zone: &[Batch]| {
            let most = zone[0].zone.map_or(u128::MAX, |zone| u128::from(zone.copies_max) * u128::from(groups));
            zone.chunk_by(|one, next| one.unit == next.unit).map(of_unit).sum::<u128>().min(most)
        };
        let places: u128 = self.0.chunk_by(|one, next| one.zone == next.zone).map(of_zone).sum();
        places >= u128::from(copies) * u128::from(groups)
    }

    /// The largest size of a group that the devices [hold](Self::hold), given a size that they do not hold.
    fn largest_group(&self, copies: u8, groups: u32, mut too_large: u64) -> u64 {
        let mut held = 0;
        while too_large - held > (held / PRECISION).max(1) {
            let middle = held.midpoint(too_large);
            if self.hold(copies, groups, middle) { held = middle } else { too_large = middle }
        }
        held
    }

    fn advised_groups(&self, even_bytes: u64) -> u32 {
        let smallest = self.0.iter().map(|batch| batch.device_bytes).min().unwrap_or(1);
        let groups = (COPIES_ADVISED * u128::from(even_bytes)).div_ceil(u128::from(smallest));
        u32::try_from(groups).unwrap_or(u32::MAX).min(PG_COUNT_MAX).next_power_of_two()
    }
}

#[cfg(test)]
mod tests {
    use mdm_api::command::AdminCommand;
    use mdm_api::ids::SdsId;
    use mdm_api::limits::PG_COUNT_DEFAULT;
    use proptest::prelude::*;

    use super::*;
    use crate::Observed;
    use crate::testing::{GIB, Live, World, id};

    fn check(state: &State) -> Vec<Alert> {
        super::check(state, &Survey::of(state, &Observed::default()))
    }

    /// A pool on servers with devices of these sizes.
    fn pool(servers: &[Vec<u64>], copies: u8, groups: u32) -> World {
        let mut world = World::new(0, 0, copies, groups);
        add_servers(&mut world, servers);
        world
    }

    fn add_servers(world: &mut World, servers: &[Vec<u64>]) {
        for sizes in servers {
            let sds = world.add_server(0);
            for (number, size_bytes) in sizes.iter().enumerate() {
                world.add_device_of(sds, &format!("/dev/disk{number}"), *size_bytes);
            }
        }
    }

    /// The alert for the world's pool if it had this many groups, and servers with these devices.
    fn alert_for(world: &World, groups: u32, servers: &[Vec<u64>]) -> Option<Alert> {
        let mut devices = Devices::default();
        for (sds, sizes) in (0..).zip(servers) {
            for (number, bytes) in (0..).zip(sizes) {
                devices.add(
                    DeviceId(sds << 32 | number),
                    Slot { unit: FaultUnit::Sds(SdsId(sds)), zone: None, weight: *bytes },
                    0,
                );
            }
        }
        let pool = world.state.storage_pools().values().next().unwrap();
        too_few(&world.state, &StoragePool { pg_count: groups, ..pool.clone() }, devices)
    }

    #[test]
    fn a_pool_that_outgrows_its_groups_is_told_the_cost_and_the_commands() {
        let mut world = pool(&vec![vec![4 * GIB]; 4], 2, 8);
        assert_eq!(check(&world.state), []);
        // Sixteen copies on five devices: one has four, and the mean is 3.2.
        let fifth = world.add_server(1);
        let [alert] = &check(&world.state)[..] else { panic!("one alert is expected") };
        assert_eq!((alert.code.as_str(), alert.object.as_str()), ("pool_too_few_groups", "storage pool pool"));
        let cost = format!("at least 25 % above the mean, so {} of {} cannot", size(2 * GIB), size(10 * GIB));
        assert!(alert.message.contains(&cost), "{alert:?}");
        let add = "add --name NEW --protection-domain pd --copies 2 --min-in-sync 1 --placement-groups 64`";
        assert!(alert.remedy.contains(add) && alert.remedy.contains("scli volume move"), "{alert:?}");
        let device = world.state.devices().values().find(|device| device.sds == fifth).unwrap().id;
        world
            .admin(AdminCommand::RemoveDevice { device: id(device.0), force: false, accept_loss: vec![], erase: false })
            .unwrap();
        assert_eq!(check(&world.state), []);
    }

    #[test]
    fn the_default_number_of_groups_fits_up_to_336_equal_devices() {
        let world = pool(&[], 2, 0);
        let is_told = |devices: &usize| {
            let servers: Vec<Vec<u64>> = (0..*devices).map(|_| vec![1000 * GIB]).collect();
            alert_for(&world, PG_COUNT_DEFAULT, &servers).is_some()
        };
        assert_eq!((1..400).find(is_told), Some(337));
    }

    #[test]
    fn a_server_that_is_too_large_is_not_blamed_on_the_groups() {
        let world = pool(&[vec![100 * GIB; 7], vec![100 * GIB], vec![100 * GIB]], 2, 8);
        assert_eq!(check(&world.state), []);
    }

    #[test]
    fn small_devices_that_hold_no_group_count_as_lost_capacity() {
        let server = [vec![1000 * GIB], vec![100 * GIB; 5]].concat();
        let alerts = check(&pool(&vec![server; 4], 2, 8).state);
        assert!(alerts.len() == 1 && alerts[0].message.contains("at least 50 % above"), "{alerts:?}");
        assert!(alerts[0].remedy.contains("--placement-groups 512`"), "{alerts:?}");
    }

    #[test]
    fn a_pool_that_the_balancer_leaves_uneven_is_told_when_it_has_finished() {
        let mut world = pool(&vec![vec![100 * GIB]; 4], 2, 32);
        world.add_volume("data", GIB);
        assert_eq!(check(&world.state), []);
        // The shares are 3.2 and 12.8 copies. The best placement gives 3 and 13, but the balancer stops at 4 and 12.
        add_servers(&mut world, &vec![vec![400 * GIB]; 4]);
        assert_eq!(check(&world.state), [], "the new devices have nothing yet");
        let mut live = Live::new(world);
        live.pass(30_000);
        let alerts = check(&live.world.state);
        assert!(alerts.len() == 1 && alerts[0].message.contains("at least 25 % above"), "{alerts:?}");
        assert!(alerts[0].remedy.contains("--placement-groups 256`"), "{alerts:?}");
    }

    #[test]
    fn a_loss_of_less_than_a_gibibyte_raises_no_alert() {
        assert_eq!(check(&pool(&vec![vec![GIB]; 5], 2, 8).state), []);
    }

    #[test]
    fn a_pool_that_no_number_of_groups_fits_is_told_to_be_divided() {
        // The mean is 1.6 copies.
        let servers = vec![vec![GIB; 5]; PG_COUNT_MAX as usize / 4];
        let alert = alert_for(&pool(&[], 2, 8), PG_COUNT_MAX, &servers).unwrap();
        assert!(alert.remedy.starts_with("divide the devices"), "{alert:?}");
    }

    /// The capacity of the best placement: each copy goes to the device that is then least full, within the limit of its server.
    fn best_capacity(servers: &[Vec<u64>], copies: u8, groups: u32) -> u64 {
        let mut sizes: Vec<u64> = Vec::new();
        for devices in servers {
            let shares = devices.iter().flat_map(|bytes| (1..=u64::from(groups)).map(move |held| bytes / held));
            let mut own: Vec<u64> = shares.collect();
            own.sort_unstable();
            sizes.extend(own.iter().rev().take(groups as usize));
        }
        sizes.sort_unstable();
        sizes[sizes.len() - usize::from(copies) * groups as usize] * u64::from(groups)
    }

    proptest! {
        #![proptest_config(ProptestConfig {
            cases: random::cases(128) as u32,
            failure_persistence: None,
            ..ProptestConfig::default()
        })]

        #[test]
        fn the_alert_appears_if_no_placement_is_even_enough_and_its_advice_ends_it(
            servers in prop::collection::vec(prop::collection::vec(100 * GIB..2000 * GIB, 1..5), 3..8),
            copies in 2_u8..4,
            groups in (0..6_u32).prop_map(|power| 1_u32 << power),
        ) {
            let world = pool(&[], copies, groups);
            let whole = |(sds, sizes): (u64, &Vec<u64>)| {
                (DeviceId(sds), Slot { unit: FaultUnit::Sds(SdsId(sds)), zone: None, weight: sizes.iter().sum() })
            };
            let even = usable_bytes(&(0..).zip(&servers).map(whole).collect(), copies);
            let alert = alert_for(&world, groups, &servers);
            prop_assert_eq!(alert.is_some(), best_capacity(&servers, copies, groups) * 115 < even * 100);
            if let Some(alert) = alert {
                let (_, rest) = alert.remedy.split_once("--placement-groups ").unwrap();
                let advised: u32 = rest.split('`').next().unwrap().parse().unwrap();
                prop_assert!(advised.is_power_of_two());
                prop_assert_eq!(alert_for(&world, advised, &servers), None);
            }
        }
    }
}
