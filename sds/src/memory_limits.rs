//! Finds out how much memory this process may use.

use std::fs;
use std::path::Path;

use sds_node::MemoryLimits;

/// `budget_mib`: the setting, in which 0 means the default.
pub(crate) fn read(budget_mib: Option<u64>) -> MemoryLimits {
    let host = rustix::system::sysinfo();
    // Without this file, the kernel has no cgroups.
    let groups = fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
    let mut limits = MemoryLimits::default();
    limits.host_bytes = host.totalram * u64::from(host.mem_unit);
    limits.cgroup_bytes = cgroup_limit(Path::new("/sys/fs/cgroup"), &groups);
    limits.budget_bytes = budget_mib.filter(|mib| *mib > 0).map(|mib| mib.saturating_mul(1 << 20));
    limits
}

/// The lowest limit of the process's cgroup and of those above it. A missing file, or `max`, is no limit.
fn cgroup_limit(root: &Path, groups: &str) -> Option<u64> {
    let of_line = |line: &str| {
        let (controllers, path) = line.split_once(':')?.1.split_once(':')?;
        let files: &[&str] = match controllers {
            "" => &["memory.max", "memory.high"],
            _ if controllers.split(',').any(|name| name == "memory") => &["memory.limit_in_bytes"],
            _ => return None,
        };
        let folders =
            Path::new(path.trim_start_matches('/')).ancestors().map(|group| root.join(controllers).join(group));
        let paths = folders.flat_map(|folder| files.iter().map(move |file| folder.join(file)));
        paths.filter_map(|path| fs::read_to_string(path).ok()?.trim().parse::<u64>().ok()).min()
    };
    groups.lines().filter_map(of_line).min()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_lowest_limit_above_the_process_counts_in_both_versions_of_cgroups() {
        let root = tempfile::tempdir().unwrap();
        let files = [
            ("a/memory.max", "7000\n"),
            ("a/b/memory.max", "max\n"),
            ("a/c/memory.high", "5000\n"),
            ("memory/memory.limit_in_bytes", "9000\n"),
        ];
        for (name, text) in files {
            let path = root.path().join(name);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
        }
        assert_eq!(cgroup_limit(root.path(), "0::/a/b\n"), Some(7000));
        assert_eq!(cgroup_limit(root.path(), "0::/a/c\n"), Some(5000));
        assert_eq!(cgroup_limit(root.path(), "0::/other\n"), None);
        assert_eq!(cgroup_limit(root.path(), "5:cpu:/a\n4:memory:/docker/hidden\n0::/\n"), Some(9000));
    }
}
