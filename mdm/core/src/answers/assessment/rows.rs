//! The rows of a pool that lack shards or cannot be read, and what each of them waits for.

use std::cell::LazyCell;
use std::collections::{BTreeMap, BTreeSet};

use mdm_api::coding::{Position, PositionId, Row};
use mdm_api::config::PgConfig;
use mdm_api::ids::{DeviceId, PgId};
use mdm_api::model::DeviceState;
use mdm_api::remedy::{Condition, Remedy};

use super::Facts;
use super::pools::{Affected, COPYING, PoolFacts, Return};
use crate::observed::groups::TAKEOVER_MS;
use crate::replicated::state::State;
use crate::replicated::state::{FaultUnit, PgRecord};

#[derive(Default)]
pub(crate) struct RowFacts {
    /// Groups whose coded data waits for holders that are away.
    pub(crate) unreadable: Affected,
    /// Groups with a row in which a position has no complete holder that works, or shares its fault unit.
    pub(crate) degraded: Affected,
    /// Groups that need another holder, also for a removal.
    pub(crate) lacking: Affected,
    /// Groups with stripes that cannot be rebuilt, each with their number.
    pub(crate) lost: BTreeMap<PgId, u64>,
}

/// Where the shards of a pool could go.
struct Places {
    /// The fault units with a device in service, and those where such a device has space.
    working: BTreeSet<FaultUnit>,
    with_space: BTreeSet<FaultUnit>,
    /// How other fault units become usable, the best remedy first.
    returns: BTreeSet<Return>,
}

impl Places {
    fn of(facts: &Facts<'_>, own: &PoolFacts<'_>) -> Self {
        let in_service = facts.survey.in_pool(own.pool.id).filter(|row| facts.causes.outage(row).is_none());
        let units = in_service.filter_map(|row| Some((row.slot?.unit, has_space(facts, row.id))));
        Self {
            working: units.clone().map(|(unit, _)| unit).collect(),
            with_space: units.filter(|(_, has_space)| *has_space).map(|(unit, _)| unit).collect(),
            returns: own.returns(facts),
        }
    }
}

fn has_space(facts: &Facts<'_>, device: DeviceId) -> bool {
    !facts.survey.report(device).is_some_and(|report| report.full || report.nearly_full || report.copies_wait)
}

impl RowFacts {
    /// `troubled`: the groups of the pool whose rows may lack something.
    pub(super) fn of(facts: &Facts<'_>, own: &PoolFacts<'_>, troubled: &[&PgRecord]) -> Self {
        let mut rows = Self::default();
        rows.lost.extend(facts.lost_stripes.iter().filter(|(pg, _)| pg.pool == own.pool.id));
        let places = LazyCell::new(|| Places::of(facts, own));
        let works = |holder| facts.responds(holder);
        // A group without a primary waits for its copies first.
        for record in troubled.iter().filter(|record| record.config.primary.is_some()) {
            let config = &record.config;
            for row in &config.extra.rows {
                let awaited = facts.awaited_holders(config, row);
                if !awaited.is_empty() && !config.primary.is_some_and(|primary| facts.has_no_stripes(primary)) {
                    awaited.iter().for_each(|remedy| rows.unreadable.add(record, *remedy));
                }
                // A pause does not hold back stripes without a spare shard.
                let pause = own.pause().filter(|_| row.spare_shards(works) > 0);
                // A server without managers may still give its shards to a fill. But if its disk is gone, no wait would end.
                let unmanaged = row.holders().find(|holder| facts.causes.is_unmanaged(*holder));
                let link =
                    unmanaged.filter(|_| row.spare_shards(works) < 0).map(|holder| facts.causes.devices[&holder]);
                for (id, position) in row.iter() {
                    let is_missing = !position.complete_holder().is_some_and(works) || facts.shares_unit(row, id);
                    if !is_missing && position.holder.is_some_and(|holder| facts.is_counted(holder)) {
                        continue;
                    }
                    let obstacle = || obstacle(facts, own, &places, (config, row, id));
                    let remedy = awaited.first().copied().or_else(obstacle).or(link).or(pause).unwrap_or(COPYING);
                    rows.lacking.add(record, remedy);
                    if is_missing {
                        rows.degraded.add(record, remedy);
                    }
                }
            }
        }
        rows
    }
}

fn has_failed(state: &State, device: DeviceId) -> bool {
    state.devices.get(&device).is_some_and(|device| device.state == DeviceState::Failed)
}

/// A failed disk may be broken for good, so a row waits for it only if its other holders are not enough.
fn is_awaited(state: &State, row: &Row, holder: DeviceId) -> bool {
    !has_failed(state, holder) || row.spare_shards(|other| !has_failed(state, other)) < 0
}

