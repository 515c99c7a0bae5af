//! Devices that must not open, and devices that break: typed errors, hangs, power cuts.

use std::os::unix::fs::{OpenOptionsExt, PermissionsExt};
use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use rustix::fs::OFlags;
use sds_api::buf::AlignedBuf;
use sds_disk::geometry::{MediaKind, WriteCache};
use sds_disk::{Device, EngineChoice, EngineKind, OpenError, create_file, inspect, open};
use sds_store::io::{DiskError, DiskOp};

use crate::bench::{Bench, Medium, SIZE, options, pattern};
use crate::loop_device::LoopDevice;

fn try_open(path: &Path) -> Result<Arc<dyn Device>, OpenError> {
    open(path, options(EngineChoice::Automatic), Arc::new(|_| {}))
}

fn refusal(path: &Path) -> OpenError {
    let error = try_open(path).err().expect("a refusal");
    assert!(error.to_string().contains(&path.display().to_string()), "the path is named: {error}");
    error
}

#[test]
fn what_is_no_device_is_refused_by_name() {
    let directory = tempfile::tempdir().unwrap();
    let path = |name: &str| directory.path().join(name);
    assert!(matches!(refusal(&path("missing")), OpenError::NotFound(_)));
    assert!(matches!(refusal(directory.path()), OpenError::NotADevice { found: "directory", .. }));
    assert!(matches!(refusal(Path::new("/dev/null")), OpenError::NotADevice { found: "character device", .. }));
    assert!(Command::new("mkfifo").arg(path("pipe")).status().unwrap().success());
    assert!(matches!(refusal(&path("pipe")), OpenError::NotADevice { found: "pipe", .. }));
    std::fs::write(path("small"), vec![0; 4096]).unwrap();
    assert!(matches!(refusal(&path("small")), OpenError::TooSmall { size: 4096, .. }));
}

// Partitioning tools end the last partition where the disk ends, which is seldom a multiple of 4 KiB.
#[test]
fn a_device_that_ends_within_a_block_is_used_up_to_there() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("ragged");
    std::fs::write(&path, vec![0; SIZE as usize + 3584]).unwrap();
    let bench = Bench::new_at(EngineKind::Blocking, &path);
    assert_eq!(bench.device.geometry().size, SIZE);
    assert_eq!(inspect(&path).unwrap().size(), SIZE);
    let block = AlignedBuf::copy_of(&pattern(4096, 8)).freeze();
    bench.write(SIZE - 4096, vec![block], true).unwrap();
    assert_eq!(bench.read(SIZE, 4096), Err(DiskError::Io));
}

#[test]
fn a_lock_that_is_held_for_a_moment_is_waited_for() {
    let medium = Medium::file();
    let reader = std::fs::File::open(&medium.path).unwrap();
    reader.lock_shared().unwrap();
    let opening = std::thread::spawn({
        let path = medium.path.clone();
        move || try_open(&path).map(|device| device.close())
    });
    std::thread::sleep(Duration::from_millis(100));
    assert!(!opening.is_finished());
    reader.unlock().unwrap();
    assert_eq!(opening.join().unwrap().unwrap(), Ok(()));
}

// Found by the test of all engines: the claim of the one before was not gone yet.
#[test]
fn a_block_device_that_is_claimed_for_a_moment_is_waited_for() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("disk");
    create_file(&file, SIZE).unwrap();
    let device = match LoopDevice::attach(&file, 512, false) {
        Ok(device) => device,
        Err(reason) => return harness::skip(format!("no loop devices here: {reason}")),
    };
    let claim =
        std::fs::File::options().read(true).custom_flags(OFlags::EXCL.bits().cast_signed()).open(&device.path).unwrap();
    let opening = std::thread::spawn({
        let path = device.path.clone();
        move || try_open(&path).map(|device| device.close())
    });
    std::thread::sleep(Duration::from_millis(100));
    assert!(!opening.is_finished());
    drop(claim);
    assert_eq!(opening.join().unwrap().unwrap(), Ok(()));
}

#[test]
fn a_device_file_is_never_made_over_something_and_leaves_nothing_when_it_fails() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("device");
    std::fs::write(&path, "precious").unwrap();
    assert!(matches!(create_file(&path, SIZE), Err(OpenError::Exists(_))));
    assert_eq!(std::fs::read(&path).unwrap(), b"precious");
    let path = directory.path().join("huge");
    assert!(matches!(create_file(&path, 1 << 60), Err(OpenError::NoSpace { .. })));
    assert!(!path.exists());
    assert!(matches!(create_file(&path, SIZE + 1), Err(OpenError::RaggedSize { .. })));
    create_file(&path, SIZE).unwrap();
    assert_eq!(std::fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
}

