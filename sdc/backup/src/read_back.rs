//! Reads a new backup back before it enters the catalogue: all objects that the backup before it lacks, and some of the others (I53).
//!
//! The others take turns by their names, which are hashes. Each backup goes on where the one before has stopped.

use std::collections::HashSet;

use blake3::Hash;

use crate::BLOCK_BYTES;
use crate::catalogue::Backup;
use crate::damage::readable;
use crate::list::List;
use crate::progress::Progress;
use crate::target::Target;
use crate::used::short;
use crate::verify::unreadable;

/// Every object is read once in this time, if its volume is backed up that often.
const ROUND_S: u64 = 30 * 24 * 3600;
/// A backup reads at least about so many bytes of old objects. That is all of a small volume.
const TURN_BYTES_MIN: u64 = 64 << 20;
/// The number of all short names.
const ALL: u128 = 1 << u64::BITS;

/// The old objects that one backup reads: a range of short names, which may wrap around.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Turn {
    start: u64,
    width: u128,
}

impl Turn {
    /// `former`: the backup whose objects it shares. Without one that was read back, all objects have their turn.
    pub(crate) fn of(backup: &Backup, former: Option<&Backup>) -> Self {
        match former.and_then(|former| Some((former.read_through()?, former.taken_s))) {
            Some((start, before_s)) => Self::after(start, backup.taken_s.abs_diff(before_s), backup.data_bytes()),
            None => Self { start: 0, width: ALL },
        }
    }

    fn after(start: u64, interval_s: u64, data_bytes: Option<u64>) -> Self {
        let part = |some: u64, all: u64| (ALL * u128::from(some.min(all))).div_ceil(all.into());
        let data_bytes = data_bytes.unwrap_or(0).max(BLOCK_BYTES);
        Self { start, width: part(interval_s, ROUND_S).max(part(TURN_BYTES_MIN, data_bytes)) }
    }

    /// Where the next backup goes on.
    pub(crate) fn end(self) -> u64 {
        self.start.wrapping_add(self.width as u64)
    }

    fn has(self, name: &Hash) -> bool {
        u128::from(short(name).wrapping_sub(self.start)) < self.width
    }
}

/// False if one of the backup's lists, one of its new objects, or an old one that has its turn cannot be read.
pub(crate) async fn is_readable(
    target: &Target,
    backup: &Backup,
    former: Option<&Backup>,
    progress: &Progress,
) -> anyhow::Result<bool> {
    let turn = Turn::of(backup, former);
    let Some(lists) = readable(target, backup.lists(target).await).await? else { return Ok(false) };
    let former_lists = match former.filter(|_| turn.width < ALL) {
        Some(former) => readable(target, former.lists(target).await).await?.unwrap_or_default(),
        None => Vec::new(),
    };
    for (number, name) in lists.iter().enumerate() {
        let Some(list) = readable(target, List::read(target, name).await).await? else { return Ok(false) };
        let old: HashSet<Hash> = match former_lists.get(number) {
            Some(same) if same == name => list.objects().collect(),
            Some(other) => {
                readable(target, List::read(target, other).await).await?.unwrap_or_default().objects().collect()
            }
            None => HashSet::new(),
        };
        let due = list.objects().filter(|name| turn.has(name) || !old.contains(name));
        if !unreadable(target, due.collect(), &progress.read_back_bytes).await?.is_empty() {
            return Ok(false);
        }
    }
    Ok(true)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// How often each of 1,000 objects is read by so many backups of a terabyte at this interval.
    fn readings(backups: u64, interval_s: u64) -> Vec<u32> {
        let names = Vec::from_iter((0..1000u32).map(|number| blake3::hash(&number.to_le_bytes())));
        let (mut counts, mut start) = (vec![0; names.len()], u64::MAX / 3);
        for _ in 0..backups {
            let turn = Turn::after(start, interval_s, Some(1 << 40));
            counts.iter_mut().zip(&names).for_each(|(count, name)| *count += u32::from(turn.has(name)));
            start = turn.end();
        }
        counts
    }

    #[test]
    fn every_object_is_read_once_in_30_days_however_often_its_volume_is_backed_up() {
        for interval_s in [3600, 24 * 3600, ROUND_S, 12 * ROUND_S] {
            assert!(readings(ROUND_S.div_ceil(interval_s), interval_s).iter().all(|count| *count == 1), "{interval_s}");
        }
    }

    #[test]
    fn a_small_volume_is_read_whole_and_a_large_one_advances_although_the_clock_stands() {
        assert_eq!(Turn::after(7, 0, Some(TURN_BYTES_MIN)).width, ALL);
        assert!(readings((1 << 40) / TURN_BYTES_MIN, 0).iter().all(|count| *count == 1));
    }
}
