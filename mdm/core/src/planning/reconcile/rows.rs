//! Gives each group of a coding pool its row, and keeps the rows whole and even.
//!
//! A position gets an incoming device wherever a copy would get a learner: its holder has failed, is being emptied, or has been away
//! for longer than the grace. Positions have a table of their own, so any mix of hot and cold data is balanced.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};

use mdm_api::coding::{Position, PositionId, ROWS_MAX, Row};
use mdm_api::config::PgConfig;
use mdm_api::epoch::Nanos;
use mdm_api::ids::{DeviceId, PgId, StoragePoolId};
use mdm_api::model::{DeviceState, StoragePool};
use mdm_api::timing::Timing;

use crate::observed::Observed;
use crate::replicated::command::{Command, LeaderCommand, RowChange, RowUpdate};
use crate::replicated::limits::PG_UPDATES_MAX;
use crate::replicated::placement::{ONE, PoolTable, Taken, mix, slots};
use crate::replicated::state::{FaultUnit, State};

#[cfg(test)]
mod tests;

/// The time between two passes over the groups.
const PASS_REST_MS: u64 = 500;
/// A pass that has changed nothing is followed by a rest of so many times its own length, if that is longer.
const IDLE_REST_TIMES: u64 = 2;
/// Groups that one tick looks at.
const GROUPS_AT_ONCE: usize = 2048;
/// Devices that one tick weighs in its searches for holders. A search weighs all devices of its pool.
const WEIGHED_AT_ONCE: usize = 1 << 17;
/// A pool with more devices takes each new holder from so many that are drawn at random. That is nearly as even.
const DRAWN_DEVICES: usize = 64;
/// Moves for balance that a pool has under way.
const BALANCING_MAX: usize = 4;

/// What a pass has counted in one pool.
#[derive(Clone, Debug, Default)]
struct Census {
    /// The positions of target rows on each device. A move counts where it goes.
    loads: BTreeMap<DeviceId, u64>,
    balancing: usize,
    /// Something is missing, or moves for another reason than balance.
    is_busy: bool,
}

impl Census {
    fn count(&mut self, config: &PgConfig) {
        self.is_busy |= config.extra.rows.len() != 1 || !config.learners.is_empty();
        for position in config.target_row().into_iter().flat_map(|row| &row.positions) {
            position
                .incoming
                .or(position.holder)
                .into_iter()
                .for_each(|device| *self.loads.entry(device).or_default() += 1);
            self.balancing += usize::from(position.is_balancing);
            self.is_busy |= !position.is_settled() && !position.is_balancing;
        }
    }
}

/// Passes over the groups of coding pools, a part in each tick. Each pass plans with what the one before has counted.
#[derive(Clone, Debug, Default)]
pub(super) struct Rows {
    /// Where the pass goes on.
    next: Option<PgId>,
    counting: BTreeMap<StoragePoolId, Census>,
    counted: BTreeMap<StoragePoolId, Census>,
    rests_until: Nanos,
    /// When the pass began, as long as it has changed nothing.
    idle_since: Option<Nanos>,
    /// Passes that have ended since the state last changed, and that found every holder well.
    quiet_passes: u32,
    is_quiet: bool,
}

impl Rows {
    pub(super) fn state_changed(&mut self) {
        (self.quiet_passes, self.is_quiet) = (0, false);
    }

