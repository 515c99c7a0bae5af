//! Cleanup: deletes objects that no backup references, and leftovers of interrupted work. It counts what stays.

use std::collections::HashSet;
use std::pin::pin;
use std::time::{Duration, SystemTime};

use anyhow::anyhow;
use blake3::Hash;
use futures_util::future::{Either, select};
use futures_util::{StreamExt, TryStreamExt, stream};
use mdm_net::clock::wall_s;
use object_store::ObjectMeta;

use crate::catalogue;
use crate::checkpoint;
use crate::claim::{Claim, STOPS_WITHIN, Work};
use crate::damage::{Damage, note};
use crate::evidence::Listing;
use crate::failure::Cause;
use crate::needs::{Needs, content};
use crate::progress::Progress;
use crate::staged::remove_staged;
use crate::summary::{Summary, WITNESSES_MAX, damage_fingerprint, fingerprint};
use crate::target::Target;

/// Objects that are removed at once, and before the claim is looked at again.
const AT_ONCE: usize = 32;
const BATCH: usize = 128;
/// A backup that was broken off and not begun again for so long is given up.
pub(crate) const UNFINISHED: Duration = Duration::from_secs(7 * 24 * 3600);

/// What a cleaning did.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Cleaned {
    /// Objects that are gone.
    pub objects: u64,
    pub bytes: u64,
    /// Objects that backups reference but that are missing. The next backup rewrites those that its volume still has.
    pub missing: u64,
}

/// Removes objects that no backup names.
pub async fn clean(target: &Target, progress: &Progress) -> anyhow::Result<Cleaned> {
    let (cleaned, summary) = sweep_and_count(target, progress).await?;
    if let Err(error) = summary.write(target).await {
        progress.note(format!("the size of the store was not recorded: {error:#}"));
    }
    Ok(cleaned)
}

pub(crate) async fn sweep_and_count(target: &Target, progress: &Progress) -> anyhow::Result<(Cleaned, Summary)> {
    let claim = match Claim::take(target, Work::Cleans, progress).await {
        Err(error) if Cause::of(&error) == Cause::Full => Claim::take_when_there_is_room(target, progress).await?,
        taken => taken?,
    };
    let cleaned = sweep(target, &claim, progress).await;
    claim.give_back(target, progress).await;
    cleaned
}

/// True if there is something to clean: after a removal whose cleaning did not come to its end, and after a backup that was given up.
pub async fn is_due(target: &Target) -> anyhow::Result<bool> {
    let now = SystemTime::now();
    let is_given_up = |object: &ObjectMeta| {
        let age = now.duration_since(object.last_modified.into());
        age.is_ok_and(|age| age > UNFINISHED)
    };
    Ok(!catalogue::removals(target).await?.is_empty()
        || target.list("unfinished").await?.iter().any(|(_, object)| is_given_up(object)))
}

/// Counts the store as a cleanup does, but changes nothing. It needs no claim, and can run beside any other work.
pub(crate) async fn count(target: &Target) -> anyhow::Result<Summary> {
    let claim = Claim::unwritten(Work::Cleans)?;
    let (mut needs, mut summary) = (Needs::find(target, &claim).await?, Summary::default());
    let mut objects = pin!(target.objects());
    while let Some((name, bytes, is_readable)) = objects.try_next().await? {
        needs.used.see(&name, is_readable);
        summary.add_object(bytes);
    }
    let missing = needs.missing(target, &claim).await?;
    complete(summary, target, &claim, &needs, missing).await
}

async fn sweep(target: &Target, claim: &Claim, progress: &Progress) -> anyhow::Result<(Cleaned, Summary)> {
    let removals = catalogue::removals(target).await?;
    let (mut needs, mut summary) = (Needs::find(target, claim).await?, Summary::default());
    if !needs.unreadable.is_empty() && claim.is_written() {
        note(target, needs.unreadable.iter().copied()).await?;
    }
    needs.demand_complete(target)?;
    for unfinished in &needs.given_up {
        target.remove(unfinished).await?;
    }
    let unconfirmed = Some(&needs.listing);
    let mut sweep = Sweep { target, claim, unconfirmed, left: Vec::new(), cleaned: Cleaned::default() };
    let mut objects = pin!(target.objects());
    while let Some((name, bytes, is_readable)) = objects.try_next().await? {
        claim.renew(target).await?;
        if needs.used.see(&name, is_readable) {
            summary.add_object(bytes);
        } else {
            sweep.left.push((name, bytes));
        }
        if sweep.left.len() >= BATCH {
            sweep.remove().await?;
        }
    }
    sweep.remove().await?;
    let missing = needs.missing(target, claim).await?;
    let cleaned = Cleaned { missing: missing.len() as u64, ..sweep.cleaned };
    note(target, missing.iter().copied()).await?;
    // A backup that has begun since may need what is noted there.
    claim.check(target).await?;
    Damage::read(target).await?.settle(target, |name| needs.used.has(name)).await?;
    for removal in removals {
        target.remove(&removal).await?;
    }
    checkpoint::remove_unused(target).await?;
    if !target.denies_deletion() {
        target.remove_tombstones().await?;
    }
    // They may be somebody else's. They take little space, and the next cleaning tries again.
    if let Err(error) = remove_staged(target, claim).await {
        progress.note(format!("cannot remove some unfinished files at the backup location: {error:#}"));
    }
    summary.is_cleaned = true;
    Ok((cleaned, complete(summary, target, claim, &needs, missing).await?))
}

