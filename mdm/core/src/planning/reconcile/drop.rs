//! Removed volumes: gone when every primary of their groups has dropped their chunks on all copies.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use mdm_api::epoch::Revision;
use mdm_api::ids::{PgId, SdsId, VolumeId, VtreeId};
use mdm_api::map::MapKey;
use mdm_api::model::Volume;

use crate::observed::Observed;
use crate::replicated::command::{Command, LeaderCommand};
use crate::replicated::state::State;

/// Volumes of which nothing is left.
pub fn propose(state: &State, observed: &Observed) -> Vec<Command> {
    let removed: Vec<&Volume> = state.volumes.transient().filter(|volume| volume.removing).collect();
    if removed.is_empty() {
        return Vec::new();
    }
    let mut dying: BTreeSet<VtreeId> = removed.iter().map(|volume| volume.vtree).collect();
    state.volumes().values().filter(|volume| !volume.removing).for_each(|volume| _ = dying.remove(&volume.vtree));
    let mut ranges: BTreeMap<PgId, Option<Dropped>> = BTreeMap::new();
    // Of a tree that lives on the servers see for themselves what no volume shows any more.
    let is_gone = |volume: &&Volume| {
        !dying.contains(&volume.vtree) || {
            let range = state.range_of(volume);
            let dropped = ranges.entry(range.start).or_insert_with(|| Dropped::of(state, observed, range));
            dropped.as_ref().is_some_and(|dropped| dropped.has(state, volume))
        }
    };
    let dropped: Vec<VolumeId> = removed.into_iter().filter(is_gone).map(|volume| volume.id).collect();
    if dropped.is_empty() { Vec::new() } else { vec![Command::Leader(LeaderCommand::VolumesDropped(dropped))] }
}

/// What the primaries of all groups of a layout say. Found out once for all volumes: thousands may wait for one group.
struct Dropped {
    /// Up to where all of them have followed the map.
    through: Revision,
    by_server: BTreeMap<SdsId, BTreeSet<VolumeId>>,
}

impl Dropped {
    /// `None`: a group has no active primary.
    fn of(state: &State, observed: &Observed, range: Range<PgId>) -> Option<Self> {
        let mut all = Self { through: Revision(u64::MAX), by_server: BTreeMap::new() };
        for record in state.pgs.deciding(range) {
            all.through = all.through.min(observed.active_through(state, record)?);
            let sds = state.sds_of(record.config.primary?)?.id;
            let heartbeat = observed.heartbeat_of(sds, record.config.primary_incarnation)?;
            all.by_server.entry(sds).or_insert_with(|| heartbeat.dropped.iter().copied().collect());
        }
        Some(all)
    }

    fn has(&self, state: &State, volume: &Volume) -> bool {
        let removed_at = state.last_change(MapKey::Volume(volume.id));
        removed_at.is_some_and(|removed_at| removed_at <= self.through)
            && self.by_server.values().all(|dropped| dropped.contains(&volume.id))
    }
}
