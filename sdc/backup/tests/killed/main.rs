//! Backups, cleanings and removals that are killed at any step, or stand still at any step while others work. Nothing that a finished
//! backup needs is ever gone, and nothing is left for ever.

#![allow(clippy::unwrap_used)] // Helpers of tests are tests.

mod damage;
mod others;
mod place;
mod trouble;
mod wrong_answers;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use backup::BLOCK_BYTES;
use backup::catalogue::{self, Backup, Retired};
use backup::claim::{Claim, Work};
use backup::clean::{Cleaned, clean, is_due};
use backup::codec::Codec;
use backup::progress::Progress;
use backup::restore::{Sink, restore};
use backup::retention::save_making_room;
use backup::save::{Source, State, save};
use backup::target::{Target, ZEROS, parse_names};
use backup::verify::verify;
use object_store::path::Path;
use place::{Fate, HostClock, Illusion, Place};
use random::Random;

const HOUR: Duration = Duration::from_secs(3600);
const DAY: Duration = Duration::from_secs(24 * 3600);
/// Blocks of the volume.
const BLOCKS: usize = 5;

/// A volume, and what the former backup has of it: a number for each block, 0 for zeros.
#[derive(Clone, Debug, Default)]
struct Disk {
    blocks: Vec<u8>,
    former: Option<Vec<u8>>,
}

impl Source for Disk {
    fn size_bytes(&self) -> u64 {
        self.blocks.len() as u64 * BLOCK_BYTES
    }

    fn look(&self, first: usize, count: usize) -> anyhow::Result<Vec<State>> {
        let state = |at: usize| match &self.former {
            Some(former) if former[at] == self.blocks[at] => State::Same,
            _ => State::Unknown,
        };
        Ok((first..first + count).map(state).collect())
    }

    fn read(&self, offset: u64, into: &mut [u8]) -> anyhow::Result<()> {
        into.fill(self.blocks[(offset / BLOCK_BYTES) as usize]);
        Ok(())
    }
}

/// The first byte of each block that is restored.
struct Restored(Mutex<Vec<u8>>);

impl Default for Restored {
    fn default() -> Self {
        Self(Mutex::new(vec![0; BLOCKS]))
    }
}

impl Sink for Restored {
    fn write(&self, offset: u64, bytes: &[u8]) -> anyhow::Result<()> {
        assert!(bytes.iter().all(|byte| *byte == bytes[0]));
        self.0.lock().unwrap()[(offset / BLOCK_BYTES) as usize] = bytes[0];
        Ok(())
    }

    fn finish(&self) -> anyhow::Result<()> {
        Ok(())
    }
}

/// A system that backs one volume up.
struct World {
    place: Place,
    target: Target,
    random: Random,
    /// What the volume had when a snapshot was taken, by the snapshot's number.
    contents: BTreeMap<String, Vec<u8>>,
    /// The snapshot whose backup was begun, and that of the last one that was finished.
    begun: Option<Backup>,
    former: Option<Backup>,
    clock_ahead_s: u64,
}

impl World {
    async fn new(seed: u64) -> Self {
        let place = Place::default();
        let target = open(&place, &HostClock::new(&place));
        let (contents, random) = (BTreeMap::new(), Random(seed));
        Self { place, target, random, contents, begun: None, former: None, clock_ahead_s: 0 }
    }

    /// A snapshot. There are few contents, so that blocks of removed backups are used again.
    fn snapshot(&mut self, blocks: Vec<u8>) -> Backup {
        let number = format!("{:08x}00000000", 0x1000_0000 + self.contents.len());
        self.contents.insert(number.clone(), blocks);
        Backup {
            volume: "db".to_owned(),
            system: "1".to_owned(),
            snapshot: number,
            taken_s: 1_700_000_000 + self.clock_ahead_s + self.contents.len() as u64,
            size_bytes: BLOCKS as u64 * BLOCK_BYTES,
            volume_bytes: BLOCKS as u64 * BLOCK_BYTES,
            labels: BTreeMap::new(),
            written_bytes: 0,
            lists: String::new(),
        }
    }

    /// Goes on with the backup that was begun, or begins one.
    async fn back_up(&mut self) -> Backup {
        let backup = match self.begun.take() {
            Some(begun) => begun,
            None => {
                let blocks = (0..BLOCKS).map(|_| self.random.below(4) as u8).collect();
                self.snapshot(blocks)
            }
        };
        self.begun = Some(backup.clone());
        let former = self.former.clone();
        let disk = Disk {
            blocks: self.contents[&backup.snapshot].clone(),
            former: former.as_ref().map(|former| self.contents[&former.snapshot].clone()),
        };
        // The next backup is always made, whatever was killed before.
        let made = save(&self.target, Arc::new(disk), backup, former.as_ref(), &Arc::default()).await.unwrap();
        (self.begun, self.former) = (None, Some(made.clone()));
        made
    }

    /// Backs the volume up when it has this content.
    async fn back_up_content(&mut self, blocks: Vec<u8>) -> Backup {
        self.begun = Some(self.snapshot(blocks));
        self.back_up().await
    }