/// Adds the backups to a summary that has the objects. `bad`: the objects that are missing.
async fn complete(
    mut summary: Summary,
    target: &Target,
    claim: &Claim,
    needs: &Needs,
    mut bad: HashSet<Hash>,
) -> anyhow::Result<Summary> {
    let damage = Damage::read(target).await?;
    for name in damage.names().filter(|name| needs.used.has(name)) {
        // Somebody may have put the file back.
        if !bad.contains(name) && content(target, name).await?.is_none() {
            bad.insert(*name);
        }
        claim.renew(target).await?;
    }
    let damaged = needs.damaged_backups(target, claim, &bad).await?;
    let (contents, backups) = (&mut summary.contents, &needs.catalogue.backups);
    contents.backups = (backups.len() + needs.catalogue.damaged.len()) as u64;
    contents.damaged_count = damaged.len() as u64;
    (contents.damaged, contents.counted_s) = (damaged, wall_s());
    summary.witnesses = backups.iter().rev().take(WITNESSES_MAX).map(|backup| catalogue::place(&backup.id())).collect();
    let removals = catalogue::removals(target).await?;
    summary.fingerprint = fingerprint(needs.listing.0.keys().chain(damage.places()).chain(&removals));
    summary.damage_fingerprint = damage_fingerprint(&Vec::from_iter(damage.places().cloned()));
    Ok(summary)
}

/// Objects on their way out.
struct Sweep<'a> {
    target: &'a Target,
    claim: &'a Claim,
    /// The listing by which they are unused, until a second one has agreed under a claim.
    unconfirmed: Option<&'a Listing>,
    left: Vec<(Hash, u64)>,
    cleaned: Cleaned,
}

impl Sweep<'_> {
    /// Fails if a backup has begun, or may have been overlooked.
    async fn check(&mut self) -> anyhow::Result<()> {
        self.claim.check(self.target).await?;
        if let Some(listing) = self.unconfirmed {
            listing.confirm(self.target).await?;
            self.unconfirmed.take_if(|_| self.claim.is_written());
        }
        Ok(())
    }

    /// Removes what was found, unless a backup has begun.
    async fn remove(&mut self) -> anyhow::Result<()> {
        let (target, left) = (self.target, std::mem::take(&mut self.left));
        if left.is_empty() {
            return Ok(());
        }
        if self.unconfirmed.is_some() {
            self.check().await?;
        }
        let (begun, was_claimed) = (target.clock().now(), self.claim.is_written());
        self.claim.check(target).await?;
        let gone =
            stream::iter(left.clone()).map(|(name, _)| async move { target.remove(&Target::object(&name)).await });
        let gone = gone.buffer_unordered(AT_ONCE).collect::<Vec<_>>();
        // A backup that asks this cleanup to stop waits only this long before it starts.
        let time = (begun + STOPS_WITHIN).saturating_sub(target.clock().now());
        let gone = match select(pin!(gone), target.clock().sleep(time)).await {
            Either::Left((gone, _)) => gone.into_iter().collect::<anyhow::Result<()>>(),
            Either::Right(_) => Err(anyhow!("{} takes too long to remove objects", target.url())),
        };
        let is_late = target.clock().now() > begun + STOPS_WITHIN || self.claim.is_gone(target).await?;
        let is_alone = self.check().await;
        // A backup may count on them if the host has stood still, or if there was no claim for which it would have waited.
        if is_late || !was_claimed && is_alone.is_err() {
            note(target, left.iter().map(|(name, _)| *name)).await?;
        }
        gone?;
        self.cleaned.objects += left.len() as u64;
        self.cleaned.bytes += left.iter().map(|(_, size)| size).sum::<u64>();
        is_alone
    }
}
