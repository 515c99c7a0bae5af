//! A database that changes single pages: what its backups cost, and that each is whole.

use backup::catalogue::VERIFIED_LABEL;
use backup::reader::Reader;
use backup::save::{Changes, PAGE_BYTES};
use mdm_api::protection::{ERA_LABEL, IDENTITY_LABEL, LOSSES_LABEL};
use random::Random;
use sds_api::blockmap::BlockMap;

use super::*;

const BLOCK_PAGES: usize = MIB / PAGE_BYTES;

/// Each page has a number, from which its content follows. That cannot be compressed. 0 means zeros.
#[derive(Clone)]
struct Database {
    pages: Vec<u64>,
    changes: Changes,
}

impl Source for Database {
    fn size_bytes(&self) -> u64 {
        (self.pages.len() * PAGE_BYTES) as u64
    }

    fn look(&self, first: usize, count: usize) -> anyhow::Result<Vec<State>> {
        let state = |block| if self.changes.contains_key(&block) { State::Unknown } else { State::Same };
        Ok((first..first + count).map(state).collect())
    }

    fn changed_pages(&self, _: usize, _: usize) -> anyhow::Result<Changes> {
        Ok(self.changes.clone())
    }

    fn read(&self, offset: u64, into: &mut [u8]) -> anyhow::Result<()> {
        for (page, number) in into.chunks_mut(PAGE_BYTES).zip(&self.pages[offset as usize / PAGE_BYTES..]) {
            match number {
                0 => page.fill(0),
                _ => blake3::Hasher::new().update(&number.to_le_bytes()).finalize_xof().fill(page),
            }
        }
        Ok(())
    }
}

struct Image(Mutex<Vec<u8>>);

impl Sink for Image {
    fn write(&self, offset: u64, bytes: &[u8]) -> anyhow::Result<()> {
        self.0.lock().unwrap()[offset as usize..][..bytes.len()].copy_from_slice(bytes);
        Ok(())
    }

    fn finish(&self) -> anyhow::Result<()> {
        Ok(())
    }
}

struct Series {
    directory: TempDir,
    target: Target,
    database: Database,
    random: Random,
    backups: Vec<Backup>,
}

impl Series {
    async fn new(blocks: usize) -> Self {
        let directory = TempDir::new().unwrap();
        let database = Database { pages: (1..).take(blocks * BLOCK_PAGES).collect(), changes: Changes::new() };
        let target = open(&directory).await;
        let mut series = Self { directory, target, database, random: Random(1), backups: Vec::new() };
        series.back_up(&[]).await;
        series
    }

    fn write(&mut self, page: usize) {
        self.database.pages[page] = self.random.below(u64::MAX);
        self.database.changes.entry(page / BLOCK_PAGES).or_insert(BlockMap::EMPTY).insert((page % BLOCK_PAGES) as u16);
    }

    async fn back_up(&mut self, labels: &[(&str, &str)]) -> Arc<Progress> {
        let mut new = backup(self.backups.len() as u64, &Disk::default());
        new.size_bytes = self.database.size_bytes();
        new.labels.extend(labels.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())));
        let progress = Arc::default();
        let source = Arc::new(self.database.clone());
        self.backups.push(save(&self.target, source, new, self.backups.last(), &progress).await.unwrap());
        self.database.changes.clear();
        progress
    }

    /// Restores the newest backup and reads it in pieces, compares both, and returns the bytes that the restore has fetched.
    async fn check(&self) -> u64 {
        let mut expected = vec![0; self.database.size_bytes() as usize];
        let image = Arc::new(Image(expected.clone().into()));
        let progress = Arc::default();
        restore(&self.target, self.backups.last().unwrap(), image.clone(), &progress).await.unwrap();
        self.database.read(0, &mut expected).unwrap();
        assert!(*image.0.lock().unwrap() == expected, "backup {} differs", self.backups.len());
        let reader = Reader::open(&self.target, self.backups.last().unwrap(), &progress).await.unwrap();
        let step = MIB + 12_345;
        for (offset, expected) in (0..).step_by(step).zip(expected.chunks(step)) {
            let mut found = vec![1; expected.len()];
            reader.read(offset, &mut found).await.unwrap();
            assert!(found == expected, "a reader of backup {} differs after byte {offset}", self.backups.len());
        }
        progress.moved_bytes.load(Ordering::Relaxed)
    }

    /// The files of all objects, the smallest first.
    async fn objects(&self) -> Vec<(u64, std::path::PathBuf)> {
        let listed = self.target.list("objects").await.unwrap().into_iter();
        let mut all =
            Vec::from_iter(listed.map(|(name, own)| (own.size, self.directory.path().join("objects").join(name))));
        all.sort();
        all
    }

    async fn stored_bytes(&self) -> u64 {
        self.objects().await.iter().map(|(bytes, _)| bytes).sum()
    }

    async fn keep_only_the_newest(&self) {
        catalogue::retire(&self.target, self.backups.last().unwrap(), 1).await.unwrap();
        assert_eq!(clean(&self.target, &Progress::default()).await.unwrap().missing, 0);
    }
}

