//! Adds up what the devices of each pool have estimated about erasure coding.

use std::collections::{BTreeMap, BTreeSet};

use mdm_api::coding::CodingChoice;
use mdm_api::coding_estimate::{DeviceEstimate, Figures, PoolEstimate};
use mdm_api::ids::StoragePoolId;
use mdm_api::model::StoragePool;

use super::schemes::SchemeFit;
use crate::observed::capacity::reserved_bytes;
use crate::observed::survey::{Row, Survey};
use crate::replicated::placement::{Units, slots_in};
use crate::{Observed, State};

/// The pools whose last estimate is complete. Data servers forget an estimate after some minutes.
pub(crate) fn views(state: &State, observed: &Observed, survey: &Survey<'_>) -> BTreeMap<StoragePoolId, PoolEstimate> {
    let pools = state.storage_pools().values();
    pools.filter_map(|pool| Some((pool.id, of_pool(state, observed, survey, pool)?))).collect()
}

fn reported<'a>(observed: &'a Observed, row: &Row<'_>) -> Option<&'a DeviceEstimate> {
    let estimates = &observed.heartbeat_record(row.device.sds)?.heartbeat.extra.coding_estimates;
    estimates.iter().find(|(device, _)| *device == row.id).map(|(_, estimate)| estimate)
}

fn of_pool(state: &State, observed: &Observed, survey: &Survey<'_>, pool: &StoragePool) -> Option<PoolEstimate> {
    let asked_s = pool.compression.estimate_s?;
    let figures = Figures::new(pool.copies);
    let narrowest = figures.schemes.first()?.scheme;
    let auto = state.choose_scheme(pool, CodingChoice::Auto, true).ok().flatten().unwrap_or(narrowest);
    let mut sum = PoolEstimate::new(figures, auto);
    let (mut groups, mut reporting_bytes, mut servers, mut absent) = (0, 0, BTreeSet::new(), BTreeSet::new());
    // A device that does not work and has no copies has been replaced.
    for row in survey.in_pool(pool.id).filter(|row| row.is_fit || row.copies > 0) {
        servers.insert(row.device.sds);
        sum.disk_bytes += row.device.size_bytes;
        if !row.is_fit || row.report.is_some_and(|report| report.problem.is_some()) {
            absent.extend(row.sds.map(|sds| sds.name.clone()));
            continue;
        }
        let own = reported(observed, row).filter(|own| own.asked_s == asked_s && own.figures.is_like(&sum.figures))?;
        sum.figures.add(&own.figures);
        sum.sampled_layers += own.sampled_layers;
        sum.table_records += own.table_records;
        groups += own.groups;
        reporting_bytes += row.device.size_bytes;
    }
    // Each group was counted by all its copies. Groups hold about the same, so those that were counted stand for the others.
    sum.figures.scale(pool.pg_count.into(), groups);
    let records = u128::from(sum.table_records) * u128::from(sum.disk_bytes) / u128::from(reporting_bytes.max(1));
    sum.table_records = u64::try_from(records).unwrap_or(u64::MAX);
    sum.reserved_bytes = reserved_bytes(survey, pool).saturating_mul(pool.copies.into());
    (sum.servers, sum.absent_servers) = (servers.len() as u64, Vec::from_iter(absent));
    sum.fault_units = state.fault_units_of(pool) as u64;
    let fit = SchemeFit::of(state, observed, survey, pool);
    let refusal = |scheme| {
        let choose = |accepts_no_spare| state.choose_scheme(pool, CodingChoice::Scheme(scheme), accepts_no_spare);
        // A lack of space comes before the spare server, which the user can do without.
        let lacks_space = choose(true).ok().and_then(|_| fit.check(state, Some(scheme)).err());
        Some((scheme, lacks_space.or_else(|| choose(false).err())?))
    };
    sum.refusals = sum.figures.schemes.iter().filter_map(|with| refusal(with.scheme)).collect();
    let units = Units::of(slots_in(state, pool.id).map(|(_, slot)| slot));
    let widths = sum.figures.schemes.iter().map(|with| with.scheme.width() as u8).chain([pool.copies]);
    let unusable = widths.filter(|width| usize::from(*width) <= units.count()).map(|width| {
        let usable = u128::from(units.usable_bytes(width)) * u128::from(width);
        (width, u64::try_from(units.weight().saturating_sub(usable)).unwrap_or(u64::MAX))
    });
    // Less than a byte for each unit is lost by rounding.
    sum.unusable_bytes = unusable.filter(|(width, bytes)| *bytes >= u64::from(*width)).collect();
    sum.present = pool.scheme();
    Some(sum)
}
