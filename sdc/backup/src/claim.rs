//! Claims keep one process from deleting data that another needs: each records its work at the target, then checks the others' claims.
//!
//! A backup reuses blocks that already exist at the target. A cleanup removes the blocks that no backup references, and a backup in
//! progress is not in the catalogue. So the two never run at the same time:
//!
//! | | |
//! |---|---|
//! | a cleanup | does not start while a backup is being written |
//! | a backup | sets `stop` in a cleanup's claim, and waits until it ends or can delete no more. A killed backup blocks nothing |
//! | a reader | names the backup that it reads. That backup stays in the catalogue, and a cleanup keeps its objects |
//!
//! Each process writes its claim before it checks, so if two start at once, at least one sees the other. The owner renews its claim
//! while it runs. A claim is dead when its process is known to have ended, or after an hour without renewal by the target's clock.
//! An owner gives up after half that time without renewal, by a clock that keeps running while its host is suspended. It also gives
//! up if its claim is gone.
//!
//! Claims of earlier releases are empty. Their cleanups cannot be stopped, so a backup does not start while one runs.
//!
//! A full store takes no claim. A cleanup then begins without one, and writes it as soon as it has freed enough. Until then, it looks
//! for backups before and after each deletion.

use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, SystemTime};

use anyhow::{Context, bail, ensure};
use futures_util::future::{Either, select};
use mdm_net::clock::random_id;
use object_store::ObjectMeta;
use serde::{Deserialize, Serialize};

use crate::catalogue::{self, Backup};
use crate::failure::Cause;
use crate::owner::Owner;
use crate::progress::Progress;
use crate::target::Target;

const FOLDER: &str = "claims";
/// How often an owner sees to its claim, and how often it renews it.
const PAUSE: Duration = Duration::from_secs(10);
const RENEWAL: Duration = Duration::from_secs(5 * 60);
/// After this long without renewal an owner gives up. By its host's clock.
const SILENT_MAX: Duration = Duration::from_secs(30 * 60);
/// After this long without renewal others take it for dead. By the target's clock.
const LIFETIME: Duration = Duration::from_secs(60 * 60);
/// How long a cleaning may go on removing things after it was told to stop.
pub(crate) const STOPS_WITHIN: Duration = Duration::from_secs(30);
/// The same if its process has ended, for requests on their way.
const SETTLES_WITHIN: Duration = Duration::from_secs(5);
/// How long a backup waits for a cleanup to end before it orders it to stop.
const ORDERED_AFTER: Duration = Duration::from_secs(2);
/// How often a backup looks whether a cleaning has stopped.
const LOOK: Duration = Duration::from_millis(500);

/// The kind of work that a claim covers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Work<'a> {
    /// Writes backups. Any number at once.
    Saves,
    /// Removes what no backup has. Alone, and only until a backup begins.
    Cleans,
    /// Reads this backup. Any number at once.
    Reads(&'a Backup),
}

impl Work<'_> {
    /// What the names of its claims begin with. A cleaning of an earlier release does not begin beside any of them, and a backup
    /// of one only beside no cleaning.
    fn kind(self) -> &'static str {
        match self {
            Self::Saves => "saves",
            Self::Cleans => "cleans",
            Self::Reads(_) => "reads",
        }
    }
}

/// What a claim's file says.
#[derive(Clone, Default, Serialize, Deserialize)]
struct Record {
    #[serde(default, skip_serializing_if = "Option::is_none")]
    owner: Option<Owner>,
    /// The backup that is read.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    reads: Option<Read>,
    /// A backup wants this cleaning to stop.
    #[serde(default)]
    stop: bool,
}

impl Record {
    fn parse(text: &[u8]) -> Self {
        serde_json::from_slice(text).unwrap_or_default()
    }
}

/// A backup that somebody reads.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Read {
    pub(crate) id: String,
    /// Its list of lists of blocks.
    pub(crate) lists: String,
}

/// Somebody else's claim.
struct Other {
    place: String,
    record: Record,
    /// How far its last renewal is from the present. A time to come says as much: the target's clock was ahead then.
    silent: Duration,
}

