//! Finds the blank disks of this host, so that the console can offer them.
//!
//! A disk is blank if nothing uses it and both its ends read as zeros. A disk that cannot be read in time is left out. The list is a
//! suggestion: `device add` checks the disk again.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use mdm_api::disk::{BLANK_DISKS_MAX, BlankDisk};
use mdm_api::limits::DEVICE_BYTES_MIN;
use tokio::sync::watch;
use tokio::task::{JoinHandle, spawn_blocking};
use tokio::time::{Instant, timeout_at};

use crate::disks::new_disk;
use crate::label;

const PERIOD: Duration = Duration::from_secs(10);
/// How long the disks may take to be read.
const READ_TIMEOUT: Duration = Duration::from_secs(5);
const SECTOR_BYTES: u64 = 512;
/// Links below /dev/disk/by-id that name one disk or NVMe namespace, the best first.
const UNIQUE_LINKS: [&str; 4] = ["wwn-", "nvme-eui.", "nvme-uuid.", "nvme-nvme."];

/// Reads that have not ended in time, by path. Such a disk is not read again until they have.
type Late = BTreeMap<String, JoinHandle<anyhow::Result<bool>>>;

/// Publishes the list regularly, also when it has not changed: a manager may have missed the last one.
pub(crate) async fn watch(found: watch::Sender<Vec<BlankDisk>>) {
    let (mut period, mut late) = (tokio::time::interval(PERIOD), Late::new());
    while !found.is_closed() {
        period.tick().await;
        found.send_replace(find(PathBuf::from("/"), &mut late).await);
    }
}

/// The paths of the disks that are blank now, one on each line.
pub fn paths() -> std::io::Result<String> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build()?;
    let disks = runtime.block_on(find(PathBuf::from("/"), &mut Late::new()));
    // A read of a broken disk may never end.
    runtime.shutdown_background();
    Ok(disks.into_iter().map(|disk| disk.path + "\n").collect())
}

async fn find(root: PathBuf, late: &mut Late) -> Vec<BlankDisk> {
    let searched = root.clone();
    let unused = spawn_blocking(move || unused(&searched)).await.unwrap_or_else(|error| {
        tracing::debug!(%error, "cannot look for blank disks");
        Vec::new()
    });
    late.retain(|_, read| !read.is_finished());
    let start = |disk: BlankDisk| {
        let path = root.join(disk.path.trim_start_matches('/'));
        (disk, spawn_blocking(move || new_disk::is_blank(&path)))
    };
    let reads: Vec<_> = unused.into_iter().filter(|disk| !late.contains_key(&disk.path)).map(start).collect();
    let (deadline, mut blank) = (Instant::now() + READ_TIMEOUT, Vec::new());
    for (disk, mut read) in reads {
        match timeout_at(deadline, &mut read).await.map(|ended| ended?) {
            Ok(Ok(is_blank)) => blank.extend(is_blank.then_some(disk)),
            Ok(Err(error)) => tracing::debug!(path = disk.path, %error, "cannot check whether a disk is blank"),
            Err(_) => drop(late.insert(disk.path, read)),
        }
    }
    blank.truncate(BLANK_DISKS_MAX);
    blank
}

/// The disks of which the kernel and udev know no use. `root`: where `dev`, `sys`, `proc` and `run` are.
fn unused(root: &Path) -> Vec<BlankDisk> {
    let read = |path: &str| fs::read_to_string(root.join(path)).unwrap_or_default();
    let host = Host { root, mounts: read("proc/self/mountinfo"), swaps: read("proc/swaps") };
    let mut names: Vec<String> = entries(&root.join("sys/block")).collect();
    names.sort();
    names.iter().filter_map(|name| host.unused(name)).collect()
}

fn entries(folder: &Path) -> impl Iterator<Item = String> {
    fs::read_dir(folder).into_iter().flatten().filter_map(|entry| entry.ok()?.file_name().into_string().ok())
}

/// True for a disk that is reached by NVMe over Fabrics, iSCSI or Fibre Channel. `folder`: its folder in sysfs.
fn is_remote(folder: &Path) -> bool {
    // For NVMe this is the controller, or with several paths their subsystem.
    let device = folder.join("device");
    let controllers = entries(&device).filter(|entry| entry.starts_with("nvme")).map(|entry| device.join(entry));
    let mut transports =
        controllers.chain([device.clone()]).filter_map(|at| fs::read_to_string(at.join("transport")).ok());
    let is_session = |above: &Path| above.join("iscsi_session").exists() || above.join("fc_remote_ports").exists();
    transports.any(|transport| transport.trim() != "pcie")
        || device.canonicalize().is_ok_and(|path| path.ancestors().any(is_session))
}

