//! Redundancy that comes back by itself.
//!
//! *Backward*: a member that was dropped stays a learner, so when it returns its primary catches it up at once, usually
//! with little to send. *Forward*: one that is away for longer than the grace, or that has failed, is replaced by another
//! device. So is one that is heard here, but that the primary cannot reach for as long, or that is full. If it returns
//! while that is under way, the one that is nearer to the end stays. When a group has all its copies, members that are
//! being emptied and learners that are not needed go.
//!
//! A copy is made only where it leaves space for writes. If clients fill that space meanwhile, incomplete copies are deleted.

mod zones;

use std::cell::OnceCell;
use std::cmp::Reverse;
use std::collections::BTreeMap;

use mdm_api::control::ResyncReport;
use mdm_api::epoch::Nanos;
use mdm_api::ids::{DeviceId, PgId, StoragePoolId};
use mdm_api::timing::Timing;

use super::batch;
use crate::observed::Observed;
use crate::observed::room::CopySpace;
use crate::observed::survey::Survey;
use crate::replicated::command::{Command, PgUpdate, PgUpdateKind};
use crate::replicated::limits::{COPY_CHANGES_MAX, PG_UPDATES_MAX};
use crate::replicated::placement::{PoolTable, Taken, mix};
use crate::replicated::state::{PgRecord, State};

/// Steps towards all copies.
pub fn propose(state: &State, observed: &Observed, timing: &Timing, now: Nanos) -> Vec<Command> {
    let reports: BTreeMap<PgId, &ResyncReport> = observed
        .heartbeat_records()
        .flat_map(|(_, last)| &last.heartbeat.resync)
        .map(|report| (report.pg, report))
        .collect();
    let mut view = View {
        state,
        observed,
        timing,
        now,
        reports,
        tables: BTreeMap::new(),
        survey: OnceCell::new(),
        spaces: BTreeMap::new(),
        zone_moves: state.pgs.busy().filter(|record| record.is_crowded && record.replacing.is_some()).count(),
    };
    let mut updates = Vec::new();
    // Groups with the fewest copies first.
    let mut order = state.unsettled_pgs();
    order.retain(|record| needs_repair(state, record));
    order.sort_by_cached_key(|record| (state.spread(state.counted_isr(record)), record.config.pg));
    let mut planned = 0;
    for record in order {
        let is_planned = changes_copies(state, record);
        if is_planned && planned == COPY_CHANGES_MAX {
            continue;
        }
        if let Some(kind) = view.step(record) {
            planned += usize::from(is_planned);
            updates.push(PgUpdate { pg: record.config.pg, epoch: record.config.epoch, kind });
        }
        if updates.len() == PG_UPDATES_MAX {
            break;
        }
    }
    batch(updates)
}

/// Most groups, most of the time, need nothing.
fn needs_repair(state: &State, record: &PgRecord) -> bool {
    record.config.primary.is_some() && (record.is_crowded || !super::is_whole(state, record))
}

/// True if the group's pool is getting more copies, or the group has a copy that its pool no longer wants.
fn changes_copies(state: &State, record: &PgRecord) -> bool {
    let pool = record.config.pg.pool;
    let copies = state.storage_pools().get(&pool).map_or(0, |pool| usize::from(pool.copies));
    state.growing.contains_key(&pool) || record.replacing.is_none() && state.staying_isr(record).count() > copies
}

struct View<'a> {
    state: &'a State,
    observed: &'a Observed,
    timing: &'a Timing,
    now: Nanos,
    reports: BTreeMap<PgId, &'a ResyncReport>,
    tables: BTreeMap<StoragePoolId, PoolTable>,
    survey: OnceCell<Survey<'a>>,
    spaces: BTreeMap<StoragePoolId, CopySpace<'a>>,
    /// The moves out of crowded zones that are under way or planned.
    zone_moves: usize,
}

impl<'a> View<'a> {
    /// The next step of a group: one at a time, since each changes its epoch.
    fn step(&mut self, record: &PgRecord) -> Option<PgUpdateKind> {
        let is_crowded =
            |device: &DeviceId| self.observed.report(self.state, *device).is_some_and(|report| report.nearly_full);
        if let Some(device) = record.new_copies.iter().copied().find(is_crowded) {
            return Some(PgUpdateKind::DropLearner { device });
        }
        let copies = usize::from(self.state.storage_pools().get(&record.config.pg.pool)?.copies);
        let in_sync = self.state.spread(self.state.counted_isr(record));
        if in_sync >= copies { self.tidy(record, copies) } else { self.restore(record, copies - in_sync) }
    }