impl Other {
    fn has_ended(&self) -> bool {
        self.record.owner.as_ref().is_some_and(Owner::has_ended)
    }

    fn is_dead(&self) -> bool {
        self.silent > LIFETIME || self.has_ended()
    }

    fn is(&self, kind: &str) -> bool {
        self.place.starts_with(&format!("{FOLDER}/{kind}-"))
    }

    /// Fails, and says until when.
    fn refuse(&self, what: &str) -> anyhow::Result<()> {
        let host = self.record.owner.as_ref().map_or_else(String::new, |owner| format!(" on host {}", owner.host));
        let minutes = LIFETIME.saturating_sub(self.silent).as_secs().div_ceil(60);
        bail!(Conflict(format!(
            "{what} is in progress at the backup location ({}{host}): try again when it has ended, or in {minutes} min if it was killed",
            self.place
        )))
    }
}

/// The time between two moments, whichever is first.
pub(crate) fn between(one: SystemTime, other: SystemTime) -> Duration {
    one.duration_since(other).unwrap_or_else(|error| error.duration())
}

/// The listed claims but this one. `now`: the time by the target's clock, if it is known.
async fn others(
    target: &Target,
    listed: Vec<(String, ObjectMeta)>,
    own: &str,
    now: SystemTime,
) -> anyhow::Result<Vec<Other>> {
    let mut others = Vec::new();
    for (name, object) in listed {
        let place = format!("{FOLDER}/{name}");
        // One that is gone has ended.
        if place != own
            && let Some(text) = target.fetch_surely(&place).await?
        {
            let silent = between(now, object.last_modified.into());
            others.push(Other { place, record: Record::parse(&text), silent });
        }
    }
    Ok(others)
}

/// True if a backup or a cleanup seems to be running.
pub(crate) async fn is_busy(target: &Target) -> anyhow::Result<bool> {
    let others = others(target, target.list(FOLDER).await?, "", SystemTime::now()).await?;
    Ok(others.iter().any(|other| !other.is_dead() && !other.is("reads")))
}

/// The backups that are being read.
pub(crate) async fn reads(target: &Target, now: SystemTime) -> anyhow::Result<Vec<Read>> {
    let others = others(target, target.list_surely(FOLDER).await?, "", now).await?;
    Ok(others.into_iter().filter(|other| !other.is_dead()).filter_map(|other| other.record.reads).collect())
}

/// Other work prevents a claim, or the claim counts no more.
#[derive(Debug)]
pub(crate) struct Conflict(String);

impl std::fmt::Display for Conflict {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.0)
    }
}

impl std::error::Error for Conflict {}

/// The right to do it, until it is given back.
pub struct Claim {
    place: String,
    kind: &'static str,
    record: Vec<u8>,
    is_written: AtomicBool,
    /// By the target's clock, unless it was not written then.
    taken_at: SystemTime,
    times: Mutex<Times>,
}

/// By the host's clock.
#[derive(Clone, Copy, Default)]
struct Times {
    renewed: Duration,
    seen: Duration,
}

impl Claim {
    /// Writes a claim for this work. Fails, naming the other claim, if one conflicts.
    pub async fn take(target: &Target, work: Work<'_>, progress: &Progress) -> anyhow::Result<Self> {
        let mut claim = Self::unwritten(work)?;
        claim.write(target).await?;
        match look(target, work, &claim.place, progress).await {
            Ok(now) => claim.taken_at = now,
            Err(error) => {
                claim.give_back(target, progress).await;
                return Err(error);
            }
        }
        Ok(claim)
    }

    /// The claim of a cleanup in a full store. Each [`Self::check`] tries to write it.
    pub(crate) async fn take_when_there_is_room(target: &Target, progress: &Progress) -> anyhow::Result<Self> {
        let claim = Self::unwritten(Work::Cleans)?;
        // If this host's clock is wrong, a living backup loses its claim, and notices that.
        let others = others(target, target.list_surely(FOLDER).await?, "", claim.taken_at).await?;
        resolve(target, Work::Cleans, others, progress).await.map(|()| claim)
    }

