//! A backup: what changed since the last one is read, and written where it is not there yet.

use std::collections::HashSet;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use blake3::Hash;
use sdc_volume::copy::CopyLoop;
use tokio::task::spawn_blocking;
use tokio::time::Instant;

use crate::catalogue::{self, Backup};
use crate::checkpoint::Checkpoint;
use crate::claim::{Claim, Work};
use crate::damage::{Damage, readable};
use crate::progress::Progress;
use crate::target::{Target, ZEROS, parse_names};
use crate::{BLOCK_BYTES, BLOCKS_PER_LIST};

/// Blocks that are under way at once: some 50 MiB of memory.
const AT_ONCE: usize = 16;
/// Names of blocks that are remembered as being there.
const KNOWN_MAX: usize = 1 << 20;

/// How often it is noted how far a backup is. Tests do not wait for it.
const NOTED_EVERY: Duration = Duration::from_secs(if cfg!(test) { 0 } else { 60 });
/// It is also noted after each such share of the volume is read, but at least so many bytes.
const NOTES_PER_VOLUME: u64 = 256;
const NOTED_BYTES_MIN: u64 = 16 << 20;

/// What is known of a block before it is read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum State {
    /// The same as in the former backup.
    Same,
    /// Nothing but zeros.
    Zeros,
    /// It has to be read.
    Unknown,
}

impl State {
    /// The states of blocks, from whether each may differ from the former backup. `has_data` is called only if one does.
    pub fn of_blocks(
        differs: Vec<bool>,
        has_data: impl FnOnce() -> anyhow::Result<Vec<bool>>,
    ) -> anyhow::Result<Vec<Self>> {
        if !differs.contains(&true) {
            return Ok(vec![Self::Same; differs.len()]);
        }
        let state = |(differs, has_data)| match (differs, has_data) {
            (false, _) => Self::Same,
            (true, false) => Self::Zeros,
            (true, true) => Self::Unknown,
        };
        Ok(differs.into_iter().zip(has_data()?).map(state).collect())
    }
}

/// What is backed up. It must not change meanwhile. Calls may block, and come from several threads.
pub trait Source: Send + Sync + 'static {
    fn size_bytes(&self) -> u64;
    /// What is known of these blocks. [`State::Same`] only if there is a former backup.
    fn look(&self, first: usize, count: usize) -> anyhow::Result<Vec<State>>;
    /// Fills the buffer.
    fn read(&self, offset: u64, into: &mut [u8]) -> anyhow::Result<()>;
}

/// Makes a backup. `former`: the one that the source compares with. Broken off, it goes on where it was when it is begun again
/// for the same snapshot.
pub async fn save(
    target: &Target,
    source: Arc<dyn Source>,
    mut backup: Backup,
    former: Option<&Backup>,
    progress: &Arc<Progress>,
) -> anyhow::Result<Backup> {
    progress.all_bytes.store(backup.size_bytes, Ordering::Relaxed);
    target.check_no_expiry()?;
    let claim = Claim::take(target, Work::Saves, progress).await?;
    let added = async {
        let written = claim.during(target, write(target, &source, &backup, former, progress, &claim)).await?;
        target.check_no_expiry()?;
        backup.lists = written.to_string();
        backup.written_bytes = progress.stored_bytes.load(Ordering::Relaxed);
        claim.check(target).await?;
        let (added, is_new) = catalogue::add(target, backup).await?;
        // The host may have stood still in between.
        let kept = claim.check(target).await;
        if kept.is_err() && is_new {
            catalogue::remove(target, &added).await?;
        }
        kept.map(|()| added)
    };
    let added = added.await;
    claim.give_back(target, progress).await;
    let added = added?;
    if let Err(error) = target.remove(&unfinished(&added)).await {
        progress.note(format!("the backup is complete, but its progress file could not be removed: {error:#}"));
    }
    Ok(added)
}

fn unfinished(backup: &Backup) -> String {
    format!("unfinished/{}", attempt_name(backup))
}