    /// All copies are in sync: what is not needed goes.
    fn tidy(&mut self, record: &PgRecord, copies: usize) -> Option<PgUpdateKind> {
        if self.state.is_moot(record) {
            return Some(PgUpdateKind::ForgetReplacement);
        }
        let moving_to = record.replacing.map(|replacing| replacing.to);
        let is_out = |device: DeviceId| self.state.is_in_maintenance(device) && self.state.is_staying(device);
        let is_awaited = |device: &DeviceId| {
            Some(*device) == moving_to || is_out(*device) || self.state.relieves_zone(record, *device)
        };
        if let Some(device) = record.config.learners.iter().copied().find(|device| !is_awaited(device)) {
            return Some(PgUpdateKind::DropLearner { device });
        }
        if let Some(to) = moving_to.filter(|to| record.config.learners.contains(to) && !self.is_live(record, *to)) {
            // The move has lost its target: given up, to be planned anew.
            return Some(PgUpdateKind::DropLearner { device: to });
        }
        // If the target of a move is being removed itself, the copy stays where it was.
        let moved =
            record.replacing.filter(|plan| record.config.isr.contains(&plan.to) && self.state.is_staying(plan.to));
        let leaving = |device: &DeviceId| !self.state.is_staying(*device) || moved.is_some_and(|m| m.from == *device);
        let device = match record.config.isr.iter().copied().find(leaving) {
            Some(device) => device,
            None if self.state.counted_isr(record).count() > copies => self.surplus(record)?,
            None => return self.spread_over_zones(record),
        };
        let left = self
            .state
            .counted_isr(record)
            .filter(|member| *member != device && self.observed.is_well(self.state, *member));
        if self.state.spread(left) < copies {
            return None;
        }
        if record.config.primary != Some(device) {
            return Some(PgUpdateKind::RemoveSurplus { device });
        }
        if record.config.transfer_target.is_some() {
            return None;
        }
        // It leads: the role moves first.
        let target = moved.map(|moved| moved.to).into_iter().chain(self.state.staying_isr(record));
        let is_able =
            |target: &DeviceId| self.state.can_lead(record, *target) && !self.state.is_in_maintenance(*target);
        let mut targets = target.filter(|target| *target != device && is_able(target));
        targets.next().map(|device| PgUpdateKind::MovePrimary { device })
    }

    /// Of one copy too many without a plan the one that goes, never the primary: one that shares its fault unit or crowds its zone, or
    /// else the one on the device that has the most too many, or for a local group on the fullest that is not at home.
    fn surplus(&mut self, record: &PgRecord) -> Option<DeviceId> {
        let (state, pg) = (self.state, record.config.pg);
        let others = state.counted_isr(record).filter(|device| Some(*device) != record.config.primary);
        let taken = state.taken_by(state.counted_isr(record));
        let is_well_placed = |device: DeviceId| {
            (state.is_separate(record, device), !taken.is_over(state.slot_of(device).and_then(|slot| slot.zone)))
        };
        if pg.is_local() {
            let homes = &self.observed.homes;
            let levels = self.space(pg.pool)?.levels()?;
            let is_at_home = |device| homes.is_at_home(state, pg, device);
            return others
                .min_by_key(|own| (is_well_placed(*own), is_at_home(*own), Reverse(levels.fill_with(*own, 0)), *own));
        }
        let table = self.tables.entry(pg.pool).or_insert_with(|| PoolTable::of(state, pg.pool));
        let device = others.min_by_key(|device| (is_well_placed(*device), table.deficit(*device), *device))?;
        table.unplace(device);
        Some(device)
    }

