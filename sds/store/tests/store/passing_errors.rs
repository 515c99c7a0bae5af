//! A device is opened again after errors that have passed.

use mdm_api::epoch::Seq;
use sds_api::answer::{Answer, StoreError};
use sds_api::block::BlockRange;
use sds_api::store::Request;
use sds_store::io::{DiskError, DiskOp};
use sds_store::open::Opener;
use sds_store::recovered::{Recovered, Verdict};
use sds_store::store::Options;

use crate::support::model::{layer, pg, write};
use crate::support::{Machine, open, open_parameters};

fn append(seq: u64) -> Request {
    Request::Append { entries: vec![write(pg(0), 1, seq, layer(1, 0, 0), seq as u16, &[seq])] }
}

fn with_entries(count: u64) -> Machine {
    let mut machine = Machine::fresh(16 << 20, 256 << 10);
    for seq in 1..=count {
        assert_eq!(machine.call(append(seq)), Ok(Answer::Done));
    }
    machine
}

fn last_entry(recovered: &Recovered) -> Option<Seq> {
    Some(recovered.pgs.first()?.entries.last()?.entry.version.seq)
}

// I8: the replica may acknowledge every entry that the opening has found.
#[test]
fn a_frame_that_is_readable_after_a_failed_write_is_durable_after_the_opening() {
    let mut machine = with_entries(3);
    machine.request(append(4));
    machine.disk.strand_first_write();
    let (_, recovered) = open(&mut machine.disk, Options::default()).unwrap();
    assert_eq!(last_entry(&recovered), Some(Seq(4)));
    let (_, recovered) = open(&mut machine.disk.without_cache(), Options::default()).unwrap();
    assert_eq!((last_entry(&recovered), recovered.verdict), (Some(Seq(4)), Verdict::Clean));
}

#[test]
fn read_errors_that_end_during_an_opening_do_not_make_a_device_suspect() {
    let machine = with_entries(5);
    for reads in 0..12 {
        let mut disk = machine.disk.without_cache();
        disk.condition.reads_left = Some(reads);
        let (mut opener, mut requests) = (Opener::new(open_parameters(&disk, Options::default())), Vec::new());
        opener.start(&mut requests).unwrap();
        loop {
            for request in requests.drain(..) {
                // The device works again from the first operation that is not a read.
                if !matches!(request.op, DiskOp::Read { .. }) {
                    disk.condition.reads_left = None;
                }
                disk.submit(request);
            }
            if opener.step(disk.complete(0), &mut requests).is_some() {
                break;
            }
        }
        let (_, recovered) = open(&mut disk.without_cache(), Options::default()).unwrap();
        assert_eq!((last_entry(&recovered), recovered.verdict), (Some(Seq(5)), Verdict::Clean), "after {reads} reads");
    }
}

#[test]
fn a_device_that_reads_nothing_fails_and_calls_no_block_bad() {
    let mut machine =
        Machine::fresh_with(16 << 20, 256 << 10, Options { payload_cache_bytes: 0, ..Options::default() });
    assert_eq!(machine.call(append(1)), Ok(Answer::Done));
    machine.request(Request::Commit { pg: pg(0), through: Seq(1) });
    machine.disk.condition.reads_left = Some(0);
    let read = machine.call(Request::Read { layer: layer(1, 0, 0), blocks: BlockRange::WHOLE });
    assert_eq!(read, Err(StoreError::Failed(DiskError::Io)));
}
