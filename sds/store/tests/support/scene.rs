//! One group on a device of format 3, with its model: for tests that go step by step.

use bytes::Bytes;
use sds_api::block::LayerKey;
use sds_api::entry::Entry;
use sds_api::store::Request;
use sds_store::action::Action;
use sds_store::recovered::Verdict;
use sds_store::store::Options;

use super::compare::compare_contents;
use super::model::{BLOCKS, PgModel, encode, fill, layer, merge, pg, stripe, write, zero};
use super::{Disk, Machine, Random, open};

pub struct Scene {
    pub machine: Machine,
    pub model: PgModel,
    pub options: Options,
    /// Of the last block that was written.
    pub value: u64,
}

impl Scene {
    pub fn new(size_mib: u64, options: Options) -> Self {
        Self::of(Machine::fresh_with(size_mib << 20, 8 << 20, options), options)
    }

    /// The same on a device of format 4.
    pub fn for_stripes(size_mib: u64, options: Options) -> Self {
        let mut scene = Self::new(size_mib, options);
        scene.machine.store.ask_for_stripe_format();
        scene.settle();
        scene
    }

    pub fn before_upgrade(size_mib: u64, options: Options) -> Self {
        Self::of(Machine::of_first_format(size_mib << 20, 8 << 20, options), options)
    }

    fn of(mut machine: Machine, options: Options) -> Self {
        machine.store.set_packing(None);
        Self { machine, model: PgModel::default(), options, value: 0 }
    }

    /// Appends and commits the entry that gets this number.
    pub fn commit(&mut self, entry: impl FnOnce(u64) -> Entry) {
        let through = self.model.committed.next();
        let entry = entry(through.0);
        self.machine.call(Request::Append { entries: vec![entry.clone()] }).unwrap();
        self.machine.request(Request::Commit { pg: pg(0), through });
        self.model.entries = [(through, entry)].into();
        self.model.commit(through);
    }

    pub fn write(&mut self, key: LayerKey, first: u16, count: u16) {
        let values = Vec::from_iter((1..=count.into()).map(|next: u64| self.value + next));
        self.value += u64::from(count);
        self.commit(|seq| write(pg(0), 1, seq, key, first, &values));
    }

    pub fn zero(&mut self, key: LayerKey, first: u16, count: u16) {
        self.commit(|seq| zero(pg(0), 1, seq, key, first, count));
    }

    pub fn merge(&mut self, chunk: u64, source: u64, target: u64) {
        self.commit(|seq| merge(pg(0), 1, seq, layer(1, chunk, source), layer(1, chunk, target)));
    }

    /// Moves all blocks of a layer into a stripe of this batch.
    pub fn encode(&mut self, key: LayerKey, batch: u32) {
        let stripe = stripe(batch, self.model.folded[&key].present());
        self.commit(|seq| encode(pg(0), 1, seq, key, stripe));
    }

    /// Writes the first layer of so many chunks.
    pub fn fill(&mut self, chunks: u64) {
        (0..chunks).for_each(|chunk| self.write(layer(1, chunk, 0), 0, BLOCKS));
        self.settle();
    }

    pub fn save_state(&mut self) {
        self.machine
            .call(Request::SaveState { pg: pg(0), through: self.model.committed, state: Bytes::new() })
            .unwrap();
    }

    /// Everything is applied, and a checkpoint has it.
    pub fn settle(&mut self) {
        self.save_state();
        self.machine.call(Request::Checkpoint).unwrap();
    }

    /// Lets half a minute pass.
    pub fn rest(&mut self) {
        for _ in 0..100 {
            self.machine.tick(300);
            self.machine.run_disk();
        }
    }

    /// The same, and checks what a power cut may leave after each disk operation.
    pub fn rest_with_power_cuts(&mut self) {
        self.rest_with_images(|scene, disk| drop(scene.check_image(disk)));
    }

    /// The same with another check.
    pub fn rest_with_images(&mut self, check: impl Fn(&Self, Disk)) {
        let mut random = Random(self.value);
        for _ in 0..100 {
            while !self.machine.disk.in_flight.is_empty() {
                check(self, self.machine.disk.crash(&mut random));
                self.machine.complete(random.index(self.machine.disk.in_flight.len()));
            }
            self.machine.tick(300);
        }
    }

    /// It reads right before and after its replay is applied.
    pub fn check_image(&self, mut disk: Disk) -> Machine {
        let (store, recovered) = open(&mut disk, self.options).unwrap();
        assert!(!matches!(recovered.verdict, Verdict::Suspect { .. }), "{:?}", recovered.verdict);
        let mut machine = Machine::new(disk, store);
        machine.request(Request::Commit { pg: pg(0), through: self.model.committed });
        compare_contents(&mut machine, 0, &self.model.folded, false).unwrap();
        machine.call(Request::Checkpoint).unwrap();
        compare_contents(&mut machine, 0, &self.model.folded, true).unwrap();
        machine
    }

    pub fn check(&mut self) {
        compare_contents(&mut self.machine, 0, &self.model.folded, true).unwrap();
        self.check_image(self.machine.disk.without_cache());
    }

    /// Unreadable blocks stay so.
    pub fn restart(&mut self) {
        let mut disk = self.machine.disk.without_cache();
        let (store, recovered) = open(&mut disk, self.options).unwrap();
        disk.unreadable.clone_from(&self.machine.disk.unreadable);
        assert_eq!(recovered.verdict, Verdict::Clean);
        self.machine = Machine::new(disk, store);
    }

    pub fn used_units(&self) -> u64 {
        let space = self.machine.store.space();
        space.aus_total - space.aus_free - space.aus_quarantined
    }

    /// The block of the data area that has this value.
    pub fn place_of(&self, value: u64) -> u64 {
        *self.machine.disk.pages_with(&fill(value)).last().unwrap()
    }

    /// The blocks that the store has reported as bad since the last call.
    pub fn bad_blocks(&mut self) -> Vec<(LayerKey, u16)> {
        let bad = |action| if let Action::BadBlock { layer, block, .. } = action { Some((layer, block)) } else { None };
        let mut blocks = Vec::from_iter(self.machine.actions.drain(..).filter_map(bad));
        blocks.dedup();
        blocks
    }

    pub fn repair(&mut self, layer: LayerKey, block: u16, value: u64) {
        let data = super::model::data(&[value]);
        let checksum = sds_api::checksum::crc32c(&data);
        self.machine.call(Request::Repair { layer, block, checksum, data }).unwrap();
    }
}
