//! Which thread serves which chunks of a volume.
//!
//! Chunks are ordered by data server, and each thread gets an equal part of the recent reads. Most servers thus hear from one thread
//! only, and their batches stay as large as with a single thread.

use mdm_api::epoch::Revision;
use mdm_api::ids::{SdsId, VolumeId};
use mdm_api::map::ClusterMap;

use crate::route::{Geometry, route};

/// Reads after which the parts are set anew.
const SAMPLES_MAX: usize = 512;
/// The same when the number of threads has changed.
const SAMPLES_MIN: usize = 64;

/// A chunk's place in the order: the server of its primary, then its number with the bits reversed, so that neighbours lie apart.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Place(Option<SdsId>, u64);

/// What has been looked up in one revision of the map.
struct Primaries {
    revision: Revision,
    geometry: Geometry,
    /// By group.
    servers: Vec<Option<SdsId>>,
}

/// The parts of one volume.
#[derive(Default)]
pub(super) struct Shares {
    samples: Vec<Place>,
    /// Where the parts after the first begin.
    borders: Vec<Place>,
    primaries: Option<Primaries>,
}

impl Shares {
    pub(super) fn place_of(&mut self, map: &ClusterMap, volume: VolumeId, chunk: u64) -> Place {
        let revision = map.revision();
        if self.primaries.as_ref().is_none_or(|known| known.revision != revision) {
            let unknown = |geometry: Geometry| Primaries {
                revision,
                geometry,
                servers: vec![None; geometry.layout.groups(geometry.size_bytes).len()],
            };
            self.primaries = Geometry::of(map, volume).ok().map(unknown);
        }
        let server = self.primaries.as_mut().and_then(|known| {
            let pg = known.geometry.pg(chunk);
            let server = known.servers.get_mut(known.geometry.layout.place_of(pg))?;
            *server = server.or_else(|| Some(route(map, map.pg(pg)?)?.sds));
            *server
        });
        Place(server, chunk.reverse_bits())
    }

    /// Notes a read, and returns which of `count` threads serves it.
    pub(super) fn thread_of(&mut self, place: Place, count: usize) -> usize {
        self.samples.push(place);
        if self.samples.len() >= if self.borders.len() + 1 == count { SAMPLES_MAX } else { SAMPLES_MIN } {
            self.samples.sort_unstable();
            self.borders = (1..count).map(|part| self.samples[part * self.samples.len() / count]).collect();
            self.samples.clear();
        }
        self.borders.partition_point(|border| *border <= place).min(count - 1)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn threads_get_equal_parts_and_each_border_divides_at_most_one_server() {
        for (servers, count) in [(1, 2), (3, 2), (3, 4), (40, 3)] {
            let place = |chunk: u64| Place(Some(SdsId(chunk % servers)), chunk.reverse_bits());
            let (mut shares, mut served, mut pairs) = (Shares::default(), vec![0_usize; count], BTreeSet::new());
            let (learning, reads) = ((SAMPLES_MIN + SAMPLES_MAX) as u64, SAMPLES_MAX - 1);
            for chunk in 0..learning + reads as u64 {
                let thread = shares.thread_of(place(chunk), count);
                if chunk >= learning {
                    served[thread] += 1;
                    pairs.insert((chunk % servers, thread));
                }
            }
            assert!(served.iter().all(|part| part.abs_diff(reads / count) < reads / 20), "{served:?}");
            assert!(pairs.len() < servers as usize + count, "{pairs:?}");
        }
    }
}