struct Host<'a> {
    root: &'a Path,
    mounts: String,
    swaps: String,
}

impl Host<'_> {
    fn unused(&self, name: &str) -> Option<BlankDisk> {
        let folder = self.root.join("sys/block").join(name);
        let read = |file: &str| Some(fs::read_to_string(folder.join(file)).ok()?.trim().to_owned());
        let size_bytes = read("size")?.parse::<u64>().ok()?.checked_mul(SECTOR_BYTES)?;
        if size_bytes < DEVICE_BYTES_MIN || read("ro")? != "0" || read("hidden").is_some_and(|hidden| hidden != "0") {
            return None;
        }
        // Ashlar's own volumes are nbd devices, or loop devices on FUSE. A mount of another namespace looks like an empty file here.
        let is_plain_file = |file: String| {
            let found = || fs::metadata(self.root.join(file.trim_start_matches('/')));
            !self.is_on_fuse(&file) && found().is_ok_and(|found| found.len() >= size_bytes)
        };
        let is_cd_drive = name.starts_with("sr");
        let is_disk = folder.join("device").exists() && !is_cd_drive && !is_remote(&folder)
            || read("loop/backing_file").is_some_and(is_plain_file);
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
        let path = known.lines().find_map(|line| line.strip_prefix("E:ID_PATH=")).unwrap_or_default();
        let has_remote_path = path.split('-').any(|part| ["iscsi", "fc"].contains(&part));
        (is_disk && !is_used && !has_remote_path).then(|| BlankDisk {
            path: self.stable_link(name, &known).map_or(node, |id| format!("/dev/disk/by-id/{id}")),
            size_bytes,
            label: label::read(&self.root.join("sys/dev/block"), &udev, &number),
        })
    }

    /// The best link below /dev/disk/by-id. Unlike the kernel's name, it survives a reboot. `known`: udev's record of the disk.
    fn stable_link<'a>(&self, name: &str, known: &'a str) -> Option<&'a str> {
        let rank = |link: &str| UNIQUE_LINKS.iter().position(|prefix| link.starts_with(prefix));
        // Several disks can claim one link.
        let leads_here =
            |link: &&str| fs::read_link(self.root.join("dev/disk/by-id").join(link)).is_ok_and(|to| to.ends_with(name));
        let links = known.lines().filter_map(|line| line.strip_prefix("S:disk/by-id/"));
        // All namespaces of an NVMe drive share its model and serial number.
        let links = links.filter(|link| rank(link).is_some() || !link.starts_with("nvme-"));
        links.filter(leads_here).min_by_key(|link| (rank(link).unwrap_or(usize::MAX), *link))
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
    use std::os::unix::fs::{FileExt, symlink};

    use super::*;

    /// The files of a host with these blank disks.
    struct Root(tempfile::TempDir);

    impl Root {
        fn with(names: &[&str]) -> Self {
            let root = Self(tempfile::tempdir().unwrap());
            for (minor, name) in names.iter().enumerate() {
                root.write(&format!("sys/block/{name}/size"), "2097152\n");
                root.write(&format!("sys/block/{name}/ro"), "0\n");
                root.write(&format!("sys/block/{name}/dev"), &format!("8:{minor}\n"));
                root.write(&format!("dev/{name}"), "").set_len(1 << 30).unwrap();
                if !name.starts_with("loop") && !name.starts_with("nbd") {
                    root.write(&format!("sys/block/{name}/device/model"), "");
                }
            }
            root
        }

        fn write(&self, path: &str, text: &str) -> fs::File {
            let path = self.0.path().join(path);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(&path, text).unwrap();
            fs::File::options().write(true).open(path).unwrap()
        }

        fn link(&self, link: &str, name: &str) {
            let folder = self.0.path().join("dev/disk/by-id");
            fs::create_dir_all(&folder).unwrap();
            symlink(format!("../../{name}"), folder.join(link)).unwrap();
        }

        fn unused_paths(&self) -> Vec<String> {
            unused(self.0.path()).into_iter().map(|disk| disk.path).collect()
        }
    }

    #[test]
    fn only_disks_that_nothing_uses_are_found() {
        let disks = ["sda", "sdb", "sdc", "sdd", "sde", "sdf", "sdg", "sdh", "sdi"];
        let root = Root::with(&[&disks[..], &["sr0", "nbd0", "loop0", "loop1", "loop2"]].concat());
        root.write("run/udev/data/b8:0", "E:ID_SERIAL_SHORT=ZC1\nE:ID_FS_TYPE=\n");
        root.write("sys/block/sdb/sdb1/partition", "1\n");
        root.write("sys/block/sdc/holders/dm-0", "");
        root.write("run/udev/data/b8:3", "E:ID_FS_TYPE=zfs_member\n");
        let mounts = "1 0 8:4 / / rw - ext4 /dev/root rw\n2 1 0:9 / /b rw - btrfs /dev/sdf rw\n3 1 0:8 / /run/a\\040b rw - fuse x rw\n";
        root.write("proc/self/mountinfo", mounts);
        root.write("proc/swaps", "Filename Type\n/dev/sdg partition\n");
        root.write("sys/block/sdh/ro", "1\n");
        root.write("sys/block/sdi/size", "0\n");
        root.write("sys/block/loop0/loop/backing_file", "/run/a b/volume\n");
        root.write("sys/block/loop1/loop/backing_file", "/srv/disk\n");
        root.write("sys/block/loop2/loop/backing_file", "/run/ashlar/files/0000000000000009\n");
        for (file, size) in
            [("run/a b/volume", 1 << 30), ("srv/disk", 1 << 30), ("run/ashlar/files/0000000000000009", 0)]
        {
            root.write(file, "").set_len(size).unwrap();
        }

        assert_eq!(root.unused_paths(), ["/dev/loop1", "/dev/sda"]);
        let found = &unused(root.0.path())[1];
        assert_eq!((found.size_bytes, found.label.serial_number.as_str()), (1 << 30, "ZC1"));
    }

    #[test]
    fn disks_of_other_machines_are_not_offered() {
        let root = Root::with(&["nvme0n1", "nvme1n1", "nvme2n1", "sda"]);
        root.write("sys/block/nvme0n1/device/transport", "pcie\n");
        root.write("sys/block/nvme1n1/device/transport", "tcp\n");
        root.write("sys/block/nvme2n1/device/nvme2/transport", "rdma\n");
        root.write("sys/block/sda/iscsi_session/session1", "");
        assert_eq!(root.unused_paths(), ["/dev/nvme0n1"]);
    }

    #[test]
    fn a_disk_is_offered_by_a_link_that_leads_to_no_other_disk() {
        let disks: [(&str, &[&str]); 5] = [
            ("nvme0n1", &["nvme-PM9A3_S64", "nvme-eui.01"]),
            ("nvme1n1", &["nvme-PM9A3_S65"]),
            ("sda", &["ata-ZC1", "wwn-0x5"]),
            ("sdb", &["ata-ZC2"]),
            ("sdc", &[]),
        ];
        let root = Root::with(&disks.map(|(name, _)| name));
        for (minor, (name, links)) in disks.into_iter().enumerate() {
            links.iter().for_each(|link| root.link(link, name));
            let lines: Vec<String> = links.iter().map(|link| format!("S:disk/by-id/{link}\n")).collect();
            root.write(&format!("run/udev/data/b8:{minor}"), &lines.concat());
        }
        root.write("run/udev/data/b8:4", "S:disk/by-id/ata-ZC2\n");
        let by_id = |link: &str| format!("/dev/disk/by-id/{link}");
        let expected = [&by_id("nvme-eui.01"), "/dev/nvme1n1", &by_id("wwn-0x5"), &by_id("ata-ZC2"), "/dev/sdc"];
        assert_eq!(root.unused_paths(), expected);
    }

    #[tokio::test]
    async fn a_disk_with_data_is_not_offered_although_udev_knows_nothing_of_it() {
        let root = Root::with(&["sda", "sdb", "sdc", "sdd"]);
        root.write("dev/sda", "data").set_len(1 << 30).unwrap();
        root.write("dev/sdb", "").write_all_at(b"data", (1 << 30) - 4).unwrap();
        fs::remove_file(root.0.path().join("dev/sdc")).unwrap();
        let found = find(root.0.path().to_owned(), &mut Late::new()).await;
        assert_eq!(found.iter().map(|disk| &disk.path).collect::<Vec<_>>(), ["/dev/sdd"]);
    }
}