fn attempt_name(backup: &Backup) -> String {
    format!("{}-{}", backup.system, backup.snapshot)
}

/// Writes all that is not there, and the lists; the name of the list of lists.
async fn write(
    target: &Target,
    source: &Arc<dyn Source>,
    backup: &Backup,
    former: Option<&Backup>,
    progress: &Arc<Progress>,
    claim: &Claim,
) -> anyhow::Result<Hash> {
    let ends = ends(former, backup);
    let objects = Arc::new(Objects::at(target).await?);
    let former = Former::find(target, former).await?;
    let mut lists = begun(backup, &objects).await?;
    let mut noted = Interval::start(progress);
    let checkpoint = Checkpoint::read(target, &attempt_name(backup)).await?;
    let mut blocks =
        Blocks { objects: &objects, source, progress, checkpoint, checkpointed: Interval::start(progress) };
    for number in 0..backup.blocks().div_ceil(BLOCKS_PER_LIST) {
        let first = number * BLOCKS_PER_LIST;
        let count = BLOCKS_PER_LIST.min(backup.blocks() - first);
        if number >= lists.len() {
            let asked = Arc::clone(source);
            let mut states = spawn_blocking(move || asked.look(first, count)).await??;
            for end in ends.iter().filter_map(|end| end.checked_sub(first)) {
                states.get_mut(end).into_iter().for_each(|state| *state = State::Unknown);
            }
            // The volume may have had another size.
            let there = former.blocks.saturating_sub(first).min(BLOCKS_PER_LIST);
            let of_the_former = former.lists.get(number);
            let is_same = there == count && states.iter().all(|state| *state == State::Same);
            lists.push(match of_the_former {
                Some(list) if is_same && objects.damage.is_empty() => *list,
                _ => {
                    let names = match of_the_former {
                        Some(list) => readable(target, target.names(list, there.min(count)).await).await?,
                        None => None,
                    };
                    let is_known = names.is_some();
                    let mut names = names.unwrap_or_default();
                    names.resize(count, ZEROS);
                    let mut unknown = Vec::new();
                    for (at, state) in states.iter().enumerate() {
                        // What is the same has to be read all the same if the former backup does not have it.
                        let is_there = at >= there || is_known && !objects.damage.has(&names[at]);
                        if *state == State::Same && is_there {
                            continue;
                        }
                        names[at] = ZEROS;
                        if *state != State::Zeros {
                            unknown.push(first + at);
                        }
                    }
                    blocks.copy(unknown, first, &mut names).await?;
                    objects.keep_list(&names).await?
                }
            });
            if noted.is_over(progress) {
                noted = Interval::start(progress);
                note(target, backup, &lists, claim).await?;
                blocks.checkpoint.blocks.retain(|block, _| *block >= first + count);
            }
        }
        let end = ((first + count) as u64 * BLOCK_BYTES).min(backup.size_bytes);
        progress.done_bytes.store(end, Ordering::Relaxed);
    }
    let whole = objects.keep_list(&lists).await?;
    if let Err(error) = blocks.checkpoint.remove().await {
        progress.note(format!("the checkpoint of the backup could not be removed: {error:#}"));
    }
    if let Err(error) = objects.damage.settle(target, |_| true).await {
        progress.note(format!("repaired objects are still recorded as damaged: {error:#}"));
    }
    Ok(whole)
}

/// Records a backup's progress. Fails if the claim was lost: a cleanup may have deleted some objects, so the backup must restart.
async fn note(target: &Target, backup: &Backup, lists: &[Hash], claim: &Claim) -> anyhow::Result<()> {
    claim.check(target).await?;
    let so_far: Vec<u8> = lists.iter().flat_map(|name| *name.as_bytes()).collect();
    target.store(&unfinished(backup), so_far).await?;
    let kept = claim.check(target).await;
    if kept.is_err() {
        target.remove(&unfinished(backup)).await?;
    }
    kept
}

