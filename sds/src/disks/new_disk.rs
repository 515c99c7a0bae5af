//! Checks of a disk that is not a device yet, as far as they need the host: what it is stored on, and its ends to the last byte.

use std::fs::File;
use std::io::{self, Seek, SeekFrom};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::Arc;

use mdm_api::zeros::is_zeros;
use sds_disk::Device;
use sds_disk::limits::DEVICE_BYTES_UNIT;
use sds_node::NewDisk;
use sds_store::content::{END_BYTES, check_blank};

use super::backing;
use crate::label;

/// Opens the disk with `open`, unless a check refuses it.
pub(crate) fn open(
    path: &Path,
    new: &NewDisk,
    open: impl FnOnce() -> Result<Arc<dyn Device>, String>,
) -> Result<Arc<dyn Device>, String> {
    check_backing(path, new)?;
    let device = open()?;
    check_remainder(path, new).map(|()| device.clone()).inspect_err(|_| {
        if let Err(error) = device.close() {
            tracing::warn!(path = %path.display(), %error, "the disk did not close cleanly");
        }
    })
}

/// Refuses a disk that is stored in this system: writes to it would wait for themselves.
fn check_backing(path: &Path, new: &NewDisk) -> Result<(), String> {
    let volumes = backing::volumes_under(Path::new(label::BLOCK_DEVICES), path);
    match volumes.iter().find(|volume| new.volumes.contains(volume)) {
        Some(volume) => Err(format!("it is stored on volume {volume} of this system: choose a local disk")),
        None => Ok(()),
    }
}

/// The formatter sees only whole blocks of 4 KiB, and RAID headers can be in the bytes after them. This refuses a disk with data there,
/// or erases these bytes if the user has asked for that. No device ever uses them.
fn check_remainder(path: &Path, new: &NewDisk) -> Result<(), String> {
    let failed = |error: io::Error| format!("cannot check or erase the end of the disk: {error}");
    let file = File::options().read(true).write(new.may_erase).open(path).map_err(failed)?;
    let size = (&file).seek(SeekFrom::End(0)).map_err(failed)?;
    let start = size - size % DEVICE_BYTES_UNIT;
    let mut remainder = read(&file, start, size).map_err(failed)?;
    if is_zeros(&remainder) {
        return Ok(());
    }
    if new.may_erase {
        remainder.fill(0);
        return file.write_all_at(&remainder, start).and_then(|()| file.sync_data()).map_err(failed);
    }
    let (first, last) = read_ends(&file).map_err(failed)?;
    check_blank(&first, &last).map_err(|error| error.to_string())
}

/// True if both ends of the disk are zeros, and no data server has it open.
pub(crate) fn is_blank(path: &Path) -> anyhow::Result<bool> {
    let disk = sds_disk::inspect(path)?;
    if !disk.lock()? {
        return Ok(false);
    }
    let file = disk.into_file();
    // Most disks with data show it at once, and are not read any further.
    if !is_zeros(&read(&file, 0, 2 * DEVICE_BYTES_UNIT)?) {
        return Ok(false);
    }
    let (first, last) = read_ends(&file)?;
    Ok(check_blank(&first, &last).is_ok())
}

fn read_ends(mut file: &File) -> io::Result<(Vec<u8>, Vec<u8>)> {
    let size = file.seek(SeekFrom::End(0))?;
    let last = (size - size % DEVICE_BYTES_UNIT).saturating_sub(END_BYTES);
    Ok((read(file, 0, END_BYTES.min(size))?, read(file, last, size)?))
}

fn read(file: &File, start: u64, end: u64) -> io::Result<Vec<u8>> {
    let mut bytes = vec![0; (end - start) as usize];
    file.read_exact_at(&mut bytes, start)?;
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    const SIZE: u64 = (16 << 20) + 1536;

    fn disk_with(at: u64, bytes: &[u8]) -> tempfile::NamedTempFile {
        let disk = tempfile::NamedTempFile::new().unwrap();
        disk.as_file().set_len(SIZE).unwrap();
        disk.as_file().write_all_at(bytes, at).unwrap();
        disk
    }

    #[test]
    fn a_disk_is_blank_only_if_both_ends_are_zeros_and_no_server_has_it_open() {
        for at in [0, END_BYTES - 1, SIZE - END_BYTES, SIZE - 1] {
            assert!(!is_blank(disk_with(at, &[1]).path()).unwrap(), "a byte at {at}");
        }
        let disk = disk_with(0, &[]);
        assert!(is_blank(disk.path()).unwrap());
        disk.as_file().lock().unwrap();
        assert!(!is_blank(disk.path()).unwrap());
    }

    #[test]
    fn data_after_the_last_whole_block_is_refused_unless_it_may_be_erased() {
        let disk = disk_with(SIZE - 1024, b"Intel Raid ISM Cfg Sig. 1.0.00");
        assert!(check_remainder(disk.path(), &NewDisk::default()).unwrap_err().contains("Intel RST"));
        assert!(!is_blank(disk.path()).unwrap());
        check_remainder(disk.path(), &NewDisk { may_erase: true, ..NewDisk::default() }).unwrap();
        assert!(is_blank(disk.path()).unwrap());
    }
}