    pub(super) fn propose(
        &mut self,
        state: &State,
        observed: &Observed,
        timing: &Timing,
        now: Nanos,
    ) -> Option<Command> {
        // The first pass after a change only counts for the second.
        let is_due = now >= self.rests_until && (self.quiet_passes < 2 || !observed.stalled().is_empty());
        if self.next.is_none() && !is_due {
            return None;
        }
        let from = self.next.take().unwrap_or_else(|| {
            (self.is_quiet, self.idle_since) = (true, Some(now));
            PgId::default()
        });
        let pools =
            state.storage_pools().range(from.pool..).map(|(_, pool)| pool).filter(|pool| pool.extra.coding.is_some());
        let (mut updates, mut visited, mut weighed) = (Vec::new(), 0, 0);
        for pool in pools {
            let mut planner = Planner::new(state, observed, (timing, now), pool, self.counted.remove(&pool.id));
            let first = from.max(PgId { pool: pool.id, index: 0 });
            for (pg, record) in state.pgs.range(first..PgId::striped(pool.id).end) {
                if visited == GROUPS_AT_ONCE || updates.len() == PG_UPDATES_MAX || weighed >= WEIGHED_AT_ONCE {
                    self.next = Some(*pg);
                    break;
                }
                visited += 1;
                let (config, census) = (&record.config, self.counting.entry(pool.id).or_default());
                census.count(config);
                if let Some(kind) = planner.step(config) {
                    count_change(census, config, &kind);
                    planner.census.iter_mut().for_each(|census| count_change(census, config, &kind));
                    updates.push(RowUpdate { pg: *pg, epoch: config.epoch, kind });
                }
                weighed += planner.searches.take() * planner.devices.len() + std::mem::take(&mut planner.drawn);
            }
            self.is_quiet &= !planner.has_trouble && updates.is_empty();
            self.counted.extend(planner.census.map(|census| (pool.id, census)));
            if self.next.is_some() {
                break;
            }
        }
        // A pass without a census has only counted.
        self.idle_since.take_if(|_| !updates.is_empty() || self.counted.is_empty());
        if self.next.is_none() {
            self.counted = std::mem::take(&mut self.counting);
            self.quiet_passes += u32::from(self.is_quiet);
            let idle_ms = self.idle_since.map_or(0, |since| now.ms_since(since));
            self.rests_until = now.plus_ms(PASS_REST_MS.max(IDLE_REST_TIMES * idle_ms));
        }
        (!updates.is_empty()).then_some(Command::Leader(LeaderCommand::UpdateRows(updates)))
    }
}

/// Counts a change as if it were done.
fn count_change(census: &mut Census, config: &PgConfig, change: &RowChange) {
    match change {
        RowChange::Add(_, holders) => holders.iter().for_each(|holder| *census.loads.entry(*holder).or_default() += 1),
        RowChange::Move { position, to, is_balancing }
            if config.target_row().is_some_and(|row| row.scheme == position.scheme()) =>
        {
            let holder = config.position(*position).and_then(|position| position.holder);
            holder
                .and_then(|holder| census.loads.get_mut(&holder))
                .into_iter()
                .for_each(|load| *load = load.saturating_sub(1));
            *census.loads.entry(*to).or_default() += 1;
            census.balancing += usize::from(*is_balancing);
        }
        _ => {}
    }
    census.is_busy |= !matches!(change, RowChange::Move { is_balancing: true, .. });
}

/// How a device stands as a holder.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Standing {
    Well,
    /// It is away or in maintenance, and is waited for.
    Awaited,
    /// It works, but its shards must go elsewhere.
    Leaving,
    Lost,
}

struct Device {
    unit: Option<FaultUnit>,
    standing: Standing,
    /// It may get more shards.
    is_able: bool,
    is_slow: bool,
    is_in_maintenance: bool,
}

/// Plans the changes of one pool.
struct Planner<'a> {
    state: &'a State,
    pool: &'a StoragePool,
    devices: BTreeMap<DeviceId, Device>,
    table: PoolTable,
    /// The number of fault units with devices that are to stay.
    units: usize,
    /// `None` in the first pass of a leader, which only counts.
    census: Option<Census>,
    /// A holder is not well. What follows from that depends on time, and not only on the state.
    has_trouble: bool,
    /// The greatest deficit of the devices that balancing may fill, when the tick began.
    deficit_max: i64,
    /// The passes over all devices that are not counted yet.
    searches: Cell<usize>,
    /// The same for single devices.
    drawn: usize,
    /// The quick devices that may get more shards, with their units.
    takers: Vec<(DeviceId, FaultUnit)>,
}

