//! A backup: what changed since the last one is read, and written where it is not there yet.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use anyhow::ensure;
use blake3::Hash;

use crate::catalogue::{self, Backup, UNVERIFIED_LABEL};
use crate::checkpoint::Checkpoint;
use crate::claim::{Claim, Work};
use crate::copier::{Copier, Interval};
use crate::damage::readable;
use crate::list::List;
pub use crate::list::PAGE_BYTES;
use crate::objects::Objects;
pub use crate::plan::Changes;
use crate::progress::Progress;
use crate::read_back::Turn;
use crate::target::{Target, parse_names};
use crate::verify::{Verdict, check};
use crate::{BLOCK_BYTES, BLOCKS_PER_LIST};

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

    /// The pages in which these blocks may differ from the former backup. Other changed blocks are read whole.
    fn changed_pages(&self, _first: usize, _count: usize) -> anyhow::Result<Changes> {
        Ok(Changes::new())
    }

    /// Which of these blocks may hold anything but zeros.
    fn has_data(&self, first: usize, count: usize) -> anyhow::Result<Vec<bool>> {
        Ok(self.look(first, count)?.into_iter().map(|state| state != State::Zeros).collect())
    }
}

/// Makes a backup. `former`: the one that the source compares with. Broken off, it goes on where it was when it is begun again
/// for the same snapshot. It enters the catalogue only after it was read back: in part, or in full if it is to be
/// [verified](Backup::is_verified), or not at all if it has [`UNVERIFIED_LABEL`].
pub async fn save(
    target: &Target,
    source: Arc<dyn Source>,
    mut backup: Backup,
    former: Option<&Backup>,
    progress: &Arc<Progress>,
) -> anyhow::Result<Backup> {
    progress.all_bytes.store(backup.size_bytes, Ordering::Relaxed);
    target.check_no_expiry().await?;
    target.restore_format().await?;
    crate::private::close_folders(target, progress).await?;
    let claim = Claim::take(target, Work::Saves, progress).await?;
    let added = async {
        claim.during(target, write_checked(target, &source, &mut backup, former, progress, &claim)).await?;
        target.check_no_expiry().await?;
        backup.written_bytes = progress.stored_bytes.load(Ordering::Relaxed);
        claim.check(target).await?;
        let (added, is_new) = catalogue::add(target, backup).await?;
        // The host may have stood still in between.
        let kept = claim.check(target).await;
        if kept.is_err() && is_new {
            catalogue::withdraw(target, &added).await?;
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

/// Sets the backup's lists. If it does not read back as it should, it is written once more.
async fn write_checked(
    target: &Target,
    source: &Arc<dyn Source>,
    backup: &mut Backup,
    former: Option<&Backup>,
    progress: &Arc<Progress>,
    claim: &Claim,
) -> anyhow::Result<()> {
    let built_on = write(target, source, backup, former, progress, claim).await?;
    if backup.labels.contains_key(UNVERIFIED_LABEL) {
        return Ok(());
    }
    backup.set_read_through(Turn::of(backup, built_on).end());
    let (former, differing, found) = match check(target, backup, built_on, source, progress).await? {
        Verdict::Equal => return Ok(()),
        Verdict::Damaged => (former, None, "the store had damaged objects"),
        Verdict::Different => (None, former, "the previous backup differed from its snapshot"),
    };
    progress.note(format!("{found}, so this one was written again: older backups may be wrong"));
    if let Some(differing) = differing {
        catalogue::spare(target, differing).await?;
        progress.note(format!("{} stays until you remove it: it may have data that was lost", differing.id()));
    }
    note(target, backup, &[], claim).await?;
    write(target, source, backup, former, progress, claim).await?;
    let verdict = check(target, backup, None, source, progress).await?;
    note(target, backup, &[], claim).await?;
    ensure!(verdict == Verdict::Equal, "the backup read back wrong twice: check the disks of {}", target.url());
    Ok(())
}

/// Writes all that is not there, and sets the backup's lists. Returns the former backup, unless objects of it were written again.
async fn write<'a>(
    target: &Target,
    source: &Arc<dyn Source>,
    backup: &mut Backup,
    previous: Option<&'a Backup>,
    progress: &Arc<Progress>,
    claim: &Claim,
) -> anyhow::Result<Option<&'a Backup>> {
    let ends = ends(previous, backup);
    let former = Former::find(target, previous).await?;
    let begun = begun(target, backup).await?;
    let objects = Arc::new(Objects::survey(target, &[&begun[..], &former.lists].concat(), progress).await?);
    let checkpoint = Checkpoint::read(target, &attempt_name(backup)).await?;
    let mut copier = Copier::new(&objects, source, progress, checkpoint);
    let mut noted = Interval::start(progress);
    let (mut lists, mut data_bytes, mut is_former_whole) = (Vec::new(), 0, true);
    for (number, first) in (0..backup.blocks()).step_by(BLOCKS_PER_LIST).enumerate() {
        let count = BLOCKS_PER_LIST.min(backup.blocks() - first);
        let (name, list) = if let Some((name, list)) = read_list(target, begun.get(number)).await?
            && objects.lacking(&list).await?.is_empty()
        {
            (name, list)
        } else if let Some((name, list)) = read_list(target, former.lists.get(number)).await? {
            let list = list.with_length(count.min(former.blocks - first)).with_length(count);
            let list = copier.update(first, list, &ends).await?;
            (objects.keep_list(&list, Some(name)).await?, list)
        } else {
            if first < former.blocks {
                objects.doubt();
                is_former_whole = false;
            }
            let list = copier.copy_all(first, count).await?;
            (objects.keep_list(&list, None).await?, list)
        };
        lists.push(name);
        data_bytes += list.data_bytes();
        if number >= begun.len() && noted.is_over(progress) {
            noted = Interval::start(progress);
            note(target, backup, &lists, claim).await?;
            copier.checkpoint.blocks.retain(|block, _| *block >= first + count);
        }
        let end = ((first + count) as u64 * BLOCK_BYTES).min(backup.size_bytes);
        progress.done_bytes.store(end, Ordering::Relaxed);
    }
    let whole = objects.keep_list(&List { blocks: lists, ..List::default() }, None).await?;
    if copier.lacked > 0 {
        progress.note(format!(
            "{} objects of the previous backup were missing, damaged or archived, so their data was stored again: \
             verify the older backups",
            copier.lacked
        ));
    }
    if let Err(error) = copier.checkpoint.remove().await {
        progress.note(format!("the checkpoint of the backup could not be removed: {error:#}"));
    }
    if let Err(error) = objects.damage.settle(target, |_| true).await {
        progress.note(format!("repaired objects are still recorded as damaged: {error:#}"));
    }
    backup.lists = whole.to_string();
    backup.set_data_bytes(data_bytes);
    Ok(previous.filter(|_| is_former_whole && copier.lacked == 0))
}

/// `None` if there is no such list, or it is damaged.
async fn read_list(target: &Target, name: Option<&Hash>) -> anyhow::Result<Option<(Hash, List)>> {
    let Some(name) = name else { return Ok(None) };
    Ok(readable(target, List::read(target, name).await).await?.map(|list| (*name, list)))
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
async fn begun(target: &Target, backup: &Backup) -> anyhow::Result<Vec<Hash>> {
    let Some(noted) = target.fetch(&unfinished(backup)).await? else {
        // From now on there is something to be cleaned, should this be given up.
        target.store(&unfinished(backup), Vec::new()).await?;
        return Ok(Vec::new());
    };
    Ok(parse_names(&noted))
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
