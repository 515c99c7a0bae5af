//! A backup counts only when it was read back, and what is read from a store has a limit.

use std::path::{Path, PathBuf};

use backup::retention;
use mdm_api::backup_set::BackupSet;

use super::*;

async fn directory_store() -> (TempDir, Target) {
    let directory = TempDir::new().unwrap();
    let target = open(directory.path()).await.unwrap();
    (directory, target)
}

async fn open(directory: &Path) -> anyhow::Result<Target> {
    Target::open(&format!("file://{}", directory.display()), [], Codec::new(None).unwrap(), true).await
}

/// The file of the block that begins with this value.
fn file_of(directory: &Path, value: u64) -> PathBuf {
    let mut block = vec![0; MIB];
    block[..8].copy_from_slice(&value.to_le_bytes());
    directory.join(Target::object(&blake3::hash(&block)))
}

/// Changes one byte, and leaves the size.
fn decay(file: &Path) {
    let mut bytes = std::fs::read(file).unwrap();
    bytes[7] ^= 1;
    std::fs::write(file, bytes).unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_decayed_object_is_written_again_by_the_next_backup_unless_verification_is_off() {
    let (directory, target) = directory_store().await;
    let mut disk = Disk { blocks: (1..=9).map(Some).collect(), ..Disk::default() };
    let first = saved(&target, 1, &disk, None).await.unwrap();
    decay(&file_of(directory.path(), 4));
    disk.former = Some(disk.blocks.clone());
    let progress = Arc::default();
    let unread =
        save(&target, Arc::new(disk.clone()), unread(backup(2, &disk)), Some(&first), &progress).await.unwrap();
    assert_eq!(progress.read_back_bytes.load(Ordering::Relaxed), 0);
    let third = saved(&target, 3, &disk, Some(&unread)).await.unwrap();
    for repaired in [&first, &unread, &third] {
        holds(&target, repaired, &disk).await;
    }
}

/// A volume of two lists. The store spoils a block of the first, so many times, while the backup looks at the second.
struct Spoiling {
    disk: Disk,
    file: PathBuf,
    times: AtomicU64,
}

impl Source for Spoiling {
    fn size_bytes(&self) -> u64 {
        self.disk.size_bytes()
    }

    fn look(&self, first: usize, count: usize) -> anyhow::Result<Vec<State>> {
        let spend = || self.times.try_update(Ordering::Relaxed, Ordering::Relaxed, |times| times.checked_sub(1));
        if first == BLOCKS_PER_LIST && spend().is_ok() {
            decay(&self.file);
        }
        self.disk.look(first, count)
    }

    fn read(&self, offset: u64, into: &mut [u8]) -> anyhow::Result<()> {
        self.disk.read(offset, into)
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_spoilt_upload_is_repeated_once_and_never_enters_the_catalogue() {
    for times in [1, 2] {
        let (directory, target) = directory_store().await;
        let disk = Disk { blocks: (0..=BLOCKS_PER_LIST).map(|at| (at == 3).then_some(7)).collect(), ..Disk::default() };
        let source = Spoiling { disk: disk.clone(), file: file_of(directory.path(), 7), times: times.into() };
        let made = save(&target, Arc::new(source), backup(1, &disk), None, &Arc::default()).await;
        let listed = catalogue::list(&target, None).await.unwrap();
        if times == 1 {
            assert_eq!(listed, [made.unwrap()]);
            holds(&target, &listed[0], &disk).await;
        } else {
            assert!(made.unwrap_err().to_string().contains("read back wrong twice") && listed.is_empty());
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_last_complete_set_stays_until_another_is_complete_and_then_goes_whole() {
    let (_directory, target) = directory_store().await;
    let disk = Disk { blocks: vec![Some(1)], ..Disk::default() };
    let add = async |volume: &str, number: u64| {
        let set = BackupSet { id: number.to_string(), volumes: vec!["db".to_owned(), "wal".to_owned()] };
        let new = Backup { volume: volume.to_owned(), labels: set.labels().into(), ..backup(number, &disk) };
        let new = save(&target, Arc::new(disk.clone()), new, None, &Arc::default()).await.unwrap();
        retention::apply(&target, &new, Some(1), &Progress::default()).await.unwrap();
        let listed = catalogue::list(&target, None).await.unwrap();
        let mut left = Vec::from_iter(listed.iter().map(|own| format!("{}{}", own.volume, own.snapshot)));
        left.sort();
        left.join(" ")
    };
    add("db", 1).await;
    assert_eq!(add("wal", 1).await, "db1 wal1");
    assert_eq!(add("db", 2).await, "db1 db2 wal1");
    assert_eq!(add("wal", 3).await, "db1 db2 wal1 wal3");
    assert_eq!(add("db", 4).await, "db1 db4 wal1 wal3");
    assert_eq!(add("wal", 4).await, "db4 wal4");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_huge_file_or_a_named_pipe_in_a_store_counts_as_damaged_and_is_not_read() {
    let enlarge = |file: &Path| std::fs::File::options().write(true).open(file).unwrap().set_len(1 << 40).unwrap();
    let make_pipe = |file: &Path| {
        std::fs::remove_file(file).unwrap();
        assert!(std::process::Command::new("mkfifo").arg(file).status().unwrap().success());
    };
    for spoil in [enlarge, make_pipe] {
        let (directory, target) = directory_store().await;
        let disk = Disk { blocks: vec![Some(1)], ..Disk::default() };
        let made = Backup { volume: "db".to_owned(), ..backup(1, &disk) };
        let made = save(&target, Arc::new(disk), made, None, &Arc::default()).await.unwrap();
        spoil(&file_of(directory.path(), 1));
        let error = restore(&target, &made, Arc::new(Nowhere), &Arc::default()).await.unwrap_err();
        assert!(format!("{error:#}").contains("is damaged"), "{error:#}");
        spoil(&directory.path().join("backups").join(made.id()));
        assert!(catalogue::find(&target, &made.id(), None).await.is_err());
        spoil(&directory.path().join("format"));
        assert!(open(directory.path()).await.is_err());
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_entry_with_a_size_that_no_volume_has_is_damaged() {
    let (directory, target) = directory_store().await;
    let disk = Disk { blocks: vec![Some(1)], ..Disk::default() };
    let made = Backup { volume: "db".to_owned(), ..backup(1, &disk) };
    let made = save(&target, Arc::new(disk), made, None, &Arc::default()).await.unwrap();
    let entry = serde_json::to_vec(&Backup { size_bytes: u64::MAX, ..made.clone() }).unwrap();
    std::fs::write(directory.path().join("backups").join(made.id()), entry).unwrap();
    assert_eq!(catalogue::all(&target, None).await.unwrap().damaged, [made.id()]);
}
