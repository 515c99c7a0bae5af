//! Slow is not dead: a device that is silent, or whose file system is full, goes on where it stood.

use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use bytes::Bytes;
use sds_api::buf::AlignedBuf;
use sds_disk::limits::IN_FLIGHT_MAX;
use sds_disk::{EngineKind, Health, create_sparse_file};
use sds_store::io::{DiskError, DiskOp, OpId};

use crate::bench::{Bench, Medium, SIZE, pattern};

const MIB: u64 = 1 << 20;
const TIMEOUT: Duration = harness::DEADLINE_MIN;

fn until(bench: &Bench, what: &str, is_so: impl Fn(&Health) -> bool) {
    let began = Instant::now();
    while !is_so(&bench.device.health()) {
        assert!(began.elapsed() < TIMEOUT, "{what}: {:?}", bench.device.health());
        std::thread::yield_now();
    }
}

// F19
#[test]
fn a_silent_device_is_stalled_and_not_failed_and_what_it_was_asked_is_done_in_the_end() {
    let medium = Medium::file();
    let bench = Bench::with_limit(EngineKind::Fault, false, &medium.path, Duration::from_millis(100));
    let faults = bench.faults.clone().unwrap();
    faults.hang(1, |op| matches!(op, DiskOp::Write { .. }));
    let block = AlignedBuf::copy_of(&pattern(4096, 8)).freeze();
    let slow = bench.submit(DiskOp::Write { offset: 4096, buffers: vec![block.clone()], durable: true });
    until(&bench, "it counts as stalled", |health| health.stalled == Some(DiskError::Hung));
    assert_eq!(bench.device.health().failed, None);
    assert!(bench.read(0, 4096).is_ok(), "others are served meanwhile");
    assert!(bench.unclaimed().is_empty());
    faults.release();
    assert_eq!(bench.wait(slow), Ok(Bytes::new()));
    until(&bench, "it is well again", |health| health.stalled.is_none());
    assert!(bench.read(4096, 4096).unwrap() == block);
}

#[test]
fn a_device_that_is_closed_while_it_is_silent_answers_everything_once() {
    let medium = Medium::file();
    let bench = Bench::with_limit(EngineKind::Fault, false, &medium.path, Duration::from_millis(100));
    bench.faults.as_ref().unwrap().hang(1, |op| matches!(op, DiskOp::Flush));
    let slow = bench.submit(DiskOp::Flush);
    assert_eq!(bench.device.close(), Err(DiskError::Hung));
    assert_eq!(bench.wait(slow), Err(DiskError::Hung));
    assert!(bench.unclaimed().is_empty());
}

/// A small file system in memory, as long as it lives.
struct Small(tempfile::TempDir);

impl Small {
    fn mount() -> Option<Self> {
        let folder = tempfile::tempdir().unwrap();
        let mut command = Command::new("mount");
        let mounted = command.args(["-t", "tmpfs", "-o", "size=12m", "none"]).arg(folder.path()).status();
        mounted.is_ok_and(|status| status.success()).then(|| Self(folder))
    }

    fn path(&self) -> &Path {
        self.0.path()
    }
}

impl Drop for Small {
    fn drop(&mut self) {
        let status = Command::new("umount").arg("--lazy").arg(self.path()).status();
        assert!(status.is_ok_and(|status| status.success()) || std::thread::panicking(), "umount");
    }
}

fn write(bench: &Bench, at: u64, seed: u64) -> OpId {
    let bytes = AlignedBuf::copy_of(&pattern(4096, seed)).freeze();
    bench.submit(DiskOp::Write { offset: at, buffers: vec![bytes], durable: true })
}

#[test]
fn writes_wait_for_room_on_the_file_system_and_reads_go_on() {
    for kind in [EngineKind::Uring, EngineKind::Driven, EngineKind::Blocking] {
        let Some(small) = Small::mount() else { return harness::skip("mounting is not permitted here") };
        let path = small.path().join("device");
        create_sparse_file(&path, SIZE).unwrap();
        let bench = Bench::new_at(kind, &path);
        let first = write(&bench, 0, 1);
        assert_eq!(bench.wait(first), Ok(Bytes::new()));

        let other = small.path().join("other");
        let filled = std::fs::write(&other, vec![1; 16 * MIB as usize]);
        assert!(filled.is_err(), "the file system is full");
        until(&bench, "that is known before anything is written", |health| health.stalled.is_some());
        let waiting: Vec<OpId> = (1..=IN_FLIGHT_MAX as u64).map(|at| write(&bench, at * 4096, at)).collect();
        until(&bench, "all wait for room", |health| health.waiting == waiting.len());
        let health = bench.device.health();
        assert_eq!((health.stalled, health.failed), (Some(DiskError::NoSpace), None), "{kind}");
        assert!(bench.read(0, 4096).unwrap() == pattern(4096, 1), "{kind}");

        std::fs::remove_file(&other).unwrap();
        for id in waiting {
            assert_eq!(bench.wait(id), Ok(Bytes::new()), "{kind}");
        }
        until(&bench, "it is well again", |health| health.stalled.is_none() && health.waiting == 0);
        assert!(bench.read(7 * 4096, 4096).unwrap() == pattern(4096, 7), "{kind}");
        assert_eq!(bench.device.close(), Ok(()));
    }
}

#[test]
fn a_device_that_is_closed_while_writes_wait_for_room_answers_them() {
    let Some(small) = Small::mount() else { return harness::skip("mounting is not permitted here") };
    let path = small.path().join("device");
    create_sparse_file(&path, SIZE).unwrap();
    let bench = Bench::new_at(EngineKind::Uring, &path);
    assert!(std::fs::write(small.path().join("other"), vec![1; 16 * MIB as usize]).is_err());
    let waiting = write(&bench, 0, 1);
    until(&bench, "it waits for room", |health| health.waiting == 1);
    assert_eq!(bench.device.close(), Err(DiskError::NoSpace));
    assert_eq!(bench.wait(waiting), Err(DiskError::NoSpace));
}
