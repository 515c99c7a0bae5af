//! A file system on a file, for devices that are slow, full or broken.

use std::path::PathBuf;
use std::process::Command;

use anyhow::ensure;

use crate::shell;

const MIB: u64 = 1 << 20;

/// An ext4 file system of its own on a file.
pub struct FileSystem {
    folder: tempfile::TempDir,
    mount: PathBuf,
}

impl FileSystem {
    /// `None` where mounting is not permitted.
    pub fn make(mib: u64) -> anyhow::Result<Option<Self>> {
        let folder = tempfile::Builder::new().prefix("ashlar-slow-").tempdir()?;
        let (image, mount) = (folder.path().join("image"), folder.path().join("mount"));
        std::fs::File::create(&image)?.set_len(mib * MIB)?;
        std::fs::create_dir(&mount)?;
        shell::run(Command::new("mkfs.ext4").args(["-q", "-m", "0"]).arg(&image))?;
        let mounted = shell::output(Command::new("mount").args(["-o", "loop"]).args([&image, &mount]))?;
        if !mounted.status.success() {
            harness::skip(String::from_utf8_lossy(&mounted.stderr).trim());
            return Ok(None);
        }
        Ok(Some(Self { folder, mount }))
    }

    /// A file for a device, without space of its own.
    pub fn sparse(&self, name: &str) -> anyhow::Result<PathBuf> {
        let path = self.mount.join(name);
        std::fs::File::create(&path)?.set_len(1024 * MIB)?;
        Ok(path)
    }

    /// Stops it as for a backup, or lets it go on.
    pub fn freeze(&self, freeze: bool) -> anyhow::Result<()> {
        let option = if freeze { "--freeze" } else { "--unfreeze" };
        shell::run(Command::new("fsfreeze").arg(option).arg(&self.mount)).map(drop)
    }

    /// From now on everything that is read or written there is an error.
    pub fn fail(&self) -> anyhow::Result<()> {
        shell::run(Command::new("xfs_io").args(["-x", "-c", "shutdown"]).arg(&self.mount)).map(drop)
    }

    /// Takes all the room that is left; gives the file that has it.
    pub fn fill(&self) -> anyhow::Result<PathBuf> {
        let path = self.mount.join("other");
        let written = std::fs::write(&path, vec![1; 1024 * MIB as usize]);
        ensure!(written.is_err(), "the file system is not full");
        shell::run(Command::new("sync").arg("--file-system").arg(&self.mount))?;
        Ok(path)
    }
}

impl Drop for FileSystem {
    fn drop(&mut self) {
        // Frozen only if the test has failed: nothing could be ended then.
        let thawed = Command::new("fsfreeze").arg("--unfreeze").arg(&self.mount).output();
        let unmounted = Command::new("umount").arg("--lazy").arg(&self.mount).status();
        if !unmounted.is_ok_and(|status| status.success()) {
            eprintln!("{} is still mounted: {thawed:?}", self.folder.path().display());
        }
    }
}
