//! Adds up what the devices of each pool have estimated about erasure coding.

use std::collections::{BTreeMap, BTreeSet};

use mdm_api::coding::CodingChoice;
use mdm_api::coding_estimate::{DeviceEstimate, Figures, PoolEstimate};
use mdm_api::ids::StoragePoolId;
use mdm_api::model::StoragePool;

use crate::observed::capacity::reserved_bytes;
use crate::observed::survey::{Row, Survey};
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
    let refusal = |scheme| Some((scheme, state.choose_scheme(pool, CodingChoice::Scheme(scheme), false).err()?));
    sum.refusals = sum.figures.schemes.iter().filter_map(|with| refusal(with.scheme)).collect();
    Some(sum)
}
