//! Target paths: the bind mounts through which containers get a volume. The kernel's mount table is their only record.
//!
//! Always true: a target appears in one step with its final flags, and removing one never deletes a file of a volume.

use std::fs;
use std::io::{self, ErrorKind};
use std::os::unix::fs::{DirBuilderExt, FileTypeExt, MetadataExt};
use std::path::{Path, PathBuf};

use plugin_volumes::core::facts::{Device, DeviceNumber};
use plugin_volumes::core::mounts;
use plugin_volumes::tools::{device_number, own_mounts};
use rustix::fs::{StatVfsMountFlags, major, minor, statvfs};
use rustix::io::Errno;
use rustix::mount::{MountFlags, UnmountFlags, mount_bind, mount_remount};
use tonic::Status;

fn failed(what: &str, path: &Path, error: impl Into<io::Error>) -> Status {
    Status::internal(format!("cannot {what} {}: {}", path.display(), error.into()))
}

/// The device whose file system, or whose device file, is mounted at a path.
pub fn mounted(path: &Path) -> Result<Option<DeviceNumber>, Status> {
    // The table has real paths. The target itself is not resolved: its file system may be dead.
    let (Some(parent), Some(name)) = (path.parent(), path.file_name()) else { return Ok(None) };
    let real = match parent.canonicalize() {
        Ok(parent) => parent.join(name).display().to_string(),
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(failed("access", parent, error)),
    };
    let table = own_mounts()?;
    Ok(mounts::at(&table, &real).map(|number| match number {
        // `/dev` is a file system without a device.
        (0, _) if !mounts::is_share_at(&table, &real) => device_number(&real).unwrap_or(number),
        _ => number,
    }))
}

/// A target at which the file system of a device is published. `point` is the driver's own mount of it.
pub fn of_file_system(device: &Device, point: &Path) -> Result<Option<String>, Status> {
    Ok(mounts::other_point(&[own_mounts()?], device.number, mounts::ending(&point.display().to_string())))
}

/// A target at which a device is published as a raw volume.
pub fn of_device(device: &Device) -> Result<Option<String>, Status> {
    let home = fs::metadata(&device.path).map_err(|error| failed("access", Path::new(&device.path), error))?.dev();
    let table = own_mounts()?;
    let mut points =
        mounts::parse(&table).filter(|mount| mount.device == (major(home), minor(home))).map(|mount| mount.point);
    Ok(points.find(|point| device_number(point).is_ok_and(|number| number == device.number)))
}

/// Unmounts a target. One whose device is dead goes even if it is busy, or its pod could never end.
pub fn unmount(path: &Path, is_dead: bool) -> Result<(), Status> {
    let how = if is_dead { UnmountFlags::DETACH } else { UnmountFlags::empty() };
    loop {
        match rustix::mount::unmount(path, how | UnmountFlags::NOFOLLOW) {
            Ok(()) => {}
            Err(Errno::INVAL | Errno::NOENT) => return Ok(()),
            Err(Errno::BUSY) => {
                let path = path.display();
                return Err(Status::failed_precondition(format!(
                    "{path} is busy: stop the processes that use it (`fuser -vm {path}` lists them)"
                )));
            }
            Err(error) => return Err(failed("unmount", path, error)),
        }
    }
}

/// Writes out what the file system at the driver's own mount point has cached, if one is mounted there.
pub fn flush(point: &Path) -> Result<(), Status> {
    if mounted(point)?.is_none() {
        return Ok(());
    }
    let flushed = fs::File::open(point).and_then(|top| Ok(rustix::fs::syncfs(top)?));
    flushed.map_err(|error| failed("flush", point, error))
}

/// How the file system at the driver's own mount point has failed, if one is mounted there and has.
pub fn failure(point: &Path) -> Result<Option<&'static str>, Status> {
    if mounted(point)?.is_none() {
        return Ok(None);
    }
    let table = own_mounts()?;
    if mounts::is_share_at(&table, &point.to_string_lossy()) {
        return Ok(None);
    }
    // After a shutdown, ext4 still answers `stat`, but no request for an attribute.
    if rustix::fs::getxattr(point, "user.ashlar", &mut [0; 0]) == Err(Errno::IO) {
        return Ok(Some("the volume's file system has shut down"));
    }
    let has_stopped = mounts::has_stopped_writing(&table, &point.display().to_string());
    Ok(has_stopped.then_some("the volume's file system has become read-only after an error"))
}

