//! What this server tells a metadata manager that has lost most of its group for good (`mdm rescue`).

use std::collections::{BTreeMap, BTreeSet};

use mdm_api::ids::{DeviceId, PgId, VtreeId};
use mdm_api::recollection::{CopyContent, CopyReport, LayerReport, Recollection, RecollectionExtra};
use sds_api::stripe::shard_group;
use sds_replica::{Identity, Recovered, Replica};

use crate::groups::fresh_context;
use crate::state::State;
use crate::tasks::coding::positions_in;

/// Everything that it knows and has. A server that has just started has no map here: [`crate::MapStore`] adds the stored one.
pub(crate) fn recollection(state: &State) -> Recollection {
    let open = || state.devices.all_open();
    let kept = open().flat_map(|(device, open)| {
        open.recovered()
            .iter()
            .filter(|(pg, _)| **pg != shard_group(pg.pool))
            .map(move |(pg, recovered)| report_recovered(state, *pg, device, recovered.clone()))
    });
    let is_open = |device: DeviceId| state.devices.open(device).is_some();
    let begun = state.groups.iter().filter(|(_, device, _)| is_open(*device));
    let mut extra = RecollectionExtra {
        openings: state.devices.presented_devices(&state.process),
        has_met_manager: state.process.incarnation().is_some()
            || state.map().revision().0 > 0
            || state.peers.was_acknowledged(),
        ..RecollectionExtra::default()
    };
    for (device, open) in open() {
        let store = open.store().inner();
        let first = |pg: PgId| Some(PgId { index: pg.first_of_tree()?, ..pg });
        let families = store.family_bytes(Default::default());
        extra.local_trees.extend(families.filter_map(|(pg, (vtree, _), _)| Some((vtree, first(pg)?))));
        for pool in store.pools_with_shards() {
            let positions = positions_in(store, shard_group(pool));
            extra.positions.extend(positions.map(|(index, position)| (PgId { pool, index }, position, device)));
        }
    }
    Recollection {
        sds: state.process.sds(),
        incarnation: state.process.incarnation(),
        map: state.map().to_delta(),
        devices: open().map(|(device, _)| device).collect(),
        copies: kept.chain(begun.map(|(pg, device, group)| report(pg, device, group.replica()))).collect(),
        // Both are known where it is sent.
        wall_s: 0,
        led: None,
        layers: Some(report_layers(state)),
        extra,
    }
}

/// A server in service reports the extent only of unknown trees.
fn report_layers(state: &State) -> Vec<LayerReport> {
    let known: BTreeSet<VtreeId> =
        state.map().volumes().filter(|_| state.process.is_current()).map(|volume| volume.vtree).collect();
    let mut ends = BTreeMap::new();
    for (_, open) in state.devices.all_open() {
        for (pool, (vtree, snap_seq), end_chunk) in open.store().inner().family_ends() {
            let end: &mut u64 = ends.entry((pool, vtree, snap_seq)).or_default();
            if !known.contains(&vtree) {
                *end = end_chunk.max(*end);
            }
        }
    }
    let report = |((pool, vtree, snap_seq), end_chunk)| LayerReport { pool, vtree, snap_seq, end_chunk };
    ends.into_iter().map(report).collect()
}

/// A copy for which there is no replica yet, as one would find it.
fn report_recovered(state: &State, pg: PgId, device: DeviceId, recovered: Recovered) -> CopyReport {
    let incarnation = state.process.incarnation().unwrap_or_default();
    let identity = Identity { pg, device, server: state.process.sds(), incarnation };
    report(pg, device, &Replica::new(identity, Some(recovered), &mut fresh_context(&state.process)))
}

fn report(pg: PgId, device: DeviceId, replica: &Replica) -> CopyReport {
    let status = replica.status();
    let content = match (status.suspect, status.complete) {
        (true, _) => CopyContent::Damaged,
        (false, false) => CopyContent::Partial,
        (false, true) => CopyContent::Whole,
    };
    CopyReport { pg, device, tail: replica.durable_tail(), promised: status.promised, content }
}
