//! What a client reports about requests that hang.

use mdm_api::epoch::Nanos;
use mdm_api::ids::VolumeId;
use mdm_api::io::{REPORT_MS, WAITING_MS, Waiting};

use super::full_pool::run_for;
use super::world::{CELL, World};
use super::{QUIET, quiet};
use crate::io::IoRequest;
use crate::limits::SILENCE_MS;
use crate::session::WaitingReports;

fn waiting_after(world: &mut World, ms: u64) -> Option<Waiting> {
    run_for(world, ms);
    world.session.waiting(Nanos(world.now))
}

#[test]
fn a_server_that_cannot_be_reached_is_named_until_the_requests_end() {
    let mut world = quiet();
    world.faults.refuse_open = 100;
    world.write(0, CELL);
    assert_eq!(waiting_after(&mut world, WAITING_MS - 1000), None, "a failover may take this long");
    world.submit(IoRequest::Read { offset: 0, length: CELL });
    let waiting = waiting_after(&mut world, 1000).unwrap();
    assert_eq!((waiting.read_ms / 1000, waiting.write_ms / 1000, waiting.lacks_space), (1, 3, false));
    world.faults = QUIET;
    assert_eq!(waiting_after(&mut world, 1000), None);
    let primary = world.session.groups.values().next().unwrap().route.unwrap().sds;
    assert_eq!(waiting.unreachable, [primary]);
}

#[test]
fn a_silent_server_is_unreachable_only_if_a_new_connection_fails_too() {
    let mut world = quiet();
    world.faults.lose_request = 100;
    world.write(0, CELL);
    for _ in 0..10 {
        assert_eq!(waiting_after(&mut world, WAITING_MS).unwrap().unreachable, []);
    }
    world.faults.refuse_open = 100;
    assert_eq!(waiting_after(&mut world, SILENCE_MS + 2000).unwrap().unreachable.len(), 1);
}

#[test]
fn a_write_lacks_space_only_while_servers_say_so() {
    let mut world = quiet();
    world.is_full = true;
    world.write(0, CELL);
    let waiting = waiting_after(&mut world, 2 * REPORT_MS).unwrap();
    assert_eq!((waiting.read_ms, waiting.lacks_space, waiting.unreachable), (0, true, vec![]));
    world.faults.lose_request = 100;
    assert!(!waiting_after(&mut world, REPORT_MS + 1000).unwrap().lacks_space);
}

#[test]
fn every_volume_that_hangs_is_reported_each_time_and_once_more_at_the_end() {
    let ended: Vec<Waiting> = (0..100).map(|number| Waiting::ended(VolumeId(number))).collect();
    let hanging: Vec<Waiting> = ended.iter().map(|ended| Waiting { read_ms: WAITING_MS, ..ended.clone() }).collect();
    let mut reports = WaitingReports::default();
    for (now, expected) in [(&hanging, &hanging), (&hanging, &hanging), (&vec![], &ended)] {
        let sent = reports.reports(REPORT_MS, now.clone()).into_iter().flat_map(|report| report.waiting);
        assert_eq!(&sent.collect::<Vec<_>>(), expected);
    }
    assert_eq!(reports.reports(REPORT_MS, vec![]), []);
}
