//! Copies of local groups that the map lacks.
//!
//! Such a group has gone with its tree, or a rescue has missed it. Then it may hold a whole volume, or the part by which one has grown. So
//! a copy with data goes only if the removal of its tree is on record (P11). Until then it keeps a replica without a configuration, which
//! lets the journal's tail move on.

use std::collections::BTreeMap;

use mdm_api::epoch::Revision;
use mdm_api::ids::{DeviceId, PgId, VtreeId};
use mdm_api::mutants::{self, Mutant};

use crate::state::State;

struct Unlisted {
    vtree: VtreeId,
    bytes: u64,
    /// The last rescue before it was found.
    rescued_at: Revision,
}

#[derive(Default)]
pub(crate) struct UnlistedCopies(BTreeMap<(PgId, DeviceId), Unlisted>);

impl UnlistedCopies {
    /// Their groups. Any change of the map may decide about them.
    pub(crate) fn groups(&self) -> impl Iterator<Item = PgId> {
        self.0.keys().map(|(pg, _)| *pg)
    }

    /// True if this replica of a group that the map lacks must stay.
    pub(crate) fn keep(&mut self, state: &State, pg: PgId, device: DeviceId) -> bool {
        let Some((vtree, bytes)) = content(state, pg, device) else { return false };
        if state.is_tree_removed(vtree) || mutants::is_on(Mutant::ForgetUnlistedGroups) {
            return false;
        }
        self.0.insert((pg, device), Unlisted { vtree, bytes, rescued_at: state.map().rescued_at() });
        true
    }

    /// The map has the group of this replica. True if the replica must go, because that is a new group under its index: a person has given
    /// this device up in a rescue, and the volume has grown again since. A group that a further rescue brings back is the old one.
    pub(crate) fn is_superseded(&mut self, state: &State, pg: PgId, device: DeviceId) -> bool {
        self.0.remove(&(pg, device)).is_some_and(|copy| copy.rescued_at == state.map().rescued_at())
    }

    /// The replica has ended.
    pub(crate) fn forget(&mut self, pg: PgId, device: DeviceId) {
        self.0.remove(&(pg, device));
    }

    /// The copies of trees that have no volume, with their bytes.
    pub(crate) fn orphans<'a>(&'a self, state: &'a State) -> impl Iterator<Item = (VtreeId, u64)> {
        self.0.values().filter(|copy| !state.has_tree(copy.vtree)).map(|copy| (copy.vtree, copy.bytes))
    }
}

/// The tree of which a copy has data, and the bytes of its layers.
fn content(state: &State, pg: PgId, device: DeviceId) -> Option<(VtreeId, u64)> {
    let store = state.devices.store(device)?;
    let families = store.family_bytes((pg, Default::default())).take_while(|(own, ..)| *own == pg);
    let families = families.filter(|(_, family, _)| !store.is_dropping(pg, *family));
    let stored = families.map(|(_, (vtree, _), bytes)| (vtree, bytes)).reduce(|sum, (_, bytes)| (sum.0, sum.1 + bytes));
    stored.or_else(|| Some((state.groups.replica(pg, device)?.last_written_tree()?, 0)))
}
