//! The disks of the targets: plain files, or loop devices that behave like SSDs without a volatile cache.

use std::fs::File;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, ensure};
use sds_disk::create_file;

use super::interrupt;
use super::program::answer;

/// A tmpfs that every Linux has.
const MEMORY: &str = "/dev/shm";
/// Disks in memory leave so much of it to the targets and to the rest of the machine.
const SPARE_MEMORY: u64 = 2 << 30;

/// What the targets keep their data on.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Medium {
    /// Files; every flush reaches the disk.
    Files,
    /// Loop devices on fully written files, set to "write through": a flush costs nothing, as on a data-centre SSD. Needs root.
    WriteThrough,
    /// The same on files in memory, so that only CPU time limits the rate. Needs root.
    Memory,
}

/// Makes disks, and detaches its loop devices when it is dropped.
pub struct Disks {
    medium: Medium,
    folder: PathBuf,
    loop_devices: Vec<PathBuf>,
    /// Their files are not written before.
    pub is_sparse: bool,
    /// The size of each of a target's disks, in volumes.
    pub volumes: u64,
    /// How many disks a target gets.
    pub per_target: u8,
}

impl Disks {
    pub fn new(medium: Medium, folder: &Path) -> anyhow::Result<Self> {
        let is_root = rustix::process::geteuid().is_root();
        ensure!(medium == Medium::Files || is_root, "loop devices need root: run as root, or use --medium files");
        let folder = if medium == Medium::Memory { Path::new(MEMORY) } else { folder };
        Ok(Self {
            medium,
            folder: folder.to_owned(),
            loop_devices: Vec::new(),
            is_sparse: false,
            volumes: 2,
            per_target: 3,
        })
    }

    /// A blank disk.
    pub fn create(&mut self, name: &str, bytes: u64) -> anyhow::Result<PathBuf> {
        let path = self.folder.join(format!("{name}-{}.disk", std::process::id()));
        if self.medium == Medium::Files {
            create_file(&path, bytes)?;
            return Ok(path);
        }
        if self.medium == Medium::Memory && !self.is_sparse {
            check_memory(&std::fs::read_to_string("/proc/meminfo").context("cannot read /proc/meminfo")?, bytes)?;
        }
        eprintln!("preparing the disk {name}");
        let file = File::create_new(&path).with_context(|| format!("cannot create {}", path.display()))?;
        let sized = if self.is_sparse { file.set_len(bytes).map_err(Into::into) } else { fill(file, bytes) };
        let device = sized.with_context(|| format!("cannot fill {}", path.display())).and_then(|()| self.attach(&path));
        // The loop device keeps the data.
        std::fs::remove_file(&path).with_context(|| format!("cannot remove {}", path.display()))?;
        device
    }

    /// The disks of a target, each of this size. None if the medium is files.
    pub fn create_all(&mut self, name: &str, bytes: u64) -> anyhow::Result<Vec<PathBuf>> {
        let count = if self.medium == Medium::Files { 0 } else { self.per_target };
        (1..=count).map(|number| self.create(&format!("{name}{number}"), bytes.max(1 << 30))).collect()
    }

    /// What the kernel has written to all loop devices. `None` if there are none.
    pub fn written_bytes(&self) -> anyhow::Result<Option<u64>> {
        let of = |device: &PathBuf| {
            let path = in_sysfs(device, "stat");
            let text = std::fs::read_to_string(&path).with_context(|| format!("cannot read {}", path.display()))?;
            let sectors = text.split_whitespace().nth(6).and_then(|field| field.parse::<u64>().ok());
            Ok(512 * sectors.with_context(|| format!("{} has no count of written sectors", path.display()))?)
        };
        let sum: anyhow::Result<u64> = self.loop_devices.iter().map(of).sum();
        Ok((!self.loop_devices.is_empty()).then_some(sum?))
    }

    fn attach(&mut self, file: &Path) -> anyhow::Result<PathBuf> {
        let direct = (self.medium == Medium::WriteThrough).then_some("--direct-io=on");
        let device =
            PathBuf::from(answer(Command::new("losetup").args(["--find", "--show"]).args(direct).arg(file))?.trim());
        self.loop_devices.push(device.clone());
        set_cache(&device, "write through")?;
        Ok(device)
    }
}

/// A tmpfs may be as large as the memory, and the kernel cannot free it by killing a process.
fn check_memory(meminfo: &str, disk_bytes: u64) -> anyhow::Result<()> {
    let field = meminfo.lines().find_map(|line| line.strip_prefix("MemAvailable:")?.split_whitespace().next());
    let available = field.context("/proc/meminfo has no line MemAvailable")?.parse::<u64>()? << 10;
    ensure!(
        available >= disk_bytes + SPARE_MEMORY,
        "the next disk needs {} MiB of memory, and only {} MiB can be spared: give a smaller --size, or fewer targets",
        disk_bytes >> 20,
        available.saturating_sub(SPARE_MEMORY) >> 20
    );
    Ok(())
}

/// A file system does extra work for the first write to each block, so every block is written before.
fn fill(mut file: File, bytes: u64) -> anyhow::Result<()> {
    let zeros = vec![0; 1 << 20];
    for _ in 0..bytes.div_ceil(1 << 20) {
        interrupt::check()?;
        file.write_all(&zeros)?;
    }
    Ok(file.sync_all()?)
}

fn in_sysfs(device: &Path, file: &str) -> PathBuf {
    Path::new("/sys/block").join(device.file_name().unwrap_or_default()).join(file)
}

fn set_cache(device: &Path, mode: &str) -> anyhow::Result<()> {
    let path = in_sysfs(device, "queue/write_cache");
    std::fs::write(&path, mode).with_context(|| format!("cannot write {}", path.display()))
}

/// The kernel keeps the setting for the next user of the device, so the device stays attached if it cannot be reset.
fn detach(device: &Path) -> anyhow::Result<()> {
    set_cache(device, "write back")?;
    answer(Command::new("losetup").arg("--detach").arg(device)).map(drop)
}

impl Drop for Disks {
    fn drop(&mut self) {
        for device in &self.loop_devices {
            if let Err(error) = detach(device) {
                eprintln!("bench: {} is not detached: {error:#}", device.display());
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_disk_that_would_exhaust_the_memory_is_refused() {
        let meminfo = "MemTotal:       25165824 kB\nMemAvailable:    3145728 kB\n";
        check_memory(meminfo, 1 << 30).unwrap();
        let error = check_memory(meminfo, 2 << 30).unwrap_err().to_string();
        assert!(error.contains("needs 2048 MiB of memory, and only 1024 MiB"), "{error}");
    }
}
