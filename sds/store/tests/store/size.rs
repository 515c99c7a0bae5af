//! Work follows the request, not what is stored (I45). Tiny limits stand for large disks.

use bytes::Bytes;
use mdm_api::epoch::{Seq, SnapSeq};
use mdm_api::ids::VtreeId;
use sds_api::answer::Answer;
use sds_api::block::{BlockRange, LayerKey, LayerSet};
use sds_api::entry::{Entry, EntryBody};
use sds_api::listing::{LAST_LAYER, Page, Query};
use sds_api::store::Request;
use sds_store::action::Action;
use sds_store::recovered::Verdict;
use sds_store::store::Options;

use crate::support::model::{layer, pg, write, zero};
use crate::support::{Machine, Random, open};

const LAYERS: u64 = 300;

fn tiny() -> Options {
    Options { slice_layers: 16, dirty_pages_max: 8, scrub_period_ms: 0, ..Options::default() }
}

/// A store, and the last entry of its two groups.
struct Server {
    machine: Machine,
    last: [u64; 2],
}

impl Server {
    fn new(size: u64, options: Options) -> Self {
        Self { machine: Machine::fresh_with(size, 4 << 20, options), last: [0; 2] }
    }

    /// Group 0 has many layers of tree 1.
    fn filled() -> Self {
        let mut server = Self::new(128 << 20, tiny());
        (0..LAYERS).for_each(|chunk| server.write(0, layer(1, chunk, 0), 0));
        server.settle();
        server
    }

    fn commit(&mut self, mut entry: Entry) {
        let last = &mut self.last[entry.pg.index as usize];
        *last += 1;
        entry.version.seq = Seq(*last);
        let commit = Request::Commit { pg: entry.pg, through: entry.version.seq };
        self.machine.call(Request::Append { entries: vec![entry] }).unwrap();
        self.machine.request(commit);
    }

    fn write(&mut self, group: u32, key: LayerKey, block: u16) {
        self.commit(write(pg(group), 1, 0, key, block, &[7]));
    }

    fn drop(&mut self, layers: LayerSet) {
        self.commit(Entry { body: EntryBody::Drop { layers }, ..zero(pg(0), 1, 0, layer(0, 0, 0), 0, 1) });
    }

    fn step(&mut self) {
        if self.machine.disk.in_flight.is_empty() {
            self.machine.tick(20)
        } else {
            self.machine.complete(0)
        }
        while let Some(action) = self.machine.actions.pop_front() {
            if let Action::WantState { pg } = action {
                let through = Seq(self.last[pg.index as usize]);
                self.machine.request(Request::SaveState { pg, through, state: Bytes::from_static(b"state") });
            }
        }
    }

    fn settle(&mut self) {
        (0..3000).for_each(|_| self.step());
    }

    fn after_power_cut(&self, seed: u64) -> Self {
        let mut disk = self.machine.disk.crash(&mut Random(seed));
        let (store, recovered) = open(&mut disk, tiny()).unwrap();
        assert!(!matches!(recovered.verdict, Verdict::Suspect { .. }), "{:?}", recovered.verdict);
        Self { machine: Machine::new(disk, store), last: self.last }
    }

    fn records(&self) -> u64 {
        let space = self.machine.store.space();
        space.records_total - space.records_free
    }

    fn blocks(&mut self, layer: LayerKey) -> Vec<u16> {
        let status = self.machine.call(Request::Status { layer, blocks: BlockRange::WHOLE, since: None });
        let Ok(Answer::Status(blocks)) = status else { panic!("{status:?}") };
        blocks.iter().collect()
    }

    fn page(&mut self, query: Query) -> (Vec<LayerKey>, Option<LayerKey>) {
        let page = self.machine.call(Request::List { pg: pg(0), query });
        let Ok(Answer::Page(Page::Layers { layers, next })) = page else { panic!("{page:?}") };
        (layers.iter().map(|layer| layer.key).collect(), next)
    }
}

#[test]
fn pages_list_every_layer_once_and_each_visits_few() {
    let mut server = Server::filled();
    server.machine.store.set_packing(None); // Its visits would count.
    (1..9).for_each(|snapshot| server.write(0, layer(1, 5, snapshot), 0));
    server.settle();
    let mut found = Vec::new();
    let mut next = Some(LayerKey::default());
    while let Some(from) = next {
        let before = server.machine.store.visits();
        let page = server.page(Query::Layers { from, through: LAST_LAYER, most: 5 });
        assert!(server.machine.store.visits() - before <= 32);
        found.extend(page.0);
        next = page.1;
    }
    assert!(found.is_sorted_by(|one, next| one < next));
    assert_eq!(found.len() as u64, LAYERS + 8);
}

