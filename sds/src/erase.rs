//! Fills disks with zeros: all those of a stopped server, or that of a device which leaves the system.
//!
//! Always true: a disk is written only if its super block is the expected one. That block is erased last, so a run that was
//! interrupted can be repeated.

use std::fs::File;
use std::io::{self, BufWriter, Read, Seek, SeekFrom, Write};
use std::ops::Range;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use mdm_api::erasure::ErasureProgress;
use mdm_api::ids::SystemId;
use rustix::fs::{FallocateFlags, fallocate};
use rustix::io::Errno;
use sds_disk::limits::LOCK_TIMEOUT;
use sds_node::DiskToErase;
use sds_store::limits::PAGE_BYTES;
use sds_store::superblock::{Copy, SuperBlock};
use tokio::sync::watch;

use crate::{device_list, identity};

/// What is erased between two reports of progress. A hard disk takes a few seconds for it.
const PIECE_BYTES: u64 = 256 << 20;
const LOCK_AGAIN: Duration = Duration::from_millis(20);

/// Erases the disks that the server of this data directory had open when it last ran.
pub fn erase(directory: &Path, system: SystemId) -> anyhow::Result<()> {
    let _lock = identity::lock(directory)?;
    let known = device_list::load(directory);
    let is_own = |page: &[u8]| matches!(SuperBlock::decode(page), Copy::Good(block) if block.system == system);
    for path in known.iter().map(|device| Path::new(&device.path)).filter(|path| path.exists()) {
        if !erase_disk(path, is_own, |_| Ok(())).with_context(|| format!("cannot erase {}", path.display()))? {
            tracing::warn!(path = %path.display(), "not erased: it is not a device of this system");
        }
    }
    Ok(())
}

/// Carries out a request of the managers, on a thread that may block. It stops when nobody watches its progress any more.
pub(crate) fn erase_device(path: &Path, target: DiskToErase, progress: &watch::Sender<ErasureProgress>) {
    let report = |bytes| progress.send(ErasureProgress::Zeroed(bytes)).ok().context("the erasure was stopped");
    let result = erase_disk(path, |page| target.is_for(page), report)
        .and_then(|is_erased| is_erased.then_some(()).context("its super block is not that of the device"));
    let (device, path) = (target.device, path.display());
    match &result {
        Ok(()) => tracing::info!(%device, %path, "the disk is erased"),
        Err(error) => tracing::error!(%device, %path, error = %format!("{error:#}"), "the disk is not erased"),
    }
    progress.send_replace(if result.is_ok() { ErasureProgress::Done } else { ErasureProgress::Failed });
}

/// False if the first page is not the expected one. `report` gets the number of zeroed bytes before each piece, and can end the work.
fn erase_disk(
    path: &Path,
    is_expected: impl Fn(&[u8]) -> bool,
    report: impl Fn(u64) -> anyhow::Result<()>,
) -> anyhow::Result<bool> {
    let (disk, mut page) = (sds_disk::inspect(path)?, vec![0; PAGE_BYTES]);
    let mut is_meant = || disk.read_exact_at(&mut page, 0).map(|()| is_expected(&page));
    if !is_meant()? {
        return Ok(false);
    }
    // udev locks a disk for a moment after its device was closed.
    let until = Instant::now() + LOCK_TIMEOUT;
    while !disk.lock()? {
        ensure!(Instant::now() < until, "it is in use");
        std::thread::sleep(LOCK_AGAIN);
    }
    if !is_meant()? {
        return Ok(false);
    }
    let (locked, mut file) = (disk.into_file(), File::options().write(true).open(path)?);
    let identity = |file: &File| file.metadata().map(|found| (found.dev(), found.ino()));
    ensure!(identity(&locked)? == identity(&file)?, "its path now leads to another disk");
    let (size, first_page) = (file.seek(SeekFrom::End(0))?, PAGE_BYTES as u64);
    let mut logged = None;
    for start in (0..).map(|number| first_page + number * PIECE_BYTES).take_while(|start| *start < size) {
        report(start - first_page)?;
        let percent = start * 100 / size;
        if logged.replace(percent / 5) != Some(percent / 5) {
            tracing::info!(path = %path.display(), percent, "erasing");
        }
        zero(&file, start..size.min(start + PIECE_BYTES))?;
    }
    zero(&file, 0..first_page)?;
    Ok(true)
}

