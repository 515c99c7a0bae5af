//! The speed at which copies are made in a pool, and the time that the rest will take.
//!
//! Counted from what servers report of the groups that are catching up, over the last half minute or so: single reports come
//! several times a second and say next to nothing, and a group that is done is simply not reported any more.

use std::collections::BTreeMap;

use mdm_api::coding::CodingReport;
use mdm_api::control::ResyncReport;
use mdm_api::epoch::Nanos;
use mdm_api::ids::{DeviceId, PgId, StoragePoolId};
use mdm_api::placement::CHUNK_BYTES;

/// What happened this long ago counts half of what happens now.
const HALF_LIFE_MS: u64 = 15_000;
/// Nothing is foretold from less than this.
const WATCHED_MS_MIN: u64 = 3000;
/// After such a pause a new count begins.
const PAUSE_MS: u64 = 20_000;
/// Copying is in progress if bytes were copied within this time.
const PROGRESS_MS: u64 = 8000;
/// Chunks are counted in this fraction.
const ONE: u64 = 1 << 20;
/// The smallest layer takes one allocation unit.
const LAYER_BYTES_MIN: u64 = 64 << 10;
/// More layers of a group are not copied between two heartbeats.
const LAST_LAYERS_MAX: u64 = 4096;

/// The space of an average layer among those that are being copied. `whole`: the reports of groups that are copied in
/// full. They tell it best, because scattered blocks take more space than is sent for them.
pub(crate) fn layer_bytes<'a>(
    all: impl Iterator<Item = &'a ResyncReport>,
    whole: impl Iterator<Item = &'a ResyncReport>,
    group_bytes: u64,
) -> u64 {
    let sent = mean_bytes(all.map(|report| (report.bytes_done, report.chunks_done)));
    let stored = mean_bytes(whole.map(|report| (group_bytes, report.chunks_total)));
    sent.max(stored).unwrap_or(CHUNK_BYTES).clamp(LAYER_BYTES_MIN, CHUNK_BYTES)
}

fn mean_bytes(bytes_and_layers: impl Iterator<Item = (u64, u64)>) -> Option<u64> {
    let add = |sum: (u64, u64), (bytes, layers)| (sum.0.saturating_add(bytes), sum.1.saturating_add(layers));
    let (bytes, layers) = bytes_and_layers.fold((0, 0), add);
    bytes.checked_div(layers)
}

/// Chunks that were copied, over the time that it took; both fade.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Pace {
    copied: u64,
    ms: u64,
    at: Nanos,
    /// When a server last reported more bytes.
    progress_at: Option<Nanos>,
}

impl Pace {
    fn new(now: Nanos) -> Self {
        Self { copied: 0, ms: 0, at: now, progress_at: None }
    }

    fn count(&mut self, now: Nanos, chunks: u64) {
        let passed = now.ms_since(self.at);
        if passed >= PAUSE_MS {
            *self = Self::new(now);
        } else if passed > 0 {
            let fade = |sum: u64| sum.saturating_mul(HALF_LIFE_MS) / (HALF_LIFE_MS + passed);
            *self = Self { copied: fade(self.copied), ms: fade(self.ms) + passed, at: now, ..*self };
        }
        self.copied = self.copied.saturating_add(chunks.saturating_mul(ONE));
    }

    pub(crate) fn has_progress(&self, now: Nanos) -> bool {
        self.progress_at.is_some_and(|at| now.ms_since(at) < PROGRESS_MS)
    }

    /// Seconds for so many chunks; `None` while there is nothing to go by.
    pub(crate) fn seconds_for(&self, chunks: u64, now: Nanos) -> Option<u64> {
        if self.ms < WATCHED_MS_MIN || self.copied < ONE || now.ms_since(self.at) >= PAUSE_MS {
            return None;
        }
        let ms = u128::from(chunks) * u128::from(ONE) * u128::from(self.ms) / u128::from(self.copied);
        u64::try_from(ms.div_ceil(1000)).ok()
    }
}

/// The pace of each pool.
#[derive(Clone, Debug, Default)]
pub(crate) struct Paces(BTreeMap<StoragePoolId, Pace>);