async fn open(directory: &TempDir) -> Target {
    let url = format!("file://{}", directory.path().display());
    Target::open(&url, [], Codec::new(None).unwrap(), true).await.unwrap()
}

#[tokio::test]
async fn a_backup_costs_at_most_three_times_the_change_and_a_restore_twice_the_data() {
    let mut series = Series::new(128).await;
    let size = series.database.size_bytes();
    let pairs = series.database.pages.len() / 2;
    let change = (pairs / 100 * 2 * PAGE_BYTES) as u64;
    let mut stored = series.stored_bytes().await;
    let mut costs = Vec::new();
    for _ in 0..random::cases(100) {
        for _ in 0..pairs / 100 {
            let first = 2 * series.random.index(pairs);
            (first..first + 2).for_each(|page| series.write(page));
        }
        let read = series.back_up(&[]).await.moved_bytes.load(Ordering::Relaxed);
        let before = std::mem::replace(&mut stored, series.stored_bytes().await);
        costs.push(read.max(stored - before) * 100 / change);
    }
    series.keep_only_the_newest().await;
    let restore = series.check().await.max(series.stored_bytes().await) * 100 / size;
    println!("percent of the change: {costs:?}; percent of the data for a restore: {restore}");
    assert!(costs.iter().all(|cost| *cost <= 300) && restore <= 200);
}

#[tokio::test]
async fn any_changes_sizes_and_lost_objects_give_a_backup_that_restores() {
    let mut series = Series::new(3).await;
    for _ in 0..random::cases(200) {
        if series.random.chance(20) {
            series.database.pages.resize(BLOCK_PAGES + series.random.index(3 * BLOCK_PAGES), 0);
        }
        for _ in 0..[0, 1, 20, 300][series.random.index(4)] {
            let page = series.random.index(series.database.pages.len());
            series.write(page);
        }
        if series.random.chance(30) {
            let objects = series.objects().await;
            std::fs::remove_file(&objects[series.random.index(objects.len())].1).unwrap();
        }
        series.back_up(&[]).await;
        series.keep_only_the_newest().await;
        assert!(series.check().await <= 2 * series.database.size_bytes().next_multiple_of(BLOCK_BYTES));
    }
}

#[tokio::test]
async fn a_backup_shares_no_damaged_object_that_a_damaged_list_has_hidden() {
    let mut series = Series::new(2).await;
    series.objects().await.iter().for_each(|(_, path)| std::fs::write(path, "rot").unwrap());
    series.back_up(&[]).await;
    series.check().await;
}

#[tokio::test]
async fn a_verified_backup_is_right_although_its_base_was_wrong_or_the_store_has_rotted() {
    let mut series = Series::new(2).await;
    let verified = [(VERIFIED_LABEL, "yes")];
    series.write(1);
    assert_eq!(series.back_up(&verified).await.notes(), [""; 0]);
    series.database.pages[300] = 0;
    assert!(series.back_up(&verified).await.notes()[0].starts_with("the previous backup differed"));
    series.keep_only_the_newest().await;
    let kept = catalogue::list(&series.target, None).await.unwrap();
    assert!(kept.iter().map(Backup::id).eq(series.backups[1..].iter().map(Backup::id)), "it has the lost page");
    catalogue::remove(&series.target, &kept[0]).await.unwrap();
    series.keep_only_the_newest().await;
    series.check().await;
    std::fs::write(&series.objects().await.last().unwrap().1, "rot").unwrap();
    assert!(series.back_up(&verified).await.notes()[0].starts_with("the store had damaged"));
    series.check().await;
}