    /// Copies are missing.
    fn restore(&mut self, record: &PgRecord, missing: usize) -> Option<PgUpdateKind> {
        // A member that is being removed stays until its copy exists elsewhere, and catches up if it returns.
        let is_outgoing = |device: &DeviceId| {
            !self.state.is_staying(*device)
                && !record.new_copies.contains(device)
                && record.replacing.is_none_or(|plan| plan.to != *device)
                && self.state.is_separate(record, *device)
        };
        let learners = Vec::from_iter(record.config.learners.iter().copied().filter(|device| !is_outgoing(device)));
        // A learner that can never be one of the copies is in the way of one that can.
        let useless = |device: &DeviceId| !self.state.is_staying(*device) || !self.state.is_separate(record, *device);
        if let Some(device) = learners.iter().copied().find(useless) {
            return Some(PgUpdateKind::DropLearner { device });
        }
        if let Some(replaced) =
            record.replacing.filter(|r| record.config.isr.contains(&r.to) && learners.contains(&r.from))
        {
            return Some(PgUpdateKind::DropLearner { device: replaced.from });
        }
        let live = learners.iter().filter(|device| self.is_live(record, **device)).count();
        if live > missing || self.has_returned_to_zone(record) {
            return self.fewer(record);
        }
        if live == missing {
            return None;
        }
        let lost = learners.iter().copied().filter(|device| !self.is_live(record, *device));
        if learners.iter().filter(|device| self.state.is_counted(**device)).count() < missing {
            // A member has failed, or is being emptied: its place is free, nobody is waited for.
            let leaving = record.config.isr.iter().copied().find(|device| !self.state.is_staying(*device));
            let replaces = leaving.filter(|_| record.replacing.is_none());
            return self.choose(record).map(|device| PgUpdateKind::AddLearner { device, replaces });
        }
        let overdue = Vec::from_iter(lost.filter(|device| self.is_overdue(record, *device)));
        overdue.first()?;
        match record
            .replacing
            .map(|replacing| replacing.to)
            .filter(|to| learners.contains(to) && !self.is_live(record, *to))
        {
            // The replacement is lost as well: given up after the same grace, if there is another, and planned anew.
            Some(to) => {
                let is_over = overdue.contains(&to) && self.choose(record).is_some();
                is_over.then_some(PgUpdateKind::DropLearner { device: to })
            }
            None => {
                let device = self.choose(record)?;
                let replaces = self.replaced_by(record, device, &overdue).filter(|_| record.replacing.is_none());
                Some(PgUpdateKind::AddLearner { device, replaces })
            }
        }
    }

    /// True if a learner is no longer waited for. A server in maintenance mode is expected to return with its data.
    fn is_overdue(&self, record: &PgRecord, device: DeviceId) -> bool {
        let is_late =
            self.is_away_for(record, device, self.timing.rebuild_grace_ms) || is_too_slow(self.state, record, device);
        is_late && !self.state.is_in_maintenance(device)
    }

    /// True if the device has been lost, full or out of its primary's reach for so long.
    fn is_away_for(&self, record: &PgRecord, device: DeviceId, ms: u64) -> bool {
        self.observed.is_well(self.state, device) && self.is_stuck_for(record, device, ms)
            || self.observed.lost_ms(device, self.now) >= ms
                && !self.observed.awaits_opening(self.state, device, self.now)
    }

    /// A lost member has come back while its place was being filled: the one that is nearer to the end stays.
    fn fewer(&self, record: &PgRecord) -> Option<PgUpdateKind> {
        let replacing = record.replacing?;
        let report = self.reports.get(&record.config.pg);
        let far = report.is_some_and(|report| report.chunks_total > 0 && report.chunks_done * 2 >= report.chunks_total);
        let device = if far { replacing.from } else { replacing.to };
        record.config.learners.contains(&device).then_some(PgUpdateKind::DropLearner { device })
    }

    /// The device that a copy is to be made on.
    fn choose(&mut self, record: &PgRecord) -> Option<DeviceId> {
        let taken = self.taken(record);
        self.choose_beside(record, &taken, false).or_else(|| self.choose_in_crowded_zone(record, taken))
    }

    /// The places of the copies that stay or are being made. A member that is still waited for keeps its place in its zone.
    fn taken(&self, record: &PgRecord) -> Taken {
        let state = self.state;
        let (live, lost): (Vec<DeviceId>, Vec<DeviceId>) = record
            .config
            .learners
            .iter()
            .filter(|own| state.is_staying(**own))
            .partition(|own| self.is_live(record, **own));
        let mut taken = state.taken_by(state.staying_isr(record).chain(live));
        let awaited = lost.into_iter().filter(|own| state.is_counted(*own) && !self.is_overdue(record, *own));
        awaited.filter_map(|own| state.slot_of(own)).for_each(|slot| taken.add_zone(slot));
        taken
    }

