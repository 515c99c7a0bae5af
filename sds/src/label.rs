//! Reads what the kernel and udev know of the disk under a path. What cannot be read is not known, and that is no error.

use std::fs;
use std::path::Path;

use mdm_api::disk::DiskLabel;
use rustix::fs::{FileType, major, minor, stat};

pub(crate) const BLOCK_DEVICES: &str = "/sys/dev/block";
const UDEV: &str = "/run/udev/data";

/// Of a block device or a partition. A file has no label.
pub(crate) fn of(path: &Path) -> Option<DiskLabel> {
    let found = stat(path).ok()?;
    let is_device = FileType::from_raw_mode(found.st_mode) == FileType::BlockDevice;
    let number = format!("{}:{}", major(found.st_rdev), minor(found.st_rdev));
    is_device.then(|| read(Path::new(BLOCK_DEVICES), Path::new(UDEV), &number)).filter(|label| !label.is_empty())
}

pub(crate) fn read(devices: &Path, udev: &Path, number: &str) -> DiskLabel {
    let mut disk = devices.join(number).canonicalize().unwrap_or_default();
    let partition = fs::read_to_string(disk.join("partition")).ok();
    if partition.is_some() {
        disk.pop();
    }
    let device = disk.join("device");
    let known = fs::read_to_string(udev.join(format!("b{number}"))).unwrap_or_default();
    let property = |name: &str| {
        let value = known.lines().find_map(|line| line.strip_prefix("E:")?.strip_prefix(name)?.strip_prefix('='));
        value.unwrap_or_default().to_owned()
    };
    let file = |name: &str| fs::read_to_string(device.join(name)).ok().filter(|text| !text.trim().is_empty());
    let entries = fs::read_dir(&device).into_iter().flatten().flatten();
    let mut names = entries.filter_map(|entry| entry.file_name().into_string().ok());
    let slot = names.find_map(|name| name.strip_prefix("enclosure_device:").map(str::to_owned));
    // A virtio disk has only the long form.
    let of_udev = ["ID_SERIAL_SHORT", "ID_SERIAL"].into_iter().map(property).find(|serial| !serial.is_empty());
    DiskLabel::new(
        &file("model").unwrap_or_else(|| property("ID_MODEL")),
        &file("serial").or(of_udev).unwrap_or_default(),
        &slot.unwrap_or_else(|| property("ID_PATH")),
    )
    .with_wwn(&wwn(&disk, partition.as_deref()).unwrap_or_default())
}

/// The worldwide name of a disk, the same on every path and host. A partition gets its number appended.
fn wwn(disk: &Path, partition: Option<&str>) -> Option<String> {
    let of_multipath = || fs::read_dir(disk.join("slaves")).ok()?.next()?.ok().map(|path| path.path());
    let is_multipath = fs::read_to_string(disk.join("dm/uuid")).is_ok_and(|uuid| uuid.starts_with("mpath-"));
    let disk = if is_multipath { of_multipath()? } else { disk.to_owned() };
    let text = ["wwid", "device/wwid"].iter().find_map(|file| fs::read_to_string(disk.join(file)).ok())?;
    // Other kinds are made of the model and serial number, which virtual disks often share.
    let (kind, number) = text.trim().split_once('.')?;
    let is_unique = ["naa", "eui", "uuid"].contains(&kind) && number.contains(|digit| !matches!(digit, '0' | '-'));
    let suffix = partition.map(|number| format!("-part{}", number.trim())).unwrap_or_default();
    is_unique.then(|| format!("{kind}.{number}{suffix}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_disk_under_a_partition_has_its_model_serial_number_and_slot() {
        let root = tempfile::tempdir().unwrap();
        let (devices, udev, disk) = (root.path().join("dev"), root.path().join("udev"), root.path().join("sdb"));
        for folder in [&devices, &udev, &disk.join("sdb1"), &disk.join("device")] {
            fs::create_dir_all(folder).unwrap();
        }
        fs::write(disk.join("sdb1/partition"), "1\n").unwrap();
        fs::write(disk.join("device/model"), "ST4000NM0035    \n").unwrap();
        fs::write(udev.join("b8:17"), "S:disk/by-id/x\nE:ID_SERIAL_SHORT=ZC1\nE:ID_PATH=pci-0000:00:1f.2-ata-3\n")
            .unwrap();
        std::os::unix::fs::symlink(disk.join("sdb1"), devices.join("8:17")).unwrap();
        assert_eq!(read(&devices, &udev, "8:17"), DiskLabel::new("ST4000NM0035", "ZC1", "pci-0000:00:1f.2-ata-3"));

        fs::create_dir(disk.join("device/enclosure_device:Slot 03")).unwrap();
        assert_eq!(read(&devices, &udev, "8:17").slot, "Slot 03");
        for (wwid, wwn) in [("naa.5000c5\n", "naa.5000c5-part1"), ("t10.ATA QEMU HARDDISK", ""), ("eui.0000", "")] {
            fs::write(disk.join("device/wwid"), wwid).unwrap();
            assert_eq!(read(&devices, &udev, "8:17").wwn, wwn);
        }
        fs::write(udev.join("b8:17"), "E:ID_SERIAL=volume-7\n").unwrap();
        assert_eq!(read(&devices, &udev, "8:17").serial_number, "volume-7");
        assert!(read(&devices, &udev, "8:99").is_empty(), "nothing is known of it");
        assert_eq!(of(root.path()), None);
    }
}
