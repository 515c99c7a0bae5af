//! The system's own tools for file systems, and the kernel's calls for mounting.
//!
//! Nothing here has a timeout: a tool that blocks on storage ends when the storage is back. The waiting request is answered at its
//! deadline regardless.

use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::os::unix::fs::{DirBuilderExt, FileTypeExt, MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::process::{Output, Stdio};

use rustix::io::Errno;
use rustix::mount::{UnmountFlags, unmount};
use tokio::process::Command;

use crate::content::{Content, PROBE_BYTES, classify};
use crate::device::{Device, DeviceNumber};
use crate::failure::Failure;
use crate::features;
use crate::labels::{FileSystem, Spec};

/// Longest piece of a tool's output that is passed on.
const MESSAGE_BYTES_MAX: usize = 600;
/// With blocks of 4 KiB, a smaller ext4 would get no journal.
const JOURNAL_BYTES_MIN: u64 = 8 << 20;
/// The size that an XFS without a maximum is prepared to reach.
const XFS_EXPECTED_BYTES: u64 = 64 << 30;
/// How many allocation groups an XFS should have at most when it has grown. Each is read at every mount.
const XFS_GROUPS_MAX: u64 = 64;
/// The least and the most that `mkfs.xfs` takes as the size of an allocation group.
const XFS_GROUP_MIB: std::ops::Range<u64> = 16..1 << 20;
/// The SELinux context of files that all containers may use.
const CONTAINER_CONTEXT: &str = "system_u:object_r:container_file_t:s0";
/// Directory of a container's data in a file system that was made here: so a container sees neither `lost+found` nor a
/// directory at all when nothing is mounted.
pub const DATA: &str = "data";

/// It may work another time.
pub fn passing(text: impl Into<String>) -> Failure {
    Failure { text: text.into(), is_final: false }
}

/// It will not work by trying again.
pub fn definite(text: impl Into<String>) -> Failure {
    Failure { text: text.into(), is_final: true }
}

/// Runs blocking work elsewhere.
pub async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, Failure> + Send + 'static,
) -> Result<T, Failure> {
    tokio::task::spawn_blocking(work).await.unwrap_or_else(|error| Err(passing(format!("a task failed: {error}"))))
}

async fn output(program: &str, arguments: &[&str]) -> Result<Output, Failure> {
    Command::new(program)
        .args(arguments)
        .stdin(Stdio::null())
        .env("LC_ALL", "C")
        // What an argument might name by mistake is not found there.
        .current_dir("/proc")
        .output()
        .await
        .map_err(|error| definite(format!("cannot run {program}: {error}; is its package installed?")))
}

/// Runs a program; gives its exit code and what it said.
async fn run(program: &str, arguments: &[&str]) -> Result<(i32, String), Failure> {
    let output = output(program, arguments).await?;
    let mut message = String::from_utf8_lossy(&output.stderr).trim().to_owned();
    if message.is_empty() {
        message = String::from_utf8_lossy(&output.stdout).trim().to_owned();
    }
    let mut end = message.len().min(MESSAGE_BYTES_MAX);
    while !message.is_char_boundary(end) {
        end -= 1;
    }
    message.truncate(end);
    let message = message.replace('\n', "; ");
    match output.status.code() {
        Some(code) => Ok((code, message)),
        None => Err(passing(format!("{program} was killed"))),
    }
}

/// Runs a program that has to succeed.
pub async fn succeed(program: &str, arguments: &[&str]) -> Result<(), Failure> {
    match run(program, arguments).await? {
        (0, _) => Ok(()),
        (code, words) => Err(definite(format!("{program} exited with code {code}: {words}"))),
    }
}

/// The number of a block device.
pub fn device_number(path: &str) -> io::Result<DeviceNumber> {
    let metadata = std::fs::metadata(path)?;
    if !metadata.file_type().is_block_device() {
        return Err(io::Error::other(format!("{path} is not a block device")));
    }
    Ok((rustix::fs::major(metadata.rdev()), rustix::fs::minor(metadata.rdev())))
}

/// The block device at a path. `size_bytes` counts if the kernel tells no size.
pub fn block_device(path: &str, size_bytes: u64) -> Result<Device, Failure> {
    let number = device_number(path).map_err(|error| passing(format!("cannot access {path}: {error}")))?;
    // As the kernel has it: after the volume has grown it takes a moment until the device does.
    let size = std::fs::read_to_string(format!("/sys/dev/block/{}:{}/size", number.0, number.1));
    let sectors = size.ok().and_then(|size| size.trim().parse::<u64>().ok());
    let size_bytes = sectors.map_or(size_bytes, |sectors| sectors * 512);
    Ok(Device { path: path.to_owned(), number, size_bytes })
}

