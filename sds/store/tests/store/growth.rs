//! A device grows with its disk, wherever the power fails.

use mdm_api::epoch::Seq;
use sds_api::answer::{Answer, PieceContent};
use sds_api::block::BlockRange;
use sds_api::store::Request;
use sds_store::recovered::Verdict;
use sds_store::store::Options;

use crate::support::model::{data, layer, pg, write};
use crate::support::{Machine, Random, open};

const SMALL: u64 = 8 << 20;
const LARGE: u64 = 20 << 20;

fn write_chunk(machine: &mut Machine, seq: u64) {
    let entries = vec![write(pg(0), 1, seq, layer(1, seq, 0), 0, &[seq; 256])];
    machine.call(Request::Append { entries }).unwrap();
    machine.request(Request::Commit { pg: pg(0), through: Seq(seq) });
}

pub fn has_chunk(machine: &mut Machine, seq: u64) -> bool {
    let read = machine.call(Request::Read { layer: layer(1, seq, 0), blocks: BlockRange::WHOLE });
    let Ok(Answer::Read(pieces)) = read else { return false };
    pieces.iter().all(|piece| {
        matches!(&piece.content, PieceContent::Data { bytes, .. } if *bytes == data(&vec![seq; bytes.len() / 4096]))
    })
}

#[test]
fn a_power_cut_at_any_write_of_a_growth_leaves_the_old_or_the_new_size() {
    let mut machine = Machine::fresh(SMALL, 2 << 20);
    machine.store.set_packing(None); // Two writes in flight are then those of the super blocks.
    write_chunk(&mut machine, 1);
    machine.call(Request::Checkpoint).unwrap();
    let before = machine.store.space().aus_total;
    let after = before + (LARGE - SMALL) / (64 << 10);
    machine.disk.resize(LARGE);
    assert!(machine.store.grow(LARGE));
    machine.tick(1);
    let (mut random, mut sizes) = (Random(1), std::collections::BTreeSet::new());
    let checkpoints = machine.store.counters().checkpoints;
    while !machine.disk.in_flight.is_empty() {
        let usable = if machine.store.counters().checkpoints == checkpoints { before } else { after };
        assert_eq!(machine.store.space().aus_total, usable, "new units are used only after the checkpoint");
        for _ in 0..40 {
            let mut disk = machine.disk.crash(&mut random);
            // A write that is torn within a sector leaves a bad super block.
            if random.chance(30) && machine.disk.in_flight.len() == 2 {
                for (request, _) in &machine.disk.in_flight {
                    if let sds_store::io::DiskOp::Write { offset, .. } = request.op {
                        disk.rot(offset / 4096);
                    }
                }
            }
            let (store, recovered) = open(&mut disk, Options::default()).unwrap();
            assert_eq!(recovered.verdict, Verdict::Clean);
            sizes.insert(store.space().aus_total);
            assert!(has_chunk(&mut Machine::new(disk, store), 1));
        }
        machine.complete(0);
    }
    assert_eq!(Vec::from_iter(sizes), [before, after]);
    assert!(!machine.store.grow(LARGE));

    (2..=12).for_each(|seq| write_chunk(&mut machine, seq));
    machine.call(Request::Checkpoint).unwrap();
    machine.reopen_after_crash(&mut random).unwrap();
    assert!((1..=12).all(|seq| has_chunk(&mut machine, seq)));
}

#[test]
fn a_device_grows_to_four_times_its_first_size_at_most() {
    let first = sds_store::layout::Geometry::new(1 << 40, 4 << 30).unwrap();
    let grown = first.grown(100 << 40).unwrap();
    assert!(grown.is_sound() && grown.au_count / first.au_count == 4);
    assert_eq!((grown.grown(200 << 40), first.grown(1 << 40), first.grown(1 << 30)), (None, None, None));
}
