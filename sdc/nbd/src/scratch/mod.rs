//! A temporary block device over a disk that must not change. Writes, such as the replay of a journal, stay in memory.
//!
//! ```text
//!   loop device ─▶ FUSE file ─▶ threads of this process ─▶ layer in memory ─▶ the disk
//! ```
//!
//! The file is in no mount table, and the kernel removes the device after its last user. So neither outlives a killed process.
//!
//! The process that calls [`serve`] must never use the file or the device. If it were killed while it waits for its own answer, it
//! could not end. Another process calls [`Device::attach`].

mod layer;

use std::fs::{File, OpenOptions};
use std::io;
use std::ops::Range;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread;

use rustix::mount::{FsMountFlags, FsOpenFlags, MountAttrFlags, fsconfig_create, fsconfig_set_string, fsmount, fsopen};

use crate::attach::loop_device;
use crate::hold::fuse::{self, FuseRequest, MAX_IO};
use crate::hold::{for_each_request, send};
use layer::{Layer, Refusal, whole_sectors};

/// Requests in flight.
const THREADS: usize = 8;
/// The most that is kept of writes: twice the largest log of XFS.
const LAYER_BYTES_MAX: u64 = 4 << 30;
/// What the kernel calls a file that is the root of a mount outside all mount tables.
const FILE_NAME: &str = "/";

/// What is below the device. Calls may block, and come from several threads.
pub trait Disk: Send + Sync + 'static {
    fn size_bytes(&self) -> u64;
    /// Fills the whole buffer, or fails.
    fn read(&self, offset: u64, into: &mut [u8]) -> io::Result<()>;
    /// Gets each error that a user of the device sees only as an I/O error.
    fn report(&self, error: io::Error);
}

/// Serves the disk as a file, on threads that end when nobody has the file any more. Returns the file for [`Device::attach`].
pub fn serve(disk: Arc<dyn Disk>) -> io::Result<OwnedFd> {
    let connection = OpenOptions::new().read(true).write(true).open("/dev/fuse")?;
    let context = fsopen("fuse", FsOpenFlags::FSOPEN_CLOEXEC)?;
    let number = connection.as_raw_fd().to_string();
    let most = MAX_IO.to_string();
    for (key, value) in
        [("fd", &*number), ("max_read", &*most), ("rootmode", "100000"), ("user_id", "0"), ("group_id", "0")]
    {
        fsconfig_set_string(&context, key, value)?;
    }
    fsconfig_create(&context)?;
    let file = fsmount(&context, FsMountFlags::FSMOUNT_CLOEXEC, MountAttrFlags::empty())?;
    let server = Arc::new(Server { connection, disk, layer: Mutex::new(Layer::new(LAYER_BYTES_MAX)) });
    for _ in 0..THREADS {
        let server = Arc::clone(&server);
        thread::Builder::new().spawn(move || server.work().unwrap_or_else(|error| server.disk.report(error)))?;
    }
    Ok(file)
}

struct Server {
    connection: File,
    disk: Arc<dyn Disk>,
    layer: Mutex<Layer>,
}

impl Server {
    fn work(&self) -> io::Result<()> {
        let (connection, mut output) = (self.connection.as_fd(), vec![0; MAX_IO as usize]);
        for_each_request(connection, |unique, request| {
            let reply = |outcome: Result<&[u8], i32>| send(connection, unique, outcome);
            match request {
                FuseRequest::NoReply => Ok(()),
                FuseRequest::Nothing | FuseRequest::Sync => reply(Ok(&[])),
                FuseRequest::Unknown | FuseRequest::Punch { .. } => reply(Err(libc::ENOSYS)),
                FuseRequest::Init { minor, flags } => reply(Ok(&fuse::init(minor, flags))),
                FuseRequest::Open => reply(Ok(&fuse::open())),
                FuseRequest::GetAttributes => reply(Ok(&fuse::attributes(self.disk.size_bytes()))),
                FuseRequest::StatFs => reply(Ok(&fuse::statfs(self.disk.size_bytes()))),
                FuseRequest::Read { offset, size } => match output.get_mut(..size as usize) {
                    Some(into) => reply(self.read(offset, into).map(|()| &*into)),
                    None => reply(Err(libc::EINVAL)),
                },
                FuseRequest::Write { offset, data } => {
                    let written = fuse::written(data.len() as u32);
                    reply(self.write(offset, data).map(|()| &written[..]))
                }
            }
        })
    }

    fn layer(&self) -> MutexGuard<'_, Layer> {
        self.layer.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Never answers with a part: a loop device may fill the rest with zeros.
    fn read(&self, offset: u64, into: &mut [u8]) -> Result<(), i32> {
        whole_sectors(offset, into.len()).ok_or(libc::EINVAL)?;
        if !self.layer().covers(offset, into.len()) {
            self.disk.read(offset, into).map_err(|error| self.fail(error))?;
        }
        self.layer().apply(offset, into);
        Ok(())
    }

    fn write(&self, offset: u64, data: &[u8]) -> Result<(), i32> {
        let written = self.layer().write(offset, data);
        written.map_err(|refusal| match refusal {
            Refusal::Unaligned => libc::EINVAL,
            Refusal::Full => {
                self.fail(io::Error::other(format!("the file system wrote more than {} GiB", LAYER_BYTES_MAX >> 30)))
            }
        })
    }

    fn fail(&self, error: io::Error) -> i32 {
        self.disk.report(error);
        libc::EIO
    }
}

/// A loop device. It is removed when this is dropped and nothing is mounted from it.
#[derive(Debug)]
pub struct Device {
    index: u32,
    open: File,
}

impl Device {
    /// Puts a device on a range of a file that another process [serves](serve).
    pub fn attach(file: BorrowedFd<'_>, range: &Range<u64>) -> io::Result<Self> {
        let mut options = OpenOptions::new();
        options.read(true).write(true).custom_flags(libc::O_DIRECT);
        let backing = options.open(format!("/proc/self/fd/{}", file.as_raw_fd()))?;
        // Without a stat, older kernels make a device of size 0.
        backing.metadata()?;
        let (index, open) = loop_device::configure_temporary(&backing, range)?;
        Ok(Self { index, open })
    }

    pub fn path(&self) -> PathBuf {
        loop_device::device_path(self.index)
    }

    /// Its major and minor number.
    pub fn number(&self) -> io::Result<(u32, u32)> {
        let number = self.open.metadata()?.rdev();
        Ok((rustix::fs::major(number), rustix::fs::minor(number)))
    }
}

/// True if the path is that of such a device, and the process that served it has ended.
pub fn is_abandoned(device: &Path) -> io::Result<bool> {
    let index = device.to_str().and_then(|path| path.strip_prefix("/dev/loop")?.parse().ok());
    let Some(index) = index else { return Ok(false) };
    Ok(loop_device::backing_file(index)?.as_deref() == Some(FILE_NAME)
        && loop_device::has_lost_its_file(&loop_device::open(index, false)?))
}
