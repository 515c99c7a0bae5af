//! Which devices have what part of a volume.

use std::collections::BTreeMap;

use mdm_api::config::PgConfig;
use mdm_api::error::CommandError;
use mdm_api::ids::DeviceId;
use mdm_api::layout::within;
use mdm_api::model::{Device, Volume};
use mdm_api::placement::CHUNK_BYTES;
use mdm_api::places::{Place, PlacesOf};

use crate::replicated::state::State;

/// By volume, then by device.
pub fn places(state: &State, of: &PlacesOf) -> Result<Vec<Place>, CommandError> {
    match of {
        PlacesOf::Volume(volume) => Ok(of_volume(state, state.find_volume(volume)?)),
        PlacesOf::Device(device) => Ok(of_device(state, state.find_device(device)?)),
    }
}

/// Looks up each group once, and not once for each volume and snapshot.
fn of_device(state: &State, device: &Device) -> Vec<Place> {
    let configs = state.pgs.naming(device.id).map(|record| &record.config);
    let held: Vec<_> = configs.filter(|config| config.isr.contains(&device.id)).collect();
    let count = |volume: &Volume| {
        let Some(layout) = state.layout(volume) else { return (0, 0) };
        let (held, chunks) =
            (within(&held, &layout.range(), |config| config.pg), layout.chunk_counts(volume.size_bytes));
        let chunks_in = |config: &&PgConfig| chunks.get(layout.place_of(config.pg)).copied().unwrap_or(0);
        let copied: u64 = held.iter().map(chunks_in).sum();
        let only_here: u64 = held.iter().filter(|config| config.isr.len() == 1).map(chunks_in).sum();
        (copied, only_here)
    };
    // Snapshots lie where their volumes do.
    let mut counted = BTreeMap::new();
    let volumes = state.volumes().values().filter(|volume| volume.pool == device.pool && !volume.is_removed());
    let all = volumes.map(|volume| {
        let chunks = counted.entry((volume.vtree, volume.size_bytes)).or_insert_with(|| count(volume));
        place(volume, device.id, *chunks)
    });
    all.filter(|place| place.copied_bytes > 0).collect()
}

pub(crate) fn of_volume(state: &State, volume: &Volume) -> Vec<Place> {
    let mut parts: BTreeMap<DeviceId, (u64, u64)> = BTreeMap::new();
    for (pg, chunks) in state.layout(volume).into_iter().flat_map(|layout| layout.used_groups(volume.size_bytes)) {
        let Some(config) = state.pg(pg) else { continue };
        for member in &config.isr {
            let (copied, only_here) = parts.entry(*member).or_default();
            *copied += chunks;
            *only_here += if config.isr.len() == 1 { chunks } else { 0 };
        }
    }
    parts.into_iter().map(|(device, chunks)| place(volume, device, chunks)).collect()
}

fn place(volume: &Volume, device: DeviceId, (copied, only_here): (u64, u64)) -> Place {
    let bytes = |chunks: u64| (chunks * CHUNK_BYTES).min(volume.size_bytes);
    Place {
        volume: volume.id,
        size_bytes: volume.size_bytes,
        device,
        copied_bytes: bytes(copied),
        only_here_bytes: bytes(only_here),
    }
}

#[cfg(test)]
mod tests {
    use mdm_api::command::ObjectRef;
    use mdm_api::config::PgChangeKind;

    use super::*;
    use crate::testing::World;

    #[test]
    fn every_byte_of_a_volume_is_where_its_groups_have_their_copies() {
        let mut world = World::new(3, 1, 2, 8);
        // Two rounds and a part of one.
        world.add_volume("v", 19 << 20);
        let of_v = PlacesOf::Volume(ObjectRef("v".to_owned()));
        let all = places(&world.state, &of_v).unwrap();
        assert_eq!(all.iter().map(|place| place.copied_bytes).sum::<u64>(), 2 * (19 << 20));
        assert!(all.iter().all(|place| place.only_here_bytes == 0));

        let pg = world.pg_ids()[0];
        let config = world.pg(pg);
        let other = config.isr.iter().copied().find(|member| Some(*member) != config.primary).unwrap();
        world.change(pg, PgChangeKind::RemoveIsr(other)).unwrap();
        let of_primary = PlacesOf::Device(ObjectRef(config.primary.unwrap().to_string()));
        let there = places(&world.state, &of_primary).unwrap();
        let lost = places(&world.state, &of_v).unwrap().iter().map(|place| place.copied_bytes).sum::<u64>();
        assert_eq!(there.len(), 1);
        assert!(there[0].only_here_bytes > 0);
        assert_eq!(lost + there[0].only_here_bytes, 2 * (19 << 20));
    }

    #[test]
    fn a_device_lists_the_same_places_as_its_volumes() {
        let mut world = World::new(4, 1, 2, 8);
        for mib in [1, 8, 19] {
            world.add_volume(&format!("v{mib}"), mib << 20);
        }
        let state = &world.state;
        for device in state.devices().values() {
            let all = state.volumes.listed().flat_map(|volume| of_volume(state, volume));
            assert_eq!(of_device(state, device), Vec::from_iter(all.filter(|place| place.device == device.id)));
        }
    }
}
