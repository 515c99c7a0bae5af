//! The check of a store: whether it answers, has space, and has damaged backups. It also runs the cleanups that are due.
//!
//! A check usually takes a few listings. It counts all objects only if the store has changed since its [summary](crate::summary).

use std::pin::pin;
use std::time::{Duration, SystemTime};

use anyhow::Context;
use futures_util::TryStreamExt;
use mdm_api::backup_store::StoreCheck;
use mdm_net::clock::wall_s;

use crate::catalogue::{self, REMOVED};
use crate::claim::{self, Conflict};
use crate::clean::{count, is_due, sweep_and_count};
use crate::damage;
use crate::failure::Cause;
use crate::progress::Progress;
use crate::summary::{self, Summary, damage_fingerprint, fingerprint};
use crate::target::Target;

const HOUR_S: u64 = 3600;
const DAY_S: u64 = 24 * HOUR_S;
/// A store of so many objects is counted at most once a second, and a larger one less often in proportion.
const OBJECTS_PER_SECOND: u64 = 1000;
/// A store is full if it does not take one more block.
const PROBE_BYTES: usize = crate::BLOCK_BYTES as usize;

/// Checks one store again and again.
#[derive(Default)]
pub struct Checker {
    /// The last count, if the store has not taken it.
    unwritten: Option<Summary>,
    may_be_full: bool,
    is_thorough: bool,
    is_behind: bool,
}

impl Checker {
    /// Its first check counts and tries a write in any case.
    pub fn thorough() -> Self {
        Self { is_thorough: true, may_be_full: true, ..Self::default() }
    }

    /// A backup has failed. Checks try a write from now on, until one succeeds.
    pub fn suspect_full(&mut self) {
        self.may_be_full = true;
    }

    /// True if the last check has put off a count or a cleanup.
    pub fn is_behind(&self) -> bool {
        self.is_behind
    }

    /// Checks a store in which backups were begun, or not. An error means that it cannot be used.
    pub async fn check(&mut self, target: &Target, is_begun: bool) -> anyhow::Result<StoreCheck> {
        let mut check = StoreCheck { is_empty: !is_begun, ..StoreCheck::default() };
        if is_begun {
            check.contents = self.current_summary(target).await?.map(|summary| summary.contents);
            let has_only_data = check.contents.as_ref().is_some_and(|own| own.backups == 0 && own.size_bytes > 0);
            if has_only_data && has_lost_catalogue(target).await? {
                check.problem = Some(format!(
                    "{} has data, but its folder '{}' is missing or empty: put it back, or nothing can be restored",
                    target.url(),
                    catalogue::FOLDER
                ));
            }
            self.may_be_full = self.may_be_full && is_full(target).await;
            check.is_full = self.may_be_full;
        }
        check.free_bytes = free_bytes(target).await?;
        check.checked_s = wall_s();
        Ok(check)
    }

    async fn current_summary(&mut self, target: &Target) -> anyhow::Result<Option<Summary>> {
        let known = Summary::read(target).await?.into_iter().chain(self.unwritten.clone());
        let known = known.max_by_key(|own| own.contents.counted_s);
        let mut places = damage::places(target).await?;
        // Volumes count as backed up by what is known of damage, so news of it never waits.
        let has_news = known.as_ref().map_or("", |own| &own.damage_fingerprint) != damage_fingerprint(&places);
        for folder in [catalogue::FOLDER, REMOVED] {
            places.extend(target.list(folder).await?.into_iter().map(|(name, _)| format!("{folder}/{name}")));
        }
        let (is_due, is_busy) = (is_due(target).await?, claim::is_busy(target).await?);
        let state = State { fingerprint: fingerprint(&places), is_due, is_busy, now_s: wall_s() };
        let step =
            if std::mem::take(&mut self.is_thorough) || has_news { Step::Count } else { state.step(known.as_ref()) };
        self.is_behind = step == Step::Wait;
        if step != Step::Count {
            return Ok(known);
        }
        let mut summary = self.count(target, &state).await?;
        self.is_behind = is_due && !summary.is_cleaned;
        if self.is_behind && has_waited_for_a_day(target).await? {
            let problem = "for a day, a backup was running whenever a cleanup was to begin: leave a pause between them";
            summary.contents.cleanup_problem = Some(problem.to_owned());
        }
        // A store that is full or read-only is still checked.
        self.unwritten = summary.write(target).await.is_err().then(|| summary.clone());
        Ok(Some(summary))
    }