    /// Every backup of the catalogue is whole.
    async fn check(&self, after: &str) {
        for backup in catalogue::list(&self.target, None).await.unwrap() {
            let restored = Arc::new(Restored::default());
            let whole = restore(&self.target, &backup, restored.clone(), &Arc::default()).await;
            whole.unwrap_or_else(|error| panic!("{} after {after}: {error:#}", backup.id()));
            assert_eq!(*restored.0.lock().unwrap(), self.contents[&backup.snapshot], "{} after {after}", backup.id());
        }
    }

    /// Runs everything to its end, and looks for what is left.
    async fn finish(&mut self, after: &str) {
        self.place.pass(8 * DAY);
        self.begun = None;
        let made = self.back_up().await;
        catalogue::retire(&self.target, &made, 2).await.unwrap();
        let cleaned = clean(&self.target, &Progress::default()).await.unwrap();
        assert_eq!(cleaned.missing, 0);
        self.check(after).await;
        let mut needed = BTreeSet::from(["state/summary".to_owned()]);
        for backup in catalogue::list(&self.target, None).await.unwrap() {
            needed.insert(Path::from_iter(["backups", "db", backup.id().strip_prefix("db/").unwrap()]).to_string());
            needed.insert(format!("objects/{}/{}", &backup.lists[..2], &backup.lists[2..]));
            for list in backup.lists(&self.target).await.unwrap() {
                needed.insert(Target::object(&list));
                let names = parse_names(&self.target.content(&list).await.unwrap());
                needed.extend(names.iter().filter(|name| **name != ZEROS).map(Target::object));
            }
        }
        let zeros = Target::object(&ZEROS);
        let left: BTreeSet<String> = self.place.files().await.into_iter().collect();
        needed.remove(&zeros);
        assert_eq!(left, needed, "after {after}");
    }
}

fn open(place: &Place, clock: &Arc<HostClock>) -> Target {
    let codec = Codec::new(None).unwrap();
    Target::over(Arc::new(place.clone()), Path::default(), "memory:", codec, clock.clone())
}

/// What is done at a place for backups.
#[derive(Clone, Copy, Debug)]
enum Job {
    BackUp,
    Clean,
    Remove,
    Retire,
}

const JOBS: [Job; 4] = [Job::BackUp, Job::Clean, Job::Remove, Job::Retire];

impl Job {
    /// Does it, as `scli` does. A cleaning may be refused: somebody who was killed may still be at work.
    async fn run(self, world: &mut World) {
        match self {
            Self::BackUp => drop(world.back_up().await),
            Self::Clean => {}
            Self::Remove => {
                if let Some(old) = catalogue::list(&world.target, None).await.unwrap().first() {
                    catalogue::remove(&world.target, old).await.unwrap();
                }
            }
            Self::Retire => {
                if let Some(newest) = catalogue::list(&world.target, None).await.unwrap().last() {
                    catalogue::retire(&world.target, newest, 1).await.unwrap();
                }
            }
        }
        if !matches!(self, Self::BackUp) {
            cleaned(&world.target).await;
        }
    }
}

async fn cleaned(target: &Target) -> Option<Cleaned> {
    match clean(target, &Progress::default()).await {
        Ok(cleaned) => Some(cleaned),
        Err(error) if error.to_string().contains("in progress") => None,
        Err(error) => panic!("{error:#}"),
    }
}

#[tokio::test]
async fn work_that_is_killed_at_every_step_again_and_again_loses_nothing_and_leaves_nothing() {
    for job in JOBS {
        for before in [true, false] {
            let mut world = World::new(7).await;
            for _ in 0..3 {
                world.back_up().await;
            }
            let mut step = 1;
            loop {
                let place = world.place.clone();
                if let Some(old) = catalogue::list(&world.target, None).await.unwrap().first() {
                    catalogue::remove(&world.target, old).await.unwrap();
                }
                let done = place.meets(step, Fate::Killed { before }, job.run(&mut world)).await;
                let after = format!("{job:?} was killed at write {step}, before it: {before}");
                world.check(&after).await;
                // Others work in between: nobody waits for somebody who is dead.
                world.back_up().await;
                world.check(&after).await;
                if done.is_some() {
                    break;
                }
                step += 1;
                place.pass(if step % 2 == 0 { 2 * HOUR } else { HOUR / 60 });
            }
            assert!(step > 5, "{job:?} has {step} writes");
            world.finish(&format!("{job:?}")).await;
        }
    }
}

#[tokio::test]
async fn any_order_of_work_that_is_killed_loses_nothing_and_leaves_nothing() {
    for seed in 1..=random::cases(6) {
        let mut world = World::new(seed).await;
        let mut after = String::new();
        for _ in 0..40 {
            let job = JOBS[world.random.index(JOBS.len())];
            let (step, before) = (1 + world.random.index(25), world.random.chance(50));
            let place = world.place.clone();
            place.meets(step, Fate::Killed { before }, job.run(&mut world)).await;
            place.pass([Duration::ZERO, HOUR / 4, 2 * HOUR, 8 * DAY][world.random.index(4)]);
            after = format!("{after}, {job:?} {step} {before}");
            world.check(&format!("seed {seed}{after}")).await;
        }
        world.finish(&format!("seed {seed}{after}")).await;
    }
}

