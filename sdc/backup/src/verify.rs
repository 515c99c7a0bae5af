//! Reads a backup, and finds all that is damaged.

use std::collections::HashSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use anyhow::{Context, bail};
use blake3::Hash;
use futures_util::{StreamExt, stream};

use crate::catalogue::Backup;
use crate::claim::reading;
use crate::damage::{note, readable};
use crate::list::List;
use crate::progress::Progress;
use crate::read_back;
use crate::restore::{Sink, copy};
use crate::save::Source;
use crate::target::Target;
use crate::{BLOCK_BYTES, BLOCKS_PER_LIST};

/// Blocks that are under way at once.
const AT_ONCE: usize = 16;

/// Checks every byte of a backup. Fails if something is damaged or missing, and notes it, so that the next backup writes it anew.
pub async fn verify(target: &Target, backup: &Backup, progress: &Progress) -> anyhow::Result<()> {
    progress.all_bytes.store(backup.size_bytes, Ordering::Relaxed);
    let damaged = reading(target, backup, progress, find(target, backup, progress)).await?;
    let Some(one) = damaged.iter().next() else { return Ok(()) };
    let place = Target::object(one);
    let count = if damaged.len() == 1 { "1 object is".to_owned() } else { format!("{} objects are", damaged.len()) };
    let found = format!("backup {}: {count} damaged or missing, such as {}/{place}", backup.id(), target.url());
    note(target, damaged).await.with_context(|| {
        format!("{found}. The next backup will not write them again, since this could not be recorded")
    })?;
    bail!("{found}. The next backup of the volume writes them again if the volume still has them")
}

async fn find(target: &Target, backup: &Backup, progress: &Progress) -> anyhow::Result<HashSet<Hash>> {
    let mut damaged = HashSet::new();
    let Some(lists) = readable(target, backup.lists(target).await).await? else {
        return Ok([Hash::from_hex(&backup.lists)?].into());
    };
    for (number, list) in lists.iter().enumerate() {
        let first = number * BLOCKS_PER_LIST;
        let count = BLOCKS_PER_LIST.min(backup.blocks() - first);
        match readable(target, List::read(target, list).await).await? {
            None => drop(damaged.insert(*list)),
            Some(list) => {
                let names = list.with_length(count).objects().collect();
                damaged.extend(unreadable(target, names, &progress.moved_bytes).await?);
            }
        }
        let end = ((first + count) as u64 * BLOCK_BYTES).min(backup.size_bytes);
        progress.done_bytes.store(end, Ordering::Relaxed);
    }
    Ok(damaged)
}

/// Reads the objects, and returns those that are damaged or missing. `read_bytes` counts the others.
pub(crate) async fn unreadable(
    target: &Target,
    names: HashSet<Hash>,
    read_bytes: &AtomicU64,
) -> anyhow::Result<Vec<Hash>> {
    let read = names.into_iter().map(|name| async move { (name, target.content(&name).await) });
    let (mut read, mut damaged) = (stream::iter(read).buffer_unordered(AT_ONCE), Vec::new());
    while let Some((name, content)) = read.next().await {
        match readable(target, content).await? {
            None => damaged.push(name),
            Some(content) => Progress::add(read_bytes, content.len()),
        }
    }
    Ok(damaged)
}

/// How a backup reads back.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    Equal,
    /// Some objects cannot be read. They are recorded.
    Damaged,
    /// It restores other data than its source has.
    Different,
}

/// Reads a new backup back, as far as it asks for that. Damage seldom comes alone, so all objects are read once some is found.
pub(crate) async fn check(
    target: &Target,
    backup: &Backup,
    former: Option<&Backup>,
    source: &Arc<dyn Source>,
    progress: &Arc<Progress>,
) -> anyhow::Result<Verdict> {
    if backup.is_verified() {
        return compare(target, backup, source, progress).await;
    }
    if read_back::is_readable(target, backup, former, progress).await? {
        return Ok(Verdict::Equal);
    }
    let damaged = find(target, backup, progress).await?;
    let verdict = if damaged.is_empty() { Verdict::Equal } else { Verdict::Damaged };
    note(target, damaged).await.map(|()| verdict)
}

/// Restores a backup, and compares it with its source instead of writing it.
async fn compare(
    target: &Target,
    backup: &Backup,
    source: &Arc<dyn Source>,
    progress: &Arc<Progress>,
) -> anyhow::Result<Verdict> {
    let comparison = Arc::new(Comparison { source: source.clone(), differs: false.into() });
    let is_readable = readable(target, copy(target, backup, comparison.clone(), progress).await).await?.is_some();
    if !is_readable {
        note(target, find(target, backup, progress).await?).await?;
    }
    Ok(match (comparison.differs.load(Ordering::Relaxed), is_readable) {
        (true, _) => Verdict::Different,
        (false, true) => Verdict::Equal,
        (false, false) => Verdict::Damaged,
    })
}

struct Comparison {
    source: Arc<dyn Source>,
    differs: AtomicBool,
}

impl Sink for Comparison {
    fn write(&self, offset: u64, bytes: &[u8]) -> anyhow::Result<()> {
        let mut own = vec![0; bytes.len()];
        self.source.read(offset, &mut own)?;
        self.differs.fetch_or(own != bytes, Ordering::Relaxed);
        Ok(())
    }

    fn finish(&self) -> anyhow::Result<()> {
        Ok(())
    }

    fn holds(&self, first: usize, count: usize) -> anyhow::Result<Vec<bool>> {
        self.source.has_data(first, count)
    }

    fn wants_every_block(&self) -> bool {
        true
    }
}
