//! Finds the Ashlar volumes on which a disk or file is stored, through partitions, device mapper, RAID, loop devices and file systems.
//!
//! It reads only sysfs and the attributes of files, and never the volumes themselves.

use std::fs;
use std::path::{Path, PathBuf};

use mdm_api::ids::VolumeId;
use mdm_api::nvme::volume_of_nguid;
use rustix::fs::{FileType, major, minor, stat};

/// Layers of block devices that are followed.
const DEPTH_MAX: usize = 16;

/// `devices`: the folder in which sysfs lists block devices by number.
pub(crate) fn volumes_under(devices: &Path, path: &Path) -> Vec<VolumeId> {
    let mut volumes = Vec::new();
    if let Some(folder) = folder_of(devices, path) {
        collect(devices, &folder, DEPTH_MAX, &mut volumes);
    }
    volumes
}

/// The volume that is attached as the block device with this folder in sysfs.
fn volume_at(folder: &Path) -> Option<VolumeId> {
    let of_nbd = || read(folder, "backend")?.strip_prefix("ashlar-")?.split('-').nth(1)?.parse().ok();
    // The file is named after the volume. Its mount may be in another namespace.
    let of_loop = || read(folder, "loop/backing_file")?.rsplit_once("/files/")?.1.parse().ok();
    let of_nvme = || volume_of_nguid(u128::from_str_radix(&read(folder, "nguid")?.replace('-', ""), 16).ok()?);
    of_nbd().or_else(of_loop).or_else(of_nvme)
}

fn read(folder: &Path, file: &str) -> Option<String> {
    Some(fs::read_to_string(folder.join(file)).ok()?.trim().to_owned())
}

/// The folder of a block device, or of the one that holds a file.
fn folder_of(devices: &Path, path: &Path) -> Option<PathBuf> {
    let found = stat(path).ok()?;
    let is_device = FileType::from_raw_mode(found.st_mode) == FileType::BlockDevice;
    let number = if is_device { found.st_rdev } else { found.st_dev };
    Some(devices.join(format!("{}:{}", major(number), minor(number))))
}

fn collect(devices: &Path, folder: &Path, depth: usize, volumes: &mut Vec<VolumeId>) {
    let (Some(depth), Ok(mut folder)) = (depth.checked_sub(1), folder.canonicalize()) else { return };
    if folder.join("partition").exists() {
        folder.pop();
    }
    if let Some(volume) = volume_at(&folder) {
        volumes.push(volume);
        return;
    }
    let parts = fs::read_dir(folder.join("slaves")).into_iter().flatten().flatten().map(|entry| entry.path());
    let file = read(&folder, "loop/backing_file").and_then(|file| folder_of(devices, Path::new(&file)));
    parts.chain(file).for_each(|below| collect(devices, &below, depth, volumes));
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn volumes_are_found_below_file_systems_device_mapper_and_partitions() {
        let root = tempfile::tempdir().unwrap();
        let path = |name: &str| root.path().join(name);
        for (name, text) in [
            ("file", ""),
            ("nbd0/backend", "ashlar-00000000000000a5-0000000000000007-0000000000000001\n"),
            ("nbd0/nbd0p1/partition", "1\n"),
            ("loop0/loop/backing_file", "/run/ashlar/files/0000000000000009\n"),
            ("loop1/loop/backing_file", "/srv/files/disk\n"),
            ("nbd1/backend", "another program\n"),
            ("nvme0n1/nguid", "00000000-0000-000b-64b9-4e6789abcdef\n"),
            ("nvme1n1/nguid", "00000000-0000-000c-0025-386789abcdef\n"),
        ] {
            fs::create_dir_all(path(name).parent().unwrap()).unwrap();
            fs::write(path(name), text).unwrap();
        }
        assert_eq!(volumes_under(root.path(), &path("file")), []);

        let parts = folder_of(root.path(), &path("file")).unwrap().join("slaves");
        fs::create_dir_all(&parts).unwrap();
        for (name, target) in
            [("a", "nbd0/nbd0p1"), ("b", "loop0"), ("c", "loop1"), ("d", "nbd1"), ("e", "nvme0n1"), ("f", "nvme1n1")]
        {
            symlink(path(target), parts.join(name)).unwrap();
        }
        let mut found = volumes_under(root.path(), &path("file"));
        found.sort();
        assert_eq!(found, [VolumeId(7), VolumeId(9), VolumeId(11)]);
    }
}