    async fn count(&self, target: &Target, state: &State) -> anyhow::Result<Summary> {
        if !state.is_due || state.is_busy {
            return count(target).await;
        }
        let error = match sweep_and_count(target, &Progress::default()).await {
            Ok((_, summary)) => return Ok(summary),
            Err(error) => error,
        };
        let mut summary = count(target).await?;
        summary.is_cleaned = !error.is::<Conflict>();
        // A key that may not delete is somebody's choice.
        if summary.is_cleaned && !(target.denies_deletion() && Cause::of(&error) == Cause::Denied) {
            summary.contents.cleanup_problem = Some(format!("{error:#}"));
        }
        Ok(summary)
    }
}

/// What a few listings show.
struct State {
    fingerprint: String,
    /// A cleanup is due.
    is_due: bool,
    /// A backup or a cleanup is running.
    is_busy: bool,
    now_s: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    /// The summary is current.
    Keep,
    /// It is not, but a count now would be wasted.
    Wait,
    Count,
}

impl State {
    fn step(&self, known: Option<&Summary>) -> Step {
        let Some(known) = known else { return if self.is_busy { Step::Wait } else { Step::Count } };
        let age_s = self.now_s.abs_diff(known.contents.counted_s);
        let has_trouble = known.contents.cleanup_problem.is_some() || known.contents.damaged_count > 0;
        let is_current = known.fingerprint == self.fingerprint
            && (known.is_cleaned || !self.is_due)
            && age_s < if has_trouble { HOUR_S } else { DAY_S };
        match () {
            () if is_current => Step::Keep,
            () if age_s < known.objects / OBJECTS_PER_SECOND || self.is_busy && age_s < HOUR_S => Step::Wait,
            () => Step::Count,
        }
    }
}

/// True if the store has objects that neither a backup, nor work in progress, nor a cleanup that is due explains.
async fn has_lost_catalogue(target: &Target) -> anyhow::Result<bool> {
    for folder in ["claims", "unfinished", catalogue::FOLDER, REMOVED] {
        if !target.list(folder).await?.is_empty() {
            return Ok(false);
        }
    }
    Ok(pin!(target.objects()).try_next().await?.is_some())
}

async fn has_waited_for_a_day(target: &Target) -> anyhow::Result<bool> {
    let limit = SystemTime::now() - Duration::from_secs(DAY_S);
    Ok(target.list(REMOVED).await?.iter().any(|(_, file)| SystemTime::from(file.last_modified) < limit))
}

/// Tries to write a block that cannot be compressed. The backups report other failures.
async fn is_full(target: &Target) -> bool {
    let (place, mut block) = (format!("{}/probe", summary::FOLDER), vec![0; PROBE_BYTES]);
    blake3::Hasher::new().finalize_xof().fill(&mut block);
    let probed = async {
        target.store(&place, block).await?;
        target.remove(&place).await
    };
    probed.await.is_err_and(|error| Cause::of(&error) == Cause::Full)
}

async fn free_bytes(target: &Target) -> anyhow::Result<Option<u64>> {
    let Some(directory) = target.url().strip_prefix("file://").map(|path| format!("{path}/")) else { return Ok(None) };
    let found = tokio::task::spawn_blocking(move || rustix::fs::statvfs(directory)).await?;
    let found = found.with_context(|| format!("cannot get the free space of {}", target.url()))?;
    // Some network file systems report no size at all.
    Ok((found.f_blocks > 0).then(|| found.f_bavail.saturating_mul(found.f_frsize)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_store_is_counted_when_it_has_changed_and_a_large_or_busy_one_less_often() {
        let known = Summary { objects: 100_000, fingerprint: "old".to_owned(), ..Summary::default() };
        let step = |fingerprint: &str, is_due, is_busy, now_s| {
            State { fingerprint: fingerprint.to_owned(), is_due, is_busy, now_s }.step(Some(&known))
        };
        assert_eq!([DAY_S - 1, DAY_S].map(|now_s| step("old", false, false, now_s)), [Step::Keep, Step::Count]);
        assert_eq!([99, 100].map(|now_s| step("new", false, false, now_s)), [Step::Wait, Step::Count]);
        assert_eq!([HOUR_S - 1, HOUR_S].map(|now_s| step("new", false, true, now_s)), [Step::Wait, Step::Count]);
        assert_eq!(step("old", true, false, 100), Step::Count, "that count has freed nothing");
    }
}
