//! The file systems that are mounted from a block device, as the kernel's tables say.

use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};

use crate::share::parse_mount_name;

/// Major and minor number of a device.
pub type DeviceNumber = (u32, u32);

/// One line of a `mountinfo`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Mount {
    /// The device that is mounted.
    pub device: DeviceNumber,
    /// Where it is mounted.
    pub point: String,
    /// What was mounted, such as `/dev/nbd0`.
    pub source: String,
}

impl Mount {
    /// The [name](crate::share::mount_name) of the share that is mounted, if it is one. A share may hang, so nobody
    /// should touch it without a deadline.
    pub fn share(&self) -> Option<&str> {
        self.source.split_once(':').map(|(server, _)| server).filter(|name| parse_mount_name(name).is_some())
    }

    /// True for a mount of the share that the data client has mounted at this path.
    pub fn is_share_of(&self, path: &Path) -> bool {
        self.share().is_some_and(|name| path.ends_with(name))
    }
}

/// The same line with its other fields.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry<'a> {
    /// What is mounted, and where.
    pub mount: Mount,
    /// The directory or file of the file system that the mount shows.
    pub root: String,
    /// The options of this mount, with commas between them.
    pub options: &'a str,
    /// The type of the file system, such as `ext4`.
    pub file_system: &'a str,
    /// The options that all mounts of the file system have in common.
    pub file_system_options: &'a str,
}

/// Reads a whole table. Lines that do not read are left out: the kernel writes none.
pub fn parse(mountinfo: &str) -> impl Iterator<Item = Mount> {
    entries(mountinfo).map(|entry| entry.mount)
}

/// As [`parse`], with the other fields.
pub fn entries(mountinfo: &str) -> impl Iterator<Item = Entry<'_>> {
    mountinfo.lines().filter_map(|line| {
        let mut words = line.split(' ').skip(2);
        let device = number(words.next()?)?;
        let (root, point, options) = (unescape(words.next()?), unescape(words.next()?), words.next()?);
        let mut words = words.skip_while(|word| *word != "-").skip(1);
        let (file_system, source) = (words.next()?, unescape(words.next()?));
        let file_system_options = words.next().unwrap_or_default();
        Some(Entry { mount: Mount { device, point, source }, root, options, file_system, file_system_options })
    })
}

/// `43:0`.
fn number(text: &str) -> Option<DeviceNumber> {
    let (major, minor) = text.trim().split_once(':')?;
    Some((major.parse().ok()?, minor.parse().ok()?))
}

/// Blanks, tabs, line ends and backslashes stand as three octal digits.
fn unescape(text: &str) -> String {
    let bytes = text.as_bytes();
    let mut plain = Vec::with_capacity(bytes.len());
    let mut at = 0;
    while at < bytes.len() {
        let digits = bytes.get(at + 1..at + 4).filter(|_| bytes[at] == b'\\');
        let value = digits.and_then(|digits| u8::from_str_radix(std::str::from_utf8(digits).ok()?, 8).ok());
        match value {
            Some(byte) => {
                plain.push(byte);
                at += 4;
            }
            None => {
                plain.push(bytes[at]);
                at += 1;
            }
        }
    }
    String::from_utf8_lossy(&plain).into_owned()
}

/// One path into each file system that is mounted from a device, from a partition of it, or from what is made of these (device mapper,
/// md), in any mount namespace. Whoever asks has to be root to see those of others.
pub fn file_systems(device: &Path) -> io::Result<Vec<PathBuf>> {
    if device.file_name().and_then(|name| parse_mount_name(name.to_str()?)).is_some() {
        return Ok(vec![device.to_owned()]);
    }
    let classes = Path::new("/sys/class/block");
    let name = fs::canonicalize(device)?.file_name().map(PathBuf::from).unwrap_or_default();
    let mut wanted = stack(&classes.join(name));
    let (mut found, mut seen) = (Vec::new(), BTreeSet::new());
    let own = ("self".to_owned(), PathBuf::new());
    let others = fs::read_dir("/proc")?.flatten().filter_map(|process| {
        let pid = process.file_name().into_string().ok().filter(|name| name.bytes().all(|b| b.is_ascii_digit()))?;
        Some((pid, process.path().join("root")))
    });
    for (process, root) in std::iter::once(own).chain(others) {
        let process = Path::new("/proc").join(process);
        // One table for each mount namespace. A process that ends meanwhile has none.
        let Ok(namespace) = fs::read_link(process.join("ns/mnt")) else { continue };
        if !seen.insert(namespace) {
            continue;
        }
        for mount in parse(&fs::read_to_string(process.join("mountinfo")).unwrap_or_default()) {
            // btrfs has numbers of its own.
            let source =
                || number(&fs::read_to_string(classes.join(Path::new(&mount.source).file_name()?).join("dev")).ok()?);
            let device = if mount.device.0 == 0 { source() } else { Some(mount.device) };
            if device.is_some_and(|device| wanted.remove(&device)) {
                found.push(if root.as_os_str().is_empty() {
                    PathBuf::from(mount.point)
                } else {
                    root.join(mount.point.trim_start_matches('/'))
                });
            }
        }
    }
    Ok(found)
}

