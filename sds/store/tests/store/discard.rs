//! Freed space is discarded, and nothing else is.

use mdm_api::epoch::Seq;
use sds_api::store::Request;
use sds_store::event::Event;
use sds_store::io::{DiskDone, DiskError, DiskOp};

use crate::growth::has_chunk;
use crate::support::Machine;
use crate::support::model::{fill, layer, pg, write, zero};

fn discarding() -> Machine {
    let mut machine = Machine::fresh(16 << 20, 2 << 20);
    machine.store.set_discards(true);
    machine
}

fn run_for_s(machine: &mut Machine, seconds: u64) {
    for _ in 0..10 * seconds {
        machine.tick(100);
        machine.run_disk();
    }
}

fn write_chunk(machine: &mut Machine, seq: u64) {
    let entries = vec![write(pg(0), 1, seq, layer(1, seq, 0), 0, &[seq; 256])];
    machine.call(Request::Append { entries }).unwrap();
    machine.request(Request::Commit { pg: pg(0), through: Seq(seq) });
}

#[test]
fn a_trimmed_chunk_is_discarded_once_and_its_neighbours_stay() {
    let mut machine = discarding();
    run_for_s(&mut machine, 5);
    (1..=3).for_each(|seq| write_chunk(&mut machine, seq));
    run_for_s(&mut machine, 20);
    let (before, is_packed) = (machine.store.counters().discarded_bytes, machine.store.counters().packs > 0);
    machine.call(Request::Append { entries: vec![zero(pg(0), 1, 4, layer(1, 2, 0), 0, 256)] }).unwrap();
    machine.request(Request::Commit { pg: pg(0), through: Seq(4) });
    machine.call(Request::SaveState { pg: pg(0), through: Seq(4), state: bytes::Bytes::new() }).unwrap();
    run_for_s(&mut machine, 60);
    // Packs have freed the plain units of all three chunks.
    let (plain_blocks, freed) = if is_packed { (0, 3 << 20) } else { (256, 1 << 20) };
    assert_eq!([1, 2, 3].map(|value| machine.disk.pages_with(&fill(value)).len()), [plain_blocks, 0, plain_blocks]);
    assert_eq!(machine.store.counters().discarded_bytes - before, freed);
    assert!(has_chunk(&mut machine, 1) && has_chunk(&mut machine, 3));
}

#[test]
fn a_discard_that_ends_late_destroys_no_write_and_is_the_last() {
    let mut machine = discarding();
    machine.tick(100);
    let late = machine.disk.in_flight.pop_back().unwrap();
    assert!(matches!(late.0.op, DiskOp::Discard { .. }));
    write_chunk(&mut machine, 1);
    run_for_s(&mut machine, 5);
    assert_eq!(machine.store.discard_error(), Some(DiskError::Hung));
    machine.disk.in_flight.push_back(late);
    run_for_s(&mut machine, 60);
    assert_eq!(machine.disk.pages_with(&fill(1)).len(), 256);
    assert_eq!((machine.store.counters().discarded_bytes, machine.store.space().aus_discarding), (1 << 20, 0));
}

#[test]
fn an_error_stops_discards_and_fails_nothing() {
    let mut machine = discarding();
    machine.tick(100);
    let (request, _) = machine.disk.in_flight.pop_back().unwrap();
    machine.event(Event::Disk(DiskDone { id: request.id, result: Err(DiskError::Io) }));
    run_for_s(&mut machine, 30);
    let (store, space) = (&machine.store, machine.store.space());
    assert_eq!((store.failure(), store.discard_error()), (None, Some(DiskError::Io)));
    assert_eq!((store.counters().discarded_bytes, space.aus_free), (0, space.aus_total));

    machine.store.set_discards(false);
    machine.store.set_discards(true);
    run_for_s(&mut machine, 5);
    assert!(machine.store.counters().discarded_bytes > 0);
}