    fn choose_beside(&mut self, record: &PgRecord, taken: &Taken, needs_margin: bool) -> Option<DeviceId> {
        let (state, pg) = (self.state, record.config.pg);
        let is_only_slow = |own: &DeviceId| state.is_slow(*own) && self.can_take_copy(record, *own);
        let has_slow_copy = record.config.learners.iter().any(is_only_slow);
        self.space(pg.pool)?;
        let (observed, grace_ms) = (self.observed, self.timing.rebuild_grace_ms);
        let is_returning = zones::returning(state, observed, record, (self.now, grace_ms));
        let space = self.spaces.get_mut(&pg.pool)?;
        let fits = |device| if needs_margin { space.fits_with_margin(pg, device) } else { space.fits(pg, device) };
        let is_able = |device| {
            fits(device) && observed.is_well(state, device) && !state.is_in_maintenance(device) && !is_returning(device)
        };
        let may =
            |device: DeviceId| is_able(device) && !record.config.names(device) && !record.config.keeps_newer(device);
        let stuck_at = |device| stuck_at(state, observed, record, device, grace_ms);
        let is_stuck = |at: Nanos| self.now.ms_since(at) < self.timing.heard_within_ms();
        let mut choose = |may: &dyn Fn(DeviceId) -> bool| {
            if pg.is_local() {
                let levels = space.levels()?;
                let is_home = |device| {
                    observed.homes.is_at_home(state, pg, device)
                        && levels.is_spacious(device, &record.config, space.bytes_of(pg))
                };
                return levels
                    .emptiest(taken, |device| is_home(device) && may(device))
                    .or_else(|| levels.emptiest(taken, may));
            }
            let table = self.tables.entry(pg.pool).or_insert_with(|| PoolTable::of(state, pg.pool));
            table.choose(taken, mix(u64::from(pg.index)), may)
        };
        // One that is slow or was stuck lately is better than none. But slowness alone moves no copy to another slow device.
        let is_better_than_none =
            |device| !(stuck_at(device).is_some_and(is_stuck) || has_slow_copy && state.is_slow(device));
        let chosen = choose(&|device| may(device) && stuck_at(device).is_none() && !state.is_slow(device))
            .or_else(|| choose(&|device| may(device) && is_better_than_none(device)))?;
        space.take(pg, chosen);
        Some(chosen)
    }

    fn space(&mut self, pool: StoragePoolId) -> Option<&CopySpace<'a>> {
        let (state, observed) = (self.state, self.observed);
        let (record, survey) =
            (state.storage_pools().get(&pool)?, self.survey.get_or_init(|| Survey::of(state, observed)));
        Some(self.spaces.entry(pool).or_insert_with(|| CopySpace::of(observed, survey, record)))
    }

    /// True if the group counts on this learner.
    fn is_live(&self, record: &PgRecord, device: DeviceId) -> bool {
        self.can_take_copy(record, device) && !is_too_slow(self.state, record, device)
    }

    /// True if the device answers and can take a copy from the group's primary.
    fn can_take_copy(&self, record: &PgRecord, device: DeviceId) -> bool {
        self.observed.is_well(self.state, device) && !self.is_stuck_for(record, device, self.timing.rebuild_grace_ms)
    }

    fn is_stuck_for(&self, record: &PgRecord, device: DeviceId, ms: u64) -> bool {
        stuck_at(self.state, self.observed, record, device, ms)
            .is_some_and(|at| self.now.ms_since(at) < self.timing.heard_within_ms())
    }
}

/// True for a member that has fallen behind on an evacuated device. It would do so again and again.
fn is_too_slow(state: &State, record: &PgRecord, learner: DeviceId) -> bool {
    state.is_evacuated(learner) && !record.new_copies.contains(&learner)
}

/// When the group's primary last could not reach the device, or that was full, if it went on for as long as a lost member is waited
/// for.
fn stuck_at(state: &State, observed: &Observed, record: &PgRecord, device: DeviceId, grace_ms: u64) -> Option<Nanos> {
    let (from, to) = (state.sds_of(record.config.primary?)?.id, state.sds_of(device)?.id);
    observed.cut_off_at(from, to, grace_ms).max(observed.full_at(device, grace_ms))
}
