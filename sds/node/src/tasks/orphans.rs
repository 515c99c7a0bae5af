//! Trees that have no volume. An older copy brings them back if it missed their removal.
//!
//! Their primaries drop those whose removal is on record, and report the others (I46). A primary's map is newer than
//! every entry of an earlier term, so it has the volume of each tree that is in use.

use std::collections::{BTreeMap, BTreeSet};

use mdm_api::epoch::{Nanos, Revision};
use mdm_api::ids::{DeviceId, PgId, VtreeId};
use mdm_api::map::{MapKey, MapObject};
use sds_api::block::LayerSet;
use sds_api::listing::FamilyKey;
use sds_replica::Event as ReplicaEvent;

use crate::limits::ORPHANS_REPORTED_MAX;
use crate::state::State;
use crate::work::WorkQueue;

/// Families that one step looks at.
const FAMILIES_AT_ONCE: usize = 1024;
/// Drops that one step asks for.
const DROPS_AT_ONCE: usize = 16;
/// The pause between two searches.
const AGAIN_MS: u64 = 10_000;

type Cursor = (DeviceId, (PgId, FamilyKey));

#[derive(Default)]
pub(crate) struct Orphans {
    /// Where the search goes on, and what it has found.
    search: Option<(Cursor, BTreeMap<VtreeId, u64>)>,
    next_search: Nanos,
    /// The map of the last search, if that found nothing to drop.
    searched: Option<Revision>,
    reported: BTreeMap<VtreeId, u64>,
}

impl Orphans {
    /// Goes on with the search. It is due whenever the map has changed.
    pub(crate) fn advance(&mut self, state: &State, work: &mut WorkQueue) {
        let revision = Some(state.map().revision());
        let is_due = state.now() >= self.next_search && self.searched != revision;
        if !state.process.is_in_service() || state.has_reader_behind() {
            return;
        }
        if self.search.is_none() && is_due {
            self.searched = revision;
            self.search = Some(Default::default());
        }
        let Some((from, mut found)) = self.search.take() else { return };
        let mut removed = BTreeSet::new();
        if let Some(next) = search_from(state, from, &mut found, &mut removed) {
            self.search = Some((next, found));
        } else {
            self.reported = found;
            self.next_search = state.now().plus_ms(AGAIN_MS);
        }
        for (pg, device, vtree) in removed {
            self.searched = None; // A primary that does not serve yet ignores the request.
            work.for_replica(pg, device, ReplicaEvent::Drop { layers: LayerSet::Tree(vtree) });
        }
    }

    /// The trees that the last search has found, each with its bytes.
    pub(crate) fn reported(&self) -> &BTreeMap<VtreeId, u64> {
        &self.reported
    }
}

/// Looks at some families. Returns the next one.
fn search_from(
    state: &State,
    (first, from): Cursor,
    found: &mut BTreeMap<VtreeId, u64>,
    removed: &mut BTreeSet<(PgId, DeviceId, VtreeId)>,
) -> Option<Cursor> {
    let Some(MapObject::System(system)) = state.map().object(MapKey::System) else { return None };
    system.rescue_notes.as_ref()?;
    let stores = state.devices.stores().filter(|(device, _)| *device >= first);
    let families = stores.flat_map(|(device, store)| {
        let from = if device == first { from } else { Default::default() };
        store.family_bytes(from).map(move |family| (device, store, family))
    });
    for (passed, (device, store, (pg, family, bytes))) in families.enumerate() {
        if passed == FAMILIES_AT_ONCE || removed.len() == DROPS_AT_ONCE {
            return Some((device, (pg, family)));
        }
        let vtree = family.0;
        let Some(config) = state.map().pg(pg).filter(|_| !state.has_tree(vtree)) else { continue };
        let leads = config.primary == Some(device);
        // A newer copy may hold a whole volume that only the lost managers knew.
        let is_searched = leads || config.keeps_newer(device);
        if !is_searched || store.is_dropping(pg, family) {
            continue;
        }
        if state.is_tree_removed(vtree) {
            removed.extend(leads.then_some((pg, device, vtree)));
        } else if found.len() < ORPHANS_REPORTED_MAX || found.contains_key(&vtree) {
            *found.entry(vtree).or_default() += bytes;
        }
    }
    None
}