/// The lists that were noted before the backup was broken off.
async fn begun(backup: &Backup, objects: &Objects) -> anyhow::Result<Vec<Hash>> {
    let target = &objects.target;
    let Some(noted) = target.fetch(&unfinished(backup)).await? else {
        // From now on there is something to be cleaned, should this be given up.
        target.store(&unfinished(backup), Vec::new()).await?;
        return Ok(Vec::new());
    };
    let mut lists = parse_names(&noted);
    if !objects.damage.is_empty() {
        for at in 0..lists.len() {
            let names = readable(target, target.names(&lists[at], BLOCKS_PER_LIST).await).await?;
            if names.is_none_or(|names| names.iter().any(|name| objects.damage.has(name))) {
                lists.truncate(at);
                break;
            }
        }
    }
    Ok(lists)
}

/// What the former backup has.
struct Former {
    blocks: usize,
    /// None if these are not to be relied on.
    lists: Vec<Hash>,
}

impl Former {
    async fn find(target: &Target, former: Option<&Backup>) -> anyhow::Result<Self> {
        let Some(former) = former else { return Ok(Self { blocks: 0, lists: Vec::new() }) };
        // Of one that was removed meanwhile the lists may still be there, and blocks be gone.
        let is_there = catalogue::has(target, former).await?;
        let lists = if is_there { readable(target, former.lists(target).await).await? } else { None };
        Ok(Self { blocks: former.blocks(), lists: lists.unwrap_or_default() })
    }
}

/// Blocks at which a volume ends or ended, where these are not whole: they are others when the volume has another size.
fn ends(former: Option<&Backup>, now: &Backup) -> Vec<usize> {
    let Some(former) = former.filter(|former| former.size_bytes != now.size_bytes) else { return Vec::new() };
    let sizes = [former.size_bytes, now.size_bytes].into_iter();
    sizes.filter(|size| size % BLOCK_BYTES != 0).map(|size| (size / BLOCK_BYTES) as usize).collect()
}

/// Names of blocks that are there for certain.
#[derive(Clone, Default)]
struct Known(Arc<Mutex<HashSet<Hash>>>);

impl Known {
    fn has(&self, name: &Hash) -> bool {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).contains(name)
    }

    fn note(&self, name: Hash) {
        let mut names = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if names.len() >= KNOWN_MAX {
            names.clear();
        }
        names.insert(name);
    }
}

/// What is at the target already.
struct Objects {
    target: Target,
    known: Known,
    damage: Damage,
}

impl Objects {
    async fn at(target: &Target) -> anyhow::Result<Self> {
        Ok(Self { target: target.clone(), known: Known::default(), damage: Damage::read(target).await? })
    }

    /// True if the object is there, and not known to be damaged.
    async fn has(&self, name: &Hash) -> anyhow::Result<bool> {
        Ok(self.known.has(name) || !self.damage.has(name) && self.target.has(name).await?)
    }

    /// Writes an object unless it is there; how many bytes that took.
    async fn keep(&self, name: &Hash, content: Vec<u8>) -> anyhow::Result<usize> {
        let mut written = 0;
        if !self.has(name).await? {
            let codec = self.target.codec().clone();
            let stored = spawn_blocking(move || codec.encode(&content)).await??;
            written = stored.len();
            self.target.store_object(name, stored).await?;
            self.damage.mend(name);
        }
        self.known.note(*name);
        Ok(written)
    }

    /// The same of a list of names; what it is called.
    async fn keep_list(&self, names: &[Hash]) -> anyhow::Result<Hash> {
        if names.iter().all(|name| *name == ZEROS) {
            return Ok(ZEROS);
        }
        let content: Vec<u8> = names.iter().flat_map(|name| *name.as_bytes()).collect();
        let name = self.target.codec().name(&content);
        self.keep(&name, content).await?;
        Ok(name)
    }
}