/// What is on a device, by its two ends.
pub async fn probe(device: &Device) -> Result<Content, Failure> {
    let path = device.path.clone();
    blocking(move || {
        let failed = |error: io::Error| passing(format!("cannot read {path}: {error}"));
        let mut file = File::open(&path).map_err(failed)?;
        let size = file.seek(SeekFrom::End(0)).map_err(failed)?;
        let length = PROBE_BYTES.min(usize::try_from(size).unwrap_or(PROBE_BYTES));
        let mut end = |from: u64| -> io::Result<Vec<u8>> {
            let mut bytes = vec![0; length];
            file.seek(SeekFrom::Start(from))?;
            file.read_exact(&mut bytes)?;
            Ok(bytes)
        };
        let first = end(0).map_err(failed)?;
        let last = end(size - length as u64).map_err(failed)?;
        Ok(classify(&first, &last))
    })
    .await
}

/// The arguments of `mkfs`, but for the device. Space that was never written need not be given back.
pub fn make_arguments(filesystem: FileSystem, given: &[String]) -> Vec<String> {
    if filesystem == FileSystem::Xfs {
        return ["-q", "-f", "-K"].into_iter().map(str::to_owned).chain(given.iter().cloned()).collect();
    }
    let mut arguments = vec!["-q".to_owned(), "-F".to_owned()];
    // The last -E is the only one that `mkfs.ext4` hears.
    let mut extended = "nodiscard".to_owned();
    let mut words = given.iter();
    while let Some(word) = words.next() {
        match word.strip_prefix("-E") {
            Some(rest) => {
                let rest = if rest.is_empty() { words.next().map_or("", String::as_str) } else { rest };
                extended = format!("{extended},{rest}");
            }
            None => arguments.push(word.clone()),
        }
    }
    arguments.extend(["-E".to_owned(), extended]);
    arguments
}

/// As [`make_arguments`], with blocks of 4 KiB unless the user has chosen a size. Ashlar stores such blocks, and `mkfs` cannot see that.
fn make_arguments_for(spec: &Spec, size_bytes: u64) -> Vec<String> {
    let is_given = |text: &str| spec.make_arguments.iter().any(|word| word.starts_with(text) || word.contains("sect"));
    let sizes: &[&str] = match spec.filesystem {
        FileSystem::Ext4 if !is_given("-b") && size_bytes >= JOURNAL_BYTES_MIN => &["-b", "4096"],
        FileSystem::Xfs if !is_given("-b") && !is_given("-s") => &["-s", "size=4096"],
        FileSystem::Ext4 | FileSystem::Xfs => &[],
    };
    let mut given: Vec<String> = sizes.iter().map(|word| (*word).to_owned()).collect();
    let has_geometry = spec.make_arguments.iter().any(|word| word.starts_with("-d") || word.starts_with("-l"));
    if spec.filesystem == FileSystem::Xfs
        && !has_geometry
        && let Some(mib) = xfs_group_mib(size_bytes, spec.max_size_bytes.unwrap_or(XFS_EXPECTED_BYTES))
    {
        // The second group may be too short for the log.
        given.extend(["-d", &format!("agsize={mib}m"), "-l", "agnum=0"].map(str::to_owned));
    }
    make_arguments(spec.filesystem, &[given, spec.make_arguments.clone()].concat())
}

/// XFS keeps the size of its allocation groups when it grows. None if the four groups of `mkfs.xfs` are large enough.
fn xfs_group_mib(size_bytes: u64, max_size_bytes: u64) -> Option<u64> {
    // It needs two groups.
    let most = (size_bytes >> 20).saturating_sub(XFS_GROUP_MIB.start).min(XFS_GROUP_MIB.end - 1);
    let mib = (max_size_bytes >> 20).div_ceil(XFS_GROUPS_MAX).min(most);
    (mib > (size_bytes >> 20) / 4).then_some(mib)
}

/// The context that lets containers use a file, if this host has SELinux with a policy for containers.
pub fn container_context() -> Option<&'static str> {
    let is_accepted = |context: &str| {
        let file = File::options().write(true).open("/sys/fs/selinux/context");
        file.and_then(|mut file| file.write_all(context.as_bytes())).is_ok()
    };
    // Until a policy is loaded, the kernel accepts any text here, and no context in a mount.
    (is_accepted(CONTAINER_CONTEXT) && !is_accepted("no context")).then_some(CONTAINER_CONTEXT)
}

