//! A file that does not answer, as if its file server were gone. Needs root.

use std::ffi::CString;
use std::fs::{self, File};
use std::os::fd::AsRawFd;
use std::path::PathBuf;

use rustix::mount::{MountFlags, UnmountFlags, mount, unmount};

/// A FUSE mount without a server covers the file. Whoever touches it waits until this is dropped.
pub struct BlockedFile {
    path: PathBuf,
    _connection: File,
}

impl BlockedFile {
    /// Covers a file that exists.
    pub fn cover(path: PathBuf) -> anyhow::Result<Self> {
        let connection = File::options().read(true).write(true).open("/dev/fuse")?;
        let options = CString::new(format!("fd={},rootmode=100000,user_id=0,group_id=0", connection.as_raw_fd()))?;
        mount("silent", &path, "fuse", MountFlags::empty(), &*options)?;
        Ok(Self { path, _connection: connection })
    }

    /// Those who come later find the file again. Those who wait go on waiting.
    pub fn uncover(&self) -> anyhow::Result<()> {
        Ok(unmount(&self.path, UnmountFlags::DETACH)?)
    }

    /// True if a thread of the process waits for such a file.
    pub fn holds_up(pid: u32) -> anyhow::Result<bool> {
        let waits = |thread: fs::DirEntry| {
            fs::read_to_string(thread.path().join("wchan")).is_ok_and(|place| place.starts_with("fuse_get_req"))
        };
        Ok(fs::read_dir(format!("/proc/{pid}/task"))?.flatten().any(waits))
    }
}
