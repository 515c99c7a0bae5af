//! I56: space and records come back. In the end, each device takes at most twice what the volumes show of its layers.

use std::collections::{BTreeMap, BTreeSet};

use mdm_api::ids::VolumeId;
use mdm_core::State;
use sds_api::block::{CHUNK_AUS, ChunkId};
use sds_api::merge::LayerMaps;
use sds_api::stripe::position_of;
use sds_store::store::Store;

use crate::clock::{SECOND, Time};
use crate::world::World;

/// The layer that a volume writes to may hide as much as it has, until the next pass merges it.
const MOST_PERCENT: u64 = 200;
/// Trims of a few chunks are not worth waiting a minute for in every seed.
const SPARE_RECORDS: u64 = 8;
const SPARE_UNITS: u64 = 16;
/// Deferred merges are looked at again after five minutes, by a pass that comes every ten.
const FREED_WITHIN: Time = 16 * 60 * SECOND;
/// The alerts that must have ended when all data can be read, and all copies are back.
const ENDED_ALERTS: [&str; 3] = ["blocks_lost", "copies_differ", "backlog_growing"];

/// The units and records that a store would take if all its merges were done, and no unit were shared.
fn needed(state: &State, store: &Store) -> [u64; 2] {
    let mut merged: BTreeMap<(ChunkId, Vec<VolumeId>), LayerMaps> = BTreeMap::new();
    let segments = |maps: &LayerMaps| (0..CHUNK_AUS).filter(|segment| maps.present.touches_au(*segment)).count();
    let mut shards = [0, 0];
    for (layer, maps) in BTreeMap::from_iter(store.layer_maps()) {
        let tree = state.volumes().values().filter(|volume| volume.vtree == layer.chunk.vtree);
        let shown_by = Vec::from_iter(tree.filter(|volume| volume.shows(layer.snap_seq)).map(|volume| volume.id));
        if position_of(layer.chunk.vtree).is_some() {
            // Shard layers of different terms are not merged.
            shards = [shards[0] + segments(&maps) as u64, shards[1] + 1];
        } else if !shown_by.is_empty() {
            let older = merged.entry((layer.chunk, shown_by)).or_default();
            *older = maps.over(*older);
        }
    }

    let with_data = BTreeSet::from_iter(merged.iter().filter(|(_, maps)| segments(maps) > 0).map(|(key, _)| key.0));
    let records = merged.keys().filter(|(chunk, _)| with_data.contains(chunk)).count();
    [merged.values().map(segments).sum::<usize>() as u64 + shards[0], records as u64 + shards[1]]
}

impl World {
    /// For a system that has all its copies.
    pub(crate) fn check_space(&mut self) -> Result<(), String> {
        self.await_space(MOST_PERCENT, FREED_WITHIN)
    }

    /// Waits until no device takes more than so many percent of the units that it needs.
    pub(crate) fn await_space(&mut self, percent: u64, bound: Time) -> Result<(), String> {
        let end = self.core.now + bound;
        while self.core.watch.failure.is_none()
            && let Some(text) = self
                .wasted_space(percent)
                .or_else(|| self.unnamed_shards())
                .or_else(|| self.stray_copy())
                .or_else(|| self.false_alert())
        {
            if self.core.now >= end {
                return Err(self.wrong(&text));
            }
            self.run_for(5 * SECOND);
        }
        Ok(())
    }

    fn false_alert(&self) -> Option<String> {
        let alert = self.view()?.alerts.into_iter().find(|alert| ENDED_ALERTS.contains(&alert.code.as_str()))?;
        Some(format!("S9: {} stays without a cause", alert.code))
    }

    fn wasted_space(&self, percent: u64) -> Option<String> {
        let state = self.state()?;
        let mut stores =
            self.data_nodes().flat_map(|server| server.open_stores()).filter(|(device, _)| state.is_fit(*device));
        stores.find_map(|(device, store)| {
            let space = store.space();
            let units = space.aus_total - space.aus_unused() - space.aus_quarantined;
            let records = space.records_total - space.records_free;
            let [needed_units, needed_records] = needed(state, store);
            let is_wasteful = units > needed_units * percent / 100 + SPARE_UNITS
                || records > needed_records * MOST_PERCENT / 100 + SPARE_RECORDS;
            let needed = format!("{needed_units} and {needed_records}");
            is_wasteful.then(|| format!("I56: {device} keeps {units} units and {records} records, and needs {needed}"))
        })
    }
}
