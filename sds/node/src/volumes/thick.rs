//! What thick volumes reserve in each group (I44).

use std::collections::{BTreeMap, BTreeSet};

use mdm_api::epoch::SnapSeq;
use mdm_api::ids::{PgId, StoragePoolId, VolumeId, VtreeId};
use mdm_api::layout::Layout;
use mdm_api::map::ClusterMap;
use mdm_api::mutants::{self, Mutant};
use mdm_api::placement::CHUNK_BYTES;

/// What a thick volume reserves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Reservation {
    layout: Layout,
    head: SnapSeq,
    chunks: u64,
}

impl Reservation {
    fn of(map: &ClusterMap, id: VolumeId) -> Option<Self> {
        let volume =
            map.volume(id).filter(|volume| volume.reserves_space() && !mutants::is_on(Mutant::IgnoreReservations))?;
        Some(Self { layout: map.layout(volume)?, head: volume.snap_seq, chunks: volume.size_bytes / CHUNK_BYTES })
    }
}

/// The chunks of a pool's thick volumes.
#[derive(Default)]
struct Chunks {
    /// Each whole round of the placement has one chunk in every group.
    rounds: u64,
    /// The others, by group.
    rest: BTreeMap<u32, u64>,
}

/// The thick volumes of the map.
#[derive(Default)]
pub(crate) struct ThickVolumes {
    volumes: BTreeMap<VolumeId, Reservation>,
    chunks: BTreeMap<StoragePoolId, Chunks>,
    layers: BTreeSet<(VtreeId, SnapSeq)>,
}

impl ThickVolumes {
    /// True if the volume's reservation has changed.
    fn follow(&mut self, id: VolumeId, now: Option<Reservation>) -> bool {
        let before = match now {
            Some(now) => self.volumes.insert(id, now),
            None => self.volumes.remove(&id),
        };
        if before == now {
            return false;
        }
        for (own, step) in [(before, -1), (now, 1)].into_iter().filter_map(|(own, step)| Some((own?, step))) {
            let (chunks, groups) = (self.chunks.entry(own.layout.pool()).or_default(), own.layout.round_chunks());
            chunks.rounds = chunks.rounds.strict_add_signed(step * (own.chunks / groups) as i64);
            for chunk in own.chunks / groups * groups..own.chunks {
                let count = chunks.rest.entry(own.layout.group_of(chunk).index).or_default();
                *count = count.strict_add_signed(step);
            }
        }
        true
    }

    /// These volumes may have changed in the map. True if any reservation has.
    pub(super) fn follow_all(&mut self, map: &ClusterMap, changed: &BTreeSet<VolumeId>) -> bool {
        let has_changed = changed.iter().filter(|id| self.follow(**id, Reservation::of(map, **id))).count() > 0;
        if has_changed {
            self.layers = self.volumes.values().map(|own| (own.layout.vtree(), own.head)).collect();
        }
        has_changed
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.volumes.is_empty()
    }

    /// The layers that they write to.
    pub(crate) fn layers(&self) -> &BTreeSet<(VtreeId, SnapSeq)> {
        &self.layers
    }

    /// Thick volumes are striped.
    pub(crate) fn chunks_in(&self, pg: PgId) -> u64 {
        let chunks = self.chunks.get(&pg.pool).filter(|_| !pg.is_local());
        chunks.map_or(0, |chunks| chunks.rounds + chunks.rest.get(&pg.index).unwrap_or(&0))
    }
}

#[cfg(test)]
mod tests {
    use mdm_api::placement::pg_index;

    use super::*;

    #[test]
    fn each_group_reserves_exactly_the_chunks_that_fall_on_it() {
        let own = |vtree, chunks| Reservation {
            layout: Layout::striped(StoragePoolId(1), VtreeId(vtree), 8).unwrap(),
            head: SnapSeq(0),
            chunks,
        };
        let mut thick = ThickVolumes::default();
        for (id, now) in
            [(1, Some(own(1, 5))), (2, Some(own(2, 30))), (3, Some(own(3, 9))), (1, Some(own(1, 21))), (3, None)]
        {
            assert!(thick.follow(VolumeId(id), now) && !thick.follow(VolumeId(id), now));
        }
        for group in 0..8 {
            let count =
                |vtree, chunks| (0..chunks).filter(|chunk| pg_index(VtreeId(vtree), *chunk, 8) == group).count();
            assert_eq!(
                thick.chunks_in(PgId { pool: StoragePoolId(1), index: group }),
                (count(1, 21) + count(2, 30)) as u64
            );
        }
        assert_eq!(thick.chunks_in(PgId::local(StoragePoolId(1)).start), 0);
    }
}