impl<'a> Planner<'a> {
    fn new(
        state: &'a State,
        observed: &Observed,
        (timing, now): (&Timing, Nanos),
        pool: &'a StoragePool,
        census: Option<Census>,
    ) -> Self {
        let standing = |id: DeviceId, device_state| {
            let is_overdue =
                || observed.lost_ms(id, now) >= timing.rebuild_grace_ms && !observed.awaits_opening(state, id, now);
            match (observed.is_well(state, id), state.is_in_maintenance(id)) {
                _ if device_state == DeviceState::Failed => Standing::Lost,
                (true, _) if !state.is_counted(id) => Standing::Leaving,
                (true, false) => Standing::Well,
                (false, _) if !state.is_counted(id) => Standing::Lost,
                (false, false) if is_overdue() => Standing::Lost,
                _ => Standing::Awaited,
            }
        };
        let describe = |(id, device_state)| {
            let standing = standing(id, device_state);
            let is_full = observed
                .report(state, id)
                .is_some_and(|report| report.full || report.nearly_full || report.copies_wait);
            (
                id,
                Device {
                    unit: state.fault_unit(id),
                    standing,
                    is_able: standing == Standing::Well && !is_full,
                    is_slow: state.is_slow(id),
                    is_in_maintenance: state.is_in_maintenance(id),
                },
            )
        };
        let own = state.devices.briefs().iter().filter(|device| device.pool == pool.id);
        let devices: BTreeMap<_, _> = own.map(|device| (device.id, device.state)).map(describe).collect();
        let loads = census.iter().flat_map(|census| &census.loads).map(|(device, load)| (*device, *load));
        let table = PoolTable::new(
            slots(state, pool.id),
            pool.scheme().map_or(1, |scheme| scheme.width()),
            pool.pg_count,
            loads,
        );
        let takers = devices.iter().filter(|(_, device)| device.is_able && !device.is_slow);
        let takers = Vec::from_iter(takers.filter_map(|(id, device)| Some((*id, device.unit?))));
        let deficit_max = takers.iter().map(|(id, _)| table.deficit(*id)).max().unwrap_or(i64::MIN);
        let units = BTreeSet::from_iter(table.slots.values().map(|slot| slot.unit)).len();

        Self {
            state,
            pool,
            devices,
            drawn: 0,
            takers,
            table,
            units,
            census,
            has_trouble: false,
            deficit_max,
            searches: Cell::new(0),
        }
    }

    fn standing(&self, device: Option<DeviceId>) -> Standing {
        device.and_then(|device| self.devices.get(&device)).map_or(Standing::Lost, |device| device.standing)
    }

    fn unit(&self, device: DeviceId) -> Option<FaultUnit> {
        self.devices.get(&device)?.unit
    }

    /// The next change of a group: one at a time, since each changes its epoch.
    fn step(&mut self, config: &PgConfig) -> Option<RowChange> {
        self.census.as_ref()?;
        let mut positions =
            config.extra.rows.iter().flat_map(|row| row.iter().map(move |(id, position)| (row, id, position)));
        self.follow_scheme(config)
            .or_else(|| positions.find_map(|(row, id, position)| self.repair(config.pg, row, id, position)))
            .or_else(|| self.balance(config))
    }

    fn follow_scheme(&mut self, config: &PgConfig) -> Option<RowChange> {
        let (wanted, target) = (self.pool.scheme(), config.target_row().map(|row| row.scheme));
        let Some(scheme) = wanted.filter(|scheme| config.row(*scheme).is_none()) else {
            return (wanted != target).then_some(RowChange::Target(wanted));
        };
        // A third scheme waits until the oldest row is empty.
        if config.extra.rows.len() == ROWS_MAX {
            return None;
        }
        if self.units < scheme.width() {
            // Stripes with less parity would not survive what the pool's copies do.
            return target.filter(|target| target.parity() != scheme.parity()).map(|_| RowChange::Target(None));
        }

        let (mut holders, mut taken) = (Vec::new(), Vec::new());
        for index in 0..scheme.width() as u64 {
            let seed = mix(u64::from(config.pg.index) << 8 | index);
            let holder = self.draw_holder(&taken, seed).or_else(|| self.search_holder(&taken, seed))?;
            taken.extend(self.unit(holder));
            holders.push(holder);
        }
        // The device that is chosen last would otherwise always get parity, which no read uses.
        holders.rotate_left(config.pg.index as usize % scheme.width());
        Some(RowChange::Add(scheme, holders))
    }

    /// The emptiest of some quick devices with space outside these units, in a large pool. Counts it in.
    fn draw_holder(&mut self, taken: &[FaultUnit], seed: u64) -> Option<DeviceId> {
        let count = Some(self.takers.len()).filter(|count| *count > DRAWN_DEVICES)?;
        self.drawn += DRAWN_DEVICES;
        let drawn = (0..DRAWN_DEVICES as u64).map(|draw| self.takers[(mix(seed ^ draw) % count as u64) as usize]);
        let (holder, _) =
            drawn.filter(|(_, unit)| !taken.contains(unit)).max_by_key(|(id, _)| self.table.deficit(*id))?;
        self.table.place(holder);
        Some(holder)
    }

    /// The same of all devices. One that is not well is the last choice.
    fn search_holder(&mut self, taken: &[FaultUnit], seed: u64) -> Option<DeviceId> {
        *self.searches.get_mut() += 2;
        let is_well = |device| self.devices.get(&device).is_some_and(|own: &Device| own.standing == Standing::Well);
        let taken = &Taken::of_units(taken);
        self.table.choose(taken, seed, is_well).or_else(|| self.table.choose(taken, seed, |_| true))
    }