/// What must happen before a position gets a complete holder that stays. `None`: the system fills one automatically.
fn obstacle(
    facts: &Facts<'_>,
    own: &PoolFacts<'_>,
    places: &Places,
    (config, row, id): (&PgConfig, &Row, PositionId),
) -> Option<Remedy> {
    let (state, causes, position) = (facts.state, &facts.causes, &row.positions[id.index()]);
    let link = |device| causes.link(state, config.primary?, device);
    let cause = |device| causes.devices.get(&device).copied().or_else(|| causes.flapping_repair_at(state, device));
    let stays = position.holder.filter(|holder| state.is_counted(*holder) && !facts.shares_unit(row, id));
    // A fill reads from the other holders too.
    let filled = position.incoming.or(stays).filter(|device| cause(*device).is_none());
    if let Some(device) = filled.filter(|device| has_space(facts, *device) || position.incoming.is_none()) {
        let is_stopped = facts.survey.report(device).is_some_and(|report| report.full || report.copies_wait);
        return link(device).or_else(|| is_stopped.then(|| own.more_space()));
    }
    // A holder that returns has all its shards. Nothing is rebuilt in place of one in maintenance.
    let returns = stays.and_then(|holder| match cause(holder)? {
        Remedy::ReplaceDisk { .. } | Remedy::Wait { .. } if !state.is_in_maintenance(holder) => None,

        COPYING => Some(Remedy::EndMaintenance { sds: state.sds_of(holder)?.id }),
        remedy => Some(remedy),
    });
    if returns.is_some() {
        return returns;
    }
    let taken = state.units_beside(row, id);
    let is_free = |unit: &FaultUnit| !taken.contains(unit);
    if places.with_space.iter().any(is_free) {
        return None;
    }
    Some(match places.returns.iter().find(|own| is_free(&own.unit)) {
        Some(own) => own.remedy,
        None if places.working.iter().any(is_free) => own.more_space(),
        None => Remedy::AddServer { pool: own.pool.id },
    })
}

impl Facts<'_> {
    /// True if the position must move because an earlier one has its fault unit.
    fn shares_unit(&self, row: &Row, id: PositionId) -> bool {
        let unit = |position: &Position| self.state.fault_unit(position.holder?);
        let (earlier, own) = (&row.positions[..id.index()], &row.positions[id.index()]);
        row.is_doubled && own.holder.is_some() && earlier.iter().any(|other| unit(other) == unit(own))
    }

    /// Why a holder cannot be relied on by whichever copy leads its group.
    pub(crate) fn holder_doubt(&self, config: &PgConfig, holder: DeviceId) -> Option<Remedy> {
        let link = || config.isr.iter().find_map(|member| self.causes.link(self.state, *member, holder));
        self.device_doubt(holder).or_else(link).or(self.distrust(holder))
    }

    /// True if the coded data of the group can still be read without some devices, or does not depend on them.
    pub(super) fn rows_survive(&self, config: &PgConfig, is_leaving: &dyn Fn(DeviceId) -> bool) -> bool {
        let works = |holder| self.holder_doubt(config, holder).is_none();
        // The next primary may reach other holders than this one.
        let is_cut_off = |row: &Row| {
            let mut next = config.isr.iter().filter(|member| !is_leaving(**member));
            row.spare_shards(|holder| !is_leaving(holder) && works(holder)) < 0
                && next
                    .any(|member| row.holders().any(|holder| self.causes.link(self.state, *member, holder).is_some()))
        };
        self.state.rows_allow_stop(config, is_leaving, works)
            && !(config.primary.is_some_and(is_leaving) && config.extra.rows.iter().any(is_cut_off))
    }

    fn has_no_stripes(&self, member: DeviceId) -> bool {
        let row = self.survey.row(member).filter(|row| row.is_fit && row.report.is_some());
        row.is_some_and(|row| !row.coding.is_some_and(|report| report.has_stripes))
    }

    /// What brings back the holders that reads wait for. Empty if the primary reaches enough of them.
    fn awaited_holders(&self, config: &PgConfig, row: &Row) -> BTreeSet<Remedy> {
        let (state, observed) = (self.state, self.view.observed);

        let outage = |holder: DeviceId| {
            // A server that has lost the managers, or that they keep out, still answers for its shards.
            let is_kept_out = matches!(self.causes.devices.get(&holder), Some(Remedy::FixFlapping { .. }));
            let is_away = self.causes.devices.contains_key(&holder)
                && !observed.responds(state, holder)
                && (has_failed(state, holder) || !self.causes.is_unmanaged(holder) && !is_kept_out)
                && observed.lost_ms(holder, self.view.now) >= TAKEOVER_MS;
            let own = is_away.then(|| match self.causes.devices[&holder] {
                Remedy::Wait { .. } => Remedy::Wait { until: Condition::DeviceInUse },
                remedy => remedy,
            });
            own.or_else(|| self.causes.link(state, config.primary?, holder))
        };

        if row.spare_shards(|holder| outage(holder).is_none()) >= 0 {
            return BTreeSet::new();
        }
        row.holders().filter(|holder| is_awaited(state, row, *holder)).filter_map(outage).collect()
    }
}
