//! The mount table: what is in it, and the removal of our mounts from it.

use std::io;
use std::path::Path;

use anyhow::Context;
use rustix::mount::{UnmountFlags, unmount};
use sdc_api::mounts::{Mount, parse};
use sdc_nbd::scratch::is_abandoned;

use crate::progress::remark;

pub const PATH: &str = "/proc/self/mountinfo";

pub fn read() -> anyhow::Result<Vec<Mount>> {
    let bytes = std::fs::read(PATH).context("cannot read the mount table")?;
    Ok(parse(&String::from_utf8_lossy(&bytes)).collect())
}

/// Unmounts what `is_meant` picks, also if it is busy, and returns the directories. A mount below another one cannot be reached.
pub fn detach(is_meant: impl Fn(&Mount) -> io::Result<bool>) -> anyhow::Result<Vec<String>> {
    let (mut mounts, mut detached) = (read()?, Vec::new());
    let mut at = mounts.len();
    while at > 0 {
        at -= 1;
        let mount = mounts[at].clone();
        if is_meant(&mount).with_context(|| format!("cannot check {}", mount.source))? && !is_covered(&mounts, at) {
            let unmounted = unmount(&mount.point, UnmountFlags::DETACH | UnmountFlags::NOFOLLOW);
            // Other mounts may have gone with it, and another process may have been faster.
            mounts = read()?;
            if mounts.contains(&mount) {
                unmounted.with_context(|| format!("cannot unmount {}", mount.point))?;
            }
            detached.push(mount.point);
            at = mounts.len();
        }
    }
    Ok(detached)
}

/// True if the path of a mount leads into a later one.
fn is_covered(mounts: &[Mount], at: usize) -> bool {
    let is_over = |later: &Mount| later.point != "/" && Path::new(&mounts[at].point).starts_with(&later.point);
    mounts[at + 1..].iter().any(is_over)
}

/// Unmounts what commands have left whose processes were all killed.
pub fn detach_abandoned() -> anyhow::Result<()> {
    for point in detach(|mount| is_abandoned(Path::new(&mount.source)))? {
        remark(&format!("unmounted {point}, which a killed command had left"));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_mount_is_covered_by_a_later_one_at_or_above_its_directory() {
        let mount = |point: &str| Mount { device: (7, 0), point: point.to_owned(), source: String::new() };
        let mounts = ["/a/b", "/c", "/d", "/a", "/c", "/d/e", "/dd", "/"].map(mount);
        assert_eq!([0, 1, 2, 3, 4].map(|at| is_covered(&mounts, at)), [true, true, false, false, false]);
    }
}
