//! Finds the disks of this host that have no partitions, no file system and no other user, so that the console can offer them.
//!
//! It reads only what the kernel and udev know, and opens no disk. The list is a suggestion: `device add` still refuses a disk that holds data.
//! A disk whose facts cannot be read is left out.

use std::fs;
use std::path::Path;
use std::time::Duration;

use mdm_api::disk::{BLANK_DISKS_MAX, BlankDisk};
use mdm_api::limits::DEVICE_BYTES_MIN;
use tokio::sync::watch;

use crate::label;

const PERIOD: Duration = Duration::from_secs(10);
const SECTOR_BYTES: u64 = 512;

/// Publishes the list regularly, also when it has not changed: a manager may have missed the last one.
pub(crate) async fn watch(found: watch::Sender<Vec<BlankDisk>>) {
    let mut period = tokio::time::interval(PERIOD);
    while !found.is_closed() {
        period.tick().await;
        match tokio::task::spawn_blocking(|| find(Path::new("/"))).await {
            Ok(disks) => drop(found.send_replace(disks)),
            Err(error) => tracing::debug!(%error, "cannot look for blank disks"),
        }
    }
}

/// `root`: where `sys`, `proc` and `run` are.
fn find(root: &Path) -> Vec<BlankDisk> {
    let read = |path: &str| fs::read_to_string(root.join(path)).unwrap_or_default();
    let host = Host { root, mounts: read("proc/self/mountinfo"), swaps: read("proc/swaps") };
    let mut names: Vec<String> = entries(&root.join("sys/block")).collect();
    names.sort();
    names.iter().filter_map(|name| host.blank(name)).take(BLANK_DISKS_MAX).collect()
}

fn entries(folder: &Path) -> impl Iterator<Item = String> {
    fs::read_dir(folder).into_iter().flatten().filter_map(|entry| entry.ok()?.file_name().into_string().ok())
}

struct Host<'a> {
    root: &'a Path,
    mounts: String,
    swaps: String,
}

impl Host<'_> {
    fn blank(&self, name: &str) -> Option<BlankDisk> {
        let folder = self.root.join("sys/block").join(name);
        let read = |file: &str| Some(fs::read_to_string(folder.join(file)).ok()?.trim().to_owned());
        let size_bytes = read("size")?.parse::<u64>().ok()?.checked_mul(SECTOR_BYTES)?;
        if size_bytes < DEVICE_BYTES_MIN || read("ro")? != "0" || read("hidden").is_some_and(|hidden| hidden != "0") {
            return None;
        }
        // Ashlar's own volumes are nbd devices, or loop devices on FUSE.
        let is_disk =
            folder.join("device").exists() || read("loop/backing_file").is_some_and(|file| !self.is_on_fuse(&file));
        let (number, node) = (read("dev")?, format!("/dev/{name}"));
        let udev = self.root.join("run/udev/data");
        let known = fs::read_to_string(udev.join(format!("b{number}"))).unwrap_or_default();
        let is_used = entries(&folder).any(|entry| entry.starts_with(name))
            || entries(&folder.join("holders")).next().is_some()
            || self
                .mounts
                .split_whitespace()
                .chain(self.swaps.split_whitespace())
                .any(|word| word == number || word == node)
            || known
                .lines()
                .filter_map(|line| line.split_once('='))
                .any(|(key, value)| ["E:ID_FS_TYPE", "E:ID_PART_TABLE_TYPE"].contains(&key) && !value.is_empty());
        // Unlike the kernel's name, this one survives a reboot.
        let stable = known.lines().filter_map(|line| line.strip_prefix("S:disk/by-id/")).min();
        (is_disk && !is_used).then(|| BlankDisk {
            path: stable.map_or(node, |id| format!("/dev/disk/by-id/{id}")),
            size_bytes,
            label: label::read(&self.root.join("sys/dev/block"), &udev, &number),
        })
    }

    fn is_on_fuse(&self, file: &str) -> bool {
        let mut mounts = self.mounts.lines().filter(|line| line.contains(" - fuse"));
        mounts.any(|line| {
            line.split(' ').nth(4).is_some_and(|point| Path::new(file).starts_with(point.replace("\\040", " ")))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_disks_that_nothing_uses_are_found() {
        let root = tempfile::tempdir().unwrap();
        let write = |path: &str, text: &str| {
            let path = root.path().join(path);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
        };
        let names = ["sda", "sdb", "sdc", "sdd", "sde", "sdf", "sdg", "sdh", "sdi", "nbd0", "loop0", "loop1"];
        for (minor, name) in names.into_iter().enumerate() {
            write(&format!("sys/block/{name}/size"), "2097152\n");
            write(&format!("sys/block/{name}/ro"), "0\n");
            write(&format!("sys/block/{name}/dev"), &format!("8:{minor}\n"));
            if name.starts_with("sd") {
                write(&format!("sys/block/{name}/device/model"), "");
            }
        }
        write(
            "run/udev/data/b8:0",
            "S:disk/by-id/wwn-0x5\nS:disk/by-id/ata-ZC1\nE:ID_SERIAL_SHORT=ZC1\nE:ID_FS_TYPE=\n",
        );
        write("sys/block/sdb/sdb1/partition", "1\n");
        write("sys/block/sdc/holders/dm-0", "");
        write("run/udev/data/b8:3", "E:ID_FS_TYPE=zfs_member\n");
        let mounts = "1 0 8:4 / / rw - ext4 /dev/root rw\n2 1 0:9 / /b rw - btrfs /dev/sdf rw\n3 1 0:8 / /run/a\\040b rw - fuse x rw\n";
        write("proc/self/mountinfo", mounts);
        write("proc/swaps", "Filename Type\n/dev/sdg partition\n");
        write("sys/block/sdh/ro", "1\n");
        write("sys/block/sdi/size", "0\n");
        write("sys/block/loop0/loop/backing_file", "/run/a b/volume\n");
        write("sys/block/loop1/loop/backing_file", "/srv/disk\n");

        let found = find(root.path());
        assert_eq!(found.iter().map(|disk| &disk.path).collect::<Vec<_>>(), ["/dev/loop1", "/dev/disk/by-id/ata-ZC1"]);
        assert_eq!((found[1].size_bytes, found[1].label.serial_number.as_str()), (1 << 30, "ZC1"));
    }
}
