//! I66: each volume has the groups of its size, no local group outlives its tree, and no index is used by two trees.

use std::collections::{BTreeMap, BTreeSet};

use mdm_api::ids::{PgId, VtreeId};
use mdm_api::layout::Layout;
use mdm_core::State;

use crate::marks::Marks;
use crate::world::World;

/// The tree that each first index was ever given to.
#[derive(Debug, Default)]
pub(super) struct LocalGroups(BTreeMap<PgId, VtreeId>);

impl LocalGroups {
    pub(super) fn check(&mut self, state: &State, marks: &mut Marks) -> Result<(), String> {
        let mut living = BTreeSet::new();
        for volume in state.volumes().values().filter(|volume| volume.is_local()) {
            let layout = Layout::of(&state.storage_pools()[&volume.pool], volume);
            let layout = layout.ok_or_else(|| format!("I66: {} has no layout", volume.name))?;
            if let Some(pg) = layout.groups(volume.size_bytes).find(|pg| state.pg(*pg).is_none()) {
                return Err(format!("I66: {} lacks its group {pg}", volume.name));
            }
            let first = layout.range().start;
            if *self.0.entry(first).or_insert(volume.vtree) != volume.vtree {
                return Err(format!("I66: {first} of {} has belonged to another tree", volume.name));
            }
            living.insert(first);
        }
        marks.hit_if("I66", !living.is_empty());
        let is_stray = |pg: &&PgId| pg.first_of_tree().is_some_and(|index| !living.contains(&PgId { index, ..**pg }));
        state.pgs().keys().find(is_stray).map_or(Ok(()), |pg| Err(format!("I66: {pg} outlives its tree")))
    }
}

impl World {
    /// True if local groups take a tenth of a device, or nearly so: the managers' figures are a moment old.
    pub(crate) fn has_device_with_much_local_data(&self) -> bool {
        self.data_nodes().flat_map(|server| server.open_stores()).any(|(_, store)| {
            let local = store.family_bytes(Default::default()).filter(|(pg, ..)| pg.is_local());
            local.map(|(.., bytes)| bytes).sum::<u64>() >= self.core.plan.device_bytes / 16
        })
    }

    /// A copy of a local group that has gone.
    pub(crate) fn stray_copy(&self) -> Option<String> {
        let state = self.state()?;
        let mut replicas = self.data_nodes().flat_map(|server| server.replicas());
        let (pg, device, _) =
            replicas.find(|(pg, device, _)| pg.is_local() && state.pg(*pg).is_none() && state.is_fit(*device))?;
        Some(format!("I66: {device} keeps a copy of {pg}, which has gone"))
    }
}