#[tokio::test]
async fn damage_that_a_restore_has_found_is_repaired_by_the_next_backup() {
    struct Nowhere;
    impl backup::restore::Sink for Nowhere {
        fn write(&self, _: u64, _: &[u8]) -> anyhow::Result<()> {
            Ok(())
        }

        fn finish(&self) -> anyhow::Result<()> {
            Ok(())
        }
    }
    let mut series = Series::new(2).await;
    std::fs::write(&series.objects().await.last().unwrap().1, "rot").unwrap();
    let restored =
        backup::restore::restore(&series.target, &series.backups[0], Arc::new(Nowhere), &Arc::default()).await;
    assert!(format!("{:#}", restored.unwrap_err()).contains("scli backup verify"));
    series.back_up(&[]).await;
    series.check().await;
}

#[tokio::test]
async fn a_file_that_the_disk_cannot_read_is_written_again() {
    let mut series = Series::new(2).await;
    let (_, path) = series.objects().await.pop().unwrap();
    std::fs::remove_file(&path).unwrap();
    // This file has a size, and reading it gives EIO.
    std::os::unix::fs::symlink("/sys/devices/system/cpu/power/autosuspend_delay_ms", &path).unwrap();
    let found = backup::verify::verify(&series.target, &series.backups[0], &Progress::default()).await.unwrap_err();
    assert!(found.to_string().contains("1 object is damaged"), "{found:#}");
    series.back_up(&[]).await;
    series.check().await;
}

#[tokio::test]
async fn a_store_of_format_1_gets_patches_only_after_its_upgrade() {
    let mut series = Series::new(2).await;
    let format = series.directory.path().join("format");
    std::fs::write(&format, std::fs::read_to_string(&format).unwrap().replace(":2,", ":1,")).unwrap();
    for bytes in [BLOCK_BYTES, PAGE_BYTES as u64] {
        series.target = open(&series.directory).await;
        series.write(7);
        assert_eq!(series.back_up(&[]).await.moved_bytes.load(Ordering::Relaxed), bytes);
        series.check().await;
        series.target.upgrade().await.unwrap();
    }
}

#[tokio::test]
async fn retention_spares_another_volume_of_the_name_and_the_last_backup_before_a_loss() {
    let mut series = Series::new(1).await;
    for (identity, losses) in [("old", "0"), ("new", "0"), ("new", "0"), ("new", "1"), ("new", "1")] {
        let losses = (losses != "0").then_some((LOSSES_LABEL, losses));
        series.back_up(&Vec::from_iter(losses.into_iter().chain([(IDENTITY_LABEL, identity)]))).await;
    }
    series.keep_only_the_newest().await;
    assert_eq!(catalogue::list(&series.target, None).await.unwrap(), [1, 3, 5].map(|at| series.backups[at].clone()));
}

#[tokio::test]
async fn a_name_is_refused_if_a_former_source_or_replica_has_the_latest_backup() {
    let mut series = Series::new(1).await;
    for era in ["g/0", "g/1", "g/1", "g/0"] {
        series.back_up(&[(IDENTITY_LABEL, "1-one"), (ERA_LABEL, era)]).await;
    }
    for name in [&series.backups[0].volume, "db"] {
        let refusal = catalogue::find(&series.target, name, None).await.unwrap_err().to_string();
        assert!(refusal.starts_with("two systems"), "{refusal}");
    }
    let mut of_former_replica = Backup { system: "2".to_owned(), ..series.backups[4].clone() };
    of_former_replica.labels.remove(ERA_LABEL);
    catalogue::add(&series.target, of_former_replica).await.unwrap();
    for name in [&series.backups[0].volume, "db"] {
        assert!(catalogue::find(&series.target, name, None).await.unwrap_err().to_string().starts_with("two systems"));
    }
}