/// A place with many files takes hours to list. Others see all the time that somebody is at work.
#[tokio::test]
async fn a_cleaning_renews_its_claim_while_it_lists() {
    let mut world = World::new(1).await;
    let old = world.back_up().await;
    world.back_up().await;
    catalogue::remove(&world.target, &old).await.unwrap();
    world.place.list_slowly(HOUR / 5);
    assert!(cleaned(&world.target).await.is_some_and(|cleaned| cleaned.objects > 0));
    let silent = world.place.claim_silent();
    assert!(silent > HOUR / 10 && silent < HOUR / 2, "{silent:?}");
    world.place.list_slowly(Duration::ZERO);
    world.finish("a long listing").await;
}

/// Another host does some work, and stands still at its write of this number for two hours, without knowing so. What became of the
/// work, and where that was; `None` if there is no such write.
async fn stands_still<T>(
    world: &mut World,
    write: usize,
    work: impl AsyncFnOnce(&Target) -> T,
    meanwhile: impl AsyncFnOnce(&mut World),
) -> Option<(T, Path)> {
    let (place, clock) = (world.place.clone(), HostClock::new(&world.place));
    let host = open(&place, &clock);
    let mut work = std::pin::pin!(work(&host));
    place.await_fate(write, Fate::HeldUp);
    tokio::select! {
        _ = &mut work => return None,
        () = place.happened() => {}
    }
    place.pass(2 * HOUR);
    *clock.stood.lock().unwrap() += 2 * HOUR;
    meanwhile(world).await;
    let held_up = place.let_go().unwrap();
    Some((work.await, held_up))
}

#[tokio::test]
async fn a_cleaning_that_stood_still_takes_nothing_from_a_newer_backup() {
    for write in 1.. {
        let mut world = World::new(1).await;
        let old = world.back_up_content(vec![1, 2, 3, 4, 5]).await;
        world.back_up_content(vec![6; BLOCKS]).await;
        catalogue::remove(&world.target, &old).await.unwrap();
        let work = async |host: &Target| drop(clean(host, &Progress::default()).await);
        // It needs what is being removed.
        let meanwhile = async |world: &mut World| drop(world.back_up_content(vec![1, 2, 3, 4, 5]).await);
        let Some(((), held_up)) = stands_still(&mut world, write, work, meanwhile).await else {
            assert!(write > 8, "a cleaning has {write} writes");
            return;
        };
        // A request that was on its way all the time comes too late for everybody. That is noted, and the next backup mends it.
        if held_up.as_ref().starts_with("objects/") {
            world.back_up_content(vec![1, 2, 3, 4, 5]).await;
        }
        world.check(&format!("a cleaning stood still at {held_up}")).await;
        world.finish(&format!("a cleaning stood still at {held_up}")).await;
    }
}

#[tokio::test]
async fn a_backup_that_stood_still_while_others_removed_what_it_needs_is_whole_or_none() {
    for write in 1.. {
        let mut world = World::new(1).await;
        let old = world.back_up_content(vec![1, 2, 3, 4, 5]).await;
        let former = world.back_up_content(vec![6; BLOCKS]).await;
        let backup = world.snapshot(vec![1, 2, 3, 7, 8]);
        let disk = Arc::new(Disk { blocks: vec![1, 2, 3, 7, 8], former: Some(vec![6; BLOCKS]) });
        let work = async |host: &Target| save(host, disk, backup.clone(), Some(&former), &Arc::default()).await;
        let meanwhile = async |world: &mut World| {
            catalogue::remove(&world.target, &old).await.unwrap();
            cleaned(&world.target).await.unwrap();
        };
        let Some((made, held_up)) = stands_still(&mut world, write, work, meanwhile).await else {
            assert!(write > 8, "a backup has {write} writes");
            return;
        };
        world.check(&format!("a backup stood still at {held_up}: {made:?}")).await;
        world.begun = made.is_err().then_some(backup);
        world.back_up().await;
        world.finish(&format!("a backup stood still at {held_up}")).await;
    }
}

#[tokio::test]
async fn a_backup_to_a_full_store_frees_the_space_of_removed_ones_and_tries_again() {
    let mut world = World::new(1).await;
    let old = world.back_up_content(vec![1, 2, 3, 4, 5]).await;
    world.place.fill().await;
    let (new, disk) = (world.snapshot(vec![6; BLOCKS]), Arc::new(Disk { blocks: vec![6; BLOCKS], former: None }));
    let progress = Arc::default();
    let back_up = || save_making_room(&world.target, disk.clone(), new.clone(), None, &progress);
    assert!(format!("{:#}", back_up().await.unwrap_err()).contains("it is full"));
    catalogue::remove(&world.target, &old).await.unwrap();
    back_up().await.unwrap();
    assert!(progress.notes().iter().any(|note| note.starts_with("tried again after a cleanup")));
    assert_eq!(catalogue::list(&world.target, None).await.unwrap().len(), 1);
    world.check("a full store").await;
}
