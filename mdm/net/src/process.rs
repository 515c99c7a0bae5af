//! What `/proc` says of processes.

use std::fs;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

pub use procfs_core::process::Stat;
use procfs_core::process::Status;
use procfs_core::{FromRead, ProcessCGroups};

/// The file `stat` of a process; `None` if there is no such process.
pub fn stat(pid: impl std::fmt::Display) -> io::Result<Option<Stat>> {
    read(format!("/proc/{pid}/stat"))
}

/// The file `status` of a process; `None` if there is no such process.
pub fn status(pid: impl std::fmt::Display) -> io::Result<Option<Status>> {
    read(format!("/proc/{pid}/status"))
}

/// True if the first thread of the process has ended. Its other threads may still keep all files and sockets open.
pub fn is_ending(stat: &Stat) -> bool {
    matches!(stat.state, 'Z' | 'X')
}

/// True if the process has ended, and only its exit code is left.
pub fn is_dead(stat: &Stat) -> bool {
    is_ending(stat) && stat.num_threads <= 1
}

fn read<T: FromRead>(path: impl AsRef<Path>) -> io::Result<Option<T>> {
    match fs::read(path) {
        Ok(bytes) => T::from_read(&bytes[..]).map(Some).map_err(io::Error::other),
        Err(error) if error.kind() == ErrorKind::NotFound || error.raw_os_error() == Some(libc::ESRCH) => Ok(None),
        Err(error) => Err(error),
    }
}

/// The directories of this process's cgroups for a controller, and those above them. There are none on a kernel without cgroups.
pub fn cgroup_directories(controller: &str) -> Vec<PathBuf> {
    let groups = read("/proc/self/cgroup").ok().flatten();
    groups.map(|groups| directories(&groups, controller)).unwrap_or_default()
}

/// Version 2 of cgroups has one hierarchy, which names no controllers.
fn directories(groups: &ProcessCGroups, controller: &str) -> Vec<PathBuf> {
    let mut all = Vec::new();
    for group in groups {
        if group.controllers.is_empty() || group.controllers.iter().any(|name| name == controller) {
            let root = Path::new("/sys/fs/cgroup").join(group.controllers.join(","));
            all.extend(Path::new(group.pathname.trim_start_matches('/')).ancestors().map(|path| root.join(path)));
        }
    }
    all
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_process_has_a_start_and_a_missing_one_is_no_error() {
        assert!(stat("self").unwrap().is_some_and(|own| own.starttime > 0 && !is_dead(&own)));
        assert!(stat(u32::MAX).unwrap().is_none());
    }

    #[test]
    fn a_process_is_not_dead_until_its_last_thread_has_ended() {
        let mut process = stat("self").unwrap().unwrap();
        (process.state, process.num_threads) = ('Z', 2);
        assert!(is_ending(&process) && !is_dead(&process));
        process.num_threads = 1;
        assert!(is_dead(&process));
    }

    #[test]
    fn every_level_counts_in_both_versions_of_cgroups() {
        let of = |text: &str| directories(&ProcessCGroups::from_read(text.as_bytes()).unwrap(), "cpu");
        let below_root = |paths: [&str; 3]| paths.map(|path| Path::new("/sys/fs/cgroup").join(path));
        assert_eq!(of("0::/pod/container\n"), below_root(["pod/container", "pod", ""]));
        assert_eq!(
            of("5:cpuset:/pod\n4:cpu,cpuacct:/a/b\n"),
            below_root(["cpu,cpuacct/a/b", "cpu,cpuacct/a", "cpu,cpuacct"])
        );
    }
}
