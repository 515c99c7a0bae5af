//! The disks that tests and benchmarks give to stores. `rig-sds` and `rig-mdm` drive the nodes above them.

pub mod disk;
pub mod hollow;
pub mod rng;

use std::collections::VecDeque;

use sds_store::error::{FormatError, OpenError};
use sds_store::format::{FormatParameters, Formatter};
use sds_store::io::{DiskDone, DiskRequest};
use sds_store::open::{OpenParameters, Opened, Opener};

/// Nanoseconds of virtual time.
pub type Time = u64;
/// A millisecond.
pub const MS: Time = 1_000_000;
/// Bytes of a page.
pub const PAGE: u64 = 4096;

/// A disk that can answer without delay.
pub trait Medium {
    /// Carries out one operation.
    fn at_once(&mut self, request: DiskRequest) -> DiskDone;

    /// Writes an empty store.
    fn format(&mut self, parameters: FormatParameters) -> Result<(), FormatError> {
        let (mut formatter, mut first) = (Formatter::new(parameters)?, Vec::new());
        formatter.start(&mut first);
        run(self, first, |done, out| formatter.step(done, out)).map(drop)
    }

    /// Opens the store on it.
    fn open(&mut self, parameters: OpenParameters) -> Result<Opened, OpenError> {
        let (mut opener, mut first) = (Opener::new(parameters), Vec::new());
        opener.start(&mut first)?;
        run(self, first, |done, out| opener.step(done, out))
    }
}

/// Carries out operations in order, until `step` has a result.
fn run<T>(
    medium: &mut (impl Medium + ?Sized),
    first: Vec<DiskRequest>,
    mut step: impl FnMut(DiskDone, &mut Vec<DiskRequest>) -> Option<T>,
) -> T {
    let (mut queue, mut more) = (VecDeque::from(first), Vec::new());
    loop {
        let request = queue.pop_front().expect("work without a result has an operation under way");
        if let Some(result) = step(medium.at_once(request), &mut more) {
            return result;
        }
        queue.extend(more.drain(..));
    }
}