/// Removes a target that is not mounted: an empty directory, or an empty file.
pub fn remove(path: &Path) -> Result<(), Status> {
    let removed = fs::symlink_metadata(path).and_then(|file| match (file.is_dir(), file.len()) {
        (true, _) => fs::remove_dir(path),
        (false, 0) => fs::remove_file(path),
        (false, _) => Err(io::Error::other("it is a file with content")),
    });
    match removed {
        Err(error) if error.kind() != ErrorKind::NotFound => Err(failed("remove", path, error)),
        _ => Ok(()),
    }
}

/// A bind mount to make.
pub struct Bind {
    /// A directory of the volume, or its device file.
    pub source: PathBuf,
    pub target: PathBuf,
    /// A path of ours, where a read-only mount is prepared.
    pub scratch: PathBuf,
    pub is_block: bool,
    pub is_read_only: bool,
}

impl Bind {
    /// True if the mount at the target is as read-only as this one would be.
    pub fn is_done(&self) -> Result<bool, Status> {
        let is_read_only = |path: &Path| flags(path).map(|flags| flags.contains(MountFlags::RDONLY));
        Ok(is_read_only(&self.target)? == (self.is_read_only || is_read_only(&self.source)?))
    }

    /// Creates the target and mounts it. After a failure there is no target.
    pub fn carry_out(&self) -> Result<(), Status> {
        // The directory of the data is content of the volume, which could have made it a link to the host's files.
        let kind = if self.is_block { fs::metadata(&self.source) } else { fs::symlink_metadata(&self.source) };
        if !kind.is_ok_and(|file| if self.is_block { file.file_type().is_block_device() } else { file.is_dir() }) {
            let source = self.source.display();
            return Err(Status::failed_precondition(format!(
                "{source} is missing or damaged: check the volume's file system"
            )));
        }
        self.create(&self.target)?;
        let bound = if self.is_read_only { self.bind_read_only() } else { bind(&self.source, &self.target) };
        if bound.is_err() {
            unmount(&self.target, true).and_then(|()| remove(&self.target))?;
        }
        tracing::debug!(target = %self.target.display(), "step finished");
        bound
    }

    /// A mount that is made read-only afterwards would stay writable in the host's mount namespace, and everywhere if the driver were
    /// killed in between. A bind mount of a read-only mount is read-only from the start.
    fn bind_read_only(&self) -> Result<(), Status> {
        let scratch = &self.scratch;
        self.create(scratch)?;
        let bound = bind(&self.source, scratch).and_then(|()| {
            let flags = flags(scratch)? | MountFlags::BIND | MountFlags::RDONLY;
            mount_remount(scratch, flags, "").map_err(|error| failed("write-protect", scratch, error))?;
            bind(scratch, &self.target)
        });
        unmount(scratch, true).and_then(|()| remove(scratch)).and(bound)
    }

    fn create(&self, path: &Path) -> Result<(), Status> {
        let directory = if self.is_block { path.parent().unwrap_or(path) } else { path };
        let mut created = fs::DirBuilder::new().recursive(true).mode(0o750).create(directory);
        if self.is_block {
            created = created.and_then(|()| fs::File::options().create(true).append(true).open(path).map(drop));
        }
        created.map_err(|error| failed("create", path, error))
    }
}

fn bind(source: &Path, target: &Path) -> Result<(), Status> {
    mount_bind(source, target).map_err(|error| failed("mount the volume at", target, error))
}

/// The flags of a mount that a remount would otherwise clear.
fn flags(path: &Path) -> Result<MountFlags, Status> {
    let has = statvfs(path).map_err(|error| failed("access", path, error))?.f_flag;
    let kept = [
        (StatVfsMountFlags::RDONLY, MountFlags::RDONLY),
        (StatVfsMountFlags::NOSUID, MountFlags::NOSUID),
        (StatVfsMountFlags::NODEV, MountFlags::NODEV),
        (StatVfsMountFlags::NOEXEC, MountFlags::NOEXEC),
    ];
    Ok(kept.into_iter().filter(|(flag, _)| has.contains(*flag)).map(|(_, flag)| flag).collect())
}