/// The command that syncs all those file systems, if there are any. It is a process of its own, because one that waits for a device
/// cannot be ended.
pub fn sync_command(device: &Path) -> io::Result<Option<Command>> {
    let (paths, mut command) = (file_systems(device)?, Command::new("sync"));
    command.arg("-f").args(&paths).stdin(Stdio::null()).stdout(Stdio::null());
    Ok((!paths.is_empty()).then_some(command))
}

/// Turns the end of that command into an error with its message, if it has failed.
pub fn check_sync(ended: io::Result<Output>) -> io::Result<()> {
    let ended = ended.map_err(|error| io::Error::other(format!("cannot run `sync`: {error}")))?;
    if ended.status.success() { Ok(()) } else { Err(io::Error::other(String::from_utf8_lossy(&ended.stderr).trim())) }
}

/// The numbers of a device, of its partitions, and of all devices that are made of them. `device` is its folder in sysfs.
pub fn stack(device: &Path) -> BTreeSet<DeviceNumber> {
    let mut numbers = BTreeSet::new();
    stacked(device, &mut numbers);
    numbers
}

fn stacked(device: &Path, numbers: &mut BTreeSet<DeviceNumber>) {
    let own = fs::read_to_string(device.join("dev")).ok();
    let is_new = own.as_deref().and_then(number).is_some_and(|own| numbers.insert(own));
    if !is_new {
        return;
    }
    let entries = |folder: &Path| fs::read_dir(folder).into_iter().flatten().flatten().map(|entry| entry.path());
    entries(&device.join("holders")).for_each(|holder| stacked(&holder, numbers));
    let partitions = entries(device).filter(|entry| entry.join("partition").exists());
    partitions.for_each(|partition| stacked(&partition, numbers));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_table_gives_device_place_and_source() {
        let table = "36 35 98:0 / / rw master:1 - ext3 /dev/root rw\n\
            37 35 0:41 / /var/v/a\\040b rw shared:7 master:2 - btrfs /dev/nbd3 rw\nnonsense\n";
        let mount = |device, point: &str, source: &str| Mount { device, point: point.into(), source: source.into() };
        let found: Vec<Mount> = parse(table).collect();
        assert_eq!(found, [mount((98, 0), "/", "/dev/root"), mount((0, 41), "/var/v/a b", "/dev/nbd3")]);
    }

    #[test]
    fn an_entry_keeps_the_options_of_the_mount_apart_from_those_of_its_file_system() {
        let entry = entries("31 1 7:1 /a\\040b /d ro,noatime master:2 - ext4 /dev/loop1 rw,discard\n").next().unwrap();
        assert_eq!((entry.root.as_str(), entry.options), ("/a b", "ro,noatime"));
        assert_eq!((entry.file_system, entry.file_system_options), ("ext4", "rw,discard"));
    }

    #[test]
    fn what_is_made_of_a_device_belongs_to_it() {
        let folder = std::env::temp_dir().join(format!("ashlar-stacked-{}", std::process::id()));
        let device = |path: &str, number: &str| {
            fs::create_dir_all(folder.join(path)).unwrap();
            fs::write(folder.join(path).join("dev"), format!("{number}\n")).unwrap();
        };
        device("nbd0", "43:0");
        device("nbd0/nbd0p1", "43:1");
        fs::write(folder.join("nbd0/nbd0p1/partition"), "1\n").unwrap();
        device("nbd0/nbd0p1/holders/dm-0", "253:0");
        device("nbd0/queue", "1:1");
        let numbers = stack(&folder.join("nbd0"));
        fs::remove_dir_all(&folder).unwrap();
        assert_eq!(numbers, [(43, 0), (43, 1), (253, 0)].into());
    }
}