    /// A claim that nobody sees, and that needs no renewal.
    pub(crate) fn unwritten(work: Work<'_>) -> anyhow::Result<Self> {
        let reads = match work {
            Work::Reads(backup) => Some(Read { id: backup.id(), lists: backup.lists.clone() }),
            _ => None,
        };
        let record = serde_json::to_vec(&Record { owner: Owner::own(), reads, stop: false })?;
        let kind = work.kind();
        let place = format!("{FOLDER}/{kind}-{:016x}", random_id()?);
        Ok(Self { place, kind, record, is_written: false.into(), taken_at: SystemTime::now(), times: Mutex::default() })
    }

    async fn write(&self, target: &Target) -> anyhow::Result<()> {
        let now = target.clock().now();
        target.store(&self.place, self.record.clone()).await?;
        *self.times.lock().unwrap_or_else(PoisonError::into_inner) = Times { renewed: now, seen: now };
        self.is_written.store(true, Ordering::Relaxed);
        Ok(())
    }

    pub(crate) fn is_written(&self) -> bool {
        self.is_written.load(Ordering::Relaxed)
    }

    /// When it was taken.
    pub(crate) fn now(&self) -> SystemTime {
        self.taken_at
    }

    fn times(&self) -> Times {
        *self.times.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Does the work, and renews the claim meanwhile. Fails if the claim is lost.
    pub async fn during<T>(&self, target: &Target, work: impl Future<Output = anyhow::Result<T>>) -> anyhow::Result<T> {
        let stay = async {
            loop {
                target.clock().sleep(PAUSE).await;
                // Where the target cannot be asked, the work finds out, or this is silent for too long.
                if let Err(error) = self.renew(target).await
                    && error.is::<Conflict>()
                {
                    return error;
                }
            }
        };
        match select(pin!(work), pin!(stay)).await {
            Either::Left((done, _)) => done,
            Either::Right((lost, _)) => Err(lost),
        }
    }

    /// To be called again and again meanwhile: renews the claim when it is time, and fails if it is lost.
    pub async fn renew(&self, target: &Target) -> anyhow::Result<()> {
        let now = target.clock().now();
        let times = self.times();
        if now.saturating_sub(times.seen) < PAUSE || !self.is_written() {
            return Ok(());
        }
        // A reader need not check its claim: data that it reads successfully is valid even if the claim was lost.
        if self.kind != "reads" {
            self.check(target).await?;
        }
        let is_due = now.saturating_sub(times.renewed) >= RENEWAL;
        if is_due {
            target.store(&self.place, self.record.clone()).await?;
        }
        let renewed = if is_due { now } else { times.renewed };
        *self.times.lock().unwrap_or_else(PoisonError::into_inner) = Times { renewed, seen: now };
        Ok(())
    }

    /// Fails if others may count no more with this: of a backup, before it is added to the catalogue; of a cleaning, before it
    /// removes something.
    pub async fn check(&self, target: &Target) -> anyhow::Result<()> {
        let started = || Conflict("a backup has started at the same location".to_owned());
        let is_backup = |(name, _): &(String, ObjectMeta)| name.starts_with("saves-");
        if !self.is_written() {
            match self.write(target).await {
                Err(error) if Cause::of(&error) != Cause::Full => return Err(error),
                _ => ensure!(!target.list_surely(FOLDER).await?.iter().any(is_backup), started()),
            }
            return Ok(());
        }
        let silent = target.clock().now().saturating_sub(self.times().renewed);
        let lost = "this backup was idle for too long and was given up: start it again, it continues where it stopped";
        ensure!(silent <= SILENT_MAX, Conflict(lost.to_owned()));
        let text = target.fetch_surely(&self.place).await?.with_context(|| Conflict(lost.to_owned()))?;
        if self.kind == "cleans" {
            // Those of earlier releases do not say that they want it to stop.
            ensure!(!Record::parse(&text).stop && !target.list(FOLDER).await?.iter().any(is_backup), started());
        }
        Ok(())
    }

    /// True if somebody has removed it.
    pub(crate) async fn is_gone(&self, target: &Target) -> anyhow::Result<bool> {
        Ok(self.is_written() && target.fetch_surely(&self.place).await?.is_none())
    }

    /// It is over.
    pub async fn give_back(self, target: &Target, progress: &Progress) {
        give_back(target, &self.place, progress).await;
    }
}

/// What was done is done, whether the claim can be removed or not.
async fn give_back(target: &Target, place: &str, progress: &Progress) {
    if let Err(error) = target.remove(place).await {
        progress.note(format!("for up to an hour, others may see this command as still running: {error:#}"));
    }
}

/// Resolves conflicts with other claims, and returns when our own claim was written, by the target's clock.
async fn look(target: &Target, work: Work<'_>, own: &str, progress: &Progress) -> anyhow::Result<SystemTime> {
    let listed = target.list_surely(FOLDER).await?;
    let shown = listed.iter().find(|(name, _)| own.ends_with(name));
    let (_, object) = shown.context("the backup location does not list a file that was just written to it")?;
    let now = object.last_modified.into();
    if !matches!(work, Work::Reads(_)) {
        resolve(target, work, others(target, listed, own, now).await?, progress).await?;
    }
    Ok(now)
}

async fn resolve(target: &Target, work: Work<'_>, others: Vec<Other>, progress: &Progress) -> anyhow::Result<()> {
    for other in others {
        match work {
            Work::Cleans if other.is_dead() => target.remove(&other.place).await?,
            Work::Cleans if other.is("cleans") => other.refuse("a removal of backups")?,
            Work::Cleans if !other.is("reads") => other.refuse("a backup")?,
            Work::Saves if other.is("cleans") => stop(target, other, progress).await?,
            _ => {}
        }
    }
    Ok(())
}

/// Has a cleaning stop, and returns when it removes nothing any more.
async fn stop(target: &Target, cleaning: Other, progress: &Progress) -> anyhow::Result<()> {
    if cleaning.record.owner.is_none() {
        // Of an earlier release. After an hour of silence it looks for its claim before it removes anything.
        return if cleaning.is_dead() {
            give_back(target, &cleaning.place, progress).await;
            Ok(())
        } else {
            cleaning.refuse("a removal of backups")
        };
    }
    let within = if cleaning.has_ended() { SETTLES_WITHIN } else { STOPS_WITHIN };
    progress.note(format!(
        "another command is freeing space at the backup location: waiting up to {} s for it to stop",
        within.as_secs()
    ));
    let order = serde_json::to_vec(&Record { stop: true, ..cleaning.record.clone() })?;
    let mut told = None;
    // It also stops when it sees this backup's claim. An order that is written just as it ends would bring its claim back.
    let ordered_at = target.clock().now() + if cleaning.has_ended() { Duration::ZERO } else { ORDERED_AFTER };
    // It removes its claim when it has stopped. Others may wait for that too, so the claim stays until then.
    while let Some(text) = target.fetch_surely(&cleaning.place).await? {
        if target.clock().now() < ordered_at {
            target.clock().sleep(LOOK).await;
            continue;
        }
        if !Record::parse(&text).stop {
            target.store(&cleaning.place, order.clone()).await?;
            told = None;
        }
        let now = target.clock().now();
        if now.saturating_sub(*told.get_or_insert(now)) > within {
            give_back(target, &cleaning.place, progress).await;
            return Ok(());
        }
        target.clock().sleep(LOOK).await;
    }
    Ok(())
}

/// Does something with a backup that is there, and that nobody removes meanwhile.
pub async fn reading<T>(
    target: &Target,
    backup: &Backup,
    progress: &Progress,
    work: impl Future<Output = anyhow::Result<T>>,
) -> anyhow::Result<T> {
    let claim = match Claim::take(target, Work::Reads(backup), progress).await {
        Ok(claim) => claim,
        // Backups come back from places that are full, or can only be read.
        Err(error) => {
            progress.note(format!("this backup is not protected from being removed while it is read: {error:#}"));
            return work.await;
        }
    };
    let done = async {
        ensure!(catalogue::has(target, backup).await?, "backup {} was removed just now", backup.id());
        claim.during(target, work).await
    };
    let done = done.await;
    claim.give_back(target, progress).await;
    done
}
