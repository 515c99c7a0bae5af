//! The kernel's tables of mounts, read.

use sdc_api::mounts::entries;
pub use sdc_api::mounts::{Mount, parse};
pub use sdc_filesystem::mounts::at;

use super::facts::{DeviceNumber, Use};

/// True if a share is mounted at a point. A call on it may then hang.
pub fn is_share_at(mountinfo: &str, point: &str) -> bool {
    parse(mountinfo).any(|mount| mount.point == point && mount.share().is_some())
}

/// The plugin's own mount of a volume: the same in every mount namespace that copied it, below the root of another one in
/// a container that was given the host's files, and as dockerd shows it where the plugin runs as one of its own.
fn is_own(mount: &Mount, point: &str) -> bool {
    let name = point.rsplit('/').next().unwrap_or(point);
    let is_of_data_client = mount.is_share_of(mount.point.as_ref());
    is_of_data_client || mount.point.ends_with(point) || mount.point.ends_with(&format!("/propagated-mount/{name}"))
}

/// How the path of the CSI driver's own mount ends. Its beginning may differ between the host and the driver's container, and its last
/// part is a volume's id, which no target path ends with.
pub fn ending(point: &str) -> &str {
    point.rmatch_indices('/').nth(1).map_or(point, |(at, _)| &point[at..])
}

/// How a device is used according to this mount table. A mount anywhere but at the plugin's own mount point counts as a container.
pub fn used(mountinfo: &str, device: DeviceNumber, point: &str) -> Use {
    let of_device = parse(mountinfo).filter(|mount| mount.device == device);
    of_device.map(|mount| if is_own(&mount, point) { Use::Copy } else { Use::Container }).max().unwrap_or_default()
}

/// How a device is used according to all of these mount tables.
pub fn used_in(tables: &[String], device: DeviceNumber, point: &str) -> Use {
    tables.iter().map(|table| used(table, device, point)).max().unwrap_or_default()
}

/// A mount of the device in any of these tables that is not the plugin's own.
pub fn other_point(tables: &[String], device: DeviceNumber, point: &str) -> Option<String> {
    let mut all = tables.iter().flat_map(|table| parse(table));
    all.find(|mount| mount.device == device && !is_own(mount, point)).map(|mount| mount.point)
}

/// True if the file system at a writable mount has stopped writing, as ext4 does after an error.
pub fn has_stopped_writing(mountinfo: &str, point: &str) -> bool {
    let has = |options: &str, wanted: &[&str]| options.split(',').any(|option| wanted.contains(&option));
    entries(mountinfo).filter(|entry| entry.mount.point == point).last().is_some_and(|entry| {
        has(entry.options, &["rw"]) && has(entry.file_system_options, &["ro", "emergency_ro", "shutdown"])
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const TABLE: &str = "36 35 98:0 / / rw master:1 - ext3 /dev/root rw\n\
        37 35 7:1 / /var/v/a\\040b rw - ext4 /dev/loop1 rw\n\
        38 35 7:2 / /var/v/db rw - ext4 /dev/loop2 rw\n\
        39 35 7:2 /data /lib/docker/plugins/77/propagated-mount/db rw - ext4 /dev/loop2 rw\n\
        40 35 7:3 / /var/v/db rw - ext4 /dev/loop3 rw\n";

    #[test]
    fn the_topmost_mount_counts() {
        assert_eq!(at(TABLE, "/var/v/db"), Some((7, 3)));
        assert_eq!(at(TABLE, "/var/v/a b"), Some((7, 1)));
        assert_eq!(at(TABLE, "/var/v"), None);
    }

    #[test]
    fn a_file_system_that_turned_read_only_is_told_from_one_that_was_mounted_so() {
        let has_stopped = |options: &str| has_stopped_writing(&format!("3 2 7:1 / /v {options}\n"), "/v");
        assert!(
            has_stopped("rw - ext4 /dev/loop1 ro,errors=remount-ro")
                && has_stopped("rw - ext4 /dev/loop1 rw,emergency_ro")
        );
        assert!(!has_stopped("rw - ext4 /dev/loop1 rw,errors=remount-ro") && !has_stopped("ro - ext4 /dev/loop1 ro"));
    }

    #[test]
    fn copies_of_the_plugins_own_mount_are_no_use() {
        assert_eq!(used(TABLE, (7, 2), "/var/v/db"), Use::Copy);
        let monitor = "50 49 7:2 / /rootfs/var/v/db ro - ext4 /dev/loop2 rw\n";
        assert_eq!(used(monitor, (7, 2), "/var/v/db"), Use::Copy, "a container that was given the host's files");
        let container = "50 49 7:2 /data /var/lib/mysql rw - ext4 /dev/loop2 rw\n";
        assert_eq!(used(container, (7, 2), "/var/v/db"), Use::Container);
        assert_eq!(used(container, (7, 1), "/var/v/db"), Use::Nobody);
    }
}
