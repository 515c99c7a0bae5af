//! Leaving a container's control groups. A runtime kills every process in them when the container ends, and a block device on FUSE
//! dies with its holder.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};

/// Where the host's hierarchies are mounted.
const ROOT: &str = "/sys/fs/cgroup";

/// True for the name of a group directly below the root, with or without a slash in front.
pub fn is_name(name: &str) -> bool {
    let name = name.strip_prefix('/').unwrap_or(name);
    !name.is_empty() && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte))
}

/// Moves this process into the group of this name in every hierarchy. Missing groups are created.
pub fn join(name: &str) -> anyhow::Result<()> {
    let remedy =
        format!("cannot join the control group {name}: mount the host's {ROOT} writable, or unset holder_cgroup");
    let all = hierarchies(Path::new(ROOT)).context(remedy.clone())?;
    ensure!(!all.is_empty(), remedy);
    all.iter().try_for_each(|top| join_below(top, name.trim_start_matches('/'))).context(remedy)
}

/// Version 2 has one hierarchy at the root. Version 1 has one in each folder.
fn hierarchies(root: &Path) -> std::io::Result<Vec<PathBuf>> {
    let is_hierarchy = |folder: &Path| folder.join("cgroup.procs").exists();
    if is_hierarchy(root) {
        return Ok(vec![root.to_owned()]);
    }
    let folders: Vec<PathBuf> = fs::read_dir(root)?.map(|entry| Ok(entry?.path())).collect::<std::io::Result<_>>()?;
    Ok(folders.into_iter().filter(|folder| is_hierarchy(folder)).collect())
}

fn join_below(top: &Path, name: &str) -> std::io::Result<()> {
    let group = top.join(name);
    fs::create_dir_all(&group)?;
    // A new cpuset of version 1 has neither processors nor memory, and takes no process.
    for file in ["cpuset.cpus", "cpuset.mems"].into_iter().filter(|file| top.join(file).exists()) {
        if fs::read_to_string(group.join(file)).is_ok_and(|own| own.trim().is_empty()) {
            fs::write(group.join(file), fs::read(top.join(file))?)?;
        }
    }
    // 0 is the writer.
    fs::write(group.join("cgroup.procs"), "0")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_cannot_lead_out_of_its_hierarchy() {
        assert!(is_name("ashlar-holders") && is_name("/ashlar-holders"));
        assert!(!["", "/", "..", "a/b", "//a", "cgroup.procs"].into_iter().any(is_name));
    }

    #[test]
    fn the_hierarchies_of_both_versions_are_found() {
        let root = tempfile::tempdir().unwrap();
        for folder in ["memory", "other"] {
            fs::create_dir(root.path().join(folder)).unwrap();
        }
        fs::write(root.path().join("memory/cgroup.procs"), "").unwrap();
        assert_eq!(hierarchies(root.path()).unwrap(), [root.path().join("memory")]);
        fs::write(root.path().join("cgroup.procs"), "").unwrap();
        assert_eq!(hierarchies(root.path()).unwrap(), [root.path()]);
    }
}
