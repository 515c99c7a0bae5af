//! The map is durable before the server acts on it, and the file never goes back.

use mdm_api::epoch::{Nanos, Revision};
use mdm_api::ids::{SystemId, VolumeId};
use mdm_api::map::{ClusterMap, MapDelta, MapKey, MapObject};
use mdm_api::map_file::{self, MapWrite};
use mdm_api::model::Volume;
use sds_node::{MapAction, MapEvent, MapStore, Severity};

use crate::world::{World, device, sds};

/// A store with its file, and the revisions that it has released.
#[derive(Default)]
struct Bench {
    store: MapStore,
    file: Vec<u8>,
    writing: Option<MapWrite>,
    released: Vec<u64>,
    notices: Vec<Severity>,
    now: Nanos,
}

impl Bench {
    /// With a whole map stored.
    fn new() -> (Self, ClusterMap) {
        let mut world = World::new(2);
        world.place(&[device(1), device(2)], &[]);
        let mut bench = Self::default();
        bench.step(MapEvent::Delta(MapDelta { to: Revision(100), ..world.map.to_delta() }));
        assert!(bench.released.is_empty());
        bench.finish();
        assert_eq!(std::mem::take(&mut bench.released), [100]);
        let map = bench.stored();
        (bench, map)
    }

    fn step(&mut self, event: MapEvent) {
        let mut actions = Vec::new();
        self.store.step(self.now, event, &mut actions);
        for action in actions {
            match action {
                MapAction::Write(write) => assert!(self.writing.replace(write).is_none(), "one write at a time"),
                MapAction::Release(delta) => self.released.push(delta.to.0),
                MapAction::Notice(notice) => self.notices.push(notice.severity),
            }
        }
    }

    fn change(&mut self, to: u64, object: MapObject) {
        let (from, to) = (Revision(to - 1), Revision(to));
        self.step(MapEvent::Delta(MapDelta { from, to, changed: vec![object], removed: Vec::new() }));
    }

    fn finish(&mut self) {
        let write = self.writing.take().unwrap();
        if write.replaces() {
            self.file.clear();
        }
        self.file.extend(write.to_bytes());
        self.step(MapEvent::Written(Ok(())));
    }

    fn wait(&mut self) {
        self.now = self.store.next_deadline();
        self.step(MapEvent::Tick);
    }

    fn stored(&self) -> ClusterMap {
        map_file::read(&self.file).unwrap()
    }

    fn restart(&mut self, system: SystemId) {
        (self.store, self.writing) = (MapStore::load(&self.file, system).unwrap(), None);
    }
}

fn volume(size_bytes: u64) -> MapObject {
    MapObject::Volume(Volume { id: VolumeId(900), size_bytes, ..Volume::default() })
}

fn failover(map: &ClusterMap) -> MapObject {
    let mut config = map.pgs().next().unwrap().clone();
    config.epoch = config.epoch.next();
    MapObject::Pg(config)
}

#[test]
fn a_change_of_a_volume_waits_for_the_file_and_a_failover_does_not() {
    let (mut bench, map) = Bench::new();
    bench.change(101, failover(&map));
    assert_eq!((&bench.released[..], bench.writing.is_none()), (&[101][..], true));
    bench.change(102, volume(1));
    bench.change(103, volume(2));
    let removed = vec![MapKey::Volume(VolumeId(900))];
    bench.step(MapEvent::Delta(MapDelta { from: Revision(103), to: Revision(104), changed: Vec::new(), removed }));
    assert_eq!(bench.released, [101]);
    bench.finish();
    assert_eq!((&bench.released[..], bench.stored().revision()), (&[101, 102][..], Revision(102)));
    bench.finish();
    assert_eq!(bench.released, [101, 102, 103, 104]);
    assert_eq!(&bench.stored(), bench.store.newest());
}

#[test]
fn a_manager_that_is_behind_does_not_replace_the_stored_map() {
    let (mut bench, old) = Bench::new();
    bench.change(101, volume(1));
    bench.finish();
    bench.restart(old.system().unwrap());
    bench.step(MapEvent::Delta(old.to_delta()));
    assert!(bench.writing.is_none() && bench.released.last() == Some(&100));
    assert_eq!(bench.store.newest().revision(), Revision(101));
    bench.change(101, volume(1));
    bench.change(102, volume(2));
    bench.finish();
    assert_eq!(bench.stored().volume(VolumeId(900)).map(|volume| volume.size_bytes), Some(2));
    assert!(MapStore::load(&bench.file, SystemId(u64::MAX)).is_err(), "the map of another system is useless");
}

#[test]
fn a_silent_or_full_system_disk_delays_the_map_once_and_the_file_catches_up() {
    let (mut bench, _) = Bench::new();
    bench.change(101, volume(1));
    bench.wait();
    assert_eq!((bench.now.ms_since(Nanos(0)), &bench.released[..]), (1000, &[101][..]));
    let torn = bench.writing.take().unwrap().to_bytes();
    bench.file.extend(&torn[..torn.len() / 2]);
    bench.step(MapEvent::Written(Err("no space".to_owned())));
    bench.change(102, volume(2));
    assert_eq!((&bench.released[..], bench.stored().revision()), (&[101, 102][..], Revision(100)));
    bench.wait();
    bench.finish();
    assert_eq!(bench.stored().revision(), Revision(102));
    assert_eq!(bench.notices, [Severity::Warning, Severity::Information]);
    bench.change(103, volume(3));
    assert_eq!(bench.released, [101, 102], "changes wait again");
}

#[test]
fn the_file_does_not_grow_with_the_number_of_changes() {
    let (mut bench, _) = Bench::new();
    let mut longest = [0, 0];
    for round in 0..4000 {
        bench.change(101 + round, volume(1 + round % 2));
        bench.finish();
        longest[round as usize / 2000] = bench.file.len().max(longest[round as usize / 2000]);
    }
    assert!(longest[1] <= longest[0] * 11 / 10, "{longest:?}");
    assert_eq!(&bench.stored(), bench.store.newest());
}

#[test]
fn a_server_without_its_device_list_finds_its_devices_in_the_stored_map() {
    let (mut bench, map) = Bench::new();
    bench.restart(map.system().unwrap());
    let mut list = Vec::new();
    for _ in 0..2 {
        bench.store.complete_devices(sds(2), &mut list);
    }
    assert_eq!(list.iter().map(|known| known.device).collect::<Vec<_>>(), [device(2)]);
}