/// All arguments of this host's `mkfs`, but for the device.
pub async fn portable_arguments(spec: &Spec, size_bytes: u64) -> Result<Vec<String>, Failure> {
    let usage = match spec.filesystem {
        FileSystem::Xfs => String::from_utf8_lossy(&output("mkfs.xfs", &[]).await?.stderr).into_owned(),
        FileSystem::Ext4 => String::new(),
    };
    let features = features::arguments(spec.filesystem, &usage, &spec.make_arguments);
    Ok([features, make_arguments_for(spec, size_bytes)].concat())
}

/// Makes a file system with its root directory of the data. Nobody has to be asked: the caller knows that nothing is lost.
/// `staging` is an empty directory of ours; `owner` has the directory of the data where nobody was named.
pub async fn make(device: &Device, spec: &Spec, staging: &Path, owner: (u32, u32)) -> Result<(), Failure> {
    let arguments = portable_arguments(spec, device.size_bytes).await?;
    let mut arguments: Vec<&str> = arguments.iter().map(String::as_str).collect();
    arguments.push(&device.path);
    succeed(&format!("mkfs.{}", spec.filesystem.name()), &arguments).await?;
    make_directory(staging)?;
    unmount_all(staging, UnmountFlags::empty()).await?;
    let point = staging.display().to_string();
    // The directory of the data inherits its SELinux context.
    let context = container_context().map(|context| format!("-odefcontext={context}"));
    let arguments = context.as_deref().into_iter().chain(["-t", spec.filesystem.name(), &device.path, &point]);
    succeed("mount", &Vec::from_iter(arguments)).await?;
    let owner = (spec.uid.unwrap_or(owner.0), spec.gid.unwrap_or(owner.1));
    let furnished = furnish(staging, owner, spec.mode).await;
    unmount_all(staging, UnmountFlags::empty()).await?;
    furnished
}

async fn furnish(root: &Path, (uid, gid): (u32, u32), mode: u32) -> Result<(), Failure> {
    let data = root.join(DATA);
    blocking(move || {
        let failed = |error: io::Error| definite(format!("cannot create the volume's data directory: {error}"));
        std::fs::DirBuilder::new().mode(0o700).create(&data).map_err(failed)?;
        std::os::unix::fs::chown(&data, Some(uid), Some(gid)).map_err(failed)?;
        std::fs::set_permissions(&data, std::fs::Permissions::from_mode(mode)).map_err(failed)
    })
    .await
}

/// Checks a file system that is not mounted, and repairs what can be repaired without asking.
/// The volume is unmapped by the time the user reads a damage report, so `name` says which volume to map for the repair.
pub async fn check(name: &str, device: &Device, filesystem: FileSystem) -> Result<(), Failure> {
    match filesystem {
        // XFS replays its log as it is mounted, and refuses to be if it is damaged.
        FileSystem::Xfs => Ok(()),
        FileSystem::Ext4 => match run("e2fsck", &["-p", &device.path]).await? {
            // Clean; repaired; repaired, and a root file system would need a restart.
            (0..=2, _) => Ok(()),
            (_, words) if words.contains("unsupported feature") => Err(definite(format!(
                "this host's e2fsck is too old for the file system ({words}): upgrade e2fsprogs, or turn the feature off \
                 on a newer host, for example by `tune2fs -O ^orphan_file /dev/ashlar/{name}`"
            ))),
            (code, words) if code & 8 != 0 => Err(passing(format!("e2fsck exited with code {code}: {words}"))),
            (code, words) => Err(definite(format!(
                "the file system is damaged (e2fsck exited with code {code}: {words}): repair it by hand on a host that \
                 attaches mapped volumes automatically: `scli volume map {name} --sdc HOST`, \
                 `e2fsck -f /dev/ashlar/{name}`, `scli volume unmap {name}`"
            ))),
        },
    }
}

/// Mounts a file system. A read-only mount writes nothing, and so ignores the journal.
pub async fn mount(device: &Device, spec: &Spec, filesystem: Option<FileSystem>, point: &Path) -> Result<(), Failure> {
    mount_with(device, spec, filesystem, point, spec.read_only).await
}

/// Shows the data client's mount of a share at another point.
pub async fn bind_share(share: Device, point: PathBuf) -> Result<(), Failure> {
    make_directory(&point)?;
    let failed = |error| passing(format!("cannot bind the data client's mount of the share: {error}"));
    blocking(move || rustix::mount::mount_bind(&share.path, &point).map_err(failed)).await
}

