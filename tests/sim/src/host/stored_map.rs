//! The file in which a data server stores its map, on a system disk that can be slow, full or silent.

use mdm_api::ids::SystemId;
use mdm_api::map::{ClusterMap, MapDelta};
use mdm_api::map_file::{self, MapWrite};
use sds_node::{MapAction, MapEvent, MapStore};

use crate::clock::{MS, SECOND};
use crate::core::{Core, Input};
use crate::net::NodeId;
use crate::rng::Rng;

/// What the system disk does with a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SystemDisk {
    Well,
    /// The write fails, and may leave a part of its bytes.
    Full,
    /// The write ends only when the disk is well again.
    Silent,
}

/// See the module.
pub struct StoredMap {
    node: NodeId,
    file: Vec<u8>,
    /// Of the running process.
    pub store: MapStore,
    pub disk: SystemDisk,
    writing: Option<MapWrite>,
    rng: Rng,
}

impl StoredMap {
    /// No file yet.
    pub fn new(node: NodeId, seed: u64) -> Self {
        let (store, rng) = (MapStore::default(), Rng::new(seed ^ node as u64));
        Self { node, file: Vec::new(), store, disk: SystemDisk::Well, writing: None, rng }
    }

    /// What an operator would copy.
    pub fn read(&self) -> Option<ClusterMap> {
        map_file::read(&self.file).ok()
    }

    /// The file is deleted.
    pub fn delete(&mut self) {
        self.file.clear();
    }

    /// A process starts.
    pub fn start(&mut self, system: SystemId) {
        self.store = MapStore::load(&self.file, system).unwrap_or_default();
    }

    /// The process has ended, perhaps in the middle of a write.
    pub fn ended(&mut self) {
        if let Some(write) = self.writing.take() {
            if self.disk == SystemDisk::Well && self.rng.one_in(3) { self.finish(&write) } else { self.tear(&write) }
        }
    }

    fn finish(&mut self, write: &MapWrite) {
        if write.replaces() {
            self.file.clear();
        }
        self.file.extend(write.to_bytes());
    }

    fn tear(&mut self, write: &MapWrite) {
        if !write.replaces() {
            let bytes = write.to_bytes();
            self.file.extend(&bytes[..self.rng.index(bytes.len())]);
        }
    }

    /// The time of a write is over. Returns the deltas that the server may act on now.
    pub fn written(&mut self, core: &mut Core) -> Vec<MapDelta> {
        if self.disk == SystemDisk::Silent {
            core.later(self.node, SECOND / 4, Input::Files);
            return Vec::new();
        }
        let Some(write) = self.writing.take() else { return Vec::new() };
        if self.disk == SystemDisk::Full {
            self.tear(&write);
            return self.step(core, MapEvent::Written(Err("no space left on device".to_owned())));
        }
        self.finish(&write);
        self.step(core, MapEvent::Written(Ok(())))
    }

    /// Returns the deltas that the server may act on now.
    pub fn step(&mut self, core: &mut Core, event: MapEvent) -> Vec<MapDelta> {
        let (mut actions, mut released) = (Vec::new(), Vec::new());
        self.store.step(core.local(self.node), event, &mut actions);
        for action in actions {
            match action {
                MapAction::Write(write) => {
                    self.writing = Some(write);
                    let mean = if self.rng.one_in(20) { 50 * MS } else { MS };
                    core.later(self.node, self.rng.around(mean), Input::Files);
                }
                MapAction::Release(delta) => released.push(delta),
                MapAction::Notice(notice) => {
                    core.marks.hit("map not stored");
                    let node = self.node;
                    core.trace.line(core.now, || format!("sds@{node}: {notice}"));
                }
            }
        }
        released
    }
}
