//! Tells whether a cgroup has taken CPU time away from this process.

use std::fs;
use std::path::Path;

/// The periods in which the process's cgroup, or one above it, has used up its quota. The process may have been moved since the last call.
pub(super) fn times_throttled() -> u64 {
    // Without this file, the kernel has no cgroups.
    times_in(Path::new("/sys/fs/cgroup"), &fs::read_to_string("/proc/self/cgroup").unwrap_or_default())
}

/// A group without the file `cpu.stat` has no quota.
fn times_in(root: &Path, groups: &str) -> u64 {
    let memberships = groups.lines().filter_map(|line| line.split_once(':')?.1.split_once(':'));
    let has_quota = |controllers: &str| controllers.is_empty() || controllers.split(',').any(|name| name == "cpu");
    let files = memberships.filter(|(controllers, _)| has_quota(controllers)).flat_map(|(controllers, path)| {
        let groups = Path::new(path.trim_start_matches('/')).ancestors();
        groups.map(move |group| root.join(controllers).join(group).join("cpu.stat"))
    });
    let count = |text: String| text.lines().find_map(|line| line.strip_prefix("nr_throttled ")?.parse::<u64>().ok());
    files.filter_map(|path| count(fs::read_to_string(path).ok()?)).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn throttling_counts_at_every_level_and_in_both_versions_of_cgroups() {
        let root = tempfile::tempdir().unwrap();
        let files = [
            ("pod/cpu.stat", "usage_usec 9\nnr_periods 50\nnr_throttled 4\n"),
            ("pod/container/cpu.stat", "nr_throttled 1\nthrottled_usec 77\n"),
            ("other/cpu.stat", "usage_usec 9\n"),
            ("cpu,cpuacct/cpu.stat", "nr_throttled 7\n"),
        ];
        for (name, text) in files {
            let path = root.path().join(name);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
        }
        let times = |groups| times_in(root.path(), groups);
        assert_eq!(times("0::/pod/container\n"), 5);
        assert_eq!(times("0::/other\n"), 0);
        assert_eq!(times("5:cpuset:/pod\n4:cpu,cpuacct:/docker/hidden\n"), 7);
    }
}