/// True if the kernel mounts the file system without writing to it. `staging` is an empty directory of ours.
pub async fn is_clean(device: &Device, spec: &Spec, filesystem: FileSystem, staging: &Path) -> Result<bool, Failure> {
    // On a writable device the kernel would replay the journal, even for a read-only mount.
    if !is_read_only(device)? {
        return Ok(false);
    }
    unmount_all(staging, UnmountFlags::empty()).await?;
    match mount_with(device, spec, Some(filesystem), staging, false).await {
        Ok(()) => unmount_all(staging, UnmountFlags::empty()).await.map(|()| true),
        // Whatever else is wrong, the mount for the replay will report it.
        Err(failure) if failure.is_final => Ok(false),
        Err(failure) => Err(failure),
    }
}

/// Replays the journal of a file system and leaves it clean. `staging` is an empty directory of ours.
pub async fn replay(device: &Device, spec: &Spec, filesystem: FileSystem, staging: &Path) -> Result<(), Failure> {
    if is_read_only(device)? {
        return Err(passing(format!("{} is still read-only", device.path)));
    }
    unmount_all(staging, UnmountFlags::empty()).await?;
    // With the volume's options: XFS drops its quotas if it is mounted without them.
    let mount_options = spec.mount_options.split(',').filter(|option| *option != "ro").collect::<Vec<_>>().join(",");
    mount(device, &Spec { read_only: false, mount_options, ..spec.clone() }, Some(filesystem), staging).await?;
    unmount_all(staging, UnmountFlags::empty()).await
}

fn is_read_only(device: &Device) -> Result<bool, Failure> {
    let path = format!("/sys/dev/block/{}:{}/ro", device.number.0, device.number.1);
    let flag = std::fs::read_to_string(&path).map_err(|error| passing(format!("cannot read {path}: {error}")))?;
    Ok(flag.trim() == "1")
}

async fn mount_with(
    device: &Device,
    spec: &Spec,
    filesystem: Option<FileSystem>,
    point: &Path,
    ignores_journal: bool,
) -> Result<(), Failure> {
    make_directory(point)?;
    // A host that ends unmounts it before it takes its network down.
    let mut options = vec!["_netdev", if spec.read_only { "ro" } else { "rw" }];
    match filesystem {
        Some(FileSystem::Ext4) if ignores_journal => options.push("noload"),
        Some(FileSystem::Xfs) if ignores_journal => options.extend(["norecovery", "nouuid"]),
        // A container may still hold the dead mount of an earlier mapping.
        Some(FileSystem::Xfs) => options.push("nouuid"),
        // Without it, ext4 can confirm an `fsync` that was waiting when its journal failed, as at a fence.
        Some(FileSystem::Ext4) => options.push("dioread_lock"),
        None => {}
    }
    if !spec.mount_options.is_empty() {
        options.push(&spec.mount_options);
    }
    let (options, point) = (options.join(","), point.display().to_string());
    let mut arguments = vec!["-o", &options];
    if let Some(filesystem) = filesystem {
        arguments.extend(["-t", filesystem.name()]);
    }
    arguments.extend([device.path.as_str(), &point]);
    succeed("mount", &arguments).await
}

fn make_directory(path: &Path) -> Result<(), Failure> {
    let made = std::fs::DirBuilder::new().recursive(true).mode(0o700).create(path);
    made.map_err(|error| definite(format!("cannot create {}: {error}", path.display())))
}

/// Lets a mounted file system grow to its device.
pub async fn grow(device: &Device, filesystem: FileSystem, point: &Path) -> Result<(), Failure> {
    match filesystem {
        FileSystem::Ext4 => succeed("resize2fs", &[&device.path]).await,
        FileSystem::Xfs => succeed("xfs_growfs", &[&point.display().to_string()]).await,
    }
}

/// Writes out what the file system at a point has cached. An unmount does that only if no other mount namespace has a copy of the mount.
pub async fn flush(point: &Path) -> Result<(), Failure> {
    let point = point.to_owned();
    blocking(move || {
        let flushed = File::open(&point).and_then(|top| Ok(rustix::fs::syncfs(top)?));
        flushed.map_err(|error| passing(format!("cannot flush {}: {error}", point.display())))
    })
    .await
}

/// Unmounts whatever is mounted at a point, however often.
pub async fn unmount_all(point: &Path, how: UnmountFlags) -> Result<(), Failure> {
    let point = point.to_owned();
    blocking(move || {
        loop {
            match unmount(&point, how | UnmountFlags::NOFOLLOW) {
                Ok(()) => {}
                // Not mounted, or not there at all.
                Err(Errno::INVAL | Errno::NOENT) => return Ok(()),
                Err(Errno::BUSY) => return Err(passing(format!("{} is in use", point.display()))),
                Err(error) => return Err(passing(format!("cannot unmount {}: {error}", point.display()))),
            }
        }
    })
    .await
}