    fn repair(&mut self, pg: PgId, row: &Row, id: PositionId, position: &Position) -> Option<RowChange> {
        let holder = self.standing(position.holder);
        // A change of fault sets has put it into the unit of an earlier position.
        let earlier = row.positions[..id.index()].iter().filter_map(|other| other.incoming.or(other.holder));
        let shares_unit = |device: DeviceId| earlier.clone().any(|other| self.unit(other) == self.unit(device));
        let must_go = matches!(holder, Standing::Leaving | Standing::Lost)
            || row.is_doubled && position.holder.is_some_and(shares_unit);
        self.has_trouble |= must_go || holder != Standing::Well || position.incoming.is_some();
        if let Some(incoming) = position.incoming {
            // It is full, or may be off for hours.
            let is_held_up = |own: &Device| own.standing == Standing::Well && !own.is_able || own.is_in_maintenance;
            let is_held_up = self.devices.get(&incoming).is_some_and(is_held_up);
            let is_useless = matches!(self.standing(Some(incoming)), Standing::Leaving | Standing::Lost);
            let is_needless = !must_go && holder == Standing::Well && !position.is_balancing;
            let has_other = || self.candidates(row, id, position).next().is_some();
            return (is_useless || is_needless || is_held_up && (!must_go || has_other()))
                .then_some(RowChange::CancelMove(id));
        }
        must_go.then_some(())?;
        let seed = mix(u64::from(pg.index));
        if position.kept.is_empty() && self.takers.len() > DRAWN_DEVICES {
            let taken =
                Vec::from_iter(row.positions.iter().flat_map(Position::members).filter_map(|own| self.unit(own)));
            if let Some(to) = self.draw_holder(&taken, seed) {
                return Some(RowChange::Move { position: id, to, is_balancing: false });
            }
        }
        let candidates = Vec::from_iter(self.candidates(row, id, position));
        candidates.first()?;
        *self.searches.get_mut() += 2;
        let is_candidate = |device: DeviceId| candidates.binary_search(&device).is_ok();
        // A former holder may have nearly all shards.
        let former = position.kept.iter().rev().copied().find(|kept| is_candidate(*kept));
        let is_quick = |device| is_candidate(device) && !self.devices[&device].is_slow;
        let to = former
            .or_else(|| self.table.choose(&Taken::default(), seed, is_quick))
            .or_else(|| self.table.choose(&Taken::default(), seed, is_candidate))?;
        Some(RowChange::Move { position: id, to, is_balancing: false })
    }

    /// The devices that could take a position, in order.
    fn candidates(&self, row: &Row, id: PositionId, position: &Position) -> impl Iterator<Item = DeviceId> {
        self.searches.update(|searches| searches + 1);
        let taken = self.state.units_beside(row, id);
        let is_apart = move |device: &Device| device.is_able && device.unit.is_some_and(|unit| !taken.contains(&unit));
        let able = self.devices.iter().filter(move |(_, device)| is_apart(device)).map(|(id, _)| *id);
        able.filter(|device| position.members().all(|member| member != *device))
    }

    /// Moves a position if that brings both devices nearer to their shares.
    fn balance(&mut self, config: &PgConfig) -> Option<RowChange> {
        self.census.as_ref().filter(|census| !census.is_busy && census.balancing < BALANCING_MAX)?;
        let row = config.target_row().filter(|row| row.positions.iter().all(Position::is_settled))?;
        // A former holder would keep its shards for as long as the hold lasts.
        (!config.extra.holds_shards).then_some(())?;
        let one = i64::try_from(ONE).ok()?;
        for (id, position) in row.iter() {
            let holder = position.holder.filter(|holder| self.standing(Some(*holder)) == Standing::Well)?;
            let surplus = -self.table.deficit(holder);
            if surplus <= 0 || surplus.saturating_add(self.deficit_max) <= one + one / 2 {
                continue;
            }
            let quick = self.candidates(row, id, position).filter(|device| !self.devices[device].is_slow);
            let Some((deficit, to)) = quick.map(|device| (self.table.deficit(device), device)).max() else { continue };
            if surplus + deficit > one + one / 2 {
                self.table.unplace(holder);
                self.table.place(to);
                return Some(RowChange::Move { position: id, to, is_balancing: true });
            }
        }
        None
    }
}
