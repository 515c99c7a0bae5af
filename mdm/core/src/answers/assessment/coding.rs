//! How far erasure coding has come in a pool, why it pauses, and how many failures the pool's data survives.

use mdm_api::assessment::{CodingPause, PoolCoding, Resource};
use mdm_api::control::DeviceReport;
use mdm_api::ids::DeviceId;
use mdm_api::space::{Fill, Shortage, UNIT_BYTES, Use, allowance};

use super::{Facts, PoolFacts};
use crate::observed::room::{coding_figures, open_report};
use crate::replicated::state::{PgRecord, of_pool};

/// How much of its space a device has used or reserved.
pub(crate) fn space_percent(report: &DeviceReport) -> u64 {
    let taken = report.used_bytes.saturating_add(report.capacity.reserved_bytes);
    taken.saturating_mul(100) / report.used_bytes.saturating_add(report.free_bytes).max(1)
}

/// Asks the rule by which its server refuses shards. The report has the chunk table only in percent.
fn lacks_records_for_shards(report: &DeviceReport) -> bool {
    let fill = Fill {
        units: report.used_bytes.saturating_add(report.free_bytes) / UNIT_BYTES,
        free_units: report.free_bytes.saturating_sub(report.capacity.reserved_bytes) / UNIT_BYTES,
        freed_units: report.freed_bytes / UNIT_BYTES,
        records: 100,
        free_records: 100_u64.saturating_sub(report.places_percent),
        ..Fill::default()
    };
    allowance(Use::NewShards, &fill, 1) == Err(Shortage::Records)
}

/// `None` if the pool has neither a scheme nor rows.
pub(super) fn of(facts: &Facts<'_>, own: &PoolFacts<'_>) -> Option<PoolCoding> {
    let mut coding = coding_figures(facts.survey, own.pool)?;
    coding.pause = pause(facts, own);
    let fullest = |percent: fn(&DeviceReport) -> u64| reports(facts, own).map(percent).max().unwrap_or_default();
    coding.full_first = match (fullest(|report| report.places_percent), fullest(space_percent)) {
        (0, 0) => None,
        (table, space) if table > space => Some(Resource::ChunkTable),
        _ => Some(Resource::Space),
    };
    Some(coding)
}

fn reports<'a>(facts: &'a Facts<'_>, own: &PoolFacts<'_>) -> impl Iterator<Item = &'a DeviceReport> {
    facts.survey.in_pool(own.pool.id).filter(|row| row.is_fit).filter_map(open_report)
}

fn pause(facts: &Facts<'_>, own: &PoolFacts<'_>) -> Option<CodingPause> {
    let (state, pool) = (facts.state, own.pool);
    if pool.paused_until_s.is_some() {
        return Some(CodingPause::RebuildPaused);
    }
    let is_refused = facts
        .survey
        .in_pool(pool.id)
        .filter(|row| row.is_fit)
        .filter_map(|row| row.coding)
        .any(|own| own.refused_groups > 0);
    // Mirroring again is done by ordinary writes, and needs no more than those and its reads do.
    let Some(scheme) = pool.scheme() else {
        return [
            (&own.unserved.groups, CodingPause::Copies),
            (&own.read_only.groups, CodingPause::Copies),
            (&own.rows.unreadable.groups, CodingPause::Shards),
            (&own.full, CodingPause::Space),
        ]
        .into_iter()
        .find_map(|(groups, pause)| (!groups.is_empty()).then_some(pause))
        .or(is_refused.then_some(CodingPause::Space));
    };
    let has_learner = |record: &&PgRecord| !record.config.learners.is_empty();
    if !own.degraded.groups.is_empty()
        || !own.unserved.groups.is_empty()
        || !own.lacking.groups.is_empty()
        || of_pool(&facts.troubled, pool.id).iter().any(has_learner)
    {
        return Some(CodingPause::Copies);
    }
    let is_closed = |record: &&PgRecord| {
        let mut positions = record.config.target_row().into_iter().flat_map(|row| &row.positions);
        positions.any(|at| !at.is_settled() || !at.holder.is_some_and(|holder| facts.responds(holder)))
    };
    if of_pool(&facts.troubled_rows, pool.id).iter().any(is_closed) {
        return Some(CodingPause::Shards);
    }
    if state.pgs.shards().row_count(pool.id, scheme) < state.pgs.striped_count(pool.id) as u64 {
        return Some(CodingPause::NoRow);
    }
    is_refused.then_some(())?;
    Some(if reports(facts, own).any(lacks_records_for_shards) {
        CodingPause::ChunkTable
    } else if reports(facts, own).any(|report| report.full || report.nearly_full) {
        CodingPause::Space
    } else {
        CodingPause::Refused
    })
}

/// The least, over all groups, of the in-sync copies less one and of the complete holders less the data shards. Devices in one fault unit
/// count as one. `None` if the pool has no groups.
pub(super) fn failures_survived(facts: &Facts<'_>, own: &PoolFacts<'_>) -> Option<u8> {
    let (state, pool) = (facts.state, own.pool);
    state.pgs_of(pool.id).next()?;
    let works = |device: &DeviceId| {
        facts.responds(*device) && !facts.unreported.all.contains(device) && facts.distrust(*device).is_none()
    };
    let of_copies = of_pool(&facts.troubled, pool.id).iter().map(|record| {
        let is_sure = |device: &DeviceId| !record.suspects.contains(device) && !record.uncertain.contains_key(device);
        state.spread(record.config.isr.iter().copied().filter(works).filter(is_sure)).saturating_sub(1)
    });
    let rows = of_pool(&facts.troubled_rows, pool.id).iter().flat_map(|record| &record.config.extra.rows);
    let of_rows = rows.map(|row| {
        let holders = row.positions.iter().filter_map(|position| position.complete_holder()).filter(works);
        if row.is_doubled { state.spread(holders) } else { holders.count() }.saturating_sub(row.scheme.data())
    });
    // All other groups have all their copies, and whole rows.
    let of_whole_rows = facts.survey.schemes_in(pool.id).map(|scheme| scheme.parity());
    let of_losses = (!own.rows.lost.is_empty()).then_some(0);
    let least = of_copies.chain(of_rows).chain(of_whole_rows).chain(of_losses);
    Some(least.fold(pool.copies.saturating_sub(1), |least, own| least.min(u8::try_from(own).unwrap_or(u8::MAX))))
}
