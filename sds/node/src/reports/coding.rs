//! What the managers are told of the shards and stripes of each device.

use std::collections::BTreeMap;

use mdm_api::coding::CodingReport;
use mdm_api::ids::DeviceId;
use mdm_api::model::StoragePool;
use sds_api::block::BLOCK_BYTES;

use crate::state::State;
use crate::tasks::coding::Coding;

/// Empty without erasure coding.
pub(crate) fn coding_reports(state: &State, coding: &Coding) -> Vec<(DeviceId, CodingReport)> {
    let mut reports = BTreeMap::<DeviceId, CodingReport>::new();
    for (device, open) in state.devices.all_open() {
        let store = open.store().inner();
        if store.shard_bytes() > 0 || store.has_stripes() {
            let scheme = state.process.pool_of(device).and_then(StoragePool::scheme);
            let report = reports.entry(device).or_default();
            (report.shard_bytes, report.coded_bytes) = (store.shard_bytes(), store.coded_bytes());
            report.outdated_bytes = store.coded_bytes() - scheme.map_or(0, |own| store.coded_bytes_with(own));
            (report.has_stripes, report.packed) = (store.has_stripes(), store.packed_stripes());
        }
    }
    for (device, stripes) in coding.stripes() {
        let rebuilt_bytes = stripes.counters().rebuilt_pages * BLOCK_BYTES as u64;
        if rebuilt_bytes > 0 {
            reports.entry(device).or_default().rebuilt = Some((stripes.pool(), rebuilt_bytes));
        }
        for (pg, progress) in stripes.progress().filter(|(_, progress)| *progress != Default::default()) {
            let report = reports.entry(device).or_default();
            report.layers_due += progress.layers_due;
            report.refused_groups += u64::from(progress.is_refused);
            report.lost_stripes.extend((progress.lost_stripes > 0).then_some((pg, progress.lost_stripes)));
        }
    }
    reports.into_iter().collect()
}