#[test]
fn a_file_knows_what_it_is() {
    for (medium, kind) in [(Medium::file(), MediaKind::File), (Medium::sparse_file(), MediaKind::SparseFile)] {
        let bench = Bench::new(EngineKind::Blocking, false, &medium);
        let geometry = bench.device.geometry();
        assert_eq!((geometry.kind, geometry.size), (kind, SIZE));
        assert_eq!(geometry.discard_granularity.is_some(), kind == MediaKind::SparseFile);
    }
}

#[test]
fn a_sparse_file_gives_discarded_space_back_and_a_reserved_one_keeps_it() {
    use std::os::unix::fs::MetadataExt;
    for (medium, gives_back) in [(Medium::sparse_file(), true), (Medium::file(), false)] {
        let bench = Bench::new(EngineKind::Uring, false, &medium);
        bench.write(0, vec![AlignedBuf::copy_of(&pattern(1 << 20, 1)).freeze()], true).unwrap();
        let before = std::fs::metadata(&medium.path).unwrap().blocks();
        bench.run(DiskOp::Discard { offset: 0, length: 1 << 20 }).unwrap();
        let after = std::fs::metadata(&medium.path).unwrap().blocks();
        assert_eq!(after < before, gives_back, "{before} then {after} blocks");
    }
}

#[test]
fn inspection_reads_beside_the_owner_and_sees_the_lock() {
    let medium = Medium::file();
    let bench = Bench::new(EngineKind::Uring, false, &medium);
    let block = AlignedBuf::copy_of(&pattern(4096, 8)).freeze();
    bench.write(4096, vec![block.clone()], true).unwrap();
    let inspected = inspect(&medium.path).unwrap();
    assert!(!inspected.lock().unwrap());
    let mut seen = vec![0; 4096];
    inspected.read_exact_at(&mut seen, 4096).unwrap();
    assert_eq!(seen, block);
    assert!(inspected.read_exact_at(&mut seen, inspected.size()).is_err());
    bench.device.close().unwrap();
    assert!(inspected.lock().unwrap());
}

#[test]
fn block_devices_that_are_read_only_or_mounted_are_refused() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("disk");
    create_file(&file, SIZE).unwrap();
    match LoopDevice::attach(&file, 512, true) {
        Ok(device) => assert!(matches!(refusal(&device.path), OpenError::ReadOnly(_))),
        Err(reason) => return harness::skip(format!("no loop devices here: {reason}")),
    }
    let device = LoopDevice::attach(&file, 4096, false).unwrap();
    {
        let opened = try_open(&device.path).unwrap();
        let geometry = *opened.geometry();
        assert_eq!((geometry.kind, geometry.size, geometry.logical_block), (MediaKind::BlockDevice, SIZE, 4096));
        assert_ne!(geometry.write_cache, WriteCache::Unknown);
        opened.close().unwrap();
    }
    let made = Command::new("mkfs.ext4").args(["-q", "-F"]).arg(&device.path).status();
    let mount = directory.path().join("mount");
    std::fs::create_dir(&mount).unwrap();
    let mounted = Command::new("mount").arg(&device.path).arg(&mount).status();
    if !made.is_ok_and(|status| status.success()) || !mounted.is_ok_and(|status| status.success()) {
        return harness::skip("mounting is not permitted here");
    }
    let error = try_open(&device.path).err();
    assert!(Command::new("umount").arg(&mount).status().unwrap().success());
    assert!(matches!(error, Some(OpenError::InUse(_))), "{error:?}");
}

#[test]
fn a_file_system_without_direct_io_is_refused() {
    let directory = tempfile::tempdir().unwrap();
    let mounted = Command::new("mount").args(["-t", "ramfs", "none"]).arg(directory.path()).status();
    if !mounted.is_ok_and(|status| status.success()) {
        return harness::skip("mounting is not permitted here");
    }
    let path = directory.path().join("device");
    std::fs::write(&path, vec![0; 1 << 20]).unwrap();
    let error = try_open(&path).err();
    assert!(Command::new("umount").arg(directory.path()).status().unwrap().success());
    assert!(matches!(error, Some(OpenError::NoDirectIo(_))), "{error:?}");
}

#[test]
fn a_device_truncated_under_its_owner_gives_errors_not_zeroes() {
    for kind in [EngineKind::Uring, EngineKind::Blocking] {
        let medium = Medium::file();
        let bench = Bench::new(kind, false, &medium);
        std::fs::OpenOptions::new().write(true).open(&medium.path).unwrap().set_len(SIZE / 2).unwrap();
        assert_eq!(bench.read(SIZE / 2 - 4096, 4096).unwrap().len(), 4096);
        assert_eq!(bench.read(SIZE / 2 - 4096, 8192), Err(DiskError::Io), "half of it is gone");
        assert_eq!(bench.read(SIZE / 2, 4096), Err(DiskError::Io));
    }
}

