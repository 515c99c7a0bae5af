//! What repair does about zones.
//!
//! A group with one copy left gets a second one in the same zone, if no other zone can take it for long. That copy replaces nothing:
//! the lost members stay learners, so a zone that returns fetches only what has changed. Then the extra copy goes.

use mdm_api::epoch::Nanos;
use mdm_api::ids::{DeviceId, ZoneId};
use mdm_api::model::RebuildSpeed;
use mdm_api::mutants::{self, Mutant};

use super::View;
use crate::observed::Observed;
use crate::replicated::command::PgUpdateKind;
use crate::replicated::limits::{BALANCE_MOVES_MAX, ZONE_GRACES};
use crate::replicated::placement::Taken;
use crate::replicated::state::{PgRecord, State};

/// `None` unless the device's pool follows the rule for zones.
fn zone_of(state: &State, device: DeviceId) -> Option<ZoneId> {
    Some(state.slot_of(device)?.zone?.zone)
}

/// Tells the devices that have come back within the grace, while a member in their zone is still lost. The hosts of a zone start one
/// after the other, and the first must not get the copies of the last.
pub(super) fn returning(
    state: &State,
    observed: &Observed,
    record: &PgRecord,
    (now, grace_ms): (Nanos, u64),
) -> impl Fn(DeviceId) -> bool {
    let lost = record.config.learners.iter().filter(|own| !state.is_fit(**own) && state.is_counted(**own));
    let zones = Vec::from_iter(lost.filter_map(|own| zone_of(state, *own)));
    move |device| {
        let last = || state.sds_of(device).and_then(|sds| observed.heartbeat_record(sds.id));
        !zones.is_empty()
            && zone_of(state, device).is_some_and(|zone| zones.contains(&zone))
            && last().is_none_or(|last| now.ms_since(last.steady_since) < grace_ms)
    }
}

impl View<'_> {
    /// A device for the second copy of a group for which the rule leaves no place.
    pub(super) fn choose_in_crowded_zone(&mut self, record: &PgRecord, taken: Taken) -> Option<DeviceId> {
        let (state, config) = (self.state, &record.config);
        let pool = state.storage_pools().get(&config.pg.pool).filter(|pool| pool.extra.zone_copies_max.is_some())?;
        let (live, lost): (Vec<DeviceId>, Vec<DeviceId>) =
            config.learners.iter().partition(|own| self.is_live(record, **own));
        let do_writes_wait = pool.min_isr > 1;
        let wait_ms = self.timing.rebuild_grace_ms * if do_writes_wait { 1 } else { ZONE_GRACES };
        let own_zone = zone_of(state, config.primary?);
        let is_given_up = |device: DeviceId| {
            self.is_overdue(record, device)
                && (zone_of(state, device) == own_zone || self.is_away_for(record, device, wait_ms))
        };
        let is_due = state.spread(config.isr.iter().copied().chain(live)) == 1
            && lost.into_iter().all(is_given_up)
            && !mutants::is_on(Mutant::NoRebuildWithinZone);
        // The margin keeps space for writes, so it must not make them wait.
        is_due.then(|| self.choose_beside(record, &taken.without_zones(), !do_writes_wait))?
    }

    /// The one of the `overdue` learners whose place a new copy takes: one in its own zone, and none if the copy breaks the rule.
    pub(super) fn replaced_by(&self, record: &PgRecord, device: DeviceId, overdue: &[DeviceId]) -> Option<DeviceId> {
        let state = self.state;
        let beside = overdue.iter().find(|own| zone_of(state, **own) == zone_of(state, device));
        let keeps_rule = || !self.taken(record).is_full(state.slot_of(device).and_then(|slot| slot.zone));
        beside.or(overdue.first().filter(|_| keeps_rule())).copied()
    }

    /// True if a lost member is back while its place is being filled, and its zone has room for only one of the two.
    pub(super) fn has_returned_to_zone(&self, record: &PgRecord) -> bool {
        let is_catching_up = |device| record.config.learners.contains(&device) && self.is_live(record, device);
        record.replacing.is_some_and(|plan| {
            let zone = self.state.slot_of(plan.to).and_then(|slot| slot.zone);
            zone.is_some() && is_catching_up(plan.from) && is_catching_up(plan.to) && self.taken(record).is_over(zone)
        })
    }

    /// Begins to move a copy out of a crowded zone, in a group that has all its copies.
    pub(super) fn spread_over_zones(&mut self, record: &PgRecord) -> Option<PgUpdateKind> {
        let (state, config) = (self.state, &record.config);
        let is_due = record.is_crowded
            && record.replacing.is_none()
            && self.zone_moves < BALANCE_MOVES_MAX
            && state.storage_pools().get(&config.pg.pool)?.rebuild_speed() != RebuildSpeed::Paused
            && config.isr.iter().all(|own| self.observed.is_well(state, *own) && state.is_counted(*own))
            && config.learners.iter().all(|own| self.is_overdue(record, *own))
            && !mutants::is_on(Mutant::KeepZonesCrowded);
        let device = is_due.then(|| self.choose_beside(record, &self.taken(record), false))??;
        self.zone_moves += 1;
        Some(PgUpdateKind::AddLearner { device, replaces: Some(self.surplus(record)?) })
    }
}