/// Copies blocks, and keeps their checkpoint.
struct Blocks<'a> {
    objects: &'a Arc<Objects>,
    source: &'a Arc<dyn Source>,
    progress: &'a Arc<Progress>,
    checkpoint: Checkpoint,
    checkpointed: Interval,
}

impl Blocks<'_> {
    /// Copies these blocks, and sets their names in a list that begins with block `first`.
    async fn copy(&mut self, blocks: Vec<usize>, first: usize, names: &mut [Hash]) -> anyhow::Result<()> {
        let (objects, source, progress) = (self.objects, self.source, self.progress);
        let hinted: Vec<_> =
            blocks.into_iter().map(|block| (block, self.checkpoint.blocks.get(&block).copied())).collect();
        let piece = |(block, hint): (usize, Option<Hash>)| {
            let (objects, source, progress) = (objects.clone(), source.clone(), progress.clone());
            (block as u64 * BLOCK_BYTES, async move {
                match hint {
                    Some(name) if name == ZEROS || objects.has(&name).await? => anyhow::Ok((block, name)),
                    _ => Ok((block, copy(&objects, source, block, &progress).await?)),
                }
            })
        };
        let mut pieces = CopyLoop::new(hinted.into_iter().map(piece), AT_ONCE);
        loop {
            let (block, name) = match pieces.next().await {
                Ok(Some(copied)) => copied,
                Ok(None) => return Ok(()),
                Err(error) => return self.checkpoint.flush().await.and(Err(error)),
            };
            names[block - first] = name;
            self.checkpoint.blocks.insert(block, name);
            progress.done_bytes.fetch_max(pieces.position().unwrap_or(0), Ordering::Relaxed);
            if self.checkpointed.is_over(progress) && self.checkpoint.start_write()? {
                self.checkpointed = Interval::start(progress);
            }
        }
    }
}

/// The work between two records of progress. An interruption loses about as much.
struct Interval {
    began: Instant,
    moved_bytes: u64,
}

impl Interval {
    fn start(progress: &Progress) -> Self {
        Self { began: Instant::now(), moved_bytes: progress.moved_bytes.load(Ordering::Relaxed) }
    }

    fn is_over(&self, progress: &Progress) -> bool {
        let bytes = (progress.all_bytes.load(Ordering::Relaxed) / NOTES_PER_VOLUME).max(NOTED_BYTES_MIN);
        self.began.elapsed() > NOTED_EVERY || progress.moved_bytes.load(Ordering::Relaxed) - self.moved_bytes >= bytes
    }
}