impl Paces {
    /// One server's reports, and the ones that it gave before.
    pub(crate) fn count(&mut self, now: Nanos, before: &[ResyncReport], next: &[ResyncReport]) {
        let mut gone: BTreeMap<PgId, &ResyncReport> = before.iter().map(|report| (report.pg, report)).collect();
        // Each pool's copied layers, and whether bytes were copied in it.
        let mut copied: BTreeMap<StoragePoolId, (u64, bool)> = BTreeMap::new();
        for report in next {
            let (chunks, bytes) = gone.remove(&report.pg).map_or((0, 0), |had| (had.chunks_done, had.bytes_done));
            let (sum, has_progress) = copied.entry(report.pg.pool).or_default();
            *sum += report.chunks_done.saturating_sub(chunks);
            *has_progress |= report.bytes_done > bytes;
        }
        // A group that has gone from the reports has, as a rule, got the rest.
        for report in gone.values() {
            let rest = report.chunks_total.saturating_sub(report.chunks_done);
            let was_interrupted = rest > LAST_LAYERS_MAX;
            copied.entry(report.pg.pool).or_default().0 += if was_interrupted { 0 } else { rest };
        }
        for (pool, (chunks, has_progress)) in copied {
            let pace = self.0.entry(pool).or_insert_with(|| Pace::new(now));
            pace.count(now, chunks);
            pace.progress_at = has_progress.then_some(now).or(pace.progress_at);
        }
    }

    /// The same for shards. They show progress, but tell nothing of the pace of copies.
    pub(crate) fn count_shards(
        &mut self,
        now: Nanos,
        before: &[(DeviceId, CodingReport)],
        next: &[(DeviceId, CodingReport)],
    ) {
        for (device, report) in next {
            let had = before.iter().find(|(own, _)| own == device).map(|(_, had)| had.rebuilt);
            // A first report may tell of work that ended long ago.
            if let Some((pool, _)) = report.rebuilt.filter(|rebuilt| had.is_some_and(|had| had < Some(*rebuilt))) {
                self.0.entry(pool).or_insert_with(|| Pace::new(now)).progress_at = Some(now);
            }
        }
    }

    pub(crate) fn of(&self, pool: StoragePoolId) -> Option<&Pace> {
        self.0.get(&pool)
    }

    pub(crate) fn retain(&mut self, stays: impl Fn(StoragePoolId) -> bool) {
        self.0.retain(|pool, _| stays(*pool));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const POOL: StoragePoolId = StoragePoolId(1);

    fn report(index: u32, chunks_done: u64) -> ResyncReport {
        ResyncReport { pg: PgId { pool: POOL, index }, chunks_total: 10, chunks_done, bytes_done: 0 }
    }

    #[test]
    fn groups_that_come_and_go_give_a_steady_estimate() {
        let (mut paces, mut now, mut before) = (Paces::default(), Nanos(0).plus_ms(1000), Vec::new());
        let mut estimates = Vec::new();
        // Ten chunks a second, in groups of ten that are done after a second each, two at a time.
        for step in 0..600_u32 {
            now = now.plus_ms(100);
            let next: Vec<_> = [0, 1].map(|lane| report(2 * (step / 20) + lane, u64::from(step % 20) / 2)).into();
            paces.count(now, &before, &next);
            before = next;
            estimates.extend(paces.of(POOL).and_then(|pace| pace.seconds_for(1000, now)));
        }
        assert!(estimates.len() > 500, "nothing is foretold from a moment");
        assert!(estimates.iter().all(|seconds| (70..140).contains(seconds)), "{estimates:?}");
        assert_eq!(paces.of(POOL).and_then(|pace| pace.seconds_for(1000, now.plus_ms(PAUSE_MS))), None);
    }

    #[test]
    fn a_large_group_whose_copying_is_interrupted_does_not_count_as_copied() {
        let mut paces = Paces::default();
        let begun = [ResyncReport { chunks_total: 120_000, ..report(0, 100) }];
        let now = Nanos(0).plus_ms(5000);
        paces.count(Nanos(0), &[], &begun);
        paces.count(now, &begun, &[]);
        assert!(paces.of(POOL).unwrap().seconds_for(120_000, now).unwrap() > 3600);
    }

    #[test]
    fn a_layer_counts_as_the_space_that_it_takes_and_at_least_as_64_kib() {
        let small = [ResyncReport { bytes_done: 5 * 8192, ..report(0, 5) }];
        assert_eq!(layer_bytes(small.iter(), [].iter(), 5 << 20), 64 << 10);
        assert_eq!(layer_bytes(small.iter(), small.iter(), 5 << 20), 512 << 10);
        assert_eq!(layer_bytes([report(0, 0)].iter(), [].iter(), 5 << 20), CHUNK_BYTES);
    }
}