/// Unlike a discard, a hole promises zeros. A disk that cannot make one is overwritten.
fn zero(file: &File, range: Range<u64>) -> io::Result<()> {
    let hole = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
    match fallocate(file, hole, range.start, range.end - range.start) {
        Err(Errno::OPNOTSUPP) => overwrite(file, range)?,
        made => made?,
    }
    file.sync_data()
}

fn overwrite(mut file: &File, range: Range<u64>) -> io::Result<()> {
    file.seek(SeekFrom::Start(range.start))?;
    let mut writer = BufWriter::with_capacity(4 << 20, file);
    io::copy(&mut io::repeat(0).take(range.end - range.start), &mut writer)?;
    writer.flush()
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::FileExt;

    use mdm_api::ids::{DeviceId, DeviceIncarnation};
    use sds_node::KnownDevice;
    use sds_store::layout::Geometry;
    use sds_store::superblock::CheckpointRoot;

    use super::*;

    const SIZE: u64 = 64 << 20;

    fn device_of(system: u64) -> tempfile::NamedTempFile {
        let block = SuperBlock {
            geometry: Geometry::new(SIZE, 1 << 20).unwrap(),
            system: SystemId(system),
            device: DeviceId(2),
            incarnation: DeviceIncarnation(3),
            salt: 4,
            has_stripes: false,
            sequence: 1,
            open_count: 1,
            tail_uncertain: false,
            suspect: false,
            doubts_saved: false,
            scrub_page: 0,
            damage: Default::default(),
            resumed_at: 0,
            checkpoint: CheckpointRoot::default(),
            has_packs: false,
            change_log: None,
        };
        let disk = tempfile::NamedTempFile::new().unwrap();
        for at in [0, SIZE / 2, SIZE - PAGE_BYTES as u64] {
            disk.as_file().write_all_at(&block.encode(), at).unwrap();
        }
        disk
    }

    const TARGET: DiskToErase =
        DiskToErase { system: SystemId(1), device: DeviceId(2), incarnation: DeviceIncarnation(3) };

    #[test]
    fn a_request_erases_only_the_disk_of_its_system_device_and_incarnation() {
        let (disk, (sender, progress)) = (device_of(1), watch::channel(ErasureProgress::Zeroed(0)));
        let before = std::fs::read(disk.path()).unwrap();
        for other in [
            DiskToErase { system: SystemId(9), ..TARGET },
            DiskToErase { device: DeviceId(9), ..TARGET },
            DiskToErase { incarnation: DeviceIncarnation(9), ..TARGET },
        ] {
            erase_device(disk.path(), other, &sender);
            assert_eq!(*progress.borrow(), ErasureProgress::Failed);
        }
        assert!(std::fs::read(disk.path()).unwrap() == before);
        erase_device(disk.path(), TARGET, &sender);
        assert_eq!(*progress.borrow(), ErasureProgress::Done);
        assert!(std::fs::read(disk.path()).unwrap() == vec![0; SIZE as usize]);
    }

    #[test]
    fn an_interrupted_erasure_can_be_repeated() {
        let disk = device_of(1);
        disk.as_file().set_len(2 * PIECE_BYTES).unwrap();
        let after_one_piece = |bytes| (bytes == 0).then_some(()).context("stopped");
        assert!(erase_disk(disk.path(), |page| TARGET.is_for(page), after_one_piece).is_err());
        assert!(erase_disk(disk.path(), |page| TARGET.is_for(page), |_| Ok(())).unwrap());
    }

    #[test]
    fn overwriting_zeroes_its_range_and_nothing_else() {
        let disk = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(disk.path(), [1; 10]).unwrap();
        overwrite(disk.as_file(), 2..9).unwrap();
        assert_eq!(std::fs::read(disk.path()).unwrap(), [1, 1, 0, 0, 0, 0, 0, 0, 0, 1]);
    }

    #[test]
    fn a_path_that_now_leads_to_a_disk_of_another_system_is_not_erased() {
        let (directory, disks) = (tempfile::tempdir().unwrap(), [device_of(1), device_of(9)]);
        let known = |disk: &tempfile::NamedTempFile| KnownDevice {
            device: DeviceId(2),
            path: disk.path().display().to_string(),
        };
        device_list::save(directory.path(), &disks.each_ref().map(known));
        let foreign = std::fs::read(disks[1].path()).unwrap();
        erase(directory.path(), SystemId(1)).unwrap();
        assert!(std::fs::read(disks[0].path()).unwrap() == vec![0; SIZE as usize]);
        assert!(std::fs::read(disks[1].path()).unwrap() == foreign);
    }
}