#[test]
fn a_large_removal_keeps_checkpoints_small_and_survives_a_power_cut_anywhere() {
    for forgets in [false, true] {
        let mut server = Server::filled();
        server.write(1, layer(2, 0, 0), 3);
        server.settle();
        if forgets {
            server.machine.request(Request::ForgetPg { pg: pg(0) });
        } else {
            server.drop(LayerSet::Tree(VtreeId(1)));
        }
        let mut unfinished = 0;
        for step in 0.. {
            assert!(step < 5000, "{}", server.machine.store.describe());
            server.step();
            if server.records() == 1 {
                break;
            }
            if server.records() > LAYERS || step % (100 / random::cases(50)) != 0 {
                continue;
            }
            let mut after = server.after_power_cut(step);
            unfinished += u64::from(after.records() > 1);
            after.settle();
            let space = after.machine.store.space();
            assert_eq!((after.records(), space.aus_total - space.aus_unused()), (1, 1), "step {step}");
            assert_eq!(after.blocks(layer(2, 0, 0)), [3]);
            assert!(after.machine.store.counters().checkpoint_pages_max <= 16);
        }
        assert!(unfinished > 0, "no opening left the rest to the running store");
        assert!(server.machine.store.counters().checkpoint_pages_max <= 16);
    }
}

#[test]
fn writes_are_applied_and_the_tail_moves_during_a_large_removal() {
    let mut server = Server::filled();
    server.drop(LayerSet::Snapshot(VtreeId(1), SnapSeq(0)));
    server.write(1, layer(2, 0, 0), 0);
    let before = server.machine.store.counters();
    while server.records() > 10 {
        server.step();
    }
    let store = &server.machine.store;
    assert!(store.counters().in_place_writes > before.in_place_writes);
    assert!(store.super_block().checkpoint.tail >= before.journal_bytes, "{}", store.describe());
}

#[test]
fn a_write_after_the_drop_of_its_layer_stays_at_every_moment() {
    let key = layer(1, 0, 0);
    let mut server = Server::new(16 << 20, tiny());
    server.write(0, key, 1);
    server.settle();
    server.drop(LayerSet::One(key));
    server.write(0, key, 2);
    for step in 0..100 {
        assert_eq!(server.blocks(key), [2]);
        let mut after = server.after_power_cut(step);
        after.machine.request(Request::Commit { pg: pg(0), through: Seq(3) });
        after.machine.call(Request::Checkpoint).unwrap();
        assert_eq!(after.blocks(key), [2]);
        server.step();
    }
}

#[test]
fn a_layer_is_empty_only_if_it_hides_no_data() {
    let mut server = Server::new(16 << 20, Options::default());
    for chunk in 0..3 {
        server.write(0, layer(1, chunk, 0), 9);
    }
    for (key, blocks) in [(layer(1, 0, 0), 256), (layer(1, 1, 1), 256), (layer(1, 2, 1), 4)] {
        server.commit(zero(pg(0), 1, 0, key, 0, blocks));
    }
    server.settle();
    assert_eq!(server.page(Query::EmptyLayers).0, [layer(1, 0, 0), layer(1, 2, 1)]);
    server.drop(LayerSet::Snapshot(VtreeId(1), SnapSeq(0)));
    server.settle();
    assert_eq!(server.page(Query::EmptyLayers).0, [layer(1, 1, 1), layer(1, 2, 1)]);
}

#[test]
fn a_small_write_costs_less_than_64_kib_on_a_disk_of_20_tb() {
    let mut server = Server::new(20_000_000_000_000, tiny());
    for round in 0..5 {
        let before = server.machine.store.counters();
        server.write(0, layer(1, round, 0), 0);
        server.machine.call(Request::Checkpoint).unwrap();
        let bytes = server.machine.store.counters().disk_written_bytes - before.disk_written_bytes;
        assert!(bytes < 64 << 10 || round < 2, "{bytes} bytes; only the first write of each root is whole");
    }
    assert_eq!(server.after_power_cut(1).records(), 5);
}

#[test]
fn a_scrub_reads_a_large_write_in_one_piece() {
    let mut server = Server::new(64 << 20, Options { scrub_period_ms: 1000, ..Options::default() });
    server.machine.store.set_packing(None); // A pack is read by segments.
    (0..12).for_each(|chunk| server.commit(write(pg(0), 1, 0, layer(1, chunk, 0), 0, &[7; 256])));
    server.machine.call(Request::Checkpoint).unwrap();
    let data_offset = server.machine.store.super_block().geometry.data_offset;
    let passes = server.machine.store.counters().scrubs;
    let mut reads = 0;
    while server.machine.store.counters().scrubs < passes + 2 {
        let next = server.machine.disk.in_flight.front().map(|(request, _)| &request.op);
        let is_data = matches!(next, Some(sds_store::io::DiskOp::Read { offset, .. }) if *offset >= data_offset);
        reads += u64::from(is_data && server.machine.store.counters().scrubs > passes);
        server.step();
    }
    assert_eq!(reads, 12 + 1, "one for each chunk, and the last super block");
}
