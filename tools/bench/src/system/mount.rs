//! A file system on a target's volume, made as Ashlar makes it for a container.
//!
//! Every target gets the same block device: a loop device on the FUSE holder, which sends no flushes. All of them answer a write when
//! it is durable.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Instant;

use anyhow::{Context, anyhow};
use sdc_filesystem::labels::FileSystem;
use sdc_filesystem::labels::Spec;
use sdc_filesystem::tools::portable_arguments;
use sdc_nbd::attach::links::Links;
use sdc_nbd::attach::{AttachConfig, Attacher, Mechanism, VolumeSpec, WriteCache};
use tokio::runtime::Runtime;

use super::cell::Cell;
use super::job::Outcome;
use super::program::answer;

/// The owner of an ext4's root directory. PostgreSQL refuses to run as root.
pub const NOBODY: u32 = 65534;
/// The longest request of Ashlar's kernel nbd devices.
const REQUEST_KIB: &str = "128";

/// A file system on an NBD export.
pub struct Mount {
    runtime: Runtime,
    attacher: Attacher,
    name: String,
    /// Outside of the benchmark's folder, which only root may enter.
    pub point: PathBuf,
    device: PathBuf,
    is_mounted: bool,
}

/// The export and the socket of an NBD URI, if that is a unix socket. The benchmark's programs run in `folder`.
pub fn unix_export(uri: &str, folder: &Path) -> Option<(String, PathBuf)> {
    let (export, socket) = uri.strip_prefix("nbd+unix:///")?.split_once("?socket=")?;
    Some((export.to_owned(), folder.join(socket.strip_prefix("/proc/self/cwd/").unwrap_or(socket))))
}

impl Mount {
    /// Overwrites the volume. `holder` is the program `sdc-hold`.
    pub fn new(
        name: &str,
        (export, socket): (String, PathBuf),
        (filesystem, size_bytes): (FileSystem, u64),
        holder: &Path,
        folder: &Path,
    ) -> anyhow::Result<Self> {
        let run_dir = folder.join(format!("{name}.attach"));
        let links = Links { by_name: run_dir.join("by-name"), by_id: run_dir.join("by-id"), system: 0 };
        let holder = vec![holder.into()];
        let config = AttachConfig { run_dir, socket, holder, holder_threads: 16, nbd_connections: 1, links };
        let attacher = Attacher::with_cache(config, Mechanism::FuseLoop, WriteCache::None)?;
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let volume = VolumeSpec { name: name.to_owned(), id: 1, generation: 1, export, size_bytes, read_only: false };
        let device = runtime.block_on(attacher.attach(volume))?.device;
        let point = std::env::temp_dir().join(format!("ashlar-bench-{}-{name}", std::process::id()));
        let mut mount =
            Self { runtime, attacher, name: name.to_owned(), point, device: device.clone(), is_mounted: false };
        std::fs::create_dir(&mount.point).with_context(|| format!("cannot create {}", mount.point.display()))?;
        let queue = Path::new("/sys/block").join(device.canonicalize()?.file_name().unwrap_or_default()).join("queue");
        std::fs::write(queue.join("max_sectors_kb"), REQUEST_KIB).context("cannot limit the size of requests")?;
        let mut spec = Spec::of(&BTreeMap::new());
        spec.filesystem = filesystem;
        if filesystem == FileSystem::Ext4 {
            let options = format!("lazy_itable_init=0,lazy_journal_init=0,root_owner={NOBODY}:{NOBODY}");
            spec.make_arguments = vec!["-E".to_owned(), options];
        }
        let arguments =
            mount.runtime.block_on(portable_arguments(&spec, size_bytes)).map_err(|failure| anyhow!(failure.text))?;
        answer(Command::new(format!("mkfs.{}", filesystem.name())).args(arguments).arg(&device))?;
        answer(Command::new("mount").arg(&device).arg(&mount.point))?;
        mount.is_mounted = true;
        Ok(mount)
    }

    /// Fills a folder with files of the cell's size, for [`Self::read_cold`].
    pub fn with_files(self, cell: &Cell, size: u64) -> anyhow::Result<Self> {
        let content = vec![1; cell.bytes as usize];
        for path in self.files(cell, size) {
            path.parent().map_or(Ok(()), std::fs::create_dir_all).and_then(|()| std::fs::write(&path, &content))?;
        }
        answer(Command::new("sync").arg("--file-system").arg(&self.point))?;
        Ok(self)
    }

    /// Mounts the file system again, and reads each file once. A file counts as one request.
    pub fn read_cold(&self, cell: &Cell, size: u64) -> anyhow::Result<Outcome> {
        answer(Command::new("umount").arg(&self.point))?;
        answer(Command::new("mount").args(["-o", "noatime"]).arg(&self.device).arg(&self.point))?;
        let (began, cpu_ns) = (Instant::now(), usage::cpu_ns());
        let read = |path: PathBuf| {
            let asked_at = Instant::now();
            std::fs::read(&path).map(|_| asked_at.elapsed()).with_context(|| format!("cannot read {}", path.display()))
        };
        let took = self.files(cell, size).map(read).collect::<anyhow::Result<_>>()?;
        Outcome::of_latencies(took, cell.bytes, began.elapsed(), usage::cpu_ns() - cpu_ns)
    }

    /// They fill an eighth of the volume, a hundred in each folder.
    fn files(&self, cell: &Cell, size: u64) -> impl Iterator<Item = PathBuf> {
        (0..size / 8 / cell.bytes).map(|number| self.point.join(format!("{}/{number}", number / 100)))
    }

    fn remove(&self) -> anyhow::Result<()> {
        if self.is_mounted {
            answer(Command::new("umount").arg(&self.point))?;
        }
        self.runtime.block_on(self.attacher.detach(&self.name, false))?;
        Ok(std::fs::remove_dir(&self.point)?)
    }
}

impl Drop for Mount {
    fn drop(&mut self) {
        if let Err(error) = self.remove() {
            eprintln!("bench: {} is not removed: {error:#}", self.point.display());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_exports_on_unix_sockets_are_mounted() {
        let of = |uri| unix_export(uri, Path::new("/b"));
        assert_eq!(of("nbd+unix:///v?socket=/run/s"), Some(("v".to_owned(), "/run/s".into())));
        assert_eq!(of("nbd+unix:///?socket=/proc/self/cwd/s"), Some((String::new(), "/b/s".into())));
        assert_eq!(of("nbd://127.0.0.1/v"), None);
    }
}