#[test]
fn a_block_device_that_loses_its_capacity_is_gone_and_not_full() {
    for kind in [EngineKind::Uring, EngineKind::Driven, EngineKind::Blocking] {
        let file = Medium::sparse_file();
        let device = match LoopDevice::attach(&file.path, 512, false) {
            Ok(device) => device,
            Err(why) => return harness::skip(format!("no loop device: {why}")),
        };
        let bench = Bench::new_at(kind, &device.path);
        std::fs::File::create(&file.path).unwrap();
        assert!(Command::new("losetup").arg("--set-capacity").arg(&device.path).status().unwrap().success());
        let buffers = vec![AlignedBuf::zeroed(4096).freeze()];
        let write = bench.submit(DiskOp::Write { offset: 4096, buffers, durable: true });
        assert_eq!(bench.wait(write), Err(DiskError::Gone), "{kind}");
        assert_eq!(bench.read(0, 4096), Err(DiskError::Gone), "{kind}");
        assert_eq!(bench.device.health().stalled, None, "{kind}");
    }
}

#[test]
fn injected_errors_hit_what_they_are_meant_for() {
    let medium = Medium::file();
    let bench = Bench::new(EngineKind::Fault, false, &medium);
    let faults = bench.faults.clone().unwrap();
    faults.fail(2, DiskError::Io, |op| matches!(op, DiskOp::Write { .. }));
    faults.fail(1, DiskError::NoSpace, |op| matches!(op, DiskOp::Flush));
    let block = AlignedBuf::copy_of(&pattern(4096, 1)).freeze();
    assert!(bench.read(0, 4096).is_ok());
    assert_eq!(bench.write(0, vec![block.clone()], true), Err(DiskError::Io));
    assert_eq!(bench.run(DiskOp::Flush), Err(DiskError::NoSpace));
    assert_eq!(bench.write(0, vec![block.clone()], true), Err(DiskError::Io));
    assert_eq!(bench.write(0, vec![block], true), Ok(()));
    assert_eq!(bench.run(DiskOp::Flush), Ok(Bytes::new()));
    assert_eq!(bench.device.statistics().errors, 3);
}

#[test]
fn delayed_operations_come_late_and_whole() {
    let medium = Medium::file();
    let bench = Bench::new(EngineKind::Fault, false, &medium);
    bench.faults.as_ref().unwrap().delay(Duration::from_millis(30));
    let begin = std::time::Instant::now();
    assert_eq!(bench.read(0, 4096).unwrap().len(), 4096);
    assert!(begin.elapsed() >= Duration::from_millis(30));
}

#[test]
fn a_power_cut_keeps_what_was_durable_or_flushed_and_tears_the_rest() {
    let old = AlignedBuf::copy_of(&pattern(65536, 1)).freeze();
    let new = AlignedBuf::copy_of(&pattern(65536, 2)).freeze();
    let (mut kept, mut lost) = (0, 0);
    for seed in 0..4 {
        let medium = Medium::file();
        let bench = Bench::new(EngineKind::Fault, true, &medium);
        for offset in [0, 1 << 20, 2 << 20] {
            bench.write(offset, vec![old.clone()], true).unwrap();
        }
        bench.write(0, vec![new.clone()], false).unwrap();
        bench.run(DiskOp::Flush).unwrap();
        bench.write(1 << 20, vec![new.clone()], false).unwrap();
        bench.write(2 << 20, vec![new.clone()], true).unwrap();
        assert!(bench.read(1 << 20, 65536).unwrap() == new.clone(), "readable before the cut");
        bench.faults.as_ref().unwrap().power_cut(seed);
        assert_eq!(bench.device.close(), Err(DiskError::Gone));

        let after = Bench::new(EngineKind::Uring, false, &medium);
        assert!(after.read(0, 65536).unwrap() == new.clone(), "flushed");
        assert!(after.read(2 << 20, 65536).unwrap() == new.clone(), "durable");
        let torn = after.read(1 << 20, 65536).unwrap();
        for at in (0..65536).step_by(512) {
            let sector = &torn[at..at + 512];
            if sector == &new[at..at + 512] {
                kept += 1;
            } else {
                assert_eq!(sector, &old[at..at + 512], "old or new, nothing else");
                lost += 1;
            }
        }
    }
    assert!(kept > 100 && lost > 100, "{kept} kept, {lost} lost: a fair coin");
}