/// Reads a block, and writes it unless it is there.
async fn copy(objects: &Objects, source: Arc<dyn Source>, block: usize, progress: &Progress) -> anyhow::Result<Hash> {
    let codec = objects.target.codec().clone();
    let read = move || -> anyhow::Result<(Vec<u8>, Hash)> {
        let offset = block as u64 * BLOCK_BYTES;
        let mut content = vec![0; BLOCK_BYTES.min(source.size_bytes() - offset) as usize];
        source.read(offset, &mut content)?;
        let is_blank = content.iter().all(|byte| *byte == 0);
        let name = if is_blank { ZEROS } else { codec.name(&content) };
        Ok((content, name))
    };
    let (content, name) = spawn_blocking(read).await??;
    Progress::add(&progress.moved_bytes, content.len());
    if name != ZEROS {
        Progress::add(&progress.stored_bytes, objects.keep(&name, content).await?);
    }
    Ok(name)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec::Codec;
    use std::path::PathBuf;

    fn of_size(size_bytes: u64) -> Backup {
        Backup {
            volume: "db".to_owned(),
            system: "1".to_owned(),
            snapshot: "2".to_owned(),
            taken_s: 0,
            size_bytes,
            volume_bytes: size_bytes,
            labels: Default::default(),
            written_bytes: 0,
            lists: String::new(),
        }
    }

    /// Has data at the start of each list, and is taken for dead before the second one.
    struct Sleeper(PathBuf);

    impl Source for Sleeper {
        fn size_bytes(&self) -> u64 {
            (BLOCKS_PER_LIST as u64 + 1) * BLOCK_BYTES
        }

        fn look(&self, first: usize, count: usize) -> anyhow::Result<Vec<State>> {
            if first > 0 {
                std::fs::remove_dir_all(self.0.join("claims"))?;
            }
            let mut states = vec![State::Zeros; count];
            states[0] = State::Unknown;
            Ok(states)
        }

        fn read(&self, offset: u64, into: &mut [u8]) -> anyhow::Result<()> {
            into.fill(1 + (offset > 0) as u8);
            Ok(())
        }
    }

    #[tokio::test]
    async fn who_was_taken_for_dead_does_not_go_on_with_what_may_be_gone() {
        let directory = tempfile::TempDir::new().unwrap();
        let url = format!("file://{}", directory.path().display());
        let target = Target::open(&url, [], Codec::new(None).unwrap(), true).await.unwrap();
        let source = Sleeper(directory.path().to_owned());
        let backup = of_size(source.size_bytes());
        let refused = save(&target, Arc::new(source), backup.clone(), None, &Arc::default()).await.unwrap_err();
        assert!(refused.to_string().contains("given up"), "{refused:#}");
        let noted = target.fetch(&unfinished(&backup)).await.unwrap().unwrap();
        assert_eq!(parse_names(&noted).len(), 1, "what was written under the claim");
    }

    /// Has 64 blocks, and fails to read those from this one on.
    struct Failing(u64);

    impl Source for Failing {
        fn size_bytes(&self) -> u64 {
            64 * BLOCK_BYTES
        }

        fn look(&self, _: usize, count: usize) -> anyhow::Result<Vec<State>> {
            Ok(vec![State::Unknown; count])
        }

        fn read(&self, offset: u64, into: &mut [u8]) -> anyhow::Result<()> {
            anyhow::ensure!(offset / BLOCK_BYTES < self.0, "interrupted");
            into[0] = (offset / BLOCK_BYTES) as u8 + 1;
            Ok(())
        }
    }

    #[tokio::test]
    async fn a_checkpoint_spares_reads_only_of_blocks_that_are_still_stored() {
        for (is_cleaned, is_damaged) in [(false, false), (true, false), (false, true)] {
            let directory = tempfile::TempDir::new().unwrap();
            let url = format!("file://{}", directory.path().display());
            let target = Target::open(&url, [], Codec::new(None).unwrap(), true).await.unwrap();
            let (backup, progress) = (of_size(64 * BLOCK_BYTES), Arc::<Progress>::default());
            save(&target, Arc::new(Failing(60)), backup.clone(), None, &Arc::default()).await.unwrap_err();
            let mut stored = target.fetch("checkpoints/1-2").await.unwrap().unwrap().to_vec();
            stored[0] ^= u8::from(is_damaged);
            target.store("checkpoints/1-2", stored).await.unwrap();
            if is_cleaned {
                crate::clean::clean(&target, &progress).await.unwrap();
            }
            let saved = save(&target, Arc::new(Failing(64)), backup, None, &progress).await.unwrap();
            assert_eq!(progress.moved_bytes.load(Ordering::Relaxed) == saved.size_bytes, is_cleaned || is_damaged);
            crate::verify::verify(&target, &saved, &progress).await.unwrap();
            assert_eq!(target.list("checkpoints").await.unwrap(), []);
        }
    }

    #[test]
    fn a_block_that_is_cut_by_the_end_of_a_volume_is_read_when_the_end_moves() {
        let moved = |from, to| ends(Some(&of_size(from)), &of_size(to));
        let cut = 3 * BLOCK_BYTES + 4096;
        assert_eq!(moved(cut, 9 * BLOCK_BYTES), [3]);
        assert_eq!(moved(cut, cut - BLOCK_BYTES), [3, 2]);
        assert_eq!((moved(cut, cut), moved(BLOCK_BYTES, 2 * BLOCK_BYTES)), (vec![], vec![]));
    }
}
