//! The two passes of an import. The first writes what differs between the source and the volume, and the second finds no difference.
//!
//! So an import continues from any content of the volume, and needs no record of its progress.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use ::backup::progress::Progress;
use ::backup::{BLOCK_BYTES, BLOCKS_PER_LIST};
use anyhow::{Context, ensure};
use mdm_api::space::UNIT_BYTES;
use mdm_api::zeros::{Difference, differences};
use sdc_volume::copy::CopyLoop;
use tokio::task::spawn_blocking;

use super::source::Source;
use crate::served_volume::{ServedVolume, is_out_of_space};

/// Blocks that are under way at once.
const AT_ONCE: usize = 8;
/// What is written or left out as a whole: the unit in which disks give space to a volume.
const UNIT: usize = UNIT_BYTES as usize;

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Pass {
    Write,
    Compare,
}

pub struct Copy {
    pub source: Arc<Source>,
    /// At least as large as the source.
    pub volume: ServedVolume,
    /// The name of its pool.
    pub pool: String,
    /// So much may still be written.
    pub space_bytes: AtomicU64,
    pub progress: Arc<Progress>,
}

impl Copy {
    /// Goes through all blocks in which the source or the volume may have data.
    pub async fn run(self: &Arc<Self>, pass: Pass) -> anyhow::Result<()> {
        let (size_bytes, done_bytes) = (self.volume.size_bytes(), &self.progress.done_bytes);
        self.progress.all_bytes.store(size_bytes, Ordering::Relaxed);
        done_bytes.store(0, Ordering::Relaxed);
        self.blocking(|copy| copy.source.drop_cache()).await?;
        let blocks = (size_bytes / BLOCK_BYTES) as usize;
        for first in (0..blocks).step_by(BLOCKS_PER_LIST) {
            let count = BLOCKS_PER_LIST.min(blocks - first);
            let look = move |copy: &Self| Ok((copy.source.holds(first, count)?, copy.volume.holds(first, count)?));
            let (in_source, in_volume) = self.blocking(look).await?;
            let pieces = (0..count).filter(|at| in_source[*at] || in_volume[*at]).map(|at| {
                let (offset, held) = ((first + at) as u64 * BLOCK_BYTES, [in_source[at], in_volume[at]]);
                (offset, self.blocking(move |copy| copy.block(pass, offset, held)))
            });
            CopyLoop::new(pieces, AT_ONCE).finish(done_bytes).await?;
            done_bytes.store((first + count) as u64 * BLOCK_BYTES, Ordering::Relaxed);
        }
        Ok(())
    }

    fn blocking<T: Send + 'static, F: FnOnce(&Self) -> anyhow::Result<T> + Send + 'static>(
        self: &Arc<Self>,
        work: F,
    ) -> impl Future<Output = anyhow::Result<T>> + use<T, F> {
        let copy = Arc::clone(self);
        async move { spawn_blocking(move || work(&copy)).await? }
    }

    fn block(&self, pass: Pass, offset: u64, [in_source, in_volume]: [bool; 2]) -> anyhow::Result<()> {
        let (mut wanted, mut found) = (vec![0; BLOCK_BYTES as usize], vec![0; BLOCK_BYTES as usize]);
        if in_source {
            self.source.read(offset, &mut wanted)?;
        }
        if in_volume {
            self.volume.read(offset, &mut found).context("cannot read the volume")?;
        }
        for Difference { range, is_zeros } in differences(&wanted, &found, UNIT) {
            let at = offset + range.start as u64;
            ensure!(pass == Pass::Write, self.source.changed(&format!("it differs from the volume after byte {at}")));
            let written =
                if is_zeros { self.volume.zero(at, range.len() as u32) } else { self.write(at, &wanted[range]) };
            match written {
                Err(error) if is_out_of_space(&error) => anyhow::bail!(
                    "storage pool {} is full, and writes to its other volumes hang: add devices or remove volumes",
                    self.pool
                ),
                written => written?,
            }
        }
        Ok(())
    }

    fn write(&self, offset: u64, bytes: &[u8]) -> anyhow::Result<()> {
        let take = |space: u64| space.checked_sub(bytes.len() as u64);
        ensure!(
            self.space_bytes.try_update(Ordering::Relaxed, Ordering::Relaxed, take).is_ok(),
            "storage pool {} has too little space, so the import has stopped before the pool is full: add devices or remove \
             volumes",
            self.pool
        );
        self.volume.write(offset, bytes).context("cannot write to the volume")?;
        Progress::add(&self.progress.moved_bytes, bytes.len());
        Ok(())
    }
}
