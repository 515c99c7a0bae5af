//! The ceiling: one disk, with nothing in between.

use std::path::Path;

use super::disks::Disks;
use super::interrupt;
use super::job::Reach;
use super::target::{Sender, Target, Workers};

/// A disk of that size, written through.
pub fn start(folder: &Path, disks: &mut Disks, size: u64) -> anyhow::Result<Target> {
    let path = disks.create("raw", size)?;
    let with = |engine| Target {
        name: "raw".to_owned(),
        about: format!("one disk, O_DIRECT, {engine}"),
        sender: Sender::Fio(Reach::File { path: path.clone(), engine }),
        workers: Workers::Nobody,
    };
    // Some kernels have no io_uring for everybody.
    let with_ring = with("io_uring").written_through(size, folder);
    if let Err(error) = &with_ring {
        interrupt::check()?;
        eprintln!("bench: the file is reached without io_uring: {error:#}");
        return with("libaio").written_through(size, folder);
    }
    with_ring
}
