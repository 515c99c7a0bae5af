//! Measures how much more resident memory the servers take from some moment on.
//!
//! Memory that was freed earlier would hide that growth. So the gauge first takes all of it, and holds it.

use sds_api::buf::trim_pool;
use usage::{mapped_bytes, resident_bytes};

/// The sizes of the pieces that fill the allocator's holes.
const PIECE_BYTES: [usize; 3] = [32 << 10, 1000, 120];
/// No holes are left when the process has grown by so much.
const GROWTH_BYTES: u64 = 2 << 20;
/// More calls than the pool of buffers needs to release all idle ones.
const POOL_TRIMS: usize = 64;

pub struct Gauge {
    _ballast: Vec<Vec<Vec<u8>>>,
    base: u64,
    /// The highest growth so far, of all servers together.
    pub peak_bytes: u64,
}

impl Gauge {
    /// `disk_bytes`: the memory of the disks, which does not count.
    pub fn start(disk_bytes: u64) -> Self {
        (0..POOL_TRIMS).for_each(|_| trim_pool());
        let mut ballast = Vec::new();
        for bytes in PIECE_BYTES {
            let goal = mapped_bytes() + GROWTH_BYTES;
            while (1..goal).contains(&mapped_bytes()) {
                ballast.extend((0..16).map(|_| vec![vec![1_u8; bytes]; 32]));
            }
        }
        Self { _ballast: ballast, base: resident_bytes().saturating_sub(disk_bytes), peak_bytes: 0 }
    }

    pub fn sample(&mut self, disk_bytes: u64) {
        self.peak_bytes = self.peak_bytes.max(resident_bytes().saturating_sub(self.base + disk_bytes));
    }
}
