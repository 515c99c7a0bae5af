//! How the journal is applied while a client goes on writing.

use crate::support::Machine;
use crate::support::model::{layer, pg, write};
use bytes::Bytes;
use mdm_api::epoch::Seq;
use sds_api::store::Request;
use sds_store::action::Action;
use sds_store::io::{DiskOp, IoClass};
use sds_store::store::Options;

const KIB: u64 = 1024;
const JOURNAL: u64 = 16 << 20;
/// Of each write.
const BLOCKS: u64 = 16;
const CHUNKS: u64 = 24;

/// A client writes 64 KiB at a time, in order, and the disk completes so many operations between two writes. Returns the most bytes
/// that were being written in place while a write waited, and the bytes that were written in place after each write.
fn write_for(writes: u64, operations_between: usize, is_slow_disk: bool) -> (u64, Vec<u64>) {
    let mut machine = Machine::fresh_with(128 << 20, JOURNAL, Options { scrub_period_ms: 0, ..Options::default() });
    machine.store.set_slow_disk(is_slow_disk);
    let data_offset = sds_store::layout::Geometry::new(128 << 20, JOURNAL).unwrap().data_offset;
    let (mut most_bytes, mut applied) = (0, Vec::new());
    for seq in 1..=writes {
        let first = (seq - 1) * BLOCKS;
        let entry =
            write(pg(0), 1, seq, layer(1, first / 256 % CHUNKS, 0), (first % 256) as u16, &[seq; BLOCKS as usize]);
        let token = machine.request(Request::Append { entries: vec![entry] });
        let in_place = machine.disk.in_flight.iter().filter_map(|(request, _)| match &request.op {
            DiskOp::Write { offset, buffers, .. } if request.class == IoClass::Apply && *offset >= data_offset => {
                Some(buffers.iter().map(|buffer| buffer.len() as u64).sum::<u64>())
            }
            _ => None,
        });
        most_bytes = most_bytes.max(in_place.sum());
        machine.answer(token).unwrap();
        machine.request(Request::Commit { pg: pg(0), through: Seq(seq) });
        if machine.actions.drain(..).filter(|action| matches!(action, Action::WantState { .. })).count() > 0 {
            machine.request(Request::SaveState { pg: pg(0), through: Seq(seq), state: Bytes::new() });
        }
        for _ in 0..operations_between {
            if !machine.disk.in_flight.is_empty() {
                machine.complete(0);
            }
        }
        applied.push(machine.store.counters().in_place_bytes);
    }
    (most_bytes, applied)
}

/// The longest run of writes during which nothing was applied, after the first that was.
fn longest_rest(applied: &[u64]) -> usize {
    applied.chunk_by(|one, next| one == next).skip(1).map(<[u64]>::len).max().unwrap_or(0)
}

#[test]
fn a_burst_has_the_disk_to_itself() {
    let (_, applied) = write_for(48, 2, false);
    assert_eq!(applied.last(), Some(&0));
}

#[test]
fn sustained_writes_are_applied_evenly_and_wait_behind_little() {
    let (most_bytes, applied) = write_for(3 * JOURNAL / (64 * KIB), 2, false);
    assert!((1..=512 * KIB).contains(&most_bytes), "{most_bytes} bytes at once");
    assert!(longest_rest(&applied) <= 24, "nothing was applied during {} writes", longest_rest(&applied));
}

#[test]
fn a_slow_disk_keeps_its_batches() {
    let (most_bytes, applied) = write_for(3 * JOURNAL / (64 * KIB), 2, true);
    assert!(most_bytes >= 2048 * KIB, "{most_bytes} bytes at once");
    assert!(longest_rest(&applied) >= 40, "nothing was applied during {} writes", longest_rest(&applied));
}