/// What this host knows by itself of a volume that it has mounted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Usage {
    /// Bytes that files take.
    pub used_bytes: u64,
    /// Bytes of the file system.
    pub size_bytes: u64,
}

/// How full a mounted file system is.
pub fn usage(point: &Path) -> io::Result<Usage> {
    let stats = rustix::fs::statvfs(point)?;
    let size_bytes = stats.f_blocks.saturating_mul(stats.f_frsize);
    let free = stats.f_bfree.saturating_mul(stats.f_frsize);
    Ok(Usage { used_bytes: size_bytes.saturating_sub(free), size_bytes })
}

/// The mount table of this process.
pub fn own_mounts() -> io::Result<String> {
    std::fs::read_to_string("/proc/self/mountinfo")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn extended_options_of_a_user_do_not_bring_discards_back() {
        let made = |given: &[&str]| {
            let given: Vec<String> = given.iter().map(|word| (*word).to_owned()).collect();
            make_arguments(FileSystem::Ext4, &given).join(" ")
        };
        assert_eq!(made(&[]), "-q -F -E nodiscard");
        assert_eq!(made(&["-E", "stride=8", "-m", "0"]), "-q -F -m 0 -E nodiscard,stride=8");
        assert_eq!(made(&["-Estride=8"]), "-q -F -E nodiscard,stride=8");
    }

    #[test]
    fn file_systems_get_blocks_of_4_kib_unless_the_user_chooses_or_the_journal_would_be_lost() {
        let made = |filesystem, given: &str, size_bytes| {
            let make_arguments = given.split_whitespace().map(str::to_owned).collect();
            make_arguments_for(&Spec { filesystem, make_arguments, ..Spec::of(&[].into()) }, size_bytes).join(" ")
        };
        assert_eq!(made(FileSystem::Ext4, "", 8 << 20), "-q -F -b 4096 -E nodiscard");
        assert_eq!(made(FileSystem::Ext4, "", 7 << 20), "-q -F -E nodiscard");
        assert_eq!(made(FileSystem::Ext4, "-b1024", 1 << 30), "-q -F -b1024 -E nodiscard");
        assert_eq!(made(FileSystem::Xfs, "", 8 << 30), "-q -f -K -s size=4096");
        for given in ["-s size=512", "-b size=1024", "-d sectsize=512"] {
            assert_eq!(made(FileSystem::Xfs, given, 8 << 30), format!("-q -f -K {given}"));
        }
    }

    #[test]
    fn an_xfs_that_grows_to_its_maximum_has_few_allocation_groups() {
        let image = tempfile::NamedTempFile::new().unwrap();
        let groups = |size_mib: u64, max_gib: u64, given: &str| {
            let labels = [("max-size", format!("{max_gib}GiB")), ("fstype", "xfs".into()), ("mkfs-opts", given.into())];
            let labels = labels.into_iter().filter(|(_, value)| !value.is_empty());
            let spec = Spec::of(&labels.map(|(key, value)| (format!("docker.{key}"), value)).collect());
            image.as_file().set_len(size_mib << 20).unwrap();
            let mut mkfs = std::process::Command::new("mkfs.xfs");
            let made = mkfs
                .args(&make_arguments_for(&spec, size_mib << 20)[1..])
                .arg("-N")
                .arg(image.path())
                .output()
                .unwrap();
            let said = String::from_utf8_lossy(&made.stdout);
            let blocks = said.split_once("agsize=").and_then(|(_, rest)| rest.split(' ').next()?.parse::<u64>().ok());
            (max_gib << 18).div_ceil(blocks.unwrap_or_else(|| panic!("{made:?}")))
        };
        assert_eq!(groups(320, 20, ""), 68);
        assert_eq!(groups(320, 20, "-d agcount=4"), 256);
        for (size_mib, max_gib) in [(300, 1), (300, 5), (301, 17), (1024, 62), (2050, 64), (8192, 500), (4 << 20, 8000)]
        {
            assert!(groups(size_mib, max_gib, "") <= XFS_GROUPS_MAX, "{size_mib} MiB to {max_gib} GiB");
        }
    }

    #[test]
    fn files_get_the_context_of_containers_only_under_selinux() {
        let options = |given: &str, context| {
            Spec { mount_options: given.to_owned(), ..Spec::of(&[].into()) }.with_default_context(context).mount_options
        };
        assert_eq!(options("noatime", Some("u:r:t:s0")), "noatime,defcontext=u:r:t:s0");
        assert_eq!(options("", None), "");
    }
}
